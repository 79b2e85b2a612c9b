//! Partial connectivity: a member that reaches a quorum becomes the leader, and a member that reaches the
//! leader catches up.

use crate::effort::{either, protocols, with_protocols};
use synod_sim::{Campaign, Fault, NoTrace, Outcome, Script, Span, Swarm};

fn run(protocol: &str, lines: &str) -> Outcome {
    let text = format!(
        "synod-script 1\nprotocol {protocol}\nfor 7s\nclients 3 every 20ms keys 3\nexpect progress within 20 elections\n{lines}\n"
    );
    let script: Script = text.parse().unwrap_or_else(|error| panic!("{error}\n{text}"));
    synod_sim::run(&script, &mut NoTrace).expect("the protocol is known")
}

/// Returns the member that became leader last, such as `n2`.
fn leader(outcome: &Outcome) -> &str {
    let mark = outcome.marks.iter().rfind(|mark| mark.kind == "leader").expect("somebody led");
    mark.label.split(' ').next().expect("the label names it first")
}

#[test]
fn the_only_member_that_reaches_a_quorum_leads_although_its_log_is_behind() {
    for protocol in protocols("raft") {
        let outcome = run(protocol, "at 1s isolate n2\nat 2s topology constrained n2");
        assert!(outcome.passed(), "{outcome}");
        assert_eq!(leader(&outcome), "n2", "{outcome}");
    }
}

/// The swarm's partitions are usually shorter than the timeout of a request.
#[test]
fn an_isolated_member_answers_its_clients_with_errors_in_time() {
    for protocol in protocols("viewstamped") {
        let outcome = run(protocol, "at 1s isolate leader");
        assert!(outcome.passed() && outcome.counts.failed > 0, "{outcome}");
    }
}

/// A crash once ended only the operations among the last 50,000, and the member was blamed for the others.
#[test]
#[ignore = "needs more than 50,000 operations"]
fn a_crash_ends_all_open_operations_of_a_member() {
    let script: Script =
        "synod-script 1\nnodes 1\nfor 4500ms\nclients 200 every 2ms keys 100 mix put:1,get:1000\n\
                          at 1s disk n1 stall 3s\nat 2500ms crash n1"
            .parse()
            .expect("a script");
    let outcome = synod_sim::run(&script, &mut NoTrace).expect("the protocol is known");
    assert!(outcome.verdict.violations.is_empty(), "{outcome}");
}

#[test]
fn a_topology_that_isolates_the_leader_has_another_hub() {
    for protocol in protocols("zab") {
        let first = leader(&run(protocol, "")).to_owned();
        for topology in ["constrained", "bridge"] {
            let outcome = run(protocol, &format!("at 2s topology {topology} {first}"));
            assert!(outcome.passed(), "{outcome}");
        }
    }
}

/// `synod sim matrix`, in `.ci/nightly`, runs the same with more seeds.
#[test]
fn every_topology_elects_a_member_that_reaches_a_quorum() {
    for (protocol, fault) in
        with_protocols([Fault::QuorumLoss, Fault::Constrained, Fault::Chained, Fault::Bridge])
    {
        let swarm = Swarm { protocol: protocol.into(), only: Some(fault), until: Span::secs(6), nodes: 5 };
        let report = Campaign::new(swarm, 0..either(1, 3)).run(&|_| true).expect("the protocol is known");
        let failures: Vec<String> = report.failures.iter().map(|failure| failure.to_string()).collect();
        assert!(failures.is_empty(), "{fault}: {}", failures.join("\n"));
    }
}

#[test]
fn a_learner_is_asked_to_catch_up() {
    let lines = "nodes 3\nat 1s add n4 learner";
    assert_eq!(run("raft", lines).verdict.live, Some(true));
    let behind = run("raft", &format!("{lines}\nat 2s disk n4 stall 10s"));
    assert_eq!((behind.verdict.safe, behind.verdict.live), (true, Some(false)), "{behind}");
}

#[test]
fn only_members_that_reach_the_leader_must_catch_up() {
    let first = leader(&run("raft", "")).to_owned();
    let others: Vec<String> = (1..=5).map(|n| format!("n{n}")).filter(|name| *name != first).collect();
    let cut = format!("at 2s cut {} {}", others[0], others[1]);
    assert_eq!(run("raft", &cut).verdict.live, Some(true));
    let stalled = run("raft", &format!("{cut}\nat 2s disk {} stall 10s", others[2]));
    assert_eq!((stalled.verdict.safe, stalled.verdict.live), (true, Some(false)), "{stalled}");
    // Clients do not ask the isolated member.
    let isolated = run("raft", &format!("at 2s isolate {}\nat 2s disk {0} stall 10s", others[2]));
    assert_eq!(isolated.verdict.live, Some(true), "{isolated}");
}
