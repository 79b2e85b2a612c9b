//! The options that limit Consul's API, which members may set differently.

use crate::client::{exchange, page};
use crate::common::*;
use crate::consul::{address, await_blocked, open_ports, surely};
use crate::consul_agent::Agent;
use crate::limit_options::refusals;
use serde::de::IgnoredAny;
use serde_json::{Value, json};
use std::io::{Read, Write};
use std::net::TcpStream;
use synod_server::Config;

/// Starts a member with the lowest limits, and one with the highest.
fn start() -> Cluster {
    Cluster::with(2, |config| {
        open_ports(config);
        config.election_timeout = std::time::Duration::from_secs(2);
        if config.name == "n1" {
            config.consul_value_size_max = 1 << 10;
            (config.consul_record_size_max, config.consul_records_max) = (1 << 10, 1);
            (config.request_size_max, config.result_size_max) = (4 << 10, 32 << 20);
            (config.txn_ops_max, config.txn_keys_max) = (3, 1_000);
            config.delete_buffer = 1 << 20;
        } else {
            config.consul_value_size_max = 16 << 20;
            (config.consul_record_size_max, config.request_size_max) = (512 << 10, 16 << 20);
            config.txn_ops_max = 2_000;
        }
    })
}

/// Repeats a request until it gets the status and counts for the option.
fn assert_refused(config: &Config, (option, status): (&str, u16), line: &str, body: &Value) {
    let (method, target) = line.split_once(' ').expect("a method");
    let before = refusals(config.client_address(), option);
    until(option, || {
        let answer = exchange(address(config), method, &format!("/v1/{target}"), &[], &body.to_string())?;
        (answer.status == status && answer.text.contains(option)).then_some(())
    });
    assert!(refusals(config.client_address(), option) > before, "{option}");
}

/// Returns a body of this size.
fn text(bytes: usize) -> Value {
    "v".repeat(bytes - 2).into()
}

fn op(verb: &str, key: &str) -> Value {
    json!({"KV": {"Verb": verb, "Key": key}})
}

#[test]
fn each_limit_follows_its_option_and_is_counted() {
    let cluster = start();
    let low = &cluster.configs[0];
    let high = &cluster.configs[1];
    let key = "k".repeat(4 << 10);
    surely(high, "PUT", &format!("kv/{key}"), &json!(1));
    surely(low, "PUT", "kv/k", &text(1_024));
    surely(high, "PUT", "session/create", &json!({"Checks": []}));
    surely(high, "PUT", "txn", &(0..1_025).map(|number| op("set", &format!("a/{number}"))).collect());
    let checks = vec![json!({"TTL": "1h"}); 4];
    for (refusal, line, body) in [
        (("consul-key-size-max", 413), &*format!("PUT kv/{key}k"), json!(1)),
        (("consul-value-size-max", 413), "PUT kv/k", text(1_025)),
        (("consul-record-size-max", 413), "PUT session/create", json!({"Name": text(1_024)})),
        (
            ("consul-record-size-max", 413),
            "PUT agent/service/register",
            json!({"Name": "s", "Tags": [text(1_024)]}),
        ),
        (("consul-records-max", 429), "PUT session/create", json!({"Checks": []})),
        (("consul-records-max", 429), "PUT agent/service/register", json!({"Name": "s"})),
        (("request-size-max", 413), "PUT txn", text(4_097)),
        (("txn-ops-max", 413), "PUT txn", vec![op("set", "k"); 4].into()),
        (("txn-ops-max", 413), "PUT agent/service/register", json!({"Name": "s", "Checks": checks})),
        (("txn-ops-max", 413), "PUT session/create", json!({"Checks": ["a", "b", "c", "d"]})),
        (("txn-keys-max", 413), "PUT txn", vec![op("get-tree", "a")].into()),
        (("delete-buffer", 413), "DELETE kv/a?recurse", Value::Null),
    ] {
        assert_refused(low, refusal, line, &body);
    }
    // The other member has applied the refusals too.
    assert_eq!(surely(high, "GET", "catalog/service/s", &Value::Null).json(), json!([]));
    surely(high, "GET", "kv/a/0", &Value::Null);
}

#[test]
fn a_member_with_the_lowest_limits_reads_watches_and_deletes_the_largest_records() {
    let cluster = start();
    let low = &cluster.configs[0];
    let high = &cluster.configs[1];
    let none = &Value::Null;
    surely(high, "PUT", "kv/large", &text(16 << 20));
    assert_eq!(surely(low, "GET", "kv/large?raw", none).text.len(), 16 << 20);
    assert_refused(low, ("result-size-max", 413), "PUT txn", &vec![op("get", "large"); 3].into());
    surely(low, "DELETE", "kv/large", none);

    let service = json!({"Service": "s", "Tags": [text(511 << 10)]});
    surely(high, "PUT", "catalog/register", &json!({"Node": "x", "Address": "::2", "Service": service}));
    assert!(surely(low, "GET", "catalog/service/s", none).text.len() > 511 << 10);
    surely(low, "PUT", "catalog/deregister", &json!({"Node": "x"}));

    let session = surely(high, "PUT", "session/create", &json!({"Checks": []})).json();
    let id = session["ID"].as_str().expect("an id");
    let key = format!("kv/{}", "%20".repeat(4 << 10));
    assert_eq!(surely(high, "PUT", &format!("{key}?acquire={id}"), none).json(), true);
    let index = surely(low, "GET", &key, none).json()[0]["ModifyIndex"].take();
    std::thread::scope(|scope| {
        let waiting = scope.spawn(|| surely(low, "GET", &format!("{key}?raw&index={index}"), none).text);
        await_blocked(low, 1);
        surely(low, "PUT", &format!("{key}?release={id}"), &json!(1));
        assert_eq!(waiting.join().expect("an answer"), "1");
    });
    assert_eq!(surely(low, "DELETE", &key, none).json(), true);
}

#[test]
fn a_transaction_waits_until_there_is_memory_for_its_json() {
    let cluster = Cluster::with(1, |config| {
        open_ports(config);
        (config.memory, config.response_timeout, config.request_timeout) = (256 << 20, TIMEOUT, CALL);
    });
    let config = &cluster.configs[0];
    surely(config, "PUT", "kv/large", &text(500_000));
    let txn = Value::from([vec![op("get", "large"); 15], vec![op("set", "k")]].concat());

    let mut frozen = TcpStream::connect(address(config)).expect("the port is open");
    let body = txn.to_string();
    write!(frozen, "PUT /v1/txn HTTP/1.0\r\ncontent-length: {}\r\n\r\n{body}", body.len()).expect("sent");
    frozen.peek(&mut [0]).expect("the response begins");

    // The result alone would fit beside that response.
    assert!(surely(config, "PUT", "txn", &txn).text.len() > 10_000_000);
    until("the frozen connection has given way", || {
        page(config.client_address(), "/diagnosis").filter(|(_, text)| text.contains("responses (`memory`)"))
    });
}

#[test]
fn a_write_above_the_quota_is_counted() {
    let cluster = Cluster::with(1, |config| {
        open_ports(config);
        config.quota_backend_bytes = 1;
    });
    cluster.leader();
    assert_refused(&cluster.configs[0], ("quota-backend-bytes", 500), "PUT kv/k", &json!(1));
}

#[test]
fn a_size_that_no_request_may_have_stops_the_start() {
    let mut config = Cluster::stopped(1).configs[0].clone();
    (config.consul_value_size_max, config.zookeeper.request_size_max) = (2 << 20, 2 << 20);
    assert_eq!(config.validate().expect_err("too large").len(), 2);
    assert_eq!(Config { request_size_max: 2 << 20, ..config }.validate(), Ok(()));
}

#[test]
fn a_tree_that_is_too_large_to_hold_is_listed_completely_or_visibly_cut_off() {
    const KEYS: usize = 72;
    let mut cluster = Cluster::with(1, |config| {
        open_ports(config);
        (config.memory, config.response_timeout) = (256 << 20, TIMEOUT);
    });
    let config = &cluster.configs[0].clone();
    (0..KEYS).for_each(|key| _ = surely(config, "PUT", &format!("kv/tree/{key}"), &text(500_000)));
    let agent = Agent::start(&cluster, |_| {});
    let begin_list = |version: &str| {
        let mut stream = TcpStream::connect(address(&agent.ports)).expect("the port is open");
        let request = format!("GET /v1/kv/tree/?recurse HTTP/{version}\r\nhost: localhost\r\n\r\n");
        stream.write_all(request.as_bytes()).expect("sent");
        stream.peek(&mut [0]).expect("the response begins");
        stream
    };

    // HTTP/1.0 has no chunks.
    let response = std::io::read_to_string(begin_list("1.0")).expect("a response");
    let (head, body) = response.split_once("\r\n\r\n").expect("a body");
    assert!(head.contains("x-consul-index") && !head.contains("content-length"), "{head}");
    assert_eq!(serde_json::from_str::<Vec<IgnoredAny>>(body).expect("a list").len(), KEYS);

    let mut unread = begin_list("1.1");
    cluster.down(0);
    let mut received = Vec::new();
    // Ignore errors: the connection may be reset.
    let _ = unread.read_to_end(&mut received);
    assert!(received.starts_with(b"HTTP/1.1 200") && !received.ends_with(b"0\r\n\r\n"));
}
