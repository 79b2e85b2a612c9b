//! Clients of the first group's data at a member of another group. `synod`'s tests add TLS and ACLs.

use crate::backup::{restored, save};
use crate::client::{ask, exchange};
use crate::common::joining::{add_group, waiting_group};
use crate::common::streams::Watch;
use crate::common::*;
use crate::consul::{address, await_blocked, dig, open_ports, surely};
use crate::limits::figure;
use hickory_proto::op::ResponseCode;
use hickory_proto::rr::RecordType;
use serde_json::{Value, json};
use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream};
use synod_etcd::proto::etcdserverpb as pb;
use synod_server::{Config, local_addresses};
use synod_zookeeper::protocol::{ConnectRequest, Create, Request, split_frame};

pub(crate) fn open_zookeeper(config: &mut Config) {
    config.zookeeper.listen = Some(local_addresses(1).expect("a port")[0].to_string());
}

/// Sends ZooKeeper's handshake and some writes, without waiting for replies.
fn begin_session(config: &Config, writes: i32) -> TcpStream {
    let mut frames = Vec::new();
    ConnectRequest { timeout_ms: 40_000, ..Default::default() }.encode(&mut frames);
    (1..=writes).for_each(|xid| Request::Create(Create::new("/a", "".into(), 0)).encode(xid, &mut frames));
    let mut stream =
        TcpStream::connect(config.zookeeper.listen.as_ref().expect("a port")).expect("it listens");
    stream.write_all(&frames).expect("sent");
    stream
}

/// Begins a session, and closes the sending side at once. Returns the number of frames that still arrive.
pub(crate) fn half_closed(config: &Config, writes: i32) -> usize {
    let mut stream = begin_session(config, writes);
    let mut received = Vec::new();
    // Ignore errors: the member may have closed the connection.
    let _ = stream.shutdown(Shutdown::Write).and_then(|()| stream.read_to_end(&mut received));
    let mut received = received[..].into();
    std::iter::from_fn(|| split_frame(&mut received, 1 << 20).expect("a frame")).count()
}

/// Starts a first group of this size, and a second one with one member.
fn groups(members: usize) -> (Cluster, Cluster) {
    let open = |config: &mut Config| {
        open_ports(config);
        open_zookeeper(config);
    };
    let first = Cluster::with(members, open);
    let (second, new) = waiting_group(open);
    add_group(&first.endpoint(first.leader()), &[], &new);
    put_surely(&second.endpoint(0), "greeting", "hello");
    (first, second)
}

#[test]
fn clients_of_etcd_get_the_data_of_the_first_group_and_the_members_of_their_own() {
    let (first, second) = groups(1);
    let there = first.endpoint(0);
    let here = second.endpoint(0);
    let large = "v".repeat(1 << 20);
    let mut watch = Watch::prefix(&here, "k", 0);
    ["k1", "k2", "k3"].iter().for_each(|key| put_surely(&here, key, &large));
    assert!(watch.values(3).iter().all(|(_, value)| *value == large));
    assert!(get_surely(&there, "k3") == Some(large));
    let future = pb::RangeRequest { key: "k".into(), revision: 99, ..Default::default() };
    assert!(range(&here, &future).expect_err("it is refused").message.contains("future revision"));

    let read = |headers| ask(&here, "POST", "/v3/kv/range", headers, r#"{"key":"Z3JlZXRpbmc="}"#);
    assert_eq!(read(&[]).json()["kvs"][0]["value"], "aGVsbG8=");
    assert_eq!(read(&[("origin", "http://evil.example")]).status, 403);
    let members = ask(&here, "POST", "/v3/cluster/member/list", &[], "{}").text;
    assert!(members.contains(&here) && !members.contains(&there), "{members}");

    let file = first.directory.path().join("backup");
    save(&here, &file);
    let (new, _) = restored("raft", &file);
    assert_eq!(get_surely(&new.endpoint(0), "greeting").as_deref(), Some("hello"));
    assert_eq!(figure(&there, "etcd_debugging_mvcc_watcher_total"), 1);
    drop(watch);
    until("the watch ends there", || {
        (figure(&there, "etcd_debugging_mvcc_watcher_total") == 0).then_some(())
    });
}

#[test]
fn a_member_of_another_group_is_a_node_of_the_catalog_and_runs_its_own_checks() {
    let (first, second) = groups(1);
    let there = &first.configs[0];
    let here = &second.configs[0];
    let check = json!({"TCP": here.client_address(), "Interval": "1s", "Timeout": "1m"});
    surely(here, "PUT", "agent/service/register", &json!({"Name": "db", "Port": 5, "Check": check}));
    let is_healthy =
        |config| dig(config, "db.service.consul.", RecordType::SRV).1 == ["1 1 5 n1-g2.node.dc1.consul."];
    until("the service is healthy", || (is_healthy(here) && is_healthy(there)).then_some(()));
    assert_eq!(figure(there.client_address(), "synod_consul_probes_total"), 0);

    surely(here, "PUT", "kv/k", &json!(1));
    let seen = surely(here, "GET", "kv/k", &Value::Null);
    let blocking = format!("kv/k?raw&index={}", seen.header("x-consul-index").expect("an index"));
    std::thread::scope(|scope| {
        let waiting = scope.spawn(|| surely(here, "GET", &blocking, &Value::Null).text);
        await_blocked(there, 1);
        surely(there, "PUT", "kv/k", &json!(2));
        assert_eq!(waiting.join().expect("an answer"), "2");
    });

    // The node `x` of the member 1, as only a member may name it.
    for (config, node) in [(here, "n1-g2"), (there, "n1")] {
        let agent = ask(address(config), "GET", "/v1/agent/self", &[("synod-consul-node", "AQF4AXgB")], "");
        assert_eq!(agent.json()["Config"]["NodeName"], node);
    }
    until("this member leaves", || {
        exchange(address(here), "PUT", "/v1/agent/leave", &[], "");
        second.servers[0].as_ref().filter(|server| !server.is_running())
    });
    surely(there, "GET", "kv/k", &Value::Null);
}

#[test]
fn clients_outlast_each_member_of_the_first_group_and_errors_name_it() {
    let (mut first, second) = groups(3);
    let here = second.endpoint(0);
    let config = &second.configs[0];
    for member in 0..3 {
        first.down(member);
        put_surely(&here, "k", "v");
        first.up(member);
    }
    let mut watch = Watch::prefix(&here, "k", 0);
    (0..3).for_each(|member| first.down(member));
    assert!(watch.0.status().starts_with("14"));
    assert!(put(&here, "k", "v").expect_err("it fails").message.contains("group 1"));
    for (endpoint, path) in [(address(config), "/v1/kv/k"), (&here, "/v1/locks")] {
        until(path, || {
            exchange(endpoint, "GET", path, &[], "")
                .filter(|it| it.status >= 500 && it.text.contains("group 1"))
        });
    }
    assert_eq!(dig(config, "consul.service.consul.", RecordType::A).0, ResponseCode::ServFail);
    assert_eq!(figure(&here, "synod_first_group_reachable"), 0);
    assert_eq!(ask(&here, "GET", "/readyz", &[], "").status, 200);
}

#[test]
fn a_half_closed_zookeeper_connection_gets_all_replies_in_each_group() {
    let (first, second) = groups(1);
    for config in [&first.configs[0], &second.configs[0]] {
        // A timeout on a busy machine closes a connection too.
        until("all replies arrive", || (half_closed(config, 20) == 21).then_some(()));
    }
}

#[test]
fn the_header_synod_member_names_a_member_of_the_group_that_is_asked() {
    let first = Cluster::with(1, open_zookeeper);
    let (second, here) = waiting_group(|config| {
        (config.name, config.members[0].name) = ("own".into(), "own".into());
        open_zookeeper(config);
    });
    add_group(&first.endpoint(first.leader()), &[], &here);
    let get = |path: &str, name: &str| {
        until(path, || {
            exchange(&here, "GET", path, &[("synod-member", name)], "").filter(|it| it.status < 500)
        })
    };
    assert_eq!(["own", "leader", "n1"].map(|name| get("/v1/groups", name).status), [200, 200, 404]);

    let listed = || get("/v1/zookeeper/connections", "own").json()["connections"].clone();
    let _direct = begin_session(&first.configs[0], 0);
    until("only its own client is listed", || {
        let mut client = begin_session(&second.configs[0], 0);
        client.read_exact(&mut [0]).ok()?;
        let there = format!("http://{}", first.endpoint(0));
        (listed() == json!([{"address": client.local_addr().ok()?, "served-by": there}])).then_some(())
    });
    until("it has left", || (listed() == json!([])).then_some(()));
}
