//! Causal and eventual keyspaces keep their data when members change, in backups, and in a recovery.

use super::add;
use crate::backup::{restored, save};
use crate::client::page;
use crate::common::keyspaces::{Session, value};
use crate::common::*;
use serde_json::{Value, json};
use std::fs;
use std::sync::atomic::{AtomicUsize, Ordering};
use synod_etcd::proto::etcdserverpb as pb;
use synod_server::Config;

on_every_protocol! {
    a_new_member_catches_up_although_the_leader_has_no_replica;
    the_last_complete_replica_is_removed_only_by_force;
    a_recovered_cluster_continues_its_keyspaces;
}

/// Each keyspace has the name of its model.
const SPACES: [&str; 2] = ["causal", "eventual"];

impl Cluster {
    /// Creates both keyspaces, with the key `k` at all running members.
    fn fill(&self) {
        for space in SPACES {
            self.create(space, space);
            self.api(0).put(space, "k", "v", &mut Session::default()).expect("taken");
            self.converge(space);
        }
    }

    /// Restarts a member with a truncated log of the causal keyspace, and without the list for its repair.
    fn lose_log(&mut self, i: usize) {
        let directory = self.directory(i, "causal");
        self.down(i);
        let segment = fs::File::options().write(true).open(directory.join("00000001.log"));
        segment.and_then(|segment| segment.set_len(200)).expect("truncated");
        fs::write(self.configs[i].data_dir.join("KEYSPACES"), "damaged").expect("written");
        self.up(i);
        until("it runs", || (self.api(i).figures("causal")["status"] == "damaged").then_some(()));
    }

    fn withhold_data(&self, i: usize, is_on: bool) {
        assert_eq!(post_fault(&self.endpoint(i), &json!({"withhold-weak-data": is_on}).to_string()).0, 200);
    }

    /// Waits until a member is ready. It must have the key `k` at once.
    fn expect_data_when_ready(&self, i: usize) {
        until("it is ready", || (page(&self.endpoint(i), "/readyz")?.0 == 200).then_some(()));
        for space in SPACES {
            assert!(self.api(i).figures(space)["status"] == "member", "{space}");
            assert_eq!(self.api(i).get(space, "k", &mut Session::default()), value("v"), "{space}");
        }
    }

    fn remove_at(&self, i: usize, id: u64, force: bool) -> Answer<pb::MemberRemoveResponse> {
        let request = pb::MemberRemoveRequest { id, force };
        call(&self.endpoint(i), "/etcdserverpb.Cluster/MemberRemove", &request, CALL)
    }

    /// Repeats a removal until it is refused with this text. It must never succeed.
    fn expect_refusal(&self, i: usize, id: u64, text: &str) {
        until(text, || {
            self.remove_at(i, id, false).expect_err("refused").message.contains(text).then_some(())
        });
    }
}

fn a_new_member_catches_up_although_the_leader_has_no_replica(protocol: &str) {
    let mut cluster = Cluster::of(protocol, 3);
    cluster.fill();
    cluster.lose_log(2);
    until("n3 leads", || {
        let request = pb::MoveLeaderRequest { target_id: 3, pass_on: true };
        let method = "/etcdserverpb.Maintenance/MoveLeader";
        call::<_, pb::MoveLeaderResponse>(&cluster.endpoint(0), method, &request, CALL).ok()
    });
    add(&mut cluster);
    cluster.expect_data_when_ready(3);
}

#[test]
fn a_member_without_its_logs_and_their_list_does_not_serve_empty_keyspaces() {
    let mut cluster = Cluster::start(3);
    cluster.fill();
    cluster.down(2);
    fs::remove_dir_all(cluster.configs[2].data_dir.join("keyspaces")).expect("removed");
    fs::remove_file(cluster.configs[2].data_dir.join("KEYSPACES")).expect("removed");
    for _ in 0..2 {
        cluster.up(2);
        for space in SPACES {
            let status =
                until("it runs", || cluster.api(2).figures(space)["status"].as_str().map(String::from));
            assert_eq!(status, "damaged", "{space}");
        }
        cluster.down(2);
    }
    assert!(cluster.has_logged("synod member replace"));
}

#[test]
fn a_member_that_missed_the_creation_is_not_ready_and_serves_nothing_without_the_data() {
    let mut cluster = Cluster::start(3);
    cluster.leader();
    cluster.down(2);
    put_surely(&cluster.endpoint(0), "the others", "have noticed");
    cluster.fill();
    (0..2).for_each(|i| cluster.withhold_data(i, true));
    cluster.up(2);
    let endpoint = cluster.endpoint(2);
    for space in SPACES {
        until("it runs", || (cluster.api(2).figures(space)["status"] == "joining").then_some(()));
        let path = format!("/v1/keyspaces/{space}");
        for (method, rest) in [("GET", "/keys/k"), ("GET", "/keys"), ("DELETE", "")] {
            let (code, answer) =
                cluster.api(2).ask(method, &(path.clone() + rest), &Session::default(), None);
            assert_eq!((code, &answer["error"]["code"]), (503, &json!("joining")), "{method} {rest}");
        }
    }
    let (code, checks) = page(&endpoint, "/readyz").expect("an answer");
    assert!(code == 503 && checks.contains("[-]keyspaces failed: the keyspace `causal`"), "{checks}");
    assert_eq!(page(&endpoint, "/health").expect("an answer").0, 503);
    assert!(page(&endpoint, "/metrics").expect("an answer").1.contains("\nsynod_ready 0"));
    assert_eq!(cluster.api(2).ask("GET", "/status", &Session::default(), None).1["ready"], false);
    until("a snapshot is refused", || {
        let sent: Result<Vec<pb::SnapshotResponse>, _> =
            stream(&endpoint, "/etcdserverpb.Maintenance/Snapshot", &pb::SnapshotRequest::default(), CALL);
        format!("{:?}", sent.expect_err("refused")).contains("would be incomplete").then_some(())
    });
    until("the member logs the refusal", || cluster.has_logged("a backup has failed").then_some(()));
    (0..2).for_each(|i| cluster.withhold_data(i, false));
    cluster.expect_data_when_ready(2);
}

fn the_last_complete_replica_is_removed_only_by_force(protocol: &str) {
    let mut cluster = Cluster::of(protocol, 3);
    cluster.fill();
    (1..3).for_each(|i| cluster.lose_log(i));
    assert_eq!(page(&cluster.endpoint(1), "/readyz").expect("an answer").0, 503);
    let text = "n1 may have the last complete replica of the keyspace `causal`";
    cluster.expect_refusal(0, 1, text);
    cluster.down(0);
    cluster.expect_refusal(1, 1, text);
    until("it is removed", || match cluster.remove_at(1, 1, true) {
        Ok(_) => Some(()),
        Err(refused) => refused.message.contains("member not found").then_some(()),
    });
}

#[test]
fn a_member_is_not_removed_while_only_it_has_an_update() {
    let cluster = Cluster::start(3);
    cluster.fill();
    cluster.withhold_data(2, true);
    cluster.api(2).put("eventual", "alone", "v", &mut Session::default()).expect("taken");
    cluster.expect_refusal(0, 3, "n3 has 1 updates of the keyspace `eventual`");
    cluster.withhold_data(2, false);
    remove_surely(&cluster.endpoint(0), 3);
    let read = || cluster.api(0).get("eventual", "alone", &mut Session::default());
    until("the others have it", || (read() == value("v")).then_some(()));
}

#[test]
fn a_stopped_member_may_have_writes_so_a_backup_names_it_and_its_removal_is_refused() {
    let mut cluster = Cluster::start(3);
    cluster.fill();
    (0..2).for_each(|i| cluster.down(i));
    cluster.api(2).put("causal", "alone", "v", &mut Session::default()).expect("taken");
    cluster.down(2);
    (0..2).for_each(|i| cluster.up(i));

    cluster.expect_refusal(0, 3, "n3 does not report its replica of the keyspace");
    let file = cluster.directory.path().join("a.snapshot");
    save(&cluster.endpoint(0), &file);
    let missing = synod_server::verify_snapshot(&file).expect("it is intact").missing;
    assert!(missing.iter().any(|line| line.contains("that only n3 has")), "{missing:?}");

    cluster.up(2);
    remove_surely(&cluster.endpoint(0), 3);
    let read = || cluster.api(0).get("causal", "alone", &mut Session::default());
    until("the others have it", || (read() == value("v")).then_some(()));
}

#[test]
fn writes_that_a_member_acknowledges_during_its_removal_are_kept() {
    let cluster = Cluster::steady(3);
    cluster.fill();
    let leader = cluster.leader();
    let leaving = (leader + 1) % 3;
    // Some updates are still in transit when the removal is committed.
    let others = (0..3).filter(|i| *i != leaving).map(|i| (cluster.configs[i].name.clone(), json!("300ms")));
    let delay = json!({"delay": Value::Object(others.collect())}).to_string();
    assert_eq!(post_fault(&cluster.endpoint(leaving), &delay).0, 200);
    let mut api = cluster.api(leaving);
    let count = AtomicUsize::new(0);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let add = json!({"kind": "counter", "add": 1});
            while api.write("causal", "count", &add, &mut Session::default()).is_ok() {
                count.fetch_add(1, Ordering::SeqCst);
            }
        });
        until("it takes writes", || (count.load(Ordering::SeqCst) > 0).then_some(()));
        remove_surely(&cluster.endpoint(leader), leaving as u64 + 1);
    });
    until("the others have all additions", || {
        let sum = cluster.api(leader).get("causal", "count?kind=counter", &mut Session::default());
        (sum == Ok(json!(count.load(Ordering::SeqCst)))).then_some(())
    });
}

#[test]
fn a_restored_cluster_continues_its_keyspaces_and_refuses_old_sessions() {
    let cluster = Cluster::start(3);
    cluster.fill();
    let large = "x".repeat(600_000);
    let add_two = json!({"kind": "counter", "add": 2});
    let session = &mut Session::default();
    cluster.api(1).put("causal", "large", &large, session).expect("taken");
    for (space, i) in SPACES.into_iter().flat_map(|space| [(space, 0), (space, 2)]) {
        cluster.api(i).write(space, "count", &add_two, &mut Session::default()).expect("taken");
    }
    let file = cluster.directory.path().join("a.snapshot");
    save(&cluster.endpoint(0), &file);

    let (mut new, left) = restored("raft", &file);
    assert!(left.is_empty(), "{left:?}");
    new.expect_data_when_ready(0);
    assert_eq!(new.api(0).get("causal", "large", &mut Session::default()), value(&large));
    let refused = new.api(0).get("causal", "k", session).expect_err("it is of the old cluster");
    assert!(refused.contains("begin a new session"), "{refused}");
    for space in SPACES {
        new.api(0).write(space, "count", &add_two, &mut Session::default()).expect("taken");
    }
    add(&mut new);
    new.expect_data_when_ready(1);
    for space in SPACES {
        assert_eq!(new.api(1).get(space, "count?kind=counter", &mut Session::default()), Ok(json!(6)));
    }
}

/// Recovers the first member of a stopped cluster, and starts it. Returns the incomplete keyspaces.
fn recover_first(cluster: &mut Cluster) -> Vec<String> {
    let to = cluster.directory.path().join("recovered");
    let mut incomplete = Vec::new();
    let confirm = |remains: &synod_server::Remains| {
        incomplete.clone_from(&remains.incomplete);
        true
    };
    assert!(
        synod_server::recover(&cluster.configs[0].data_dir, &to, None, confirm).expect("it is recovered")
    );
    let members = cluster.configs[0].members[..1].to_vec();
    cluster.configs = vec![Config { data_dir: to, members, ..cluster.configs[0].clone() }];
    cluster.servers = vec![None];
    cluster.up(0);
    incomplete
}

fn a_recovered_cluster_continues_its_keyspaces(protocol: &str) {
    let mut cluster = Cluster::of(protocol, 3);
    cluster.fill();
    let lost = &mut Session::default();
    cluster.api(1).put("causal", "kept", "v", &mut Session::default()).expect("taken");
    cluster.converge("causal");
    cluster.down(0);
    cluster.api(1).put("causal", "lost", "v", lost).expect("taken");
    (1..3).for_each(|i| cluster.down(i));
    assert_eq!(recover_first(&mut cluster), [""; 0]);
    cluster.expect_data_when_ready(0);
    assert_eq!(cluster.api(0).figures("causal")["roster"], "n1");
    assert_eq!(cluster.api(0).get("causal", "kept", &mut Session::default()), value("v"));
    let refused = cluster.api(0).get("causal", "lost", lost).expect_err("its write is lost");
    assert!(refused.contains("begin a new session"), "{refused}");
    add(&mut cluster);
    cluster.expect_data_when_ready(1);
}

#[test]
fn a_recovery_reports_a_lost_replica_and_serves_the_keyspace_again() {
    let mut cluster = Cluster::start(1);
    cluster.fill();
    cluster.lose_log(0);
    cluster.down(0);
    let incomplete = recover_first(&mut cluster);
    assert!(matches!(&incomplete[..], [line] if line.contains("causal is incomplete")), "{incomplete:?}");
    until("it is ready", || (page(&cluster.endpoint(0), "/readyz")?.0 == 200).then_some(()));
    assert_eq!(cluster.api(0).get("eventual", "k", &mut Session::default()), value("v"));
    cluster.api(0).put("causal", "k", "w", &mut Session::default()).expect("taken");
}
