//! The common interface of members of all consistency levels.

use super::Level;
use crate::engine::Machine;
use synod_keyspaces::weak::host::{WeakRequest, WeakResponse};
use synod_protocols::NodeId;
use synod_protocols::log::{Ticket, Timing};
use synod_protocols::weak;

/// A read of one register, or a put.
pub(super) type Request = (Ticket, WeakRequest);

/// A machine that runs a member of any consistency level.
pub(super) trait Member: Machine<Request = Request, Event = Output> + Sized + 'static {
    /// Creates a machine with a blank disk.
    fn create(start: Start) -> Self;
    /// True if this member and another one have converged.
    fn agrees_with(&self, other: &Self) -> bool;
    /// Returns the replica of a causal or eventual member.
    fn weak_replica(&self) -> Option<&weak::Replica>;
}

/// The result of a request at one member.
#[derive(Clone, Debug)]
pub(super) enum Output {
    Answered {
        ticket: Ticket,
        response: WeakResponse,
    },
    /// Nothing was done, for this reason.
    Refused {
        ticket: Ticket,
        why: String,
    },
    /// The outcome of a write is unknown.
    Unknown {
        ticket: Ticket,
    },
    /// The member forwards the write to the leader.
    Forward {
        ticket: Ticket,
        leader: NodeId,
    },
}

impl Output {
    pub(super) fn ticket(&self) -> Ticket {
        match self {
            Output::Answered { ticket, .. }
            | Output::Refused { ticket, .. }
            | Output::Unknown { ticket }
            | Output::Forward { ticket, .. } => *ticket,
        }
    }
}

/// Configuration of a member.
pub(super) struct Start {
    pub(super) level: Level,
    pub(super) id: NodeId,
    pub(super) members: Vec<NodeId>,
    pub(super) seed: u64,
    /// Timeouts of the linearizable and sequential levels.
    pub(super) timing: Timing,
}
