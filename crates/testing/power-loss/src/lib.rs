//! Power loss for unmodified programs, without root or a special file system.
//!
//! A killed process loses nothing that it has written, so crash tests cannot find a missing sync. Here the
//! program runs under `strace`, and its [trace](parse) is replayed in a [model](Files) of its data directory
//! that knows which bytes and names are durable. A [power loss](Files::lose_power) keeps only what POSIX
//! promises, so it can tear writes and undo renames, as ALICE does (Pillai et al., OSDI 2014). `synod test`
//! [applies it](Files::lose_power_on_disk) to the directory of a killed node. The tests of Synod's storage
//! apply it to copies of the model, at many points of one trace. A kill syncs nothing, so the model
//! [continues](Files::restart) with the trace of the program's next start.
//!
//! **Durable data is never discarded.** `strace` records the end of a call before the program continues, so
//! the trace has every sync that the program could rely on, after the writes that it covers. Calls that write
//! invisibly, such as `mmap` and `io_uring_setup`, are errors. And before any file is changed, all files are
//! compared with the model, which reveals writes that the trace lacks.

mod contents;
mod directory;
mod error;
mod loss;
mod replay;
mod trace;
mod tree;

pub use error::Error;
pub use loss::{LossKind, Lost};
pub use replay::Files;
pub use trace::{Event, STRACE_OPTIONS, parse};
