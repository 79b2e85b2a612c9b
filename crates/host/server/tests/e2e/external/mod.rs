//! Systems outside the cluster: databases, services, and a network with faults.

pub mod bank;
pub mod coordinator;
pub mod database;
pub mod orchestrator;
pub mod proxy;
pub mod web;
