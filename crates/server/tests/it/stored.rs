//! Data directories that earlier releases wrote. A member of this release starts on each, and finds all data.
//!
//! `stored/` has a folder for each release, with a data directory for each protocol and a summary of its
//! contents. If the folder of this release is missing, this command writes it. Commit it, and never change it
//! after the release:
//!
//! ```text
//! SYNOD_BLESS=1 cargo test --workspace --test it stored
//! ```

use crate::common::keyspaces::{Api, Session, value};
use crate::common::*;
use crate::identity::copy;
use serde_json::json;
use std::fmt::Write;
use std::fs;
use std::path::{Path, PathBuf};
use synod_etcd::proto::etcdserverpb as pb;
use synod_server::PROTOCOLS;

/// Revision of the last compaction, and an earlier state that is still readable.
const COMPACTED: i64 = 10;
const EARLIER: i64 = 21;

pub(crate) fn stored() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/it/stored")
}

/// Name of this release: its version without the last number, which never changes a format.
pub(crate) fn release() -> &'static str {
    env!("CARGO_PKG_VERSION").rsplit_once('.').expect("three numbers").0
}

/// Returns a line for each key, at an earlier revision and now.
fn contents(endpoint: &str) -> String {
    let mut text = String::new();
    for revision in [EARLIER, 0] {
        let key = vec![0].into();
        let all = pb::RangeRequest { key, range_end: vec![0].into(), revision, ..Default::default() };
        let response = until("all keys are read", || range(endpoint, &all).ok());
        let _ = writeln!(text, "revision {revision}");
        for kv in response.kvs {
            let _ = writeln!(
                text,
                "{} created {} changed {} version {} lease {} value of {} bytes {:08x}",
                String::from_utf8_lossy(&kv.key),
                kv.create_revision,
                kv.mod_revision,
                kv.version,
                kv.lease,
                kv.value.len(),
                crc32fast::hash(&kv.value)
            );
        }
    }
    text
}

pub(crate) fn member(protocol: &str) -> Cluster {
    let mut cluster = Cluster::stopped(1);
    let config = &mut cluster.configs[0];
    (config.protocol, config.segment_size) = (protocol.to_owned(), 64 << 10);
    cluster
}

/// Writes the data directory of a member that has used every kind of file.
fn write(protocol: &str, target: &Path) {
    let mut cluster = member(protocol);
    cluster.up(0);
    let endpoint = cluster.endpoint(0);
    let lease = pb::LeaseGrantRequest { id: 7, ttl: 1_000_000_000 };
    let _: pb::LeaseGrantResponse =
        until("a lease is granted", || call(&endpoint, "/etcdserverpb.Lease/LeaseGrant", &lease, CALL).ok());
    // More than the log keeps, so that the oldest values are only in the state.
    for i in 0..30 {
        put_surely(&endpoint, &format!("k{}", i % 20), &i.to_string().repeat(5_000));
    }
    let put = pb::PutRequest { key: "leased".into(), value: "1".into(), lease: 7, ..Default::default() };
    let _: pb::PutResponse = call(&endpoint, "/etcdserverpb.KV/Put", &put, CALL).expect("put");
    let delete = pb::DeleteRangeRequest { key: "k3".into(), ..Default::default() };
    let _: pb::DeleteRangeResponse =
        call(&endpoint, "/etcdserverpb.KV/DeleteRange", &delete, CALL).expect("deleted");
    let compaction = pb::CompactionRequest { revision: COMPACTED, physical: false };
    let _: pb::CompactionResponse =
        call(&endpoint, "/etcdserverpb.KV/Compact", &compaction, CALL).expect("compacted");
    fill_feed(&endpoint);

    let summary = contents(&endpoint);
    cluster.down(0);
    copy(&cluster.configs[0].data_dir, &target.join("data"));
    fs::remove_file(target.join("data/LOCK")).expect("removed");
    fs::write(target.join("contents.txt"), summary).expect("written");
}

/// Creates a causal keyspace with one key.
fn fill_feed(endpoint: &str) {
    let mut api = Api::to(endpoint);
    let model = json!({ "model": "causal" });
    let (code, answer) = api.ask("PUT", "/v1/keyspaces/feed", &Session::default(), Some(&model));
    assert!(code < 300, "{answer}");
    until("the keyspace has begun", || (api.figures("feed")["status"] == "member").then_some(()));
    api.put("feed", "a", "1", &mut Session::default()).expect("put");
}

/// Starts a member on a copy of a stored directory. Compares its contents, and writes to it.
fn read(protocol: &str, source: &Path) {
    let mut cluster = member(protocol);
    copy(&source.join("data"), &cluster.configs[0].data_dir);
    cluster.up(0);
    assert_contents(&mut cluster, source);
}

/// Compares the contents of a running member with a stored directory, writes to it, and restarts it.
pub(crate) fn assert_contents(cluster: &mut Cluster, source: &Path) {
    let endpoint = cluster.endpoint(0);
    let expected = fs::read_to_string(source.join("contents.txt")).expect("the summary");
    assert_eq!(contents(&endpoint), expected, "{}", source.display());
    let mut api = Api::to(&endpoint);
    until("the keyspace has begun", || (api.figures("feed")["status"] == "member").then_some(()));
    assert_eq!(api.get("feed", "a", &mut Session::default()), value("1"), "{}", source.display());

    put_surely(&endpoint, "new", "1");
    cluster.down(0);
    cluster.up(0);
    assert_eq!(get_surely(&cluster.endpoint(0), "new"), Some("1".into()), "{}", source.display());
}

#[test]
fn stored_data_of_every_release_are_read() {
    let current = stored().join(release());
    if std::env::var_os("SYNOD_BLESS").is_some() && !current.exists() {
        PROTOCOLS.iter().for_each(|protocol| write(protocol, &current.join(protocol)));
    }
    assert!(
        current.exists(),
        "{} is missing. Write it, and commit it: SYNOD_BLESS=1 cargo test --workspace --test it stored",
        current.display()
    );
    for release in fs::read_dir(stored()).expect("a directory") {
        let release = release.expect("readable").path();
        for protocol in PROTOCOLS {
            read(protocol, &release.join(protocol));
        }
    }
}

/// The fuzzer of snapshot files begins with this sample. `SYNOD_BLESS=1` replaces one of an older format.
#[test]
fn the_sample_of_a_backup_is_restored() {
    let sample = stored().with_file_name("etcd").join("synod.snapshot");
    if std::env::var_os("SYNOD_BLESS").is_some() && synod_server::verify_snapshot(&sample).is_err() {
        let mut cluster = member("raft");
        cluster.up(0);
        let endpoint = cluster.endpoint(0);
        ["a", "b"].into_iter().for_each(|key| put_surely(&endpoint, key, "1"));
        fill_feed(&endpoint);
        crate::backup::save(&endpoint, &sample);
    }
    let (cluster, _) = crate::backup::restored("raft", &sample);
    assert_eq!(get_surely(&cluster.endpoint(0), "b"), Some("1".into()));
}
