//! Clients of the first group's data at a member of another group. `synod`'s tests add its commands.

use crate::client::{ask, exchange};
use crate::common::joining::{add_group, waiting_group};
use crate::common::*;
use crate::consul::{address, dig, open_ports};
use crate::limits::figure;
use hickory_proto::op::{Edns, Message, MessageType, OpCode, Query, ResponseCode};
use hickory_proto::rr::RecordType;
use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream};
use synod_server::{Config, local_addresses};
use synod_zookeeper::protocol::{ConnectRequest, Create, Request, split_frame};

pub(crate) fn open_zookeeper(config: &mut Config) {
    config.listen_zookeeper = Some(local_addresses(1).expect("a port")[0].to_string());
}

/// Sends ZooKeeper's handshake and some writes, without waiting for replies.
fn begin_session(config: &Config, writes: i32) -> TcpStream {
    let mut frames = Vec::new();
    ConnectRequest { timeout_ms: 40_000, ..Default::default() }.encode(&mut frames);
    (1..=writes).for_each(|xid| Request::Create(Create::new("/a", "".into(), 0)).encode(xid, &mut frames));
    let mut stream =
        TcpStream::connect(config.listen_zookeeper.as_ref().expect("a port")).expect("it listens");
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

/// Starts two groups of one member.
fn groups() -> (Cluster, Cluster) {
    let first = Cluster::with(1, open_zookeeper);
    let (second, new) = waiting_group(|config| {
        open_ports(config);
        open_zookeeper(config);
    });
    add_group(&first.endpoint(first.leader()), &[], &new);
    (first, second)
}

/// Sends bytes, and returns all that the member responds.
fn converse(address: Option<&String>, request: &[u8]) -> String {
    let mut stream = TcpStream::connect(address.expect("a port")).expect("it listens");
    let mut response = Vec::new();
    stream.write_all(request).and_then(|()| stream.shutdown(Shutdown::Write)).expect("sent");
    stream.read_to_end(&mut response).expect("a response");
    String::from_utf8_lossy(&response).into_owned()
}

#[test]
fn clients_of_etcd_are_referred_to_the_first_group_except_for_members() {
    let (first, second) = groups();
    let there = first.endpoint(0);
    let here = second.endpoint(0);
    for method in
        ["KV/Put", "KV/Range", "Watch/Watch", "Lease/LeaseGrant", "Auth/UserAdd", "Maintenance/Snapshot"]
    {
        let refusal =
            raw_call(&here, &format!("/etcdserverpb.{method}"), framed(&()), CALL).expect_err(method);
        assert!(refusal.message.ends_with(&there), "{refusal:?}");
    }
    assert!(ask(&here, "POST", "/v3/kv/range", &[], r#"{"key":"aw=="}"#).text.contains(&there));
    let members = ask(&here, "POST", "/v3/cluster/member/list", &[], "{}").text;
    assert!(members.contains(&here) && !members.contains(&there), "{members}");
}

#[test]
fn clients_of_consul_are_referred_to_the_first_group() {
    let (first, second) = groups();
    let config = &second.configs[0];
    for (method, path) in [("GET", "/v1/kv/k?stale"), ("PUT", "/v1/kv/k"), ("GET", "/v1/status/leader")] {
        let refusal = ask(address(config), method, path, &[], "");
        assert_eq!(refusal.status, 421);
        assert!(refusal.text.contains(&first.endpoint(0)), "{}", refusal.text);
    }
    assert_eq!(dig(config, "db.service.consul.", RecordType::A).0, ResponseCode::Refused);

    let mut query = Message::new(1, MessageType::Query, OpCode::Query);
    query.add_query(Query::query("db.service.consul.".parse().expect("a name"), RecordType::A));
    query.edns = Some(Edns::new());
    let query = query.to_vec().expect("a message");
    let framed = [&[0, query.len() as u8], &query[..]].concat();
    assert!(converse(config.listen_dns.as_ref(), &framed).contains(&first.endpoint(0)));
}

#[test]
fn a_member_of_another_group_leaves_by_itself() {
    let (_first, second) = groups();
    until("it has stopped", || {
        exchange(address(&second.configs[0]), "PUT", "/v1/agent/leave", &[], "");
        second.servers[0].as_ref().filter(|server| !server.is_running())
    });
}

#[test]
fn clients_of_zookeeper_get_sessions_only_at_the_first_group() {
    let (first, second) = groups();
    // A timeout on a busy machine closes a connection too.
    until("all replies arrive", || (half_closed(&first.configs[0], 20) == 21).then_some(()));
    assert_eq!(half_closed(&second.configs[0], 1), 0);
    let status = converse(second.configs[0].listen_zookeeper.as_ref(), b"srvr");
    assert!(status.contains("not currently serving") && status.contains(&first.endpoint(0)), "{status}");
}

#[test]
fn http_clients_are_forwarded_to_the_first_group_while_it_responds() {
    let (mut first, second) = groups();
    let here = second.endpoint(0);
    let respond = |method, path, body, status| {
        until("a response", || exchange(&here, method, path, &[], body).filter(|it| it.status == status))
    };
    respond("POST", "/v1/locks/job/claims", r#"{"ttl-ms":60000}"#, 201);
    assert!(respond("GET", "/v1/locks", "", 200).text.contains("job"));

    first.down(0);
    assert!(respond("GET", "/v1/locks", "", 503).text.contains("group 1"));
    until("it notices", || (figure(&here, "synod_first_group_reachable") == 0).then_some(()));
    assert_eq!(ask(&here, "GET", "/readyz", &[], "").status, 200);
}
