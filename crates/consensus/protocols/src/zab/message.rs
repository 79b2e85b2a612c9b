//! Messages between members, named as in ZooKeeper, and their encoding.

use super::record::Zxid;
use crate::contract::Describe;
use crate::log::{Entries, Entry, Epoch, Index};
use crate::types::NodeId;
use crate::wire::DecodeError;
use alloc::format;
use alloc::string::{String, ToString};

/// A Zab message. From [`Message::LeaderInfo`] on, each contains the leader's epoch, and its meaning does not
/// depend on when and how often it arrives.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Message {
    /// Fast leader election: state and vote of the sender.
    Notification(Notification),
    /// FOLLOWERINFO or OBSERVERINFO (CEPOCH in the paper): asks to follow the receiver.
    FollowerInfo {
        /// The sender's acceptedEpoch.
        accepted: Epoch,
        /// Leader that proposed this epoch.
        accepted_from: Option<NodeId>,
        /// True if the member may have forgotten promises of its id. Its promises and acknowledgements then
        /// do not count, whatever the configuration says.
        observer: bool,
    },
    /// LEADERINFO (NEWEPOCH in the paper): asks the receiver to follow the sender in `epoch`, and no leader
    /// of an older one.
    LeaderInfo {
        /// The new epoch.
        epoch: Epoch,
    },
    /// ACKEPOCH: promises the epoch, and describes the sender's history.
    AckEpoch {
        /// The promised epoch.
        epoch: Epoch,
        /// The sender's currentEpoch.
        current: Epoch,
        /// Last zxid of the sender's history.
        last: Zxid,
        /// As in [`Message::FollowerInfo`]. The leader's last one may be from before the loss.
        observer: bool,
    },
    /// Requests entries from the follower with the newest history, for a prospective leader.
    FetchHistory {
        /// The leader's epoch.
        epoch: Epoch,
        /// Last entry that both histories are assumed to contain.
        after: Zxid,
    },
    /// Answer to [`Message::FetchHistory`].
    HistoryPart {
        /// The leader's epoch.
        epoch: Epoch,
        /// The requested zxid if the follower has it; otherwise the largest one before it.
        after: Zxid,
        /// The following entries, or a first part of them. Empty if the follower does not have the requested
        /// zxid.
        entries: Entries,
        /// Last zxid of the follower's history.
        last: Zxid,
    },
    /// Synchronisation: the follower's history is a prefix of the leader's. Missing entries follow.
    Diff {
        /// The leader's epoch.
        epoch: Epoch,
        /// End of the follower's history.
        after: Zxid,
    },
    /// Synchronisation: the follower must truncate its history after `to`.
    Trunc {
        /// The leader's epoch.
        epoch: Epoch,
        /// End of the follower's history, as known to the leader.
        last: Zxid,
        /// Last zxid to keep.
        to: Zxid,
    },
    /// Synchronisation: the sender's log no longer has the missing entries. The receiver must fetch its state
    /// at `point` or later.
    Snap {
        /// The leader's epoch.
        epoch: Epoch,
        /// Zxid that the sender's snapshot covers.
        point: Zxid,
    },
    /// NEWLEADER: the initial history of `epoch` is complete up to `after`. It is the epoch's first proposal,
    /// and has its own position in the log.
    NewLeader {
        /// The new epoch.
        epoch: Epoch,
        /// Last zxid of the initial history.
        after: Zxid,
    },
    /// Proposals. During synchronisation also older entries.
    Propose {
        /// The leader's epoch.
        epoch: Epoch,
        /// Zxid directly before the first entry.
        after: Zxid,
        /// The leader's commit index.
        commit: Index,
        /// The entries; at least one.
        entries: Entries,
    },
    /// Acknowledges that the sender has durably stored the leader's history up to `index`. If that includes
    /// NEWLEADER, this is also its acknowledgement.
    Ack {
        /// The leader's epoch.
        epoch: Epoch,
        /// Last stored position.
        index: Index,
    },
    /// Reports that entries are missing between the sender's history and a received message.
    Resync {
        /// The leader's epoch.
        epoch: Epoch,
        /// End of the sender's history.
        last: Zxid,
        /// Largest zxid in the sender's history that is not above the received one.
        hint: Zxid,
    },
    /// UPTODATE: the leader is established, and the receiver may serve clients.
    UpToDate {
        /// The leader's epoch.
        epoch: Epoch,
        /// The leader's commit index.
        commit: Index,
    },
    /// COMMIT: further entries are committed.
    Commit {
        /// The leader's epoch.
        epoch: Epoch,
        /// The leader's commit index.
        commit: Index,
    },
    /// PING: a heartbeat of the leader.
    Ping {
        /// The leader's epoch.
        epoch: Epoch,
        /// Latest round in which the leader confirms its leadership for reads. The answer returns it.
        round: u64,
        /// Last position sent to the receiver, so that it can detect lost messages.
        sent: Index,
        /// The leader's commit index.
        commit: Index,
    },
    /// Answer to a PING. (ZooKeeper uses the name PING for both.)
    Pong {
        /// The leader's epoch.
        epoch: Epoch,
        /// Round of the request; 0 if the follower's disk is busy, so that this answer confirms no round.
        round: u64,
        /// Last stored position of the leader's history; 0 while the histories may differ, or the disk is
        /// busy.
        index: Index,
    },
    /// Asks the receiver to become a candidate, for a leadership transfer. The leader then reacts to the
    /// receiver's [`Message::Notification`].
    TakeOver {
        /// The leader's epoch.
        epoch: Epoch,
    },
    /// Requests the read index for a follower's reads.
    Sync {
        /// Number of the follower's batch of reads. It begins at a random number in every incarnation, so
        /// that an answer for an earlier incarnation does not match.
        batch: u64,
    },
    /// Answer to [`Message::Sync`].
    SyncReply {
        /// Number of the batch.
        batch: u64,
        /// The read index; `None` if the sender does not lead.
        index: Option<Index>,
    },
    /// Asks the leader for the end of its history, from a member that lost entries.
    RequestHistoryEnd {
        /// Number of this incarnation's request, so that an answer to an earlier incarnation is ignored.
        nonce: u64,
    },
    /// The leader's answer to [`Message::RequestHistoryEnd`].
    HistoryEnd {
        /// Number of the request.
        nonce: u64,
        /// The leader's epoch.
        epoch: Epoch,
        /// Last entry of the leader's history when it answered.
        last: Index,
    },
    /// To itself: the history up to `index` is durable.
    Stored {
        /// Number of truncations of the history in this incarnation when the entries were appended.
        cuts: u64,
        /// Last durable position.
        index: Index,
    },
}

/// State of a member in the election.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Notification {
    /// Current round of voting, or the one that elected its leader.
    pub round: u64,
    /// The sender's role.
    pub state: State,
    /// Its vote, or the leader that it follows. `None` if it cannot lead and knows no candidate.
    pub vote: Option<Vote>,
}

/// Role of a member, named as in ZooKeeper.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum State {
    /// Looks for a leader.
    Looking,
    /// Follows a leader.
    Following,
    /// Leads, or is a prospective leader.
    Leading,
}

/// A vote for a candidate. Candidates with newer histories compare as larger; the id decides ties.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Vote {
    /// The candidate's currentEpoch.
    pub epoch: Epoch,
    /// Last zxid of the candidate's history.
    pub zxid: Zxid,
    /// Its id.
    pub id: NodeId,
}

crate::wire_format!(enum Message {
    1 => Notification(notification),
    2 => FollowerInfo { accepted, accepted_from, observer },
    3 => LeaderInfo { epoch },
    4 => AckEpoch { epoch, current, last, observer },
    5 => FetchHistory { epoch, after },
    6 => HistoryPart { epoch, after, entries, last },
    7 => Diff { epoch, after },
    8 => Trunc { epoch, last, to },
    9 => Snap { epoch, point },
    10 => NewLeader { epoch, after },
    11 => Propose { epoch, after, commit, entries },
    12 => Ack { epoch, index },
    13 => Resync { epoch, last, hint },
    14 => UpToDate { epoch, commit },
    15 => Commit { epoch, commit },
    16 => Ping { epoch, round, sent, commit },
    17 => Pong { epoch, round, index },
    18 => Sync { batch },
    19 => SyncReply { batch, index },
    20 => Stored { cuts, index },
    21 => TakeOver { epoch },
    22 => RequestHistoryEnd { nonce },
    23 => HistoryEnd { nonce, epoch, last },
});
crate::wire_format!(struct Notification { round, state, vote });
crate::wire_format!(enum State { 1 => Looking, 2 => Following, 3 => Leading });
crate::wire_format!(struct Vote { id, epoch, zxid }, check = Vote::validate);

impl Vote {
    fn validate(&self) -> Result<(), DecodeError> {
        match self.id {
            NodeId(0) => Err(DecodeError::Invalid { what: "candidate", value: 0 }),
            _ => Ok(()),
        }
    }
}

impl Message {
    /// Returns the largest epoch, round or position in the message. Messages with unreasonably large numbers
    /// are rejected.
    pub(super) fn largest_number(&self) -> u64 {
        let of = |zxid: &Zxid| zxid.epoch.0.max(zxid.counter.0);
        match self {
            Message::Notification(notification) => {
                notification.vote.map_or(0, |vote| vote.epoch.0.max(of(&vote.zxid))).max(notification.round)
            }
            Message::FollowerInfo { accepted: epoch, .. }
            | Message::LeaderInfo { epoch }
            | Message::TakeOver { epoch } => epoch.0,
            Message::AckEpoch { epoch, current, last, .. } => epoch.0.max(current.0).max(of(last)),
            Message::FetchHistory { epoch, after: zxid }
            | Message::Diff { epoch, after: zxid }
            | Message::Snap { epoch, point: zxid }
            | Message::NewLeader { epoch, after: zxid } => epoch.0.max(of(zxid)),
            Message::HistoryPart { epoch, after: one, last: other, .. }
            | Message::Trunc { epoch, last: one, to: other }
            | Message::Resync { epoch, last: one, hint: other } => epoch.0.max(of(one)).max(of(other)),
            Message::Propose { epoch, after, commit, .. } => epoch.0.max(of(after)).max(commit.0),
            Message::Ack { epoch, index }
            | Message::UpToDate { epoch, commit: index }
            | Message::HistoryEnd { epoch, last: index, .. }
            | Message::Commit { epoch, commit: index } => epoch.0.max(index.0),
            Message::Ping { epoch, round, sent, commit } => epoch.0.max(*round).max(sent.0).max(commit.0),
            Message::Pong { epoch, round, index } => epoch.0.max(*round).max(index.0),
            Message::SyncReply { index, .. } => index.map_or(0, |index| index.0),
            Message::Stored { index, .. } => index.0,
            Message::Sync { .. } | Message::RequestHistoryEnd { .. } => 0,
        }
    }
}

impl Describe for Message {
    fn name(&self) -> &'static str {
        match self {
            Message::Notification(_) => "Notification",
            Message::FollowerInfo { observer: false, .. } => "FollowerInfo",
            Message::FollowerInfo { observer: true, .. } => "ObserverInfo",
            Message::LeaderInfo { .. } => "LeaderInfo",
            Message::AckEpoch { .. } => "AckEpoch",
            Message::FetchHistory { .. } => "FetchHistory",
            Message::HistoryPart { .. } => "HistoryPart",
            Message::Diff { .. } => "Diff",
            Message::Trunc { .. } => "Trunc",
            Message::Snap { .. } => "Snap",
            Message::NewLeader { .. } => "NewLeader",
            Message::Propose { .. } => "Propose",
            Message::Ack { .. } => "Ack",
            Message::Resync { .. } => "Resync",
            Message::UpToDate { .. } => "UpToDate",
            Message::Commit { .. } => "Commit",
            Message::Ping { .. } => "Ping",
            Message::Pong { .. } => "Pong",
            Message::Sync { .. } => "Sync",
            Message::SyncReply { .. } => "SyncReply",
            Message::RequestHistoryEnd { .. } => "RequestHistoryEnd",
            Message::HistoryEnd { .. } => "HistoryEnd",
            Message::Stored { .. } => "Stored",
            Message::TakeOver { .. } => "TakeOver",
        }
    }

    fn detail(&self) -> String {
        match self {
            Message::Notification(notification) => notification.detail(),
            Message::FollowerInfo { accepted, accepted_from: Some(id), .. } => {
                format!("accepted epoch {} of {id}", accepted.0)
            }
            Message::FollowerInfo { accepted, .. } => format!("accepted epoch {}", accepted.0),
            Message::LeaderInfo { epoch } | Message::TakeOver { epoch } => format!("epoch {}", epoch.0),
            Message::AckEpoch { epoch, current, last, .. } => {
                format!("epoch {}, current epoch {}, history ends {last}", epoch.0, current.0)
            }
            Message::FetchHistory { epoch, after } | Message::Diff { epoch, after } => {
                format!("epoch {}, after {after}", epoch.0)
            }
            Message::NewLeader { epoch, after } => format!("epoch {}, after {after}", epoch.0),
            Message::HistoryPart { epoch, after, entries, last } => {
                format!("epoch {}, after {after}, {}, history ends {last}", epoch.0, count(entries))
            }
            Message::Trunc { epoch, last, to } => format!("epoch {}, {last} back to {to}", epoch.0),
            Message::Snap { epoch, point } => format!("epoch {}, up to {point}", epoch.0),
            Message::Propose { epoch, after, commit, entries } => {
                format!("epoch {}, after {after}, {}, commit {commit}", epoch.0, count(entries))
            }
            Message::Ack { epoch, index } => format!("epoch {}, up to {index}", epoch.0),
            Message::Resync { epoch, last, hint } => {
                format!("epoch {}, history ends {last}, go on after {hint}", epoch.0)
            }
            Message::UpToDate { epoch, commit } | Message::Commit { epoch, commit } => {
                format!("epoch {}, commit {commit}", epoch.0)
            }
            Message::Ping { epoch, round, sent, commit } => {
                format!("epoch {}, sent up to {sent}, commit {commit}, round {round}", epoch.0)
            }
            Message::Pong { epoch, round, index } => {
                format!("epoch {}, up to {index}, round {round}", epoch.0)
            }
            Message::Sync { batch } => format!("batch {}", batch & 0xFFFF),
            Message::SyncReply { batch, index: Some(index) } => {
                format!("batch {}, index {index}", batch & 0xFFFF)
            }
            Message::RequestHistoryEnd { nonce } => format!("number {}", nonce & 0xFFFF),
            Message::HistoryEnd { nonce, epoch, last } => {
                format!("number {}, epoch {}, ends {last}", nonce & 0xFFFF, epoch.0)
            }
            Message::SyncReply { batch, index: None } => format!("batch {}, refused", batch & 0xFFFF),
            Message::Stored { index, .. } => format!("up to {index}"),
        }
    }
}

impl Notification {
    fn detail(&self) -> String {
        let state = match self.state {
            State::Looking => "looking",
            State::Following => "following",
            State::Leading => "leading",
        };
        let vote = match self.vote {
            Some(vote) => format!("votes {} with {} in epoch {}", vote.id, vote.zxid, vote.epoch.0),
            None => "votes nobody".to_string(),
        };
        format!("round {}, {state}, {vote}", self.round)
    }
}

fn count(entries: &[Entry]) -> String {
    match entries.len() {
        0 => "no entries".to_string(),
        1 => "1 entry".to_string(),
        n => format!("{n} entries"),
    }
}
