//! The state engine: an ordered map as a log-structured merge tree that detects all damage to its files.
//!
//! ```text
//!   commit ──► memtable ──► frozen memtables ──► sealed memtables ──flush──► runs ──merge──► levels
//!   get, scan: newest first, merged
//! ```
//!
//! The replicated log serves as the journal, so a commit only writes to memory. A crash loses whole
//! memtables, the newest first, and the log restores them. Large values are in files of their own
//! (`tree/values.rs`). One policy (`tree/garbage.rs`) decides when files are rewritten without their dead
//! pairs.
//!
//! The engine has no file, clock or thread of its own. Its host provides the [`Files`], and a [`Scheduler`]
//! that runs the steps of the background [jobs](Job). The server's host is in `synod-storage`, and the
//! simulator's in [`simulated`].
//!
//! A view (`map/view.rs`) shares the memtables and the files, so it is cheap, and any thread can read it. The
//! map's own reads can be told to fail instead of waiting for the disk.
//!
//! # Damage
//! A chain of checksums leads from the root (`tree/root.rs`) to every stored byte (`tree/table.rs`). Each
//! read verifies its part of the chain, and `jobs/scrub.rs` verifies everything. After the first damage, the
//! engine no longer flushes or merges. It keeps its files and serves their intact parts, until a received
//! state replaces them (`map/snapshot.rs`).

mod error;
mod host;
mod jobs;
mod map;
mod options;
pub mod simulated;
mod tree;

pub use error::StateError;
pub use host::{FileError, FileErrorKind, Files, Job, Scheduler, Step};
pub use jobs::{Defragmentation, FlushSlot, MergeStats, ScrubStatus, Verified, verify};
pub use map::{FileMap, WorkDone};
pub use options::{KeyPrefixes, Scale, StateOptions};

use std::sync::{Mutex, MutexGuard};

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("no thread panics while it holds a lock")
}
