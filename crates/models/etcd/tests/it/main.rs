//! Integration tests of the store. They are one program, because each program takes a minute to build.

mod support;

mod auth;
mod bounds;
mod codec;
mod cost;
mod engine;
mod etcd;
mod import;
mod large_ranges;
mod large_values;
mod leases;
mod model;
mod parts;
mod semantics;
mod sweep;
mod watch;
