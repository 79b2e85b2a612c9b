//! Users, roles and tokens in etcd's API. The expected responses are those of etcd.

use super::*;
use request_op::Request::{RequestPut, RequestTxn};
use synod_etcd::Code;
use synod_etcd::proto::authpb::UserAddOptions;

const DENIED: Result<(), Refusal> = Err(Refusal::PERMISSION_DENIED);

fn only_key_a() -> Permission {
    Permission { key: "a".into(), perm_type: Readwrite.into(), ..Default::default() }
}

/// Returns clients with tokens: `root` at the leader, and at a follower `ann`, who may use the key `a`.
fn root_and_ann() -> (Client, Client) {
    let root = Client::root(Host::new(3)).log_in("root");
    root.add_user("ann");
    root.permit("ann", &[only_key_a()]);
    let ann = root.log_in("ann").at_next();
    (root, ann)
}

#[test]
fn users_may_do_what_their_roles_permit_at_every_member() {
    let (root, ann) = root_and_ann();
    assert_eq!(root.nobody().send("Auth/AuthStatus", &()), Err(Refusal::USER_EMPTY));
    for member in 0..3 {
        assert_eq!(root.nobody().at(member).put("a", "1"), Err(Refusal::USER_EMPTY));
    }
    for (name, password) in [("ann", "orange"), ("nobody", "ann")] {
        assert_eq!(root.nobody().authenticate(name, password), Err(Refusal::AUTH_FAILED));
    }

    assert_eq!((ann.put("a", "1"), ann.get("a")), (Ok(()), Ok(Some("1".into()))));
    let user = |name: &str| pb::AuthUserGetRequest { name: name.into() };
    assert_eq!(ann.send("KV/Range", &range("b", "")), DENIED);
    assert_eq!(ann.send("KV/Range", &range("a", "\0")), DENIED);
    assert_eq!(ann.send("KV/Txn", &txn([RequestTxn(txn([RequestPut(put("b", ""))]))])), DENIED);
    assert_eq!(ann.send("Auth/UserList", &()), DENIED);
    assert_eq!(ann.send("Auth/UserGet", &user("root")), DENIED);
    assert_eq!(ann.send("Cluster/MemberRemove", &pb::MemberRemoveRequest { id: 3, force: false }), DENIED);
    assert_eq!(ann.send("Maintenance/Hash", &()), DENIED);

    let own: pb::AuthUserGetResponse = ann.call("Auth/UserGet", &user("ann")).unwrap();
    let role: pb::AuthRoleGetResponse =
        ann.call("Auth/RoleGet", &pb::AuthRoleGetRequest { role: "ann".into() }).unwrap();
    assert_eq!((own.roles, role.perm), (vec!["ann".to_owned()], vec![only_key_a()]));
    assert_eq!(ann.send("Cluster/MemberList", &()), Ok(()));
}

#[test]
fn leases_watches_and_locks_need_permissions_for_their_keys() {
    let (root, ann) = root_and_ann();
    let [own, other] = [600; 2].map(|ttl| ann.grant(ttl));
    let leased = |key, lease| pb::PutRequest { lease, ..put(key, "") };
    ann.send("KV/Put", &leased("a", own)).unwrap();
    root.send("KV/Put", &leased("b", other)).unwrap();

    let on_failure = pb::TxnRequest { failure: txn([RequestPut(leased("a", other))]).success, ..txn([]) };
    let with_keys = |id| pb::LeaseTimeToLiveRequest { id, keys: true };
    let lock = lock::LockRequest { name: "a".into(), lease: 0 };
    assert_eq!(ann.send("KV/Put", &leased("a", other)), DENIED);
    assert_eq!(ann.send("KV/Txn", &on_failure), DENIED);
    assert_eq!(ann.send("Lease/LeaseRevoke", &pb::LeaseRevokeRequest { id: other }), DENIED);
    assert_eq!(ann.send("Lease/LeaseTimeToLive", &with_keys(other)), DENIED);
    assert_eq!(ann.send("v3lockpb.Lock/Lock", &lock), DENIED);
    assert_eq!(
        ann.send("v3electionpb.Election/Leader", &election::LeaderRequest { name: "a".into() }),
        DENIED
    );
    let time: pb::LeaseTimeToLiveResponse = ann.call("Lease/LeaseTimeToLive", &with_keys(own)).unwrap();
    assert_eq!(time.keys, ["a"]);
    assert_eq!(root.send("v3lockpb.Lock/Lock", &lock), Ok(()));

    let refused = ann.watch("a").create(watcher("b"));
    let reason = "rpc error: code = PermissionDenied desc = etcdserver: permission denied";
    assert_eq!((refused.watch_id, refused.cancel_reason.as_str()), (-1, reason));

    let revoke = pb::LeaseRevokeRequest { id: own };
    assert_eq!(ann.nobody().send("Lease/LeaseRevoke", &revoke), Err(Refusal::USER_EMPTY));
    assert_eq!(ann.send("Lease/LeaseRevoke", &revoke), Ok(()));
}

/// GHSA-xg4h-6gfc-h4m8, and etcd#20711.
#[test]
fn a_permission_for_one_key_permits_no_watch_from_that_key_on() {
    let (_, ann) = root_and_ann();
    let watch = ann.watch("a");
    let from_key = pb::WatchCreateRequest { range_end: "\0".into(), ..watcher("a") };
    let before_history = pb::WatchCreateRequest { start_revision: -1, ..watcher("a") };
    assert!(watch.create(from_key).cancel_reason.contains("permission denied"));
    assert!(watch.create(before_history).cancel_reason.contains("compacted"));
}

#[test]
fn requests_succeed_while_users_and_roles_change() {
    let (root, ann) = root_and_ann();
    for role in 0..5 {
        // The change enters the log between the check of the put's permission and the put.
        ann.isolate();
        let put = ann.begin_call("KV/Put", &put("a", &role.to_string()));
        let get = ann.begin_call("KV/Range", &range("a", ""));
        root.change("RoleAdd", &pb::AuthRoleAddRequest { name: role.to_string() });
        ann.heal();
        assert_eq!([put.message(), get.message()], [Ok(()), Ok(())]);
        assert_eq!(ann.get("a"), Ok(Some(role.to_string())));
    }
}

#[test]
fn tokens_end_with_a_new_password_and_when_authentication_is_disabled() {
    let (root, ann) = root_and_ann();
    assert_eq!(ann.get("a"), Ok(None));
    assert_eq!(ann.authorized("bad.1").get("a"), Err(Refusal::INVALID_TOKEN));

    root.change_password("ann", "pear");
    assert_eq!(ann.get("a"), Err(Refusal::INVALID_TOKEN));
    // Some clients of etcd send their old token with this call.
    let ann = ann.authorized(&ann.authenticate("ann", "pear").unwrap());
    assert_eq!(ann.get("a"), Ok(None));

    root.change("AuthDisable", &());
    assert_eq!([ann.get("a"), ann.nobody().get("a")], [Err(Refusal::INVALID_TOKEN), Ok(None)]);
}

#[test]
fn a_user_without_a_password_never_logs_in() {
    let root = single();
    let options = Some(UserAddOptions { no_password: true });
    root.change("UserAdd", &pb::AuthUserAddRequest { name: "ann".into(), options, ..Default::default() });
    root.change_password("ann", "");
    assert_eq!(root.authenticate("ann", ""), Err(Refusal::AUTH_FAILED));
}

#[test]
fn a_hashed_password_does_not_become_an_empty_one() {
    let root = single();
    let name = || "ann".to_owned();
    let truncated = || "JDJhJDEw".to_owned();
    let add = pb::AuthUserAddRequest { name: name(), hashed_password: truncated(), ..Default::default() };
    assert_eq!(root.send("Auth/UserAdd", &add).unwrap_err().code, Code::InvalidArgument);

    root.add_user("ann");
    let change = pb::AuthUserChangePasswordRequest {
        name: name(),
        hashed_password: truncated(),
        ..Default::default()
    };
    assert_eq!(root.send("Auth/UserChangePassword", &change).unwrap_err().code, Code::InvalidArgument);
    assert!(root.authenticate("ann", "").is_err() && root.authenticate("ann", "ann").is_ok());
}
