//! Transfers between simulated banks: guarantees of each protocol under crashes and partitions, costs, and
//! blocking.

use crate::effort::either;
use std::time::Duration;
use synod_sim::bank::{
    Blocking, Cost, Expected, FAULTS, Log, Matrix, Outcome, Protocol, Recording, RecordingScenario, Scenario,
    banks, blocking, cost, expected, record, run,
};
use synod_sim::script::Timed;
use synod_sim::{Fault, Faults, Lines, NoTrace};

/// Returns the seeds to run. `SYNOD_SEEDS=200 cargo test --workspace --test it bank` runs more.
fn seeds(usual: u64) -> std::ops::Range<u64> {
    0..std::env::var("SYNOD_SEEDS").ok().and_then(|count| count.parse().ok()).unwrap_or(usual)
}

fn runs(protocol: Protocol, fault: Faults, seeds: std::ops::Range<u64>) -> Vec<Outcome> {
    let scenario = |seed| Scenario { fault, ..Scenario::new(protocol, banks(seed), seed) };
    seeds.map(|seed| run(&scenario(seed), &mut NoTrace)).collect()
}

/// Checks that these runs keep every promise. Returns the number of completed transfers.
fn all_pass(protocol: Protocol, fault: Faults, seeds: std::ops::Range<u64>) -> u64 {
    let outcomes = runs(protocol, fault, seeds);
    outcomes.iter().for_each(passes);
    outcomes.iter().map(|outcome| outcome.committed).sum()
}

fn passes(outcome: &Outcome) {
    let Scenario { protocol, participants, seed, fault, log, .. } = outcome.scenario;
    assert!(
        outcome.passed(),
        "{outcome}\nreplay: synod sim bank --protocol {protocol} --log {log} --participants {participants} --faults {fault} --seed {seed} --story"
    );
}

#[test]
fn a_scenario_is_a_pure_function_of_its_seed() {
    let scenario = Scenario::new(Protocol::Replicated, 2, 7);
    let mut first = Lines::default();
    let mut second = Lines::default();
    let one = run(&scenario, &mut first);
    let other = run(&scenario, &mut second);
    assert_eq!(first.0, second.0);
    assert_eq!(one.history, other.history);
    assert_eq!(one.history, run(&scenario, &mut NoTrace).history, "watching changes nothing");
    assert!(first.0.contains("Prepare") && first.0.contains("AppendEntries"));
}

/// Runs the whole matrix with few seeds per cell. The next test searches for the expected violations with
/// more seeds.
#[test]
#[ignore = "a long campaign"]
fn all_commit_protocols_keep_their_guarantees_under_every_fault() {
    for protocol in Protocol::ALL {
        for fault in Faults::rows(&FAULTS) {
            if matches!(expected(fault, protocol), Expected::Kept | Expected::Safe) {
                let done = all_pass(protocol, fault, seeds(4));
                assert!(
                    done > 8 || fault == Faults::Only(Fault::Rot),
                    "{protocol} {fault}: only {done} transfers"
                );
            }
        }
    }
}

#[test]
fn expected_violations_of_weak_protocols_are_found() {
    let matrix = Matrix {
        protocols: vec![Protocol::None, Protocol::ThreePhase],
        faults: vec![Faults::Only(Fault::Isolate), Faults::Only(Fault::Partition), Faults::All],
        log: Log::default(),
        seeds: 20,
        threads: 2,
    };
    let cells = matrix.run(&|_, _| {});
    assert!(cells.iter().all(|cell| cell.as_expected), "{}", matrix.markdown(&cells));
}

#[test]
fn a_replicated_coordinator_survives_on_every_log() {
    for log in Log::all() {
        for seed in seeds(either(1, 3)) {
            for fault in [Faults::Only(Fault::CrashCoordinator), Faults::All] {
                let scenario = Scenario { fault, log, ..Scenario::new(Protocol::Replicated, 2, 3 + seed) };
                let outcome = run(&scenario, &mut NoTrace);
                passes(&outcome);
                assert!(outcome.committed > 0, "{log}: {outcome}");
            }
        }
    }
}

/// The leader crashes at a random moment of a transfer, and stays down until long after its end.
#[test]
fn another_member_finishes_the_transactions_of_a_crashed_leader_on_every_log() {
    let down = Duration::from_secs(10);
    for log in Log::all().take(either(1, usize::MAX)) {
        let Blocking { locks, lost, .. } = blocking(Protocol::Replicated, log, 30, down);
        let longest = Blocking::percentile(&locks, 100);
        let held = locks.iter().filter(|time| !time.is_zero()).count();
        println!("{log}: {held} of 30 crashes left locks, for at most {longest:?}");
        assert!(longest < down && lost == 0, "{log}: {longest:?}, {lost} lost");
        assert!(held > 3, "{log}: {held}");
    }
}

/// If a disk loses a record, the other members repair a member of the coordinator's log. Nothing repairs a
/// bank.
#[test]
fn a_process_that_abstains_blocks_transactions_and_violates_nothing() {
    let outcomes = runs(Protocol::TwoPhase, Faults::Only(Fault::Rot), 0..12);
    outcomes.iter().for_each(passes);
    let unknown: u64 = outcomes.iter().map(|outcome| outcome.unknown).sum();
    assert!(unknown > 5, "a coordinator that abstains answers nobody: {unknown}");
    assert!(all_pass(Protocol::Replicated, Faults::Only(Fault::Rot), 0..6) > 20);
}

#[test]
fn every_saga_ends_and_readers_see_its_middle() {
    let outcomes = runs(Protocol::Saga, Faults::All, 0..20);
    outcomes.iter().for_each(passes);
    let wrong: u64 = outcomes.iter().map(|outcome| outcome.wrong_reads).sum();
    assert!(wrong > 10, "only {wrong} reads saw money missing");
}

/// In these runs, the money that a compensation takes back was spent, and no other saga returns it.
#[test]
fn a_saga_ends_after_a_person_has_transferred_the_money_that_its_compensation_lacks() {
    // Later seeds take over when the timing changes.
    let mut outcomes =
        (37..337).flat_map(|seed| runs(Protocol::Saga, Faults::Only(Fault::OneWayCut), seed..seed + 1));
    let has_lacked = outcomes.any(|outcome| {
        passes(&outcome);
        let transfers = outcome.committed + outcome.aborted + outcome.unknown;
        transfers > outcome.scenario.transfers
    });
    assert!(has_lacked, "no money was lacking");
}

#[test]
fn without_a_protocol_money_is_gone() {
    let outcomes = runs(Protocol::None, Faults::All, 0..20);
    let lost = outcomes.iter().filter(|outcome| outcome.money.0 < outcome.money.1).count();
    assert!(lost > 2, "money was lost in only {lost} of 20 runs");
}

#[test]
fn costs_are_those_of_the_theory() {
    for n in [2, 3, 5] {
        let of = |protocol| cost(protocol, n);
        // Prepare, vote, commit and acknowledgement. The vote and the decision are synced.
        assert_eq!(of(Protocol::TwoPhase), Cost { messages: 4 * n, delays: 2, syncs: 2 });
        // The replicated log adds a round trip. Its sync runs in parallel with that of the leader.
        assert_eq!(of(Protocol::Replicated), Cost { messages: 4 * n, delays: 4, syncs: 2 });
        // The last phase has no acknowledgement. The vote and the pre-commit are synced.
        assert_eq!(of(Protocol::ThreePhase), Cost { messages: 5 * n, delays: 4, syncs: 2 });
        assert_eq!(of(Protocol::Avoid), Cost { messages: 2, delays: 2, syncs: 1 });
        // The calls are sequential. The orchestrator and the service sync once for each call.
        let saga = of(Protocol::Saga);
        assert_eq!((saga.messages, saga.delays), (2 * n, 2 * n));
        println!("n = {n}: {:?} {saga:?} {:?}", of(Protocol::None), of(Protocol::Replicated));
    }
}

#[test]
fn only_the_plain_coordinator_of_two_phase_commit_holds_locks_until_it_is_back() {
    let down = Duration::from_secs(10);
    for protocol in [Protocol::TwoPhase, Protocol::ThreePhase, Protocol::Replicated] {
        let Blocking { locks, .. } = blocking(protocol, Log::default(), 40, down);
        let longest = Blocking::percentile(&locks, 100);
        println!("{protocol}: {:?} {longest:?}", Blocking::percentile(&locks, 50));
        assert_eq!(longest >= down, protocol == Protocol::TwoPhase, "{protocol}: {longest:?}");
    }
    assert!(blocking(Protocol::None, Log::default(), 40, down).lost > 0);
    assert_eq!(blocking(Protocol::Saga, Log::default(), 40, down).lost, 0);
}

/// Simulates a transfer while bank 2 is cut off for three seconds, beginning in the third phase.
fn cut_off(protocol: Protocol) -> Recording {
    let fault = |at, action: &str| Timed {
        at: synod_sim::Span::millis(at),
        action: action.parse().expect("an action"),
    };
    let faults = vec![fault(110, "isolate n2"), fault(3_000, "heal")];
    record(&RecordingScenario { protocol, is_refused: false, faults, until: Duration::from_secs(4) })
}

#[test]
fn a_recording_has_sent_and_lost_messages_and_the_cut_splits_three_phases_only() {
    for protocol in [Protocol::Avoid, Protocol::TwoPhase, Protocol::Replicated] {
        assert!(cut_off(protocol).violations.is_empty(), "{protocol}");
    }
    let split = cut_off(Protocol::ThreePhase);
    assert!(!split.violations.is_empty(), "one side commits and the other aborts");
    let times = |kind| split.events.iter().filter(|event| event.kind == kind).count() as u64;
    assert_eq!((times("cut"), times("heal"), times("crash")), (1, 1, 0));
    assert!(times("lost") > 0 && times("send") == split.messages, "{split:?}");
}
