//! Permissions at members that do not know the current users and roles.

use crate::client::metric;
use crate::common::streams::{Stream, Watch};
use crate::common::*;
use std::time::Duration;
use synod_etcd::proto::authpb::UserAddOptions;
use synod_etcd::proto::etcdserverpb as pb;

/// Calls a method of the Auth service whose response has only a header.
pub(crate) fn change(endpoint: &str, method: &str, request: &impl prost::Message) {
    let path = format!("/etcdserverpb.Auth/{method}");
    let _: pb::AuthEnableResponse = call(endpoint, &path, request, CALL).expect(method);
}

pub(crate) fn enable(endpoint: &str) {
    let root =
        pb::AuthUserAddRequest { name: "root".into(), password: "secret".into(), ..Default::default() };
    change(endpoint, "UserAdd", &root);
    change(endpoint, "UserGrantRole", &pb::AuthUserGrantRoleRequest { user: root.name, role: "root".into() });
    change(endpoint, "AuthEnable", &pb::AuthEnableRequest {});
}

/// A cluster with permissions, and a member that was cut off before they were enabled.
struct Split {
    _cluster: Cluster,
    current: String,
    outdated: String,
    /// Names of the other members, in JSON.
    peers: String,
}

impl Split {
    fn new() -> Split {
        let cluster = Cluster::steady(3);
        let leader = cluster.leader();
        let current = cluster.endpoint(leader);
        let outdated = cluster.endpoint((leader + 1) % 3);
        let peers = format!(r#"["n{}","n{}"]"#, leader + 1, (leader + 2) % 3 + 1);
        assert_eq!(post_fault(&outdated, &format!(r#"{{"block":{peers}}}"#)).0, 200);
        put_surely(&current, "a", "1");
        enable(&current);
        Split { _cluster: cluster, current, outdated, peers }
    }

    fn heal(&self) {
        assert_eq!(post_fault(&self.outdated, &format!(r#"{{"unblock":{}}}"#, self.peers)).0, 200);
    }
}

/// Writes the value 2 to the key `a`.
fn put_as(endpoint: &str, authorization: &str) -> Option<crate::client::Answer> {
    let put = r#"{"key":"YQ==","value":"Mg=="}"#;
    crate::client::exchange(endpoint, "POST", "/v3/kv/put", &[("authorization", authorization)], put)
}

#[test]
fn a_watch_stream_accepts_a_token_once_its_member_has_caught_up() {
    let split = Split::new();
    let token = authenticate(&split.current, "root", "secret").expect("a token");
    let mut watch =
        Watch(Stream::open_with(&split.outdated, "/etcdserverpb.Watch/Watch", &[("token", &token)]));
    // The response shows that the stream no longer waits for the token's entry.
    watch.create(pb::WatchCreateRequest { key: "b".into(), ..Default::default() });
    split.heal();
    until("the member knows the token", || put_as(&split.outdated, &token).filter(|put| put.status == 200));
    let request = pb::WatchCreateRequest { key: "a".into(), ..Default::default() };
    watch.request(pb::watch_request::RequestUnion::CreateRequest(request));
    let created = until("a response", || Some(watch.0.next::<pb::WatchResponse>()).filter(|it| it.created));
    assert!(!created.canceled, "{created:?}");
}

#[test]
fn an_outdated_member_does_not_tell_a_user_that_it_has_no_name() {
    let split = Split::new();
    let endpoint = split.outdated.clone();
    let password = synod_server::basic_authorization("root", "secret");
    let put = std::thread::spawn(move || put_as(&endpoint, &password));
    let is_pending = || metric(&split.outdated, "etcd_server_proposals_pending") > Some(0);
    until("the put has arrived", || (is_pending() || put.is_finished()).then_some(()));
    split.heal();
    let answer = put.join().expect("no panic").expect("an answer").json();
    assert!(!answer.to_string().contains("user name is empty"), "{answer}");
}

#[test]
#[cfg(target_os = "linux")]
fn transactions_with_a_false_token_are_not_kept_decoded() {
    use pb::request_op::Request;
    const CALLS: usize = 40;
    let cluster = processes::Processes::start("raft", 1);
    let endpoint = cluster.endpoint(0);
    put_surely(&endpoint, "ready", "yes");
    let txn = |request| pb::TxnRequest {
        success: vec![pb::RequestOp { request: Some(request) }; 40],
        ..Default::default()
    };
    let read = Request::RequestRange(pb::RangeRequest { key: "k".into(), ..Default::default() });
    let body = synod_http_client::grpc::frame(&txn(Request::RequestTxn(txn(Request::RequestTxn(txn(read))))));
    let decoded_bytes = CALLS * 40 * 40 * 40 * size_of::<pb::RequestOp>();
    let call = || async {
        let stream = tokio::net::TcpStream::connect(&endpoint).await.expect("the member listens");
        // The member waits for the entry that the token names.
        let token = [("token", "false.999999")];
        call_with_metadata(stream, "/etcdserverpb.KV/Txn", &token, body.clone(), TIMEOUT)
            .await
            .expect("a status")
    };
    let resident = || until("metrics", || metric(&endpoint, "process_resident_memory_bytes"));
    let before = resident();
    let mut growth_max = 0;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    std::thread::scope(|scope| {
        let calls: Vec<_> =
            (0..CALLS).map(|_| scope.spawn(|| assert!(runtime.block_on(call()).is_err()))).collect();
        until("all calls end", || {
            growth_max = resident().saturating_sub(before).max(growth_max);
            calls.iter().all(|call| call.is_finished()).then_some(())
        });
    });
    assert!(growth_max < decoded_bytes as u64 / 2, "{growth_max} of {decoded_bytes} bytes were kept");
}

#[test]
fn a_watch_that_an_outdated_member_has_permitted_receives_nothing_later() {
    let split = Split::new();
    let mut watch = Watch::prefix(&split.outdated, "a", 0);
    split.heal();
    // The member may apply the put before the later entries. That change was not protected.
    let token = authenticate(&split.current, "root", "secret").expect("a token");
    assert_eq!(put_as(&split.current, &token).expect("an answer").status, 200);
    let ended = until("the watch ends", || {
        let response: pb::WatchResponse = watch.0.next();
        assert!(response.events.iter().filter_map(|event| event.kv.as_ref()).all(|kv| kv.value == "1"));
        response.canceled.then_some(response)
    });
    assert!(ended.cancel_reason.contains("user name is empty"), "{ended:?}");
}

pub(crate) fn authenticate(endpoint: &str, name: &str, password: &str) -> Answer<String> {
    let request = pb::AuthenticateRequest { name: name.into(), password: password.into() };
    call(endpoint, "/etcdserverpb.Auth/Authenticate", &request, CALL)
        .map(|response: pb::AuthenticateResponse| response.token)
}

#[test]
fn a_user_without_a_password_never_logs_in() {
    let cluster = Cluster::start(1);
    let endpoint = cluster.endpoint(0);
    put_surely(&endpoint, "ready", "yes");
    let options = Some(UserAddOptions { no_password: true });
    change(
        &endpoint,
        "UserAdd",
        &pb::AuthUserAddRequest { name: "ann".into(), options, ..Default::default() },
    );
    let empty = pb::AuthUserChangePasswordRequest {
        name: "ann".into(),
        password: String::new(),
        ..Default::default()
    };
    change(&endpoint, "UserChangePassword", &empty);
    enable(&endpoint);
    assert!(authenticate(&endpoint, "ann", "").is_err());
}

#[test]
fn a_hashed_password_does_not_become_an_empty_one() {
    let cluster = Cluster::start(1);
    let endpoint = cluster.endpoint(0);
    put_surely(&endpoint, "ready", "yes");
    let post = |path, body| crate::client::exchange(&endpoint, "POST", path, &[], body).expect(path).status;
    let hashed = r#"{"name":"ann","hashedPassword":"JDJhJDEw"}"#;
    assert_eq!(post("/v3/auth/user/add", hashed), 400);
    assert_eq!(post("/v3/auth/user/add", r#"{"name":"ann","password":"own"}"#), 200);
    assert_eq!(post("/v3/auth/user/changepw", hashed), 400);
    enable(&endpoint);
    assert!(authenticate(&endpoint, "ann", "").is_err() && authenticate(&endpoint, "ann", "own").is_ok());
}

#[test]
fn logins_that_would_be_late_are_refused_without_a_hash() {
    let cluster = Cluster::start(1);
    let endpoint = cluster.endpoint(0);
    put_surely(&endpoint, "ready", "yes");
    enable(&endpoint);
    let request = pb::AuthenticateRequest { name: "root".into(), password: "a guess".into() };
    let is_refused = || {
        let path = "/etcdserverpb.Auth/Authenticate";
        let wait = Duration::from_millis(500);
        let answer: Answer<pb::AuthenticateResponse> = call(&endpoint, path, &request, wait);
        format!("{answer:?}").contains("too many requests")
    };
    until("a login is refused in time", || {
        std::thread::scope(|scope| {
            let logins: Vec<_> = (0..48).map(|_| scope.spawn(is_refused)).collect();
            logins.into_iter().any(|login| login.join().expect("no panic")).then_some(())
        })
    });
    authenticate(&endpoint, "root", "secret").expect("the queue is empty");
}
