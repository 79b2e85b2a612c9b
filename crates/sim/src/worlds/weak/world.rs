//! The world of the consistency levels: sessions that read and write, and the checks at the end.

use super::faults::clocks;
use super::kinds::{self, Fate, Ledger};
use super::member::{Home, Member as Hosted, Members, Start, TODAY};
use super::operator::{Change, Operator};
use super::ordered::Ordered;
use super::outcome::{Outcome, broken};
use super::{Level, Scenario, models};
use crate::engine::hosts::index;
use crate::engine::{Hosts, Machine as _, MachineInput, Machines as _, Run, World, member};
use crate::report::event::{Event, Sink};
use crate::script::{Member, OperatorChange, Script, Timed};
use bytes::Bytes;
use litemap::LiteMap;
use std::collections::BTreeSet;
use std::time::Duration;
use synod_check::history::{Call, Handle, Header, Nanos, Outcome as Ended, Recorder, Reply};
use synod_protocols::log::Ticket;
use synod_protocols::weak::{
    Causal, Content, Event as Told, Eventual, Kind, Name, Refusal, Request, WallTime, Write,
};
use synod_protocols::{NodeId, Rng, Time};

/// Time limit for the members to converge after the last fault.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Runs a scenario and writes events to `sink`.
pub fn run(scenario: &Scenario, sink: &mut dyn Sink) -> Outcome {
    run_with(scenario, &[], sink)
}

/// Runs a scenario with additional actions.
pub(super) fn run_with(scenario: &Scenario, more: &[Timed], sink: &mut dyn Sink) -> Outcome {
    let mut script = scenario.script();
    script.actions.extend_from_slice(more);
    match scenario.level {
        Level::Linearizable | Level::Sequential => {
            let scenario = Scenario { kind: Kind::Register, ..*scenario };
            Replicas::<Ordered>::new(scenario, &script, sink).play()
        }
        Level::Causal => Replicas::<Causal>::new(*scenario, &script, sink).play(),
        Level::Eventual => Replicas::<Eventual>::new(*scenario, &script, sink).play(),
    }
}

/// Offset to which all wall clocks are set when the faults end, in nanoseconds after their initial time. It
/// is so late that no earlier timestamp lies in the future.
const TRUE_TIME: i64 = 60_000_000_000;

/// A scheduled event of this world.
#[derive(Clone, Copy, Debug)]
pub(super) enum Alarm {
    /// A session starts its next request.
    Ask(u64),
    /// A session gives up waiting for a response.
    GiveUp(u64, Ticket),
    /// Sets a member's wall clock ahead of the true time by this number of nanoseconds.
    Clock(NodeId, i64),
    /// The operator continues with unfinished membership changes.
    Operate,
}

struct Session {
    name: String,
    home: NodeId,
    token: Option<Bytes>,
    asked: Option<OpenRequest>,
}

/// The open request of a session.
struct OpenRequest {
    ticket: Ticket,
    handle: Handle,
    call: Call,
    key: String,
    at: NodeId,
    /// Number of the write, unless the request is a read.
    write: Option<usize>,
}

pub(super) struct Replicas<'a, P: Hosted> {
    pub(super) scenario: Scenario,
    pub(super) hosts: Members<'a, P>,
    /// Random numbers for the sessions. They are separate from those for faults, so that an additional fault
    /// does not change the workload.
    rng: Rng,
    recorder: Recorder,
    sessions: LiteMap<u64, Session>,
    ledger: Ledger,
    pub(super) operator: Operator,
    /// Writes of the final test that have not been acknowledged, and the member of each.
    untold: LiteMap<Ticket, NodeId>,
    tickets: u64,
    /// Number of successful, refused and unanswered requests.
    counts: (u64, u64, u64),
    violations: Vec<String>,
}

impl<'a, P: Hosted> Replicas<'a, P> {
    fn new(scenario: Scenario, script: &'a Script, sink: &'a mut dyn Sink) -> Replicas<'a, P> {
        let Scenario { level, kind, members, seed, .. } = scenario;
        // Every member may have to be replaced, and more may join.
        let room = 2 * script.size() + 1;
        let session = |number| {
            let home = NodeId(1 + number % members);
            (number, Session { name: format!("s{}", number + 1), home, token: None, asked: None })
        };
        let mut world = Replicas {
            scenario,
            hosts: Hosts::new(script, room, sink),
            rng: Rng::new(seed ^ 0x5e55_1045),
            recorder: Recorder::new(Header::new(kinds::object(kind))),
            sessions: (0..scenario.sessions).map(session).collect(),
            ledger: Ledger::new(kind, level),
            operator: Operator::default(),
            untold: LiteMap::new(),
            tickets: 0,
            counts: (0, 0, 0),
            violations: Vec::new(),
        };
        (1..=members).for_each(|id| world.install(NodeId(id), false));
        world.begin();
        world
    }

    /// Adds a machine with a blank disk, without starting it.
    pub(super) fn install(&mut self, id: NodeId, joins: bool) {
        let Scenario { level, members, seed, timing, .. } = self.scenario;
        let founders = (1..=members).map(NodeId).collect();
        let start = Start { level, id, founders, incarnation: 0, seed, wall_at_zero: TODAY, timing };
        self.hosts.add(Box::new(P::Home::new(start, joins)));
    }

    fn play(mut self) -> Outcome {
        let end = Time::ZERO + self.scenario.span;
        for session in 0..self.scenario.sessions {
            let at = Time::ZERO + self.scenario.begin + self.think();
            self.hosts.alarm(at, Alarm::Ask(session));
        }
        for (at, id, ahead) in clocks(&self.scenario) {
            self.hosts.alarm(at, Alarm::Clock(id, ahead));
        }
        self.advance(end);
        let faults = self.hosts.run.counts.faults;
        self.as_machines().recover();
        self.hosts.ids().for_each(|id| self.set_clock(id, TRUE_TIME));
        let healed = self.hosts.now();
        let mut convergence = None;
        while self.hosts.now() < healed + TIMEOUT {
            match self.is_at_rest() && self.are_newcomers_in() {
                true => drop(convergence.get_or_insert(self.hosts.now().since(healed))),
                false => convergence = None,
            }
            if convergence.is_some() && self.sessions.values().all(|session| session.asked.is_none()) {
                break;
            }
            let next = self.hosts.now() + Duration::from_millis(1);
            self.advance(next);
        }
        if convergence.is_none() {
            self.complain(format!("the members still differ {TIMEOUT:?} after the last fault"));
        }
        if !self.scenario.level.is_on_log() {
            self.read_at_rest();
        }
        self.finish(convergence, faults)
    }

    fn think(&mut self) -> Duration {
        Duration::from_nanos(self.rng.below(1 + self.scenario.think.as_nanos() as u64))
    }

    /// True if all running members have converged.
    fn is_at_rest(&self) -> bool {
        let processes = self.hosts.machines().filter_map(|(_, home)| home.process());
        let mut all = processes.filter(|process| process.counts());
        all.next().is_none_or(|first| all.all(|other| first.agrees_with(other)))
    }

    pub(super) fn ticket(&mut self) -> Ticket {
        self.tickets += 1;
        Ticket(self.tickets)
    }

    /// Sets a member's wall clock relative to the true time, for this and all later incarnations.
    fn set_clock(&mut self, id: NodeId, ahead: i64) {
        let wall_at_zero = TODAY.saturating_add_signed(ahead);
        self.hosts.machine_mut(id).set_clock(wall_at_zero);
        self.feed(id, MachineInput::Request(Request::SetClock { wall_at_zero: WallTime(wall_at_zero) }));
        let text = format!("the wall clock of {id} is set {ahead} ns ahead");
        self.as_machines().fault_text("clock", Some(member(index(id))), None, text);
    }

    /// Moves the sessions of one member to another.
    pub(super) fn move_sessions(&mut self, from: NodeId, to: NodeId) {
        let of_it = self.sessions.iter_mut().filter(|(_, session)| session.home == from);
        of_it.for_each(|(_, session)| session.home = to);
    }

    fn complain(&mut self, what: String) {
        self.report("level", what);
    }
}

impl<'a, P: Hosted> World<'a> for Replicas<'a, P> {
    type Machine = P::Home;
    type Alarm = Alarm;

    fn hosts(&self) -> &Members<'a, P> {
        &self.hosts
    }

    fn hosts_mut(&mut self) -> &mut Members<'a, P> {
        &mut self.hosts
    }

    fn on_alarm(&mut self, alarm: Alarm) {
        match alarm {
            Alarm::Ask(session) => self.ask(session),
            Alarm::GiveUp(session, ticket) => self.give_up(session, ticket),
            Alarm::Clock(id, ahead) => self.set_clock(id, ahead),
            Alarm::Operate => self.operate(),
        }
    }

    fn report(&mut self, promise: &'static str, detail: String) {
        self.hosts.run.show(&Event::Violation { promise, detail: &detail });
        self.violations.push(detail);
    }

    fn stepped(&mut self, id: NodeId) {
        self.look_after_disk(id);
    }

    /// Members are numbered in the order in which they join, whatever number the script gives.
    fn on_change(&mut self, change: OperatorChange) {
        match change {
            OperatorChange::Add { .. } => self.want(Change::Add),
            OperatorChange::Remove(Member(n)) if usize::from(n) <= self.hosts.ids().count() => {
                self.want(Change::Remove(NodeId(n.into())));
            }
            // These levels have no leader, and members are learners only for a short time.
            OperatorChange::Remove(_)
            | OperatorChange::Promote(_)
            | OperatorChange::TransferLeadership(_) => {}
        }
    }

    fn hear(&mut self, id: NodeId, event: Told) {
        self.operator.hear(&event);
        if let Told::Written { ticket, .. } = event {
            self.untold.remove(&ticket);
        }
        let is_served = matches!(event, Told::Written { .. } | Told::Read { .. });
        if is_served && self.hosts.machine(id).is_damaged() {
            self.complain(format!(
                "{id} serves requests, although its disk has lost data that it may have acknowledged"
            ));
        }
        if is_served && self.hosts.machine(id).process().is_some_and(P::is_joining) {
            self.complain(format!("{id} serves requests, although it has not caught up"));
        }
        let is_behind = matches!(event, Told::Refused { why: Refusal::Behind { .. }, .. });
        let (ticket, outcome, token, content) = match event {
            Told::Written { ticket, token } => (ticket, Ended::Ok(Reply::none()), token, None),
            Told::Read { ticket, mut contents, token } => {
                let content = contents.pop().expect("one was asked for");
                (ticket, Ended::Ok(Reply::value(kinds::shown(&content))), token, Some(content))
            }
            Told::Refused { ticket, why } => (ticket, Ended::fail(&why.to_string()), None, None),
            _ => return,
        };
        let is_it = |session: &Session| session.asked.as_ref().is_some_and(|asked| asked.ticket == ticket);
        let Some((number, session)) = self.sessions.iter().find(|(_, session)| is_it(session)) else {
            return;
        };
        let (number, asked) = (*number, session.asked.as_ref().expect("just seen"));
        let wrong = content.and_then(|content| self.ledger.read(&session.name, &asked.key, &content));
        wrong.into_iter().for_each(|what| self.complain(what));
        self.answer(number, outcome, token);
        if is_behind && !self.forgotten().is_empty() {
            self.begin_anew(number);
        }
    }
}

/// Sessions.
impl<P: Hosted> Replicas<'_, P> {
    pub(super) fn ask(&mut self, number: u64) {
        if self.hosts.now() >= Time::ZERO + self.scenario.span {
            return;
        }
        let roams = self.rng.chance(1, 3) && self.scenario.roams;
        let (home, members) = (self.sessions[&number].home, self.scenario.members);
        let at = if roams { NodeId(1 + self.rng.below(members)) } else { home };
        let key = format!("k{}", self.rng.below(self.scenario.keys));
        let is_write = self.rng.chance(2, 5);
        let ticket = self.ticket();
        let (now, kind) = (self.hosts.now(), self.scenario.kind);
        let session = self.sessions.get_mut(&number).expect("it is there");
        let token = session.token.clone();
        let (write, call, request) = match is_write {
            true => {
                let who = (session.name.as_str(), at);
                let (write, wanted, call) = self.ledger.write(&mut self.rng, now, who, &key);
                (Some(write), call, Request::Write { ticket, token, writes: vec![wanted] })
            }
            false => {
                let name = Name { kind, key: key.clone().into() };
                (None, kinds::read(kind, &key), Request::Read { ticket, token, names: vec![name] })
            }
        };
        let handle = self.recorder.invoke_on(Nanos(now.0), &session.name, &at.to_string(), call.clone());
        show(&mut self.hosts.run, &session.name, ticket, &call, at, None);
        session.asked = Some(OpenRequest { ticket, handle, call, key, at, write });
        match self.hosts.machine(at).is_up() {
            true => {
                self.hosts.alarm(now + self.scenario.give_up, Alarm::GiveUp(number, ticket));
                self.feed(at, MachineInput::Request(request));
            }
            false => self.answer(number, Ended::fail("the member is down"), None),
        }
    }

    pub(super) fn give_up(&mut self, number: u64, ticket: Ticket) {
        if self.sessions[&number].asked.as_ref().is_some_and(|asked| asked.ticket == ticket) {
            self.counts.2 += 1;
            self.answer(number, Ended::unknown("no answer"), None);
            self.begin_anew(number);
        }
    }

    /// Returns the members whose last writes may be lost, because they were removed or their logs were
    /// truncated.
    fn forgotten(&self) -> BTreeSet<NodeId> {
        let cut = self.hosts.machines().filter(|(_, home)| home.is_cut()).map(|(id, _)| id);
        cut.chain(self.operator.removed.iter().copied()).collect()
    }

    /// Continues with a new session. This is necessary if the result of a request is unknown, or if the
    /// session has seen data that is lost.
    fn begin_anew(&mut self, number: u64) {
        let session = self.sessions.get_mut(&number).expect("it is there");
        session.name.push('\'');
        session.token = None;
    }

    fn answer(&mut self, number: u64, outcome: Ended, token: Option<Bytes>) {
        let now = self.hosts.now();
        let think = self.think();
        self.hosts.alarm(now + think, Alarm::Ask(number));
        let session = self.sessions.get_mut(&number).expect("it is there");
        let fate = match outcome {
            Ended::Ok(_) => {
                self.counts.0 += 1;
                Fate::Done
            }
            Ended::Fail { .. } => {
                self.counts.1 += 1;
                Fate::Refused
            }
            Ended::Unknown { .. } => Fate::Unknown,
        };
        let uses_tokens = matches!(self.scenario.level, Level::Sequential | Level::Causal);
        if uses_tokens && token.is_some() {
            session.token = token;
        }
        let Some(OpenRequest { ticket, handle, call, at, write, .. }) = session.asked.take() else { return };
        write.into_iter().for_each(|write| self.ledger.ended(write, now, fate));
        show(&mut self.hosts.run, &session.name, ticket, &call, at, Some(&outcome));
        self.recorder.complete(Nanos(now.0), handle, outcome);
    }
}

/// Writes the start or end of a session's operation to the trace.
fn show(run: &mut Run<'_>, session: &str, ticket: Ticket, call: &Call, at: NodeId, ended: Option<&Ended>) {
    if !run.shows {
        return;
    }
    let (phase, error) = match ended {
        None => ("invoke", None),
        Some(Ended::Ok(_)) => ("ok", None),
        Some(Ended::Fail { .. }) => ("fail", Some("refused")),
        Some(Ended::Unknown { .. }) => ("unknown", Some("no answer")),
    };
    let value = match ended {
        Some(Ended::Ok(reply)) => reply.value.as_ref(),
        Some(_) => None,
        None => call.value.as_ref(),
    };
    let value = value.map(|value| value.as_str().map_or_else(|| value.to_string(), str::to_owned));
    // The trace needs static strings.
    let f = ["put", "get", "add", "remove", "read"].into_iter().find(|word| *word == &*call.op);
    run.show(&Event::Op {
        c: session,
        o: u32::try_from(ticket.0).unwrap_or(u32::MAX),
        phase,
        f: f.unwrap_or("other"),
        key: call.key.as_deref().unwrap_or_default(),
        value: value.as_deref(),
        node: Some(member(index(at))),
        error,
    });
}

/// The final test.
impl<P: Hosted> Replicas<'_, P> {
    pub(super) fn members_at_rest(&self) -> Vec<NodeId> {
        let counts = |id: &NodeId| self.hosts.machine(*id).process().is_some_and(P::counts);
        self.hosts.ids().filter(counts).collect()
    }

    /// Sends a write to every member, now that all faults have ended. The key is not used by any session.
    fn write_at_rest(&mut self) {
        for id in self.members_at_rest() {
            let ticket = self.ticket();
            let write = Write::Put { key: "at rest".into(), value: id.to_string().into() };
            self.untold.insert(ticket, id);
            self.feed(id, MachineInput::Request(Request::Write { ticket, token: None, writes: vec![write] }));
        }
    }

    /// Reads every key at every member. Before that, a last write must reach all members, so that every
    /// earlier read counts as preceding it.
    fn read_at_rest(&mut self) {
        // A member retries a full disk after half a second.
        self.advance(self.hosts.now() + Duration::from_secs(1));
        let Some(first) = self.members_at_rest().first().copied() else { return };
        let kind = self.scenario.kind;
        self.write_at_rest();
        let handle = (kind == Kind::Register).then(|| {
            let handle = self.recorder.invoke(Nanos(self.hosts.now().0), "the last", Call::put("k0", "last"));
            let write = Write::Put { key: "k0".into(), value: "last".into() };
            let ticket = self.ticket();
            self.feed(
                first,
                MachineInput::Request(Request::Write { ticket, token: None, writes: vec![write] }),
            );
            handle
        });
        self.advance(self.hosts.now() + Duration::from_secs(1));
        if let Some(handle) = handle {
            self.recorder.complete(Nanos(self.hosts.now().0), handle, Ended::Ok(Reply::none()));
        }
        for (_, id) in std::mem::take(&mut self.untold) {
            self.complain(format!("{id} refuses writes, although all faults have ended"));
        }
        let forgotten = self.forgotten();
        for key in (0..self.scenario.keys).map(|key| format!("k{key}")) {
            let name = Name { kind, key: key.clone().into() };
            let mut shown: Option<Content> = None;
            // A removed member may have learned of its removal only now, so the list is read again.
            for id in self.members_at_rest() {
                let process = self.hosts.machine(id).process().expect("it counts");
                let content = process.content(&name);
                let (now, call) = (Nanos(self.hosts.now().0), kinds::read(kind, &key));
                let handle = self.recorder.invoke_on(now, &format!("at {id}"), &id.to_string(), call);
                self.recorder.complete(now, handle, Ended::Ok(Reply::value(kinds::shown(&content))));
                if shown.get_or_insert_with(|| content.clone()) != &content {
                    self.complain(format!("the content of {key} at {id} differs from that at the others"));
                }
            }
            let wrong = shown.map(|content| self.ledger.at_rest(&key, &content, &forgotten));
            wrong.into_iter().flatten().for_each(|what| self.complain(what));
        }
    }

    fn finish(mut self, convergence: Option<Duration>, faults: u64) -> Outcome {
        let failures = self
            .hosts
            .machines()
            .filter_map(|(id, home)| Some(format!("{id} cannot be started: {}", home.failure()?)));
        failures.collect::<Vec<String>>().into_iter().for_each(|what| self.complain(what));
        let Scenario { level, kind, .. } = self.scenario;
        let recorder = std::mem::replace(&mut self.recorder, Recorder::new(Header::new("kv")));
        let history = recorder.finish();
        let models = if kind == Kind::Register { models(level) } else { &[] };
        for model in models {
            if let Some(why) = broken(&history, *model) {
                self.complain(format!("the sessions' history is not {model}: {why}"));
            }
        }
        let (answered, refused, unanswered) = self.counts;
        Outcome {
            scenario: self.scenario,
            answered,
            refused,
            unanswered,
            messages: self.hosts.run.counts.messages,
            faults,
            convergence,
            violations: self.violations,
            history,
        }
    }
}
