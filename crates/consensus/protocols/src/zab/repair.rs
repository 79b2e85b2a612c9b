//! Repair of a member whose disk lost records (protocol-aware recovery, FAST 2018).
//!
//! A lost record cannot be treated as if it had never existed. The member may have acknowledged its entries,
//! or promised an epoch in it. Its behaviour depends on what was lost:
//!
//! - If the last record of its epochs comes before the damage, it may have promised another epoch since. It
//!   *abstains* permanently.
//! - If that record comes after all damage, only entries are lost. (Hosts repeat the record at the beginning
//!   of each segment.) The member is *under repair*. It drops its history and follows as an observer. It
//!   counts in no quorum, neither for discovery nor for acknowledgements, and does not vote.
//!
//! # When the repair is complete
//!
//! The member asks its leader for the end of the leader's history, with a number that no earlier incarnation
//! has used. The repair is complete when its own disk has the leader's history up to there, including
//! NEWLEADER. The member then asks to follow again, as a participant.
//!
//! Let e be the leader's epoch, which is not below the member's promise. There are two cases:
//!
//! - *Earlier epochs.* The initial history of e contains all entries that were committed with this member's
//!   help. A quorum promised e. This member was either not part of it, or promised before the damage with its
//!   whole history.
//! - *Epoch e.* The leader had proposed the acknowledged entries before it answered.
//!
//! So the member has everything that may depend on it, and its currentEpoch matches its history.

use super::Zab;
use super::message::Message;
use super::state::{Phase, ServerState};
use crate::contract::Effects;
use crate::log::{Epoch, Index};
use crate::types::NodeId;

/// Progress of a repair.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Repair {
    /// Number of the request in this incarnation.
    pub(super) nonce: u64,
    /// Epoch of the leader that answered, and the last entry of its history at that time.
    pub(super) target: Option<(Epoch, Index)>,
}

impl Zab {
    /// Asks the leader for the end of its history, during a repair.
    ///
    /// The request is repeated with every PING. It also voids late acknowledgements of earlier incarnations.
    pub(super) fn maybe_ask_for_the_end(&mut self, leader: NodeId, out: &mut Effects<Self>) {
        if self.epochs.repairing {
            // Early: the request promises nothing.
            out.send_early(leader, Message::RequestHistoryEnd { nonce: self.repair.nonce });
        }
    }

    pub(super) fn on_request_history_end(&mut self, from: NodeId, nonce: u64, out: &mut Effects<Self>) {
        if let ServerState::Leading(leader) = &mut self.state
            && let Some(epoch) = leader.epoch.filter(|_| leader.phase != Phase::Discovery)
            && let Some(learner) = leader.learner_mut(from)
        {
            learner.matched = Index::ZERO;
            // Early: if the leader crashes and loses some of these entries, the member waits for more than
            // necessary.
            out.send_early(from, Message::HistoryEnd { nonce, epoch, last: self.history.last() });
        }
    }

    pub(super) fn on_history_end(&mut self, from: NodeId, nonce: u64, epoch: Epoch, last: Index) {
        let expected = self.epochs.repairing && nonce == self.repair.nonce && self.leader == Some(from);
        if !expected {
            self.ignored += 1;
        } else if epoch == self.epochs.accepted && self.repair.target.is_none_or(|(of, _)| of != epoch) {
            self.repair.target = Some((epoch, last));
        }
    }

    /// Ends the repair when the disk holds the leader's history up to the required entry.
    pub(super) fn maybe_end_repair(&mut self, out: &mut Effects<Self>) {
        let epoch = self.epochs.accepted;
        let delivered = self.delivery.delivered();
        let stored = self.history.stored();
        let complete = |(of, last)| of == epoch && last <= stored;
        let follows = matches!(self.following(), Some(Phase::Synchronization | Phase::Broadcast));
        if self.epochs.repairing
            && follows
            && self.agrees()
            && self.epochs.current == epoch
            && self.repair.target.is_some_and(complete)
            // The host's state contains only committed entries, and the leader's history contains all of
            // them.
            && delivered <= stored
        {
            self.commit_to(delivered);
            // Recorded with this step. After a crash before that, only the end of the repair is repeated.
            self.epochs.repairing = false;
            if let ServerState::Following(follower) = &mut self.state {
                follower.phase = Phase::Discovery;
            }
            self.send_follower_info(out);
        }
    }
}
