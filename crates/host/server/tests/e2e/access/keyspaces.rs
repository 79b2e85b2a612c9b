//! Permissions for keyspaces and events, also at members that are cut off.

use super::*;
use crate::common::processes::Processes;
use Type::{Read, Readwrite, Write};

#[test]
fn a_user_reaches_only_the_keys_of_its_prefixes() {
    let (_cluster, root) = single();
    let ann = root.add_user("ann");
    for name in ["linearizable", "sequential", "causal", "eventual"] {
        root.create(name, name);
        root.set("ann", &[keys(name, "m", Readwrite), keys(name, "r", Read), keys(name, "w", Write)]);
        ["a", "m1", "r1", "w1"].iter().for_each(|key| assert_eq!(root.put(name, key, "1"), 200));
        assert_eq!(
            ["a", "m1", "r1", "w1"].map(|key| ann.put(name, key, "2")),
            [403, 200, 403, 200],
            "{name}"
        );
        let get = |rest: &str| ann.get(&format!("/v1/keyspaces/{name}/keys{rest}"));
        let reads = ["/a", "/m1", "/r1", "/w1", "", "?prefix=m", "?prefix=w", "?prefix=&prefix=m"];
        assert_eq!(reads.map(|rest| get(rest).status), [403, 200, 200, 403, 403, 200, 403, 403], "{name}");
        // The cursor of another list does not lead out of the prefix.
        let first = root.get(&format!("/v1/keyspaces/{name}/keys?limit=1")).json();
        let page = get(&format!("?prefix=r&after={}", first["next"].as_str().expect("a cursor"))).json();
        assert_eq!(page["keys"].as_array().map(Vec::len), Some(1), "{name}: {page}");
        let batch = json!({"writes": [{"key": "m2", "value": "1"}, {"key": "r1", "value": "1"}]});
        assert_eq!(ann.status("POST", &format!("/v1/keyspaces/{name}/batch"), &batch), 403);
        assert_eq!(get("/m2").json()["value"], Value::Null, "no part of the batch was written");
        let guess = json!({"value": "3", "if": {"value": "2"}});
        assert_eq!(
            ann.status("PUT", &format!("/v1/keyspaces/{name}/keys/w1"), &guess),
            403,
            "a condition reads"
        );
    }
}

#[test]
fn a_stream_of_events_ends_when_authentication_is_enabled() {
    let (_cluster, endpoints) = Cluster::start(1).with_endpoints();
    let root = As::root(&endpoints[0]);
    let mut events = client::events(&root.endpoint);
    events.next().expect("the stream has begun");
    root.change("AuthEnable", &pb::AuthEnableRequest {});
    root.create("hidden", "linearizable");
    assert!(events.all(|event| !event.to_string().contains("hidden")));
}

/// Cuts or heals all links of a member.
fn fault(root: &As, cluster: &Cluster, member: usize, change: &str) {
    let others: Vec<_> = (0..3).filter(|i| *i != member).map(|i| &cluster.configs[i].name).collect();
    assert_eq!(root.at(&cluster.endpoint(member)).status("POST", "/fault", &json!({change: others})), 200);
}

#[test]
fn weak_keyspaces_stay_available_in_a_partition_by_the_last_known_permissions() {
    let cluster = Cluster::steady(3);
    let leader = cluster.leader();
    let root = As::enabled(&cluster.endpoint(leader));
    let alone = (leader + 1) % 3;
    let ann = root.add_user("ann").at(&cluster.endpoint(alone));
    root.set("ann", &[keys("feed", "a", Readwrite)]);
    root.create("feed", "causal");
    assert_eq!(root.at(&ann.endpoint).put("feed", "a0", "1"), 200);
    fault(&root, &cluster, alone, "block");
    root.set("ann", &[]);
    // This is the first login of the user at that member.
    assert_eq!([ann.put("feed", "a1", "1"), ann.get("/v1/keyspaces/feed/keys/a1").status], [200, 200]);
    assert_eq!([ann.put("feed", "b", "1"), ann.nobody().put("feed", "a1", "1")], [403, 401]);
    ann.grpc("/etcdserverpb.Maintenance/Status", framed(&()), CALL).expect("the status needs no quorum");
    fault(&root, &cluster, alone, "unblock");
    until("the member learns of the revocation", || (ann.put("feed", "a1", "2") == 403).then_some(()));
}

#[test]
fn a_member_that_restarts_alone_after_a_crash_still_checks_permissions() {
    let mut cluster = Processes::start("raft", 3);
    let leader = cluster.lead();
    let root = As::root(cluster.configs[leader].client_address());
    root.create("feed", "causal");
    root.change("AuthEnable", &pb::AuthEnableRequest {});
    assert_eq!(root.put("feed", "k", "secret"), 200);
    // The member stores its state within about a second. Only the restart shows if it has.
    until("the permissions survive a crash", || {
        std::thread::sleep(Duration::from_secs(3));
        cluster.kill_all();
        cluster.up(leader);
        let anonymous = || client::page(&root.endpoint, "/status").filter(|(status, _)| *status != 503);
        let is_closed = until("the member answers", anonymous).0 == 401;
        if !is_closed {
            (1..3).for_each(|i| cluster.up((leader + i) % 3));
            until("it has replayed its log", || anonymous().filter(|(status, _)| *status == 401));
        }
        is_closed.then_some(())
    });
    assert_eq!(root.nobody().get("/v1/keyspaces/feed/keys/k").status, 401);
    assert_eq!(root.get("/v1/keyspaces/feed/keys/k").json()["value"], "secret");
}
