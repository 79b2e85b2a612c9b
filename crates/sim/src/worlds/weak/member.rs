//! The common interface of members of all consistency levels.

use super::Level;
use super::world::Alarm;
use crate::engine::{Hosts, Machine};
use synod_protocols::log::Timing;
use synod_protocols::types::Incarnation;
use synod_protocols::weak::{self, Content, Event, Name, Request, WallTime};
use synod_protocols::{NodeId, Process};

/// A member of any consistency level.
pub(super) trait Member:
    Process<Request = Request, Event = Event, Ask = (), Answer = (), Base = ()> + 'static
{
    /// Machine type that runs the member.
    type Home: Home<Process = Self>;

    /// Returns the content of a key.
    fn content(&self, name: &Name) -> Content;
    /// True if the member takes part, and must converge with the others.
    fn counts(&self) -> bool;
    /// True if the member is new, and does not have the data yet.
    fn is_joining(&self) -> bool;
    /// True if this member and another one have converged.
    fn agrees_with(&self, other: &Self) -> bool;
}

/// A machine that runs a member.
pub(super) trait Home: Machine<Request = Request, Event = Event> + Sized + 'static {
    type Process: Member;

    /// Creates a machine with a blank disk. `joins` is false for founding members.
    fn new(start: Start, joins: bool) -> Self;
    fn process(&self) -> Option<&Self::Process>;
    /// Sets the initial wall-clock time for all later incarnations.
    fn set_clock(&mut self, wall_at_zero: u64);
    /// True if the member abstains, because its disk may have lost acknowledged data.
    fn is_damaged(&self) -> bool;
    /// True if its log was truncated. Writes that it had accepted but not sent are lost.
    fn is_cut(&self) -> bool;
    /// Returns the reason why the last start failed.
    fn failure(&self) -> Option<&str>;
}

/// Configuration of an incarnation.
#[derive(Clone)]
pub(super) struct Start {
    pub(super) level: Level,
    pub(super) id: NodeId,
    pub(super) founders: Vec<NodeId>,
    /// Number of the incarnation, counted from 1.
    pub(super) incarnation: u64,
    pub(super) seed: u64,
    /// Wall-clock time at the start of the simulation, in nanoseconds.
    pub(super) wall_at_zero: u64,
    /// Timeouts of the linearizable and sequential levels.
    pub(super) timing: Timing,
}

/// Initial time of all wall clocks, in nanoseconds. The value is arbitrary.
pub(super) const TODAY: u64 = 1_000_000_000_000_000;

pub(super) type Members<'a, P> = Hosts<'a, <P as Member>::Home, Alarm>;

/// Returns the configuration of a causal or eventual member.
pub(super) fn config(start: &Start) -> weak::Config {
    weak::Config {
        incarnation: Incarnation(start.incarnation),
        wall_at_zero: WallTime(start.wall_at_zero),
        ..weak::Config::new(start.id, start.founders.clone())
    }
}
