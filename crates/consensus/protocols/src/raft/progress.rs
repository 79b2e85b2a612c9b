//! A leader's state for each peer.

use crate::log::{Index, LogLimits};
use crate::reading::PeerReads;
use crate::types::{NodeId, Time};
use crate::window::Window;
use core::time::Duration;

/// A leader's state for one peer.
#[derive(Clone, Debug, Hash)]
pub(super) struct Progress {
    pub(super) id: NodeId,
    /// Last entry that the peer is known to have stored durably.
    pub(super) matched: Index,
    /// Next entry to send; above `matched`.
    pub(super) next: Index,
    pub(super) sending: Sending,
    /// Messages that were sent and not acknowledged.
    pub(super) window: Window,
    /// Last commit index sent, unless a later message may have been lost.
    pub(super) commit_sent: Index,
    /// Latest round in which the peer confirmed the leadership.
    pub(super) round: u64,
    /// Time of the peer's last answer in this term.
    pub(super) heard: Time,
    /// True if the peer answered in this term and the connection was not lost since.
    pub(super) answered: bool,
    /// Speed at which the peer catches up.
    pub(super) pace: Pace,
    /// Batches of reads that the peer has asked to confirm.
    pub(super) reads: PeerReads,
}

/// Mode in which a leader sends to a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Sending {
    /// The leader does not know where the logs agree, or whether its last message arrived. It sends one
    /// message at a time. `waiting` is true after sending, until the next heartbeat.
    Probe { waiting: bool },
    /// The logs agree up to `next`. The leader sends without waiting for answers (section 10.2.2).
    Pipeline,
    /// The peer needs entries that the log no longer has. It was offered a snapshot, which its host fetches.
    Snapshot,
}

/// Rounds of catching up (section 4.2.1). In each round the peer receives the entries that the log held at
/// its start. A peer keeps up if a round takes less than an election timeout.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Pace {
    target: Index,
    pub(super) since: Time,
    quick: bool,
}

impl Pace {
    /// Records that the peer has the log up to `matched`, while the log ends at `last`.
    pub(super) fn note(&mut self, matched: Index, last: Index, now: Time, election: Duration) {
        if matched >= self.target {
            let quick = now < self.since + election;
            *self = Pace { target: last, since: now, quick };
        }
    }

    pub(super) fn keeps_up(&self, now: Time, election: Duration) -> bool {
        self.quick && now < self.since + election
    }
}

impl Progress {
    /// Creates the state for a new peer. The leader will probe its log at `next`.
    pub(super) fn new(id: NodeId, next: Index, now: Time) -> Progress {
        Progress {
            id,
            matched: Index::ZERO,
            next,
            sending: Sending::Probe { waiting: false },
            window: Window::default(),
            commit_sent: Index::ZERO,
            round: 0,
            heard: now,
            answered: false,
            pace: Pace { target: next.previous(), since: now, quick: false },
            reads: PeerReads::default(),
        }
    }

    /// Switches to probing at `next`. All unacknowledged messages are assumed to be lost.
    pub(super) fn probe(&mut self, next: Index, waiting: bool) {
        self.next = next;
        self.sending = Sending::Probe { waiting };
        self.window.clear();
        self.commit_sent = Index::ZERO;
    }

    /// Returns the next entry to send after a lost connection.
    ///
    /// This is the entry after the last acknowledged one. If the peer has not acknowledged anything in this
    /// term, the search for the last common entry continues where it was. A new search from the first entry
    /// would send it the whole log again.
    pub(super) fn resume(&self, base: Index) -> Index {
        let next = if self.matched > Index::ZERO { self.matched.next() } else { self.next };
        next.max(base.next())
    }

    /// Switches to offering a snapshot.
    pub(super) fn offer_snapshot(&mut self) {
        self.probe(self.matched.next(), true);
        self.sending = Sending::Snapshot;
    }

    /// Records that `count` entries with a total size of `cost` bytes were sent.
    #[inline]
    pub(super) fn sent(&mut self, count: u64, cost: usize) {
        let last = Index(self.next.0 + count - 1);
        self.window.sent(last, cost);
        self.next = last.next();
    }

    /// Records that the peer has durably stored the log up to `index`. Returns true if that is new.
    #[inline(always)]
    pub(super) fn acknowledge(&mut self, index: Index) -> bool {
        let news = index > self.matched;
        self.matched = self.matched.max(index);
        self.window.acknowledge(self.matched);
        if self.sending != Sending::Pipeline {
            self.sending = Sending::Pipeline;
            self.next = self.matched.next();
        }
        self.next = self.next.max(self.matched.next());
        news
    }

    /// True if the peer has room for a full message of entries that the host must read back first.
    pub(super) fn waits_for_host(&self, limits: &LogLimits, first_in_memory: Index) -> bool {
        self.sending == Sending::Pipeline
            && self.next < first_in_memory
            && self.window.takes_a_message(limits)
    }
}
