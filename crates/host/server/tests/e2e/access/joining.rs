//! Attacks on a cluster before it is added as a group.

use super::*;
use crate::common::joining::{add_group, give_secret, invitation, waiting_group};
use crate::consul::{address, dig, open_ports};
use crate::referrals::{half_closed, open_zookeeper};
use hickory_proto::op::ResponseCode;
use hickory_proto::rr::RecordType;
use synod_server::{Access, PERMISSIONS};

const WAITING: &str = "until its group is added";

/// Tries to add a member without a login. That member would get the group's key, and all users.
fn intrude(endpoint: &str) -> client::Answer {
    let form = json!({"peerURLs": ["http://127.0.0.1:1"], "isLearner": true});
    ask(endpoint, "POST", "/v3/cluster/member/add", &[], &form.to_string())
}

fn await_refusal(first: &As, form: &Value, words: &str) {
    until(words, || {
        let answer = first.http("POST", "/v1/groups", form);
        assert_ne!(answer.status, 200, "{words}");
        answer.text.contains(words).then_some(())
    });
}

#[test]
fn a_cluster_that_strangers_could_administer_never_joins() {
    let (_first, root) = single();
    let (mut open, endpoints) = Cluster::start(1).with_endpoints();
    until("the stranger has a member", || {
        intrude(&endpoints[0]);
        let members = ask(&endpoints[0], "POST", "/v3/cluster/member/list", &[], "{}");
        members.text.contains("127.0.0.1:1\"").then_some(())
    });
    await_refusal(&root, &invitation(&endpoints[0]), "--group-secret-file");
    open.down(0);
    give_secret(&mut open.configs[0]);
    let refusal = open.try_up(0).expect_err("the secret comes too late").to_string();
    assert!(refusal.contains("synod.additional-group"), "{refusal}");
}

#[test]
fn a_waiting_group_serves_only_monitoring_also_after_a_restart_without_its_secret() {
    let (mut cluster, new) = waiting_group(|config| {
        open_ports(config);
        open_zookeeper(config);
    });
    cluster.down(0);
    cluster.configs[0].group_secret_file = None;
    let refusal = cluster.try_up(0).expect_err("it is not an ordinary cluster").to_string();
    assert!(refusal.contains("--group-secret-file"), "{refusal}");
    cluster.configs[0].cluster = "synod.additional-group".into();
    cluster.up(0);
    cluster.leader();
    let answer = |name: &str| match name.split(' ').collect::<Vec<_>>()[..] {
        [path] => format!("{:?}", raw_call(&new, path, framed(&()), CALL)),
        [method, path] => ask(&new, method, &path.replace(['{', '}'], ""), &[], "").text,
        _ => unreachable!("{name}"),
    };
    let routes = synod_service::member::http::Route::all().iter().map(|route| (route.name, route.access));
    let guarded = PERMISSIONS.iter().copied().chain(routes).filter(|(_, access)| *access != Access::Open);
    let mut served: Vec<_> =
        guarded.map(|(name, _)| name).filter(|name| !answer(name).contains(WAITING)).collect();
    served.sort_unstable();
    assert_eq!(
        served,
        [
            "/etcdserverpb.Cluster/MemberList",
            "/etcdserverpb.Maintenance/Status",
            "GET /cluster",
            "GET /diagnosis",
            "GET /status",
            "GET /v1/recovery",
        ]
    );
    for endpoint in synod_consul::api::ENDPOINTS {
        let (method, path) = endpoint.name().split_once(' ').expect("a method");
        assert!(ask(address(&cluster.configs[0]), method, path, &[], "").text.contains(WAITING), "{path}");
    }
    assert_eq!(half_closed(&cluster.configs[0], 1), 0);
    assert_eq!(dig(&cluster.configs[0], "db.service.consul.", RecordType::A).0, ResponseCode::ServFail);
}

#[test]
fn a_further_group_schedules_no_backups() {
    let (_new, new) = waiting_group(|config| config.backup_dir = Some(config.data_dir.with_extension("b")));
    let metrics = ask(&new, "GET", "/metrics", &[], "").text;
    assert!(metrics.contains("synod_client_connections") && !metrics.contains("synod_backup_"), "{metrics}");
}

#[test]
fn a_waiting_group_joins_only_a_cluster_with_its_secret_and_is_never_open() {
    let (_first, root) = single();
    let (_hostile, stranger) = single();
    let (_new, new) = waiting_group(|_| ());
    assert!(intrude(&new).text.contains(WAITING));
    let mut form = invitation(&new);
    for (secret, words) in
        [(json!("x".repeat(32)), "secret differs"), (json!(""), "too short"), (Value::Null, "--secret-file")]
    {
        form["secret"] = secret;
        await_refusal(&stranger, &form, words);
    }
    std::thread::scope(|scope| {
        let adding = scope.spawn(|| add_group(&root.endpoint, &root.headers(), &new));
        until("it is added", || {
            assert_ne!(intrude(&new).status, 200);
            adding.is_finished().then_some(())
        });
    });
    until("it needs a login", || intrude(&new).text.contains("user name is empty").then_some(()));
    await_refusal(&stranger, &invitation(&new), "not from this member's cluster");
    until("a repetition needs no secret", || (root.status("POST", "/v1/groups", &form) == 200).then_some(()));
}
