//! The front ends, one for each API.

pub(crate) mod consul;
pub(crate) mod http;
