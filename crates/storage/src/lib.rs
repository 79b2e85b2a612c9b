//! Storage of a member: data directory, log files, state files, free space, flight recorder.

mod directory;
mod log;
mod recorder;
mod space;
mod state;

pub use directory::{Directory, create_private, hold, sync_directory, sync_parents, write_identity};
pub use log::FileDisk;
pub(crate) use log::{DiskThread, TimedReply, fault};
pub(crate) use recorder::Recorder;
pub use space::{free_and_total, measure};
pub use state::{FileMap, InFiles, Turn};
