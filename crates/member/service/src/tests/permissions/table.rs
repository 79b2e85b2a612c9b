//! Visits every gRPC call and HTTP route: without a user, without roles, and with the least sufficient role.

use super::*;
use crate::member::http::Route;
use crate::tests::client::etcd::path_of;
use Least::{AnyLike, Grants, Nobody, Root, User};
use bytes::Bytes;
use prost::Message;
use std::collections::BTreeSet;
use synod_etcd::service::PERMISSIONS;

/// The least privileged client that may make a request.
enum Least {
    Nobody,
    User,
    /// A user with all of these permissions. None can be left out.
    Grants(Vec<Permission>),
    /// Any permission in the scope of this one. Another test has the checks that depend on the request.
    AnyLike(Permission),
    Root,
}

enum Request {
    /// The encoded message.
    Grpc(Bytes),
    /// Method with target, and body.
    Http(String, String),
}

/// A request to the entry of the table with this name.
struct Case(String, Request, Least);

/// A lease with the key `leased`.
const LEASE: i64 = 7;

fn grpc(method: &str, request: &impl Message, least: Least) -> Case {
    Case(path_of(method), Request::Grpc(request.encode_to_vec().into()), least)
}

fn http(route: &str, body: impl ToString, least: Least) -> Case {
    let id = if route.contains("sagas") { "s999" } else { "n5.1.7" };
    let examples = [
        ("{keyspace}", "bank"),
        ("{key}", "a1"),
        ("{participant}", "none"),
        ("{id}", id),
        ("{lock}", "job"),
        ("{claim}", "7"),
        ("{session}", "0x7"),
        ("{sequencer}", "job:shared:1:7"),
        ("{step}", "x"),
        ("{group}", "2"),
        ("{check}", "serializable_read"),
    ];
    let line = examples.iter().fold(route.to_owned(), |line, (name, example)| line.replace(name, example));
    Case(route.to_owned(), Request::Http(line, body.to_string()), least)
}

/// Returns a request about the approval `x` of the first saga.
fn decision(action: &str, body: Value) -> Case {
    let request = Request::Http(format!("POST /v1/sagas/s1/steps/x/{action}"), body.to_string());
    let route = format!("POST /v1/sagas/{{id}}/steps/{{step}}/{action}");
    Case(route, request, Grants(vec![named(Scope::Approval, "x")]))
}

fn store(prefix: &'static str, accesses: &[PermissionType]) -> Least {
    // One role cannot have two permissions for the same range.
    let prefix_of = |place: usize| &prefix[..prefix.len() - place];
    Grants(accesses.iter().enumerate().map(|(place, access)| keys("", prefix_of(place), *access)).collect())
}

/// Returns the permission to speak for a coordinator at a keyspace.
fn coordinator(keyspace: &str, id: u64) -> Permission {
    Permission { key: format!("{id:x}").into(), ..named(Scope::Coordinator, keyspace) }
}

fn calls_about_keys() -> Vec<Case> {
    let put = put("key", "");
    let op = pb::RequestOp { request: Some(request_op::Request::RequestPut(put.clone())) };
    let compare = pb::Compare { key: "key".into(), ..Default::default() };
    let txn = pb::TxnRequest { compare: vec![compare], failure: vec![op], ..Default::default() };
    let leader = Some(election::LeaderKey { key: "el/0".into(), rev: 1, ..Default::default() });
    let named = election::LeaderRequest { name: "el".into() };
    let both = |prefix| store(prefix, &[Read, Write]);
    vec![
        grpc("KV/Put", &put, store("key", &[Write])),
        grpc("KV/Range", &range("key", ""), store("key", &[Read])),
        grpc("KV/RangeStream", &range("key", ""), store("key", &[Read])),
        grpc("KV/Txn", &txn, both("key")),
        grpc(
            "KV/DeleteRange",
            &pb::DeleteRangeRequest { key: "key".into(), ..Default::default() },
            store("key", &[Write]),
        ),
        grpc("Watch/Watch", &(), store("key", &[Read])),
        grpc("Lease/LeaseGrant", &pb::LeaseGrantRequest { ttl: 600, id: 0 }, User),
        grpc("Lease/LeaseKeepAlive", &pb::LeaseKeepAliveRequest { id: LEASE }, store("leased", &[Write])),
        grpc("Lease/LeaseTimeToLive", &pb::LeaseTimeToLiveRequest { id: LEASE, keys: false }, User),
        grpc(
            "Lease/LeaseTimeToLive",
            &pb::LeaseTimeToLiveRequest { id: LEASE, keys: true },
            store("leased", &[Read]),
        ),
        grpc("Lease/LeaseLeases", &(), store("leased", &[Read])),
        grpc("Lease/LeaseRevoke", &pb::LeaseRevokeRequest { id: LEASE }, store("leased", &[Write])),
        grpc("v3lockpb.Lock/Lock", &lock::LockRequest { name: "lock".into(), lease: 0 }, both("lock/")),
        grpc("v3lockpb.Lock/Unlock", &lock::UnlockRequest { key: "lock/0".into() }, store("lock/", &[Write])),
        grpc(
            "v3electionpb.Election/Campaign",
            &election::CampaignRequest { name: "el".into(), ..Default::default() },
            both("el/"),
        ),
        grpc(
            "v3electionpb.Election/Proclaim",
            &election::ProclaimRequest { leader: leader.clone(), ..Default::default() },
            both("el/"),
        ),
        grpc("v3electionpb.Election/Leader", &named, store("el/", &[Read])),
        grpc("v3electionpb.Election/Observe", &named, store("el/", &[Read])),
        grpc("v3electionpb.Election/Resign", &election::ResignRequest { leader }, both("el/")),
    ]
}

/// Most of these requests are empty. They pass the check of permissions, and then fail or change nothing.
fn calls_about_the_cluster() -> Vec<Case> {
    let login = pb::AuthenticateRequest { name: "plain".into(), password: "plain".into() };
    let disarm =
        pb::AlarmRequest { action: pb::alarm_request::AlarmAction::Deactivate.into(), ..Default::default() };
    let mut cases = vec![
        grpc("Auth/Authenticate", &login, Nobody),
        grpc("grpc.health.v1.Health/Check", &(), Nobody),
        grpc("grpc.health.v1.Health/Watch", &(), Nobody),
        grpc("Auth/UserGet", &pb::AuthUserGetRequest { name: "plain".into() }, User),
        grpc("Maintenance/Alarm", &disarm, Root),
        grpc("Maintenance/Snapshot", &(), Grants(vec![named(Scope::Backups, "")])),
        grpc("Auth/UserAdd", &pb::AuthUserAddRequest { name: "plain".into(), ..Default::default() }, Root),
    ];
    let of_users = "Cluster/MemberList Maintenance/Status Maintenance/Alarm";
    let of_root = "KV/Compact Maintenance/Downgrade \
        Cluster/MemberAdd Cluster/MemberRemove Cluster/MemberPromote \
        Cluster/MemberUpdate Maintenance/Defragment Maintenance/Hash Maintenance/HashKV \
        Maintenance/MoveLeader Auth/UserGet Auth/UserList Auth/UserDelete Auth/UserChangePassword \
        Auth/UserGrantRole Auth/UserRevokeRole Auth/RoleAdd Auth/RoleGet Auth/RoleList Auth/RoleDelete \
        Auth/RoleGrantPermission Auth/RoleRevokePermission Auth/AuthStatus Auth/AuthEnable \
        Auth/AuthDisable";
    cases.extend(of_users.split(' ').map(|method| grpc(method, &(), User)));
    cases.extend(of_root.split(' ').map(|method| grpc(method, &(), Root)));
    cases
}

fn routes() -> Vec<Case> {
    let mut cases = Vec::new();
    for path in
        ["health", "livez", "livez/{check}", "readyz", "readyz/{check}", "version", "metrics", "openapi.json"]
    {
        cases.push(http(&format!("GET /{path}"), "", Nobody));
    }
    let one = |permission| Grants(vec![permission]);
    let put = json!({"put": {"key": "a1", "value": "1"}});
    let branches =
        json!({"branches": [{"participant": "bank", "work": [put]}, {"participant": "shop", "work": []}]});
    let steps = json!({"name": "t", "steps": [
        {"name": "a", "service": "bank", "action": {"ops": [put]}},
        {"name": "b", "service": "shop", "action": {}},
    ]});
    let with_work = |scope| {
        Grants(vec![scoped(scope, "", Write), keys("bank", "a", Write), named(Scope::Participant, "shop")])
    };
    let envelope = json!({
        "coordinator": "9223372036854775807", "participant": "12", "messages": [],
        "keyspace": {"cluster": "1", "id": "7", "name": "bank"},
    });
    cases.extend([
        http("GET /status", "", User),
        http("GET /events", "", one(named(Scope::Events, ""))),
        http("POST /fault", json!({}), Root),
        http("POST /verify", "", Root),
        http("GET /v1/zookeeper/nodes", "", Root),
        http("GET /v1/zookeeper/sessions", "", Root),
        http("DELETE /v1/zookeeper/sessions/{session}", "", Root),
        http("GET /v1/zookeeper/connections", "", Root),
        http("POST /v1/zookeeper/import", json!({}), Root),
        http("POST /v1/zookeeper/export", json!({}), Root),
        http("GET /v1/undo/history", "", User),
        http("POST /v1/undo/compare", json!({}), Root),
        http(
            "POST /v1/undo/creations",
            json!({"keyspace": "bank", "since": "0", "keys": ["a"]}),
            one(keys("bank", "a", Read)),
        ),
        http("POST /v1/undo/steps", json!({}), Root),
        http("GET /cluster", "", User),
        http("GET /elections", "", User),
        http("GET /history", "", User),
        http("GET /diagnosis", "", User),
        http("GET /top", "", Root),
        http("GET /v1/store/leases", "", User),
        http("GET /v1/store/locks", "", User),
        http("GET /v1/store/keys", "", one(keys("", "", Read))),
        http("GET /v1/store/sizes", "", one(keys("", "", Read))),
        http("GET /v1/keyspaces", "", User),
        http("GET /v1/keyspaces/{keyspace}", "", User),
        http("PUT /v1/keyspaces/{keyspace}", json!({"model": "linearizable"}), Root),
        http("GET /v1/keyspaces/{keyspace}/keys", "", one(keys("bank", "", Read))),
        http("GET /v1/keyspaces/{keyspace}/changes", "", one(keys("bank", "", Read))),
        http("GET /v1/keyspaces/{keyspace}/keys/{key}", "", one(keys("bank", "a", Read))),
        http("PUT /v1/keyspaces/{keyspace}/keys/{key}", json!({"value": "1"}), one(keys("bank", "a", Write))),
        http("DELETE /v1/keyspaces/{keyspace}/keys/{key}", "", one(keys("bank", "a", Write))),
        http(
            "POST /v1/keyspaces/{keyspace}/batch",
            json!({"writes": [{"key": "a1", "value": "1"}]}),
            one(keys("bank", "a", Write)),
        ),
        http("DELETE /v1/keyspaces/{keyspace}", "", Root),
        http("GET /v1/groups", "", Root),
        http("POST /v1/groups", json!({}), Root),
        http("DELETE /v1/groups/{group}", "", Root),
        http("POST /v1/groups/{group}/keep", "", Root),
        http("GET /v1/recovery", "", Root),
        http("POST /v1/recovery/decisions", json!({}), Root),
        http("POST /v1/upgrade/finalize", "", Root),
        http("POST /v1/logout", "", User),
        http("POST /v1/ranges", json!({}), Root),
        http("PUT /v1/balancer", json!({}), Root),
        http("GET /v1/participants", "", Root),
        http("GET /v1/participants/{participant}", "", Root),
        http("PUT /v1/participants/{participant}", json!({}), Root),
        http("DELETE /v1/participants/{participant}", "", Root),
        http("POST /v1/activate-participants", "", Root),
        http("POST /v1/participant/messages", envelope, one(coordinator("bank", u64::MAX >> 1))),
        http("POST /v1/transactions", branches, with_work(Scope::Transactions)),
        http("GET /v1/transactions", "", one(scoped(Scope::Transactions, "", Read))),
        http("GET /v1/transactions/{id}", "", one(scoped(Scope::Transactions, "", Read))),
        http("POST /v1/transactions/{id}/resolve", json!({}), Root),
        http("POST /v1/sagas", steps, with_work(Scope::Sagas)),
        http("GET /v1/sagas", "", one(scoped(Scope::Sagas, "", Write))),
        http("GET /v1/orders/{id}", "", User),
        http("POST /v1/prune-orders", json!({}), Root),
        http("GET /v1/sagas/{id}", "", one(scoped(Scope::Sagas, "", Read))),
        http("POST /v1/sagas/{id}/steps/{step}/resolve", json!({}), Root),
        http("POST /v1/saga-results", json!({}), AnyLike(named(Scope::Participant, "shop"))),
        http("POST /v1/sagas/{id}/steps/{step}/skip-wait", "", Root),
        decision("approve", json!({})),
        decision("refuse", json!({"why": "no"})),
        http("POST /v1/sagas/{id}/resume", "", one(scoped(Scope::Sagas, "", Readwrite))),
        http("POST /v1/sagas/{id}/cancel", "", one(scoped(Scope::Sagas, "", Readwrite))),
        http("POST /v1/sagas/{id}/steps/{step}/resume", "", one(scoped(Scope::Sagas, "", Readwrite))),
    ]);
    cases
}

fn routes_about_locks() -> Vec<Case> {
    vec![
        http("GET /v1/locks", "", User),
        http("GET /v1/locks/{lock}", "", store("job/", &[Read])),
        http("POST /v1/locks/{lock}/claims", "", store("job/", &[Write])),
        http("GET /v1/locks/{lock}/claims/{claim}", "", store("job/", &[Read])),
        http("DELETE /v1/locks/{lock}/claims/{claim}", "", store("job/", &[Write])),
        http("POST /v1/locks/{lock}/claims/{claim}/renew", "", store("job/", &[Write])),
        http("GET /v1/sequencers/{sequencer}", "", store("job/", &[Read])),
    ]
}

/// Returns all cases. The last one disables authentication.
fn cases() -> Vec<Case> {
    [routes(), routes_about_locks(), calls_about_keys(), calls_about_the_cluster()]
        .into_iter()
        .flatten()
        .collect()
}

/// Returns the gRPC error or HTTP status of a request, if it was refused for its login or permissions.
fn refusal(client: &Client, Case(name, request, _): &Case) -> Option<String> {
    let message = match request {
        Request::Http(line, body) => {
            let status = client.status(line, body);
            assert!(status < 500, "{name}: {status}");
            return [401, 403].contains(&status).then(|| status.to_string());
        }
        // The refusal of a watcher is in its first response.
        Request::Grpc(_) if name.ends_with("Watch/Watch") => {
            client.open_watch().create(watcher("key")).cancel_reason
        }
        Request::Grpc(message) => {
            let call = client.begin_encoded(name, message.clone());
            // An observer that is permitted waits for a leader.
            if name.ends_with("/Observe") && call.is_silent() {
                return None;
            }
            call.message::<()>().err()?.message.into_owned()
        }
    };
    ["user name is empty", "permission denied"]
        .into_iter()
        .find(|text| message.contains(text))
        .map(str::to_owned)
}

/// Returns permissions for everything, except for what `needed` grants.
fn all_others(needed: Option<&Permission>) -> Vec<Permission> {
    let mut all = vec![keys("", "", Readwrite), keys("bank", "", Readwrite), keys("other", "", Readwrite)];
    all.extend(
        [Scope::Transactions, Scope::Sagas, Scope::Events, Scope::MemberCertificate, Scope::Backups]
            .map(|scope| named(scope, "")),
    );
    all.extend(["shop", "none", "bank"].map(|name| named(Scope::Participant, name)));
    all.extend(["x", "y"].map(|name| named(Scope::Approval, name)));
    all.extend(["bank", "other"].map(|name| coordinator(name, u64::MAX >> 1)));
    all.retain(|has| needed.is_none_or(|needed| (has.scope, &has.name) != (needed.scope, &needed.name)));
    all
}

#[test]
fn every_call_and_route_needs_exactly_its_permission() {
    let root = single();
    root.create("bank", "linearizable");
    assert_eq!(root.status("PUT /v1/participants/shop", json!({"kind": "http", "url": "http://shop"})), 201);
    let approval = json!({"name": "x", "waits-for-person": true, "deadline-ms": 6_000_000});
    let last = json!({"name": "y", "service": "bank", "action": {"ops": []}, "after": ["x"], "pivot": true});
    assert_eq!(root.status("POST /v1/sagas", json!({"name": "t", "steps": [approval, last]})), 201);
    root.send("Lease/LeaseGrant", &pb::LeaseGrantRequest { id: LEASE, ttl: 6_000 }).unwrap();
    root.send("KV/Put", &pb::PutRequest { lease: LEASE, ..put("leased", "") }).unwrap();
    let plain = root.add_user("plain");
    let least = root.add_user("least");
    let mighty = root.add_user("mighty");
    root.change("RoleDelete", &pb::AuthRoleDeleteRequest { role: "plain".into() });
    root.permit("mighty", &all_others(None));
    for case in &cases() {
        let Case(name, request, needed) = case;
        let (no_login, denied) = match request {
            Request::Grpc(_) => ("user name is empty", "permission denied"),
            Request::Http(..) => ("401", "403"),
        };
        let expect = |client: &Client, expected: Option<&str>, who: &str| {
            assert_eq!(refusal(client, case).as_deref(), expected, "{name} {who}");
        };
        expect(&root.nobody(), (!matches!(needed, Nobody)).then_some(no_login), "without a user");
        expect(&plain, (!matches!(needed, Nobody | User)).then_some(denied), "without roles");
        match needed {
            Nobody | User => {}
            Root => {
                expect(&mighty, Some(denied), "with all permissions");
                expect(&root, None, "as root");
            }
            AnyLike(permission) => {
                let others = all_others(None).into_iter().filter(|has| has.scope != permission.scope);
                root.permit("least", &others.collect::<Vec<_>>());
                expect(&least, Some(denied), "without its scope");
                root.permit("least", std::slice::from_ref(permission));
                expect(&least, None, "with one permission of its scope");
            }
            Grants(permissions) => {
                for missing in permissions {
                    let rest = permissions.iter().filter(|has| *has != missing).cloned();
                    root.permit("least", &rest.chain(all_others(Some(missing))).collect::<Vec<_>>());
                    expect(&least, Some(denied), &format!("without {missing:?}"));
                }
                root.permit("least", permissions);
                expect(&least, None, "with the least role");
            }
        }
    }
}

#[test]
fn the_cases_cover_every_call_and_route() {
    let routes = Route::all().iter().map(|route| route.name);
    let declared = PERMISSIONS.iter().map(|(name, _)| *name).chain(routes).map(str::to_owned);
    let tested = cases().into_iter().map(|Case(name, ..)| name);
    assert_eq!(BTreeSet::from_iter(tested), BTreeSet::from_iter(declared));
}
