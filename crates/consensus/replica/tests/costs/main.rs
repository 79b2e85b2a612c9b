//! Costs of a put, counted instead of timed: the figures do not depend on the machine or its load.
//!
//! Three members serve puts with 256-byte values, in memory and in one thread. The members are those of the
//! server, without its sockets and its storage engine. [`FIGURES_FILE`] contains the last figures. A figure
//! that differs by more than its tolerance fails the test, also if it is lower: otherwise the next change
//! could lose the gain unnoticed. After a change on purpose, write the new figures, and commit them:
//!
//! ```text
//! SYNOD_BLESS=1 cargo test --workspace --test costs
//! ```

#[path = "../../benches/cluster/mod.rs"]
mod cluster;
mod instructions;
mod record;
mod storage;

use bytes::Bytes;
use cluster::Cluster;
use record::Record;
use std::rc::Rc;
use storage::{Counters, CountingDisk};
use synod_etcd::Command;
use synod_etcd::proto::etcdserverpb::PutRequest;
use synod_protocols::catalogue::REPLICATED_LOGS;
use synod_replica::map::{AnyMap, MemoryState};
use synod_replica::{LogProtocol, PeerMessage};
use synod_service::Machine;

/// File with the last figures, beside this one.
const FIGURES_FILE: &str = "figures.txt";
/// Allowed difference from the last figures, as a fraction.
const TOLERANCE: f64 = 0.05;
/// Numbers of puts that clients of the leader send at the same moment.
const OUTSTANDING: [u64; 2] = [1, 64];
/// Number of measured puts.
const PUTS: u64 = 1_920;
/// Puts before the measurement, so that buffers have their final size.
const WARMING: u64 = 640;
const KEYS: u64 = 500;
const VALUE_BYTES: usize = 256;

/// Names of the figures. All are sums over the three members, divided by the number of puts.
const FIGURES: [&str; 8] = [
    "steps",
    "messages",
    "message-bytes",
    "log-syncs",
    "log-bytes",
    "state-bytes",
    "allocations",
    "allocated-bytes",
];

fn put(number: u64) -> Bytes {
    let key = Bytes::from(format!("key-{:06}", number % KEYS));
    Command::Put(PutRequest { key, value: vec![b'v'; VALUE_BYTES].into(), ..PutRequest::default() }).encode()
}

/// Passes puts to the leader of a new cluster, `outstanding` at a time. Returns the [`FIGURES`] of one put.
fn measure(protocol: &str, outstanding: u64, puts: u64) -> Vec<f64> {
    let counters = Rc::new(Counters::default());
    let storage = || {
        let map = MemoryState::counting(Rc::clone(&counters.state_bytes));
        (CountingDisk(Rc::clone(&counters)), Machine::open(AnyMap::new(map)).expect("an empty map"))
    };
    let mut encoded = Vec::new();
    let watch = |message: &PeerMessage| {
        encoded.clear();
        message.encode(&mut encoded);
        counters.messages.set(counters.messages.get() + 1);
        counters.message_bytes.set(counters.message_bytes.get() + encoded.len() as u64);
    };
    let mut cluster = Cluster::new(LogProtocol::named(protocol).expect("it is known"), storage, watch);
    let leader = cluster.leader();
    let batches = |from: u64, to: u64| -> Vec<Vec<Bytes>> {
        let numbers: Vec<u64> = (from..to).collect();
        numbers.chunks(outstanding as usize).map(|batch| batch.iter().map(|n| put(*n)).collect()).collect()
    };
    for batch in batches(0, WARMING) {
        cluster.serve(leader, batch);
    }
    let measured = batches(WARMING, WARMING + puts);
    let steps = cluster.steps();
    let before = counters.all();
    let allocated = allocation_counter::measure(|| {
        for batch in measured {
            cluster.serve(leader, batch);
        }
    });
    let mut figures = vec![cluster.steps() - steps];
    figures.extend(counters.all().iter().zip(before).map(|(after, before)| after - before));
    figures.extend([allocated.count_total, allocated.bytes_total]);
    figures.into_iter().map(|figure| figure as f64 / puts as f64).collect()
}

#[test]
fn a_put_costs_what_it_did() {
    let mut record = Record::new(&FIGURES);
    for name in REPLICATED_LOGS {
        for outstanding in OUTSTANDING {
            record.add(format!("{name} {outstanding}"), measure(name, outstanding, PUTS));
        }
    }
    let command = "SYNOD_BLESS=1 cargo test --workspace --test costs";
    record.compare(FIGURES_FILE, TOLERANCE, command);
}
