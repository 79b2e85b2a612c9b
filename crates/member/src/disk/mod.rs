//! Storage of a member: data directory, log files, state files, free space, flight recorder.

mod directory;
mod log;
mod recorder;
mod space;
mod state;

pub use directory::{Directory, sync_directory};
pub(crate) use directory::{create_private, hold, sync_parents, write_identity};
pub(crate) use log::{DiskThread, FileDisk, TimedReply, fault};
pub(crate) use recorder::Recorder;
pub(crate) use space::{free_and_total, measure};
pub(crate) use state::Turn;
pub use state::{FileMap, InFiles};
