//! Storage that transactions leave behind is bounded: participants' records, the log and the state do not
//! grow with the number of transactions.

use super::*;
use crate::common::keyspaces::{Api, Session};
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};
use synod_keyspaces::processes::CHECKPOINT_RECORDS;

/// Environment variable with the number of transfers.
const TRANSFERS: &str = "SYNOD_TRANSFERS";
const TRANSFERS_USUAL: u64 = 3_000;
const CLIENTS: u64 = 8;
/// Enough accounts to make lock conflicts rare.
const ACCOUNTS: u64 = 64;
const ROUNDS: u64 = 3;

const SEGMENT_BYTES: u64 = 64 << 10;
/// Maximum size of the log in bytes: the current segment, those whose entries are not yet durable in the
/// state, the next one and eight spares.
const LOG_BYTES_MAX: u64 = 13 * SEGMENT_BYTES;
/// Maximum size of the state in bytes. It allocates 64 MiB at a time, and frees what it has rewritten.
const STATE_BYTES_MAX: u64 = 3 * (64 << 20);
/// Maximum average size of an entry of a transfer, in bytes.
const ENTRY_BYTES_MAX: u64 = 256;

/// Maximum number of entries that a process keeps. It makes a checkpoint after this many records, plus four
/// times the size of its last checkpoint. A checkpoint contains the open transactions, which are at most one
/// per client, and the epochs of the process and its coordinators.
const ENTRIES_MAX: u64 = CHECKPOINT_RECORDS as u64 + 4 * (2 * CLIENTS + 4);

#[test]
fn the_size_of_transaction_records_is_bounded() {
    let transfers = std::env::var(TRANSFERS).map_or(TRANSFERS_USUAL, |text| text.parse().expect("a number"));
    let one = alone("here");
    let other = alone("there");
    let here = one.endpoint(0);
    let there = other.endpoint(0);
    let accounts: Vec<String> = (0..ACCOUNTS).map(|number| format!("a{number}")).collect();
    let accounts: Vec<&str> = accounts.iter().map(String::as_str).collect();
    for (endpoint, name) in [(&here, "bank1"), (&here, "bank2"), (&there, "bank3")] {
        bank(endpoint, name, &accounts);
    }
    let form = json!({"kind": "cluster", "endpoints": [format!("http://{}", there)], "keyspace": "bank3"});
    assert_eq!(surely(&here, "PUT", "/v1/participants/far", &form).status, 201);

    let begun = Instant::now();
    let mut kept = Vec::new();
    for _ in 0..ROUNDS {
        transfer_much(&here, transfers / ROUNDS);
        for endpoint in [&here, &there] {
            until("nothing is open", || pair::open(std::slice::from_ref(endpoint))?.is_empty().then_some(()));
        }
        // The first cluster runs a coordinator and two keyspaces, the other one keyspace.
        let both = [(&one, &here, 3), (&other, &there, 1)];
        kept.push(both.map(|(cluster, endpoint, processes)| {
            until("what remains of the transactions is small", || {
                Kept::of(endpoint, &cluster.configs[0].data_dir).if_small(processes)
            })
        }));
    }
    println!("{transfers} transfers in {:.0} s", begun.elapsed().as_secs_f64());
    for (round, [here, there]) in kept.iter().enumerate() {
        println!("after {}: here {here:?}, there {there:?}", (round as u64 + 1) * transfers / ROUNDS);
    }
    let [last, _] = kept.last().expect("a round");
    assert!(last.written > last.log, "the log has forgotten nothing yet: {last:?}");
}

/// Starts a cluster of one member with small log segments.
fn alone(name: &str) -> Cluster {
    let mut cluster = Cluster::stopped(1);
    (cluster.configs[0].cluster, cluster.configs[0].segment_size) = (name.to_owned(), SEGMENT_BYTES);
    cluster.up(0);
    cluster.leader();
    cluster
}

/// Storage that transactions have left at a member.
#[derive(Debug)]
struct Kept {
    /// Entries in the journals.
    entries: u64,
    entry_bytes: u64,
    /// Bytes written to the log since the member started.
    written: u64,
    /// Size of the log files in bytes.
    log: u64,
    /// Size of the state files in bytes.
    state: u64,
}

impl Kept {
    fn of(endpoint: &str, data_dir: &Path) -> Kept {
        let metrics = exchange(endpoint, "GET", "/metrics", &[], "").expect("an answer").text;
        let figure = |name: &str| {
            let mut lines = metrics.lines().filter_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
            lines.next().unwrap_or_else(|| panic!("{name}: {metrics}")).parse().expect("a number")
        };
        Kept {
            entries: figure("synod_journal_entries"),
            entry_bytes: figure("synod_journal_bytes"),
            written: figure("synod_log_written_bytes_total"),
            log: size(&data_dir.join("log")),
            state: size(&data_dir.join("state")),
        }
    }

    /// Returns `None` if a limit is exceeded. The log is truncated after the state was stored, which takes a
    /// moment on a slow disk.
    fn if_small(self, processes: u64) -> Option<Kept> {
        let is_small = self.entries > 0
            && self.entries <= processes * ENTRIES_MAX
            && self.entry_bytes <= processes * ENTRIES_MAX * ENTRY_BYTES_MAX
            && self.log <= LOG_BYTES_MAX
            && self.state <= STATE_BYTES_MAX;
        if !is_small {
            // The test harness shows this only if the test fails.
            println!("too much: {self:?}");
        }
        is_small.then_some(self)
    }
}

/// Returns the total size of all files below a folder, in bytes.
fn size(folder: &Path) -> u64 {
    let entries = std::fs::read_dir(folder).into_iter().flatten().flatten();
    let one = |entry: std::fs::DirEntry| match entry.metadata() {
        Ok(found) if found.is_dir() => size(&entry.path()),
        Ok(found) => found.len(),
        // The file was deleted meanwhile.
        Err(_) => 0,
    };
    entries.map(one).sum()
}

/// Makes `count` transfers from `bank1`, alternately to `bank2` and to `far`.
fn transfer_much(endpoint: &str, count: u64) {
    let begun = AtomicU64::new(0);
    std::thread::scope(|scope| {
        for _ in 0..CLIENTS {
            let begun = &begun;
            scope.spawn(move || {
                let mut api = Api::to(endpoint);
                loop {
                    let number = begun.fetch_add(1, Ordering::Relaxed);
                    if number >= count {
                        return;
                    }
                    transfer_one(&mut api, number);
                }
            });
        }
    });
}

/// Repeats a transfer until it commits, since it may conflict with another one.
fn transfer_one(api: &mut Api, number: u64) {
    let from = format!("a{}", number % ACCOUNTS);
    let to = format!("a{}", (7 * number + 1) % ACCOUNTS);
    let other = if number.is_multiple_of(2) { "bank2" } else { "far" };
    let amount = if number.is_multiple_of(3) { 1 } else { -1 };
    let body = json!({"branches": [
        {"participant": "bank1", "work": [{"add": {"key": from, "by": -amount}}]},
        {"participant": other, "work": [{"add": {"key": to, "by": amount}}]},
    ]});
    let begun = Instant::now();
    loop {
        let (status, answer) = api.ask("POST", "/v1/transactions", &Session::default(), Some(&body));
        if status == 200 && answer["decision"] == "commit" {
            return;
        }
        assert!(begun.elapsed() < TIMEOUT, "{status}: {answer}");
        std::thread::sleep(Duration::from_millis(2));
    }
}
