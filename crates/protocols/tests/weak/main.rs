//! Causal and eventual replication: golden scripts and seeded random runs.

// One program: everything in it that is public is public within it.
#![allow(unreachable_pub)]

/// Modules under test. The planted bugs replace them by copies of their own.
mod subject {
    pub use synod_protocols::weak::*;
}

#[path = "../driver/mod.rs"]
mod driver;
mod limits;
mod random;
mod runs;
mod script;
mod scripts;
mod wire;
mod world;
