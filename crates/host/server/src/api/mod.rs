//! The front ends, one for each API.

pub(crate) mod consul;
pub(crate) mod etcd;
pub(crate) mod http;
pub(crate) mod zookeeper;
