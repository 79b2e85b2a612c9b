//! A PostgreSQL database as a participant of two-phase commit.
//!
//! The adapter `Postgres` exchanges the same messages with a coordinator as any other participant. It has the
//! connections and the SQL, and leaves all decisions to [`synod_database`].

#[cfg(feature = "adapter")]
mod adapter;
mod database;

#[cfg(feature = "adapter")]
pub use adapter::{InvalidUrl, LoadTls, Postgres, RegistrationError, Reply, Verification};
pub use database::{InDoubt, QueryError, Timing};
pub use synod_database::Damage;
