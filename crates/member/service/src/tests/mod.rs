//! Tests on real replicas, in virtual time.
//!
//! Most of them send requests to members: `host.rs` runs those, and `client` has a client for each API. The
//! tests in this file add a data model that the server does not have.

#![expect(dead_code, reason = "these tests read the models directly, without queries")]

mod applications;
mod batches;
mod changes;
mod client;
mod cluster;
mod consul;
mod consul_trees;
mod costs;
mod elections;
mod forwarding;
mod host;
mod instructions;
mod keyspaces;
mod leases;
mod limits;
mod locks;
mod member;
mod orders;
mod permissions;
mod prepared;
mod quotas;
mod saga_operations;
mod saga_start;
mod saga_waits;
mod sagas;
mod sessions;
mod space;
mod undo;
mod versions;
mod watches;
mod weak_files;
mod weak_memory;

use crate::ModelMachine;
use crate::alarms::Alarms;
use crate::backup::OtherPairs;
use crate::registration::data_models;
use bytes::Bytes;
use cluster::TICK;
use locks::{Command, Lock, Locks};
use std::time::Duration;
use synod_etcd::proto::etcdserverpb::auth_change::Change;
use synod_etcd::proto::etcdserverpb::{
    AuthEnableRequest, AuthUserAddRequest, AuthUserGrantRoleRequest, LeaseGrantRequest, PutRequest,
};
use synod_etcd::{Store, change_entry};
use synod_keyspaces::Keyspaces;
use synod_protocols::catalogue::REPLICATED_LOGS;
use synod_replica::leases::LeaseOwner;
use synod_replica::map::{AnyMap, MemoryState, OrderedMap, WriteBatch};
use synod_replica::model::{DataModel, SharedMap};
use synod_replica::{LeaseTime, Outcome, Request, StateMachine, WallTime};

data_models! {
    struct Models {
        store: Store(Store<SharedMap>),
        keyspaces: Keyspaces(Keyspaces),
        alarms: Alarms(Alarms),
        locks: Locks(Locks),
    }
}

type Cluster = cluster::Cluster<Models>;

const HOUR_MS: u64 = 3_600_000;

fn execute(cluster: &mut Cluster, at: usize, command: Bytes) -> Response {
    match cluster.request(at, Request::Command(command)) {
        Outcome::Applied { response, .. } => response,
        other => panic!("the command was not applied: {other:?}"),
    }
}

fn acquire(cluster: &mut Cluster, at: usize, id: i64, ttl_ms: u64) {
    let command = Command::Acquire { id, ttl_ms, users_revision: None };
    assert_eq!(execute(cluster, at, command.to_log()), Response::Locks(Ok(())));
}

fn lock(cluster: &Cluster, at: usize, id: i64) -> Option<Lock> {
    cluster.models(at).locks.query(id).expect("memory does not fail")
}

/// Waits until all running members have released a lock, and returns it.
fn released(cluster: &mut Cluster, id: i64) -> Lock {
    let is_released =
        |cluster: &Cluster, at| lock(cluster, at, id).is_some_and(|it| it.released_ms.is_some());
    cluster.wait_until(|cluster| cluster.running().into_iter().all(|at| is_released(cluster, at)));
    let locks: Vec<_> = cluster.running().into_iter().filter_map(|at| lock(cluster, at, id)).collect();
    assert!(locks.iter().all(|lock| *lock == locks[0]), "{locks:?}");
    locks[0]
}

#[test]
fn a_lease_ends_by_its_own_models_action_within_milliseconds_of_its_last_renewal() {
    for protocol in REPLICATED_LOGS {
        let mut cluster = Cluster::new(protocol);
        let leader = cluster.leader();
        let follower = (leader + 1) % 3;
        cluster.set_clock(leader, WallTime(HOUR_MS));
        // The store has a lease with the same id.
        let grant = synod_etcd::Command::LeaseGrant(LeaseGrantRequest { id: 7, ttl: 60 });
        execute(&mut cluster, follower, grant.encode());
        acquire(&mut cluster, follower, 7, 250);
        cluster.pass(Duration::from_millis(200));
        let renewed = cluster.now;
        let outcome = cluster.request(follower, Request::Lease { model: Locks::ID, lease: 7, renews: true });
        let ttl = Duration::from_millis(250);
        assert!(matches!(outcome, Outcome::Lease(Some(LeaseTime { granted, .. })) if granted == ttl));
        cluster.wait_until(|cluster| lock(cluster, leader, 7).is_some_and(|lock| lock.released_ms.is_some()));
        let lasted = cluster.now.since(renewed);
        assert!(ttl < lasted && lasted <= ttl + 2 * TICK, "{protocol}: {lasted:?}");
        let Lock { acquired_ms, released_ms } = released(&mut cluster, 7);
        assert!((450..500).contains(&(released_ms.expect("released") - acquired_ms)), "{protocol}");
        assert_eq!(cluster.models(leader).store.leases().ttl(7), Some(Duration::from_secs(60)));
    }
}

#[test]
fn commands_carry_the_leaders_time_which_only_a_large_correction_turns_back() {
    for protocol in REPLICATED_LOGS {
        let mut cluster = Cluster::new(protocol);
        let first = cluster.leader();
        (0..3).for_each(|at| {
            cluster.set_clock(at, WallTime(2 * HOUR_MS - if at == first { 0 } else { 9_000 }))
        });
        acquire(&mut cluster, (first + 1) % 3, 1, 1);
        let before = released(&mut cluster, 1);
        assert!((2 * HOUR_MS..2 * HOUR_MS + 1_000).contains(&before.acquired_ms), "{protocol}: {before:?}");

        cluster.crash(first);
        let second = cluster.leader();
        acquire(&mut cluster, second, 2, 1);
        assert_eq!(Some(released(&mut cluster, 2).acquired_ms), before.released_ms, "{protocol}");
        cluster.set_clock(second, WallTime(3 * HOUR_MS));
        acquire(&mut cluster, second, 3, 1);
        assert!(released(&mut cluster, 3).acquired_ms >= 3 * HOUR_MS, "{protocol}");
        cluster.set_clock(second, WallTime(HOUR_MS));
        acquire(&mut cluster, second, 4, 1);
        assert!(released(&mut cluster, 4).acquired_ms < 2 * HOUR_MS, "{protocol}");
    }
}

#[test]
fn pairs_leases_and_time_survive_a_snapshot_and_a_restart_of_all_members() {
    const TTL_MS: u64 = 20_500;
    for protocol in REPLICATED_LOGS {
        let mut cluster = Cluster::new(protocol);
        let leader = cluster.leader();
        let behind = (leader + 1) % 3;
        cluster.set_clock(leader, WallTime(HOUR_MS));
        cluster.crash(behind);
        acquire(&mut cluster, leader, 1, TTL_MS);
        let held = lock(&cluster, leader, 1).expect("it is acquired");
        // So many that the log no longer has the lock's command.
        for _ in 0..40 {
            let put = PutRequest { key: "key".into(), value: vec![0; 1_000].into(), ..PutRequest::default() };
            execute(&mut cluster, leader, synod_etcd::Command::Put(put).encode());
        }
        cluster.start(behind);
        cluster.wait_until(|cluster| cluster.replica(behind).applied() == cluster.replica(leader).applied());
        assert_eq!((&cluster.installed[..], lock(&cluster, behind, 1)), (&[behind][..], Some(held)));

        (0..3).for_each(|at| cluster.crash(at));
        let restarted = cluster.now;
        [behind, (leader + 2) % 3].into_iter().for_each(|at| cluster.start(at));
        assert_eq!(lock(&cluster, behind, 1), Some(held), "{protocol}");
        // No member has a clock now, so the time stays that of the last command before the restart.
        let lock = released(&mut cluster, 1);
        assert!(lock.released_ms >= Some(held.acquired_ms) && held.acquired_ms >= HOUR_MS, "{lock:?}");
        assert!(cluster.now.since(restarted) > Duration::from_millis(TTL_MS), "{protocol}");
    }
}

#[test]
fn a_model_sees_the_revision_of_the_users() {
    let mut cluster = Cluster::new("raft");
    let leader = cluster.leader();
    let acquire = |users_revision| Command::Acquire { id: 1, ttl_ms: HOUR_MS, users_revision }.to_log();

    for change in [
        Change::UserAdd(AuthUserAddRequest {
            name: "root".into(),
            password: "hash".into(),
            ..Default::default()
        }),
        Change::UserGrantRole(AuthUserGrantRoleRequest { user: "root".into(), role: "root".into() }),
        Change::Enable(AuthEnableRequest {}),
    ] {
        let response = execute(&mut cluster, leader, change_entry(change));
        assert!(matches!(response, Response::Store(Ok(_))), "{response:?}");
    }
    assert_eq!(execute(&mut cluster, leader, acquire(None)), Response::Locks(Err("permissions")));
    let checked = cluster.models(leader).store.auth().checked();
    assert_eq!(execute(&mut cluster, leader, acquire(checked)), Response::Locks(Ok(())));
}

#[test]
fn a_backup_has_the_pairs_and_leases_of_every_model() {
    let mut cluster = Cluster::new("raft");
    let leader = cluster.leader();
    acquire(&mut cluster, leader, 1, 1_500);
    let held = lock(&cluster, leader, 1);
    let mut source = ModelMachine::<Models>::open(cluster.remove(leader)).expect("the state is intact");
    let view = source.view().expect("memory does not fail");
    let read = |from: &Bytes| Ok(source.read(&view, from, 10).expect("memory does not fail"));
    let mut pairs = OtherPairs::open(&read);
    let mut writes = WriteBatch::default();
    while let Some((key, value)) = pairs.next_pair().expect("the state is intact") {
        writes.put(key, value);
    }
    let mut map = AnyMap::new(MemoryState::default());
    map.commit(writes).expect("memory does not fail");
    let mut restored = ModelMachine::<Models>::open(map).expect("the backup is intact");
    let locks = &mut restored.models_mut().locks;
    assert_eq!(locks.query(1), Ok(Some(held.expect("it is acquired"))));
    assert_eq!(locks.leases().ttl(1), Some(Duration::from_millis(1_500)));
}
