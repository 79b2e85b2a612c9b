//! The common use of each API, of the page and of the main commands, on real processes.

use crate::support::{Demo, TIMEOUT, again_if_idle, exchange};
use http::Method;
use serde_json::{Value, json};
use std::process::Command;
use synod::common::http::Answer;
use synod::common::runtime::block_on;
use synod::common::zookeeper::Session;
use synod_zookeeper::protocol::{Create, Request, Response};

#[test]
fn a_key_of_the_etcd_api_outlives_the_leader() {
    let demo = Demo::start("smoke-etcd");
    demo.surely(&["put", "--etcd", "greeting", "hello"]);

    let old = demo.leader();
    demo.act("kill", &old);
    demo.eventually("another leader", || demo.try_leader().filter(|leader| *leader != old));
    assert_eq!(demo.surely(&["get", "--etcd", "greeting"]), "hello\n");

    let survivor = member(&demo.endpoints, usize::from(old == "n1"));
    let range = json!({"key": "Z3JlZXRpbmc="}).to_string();
    let answer = surely(&demo, survivor, &Method::POST, "/v3/kv/range", &range);
    assert_eq!(answer.json()["kvs"][0]["value"], "aGVsbG8=");
}

#[test]
fn a_node_of_the_zookeeper_api_is_read_at_another_member() {
    let demo = Demo::steady("smoke-zookeeper");
    let requests = [
        Request::Create(Create::new("/greeting", "hello".into(), 0)),
        Request::GetData { path: "/greeting".into(), watch: false },
    ];
    let replies = [0, 1].map(|index| {
        let address = member(&demo.zookeeper, index);
        demo.eventually("all replies", || {
            block_on(async { Session::open(address, TIMEOUT).await?.pipeline(&requests).await }).ok()
        })
    });

    let [created, read] = &replies[1][..] else { panic!("{replies:?}") };
    assert!(created.is_err(), "the node exists already: {created:?}");
    assert!(matches!(read, Ok(Response::Data(Some(data), _)) if data == "hello"), "{read:?}");
}

#[test]
fn a_key_of_the_consul_api_is_read_at_another_member() {
    let demo = Demo::steady("smoke-consul");
    surely(&demo, member(&demo.consul, 0), &Method::PUT, "/v1/kv/greeting", "hello");
    let answer = surely(&demo, member(&demo.consul, 1), &Method::GET, "/v1/kv/greeting?raw&consistent", "");
    assert_eq!(answer.body, "hello");
}

#[test]
fn a_keyspace_of_each_consistency_level_has_a_key_at_every_member() {
    let demo = Demo::steady("smoke-keyspaces");
    for level in ["linearizable", "sequential", "causal", "eventual"] {
        demo.surely(&["keyspace", "create", level, "--consistency", level]);
        demo.surely(&["put", "greeting", "hello", "--keyspace", level]);
        for endpoint in demo.endpoints.split(',') {
            let get = ["get", "greeting", "--keyspace", level, "--endpoints", endpoint];
            demo.eventually("the key is replicated", || (demo.synod(&get).1 == "hello\n").then_some(()));
        }
    }
}

#[test]
fn a_transaction_and_a_saga_move_money_between_two_banks() {
    let demo = Demo::steady("smoke-transfer");
    demo.make_keyspaces(&["bank1", "bank2"]);
    demo.surely(&["txn", "run", "--at", "bank1", "put ann 500", "--at", "bank2", "put bob 0"]);

    let saga = concat!(env!("CARGO_MANIFEST_DIR"), "/../../examples/transfer.toml");
    demo.surely(&["saga", "run", saga, "--wait", "--order-id", "order-17"]);
    assert_eq!(demo.surely(&["get", "ann", "--keyspace", "bank1"]), "400\n");
    assert_eq!(demo.surely(&["get", "bob", "--keyspace", "bank2"]), "100\n");
}

#[test]
fn an_operator_lists_the_members_and_moves_the_leader() {
    let demo = Demo::steady("smoke-members");
    let members = demo.surely(&["member", "list"]);
    assert!(["n1", "n2", "n3"].iter().all(|name| members.contains(name)), "{members}");

    let transferee = if demo.leader() == "n1" { "n2" } else { "n1" };
    demo.eventually("the transferee leads", || {
        demo.synod(&["move-leader", "--to", transferee]);
        demo.try_leader().filter(|leader| leader == transferee)
    });
}

#[test]
fn the_page_simulates_a_run_and_shows_the_live_cluster_and_its_console() {
    let demo = Demo::start("smoke-page");
    let host = demo.page.trim_start_matches("http://").trim_end_matches('/');
    for path in ["/", "/ui/"] {
        assert!(surely(&demo, host, &Method::GET, path, "").body.starts_with(b"<!doctype html>"), "{path}");
    }

    let script = "synod-script 1\nnodes 3\nfor 3s\nat 1s crash leader\n";
    let run = surely(&demo, host, &Method::POST, "/api/run", script).json();
    assert_eq!(run["nodes"].as_array().map(Vec::len), Some(3), "{run}");

    let live = surely(&demo, host, &Method::GET, "/api/live/members", "").json();
    assert_eq!(live["nodes"].as_array().map(Vec::len), Some(3), "{live}");
}

#[test]
fn a_benchmark_measures_puts_and_a_test_finds_them_linearizable() {
    let demo = Demo::steady("smoke-tools");
    let report = |command: &str| {
        let arguments: Vec<&str> = command.split(' ').collect();
        // These exit codes mean that a busy machine completed too few requests.
        let (code, report) = again_if_idle(|| demo.synod(&arguments), |(code, _)| [2, 3].contains(code));
        assert_eq!(code, 0, "{command}: {report}");
        report.parse::<Value>().expect("a report")
    };

    let bench = report("bench --clients 2 --for 500ms --warmup 0s --json");
    assert!(bench["operations"].as_u64() > Some(0), "{bench}");

    let test = report(&format!("test --endpoints {} --workload register --for 3s --json", demo.endpoints));
    assert_eq!(test["verdict"], "valid", "{test}");
}

#[test]
fn a_simulation_passes_within_the_tolerated_faults_and_fails_beyond_them() {
    let exit_code = |swarm: &str| {
        let arguments = ["sim", "--nodes", "3", "--for", "5s", "--seeds", "4", swarm];
        let output = Command::new(env!("CARGO_BIN_EXE_synod")).args(arguments).output().expect("synod runs");
        output.status.code()
    };
    assert_eq!(exit_code("--swarm=crash"), Some(0));
    assert_eq!(exit_code("--swarm=majority-lies"), Some(1));
}

/// Returns one of the addresses in a list.
fn member(addresses: &str, index: usize) -> &str {
    addresses.split(',').nth(index).expect("a member")
}

/// Repeats an HTTP request until it succeeds.
fn surely(demo: &Demo, host: &str, method: &Method, path: &str, body: &str) -> Answer {
    demo.eventually(path, || {
        exchange(host, method, path, &[], body).filter(|answer| answer.status.is_success())
    })
}
