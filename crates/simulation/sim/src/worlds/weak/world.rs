//! The world of the consistency levels: sessions that read and write, and the checks at the end.

use super::faults::{clocks, replacement};
use super::kinds::{self, Fate, Ledger};
use super::member::{Member, Output, Start, TODAY};
use super::on_log::KeyspaceMember;
use super::operator::Operator;
use super::outcome::{Outcome, broken};
use super::weak_host::WeakHost;
use super::{Level, Scenario, models};
use crate::engine::hosts::index;
use crate::engine::{Hosts, MachineInput, Machines as _, Run, World, member};
use crate::report::event::{Event, Sink};
use crate::script::{self, OperatorChange, Script, Timed};
use bytes::Bytes;
use litemap::LiteMap;
use std::collections::BTreeMap;
use std::time::Duration;
use synod_check::history::{Call, Handle, Header, Nanos, Outcome as Ended, Recorder, Reply};
use synod_protocols::log::Ticket;
use synod_protocols::weak::{
    Causal, Content, Event as Told, Eventual, Kind, Name, Refusal, ReplicaStatus, Request, WallTime, Write,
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
            Replicas::<KeyspaceMember>::new(scenario, &script, sink).play()
        }
        Level::Causal => Replicas::<WeakHost<Causal>>::new(*scenario, &script, sink).play(),
        Level::Eventual => Replicas::<WeakHost<Eventual>>::new(*scenario, &script, sink).play(),
    }
}

/// A scheduled event of this world.
#[derive(Clone, Debug)]
pub(super) enum Alarm {
    /// A session starts its next request.
    Ask(u64),
    /// A session gives up waiting for a response.
    GiveUp(u64, Ticket),
    /// Sets a member's wall clock ahead of the true time by this number of nanoseconds.
    Clock(NodeId, i64),
    /// The operator continues with unfinished membership changes.
    Operate,
    /// The operator begins to replace all founders.
    ReplaceFounders,
    /// A new member starts for the first time.
    Start(NodeId),
    /// A removed member is switched off.
    Retire(NodeId),
    /// A forwarded request arrives at this member.
    Forwarded(Ticket, NodeId),
    /// The answer of this member to a forwarded request arrives at its session.
    Answered(NodeId, Box<Output>),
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
    /// The member beside which the session runs, and which it has asked first.
    at: NodeId,
    request: Request,
    /// Number of the write, unless the request is a read.
    write: Option<usize>,
}

pub(super) struct Replicas<'a, M: Member> {
    pub(super) scenario: Scenario,
    pub(super) hosts: Hosts<'a, M, Alarm>,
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

impl<'a, M: Member> Replicas<'a, M> {
    fn new(scenario: Scenario, script: &'a Script, sink: &'a mut dyn Sink) -> Replicas<'a, M> {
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
            operator: Operator::new(members, seed),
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
        let peers = (1..=members).map(NodeId).collect();
        let start = Start { level, id, peers, seed, wall_at_zero: TODAY, timing, is_retired: false };
        self.hosts.add(Box::new(M::create(start, joins)));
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
        if let Some(at) = replacement(&self.scenario) {
            self.hosts.alarm(at, Alarm::ReplaceFounders);
        }
        self.advance(end);
        while self.scenario.drains && self.sessions.values().any(|session| session.asked.is_some()) {
            self.advance(self.hosts.now() + Duration::from_millis(1));
        }
        let faults = self.hosts.run.counts.faults;
        self.as_machines().recover();
        self.hosts.ids().for_each(|id| self.set_clock(id, 0));
        let healed = self.hosts.now();
        let mut convergence = None;
        while self.hosts.now() < healed + TIMEOUT {
            match self.is_at_rest() && self.are_changes_complete() {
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
        let mut all = self.hosts.machines().map(|(_, member)| member).filter(|member| member.counts());
        all.next().is_none_or(|first| all.all(|other| first.agrees_with(other)))
    }

    pub(super) fn request(&mut self, id: NodeId, request: Request) {
        if let Some(request) = M::request(self.scenario.level, request) {
            self.feed(id, MachineInput::Request(request));
        }
    }

    /// True if `to` is running, and messages can pass between the two members.
    pub(super) fn is_connected(&self, from: NodeId, to: NodeId) -> bool {
        let one = index(from);
        let other = index(to);
        let mut cuts = self.hosts.run.network.cuts();
        self.hosts.machine(to).is_up() && !cuts.any(|cut| cut == (one, other) || cut == (other, one))
    }

    fn ticket(&mut self) -> Ticket {
        self.tickets += 1;
        Ticket(self.tickets)
    }

    /// Sets a member's wall clock relative to the true time, for this and all later incarnations.
    fn set_clock(&mut self, id: NodeId, ahead: i64) {
        let wall_at_zero = TODAY.saturating_add_signed(ahead);
        self.hosts
            .machine_mut(id)
            .start_mut()
            .into_iter()
            .for_each(|start| start.wall_at_zero = wall_at_zero);
        self.request(id, Request::SetClock { wall_at_zero: WallTime(wall_at_zero) });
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

impl<'a, M: Member> World<'a> for Replicas<'a, M> {
    type Machine = M;
    type Alarm = Alarm;

    fn hosts(&self) -> &Hosts<'a, M, Alarm> {
        &self.hosts
    }

    fn hosts_mut(&mut self) -> &mut Hosts<'a, M, Alarm> {
        &mut self.hosts
    }

    fn on_alarm(&mut self, alarm: Alarm) {
        match alarm {
            Alarm::Ask(session) => self.ask(session),
            Alarm::GiveUp(session, ticket) => self.give_up(session, ticket),
            Alarm::Clock(id, ahead) => self.set_clock(id, ahead),
            Alarm::Operate => self.operate(),
            Alarm::ReplaceFounders => self.replace_founders(),
            Alarm::Start(id) if !self.hosts.machine(id).is_up() => self.start(index(id)),
            Alarm::Start(_) => {}
            Alarm::Retire(id) => self.retire(id),
            Alarm::Forwarded(ticket, id) => self.send(ticket, id),
            Alarm::Answered(id, output) => self.on_output(id, *output),
        }
    }

    fn report(&mut self, promise: &'static str, detail: String) {
        self.hosts.run.show(&Event::Violation { promise, detail: &detail });
        self.violations.push(detail);
    }

    fn stepped(&mut self, id: NodeId) {
        self.maybe_replace_damaged(id);
    }

    /// Members are numbered in the order in which they join, whatever number the script gives.
    fn on_change(&mut self, change: OperatorChange) {
        match change {
            OperatorChange::Add { .. } => self.add_member(Duration::ZERO),
            OperatorChange::Remove(script::Member(n)) if usize::from(n) <= self.hosts.ids().count() => {
                self.request_removal(NodeId(n.into()));
            }
            // These levels have no leader, and members are learners only for a short time.
            OperatorChange::Remove(_)
            | OperatorChange::Promote(_)
            | OperatorChange::TransferLeadership(_) => {}
        }
    }

    fn hear(&mut self, id: NodeId, event: M::Event) {
        let Some(output) = M::output(event) else { return };
        let asked = output.ticket().and_then(|ticket| self.open_request(ticket));
        match asked.map(|(_, asked)| asked.at).filter(|at| *at != id) {
            None => self.on_output(id, output),
            Some(at) if self.hosts.run.network.cuts().any(|cut| cut == (index(id), index(at))) => {}
            Some(_) => {
                let at = self.arrival();
                self.hosts.alarm(at, Alarm::Answered(id, Box::new(output)));
            }
        }
    }
}

/// Sessions.
impl<M: Member> Replicas<'_, M> {
    pub(super) fn ask(&mut self, number: u64) {
        if self.hosts.now() >= Time::ZERO + self.scenario.span {
            return;
        }
        let roams = self.rng.chance(1, 3) && self.scenario.roams;
        let home = self.sessions[&number].home;
        let members = &self.operator.committed.present;
        let at = if roams { members[self.rng.below(members.len() as u64) as usize] } else { home };
        let key = format!("k{}", self.rng.below(self.scenario.keys));
        let is_write = self.rng.chance(2, 5);
        let ticket = self.ticket();
        let now = self.hosts.now();
        let kind = self.scenario.kind;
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
        session.asked = Some(OpenRequest { ticket, handle, call, key, at, request, write });
        self.hosts.alarm(now + self.scenario.give_up, Alarm::GiveUp(number, ticket));
        self.send(ticket, at);
    }

    /// Sends an open request to a member.
    fn send(&mut self, ticket: Ticket, to: NodeId) {
        let Some((number, asked)) = self.open_request(ticket) else { return };
        match self.is_connected(asked.at, to) {
            true => self.request(to, asked.request.clone()),
            false => self.answer(number, Ended::fail("the member is down or unreachable"), None),
        }
    }

    /// Returns the request with this ticket and the number of its session, unless it has ended.
    fn open_request(&self, ticket: Ticket) -> Option<(u64, &OpenRequest)> {
        let mut open =
            self.sessions.iter().filter_map(|(number, session)| Some((*number, session.asked.as_ref()?)));
        open.find(|(_, asked)| asked.ticket == ticket)
    }

    /// Returns the time at which a message arrives that a session and another member than its own exchange.
    fn arrival(&mut self) -> Time {
        let (min, max) = self.scenario.latency;
        self.hosts.now()
            + Duration::from_nanos(self.rng.between(min.as_nanos() as u64, max.as_nanos() as u64))
    }

    fn on_output(&mut self, id: NodeId, output: Output) {
        let open = output.ticket().and_then(|ticket| self.open_request(ticket));
        match (output, open.map(|(number, _)| number)) {
            (Output::Event(event), _) => self.on_event(id, event),
            (Output::Broken(why), _) => self.complain(format!("{id}: {why}")),
            (_, None) => {}
            (Output::Refused { why, .. }, Some(number)) => self.answer(number, Ended::fail(&why), None),
            (Output::Unknown { ticket }, Some(number)) => self.give_up(number, ticket),
            (Output::Forward { ticket, leader }, Some(_)) => {
                let at = self.arrival();
                self.hosts.alarm(at, Alarm::Forwarded(ticket, leader));
            }
        }
    }

    fn on_event(&mut self, id: NodeId, event: Told) {
        if let Told::Written { ticket, .. } = event {
            self.untold.remove(&ticket);
        }
        let is_served = matches!(event, Told::Written { .. } | Told::Read { .. });
        if is_served && self.hosts.machine(id).is_damaged() {
            self.complain(format!(
                "{id} serves requests, although its disk has lost data that it may have acknowledged"
            ));
        }
        let status = self.hosts.machine(id).weak().map(|(replica, _)| replica.status());
        if is_served && matches!(status, Some(ReplicaStatus::Joining { .. })) {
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
        let Some((number, asked)) = self.open_request(ticket) else { return };
        let name = &self.sessions[&number].name;
        let key = asked.key.clone();
        let wrong = content.and_then(|content| self.ledger.read(name, &key, &content));
        wrong.into_iter().for_each(|what| self.complain(what));
        self.answer(number, outcome, token);
        if is_behind && !self.forgotten().is_empty() {
            self.begin_anew(number);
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
    /// truncated. Each has the time from which on that is possible.
    fn forgotten(&self) -> BTreeMap<NodeId, Time> {
        let cut = self.hosts.machines().filter(|(_, home)| home.is_cut()).map(|(id, _)| (id, Time::ZERO));
        self.operator.removed.clone().into_iter().chain(cut).collect()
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
impl<M: Member> Replicas<'_, M> {
    pub(super) fn members_at_rest(&self) -> Vec<NodeId> {
        let counts = |id: &NodeId| self.hosts.machine(*id).counts();
        self.hosts.ids().filter(counts).collect()
    }

    /// Sends a write to every member, now that all faults have ended. The key is not used by any session.
    fn write_at_rest(&mut self) {
        for id in self.members_at_rest() {
            let ticket = self.ticket();
            let write = Write::Put { key: "at rest".into(), value: id.to_string().into() };
            self.untold.insert(ticket, id);
            self.request(id, Request::Write { ticket, token: None, writes: vec![write] });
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
            self.request(first, Request::Write { ticket, token: None, writes: vec![write] });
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
                let (replica, _) = self.hosts.machine(id).weak().expect("it counts");
                let content = replica.store().read(&name);
                let now = Nanos(self.hosts.now().0);
                let call = kinds::read(kind, &key).into_final();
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
            .filter_map(|(id, home)| Some(format!("{id} has failed: {}", home.unexplained_failure()?)));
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
            situations: self.hosts.run.situations,
            violations: self.violations,
            history,
        }
    }
}
