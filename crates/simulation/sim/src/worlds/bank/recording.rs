//! Records a timeline of one transfer under a script of faults, for visualization.

use super::world::{Banks, DecisionStage, to_json};
use super::{BALANCE, BankOp, Protocol, Scenario, account};
use crate::engine::hosts::index;
use crate::engine::{Machines as _, World as _};
use crate::report::event::{Event, Sink};
use crate::script::swarm::Faults;
use crate::script::{Action, DiskAction, Member, Target, Timed};
use litemap::LiteMap;
use serde::Serialize;
use std::time::Duration;
use synod_protocols::commit::Decision;
use synod_protocols::{NodeId, Time};

/// Settings of a recording: one transfer of the whole balance of account `a` to account `b`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecordingScenario {
    /// Protocol that performs the transfer.
    pub protocol: Protocol,
    /// True if the target account does not exist, so that bank 2 refuses.
    pub is_refused: bool,
    /// Faults, in any order: `crash`, `restart` and `isolate` of one machine, `heal`, and `lose` and `delay`
    /// of one message. Others are ignored. The banks are `n1` and `n2`, and `leader` is the coordinator that
    /// received the transfer, so the same faults of machines fit every protocol. Times count from the start
    /// of the recording.
    pub faults: Vec<Timed>,
    /// Length of the recording.
    pub until: Duration,
}

/// Time of the transfer request, since the start of the recording.
pub const ASKED_AT: Duration = Duration::from_millis(20);
/// Latency of every message.
pub const LATENCY: Duration = Duration::from_millis(30);
/// Duration of every disk sync.
pub const SYNC: Duration = Duration::from_millis(5);
/// Maximum length of a recording.
pub const RECORDING_TIME_MAX: Duration = Duration::from_secs(60);
/// Maximum number of faults in a recording.
pub const FAULTS_MAX: usize = 32;
/// Virtual time at which the recording starts. A replicated coordinator has elected its leader by then.
const PRELUDE: Time = Time(2_000_000_000);

/// A recorded timeline. Times are in nanoseconds since its start.
#[derive(Clone, Debug, Serialize)]
pub struct Recording {
    /// Name of the protocol.
    pub protocol: String,
    /// Machines and their roles: `coordinator` or `bank`.
    pub machines: Vec<(String, &'static str)>,
    /// Coordinator that received the request; `None` if none was available.
    pub asked: Option<String>,
    /// Messages, faults and decisions, in order of time.
    pub events: Vec<RecordingEvent>,
    /// Visible states, one for each change.
    pub states: Vec<RecordingState>,
    /// Time at which the client received the result, and the result.
    pub told: Option<(u64, &'static str)>,
    /// Number of messages from and to banks.
    pub messages: u64,
    /// Violated safety properties.
    pub violations: Vec<String>,
}

/// An event of the timeline.
#[derive(Clone, Debug, Serialize)]
pub struct RecordingEvent {
    /// Time of the event.
    pub t: u64,
    /// Kind: `send`, `lost`, `crash`, `start`, `cut`, `heal`, `lose`, `delay`, `decided` or `applied`.
    pub kind: &'static str,
    /// Machine that acts or is affected; `network` for `heal`, `lose` and `delay`.
    pub who: String,
    /// Receiver of a message.
    pub to: Option<String>,
    /// Name of the message, or the decision.
    pub what: Option<String>,
    /// Expected time of arrival of a message, if no crash or cut prevents it.
    pub at: Option<u64>,
    /// Number of the message, by which a fault names it.
    pub message: Option<u64>,
}

/// Visible state from a given time on.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct RecordingState {
    /// Start time of this state.
    pub t: u64,
    /// Committed balances of the running banks, by account.
    pub balances: serde_json::Map<String, serde_json::Value>,
    /// Banks that hold locks.
    pub locked: Vec<String>,
}

/// Runs one transfer and records its timeline.
pub fn record(what: &RecordingScenario) -> Recording {
    let scenario = Scenario {
        latency: (LATENCY, LATENCY),
        sync: SYNC,
        fault: Faults::None,
        ..Scenario::new(what.protocol, 2, 1)
    };
    let name = |id| name(&scenario, id);
    let script = scenario.script();
    let mut messages = MessageRecorder { scenario, events: Vec::new(), sent: LiteMap::new() };
    let mut world = Banks::new(scenario, &script, &mut messages);
    world.advance(PRELUDE);
    let mut states = StateRecorder { states: Vec::new() };
    states.observe(&world);
    // `None` is the request for the transfer.
    let mut due: Vec<(Duration, Option<&Action>)> = vec![(ASKED_AT, None)];
    due.extend(
        what.faults
            .iter()
            .map(|fault| (Duration::from_nanos(fault.at.0).min(what.until), Some(&fault.action))),
    );
    due.sort_by_key(|(at, _)| *at);
    let mut asked = None;
    let mut injected = Vec::new();
    for (at, fault) in due {
        states.advance(&mut world, PRELUDE + at);
        match fault {
            None => asked = world.ask(branches(what), false),
            Some(fault) => injected.extend(inject(&mut world, asked, fault, PRELUDE + at)),
        }
        states.observe(&world);
    }
    states.advance(&mut world, PRELUDE + what.until);
    let machines = world.ids().into_iter().map(|id| (name(id), part(&scenario, id))).collect();
    let told = world.known.map(since).zip(world.first_decision().map(word));
    let violations = world.violations().to_vec();
    let decisions = std::mem::take(&mut world.decision_log);
    let decisions = decisions.into_iter().filter(|used| used.at >= PRELUDE).map(|used| {
        let kind = if used.stage == DecisionStage::Decided { "decided" } else { "applied" };
        RecordingEvent {
            what: Some(word(used.decision).into()),
            ..RecordingEvent::plain(since(used.at), kind, name(used.machine))
        }
    });
    let is_bank = |who: &str| who.starts_with('b');
    let from_or_to_bank = |event: &&RecordingEvent| {
        event.kind == "send" && (is_bank(&event.who) || event.to.as_deref().is_some_and(is_bank))
    };
    let count = messages.events.iter().filter(from_or_to_bank).count() as u64;
    for delay in injected.iter().filter(|event| event.kind == "delay") {
        messages.postpone(delay);
    }
    let mut events: Vec<RecordingEvent> =
        injected.into_iter().chain(messages.events).chain(decisions).collect();
    events.sort_by_key(|event| event.t);
    Recording {
        protocol: what.protocol.to_string(),
        machines,
        asked: asked.map(name),
        events,
        states: states.states,
        told,
        messages: count,
        violations,
    }
}

/// Injects a fault or repair. `asked` is the coordinator that received the transfer. Returns the event, or
/// `None` if nothing has changed.
fn inject(world: &mut Banks<'_>, asked: Option<NodeId>, fault: &Action, now: Time) -> Option<RecordingEvent> {
    let scenario = world.scenario;
    let of_network = |kind| RecordingEvent::plain(since(now), kind, "network".to_owned());
    let target = match fault {
        Action::Crash(target) | Action::Restart(target) | Action::Isolate(target) => *target,
        Action::HealAll => {
            world.as_machines().act(fault);
            return Some(of_network("heal"));
        }
        Action::Lose(message) => {
            let run = &mut world.hosts_mut().run;
            run.network.lose(run.now, *message, &mut run.queue)?;
            run.lost(*message, "lost by the script");
            return Some(RecordingEvent { message: Some(*message), ..of_network("lose") });
        }
        Action::Delay(message, span) => {
            let arrives = world.hosts_mut().run.network.delay(*message, span.0)?;
            let at = Some(since(Time(arrives)));
            return Some(RecordingEvent { message: Some(*message), at, ..of_network("delay") });
        }
        _ => return None,
    };
    let id = match target {
        Target::Leader => asked.unwrap_or(scenario.coordinator()),
        // With all accounts in one partition, the second bank does not exist.
        Target::Node(Member(number)) => {
            Some(NodeId(number.into())).filter(|id| *id < scenario.coordinator())?
        }
        Target::Follower | Target::All => return None,
    };
    let (kind, has_changed) = match fault {
        Action::Crash(_) => {
            world.inject_disk_fault(index(id), DiskAction::LoseUnsynced);
            ("crash", world.as_machines().crash_if_up(index(id)))
        }
        Action::Restart(_) => ("start", world.as_machines().restart(index(id))),
        _ => ("cut", world.as_machines().isolate(index(id))),
    };
    has_changed.then(|| RecordingEvent::plain(since(now), kind, name(&scenario, id)))
}

/// Records the messages.
struct MessageRecorder {
    scenario: Scenario,
    events: Vec<RecordingEvent>,
    /// Sender, receiver and name of each message in flight.
    sent: LiteMap<u64, (String, String, &'static str)>,
}

impl MessageRecorder {
    /// Gives a delayed message its new time of arrival.
    fn postpone(&mut self, delay: &RecordingEvent) {
        let is_meant = |event: &&mut RecordingEvent| event.kind == "send" && event.message == delay.message;
        if let Some(send) = self.events.iter_mut().find(is_meant) {
            send.at = delay.at;
        }
    }
}

impl Sink for MessageRecorder {
    fn wants_events(&self) -> bool {
        true
    }

    fn event(&mut self, t: u64, event: &Event<'_>) {
        let lost = match event {
            Event::Send { m, from, to, name: what, at, lost, .. } => {
                let name = |member: &Member| name(&self.scenario, NodeId(member.0.into()));
                let at = at.unwrap_or(t + LATENCY.as_nanos() as u64);
                let message = (name(from), name(to), *what);
                if t >= PRELUDE.0 {
                    self.events.push(RecordingEvent::message(since(Time(t)), "send", *m, &message, Some(at)));
                }
                self.sent.insert(*m, message);
                lost.map(|_| (*m, at))
            }
            Event::Drop { m, .. } => Some((*m, t)),
            _ => None,
        };
        if let Some((m, at)) = lost.filter(|(_, at)| *at >= PRELUDE.0)
            && let Some(message) = self.sent.remove(&m)
        {
            self.events.push(RecordingEvent::message(since(Time(at)), "lost", m, &message, None));
        }
    }
}

impl RecordingEvent {
    fn plain(t: u64, kind: &'static str, who: String) -> RecordingEvent {
        RecordingEvent { t, kind, who, to: None, what: None, at: None, message: None }
    }

    fn message(
        t: u64,
        kind: &'static str,
        number: u64,
        (from, to, name): &(String, String, &'static str),
        at: Option<u64>,
    ) -> RecordingEvent {
        RecordingEvent {
            to: Some(to.clone()),
            what: Some((*name).into()),
            at: at.map(|at| since(Time(at))),
            message: Some(number),
            ..RecordingEvent::plain(t, kind, from.clone())
        }
    }
}

/// Records the visible states.
struct StateRecorder {
    states: Vec<RecordingState>,
}

impl StateRecorder {
    fn advance(&mut self, world: &mut Banks<'_>, until: Time) {
        while world.advance_once(until) {
            self.observe(world);
        }
    }

    /// Records the visible state if it has changed.
    fn observe(&mut self, world: &Banks<'_>) {
        let locked = world.locked().into_iter().map(|id| name(&world.scenario, id)).collect();
        let state = RecordingState { t: since(world.now()), balances: to_json(world.balances()), locked };
        let same = |last: &RecordingState| last.balances == state.balances && last.locked == state.locked;
        if !self.states.last().is_some_and(same) {
            self.states.push(state);
        }
    }
}

fn branches(what: &RecordingScenario) -> super::actor::Branches {
    let from = NodeId(1);
    let to = NodeId(2);
    let home = if what.protocol == Protocol::Avoid { from } else { to };
    let account_to = if what.is_refused { "closed".into() } else { account(to) };
    let mut branches = super::actor::Branches::new();
    branches.entry(from).or_default().push(BankOp::Debit { account: account(from), amount: BALANCE });
    branches.entry(home).or_default().push(BankOp::Credit { account: account_to, amount: BALANCE });
    branches
}

fn since(at: Time) -> u64 {
    at.0.saturating_sub(PRELUDE.0)
}

fn word(decision: Decision) -> &'static str {
    match decision {
        Decision::Commit => "commit",
        Decision::Abort => "abort",
    }
}

/// Names the banks `b1` and `b2`, and the coordinators `c1` and so on.
fn name(scenario: &Scenario, id: NodeId) -> String {
    match id < scenario.coordinator() {
        true => format!("b{}", id.0),
        false => format!("c{}", id.0 - scenario.banks()),
    }
}

fn part(scenario: &Scenario, id: NodeId) -> &'static str {
    if id < scenario.coordinator() { "bank" } else { "coordinator" }
}
