//! Sagas: golden scripts and seeded random runs.

/// Modules under test. The planted bugs replace them by copies of their own.
mod subject {
    pub use synod_protocols::saga::*;
    pub use synod_sim::bank::{Amount, BankService, Movement, ServiceConfig, ServiceRecord};
}

mod plans;
mod random;
mod reserved;
mod restored;
mod runs;
mod script;
mod scripts;
mod timing;
mod world;
