//! Consul's tokens.

use super::*;
use crate::consul::{address, await_blocked, dig, open_ports};
use hickory_proto::op::ResponseCode;
use hickory_proto::rr::RecordType;
use synod_consul::api::ENDPOINTS;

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
    let (method, target) = line.split_once(' ').expect("a method");
    until(line, || {
        let answer = ask(address(&cluster.configs[0]), method, target, &[("x-consul-token", token)], body);
        assert_ne!(answer.status, 400, "{line}: {}", answer.text);
        (answer.status != 429).then_some(answer.status != 403)
    })
}

fn prefix(prefix: &'static str, access: Type) -> Permission {
    Permission { scope: Scope::ConsulKeys.into(), ..keys("", prefix, access) }
}

#[test]
fn each_endpoint_needs_exactly_its_permission() {
    let (cluster, root) = start();
    let definition = r#"{"Name": "x", "Node": "x", "Address": "x", "TTL": "1h", "Status": "passing"}"#;
    for scope in [Scope::ConsulKeys, Scope::ConsulSessions, Scope::ConsulCatalog] {
        for access in [Type::Read, Type::Write] {
            root.set("app", &[if scope.has_keys() { prefix("", access) } else { scoped(scope, "", access) }]);
            for name in ENDPOINTS.iter().map(|endpoint| endpoint.name()) {
                let fits = |own| own == scope && name.starts_with("GET") == (access == Type::Read);
                let expected = match name.split('/').skip(2).collect::<Vec<_>>()[..] {
                    ["status" | "txn", ..] | [_, "self" | "datacenters"] => true,
                    [_, "leave" | "force-leave" | "reload", ..] => false,
                    ["kv" | "synod", ..] => fits(Scope::ConsulKeys),
                    ["session", ..] => fits(Scope::ConsulSessions),
                    _ => fits(Scope::ConsulCatalog),
                };
                let line = format!("{name}{}?enable=false", if name.ends_with('/') { "any" } else { "" });
                let body = if name.ends_with("txn") { "[]" } else { definition };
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
