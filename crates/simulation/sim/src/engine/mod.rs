//! The simulation engine: virtual time, network, clocks, and the faults that a script injects.
//!
//! A world of bare processes implements [`World`]. The cluster world, which runs whole members, implements
//! [`Machines`] itself.

pub(crate) mod clock;
pub(crate) mod flight;
pub(crate) mod host;
pub(crate) mod hosts;
pub(crate) mod lease_time;
pub(crate) mod machine;
pub(crate) mod machines;
pub(crate) mod network;
pub(crate) mod queue;
pub(crate) mod run;
pub(crate) mod seeds;

pub(crate) use flight::Flight;
pub(crate) use host::Host;
pub(crate) use hosts::{Hosts, World};
pub(crate) use machine::{Machine, MachineInput, Outbox, OutboxOf};
pub(crate) use machines::{MachineState, Machines, NEVER};
pub use run::MARKS_MAX;
pub(crate) use run::{Run, member};
