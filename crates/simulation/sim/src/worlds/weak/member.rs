//! The common interface of members of all consistency levels.

use super::Level;
use crate::engine::Machine;
use synod_keyspaces::weak::Digests;
use synod_protocols::NodeId;
use synod_protocols::log::{Ticket, Timing};
use synod_protocols::weak::{self, Event, Request};

/// Initial time of all wall clocks, in nanoseconds. The value is arbitrary.
pub(super) const TODAY: u64 = 1_000_000_000_000_000;

/// A machine that runs a member of any consistency level. The defaults are those of the levels on the log.
pub(super) trait Member: Machine + Sized + 'static {
    /// Creates a machine with a blank disk. `joins` is false for initial members.
    fn create(start: Start, joins: bool) -> Self;
    /// Converts a request of the world. Returns `None` if it does not concern this level.
    fn request(level: Level, request: Request) -> Option<Self::Request>;
    /// Converts an event of the machine. Returns `None` if it does not concern the world.
    fn output(event: Self::Event) -> Option<Output>;
    /// True if the member takes part, and must converge with the others.
    fn counts(&self) -> bool;
    /// True if this member and another one have converged.
    fn agrees_with(&self, other: &Self) -> bool;
    /// Returns the reason why the member has stopped or does not start, unless a fault justifies that.
    fn unexplained_failure(&self) -> Option<&str>;

    /// Returns the running replica of a causal or eventual member, and the digests of its peers.
    fn weak(&self) -> Option<(&weak::Replica, &Digests)> {
        None
    }
    /// Returns the configuration of the later incarnations of a causal or eventual member.
    fn start_mut(&mut self) -> Option<&mut Start> {
        None
    }
    /// True if the member must be replaced, because its disk may have lost acknowledged data.
    fn is_damaged(&self) -> bool {
        false
    }
    /// True if its log was truncated. Writes that it had accepted but not sent are lost.
    fn is_cut(&self) -> bool {
        false
    }
}

/// An output of a member.
#[derive(Clone, Debug)]
pub(super) enum Output {
    Event(Event),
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
    /// A failure that no simulated fault explains.
    Broken(String),
}

impl Output {
    /// Returns the ticket of the session's request that this output answers.
    pub(super) fn ticket(&self) -> Option<Ticket> {
        match self {
            Output::Event(Event::Written { ticket, .. } | Event::Read { ticket, .. })
            | Output::Event(Event::Refused { ticket, .. })
            | Output::Refused { ticket, .. }
            | Output::Unknown { ticket }
            | Output::Forward { ticket, .. } => Some(*ticket),
            Output::Event(_) | Output::Broken(_) => None,
        }
    }
}

/// Configuration of a member.
#[derive(Clone)]
pub(super) struct Start {
    pub(super) level: Level,
    pub(super) id: NodeId,
    /// The founders, or the members that a joining member can contact.
    pub(super) peers: Vec<NodeId>,
    pub(super) seed: u64,
    /// Wall-clock time at the start of the simulation, in nanoseconds.
    pub(super) wall_at_zero: u64,
    /// Timeouts of the linearizable and sequential levels.
    pub(super) timing: Timing,
    /// True if the member was removed, and its machine is switched off for good.
    pub(super) is_retired: bool,
}
