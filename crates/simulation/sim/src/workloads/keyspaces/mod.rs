//! Plain reads beside transactions and sagas, on four keyspaces. They belong to two *sites*, of which the
//! second is the remote cluster if the script has one.
//!
//! Clients write single keys, run transactions within and across the sites, begin and cancel sagas, and read
//! keys and pages at all four consistency levels. They read snapshots, read them again later, and write on
//! condition that they are unchanged. They retry requests with the same idempotency key. Sagas also call a
//! service with the habits of real ones ([`shop`]), and orders go to one with two-phase commit
//! ([`box_office`]). Other sagas wait for timers and approvals ([`bookings`]).
//!
//! [`invariants`] checks every read. After the load, all transactions and sagas must end, each with all of
//! its changes or none.

mod bookings;
mod box_office;
mod clients;
mod invariants;
mod requests;
mod shop;

pub(super) use bookings::Bookings;
pub(super) use box_office::BoxOffice;
pub(super) use clients::Transactions;

use crate::report::situations::situations;
use crate::script::Script;
use synod_keyspaces::Model;

situations! {
    /// Situations of a long campaign.
    ALL {
        COMMIT_ACROSS_CLUSTERS = "transaction committed across clusters",
        SERVED_BY_FOLLOWER = "follower returned the outcome of a transaction",
        ABORT_BY_LOCK = "transaction aborted by a lock",
        OUTCOME_UNKNOWN = "outcome of a transaction unknown to its client",
        COMMIT_WITHOUT_ANSWER = "transaction committed without an answer",
        READ_WAITED_FOR_SESSION = "read waited for its session",
        READ_WAITED_FOR_OUTCOME = "read waited for a prepared write",
        READ_OF_UNAPPLIED_COMMIT = "read included a commit that its keyspace had not applied",
        STALE_READ = "weaker read missed an acknowledged write",
        SAGA_DONE = "saga done",
        SAGA_COMPENSATED = "saga compensated",
        SAGA_CANCELLED = "saga cancelled",
        REPEAT_AFTER_UNKNOWN = "repeated request learned its outcome",
        OLD_SNAPSHOT_READ = "snapshot read again after a change",
        ABORT_BY_CHANGE = "transaction aborted because its snapshot had changed",
        SERVICE_MOVED = "request sent to the old address of a service",
        SERVICE_LATE = "service answered after the timeout",
        RESULT_REPORTED = "service reported a result later",
        REFUSED_AFTER_ACTING = "framework refused the retry of a step that had acted",
        DUPLICATE_WHILE_RUNNING = "service refused a duplicate of a running request",
        ORDER_DECLINED = "order declined by a service",
        OWN_RESERVATION = "prepare met the reservation of an earlier attempt",
        RESERVATION_INHERITED = "new leader found a reservation after a decline",
        WAIT_ACROSS_ELECTION = "saga waited across a change of leader",
        WAIT_RESTORED = "waiting saga was restored",
        APPROVAL_EARLY = "approval arrived before its step waited",
        APPROVAL_REPEATED = "approval was repeated",
        APPROVAL_REFUSED = "approval was refused",
        APPROVAL_MISSED = "approval missed its deadline",
    }
}

/// The keyspaces. The first half belongs to the first site.
const KEYSPACES: [(&str, Model); 4] = [
    ("a1", Model::Linearizable),
    ("a2", Model::Linearizable),
    ("b1", Model::Linearizable),
    ("b2", Model::Sequential),
];

/// Returns the site of a keyspace. Both count from 0.
fn site_of(keyspace: usize) -> usize {
    keyspace / 2
}

/// Returns the group that serves a site.
fn group_of(script: &Script, site: usize) -> u8 {
    if site == 1 && script.has_remote_cluster { script.groups } else { 0 }
}
