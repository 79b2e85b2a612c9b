//! A deterministic host of the engine, for the simulator and for tests: files in memory with the behaviour of
//! a disk, and a scheduler in virtual time.

mod files;
mod scheduler;

pub use files::{SimFaults, SimFiles};
pub use scheduler::SimScheduler;
