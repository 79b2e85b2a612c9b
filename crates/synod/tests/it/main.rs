//! Tests of the command line; each runs the program. They share one test binary, since each binary takes a
//! minute to build.

#[path = "../../../host/server/tests/it/external/database.rs"]
mod database;
#[path = "../../../testing/bench/tests/it/etcd_process.rs"]
mod etcd_process;
mod support;

mod architecture;
mod bank;
mod bank_example;
mod bench_streams;
mod bench_transfers;
mod check;
mod clients;
mod command_line;
mod console;
mod demos;
mod deploy;
#[cfg(debug_assertions)]
mod development_build;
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
mod power_loss;
mod readers_gone;
mod recording;
mod referrals;
mod saga;
mod snapshot;
mod switching;
mod test_command;
mod tls;
mod tutorials;
mod txn;
mod users;
mod verify;
mod waiting;
mod zookeeper;
mod zookeeper_tools;
