//! The ordered map that holds the state of a member: the interface between data models and storage engines.
//!
//! A storage engine implements [`OrderedMap`] and [`StateMap`]. [`MemoryState`] does so in memory. A data
//! model reads the map through an [`Overlay`], which holds its writes until the next commit. Long reads
//! use a [`View`], so that they can run on other threads.

mod any;
mod error;
mod memory;
mod ordered;
mod overlay;
mod scanned;
mod state;
mod view;

pub use any::{AnyMap, MapError};
pub use error::ModelError;
pub use memory::MemoryState;
pub use ordered::{
    MAP_KEY_BYTES_MAX, MemoryMap, OrderedMap, VisitWrite, WriteBatch, Writes, end_of_prefix, skip_removed,
};
pub use overlay::Overlay;
pub use state::{StateMap, read_pairs, read_part};
pub use view::{Frozen, Spawned, View};
