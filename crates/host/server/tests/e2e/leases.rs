//! Leases of real clusters.

use crate::common::*;
use synod_etcd::proto::etcdserverpb as pb;

pub(crate) fn grant(endpoint: &str, ttl: i64) -> i64 {
    let request = pb::LeaseGrantRequest { id: 0, ttl };
    let granted: pb::LeaseGrantResponse =
        until("a lease is granted", || call(endpoint, "/etcdserverpb.Lease/LeaseGrant", &request, CALL).ok());
    assert_eq!(granted.ttl, ttl);
    assert!(granted.id > 0);
    granted.id
}

#[test]
fn leases_are_listed_revoked_and_survive_a_restart() {
    let mut cluster = Cluster::start(1);
    let endpoint = cluster.endpoint(0);
    cluster.leader();
    let lease = grant(&endpoint, 600);
    let other = grant(&endpoint, 600);
    let put = pb::PutRequest { key: "a".into(), lease, ..Default::default() };
    let _: pb::PutResponse = call(&endpoint, "/etcdserverpb.KV/Put", &put, CALL).expect("written");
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
    let request = pb::LeaseTimeToLiveRequest { id: lease, keys: true };
    let time: pb::LeaseTimeToLiveResponse =
        call(&endpoint, "/etcdserverpb.Lease/LeaseTimeToLive", &request, CALL).expect("an answer");
    assert_eq!(time.keys, ["a"]);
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
