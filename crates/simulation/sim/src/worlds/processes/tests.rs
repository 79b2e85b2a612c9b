use super::*;
use crate::NoTrace;
use crate::report::trace::Trace;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use synod_protocols::catalogue::REPLICATED_LOGS;
use synod_protocols::log::{Index, ReplicatedLog};
use synod_protocols::with_replicated_log;
use synod_state_machine::{StateMachine, Version};

fn script(lines: &str) -> Script {
    let head = "synod-script 1\nprotocol single-paxos\nnodes 3\ndisk 2ms\nelection 150ms\nfor 5s\n";
    format!("{head}{lines}\n").parse().unwrap_or_else(|error| panic!("{error}\n{lines}"))
}

fn traced(lines: &str) -> (Outcome, String) {
    let mut trace = Trace::new();
    let outcome = crate::run(&script(lines), &mut trace).expect("it is known");
    (outcome, trace.lines().to_owned())
}

#[test]
fn one_proposer_is_done_after_two_phases() {
    let (outcome, events) = traced("latency 20ms\nat 100ms propose red on n1");
    assert!(outcome.passed(), "{outcome}");
    let chosen = outcome.marks.iter().find(|mark| mark.kind == "event").expect("it is chosen");
    // Prepare, Promise and Accept take 20 ms each, and there are three disk syncs. After that, n2 knows that
    // n1 and n2 have accepted.
    assert_eq!(chosen.t, 166_000_000, "{}", chosen.label);
    assert!(
        events.contains("\"phase\":\"ok\"") && chosen.label.contains("red is chosen"),
        "{}",
        chosen.label
    );
}

#[test]
fn duelling_proposers_overtake_each_other_and_agree_in_the_end() {
    let (outcome, events) = traced("latency 20ms\nat 100ms propose red on n1\nat 125ms propose blue on n3");
    assert!(outcome.passed() && outcome.marks.iter().any(|mark| mark.kind == "event"), "{outcome}");
    assert!(events.contains("\"name\":\"Preempted\""), "they got in each other's way");
}

#[test]
fn a_value_that_may_be_chosen_is_taken_over_after_its_proposer_died() {
    let (outcome, _) =
        traced("latency 20ms\nat 100ms propose red on n1\nat 165ms crash n1\nat 300ms propose blue on n2");
    let chosen = outcome.marks.iter().find(|mark| mark.kind == "event").expect("it is chosen");
    assert!(outcome.passed() && chosen.label.contains("red is chosen"), "{}", chosen.label);
}

#[test]
fn a_minority_chooses_nothing_and_many_seeds_agree() {
    let alone =
        crate::run(&script("latency 20ms\nat 50ms isolate n1\nat 100ms propose red on n1"), &mut NoTrace)
            .expect("known");
    assert!(alone.passed() && alone.marks.iter().all(|mark| mark.kind != "event"));
    for seed in 0..200 {
        let lines = format!(
            "seed {seed}\nloss 10%\nlatency 5ms..60ms\nat 100ms propose red on n1\nat 130ms propose blue on n2\n\
             at 150ms propose green on n3\nat 200ms crash n1\nat 400ms restart n1\nat 500ms crash n2\nat 600ms restart n2"
        );
        let outcome = crate::run(&script(&lines), &mut NoTrace).expect("known");
        assert!(outcome.passed(), "seed {seed}: {:?}", outcome.verdict.violations);
    }
}

#[test]
fn a_replica_with_eventual_consistency_answers_from_its_own_copy() {
    let text = "synod-script 1\nprotocol eventual\nnodes 2\nfor 4s\ntransport datagrams\nlatency 1s\nelection 10s\ndisk 5ms\n\
                at 500ms propose 1 on n1\nat 1s propose read on n2\nat 2s propose read on n2\n";
    let outcome = crate::run(&text.parse().expect("a script"), &mut NoTrace).expect("it is known");
    let told = outcome.marks.iter().filter(|mark| mark.kind == "event").map(|mark| mark.label.as_str());
    assert_eq!(told.collect::<Vec<_>>(), ["n1: the write is on disk", "n2: x has no value", "n2: x = 1"]);
    assert!(outcome.passed(), "{outcome}");
}

/// A list of words. With a clock it is not deterministic: each word gets the time at which it was applied.
/// The word `c` is new in version 2.
#[derive(Clone, Default, Serialize, Deserialize)]
struct List {
    words: Vec<String>,
    #[serde(skip)]
    clock: Option<Arc<AtomicU64>>,
    /// Prefix of all words. Snapshots lack it.
    #[serde(skip)]
    prefix: String,
}

impl StateMachine for List {
    const VERSION: Version = Version(2);

    type Command = String;
    type Response = u64;
    type Query = ();
    type Answer = usize;

    fn apply(&mut self, _: Index, command: String) -> u64 {
        let time = self.clock.as_ref().map(|clock| clock.fetch_add(1, Ordering::Relaxed));
        self.words.push(format!("{}{command}{}", self.prefix, time.unwrap_or_default()));
        self.words.len() as u64
    }

    fn query(&self, (): &()) -> usize {
        self.words.len()
    }

    fn required_version(word: &String) -> Version {
        Version(if word == "c" { 2 } else { 1 })
    }

    fn upgrade(&mut self, _from: Version, to: Version) {
        self.words.push(format!("version {to}"));
    }
}

fn lists<L: ReplicatedLog>(
    initial: impl Fn() -> List + Send + Sync + 'static,
) -> Simulation<Replica<L, List>> {
    Simulation::<Replica<L, List>>::replicated(3, initial)
        .proposals(&["a", "b", "c"], |word| Some(word.to_owned()))
}

/// Runs these seeds. Returns the number of commands that all runs together have applied.
fn applied<L: ReplicatedLog>(seeds: Range<u64>) -> u64 {
    let simulation = lists::<L>(List::default);
    let run = |seed| {
        let outcome = simulation.run(&simulation.script(seed), &mut NoTrace);
        assert!(outcome.passed(), "{} seed {seed}: {outcome}", L::NAME);
        outcome.marks.iter().filter(|mark| mark.kind == "event").count() as u64
    };
    seeds.map(run).sum()
}

#[test]
fn a_deterministic_state_machine_is_equal_on_all_replicas_of_every_log() {
    for name in REPLICATED_LOGS {
        let applied = with_replicated_log!(name, L => applied::<L>(0..30)).expect("the name is known");
        assert!(applied > 300, "{name}: only {applied} commands were applied");
    }
}

#[test]
fn a_rolling_upgrade_under_faults_enables_new_commands() {
    let simulation = lists::<synod_protocols::raft::Raft>(List::default).invariant("old words", |moment| {
        let has_new =
            moment.members.iter().any(|(_, replica)| replica.machine().words.contains(&"c0".into()));
        if has_new { Err("the new word is applied".to_owned()) } else { Ok(()) }
    });
    assert_eq!(simulation.search(0..30).expect("an upgrade completes").promise, "old words");
}

#[test]
fn a_state_machine_that_reads_a_clock_is_found_on_every_log() {
    for name in REPLICATED_LOGS {
        let clock = Arc::new(AtomicU64::new(0));
        let initial = move || List { clock: Some(clock.clone()), ..List::default() };
        let found = with_replicated_log!(name, L => lists::<L>(initial).search(0..10));
        let found = found.expect("the name is known").expect("it is not deterministic");
        assert_eq!(found.promise, "equal replicas", "{name}");
    }
}

#[test]
fn a_snapshot_that_lacks_state_is_found() {
    let initial = || List { prefix: "x".into(), ..List::default() };
    let found = lists::<synod_protocols::raft::Raft>(initial).search(0..20);
    assert_eq!(found.expect("restored replicas differ").promise, "equal replicas");
}
