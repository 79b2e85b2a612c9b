//! A PostgreSQL database as a participant of two-phase commit.
//!
//! The adapter `Postgres` exchanges the same messages with a coordinator as any other participant. The top of
//! `adapter/mod.rs` has its safety argument.

#[cfg(feature = "adapter")]
mod adapter;
mod database;

#[cfg(feature = "adapter")]
pub use adapter::{InvalidUrl, LoadTls, Postgres, RegistrationError, Reply};
pub use database::{Damage, InDoubt, QueryError, Timing};
