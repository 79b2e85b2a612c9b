//! Files of a member: data directory, log and state.
//!
//! The replica decides what is written and when. This crate executes its commands on real files, so that a
//! crash at any time leaves a directory that the replica can recover. `docs/internals/formats.md` describes
//! the files.
//!
//! | item | files |
//! |---|---|
//! | [`Directory`], [`key`] | lock, identity and key pair of a data directory |
//! | [`FileDisk`], [`DiskThread`] | segments of a log |
//! | `state` (a feature) | files and threads of the state engine |

mod directory;
mod error;
pub mod files;
pub mod key;
mod log;
mod space;
#[cfg(feature = "state")]
pub mod state;

pub use directory::{
    Directory, EMBEDDED_PREFIX, Lock, Owner, create_private, has_etcd_data, hold, is_embedded, keep_etcd_out,
    lock, replacement, sync_directory, sync_parents, write_identity,
};
pub use error::DirectoryError;
pub use log::{DiskThread, FileDisk, TimedReply, fault};
pub use space::{allocated, free_and_total, measure};

/// Name of the thread that writes the log.
pub const LOG_THREAD: &str = "synod-log";
/// Name of the thread that writes the state.
pub const STATE_THREAD: &str = "synod-state";
/// Name of the thread that merges the tables of the state.
pub const MERGE_THREAD: &str = "synod-merge";
