//! Permissions by the names of services and nodes.

use super::*;
use synod_auth::Names;
use synod_consul::{Grants, Status};

/// Returns a user who may write the service with its name, and a node.
fn user(name: &str, node: &str) -> Author {
    Author {
        user: name.into(),
        grants: Some(Grants { services: Names::only(name), nodes: Names::only(node) }),
    }
}

/// Returns the agent `a`, where the user `vault` has a service and a session. `web` sends the next requests.
fn shared_machine() -> (Member, String) {
    let mut member = Member::new();
    member.enter(remote("a", "::1", 1));
    member.author = user("vault", "none");
    member
        .put("agent/service/register", json!({"Name": "vault", "Check": {"TTL": "1m", "Status": "passing"}}));
    let session = member.session(json!({}));
    member.author = user("web", "none");
    (member, session)
}

#[test]
fn a_user_cannot_redirect_another_service_or_end_its_session() {
    let (mut member, session) = shared_machine();
    let disguised = json!({"ID": "vault", "Service": "web"});
    let before = member.consul.index();
    for (target, body) in [
        ("agent/service/register", json!({"Name": "VAULT", "ID": "web"})),
        ("agent/service/register", json!({"Name": "web", "ID": "vault"})),
        ("agent/service/register", json!({"Name": "web", "Check": {"CheckID": "serfHealth", "TTL": "1s"}})),
        (
            "agent/service/register",
            json!({"Name": "web", "Check": {"CheckID": "service:vault", "TTL": "1s"}}),
        ),
        ("agent/service/deregister/vault", json!(null)),
        ("agent/service/maintenance/vault?enable=true", json!(null)),
        ("agent/maintenance?enable=true", json!(null)),
        ("agent/check/register", json!({"Name": "c", "TTL": "1s"})),
        ("agent/check/register", json!({"Name": "c", "TTL": "1s", "ServiceID": "vault"})),
        ("agent/check/fail/service:vault", json!(null)),
        ("agent/check/deregister/serfHealth", json!(null)),
        ("catalog/register", json!({"Node": "a", "Address": "::6", "Service": {"Service": "web"}})),
        ("catalog/deregister", json!({"Node": "a"})),
        ("txn", json!([{"Service": {"Verb": "delete", "Node": "a", "Service": disguised}}])),
        (&format!("session/destroy/{session}"), json!(null)),
    ] {
        assert_eq!(member.call(&format!("PUT {target}"), body.clone()).0, 403, "{target} {body}");
    }
    assert_eq!(member.consul.index(), before);
}

#[test]
fn a_user_manages_its_own_service_and_session_without_a_permission_for_the_node() {
    let (mut member, _) = shared_machine();
    member.put(
        "agent/service/register?replace-existing-checks",
        json!({"Name": "Web", "ID": "1", "Check": {"TTL": "1s"}}),
    );
    member.put("agent/check/pass/service:1", "");
    member.put("agent/service/maintenance/1?enable=true", "");
    member.put("agent/service/deregister/1", "");
    let session = member.session(json!({}));
    member.put(&format!("session/destroy/{session}"), "");
}

#[test]
fn only_its_owner_keeps_a_ttl_check_passing() {
    let (member, _) = shared_machine();
    let id = "service:vault".into();
    let pass = Command::UpdateCheck { node: "a".into(), id, status: Status::Passing, output: String::new() };
    let renews = |name| member.consul.renewal_for(&pass, &user(name, "none")).expect("memory").is_some();
    assert_eq!(["vault", "web"].map(renews), [true, false]);
}

#[test]
fn a_permission_for_a_node_does_not_reach_a_member() {
    let (mut member, _) = shared_machine();
    for (node, status) in [("a", 200), ("m", 403)] {
        member.author = user("web", node);
        assert_eq!(member.call("PUT catalog/deregister", json!({"Node": node})).0, status);
    }
}
