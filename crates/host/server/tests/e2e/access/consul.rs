//! Consul's tokens.

use super::*;
use crate::consul::{address, dig, open_ports};
use crate::consul_agent::Agent;
use hickory_proto::op::ResponseCode;
use hickory_proto::rr::RecordType;
use synod_server::agent::Stop;
use synod_server::{Founders, recover, restore_snapshot};

fn start() -> (Cluster, As) {
    let (cluster, endpoints) = Cluster::with(1, |config| {
        config.consul_dns_user = Some("app".into());
        open_ports(config);
    })
    .with_endpoints();
    let root = As::enabled(&endpoints[0]);
    root.add_user("app");
    (cluster, root)
}

fn is_permitted(address: &str, token: &str, line: &str, body: &str) -> bool {
    let (method, target) = line.split_once(' ').expect("a method");
    until(line, || {
        let answer = ask(address, method, target, &[("x-consul-token", token)], body);
        assert_ne!(answer.status, 400, "{line}: {}", answer.text);
        (answer.status != 429).then_some(answer.status != 403)
    })
}

/// Returns the permission for the services or nodes with a prefix.
fn names(kind: &str, prefix: &'static str, access: Type) -> Permission {
    Permission { scope: Scope::ConsulCatalog.into(), ..keys(kind, prefix, access) }
}

#[test]
fn tokens_and_the_user_for_dns_reach_the_member() {
    let (cluster, root) = start();
    root.set("app", &[names("service", "db", Type::Read)]);
    let config = &cluster.configs[0];
    for (target, expected) in [("db", true), ("db?token=app:wrong", false), ("vault", false)] {
        let line = format!("GET /v1/health/service/{target}");
        assert_eq!(is_permitted(address(config), "app:app", &line, ""), expected, "{line}");
    }
    let code = |name| dig(config, name, RecordType::A).0;
    assert_ne!(code("db.service.consul."), ResponseCode::Refused);
    assert_eq!(code("vault.service.consul."), ResponseCode::Refused);
}

#[test]
fn a_body_is_parsed_only_with_the_permission_and_up_to_a_number_of_values() {
    let (cluster, _) = start();
    let status = |token, target, body: &str| {
        until(target, || {
            let answer = ask(address(&cluster.configs[0]), "PUT", target, &[("x-consul-token", token)], body);
            Some(answer.status).filter(|status| *status != 429)
        })
    };
    let statuses = ["", "app:app", "root:root"].map(|token| status(token, "/v1/agent/check/register", "{"));
    assert_eq!(statuses, [403, 403, 400]);

    let many = json!({"Unknown": vec![0; 100_001]}).to_string();
    assert_eq!(status("root:root", "/v1/agent/check/register", &many), 413);
    assert_eq!(status("root:root", "/v1/kv/raw", &many), 200);
}

#[test]
fn an_agent_lends_its_permissions_only_to_dns_and_cannot_be_bypassed() {
    let (cluster, root) = start();
    let member = address(&cluster.configs[0]);
    let machine = root.add_user("machine");
    root.set("machine", &[names("node", "app", Type::Write), scoped(Scope::ConsulCatalog, "", Type::Read)]);
    root.set("app", &[names("service", "web", Type::Write)]);
    let agent = Agent::start(&cluster, |config| config.authorization = machine.authorization.clone());
    let local = address(&agent.ports);
    until("the agent joins", || dig(&agent.ports, "app.node.consul.", RecordType::A).1.pop());

    let web = r#"{"Name": "web", "Check": {"TCP": ":22", "Interval": "1h"}}"#;
    assert!(is_permitted(local, "app:app", "PUT /v1/agent/service/register", web));
    assert!(!is_permitted(local, "", "GET /v1/catalog/nodes", ""));
    assert!(!is_permitted(local, "app:app", "PUT /v1/agent/maintenance?enable=true", ""));
    assert!(!is_permitted(local, "app:wrong", "PUT /v1/agent/service/deregister/web", ""));
    assert!(!is_permitted(local, "app:app", "PUT /v1/agent/leave", ""));
    // The agent may not write `web` itself, so it publishes that with the application's token.
    assert!(is_permitted(member, "root:root", "PUT /v1/catalog/deregister", r#"{"Node": "app"}"#));
    let instances = || ask(member, "GET", "/v1/catalog/service/web", &[("x-consul-token", "root:root")], "");
    until("the service returns", || instances().text.contains("ServiceID").then_some(()));
    for node in ["app", "n1"] {
        let forged = format!("{node} 127.0.0.1 0");
        let headers = [("x-consul-token", "app:app"), ("synod-agent", &forged)];
        assert_eq!(ask(member, "PUT", "/relay/v1/agent/service/register", &headers, web).status, 400);
    }
}

#[test]
fn an_agent_stores_no_password_and_publishes_its_services_again_with_tickets() {
    let (cluster, endpoints) = Cluster::with(1, open_ports).with_endpoints();
    let member = address(&cluster.configs[0]);
    let login = synod_auth::basic_authorization("root", "root");
    let agent = Agent::start(&cluster, |config| config.authorization = Some(login));
    let register = |name: &str| {
        let body = json!({"Name": name}).to_string();
        assert!(is_permitted(address(&agent.ports), "root:root", "PUT /v1/agent/service/register", &body));
    };
    let path = agent.config.data_dir.join("AGENT");
    let file = || String::from_utf8_lossy(&std::fs::read(&path).expect("a file")).into_owned();
    register("early");
    assert!(!file().contains("root:root"));
    As::enabled(&endpoints[0]);
    until("the earlier registration gets its ticket", || file().contains("Ticket ").then_some(()));
    register("late");
    assert!(!file().contains("root:root"));

    let root = [("x-consul-token", "root:root")];
    let count =
        || ask(member, "GET", "/v1/catalog/services", &root, "").json().as_object().map(|it| it.len());
    let before = count();
    let _agent = agent.begin_restart(Stop::Leave, || assert_eq!(count(), before.map(|count| count - 2)));
    until("both services return", || (count() == before).then_some(()));

    let file = file();
    let ticket = file[file.find("Ticket ").expect("a ticket")..].lines().next().expect("a line");
    assert_eq!(ask(member, "GET", "/v1/kv/k", &[("authorization", ticket)], "").status, 403);
}

#[test]
fn the_tickets_of_an_agent_outlast_a_recovery_and_a_restore() {
    let (mut cluster, root) = start();
    let member = address(&cluster.configs[0]).to_owned();
    let login = synod_auth::basic_authorization("root", "root");
    let mut agent = Agent::start(&cluster, |config| config.authorization = Some(login));
    until("the agent joins", || dig(&agent.ports, "app.node.consul.", RecordType::A).1.pop());
    let is_listed = |name: &str| {
        let headers = [("x-consul-token", "root:root")];
        let answer = crate::client::exchange(&member, "GET", "/v1/catalog/services", &headers, "");
        answer.filter(|it| it.status == 200).map(|it| it.json().get(name).is_some())
    };

    for name in ["recovered", "restored"] {
        // This also gets the agent a ticket of the present cluster.
        let body = json!({"Name": name}).to_string();
        assert!(is_permitted(address(&agent.ports), "root:root", "PUT /v1/agent/service/register", &body));
        agent = agent.begin_restart(Stop::Leave, || {
            let file = cluster.directory.path().join("a.snapshot");
            std::fs::write(&file, snapshot(&root)).expect("written");
            cluster.down(0);
            let config = &mut cluster.configs[0];
            let old = std::mem::replace(&mut config.data_dir, file.with_file_name(name));
            let founder = Founders::One(&config.members[0]);
            match name {
                "recovered" => _ = recover(&old, &config.data_dir, None, |_| true).expect(name),
                _ => _ = restore_snapshot(&file, &config.data_dir, founder, None, None).expect(name),
            }
            cluster.up(0);
            assert!(!until("the catalog", || is_listed(name)));
        });
        until("the service returns", || is_listed(name)?.then_some(()));
    }
}

fn snapshot(client: &As) -> Vec<u8> {
    let request = framed(&pb::SnapshotRequest::default());
    let frames = client.grpc("/etcdserverpb.Maintenance/Snapshot", request, CALL).expect("a snapshot");
    let mut rest = &frames[..];
    let mut file = Vec::new();
    while let Some((&[_, length @ ..], after)) = rest.split_first_chunk::<5>() {
        let (message, next) = after.split_at(u32::from_be_bytes(length) as usize);
        file.extend(pb::SnapshotResponse::decode(message).expect("a part").blob);
        rest = next;
    }
    file
}

#[test]
fn a_restarted_agent_recognizes_a_token_while_no_member_runs() {
    let (mut cluster, _root) = start();
    let login = synod_auth::basic_authorization("root", "root");
    let agent = Agent::start(&cluster, |config| config.authorization = Some(login));
    until("the agent joins", || dig(&agent.ports, "app.node.consul.", RecordType::A).1.pop());
    let web = r#"{"Name": "web", "Check": {"TTL": "1h"}}"#;
    assert!(is_permitted(address(&agent.ports), "root:root", "PUT /v1/agent/service/register", web));

    let agent = agent.begin_restart(Stop::Restart, || cluster.down(0));
    let status = |token| {
        let headers = [("x-consul-token", token)];
        let path = "/v1/agent/check/pass/service:web";
        until("the agent", || crate::client::exchange(address(&agent.ports), "PUT", path, &headers, ""))
            .status
    };
    assert_eq!(["root:wrong", "root:root"].map(status), [500, 200]);
}
