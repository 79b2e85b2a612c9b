//! The world of the consistency levels: sessions that read and write, and the checks at the end.

use super::member::{Member, Output, Start};
use super::off_log::WeakMember;
use super::on_log::KeyspaceMember;
use super::{Level, Scenario};
use crate::engine::hosts::index;
use crate::engine::{Hosts, MachineInput, Machines as _, World};
use crate::invariants::levels::violations;
use crate::report::event::{NoTrace, Sink};
use crate::script::{Script, Timed};
use bytes::Bytes;
use serde_json::Value;
use std::time::Duration;
use synod_check::history::{Call, Handle, Header, History, Nanos, Outcome as Ended, Recorder, Reply};
use synod_keyspaces::weak::host::{WeakRequest, WeakResponse};
use synod_protocols::log::Ticket;
use synod_protocols::weak::{Content, Kind, Name, Write};
use synod_protocols::{NodeId, Rng, Time};

/// Time limit for the members to converge after the load.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Outcome of a scenario.
pub(super) struct Outcome {
    /// Number of successful requests.
    pub(super) answered: u64,
    pub(super) messages: u64,
    /// Time from the end of the load and the faults until the members converged, if they did.
    pub(super) convergence: Option<Duration>,
    /// Violations of the consistency level.
    pub(super) violations: Vec<String>,
    pub(super) history: History,
}

/// Runs a scenario with these faults.
pub(super) fn run(scenario: &Scenario, actions: Vec<Timed>) -> Outcome {
    let script = Script { actions, ..scenario.script() };
    match scenario.level.is_on_log() {
        true => Replicas::<KeyspaceMember>::new(*scenario, &script, &mut NoTrace).play(),
        false => Replicas::<WeakMember>::new(*scenario, &script, &mut NoTrace).play(),
    }
}

/// A scheduled event of this world.
#[derive(Clone, Debug)]
enum Alarm {
    /// A session starts its next request.
    Ask(usize),
    /// A session gives up waiting for a response.
    GiveUp(Ticket),
    /// A forwarded request arrives at this member.
    Forwarded(Ticket, NodeId),
    /// The answer to a forwarded request arrives at its session.
    Answered(Box<Output>),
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
    /// The member beside which the session runs, and which it has asked first.
    at: NodeId,
    request: WeakRequest,
}

struct Replicas<'a, M: Member> {
    scenario: Scenario,
    hosts: Hosts<'a, M, Alarm>,
    rng: Rng,
    recorder: Recorder,
    sessions: Vec<Session>,
    tickets: u64,
    puts: u64,
    answered: u64,
    violations: Vec<String>,
}

impl<'a, M: Member> Replicas<'a, M> {
    fn new(scenario: Scenario, script: &'a Script, sink: &'a mut dyn Sink) -> Replicas<'a, M> {
        let Scenario { level, members, seed, timing, .. } = scenario;
        let session = |number| {
            let home = NodeId(1 + number % members);
            Session { name: format!("s{}", number + 1), home, token: None, asked: None }
        };
        let mut world = Replicas {
            scenario,
            hosts: Hosts::new(script, script.size(), sink),
            rng: Rng::new(seed ^ 0x5e55_1045),
            recorder: Recorder::new(Header::new("kv")),
            sessions: (0..scenario.sessions).map(session).collect(),
            tickets: 0,
            puts: 0,
            answered: 0,
            violations: Vec::new(),
        };

        let members: Vec<NodeId> = (1..=members).map(NodeId).collect();
        for &id in &members {
            world.hosts.add(Box::new(M::create(Start { level, id, members: members.clone(), seed, timing })));
        }
        world.begin();
        world
    }

    fn play(mut self) -> Outcome {
        for session in 0..self.sessions.len() {
            let at = Time::ZERO + self.scenario.begin + self.think();
            self.hosts.alarm(at, Alarm::Ask(session));
        }
        self.advance(Time::ZERO + self.scenario.span);
        while self.sessions.iter().any(|session| session.asked.is_some()) {
            self.advance(self.hosts.now() + Duration::from_millis(1));
        }

        self.as_machines().recover();
        let healed = self.hosts.now();
        while !self.has_converged() && self.hosts.now() < healed + TIMEOUT {
            self.advance(self.hosts.now() + Duration::from_millis(1));
        }
        let convergence = self.has_converged().then(|| self.hosts.now().since(healed));
        if convergence.is_none() {
            self.violations.push(format!("the members still differ {TIMEOUT:?} after the last fault"));
        }

        self.read_at_rest();
        let history = self.recorder.finish();
        self.violations.extend(violations(&history, self.scenario.level));
        Outcome {
            answered: self.answered,
            messages: self.hosts.run.counts.messages,
            convergence,
            violations: self.violations,
            history,
        }
    }

    fn think(&mut self) -> Duration {
        Duration::from_nanos(self.rng.below(1 + self.scenario.think.as_nanos() as u64))
    }

    fn has_converged(&self) -> bool {
        let first = self.hosts.machine(NodeId(1));
        self.hosts.machines().all(|(_, other)| first.agrees_with(other))
    }

    fn is_cut(&self, from: NodeId, to: NodeId) -> bool {
        self.hosts.run.network.is_cut(index(from), index(to))
    }

    /// Reads every key at every causal or eventual member.
    fn read_at_rest(&mut self) {
        let now = Nanos(self.hosts.now().0);
        for (id, member) in self.hosts.machines() {
            let Some(replica) = member.weak_replica() else { return };
            for key in (0..self.scenario.keys).map(|key| format!("k{key}")) {
                let content = replica.store().read(&Name { kind: Kind::Register, key: key.clone().into() });
                let call = Call::get(&key).into_final();
                let handle = self.recorder.invoke_on(now, &format!("at {id}"), &id.to_string(), call);
                self.recorder.complete(now, handle, Ended::Ok(reply(Some(content))));
            }
        }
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
            Alarm::GiveUp(ticket) => self.on_output(Output::Unknown { ticket }),
            Alarm::Forwarded(ticket, id) => self.send(ticket, id),
            Alarm::Answered(output) => self.on_output(*output),
        }
    }

    fn report(&mut self, _: &'static str, detail: String) {
        self.violations.push(detail);
    }

    fn hear(&mut self, id: NodeId, output: Output) {
        match self.open_request(output.ticket()).map(|(_, asked)| asked.at).filter(|at| *at != id) {
            None => self.on_output(output),
            Some(at) if self.is_cut(id, at) => {}
            Some(_) => {
                let at = self.arrival();
                self.hosts.alarm(at, Alarm::Answered(Box::new(output)));
            }
        }
    }
}

/// Sessions.
impl<M: Member> Replicas<'_, M> {
    fn ask(&mut self, number: usize) {
        let now = self.hosts.now();
        if now >= Time::ZERO + self.scenario.span {
            return;
        }
        let session = &mut self.sessions[number];
        let roams = self.rng.chance(1, 3) && self.scenario.roams;
        let at = if roams { NodeId(1 + self.rng.below(self.scenario.members)) } else { session.home };
        let key = format!("k{}", self.rng.below(self.scenario.keys));
        let token = session.token.clone();
        let (call, request) = if self.rng.chance(2, 5) {
            self.puts += 1;
            let value = self.puts.to_string();
            let call = Call::put(&key, value.clone());
            (
                call,
                WeakRequest::Write {
                    token,
                    writes: vec![Write::Put { key: key.into(), value: value.into() }],
                },
            )
        } else {
            (
                Call::get(&key),
                WeakRequest::Read { token, name: Name { kind: Kind::Register, key: key.into() } },
            )
        };

        self.tickets += 1;
        let ticket = Ticket(self.tickets);
        let handle = self.recorder.invoke_on(Nanos(now.0), &session.name, &at.to_string(), call);
        session.asked = Some(OpenRequest { ticket, handle, at, request });
        self.hosts.alarm(now + self.scenario.give_up, Alarm::GiveUp(ticket));
        self.send(ticket, at);
    }

    /// Sends an open request to a member.
    fn send(&mut self, ticket: Ticket, to: NodeId) {
        let Some((number, asked)) = self.open_request(ticket) else { return };
        match self.is_cut(asked.at, to) {
            true => self.end_request(number, Ended::fail("the member is unreachable")),
            false => self.feed(to, MachineInput::Request((ticket, asked.request.clone()))),
        }
    }

    /// Returns the request with this ticket and the number of its session, unless it has ended.
    fn open_request(&self, ticket: Ticket) -> Option<(usize, &OpenRequest)> {
        let mut open =
            (0..).zip(&self.sessions).filter_map(|(number, it)| Some((number, it.asked.as_ref()?)));
        open.find(|(_, asked)| asked.ticket == ticket)
    }

    /// Returns the time at which a message arrives that a session and another member than its own exchange.
    fn arrival(&mut self) -> Time {
        let (min, max) = self.scenario.latency;
        self.hosts.now()
            + Duration::from_nanos(self.rng.between(min.as_nanos() as u64, max.as_nanos() as u64))
    }

    fn on_output(&mut self, output: Output) {
        let Some((number, _)) = self.open_request(output.ticket()) else { return };
        let session = &mut self.sessions[number];
        match output {
            Output::Answered { response: WeakResponse { content, token }, .. } => {
                if matches!(self.scenario.level, Level::Sequential | Level::Causal) && token.is_some() {
                    session.token = token;
                }
                self.answered += 1;
                self.end_request(number, Ended::Ok(reply(content)));
            }
            Output::Refused { why, .. } => self.end_request(number, Ended::fail(&why)),
            // The request may still take effect, so its session cannot continue.
            Output::Unknown { .. } => {
                session.name.push('\'');
                session.token = None;
                self.end_request(number, Ended::unknown("no answer"));
            }
            Output::Forward { ticket, leader } => {
                let at = self.arrival();
                self.hosts.alarm(at, Alarm::Forwarded(ticket, leader));
            }
        }
    }

    fn end_request(&mut self, number: usize, outcome: Ended) {
        let now = self.hosts.now();
        let think = self.think();
        self.hosts.alarm(now + think, Alarm::Ask(number));
        let asked = self.sessions[number].asked.take().expect("it is open");
        self.recorder.complete(Nanos(now.0), asked.handle, outcome);
    }
}

/// Returns the reply to a put, or to the read of this register.
fn reply(content: Option<Content>) -> Reply {
    match content {
        Some(Content::Value(Some(value))) => Reply::value(Value::from(String::from_utf8_lossy(&value))),
        Some(_) => Reply::value(Value::Null),
        None => Reply::none(),
    }
}
