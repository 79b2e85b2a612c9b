//! Tests of all protocols. They share one binary, so that the driver is compiled once.

#![allow(unreachable_pub, reason = "`pub` marks the items that a module offers to the others")]

mod atomic_commit;
mod driver;
mod paxos;
mod replicated_log;
mod saga;
mod weak;
