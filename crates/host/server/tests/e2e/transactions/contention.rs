//! Clients that compete for one key. The server lets their transactions wait for each other, so none aborts.

use super::databases::{Ledger, Stop};
use super::*;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

const CLIENTS: usize = 8;
const COMMITS: u64 = 50;

/// Repeats a transaction from all clients, until it has ended [`COMMITS`] times.
fn compete(endpoint: &str, transaction: &Value) {
    let stop = AtomicBool::new(false);
    let commits = AtomicU64::new(0);
    let mut transaction = transaction.clone();
    let conflicts = Mutex::new(Vec::new());
    transaction["timeout-ms"] = 25_000.into();
    std::thread::scope(|scope| {
        for _ in 0..CLIENTS {
            scope.spawn(|| {
                while !stop.load(Ordering::Relaxed) {
                    let ended = run(endpoint, &transaction).json();
                    conflicts
                        .lock()
                        .expect("no panic")
                        .extend((ended["decision"] != "commit").then_some(ended));
                    commits.fetch_add(1, Ordering::Relaxed);
                }
            });
        }
        let _stop = Stop(&stop);
        until("transactions commit", || (commits.load(Ordering::Relaxed) >= COMMITS).then_some(()));
    });
    assert_eq!(conflicts.into_inner().expect("no panic"), [Value::Null; 0]);
}

#[test]
fn transactions_with_a_database_commit_under_contention() {
    let ledger = Ledger::open();
    let (_cluster, endpoints) = Cluster::start(1).with_endpoints();
    bank(&endpoints[0], "bank1", &["x"]);
    assert_eq!(ledger.register(&endpoints[0]).status, 201);
    compete(&endpoints[0], &databases::payment(1));
}

#[test]
fn transactions_with_another_cluster_commit_under_contention() {
    let (_one, here) = clusters::named("here", 1);
    let (_other, there) = clusters::named("there", 1);
    clusters::banks(&here[0], &there, &clusters::urls(&there));
    compete(&here[0], &clusters::payment(1));
}

#[test]
fn transactions_between_keyspaces_commit_under_contention() {
    let (_cluster, endpoints) = Cluster::start(1).with_endpoints();
    bank(&endpoints[0], "bank1", &["x"]);
    bank(&endpoints[0], "bank2", &["y"]);
    compete(&endpoints[0], &transfer("x", "y", 1));
}
