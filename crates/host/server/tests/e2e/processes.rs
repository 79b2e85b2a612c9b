//! Members as processes that are killed and paused, and etcd's own client. See `common/processes.rs`.

#[path = "../../../../consensus/replica/tests/replica/lost_vote.rs"]
mod lost_vote;

use crate::client::page;
use crate::common::processes::Processes;
use crate::common::*;
use rustix::process::Signal;
use std::process::{Command, Stdio};
use synod_etcd::proto::etcdserverpb as pb;
use synod_server::Server;

on_every_protocol! {
    acknowledged_writes_survive_a_crash_of_all_members;
    a_crashed_or_paused_leader_returns_as_a_follower;
    a_member_that_may_have_lost_its_vote_refuses_clients;
}

fn acknowledged_writes_survive_a_crash_of_all_members(protocol: &str) {
    let mut processes = Processes::start(protocol, 3);
    processes.leader(&[0, 1, 2]);
    for i in 0..60 {
        put_surely(&processes.endpoint(i % 3), &format!("k{i}"), &format!("v{i}"));
    }
    for round in 0..2 {
        for i in 0..3 {
            processes.signal(i, Signal::KILL);
        }
        for i in 0..3 {
            processes.kill(i);
            processes.up(i);
        }
        for i in 0..60 {
            assert_eq!(get_surely(&processes.endpoint(i % 3), &format!("k{i}")), Some(format!("v{i}")));
        }
        put_surely(&processes.endpoint(round), &format!("round{round}"), "done");
    }
    let child = processes.children[2].take().expect("it runs");
    let second = processes.run(2);
    let reported = String::from_utf8_lossy(&second.stderr);
    assert!(!second.status.success() && reported.contains("the port is in use"), "{reported}");
    let mut moved = processes.configs[2].clone();
    moved.listen_clients = Some("127.0.0.1:0".into());
    moved.listen_peers = Some("127.0.0.1:0".into());
    let reported = Server::start(moved).expect_err("its directory is taken").to_string();
    assert!(reported.contains(&format!("is in use by process {}", child.id())), "{reported}");
    processes.children[2] = Some(child);
}

fn a_member_that_may_have_lost_its_vote_refuses_clients(protocol: &str) {
    let mut processes = Processes::start(protocol, 3);
    let leader = processes.leader(&[0, 1, 2]);
    let damaged = (leader + 1) % 3;
    let well = processes.endpoint((leader + 2) % 3);
    for i in 0..40 {
        put_surely(&well, &format!("k{i}"), "v");
    }
    let at = processes.endpoint(damaged);
    until("it has applied all", || (get(&at, "k39") == Ok(Some("v".into()))).then_some(()));
    let segment = processes.configs[damaged].data_dir.join("log/00000001.log");
    processes.kill(damaged);
    let mut bytes = std::fs::read(&segment).expect("a segment");
    lost_vote::lose_vote(&mut bytes);
    std::fs::write(&segment, bytes).expect("written");
    processes.up(damaged);

    let page = |path: &str| page(&at, path);
    let checks = until("it is not ready because of its log", || {
        page("/readyz")
            .filter(|(code, text)| *code == 503 && text.contains("[-]data_corruption"))
            .map(|(_, text)| text)
    });
    assert!(checks.contains("[-]serializable_read failed: abstaining: the log"), "{checks}");
    assert_eq!(page("/livez").expect("an answer").0, 200);
    let (code, health) = page("/health").expect("an answer");
    assert!(code == 503 && health == "{\"health\":\"false\"}", "{health}");
    let serializable = pb::RangeRequest { key: "k1".into(), serializable: true, ..Default::default() };
    // It does not know who may change the members now.
    let add = pb::MemberAddRequest { peer_urls: vec!["http://127.0.0.1:1".into()], ..Default::default() };
    let added =
        call::<_, pb::MemberAddResponse>(&at, "/etcdserverpb.Cluster/MemberAdd", &add, CALL).map(drop);
    for refused in
        [put(&at, "new", "1").map(drop), get(&at, "k1").map(drop), range(&at, &serializable).map(drop), added]
    {
        let refused = refused.expect_err("it abstains");
        assert_eq!(refused.code, 14, "{refused:?}");
        assert!(refused.message.contains("this member's data is damaged: use another member"), "{refused:?}");
    }
    let (code, refused) = page("/v1/keyspaces").expect("an answer");
    assert!(code == 503 && refused.contains("\"code\":\"damaged\""), "{refused}");
    assert_eq!(get_surely(&well, "new"), None, "what was refused was not written");
}

fn a_crashed_or_paused_leader_returns_as_a_follower(protocol: &str) {
    let mut processes = Processes::start(protocol, 3);
    let first = processes.leader(&[0, 1, 2]);
    put_surely(&processes.endpoint(first), "a", "1");
    processes.kill(first);
    let rest: Vec<usize> = (0..3).filter(|i| *i != first).collect();
    put_surely(&processes.endpoint(rest[0]), "a", "2");
    processes.up(first);
    let second = processes.leader(&[0, 1, 2]);
    processes.signal(second, Signal::STOP);
    let rest: Vec<usize> = (0..3).filter(|i| *i != second).collect();
    until("another leads", || {
        let name = leader_name(&processes.endpoint(rest[0]))?;
        (name != processes.configs[second].name).then_some(())
    });
    put_surely(&processes.endpoint(rest[1]), "a", "3");
    processes.signal(second, Signal::CONT);
    assert_eq!(
        get_surely(&processes.endpoint(second), "a"),
        Some("3".into()),
        "no stale read after the stop"
    );
}

fn etcdctl(endpoints: &str, arguments: &[&str], input: &str) -> (bool, String) {
    use std::io::Write;
    let mut child = Command::new("etcdctl")
        .env("ETCDCTL_API", "3")
        .arg(format!("--endpoints={endpoints}"))
        .args(["--command-timeout=20s", "--dial-timeout=5s"])
        .args(arguments)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("etcdctl runs");
    child.stdin.take().expect("piped").write_all(input.as_bytes()).expect("written");
    let output = child.wait_with_output().expect("it ends");
    let text =
        String::from_utf8_lossy(&output.stdout).into_owned() + &String::from_utf8_lossy(&output.stderr);
    (output.status.success(), text)
}

#[test]
fn etcdctl_works() {
    synod_testkit::require("etcdctl");
    let processes = Processes::start("raft", 3);
    let leader = processes.leader(&[0, 1, 2]);
    put_surely(&processes.endpoint(leader), "ready", "yes");
    let endpoints = (0..3).map(|i| processes.endpoint(i)).collect::<Vec<_>>().join(",");
    let (ok, text) = etcdctl(&endpoints, &["put", "greeting", "hello"], "");
    assert!(ok && text == "OK\n", "{text}");
    let run = |arguments: &[&str], input: &str| {
        let (ok, text) = etcdctl(&endpoints, arguments, input);
        assert!(ok, "etcdctl {arguments:?}: {text}");
        text
    };
    assert_eq!(run(&["get", "greeting"], ""), "greeting\nhello\n");
    assert_eq!(run(&["get", "greeting", "--consistency=s"], ""), "greeting\nhello\n");
    run(&["put", "greeted", "world"], "");
    assert_eq!(run(&["get", "--prefix", "greet", "--keys-only"], ""), "greeted\n\ngreeting\n\n");
    assert_eq!(run(&["del", "greeted"], ""), "1\n");
    let txn = "value(\"greeting\") = \"hello\"\n\nput greeting hi\n\nput greeting lost\n\n";
    assert!(run(&["txn"], txn).starts_with("SUCCESS"));
    assert!(run(&["txn"], txn).starts_with("FAILURE"));
    assert_eq!(run(&["get", "greeting", "--print-value-only"], ""), "lost\n");
    let json: serde_json::Value =
        serde_json::from_str(&run(&["get", "greeting", "-w", "json"], "")).expect("JSON");
    let revision = json["header"]["revision"].as_i64().expect("a revision");
    assert_eq!(run(&["compaction", &revision.to_string()], ""), format!("compacted revision {revision}\n"));
    // The leader may change while one member after the other is asked.
    until("one of three members leads", || {
        let status = run(&["endpoint", "status"], "");
        (status.lines().count() == 3 && status.matches(", true, false,").count() == 1).then_some(())
    });
    assert_eq!(run(&["endpoint", "health"], "").matches("is healthy").count(), 3);
    assert_eq!(run(&["member", "list"], "").lines().count(), 3);
    assert!(run(&["endpoint", "hashkv"], "").lines().count() == 3);
    run(&["defrag"], "");
    // For these commands, etcdctl sends an endpoint with a scheme as the authority of its requests.
    let urls = format!("http://{}", endpoints.replace(',', ",http://"));
    for arguments in [["endpoint", "status"], ["endpoint", "hashkv"], ["endpoint", "health"]] {
        let (ok, text) = etcdctl(&urls, &arguments, "");
        assert!(ok && text.lines().count() == 3, "{arguments:?}: {text}");
    }
    let granted = run(&["lease", "grant", "60"], "");
    let lease = granted.split(' ').nth(1).expect("an id").to_owned();
    assert!(granted.ends_with("granted with TTL(60s)\n"), "{granted}");
    run(&["put", "leased", "x", &format!("--lease={lease}")], "");
    assert!(run(&["lease", "timetolive", &lease, "--keys"], "").contains("attached keys([leased])"));
    assert!(run(&["lease", "list"], "").contains(&lease));
    assert!(run(&["lease", "keep-alive", "--once", &lease], "").contains("keepalived with TTL(60)"));
    run(&["lease", "revoke", &lease], "");
    assert_eq!(run(&["get", "leased"], ""), "");
    assert_eq!(run(&["lock", "job", "echo", "done"], ""), "done\n");
    assert!(processes.directory.path().exists());
}
