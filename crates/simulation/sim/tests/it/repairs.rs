//! Repairs of logs and states, with every protocol.

use crate::effort::protocols;
use synod_sim::{Lines, NoTrace, Outcome};

/// Runs three members under load, whose logs are compacted several times a second.
fn run(protocol: &str, seed: u64, lines: &str) -> Outcome {
    let script = format!(
        "synod-script 1
        protocol {protocol}
        nodes 3
        seed {seed}
        for 3s
        election 50ms
        heartbeat 15ms
        segment 4096
        clients 3 every 20ms keys 4 mix put:3,cas:1
        expect progress within 20 elections
        {lines}"
    );
    let outcome = synod_sim::run(&script.parse().expect("a script"), &mut NoTrace).expect("it is known");
    assert!(outcome.passed(), "{outcome}\n{script}");
    outcome
}

/// The simulator checks that no wrong state is left at the end of a run with progress.
fn assert_repaired(lines: &str) {
    for protocol in protocols("raft") {
        let outcome = run(protocol, 1, lines);
        assert_eq!(outcome.verdict.live, Some(true), "{protocol}: {outcome}");
    }
}

#[test]
fn entries_that_are_synced_during_the_repair_of_a_log_survive_a_restart() {
    let script = include_str!("restarted_during_repair.synod").parse().expect("a script");
    let outcome = synod_sim::run(&script, &mut NoTrace).expect("the protocol is known");
    assert!(outcome.passed(), "{outcome}");
}

#[test]
fn a_diverged_state_is_repaired_although_the_third_member_needs_a_snapshot() {
    assert_repaired(
        "verify 200ms
        at 300ms crash n3
        at 1200ms disk n1 diverge-state
        at 1700ms restart n3",
    );
}

#[test]
fn a_diverged_leader_is_not_copied_and_is_repaired_before_the_next_regular_comparison() {
    assert_repaired(
        "verify 100s
        at 300ms crash n3
        at 1400ms disk leader diverge-state
        at 1500ms restart n3",
    );
}

#[test]
fn a_majority_outvotes_a_wrong_write() {
    for target in ["leader", "n3"] {
        assert_repaired(&format!("verify 200ms\nat 1s disk {target} miswrite-state"));
    }
}

#[test]
fn a_wrong_write_is_outvoted_after_a_power_loss() {
    assert_repaired(
        "verify 200ms
        at 1s disk n1 miswrite-state
        at 1100ms crash all
        at 1200ms restart all",
    );
}

#[test]
fn members_that_have_all_lost_their_states_raise_the_alarm() {
    // Without the crash, they might still have all pairs in their caches.
    let lines = "verify 200ms
        at 1500ms crash all
        at 1500ms disk all lose-state
        at 1500ms restart all";
    for protocol in protocols("zab") {
        assert_eq!(run(protocol, 1, lines).verdict.live, None);
    }
}

#[test]
fn members_that_are_all_damaged_repair_each_other_or_raise_the_alarm() {
    for (seed, protocol) in (1..).zip(protocols("multi-paxos")) {
        run(protocol, seed, "verify 200ms\nmvcc 1\nat 1s disk all damage-state");
    }
}

#[test]
fn damaged_members_take_turns_to_lead_and_raise_the_alarm_if_no_log_reaches_the_intact_one() {
    let lines = "verify 200ms
        at 300ms crash n3
        at 1300ms crash all
        at 1300ms disk n1 lose-state
        at 1300ms disk n2 lose-state
        at 1500ms restart all";
    for protocol in protocols("viewstamped") {
        let outcome = run(protocol, 1, lines);
        assert_eq!(outcome.verdict.live, None, "{protocol}");
        // The first election, the crash and the first transfer of each damaged member explain only four.
        assert!(outcome.counts.elections > 4, "{protocol}: {outcome}");
    }
}

#[test]
fn a_member_that_has_no_space_to_rebuild_its_state_tries_once_in_each_round() {
    let script = "synod-script 1
        nodes 3
        for 3s
        election 50ms
        heartbeat 15ms
        buffer-bytes 16384
        clients 3 every 5ms keys 4 mix put:3,cas:1
        expect progress within 20 elections
        verify 200ms
        at 1s crash all
        at 1s disk n1 damage-state
        at 1100ms restart n1
        at 1110ms disk n1 full
        at 2s recover";
    let mut trace = Lines::default();
    let outcome = synod_sim::run(&script.parse().expect("a script"), &mut trace).expect("it is known");

    assert!(outcome.passed(), "{outcome}");
    let attempts = trace.0.matches("a new state cannot be stored").count();
    assert!((2..=20).contains(&attempts), "{attempts} attempts");
}

#[test]
fn snapshots_that_were_sent_completely_do_not_delay_the_next_repair() {
    let mut script =
        "synod-script 1\nnodes 3\nfor 7s\nelection 50ms\nheartbeat 15ms\nverify 100ms\n".to_owned();
    script += "clients 1 every 50ms keys 1\nexpect progress within 15 elections\n";
    script.extend((1..=12).map(|fault| format!("at {}ms disk n2 diverge-state\n", 500 * fault)));
    let outcome =
        synod_sim::run(&script.parse().expect("it parses"), &mut synod_sim::NoTrace).expect("it is known");
    assert!(outcome.passed(), "{outcome}");
}
