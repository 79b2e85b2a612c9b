//! Error responses.

use serde::{Deserialize, Serialize};

/// Body of every error response.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct ErrorResponse {
    /// The error.
    pub error: ErrorDetail,
}

/// An error of the API.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct ErrorDetail {
    /// Error code for programs.
    pub code: String,
    /// Message for people: what was wrong, and what to do.
    pub message: String,
}

/// All error codes with their meaning, sorted by code. Released codes never change.
pub const CODES: &[(&str, &str)] = &[
    ("address", "The address of a participant is invalid."),
    ("after", "`after` is not the field `next` of an earlier response."),
    ("apart", "The work is not all at keyspaces of this cluster, so it cannot be one log entry."),
    ("at", "`at` is not a version, or the request cannot read an earlier version."),
    ("behind", "This member did not catch up with the session or with a quorum in time. Nothing was done."),
    ("busy", "Too many requests are pending. Nothing was done."),
    ("cannot-take-part", "The participant cannot be reached, or does not support what is required."),
    ("claim-unknown", "The claim on the lock has expired, was released, or never existed."),
    ("consistency-too-strong", "The consistency level is stronger than the keyspace's model."),
    ("consistency-unknown", "The consistency level is unknown."),
    ("context", "`context` is not the field `context` of an earlier read."),
    ("damaged", "The data on this member's disk are damaged."),
    ("disk-full", "The cluster is short of space. Nothing was done, so try again later."),
    ("elements", "A batch can change only one element of each set."),
    ("empty", "The request contains nothing to do."),
    ("force", "`force` is neither true nor false."),
    ("foreign-origin", "Requests from this web page, or for this host name, are refused."),
    ("group-unavailable", "The group with some of the keys did not serve them in time. Nothing was done."),
    ("idempotency-key", "The header Idempotency-Key is invalid."),
    ("idempotency-key-reused", "The Idempotency-Key was used for another request. Nothing was done."),
    ("idempotency-not-here", "Only linearizable and sequential keyspaces support an Idempotency-Key."),
    ("if-not-here", "Only linearizable and sequential keyspaces support conditions."),
    ("import-refused", "The step of an import cannot be applied. Nothing was done."),
    ("in-doubt", "The read timed out while it waited for a prepared transaction."),
    ("joining", "This member is still joining the keyspace and refuses writes."),
    ("key", "The key is invalid in a linearizable or sequential keyspace."),
    ("key-empty", "The key is empty."),
    ("keyspace-exists", "A keyspace with this name and another model exists."),
    ("keyspace-full", "The write would exceed the quota of a causal or eventual keyspace."),
    ("keyspace-holds-keys", "The keyspace contains keys, and `force` is not set."),
    ("keyspace-in-transaction", "The keyspace takes part in an open transaction."),
    ("keyspace-unknown", "There is no keyspace with this name."),
    (
        "kind-not-here",
        "The keyspace does not support this kind, or the kind does not support this operation.",
    ),
    ("kind-unknown", "The kind is unknown."),
    ("layout", "The groups and ranges do not allow the change."),
    ("limit", "The limit is out of range."),
    ("lock-delay", "A holder of the lock has failed, and its lock-delay has not ended."),
    ("lock-held", "The lock is held in a conflicting mode, or others wait for it."),
    ("locked", "The request timed out while a transaction had locked the key. Nothing was done."),
    ("malformed", "The request cannot be parsed."),
    ("member-unknown", "The header Synod-Member names no member."),
    ("member-unreachable", "There is no connection to the member in Synod-Member. Nothing was done."),
    ("method-not-allowed", "The path exists, but does not support this method."),
    ("name", "The name is invalid."),
    ("name-taken", "Another participant already has this name."),
    ("no-leader", "No leader is known. Nothing was done."),
    ("no-leader-address", "Another member is the leader, but its address for clients is unknown."),
    ("no-sessions", "Eventual keyspaces do not support sessions."),
    ("no-such-path", "The path does not exist."),
    (
        "not-in-doubt",
        "The transaction is not in doubt at this participant, so it cannot be resolved manually.",
    ),
    ("not-leader", "Another member is the leader. The header Location contains its address."),
    ("not-on-the-log", "The keyspace is neither linearizable nor sequential."),
    ("not-paused", "The step is not in a state that the intervention applies to."),
    ("not-started", "The member, the keyspace or the coordinator has not started yet."),
    ("operation", "The operation on a key is invalid."),
    ("other-cluster", "The messages are for another cluster, or for another process in this cluster."),
    ("other-group", "The first group serves the request. The header Location contains its address."),
    ("parameter-unknown", "The query contains an unknown parameter."),
    ("participant-in-transaction", "The participant takes part in an open transaction or saga."),
    ("participant-unknown", "There is no participant with this name."),
    ("permission-denied", "The user lacks a permission. Nothing was done."),
    ("plan", "The plan of the saga is invalid."),
    ("precondition", "The value does not match `if`. Nothing was written."),
    ("refused", "The cluster refused the request."),
    ("saga-expired", "The saga has ended, and its outcome is no longer stored."),
    ("saga-unknown", "There is no such saga or step."),
    ("sequencer", "The text is not a sequencer."),
    ("sequencer-not-here", "This request cannot depend on a sequencer. Nothing was done."),
    ("sequencer-stale", "The claim of the sequencer no longer holds its lock. Nothing was done."),
    ("session-forged", "The session token was changed, or this cluster did not create it."),
    ("session-malformed", "The session token is invalid."),
    ("session-other-cluster", "The session token belongs to another cluster."),
    ("session-other-keyspace", "The session token belongs to another keyspace."),
    ("session-too-long", "The session token is too long to be valid."),
    ("session-unknown", "No client of ZooKeeper has a session with this id."),
    ("stopping", "This member is stopping. Nothing was done."),
    ("storage", "This member cannot read its state."),
    ("timeout", "The timeout of the transaction is out of range."),
    ("tls-required", "This member accepts only TLS connections: use `https`."),
    ("too-large", "The request is too large."),
    ("too-late", "The saga has ended, or can no longer be compensated."),
    ("too-many", "The maximum number already exists."),
    ("too-old", "The version is no longer stored, or is not one of this cluster."),
    ("transaction-unknown", "There is no open transaction with this id."),
    ("twice", "The request names a key or participant twice."),
    ("unauthenticated", "The request has no login, or a wrong one. Nothing was done."),
    (
        "unknown-outcome",
        "The request timed out, or only a part of it was done. It may or may not take effect.",
    ),
    ("wrong-clock", "This member's clock has jumped, or too few members confirm it. Nothing was done."),
    ("wrong-work", "The participant does not support this kind of work."),
];
