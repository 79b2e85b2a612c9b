//! Roles of a member, with the state that belongs to each.

use super::Zab;
use super::learner::Learner;
use super::message::Vote;
use super::record::Zxid;
use crate::log::{Epoch, Index, Ticket};
use crate::reading::Rounds;
use crate::types::{NodeId, Time};
use alloc::vec::Vec;

/// Role of a member; ZooKeeper's `ServerState`. [`super::State`] is its form in messages.
#[derive(Clone, Debug)]
pub(super) enum ServerState {
    Looking,
    Following(Follower),
    Leading(Leader),
}

/// Phase of an epoch (sections III.A to III.C).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Phase {
    /// No quorum has promised the epoch yet. At a follower: it has not promised itself.
    Discovery,
    /// No quorum has stored the epoch's initial history yet. At a follower: it does not know of one.
    Synchronization,
    /// Proposals are committed.
    Broadcast,
}

/// State of a follower or observer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Follower {
    pub(super) phase: Phase,
    /// True if the history is known to be a prefix of the leader's. It is then never truncated for this
    /// leader again.
    pub(super) agreed: bool,
    /// Prospective leader that waits for a part of this member's history, and the requested position.
    pub(super) fetch_asked: Option<(NodeId, Zxid)>,
}

impl Follower {
    pub(super) fn new(phase: Phase) -> Follower {
        Follower { phase, agreed: false, fetch_asked: None }
    }
}

/// State of a leader or prospective leader.
#[derive(Clone, Debug)]
pub(super) struct Leader {
    pub(super) phase: Phase,
    /// State of the peers, in ascending order of ids.
    pub(super) learners: Vec<Learner>,
    /// Proposed epoch, set once a quorum has reported its accepted ones.
    pub(super) epoch: Option<Epoch>,
    /// True if this member's own promise of the epoch is durable.
    pub(super) promised: bool,
    /// Member whose history is being fetched, because it is the newest in the quorum.
    pub(super) fetching: Option<NodeId>,
    /// Entry after which the last request asked for that history.
    pub(super) fetch_after: Zxid,
    /// currentEpoch of the adopted history: this member's own, or that of the member from which it was
    /// fetched.
    pub(super) adopted: Epoch,
    /// Position of NEWLEADER.
    pub(super) start: Index,
    /// Earliest time at which a quorum can have been silent for an election timeout.
    pub(super) quorum_deadline: Time,
    /// True if a lagging peer needs entries that are not in memory.
    pub(super) catch_up_wanted: bool,
    /// Ticket of the membership change that this leader is carrying out.
    pub(super) change: Option<Ticket>,
    pub(super) reads: Rounds,
}

impl Leader {
    /// Index of a peer in `learners`.
    pub(super) fn position(&self, id: NodeId) -> Option<usize> {
        self.learners.binary_search_by_key(&id, |learner| learner.id).ok()
    }

    pub(super) fn learner(&self, id: NodeId) -> Option<&Learner> {
        self.position(id).map(|i| &self.learners[i])
    }

    pub(super) fn learner_mut(&mut self, id: NodeId) -> Option<&mut Learner> {
        self.position(id).map(|i| &mut self.learners[i])
    }
}

/// State of the fast leader election.
#[derive(Clone, Debug, Default)]
pub(super) struct Election {
    /// Current round of voting, or the one that elected the leader.
    pub(super) round: u64,
    pub(super) vote: Option<Vote>,
    /// Latest vote of each peer in this round.
    pub(super) votes: Vec<(NodeId, Option<Vote>)>,
    /// Peers from which this member has heard since its last election timeout.
    pub(super) heard: Vec<NodeId>,
    /// Members that got an answer in this round, since this one last sent its vote to all.
    pub(super) answered: Vec<NodeId>,
    /// True if the member may vote for itself without having heard from a quorum. It may do so once each time
    /// it starts to look for a leader.
    pub(super) hopeful: bool,
}

impl Zab {
    /// Phase in which this member leads, if it does.
    pub(super) fn leading(&self) -> Option<Phase> {
        match &self.state {
            ServerState::Leading(leader) => Some(leader.phase),
            _ => None,
        }
    }

    /// Phase in which this member follows, if it does.
    pub(super) fn following(&self) -> Option<Phase> {
        match &self.state {
            ServerState::Following(follower) => Some(follower.phase),
            _ => None,
        }
    }

    /// True if this history is known to be a prefix of the leader's.
    pub(super) fn agrees(&self) -> bool {
        matches!(&self.state, ServerState::Following(follower) if follower.agreed)
    }
}
