//! Messages between replicas, named as in the paper, and their encoding.

use super::OpNumber;
use super::record::{VIEW_MAX, ViewNumber, view_of};
use crate::contract::Describe;
use crate::log::{Entries, Index};
use crate::wire::{DecodeError, Reader, Wire, put_varint};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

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

impl Wire for Message {
    fn encode(&self, out: &mut Vec<u8>) {
        let mut put = |kind: u8, numbers: &[u64]| {
            out.push(kind);
            numbers.iter().for_each(|number| put_varint(out, *number));
        };
        match self {
            Message::PreViewChange { view } => put(1, &[view.0]),
            Message::PreViewChangeOk { view } => put(2, &[view.0]),
            Message::NewerView { view } => put(3, &[view.0]),
            Message::StartViewChange { view, transfer } => {
                put(4, &[view.0, transfer.map_or(0, |view| view.0 + 1)])
            }
            Message::DoViewChange(DoViewChange { view, last_normal, op, op_view, commit, suffix }) => {
                put(5, &[view.0, last_normal.0, op.0, op_view.0, commit.0]);
                encode_suffix(suffix, out);
            }
            Message::StartView(state) => encode_state(6, state, out),
            Message::Prepare { view, commit, round, suffix } => {
                put(7, &[view.0, commit.0, *round]);
                encode_suffix(suffix, out);
            }
            Message::PrepareOk { view, op, round } => put(8, &[view.0, op.0, *round]),
            Message::Commit { view, op, op_view, commit, round, reply } => {
                put(9, &[view.0, op.0, op_view.0, commit.0, *round, u64::from(*reply)]);
            }
            Message::GetState { view, op, op_view, round } => put(10, &[view.0, op.0, op_view.0, *round]),
            Message::NewState(state) => encode_state(11, state, out),
            Message::Checkpoint { view, op } => put(12, &[view.0, op.0]),
            Message::TakeOver { view } => put(13, &[view.0]),
            Message::ReadAt { batch } => put(14, &[*batch]),
            Message::ReadAtOk { batch, op: Some(op) } => put(15, &[*batch, 1, op.0]),
            Message::ReadAtOk { batch, op: None } => put(15, &[*batch, 0]),
            Message::Recovery { nonce } => put(16, &[*nonce]),
            Message::RecoveryResponse { view, nonce, op } => put(17, &[view.0, *nonce, op.0]),
            Message::StartEpoch { view, op, op_view } => put(18, &[view.0, op.0, op_view.0]),
            Message::EpochStarted { view } => put(19, &[view.0]),
        }
    }

    fn decode(input: &mut Reader) -> Result<Self, DecodeError> {
        Ok(match input.byte("message kind")? {
            1 => Message::PreViewChange { view: view(input)? },
            2 => Message::PreViewChangeOk { view: view(input)? },
            3 => Message::NewerView { view: view(input)? },
            4 => Message::StartViewChange { view: view(input)?, transfer: transfer(input)? },
            5 => Message::DoViewChange(DoViewChange {
                view: view(input)?,
                last_normal: ViewNumber(input.varint("last normal view")?),
                op: op(input)?,
                op_view: view(input)?,
                commit: Index(input.varint("commit-number")?),
                suffix: decode_suffix(input)?,
            }),
            6 => Message::StartView(decode_state(input)?),
            7 => Message::Prepare {
                view: view(input)?,
                commit: Index(input.varint("commit-number")?),
                round: input.varint("round")?,
                suffix: decode_suffix(input)?,
            },
            8 => Message::PrepareOk { view: view(input)?, op: op(input)?, round: input.varint("round")? },
            9 => Message::Commit {
                view: view(input)?,
                op: op(input)?,
                op_view: view(input)?,
                commit: Index(input.varint("commit-number")?),
                round: input.varint("round")?,
                reply: input.flag("reply")?,
            },
            10 => Message::GetState {
                view: view(input)?,
                op: op(input)?,
                op_view: view(input)?,
                round: input.varint("round")?,
            },
            11 => Message::NewState(decode_state(input)?),
            12 => Message::Checkpoint { view: view(input)?, op: op(input)? },
            13 => Message::TakeOver { view: view(input)? },
            14 => Message::ReadAt { batch: input.varint("batch")? },
            15 => {
                let batch = input.varint("batch")?;
                let op = if input.flag("answered")? { Some(op(input)?) } else { None };
                Message::ReadAtOk { batch, op }
            }
            16 => Message::Recovery { nonce: input.varint("nonce")? },
            17 => Message::RecoveryResponse {
                view: view(input)?,
                nonce: input.varint("nonce")?,
                op: op(input)?,
            },
            18 => Message::StartEpoch { view: view(input)?, op: op(input)?, op_view: view(input)? },
            19 => Message::EpochStarted { view: view(input)? },
            kind => return Err(DecodeError::Invalid { what: "message kind", value: u64::from(kind) }),
        })
    }
}

fn view(input: &mut Reader) -> Result<ViewNumber, DecodeError> {
    input.varint("view-number").map(ViewNumber)
}

fn transfer(input: &mut Reader) -> Result<Option<ViewNumber>, DecodeError> {
    Ok(input.varint("view that is left")?.checked_sub(1).map(ViewNumber))
}

fn op(input: &mut Reader) -> Result<OpNumber, DecodeError> {
    input.varint("op-number").map(Index)
}

fn encode_suffix(suffix: &Suffix, out: &mut Vec<u8>) {
    put_varint(out, suffix.after.0);
    put_varint(out, suffix.after_view.0);
    suffix.entries.encode(out);
}

fn decode_suffix(input: &mut Reader) -> Result<Suffix, DecodeError> {
    Ok(Suffix { after: op(input)?, after_view: view(input)?, entries: Entries::decode(input)? })
}

fn encode_state(kind: u8, state: &NewState, out: &mut Vec<u8>) {
    out.push(kind);
    for number in [state.view.0, state.start.0, state.commit.0, state.round] {
        put_varint(out, number);
    }
    encode_suffix(&state.suffix, out);
}

fn decode_state(input: &mut Reader) -> Result<NewState, DecodeError> {
    Ok(NewState {
        view: view(input)?,
        start: op(input)?,
        commit: Index(input.varint("commit-number")?),
        round: input.varint("round")?,
        suffix: decode_suffix(input)?,
    })
}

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
