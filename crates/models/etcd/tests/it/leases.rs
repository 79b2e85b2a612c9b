//! Leases: grants, attached keys, revocation, terms and expiry.

use crate::support::{delete, delete_op, put, put_op, range, txn};
use bytes::Bytes;
use std::time::Duration;
use synod_etcd::proto::etcdserverpb::request_op::Request;
use synod_etcd::proto::etcdserverpb::{LeaseGrantRequest, LeaseRevokeRequest, PutRequest, RequestOp};
use synod_etcd::proto::synodpb::{LeaseBegin, LeaseExpire};
use synod_etcd::{
    Command, CommandLimits, LEASE_TTL_MAX, Refusal, Response, Revision, Store, checked_entry, entry_content,
    limited_entry,
};
use synod_replica::leases::LeaseTerm;
use synod_replica::map::MemoryMap;

type Memory = Store<MemoryMap>;

fn apply(store: &mut Memory, command: Command) -> Result<Response, Refusal> {
    store.apply(&command).map_err(|error| error.refusal().unwrap_or_else(|| panic!("{error:?}")).clone())
}

fn grant(store: &mut Memory, id: i64, ttl: i64) -> Result<Response, Refusal> {
    apply(store, Command::LeaseGrant(LeaseGrantRequest { id, ttl }))
}

fn leased(key: &'static str, lease: i64) -> PutRequest {
    PutRequest { lease, ..put(key, "x") }
}

fn with_leases() -> Memory {
    let mut store = Store::open(MemoryMap::new()).unwrap();
    grant(&mut store, 7, 10).unwrap();
    grant(&mut store, -1, 20).unwrap();
    store
}

fn keys(store: &Memory, lease: i64) -> Vec<Bytes> {
    store.lease_keys(lease).unwrap()
}

fn exists(store: &Memory, key: &'static str) -> bool {
    store.range(&range(key, "")).unwrap().count > 0
}

/// Returns the leases with their time to live in seconds.
fn seconds(store: &Store<MemoryMap>) -> Vec<(i64, u64)> {
    store.leases().iter().map(|(id, ttl)| (id, ttl.as_secs())).collect()
}

#[test]
fn a_lease_is_granted_once_with_a_valid_id_and_ttl() {
    let mut store = with_leases();
    let Ok(Response::LeaseGrant(granted)) = grant(&mut store, 8, 0) else { panic!("it is granted") };
    assert_eq!((granted.id, granted.ttl), (8, 1), "the least time is a second");
    assert_eq!(grant(&mut store, 7, 10), Err(Refusal::LEASE_EXISTS));
    assert_eq!(grant(&mut store, 0, 10), Err(Refusal::LEASE_NOT_FOUND));
    assert_eq!(grant(&mut store, 9, LEASE_TTL_MAX + 1), Err(Refusal::LEASE_TTL_TOO_LARGE));
    assert_eq!(seconds(&store), [(-1, 20), (7, 10), (8, 1)]);
    assert_eq!(store.revision(), Revision(1), "leases make no revisions");
}

#[test]
fn a_key_belongs_to_the_lease_of_its_last_put() {
    let mut store = with_leases();
    for key in ["a", "a\0", "b", "c", "d"] {
        apply(&mut store, Command::Put(leased(key, 7))).unwrap();
    }
    apply(&mut store, Command::Put(leased("b", -1))).unwrap();
    apply(&mut store, Command::Put(put("c", "x"))).unwrap();
    apply(&mut store, Command::DeleteRange(delete("d", ""))).unwrap();
    apply(&mut store, Command::Put(PutRequest { ignore_lease: true, ..put("a", "y") })).unwrap();
    assert_eq!(keys(&store, 7), ["a", "a\0"]);
    assert_eq!(keys(&store, -1), ["b"]);
    let failed = txn(
        vec![],
        vec![delete_op("a", ""), txn_put(PutRequest { ignore_value: true, ..put("a", "") })],
        vec![],
    );
    assert!(apply(&mut store, Command::Txn(failed)).is_err());
    assert_eq!(keys(&store, 7), ["a", "a\0"], "a transaction that failed detaches nothing");
    let unknown = txn(vec![], vec![put_op("z", "1"), txn_put(leased("y", 99))], vec![]);
    assert_eq!(apply(&mut store, Command::Txn(unknown)), Err(Refusal::LEASE_NOT_FOUND));
}

fn txn_put(put: PutRequest) -> synod_etcd::proto::etcdserverpb::RequestOp {
    crate::support::op(synod_etcd::proto::etcdserverpb::request_op::Request::RequestPut(put))
}

#[test]
fn a_revoked_lease_takes_its_keys_along_in_one_revision() {
    let mut store = with_leases();
    for key in ["a", "b"] {
        apply(&mut store, Command::Put(leased(key, 7))).unwrap();
    }
    apply(&mut store, Command::Put(leased("c", -1))).unwrap();
    let revoke = Command::LeaseRevoke(LeaseRevokeRequest { id: 7 });
    apply(&mut store, revoke.clone()).unwrap();
    assert_eq!(store.revision(), Revision(5));
    assert_eq!(["a", "b", "c"].map(|key| exists(&store, key)), [false, false, true]);
    assert_eq!(apply(&mut store, revoke), Err(Refusal::LEASE_NOT_FOUND));
    assert_eq!(keys(&store, 7), [""; 0]);
}

#[test]
fn only_the_leader_of_the_latest_term_expires_leases() {
    let mut store = with_leases();
    apply(&mut store, Command::Put(leased("a", 7))).unwrap();
    let begin = |epoch, incarnation| Command::LeaseBegin(LeaseBegin { epoch, incarnation });
    let expire = |epoch, incarnation| expire(epoch, incarnation, 1);
    apply(&mut store, begin(2, 1)).unwrap();
    apply(&mut store, begin(3, 1)).unwrap();
    apply(&mut store, begin(2, 9)).unwrap();
    assert_eq!(
        store.leases().term(),
        LeaseTerm { epoch: 3, incarnation: 1 },
        "a late command changes nothing"
    );
    apply(&mut store, expire(2, 1)).unwrap();
    assert!(exists(&store, "a"), "an earlier leader decided this");
    apply(&mut store, begin(3, 2)).unwrap();
    apply(&mut store, expire(3, 1)).unwrap();
    assert!(exists(&store, "a"), "the leader has restarted since");
    apply(&mut store, expire(3, 2)).unwrap();
    assert!(!exists(&store, "a") && store.leases().ttl(7).is_none());
}

fn expire(epoch: u64, incarnation: u64, grant: u64) -> Command {
    Command::LeaseExpire(LeaseExpire { epoch, incarnation, ids: vec![99, 7], grants: vec![5, grant] })
}

#[test]
fn a_late_expiry_does_not_end_another_lease_with_the_same_id() {
    let mut store = with_leases();
    apply(&mut store, Command::LeaseBegin(LeaseBegin { epoch: 2, incarnation: 1 })).unwrap();
    let grant_number = store.leases().grant(7).unwrap();
    apply(&mut store, expire(2, 1, grant_number)).unwrap();
    assert_eq!(store.leases().ttl(7), None);
    store.commit().unwrap();
    let mut store = Store::open(store.into_map()).unwrap();
    grant(&mut store, 7, 30).unwrap();
    apply(&mut store, expire(2, 1, grant_number)).unwrap();
    assert_eq!(store.leases().ttl(7), Some(Duration::from_secs(30)));
    let grant_number = store.leases().grant(7).unwrap();
    apply(&mut store, expire(2, 1, grant_number)).unwrap();
    assert_eq!(store.leases().ttl(7), None);
}

#[test]
fn leases_remain_in_a_new_cluster_with_lower_epochs() {
    let mut store = with_leases();
    let begin = |epoch, incarnation| Command::LeaseBegin(LeaseBegin { epoch, incarnation });
    apply(&mut store, begin(300, 9)).unwrap();
    store.commit().unwrap();
    store.leases_mut().forget_term();
    store.commit().unwrap();
    let mut store = Store::open(store.into_map()).unwrap();
    assert_eq!(
        (store.leases().term(), store.leases().ttl(7)),
        (LeaseTerm::default(), Some(Duration::from_secs(10)))
    );
    apply(&mut store, begin(2, 1)).unwrap();
    assert_eq!(store.leases().term(), LeaseTerm { epoch: 2, incarnation: 1 });
}

#[test]
fn leases_their_keys_and_their_term_survive_a_restart() {
    let mut store = with_leases();
    apply(&mut store, Command::Put(leased("a", 7))).unwrap();
    apply(&mut store, Command::LeaseBegin(LeaseBegin { epoch: 3, incarnation: 1 })).unwrap();
    store.commit().unwrap();
    apply(&mut store, Command::LeaseRevoke(LeaseRevokeRequest { id: 7 })).unwrap();
    let mut store = Store::open(store.into_map()).unwrap();
    assert_eq!(seconds(&store), [(-1, 20), (7, 10)]);
    assert_eq!(store.leases().term(), LeaseTerm { epoch: 3, incarnation: 1 });
    assert_eq!(keys(&store, 7), ["a"]);
    assert!(store.leases_mut().take_changed().is_empty());
    apply(&mut store, Command::LeaseRevoke(LeaseRevokeRequest { id: 7 })).unwrap();
    assert_eq!(store.leases_mut().take_changed(), [7]);
}

#[test]
fn the_leases_that_a_snapshot_adds_removes_and_grants_again_have_changed() {
    let mut store = with_leases();
    grant(&mut store, 1, 5).unwrap();
    store.commit().unwrap();
    let mut ahead = store.clone();
    store.leases_mut().take_changed();
    for id in [1, 7] {
        apply(&mut ahead, Command::LeaseRevoke(LeaseRevokeRequest { id })).unwrap();
    }
    grant(&mut ahead, 7, 10).unwrap();
    grant(&mut ahead, 8, 10).unwrap();
    ahead.commit().unwrap();
    let snapshot = ahead.into_map();
    store
        .replace(|map| {
            *map = snapshot;
            Ok(())
        })
        .unwrap();
    let mut changed = store.leases_mut().take_changed();
    changed.sort_unstable();
    changed.dedup();
    assert_eq!(changed, [1, 7, 8], "the leader counts their time anew");
}

#[test]
fn a_lease_with_very_large_keys_expires_in_several_commands() {
    let mut store = with_leases();
    let value = Bytes::from(vec![7; 1024 * 1024]);
    for i in 0..257 {
        let key = Bytes::from(format!("k{i:03}"));
        apply(&mut store, Command::Put(PutRequest { key, value: value.clone(), lease: 7, ..put("", "") }))
            .unwrap();
    }
    let revoked = apply_limited(&mut store, &Command::LeaseRevoke(LeaseRevokeRequest { id: 7 }), 256 << 20);
    assert!(revoked.is_err_and(|refusal| refusal.message.contains("256 MiB")));
    assert_eq!((store.key_count(), store.leases().ttl(7)), (257, Some(Duration::from_secs(10))));
    apply(&mut store, Command::LeaseBegin(LeaseBegin { epoch: 2, incarnation: 1 })).unwrap();
    apply_limited(&mut store, &expire(2, 1, 1), 256 << 20).unwrap();
    assert!(store.leases_mut().take_unfinished());
    assert!((1..10).contains(&store.key_count()));
    store.commit().unwrap();
    let restarted = Store::open(store.map().clone()).unwrap();
    assert_eq!(
        [store.leases().ttl(7), restarted.leases().ttl(7)],
        [Some(Duration::from_secs(0)); 2],
        "no leader may renew it"
    );
    apply_limited(&mut store, &expire(2, 1, 1), 256 << 20).unwrap();
    assert!(!store.leases_mut().take_unfinished());
    assert_eq!((store.key_count(), store.leases().ttl(7)), (0, None));
}

#[test]
fn a_small_lease_expires_as_a_whole_beside_a_large_one() {
    let mut store = with_leases();
    let value = Bytes::from(vec![7; 1024 * 1024]);
    for i in 0..258 {
        let key = Bytes::from(format!("k{i:03}"));
        let lease = if i < 254 { 7 } else { -1 };
        apply(&mut store, Command::Put(PutRequest { key, value: value.clone(), lease, ..put("", "") }))
            .unwrap();
    }
    apply(&mut store, Command::LeaseBegin(LeaseBegin { epoch: 2, incarnation: 1 })).unwrap();
    let both = LeaseExpire { epoch: 2, incarnation: 1, ids: vec![7, -1], grants: vec![1, 2] };
    apply_limited(&mut store, &Command::LeaseExpire(both.clone()), 256 << 20).unwrap();
    assert_eq!((store.key_count(), store.leases_mut().take_unfinished()), (4, true));
    apply_limited(&mut store, &Command::LeaseExpire(both), 256 << 20).unwrap();
    assert_eq!((store.key_count(), store.leases().ttl(-1)), (0, None));
}

#[test]
fn leases_with_many_keys_expire_one_after_the_other() {
    let mut store = with_leases();
    for (i, lease) in (0..5_000).zip([7, -1].into_iter().cycle()) {
        let key = Bytes::from(format!("k{i}"));
        apply(&mut store, Command::Put(PutRequest { key, lease, ..put("", "") })).unwrap();
    }
    apply(&mut store, Command::LeaseBegin(LeaseBegin { epoch: 2, incarnation: 1 })).unwrap();
    let both = LeaseExpire { epoch: 2, incarnation: 1, ids: vec![7, -1], grants: vec![1, 2] };
    for expected in [(2_500, true), (0, false)] {
        apply(&mut store, Command::LeaseExpire(both.clone())).unwrap();
        assert_eq!((store.key_count(), store.leases_mut().take_unfinished()), expected);
    }
}

/// Applies a command as a member does whose deletions may use `memory_max` bytes.
fn apply_limited(store: &mut Memory, command: &Command, memory_max: u64) -> Result<Response, Refusal> {
    let limits = CommandLimits { deletion_bytes_max: memory_max, ..CommandLimits::default() };
    let entry = checked_entry(0, &limited_entry(command, command.encode(), limits));
    assert_eq!(entry_content(entry.clone()), command.encode());
    store.apply_entry(entry).map_err(|error| error.refusal().expect("memory does not fail").clone())
}

fn with_three_leased_keys() -> Memory {
    let mut store = with_leases();
    for key in ["a", "b", "c\0"] {
        apply(&mut store, Command::Put(leased(key, 7))).unwrap();
    }
    store
}

#[test]
fn the_limit_in_an_entry_decides_every_kind_of_deletion() {
    // Replicas of all versions must count the same.
    const NEEDED: u64 = 3 * (1024 + 10 * 2 + 7) + 10 * 2;
    let in_parts = txn(vec![], vec![delete_op("a", ""), delete_op("b", "z")], vec![]);
    let nested = RequestOp { request: Some(Request::RequestTxn(in_parts.clone())) };
    for command in [
        Command::DeleteRange(delete("a", "z")),
        Command::Txn(in_parts),
        Command::Txn(txn(vec![], vec![nested], vec![])),
        Command::LeaseRevoke(LeaseRevokeRequest { id: 7 }),
    ] {
        let mut store = with_three_leased_keys();
        let refusal = apply_limited(&mut store, &command, NEEDED - 1).unwrap_err();
        assert!(refusal.message.contains("room for 2 of these keys"), "{refusal:?}");
        assert_eq!((keys(&store, 7).len(), store.key_count(), store.revision()), (3, 3, Revision(4)));
        apply_limited(&mut store, &command, NEEDED).unwrap();
        assert_eq!((store.key_count(), store.revision()), (0, Revision(5)));
    }
}

#[test]
fn a_lease_expires_under_any_limit_of_memory() {
    let mut store = with_three_leased_keys();
    apply(&mut store, Command::LeaseBegin(LeaseBegin { epoch: 2, incarnation: 1 })).unwrap();
    for expected in [(2, Some(Duration::from_secs(0))), (1, Some(Duration::from_secs(0))), (0, None)] {
        apply_limited(&mut store, &expire(2, 1, 1), 0).unwrap();
        assert_eq!((store.key_count(), store.leases().ttl(7)), expected);
    }
}

#[test]
fn the_bytes_of_a_limit_never_change() {
    let revoke = Command::LeaseRevoke(LeaseRevokeRequest { id: 7 });
    let entry = limited_entry(
        &revoke,
        revoke.encode(),
        CommandLimits { deletion_bytes_max: 0x0102, ..CommandLimits::default() },
    );
    assert_eq!(
        entry[..],
        [0x23, 0, 0, 0, 0, 0, 0, 1, 2, 0, 0, 0, 0, 4, 0, 0, 0, 0, 0, 0, 0, 0, 1, 0x86, 0xa0, 6, 8, 7]
    );
    for len in 0..entry.len() {
        assert!(with_leases().apply_entry(entry.slice(..len)).is_err(), "{len} bytes");
    }
}

#[test]
fn deletions_count_as_uncommitted_until_the_commit() {
    for end in ["", "z"] {
        let mut store = with_three_leased_keys();
        store.commit().unwrap();
        assert_eq!(store.uncommitted_bytes(), 0);
        apply(&mut store, Command::DeleteRange(delete("a", end))).unwrap();
        assert!(store.uncommitted_bytes() as u64 > 500 * (3 - store.key_count()));
    }
}
