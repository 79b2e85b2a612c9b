//! A leader's state for each peer, and flow control.

use crate::log::{Index, LogLimits};
use crate::reading::PeerReads;
use crate::types::{NodeId, Time};
use crate::window::Window;
use core::time::Duration;

#[derive(Clone, Debug, Hash)]
pub(super) struct Progress {
    pub(super) id: NodeId,
    /// Last slot up to which the peer has accepted all under this ballot, or knows them to be chosen,
    /// durably. It never decreases, except when the peer reports that it lost values.
    pub(super) accepted: Index,
    /// Next slot to send; after the base of the log.
    pub(super) next: Index,
    pub(super) sending: Sending,
    /// Messages that were sent and not acknowledged.
    pub(super) window: Window,
    /// Last chosen slot that was sent, unless a later message may have been lost.
    pub(super) chosen_sent: Index,
    /// Latest round in which the peer confirmed the ballot.
    pub(super) read_round: u64,
    /// Time of the peer's last answer under this ballot.
    pub(super) heard: Time,
    /// True if the peer has answered under this ballot, and the connection was not lost since.
    pub(super) answered: bool,
    /// True if the peer has promised this ballot and reported everything that it accepted under others.
    pub(super) told: bool,
    /// Batches of reads that the peer has asked to confirm.
    pub(super) reads: PeerReads,
    /// For a removed peer: the chosen slot that it must still learn.
    pub(super) leaving: Option<Index>,
}

/// Mode in which a leader sends to a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Sending {
    /// The leader does not know which values the peer needs, or whether its last message arrived. It sends
    /// one message at a time. `waiting` is true after sending, until the next heartbeat.
    Probe { waiting: bool },
    /// The peer accepts values from `next` on. The leader sends without waiting for answers.
    Pipeline,
}

impl Progress {
    /// Creates the state for a peer that needs the log from `next` on. `known` is its last chosen slot if it
    /// has promised the ballot.
    pub(super) fn new(id: NodeId, known: Option<Index>, next: Index, now: Time) -> Progress {
        let sending = if known.is_some() { Sending::Pipeline } else { Sending::Probe { waiting: false } };
        Progress {
            id,
            accepted: known.unwrap_or(Index::ZERO),
            next,
            sending,
            window: Window::default(),
            chosen_sent: Index::ZERO,
            read_round: 0,
            heard: now,
            answered: false,
            told: false,
            reads: PeerReads::default(),
            leaving: None,
        }
    }

    /// True if a removed peer has learned of its removal, or cannot be reached.
    pub(super) fn is_gone(&self, now: Time, election: Duration) -> bool {
        let told = |index| self.accepted >= index && self.chosen_sent >= index;
        self.leaving.is_some_and(|index| told(index) || now >= self.heard + election)
    }

    /// Switches to probing at `next`. All unacknowledged messages are assumed to be lost.
    pub(super) fn probe(&mut self, next: Index, waiting: bool) {
        self.next = next;
        self.sending = Sending::Probe { waiting };
        self.window.clear();
        self.chosen_sent = Index::ZERO;
    }

    /// Handles an answer that reports a gap: an earlier message was lost, or the peer has restarted and
    /// forgot its progress.
    pub(super) fn on_gap(&mut self, upto: Index) {
        // If the next message begins there anyway, the answer refers to an earlier one.
        let stale = matches!(self.sending, Sending::Probe { .. }) && self.next == upto.next();
        if !stale {
            self.probe(upto.next(), false);
        }
    }

    /// Records that the peer has accepted everything up to `upto`, and that the last message left no gap.
    /// Returns true if that is new.
    pub(super) fn acknowledge(&mut self, upto: Index) -> bool {
        let news = upto > self.accepted;
        self.accepted = self.accepted.max(upto);
        self.window.acknowledge(upto);
        if let Sending::Probe { .. } = self.sending {
            self.sending = Sending::Pipeline;
            self.next = upto.next();
        }
        self.next = self.next.max(upto.next());
        news
    }

    pub(super) fn sent(&mut self, last: Index, cost: usize) {
        self.window.sent(last, cost);
        self.next = last.next();
    }

    /// True if the peer has room for a full message of values that the host must read back first.
    pub(super) fn waits_for_host(&self, limits: &LogLimits, first_in_memory: Index) -> bool {
        self.sending == Sending::Pipeline
            && self.next < first_in_memory
            && self.window.takes_a_message(limits)
    }
}
