//! One client cannot take all leases, all sessions or the disk's reserve.

use super::client::Client;
use super::client::etcd::put;
use super::client::users::keys;
use super::client::zookeeper::Session;
use super::host::Host;
use crate::member::space::DiskLimits;
use serde_json::json;
use std::time::Duration;
use synod_auth::PermissionType;
use synod_etcd::proto::etcdserverpb as pb;
use synod_replica::disk_space::Reserve;
use synod_zookeeper::protocol::{ANY_VERSION, Create, CreateForm, Request};

const CAPACITY: usize = 64;
/// The share of the only host in a cluster without users, of the only user, and of that user's only host.
const HOST_SHARE: usize = 48;
const USER_SHARE: usize = 36;
const USER_HOST_SHARE: usize = 27;
const SECOND: Duration = Duration::from_secs(1);
const GRANT: pb::LeaseGrantRequest = pb::LeaseGrantRequest { id: 0, ttl: 3_600 };

fn cluster(members: usize) -> Host {
    Host::with(members, |config| {
        config.etcd.leases_max = CAPACITY;
        config.zookeeper.limits.leases_max = CAPACITY as u64;
        config.consul.limits.count_max = CAPACITY as u64;
        config.consul.agent = Some(super::client::consul::site().agent);
        config.diagnosis_interval = Some(SECOND);
    })
}

fn grants(client: &Client) -> bool {
    client.send("Lease/LeaseGrant", &GRANT).is_ok()
}

/// Returns the id of a new session of Consul, unless it is refused.
fn create_session(client: &Client) -> Option<String> {
    let reply = client.consul("PUT /v1/session/create", "{}").unwrap();
    let body: serde_json::Value = serde_json::from_slice(&reply.body).ok()?;
    body["ID"].as_str().map(str::to_owned)
}

/// Returns the number of successes before the first refusal.
fn fill(mut take: impl FnMut(usize) -> bool) -> usize {
    (0..10_000).position(|number| !take(number)).expect("there is a limit")
}

/// Returns the evidence of a finding after the next rounds.
fn evidence(client: &Client, code: &str) -> Option<String> {
    client.pass(3 * SECOND);
    let host = client.host();
    let findings = &host.members[client.member].services().health.diagnosis().findings;
    findings.iter().find(|it| it.code == code).map(|it| it.evidence.clone())
}

#[test]
fn a_user_with_many_hosts_and_members_leaves_leases_for_others_and_is_named() {
    let root = Client::root(cluster(3));
    let [guest, app] = ["guest", "app"].map(|name| root.add_user(name));
    let hosts = (1..20).map(|host| guest.at(host % 3).on_host(&format!("10.0.0.{host}")));
    let taken = Vec::from_iter(hosts.map(|guest| fill(|_| grants(&guest))));
    assert_eq!((taken[0], taken.iter().sum()), (USER_HOST_SHARE, USER_SHARE));

    let evidence = evidence(&root, "share-exhausted").expect("a finding");
    assert!(evidence.contains("user `guest` (mostly at 10.0.0.1) holds 36 of 64"), "{evidence}");
    assert!((0..3).all(|member| grants(&app.at(member))));
}

#[test]
fn hosts_that_hoard_one_after_the_other_leave_leases_for_a_modest_one() {
    let client = Client::of(Host::with(1, |config| config.etcd.leases_max = 512));
    let taken = [1, 2, 3, 4, 5, 6].map(|host| fill(|_| grants(&client.on_host(&format!("10.0.0.{host}")))));
    assert_eq!(taken, [384, 64, 11, 11, 11, 11]);
    assert_eq!(fill(|_| grants(&client.on_host("10.0.1.1"))), 11);
}

#[test]
fn concurrent_grants_at_all_members_do_not_exceed_a_share() {
    let greedy = Client::of(cluster(3)).on_host("10.0.0.1");
    // No member has applied any of them when it admits the last.
    greedy.isolate();
    let calls = Vec::from_iter((0..150).map(|at| greedy.at(at % 3).begin_call("Lease/LeaseGrant", &GRANT)));
    greedy.heal();
    assert_eq!(calls.iter().filter(|call| call.message::<()>().is_ok()).count(), HOST_SHARE);
    assert!(grants(&greedy.on_host("10.0.0.2")));
}

#[test]
fn concurrent_grants_of_two_hosts_leave_room_for_a_third() {
    let client = Client::of(cluster(3));
    client.isolate();
    let grant = |at| client.on_host(&format!("10.0.0.{}", at % 2)).begin_call("Lease/LeaseGrant", &GRANT);
    let calls = Vec::from_iter((0..150).map(grant));
    client.heal();
    assert_eq!(calls.iter().filter(|call| call.message::<()>().is_ok()).count(), HOST_SHARE);
    assert!(grants(&client.on_host("10.0.0.2")));
}

#[test]
fn shares_survive_a_restart_and_come_back_with_their_leases() {
    let greedy = Client::of(cluster(1)).on_host("2001:db8::1");
    let first = greedy.grant(3_600);
    assert_eq!(fill(|_| grants(&greedy)), HOST_SHARE - 1);

    greedy.pass(SECOND);
    greedy.crash();
    greedy.host().cluster.start(0);
    let greedy = greedy.at_leader();
    assert!(!grants(&greedy.on_host("2001:db8::2")), "a /64 is one host");
    greedy.on_host("10.0.0.2").send("Lease/LeaseRevoke", &pb::LeaseRevokeRequest { id: first }).unwrap();
    assert_eq!(fill(|_| grants(&greedy)), 1);
    assert!(grants(&greedy.on_host("2001:db8:0:1::1")));
}

#[test]
fn the_finding_is_critical_only_if_nobody_gets_a_lease() {
    let client = Client::of(cluster(1));
    assert_eq!(evidence(&client, "share-exhausted"), None);
    fill(|_| grants(&client.on_host("10.0.0.0")));
    assert_eq!(evidence(&client, "limit-exhausted"), None);

    fill(|host| fill(|_| grants(&client.on_host(&format!("10.0.1.{host}")))) > 0);
    assert!(evidence(&client, "limit-exhausted").expect("a finding").contains("host 10.0.0.0"));
}

#[test]
fn claims_and_their_lock_delays_count_for_their_host() {
    let greedy = Client::of(cluster(1)).on_host("10.0.0.1");
    let claim = |client: &Client, lock: usize| {
        let line = format!("POST /v1/locks/{lock}/claims");
        client.http(&line, json!({"ttl-ms": 10_000, "lock-delay-ms": 20_000})).status == 201
    };
    assert_eq!(fill(|lock| claim(&greedy, lock)), HOST_SHARE);
    greedy.pass(15 * SECOND);
    assert!(!claim(&greedy, 100) && claim(&greedy.on_host("10.0.0.2"), 101));

    greedy.pass(40 * SECOND);
    assert_eq!(fill(|lock| claim(&greedy, lock)), HOST_SHARE);
}

#[test]
fn consuls_sessions_count_for_their_host_even_without_a_ttl() {
    let greedy = Client::of(cluster(1)).on_host("10.0.0.1");
    let id = create_session(&greedy).expect("a session");
    assert_eq!(fill(|_| create_session(&greedy).is_some()), HOST_SHARE - 1);

    assert_eq!(greedy.consul(&format!("PUT /v1/session/destroy/{id}"), "").unwrap().status, 200);
    assert_eq!(fill(|_| create_session(&greedy).is_some()), 1);
    assert!(create_session(&greedy.on_host("10.0.0.2")).is_some());
}

#[test]
fn consuls_locks_count_for_their_host_until_they_are_released_or_their_session_ends() {
    let client = Client::of(cluster(1));
    let [greedy, other] = ["10.0.0.1", "10.0.0.2"].map(|host| client.on_host(host));
    let [first, second] = [(); 2].map(|()| create_session(&client).expect("a session"));
    let send = |client: &Client, line: String| client.consul(&line, "").unwrap().status == 200;
    let fill_with = |session: &str, prefix: &str| {
        fill(|key| send(&greedy, format!("PUT /v1/kv/{prefix}{key}?acquire={session}")))
    };
    assert_eq!(fill_with(&first, "a"), HOST_SHARE);

    assert!(
        send(&other, format!("PUT /v1/kv/a0?release={first}")) && send(&other, "DELETE /v1/kv/a1".into())
    );
    assert_eq!(fill_with(&first, "b"), 2);
    assert!(send(&other, format!("PUT /v1/session/destroy/{first}")));
    assert_eq!(fill_with(&second, "c"), HOST_SHARE);
    assert!(send(&other, format!("PUT /v1/kv/d?acquire={second}")));
}

#[test]
fn zookeepers_sessions_count_for_their_host_until_they_expire() {
    let greedy = Client::of(cluster(1)).on_host("10.0.0.1");
    assert_eq!(fill(|_| greedy.try_zookeeper().is_some()), HOST_SHARE);
    greedy.on_host("10.0.0.2").zookeeper();
    greedy.pass(45 * SECOND);
    assert_eq!(fill(|_| greedy.try_zookeeper().is_some()), HOST_SHARE);
}

#[test]
fn zookeepers_containers_count_for_their_creator_even_while_they_have_children() {
    let client = Client::of(cluster(1));
    let [mut greedy, mut other] = ["10.0.0.1", "10.0.0.2"].map(|host| client.on_host(host).zookeeper());
    let node = |path: &str| Create::new(path, Default::default(), Create::PERSISTENT);
    let with_child = |number: usize| {
        let container = Create { form: CreateForm::Container, ..node(&format!("/{number}")) };
        vec![Request::Create(container), Request::Create(node(&format!("/{number}/child")))]
    };
    let creates = |session: &mut Session, number| {
        session.pipeline(&with_child(number)).expect("it stays open").iter().all(Result::is_ok)
    };
    assert_eq!(fill(|number| creates(&mut greedy, number)), HOST_SHARE);

    for path in ["/0/child", "/0"] {
        other.succeed(Request::Delete { path: path.into(), version: ANY_VERSION });
    }
    assert_eq!(fill(|number| creates(&mut greedy, 100 + number)), 1);
    assert!(creates(&mut other, 200));
}

#[test]
fn zookeepers_sessions_without_a_login_block_new_ones_only_until_their_login_timeout() {
    let nobody = Client::root(cluster(1)).nobody();
    let mut sessions = Vec::new();
    for host in 0..12 {
        sessions.extend(std::iter::from_fn(|| nobody.on_host(&format!("10.0.0.{host}")).try_zookeeper()));
    }
    assert_eq!(sessions.len(), HOST_SHARE);
    assert!(nobody.on_host("10.0.1.1").try_zookeeper().is_none());

    nobody.pass(32 * SECOND);
    nobody.on_host("10.0.1.1").zookeeper();
}

#[test]
fn a_session_of_zookeeper_counts_for_its_user_after_the_login() {
    let nobody = Client::root(cluster(1)).nobody();
    let logged_in = |host| {
        let mut session = nobody.on_host(host).try_zookeeper()?;
        session.succeed(Request::Auth { scheme: "digest".into(), credential: "root:root".into() });
        session.call(Request::Ping).map(|_| session)
    };
    assert_eq!(fill(|_| logged_in("10.0.0.1").is_some()), USER_HOST_SHARE);
    assert!(logged_in("10.0.0.2").is_some());
}

fn with_quota(members: usize) -> Host {
    Host::with(members, |config| {
        let reserve = Reserve::Bytes(1 << 30);
        config.maintenance.disk = Some(DiskLimits {
            reserve,
            quota: 400_000,
            is_quota_lasting: false,
            index_quota: 0,
            interval: SECOND,
        });
        config.diagnosis_interval = Some(SECOND);
    })
}

fn exceed_quota(client: &Client, members: usize) {
    client.send("KV/Put", &pb::PutRequest { value: vec![0; 400_000].into(), ..put("large", "") }).unwrap();
    client.until("the alarm", || (0..members).all(|member| client.at(member).put("small", "").is_err()));
}

fn put_leased(client: &Client, key: usize, lease: i64, bytes: usize) -> bool {
    let key = format!("a{key}").into();
    client.send("KV/Put", &pb::PutRequest { key, lease, value: vec![0; bytes].into(), ..put("", "") }).is_ok()
}

fn locks_and_unlocks(client: &Client) -> bool {
    let claim = client.http("POST /v1/locks/a/claims", json!({"label": "x".repeat(200)}));
    let Some(id) = claim.json["claim"].as_str() else { return false };
    client.status(&format!("DELETE /v1/locks/a/claims/{id}"), "") == 200
}

/// Asserts that `cycle` keeps succeeding while another host slowly uses up its share of the reserve.
fn assert_is_not_charged(client: &Client, mut cycle: impl FnMut() -> bool) {
    let greedy = client.on_host("10.0.0.1");
    let lease = greedy.grant(3_600);
    exceed_quota(client, 1);

    for second in 0..60 {
        put_leased(&greedy, second, lease, 500);
        assert!(cycle() && cycle(), "after {second} s");
        client.pass(SECOND);
    }
    fill(|key| put_leased(&greedy, 100 + key, lease, 500));
    assert!(cycle());
    assert!(evidence(client, "member-share-exhausted").expect("a finding").contains("host 10.0.0.1"));
}

#[test]
fn released_claims_are_not_charged_with_the_growth_that_another_client_causes() {
    let client = Client::of(with_quota(1)).on_host("10.0.0.2");
    assert_is_not_charged(&client, || locks_and_unlocks(&client));
}

#[test]
fn revoked_leases_are_not_charged_with_the_growth_that_another_client_causes() {
    let client = Client::of(with_quota(1)).on_host("10.0.0.2");
    assert_is_not_charged(&client, || {
        client.send("Lease/LeaseGrant", &pb::LeaseGrantRequest { id: 7, ..GRANT }).is_ok()
            && client.send("Lease/LeaseRevoke", &pb::LeaseRevokeRequest { id: 7 }).is_ok()
    });
}

#[test]
fn deleted_ephemeral_nodes_are_not_charged_with_the_growth_that_another_client_causes() {
    let client = Client::of(with_quota(1)).on_host("10.0.0.2");
    let mut session = client.zookeeper();
    let requests = [
        Request::Create(Create::new("/lock", Default::default(), Create::EPHEMERAL)),
        Request::Delete { path: "/lock".into(), version: ANY_VERSION },
    ];
    assert_is_not_charged(&client, || session.pipeline(&requests).is_some());
}

#[test]
fn claims_and_ephemeral_nodes_that_last_use_up_a_share_of_the_reserve() {
    let client = Client::of(with_quota(1));
    let mut session = client.on_host("10.0.0.1").zookeeper();
    exceed_quota(&client, 1);
    let slowly = |is_granted| {
        client.pass(SECOND);
        is_granted
    };

    let node = |at| Create::new(&format!("/{at}"), vec![0; 2_000].into(), Create::EPHEMERAL);
    let nodes = fill(|at| slowly(session.call(Request::Create(node(at))).is_some()));
    let body = json!({"ttl-ms": 600_000, "label": "x".repeat(200)});
    let claim = |at| client.on_host("10.0.0.2").http(&format!("POST /v1/locks/{at}/claims"), body.clone());
    let claims = fill(|at| slowly(claim(at).status == 201));
    assert!((10..20).contains(&nodes) && (10..40).contains(&claims), "{nodes} nodes, {claims} claims");
}

#[test]
fn a_user_that_fills_the_reserve_at_all_members_leaves_room_for_the_locks_of_others() {
    let root = Client::root(with_quota(3));
    let [greedy, modest] = ["greedy", "modest"].map(|name| {
        let user = root.add_user(name);
        root.permit(name, &[keys("", "a", PermissionType::Readwrite)]);
        user
    });
    let lease = greedy.grant(3_600);
    exceed_quota(&root, 3);

    let mut keys = 0..;
    // The other user takes many more locks than would fit if it kept them.
    for second in 0..120 {
        for member in 0..3 {
            fill(|_| put_leased(&greedy.at(member), keys.next().unwrap(), lease, 2_000));
        }
        assert!(locks_and_unlocks(&modest.at(second % 3)), "after {second} s");
        root.pass(SECOND);
    }
    assert!(evidence(&root, "member-share-exhausted").expect("a finding").contains("user `greedy`"));
}
