//! Consul's API on real members. `tests/consul` runs the tests of its clients.

use crate::client::{self, ask, exchange};
use crate::common::*;
use hickory_proto::op::{Edns, Message, MessageType, OpCode, Query, ResponseCode};
use hickory_proto::rr::{Name, RecordType};
use serde_json::{Value, json};
use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, UdpSocket};
use std::time::Duration;
use synod_server::{Config, local_addresses};

on_every_protocol! {
    a_lock_and_a_blocking_query_outlast_the_leader_and_dns_the_quorum;
}

/// Opens both ports of a member.
pub(crate) fn open_ports(config: &mut Config) {
    let addresses = local_addresses(2).expect("ports");
    (config.listen_consul, config.listen_dns) =
        (Some(addresses[0].to_string()), Some(addresses[1].to_string()));
}

pub(crate) fn address(config: &Config) -> &str {
    config.listen_consul.as_deref().expect("an open port")
}

/// Returns the code and the records of a DNS answer.
pub(crate) fn dig(config: &Config, name: &str, kind: RecordType) -> (ResponseCode, Vec<String>) {
    dig_up_to(config, name, kind, None)
}

/// Same as [`dig`], with the size that the client announces through EDNS.
fn dig_up_to(
    config: &Config,
    name: &str,
    kind: RecordType,
    size: Option<u16>,
) -> (ResponseCode, Vec<String>) {
    let mut query = Message::new(1, MessageType::Query, OpCode::Query);
    if let Some(size) = size {
        query.edns.insert(Edns::new()).set_max_payload(size);
    }
    query.add_query(Query::query(Name::from_ascii(name).expect("a name"), kind));
    let socket = UdpSocket::bind("127.0.0.1:0").expect("a port");
    let mut packet = vec![0; size.unwrap_or(512).into()];
    socket.connect(config.listen_dns.as_ref().expect("an open port")).expect("an address");
    socket.set_read_timeout(Some(Duration::from_secs(2))).expect("a timeout");
    let length = until(name, || {
        // This name points to itself, and gets no answer.
        socket.send(b"\0\x02\0\0\0\x01\0\0\0\0\0\0\xc0\x0c\0\x01\0\x01").ok()?;
        socket.send(&query.to_vec().expect("a message")).and_then(|_| socket.recv(&mut packet)).ok()
    });
    let answer = Message::from_vec(&packet[..length]).expect("a message");
    (answer.metadata.response_code, answer.answers.iter().map(|record| record.data.to_string()).collect())
}

/// Repeats a request until it succeeds.
pub(crate) fn surely(config: &Config, method: &str, target: &str, body: &Value) -> client::Answer {
    let target = format!("/v1/{target}");
    let body = if body.is_null() { String::new() } else { body.to_string() };
    until(&target, || exchange(address(config), method, &target, &[], &body).filter(|got| got.status == 200))
}

pub(crate) fn await_blocked(config: &Config, count: usize) {
    let line = format!("\nsynod_consul_blocking_queries {count}\n");
    until(&line, || {
        client::page(config.client_address(), "/metrics").filter(|(_, text)| text.contains(&line))
    });
}

fn a_lock_and_a_blocking_query_outlast_the_leader_and_dns_the_quorum(protocol: &str) {
    let mut cluster = Cluster::with(3, |config| {
        config.protocol = protocol.to_owned();
        open_ports(config);
    });
    let leader = cluster.leader();
    let [one, other] = &[1, 2].map(|next| cluster.configs[(leader + next) % 3].clone());
    let put = |target: &str, body: Value| surely(one, "PUT", target, &body).json();
    let ids = [(); 2].map(|()| put("session/create", json!({"TTL": "1h", "Checks": []}))["ID"].take());
    let [holder, rival] = ids.each_ref().map(|id| id.as_str().expect("an id"));
    put("catalog/register", json!({"Node": "x", "Address": "::2", "Service": {"Service": "db", "Port": 5}}));
    assert_eq!(put(&format!("kv/k?acquire={holder}"), json!(1)), true);
    let seen = surely(other, "GET", "kv/k", &Value::Null);
    let blocking = format!("kv/k?raw&index={}", seen.header("x-consul-index").expect("an index"));
    std::thread::scope(|scope| {
        let waiting = scope.spawn(|| surely(other, "GET", &blocking, &Value::Null).text);
        await_blocked(other, 1);
        cluster.down(leader);
        assert_eq!(put(&format!("session/renew/{holder}"), Value::Null)[0]["TTL"], "1h");
        assert_eq!(put(&format!("kv/k?acquire={rival}"), json!(2)), false);
        put("kv/k", json!(3));
        await_blocked(other, 0);
        assert_eq!(waiting.join().expect("an answer"), "3");
    });
    cluster.down((leader + 1) % 3);
    assert_eq!(surely(other, "GET", "kv/k?stale&raw", &Value::Null).text, "3");
    assert_eq!(dig(other, "DB.service.consul.", RecordType::AAAA).1, ["::2"]);
    assert_eq!(dig(other, "db.service.consul.", RecordType::SRV).1, ["1 1 5 x.node.dc1.consul."]);
    assert_eq!(dig(other, "example.org.", RecordType::A).0, ResponseCode::Refused);
}

#[test]
fn checks_connect_only_to_allowed_networks_also_after_a_redirect() {
    let cluster = Cluster::with(1, open_ports);
    let config = &cluster.configs[0];
    let web = TcpListener::bind("127.0.0.1:0").expect("a port");
    let own = address(config);
    let redirecting = web.local_addr().expect("an address");
    std::thread::spawn(move || {
        for mut stream in web.incoming().flatten() {
            BufReader::new(&stream).lines().map_while(Result::ok).find(String::is_empty);
            let _ = stream.write_all(b"HTTP/1.1 302 Found\r\nlocation: http://192.0.2.1/\r\n\r\n");
        }
    });
    for (kind, target, status, output) in [
        ("TCP", own.to_owned(), "passing", "Success"),
        ("TCP", own.replace("127.0.0.1", "localhost"), "passing", "connect localhost"),
        ("GRPC", config.client_address().to_owned(), "passing", "success"),
        ("GRPC", format!("{}/none", config.client_address()), "critical", "/none"),
        ("HTTP", format!("http://{own}"), "passing", "200 OK"),
        ("HTTP", format!("http://{own}/none"), "critical", "404"),
        ("HTTP", format!("http://{redirecting}"), "critical", "192.0.2.1:80 is outside"),
    ] {
        let check = json!({"Name": "c", kind: target, "Interval": "1s", "Timeout": "1m"});
        surely(config, "PUT", "agent/check/register", &check);
        await_check(config, "c", status, output);
    }
}

/// Starts a web server whose only healthy page needs the login `ann:o@`. Returns its port.
fn serve_health() -> u16 {
    let web = TcpListener::bind("127.0.0.1:0").expect("a port");
    let port = web.local_addr().expect("an address").port();
    let forbidden = TcpListener::bind("127.0.0.2:0").expect("a port");
    std::thread::spawn(move || {
        for mut stream in web.incoming().flatten() {
            let lines = BufReader::new(&stream).lines().map_while(Result::ok);
            let head = Vec::from_iter(lines.take_while(|line| !line.is_empty())).join("\n");
            let has_all =
                ["GET /health ", "Basic YW5uOm9A", "Consul Health Check"].map(|it| head.contains(it));
            let status = match has_all {
                [true, true, true] => "200 OK".to_owned(),
                _ if head.contains("GET /old/") => "302 Found\r\nlocation: ../health#top".to_owned(),
                _ => format!("302 Found\r\nlocation: //{}", forbidden.local_addr().expect("an address")),
            };
            let _ = write!(stream, "HTTP/1.1 {status}\r\ncontent-length: 0\r\n\r\n");
        }
    });
    port
}

fn await_check(config: &Config, id: &str, status: &str, output: &str) {
    until(&format!("{id} is {status}: {output}"), || {
        let check = &surely(config, "GET", "agent/checks", &Value::Null).json()[id];
        (check["Status"] == status && check["Output"].as_str()?.contains(output)).then_some(())
    });
}

#[test]
fn checks_take_the_addresses_that_go_takes() {
    let cluster = Cluster::with(1, |config| {
        config.consul_check_networks = vec!["127.0.0.1/32".into()];
        open_ports(config);
    });
    let config = &cluster.configs[0];
    let port = serve_health();
    for (kind, target, status, output) in [
        ("TCP", format!("0.0.0.0:{port}"), "passing", "Success"),
        ("HTTP", format!("http://ann:o%40@0.0.0.0:{port}/old/health"), "passing", "200 OK"),
        ("HTTP", format!("http://:{port}/health"), "critical", "outside the allowed networks"),
    ] {
        surely(
            config,
            "PUT",
            "agent/check/register",
            &json!({"Name": target, kind: target, "Interval": "1s"}),
        );
        await_check(config, &target, status, output);
    }
}

#[test]
fn a_backup_has_no_credentials_of_checks_and_the_restored_cluster_asks_for_them() {
    let cluster = Cluster::with(1, open_ports);
    let port = serve_health();
    let url = format!("http://127.0.0.1:{port}/health");
    let checks = [
        json!({"Name": "login", "HTTP": url.replace("//", "//ann:o%40@")}),
        json!({"Name": "header", "HTTP": url, "Header": {"Authorization": ["Basic YW5uOm9A"]}}),
        json!({"Name": "query", "HTTP": format!("{url}?key=hunter2")}),
        json!({"Name": "body", "HTTP": url, "Body": "hunter2"}),
        json!({"Name": "public", "HTTP": url, "Header": {"Accept": ["*/*"]}}),
    ];
    let register = |config: &Config, check: &Value| {
        let mut check = check.clone();
        check["Interval"] = "1s".into();
        surely(config, "PUT", "agent/check/register", &check);
    };
    checks.iter().for_each(|check| register(&cluster.configs[0], check));
    await_check(&cluster.configs[0], "header", "passing", "200 OK");
    let file = cluster.directory.path().join("a.snapshot");
    crate::backup::save(&cluster.endpoint(0), &file);
    let content = String::from_utf8_lossy(&std::fs::read(&file).expect("a file")).into_owned();
    assert!(["o%40", "YW5uOm9A", "hunter2"].iter().all(|secret| !content.contains(secret)));

    let (mut restored, left) = crate::backup::restored("raft", &file);
    assert_eq!(left.iter().filter(|line| line.contains("credentials")).count(), 4, "{left:?}");
    restored.down(0);
    open_ports(&mut restored.configs[0]);
    restored.up(0);
    let config = &restored.configs[0];
    await_check(config, "header", "critical", "register it again");
    let finding = || {
        let findings = ask(config.client_address(), "GET", "/diagnosis", &[], "").json()["findings"].take();
        findings.as_array()?.iter().find(|it| it["code"] == "credentials-missing").cloned()
    };
    let evidence = until("the checks are named", finding)["evidence"].to_string();
    assert!(evidence.contains("header") && !evidence.contains("public"), "{evidence}");

    checks.iter().for_each(|check| register(config, check));
    await_check(config, "header", "passing", "200 OK");
    until("nothing is missing", || finding().is_none().then_some(()));
}

#[test]
fn dns_on_all_addresses_answers_from_the_one_that_was_asked() {
    let cluster = Cluster::with(1, |config| {
        open_ports(config);
        config.listen_dns = config.listen_dns.as_ref().map(|it| it.replace("127.0.0.1", "0.0.0.0"));
    });
    let mut config = cluster.configs[0].clone();
    // A connected socket drops packets from any other address.
    config.listen_dns = config.listen_dns.map(|it| it.replace("0.0.0.0", "127.0.0.2"));
    until("the node", || dig(&config, "n1.node.consul.", RecordType::A).1.pop());
}

#[test]
fn blocking_queries_leave_connections_to_others_and_end_with_their_own() {
    let cluster = Cluster::with(1, |config| {
        config.client_connections_max = 20;
        open_ports(config);
    });
    let config = &cluster.configs[0];
    let target = "/v1/kv/k?stale&index=99";
    surely(config, "PUT", "session/create", &Value::Null);
    let waiting = [(); 15].map(|()| {
        let mut stream = std::net::TcpStream::connect(address(config)).expect("it listens");
        write!(stream, "GET {target} HTTP/1.1\r\n\r\n").expect("sent");
        stream
    });
    await_blocked(config, waiting.len());
    assert_eq!(ask(address(config), "GET", target, &[], "").status, 429);
    assert!(crate::limit_options::refusals(config.client_address(), "client-connections-max") > 0);
    drop(waiting);
    await_blocked(config, 0);
}

#[test]
fn other_web_sites_are_refused_and_the_client_port_only_reads() {
    let cluster = Cluster::with(1, open_ports);
    let config = &cluster.configs[0];
    surely(config, "PUT", "kv/k", &json!(1));
    assert_eq!(
        ask(address(config), "PUT", "/v1/kv/k", &[("origin", "http://evil.example")], "2").status,
        403
    );
    assert_eq!(ask(config.client_address(), "PUT", "/consul/v1/kv/k", &[], "3").status, 404);
    assert_eq!(ask(config.client_address(), "GET", "/consul/v1/kv/k?raw&stale", &[], "").text, "1");
}

#[test]
fn a_recursive_deletion_is_not_redirected_to_a_shorter_prefix() {
    let cluster = Cluster::with(1, open_ports);
    let config = &cluster.configs[0];
    surely(config, "PUT", "kv/app/k", &json!(1));
    for target in ["/v1/kv/app//?recurse=", "/v1/kv?recurse"] {
        assert_eq!(ask(address(config), "DELETE", target, &[], "").status, 400);
    }
}

#[test]
fn a_missing_slash_is_redirected_and_an_unknown_state_has_no_checks() {
    let cluster = Cluster::with(1, open_ports);
    let config = &cluster.configs[0];
    let checks = |state: &str| surely(config, "GET", &format!("health/state/{state}"), &Value::Null).json();
    until("the member has its check", || checks("passing").get(0).map(drop));
    assert_eq!([checks("unknown"), checks("unknown?filter=Node==n1")], [json!([]), json!([])]);
    let moved = ask(address(config), "GET", "/v1/kv?recurse", &[], "");
    assert_eq!((moved.status, moved.header("location")), (301, Some("/v1/kv/?recurse")));
}

#[test]
fn a_write_with_a_sequencer_is_refused() {
    let cluster = Cluster::with(1, open_ports);
    let config = &cluster.configs[0];
    let headers = [("synod-sequencer", "job:exclusive:1:1")];
    surely(config, "PUT", "kv/k", &json!(1));
    assert_eq!(ask(address(config), "PUT", "/v1/kv/k", &headers, "2").status, 400);
}

#[test]
fn a_dns_answer_is_as_large_as_its_client_accepts() {
    let cluster = Cluster::with(1, open_ports);
    let agent = crate::consul_agent::Agent::start(&cluster, |_| {});
    let instances = (1..=60).map(|number| {
        let service =
            json!({"ID": number.to_string(), "Service": "web", "Address": format!("10.0.0.{number}")});
        json!({"Service": {"Verb": "set", "Node": "n1", "Service": service}})
    });
    surely(&cluster.configs[0], "PUT", "txn", &instances.collect());
    for ports in [&cluster.configs[0], &agent.ports] {
        let [plain, small, large] = [None, Some(1_232), Some(8_192)].map(|size| {
            until("an answer", || {
                Some(dig_up_to(ports, "web.service.consul.", RecordType::SRV, size).1.len())
                    .filter(|count| *count > 0)
            })
        });
        assert!(plain < small && small < large && large == 60, "{plain}, {small}, {large}");
    }
}
