//! Services, checks, members and their names in DNS.

use super::*;
use synod_consul::Status;
use synod_consul::dns::{Directory, Lookup, lookup, targets};

#[test]
fn a_failed_member_loses_its_sessions_and_joins_again() {
    let mut member = Member::new();
    let agent = member.site.agent.clone();
    member.session(json!({}));
    let independent = member.session(json!({"Checks": []}));
    assert!(matches!(member.consul.lease_of(&agent), Ok(Some(_))));
    member.expire(MEMBER_TTL);
    assert_eq!(member.column("session/list", "/ID"), json!([independent]));
    assert_eq!(
        member.call("PUT session/create", ""),
        (500, "Check 'serfHealth' is in critical state".into())
    );
    assert_eq!(member.consul.lease_of(&agent), Ok(None));
    member.join(&agent).expect("its own name");
    assert_eq!(member.column("agent/members", "/Status"), json!([1]));
}

#[test]
fn another_member_gets_a_node_name_only_after_its_holder_has_failed() {
    let mut member = Member::new();
    let other = Agent { role: Role::Member { id: NodeId(2), port: 1 }, ..member.site.agent.clone() };
    assert!(member.join(&other).is_err());
    member.expire(MEMBER_TTL);
    assert!(member.join(&other).is_ok());
}

#[test]
fn a_silent_ttl_check_becomes_critical_and_then_removes_its_service() {
    let mut member = Member::new();
    let service = json!({"name": "s", "check": {"ttl": "2s", "deregister_critical_service_after": "2m"}});
    member.put("agent/service/register", service.clone());
    member.put("agent/check/pass/service:s", "");
    member.put("agent/service/register", service);
    assert_eq!(member.expire(Duration::from_secs(120)), 0);
    assert_eq!(member.column("health/checks/s", "/Status"), json!(["passing"]));
    member.expire(Duration::from_secs(2));
    assert_eq!(member.column("health/checks/s", "/Status"), json!(["critical"]));
    member.expire(Duration::from_secs(120));
    assert_eq!([member.get("agent/services"), member.get("agent/checks")], [json!({}), json!({})]);
}

#[test]
fn a_stale_member_cannot_renew_a_check_whose_result_has_changed() {
    let mut member = Member::new();
    member.put("agent/check/register", json!({"Name": "c", "TTL": "1s", "Status": "passing"}));
    let node = "m".into();
    let id = "c".into();
    let output = String::new();
    let pass = Command::UpdateCheck { node, id, status: Status::Passing, output };
    let lease = member.consul.renewal_for(&pass, &member.author).expect("memory").expect("nothing changes");
    member.put("agent/check/warn/c", "");
    assert_eq!(
        (member.consul.table().leases().ttl(lease), member.consul.renewal_for(&pass, &member.author)),
        (None, Ok(None))
    );
}

#[test]
fn a_script_check_stays_critical() {
    let mut member = Member::new();
    member.put("agent/check/register", json!({"Name": "c", "TTL": "1s", "Status": "passing"}));
    member.put("agent/check/register", json!({"Name": "c", "Args": ["true"], "Status": "passing"}));
    assert_eq!(member.call("PUT agent/check/pass/c", "").0, 500);
    assert!(member.column("health/state/critical", "/Output").to_string().contains("never runs"));
}

#[test]
fn parameters_and_filters_select_instances() {
    let mut member = Member::new().with_web();
    for (query, ports) in [
        ("passing", &[1][..]),
        ("tag=a&tag=B", &[1]),
        ("node-meta=rack:warning", &[2]),
        ("filter=a in Service.Tags and Service.Port != 1", &[2]),
        ("filter=Service.Tags is empty or Service.Port==1 and Node.Node == n2", &[3]),
        ("filter=not (Checks.Status == critical or Service.Tags contains `b`)", &[2]),
        (r#"filter=Service.Meta["v-1"] == "warning""#, &[2]),
        ("filter=Service.Meta.none != x and rack in Node.Meta and b not in Service.Tags", &[2, 3]),
    ] {
        assert_eq!(
            member.column(&format!("health/service/WEB?{query}"), "/Service/Port"),
            json!(ports),
            "{query}"
        );
    }
    assert_eq!(member.get("catalog/services?filter=ServicePort == 2"), json!({"web": ["a"]}));
}

#[test]
fn dns_keeps_warnings_and_drops_critical_instances() {
    let mut member = Member::new().with_web();
    member.put("agent/service/register", json!({"Name": "db", "Address": "10.0.0.9"}));
    let meaning = |name: &str| lookup(&name.split('.').collect::<Vec<_>>(), "dc1");
    for (name, expected) in [
        ("web.service.consul", &["n1.node.dc1.consul", "n2.node.dc1.consul"][..]),
        ("b.web.service.dc1.consul", &["n1.node.dc1.consul"]),
        ("b.web.service.dc1.dc.consul", &["n1.node.dc1.consul"]),
        ("_web._b.service.consul", &["n1.node.dc1.consul"]),
        ("n3.node.consul", &["n3.node.dc1.consul"]),
        ("_db._tcp.consul", &["0a000009.addr.dc1.consul"]),
    ] {
        let Lookup::Catalog(query, tag) = meaning(name) else { panic!("{name}") };
        let found = targets(&member.read(&query).items, tag.as_deref(), "dc1");
        assert_eq!(found.iter().map(|target| &target.name).collect::<Vec<_>>(), expected, "{name}");
    }
    assert_eq!(
        ["0a000009.addr.dc1.consul", "web.service.dc2.consul", "service.consul", "example.org"].map(meaning),
        [Lookup::Address([10, 0, 0, 9].into()), Lookup::Unknown, Lookup::Parent, Lookup::Foreign]
    );
}

#[test]
fn dns_prefers_the_tagged_address_of_each_family() {
    let mut member = Member::new();
    let tagged = json!({"lan_ipv6": {"Address": "::3"}, "wan_ipv4": {"Address": "10.0.0.9"}});
    for (service, expected) in [
        (json!({"Service": "web"}), &["10.0.0.1", "::1"][..]),
        (json!({"Service": "web", "Address": "10.0.0.2"}), &["10.0.0.2"]),
        (json!({"Service": "web", "Address": "10.0.0.3", "TaggedAddresses": tagged}), &["10.0.0.3", "::3"]),
    ] {
        let node = json!({
            "Node": "n", "Address": "10.0.0.1", "TaggedAddresses": {"lan_ipv6": "::1"}, "Service": service,
        });
        member.put("catalog/register", node);
        let found = Directory::new(&member.read(&Query::Health("web".into())).items, None, "dc1").records();
        assert_eq!(Vec::from_iter(found.ipv4.iter().chain(&found.ipv6).map(ToString::to_string)), expected);
    }
}

#[test]
fn the_tags_that_checks_repeat_count_against_the_size_of_a_result() {
    let mut member = Member::new();
    member.site.limits.ops_max = 16;
    let tags = vec![""; 1_000];
    let checks = vec![json!({"TTL": "1m"}); 16];
    member.put("agent/service/register", json!({"Name": "web", "Tags": tags, "Checks": checks}));
    member.limits.bytes_max = 100_000;
    assert_eq!(member.call("GET catalog/service/web", "").0, 200);
    assert_eq!(member.call("GET health/service/web", "").0, 413);
    assert_eq!(member.call("GET health/state/any", "").0, 413);
}

#[test]
fn a_registration_with_the_check_of_another_node_is_refused() {
    let body = json!({"Node": "a", "Address": "10.0.0.1", "Check": {"Node": "b", "Name": "up"}});
    assert_eq!(Member::new().call("PUT catalog/register", body).0, 500);
}

#[test]
fn the_records_of_a_member_are_no_client_data() {
    let has_data = |member: &Member| member.consul.has_client_data().expect("a consistent state");
    let mut member = Member::new();
    assert!(!has_data(&member));
    member.put("kv/k", "v");
    assert!(has_data(&member) && has_data(&Member::new().with_web()));
}

#[test]
fn the_checks_of_a_new_session_count_against_the_size_of_a_result() {
    let mut member = Member::new();
    let check = json!({"Name": "a", "TTL": "1m", "Status": "passing", "Notes": "n".repeat(10_000)});
    member.put("agent/check/register", check);
    member.limits.bytes_max = 5_000;
    assert_eq!(member.call("PUT session/create", json!({"Checks": ["a"]})).0, 413);
}
