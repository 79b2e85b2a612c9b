//! Fault injection into a transfer between two clusters of three processes each, at each of its steps. The
//! fault kills processes with SIGKILL, or it loses, duplicates or delays the message.
//!
//! After every fault, both clusters agree on the outcome, no lock is left, and the client's answer is true.
//! Every read of all accounts finds the correct total. Where the protocol determines the outcome, it must be
//! that one: a transaction without a decision must not commit, and a decision must not be lost.

use super::between::{Fate, Loss, Stopped};
use super::pair::{Balances, Pair, Read, WHOLE, branches, is_true, read_all};
use super::*;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant, SystemTime};
use synod_protocols::Rng;

/// Kind of the transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Flow {
    /// All participants agree and are told the decision.
    Told,
    /// No commit message arrives, so the keyspace asks for the decision.
    Asked,
    /// The other cluster's keyspace is the only participant, and decides alone.
    Alone,
    /// Another participant refuses. It is remote too, because otherwise no `Prepare` would be sent.
    Refused,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Moment {
    /// The message was sent, but has not arrived.
    Before,
    /// The message has arrived, and its effects are in progress.
    After,
}

/// Injected fault. "Here" is the coordinator's cluster, "there" the keyspace's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    /// Kills the leader here. The next leader finishes the transaction.
    KillHere,
    /// Kills the leader there. The next leader finishes the transaction.
    KillThere,
    /// Kills and restarts all members there.
    KillAllThere,
    /// Kills and restarts all members of both clusters.
    KillAll,
    Lose,
    Twice,
    /// Delivers the message after the transaction has ended.
    Late,
    /// Kills the leader here. Its message arrives after its successor has ended the transaction.
    Ghost,
}

/// Required outcome.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Must {
    Commit,
    Abort,
    /// Undecided at the time of the fault: both outcomes are correct.
    Either,
}

use Fault::{Ghost, KillAll, KillAllThere, KillHere, KillThere, Late, Lose, Twice};
use Flow::{Alone, Asked, Refused, Told};
use Moment::{After, Before};
use Must::{Abort, Commit, Either};

type Step = (Flow, Moment, &'static str, &'static [(Fault, Must)]);

/// Faults after the decision, which must commit in any case.
const DECIDED: &[(Fault, Must)] = &[
    (KillHere, Commit),
    (KillThere, Commit),
    (KillAllThere, Commit),
    (KillAll, Commit),
    (Lose, Commit),
    (Twice, Commit),
];

/// Steps from the Prepare to the decision.
const PROMISED: &[Step] = &[
    (
        Told,
        Before,
        "Prepare",
        &[
            (KillHere, Abort),
            (KillThere, Either),
            (KillAllThere, Either),
            (KillAll, Abort),
            (Lose, Commit),
            (Twice, Commit),
            (Late, Abort),
            (Ghost, Abort),
        ],
    ),
    (
        Told,
        Before,
        "Yes",
        &[
            (KillHere, Abort),
            (KillThere, Either),
            (KillAllThere, Either),
            (KillAll, Abort),
            (Lose, Commit),
            (Twice, Commit),
            (Late, Abort),
            (Ghost, Abort),
        ],
    ),
    (
        Told,
        After,
        "Yes",
        &[(KillHere, Either), (KillThere, Commit), (KillAllThere, Commit), (KillAll, Either)],
    ),
    (
        Refused,
        Before,
        "Abort",
        &[
            (KillHere, Abort),
            (KillThere, Abort),
            (KillAllThere, Abort),
            (KillAll, Abort),
            (Lose, Abort),
            (Twice, Abort),
            (Late, Abort),
        ],
    ),
    (Refused, Before, "Prepare", &[(Late, Abort)]),
];

/// Steps after the decision.
const ENDED: &[Step] = &[
    (Told, Before, "Commit", DECIDED),
    (Told, Before, "Commit", &[(Late, Commit), (Ghost, Commit)]),
    (Told, Before, "Ack", DECIDED),
    (
        Told,
        After,
        "Ack",
        &[(KillHere, Commit), (KillThere, Commit), (KillAllThere, Commit), (KillAll, Commit)],
    ),
    (Asked, Before, "Ask", DECIDED),
    (Asked, Before, "Commit", DECIDED),
    (Asked, Before, "Ack", DECIDED),
];

/// Steps of a transaction that the other cluster decides alone.
const ALONE: &[Step] = &[
    (
        Alone,
        Before,
        "OnePhase",
        &[
            (KillHere, Either),
            (KillThere, Commit),
            (KillAllThere, Commit),
            (KillAll, Either),
            (Lose, Commit),
            (Twice, Commit),
            (Ghost, Abort),
        ],
    ),
    (Alone, Before, "Finished", DECIDED),
    (
        Alone,
        After,
        "Finished",
        &[(KillHere, Commit), (KillThere, Commit), (KillAllThere, Commit), (KillAll, Commit)],
    ),
];

/// Selected steps of each kind. Only Raft is also tested at every step.
const SOME: &[Step] = &[
    (Told, Before, "Prepare", &[(Ghost, Abort)]),
    (Told, Before, "Yes", &[(KillHere, Abort), (KillThere, Either), (KillAll, Abort), (Ghost, Abort)]),
    (Told, After, "Yes", &[(KillHere, Either), (KillThere, Commit)]),
    (Told, Before, "Commit", &[(KillHere, Commit), (KillAllThere, Commit)]),
    (Told, Before, "Ack", &[(KillHere, Commit)]),
    (Asked, Before, "Ask", &[(KillHere, Commit), (KillThere, Commit), (KillAll, Commit)]),
    (Alone, Before, "Finished", &[(KillHere, Commit), (KillThere, Commit)]),
];

#[test]
#[ignore = "a long campaign"]
fn a_transfer_survives_a_fault_at_each_step_before_its_decision() {
    inject("raft", PROMISED);
}

#[test]
#[ignore = "a long campaign"]
fn a_transfer_survives_a_fault_at_each_step_after_its_decision() {
    inject("raft", ENDED);
}

#[test]
#[ignore = "a long campaign"]
fn a_transfer_of_another_cluster_survives_a_fault_at_each_step() {
    inject("raft", ALONE);
}

on_every_protocol! {
    a_transfer_survives_faults_at_selected_steps;
}

fn a_transfer_survives_faults_at_selected_steps(protocol: &str) {
    inject(protocol, SOME);
}

/// Environment variable that selects cases: only those whose name contains its value are run, such as
/// `Told Before Yes KillHere`.
const ONLY: &str = "SYNOD_STEPS_ONLY";
/// Environment variable with the seed of the random choices.
const SEED: &str = "SYNOD_STEPS_SEED";
const DRAWN: u64 = 12;

/// A transaction and its faults.
#[derive(Clone, Copy, Debug)]
struct Case {
    flow: Flow,
    moment: Moment,
    at: &'static str,
    fault: Fault,
    /// Message and fault of a second injection, if the transaction gets that far.
    then: Option<(&'static str, Fault)>,
    must: Must,
}

fn cases(steps: &[Step]) -> impl Iterator<Item = Case> {
    steps.iter().flat_map(|(flow, moment, at, faults)| {
        let case = |(fault, must): &(Fault, Must)| Case {
            flow: *flow,
            moment: *moment,
            at,
            fault: *fault,
            then: None,
            must: *must,
        };
        faults.iter().map(case)
    })
}

fn inject(protocol: &str, steps: &[Step]) {
    let only = std::env::var(ONLY).unwrap_or_default();
    let mut pair = Pair::start(protocol);
    let mut count = 0;
    for case in cases(steps) {
        let Case { flow, moment, at, fault, .. } = case;
        let name = format!("{flow:?} {moment:?} {at} {fault:?}");
        if name.contains(&only) {
            // The test harness shows this output only on failure. The last line names the failed case.
            println!("{name} ({ONLY}='{name}' carries out this one alone)");
            meet(&mut pair, case);
            count += 1;
        }
    }
    let reads = pair.auditor.shared.reads.load(Ordering::Relaxed);
    println!("{protocol}: {count} faults, and {reads} reads of all accounts meanwhile saw all of the money");
    assert!(count > 0, "{ONLY}={only} is the name of none");
}

#[test]
#[ignore = "a long campaign"]
fn a_transfer_survives_two_faults_at_random_steps() {
    let seed = std::env::var(SEED).ok().map(|seed| seed.parse().expect("a number"));
    let seed = seed.unwrap_or_else(|| {
        SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_secs()
    });
    println!(
        "the same again: {SEED}={seed} cargo test --workspace --test e2e two_faults_at_random -- --ignored"
    );
    let mut rng = Rng::new(seed);
    let mut pick = |count: usize| rng.below(count as u64) as usize;
    // After these faults the transaction has already ended, so a second one would have no effect.
    let firsts: Vec<Case> = cases(PROMISED)
        .chain(cases(ENDED))
        .chain(cases(ALONE))
        .filter(|case| !matches!(case.fault, Late | Ghost))
        .collect();
    let mut pair = Pair::start("raft");
    for _ in 0..DRAWN {
        let first = firsts[pick(firsts.len())];
        let messages = match first.flow {
            Told => ["Yes", "Commit", "Ack"],
            Asked => ["Ask", "Commit", "Ack"],
            Alone => ["OnePhase", "Finished", "Finished"],
            Refused => ["Yes", "Ask", "Abort"],
        };
        let at = messages[pick(messages.len())];
        let faults = [KillHere, KillThere, KillAllThere, KillAll, Lose, Twice];
        let then = (at, faults[pick(faults.len())]);
        // The second fault may affect the member that would have decided.
        let must = if first.must == Commit && is_undecided(first.at) { Either } else { first.must };
        let case = Case { then: Some(then), must, ..first };
        println!("{case:?}");
        meet(&mut pair, case);
    }
}

fn meet(pair: &mut Pair, case: Case) {
    let begun = Instant::now();
    let ended = until("nothing else is in its way", || pair.meets(case));
    println!("  {ended} after {:.1} s", begun.elapsed().as_secs_f64());
}

const AMOUNT: i64 = 7;
/// Timeout of a transfer in milliseconds. It is long enough for all members to restart, and shorter than
/// [`CALL`].
const PATIENT_MS: u64 = 25_000;
/// Timeout of a transfer whose message arrives too late, in milliseconds.
const HASTY_MS: u64 = 600;
/// Time to wait for a step that the transaction may never reach.
const SOON: Duration = Duration::from_millis(1_500);

impl Pair {
    /// Runs a transaction, injects its faults, and checks the outcome. Returns `None` if something else
    /// interfered.
    fn meets(&mut self, case: Case) -> Option<&'static str> {
        let Case { flow, moment, at, fault, must, .. } = case;
        let audits = Arc::clone(&self.auditor.shared);
        let quiet = audits.turn();
        let Read { balances: before, epoch } = self.rest();
        let moved = flow.moves(before);
        let is_hasty = fault == Late && matches!((flow, at), (Told, "Prepare" | "Yes"));
        let body = flow.transaction(before, if is_hasty { HASTY_MS } else { PATIENT_MS });
        let loss = match (flow, is_hasty) {
            (Asked, _) => Loss::Orders,
            (_, true) => Loss::Repetitions,
            _ => Loss::Nothing,
        };
        let (client, stopped) = self.begin(at, loss, &body)?;
        if (flow, at) == (Refused, "Abort") && !self.promises_soon() {
            // The refusal can come before a Prepare has found the other leader. No Prepare follows then.
            stopped.meets(Fate::Deliver);
            client.join().expect("no panic");
            return None;
        }
        let stopped = match moment {
            Before => Some(stopped),
            After => {
                stopped.meets(Fate::Deliver);
                None
            }
        };
        // Before the other cluster holds locks, a read could conflict with a transaction that must commit.
        let quiet = matches!(at, "Prepare" | "OnePhase").then_some(quiet);
        self.carry_out(fault, stopped);
        if let Some((at, fault)) = case.then {
            let stops = self.between.aim_again(at);
            if let Ok(stopped) = stops.recv_timeout(SOON) {
                self.one.heal();
                self.other.heal();
                self.carry_out(fault, Some(stopped));
            }
        }
        let answer = client.join().expect("no panic");
        println!("{}", self.between.seen());
        drop(quiet);
        let quiet = audits.turn();
        let Read { balances: after, epoch: last_epoch } = self.rest();
        drop(quiet);
        self.one.heal();
        self.other.heal();

        assert_eq!(*audits.wrong.lock().expect("no panic"), None, "money is gone or made");
        assert_eq!(after.iter().sum::<i64>(), WHOLE, "money is gone or made: {after:?}");
        let committed = flow != Refused && after == moved;
        assert!(committed || after == before, "{before:?} became {after:?}, and not {moved:?}");
        match must {
            // On a busy machine, leaders change even without a fault. Undecided transactions then abort.
            Commit if !committed && is_undecided(at) && epoch != last_epoch => return None,
            Commit => assert!(committed, "it was decided: {before:?} became {after:?}, {answer:?}"),
            Abort => assert!(!committed, "it was not decided: {before:?} became {after:?}, {answer:?}"),
            Either => {}
        }
        assert!(is_true(answer.as_ref(), committed), "committed: {committed}, but {answer:?}");
        for (place, key) in ["y", "z"].iter().enumerate() {
            let there = value(&self.there[self.other.running()[0]], "bank2", key);
            assert_eq!(there, after[place + 1].to_string(), "what the other cluster itself shows of {key}");
        }
        Some(if committed { "committed" } else { "aborted" })
    }

    /// True if the other cluster has a transaction in doubt within [`SOON`].
    fn promises_soon(&self) -> bool {
        let begun = Instant::now();
        until("a promise, or the end of the time", || {
            let is_promised = self.is_in_doubt_there();
            (is_promised || begun.elapsed() > SOON).then_some(is_promised)
        })
    }

    fn carry_out(&mut self, fault: Fault, stopped: Option<Stopped>) {
        match fault {
            KillHere | Ghost => self.one.kill(self.one.lead()),
            KillThere => self.other.kill(self.other.lead()),
            KillAllThere => self.other.kill_all(),
            KillAll => {
                self.one.kill_all();
                self.other.kill_all();
            }
            Lose | Twice | Late => {}
        }
        if matches!(fault, KillAllThere | KillAll) {
            self.one.heal();
            self.other.heal();
        }
        let Some(stopped) = stopped else { return };
        if matches!(fault, Late | Ghost) {
            until("it is over", || read_all(&self.here));
        }
        stopped.meets(match fault {
            Lose => Fate::Lose,
            Twice => Fate::Twice,
            Late | Ghost => Fate::Deliver,
            KillHere | KillThere | KillAllThere | KillAll => Fate::Pass,
        });
    }
}

impl Flow {
    fn transaction(self, before: Balances, timeout_ms: u64) -> Value {
        let by = self.by(before);
        match self {
            Told | Asked => {
                branches(&[("bank1", vec![add("x", -by)]), ("far", vec![add("y", by)])], timeout_ms)
            }
            Alone => branches(&[("far", vec![add("z", -by), add("y", by)])], timeout_ms),
            Refused => {
                branches(&[("direct", vec![add("w", -WHOLE)]), ("far", vec![add("y", WHOLE)])], timeout_ms)
            }
        }
    }

    /// Returns the amount to transfer. The account with the higher balance pays.
    fn by(self, [x, y, z]: Balances) -> i64 {
        let gives = if self == Alone { z } else { x };
        if gives >= y { AMOUNT } else { -AMOUNT }
    }

    /// Returns the balances after a commit.
    fn moves(self, before: Balances) -> Balances {
        let by = self.by(before);
        let [x, y, z] = before;
        if self == Alone { [x, y + by, z - by] } else { [x - by, y + by, z] }
    }
}

/// True if the transaction may be undecided when this message is sent.
fn is_undecided(at: &str) -> bool {
    matches!(at, "Prepare" | "Yes" | "OnePhase")
}
