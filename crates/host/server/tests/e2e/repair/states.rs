//! Damaged and diverged states.

use super::*;
use crate::common::streams::Watch;
use std::ops::ControlFlow;
use synod_engine::{FileMap, StateOptions};
use synod_replica::map::{AnyMap, OrderedMap, WriteBatch};

/// Size of segments with which no member needs a snapshot. A copy would not count in a comparison.
const UNCOMPACTED: u64 = 1 << 20;

on_every_protocol! {
    members_with_damage_in_different_values_repair_each_other;
}

/// Returns a stopped cluster with all data of the model.
fn filled(protocol: &str, segment_size: u64) -> (Cluster, Session) {
    let mut cluster = start(protocol, segment_size);
    let mut session = Session::default();
    write(&cluster, 0..KEYS, &mut session);
    // A complete log would repair any damage.
    for config in cluster.configs.iter().filter(|_| segment_size == COMPACTED) {
        until("the log is compacted", || {
            put_surely(&cluster.endpoint(0), "filler", "1");
            (!config.data_dir.join("log/00000001.log").exists()).then_some(())
        });
    }
    wait_for_all_data(&cluster, &session);
    (0..3).for_each(|i| cluster.down(i));
    (cluster, session)
}

/// Changes a value of a stopped member, with valid checksums in its files.
fn alter(data_dir: &Path, byte: u8) -> FileMap {
    let mut map = synod_storage::state::open(
        &data_dir.join("state"),
        synod_service::KEY_PREFIXES,
        StateOptions::default(),
        |_| {},
    )
    .expect("opens");
    let mut writes = WriteBatch::default();
    map.scan(&[], None, &mut |key, stored| {
        if let Some(at) = stored.windows(20).position(|bytes| bytes == value(1).as_bytes()) {
            writes.put(key.clone(), [&stored[..at], &[byte], &stored[at + 1..]].concat().into());
        }
        ControlFlow::Continue(())
    })
    .expect("readable");
    assert!(!writes.is_empty());
    map.commit(writes).expect("written");
    map
}

/// Changes a value as if the member had written it, so that only a majority shows the error.
fn diverge(data_dir: &Path, byte: u8) {
    let mut machine = synod_service::Machine::open(AnyMap::new(alter(data_dir, byte))).expect("opens");
    machine.reset_checksum().expect("written");
}

fn wait_for_line(cluster: &Cluster, text: &str) {
    until(text, || cluster.has_logged(text).then_some(()));
}

fn members_with_damage_in_different_values_repair_each_other(protocol: &str) {
    let (mut cluster, session) = filled(protocol, COMPACTED);
    for i in 0..3 {
        damage_value(&cluster.configs[i].data_dir, 2 + 40 * i);
        cluster.up(i);
    }
    wait_for_all_data(&cluster, &session);
    assert!(cluster.has_logged("intact ranges of damaged copies"));
    put_surely(&cluster.endpoint(0), "later", "1");
}

#[test]
fn the_records_of_a_newer_release_are_not_reported_as_damage() {
    let (mut cluster, _) = filled("raft", COMPACTED);
    let mut map = alter(&cluster.configs[0].data_dir, b'?');
    // The replica's metadata, and the etcd store's numbers.
    let mut writes = WriteBatch::default();
    for key in ["#r", "m"] {
        assert!(map.get(key.as_bytes()).expect("readable").is_some());
        writes.put(key.into(), vec![u8::MAX].into());
    }
    map.commit(writes).expect("written");
    map.store_all().expect("stored");
    drop(map);

    let why = cluster.try_up(0).expect_err("the version is too new").to_string();
    assert!(why.ends_with("use a newer release of Synod"), "{why}");
}

#[test]
fn members_without_an_intact_copy_keep_their_files_and_say_what_to_do() {
    let (mut cluster, session) = filled("raft", COMPACTED);
    let state = cluster.configs[0].data_dir.join("state");
    let before = files(&state, &[".values"]);
    for i in 0..3 {
        damage_value(&cluster.configs[i].data_dir, 2);
        cluster.up(i);
    }
    let advice =
        || page(&cluster.endpoint(0), "/readyz").filter(|(_, text)| text.contains("restore a backup"));
    assert_eq!(until("it says what to do", advice).0, 503);
    let (_, metrics) = page(&cluster.endpoint(0), "/metrics").expect("metrics");
    assert!(metrics.contains("\nsynod_corrupt_alarm 1"), "{metrics}");
    assert!((0..3).all(|i| read_all(&cluster.endpoint(i), &session).is_none()));
    assert!(before.iter().all(|path| path.exists()));
}

#[test]
fn a_leader_that_finds_damage_ends_its_watches_and_gives_up_the_leadership() {
    let (mut cluster, session) = filled("raft", COMPACTED);
    for i in 0..3 {
        cluster.configs[i].election_timeout = Duration::from_secs(1);
        cluster.up(i);
    }
    let leader = cluster.leader();
    let endpoint = cluster.endpoint(leader);
    let mut watch = Watch::prefix(&endpoint, "z", 0);
    assert_eq!(post_fault(&endpoint, r#"{"flip-bit":true}"#).0, 200);
    assert_eq!(watch.0.status(), "14");
    until("it is repaired", || integrity(&endpoint).filter(|now| now["repairs"] == 1));
    until("another member leads", || (cluster.leader() != leader).then_some(()));
    wait_for_all_data(&cluster, &session);
    let (_, metrics) = page(&endpoint, "/metrics").expect("metrics");
    assert!(metrics.contains("synod_repairs_total{files=\"state\"} 1"), "{metrics}");
}

#[test]
fn a_backup_that_meets_damage_fails_with_a_log_line_and_a_later_one_succeeds() {
    let (mut cluster, _) = filled("raft", COMPACTED);
    (0..3).for_each(|i| cluster.up(i));
    let endpoint = cluster.endpoint(0);
    let file = cluster.directory.path().join("backup");
    until("the first pass has ended", || integrity(&endpoint).filter(|now| now["state-passes"] == 1));
    damage_value(&cluster.configs[0].data_dir, 2);
    crate::backup::save(&endpoint, &file);
    assert!(cluster.has_logged("a backup has failed") && cluster.has_logged("repaired the state"));
    let (restored, _) = crate::backup::restored("raft", &file);
    assert_eq!(get_surely(&restored.endpoint(0), &key(2)), Some(value(2)));
}

#[test]
fn a_member_that_has_lost_its_users_permits_nothing() {
    let (mut cluster, _) = filled("raft", COMPACTED);
    for i in 0..3 {
        cluster.configs[i].request_timeout = CALL;
        cluster.up(i);
    }
    let leader = cluster.leader();
    let local = pb::RangeRequest { key: key(1).into(), serializable: true, ..Default::default() };
    let endpoint = cluster.endpoint(leader);
    crate::auth::enable(&endpoint);
    (0..3).for_each(|i| cluster.down(i));
    fs::remove_dir_all(cluster.configs[leader].data_dir.join("state")).expect("removed");
    cluster.up(leader);
    assert!(range(&endpoint, &local).expect_err("refused").message.contains("damaged"));
    for (method, path) in
        [("GET", "/status"), ("GET", "/events"), ("POST", "/fault"), ("GET", "/v1/keyspaces")]
    {
        assert_eq!(
            exchange(&endpoint, method, path, &[], "").expect("an answer").code(),
            "damaged",
            "{path}"
        );
    }
    cluster.up((leader + 1) % 3);
    until("it has its users again", || {
        range(&endpoint, &local).expect_err("refused").message.contains("user name is empty").then_some(())
    });
}

#[test]
fn a_diverged_minority_repairs_itself() {
    let (mut cluster, session) = filled("raft", UNCOMPACTED);
    diverge(&cluster.configs[1].data_dir, b'x');
    for i in 0..3 {
        cluster.configs[i].compare_interval = Duration::from_millis(100);
        cluster.up(i);
    }
    wait_for_line(&cluster, "differs from that of a majority");
    wait_for_all_data(&cluster, &session);
    let repairs = [0, 1, 2].map(|i| integrity(&cluster.endpoint(i)).expect("a status")["repairs"].clone());
    assert_eq!(repairs, [0, 1, 0]);
}

#[test]
fn members_that_lose_the_same_value_while_they_run_list_the_alarm() {
    let (mut cluster, session) = filled("raft", COMPACTED);
    (0..3).for_each(|i| cluster.up(i));
    wait_for_all_data(&cluster, &session);
    let endpoint = cluster.endpoint(0);
    (1..3).for_each(|i| cluster.down(i));
    (0..3).for_each(|i| damage_value(&cluster.configs[i].data_dir, 2));
    verify(&endpoint).expect("it begins");
    until("it finds the damage", || integrity(&endpoint).filter(|now| now["repairing"] == true));
    (1..3).for_each(|i| cluster.up(i));

    let alarm = until("the alarm is listed", || {
        let mut listed: pb::AlarmResponse =
            call(&endpoint, "/etcdserverpb.Maintenance/Alarm", &pb::AlarmRequest::default(), CALL).ok()?;
        listed.alarms.pop()
    });
    assert_eq!(alarm.alarm(), pb::AlarmType::Corrupt);
    assert_ne!(alarm.member_id, 0);
}

#[test]
fn an_altered_state_is_repaired_while_another_member_is_down() {
    let (mut cluster, session) = filled("raft", COMPACTED);
    drop(alter(&cluster.configs[1].data_dir, b'x'));
    for i in 0..2 {
        cluster.configs[i].compare_interval = Duration::from_millis(100);
        cluster.up(i);
    }
    wait_for_line(&cluster, "repaired the state");
    cluster.up(2);
    wait_for_all_data(&cluster, &session);
}

#[test]
fn without_a_majority_the_alarm_is_raised_and_nothing_is_overwritten() {
    let (mut cluster, session) = filled("raft", UNCOMPACTED);
    diverge(&cluster.configs[1].data_dir, b'x');
    (0..2).for_each(|i| cluster.up(i));
    let endpoint = cluster.endpoint(0);
    verify(&endpoint).expect("it begins");
    until("the alarm is raised", || integrity(&endpoint).filter(|now| now["corrupt"] == true));
    let listed: pb::AlarmResponse =
        call(&endpoint, "/etcdserverpb.Maintenance/Alarm", &pb::AlarmRequest::default(), CALL)
            .expect("a list");
    assert_eq!(listed.alarms, [pb::AlarmMember { member_id: 0, alarm: pb::AlarmType::Corrupt.into() }]);
    assert_eq!(get(&endpoint, &key(1)).expect_err("refused").message, "etcdserver: corrupt cluster");
    assert!(!cluster.has_logged("repaired"));

    cluster.up(2);
    wait_for_line(&cluster, "the alarm CORRUPT has ended");
    wait_for_all_data(&cluster, &session);
}
