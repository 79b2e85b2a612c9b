//! Random faults from seeds. Safety must always hold, and progress must return when the faults end.

use crate::effort::{either, protocol_of, reach};
use synod_sim::script::{Action, Member, Target, Timed};
use synod_sim::{Api, Campaign, CampaignReport, Failure, Fault, Linearizable, NoTrace, Script, Span, Swarm};

fn campaign(nodes: u8, seeds: std::ops::Range<u64>) -> CampaignReport {
    run(&settings(nodes, None, seeds))
}

/// Runs scripts with the clients of `api`, and requires situations. The protocols take turns.
///
/// `SYNOD_SEEDS=200` runs more seeds. `.ci/nightly` runs a long campaign, which requires all situations.
pub(crate) fn with_api(api: Api, until: Span, seeds: std::ops::Range<u64>, required: &[&'static str]) {
    reach(seeds, required, |seed| {
        let swarm = Swarm { protocol: protocol_of(seed).to_owned(), nodes: 3, until, only: None };
        synod_sim::service_swarm(seed, &swarm, &[api]).script
    });
}

/// Returns the situations that a long campaign with the clients of `api` must reach.
pub(crate) fn situations_of(api: Api) -> Vec<&'static str> {
    let campaign = Campaign { apis: vec![api], ..Campaign::new(Swarm::default(), 0..0) };
    campaign.situations().iter().map(|situation| situation.0).collect()
}

fn settings(nodes: u8, only: Option<Fault>, seeds: std::ops::Range<u64>) -> Campaign {
    let swarm = Swarm { nodes, only, until: Span::secs(4), ..Swarm::default() };
    Campaign { threads: 2, ..Campaign::new(swarm, seeds) }
}

fn run(campaign: &Campaign) -> CampaignReport {
    let report = campaign.run(&|_| true).expect("the protocol is known");
    let failures: Vec<String> = report.failures.iter().map(|failure| failure.to_string()).collect();
    assert!(failures.is_empty(), "{}", failures.join("\n"));
    report
}

/// `.ci/nightly` runs 600 seeds for each protocol.
#[test]
#[ignore = "a long campaign"]
fn five_members_keep_their_promises() {
    let campaign = settings(5, None, 0..100);
    let report = run(&campaign);
    assert_eq!(report.situations.missing(&campaign.situations()), [], "{}", report.situations);
    let counts = report.counts;
    // A campaign without enough events would prove nothing.
    assert!(counts.elections > 200 && counts.crashes > 200 && counts.commits > 10_000, "{counts:?}");
    assert!(counts.unknown > 25 && counts.refused > 5 && counts.lost > 5_000, "{counts:?}");
}

#[test]
#[ignore = "a long campaign"]
fn faults_that_a_plain_swarm_lacks_reach_their_situations() {
    for fault in
        [Fault::Churn, Fault::Replaced, Fault::CutLog, Fault::Full, Fault::DamagedState, Fault::DivergedState]
    {
        let campaign = settings(3, Some(fault), 0..20);
        let listed = campaign.situations();
        let reached = run(&campaign).situations;
        assert!(!listed.is_empty() && reached.missing(&listed).is_empty(), "{fault}:\n{reached}");
    }
}

#[test]
#[ignore = "a long campaign"]
fn three_members_keep_their_promises() {
    campaign(3, 1000..1070);
}

#[test]
fn one_two_four_and_seven_members_keep_their_promises() {
    for (nodes, first) in [(1, 2000), (2, 2100), (4, 2200), (7, 2300)] {
        campaign(nodes, first..first + either(1, 8));
    }
}

#[test]
fn a_run_fails_if_its_work_does_not_finish_after_the_faults() {
    let run = |fault| {
        let script =
            format!("synod-script 1\nnodes 3\nfor 2s\nsettle 10s\nat 1s {fault}\nat 1s disk n2 wipe");
        synod_sim::run(&script.parse().expect("it parses"), &mut NoTrace)
            .expect("the protocol is known")
            .verdict
            .live
    };
    assert_eq!(run("crash n1"), Some(true));
    assert_eq!(run("disk n1 wipe"), Some(false));
}

#[test]
fn a_panic_is_a_failure_with_the_command_that_replays_its_seed() {
    let crash_of_nobody = Timed { at: Span::millis(1), action: Action::Crash(Target::Node(Member(9))) };
    let script = Script { nodes: 3, seed: 7, actions: vec![crash_of_nobody], ..Script::default() };
    let outcome = synod_sim::run(&script, &mut NoTrace).expect("the protocol is known");
    let failure = Failure::of(&Swarm::default(), &outcome).expect("it has panicked");
    assert_eq!(failure.violation.promise, "absence of panics");
    assert!(failure.replay.contains("--seed 7"), "{failure}");
}

#[test]
fn an_undecided_history_is_a_failure() {
    let script = Script { until: Span::millis(1), ..Script::default() };
    let mut outcome = synod_sim::run(&script, &mut NoTrace).expect("the protocol is known");
    assert!(outcome.passed());
    outcome.verdict.linearizable = Linearizable::Unknown;
    assert!(Failure::of(&Swarm::default(), &outcome).is_some());
}

#[test]
fn the_load_outlasts_its_script_until_the_cluster_has_recovered() {
    let live = |fault| {
        let script =
            format!("synod-script 1\nnodes 3\nfor 1s\nexpect progress within 20 elections\nat 990ms {fault}");
        synod_sim::run(&script.parse().expect("it parses"), &mut NoTrace).expect("it is known").verdict.live
    };
    assert_eq!(live("crash leader"), Some(true));
    assert_eq!(live("crash all"), Some(false));
}
