//! The locks of `synod lock`, without I/O.
//!
//! They follow Burrows, "The Chubby lock service for loosely-coupled distributed systems" (OSDI 2006).
//! [`synod_replica::model::locks`] has holders, modes, generations and lock-delay. This crate adds:
//!
//! - [`Locks`], the data model. A client makes a *claim* on a lock. A claim has a lease, waits in the order
//!   of arrival, and then holds the lock. It may have a value, which others read: that makes the lock an
//!   election.
//! - [`Sequencer`] (§2.4), the proof of a holder. A command of any data model can depend on one.
//!
//! Jeopardy and the grace period (§2.8) belong to the client: see `synod_api::lease`.
//!
//! # Differences from the paper
//!
//! - A claim takes the place of a session and a handle. Its value replaces the lock's file, and long polls
//!   replace events. There are no client caches.
//! - A sequencer also names its claim. So that of a failed reader is stale while other readers continue.
//! - A lock-delay also follows the failure of one of several readers.
//! - A renewal is answered at once, because it carries no invalidations.

mod changes;
mod command;
mod sequencer;
mod state;
#[cfg(test)]
mod tests;

pub use changes::{Changes, Topic};
pub use command::{
    Claim, Command, LABEL_BYTES_MAX, NAME_BYTES_MAX, Refusal, VALUE_BYTES_MAX, check_name, version_of_name,
};
pub use sequencer::{InvalidSequencer, Sequencer, mode_name};
pub use state::{HOLDERS_MAX, Locks, Status};
pub use synod_replica::leases::TTL_MAX;
pub use synod_replica::model::locks::{DELAY_MAX, Generation, Lock, Mode, Owner};
