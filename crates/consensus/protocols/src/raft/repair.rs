//! Repair of a server whose disk lost records (protocol-aware recovery, FAST 2018).
//!
//! A lost record cannot be treated as if it had never existed. The server may have acknowledged its entries,
//! and an entry that was committed with its help may be on only one other disk. So the server still counts
//! towards the size of every quorum, and its behaviour depends on what was lost:
//!
//! - If the last record of term and vote comes before the damage, the server may have voted since. It
//!   *abstains* from everything.
//! - If that record comes after all damage, term and vote are certain, and only entries are lost. (Hosts
//!   repeat the record at the beginning of each segment.) Such a server is *under repair*. It does not vote
//!   or campaign. It drops its log, and receives entries like a learner.
//!
//! # When the repair is complete
//!
//! The server asks the leader of its term for the end of its log, with a number that no earlier incarnation
//! has used. The repair is complete when its own disk holds the leader's log up to there.
//!
//! Let T be the term of that leader, which is not below the server's own. There are two cases:
//!
//! - *Terms below T.* The leader's log contains all entries that were committed with this server's
//!   acknowledgement. The leader was elected by a quorum that voted with its logs. This server was either not
//!   part of that quorum, or voted before the damage with its whole log.
//! - *Term T.* The server acknowledged entries of the same leader, before the leader answered the request. A
//!   leader only appends to its log.
//!
//! So once the server has the leader's log up to there, it has everything that may have been committed with
//! its help, and may vote again. During the repair its acknowledgements are true statements about its disk,
//! and count. The leader may remember acknowledgements of an earlier incarnation. They concern entries that
//! only a vote of this server could endanger, and it gives none.
//!
//! # Limitations
//!
//! If more than a minority of the members are under repair at the same time, no leader can be elected, even
//! if their remaining entries together are complete.

use super::message::Message;
use super::record::{Record, Term};
use super::{Raft, State};
use crate::contract::Effects;
use crate::log::Index;
use crate::types::NodeId;

/// Progress of a repair.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Repair {
    /// Number of the request in this incarnation.
    pub(super) nonce: u64,
    /// Term of the leader that answered, and the last entry of its log at that time.
    target: Option<(Term, Index)>,
    /// Term, and the last entry up to which this log is known to match that term's leader.
    matched: (Term, Index),
}

impl Raft {
    /// Starts a repair: drops the log and begins again after the host's state.
    pub(super) fn begin_repair(&mut self, out: &mut Effects<Self>) {
        self.hard.repairing = true;
        let index = self.log.base();
        let term = self.log.epoch_at(self.log.base()).unwrap_or_default();
        // Earlier records must not be taken for this log again.
        out.record(Record::Snapshot { index, term });
    }

    /// Handles a message from the leader of this term. `index` is the last entry known to match the leader's
    /// log, if any.
    pub(super) fn note_repaired(&mut self, leader: NodeId, index: Option<Index>, out: &mut Effects<Self>) {
        if !self.hard.repairing {
            return;
        }
        let term = self.hard.term;
        self.repair.matched = match self.repair.matched {
            (of, matched) if of == term => (term, matched.max(index.unwrap_or_default())),
            _ => (term, index.unwrap_or_default()),
        };
        if index.is_none() || self.repair.target.is_none_or(|(of, _)| of != term) {
            // Early: the request promises nothing.
            out.send_early(leader, Message::RequestLogEnd { nonce: self.repair.nonce });
        }
    }

    pub(super) fn on_request_log_end(&mut self, from: NodeId, nonce: u64, out: &mut Effects<Self>) {
        if let State::Leader(leader) = &mut self.state {
            if let Some(peer) = leader.peer_mut(from) {
                // The peer lost entries that it had acknowledged, and may now reject them.
                peer.matched = Index::ZERO;
            }
            let term = self.hard.term;
            let last = self.log.last();
            // Early: if the leader crashes and loses some of these entries, the peer waits for more than
            // necessary.
            out.send_early(from, Message::LogEnd { nonce, term, last });
        }
    }

    pub(super) fn on_log_end(&mut self, from: NodeId, nonce: u64, term: Term, last: Index) {
        if self.hard.repairing
            && nonce == self.repair.nonce
            && term == self.hard.term
            && self.leader == Some(from)
            && self.repair.target.is_none_or(|(of, _)| of != term)
        {
            self.repair.target = Some((term, last));
        }
    }

    /// Ends the repair when the disk holds the leader's log up to the required entry.
    pub(super) fn maybe_end_repair(&mut self) {
        if !self.hard.repairing {
            return;
        }
        let (term, matched) = self.repair.matched;
        let delivered = self.delivery.delivered();
        let stored = self.log.stored();
        if term == self.hard.term
            && self.repair.target.is_some_and(|(of, last)| of == term && last <= matched.min(stored))
            // The host may have applied entries that a later term committed. Only a leader with these entries
            // can commit that far.
            && delivered <= self.log.ready()
        {
            // Recorded with this step. After a crash before that, only the end of the repair is repeated.
            self.hard.repairing = false;
            self.draw_election_wait();
            self.election_timer.restart(self.now);
        }
    }
}
