//! An executable version of the FLP impossibility result (Fischer, Lynch and Paterson, JACM 1985).
//!
//! # The theorem
//!
//! In an asynchronous system, no deterministic protocol can guarantee a decision if even one process may
//! crash. This holds although no process is malicious and no message is lost. A scheduler only delays
//! messages, and a slow process looks like a crashed one.
//!
//! # What is executed
//!
//! Three real processes of [`synod_protocols::paxos`] or [`synod_protocols::ben_or`]. A step delivers one
//! message, or fires the timer of a process. Without a notion of time, a timer that is set may fire at any
//! moment. This is why the simulator's engine, whose events have times, is not used here.
//!
//! A *configuration* consists of the state of all processes and the messages in flight. It is **bivalent** if
//! both outcomes are still possible, which two schedules prove ([`Configuration::bivalence`]). It is
//! **univalent** if only one is possible, which requires a check of all schedules.
//!
//! There are infinitely many schedules, because a proposer can always try a higher ballot.
//! [`Configuration::valence`] therefore checks a *finite instance*: it limits the number of timeouts. It also
//! leaves out the messages that only spread an outcome (Accepted, Chosen). This loses no generality: a value
//! is chosen when a majority has accepted it, and learning of it later does not change the decision. The
//! search is that of `synod prove`, in which a message may also arrive twice.
//!
//! One more timeout can change the outcome of such an instance. [`Configuration::classify`] has no limit of
//! timeouts: it uses an argument that only holds for Paxos.
//!
//! # The adversary
//!
//! [`keep_bivalent`] follows the third lemma of the proof. The processes take turns. Each turn ends with the
//! delivery of the oldest message to that process, so every message is delivered and no process starves.
//! Before that delivery, the adversary searches for steps after which the delivery leaves the configuration
//! bivalent. According to the lemma, such steps always exist.

mod findings;
mod valence;

pub use findings::Findings;

use super::processes::{SINGLE_PAXOS, run_single_paxos};
use crate::Invalid;
use crate::report::event::NoTrace;
use crate::script::units::Span;
use crate::script::{Action, Delay, HandOperation, MANUAL_KEY, Member, Script, Timed};
use std::collections::{HashSet, VecDeque};
use std::fmt;
use std::hash::{Hash, Hasher};
use std::str::FromStr;
use std::time::Duration;
use synod_protocols::ben_or::{self, BenOr};
use synod_protocols::paxos::{self, Paxos};
use synod_protocols::{Describe, Effects, Fingerprint, Input, NodeId, Process, Recovery, Time, Wire};

/// Number of processes. One of them may crash.
pub const MEMBERS: usize = 3;
/// Maximum number of steps in a schedule that proves a possible outcome.
const WITNESS_STEPS_MAX: usize = 400;
/// Number of different coin sequences tried in the search for such a schedule.
const WITNESS_COINS: u64 = 6;
/// Maximum number of configurations that the adversary examines in one turn.
const TURN_CONFIGURATIONS_MAX: usize = 2_000;
/// Initial timeout of a Paxos proposer, in milliseconds.
pub const TIMEOUT_MS: u64 = 100;

/// A protocol that agrees on one bit.
pub trait Consensus: Process<Base = ()> {
    /// Name of the protocol in lower case.
    const NAME: &'static str;

    /// Returns the configuration of one member.
    fn config(id: NodeId, members: Vec<NodeId>, seed: u64) -> Self::Config;

    /// Returns the request that proposes a value.
    fn propose(value: bool) -> Self::Request;

    /// Returns the decided value.
    fn outcome(event: &Self::Event) -> bool;

    /// Returns the current round, or the number of attempts.
    fn round(&self) -> u64;

    /// Changes all future coin flips. A search that looks ahead must not know the real ones.
    fn change_coins(&mut self, _seed: u64) {}
}

impl Consensus for Paxos {
    const NAME: &'static str = "paxos";

    fn config(id: NodeId, members: Vec<NodeId>, seed: u64) -> paxos::Config {
        paxos::Config { id, members, timeout: Duration::from_millis(TIMEOUT_MS), seed }
    }

    fn propose(value: bool) -> paxos::Propose {
        paxos::Propose(vec![b'0' + u8::from(value)].into())
    }

    fn outcome(event: &paxos::Chosen) -> bool {
        bit(&event.0)
    }

    fn round(&self) -> u64 {
        self.attempts()
    }
}

/// Decodes a value of Paxos.
fn bit(value: &[u8]) -> bool {
    value == b"1"
}

impl Consensus for BenOr {
    const NAME: &'static str = "ben-or";

    fn config(id: NodeId, members: Vec<NodeId>, seed: u64) -> ben_or::Config {
        ben_or::Config { id, members, seed: seed ^ id.0 << 56 }
    }

    fn propose(value: bool) -> ben_or::Propose {
        ben_or::Propose(value)
    }

    fn outcome(event: &ben_or::Decided) -> bool {
        event.0
    }

    fn round(&self) -> u64 {
        BenOr::round(self)
    }

    fn change_coins(&mut self, seed: u64) {
        self.change_coin(seed);
    }
}

/// A message in flight.
#[derive(Clone, Debug)]
pub struct Letter<M> {
    /// Number of the message, in order of sending.
    pub number: u64,
    /// Sender.
    pub from: NodeId,
    /// Receiver.
    pub to: NodeId,
    /// Content.
    pub message: M,
    /// Number of steps before the message was sent.
    sent_step: u64,
    digest: u64,
}

/// One step of a schedule.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Step {
    /// Delivers the message with this number.
    Deliver(u64),
    /// Fires the timer of this process.
    Wake(NodeId),
}

/// Formats a step: `d17` delivers message 17, and `w2` fires the timer of n2.
impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Step::Deliver(number) => write!(f, "d{number}"),
            Step::Wake(id) => write!(f, "w{}", id.0),
        }
    }
}

impl FromStr for Step {
    type Err = Invalid;

    fn from_str(text: &str) -> Result<Step, Invalid> {
        let wrong = || Invalid(format!("`{text}` is not a step: `d17` delivers message 17, `w2` wakes n2"));
        let number = |rest: &str| rest.parse().map_err(|_| wrong());
        match text.split_at_checked(1) {
            Some(("d", rest)) => Ok(Step::Deliver(number(rest)?)),
            Some(("w", rest)) => Ok(Step::Wake(NodeId(number(rest)?))),
            _ => Err(wrong()),
        }
    }
}

/// The state of all processes, and the messages in flight.
#[derive(Clone)]
pub struct Configuration<P: Consensus> {
    now: Time,
    members: Vec<P>,
    letters: Vec<Letter<P::Message>>,
    sent: u64,
    steps: u64,
    decided: Option<bool>,
}

impl<P: Consensus> Configuration<P> {
    /// Creates the initial configuration. Every process with a value proposes it.
    pub fn new(values: [Option<bool>; MEMBERS], seed: u64) -> Configuration<P> {
        let ids: Vec<NodeId> = (1..=MEMBERS as u64).map(NodeId).collect();
        let start = |id: &NodeId| {
            let config = P::config(*id, ids.clone(), seed.wrapping_add(id.0));
            P::recover(config, Recovery::First, (), Time::ZERO, &mut Effects::new())
        };
        let mut configuration = Configuration {
            now: Time::ZERO,
            members: ids.iter().map(start).collect(),
            letters: Vec::new(),
            sent: 0,
            steps: 0,
            decided: None,
        };
        for (id, value) in ids.into_iter().zip(values) {
            if let Some(value) = value {
                configuration.feed(id, Input::Request(P::propose(value)));
            }
        }
        configuration
    }

    /// Returns the decided value, once any process has decided.
    pub fn decided(&self) -> Option<bool> {
        self.decided
    }

    /// Returns the messages in flight, in order of sending.
    pub fn letters(&self) -> &[Letter<P::Message>] {
        &self.letters
    }

    /// Returns the highest round of any process.
    pub fn round(&self) -> u64 {
        self.members.iter().map(P::round).max().unwrap_or(0)
    }

    /// Returns one of the processes.
    pub fn member(&self, id: NodeId) -> &P {
        &self.members[id.0 as usize - 1]
    }

    /// Returns the step that must end a member's turn: the delivery of its oldest message. If it has none,
    /// its timer fires, if set.
    pub fn due(&self, member: NodeId) -> Option<Step> {
        let oldest = self.letters.iter().find(|letter| letter.to == member);
        let wakes = self.member(member).deadline().is_some();
        oldest.map(|letter| Step::Deliver(letter.number)).or(wakes.then_some(Step::Wake(member)))
    }

    /// Returns the number of steps so far.
    pub fn steps(&self) -> u64 {
        self.steps
    }

    /// Returns all possible next steps.
    pub fn enabled(&self) -> Vec<Step> {
        let wakes = (1..=MEMBERS as u64).map(NodeId).filter(|id| self.member(*id).deadline().is_some());
        self.letters.iter().map(|letter| Step::Deliver(letter.number)).chain(wakes.map(Step::Wake)).collect()
    }

    /// Performs a step.
    ///
    /// # Panics
    /// If the step is not enabled.
    pub fn apply(&mut self, step: Step) {
        self.steps += 1;
        match step {
            Step::Deliver(number) => {
                let found = self.letters.iter().position(|letter| letter.number == number);
                let letter = self.letters.remove(found.expect("only what is on its way arrives"));
                self.feed(letter.to, Input::Message { from: letter.from, message: letter.message });
            }
            Step::Wake(id) => {
                let deadline = self.member(id).deadline().expect("only who waits wakes");
                self.now = self.now.max(deadline);
                self.feed(id, Input::Timeout);
            }
        }
    }

    /// Describes a step for people.
    pub fn describe(&self, step: Step) -> String {
        match step {
            Step::Wake(id) => format!("{id} times out and retries"),
            Step::Deliver(number) => {
                let letter = self.letters.iter().find(|letter| letter.number == number);
                letter.map_or(String::new(), |Letter { from, to, message, .. }| {
                    format!("{from} → {to}  {} ({})", message.name(), message.detail())
                })
            }
        }
    }

    /// Runs a step of one process, including all messages that it sends to itself.
    fn feed(&mut self, id: NodeId, input: Input<P>) {
        let mut inputs = VecDeque::from([(id, input)]);
        let mut out = Effects::new();
        while let Some((at, input)) = inputs.pop_front() {
            self.members[at.0 as usize - 1].step(self.now, input, &mut out);
            // No process restarts here, so its records are never read.
            out.records.clear();
            for emit in out.events.drain(..) {
                let outcome = P::outcome(&emit.event);
                assert!(self.decided.is_none_or(|before| before == outcome), "two values are decided");
                self.decided = Some(outcome);
            }
            for send in out.sends.drain(..) {
                let to = send.to;
                let message = send.message;
                if to == at {
                    inputs.push_back((to, Input::Message { from: at, message }));
                    continue;
                }
                let mut digest = Fingerprint::new();
                (at, to, &message.to_bytes()).hash(&mut digest);
                let number = self.sent;
                let sent_step = self.steps;
                let digest = digest.finish();
                self.letters.push(Letter { number, from: at, to, message, sent_step, digest });
                self.sent += 1;
            }
        }
    }

    /// Returns a fingerprint of everything that determines the future. Deadlines are left out, because timers
    /// may fire at any moment.
    fn digest(&self) -> u64 {
        let mut digest = Fingerprint::new();
        self.members.iter().for_each(|member| member.fingerprint(Time(u64::MAX), &mut digest));
        let mut letters: Vec<u64> = self.letters.iter().map(|letter| letter.digest).collect();
        letters.sort_unstable();
        (letters, self.decided).hash(&mut digest);
        digest.finish()
    }
}

/// Two schedules from the same configuration: the first decides 0, and the second decides 1.
pub type Bivalence = [Vec<Step>; 2];

/// Possible outcomes of a configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Valence {
    /// At most one outcome is possible. All reachable configurations were examined.
    Univalent {
        /// The outcome; `None` if the instance ends without a decision.
        outcome: Option<bool>,
        /// Number of configurations examined.
        configurations: usize,
    },
    /// Both outcomes are possible.
    Bivalent,
    /// The limit was reached before a second outcome was found.
    Unknown {
        /// The limit.
        configurations: usize,
    },
}

impl fmt::Display for Valence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Valence::Univalent { outcome: Some(outcome), configurations } => {
                write!(f, "{}-valent ({configurations} configurations)", u8::from(*outcome))
            }
            Valence::Univalent { outcome: None, configurations } => {
                write!(f, "undecided ({configurations} configurations)")
            }
            Valence::Bivalent => f.write_str("bivalent"),
            Valence::Unknown { configurations } => write!(f, "unknown after {configurations} configurations"),
        }
    }
}

impl<P: Consensus> Configuration<P> {
    /// Searches for a proof that both outcomes are possible. It runs each pair of processes alone, as if the
    /// third had crashed, with several coin sequences. It may miss a proof that needs other schedules.
    pub fn bivalence(&self) -> Option<Bivalence> {
        if self.decided.is_some() {
            return None;
        }
        let mut zero = None;
        let mut one = None;
        for coins in 0..WITNESS_COINS {
            for leader in 1..=MEMBERS as u64 {
                for helper in (1..=MEMBERS as u64).filter(|helper| *helper != leader) {
                    match self.alone([NodeId(leader), NodeId(helper)], coins) {
                        Some((false, schedule)) => zero = zero.or(Some(schedule)),
                        Some((true, schedule)) => one = one.or(Some(schedule)),
                        None => {}
                    }
                    if let (Some(zero), Some(one)) = (&zero, &one) {
                        return Some([zero.clone(), one.clone()]);
                    }
                }
            }
        }
        None
    }

    /// Returns the decision of two processes without the third. The first one times out whenever no message
    /// is in flight between them.
    fn alone(&self, pair: [NodeId; 2], coins: u64) -> Option<(bool, Vec<Step>)> {
        let mut ahead = self.clone();
        ahead.members.iter_mut().zip(0..).for_each(|(member, i)| member.change_coins(coins << 8 | i));
        let mut schedule = Vec::new();
        let mut wakes = ahead.member(pair[0]).deadline().is_some();
        while ahead.decided.is_none() && schedule.len() < WITNESS_STEPS_MAX {
            let between = |letter: &&Letter<_>| pair.contains(&letter.from) && pair.contains(&letter.to);
            let step = match ahead.letters.iter().find(between) {
                Some(letter) if !wakes => Step::Deliver(letter.number),
                _ if ahead.member(pair[0]).deadline().is_some() => Step::Wake(pair[0]),
                _ => return None,
            };
            wakes = false;
            ahead.apply(step);
            schedule.push(step);
        }
        Some((ahead.decided?, schedule))
    }
}

/// One turn of the adversary.
#[derive(Clone, Debug)]
pub struct Turn {
    /// Process whose turn it was.
    pub member: NodeId,
    /// Description of the required step: the delivery of the oldest message, or a timeout.
    pub due: String,
    /// Descriptions of the adversary's steps before that. Empty if none were necessary.
    pub before: Vec<String>,
}

/// A run under the adversary.
#[derive(Clone)]
pub struct Run<P: Consensus> {
    /// Final configuration.
    pub last: Configuration<P>,
    /// Number of steps.
    pub steps: u64,
    /// All turns, in order.
    pub turns: Vec<Turn>,
    /// Two schedules which prove that both outcomes are still possible at the end.
    pub bivalence: Option<Bivalence>,
    /// Maximum number of steps that a message waited, including messages still in flight.
    pub waited_max: u64,
    /// Number of turns of each process.
    pub served: [u64; MEMBERS],
    /// Highest round or attempt of any process.
    pub rounds: u64,
}

impl<P: Consensus> Run<P> {
    fn take(&mut self, step: Step) -> String {
        let words = self.last.describe(step);
        self.last.apply(step);
        self.steps += 1;
        self.rounds = self.rounds.max(self.last.round());
        words
    }
}

/// Runs a protocol for at least `steps` steps and keeps both outcomes possible, if the search succeeds. Every
/// message is delivered in its turn, and every process makes progress.
/// If the search fails in a turn, the required step is performed anyway, and the run ends when a decision is
/// made.
pub fn keep_bivalent<P: Consensus>(first: Configuration<P>, steps: u64) -> Run<P> {
    let mut run = Run {
        bivalence: None,
        last: first,
        steps: 0,
        turns: Vec::new(),
        waited_max: 0,
        served: [0; MEMBERS],
        rounds: 0,
    };
    for turn in 0.. {
        if run.steps >= steps || run.last.decided.is_some() {
            break;
        }
        let member = NodeId(turn % MEMBERS as u64 + 1);
        let Some(due) = run.last.due(member) else { continue };
        let oldest = run.last.letters.iter().find(|letter| letter.to == member);
        run.waited_max = run.waited_max.max(oldest.map_or(0, |letter| run.steps - letter.sent_step));
        let before = harmless(&run.last, due, turn).unwrap_or_default();
        let before = before.into_iter().map(|step| run.take(step)).collect();
        let due = run.take(due);
        run.served[member.0 as usize - 1] += 1;
        run.turns.push(Turn { member, due, before });
    }
    let waits = run.last.letters.iter().map(|letter| run.steps - letter.sent_step).max();
    run.waited_max = run.waited_max.max(waits.unwrap_or(0));
    run.bivalence = run.last.bivalence();
    run
}

/// Searches for the fewest steps to take before the step `due`, so that both outcomes remain possible after
/// it. Returns `None` if the search finds none.
///
/// The search replaces the coins of all processes by others, which depend on `turn`: an adversary must not
/// know the real ones.
pub fn harmless<P: Consensus>(from: &Configuration<P>, due: Step, turn: u64) -> Option<Vec<Step>> {
    let mut blind = from.clone();
    blind.members.iter_mut().zip(0..).for_each(|(member, i)| member.change_coins(!turn << 8 | i));
    let mut seen = HashSet::from([blind.digest()]);
    let mut queue = VecDeque::from([(blind, Vec::new())]);
    while let Some((configuration, path)) = queue.pop_front() {
        let mut after = configuration.clone();
        after.apply(due);
        if after.bivalence().is_some() {
            return Some(path);
        }
        for step in configuration.enabled().into_iter().filter(|step| *step != due) {
            let mut next = configuration.clone();
            next.apply(step);
            if next.decided.is_none() && seen.len() < TURN_CONFIGURATIONS_MAX && seen.insert(next.digest()) {
                queue.push_back((next, path.iter().copied().chain([step]).collect()));
            }
        }
    }
    None
}

/// The search for Paxos. It is not generic, so it is optimised even if its caller is not.
impl Configuration<Paxos> {
    /// Returns the fewest steps after which `due` keeps both outcomes possible, if the search finds them.
    pub fn detour(&self, due: Step) -> Option<Vec<Step>> {
        harmless(self, due, 0)
    }
}

/// Runs Paxos in the simulator, where every message takes exactly `delay`, and timers fire when they are due.
/// Returns the time from the proposals to the first decision, or `None` if there is none by `until`.
pub fn with_timeouts(
    values: [Option<bool>; MEMBERS],
    seed: u64,
    delay: Duration,
    until: Duration,
) -> Option<Duration> {
    let span = |time: Duration| Span(time.as_nanos() as u64);
    // Opening a connection takes two messages.
    let at = span(delay * 3);
    let propose = |(value, member): (Option<bool>, u8)| {
        let proposal = HandOperation::Put(MANUAL_KEY.into(), u8::from(value?).to_string());
        Some(Timed { at, action: Action::Client(Some(Member(member)), proposal) })
    };
    let script = Script {
        protocol: SINGLE_PAXOS.into(),
        nodes: MEMBERS as u8,
        seed,
        until: span(until),
        latency: Delay::Fixed(span(delay)),
        disk: Delay::Fixed(Span(0)),
        election: Span::millis(TIMEOUT_MS),
        actions: values.into_iter().zip(1..).filter_map(propose).collect(),
        ..Script::default()
    };
    let outcome = run_single_paxos(&script, &mut NoTrace);
    let decision = outcome.marks.iter().find(|mark| mark.kind == "event")?;
    Some(Duration::from_nanos(decision.t - at.0))
}

#[cfg(test)]
mod tests {
    use super::*;
    use synod_protocols::Rng;

    #[test]
    fn the_search_finds_outcomes_that_need_another_timeout() {
        let mut needs_timeout = 0;
        for seed in 0..40 {
            let mut rng = Rng::new(seed);
            let mut now = Configuration::<Paxos>::new([Some(false), Some(true), None], 1);
            while now.steps() < 10 && now.bivalence().is_some() {
                let is_fixed = |valence| matches!(valence, Valence::Univalent { .. });
                assert!(!is_fixed(now.explore(0, 300, true)), "seed {seed}");
                needs_timeout += u32::from(is_fixed(now.valence(0, 300)));
                let mut steps = now.enabled();
                steps.retain(|step| matches!(step, Step::Deliver(_)));
                now.apply(steps[rng.below(steps.len() as u64) as usize]);
            }
        }
        assert!(needs_timeout > 0, "a search without timeouts finds both outcomes everywhere");
    }
}
