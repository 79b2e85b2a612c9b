//! Recipes, with the example in Python.

use super::{run, run_until, start};
use std::net::TcpStream;
use std::time::{Duration, Instant};
use tempfile::NamedTempFile;

pub(super) const EXAMPLE: &str = "examples/recipe/store.toml";
const FOLDER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../examples/recipe");

/// Writes a recipe of one node from two shell scripts. `STORE` and `CLIENT` are the example's programs.
/// Nodes that run `SHARED` use one database, and exchange no traffic.
/// Also returns the arguments that test it.
pub(super) fn recipe(node: &str, client: &str, more: &str) -> (NamedTempFile, String) {
    let store =
        |data| format!("python3 \"{FOLDER}/store.py\" 1 {data} {{host}} {{port}} {{peer_port}} {{peers}}");
    let text = format!("start = ['sh', '-c', '{node}']\nclient = ['sh', '-c', '{client}']\n{more}")
        .replace("STORE", &store("."))
        .replace("SHARED", &store(".."))
        .replace("CLIENT", &format!("python3 \"{FOLDER}/client.py\""));
    let file = NamedTempFile::with_suffix(".toml").expect("a file");
    std::fs::write(&file, format!("workloads = ['get-put']\n{text}")).expect("written");
    let words = format!("{} --clients 2", file.path().display());
    (file, words)
}

#[test]
fn the_example_is_valid() {
    synod_testkit::require("python3");
    run(&format!("{EXAMPLE} --workload register --faults kill-all --rounds 1 --clients 3"), &[])
        .expect(0, "holds");
}

#[test]
fn a_partition_reveals_the_stale_reads_of_a_cache_and_the_report_shows_them() {
    synod_testkit::require("python3");
    let ended =
        run_until(4, &format!("{EXAMPLE} --faults partition -- --cache"), &[], |ended| ended.code == 1);
    let page = ended.text("report.html");
    let parts =
        ["<b>violation</b>", "Why it is not linearizable", "<title>partition n", "Latency", "node 3 starts"];
    for part in parts.into_iter().chain(["but not the run", " sends `get` to n"]) {
        assert!(page.contains(part), "{part}");
    }
}

#[test]
fn a_lost_disk_of_the_only_node_is_a_violation() {
    synod_testkit::require("python3");
    let (_file, words) = recipe("STORE", "CLIENT", "faults = ['lost-disk']");
    run_until(3, &words, &[], |ended| ended.code == 1).expect(1, "linearizable, does not hold");
}

#[test]
fn a_node_that_does_not_restart_is_a_violation_and_its_log_is_escaped() {
    synod_testkit::require("python3");
    let (_file, words) =
        recipe("rm new && STORE; echo \"<script>\"; exit 7", "CLIENT", "init = ['touch', 'new']");
    let ended = run(&format!("{words} --faults kill --rounds 1"), &[]);
    ended.expect(1, "after the fault `kill n1`, n1 ended by itself with exit status: 7: <script>");
    assert!(!ended.text("report.html").contains("<script>"));
}

#[test]
fn a_partition_of_nodes_that_exchange_no_traffic_is_never_valid() {
    let more = "nodes = 2\nfaults = ['partition']";
    let (_file, words) = recipe("true", "CLIENT", more);
    run(&words, &[]).expect(3, "does not use {host}");
    synod_testkit::require("python3");
    let (file, _) = recipe("sleep 0.{number}; SHARED", "CLIENT", more);
    let words = format!("{} --clients 1 --timeout 60s", file.path().display());
    run_until(2, &words, &[], |ended| ended.reason().contains("had no effect")).expect(2, "partition");
}

#[test]
fn faulty_programs_are_errors_and_not_verdicts() {
    synod_testkit::require("python3");
    for (node, client, expected) in [
        ("echo bad option", "CLIENT", "did not start: n1 ended by itself with exit status: 0: bad option"),
        ("STORE", "true", "gave no answer to `setup"),
        ("STORE", "read line; echo hello", "answered `hello`"),
        ("STORE", r#"while read line; do echo {\"event\":\"ok\"}; done"#, "without a \"value\""),
    ] {
        let (_file, words) = recipe(node, client, "");
        run(&words, &[]).expect(3, expected);
    }
}

#[test]
fn every_node_is_read_even_if_no_client_uses_it() {
    synod_testkit::require("python3");
    // Each node is a store of its own, and the only client stays with the first during the load.
    let (file, _) = recipe("STORE", "CLIENT", "nodes = 2\nfaults = []");
    let words = format!("{} --clients 1 --timeout 60s", file.path().display());
    run_until(1, &words, &[], |ended| ended.code == 1).expect(1, "c0 at n2 read null");
}

#[test]
fn a_crash_of_a_client_is_an_unknown_outcome_and_the_run_goes_on() {
    synod_testkit::require("python3");
    let (_file, words) = recipe("STORE", "sed -u 30q | CLIENT", "faults = []");
    run_until(2, &words, &[], |ended| {
        ended.code == 0 && ended.text("history.jsonl").contains("it has ended")
    });
}

#[test]
fn a_recipe_repairs_a_node_that_ends_or_hangs_at_its_restart() {
    synod_testkit::require("python3");
    for (otherwise, symptom) in [("exit 7", "ended at its restart"), ("sleep 600", "was not ready")] {
        let more = "init = ['touch', 'clean']\nrepair = ['touch', 'clean']\nready_timeout = '10s'";
        let (_file, words) = recipe(&format!("rm clean && STORE; {otherwise}"), "CLIENT", more);
        let ended = run(&format!("{words} --faults kill --rounds 1"), &[]);
        ended.expect(0, "holds");
        assert_eq!(ended.json["repairs"][0], format!("n1 {symptom}, and was repaired"));
    }
}

#[test]
fn the_command_for_a_cold_start_runs_only_after_a_total_stop() {
    synod_testkit::require("python3");
    let more = "nodes = 2\ncold_start = ['echo', 'cold start']";
    let (_file, words) = recipe("sleep 0.{number}; SHARED", "CLIENT", more);
    for (fault, count) in [("kill", 0), ("kill-all", 1)] {
        let ended = run(&format!("{words} --faults {fault} --rounds 1"), &[]);
        ended.expect(0, "holds");
        assert_eq!(ended.text("n1.log").matches("cold start").count(), count * ended.faults().len());
    }
}

#[test]
fn ctrl_c_during_a_pause_leaves_a_report_and_no_process_or_data() {
    synod_testkit::require("python3");
    let (_file, words) = recipe("echo {port}; STORE; true", "CLIENT", "");
    let nemesis = "trap 'echo healed' TERM; echo broken; sleep 600 & wait";
    let running =
        start(&format!("{words} --no-namespaces --faults pause --rounds 100 --nemesis"), &[nemesis]);
    let ended = running.interrupt_after(&["broken", "pause n1"]);
    ended.expect(2, "interrupted");
    assert!(
        ended.has("text", "healed") && ended.path("report.html").exists() && !ended.path("data").exists()
    );
    // The store is a child of the node's shell. Its port accepts connections even while it is paused.
    let address = format!("127.0.0.1:{}", ended.text("n1.log").lines().next().expect("the port"));
    let address = address.parse().expect("an address");
    let begun = Instant::now();
    let is_refused = |error: std::io::Error| error.kind() == std::io::ErrorKind::ConnectionRefused;
    while !TcpStream::connect_timeout(&address, Duration::from_secs(1)).is_err_and(is_refused) {
        assert!(begun.elapsed() < crate::support::TIMEOUT, "the store still runs");
        std::thread::sleep(Duration::from_millis(100));
    }
}
