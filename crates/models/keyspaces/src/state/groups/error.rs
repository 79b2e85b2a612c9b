//! Refusals of commands that concern groups.

use super::layout::{BOUNDARY_BYTES_MAX, GROUP_IDS_MAX, GROUPS_MAX, GroupId, HOLDS_MAX, RANGES_MAX};
use crate::state::Refusal;

/// Reason why the layout was not changed. The message is for the operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LayoutError {
    /// Only the first group changes the layout.
    #[error("{}", Refusal::OtherGroup)]
    OtherGroup,
    /// The invited cluster is not new.
    #[error("{0}: start new ones, with empty directories")]
    CannotJoin(&'static str),
    /// The first group's layout may be outdated.
    #[error("the first group is being recovered: see `synod group recovery`")]
    Recovering,
    /// The layout is from the old members of a recovered first group.
    #[error("the layout is from fenced members")]
    Fenced,
    /// Another survivor of the group was recovered first.
    #[error("it has accepted another recovery of this group: stop this member, and use that one")]
    RecoveredTwice,
    /// The transaction does not wait for the operator's decision.
    #[error("the transaction is not undecided in this group: see `synod group recovery`")]
    NotUndecided,
    /// The cluster has no layout.
    #[error("this cluster has one group: see `synod group add --help`")]
    SingleGroup,
    /// The group does not exist, or was removed.
    #[error("there is no {0}: see `synod group list`")]
    UnknownGroup(GroupId),
    /// The change would remove the first group.
    #[error("the first group cannot be removed: choose another one")]
    FirstGroup,
    /// The group is still needed.
    #[error("{0} is not drained")]
    NotDrained(GroupId),
    /// The target of a move is being removed.
    #[error("{0} is being removed: choose another one")]
    Draining(GroupId),
    /// The layout has no room for a group.
    #[error("a cluster has at most {GROUPS_MAX} groups, and {GROUP_IDS_MAX} with the removed ones")]
    TooManyGroups,
    /// The new members have the id or the key of an earlier group.
    #[error("these members were {0}: start new ones, with empty directories")]
    Reused(GroupId),
    /// The layout has no room for a hold.
    #[error("{HOLDS_MAX} backups are in progress, which is the maximum")]
    TooManyBackups,
    /// The layout has no room for a range.
    #[error("{RANGES_MAX} ranges exist, which is the maximum: merge some first")]
    TooManyRanges,
    /// The key cannot begin a range.
    #[error("the key is too long: split at one of at most {BOUNDARY_BYTES_MAX} bytes")]
    BoundaryTooLong,
    /// No range begins at the key of a merge.
    #[error("no two ranges meet at this key: see `synod range list`")]
    NoBoundary,
    /// The ranges of a merge are in these two groups.
    #[error("the ranges are in {0} and {1}: move one first")]
    DifferentOwners(GroupId, GroupId),
    /// The keyspace is not in the layout.
    #[error("only linearizable keyspaces have ranges")]
    NoRanges,
    /// The range cannot change during its move.
    #[error("the range is moving: try again when it has arrived")]
    Moving,
    /// Only one range moves at a time.
    #[error("another range is moving: try again when it has arrived")]
    OtherMove,
    /// The move was finished or undone.
    #[error("the move has already ended")]
    MoveEnded,
    /// A range cannot move during a drop.
    #[error("the keyspace is being dropped: see `synod keyspace list`")]
    Closing,
    /// The drop was cancelled.
    #[error("the keyspace is open again")]
    Reopened,
    /// The keyspace takes part in the transactions of another cluster.
    #[error("another cluster uses this keyspace, so it stays in the first group")]
    Shared,
}
