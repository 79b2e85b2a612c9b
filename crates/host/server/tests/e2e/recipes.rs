//! Locks and elections of real clusters.

use crate::common::streams::Stream;
use crate::common::*;
use crate::leases::grant;
use std::thread;
use std::time::Duration;
use synod_etcd::proto::etcdserverpb as pb;
use synod_etcd::proto::{v3electionpb as election, v3lockpb as lock};

on_every_protocol! {
    a_lock_passes_on_when_it_is_released_and_when_its_lease_ends;
}

fn acquire(endpoint: &str, lease: i64) -> Answer<lock::LockResponse> {
    let request = lock::LockRequest { name: "job".into(), lease };
    call(endpoint, "/v3lockpb.Lock/Lock", &request, TIMEOUT)
}

fn created(endpoint: &str, key: &[u8]) -> Option<i64> {
    let request = pb::RangeRequest { key: key.to_vec().into(), ..Default::default() };
    range(endpoint, &request).expect("a read").kvs.first().map(|kv| kv.create_revision)
}

fn a_lock_passes_on_when_it_is_released_and_when_its_lease_ends(protocol: &str) {
    let cluster = Cluster::of(protocol, 3);
    cluster.leader();
    let endpoints: Vec<String> = (0..3).map(|i| cluster.endpoint(i)).collect();
    put_surely(&endpoints[0], "ready", "yes");
    let [first, second, third] = [(); 3].map(|()| grant(&endpoints[0], 600));
    // The others wait at other members.
    let waits = |member: usize, lease: i64| {
        let endpoint = endpoints[member].clone();
        let waiting = thread::spawn(move || acquire(&endpoint, lease));
        until("the next one waits", || created(&endpoints[0], format!("job/{lease:x}").as_bytes()));
        thread::sleep(Duration::from_millis(200));
        assert!(!waiting.is_finished(), "one holder at a time");
        waiting
    };
    let holder = acquire(&endpoints[0], first).expect("nobody has it");
    assert_eq!(holder.key, format!("job/{first:x}"));
    let token = created(&endpoints[0], &holder.key).expect("it exists");
    let waiting = waits(1, second);
    let revoke = pb::LeaseRevokeRequest { id: first };
    let _: pb::LeaseRevokeResponse =
        call(&endpoints[0], "/etcdserverpb.Lease/LeaseRevoke", &revoke, TIMEOUT).expect("the lease ends");
    let second = waiting.join().expect("no panic").expect("the lease has ended");
    assert_eq!(created(&endpoints[1], &holder.key), None, "one holder at a time");
    assert!(created(&endpoints[1], &second.key).expect("it exists") > token);

    let waiting = waits(2, third);
    let unlock = lock::UnlockRequest { key: second.key };
    let _: lock::UnlockResponse =
        call(&endpoints[0], "/v3lockpb.Lock/Unlock", &unlock, TIMEOUT).expect("released");
    let third = waiting.join().expect("no panic").expect("it was released");
    let unlock = lock::UnlockRequest { key: third.key };
    let _: lock::UnlockResponse =
        call(&endpoints[0], "/v3lockpb.Lock/Unlock", &unlock, TIMEOUT).expect("released");
}

#[test]
fn a_client_that_stops_waiting_for_a_lock_leaves_the_queue() {
    let cluster = Cluster::start(1);
    let endpoint = cluster.endpoint(0);
    put_surely(&endpoint, "ready", "yes");
    let holder = grant(&endpoint, 60);
    let other = grant(&endpoint, 60);
    acquire(&endpoint, holder).expect("nobody has it");
    let request = lock::LockRequest { name: "job".into(), lease: other };
    let gave_up: Answer<lock::LockResponse> =
        call(&endpoint, "/v3lockpb.Lock/Lock", &request, Duration::from_millis(300));
    assert_eq!(gave_up.expect_err("it is taken").code, 4);
    until("the key is deleted", || {
        created(&endpoint, format!("job/{other:x}").as_bytes()).is_none().then_some(())
    });
    // Some of these calls end while they create their keys.
    for millis in 1..=10 {
        let request = lock::LockRequest { name: "job".into(), lease: grant(&endpoint, 60) };
        let gave_up: Answer<lock::LockResponse> =
            call(&endpoint, "/v3lockpb.Lock/Lock", &request, Duration::from_millis(millis));
        gave_up.expect_err("it is taken");
    }
    until("only the holder's key is left", || {
        let all = pb::RangeRequest { key: "job/".into(), range_end: "job0".into(), ..Default::default() };
        (range(&endpoint, &all).expect("a read").count == 1).then_some(())
    });
    let unknown = acquire(&endpoint, 99).expect_err("there is no such lease");
    assert_eq!((unknown.code, &unknown.message[..]), (5, "etcdserver: requested lease not found"));
}

#[test]
fn an_elected_candidate_is_observed_until_it_resigns() {
    let cluster = Cluster::start(1);
    let endpoint = cluster.endpoint(0);
    put_surely(&endpoint, "ready", "yes");
    let name = || bytes::Bytes::from("boss");
    let leader = || {
        let request = election::LeaderRequest { name: name() };
        call::<_, election::LeaderResponse>(&endpoint, "/v3electionpb.Election/Leader", &request, TIMEOUT)
    };
    let nobody = leader().expect_err("nobody leads");
    assert_eq!((nobody.code, &nobody.message[..]), (2, "election: no leader"));
    let mut observer = Stream::open(&endpoint, "/v3electionpb.Election/Observe");
    observer.send(&election::LeaderRequest { name: name() });
    let observed = |observer: &mut Stream| {
        let kv = observer.next::<election::LeaderResponse>().kv.expect("a leader");
        String::from_utf8_lossy(&kv.value).into_owned()
    };
    let campaign = |value: &'static str| {
        let lease = grant(&endpoint, 60);
        let request = election::CampaignRequest { name: name(), lease, value: value.into() };
        let elected: election::CampaignResponse =
            call(&endpoint, "/v3electionpb.Election/Campaign", &request, TIMEOUT).expect("elected");
        elected.leader.expect("a key")
    };
    let first = campaign("one");
    assert_eq!(observed(&mut observer), "one");
    assert_eq!(leader().expect("somebody leads").kv.expect("a key").value, "one");
    let proclaim = |leader: &election::LeaderKey| {
        let request = election::ProclaimRequest { leader: Some(leader.clone()), value: "uno".into() };
        call::<_, election::ProclaimResponse>(&endpoint, "/v3electionpb.Election/Proclaim", &request, TIMEOUT)
    };
    proclaim(&election::LeaderKey { lease: 0, ..first.clone() }).expect("it leads");
    assert_eq!(leader().expect("somebody leads").kv.expect("a key").lease, first.lease);
    assert_eq!(observed(&mut observer), "uno");
    let resign = election::ResignRequest { leader: Some(first.clone()) };
    let _: election::ResignResponse =
        call(&endpoint, "/v3electionpb.Election/Resign", &resign, TIMEOUT).expect("resigned");
    let second = campaign("two");
    assert_eq!(observed(&mut observer), "two");
    assert!(second.rev > first.rev, "a fencing token");
    assert_eq!(proclaim(&first).expect_err("it has resigned").message, "election: not leader");
}

#[test]
fn a_slow_observer_misses_no_leader() {
    let cluster = Cluster::start(1);
    let endpoint = cluster.endpoint(0);
    for (key, value) in [("boss/1", "one"), ("boss/2", "two"), ("boss/3", "three")] {
        put_surely(&endpoint, key, value);
    }
    let mut observer = Stream::open(&endpoint, "/v3electionpb.Election/Observe");
    observer.send(&election::LeaderRequest { name: "boss".into() });
    let observed =
        |observer: &mut Stream| observer.next::<election::LeaderResponse>().kv.expect("a leader").value;
    assert_eq!(observed(&mut observer), "one");
    // The member waits until the observer reads this value. Meanwhile, two leaders resign.
    let large = "x".repeat(300_000);
    put_surely(&endpoint, "boss/1", &large);
    for key in ["boss/1", "boss/2"] {
        let delete = pb::DeleteRangeRequest { key: key.into(), ..Default::default() };
        let deleted: Answer<pb::DeleteRangeResponse> =
            call(&endpoint, "/etcdserverpb.KV/DeleteRange", &delete, TIMEOUT);
        assert_eq!(deleted.expect("it is deleted").deleted, 1);
    }
    assert_eq!(observed(&mut observer).len(), large.len());
    assert_eq!([(); 2].map(|()| observed(&mut observer)), ["two", "three"]);
}

#[test]
fn a_call_that_ends_leaves_the_key_of_a_repeated_call() {
    let cluster = Cluster::start(1);
    let endpoint = cluster.endpoint(0);
    put_surely(&endpoint, "ready", "yes");
    let holder = grant(&endpoint, 60);
    let other = grant(&endpoint, 60);
    let held = acquire(&endpoint, holder).expect("nobody has it");
    let own = pb::RangeRequest { key: format!("job/{other:x}").into(), ..Default::default() };
    let [first, mut repeated] = [1, 2].map(|version| {
        let mut call = Stream::open(&endpoint, "/v3lockpb.Lock/Lock");
        call.send(&lock::LockRequest { name: "job".into(), lease: other });
        until("it waits", || {
            assert!(call.next_within::<lock::LockResponse>(Duration::from_millis(10)).is_none());
            range(&endpoint, &own).ok()?.kvs.pop().filter(|kv| kv.version == version)
        });
        call
    });
    drop(first);
    assert!(repeated.next_within::<lock::LockResponse>(Duration::from_millis(200)).is_none());
    let _: lock::UnlockResponse =
        call(&endpoint, "/v3lockpb.Lock/Unlock", &lock::UnlockRequest { key: held.key }, TIMEOUT)
            .expect("free");
    assert_eq!(repeated.next::<lock::LockResponse>().key, own.key);
}

#[test]
fn a_call_that_gets_a_lock_takes_its_key_back_from_a_later_call() {
    let cluster = Cluster::start(1);
    let endpoint = cluster.endpoint(0);
    put_surely(&endpoint, "ready", "yes");
    let holder = grant(&endpoint, 60);
    let lease = grant(&endpoint, 60);
    let held = acquire(&endpoint, holder).expect("nobody has it");
    let own = pb::RangeRequest { key: format!("job/{lease:x}").into(), ..Default::default() };
    let mut waiting = Stream::open(&endpoint, "/v3lockpb.Lock/Lock");
    waiting.send(&lock::LockRequest { name: "job".into(), lease });
    until("it waits", || {
        assert!(waiting.next_within::<lock::LockResponse>(Duration::from_millis(10)).is_none());
        range(&endpoint, &own).ok()?.kvs.pop()
    });
    // The write of a call at a paused member. That call deletes the key unless it was written again.
    let late = pb::PutRequest { key: own.key.clone(), lease, ..Default::default() };
    let late: pb::PutResponse = call(&endpoint, "/etcdserverpb.KV/Put", &late, TIMEOUT).expect("written");
    let _: lock::UnlockResponse =
        call(&endpoint, "/v3lockpb.Lock/Unlock", &lock::UnlockRequest { key: held.key }, TIMEOUT)
            .expect("free");
    waiting.next::<lock::LockResponse>();
    let key = range(&endpoint, &own).expect("a read").kvs.remove(0);
    assert!(key.mod_revision > late.header.expect("a header").revision);
}
