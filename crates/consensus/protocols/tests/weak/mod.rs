//! Causal and eventual replication: golden scripts and seeded random runs.

/// Modules under test. The planted bugs replace them by copies of their own.
mod subject {
    pub use synod_protocols::weak::*;
}

mod limits;
mod random;
mod runs;
mod script;
mod scripts;
mod wire;
mod world;
