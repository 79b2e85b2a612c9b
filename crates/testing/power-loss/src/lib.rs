//! Power loss for unmodified programs, without root or a special file system.
//!
//! A killed process loses nothing that it has written, so crash tests cannot find a missing sync. Here the
//! program runs under `strace`, and its [trace](parse) is replayed in a [model](Files) of its data directory
//! that knows which bytes and names are durable. The model can lose power in two ways:
//!
//! - [`Files::discard_unsynced`] returns each real file to its contents at its last sync and keeps all names,
//!   as LazyFS does (Ramos et al., VLDB 2024). `synod test` uses it.
//! - [`Files::lose_power`] keeps only what POSIX promises, so it also tears writes and undoes renames, as
//!   ALICE does (Pillai et al., OSDI 2014). Synod's own storage is tested with it.
//!
//! **Durable data is never discarded.** `strace` records the end of a call before the program continues, so
//! the trace has every sync that the program could rely on, after the writes that it covers. Calls that write
//! invisibly, such as `mmap` and `io_uring_setup`, are errors. And before any file is changed, all files are
//! compared with the model, which reveals writes that the trace lacks.

mod contents;
mod directory;
mod error;
mod replay;
mod trace;
mod tree;

pub use error::Error;
pub use replay::Files;
pub use trace::{Event, STRACE_OPTIONS, parse};
