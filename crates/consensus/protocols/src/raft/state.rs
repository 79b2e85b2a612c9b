//! Roles of a server (section 3.3), with the state that belongs to each.

use super::lease::LeaseState;
use super::progress::Progress;
use crate::log::Ticket;
use crate::membership::Configuration;
use crate::reading::Rounds;
use crate::types::{NodeId, Time};
use alloc::vec::Vec;

/// Role of a server that takes part.
#[derive(Clone, Debug)]
pub(super) enum State {
    Follower,
    /// The server asks whether it could win an election (section 9.6).
    PreCandidate(Candidate),
    Candidate(Candidate),
    Leader(Leader),
}

/// State of a candidate or pre-candidate.
#[derive(Clone, Debug, Default)]
pub(super) struct Candidate {
    /// Voters that have granted the current request.
    pub(super) granted: Vec<NodeId>,
}

impl Candidate {
    /// Counts a vote, once for each voter. Returns true if there is a quorum.
    pub(super) fn count(&mut self, from: NodeId, current: &Configuration) -> bool {
        if !self.granted.contains(&from) {
            self.granted.push(from);
        }
        current.has_quorum(|id| self.granted.contains(&id))
    }
}

/// State of a leader.
#[derive(Clone, Debug)]
pub(super) struct Leader {
    /// Progress of the peers, in ascending order of ids.
    pub(super) progress: Vec<Progress>,
    /// True if `progress` may contain peers that are no longer needed.
    pub(super) progress_stale: bool,
    pub(super) heartbeat_deadline: Time,
    /// Earliest time at which a quorum can have been silent for an election timeout.
    pub(super) quorum_deadline: Time,
    /// True if a lagging peer needs entries that are not in memory.
    pub(super) catch_up_wanted: bool,
    /// Ticket of the membership change that this leader is carrying out.
    pub(super) change: Option<Ticket>,
    pub(super) reads: Rounds,
    pub(super) lease: LeaseState,
}

impl Leader {
    pub(super) fn peer_mut(&mut self, id: NodeId) -> Option<&mut Progress> {
        self.progress.iter_mut().find(|peer| peer.id == id)
    }
}

/// Participation of a server in the protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Participation {
    /// Votes, according to the committed configuration or a later one.
    Voter,
    /// Receives the log only, or does not know a configuration yet.
    Learner,
    /// The disk lost entries. The server receives the log again before it votes.
    Repairing,
    /// The disk may have lost a vote.
    Abstaining,
}
