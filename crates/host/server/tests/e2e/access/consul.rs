//! Consul's tokens.

use super::*;
use crate::consul::{address, await_blocked, dig, open_ports};
use crate::consul_agent::Agent;
use hickory_proto::op::ResponseCode;
use hickory_proto::rr::RecordType;
use synod_consul::agent::Heartbeat;
use synod_consul::api::{ENDPOINTS, relayed};
use synod_consul::{Index, Key};
use synod_protocols::Wire;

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

fn is_permitted(cluster: &Cluster, token: &str, line: &str, body: &str) -> bool {
    is_permitted_at(address(&cluster.configs[0]), token, line, body)
}

fn is_permitted_at(address: &str, token: &str, line: &str, body: &str) -> bool {
    let (method, target) = line.split_once(' ').expect("a method");
    until(line, || {
        let answer = ask(address, method, target, &[("x-consul-token", token)], body);
        // The requests of agents are binary, and a denial precedes their decoding.
        assert!(answer.status != 400 || line.contains("/synod/agent/"), "{line}: {}", answer.text);
        (answer.status != 429).then_some(answer.status != 403)
    })
}

fn prefix(prefix: &'static str, access: Type) -> Permission {
    Permission { scope: Scope::ConsulKeys.into(), ..keys("", prefix, access) }
}

/// Returns the permission for the services or nodes with a prefix.
fn names(kind: &str, prefix: &'static str, access: Type) -> Permission {
    Permission { scope: Scope::ConsulCatalog.into(), ..keys(kind, prefix, access) }
}

#[test]
fn each_endpoint_needs_exactly_its_permission() {
    let (cluster, root) = start();
    let definition = r#"{"Name": "x", "Node": "x", "Address": "x", "TTL": "1h", "Status": "passing",
        "ServiceID": "x"}"#;
    for scope in [Scope::ConsulKeys, Scope::ConsulSessions, Scope::ConsulCatalog] {
        for access in [Type::Read, Type::Write] {
            root.set(
                "app",
                &match (scope, access) {
                    (Scope::ConsulKeys, _) => vec![prefix("", access)],
                    (Scope::ConsulCatalog, Type::Write) => {
                        vec![names("service", "", access), names("node", "", access)]
                    }
                    _ => vec![scoped(scope, "", access)],
                },
            );
            for name in ENDPOINTS.iter().map(|endpoint| endpoint.name()) {
                let fits = |own| own == scope && name.starts_with("GET") == (access == Type::Read);
                let expected = match name.split('/').skip(2).collect::<Vec<_>>()[..] {
                    ["status" | "txn", ..] | [_, "self" | "datacenters"] => true,
                    [_, "leave" | "force-leave" | "reload", ..] => false,
                    ["synod", "agent", "dns"] => (scope, access) == (Scope::ConsulCatalog, Type::Read),
                    ["synod", "agent", _] => fits(Scope::ConsulCatalog),
                    ["kv" | "synod", ..] => fits(Scope::ConsulKeys),
                    ["session", ..] => fits(Scope::ConsulSessions),
                    _ => fits(Scope::ConsulCatalog),
                };
                let line = format!("{name}{}?enable=false", if name.ends_with('/') { "any" } else { "" });
                let body = if name.ends_with("txn") || name.ends_with("dns") { "[]" } else { definition };
                assert_eq!(
                    is_permitted(&cluster, "app:app", &line, body),
                    expected,
                    "{name}, {scope:?}, {access:?}"
                );
                assert_eq!(is_permitted(&cluster, "", &line, body), name.ends_with("/leader"), "{name}");
            }
            let (code, _) = dig(&cluster.configs[0], "n1.node.consul.", RecordType::A);
            assert_eq!(code != ResponseCode::Refused, (scope, access) == (Scope::ConsulCatalog, Type::Read));
        }
    }
}

#[test]
fn a_token_reaches_only_the_keys_of_its_user() {
    let (cluster, root) = start();
    root.set(
        "app",
        &[prefix("a/", Type::Readwrite), prefix("r", Type::Read), keys("", "b", Type::Readwrite)],
    );
    for (line, body, expected) in [
        ("PUT /v1/kv/a/x", "", true),
        ("PUT /v1/kv/a/x?token=app:wrong", "", false),
        ("PUT /v1/kv/b", "", false),
        ("GET /v1/kv/a/?keys", "", true),
        ("GET /v1/kv/a?recurse", "", false),
        ("DELETE /v1/kv/?recurse", "", false),
        ("GET /v1/synod/locks", "", false),
        ("PUT /v1/txn", r#"[{"KV": {"Verb": "get-tree", "Key": "r"}}]"#, true),
        ("PUT /v1/txn", r#"[{"KV": {"Verb": "get-tree"}}]"#, false),
        ("PUT /v1/txn", r#"[{"KV": {"Verb": "delete", "Key": "r"}}]"#, false),
        ("PUT /v1/txn", r#"[{"Node": {"Verb": "get", "Node": {"Node": "n1"}}}]"#, false),
    ] {
        assert_eq!(is_permitted(&cluster, "app:app", line, body), expected, "{line} {body}");
    }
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
fn a_revocation_ends_a_blocking_query() {
    let (cluster, root) = start();
    root.set("app", &[prefix("a", Type::Read)]);
    let endpoint = address(&cluster.configs[0]).to_owned();
    let app = root.user("app").at(&endpoint);
    let query = std::thread::spawn(move || app.get("/v1/kv/a?index=999&wait=10m").status);
    await_blocked(&cluster.configs[0], 1);
    root.set("app", &[]);
    until("the query ends", || query.is_finished().then_some(()));
    assert_eq!(query.join().expect("an answer"), 403);
}

#[test]
fn a_token_reaches_only_the_services_and_sessions_of_its_user() {
    let (cluster, root) = start();
    root.set(
        "app",
        &[
            scoped(Scope::ConsulCatalog, "", Type::Write),
            names("service", "db-", Type::Readwrite),
            named(Scope::ConsulSessions, ""),
        ],
    );
    let session =
        root.at(address(&cluster.configs[0])).http("PUT", "/v1/session/create", &Value::Null).json();
    let id = session["ID"].as_str().expect("an id");
    let register = "PUT /v1/agent/service/register";
    for (line, body, expected) in [
        (register, r#"{"Name": "app", "Check": {"TTL": "1h"}}"#, true),
        (register, r#"{"Name": "DB-1"}"#, true),
        (register, r#"{"Name": "apple"}"#, false),
        (register, r#"{"Name": "app", "Check": {"TCP": ":22", "Interval": "1h"}}"#, false),
        ("GET /v1/health/service/db-1", "", true),
        ("GET /v1/health/service/vault", "", false),
        ("GET /v1/catalog/services", "", false),
        ("GET /v1/catalog/node/n1", "", false),
        (
            "PUT /v1/txn",
            r#"[{"Service": {"Verb": "get", "Node": "n1", "Service": {"ID": "consul"}}}]"#,
            false,
        ),
        (&format!("PUT /v1/session/renew/{id}"), "", false),
        (&format!("PUT /v1/session/destroy/{id}"), "", false),
    ] {
        assert_eq!(is_permitted(&cluster, "app:app", line, body), expected, "{line} {body}");
    }
    let code = |name| dig(&cluster.configs[0], name, RecordType::A).0;
    assert_ne!(code("db-1.service.consul."), ResponseCode::Refused);
    assert_eq!(code("consul.service.consul."), ResponseCode::Refused);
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
    assert!(is_permitted_at(local, "app:app", "PUT /v1/agent/service/register", web));
    assert!(!is_permitted_at(local, "", "GET /v1/catalog/nodes", ""));
    assert!(!is_permitted_at(local, "app:app", "PUT /v1/agent/maintenance?enable=true", ""));
    for node in ["app", "n1"] {
        let forged = format!("{node} 127.0.0.1 0");
        let headers = [("x-consul-token", "app:app"), ("synod-agent", &forged)];
        assert_eq!(ask(member, "PUT", "/relay/v1/agent/service/register", &headers, web).status, 500);
    }
}

#[test]
fn a_heartbeat_needs_the_permission_for_its_node() {
    let (cluster, root) = start();
    root.set("app", &[names("node", "n1", Type::Write)]);
    // Even with the permission, the member keeps its name.
    root.at(address(&cluster.configs[0])).http("PUT", "/v1/session/create", &Value::Null);
    for (node, expected) in [("n1", true), ("other", false)] {
        let agent = relayed::agent(node, "::1", Key::default()).expect("valid names");
        let heartbeat = Heartbeat {
            agent: synod_consul::Agent { ttl_ms: 1, ..agent },
            seen: Index(0),
            reports: Vec::new(),
        };
        let body = String::from_utf8(heartbeat.to_bytes().into()).expect("small numbers are ASCII");
        assert_eq!(
            is_permitted(&cluster, "app:app", &format!("PUT {}", relayed::HEARTBEAT), &body),
            expected
        );
    }
}
