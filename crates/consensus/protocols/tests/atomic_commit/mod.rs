//! Atomic commit: golden scripts and seeded random runs.

/// Modules under test. The planted bugs replace them by copies of their own.
mod subject {
    pub use synod_protocols::commit::*;
    pub use synod_sim::bank::{Bank, BankOp};
}

mod party;
mod random;
mod resources;
mod runs;
mod script;
mod scripts;
mod timed;
mod wire;
mod world;
