//! State of the peers to which a replica sends its log.

use super::OpNumber;
use crate::log::{Index, LogLimits};
use crate::reading::PeerReads;
use crate::types::{NodeId, Time};
use crate::window::Window;

/// A primary's state for one peer. Other replicas use only `next` and `sending`, when the primary of a new
/// view requests their log.
#[derive(Clone, Debug, Hash)]
pub(super) struct Progress {
    pub(super) id: NodeId,
    /// Last entry that the peer is known to have stored durably.
    pub(super) matched: OpNumber,
    /// Next entry to send; above `matched`.
    pub(super) next: OpNumber,
    pub(super) sending: Sending,
    /// Messages that were sent and not acknowledged.
    pub(super) window: Window,
    /// Last commit-number sent, unless a later message may have been lost.
    pub(super) commit_sent: OpNumber,
    /// Latest round in which the peer confirmed the view.
    pub(super) round: u64,
    /// Time of the peer's last answer in this view.
    pub(super) heard: Time,
    /// True if the peer has answered in this view, and the connection was not lost since.
    pub(super) answered: bool,
    /// Batches of reads that the peer has asked to confirm.
    pub(super) reads: PeerReads,
}

/// Mode in which entries are sent to a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Sending {
    /// Nothing is sent before the peer answers: its log is unknown, or it may be unreachable.
    Waiting,
    /// The peer has requested state, and gets one NewState from `next` on.
    State,
    /// The peer lacks the view's initial log, and gets it in as many NewStates as its window allows.
    InitialLog,
    /// The peer has the log up to `next`. Prepares are sent without waiting for answers.
    Pipeline,
}

impl Progress {
    pub(super) fn new(id: NodeId) -> Progress {
        Progress {
            id,
            matched: Index::ZERO,
            next: Index(1),
            sending: Sending::Waiting,
            window: Window::default(),
            commit_sent: Index::ZERO,
            round: 0,
            heard: Time::ZERO,
            answered: false,
            reads: PeerReads::default(),
        }
    }

    /// Resets the state at the beginning of a view.
    pub(super) fn reset(&mut self, now: Time) {
        *self = Progress { heard: now, ..Progress::new(self.id) };
    }

    /// Continues at `next` in another mode. All unacknowledged messages are assumed to be lost.
    pub(super) fn rewind(&mut self, next: OpNumber, sending: Sending) {
        self.next = next;
        self.sending = sending;
        self.window.clear();
        self.commit_sent = Index::ZERO;
    }

    /// Records that entries up to `last` with a total size of `cost` bytes were sent.
    pub(super) fn sent(&mut self, last: OpNumber, cost: usize) {
        self.window.sent(last, cost);
        self.next = last.next();
    }

    /// Records that the peer has durably stored the log up to `op`. Returns true if that is new.
    pub(super) fn acknowledge(&mut self, op: OpNumber) -> bool {
        let news = op > self.matched;
        self.matched = self.matched.max(op);
        self.window.acknowledge(self.matched);
        if self.sending != Sending::Pipeline {
            self.rewind(self.matched.next(), Sending::Pipeline);
        }
        self.next = self.next.max(self.matched.next());
        news
    }

    /// True if the peer has room for a full message of entries that the host must read back first.
    pub(super) fn waits_for_host(&self, limits: &LogLimits, first_in_memory: OpNumber) -> bool {
        let can_take = match self.sending {
            Sending::Waiting => false,
            Sending::State => true,
            Sending::InitialLog | Sending::Pipeline => self.window.takes_a_message(limits),
        };
        can_take && self.next < first_in_memory
    }

    /// Number of bytes worth reading back for the peer.
    pub(super) fn read_ahead(&self, limits: &LogLimits) -> usize {
        match self.sending {
            Sending::InitialLog | Sending::Pipeline => self.window.read_ahead(limits),
            Sending::State | Sending::Waiting => limits.message_bytes_max,
        }
    }
}
