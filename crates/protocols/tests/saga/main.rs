//! Sagas: golden scripts and seeded random runs.

// One program: everything in it that is public is public within it.
#![allow(unreachable_pub)]

/// Modules under test. The planted bugs replace them by copies of their own.
mod subject {
    pub use synod_protocols::saga::*;
    pub use synod_sim::bank::{Amount, BankService, Movement, ServiceConfig, ServiceRecord};
}

#[path = "../driver/mod.rs"]
mod driver;
mod plans;
mod random;
mod restored;
mod runs;
mod script;
mod scripts;
mod world;
