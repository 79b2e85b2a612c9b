//! The commands of `synod` that run or test a cluster: demos, benchmarks, fault tests, and checks of
//! histories.
//!
//! Each public module is one command, with its options, its `EXAMPLE` and `run`. The crate has no stable
//! interface.

#![allow(missing_docs, unreachable_pub, reason = "only the command line uses these items")]

#[macro_use]
extern crate synod_cli;

pub mod bench;
pub mod check;
pub mod demo;
mod log;
mod prefix;
mod supervisor;
pub mod test;

pub use supervisor::is_tls_variable;
