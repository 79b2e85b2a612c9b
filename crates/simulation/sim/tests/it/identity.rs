//! Members that restart with lost data: a blank disk, an older copy, a truncated log, and a second process.

use crate::effort::{either, protocols, with_protocols};
use synod_sim::{Campaign, Fault, Outcome, PROTOCOLS, Script, Span, Swarm};

fn run(lines: &str) -> Outcome {
    let script: Script = format!("synod-script 1\n{lines}").parse().expect("the script parses");
    synod_sim::run(&script, &mut synod_sim::NoTrace).expect("the protocol is known")
}

/// Runs three members under load. A fault damages n3, which is then started again with the same command.
fn harmed(protocol: &str, seed: u64, identity: &str, harm: &str) -> Outcome {
    run(&format!(
        "protocol {protocol}\nnodes 3\nseed {seed}\nfor 6s\nidentity {identity}\nclients 4 every 10ms keys 2\n\
         at 1s disk n3 copy\n{harm}\nat 3s restart n3"
    ))
}

const HARMS: [&str; 3] = ["at 2s disk n3 wipe", "at 2s disk n3 restore", "at 2s disk n3 cut"];

#[test]
fn a_member_that_lost_data_is_refused_and_the_others_go_on() {
    let runs = either(1, 5);
    for (protocol, harm) in with_protocols(HARMS) {
        let mut refused = 0;
        for seed in 0..20 {
            let outcome = harmed(protocol, seed, "on", harm);
            assert!(outcome.passed() && outcome.counts.ok > 300, "{protocol}, {harm}: {outcome}");
            // The truncated part of a log may never have been acknowledged.
            assert!(outcome.counts.refused > 0 || harm.ends_with("cut"), "{protocol}, {harm}: {outcome}");
            refused += outcome.counts.refused;
            if seed + 1 >= runs && refused > 0 {
                break;
            }
        }
        assert!(refused > 0, "{protocol}, {harm}");
    }
}

#[test]
fn of_two_processes_on_copies_of_one_directory_one_at_the_most_is_heard() {
    for protocol in protocols("viewstamped") {
        for seed in 0..either(1, 5) {
            let outcome = run(&format!(
                "protocol {protocol}\nnodes 3\nseed {seed}\nfor 6s\nclients 4 every 10ms keys 2\n\
                 at 2s twin n3\nat 3s swap n3\nat 4s swap n3"
            ));
            assert!(outcome.passed() && outcome.counts.refused > 0, "{protocol}: {outcome}");
        }
    }
}

#[test]
fn members_do_not_abstain_after_a_restart() {
    for protocol in protocols("zab") {
        let outcome = run(&format!(
            "protocol {protocol}\nnodes 3\nfor 8s\nclients 4 every 10ms keys 2\nexpect progress within 20 elections\n\
             at 1s crash n1\nat 2s crash n2\nat 2100ms restart n2\nat 3s crash n3\nat 3100ms restart n3"
        ));
        assert!(outcome.passed() && outcome.counts.refused == 0, "{protocol}: {outcome}");
    }
}

#[test]
fn a_cluster_is_bootstrapped_when_all_its_members_are_there_and_not_before() {
    // The last member starts late. Until then, no member answers.
    let outcome = run("nodes 3\nfor 4s\nat 0s crash n3\nat 1s put a 1\nat 2s restart n3\nat 3s put a 2");
    assert!(outcome.passed(), "{outcome}");
    assert_eq!(outcome.counts.refused, 0, "{outcome}");
}

/// n1 and n3 acknowledge a write that n2 does not receive. Then n1 crashes, and n3 restarts with lost data.
fn forgotten(protocol: &str, seed: u64, identity: &str, (before, harm): (&str, &str)) -> Outcome {
    run(&format!(
        "protocol {protocol}\nnodes 3\nseed {seed}\nfor 6s\nidentity {identity}\nclients 4 every 10ms keys 2\n\
         at 1s isolate n2\nat 2s {before} n3{}\nat 3s crash n1\nat 3s {harm}\nat 3s heal\nat 3100ms restart n3",
        if before == "disk" { " copy" } else { "" }
    ))
}

/// Without the identity checks, each of these faults loses acknowledged data on every protocol.
#[test]
fn without_identity_checks_each_of_these_faults_loses_data() {
    for protocol in protocols("raft") {
        for harm in [
            ("disk", "disk n3 wipe"),
            ("disk", "disk n3 restore"),
            ("disk", "disk n3 cut"),
            ("twin", "swap n3"),
        ] {
            // If much of a log was removed, it ends before the applied index, so the member detects the loss
            // itself.
            let found = (0..40).find(|seed| !forgotten(protocol, *seed, "off", harm).verdict.safe);
            assert!(found.is_some(), "{protocol} keeps everything under {harm:?}");
        }
        // All remaining members recognise a blank disk, not only those that received promises from it.
        let outcome = forgotten(protocol, 1, "on", ("disk", "disk n3 wipe"));
        assert!(outcome.verdict.safe && outcome.counts.refused > 0, "{protocol}: {outcome}");
    }
}

/// No reachable peer knows what n3 had synced.
#[test]
fn a_member_detects_a_truncated_or_missing_segment_itself() {
    for protocol in protocols("multi-paxos") {
        for seed in 0..either(2, 8) {
            let outcome = forgotten(protocol, seed, "on", ("disk", "disk n3 truncate"));
            assert!(outcome.verdict.safe && outcome.counts.refused > 0, "{protocol}, seed {seed}: {outcome}");
        }
    }
}

/// `synod sim matrix`, in `.ci/nightly`, runs the same with more seeds.
#[test]
#[ignore = "a long campaign"]
fn a_campaign_of_each_of_these_faults_loses_nothing() {
    for protocol in PROTOCOLS.iter().copied() {
        for fault in [Fault::Wipe, Fault::OldCopy, Fault::CutLog, Fault::Twin] {
            let about =
                Swarm { protocol: protocol.into(), nodes: 5, until: Span::secs(4), only: Some(fault) };
            let report = Campaign::new(about, 0..3).run(&|_| true).expect("it is known");
            assert_eq!(
                (report.unsafe_runs, report.stalled_runs),
                (0, 0),
                "{protocol}, {fault}: {:?}",
                report.failures
            );
        }
    }
}
