//! Invalid requests.

use super::*;

#[test]
fn bad_requests_get_a_status_and_a_reason() {
    let mut member = Member::new();
    for (line, body, status, text) in [
        ("PUT kv/", "", 400, "Missing key name"),
        ("POST kv/k", "", 405, "method POST not allowed"),
        ("GET kv/k?wait=5", "", 400, "Invalid wait time"),
        ("GET kv/k?dc=x", "", 500, "No path to datacenter"),
        ("PUT kv/k?datacenter=x", "", 500, "No path to datacenter"),
        ("PUT txn", r#"[{"Node": {"Verb": "set", "Node": {"Datacenter": "x"}}}]"#, 500, "No path to"),
        ("GET health/service/s?sg=x", "", 400, "Synod does not support federation"),
        ("PUT agent/force-leave/n?wan", "", 400, "Synod does not support federation"),
        ("GET agent/members?segment=x", "", 400, "Synod does not support network segments"),
        ("PUT catalog/deregister", r#"{"Node": "m", "PeerName": "x"}"#, 400, "Synod does not"),
        ("PUT session/create", r#"{"ServiceChecks": [{"Namespace": "x"}]}"#, 400, "Synod does not"),
        ("GET kv/k?ns=x", "", 400, "Synod does not support namespaces"),
        ("GET kv/k?filter=Key==k", "", 400, "This endpoint has no filters"),
        ("PUT kv/k?acquire=x", "", 500, "invalid session"),
        ("PUT kv/k", &"v".repeat(524_289), 413, "Value exceeds"),
        (&format!("PUT kv/{}", "k".repeat(70_000)), "", 413, "Key exceeds"),
        (&format!("DELETE kv/{}", "k".repeat(70_000)), "", 500, "A key must have"),
        ("PUT txn", "[1,2,3,4,5,6,7,8,9]", 413, "Transaction contains too many"),
        ("PUT session/create", r#"{"TTL": "9s"}"#, 500, "Invalid Session TTL"),
        ("PUT agent/service/register", r#"{"Name": "a\u0000"}"#, 500, "Names and IDs"),
        ("PUT agent/service/register", r#"{"Name": "a", "Port": 65536}"#, 400, "Request decode failed"),
        ("PUT agent/service/register", r#"{"Connect": {"SidecarService": {}}}"#, 400, "Synod does not"),
        ("PUT agent/check/register", r#"{"Name": "a", "UDP": "x"}"#, 400, "Synod does not"),
        ("PUT agent/check/pass/serfHealth", "", 500, "CheckID"),
        ("PUT agent/check/deregister/none", "", 404, "Unknown check"),
        ("PUT synod/agent/heartbeat", "{}", 400, "The request of the agent"),
        ("PUT acl/bootstrap", "", 400, "Synod does not support Consul's ACLs"),
    ] {
        let (got, why) = member.call(line, body);
        assert!(
            got == status && why.as_str().is_some_and(|why| why.starts_with(text)),
            "{line}: {got} {why}"
        );
    }
}

#[test]
fn a_field_that_would_change_an_answer_is_refused_unless_it_is_empty() {
    let check = |name: &str, value: Value| {
        let check = json!({"TCP": ":80", "Interval": "1s", "FailuresBeforeCritical": 3, name: value});
        json!({"Check": check})
    };
    for (mut body, expected) in [
        (json!({"Ports": [{"Name": "http", "Port": 80, "Default": true}]}), 400),
        (json!({"SocketPath": "/run/web"}), 400),
        (json!({"Locality": {"Region": "a"}}), 400),
        (json!({"AI": {"Role": "mcp-server"}}), 400),
        (json!({"Ports": [], "SocketPath": "", "Locality": null}), 200),
        (check("FailuresBeforeWarning", json!(1)), 400),
        (check("FailuresBeforeWarning", json!(3)), 200),
        (check("OutputMaxSize", json!(10)), 400),
        (check("Namespace", json!("other")), 400),
        (check("Definition", json!({"HTTP": "http://a"})), 400),
        (check("Definition", json!({"HTTP": "", "Interval": "0s"})), 200),
    ] {
        body["Name"] = "web".into();
        assert_eq!(Member::new().call("PUT agent/service/register", body.clone()).0, expected, "{body}");
    }
}

#[test]
fn a_check_in_the_catalog_is_refused_with_a_field_that_it_would_lose() {
    let unset = json!({"Interval": "0s", "Timeout": "0s", "Header": null, "TLSSkipVerify": false});
    for (mut check, expected) in [
        (json!({"Type": "session"}), 400),
        (json!({"Definition": {"SessionName": "leader"}}), 400),
        (json!({"Definition": {"DeregisterCriticalServiceAfter": "1m"}}), 400),
        (json!({"Interval": "10s"}), 400),
        (json!({"Type": "", "ExposedPort": 0, "Definition": unset}), 200),
    ] {
        check["Name"] = "up".into();
        check["Node"] = "m".into();
        let registration = json!({"Node": "m", "SkipNodeUpdate": true, "Check": check});
        assert_eq!(Member::new().call("PUT catalog/register", registration).0, expected, "{check}");
        let set = json!([{"Check": {"Verb": "set", "Check": check}}]);
        assert_eq!(Member::new().call("PUT txn", set).0, expected, "{check}");
    }
}

#[test]
fn a_large_value_is_refused_with_the_words_that_clients_match() {
    let set = json!([{"KV": {"Verb": "set", "Key": "k", "Value": "eHh4".repeat(200_000)}}]);
    let (status, why) = Member::new().call("PUT txn", set);
    assert_eq!(status, 413);
    assert!(["Value exceeds", "is too large"].iter().all(|words| why.to_string().contains(words)), "{why}");
}

#[test]
fn an_unknown_filter_is_an_error_even_without_results() {
    let mut member = Member::new();
    let deep = "(".repeat(40_000);
    for filter in [
        "Nothing == 1",
        "Node.Node matches x",
        "Service.Port == x",
        "Service.Tags == a",
        "x in Checks",
        &deep,
    ] {
        assert_eq!(member.call(&format!("GET health/service/none?filter={filter}"), "").0, 400, "{filter}");
    }
}

#[test]
fn damaged_requests_and_commands_never_panic_or_damage_the_state() {
    let mut member = Member::new().with_web();
    let id = member.session(json!({"Node": "n1", "Checks": ["up"]}));
    for (line, body) in [
        (r#"GET health/service/web?wait=1m1.5s&filter=not (Node.Meta["a"] != `b`)"#, json!(null)),
        ("PUT txn", json!([op("lock", "k", &id), op("unlock", "k", &id), op("delete-tree", "", "")])),
        ("PUT session/create", json!({"TTL": "10s", "Checks": ["serfHealth"]})),
        ("PUT agent/service/register?replace-existing-checks", json!({"Name": "s", "Check": {"TTL": "1s"}})),
        ("PUT catalog/deregister", json!({"Node": "n1", "ServiceID": "web"})),
    ] {
        for damaged in variants(format!("{line}\n{body}").as_bytes()) {
            let text = String::from_utf8_lossy(&damaged);
            let (line, body) = text.split_once('\n').unwrap_or_default();
            member.call(line, body);
        }
        if let Action::Write(command, _) = member.action(line, body.to_string().into()).expect("valid") {
            for damaged in variants(
                &Proposal { command, users_revision: None, author: Author::default(), limits: member.limits }
                    .to_log(),
            ) {
                drop(member.consul.apply(&member.context, damaged.into()).expect("a consistent state"));
            }
        }
    }
}

fn variants(valid: &[u8]) -> impl Iterator<Item = Vec<u8>> {
    let replacements = [&b""[..], b"\0", b"\x01", b"\x05", b"\xff", b"\"", b"99999999999999999999"];
    (0..valid.len())
        .flat_map(move |at| replacements.map(|new| [&valid[..at], new, &valid[at + 1..]].concat()))
}
