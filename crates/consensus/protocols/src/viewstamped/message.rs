//! Messages between replicas, named as in the paper, and their encoding.

use super::OpNumber;
use super::record::{VIEW_MAX, ViewNumber, view_of};
use crate::contract::Describe;
use crate::log::{Entries, Index};
use alloc::format;
use alloc::string::{String, ToString};

/// A message of Viewstamped Replication. Section numbers refer to the technical report.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Message {
    /// Asks whether the receiver has also lost the primary and would follow the sender into this view. The
    /// receiver's state does not change. Not in the paper.
    PreViewChange {
        /// The sender's next view.
        view: ViewNumber,
    },
    /// Answer to [`Message::PreViewChange`]: the sender would follow. Together these replace the f
    /// StartViewChanges of the paper.
    PreViewChangeOk {
        /// View of the request.
        view: ViewNumber,
    },
    /// Answer to a message of a view that the sender has left.
    NewerView {
        /// The sender's view.
        view: ViewNumber,
    },
    /// Asks the receiver to leave its view and send a DoViewChange to the sender, the primary of the new view
    /// (section 4.2).
    StartViewChange {
        /// The view to start.
        view: ViewNumber,
        /// View whose primary requested the view change. Replicas in that view do not stick to it.
        /// View 0 of the epoch if the primary of the previous epoch requested it.
        transfer: Option<ViewNumber>,
    },
    /// Log and views of the sender, for the primary of the new view (section 4.2).
    DoViewChange(DoViewChange),
    /// Announces that the new view has started, with its initial log (section 4.2).
    StartView(NewState),
    /// Asks the backups to store operations durably (section 4.1).
    Prepare {
        /// The primary's view.
        view: ViewNumber,
        /// The primary's commit-number.
        commit: OpNumber,
        /// Latest round in which the primary confirms its view for reads. The answer returns it.
        round: u64,
        /// The operations.
        suffix: Suffix,
    },
    /// Acknowledges that the sender has durably stored the primary's log up to `op`, and that it was normal
    /// in `view`. To itself: its own log is durable. (Section 4.1.)
    PrepareOk {
        /// The sender's view.
        view: ViewNumber,
        /// Last stored operation. 0 acknowledges nothing: the sender hears the primary, but its disk is busy.
        op: OpNumber,
        /// Round of the request. To itself: number of truncations of the log in this incarnation.
        round: u64,
    },
    /// Heartbeat of the primary, with the commit-number (section 4.1).
    Commit {
        /// The primary's view.
        view: ViewNumber,
        /// Last operation sent to the receiver, so that it can detect lost messages.
        op: OpNumber,
        /// View of the entry at `op`.
        op_view: ViewNumber,
        /// The primary's commit-number.
        commit: OpNumber,
        /// Latest round in which the primary confirms its view for reads. The answer returns it.
        round: u64,
        /// True if the receiver must answer with a PrepareOk. False if the message only announces a commit.
        reply: bool,
    },
    /// Requests further entries (sections 5.2 and 7.1).
    ///
    /// A backup sends it to the primary. The primary of a new view sends it to the replica with the best log.
    /// With view 0 of an epoch it requests the end of the previous epoch's log, from any replica that knows
    /// it.
    GetState {
        /// The sender's view.
        view: ViewNumber,
        /// Last position at which the logs may match.
        op: OpNumber,
        /// View of the sender's entry at `op`.
        op_view: ViewNumber,
        /// Latest received round.
        round: u64,
    },
    /// Answer to GetState (section 5.2).
    NewState(NewState),
    /// Answer to GetState if the sender's log no longer has the entries. The receiver must fetch its
    /// checkpoint first. (Sections 5.1 and 5.2.)
    Checkpoint {
        /// The sender's view.
        view: ViewNumber,
        /// Minimum position that the sender's checkpoint covers.
        op: OpNumber,
    },
    /// Asks the receiver to start this view, whose primary it is, for a leadership transfer. Not in the
    /// paper.
    TakeOver {
        /// The receiver's next view.
        view: ViewNumber,
    },
    /// Requests the read index for a backup's reads.
    ReadAt {
        /// Number of the backup's batch of reads. It begins at a random number in every incarnation, so that
        /// an answer for an earlier incarnation does not match.
        batch: u64,
    },
    /// Answer to ReadAt.
    ReadAtOk {
        /// Number of the batch.
        batch: u64,
        /// The read index; `None` if the sender is not the primary.
        op: Option<OpNumber>,
    },
    /// Asks the primary for the end of its log, from a replica that lost entries (section 4.3).
    Recovery {
        /// Random number of this incarnation (x in the paper), so that an answer to an earlier one is
        /// ignored.
        nonce: u64,
    },
    /// Answer to Recovery (section 4.3).
    RecoveryResponse {
        /// The primary's view.
        view: ViewNumber,
        /// Number of the request.
        nonce: u64,
        /// The primary's op-number.
        op: OpNumber,
    },
    /// Announces an epoch (section 7.1). The receiver can request the previous epoch's log from the sender.
    /// It is sent to the replicas of the new epoch, and to every sender of a message from an earlier one.
    StartEpoch {
        /// View 0 of the epoch.
        view: ViewNumber,
        /// A committed position, at or after the last one of the previous epoch.
        op: OpNumber,
        /// View of the entry at `op`.
        op_view: ViewNumber,
    },
    /// Tells a replaced replica that the sender is normal in the new epoch and does not need it any more
    /// (section 7.1).
    EpochStarted {
        /// View 0 of the epoch.
        view: ViewNumber,
    },
}

impl Message {
    /// View of the message, or view 0 of its epoch.
    pub(super) fn view(&self) -> Option<ViewNumber> {
        match self {
            Message::PreViewChange { view }
            | Message::PreViewChangeOk { view }
            | Message::NewerView { view }
            | Message::StartViewChange { view, .. }
            | Message::PrepareOk { view, .. }
            | Message::GetState { view, .. }
            | Message::Checkpoint { view, .. }
            | Message::Commit { view, .. }
            | Message::RecoveryResponse { view, .. }
            | Message::StartEpoch { view, .. }
            | Message::EpochStarted { view }
            | Message::Prepare { view, .. }
            | Message::TakeOver { view } => Some(*view),
            Message::StartView(state) | Message::NewState(state) => Some(state.view),
            Message::DoViewChange(state) => Some(state.view),
            Message::ReadAt { .. } | Message::ReadAtOk { .. } | Message::Recovery { .. } => None,
        }
    }

    /// True if the view-number is within its limit and the entries can be in a log.
    pub(super) fn is_plausible(&self) -> bool {
        let Some(view) = self.view() else { return true };
        let suffix = match self {
            Message::Prepare { suffix, .. } => Some(suffix),
            Message::StartView(state) | Message::NewState(state) => Some(&state.suffix),
            Message::DoViewChange(state) => Some(&state.suffix),
            _ => None,
        };
        let possible = |suffix: &Suffix| suffix.is_possible() && suffix.last_view() <= view;
        view <= VIEW_MAX && suffix.is_none_or(possible)
    }
}

/// A part of a log: the entries directly after a position.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Suffix {
    /// Position before the entries.
    pub after: OpNumber,
    /// View of the entry at `after`. Logs that match there are equal before it.
    pub after_view: ViewNumber,
    /// The entries.
    pub entries: Entries,
}

impl Suffix {
    /// Position of the last entry.
    pub(super) fn last(&self) -> OpNumber {
        Index(self.after.0 + self.entries.len() as u64)
    }

    /// View of the last entry.
    pub(super) fn last_view(&self) -> ViewNumber {
        self.entries.last().map_or(self.after_view, view_of)
    }

    /// True if a log can contain these entries: views ascend, and there is nothing before the first position.
    pub(super) fn is_possible(&self) -> bool {
        let mut view = self.after_view;
        let mut ascending = self
            .entries
            .outline()
            .iter()
            .map(|entry| core::mem::replace(&mut view, view_of(entry)) <= view_of(entry));
        ascending.all(|ascends| ascends)
            && (self.after > Index::ZERO || self.after_view == ViewNumber(0))
            && self.after.0.checked_add(self.entries.len() as u64).is_some_and(|last| last < u64::MAX)
    }
}

/// Arguments of DoViewChange.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct DoViewChange {
    /// The view to start.
    pub view: ViewNumber,
    /// Last view in which the sender was normal (v′ in the paper).
    pub last_normal: ViewNumber,
    /// The sender's op-number (n).
    pub op: OpNumber,
    /// View of the last entry in the sender's log.
    pub op_view: ViewNumber,
    /// The sender's commit-number (k).
    pub commit: OpNumber,
    /// End of the sender's log: the entries that it does not know to be committed, as far as they fit into a
    /// message. The new primary requests further entries by GetState.
    pub suffix: Suffix,
}

/// Arguments of StartView and NewState.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct NewState {
    /// The sender's view.
    pub view: ViewNumber,
    /// Op-number of the view's first entry. A replica whose log does not reach it is not normal in the view.
    pub start: OpNumber,
    /// The sender's commit-number.
    pub commit: OpNumber,
    /// Latest round in which the primary confirms its view for reads. The answer returns it.
    pub round: u64,
    /// End of the log, as far as it fits into a message.
    pub suffix: Suffix,
}

crate::wire_format!(enum Message {
    1 => PreViewChange { view },
    2 => PreViewChangeOk { view },
    3 => NewerView { view },
    4 => StartViewChange { view, transfer },
    5 => DoViewChange(state),
    6 => StartView(state),
    7 => Prepare { view, commit, round, suffix },
    8 => PrepareOk { view, op, round },
    9 => Commit { view, op, op_view, commit, round, reply },
    10 => GetState { view, op, op_view, round },
    11 => NewState(state),
    12 => Checkpoint { view, op },
    13 => TakeOver { view },
    14 => ReadAt { batch },
    15 => ReadAtOk { batch, op },
    16 => Recovery { nonce },
    17 => RecoveryResponse { view, nonce, op },
    18 => StartEpoch { view, op, op_view },
    19 => EpochStarted { view },
});
crate::wire_format!(struct Suffix { after, after_view, entries });
crate::wire_format!(struct DoViewChange { view, last_normal, op, op_view, commit, suffix });
crate::wire_format!(struct NewState { view, start, commit, round, suffix });

impl Describe for Message {
    fn name(&self) -> &'static str {
        match self {
            Message::PreViewChange { .. } => "PreViewChange",
            Message::PreViewChangeOk { .. } => "PreViewChangeOk",
            Message::NewerView { .. } => "NewerView",
            Message::StartViewChange { .. } => "StartViewChange",
            Message::DoViewChange(_) => "DoViewChange",
            Message::StartView(_) => "StartView",
            Message::Prepare { .. } => "Prepare",
            Message::PrepareOk { .. } => "PrepareOk",
            Message::Commit { .. } => "Commit",
            Message::GetState { .. } => "GetState",
            Message::NewState(_) => "NewState",
            Message::Checkpoint { .. } => "Checkpoint",
            Message::TakeOver { .. } => "TakeOver",
            Message::ReadAt { .. } => "ReadAt",
            Message::ReadAtOk { .. } => "ReadAtOk",
            Message::Recovery { .. } => "Recovery",
            Message::RecoveryResponse { .. } => "RecoveryResponse",
            Message::StartEpoch { .. } => "StartEpoch",
            Message::EpochStarted { .. } => "EpochStarted",
        }
    }

    fn detail(&self) -> String {
        match self {
            Message::PreViewChange { view }
            | Message::PreViewChangeOk { view }
            | Message::NewerView { view }
            | Message::StartViewChange { view, transfer: None }
            | Message::TakeOver { view } => format!("view {view}"),
            Message::StartViewChange { view, transfer: Some(_) } => {
                format!("view {view}, as asked by its primary")
            }
            Message::DoViewChange(DoViewChange { view, last_normal, op, op_view, commit, suffix }) => {
                let suffix = suffix.entries.len();
                format!(
                    "view {view}, last normal {last_normal}, log {op}@{op_view}, commit {commit}, {}",
                    entries(suffix)
                )
            }
            Message::StartView(state) | Message::NewState(state) => {
                let NewState { view, start, commit, suffix, .. } = state;
                format!("view {view}, starts with {start}, {}, commit {commit}", after(suffix))
            }
            Message::Prepare { view, commit, suffix, .. } => {
                format!("view {view}, {}, commit {commit}", after(suffix))
            }
            Message::PrepareOk { view, op, .. } => format!("view {view}, up to {op}"),
            Message::Commit { view, op, op_view, commit, .. } => {
                format!("view {view}, log {op}@{op_view}, commit {commit}")
            }
            Message::GetState { view, op, op_view, .. } => format!("view {view}, after {op}@{op_view}"),
            Message::Checkpoint { view, op } => format!("view {view}, covers {op}"),
            Message::StartEpoch { view, op, op_view } => {
                format!("epoch {}, committed up to {op}@{op_view}", view.epoch_number().0)
            }
            Message::EpochStarted { view } => format!("epoch {}", view.epoch_number().0),
            Message::ReadAt { batch } => format!("batch {batch}"),
            Message::Recovery { nonce } => format!("nonce {nonce}"),
            Message::RecoveryResponse { view, nonce, op } => format!("view {view}, nonce {nonce}, log {op}"),
            Message::ReadAtOk { batch, op } => {
                let op = op.map_or("not the primary".to_string(), |op| format!("apply {op}"));
                format!("batch {batch}, {op}")
            }
        }
    }
}

fn after(suffix: &Suffix) -> String {
    let Suffix { after, after_view, entries: list } = suffix;
    format!("after {after}@{after_view}, {}", entries(list.len()))
}

fn entries(count: usize) -> String {
    match count {
        1 => "1 entry".to_string(),
        count => format!("{count} entries"),
    }
}
