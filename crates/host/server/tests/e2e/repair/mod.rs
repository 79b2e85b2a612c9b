//! Damage to the real files of a cluster, and its repair.

mod faults;
mod logs;
mod random;
mod states;

use crate::client::{exchange, exchange_json, page};
use crate::common::keyspaces::{Api, Session};
use crate::common::*;
use serde_json::{Value, json};
use std::fs;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Duration;
use synod_etcd::proto::etcdserverpb as pb;

/// Number of keys in the etcd store. Each keyspace has every tenth of them.
const KEYS: usize = 120;
/// Keyspaces, which are named after their models.
const KEYSPACES: [&str; 2] = ["linearizable", "causal"];
/// Size of segments with which logs are compacted soon, so that a repair needs peers.
const COMPACTED: u64 = 64 << 10;

fn key(number: usize) -> String {
    format!("key-{number:03}")
}

/// The model of all data. Even keys have values that the engine keeps in value files.
fn value(number: usize) -> String {
    format!("value-{number:03}.").repeat(if number.is_multiple_of(2) { 400 } else { 2 })
}

/// Starts three members, and creates the keyspaces.
fn start(protocol: &str, segment_size: u64) -> Cluster {
    let mut cluster = Cluster::stopped(3);
    for config in &mut cluster.configs {
        (config.protocol, config.segment_size) = (protocol.to_owned(), segment_size);
        (config.heartbeat, config.election_timeout) = (Duration::from_millis(30), Duration::from_millis(200));
        config.request_timeout = Duration::from_secs(1);
    }
    (0..3).for_each(|i| cluster.up(i));
    for name in KEYSPACES {
        let create = || {
            exchange_json(
                &cluster.endpoint(0),
                "PUT",
                &format!("/v1/keyspaces/{name}"),
                &json!({"model": name}),
            )
        };
        until("the keyspace is created", || create().filter(|answer| answer.status < 300));
    }
    cluster
}

/// Writes keys of the model. The session then depends on the causal ones.
fn write(cluster: &Cluster, numbers: std::ops::Range<usize>, session: &mut Session) {
    let endpoint = cluster.endpoint(0);
    for number in numbers {
        let key = key(number);
        let value = value(number);
        put_surely(&endpoint, &key, &value);
        if number.is_multiple_of(10) {
            for (name, session) in KEYSPACES.into_iter().zip([&mut Session::default(), &mut *session]) {
                let leader = || Api::to(&cluster.endpoint(cluster.leader()));
                until("a key is written", || leader().put(name, &key, &value, session).ok());
            }
        }
    }
}

/// Reads all data at a member, and returns `None` if it refuses any.
///
/// # Panics
/// If an answer differs from the model.
fn read_all(endpoint: &str, session: &Session) -> Option<()> {
    let all = pb::RangeRequest { key: "key-".into(), range_end: "key.".into(), ..Default::default() };
    let pairs = range(endpoint, &all).ok()?.kvs.into_iter().map(|pair| (pair.key, pair.value));
    assert!(pairs.eq((0..KEYS).map(|number| (key(number).into(), value(number).into()))), "at {endpoint}");
    for (name, token) in KEYSPACES.into_iter().zip([None, session.0.as_deref()]) {
        let headers = token.map(|token| ("synod-session", token));
        for number in (0..KEYS).step_by(10) {
            let path = format!("/v1/keyspaces/{name}/keys/{}", key(number));
            let answer =
                exchange(endpoint, "GET", &path, headers.as_slice(), "").filter(|got| got.status < 500)?;
            assert!(answer.json()["value"] == value(number), "{path} at {endpoint}: {answer:?}");
        }
    }
    Some(())
}

fn wait_for_all_data(cluster: &Cluster, session: &Session) {
    for i in 0..3 {
        until("a member serves all data", || read_all(&cluster.endpoint(i), session));
    }
}

/// Returns the field `integrity` of a member's status.
fn integrity(endpoint: &str) -> Option<Value> {
    let (_, text) = page(endpoint, "/status").filter(|(status, _)| *status == 200)?;
    serde_json::from_str::<Value>(&text).ok().map(|status| status["integrity"].clone())
}

/// Lets a member check its files and request a comparison. Returns the counters at the end of that.
fn verify(endpoint: &str) -> Option<Value> {
    exchange(endpoint, "POST", "/verify", &[], "")
        .filter(|answer| answer.status == 202)
        .map(|answer| answer.json())
}

/// Returns the files in a folder whose names end with one of `endings`, in order.
fn files(folder: &Path, endings: &[&str]) -> Vec<PathBuf> {
    let paths = fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path());
    let mut paths: Vec<_> =
        paths.filter(|path| endings.iter().any(|end| path.to_string_lossy().ends_with(end))).collect();
    paths.sort();
    paths
}

/// Flips a bit in the stored value of an even key of the etcd store.
fn damage_value(data_dir: &Path, number: usize) {
    flip_bit_of_value(files(&data_dir.join("state"), &[".values"]), number);
}

fn flip_bit_of_value(paths: Vec<PathBuf>, number: usize) {
    let value = value(number);
    let mut is_found = false;
    for path in paths {
        let bytes = fs::read(&path).expect("readable");
        if let Some(at) = bytes.windows(10).position(|bytes| bytes == &value.as_bytes()[..10]) {
            let file = fs::File::options().write(true).open(path).expect("writable");
            file.write_all_at(&[bytes[at] ^ 1], at as u64).expect("written");
            is_found = true;
        }
    }
    assert!(is_found, "no file has the value {number}");
}
