//! Systems that are running already, and the user's own faults.

use super::{Ended, run, run_until, start};
use crate::support::Demo;
use std::process::Command;
use synod_testkit::etcd::Etcd;

const ETCD_WORKLOADS: [&str; 9] =
    ["register", "kv", "revisions", "append", "bank", "lock", "served-lock", "watch", "lease"];

#[test]
fn every_workload_finds_an_etcd_correct_and_injects_nothing() {
    let etcd = Etcd::start("http", &[]);
    for workload in ETCD_WORKLOADS {
        let words = format!("--endpoints {} --workload {workload}", etcd.endpoint);
        let ended = run_until(1, &words, &[], |ended| {
            ended.code == 0 && (workload != "revisions" || ended.has("op", "range") && ended.has("op", "txn"))
        });
        assert!(ended.faults().is_empty());
        // The written history must get the same verdict.
        let again =
            Command::new(env!("CARGO_BIN_EXE_synod")).arg("check").arg(ended.path("history.jsonl")).output();
        assert!(again.as_ref().is_ok_and(|again| again.status.success()), "{again:?}");
    }
    let etcdctl = crate::support::Etcdctl::new(&etcd.endpoint);
    assert_eq!(etcdctl.ok(&["get", "--prefix", ""]).trim(), "", "no key is left");
    // This fails after a compaction.
    etcdctl.ok(&["get", "--rev=1", "any"]);
}

#[test]
fn unanswered_requests_to_a_paused_etcd_are_unknown_and_the_fault_is_recorded() {
    let etcd = Etcd::start("http", &[]);
    let pid = etcd.process.id();
    let nemesis =
        format!("trap '' TERM; echo pause; kill -STOP {pid}; sleep 1; kill -CONT {pid}; echo resume");
    let words = format!("--endpoints {} --workload kv --timeout 400ms", etcd.endpoint);
    let ended = run_until(3, &words, &["--nemesis", &nemesis], |ended| {
        ended.code == 0 && ended.has("event", "unknown")
    });
    let notes = ended.lines("event", "note");
    let notes: Vec<&str> = notes.iter().filter_map(|note| note["text"].as_str()).collect();
    assert_eq!(notes, ["nemesis", "pause", "resume", "nemesis ends", "the load ends"]);
}

#[test]
fn our_store_keeps_its_promises_while_its_leadership_moves() {
    is_valid_while_leadership_moves(&[
        "register",
        "append",
        "bank",
        "lock",
        "served-lock",
        "progress",
        "lease",
    ]);
}

#[test]
fn our_keyspaces_keep_their_promises_while_the_leadership_moves() {
    let levels = ["keyspace-linearizable", "keyspace-sequential", "keyspace-causal", "keyspace-eventual"];
    is_valid_while_leadership_moves(&[&levels[..], &["txn-append", "txn-bank"]].concat());
}

fn is_valid_while_leadership_moves(workloads: &[&str]) {
    let demo = Demo::start(workloads[0]);
    let synod = env!("CARGO_BIN_EXE_synod");
    let nemesis = format!("while true; do {synod} move-leader && echo transferred; sleep 0.2; done");
    for workload in workloads {
        let words = format!("synod --endpoints {} --workload {workload}", demo.endpoints);
        run_until(1, &words, &["--nemesis", &nemesis], |ended| {
            ended.code == 0 && ended.has("text", "transferred")
        });
    }
    assert!(!demo.surely(&["keyspace", "list"]).contains("synod_test"), "no keyspace is left");
}

#[test]
fn an_unreachable_system_is_an_error_that_shows_no_password() {
    let address = synod_server::local_addresses(1).expect("a free port")[0];
    let targets =
        [format!("--endpoints {address}"), format!("postgres --endpoints postgres://a:secret@{address}")];
    for running in targets.map(|words| start(&words, &[])) {
        let ended = running.end();
        ended.expect(3, &format!("No node accepted the first request ({address}"));
        assert!(!ended.errors.contains("secret"));
    }
}

#[test]
fn a_nemesis_that_cannot_run_is_an_error_and_one_that_fails_is_inconclusive() {
    let demo = Demo::steady("nemesis");
    let words = format!("--endpoints {} --nemesis", demo.endpoints);
    run_until(1, &words, &["./no-such-script"], |ended| ended.code == 3).expect(3, "could not run");
    let is_reported = |ended: &Ended| ended.reason().contains("the faults may be missing");
    run_until(1, &words, &["false"], is_reported).expect(2, "");
    assert_eq!(demo.surely(&["get", "--etcd", "--prefix", "synod-test/"]), "", "no key is left");
}

#[test]
fn a_run_with_few_successes_is_inconclusive() {
    run("synod --nodes 1 --faults none --workload kv --rate 1 --for 1s", &[])
        .expect(2, "operations succeeded");
}

#[test]
fn no_workload_finds_a_cluster_valid_that_stays_down() {
    let runs = ["kv", "lock", "served-lock", "watch"].map(|workload| {
        let etcd = Etcd::start("http", &[]);
        let words = format!("--endpoints {} --workload {workload} --for 8s --rate 50", etcd.endpoint);
        (start(&words, &["--nemesis", &format!("kill -9 {}", etcd.process.id())]), etcd)
    });
    for (running, _etcd) in runs {
        running.end().expect(2, "the final reads of 6 of 6 clients failed");
    }
}

#[test]
fn the_workloads_of_consul_find_synod_correct() {
    let demo = Demo::start("test-consul");
    for workload in ["append", "kv", "bank", "lock"] {
        let words = format!("consul --endpoints {} --workload consul-{workload}", demo.consul);
        run_until(1, &words, &[], |ended| ended.code == 0);
    }
}
