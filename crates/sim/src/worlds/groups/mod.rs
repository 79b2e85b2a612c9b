//! One cluster of three groups, whose ranges split, merge and move under load.
//!
//! [`run`] is a pure function of a [`Scenario`]. The members are those of the world [`keyspaces`](
//! super::keyspaces), with wall clocks. Clients send transactions, snapshots and sagas to any group. An
//! operator adds and removes groups, and changes ranges. Leaders crash at the steps of moves.
//!
//! | invariant | checked |
//! |---|---|
//! | ranges cover each key once, and at most one group serves it | after each applied entry |
//! | a transaction commits everywhere with one version, or nowhere, and only once | by the replay |
//! | a snapshot has one answer, or is too old | by the replay |
//! | the commits in the order of their versions explain all reads, scans and conditions | by the replay |
//! | a version lies between its request and its answer, unless clocks are wrong | against virtual time |
//! | a restored backup has the values, receipts and sagas of one version | by the replay |
//! | the target of a move has reached the source's clock in the first chunk | after each applied entry |
//! | a drop without force loses no key | after each applied entry |
//! | a retry gets the first outcome and id, also after its keyspace was dropped | at each answer |
//! | wrong clocks of one member or group never move the versions ahead | after the faults |
//! | all groups work again, even if all clocks were wrong by years | after the faults |
//! | no lock, move, unowned key or replaced value remains | after the faults |
//! | work with a sequencer precedes all that begins after its lock is lost | against virtual time |

mod cluster;
mod costs;
mod faults;
mod history;
mod workload;
mod world;

pub use super::keyspaces::{Outcome, Scenario};
pub use costs::{Cost, contention, cost};
pub use faults::FAULTS;
pub use world::run;

use crate::report::situations::{Situation, situations};

situations! {
    /// The list behind [`SITUATIONS`].
    ALL {
        COMMIT_ACROSS_GROUPS = "transaction committed across groups",
        CONDITION_ACROSS_GROUPS = "condition failed across groups",
        OLD_SNAPSHOT = "earlier snapshot read",
        REPEAT_AFTER_MOVE = "request repeated after a move",
        SAGA_DONE = "saga done among several groups",
        FENCED_COMMIT = "transaction with a sequencer committed",
        FENCED_MEANWHILE = "lock lost during a transaction",
        MOVED = "range moved",
        BACKUP_ACROSS_MOVE = "range moved during a backup",
        BACKUP_OUTLIVED_RETENTION = "backup took longer than the retention of versions",
        BACKUP_WAITED = "backup waited for a transaction in doubt",
        BACKUP_ABANDONED = "backup left its hold behind",
        DROPPED = "keyspace dropped in another group",
        REPEAT_AFTER_DROP = "request repeated after a drop",
        DROP_REFUSED = "drop refused for a key in another group",
        DEAD_GROUP_REMOVED = "group removed while all of its members were down",
        REMOVAL_CANCELLED = "removal of a group cancelled",
        FENCED_SAGA = "lock lost during a saga",
        SNAPSHOT_IN_MOVE = "snapshot installed during a move",
        MEMBER_REPLACED = "member of a group replaced",
        LOST_DATA_PROVED = "member of a group refused for lost data",
        STATE_REPAIRED = "member of a group repaired its state",
        MOVE_CANCELLED = "move cancelled",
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

/// Situations that a campaign of [`CAMPAIGN_SEEDS_MIN`] seeds with all faults must reach.
pub const SITUATIONS: &[Situation] = ALL;

/// Number of seeds from which on a campaign must reach all [`SITUATIONS`].
pub const CAMPAIGN_SEEDS_MIN: u64 = 100;

/// The name of an invariant, and the details of its violation.
type Violation = (&'static str, String);
