//! Clusters of replicas in this process.

#[macro_use]
mod common;

mod cluster;
mod damage;
mod observation;
mod recovery;
mod retries;
mod streams;
mod upgrades;
