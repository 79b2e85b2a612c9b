//! End-to-end tests of the command line, with clusters, browsers and other servers.

#[path = "../../../host/server/tests/e2e/external/database.rs"]
mod database;
#[path = "../support/mod.rs"]
mod support;

mod bank;
mod bank_example;
mod bench_streams;
mod clients;
mod command_line;
mod console;
mod demos;
mod deploy;
mod documents;
mod figures;
mod groups;
mod keyspaces;
mod levels;
mod live;
mod locks;
mod logs;
mod members;
#[cfg(target_os = "linux")]
mod other_machines;
#[cfg(target_os = "linux")]
mod power_loss;
mod readers_gone;
mod referrals;
mod saga;
mod switching;
mod terminal;
mod test_command;
mod tls;
mod tutorials;
mod txn;
mod undo;
mod users;
mod zookeeper;
mod zookeeper_tools;
