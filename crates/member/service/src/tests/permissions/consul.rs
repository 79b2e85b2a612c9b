//! Permissions for Consul's API and DNS.

use super::*;
use crate::member::Rejection;
use crate::member::consul::Response;
use crate::tests::client::consul::site;
use synod_consul::agent::Heartbeat;
use synod_consul::api::{ENDPOINTS, relayed};
use synod_consul::{Key, Query};
use synod_protocols::Wire;

/// Returns `root`, and `app`, whose permissions also apply to DNS.
fn root_and_app() -> (Client, Client) {
    let root = Client::root(Host::with(1, |config| {
        config.consul.agent = Some(site().agent);
        config.consul.dns_user = Some("app".into());
    }));
    let app = root.add_user("app");
    (root, app)
}

fn is_permitted(client: &Client, line: &str, body: impl AsRef<[u8]>) -> bool {
    match client.consul(line, body.as_ref().to_vec()) {
        Ok(reply) => {
            // The requests of agents are binary, and a denial precedes their decoding.
            assert!(reply.status != 400 || line.contains("/synod/agent/"), "{line}: {reply:?}");
            reply.status != 403
        }
        Err(Rejection::Access(_)) => false,
        Err(other) => panic!("{line}: {other}"),
    }
}

fn is_resolved(client: &Client, query: Query) -> bool {
    !matches!(client.nobody().resolve(query), Response::DnsDenied)
}

fn prefix(prefix: &'static str, access: PermissionType) -> Permission {
    Permission { scope: Scope::ConsulKeys.into(), ..keys("", prefix, access) }
}

/// Returns the permission for the services or nodes with a prefix.
fn names(kind: &str, prefix: &'static str, access: PermissionType) -> Permission {
    Permission { scope: Scope::ConsulCatalog.into(), ..keys(kind, prefix, access) }
}

#[test]
fn each_endpoint_needs_exactly_its_permission() {
    let (root, app) = root_and_app();
    let definition = r#"{"Name": "x", "Node": "x", "Address": "x", "TTL": "1h", "Status": "passing",
        "ServiceID": "x"}"#;
    for scope in [Scope::ConsulKeys, Scope::ConsulSessions, Scope::ConsulCatalog] {
        for access in [Read, Write] {
            let permissions = match (scope, access) {
                (Scope::ConsulKeys, _) => vec![prefix("", access)],
                (Scope::ConsulCatalog, Write) => {
                    vec![names("service", "", access), names("node", "", access)]
                }
                _ => vec![scoped(scope, "", access)],
            };
            root.permit("app", &permissions);
            let reads_catalog = (scope, access) == (Scope::ConsulCatalog, Read);
            assert_eq!(is_resolved(&app, Query::Node("n1".into())), reads_catalog);

            for name in ENDPOINTS.iter().map(|endpoint| endpoint.name()) {
                let fits = |own| own == scope && name.starts_with("GET") == (access == Read);
                let expected = match name.split('/').skip(2).collect::<Vec<_>>()[..] {
                    ["status" | "txn", ..] | [_, "self" | "datacenters"] | [.., "permissions"] => true,
                    [_, "leave" | "force-leave" | "reload", ..] => false,
                    ["synod", "agent", "dns"] => reads_catalog,
                    ["synod", "agent", _] => fits(Scope::ConsulCatalog),
                    ["kv" | "synod", ..] => fits(Scope::ConsulKeys),
                    ["session", ..] => fits(Scope::ConsulSessions),
                    _ => fits(Scope::ConsulCatalog),
                };
                let line = format!("{name}{}?enable=false", if name.ends_with('/') { "any" } else { "" });
                let body = if name.ends_with("txn") || name.ends_with("dns") { "[]" } else { definition };
                assert_eq!(is_permitted(&app, &line, body), expected, "{name}, {scope:?}, {access:?}");
                assert_eq!(is_permitted(&app.nobody(), &line, body), name.ends_with("/leader"), "{name}");
            }
        }
    }
}

#[test]
fn a_user_reaches_only_its_keys() {
    let (root, app) = root_and_app();
    root.permit("app", &[prefix("a/", Readwrite), prefix("r", Read), keys("", "b", Readwrite)]);
    for (line, body, expected) in [
        ("PUT /v1/kv/a/x", "", true),
        ("PUT /v1/kv/b", "", false),
        ("GET /v1/kv/a/?keys", "", true),
        ("GET /v1/kv/b?recurse", "", false),
        ("DELETE /v1/kv/?recurse", "", false),
        ("PUT /v1/txn", r#"[{"KV": {"Verb": "get-tree", "Key": "r"}}]"#, true),
        ("PUT /v1/txn", r#"[{"KV": {"Verb": "get-tree"}}]"#, false),
        ("PUT /v1/txn", r#"[{"KV": {"Verb": "delete", "Key": "r"}}]"#, false),
        ("PUT /v1/txn", r#"[{"Node": {"Verb": "get", "Node": {"Node": "n1"}}}]"#, false),
    ] {
        assert_eq!(is_permitted(&app, line, body), expected, "{line} {body}");
    }
}

#[test]
fn a_user_reaches_only_its_services_and_sessions() {
    let (root, app) = root_and_app();
    let own_service = scoped(Scope::ConsulCatalog, "", Write);
    root.permit("app", &[own_service, names("service", "db-", Readwrite), named(Scope::ConsulSessions, "")]);
    let created = root.consul("PUT /v1/session/create", "").unwrap();
    let session: Value = serde_json::from_slice(&created.body).unwrap();
    let id = session["ID"].as_str().expect("an id");

    let register = "PUT /v1/agent/service/register";
    let other_service = r#"[{"Service": {"Verb": "get", "Node": "n1", "Service": {"ID": "consul"}}}]"#;
    for (line, body, expected) in [
        (register, r#"{"Name": "app", "Check": {"TTL": "1h"}}"#, true),
        (register, r#"{"Name": "DB-1"}"#, true),
        (register, r#"{"Name": "apple"}"#, false),
        (register, r#"{"Name": "app", "Check": {"TCP": ":22", "Interval": "1h"}}"#, false),
        ("GET /v1/health/service/db-1", "", true),
        ("GET /v1/health/service/vault", "", false),
        ("PUT /v1/txn", other_service, false),
        (&format!("PUT /v1/session/renew/{id}"), "", false),
        (&format!("PUT /v1/session/destroy/{id}"), "", false),
    ] {
        assert_eq!(is_permitted(&app, line, body), expected, "{line} {body}");
    }
    assert_eq!(["db-1", "consul"].map(|name| is_resolved(&app, Query::Health(name.into()))), [true, false]);
}

#[test]
fn lists_leave_out_what_a_user_may_not_read() {
    let (root, app) = root_and_app();
    root.permit(
        "app",
        &[names("service", "seen", Read), names("node", "seen", Read), prefix("a/seen", Read)],
    );
    let created = root.consul("PUT /v1/session/create", "").unwrap();
    let session: Value = serde_json::from_slice(&created.body).unwrap();
    for name in ["seen", "hidden"] {
        let service = json!({"Name": name, "Check": {"TTL": "1h"}});
        root.consul("PUT /v1/agent/service/register", service.to_string()).unwrap();
        root.consul("PUT /v1/catalog/register", json!({"Node": name, "Address": "::1"}).to_string()).unwrap();
        root.consul(&format!("PUT /v1/kv/a/{name}/k?acquire={}", session["ID"].as_str().unwrap()), "")
            .unwrap();
    }

    for path in [
        "agent/services",
        "agent/checks",
        "agent/service/seen",
        "catalog/services",
        "catalog/nodes",
        "catalog/node/n1",
        "health/node/n1",
        "health/state/any",
        "kv/?recurse",
        "kv/a/?keys&separator=/",
        "synod/locks",
    ] {
        let body = app.consul(&format!("GET /v1/{path}"), "").unwrap().body;
        let text = String::from_utf8_lossy(&body);
        assert!(
            text.contains("seen") && !text.contains("hidden") && !text.contains("serf"),
            "{path}: {text}"
        );
    }
    assert_eq!(app.consul("GET /v1/agent/service/hidden", "").unwrap().status, 404);
    assert_eq!(app.consul("GET /v1/catalog/node/hidden", "").unwrap().body, "null");
}

#[test]
fn a_revocation_ends_a_blocking_query() {
    let (root, app) = root_and_app();
    root.permit("app", &[prefix("a", Read)]);
    let query = app.begin_consul("GET /v1/kv/a?index=999&wait=10m", "");
    assert_eq!(root.host().members[0].services().consul.blocking_queries(), 1);
    root.permit("app", &[]);
    assert!(matches!(query(), Err(Rejection::Access(_))));
}

#[test]
fn a_heartbeat_needs_the_permission_for_its_node() {
    let (root, app) = root_and_app();
    root.permit("app", &[names("node", "n1", Write)]);
    // Even with the permission, the member keeps its name.
    root.consul("PUT /v1/session/create", "").unwrap();
    for (node, expected) in [("n1", true), ("other", false)] {
        let agent = relayed::agent(node, "::1", Key::default()).expect("valid names");
        let agent = synod_consul::Agent { ttl_ms: 1, ..agent };
        let heartbeat = Heartbeat::of(agent);
        assert_eq!(
            is_permitted(&app, &format!("PUT {}", relayed::HEARTBEAT), heartbeat.to_bytes()),
            expected
        );
    }
}
