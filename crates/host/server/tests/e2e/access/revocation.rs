//! A revocation ends the open streams that it affects, and no others.

use super::*;
use crate::common::streams::{Stream, Watch};
use synod_etcd::proto::v3electionpb::{CampaignRequest, LeaderRequest, LeaderResponse};

/// gRPC's status `PermissionDenied`.
const DENIED: &str = "7";

impl As {
    fn open(&self, method: &str, request: &impl Message) -> Stream {
        let metadata = Vec::from_iter(self.authorization.as_deref().map(|login| ("authorization", login)));
        Stream::begin(&self.endpoint, method, &metadata, Some(framed(request)))
    }

    fn watch(&self, key: &'static str) -> Watch {
        let mut watch = Watch(self.open("/etcdserverpb.Watch/Watch", &pb::WatchRequest::default()));
        assert!(!watch.create(pb::WatchCreateRequest { key: key.into(), ..Default::default() }).canceled);
        watch
    }

    fn store(&self, key: &str, value: &str) {
        let put = pb::PutRequest {
            key: key.to_owned().into(),
            value: value.to_owned().into(),
            ..Default::default()
        };
        until("the put succeeds", || self.grpc("/etcdserverpb.KV/Put", framed(&put), CALL).ok());
    }
}

/// Returns the id of the watcher that the next response cancels.
fn cancelled(watch: &mut Watch) -> i64 {
    let response: pb::WatchResponse = watch.0.next();
    assert!(response.canceled && !response.cancel_reason.is_empty(), "{response:?}");
    response.watch_id
}

#[test]
fn a_watcher_ends_with_its_permission_and_its_stream_with_the_login() {
    let (_cluster, root) = single();
    let ann = root.add_user("ann");
    root.set("ann", &[keys("", "a", Type::Read), keys("", "b", Type::Read)]);
    let mut watch = ann.watch("b");
    // More watchers than one step checks.
    for _ in 0..300 {
        let create = pb::WatchCreateRequest { key: "a".into(), ..Default::default() };
        watch.request(pb::watch_request::RequestUnion::CreateRequest(create));
    }
    assert!((0..300).all(|_| watch.0.next::<pb::WatchResponse>().created));
    let Permission { key, range_end, .. } = keys("", "a", Type::Read);
    let revoke =
        pb::AuthRoleRevokePermissionRequest { role: "ann".into(), key, range_end, ..Default::default() };
    root.change("RoleRevokePermission", &revoke);
    root.store("a", "secret");
    root.store("b", "public");
    assert!((1..=300).all(|id| cancelled(&mut watch) == id));
    assert_eq!(watch.values(1)[0].1, "public");

    let change = pb::AuthUserChangePasswordRequest {
        name: "ann".into(),
        password: "ann".into(),
        ..Default::default()
    };
    root.change("UserChangePassword", &change);
    cancelled(&mut watch);
    assert_ne!(watch.0.status(), "0");

    let mut watch = ann.watch("b");
    root.change("UserDelete", &pb::AuthUserDeleteRequest { name: "ann".into() });
    cancelled(&mut watch);
    assert_ne!(watch.0.status(), "0");
}

#[test]
fn enabling_authentication_ends_only_the_streams_without_a_login() {
    let (_cluster, endpoints) = Cluster::start(1).with_endpoints();
    let root = As::root(&endpoints[0]);
    let [mut anonymous, mut known] = [&root.nobody(), &root].map(|client| client.watch("a"));
    root.change("AuthEnable", &pb::AuthEnableRequest {});
    root.store("a", "1");
    cancelled(&mut anonymous);
    assert_eq!(known.values(1)[0].1, "1");

    root.change("AuthDisable", &pb::AuthDisableRequest {});
    root.store("a", "2");
    assert_eq!(known.values(1)[0].1, "2");
}

#[test]
fn a_revocation_ends_observers_and_waiting_candidates() {
    let (_cluster, root) = single();
    let ann = root.add_user("ann");
    root.set("ann", &[keys("", "e/", Type::Readwrite)]);
    root.store("e/1", "leader");
    let mut observer = ann.open("/v3electionpb.Election/Observe", &LeaderRequest { name: "e".into() });
    observer.next::<LeaderResponse>();
    let campaign = CampaignRequest { name: "e".into(), ..Default::default() };
    let mut candidate = ann.open("/v3electionpb.Election/Campaign", &campaign);
    until("both wait", || root.get("/metrics").text.contains("mvcc_watcher_total 3\n").then_some(()));

    root.set("ann", &[]);
    assert_eq!([observer.status(), candidate.status()], [DENIED; 2]);
}

#[test]
fn a_revocation_ends_ranges_and_snapshots_that_are_being_sent() {
    let (_cluster, root) = single();
    let ann = root.add_user("ann");
    root.change("UserGrantRole", &pb::AuthUserGrantRoleRequest { user: "ann".into(), role: "root".into() });
    (0..5).for_each(|key| root.store(&format!("a{key}"), &"v".repeat(1 << 20)));
    let range = pb::RangeRequest { key: "a".into(), range_end: "b".into(), ..Default::default() };
    let mut snapshot = ann.open("/etcdserverpb.Maintenance/Snapshot", &());
    let [mut revoked, mut other] =
        [&ann, &root].map(|user| user.open("/etcdserverpb.KV/RangeStream", &range));

    root.change("UserRevokeRole", &pb::AuthUserRevokeRoleRequest { name: "ann".into(), role: "root".into() });
    assert_eq!([snapshot.status(), revoked.status(), other.status()], [DENIED, DENIED, "0"]);
}

#[test]
fn a_revocation_ends_the_wait_for_a_lock() {
    let (_cluster, root) = single();
    let ann = root.add_user("ann");
    root.set("ann", &[keys("", "l/", Type::Readwrite)]);
    let form = json!({"queue": true, "ttl-ms": 600_000});
    let [_, waiting] = [&root, &ann].map(|user| user.http("POST", "/v1/locks/l/claims", &form).json());
    let target =
        format!("/v1/locks/l/claims/{}/renew?wait-ms=30000", waiting["claim"].as_str().expect("an id"));
    let renewal = std::thread::spawn(move || ann.status("POST", &target, &Value::Null));
    // An unrelated change, during which the renewal arrives.
    root.add_user("bob");
    root.set("ann", &[]);
    assert_eq!(renewal.join().expect("an answer"), 403);
}
