//! Bounded proofs: the explorer visits every schedule, claims no more, and its counterexamples replay.

use std::collections::BTreeSet;
use std::hash::Hash;
use std::sync::{Arc, Mutex};
use synod_protocols::{Effects, Fingerprint, Input, NodeId, Process, Recovery, Time};
use synod_sim::{
    Answer, Bounds, Counterexample, Coverage, Lines, Moment, NoTrace, PROTOCOLS, PROVED, Proof, Script,
    Search, Simulation, message_format, proofs,
};

fn proof(protocol: &str, case: &str) -> Proof {
    let all = proofs(protocol).expect("it has proofs");
    all.into_iter().find(|proof| proof.case == case).expect("it has this case")
}

fn quick() -> Search<'static> {
    Search { threads: 1, audit_steps: 2_000, ..Search::default() }
}

fn counterexample(proof: &Proof) -> Counterexample {
    match proof.check(&quick()).answer {
        Answer::Violated(found) => *found,
        other => panic!("{other:?}"),
    }
}

fn gap(proof: &Proof, search: &Search<'_>) -> String {
    match proof.check(search).answer {
        Answer::Incomplete(why) => why,
        other => panic!("{other:?}"),
    }
}

#[derive(Clone, Debug)]
enum Number {
    Is { number: u64 },
}
message_format!(enum Number { 1 => Is { number } });

/// Event of a listener that gets a number after its start.
const LATE: u64 = 0;

/// n1 sends 1, 2 and 3 to n2, which stores each, and reports the first.
#[derive(Clone)]
struct Listener {
    heard: Vec<u64>,
    started: Time,
    /// True if the fingerprint omits the order.
    is_careless: bool,
}

impl Process for Listener {
    type Config = (NodeId, bool);
    type Message = Number;
    type Record = Number;
    type Request = ();
    type Ask = ();
    type Answer = ();
    type Event = u64;
    type Base = ();

    fn recover(
        (id, is_careless): (NodeId, bool),
        from: Recovery<'_, Number>,
        (): (),
        started: Time,
        out: &mut Effects<Self>,
    ) -> Self {
        let mut heard = Vec::new();
        match from {
            Recovery::Resume { records } => heard.extend(records.map(|Number::Is { number }| number)),
            _ if id == NodeId(1) => (1..=3).for_each(|number| out.send(NodeId(2), Number::Is { number })),
            _ => {}
        }
        Listener { heard, started, is_careless }
    }

    fn step(&mut self, now: Time, input: Input<Self>, out: &mut Effects<Self>) {
        let Input::Message { message: Number::Is { number }, .. } = input else { return };
        self.heard.push(number);
        out.record(Number::Is { number });
        out.event(if now > self.started { LATE } else { self.heard[0] });
    }

    fn deadline(&self) -> Option<Time> {
        None
    }

    fn fingerprint(&self, now: Time, digest: &mut Fingerprint) {
        (now > self.started).hash(digest);
        match self.is_careless {
            true => self.heard.len().hash(digest),
            false => self.heard.hash(digest),
        }
    }
}

fn listeners(is_careless: bool) -> Simulation<Listener> {
    Simulation::new("listeners", 2, move |member| (member.id, is_careless))
}

/// Returns all sequences that n2 hears within the bounds.
fn sequences(bounds: Bounds) -> BTreeSet<Vec<u64>> {
    let all = Arc::new(Mutex::new(BTreeSet::new()));
    let seen = Arc::clone(&all);
    let simulation = listeners(false).invariant("none", move |moment| {
        seen.lock().unwrap().extend(moment.members.iter().map(|(_, member)| member.heard.clone()));
        Ok(())
    });
    assert_eq!(simulation.proof(bounds).check(&quick()).answer, Answer::Holds);
    all.lock().unwrap().clone()
}

#[test]
fn every_order_and_every_loss_is_visited() {
    assert_eq!(sequences(Bounds::default()).len(), 1 + 3 + 3 * 2 + 3 * 2);
}

#[test]
fn every_duplicate_within_the_bound_is_visited() {
    // One of three numbers comes twice: alone, with one of two others in 3 orders, or with both in 12.
    assert_eq!(sequences(Bounds { duplicates: 1, ..Bounds::default() }).len(), 16 + 3 * (1 + 2 * 3 + 12));
}

#[test]
fn a_crash_loses_a_write_only_on_a_stalled_disk() {
    let loses = |stalls| {
        let mut proof = proof("raft", "replication");
        proof.bounds = Bounds { requests: vec!["x".into()], stalls, duplicates: 0, ..proof.bounds };
        proof.check(&quick()).coverage.situations.contains("a crash loses an unsynced write")
    };
    assert_eq!([0, 1].map(loses), [false, true]);
}

#[test]
fn a_counterexample_is_a_shortest_one() {
    let simulation = listeners(false).invariant("order", |moment| {
        let is_bad = moment.members.iter().any(|(_, member)| member.heard.ends_with(&[3, 1]));
        if is_bad { Err("1 follows 3".into()) } else { Ok(()) }
    });
    let found = counterexample(&simulation.proof(Bounds { duplicates: 2, crashes: 1, ..Bounds::default() }));
    assert!(
        found
            .script
            .to_string()
            .ends_with("faults\nstep n2 receive Is 3 from n1\nstep n2 receive Is from n1\n")
    );
}

#[test]
fn a_fingerprint_that_omits_state_gives_no_proof() {
    let why = gap(&listeners(true).proof(Bounds::default()), &quick());
    assert!(why.contains("fingerprint omits"), "{why}");
}

#[test]
fn a_search_that_reaches_a_limit_gives_no_proof() {
    let failover = proof("raft", "failover");
    assert!(gap(&failover, &Search { memory_bytes_max: 4 << 20, ..quick() }).contains("memory"));
    let watch = |coverage: &Coverage| coverage.states < 500;
    assert!(gap(&failover, &Search { watch: &watch, ..quick() }).contains("stopped"));
}

#[test]
fn bounds_that_miss_a_required_situation_give_no_proof() {
    let mut failover = proof("raft", "failover");
    failover.bounds.timeouts = 0;
    assert!(gap(&failover, &quick()).contains("a leader is elected after a request"));

    let mut add = proof("viewstamped", "add");
    add.bounds.timeouts = 0;
    assert!(gap(&add, &quick()).contains("becomes a voter"));
}

/// Returns the answer, the invariants that have passed, and the names of all that was not tested.
fn verdict(proof: &Proof) -> (Answer, Vec<&'static str>, Vec<String>) {
    let report = proof.check(&quick());
    let untested = report.untested().into_iter().map(|it| it.name).collect();
    (report.answer.clone(), report.invariants(), untested)
}

#[test]
fn an_invariant_whose_premise_never_occurs_has_not_passed() {
    let (answer, passed, untested) = verdict(&proof("raft", "first"));
    assert_eq!(answer, Answer::Holds);
    assert_eq!(untested, ["leader completeness", "linearizability of reads"]);
    assert_eq!(passed.len(), 5);
    assert!(verdict(&proof("raft", "lagging")).1.contains(&"linearizability of reads"));
}

#[test]
fn a_proof_that_tests_no_invariant_is_incomplete() {
    let with = |length| {
        let simulation = listeners(false).invariant("any", |_| Ok(()));
        let is_long =
            move |moment: &Moment<'_, Listener>| moment.members.iter().any(|it| it.1.heard.len() == length);
        verdict(&simulation.premise("it has heard enough", is_long).proof(Bounds::default()))
    };
    assert_eq!(with(3), (Answer::Holds, vec!["any"], vec![]));
    let (answer, passed, untested) = with(4);
    assert_eq!((answer.name(), passed, untested), ("incomplete", vec![], vec!["any".to_owned()]));
}

#[test]
fn a_fault_or_a_request_without_an_effect_is_untested() {
    // A listener has no timer, and nothing restarts unless it has crashed.
    let bounds = Bounds { timeouts: 1, restarts: 1, duplicates: 1, stalls: 1, ..Bounds::default() };
    let simulation = listeners(false).invariant("any", |_| Ok(()));
    assert_eq!(verdict(&simulation.proof(bounds)).2, ["timeouts", "restarts"]);

    // Without a timeout, there is no leader that could accept a request.
    let mut first = proof("raft", "first");
    first.bounds.timeouts = 0;
    assert!(verdict(&first).2.ends_with(&["request x", "elections", "disk stalls"].map(String::from)));

    let mut partition = proof("3pc", "partition");
    partition.bounds.requests.clear();
    assert!(verdict(&partition).2.contains(&"partitions".into()));
}

#[test]
fn a_pause_is_visited_if_it_changes_only_the_contents_of_an_event() {
    let simulation = listeners(false).invariant("prompt", |moment| {
        let is_late = moment.events.iter().any(|told| told.event == LATE);
        if is_late { Err("it has paused".into()) } else { Ok(()) }
    });
    let found = counterexample(&simulation.proof(Bounds { pauses: 1, ..Bounds::default() }));
    assert_eq!(found.story.len(), 1);
}

#[test]
fn each_log_holds_through_a_change_of_members_and_an_election() {
    for protocol in PROTOCOLS {
        let proof = proof(protocol, "remove");
        let report = proof.check(&quick());
        assert_eq!(report.answer, Answer::Holds, "{report}");
    }
}

#[test]
fn transactions_hold_under_crashes() {
    for (protocol, case) in [
        ("2pc", "crashes"),
        ("3pc", "crashes"),
        ("3pc", "blocking"),
        ("saga", "crashes"),
        ("2pc", "refusal"),
        ("saga", "refusal"),
    ] {
        let proof = proof(protocol, case);
        let report = proof.check(&quick());
        assert_eq!(report.answer, Answer::Holds, "{report}");
        // A saga reports its outcome once, so there is nothing to compare it with.
        let untested: Vec<String> = report.untested().into_iter().map(|it| it.name).collect();
        assert_eq!(untested, Vec::from_iter((protocol == "saga").then_some("atomicity")), "{report}");
    }
}

#[test]
#[ignore = "takes minutes"]
fn all_proofs_hold_and_equal_fingerprints_have_equal_successors() {
    for proof in PROVED.iter().flat_map(|protocol| proofs(protocol).expect("it has proofs")) {
        let report = proof.check(&Search { audit_steps: 200_000, ..Search::default() });
        println!("{report}");
        assert_eq!(report.answer.name(), if proof.is_negative { "violated" } else { "holds" });
    }
}

#[test]
fn the_reductions_reach_the_same_members_and_situations_as_the_plain_search() {
    let crash = Bounds { crashes: 1, restarts: 1, ..Bounds::default() };
    let election = Bounds { timeouts: 1, pauses: 1, elections: Some(1), ..Bounds::default() };
    let duplicate = Bounds { requests: vec!["x".into()], duplicates: 1, stalls: 1, ..Bounds::default() };
    let logs = PROTOCOLS
        .iter()
        .flat_map(|protocol| [(*protocol, "failover", &election), (*protocol, "failover", &duplicate)]);
    let transfer = Bounds { requests: vec!["transfer".into()], timeouts: 1, ..crash };
    let both = Bounds { requests: vec!["x".into()], ..election.clone() };
    let mut skipped = 0;
    for (protocol, case, bounds) in logs.chain([
        ("raft", "failover", &both),
        ("2pc", "crashes", &transfer),
        ("saga", "crashes", &transfer),
    ]) {
        let mut proof = proof(protocol, case);
        proof.bounds = bounds.clone();
        let [reduced, plain] =
            [true, false].map(|is_reduced| proof.check(&Search { is_reduced, audit_steps: 0, ..quick() }));
        assert_eq!(reduced.answer, plain.answer, "{protocol}");
        assert_eq!(reduced.coverage.configurations, plain.coverage.configurations, "{protocol}");
        assert_eq!(reduced.coverage.situations, plain.coverage.situations, "{protocol}");
        println!("{protocol}: {} of {} states", reduced.coverage.states, plain.coverage.states);
        skipped += plain.coverage.states - reduced.coverage.states;
    }
    assert!(skipped > 1000, "the reductions have skipped only {skipped} states");
}

#[test]
fn the_number_of_states_does_not_depend_on_the_number_of_threads() {
    let proof = proof("raft", "first");
    let [one, four] = [1, 4].map(|threads| proof.check(&Search { threads, ..quick() }).coverage);
    assert_eq!((one.states, one.configurations, one.depth), (four.states, four.configurations, four.depth));
}

#[test]
fn the_negative_results_are_found_and_replay_from_their_text() {
    for (protocol, case, invariant, fault) in
        [("2pc", "blocking", "non-blocking", "n3 crashes"), ("3pc", "partition", "atomicity", "is cut off")]
    {
        let found = counterexample(&proof(protocol, case));
        assert_eq!(found.broken.invariant, invariant);
        let script: Script = found.script.to_string().parse().expect("it parses");
        assert_eq!(script, found.script);
        let mut lines = Lines::default();
        let outcome = synod_sim::run(&script, &mut lines).expect("it replays");
        assert_eq!(outcome.verdict.violations[0].detail, found.broken.detail);
        assert!(lines.0.contains(fault) && found.story.concat().contains(fault), "{}", lines.0);
    }
}

#[test]
fn a_wrong_schedule_is_refused() {
    for (lines, error) in [
        ("nodes 3\nstep n1 timeout", "needs a line"),
        ("nodes 3\nschedule first\nstep n1 fly", "is not a step"),
        ("nodes 3\nschedule first\nat 1s crash n1", "remove the lines with `at`"),
        ("nodes 3\nschedule first\nloss 5%", "remove the lines with `loss`"),
        ("schedule first", "needs `nodes 3`"),
        ("nodes 3\nschedule last", "there is no case `last`"),
        ("nodes 3\nschedule first\nstep n0 crash", "step 1, `n0 crash`, is not possible"),
        ("nodes 3\nschedule first\nstep n1 restart", "step 1"),
        ("nodes 3\nschedule first\nstep n1 timeout\nstep n1 receive Vote 0 from n2", "step 2"),
    ] {
        let script = format!("synod-script 1\n{lines}").parse::<Script>().map_err(|error| error.to_string());
        let run = script
            .and_then(|script| synod_sim::run(&script, &mut NoTrace).map_err(|error| error.to_string()));
        let found = run.expect_err(lines);
        assert!(found.contains(error), "{lines}: {found}");
    }
}
