//! Transactions across groups, whose ranges split, merge and move under load.
//!
//! Clients send transactions, snapshots and sagas to any group. An operator changes ranges, removes groups,
//! drops a keyspace and takes backups. Leaders crash at the steps of moves. Groups have their ids here, which
//! count from 1.
//!
//! | invariant | checked |
//! |---|---|
//! | ranges cover each key once, and at most one group serves it | after each applied entry |
//! | a transaction commits everywhere with one version, or nowhere, and only once | by the replay |
//! | a snapshot has one answer, or is too old | by the replay |
//! | the commits in the order of their versions explain all reads, scans and conditions | by the replay |
//! | a version lies between its request and its answer, unless clocks are wrong | against virtual time |
//! | a read without commit wait returns only a change that lies before its answer | against virtual time |
//! | a restored backup has the values, receipts and sagas of one version | by the replay |
//! | the target of a move has reached the source's clock in the first chunk | after each applied entry |
//! | a drop without force loses no key | after each applied entry |
//! | a retry gets the first outcome and id, also after its keyspace was dropped | at each answer |
//! | wrong clocks of one member or group never move the versions ahead | after the faults |
//! | all groups work again, even if all clocks were wrong by years | after the faults |
//! | no lock, move, unowned key or replaced value remains | after the faults |
//! | work with a sequencer precedes all that begins after its lock is lost | against virtual time |

mod backup;
mod clients;
mod dropping;
mod history;
mod locks;
mod operator;
mod requests;

pub(super) use operator::{change_layout, leftover};

use super::http::Request;
use super::setup::{self, OpenWork, layout};
use super::{Violation, rng_of};
use crate::cluster::{Alarms, Cluster, clocks};
use crate::report::situations::situations;
use crate::script::{Api, Script};
use history::Observed;
use locks::Holder;
use operator::Operator;
use requests::{COUNTERS, KEYSPACES, ORDERS, Ops};
use std::collections::BTreeMap;
use synod_keyspaces::{KeyspaceId, Keyspaces, Model, Receipt, Version};
use synod_protocols::{Rng, saga};
use synod_service::member::TaskId;

situations! {
    /// Situations of a long campaign.
    ALL {
        COMMIT_ACROSS_GROUPS = "transaction committed across groups",
        CONDITION_ACROSS_GROUPS = "condition failed across groups",
        OLD_SNAPSHOT = "earlier snapshot read",
        READ_WITHOUT_WAIT = "unchanged key read without commit wait",
        REPEAT_AFTER_MOVE = "request repeated after a move",
        SAGA_DONE = "saga done among several groups",
        FENCED_COMMIT = "transaction with a sequencer committed",
        FENCED_MEANWHILE = "lock lost during a transaction",
        MOVED = "range moved",
        BACKUP_ACROSS_MOVE = "range moved during a backup",
        BACKUP_OUTLIVED_RETENTION = "backup took longer than the retention of versions",
        BACKUP_WAITED = "backup waited for a transaction in doubt",
        BACKUP_PARTIAL = "partial backup restored",
        BACKUP_ABANDONED = "backup left its hold behind",
        DROPPED = "keyspace dropped in another group",
        REPEAT_AFTER_DROP = "request repeated after a drop",
        DROP_REFUSED = "drop refused for a key in another group",
        DEAD_GROUP_REMOVED = "group removed while all of its members were down",
        REMOVAL_CANCELLED = "removal of a group cancelled",
        FENCED_SAGA = "lock lost during a saga",
        SNAPSHOT_IN_MOVE = "snapshot installed during a move",
        MOVE_CANCELLED = "move cancelled",
        THAWED = "frozen range opened again for a slow transaction",
        TOO_OLD = "snapshot too old",
        SPLIT = "range split",
        MERGED = "ranges merged",
        GROUP_REMOVED = "group removed",
        ALONE_AGAIN = "cluster shrunk to one group",
        WRONG_CLOCK_REFUSED = "member with a wrong clock refused work",
        LEAD_RAISED = "versions stayed ahead of corrected clocks",
        REAL_TIME_LOST = "wrong clocks reordered two requests",
        CRASH_BEGUN = "first group's leader crashed after a move began",
        CRASH_LISTING = "source's leader crashed before the freeze",
        CRASH_STAGED = "target's leader crashed after a chunk",
        CRASH_FROZEN = "source's leader crashed after the freeze",
        CRASH_READY = "target's leader crashed after the last chunk",
        CRASH_DECIDED = "first group's leader crashed after it changed the owner",
        CRASH_ADOPTED = "target's leader crashed after it became the owner",
        CRASH_SWEEPING = "leader crashed before it removed a copy",
    }
}

pub(super) struct Ranges {
    alarms: Alarms<Alarm>,
    operator: Operator,
    rng: Rng,
    phase: Phase,
    holders: Vec<Holder>,
    requests: Vec<Asked>,
    /// Numbers of the requests that wait for a response.
    open: BTreeMap<TaskId, usize>,
    surplus_clients: usize,
    history: Vec<Observed>,
    backups: backup::Backups,
    open_work: OpenWork,
}

/// Each phase after the load begins when the work of the one before has finished.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Setup,
    Load,
    LastUpdate,
    LastBackup,
    LastRead,
}

enum Alarm {
    /// A client makes its next request.
    Ask,
    /// An additional client makes a single request.
    Overwrite(Ops),
    GiveUp(TaskId),
    Backup(usize),
    Operate,
    Unmute,
}

/// A request, with all its repetitions.
struct Asked {
    kind: Kind,
    request: Request,
    ops: Ops,
    /// Number of the holder on whose sequencer it depends.
    holder: Option<usize>,
    saga: Option<saga::SagaId>,
    txn: Option<String>,
    /// True time of the first attempt, and the placement then.
    since: (Version, Option<Version>),
    /// True if it has taken effect, with its version. `None` while that is unknown.
    outcome: Option<(bool, Option<Version>)>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Read,
    OldRead,
    /// A read that is repeated until it succeeds.
    LastRead,
    Update,
    /// An addition to the two middle counters of the orders. It has no key, and is never repeated.
    Keyless,
    /// A write to the keyspace that is dropped, which had this id at the first attempt.
    Scratch(KeyspaceId),
    Saga {
        must_fail: bool,
    },
}

impl Asked {
    /// Returns the outcome that a state has stored under the request's idempotency key.
    fn receipt_in(&self, state: &Keyspaces) -> Option<Receipt> {
        let key = self.request.decoded().idempotency_key(synod_auth::ROOT);
        state.receipt(&key.expect("it is valid")?).expect("memory does not fail")
    }
}

impl Kind {
    fn is_repeated(self) -> bool {
        matches!(self, Kind::LastRead | Kind::Update | Kind::Saga { .. })
    }
}

impl Ranges {
    pub(super) fn new(script: &Script) -> Ranges {
        let mut rng = rng_of(script, Api::Ranges, 0);
        Ranges {
            alarms: Alarms::new(),
            operator: Operator::new(script, &mut rng),
            rng,
            phase: Phase::Setup,
            holders: Vec::new(),
            requests: Vec::new(),
            open: BTreeMap::new(),
            surplus_clients: 0,
            history: Vec::new(),
            backups: Default::default(),
            open_work: OpenWork::default(),
        }
    }
}

/// True unless this workload needs the cluster to keep its single group for now.
pub(super) fn may_grow(cluster: &Cluster<'_>) -> bool {
    let script = cluster.run.script;
    let has_data = |state| setup::next_request(state, ORDERS, Model::Linearizable, &COUNTERS).is_none();
    !script.apis.contains(&Api::Ranges)
        || cluster.state_of(0).is_some_and(has_data)
            && (is_always_divided(script) || load_percent(cluster) >= 10)
}

/// Returns the index of a group that coordinates many transactions, while clients only write. If its clock is
/// fast, it puts commits ahead of the other groups.
pub(super) fn group_ahead(cluster: &Cluster<'_>) -> Option<u8> {
    let space =
        state(cluster, 1).filter(|_| is_without_snapshots(cluster))?.registry().keyspace(KEYSPACES[0])?.id;
    Some(index_of(layout(cluster)?.owner(space, COUNTERS[1].as_bytes()).0))
}

/// False if the load begins and ends with one group.
fn is_always_divided(script: &Script) -> bool {
    rng_of(script, Api::Ranges, 1).chance(3, 4)
}

/// True in the time in which clients only write. Snapshots raise the groups' clocks, which hides a commit
/// that fails to do so.
fn is_without_snapshots(cluster: &Cluster<'_>) -> bool {
    (40..60).contains(&load_percent(cluster))
}

/// Returns the part of the time for the load that has passed. The load ends with the faults.
fn load_percent(cluster: &Cluster<'_>) -> u64 {
    let begin = cluster.run.script.setup_end().0;
    100 * cluster.run.now.saturating_sub(begin) / cluster.faults_end.saturating_sub(begin).max(1)
}

/// Converts the id of a group to its index in the script.
fn index_of(group: u64) -> u8 {
    group as u8 - 1
}

fn state<'c>(cluster: &'c Cluster<'_>, group: u64) -> Option<&'c Keyspaces> {
    Some(cluster.state_of(index_of(group))?.keyspaces())
}

fn true_time(cluster: &Cluster<'_>) -> Version {
    Version(clocks::true_time(cluster.run.now).as_micros() as u64)
}
