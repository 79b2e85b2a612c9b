//! Roles of a member, with the state that belongs to each.

use super::change::Change;
use super::progress::Progress;
use super::proposer::Phase1;
use crate::ballot::Ballot;
use crate::log::Index;
use crate::reading::Rounds;
use crate::tail::Tail;
use crate::types::{NodeId, Time};
use alloc::vec::Vec;

/// Role of a member that takes part.
#[derive(Clone, Debug)]
pub(super) enum State {
    Follower,
    /// Asks whether a quorum would promise a new ballot.
    Probing(Probe),
    Preparing(Phase1),
    Leader(Leader),
}

/// State of a probe.
#[derive(Clone, Debug)]
pub(super) struct Probe {
    pub(super) ballot: Ballot,
    /// Members that would promise the ballot.
    pub(super) willing: Vec<NodeId>,
}

/// State of the leader, the distinguished proposer.
#[derive(Clone, Debug)]
pub(super) struct Leader {
    /// Progress of the peers, in ascending order of ids. Includes removed ones that still have to learn of
    /// their removal.
    pub(super) progress: Vec<Progress>,
    /// Slot of the no-op with which the leader began.
    pub(super) opening: Index,
    /// Values to propose after the last accepted slot, when the window reaches their slots.
    pub(super) waiting: Tail,
    pub(super) change: Change,
    /// Last chosen slot at the time of the last heartbeat.
    pub(super) chosen_at_heartbeat: Index,
    pub(super) heartbeat_deadline: Time,
    /// Earliest time at which a quorum can have been silent for an election timeout.
    pub(super) quorum_deadline: Time,
    /// True if a lagging peer needs values that are not in memory.
    pub(super) catch_up_wanted: bool,
    pub(super) reads: Rounds,
}

impl Leader {
    pub(super) fn peer_mut(&mut self, id: NodeId) -> Option<&mut Progress> {
        self.progress.iter_mut().find(|peer| peer.id == id)
    }
}

/// Participation of a member in the protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Participation {
    /// Promises and accepts values.
    Acceptor,
    /// Receives the log only: the member votes in no configuration that it knows.
    Learner,
    /// The disk lost values. The member receives them again before it promises anything.
    Repairing,
    /// The disk may have lost a promise.
    Abstaining,
}
