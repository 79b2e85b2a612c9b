//! Clusters that continue with the data of an etcd cluster. `etcd/sample.sh` has recorded the sample.

use crate::common::*;
use crate::differential::Both;
use crate::requests::Random;
use prost::Message;
use std::fs;
use std::path::Path;
use std::process::Command;
use synod_etcd::proto::etcdserverpb as pb;
use synod_server::{Error, Founders, RestoredEtcd, restore_etcd_snapshot};
use synod_testkit::etcd::Etcd;

const SAMPLE: &[u8] = include_bytes!("etcd/sample.snapshot");
/// All keys of the sample at two revisions, as etcd returned them. The first is that of its last compaction.
const RECORDED: [(i64, &[u8]); 2] =
    [(58, include_bytes!("etcd/sample.58")), (62, include_bytes!("etcd/sample.62"))];

on_every_protocol! {
    a_snapshot_of_etcd_becomes_a_cluster_with_the_same_revisions;
    any_majority_of_the_imported_members_has_the_data;
}

/// Starts a cluster of one member from a snapshot of etcd.
fn restored(protocol: &str, file: &Path) -> (Cluster, RestoredEtcd) {
    let mut cluster = Cluster::stopped(1);
    let config = &mut cluster.configs[0];
    config.protocol = protocol.to_owned();
    let restored = restore_etcd_snapshot(
        file,
        &config.data_dir,
        Founders::One(&config.members[0]),
        &config.cluster,
        protocol,
        None,
    )
    .expect("it is restored");
    cluster.up(0);
    (cluster, restored)
}

/// Returns all keys at a revision.
fn keys(endpoint: &str, revision: i64) -> Answer<pb::RangeResponse> {
    let all =
        pb::RangeRequest { key: vec![0].into(), range_end: vec![0].into(), revision, ..Default::default() };
    range(endpoint, &all)
}

fn a_snapshot_of_etcd_becomes_a_cluster_with_the_same_revisions(protocol: &str) {
    let directory = tempfile::tempdir().expect("a directory");
    let file = directory.path().join("etcd.snapshot");
    fs::write(&file, SAMPLE).expect("written");
    let (mut cluster, restored) = restored(protocol, &file);
    assert_eq!((restored.revision, restored.protocol.as_str()), (62, protocol));
    assert_eq!((restored.users, restored.roles, restored.is_auth_enabled), (2, 1, false));

    let endpoint = cluster.endpoint(0);
    for (revision, recorded) in RECORDED {
        let expected = pb::RangeResponse::decode(recorded).expect("a response");
        let found = until("all keys are read", || keys(&endpoint, revision).ok());
        assert_eq!((&found.kvs, found.count), (&expected.kvs, expected.count), "revision {revision}");
        assert_eq!(found.header.expect("a header").revision, expected.header.expect("a header").revision);
    }
    assert_eq!(restored.keys, keys(&endpoint, 0).expect("all keys").kvs.len() as u64);
    let compacted = keys(&endpoint, 57).expect_err("it is compacted");
    assert!(compacted.message.contains("has been compacted"), "{compacted:?}");

    let leases: pb::LeaseLeasesResponse = until("the leases are listed", || {
        call(&endpoint, "/etcdserverpb.Lease/LeaseLeases", &pb::LeaseLeasesRequest {}, CALL).ok()
    });
    let [lease] = &leases.leases[..] else { panic!("there was one lease: {leases:?}") };
    let ask = pb::LeaseTimeToLiveRequest { id: lease.id, keys: true };
    let lease: pb::LeaseTimeToLiveResponse = until("the lease is known", || {
        call(&endpoint, "/etcdserverpb.Lease/LeaseTimeToLive", &ask, CALL).ok()
    });
    assert_eq!((lease.granted_ttl, &lease.keys[..]), (3_600, &["leased".into()][..]));

    // The new cluster counts on from there, and keeps its data.
    let response = until("a put is accepted", || put(&endpoint, "k25", "later").ok());
    assert_eq!(response.header.expect("a header").revision, 63);
    cluster.down(0);
    cluster.up(0);
    assert_eq!(get_surely(&endpoint, "k25"), Some("later".into()));
    let [_, (revision, recorded)] = RECORDED;
    let expected = pb::RangeResponse::decode(recorded).expect("a response");
    assert_eq!(keys(&endpoint, revision).expect("the history is kept").kvs, expected.kvs);
}

fn any_majority_of_the_imported_members_has_the_data(protocol: &str) {
    let mut cluster = Cluster::stopped(3);
    let [file, to] = ["etcd.snapshot", "all"].map(|name| cluster.directory.path().join(name));
    fs::write(&file, SAMPLE).expect("written");
    restore_etcd_snapshot(&file, &to, Founders::All(&cluster.configs[0].members), "synod", protocol, None)
        .expect("it is restored");
    for config in &mut cluster.configs {
        (config.protocol, config.data_dir) = (protocol.to_owned(), to.join(&config.name));
    }
    cluster.up(1);
    cluster.up(2);
    put_surely(&cluster.endpoint(1), "later", "1");
    cluster.down(1);
    cluster.up(0);
    assert_eq!(get_surely(&cluster.endpoint(0), "later").as_deref(), Some("1"));
    for member in [0, 2] {
        assert_eq!(get_surely(&cluster.endpoint(member), "k25").as_deref(), Some("created again"));
    }
}

#[test]
fn the_name_of_a_member_cannot_leave_the_new_directory() {
    let directory = tempfile::tempdir().expect("a directory");
    let [file, to] = ["etcd.snapshot", "all"].map(|name| directory.path().join(name));
    fs::write(&file, SAMPLE).expect("written");
    for name in ["../n2", "..", "n1/", "n1.unfinished", "n1"] {
        let members = ["n1=a:1".to_owned(), format!("{name}=b:1")].map(|text| text.parse().expect("valid"));
        let refused = restore_etcd_snapshot(&file, &to, Founders::All(&members), "synod", "raft", None);
        assert!(matches!(refused, Err(Error::Config(_))), "{name}: {refused:?}");
        assert_eq!(fs::read_dir(&directory).expect("a directory").count(), 1, "nothing else is left");
    }
}

/// `etcd/bumped.sh` has recorded the snapshot.
#[test]
fn users_and_a_raised_revision_are_imported() {
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/e2e/etcd/bumped.snapshot");
    let (cluster, restored) = restored("raft", &file);
    assert_eq!((restored.revision, restored.keys, restored.old_members), (1004, 1, vec!["n1".to_owned()]));
    let endpoint = cluster.endpoint(0);
    let ask = |path: &str, headers: &[(&str, &str)], body: &str| {
        until(path, || {
            crate::client::exchange(&endpoint, "POST", path, headers, body)
                .filter(|answer| answer.status < 500)
        })
    };
    let log_in = |password: &str| {
        ask("/v3/auth/authenticate", &[], &format!(r#"{{"name":"app","password":"{password}"}}"#)).json()
    };
    assert!(log_in("wrong")["token"].is_null());
    let login = log_in("secret");
    let key = r#"{"key":"YQ=="}"#;
    let token = [("authorization", login["token"].as_str().expect("a token"))];
    assert_eq!(ask("/v3/kv/range", &token, key).json()["kvs"][0]["mod_revision"], "1004");
    assert_eq!(ask("/v3/kv/put", &token, key).status, 403);
    assert_ne!(ask("/v3/kv/range", &[], key).status, 200);
}

#[test]
fn unusual_snapshots_have_the_same_keys_and_revision() {
    let etcd = Etcd::start("http", &["--max-request-bytes=10000000"]);
    let endpoint = &etcd.endpoint;
    let directory = tempfile::tempdir().expect("a directory");
    let compare = |case: &str| {
        let file = directory.path().join(case);
        save(endpoint, &file);
        let (cluster, _) = restored("raft", &file);
        let [old, new] = [endpoint, &cluster.endpoint(0)].map(|endpoint| {
            let all = until("all keys are read", || keys(endpoint, 0).ok());
            (all.header.expect("a header").revision, all.kvs)
        });
        assert!(old == new, "{case}");
    };
    compare("empty");
    ["a", "b"].iter().for_each(|key| put_surely(endpoint, key, "1"));
    let delete = pb::DeleteRangeRequest { key: "a".into(), ..Default::default() };
    call::<_, ()>(endpoint, "/etcdserverpb.KV/DeleteRange", &delete, TIMEOUT).expect("deleted");
    let compaction = pb::CompactionRequest { revision: 4, physical: true };
    call::<_, ()>(endpoint, "/etcdserverpb.KV/Compact", &compaction, TIMEOUT).expect("compacted");
    compare("compacted at a deletion");
    let grant = pb::LeaseGrantRequest { id: -5, ttl: 9_000_000_000 };
    call::<_, ()>(endpoint, "/etcdserverpb.Lease/LeaseGrant", &grant, TIMEOUT).expect("granted");
    let put =
        pb::PutRequest { key: "k".into(), value: vec![1; 8_000_000].into(), lease: -5, ..Default::default() };
    until("a large put", || call::<_, ()>(endpoint, "/etcdserverpb.KV/Put", &put, TIMEOUT).ok());
    compare("a large value with a negative lease");
}

#[test]
fn the_whole_history_of_a_running_etcd_is_restored() {
    let mut both = Both::start();
    both.compare(&mut Random(7), 300);
    let endpoint = &both.etcd.endpoint;
    // Some revisions remain even if the last random call was a compaction.
    ["1", "2", "3"].iter().for_each(|value| put_surely(endpoint, "last", value));
    let last = both.revision + 3;
    let directory = tempfile::tempdir().expect("a directory");
    let file = directory.path().join("etcd.snapshot");
    save(endpoint, &file);

    let (cluster, restored) = restored("raft", &file);
    assert_eq!(restored.revision, last.unsigned_abs());
    have_the_same_history(endpoint, &cluster.endpoint(0), last);
}

#[test]
fn the_whole_history_of_a_running_cluster_moves_back_to_etcd() {
    synod_testkit::require("etcdctl");
    let mut both = Both::start();
    both.compare(&mut Random(8), 300);
    let endpoint = both.synod.endpoint(0);
    ["1", "2", "3"].iter().for_each(|value| put_surely(&endpoint, "last", value));
    let last = both.revision + 3;
    let ann = pb::AuthUserAddRequest { name: "ann".into(), password: "secret".into(), ..Default::default() };
    let _: pb::AuthUserAddResponse =
        call(&endpoint, "/etcdserverpb.Auth/UserAdd", &ann, CALL).expect("added");
    let directory = tempfile::tempdir().expect("a directory");
    let file = directory.path().join("synod.snapshot");
    let data = directory.path().join("restored");
    save(&endpoint, &file);
    let mut restore = Command::new("etcdctl");
    restore.env("ETCDCTL_API", "3").args(["snapshot", "restore"]).arg(&file).arg("--data-dir").arg(&data);
    let output = restore.output().expect("etcdctl runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let etcd = Etcd::start("http", &["--data-dir", &data.display().to_string()]);
    have_the_same_history(&endpoint, &etcd.endpoint, last);
    let users: pb::AuthUserListResponse =
        call(&etcd.endpoint, "/etcdserverpb.Auth/UserList", &pb::AuthUserListRequest {}, CALL)
            .expect("users");
    assert_eq!(users.users, ["ann"]);
    // etcd counts the versions of a key in an index, which it builds from the whole history.
    [&endpoint, &etcd.endpoint].iter().for_each(|endpoint| put_surely(endpoint, "last", "4"));
    let [expected, found] = [&endpoint, &etcd.endpoint].map(|endpoint| keys(endpoint, 0).expect("all keys"));
    assert_eq!(found.kvs, expected.kvs);
    // etcd keeps Synod's bucket, which is outdated now.
    save(&etcd.endpoint, &file);
    let refused = synod_server::verify_snapshot(&file).expect_err("it is of etcd").to_string();
    assert!(refused.contains("--from-etcd"), "{refused}");
    let (back, _) = restored("raft", &file);
    assert_eq!(get_surely(&back.endpoint(0), "last").as_deref(), Some("4"));
}

/// Writes a snapshot of a server to a file.
fn save(endpoint: &str, file: &Path) {
    let request = pb::SnapshotRequest::default();
    let parts: Vec<pb::SnapshotResponse> =
        stream(endpoint, "/etcdserverpb.Maintenance/Snapshot", &request, CALL).expect("a snapshot");
    let bytes: Vec<u8> = parts.iter().flat_map(|part| part.blob.to_vec()).collect();
    fs::write(file, bytes).expect("written");
}

/// Compares all keys at all revisions up to the last one, and the refusals of others.
fn have_the_same_history(expected: &str, found: &str, last: i64) {
    until("all keys are read", || keys(found, 0).ok());
    let mut readable = 0;
    for revision in 1..=last + 1 {
        let [expected, found] = [expected, found]
            .map(|endpoint| keys(endpoint, revision).map(|response| (response.kvs, response.count)));
        readable += u32::from(expected.is_ok());
        assert_eq!(found, expected, "revision {revision}");
    }
    assert!(readable >= 3, "{readable} revisions");
}

#[test]
fn damaged_and_foreign_files_are_refused() {
    let directory = tempfile::tempdir().expect("a directory");
    let file = directory.path().join("etcd.snapshot");
    let to = directory.path().join("new");
    let mut changed = SAMPLE.to_vec();
    changed[5_000] ^= 1;
    // A database from a data directory has no hash, and may lack the latest writes.
    let without_hash = SAMPLE[..SAMPLE.len() - 32].to_vec();
    let configs = configs(directory.path(), 1);
    let member = &configs[0].members[0];
    for (bytes, expected) in [
        (changed, "do not match its SHA-256 hash"),
        (without_hash, "etcdctl snapshot save"),
        (SAMPLE[..SAMPLE.len() - 512].to_vec(), "do not match its SHA-256 hash"),
        (Vec::new(), "etcdctl snapshot save"),
    ] {
        fs::write(&file, bytes).expect("written");
        let error = restore_etcd_snapshot(&file, &to, Founders::One(member), "synod", "raft", None)
            .expect_err("it is damaged");
        assert!(matches!(&error, Error::Snapshot { why, .. } if why.contains(expected)), "{error}");
        assert_eq!(fs::read_dir(directory.path()).expect("a directory").count(), 1, "nothing else is left");
    }
    fs::write(&file, SAMPLE).expect("written");
    let unknown = restore_etcd_snapshot(&file, &to, Founders::One(member), "synod", "paxakos", None);
    assert!(matches!(&unknown, Err(Error::Config(_))), "{unknown:?}");
}
