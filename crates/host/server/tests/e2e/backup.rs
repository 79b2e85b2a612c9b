//! Snapshots of running members, and the clusters that are restored from them.

use crate::client::{Answer, ask};
use crate::common::*;
use crate::limits::figure;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use synod_etcd::proto::etcdserverpb as pb;
use synod_server::{Config, Error, Founders, Server, restore_snapshot, verify_snapshot};

on_every_protocol! {
    a_restored_snapshot_has_every_key_with_its_revisions;
    all_members_are_restored_with_their_keyspaces;
}

/// Writes a snapshot of a member to a file.
pub(crate) fn save(endpoint: &str, file: &Path) {
    let parts = until("a snapshot is sent", || {
        let request = pb::SnapshotRequest::default();
        let sent: Result<Vec<pb::SnapshotResponse>, _> =
            stream(endpoint, "/etcdserverpb.Maintenance/Snapshot", &request, CALL);
        sent.inspect_err(|error| eprintln!("{error:?}")).ok()
    });
    let (last, others) = parts.split_last().expect("there are parts");
    assert_eq!(last.remaining_bytes, 0);
    assert!(others.iter().all(|part| part.remaining_bytes > 0), "some clients stop when none remain");
    assert!(parts.iter().all(|part| !part.blob.is_empty()), "some clients expect data in each message");
    let bytes: Vec<u8> = parts.iter().flat_map(|part| part.blob.to_vec()).collect();
    fs::write(file, bytes).expect("written");
}

/// Starts a cluster of one member from a snapshot.
pub(crate) fn restored(protocol: &str, file: &Path) -> (Cluster, Vec<String>) {
    let mut cluster = Cluster::stopped(1);
    let config = &mut cluster.configs[0];
    config.protocol = protocol.to_owned();
    let restored = restore_snapshot(file, &config.data_dir, Founders::One(&config.members[0]), None, None)
        .expect("it is restored");
    cluster.up(0);
    (cluster, restored.left)
}

/// Returns the hash of a store up to a revision, and all keys at that revision.
fn contents(endpoint: &str, revision: i64) -> (u32, Vec<synod_etcd::proto::mvccpb::KeyValue>) {
    let all =
        pb::RangeRequest { key: vec![0].into(), range_end: vec![0].into(), revision, ..Default::default() };
    let range = until("all keys are read", || range(endpoint, &all).ok());
    let hash: pb::HashKvResponse =
        call(endpoint, "/etcdserverpb.Maintenance/HashKV", &pb::HashKvRequest { revision }, CALL)
            .expect("a hash");
    (hash.hash, range.kvs)
}

fn succeeds(endpoint: &str, method: &str, path: &str, body: &Value) -> Answer {
    until(path, || {
        let answer = ask(endpoint, method, path, &[], &body.to_string());
        (answer.status < 300).then_some(answer)
    })
}

#[test]
fn a_snapshot_has_no_credentials_and_the_restored_cluster_asks_for_them() {
    let cluster = Cluster::start(1);
    let service = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
    let url = format!("http://{}", service.local_addr().expect("an address"));
    let bank = json!({"kind": "http", "url": url, "headers": {"authorization": "Bearer hunter2"}});
    let id = succeeds(&cluster.endpoint(0), "PUT", "/v1/participants/bank", &bank).json()["id"].take();
    succeeds(&cluster.endpoint(0), "PUT", "/v1/participants/open", &json!({"kind": "http", "url": url}));
    let file = cluster.directory.path().join("a.snapshot");
    save(&cluster.endpoint(0), &file);
    assert!(!String::from_utf8_lossy(&fs::read(&file).expect("a file")).contains("hunter2"));

    let (restored, left) = restored("raft", &file);
    let endpoint = restored.endpoint(0);
    assert_eq!(left.iter().filter(|line| line.contains("credentials")).count(), 1, "{left:?}");
    let finding = || {
        let findings = succeeds(&endpoint, "GET", "/diagnosis", &Value::Null).json()["findings"].take();
        findings.as_array()?.iter().find(|it| it["code"] == "credentials-missing").cloned()
    };
    let evidence = until("the participant is named", finding)["evidence"].to_string();
    assert!(evidence.contains("bank") && !evidence.contains("open"), "{evidence}");
    assert_eq!(succeeds(&endpoint, "PUT", "/v1/participants/bank", &bank).json()["id"], id);
    until("nothing is missing", || finding().is_none().then_some(()));
}

fn a_restored_snapshot_has_every_key_with_its_revisions(protocol: &str) {
    let cluster = Cluster::of(protocol, 1);
    let endpoint = cluster.endpoint(0);
    for i in 0..200 {
        put_surely(&endpoint, &format!("k{}", i % 70), &i.to_string());
    }
    let _: pb::LeaseGrantResponse =
        call(&endpoint, "/etcdserverpb.Lease/LeaseGrant", &pb::LeaseGrantRequest { id: 7, ttl: 600 }, CALL)
            .expect("granted");
    let delete = pb::DeleteRangeRequest { key: "k5".into(), ..Default::default() };
    let deleted: pb::DeleteRangeResponse =
        call(&endpoint, "/etcdserverpb.KV/DeleteRange", &delete, CALL).expect("deleted");
    let compaction =
        pb::CompactionRequest { revision: deleted.header.expect("a header").revision, physical: false };
    let _: pb::CompactionResponse =
        call(&endpoint, "/etcdserverpb.KV/Compact", &compaction, CALL).expect("compacted");
    let directory = tempfile::tempdir().expect("a directory");
    let file = directory.path().join("a.snapshot");
    let stop = AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            // Bounded, so that a failure of the other thread ends the test.
            for i in 0..5_000 {
                if stop.load(Ordering::SeqCst) {
                    break;
                }
                put_surely(&endpoint, &format!("w{i}"), &"x".repeat(500));
            }
        });
        until("the other thread writes", || get(&endpoint, "w9").ok()?);
        save(&endpoint, &file);
        stop.store(true, Ordering::SeqCst);
    });

    let info = verify_snapshot(&file).expect("it is intact");
    assert_eq!((info.protocol.as_str(), info.cluster.as_str()), (protocol, "synod"));
    let (mut new, left) = restored(protocol, &file);
    assert!(left.is_empty(), "{left:?}");
    let there = new.endpoint(0);
    let revision = i64::try_from(info.revision).expect("a revision");
    let found = contents(&there, revision);
    assert_eq!(found, contents(&endpoint, revision));
    assert_eq!(found.1.len() as u64, info.keys);
    assert!(found.1.iter().any(|pair| pair.key == "w9"), "it was acknowledged before");
    // The new cluster counts on from there, and keeps its data.
    let response = until("a put is accepted", || put(&there, "later", "1").ok());
    assert_eq!(response.header.expect("a header").revision, revision + 1);
    let ask = pb::LeaseTimeToLiveRequest { id: 7, keys: false };
    let lease: pb::LeaseTimeToLiveResponse = until("the new leader counts the time of the lease", || {
        call(&there, "/etcdserverpb.Lease/LeaseTimeToLive", &ask, CALL).ok()
    });
    assert!(lease.granted_ttl == 600 && lease.ttl > 500, "{lease:?}");
    new.down(0);
    new.up(0);
    assert_eq!(get_surely(&there, "later"), Some("1".into()));
    assert_eq!(contents(&there, revision), found);
}

fn all_members_are_restored_with_their_keyspaces(protocol: &str) {
    let old = Cluster::of(protocol, 1);
    let endpoint = old.endpoint(0);
    let key = "/v1/keyspaces/feed/keys/k";
    put_surely(&endpoint, "a", "1");
    succeeds(&endpoint, "PUT", "/v1/keyspaces/feed", &json!({"model": "causal"}));
    succeeds(&endpoint, "PUT", key, &json!({"value": "old"}));
    let mut new = Cluster::stopped(3);
    let [file, to] = ["a.snapshot", "all"].map(|name| new.directory.path().join(name));
    save(&endpoint, &file);
    restore_snapshot(&file, &to, Founders::All(&new.configs[0].members), None, None).expect("restored");
    for member in 0..3 {
        let config = &mut new.configs[member];
        (config.protocol, config.data_dir) = (protocol.to_owned(), to.join(&config.name));
        new.up(member);
    }
    // Each member has the old data, and receives the write of the previous one.
    for (member, values) in ["old", "first", "second", "third"].windows(2).enumerate() {
        let endpoint = new.endpoint(member);
        assert_eq!(get_surely(&endpoint, "a"), Some("1".into()));
        until(values[0], || (ask(&endpoint, "GET", key, &[], "").json()["value"] == values[0]).then_some(()));
        succeeds(&endpoint, "PUT", key, &json!({"value": values[1]}));
    }
}

#[test]
fn scheduled_backups_recover_from_failures_and_continue_after_a_restart() {
    let mut cluster = Cluster::stopped(1);
    let directory = cluster.directory.path().join("backups");
    fs::write(&directory, "in the way").expect("written");
    let config = &mut cluster.configs[0];
    (config.backup_dir, config.backup_keep) = (Some(directory.clone()), 2);
    config.backup_interval = std::time::Duration::from_secs(1);
    cluster.up(0);
    let endpoint = cluster.endpoint(0);
    put_surely(&endpoint, "a", "1");
    let last = || figure(&endpoint, "synod_backup_last_success_timestamp_seconds");
    until("a failure", || (figure(&endpoint, "synod_backup_failures_total") > 0).then_some(()));
    assert_eq!(last(), 0);
    fs::remove_file(&directory).expect("removed");
    let third =
        (0..3).fold(0, |before, _| until("another backup", || Some(last()).filter(|now| *now > before)));
    cluster.down(0);
    let files = until("only two files are left", || {
        let files: Vec<_> = fs::read_dir(&directory).ok()?.flatten().map(|entry| entry.path()).collect();
        (files.len() == 2).then_some(files)
    });
    cluster.configs[0].backup_interval *= 3600;
    cluster.up(0);
    until("the last backup is found", || (last() >= third).then_some(()));
    for file in files {
        assert_eq!(verify_snapshot(&file).expect("it is kept and intact").keys, 1);
    }
}

#[test]
fn members_of_the_old_cluster_refuse_a_restored_one() {
    let mut cluster = Cluster::start(3);
    cluster.leader();
    let [one, two] = [0, 1].map(|i| cluster.endpoint(i));
    put_surely(&one, "a", "1");
    let directory = tempfile::tempdir().expect("a directory");
    let file = directory.path().join("a.snapshot");
    save(&one, &file);
    cluster.down(0);
    // The restored member takes the place of the first one.
    let config = &mut cluster.configs[0];
    config.data_dir = directory.path().join("restored");
    let restored = restore_snapshot(&file, &config.data_dir, Founders::One(&config.members[0]), None, None);
    let restored = restored.expect("it is restored");
    assert_ne!(restored.cluster_id, restored.snapshot.cluster_id);
    cluster.up(0);
    put_surely(&one, "a", "new");
    put_surely(&two, "a", "old");
    until("the old members refuse the new one", || {
        cluster.has_logged("belongs to the cluster").then_some(())
    });
    assert_eq!(get_surely(&one, "a"), Some("new".into()));
    assert_eq!(get_surely(&two, "a"), Some("old".into()));
}

#[test]
fn a_restore_reports_unfinished_sagas_and_does_not_reuse_their_ids() {
    let cluster = Cluster::start(1);
    let endpoint = cluster.endpoint(0);
    put_surely(&endpoint, "a", "1");
    let saga = |service: &str| {
        let action = json!({"post": {"path": "/order", "body": {}}});
        let undo = json!({"post": {"path": "/cancel", "body": {}}});
        let step = json!({"name": "order", "service": service, "action": action, "compensation": undo});
        json!({"name": "purchase", "steps": [step]})
    };
    for (name, model) in [("accounts", "linearizable"), ("feed", "causal")] {
        succeeds(&endpoint, "PUT", &format!("/v1/keyspaces/{name}"), &json!({ "model": model }));
    }
    succeeds(&endpoint, "PUT", "/v1/keyspaces/accounts/keys/owner", &json!({"value": "ada"}));
    // Nobody listens there, so the saga waits.
    let shop = json!({"kind": "http", "url": "http://127.0.0.1:1"});
    succeeds(&endpoint, "PUT", "/v1/participants/shop", &shop);
    let begun = succeeds(&endpoint, "POST", "/v1/sagas", &saga("shop")).json();
    let directory = tempfile::tempdir().expect("a directory");
    let file = directory.path().join("a.snapshot");
    save(&endpoint, &file);

    let (new, left) = restored("raft", &file);
    let there = new.endpoint(0);
    assert_eq!(left.len(), 2, "{left:?}");
    assert!(left[0].contains("after the backup"), "{left:?}");
    assert!(left[1].contains("synod participant activate"), "{left:?}");
    let owner = until("the keyspace is read", || {
        let answer = ask(&there, "GET", "/v1/keyspaces/accounts/keys/owner", &[], "");
        (answer.status == 200).then(|| answer.json())
    });
    assert_eq!(owner["value"], "ada");
    succeeds(&there, "POST", "/v1/activate-participants", &serde_json::Value::Null);
    let next = succeeds(&there, "POST", "/v1/sagas", &saga("shop")).json();
    assert_ne!(next["saga"], begun["saga"], "services and keyspaces remember the old one");
}

#[test]
fn a_damaged_snapshot_and_an_existing_directory_are_refused() {
    let cluster = Cluster::start(1);
    put_surely(&cluster.endpoint(0), "a", "1");
    let directory = tempfile::tempdir().expect("a directory");
    let file = directory.path().join("a.snapshot");
    let to = directory.path().join("new");
    save(&cluster.endpoint(0), &file);
    let intact = fs::read(&file).expect("readable");
    let member = &cluster.configs[0].members[0];
    let mut changed = intact.clone();
    changed[5_000] ^= 1;
    let cut = intact[..intact.len() - 1].to_vec();
    for (bytes, expected) in [
        (cut, "is not a complete snapshot"),
        (changed, "is damaged"),
        (vec![7; 99], "is not a complete snapshot"),
        (include_bytes!("etcd/sample.snapshot").to_vec(), "--from-etcd"),
    ] {
        fs::write(&file, bytes).expect("written");
        let refused = [
            verify_snapshot(&file).map(drop),
            restore_snapshot(&file, &to, Founders::One(member), None, None).map(drop),
        ];
        for result in refused {
            let why = result.expect_err("it is damaged").to_string();
            assert!(why.contains(expected), "{why}");
        }
        assert_eq!(fs::read_dir(directory.path()).expect("a directory").count(), 1, "nothing else is left");
    }
    fs::write(&file, intact).expect("written");
    fs::create_dir(&to).expect("created");
    let refused =
        restore_snapshot(&file, &to, Founders::One(member), None, None).expect_err("the directory exists");
    assert!(matches!(&refused, Error::Directory { why, .. } if why.contains("already exists")), "{refused}");
}

#[test]
fn inconsistent_contents_with_a_valid_hash_are_neither_verified_nor_restored() {
    let cluster = Cluster::start(1);
    put_surely(&cluster.endpoint(0), "needle", "1");
    let directory = tempfile::tempdir().expect("a directory");
    let file = directory.path().join("a.snapshot");
    let to = directory.path().join("new");
    save(&cluster.endpoint(0), &file);
    let info = verify_snapshot(&file).expect("it is intact");
    let intact = fs::read(&file).expect("readable");
    let member = &cluster.configs[0].members[0];
    let find = |part: &[u8]| intact.windows(part.len()).position(|bytes| bytes == part).expect("it is there");
    let mut taken = Vec::new();
    synod_protocols::wire::put_varint(&mut taken, info.taken_ms);
    // In the header, the revision and the number of keys precede the time.
    let revision = find(&taken) - 2;
    let keys = find(&taken) - 1;
    let create_revision = find(b"needle\x10") + 7;
    for (at, expected) in [
        (revision, "its header says revision 100"),
        (keys, "with 100 keys"),
        (create_revision, "contradict each other"),
    ] {
        let mut bytes = intact[..intact.len() - 32].to_vec();
        bytes[at] = 100;
        let hash: [u8; 32] = Sha256::digest(&bytes).into();
        bytes.extend(hash);
        fs::write(&file, bytes).expect("written");
        let refused = verify_snapshot(&file).expect_err("it is inconsistent");
        assert!(matches!(&refused, Error::Snapshot { why, .. } if why.contains(expected)), "{refused}");
        let again =
            restore_snapshot(&file, &to, Founders::One(member), None, None).expect_err("it is inconsistent");
        assert_eq!(again.to_string(), refused.to_string());
        assert_eq!(fs::read_dir(directory.path()).expect("a directory").count(), 1, "nothing else is left");
    }
}

#[test]
fn a_restored_directory_is_private_and_does_not_start_without_its_last_file() {
    let cluster = Cluster::start(1);
    put_surely(&cluster.endpoint(0), "a", "1");
    let directory = tempfile::tempdir().expect("a directory");
    let file = directory.path().join("a.snapshot");
    let to = directory.path().join("new");
    save(&cluster.endpoint(0), &file);
    let config = &cluster.configs[0];
    // A slash at the end makes no difference.
    restore_snapshot(&file, &directory.path().join("new/"), Founders::One(&config.members[0]), None, None)
        .expect("restored");
    let mode = fs::metadata(&to).expect("it is there").permissions().mode();
    assert_eq!(mode & 0o777, 0o700, "it contains passwords");
    // An interrupted restoration leaves a directory without an identity.
    fs::remove_file(to.join("IDENTITY")).expect("removed");
    let any = || Some("127.0.0.1:0".to_owned());
    let config = Config { data_dir: to, listen_clients: any(), listen_peers: any(), ..config.clone() };
    let why = Server::start(config).expect_err("it is incomplete").to_string();
    assert!(why.contains("contains data, but no file IDENTITY"), "{why}");
}

#[test]
fn the_alarms_of_the_old_cluster_are_not_restored() {
    let cluster = Cluster::start(1);
    let endpoint = cluster.endpoint(0);
    put_surely(&endpoint, "a", "1");
    let action = pb::alarm_request::AlarmAction::Activate.into();
    let alarm = pb::AlarmType::Nospace.into();
    let raise = pb::AlarmRequest { action, member_id: 3, alarm };
    let _: pb::AlarmResponse =
        call(&endpoint, "/etcdserverpb.Maintenance/Alarm", &raise, CALL).expect("raised");
    let directory = tempfile::tempdir().expect("a directory");
    let file = directory.path().join("a.snapshot");
    save(&endpoint, &file);
    let (new, _) = restored("raft", &file);
    put_surely(&new.endpoint(0), "b", "1");
}
