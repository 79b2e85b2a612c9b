//! Tests of the server, with real clusters, databases and services. They share one test binary, since each
//! binary takes a minute to build.

#[macro_use]
mod common;

mod access;
mod alarms;
mod auth;
mod auto_compaction;
mod backup;
#[allow(dead_code, reason = "each area of the API uses its part")]
mod client;
mod cluster;
mod clusters;
mod consul;
mod consul_agent;
mod consul_limits;
mod current_etcd;
mod differential;
mod external;
mod forged;
mod full_disk;
mod groups;
mod health;
mod hostile_clients;
mod http_api;
mod identity;
mod large_answers;
mod large_clients;
mod leases;
mod limit_options;
mod limits;
mod migration;
mod missing_files;
mod monitoring;
mod postgres;
mod processes;
mod recipes;
mod referrals;
mod refusals;
mod repair;
#[path = "../../../../models/etcd/tests/it/support/mod.rs"]
mod requests;
mod saga_services;
mod services;
mod stored;
mod tls;
mod transactions;
mod watch;
mod weak;
mod weak_processes;
mod workers;

/// Entry point for the member processes of other tests. It tests nothing itself.
#[test]
fn be_a_member() {
    common::processes::be_a_member();
}
