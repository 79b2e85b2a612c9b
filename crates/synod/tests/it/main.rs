//! Tests of the command line that need nothing but Rust: the architecture, and the common use of each API and
//! each main command. All other tests with clusters are in `e2e`.

#[path = "../support/mod.rs"]
mod support;

mod architecture;
mod check;
#[cfg(debug_assertions)]
mod development_build;
mod prove;
mod smoke;
mod snapshot;
mod verify;
mod waiting;
