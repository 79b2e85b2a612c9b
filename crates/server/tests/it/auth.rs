//! Permissions at members that do not know the current users and roles.

use crate::common::streams::Watch;
use crate::common::*;
use std::time::Duration;
use synod_etcd::proto::authpb::UserAddOptions;
use synod_etcd::proto::etcdserverpb as pb;

/// Calls a method of the Auth service whose response has only a header.
fn change(endpoint: &str, method: &str, request: &impl prost::Message) {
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

#[test]
fn a_watch_that_an_outdated_member_has_permitted_receives_nothing_later() {
    let cluster = Cluster::steady(3);
    let leader = cluster.leader();
    let (current, outdated) = (cluster.endpoint(leader), cluster.endpoint((leader + 1) % 3));
    let names = format!(r#"["n{}","n{}"]"#, leader + 1, (leader + 2) % 3 + 1);
    assert_eq!(post_fault(&outdated, &format!(r#"{{"block":{names}}}"#)).0, 200);
    put_surely(&current, "a", "1");
    enable(&current);
    let mut watch = Watch::prefix(&outdated, "a", 0);
    assert_eq!(post_fault(&outdated, &format!(r#"{{"unblock":{names}}}"#)).0, 200);
    // The member may apply the put before the later entries. That change was not protected.
    let token = authenticate(&current, "root", "secret").expect("a token");
    let put = r#"{"key":"YQ==","value":"Mg=="}"#;
    let answer = crate::client::exchange(&current, "POST", "/v3/kv/put", &[("authorization", &token)], put);
    assert_eq!(answer.expect("an answer").status, 200);
    let ended = until("the watch ends", || {
        let response: pb::WatchResponse = watch.0.next();
        assert!(response.events.iter().filter_map(|event| event.kv.as_ref()).all(|kv| kv.value == "1"));
        response.canceled.then_some(response)
    });
    assert!(ended.cancel_reason.contains("user name is empty"), "{ended:?}");
}

#[test]
fn a_watch_that_began_before_permissions_were_enabled_continues() {
    let cluster = Cluster::start(1);
    let endpoint = cluster.endpoint(0);
    put_surely(&endpoint, "b", "1");
    let mut watch = Watch::prefix(&endpoint, "a", 0);
    get_surely(&endpoint, "b");
    enable(&endpoint);
    let token = authenticate(&endpoint, "root", "secret").expect("a token");
    let put = r#"{"key":"YQ==","value":"Mg=="}"#;
    crate::client::exchange(&endpoint, "POST", "/v3/kv/put", &[("authorization", &token)], put);
    assert_eq!(watch.values(1)[0].1, "2");
}

fn authenticate(endpoint: &str, name: &str, password: &str) -> Answer<String> {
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
    let request = pb::AuthenticateRequest { name: "root".into(), password: "secret".into() };
    let is_refused = || {
        let (path, wait) = ("/etcdserverpb.Auth/Authenticate", Duration::from_millis(500));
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
