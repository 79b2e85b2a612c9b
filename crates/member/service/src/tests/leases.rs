//! Expiry of etcd's leases, on every protocol.

use super::client::Client;
use super::client::etcd::put;
use super::host::Host;
use std::time::Duration;
use synod_etcd::proto::etcdserverpb as pb;
use synod_protocols::catalogue::REPLICATED_LOGS;

/// Returns a client of the leader, and a lease with the keys `a` and `b`.
fn with_lease(protocol: &str, ttl: i64) -> (Client, i64) {
    let leader = Client::of(Host::of(protocol, 3, |_| {}));
    let follower = leader.at_next();
    let lease = follower.grant(ttl);
    for (client, key) in [(&leader, "a"), (&follower, "b")] {
        client.send("KV/Put", &pb::PutRequest { lease, ..put(key, "") }).unwrap();
    }
    (leader, lease)
}

/// Renews a lease, and returns its time to live.
fn keep_alive(client: &Client, id: i64) -> i64 {
    let kept: pb::LeaseKeepAliveResponse =
        client.call("Lease/LeaseKeepAlive", &pb::LeaseKeepAliveRequest { id }).unwrap();
    assert_eq!(kept.id, id);
    kept.ttl
}

fn time_to_live(client: &Client, id: i64) -> pb::LeaseTimeToLiveResponse {
    client.call("Lease/LeaseTimeToLive", &pb::LeaseTimeToLiveRequest { id, keys: true }).unwrap()
}

/// Waits until the key `a` has expired, and returns the time that this took.
fn time_until_expiry(client: &Client) -> Duration {
    let begun = client.now();
    client.until("the lease expires", || client.get("a") == Ok(None));
    client.now().since(begun)
}

#[test]
fn a_lease_lives_as_long_as_any_member_is_asked_to_keep_it_alive() {
    for protocol in REPLICATED_LOGS {
        let (leader, lease) = with_lease(protocol, 2);
        let follower = leader.at_next();
        let time = time_to_live(&follower, lease);
        assert_eq!((time.granted_ttl, time.keys), (2, vec!["a".into(), "b".into()]));
        for member in 0..3 {
            leader.pass(Duration::from_millis(1_500));
            assert_eq!(keep_alive(&leader.at(member), lease), 2, "{protocol}");
        }

        assert_eq!(time_until_expiry(&follower).as_secs(), 2, "{protocol}");
        assert_eq!(leader.get("b"), Ok(None));
        assert_eq!((keep_alive(&follower, lease), time_to_live(&follower, lease).ttl), (0, -1));
    }
}

#[test]
fn a_new_leader_gives_every_lease_its_full_time() {
    for protocol in REPLICATED_LOGS {
        let (leader, _) = with_lease(protocol, 4);
        leader.pass(Duration::from_secs(2));
        leader.crash();
        assert_eq!(time_until_expiry(&leader.at_next()).as_secs(), 4, "{protocol}");
    }
}

#[test]
fn a_leadership_transfer_keeps_the_age_of_a_lease() {
    for protocol in REPLICATED_LOGS {
        let (leader, lease) = with_lease(protocol, 600);
        leader.pass(Duration::from_secs(3));
        leader
            .send("Maintenance/MoveLeader", &pb::MoveLeaderRequest { target_id: 0, pass_on: true })
            .unwrap();
        assert_ne!(leader.at_leader().member, leader.member);
        let left = time_to_live(&leader, lease).ttl;
        assert!((595..=597).contains(&left), "{protocol}: {left}");
    }
}
