//! Drives processes step by step, on [`synod_protocols::memory_host`]. Nothing happens by itself: a golden
//! script or the simulator's engine decides which message arrives, which timer fires and which disk
//! syncs next.
//!
//! | module | contents |
//! |---|---|
//! | [`network`] | machines and messages in flight; [`Driver`], which a world of a protocol implements |
//! | [`golden`] | the language of the golden scripts, to which each world adds verbs |
//! | [`simulated`] | runs on the simulator's engine, with its virtual time and random faults |
//! | [`either`] | worlds with two types of processes |
//! | [`damage`] | damaged inputs for decoders, also for tests of other crates |

// The tests of the planted bugs use only a part of it.
#![allow(dead_code, unreachable_pub, unused_imports)]

pub mod damage;
pub mod either;
pub mod golden;
pub mod network;
pub mod simulated;

pub use network::{Driver, Flying, Network};
