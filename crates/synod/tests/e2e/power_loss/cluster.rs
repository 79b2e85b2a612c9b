//! Members in processes of their own, and their clients.

use crate::support::{TIMEOUT, exchange};
use base64::prelude::{BASE64_STANDARD, Engine};
use http::Method;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::fs::{self};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};
use synod_launcher::{Process, Signal};
use synod_protocols::Rng;
use tempfile::TempDir;

pub(super) const MEMBERS: usize = 3;
/// Number of clients, and of their puts in a round. They fill about ten segments of the log.
const CLIENTS: usize = 4;
const PUTS: usize = 50;
/// Pause before each put. The load lasts until each member has had its turn to store its state.
const PAUSE: Duration = Duration::from_millis(30);
/// Parts of the messages of a member that has lost data, or cannot run.
const FAILURES: [&str; 5] = [" ERROR ", "damaged", "panicked", "rror: ", "synod: "];
/// Path of a causal keyspace.
const KEYSPACE: &str = "/v1/keyspaces/feed";
/// Size of its values, in bytes. They cause some checkpoints in a round.
const COUNT_BYTES: usize = 2000;

/// A write that a client has made or read.
#[derive(Clone, Debug)]
pub(super) enum Acknowledged {
    Put(Pair),
    /// A number in the causal keyspace. Each member counts under a key of its own.
    Count {
        member: usize,
        count: u64,
    },
}

/// A pair of the etcd store.
#[derive(Clone, Debug)]
pub(super) struct Pair {
    key: String,
    revision: u64,
    /// Seed of the [value].
    seed: u64,
}

/// Addresses and folder of a cluster. The folder is kept if the test fails.
pub(super) struct Cluster {
    protocol: &'static str,
    folder: TempDir,
    peers: Vec<SocketAddr>,
    clients: Vec<SocketAddr>,
}

/// Members in one process group.
pub(super) struct Running<'a> {
    cluster: &'a Cluster,
    group: Process,
    members: Vec<usize>,
}

impl Cluster {
    pub(super) fn new(protocol: &'static str) -> Cluster {
        let addresses = || synod_server::local_addresses(MEMBERS).expect("free ports");
        let folder = TempDir::with_prefix("synod-power-loss-").expect("a folder");
        Cluster { protocol, folder, peers: addresses(), clients: addresses() }
    }

    /// Parent of the data directories.
    pub(super) fn root(&self) -> PathBuf {
        self.file("running")
    }

    /// Place for a copy of [`Cluster::root`] as the last fault has left it.
    pub(super) fn crashed(&self) -> PathBuf {
        self.file("crashed")
    }

    /// Starts all members except `absent`.
    pub(super) fn start(&self, absent: Option<usize>, is_traced: bool) -> Running<'_> {
        let members: Vec<usize> = (0..MEMBERS).filter(|member| Some(*member) != absent).collect();
        // A signal ends the first `wait`.
        let script =
            r#"trap : TERM; for n in $NAMES; do "$@" --name $n --data-dir "$ROOT/$n" & done; wait; wait"#;
        let mut command = Command::new(if is_traced { "strace" } else { "sh" });
        fs::write(self.file("trace"), "").expect("the trace is empty");
        if is_traced {
            command.args(synod_power_loss::STRACE_OPTIONS).arg("--output").arg(self.file("trace")).arg("sh");
        }
        command.args(["-c", script, "sh", env!("CARGO_BIN_EXE_synod"), "serve", "--protocol", self.protocol]);
        command.args(["--segment-size", "64KiB", "--election-timeout", "300ms"]);
        for (n, (peers, clients)) in self.peers.iter().zip(&self.clients).enumerate() {
            command.args(["--member", &format!("n{n}={peers},{clients}")]);
        }
        let names: Vec<String> = members.iter().map(|n| format!("n{n}")).collect();
        command.env("NAMES", names.join(" ")).env("ROOT", self.root()).env_remove("SYNOD_SEED");
        fs::write(self.file("log"), "").expect("the log is empty");
        let group = Process::start_group(&mut command, Some(&self.file("log"))).expect("it starts");
        Running { cluster: self, group, members }
    }

    /// Returns a path without symbolic links, like those in a trace.
    fn file(&self, name: &str) -> PathBuf {
        self.folder.path().canonicalize().expect("the folder exists").join(name)
    }

    fn log(&self) -> String {
        fs::read_to_string(self.file("log")).unwrap_or_default()
    }

    /// Repeats a request until `is_done` accepts the answer. Panics if a member fails.
    fn call(
        &self,
        member: usize,
        (method, path): (Method, &str),
        request: &Value,
        is_done: impl Fn(&Value) -> bool,
    ) -> Value {
        let body = if request.is_null() { String::new() } else { request.to_string() };
        let host = self.clients[member].to_string();
        let begun = Instant::now();
        loop {
            let answer = exchange(&host, &method, path, &[], &body);
            let answer = answer.and_then(|answer| serde_json::from_slice::<Value>(&answer.body).ok());
            let log = self.log();
            assert!(!FAILURES.iter().any(|failure| log.contains(failure)), "a member has failed");
            match answer {
                Some(answer) if is_done(&answer) => return answer,
                _ => assert!(begun.elapsed() < TIMEOUT, "n{member} answers {path} with {answer:?}"),
            }
            thread::sleep(Duration::from_millis(20));
        }
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if thread::panicking() {
            self.folder.disable_cleanup(true);
            eprintln!("{}\nThe files before the last start are in {:?}.", self.log(), self.crashed());
        }
    }
}

impl Running<'_> {
    /// Reads all keys from each member, and checks that they are at least as new as the `known` writes.
    /// Returns the writes that were read, each with the length of the trace at that time.
    pub(super) fn check(&self, known: &[Acknowledged]) -> Vec<(u64, Acknowledged)> {
        let mut read = Vec::new();
        for &member in &self.members {
            let everything = json!({"key": "AA==", "range_end": "AA=="});
            let answer = self.cluster.call(member, (Method::POST, "/v3/kv/range"), &everything, has_header);
            let pairs = answer["kvs"].as_array().into_iter().flatten().map(to_pair);
            let found: BTreeMap<_, _> = pairs.map(|pair| (pair.key.clone(), pair)).collect();
            let count = self.count(member);
            for write in known {
                match write {
                    Acknowledged::Put(pair) => {
                        let found = found.get(&pair.key);
                        let is_kept = found.is_some_and(|found| {
                            found.revision > pair.revision
                                || (found.revision, found.seed) == (pair.revision, pair.seed)
                        });
                        assert!(is_kept, "{pair:?} was acknowledged, but n{member} has {found:?}");
                    }
                    Acknowledged::Count { member: owner, count: known } => {
                        let is_kept = *owner != member || count >= *known;
                        assert!(is_kept, "n{member} has acknowledged the count {known}, but has {count}");
                    }
                }
            }
            let writes = found.into_values().map(Acknowledged::Put);
            let position = self.trace_len();
            read.extend(writes.chain([Acknowledged::Count { member, count }]).map(|write| (position, write)));
        }
        read
    }

    /// Writes values and compacts the history. Returns each write with the length of the trace after it.
    pub(super) fn write(&self, rng: &mut Rng) -> Vec<(u64, Acknowledged)> {
        thread::scope(|scope| {
            let start = |client: usize| {
                let member = self.members[client % self.members.len()];
                let mut rng = Rng::new(rng.next());
                scope.spawn(move || (0..PUTS).map(|_| self.put(member, &mut rng)).collect::<Vec<_>>())
            };
            let counters = self.members.iter().map(|&member| scope.spawn(move || self.count_up(member)));
            let clients: Vec<_> = (0..CLIENTS).map(start).chain(counters).collect();
            clients.into_iter().flat_map(|client| client.join().expect("all puts succeed")).collect()
        })
    }

    pub(super) fn trace_len(&self) -> u64 {
        fs::metadata(self.cluster.file("trace")).expect("there is a trace").len()
    }

    /// Stops the members in order, and returns the trace.
    pub(super) fn stop(&mut self) -> String {
        self.group.signal(Signal::TERM).expect("the members run");
        self.group.wait().expect("the members end");
        fs::read_to_string(self.cluster.file("trace")).expect("there is a trace")
    }

    fn put(&self, member: usize, rng: &mut Rng) -> (u64, Acknowledged) {
        thread::sleep(PAUSE);
        // Some keys change often, and others rarely.
        let keys = 1 << rng.below(9);
        let key = BASE64_STANDARD.encode(format!("k{}", rng.below(keys)));
        let seed = rng.next();
        let put = json!({"key": key, "value": BASE64_STANDARD.encode(value(seed))});
        let revision = number(
            &self.cluster.call(member, (Method::POST, "/v3/kv/put"), &put, has_header)["header"]["revision"],
        );
        let position = self.trace_len();
        if rng.chance(1, 40) {
            // It is refused if another client has compacted more.
            let compaction = json!({"revision": revision});
            self.cluster.call(member, (Method::POST, "/v3/kv/compaction"), &compaction, |_| true);
        }
        (position, Acknowledged::Put(Pair { key, revision, seed }))
    }

    /// Returns the count of a member. Creates the keyspace if it does not exist.
    fn count(&self, member: usize) -> u64 {
        self.cluster.call(member, (Method::PUT, KEYSPACE), &json!({"model": "causal"}), has_no_error);
        let path = format!("{KEYSPACE}/keys/n{member}");
        let answer = self.cluster.call(member, (Method::GET, &path), &Value::Null, has_no_error);
        if answer["value"].is_null() { 0 } else { number(&answer["value"]) }
    }

    fn count_up(&self, member: usize) -> Vec<(u64, Acknowledged)> {
        let path = format!("{KEYSPACE}/keys/n{member}");
        let put = |count: u64| {
            thread::sleep(PAUSE);
            let put = json!({"value": format!("{count:0COUNT_BYTES$}")});
            self.cluster.call(member, (Method::PUT, &path), &put, has_no_error);
            (self.trace_len(), Acknowledged::Count { member, count })
        };
        (self.count(member) + 1..).take(PUTS).map(put).collect()
    }
}

/// Returns a value that repeats its seed. Most values are large enough for value files.
fn value(seed: u64) -> Vec<u8> {
    seed.to_le_bytes().repeat([1, 20, 400, 1200][seed as usize % 4])
}

/// Converts a pair in an answer. Panics if no client has written its value.
fn to_pair(pair: &Value) -> Pair {
    let key = pair["key"].as_str().expect("a key").to_owned();
    let bytes = BASE64_STANDARD.decode(pair["value"].as_str().expect("a value")).expect("base64");
    let seed = u64::from_le_bytes(*bytes.first_chunk().expect("a value has its seed"));
    assert!(bytes == value(seed), "the value of {key} is damaged");
    Pair { key, revision: number(&pair["mod_revision"]), seed }
}

fn has_header(answer: &Value) -> bool {
    answer["header"].is_object()
}

fn has_no_error(answer: &Value) -> bool {
    answer["error"].is_null()
}

fn number(value: &Value) -> u64 {
    value.as_str().and_then(|text| text.parse().ok()).expect("a number")
}
