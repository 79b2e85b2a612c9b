//! Namespaces, power losses, damage, clocks, and faults of the leader.

use super::recipes::{EXAMPLE, recipe};
use super::{Ended, require_namespaces, run, run_until, start};
use std::fs;
use std::time::{Duration, Instant};

#[test]
fn each_node_has_its_own_address_no_route_out_and_no_root() {
    require_namespaces();
    let node = "echo {host} $(test $(id -u) != 0 && echo user) $(cut -f2 /proc/net/route | sort)";
    let (_file, words) = recipe(node, "CLIENT", "");
    run(&words, &[]).expect(3, "10.77.1.2 user 00004D0A 00014D0A Destination");
}

#[test]
fn without_namespaces_a_default_partition_is_left_out_and_a_requested_one_is_an_error() {
    run("synod --no-namespaces --faults partition", &[]).expect(3, "needs network namespaces");
    let ended = run("synod --no-namespaces --for 1ms", &[]);
    let left_out = ended.json["left-out"].as_str();
    assert!(left_out.is_some_and(|it| it.starts_with("partition, one-way, bridge:")), "{}", ended.summary());
}

#[test]
fn without_namespaces_relays_partition_nodes_that_accept_an_address_for_each_peer() {
    synod_testkit::require("python3");
    let words = format!("{EXAMPLE} --no-namespaces --faults partition -- --cache");
    run_until(4, &words, &[], |ended| ended.code == 1);
}

#[test]
fn a_fault_of_the_leader_lasts_until_another_node_takes_over() {
    let ended = run("synod --workload kv --faults pause --fault-duration 10ms --rounds 1 --rate 60", &[]);
    ended.expect(0, "holds");
    let pause = &ended.faults()[0];
    let leaders = ended.json["leaders"].as_array().expect("a list");
    let leader_at = |end: &str| {
        let leader = leaders.iter().rfind(|leader| leader["from"].as_f64() < pause[end].as_f64());
        &leader.expect("a leader")["node"]
    };
    assert_eq!(*leader_at("from"), pause["nodes"][0]);
    assert_ne!(*leader_at("to"), pause["nodes"][0]);
    assert!(ended.json["failover-ms"]["pause"][0].is_number());
}

#[test]
fn a_power_loss_reveals_that_postgres_does_not_sync() {
    synod_testkit::require("strace");
    crate::database::binaries();
    let words = "postgres --faults power-loss --rate 60";
    run(&format!("{words} --rounds 1"), &[]).expect(0, "holds");

    // There is time for only one power loss, because the server does not start after a second one.
    let unsafe_run = |seconds| {
        run(&format!("{words} --fault-interval {seconds}s --for {}s -- --fsync=off", 2 * seconds), &[])
    };
    let ended = [2, 8, 32].into_iter().map(unsafe_run).find(|ended| ended.code != 2);
    ended.expect("a verdict").expect(1, "missing. n1 acknowledged");
}

#[test]
fn a_power_loss_undoes_an_unsynced_deletion_and_the_report_names_the_missing_sync() {
    synod_testkit::require("strace");
    synod_testkit::require("python3");
    let words = "examples/sqlite/server.toml --clients 2 --rate 40";
    run(&format!("{words} --rounds 2 -- synchronous=extra"), &[]).expect(0, "holds");

    let ended = run_until(4, words, &[], |ended| ended.code == 1);
    let page = ended.text("report.html");
    // The journal reappears, or takes the place of the next one.
    assert!(page.contains("n1/lists.db-journal") && page.contains("(no fsync of the directory n1)"));
    assert!(page.contains(&format!("{words} --seed {}", ended.json["seed"])), "the command to repeat it");
}

#[test]
fn a_damaged_node_may_refuse_to_start() {
    synod_testkit::require("python3");
    for (refusal, expected) in [("true", "got its intact files back"), ("echo >mark", "stays out of service")]
    {
        let ended = with_damaged_mark(&format!("grep -qx intact mark && SHARED; {refusal}"));
        ended.expect(0, "holds");
        let first = &ended.faults()[0];
        assert!(first["detail"].as_str().is_some_and(|detail| detail.ends_with(expected)), "{first}");
        assert_eq!(ended.reason().contains("was not read"), refusal != "true");
    }
}

#[test]
fn a_node_whose_damage_is_undone_must_not_crash() {
    synod_testkit::require("python3");
    // After its refusal and its restart, the node ends as soon as the test has noted both.
    let node = "grep -qx intact mark || { touch ../refused{number}; exit 1; }; SHARED & \
                until test -e ../refused{number} && grep -q \"files back\" ../../history.jsonl; \
                do sleep 0.1; done; exit 9";
    with_damaged_mark(node).expect(1, "ended by itself with exit status: 9");
}

/// Flips bits in the file `mark` of one of three nodes, which has the text `intact` at first.
fn with_damaged_mark(node: &str) -> Ended {
    let node = format!("test -e mark || (sleep 0.{{number}}; echo intact >mark); {node}");
    let (file, _) = recipe(&node, "CLIENT", "nodes = 3");
    let options = "--clients 1 --timeout 60s --faults bit-flip --rounds 2 --fault-interval 2s --seed 5";
    run(&format!("{} {options}", file.path().display()), &[])
}

#[test]
fn a_node_that_serves_from_a_truncated_file_is_a_violation() {
    synod_testkit::require("python3");
    // The seed damages the first node, which has the only copy.
    let words = format!("{EXAMPLE} --faults truncate --clients 3 --seed 3");
    run_until(4, &words, &[], |ended| ended.code == 1).expect(1, "linearizable, does not hold");
}

#[test]
fn a_mapped_file_makes_a_power_loss_inconclusive_unless_it_is_scratch() {
    synod_testkit::require("strace");
    synod_testkit::require("python3");
    for (more, code, expected) in [("", 2, "store.db-shm"), ("scratch = ['store.db-shm']", 0, "holds")] {
        let (_file, words) = recipe("STORE", "CLIENT", more);
        run(&format!("{words} --faults power-loss --rounds 1"), &[]).expect(code, expected);
    }
}

#[test]
#[cfg(target_os = "linux")]
fn a_clock_jump_counts_only_if_the_node_sees_it() {
    synod_testkit::require("faketime");
    synod_testkit::require("python3");
    let (_file, words) = recipe("while sleep 0.2; do date +%s; done & STORE", "CLIENT", "faults = ['clock']");
    run_until(8, &words, &[], |ended| {
        let times: Vec<u64> = ended.text("n1.log").lines().filter_map(|line| line.parse().ok()).collect();
        ended.code == 0 && !times.is_sorted()
    });

    let (_file, words) = recipe("env -u LD_PRELOAD STORE", "CLIENT", "faults = ['clock']");
    run(&words, &[]).expect(2, "libfaketime has no effect");
}

#[test]
fn even_a_daemon_ends_with_an_interrupted_or_killed_test() {
    require_namespaces();
    synod_testkit::require("python3");
    let seconds = format!("900.{}", std::process::id());
    let is_running = || {
        let mut processes = fs::read_dir("/proc").expect("it is Linux").flatten();
        processes
            .any(|it| fs::read_to_string(it.path().join("cmdline")).is_ok_and(|it| it.contains(&seconds)))
    };
    let (_file, words) = recipe(&format!("(setsid sleep {seconds} &); STORE"), "CLIENT", "");
    for is_killed in [false, true] {
        let mut running = start(&format!("{words} --faults partition --rounds 100"), &[]);
        running.wait_for(&["partition n1"]);
        assert!(is_running());
        if is_killed {
            running.process.kill().and_then(|()| running.process.wait()).expect("it ends");
        } else {
            running.interrupt_after(&[]).expect(2, "interrupted");
        }

        let begun = Instant::now();
        while is_running() {
            assert!(begun.elapsed() < crate::support::TIMEOUT, "the daemon still runs");
            std::thread::sleep(Duration::from_millis(100));
        }
    }
}
