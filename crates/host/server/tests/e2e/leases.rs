//! Leases of real clusters.

use crate::common::*;
use std::time::{Duration, Instant};
use synod_etcd::proto::etcdserverpb as pb;

on_every_protocol! {
    a_lease_lives_as_long_as_any_member_is_asked_to_keep_it_alive;
    a_new_leader_gives_every_lease_its_full_time;
    a_leadership_transfer_keeps_the_age_of_a_lease;
}

pub(crate) fn grant(endpoint: &str, ttl: i64) -> i64 {
    let request = pb::LeaseGrantRequest { id: 0, ttl };
    let granted: pb::LeaseGrantResponse =
        until("a lease is granted", || call(endpoint, "/etcdserverpb.Lease/LeaseGrant", &request, CALL).ok());
    assert_eq!(granted.ttl, ttl);
    assert!(granted.id > 0);
    granted.id
}

fn try_put_leased(endpoint: &str, key: &str, lease: i64) -> Answer<pb::PutResponse> {
    let request = pb::PutRequest { key: key.to_owned().into(), lease, ..Default::default() };
    call(endpoint, "/etcdserverpb.KV/Put", &request, CALL)
}

fn put_leased(endpoint: &str, key: &str, lease: i64) {
    try_put_leased(endpoint, key, lease).expect("written");
}

/// Renews a lease and returns its time to live.
fn keep_alive(endpoint: &str, id: i64) -> i64 {
    let request = pb::LeaseKeepAliveRequest { id };
    let kept: pb::LeaseKeepAliveResponse = until("a renewal is answered", || {
        call(endpoint, "/etcdserverpb.Lease/LeaseKeepAlive", &request, CALL).ok()
    });
    assert_eq!(kept.id, id);
    kept.ttl
}

fn time_to_live(endpoint: &str, id: i64) -> pb::LeaseTimeToLiveResponse {
    let request = pb::LeaseTimeToLiveRequest { id, keys: true };
    call(endpoint, "/etcdserverpb.Lease/LeaseTimeToLive", &request, CALL).expect("an answer")
}

fn a_lease_lives_as_long_as_any_member_is_asked_to_keep_it_alive(protocol: &str) {
    let cluster = Cluster::of(protocol, 3);
    let leader = cluster.leader();
    let endpoints: Vec<String> = (0..3).map(|i| cluster.endpoint(i)).collect();
    let follower = &endpoints[(leader + 1) % 3];
    put_surely(follower, "ready", "yes");
    let (lease, renewed) =
        until("the test is fast enough to renew a lease", || keep_for_four_seconds(&endpoints, leader));
    until("the lease expires", || get(follower, "a").ok()?.is_none().then_some(()));
    let lasted = renewed.elapsed();
    assert!(lasted > Duration::from_millis(1_900), "it ended after {lasted:?}");
    assert_eq!(get_surely(&endpoints[leader], "b"), None);
    assert_eq!((keep_alive(follower, lease), time_to_live(follower, lease).ttl), (0, -1));
}

/// Grants a lease of two seconds with two keys, and renews it for four seconds at all members. Returns it
/// with the time before its last renewal. Returns `None` if the lease has expired because a busy machine
/// delayed this test.
fn keep_for_four_seconds(endpoints: &[String], leader: usize) -> Option<(i64, Instant)> {
    const TTL: Duration = Duration::from_secs(2);
    let follower = &endpoints[(leader + 1) % 3];
    let begun = Instant::now();
    let lease = grant(follower, 2);
    let written = [(&endpoints[leader], "a"), (follower, "b")]
        .map(|(endpoint, key)| try_put_leased(endpoint, key, lease).map(drop));
    let time = time_to_live(follower, lease);
    let found = (time.granted_ttl, time.keys);
    if begun.elapsed() >= TTL {
        return None;
    }
    assert_eq!((written, found), ([Ok(()), Ok(())], (2, vec!["a".into(), "b".into()])));
    let mut renewed = begun;
    for i in 0.. {
        let asked = Instant::now();
        let ttl = keep_alive(&endpoints[i % 3], lease);
        if ttl == 0 && renewed.elapsed() >= TTL {
            return None;
        }
        assert_eq!(ttl, 2);
        renewed = asked;
        if begun.elapsed() > Duration::from_secs(4) {
            break;
        }
        std::thread::sleep(Duration::from_millis(200));
    }
    Some((lease, renewed))
}

fn a_new_leader_gives_every_lease_its_full_time(protocol: &str) {
    let mut cluster = Cluster::of(protocol, 3);
    let leader = cluster.leader();
    let other = cluster.endpoint((leader + 1) % 3);
    put_surely(&other, "ready", "yes");
    // On a busy machine, this can take so long that the lease expires under its first leader.
    until("a lease is one second old", || {
        let asked = Instant::now();
        let lease = grant(&other, 4);
        try_put_leased(&other, "a", lease).ok()?;
        std::thread::sleep(Duration::from_secs(1));
        (asked.elapsed() < Duration::from_secs(2)).then_some(())
    });
    let begun = Instant::now();
    cluster.down(leader);
    until("the lease expires", || get(&other, "a").ok()?.is_none().then_some(()));
    assert!(begun.elapsed() >= Duration::from_secs(4), "it ended after {:?}", begun.elapsed());
}

#[test]
fn leases_are_listed_revoked_and_survive_a_restart() {
    let mut cluster = Cluster::start(1);
    let endpoint = cluster.endpoint(0);
    cluster.leader();
    let lease = grant(&endpoint, 600);
    let other = grant(&endpoint, 600);
    put_leased(&endpoint, "a", lease);
    cluster.down(0);
    cluster.up(0);
    cluster.leader();
    let list = || {
        let request = pb::LeaseLeasesRequest {};
        let list: pb::LeaseLeasesResponse = until("the leases are listed", || {
            call(&endpoint, "/etcdserverpb.Lease/LeaseLeases", &request, CALL).ok()
        });
        list.leases.into_iter().map(|lease| lease.id).collect::<Vec<_>>()
    };
    let mut both = vec![lease, other];
    both.sort_unstable();
    assert_eq!(list(), both);
    assert_eq!(time_to_live(&endpoint, lease).keys, ["a"]);
    let revoke = || {
        let request = pb::LeaseRevokeRequest { id: lease };
        call::<_, pb::LeaseRevokeResponse>(&endpoint, "/etcdserverpb.Lease/LeaseRevoke", &request, CALL)
    };
    revoke().expect("revoked");
    assert_eq!((list(), get(&endpoint, "a")), (vec![other], Ok(None)));
    let refused = revoke().expect_err("it is gone");
    assert_eq!((refused.code, &refused.message[..]), (5, "etcdserver: requested lease not found"));
    let again = pb::LeaseGrantRequest { id: other, ttl: 5 };
    let refused =
        call::<_, pb::LeaseGrantResponse>(&endpoint, "/etcdserverpb.Lease/LeaseGrant", &again, CALL)
            .expect_err("it exists");
    assert_eq!((refused.code, &refused.message[..]), (9, "etcdserver: lease already exists"));
}

fn a_leadership_transfer_keeps_the_age_of_a_lease(protocol: &str) {
    let cluster = Cluster::of(protocol, 3);
    let endpoint = cluster.endpoint(cluster.leader());
    let request = pb::LeaseTimeToLiveRequest { id: grant(&endpoint, 600), keys: false };
    let left = || {
        let time = call(&endpoint, "/etcdserverpb.Lease/LeaseTimeToLive", &request, CALL);
        time.ok().map(|time: pb::LeaseTimeToLiveResponse| time.ttl)
    };
    // On a busy machine, an election may intervene.
    until("a lease keeps its age", || {
        let before = left().filter(|left| *left < 598)?;
        let transfer = pb::MoveLeaderRequest { target_id: 0, pass_on: true };
        let _: pb::MoveLeaderResponse =
            call(&endpoint, "/etcdserverpb.Maintenance/MoveLeader", &transfer, CALL).ok()?;
        left().filter(|after| (400..=before).contains(after))
    });
}
