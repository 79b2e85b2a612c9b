//! Readiness, the diagnosis, and leadership transfers under slow and hung disks.

use crate::effort::{protocols, with_protocols};
use synod_sim::{NoTrace, Outcome, Situation};

const HUNG: &str = "member with a hung disk was not ready";
const HANDED_OVER: &str = "leader with a slow disk handed over";

fn run(protocol: &str, lines: &str) -> Outcome {
    let puts = String::from_iter((500..4_500).step_by(50).map(|ms| format!("at {}ms put k v\n", ms + 1)));
    let settings = "nodes 3\nfor 5s\nelection 100ms\nheartbeat 30ms\nlatency 1ms\ndisk 1ms";
    let script = format!("synod-script 1\nprotocol {protocol}\n{settings}\n{lines}\n{puts}");
    let outcome =
        synod_sim::run(&script.parse().expect("it parses"), &mut NoTrace).expect("a known protocol");
    assert!(outcome.passed(), "{outcome}");
    outcome
}

fn has(outcome: &Outcome, situation: &'static str) -> bool {
    outcome.situations.missing(&[Situation(situation)]).is_empty()
}

/// Returns lines that delay each put's sync by about 30 ms.
fn slow(target: &str) -> String {
    (1_000..4_500).step_by(50).map(|ms| format!("at {ms}ms disk {target} stall 30ms\n")).collect()
}

#[test]
fn a_member_is_not_ready_while_its_disk_hangs() {
    for (protocol, target) in with_protocols(["leader", "follower"]) {
        let outcome = run(protocol, &format!("at 1s disk {target} stall 3s"));
        assert!(has(&outcome, HUNG) && has(&outcome, "hung disk recovered"), "{protocol}, {target}");
    }
}

#[test]
fn a_slow_leader_hands_over_but_the_leadership_does_not_circle() {
    for protocol in protocols("viewstamped") {
        // The fault follows the leadership, so each of the three members gets one turn.
        let outcome = run(protocol, &slow("leader"));
        assert!(has(&outcome, HANDED_OVER) && !has(&outcome, HUNG), "{protocol}");
        assert_eq!(outcome.counts.elections, 3, "{protocol}");
    }
}

#[test]
fn slow_disks_and_a_brief_stall_of_all_members_change_nothing() {
    let faults = ["n1", "n2", "n3"].map(|name| format!("{}at 3s disk {name} stall 300ms\n", slow(name)));
    for protocol in protocols("zab") {
        let outcome = run(protocol, &faults.concat());
        assert!(!has(&outcome, HANDED_OVER) && !has(&outcome, HUNG), "{protocol}");
    }
}

#[test]
fn a_group_is_unreachable_only_if_all_of_its_members_are() {
    let is_found = |faults| has(&run("raft", &format!("groups 2\n{faults}")), "diagnosis found a dead group");
    assert!(!is_found("at 3s crash n4"));
    assert!(is_found("at 3s crash n4\nat 3s crash n5\nat 3s crash n6"));
}
