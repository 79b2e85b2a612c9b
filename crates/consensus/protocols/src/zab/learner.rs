//! A leader's state for each learner, that is, for each follower and observer.

use super::record::Zxid;
use crate::log::{Epoch, Index, LogLimits};
use crate::reading::PeerReads;
use crate::types::{NodeId, Time};
use crate::window::Window;

/// A leader's state for one learner. ZooKeeper calls it LearnerHandler.
#[derive(Clone, Debug, Hash)]
pub(super) struct Learner {
    pub(super) id: NodeId,
    /// True if the learner has asked to follow this leader.
    pub(super) following: bool,
    /// True if the learner declared itself an observer.
    pub(super) observer: bool,
    /// Its currentEpoch and the end of its history, if it has promised this leader's epoch.
    pub(super) promised: Option<(Epoch, Zxid)>,
    /// Last entry that the learner is known to have stored durably.
    pub(super) matched: Index,
    /// Next entry to send.
    pub(super) next: Index,
    pub(super) sending: Sending,
    /// Messages that were sent and not acknowledged.
    pub(super) window: Window,
    /// Last commit index sent, unless a later message may have been lost.
    pub(super) commit_sent: Index,
    /// True if UPTODATE was sent.
    pub(super) up_to_date: bool,
    /// Latest round in which the learner confirmed the leadership.
    pub(super) round: u64,
    /// Time of the learner's last answer.
    pub(super) heard: Time,
    /// True if the learner has answered, and the connection was not lost since.
    pub(super) answered: bool,
    /// Batches of reads that the learner has asked to confirm.
    pub(super) reads: PeerReads,
}

/// Mode in which a leader sends to a learner.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Sending {
    /// The learner has not promised the epoch.
    Nothing,
    /// DIFF or TRUNC was sent. The answer will tell if the histories match up to `to`. Repeated with every
    /// heartbeat.
    Probe {
        /// End of the learner's history.
        last: Zxid,
        /// Last entry that both histories are assumed to contain.
        to: Zxid,
    },
    /// SNAP was sent. Repeated with every heartbeat.
    Snapshot,
    /// The histories match up to `next`. The leader sends without waiting for answers.
    Stream,
}

impl Learner {
    /// Creates the state for a new learner.
    pub(super) fn new(id: NodeId, now: Time) -> Learner {
        Learner {
            id,
            following: false,
            observer: false,
            promised: None,
            matched: Index::ZERO,
            next: Index(1),
            sending: Sending::Nothing,
            window: Window::default(),
            commit_sent: Index::ZERO,
            up_to_date: false,
            round: 0,
            heard: now,
            answered: false,
            reads: PeerReads::default(),
        }
    }

    /// Handles a request to follow, possibly after a crash. Resets everything except the reads.
    pub(super) fn begin_session(&mut self, observer: bool, now: Time) {
        let reads = self.reads;
        *self = Learner { following: true, observer, reads, ..Learner::new(self.id, now) };
    }

    /// Records an answer of the learner.
    pub(super) fn hear(&mut self, now: Time) {
        (self.heard, self.answered) = (now, true);
    }

    /// Changes the sending mode. All unacknowledged messages are assumed to be lost.
    pub(super) fn send_as(&mut self, sending: Sending, next: Index) {
        self.sending = sending;
        self.next = next;
        self.window.clear();
        self.commit_sent = Index::ZERO;
    }

    /// Records that the learner has durably stored the leader's history up to `index`. Returns true if that
    /// is new.
    pub(super) fn acknowledge(&mut self, index: Index) -> bool {
        let news = index > self.matched;
        self.matched = self.matched.max(index);
        self.window.acknowledge(self.matched);
        if let Sending::Probe { .. } = self.sending {
            self.send_as(Sending::Stream, self.matched.next());
        }
        if self.sending == Sending::Stream {
            self.next = self.next.max(self.matched.next());
        }
        news
    }

    pub(super) fn note_sent(&mut self, last: Index, cost: usize) {
        self.window.sent(last, cost);
        self.next = last.next();
    }

    /// True if the learner has room for a full message of entries that the host must read back first.
    pub(super) fn waits_for_host(&self, limits: &LogLimits, first_in_memory: Index) -> bool {
        self.sending == Sending::Stream && self.next < first_in_memory && self.window.takes_a_message(limits)
    }
}
