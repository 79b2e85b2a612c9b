//! Members of a linearizable or sequential keyspace, behind the interface of the weaker levels.
//!
//! They run the server's member on Raft, and sessions use its HTTP API.

use super::Level;
use super::member::{Member, Output, Request, Start};
use crate::cluster::settings::{RETENTION, address};
use crate::host::map::SimMap;
use crate::workloads::http::{self, Answer};
use crate::workloads::setup;
use crate::worlds::log_machine::{Context, LogMachine, MemberSettings, Service, ServiceInput};
use std::collections::BTreeMap;
use std::time::Duration;
use synod_api::keyspaces as api;
use synod_keyspaces::reads::Keys;
use synod_keyspaces::weak::host::{WeakRequest, WeakResponse};
use synod_protocols::log::{Role, Ticket};
use synod_protocols::raft::Raft;
use synod_protocols::weak::{self, Content, Write};
use synod_protocols::{NodeId, Rng, Time};
use synod_replica::clock::Clock;
use synod_replica::identity::MemberRecord;
use synod_replica::{ClusterId, LogProtocol, Replica};
use synod_replica::{Reply, StateMachine};
use synod_service::Machine;
use synod_service::member::http::{Destination, HostCall};
use synod_service::member::{self, Config, ConnectionId, Effect, Environment, Input, Notice, TaskId};

/// Name of the keyspace.
const KEYSPACE: &str = "keys";

pub(super) type KeyspaceMember = LogMachine<Keyspace>;

/// The services of one machine.
pub(super) struct Keyspace {
    level: Level,
    config: Config,
    map: SimMap,
    member: member::Member,
    facts: Facts,
    /// The member's tickets, by those of the replica.
    tickets: BTreeMap<Ticket, Ticket>,
    /// The open calls, each with the ticket of its session, or `None` if it creates the keyspace.
    calls: BTreeMap<TaskId, Option<Ticket>>,
    last_call: TaskId,
}

struct Facts {
    rng: Rng,
}

impl Member for KeyspaceMember {
    fn create(start: Start) -> KeyspaceMember {
        let Start { level, id, members, seed, timing } = start;
        let protocol = LogProtocol::of::<Raft>();
        let cluster = ClusterId(1);
        let mut config = Config::new(cluster, id);
        config.election_timeout = timing.election;
        config.transactions.retention = RETENTION;
        let service = Keyspace {
            level,
            member: member::Member::new(config.clone()),
            config,
            map: SimMap::new(),
            facts: Facts { rng: Rng::new(seed ^ id.0 << 32) },
            tickets: BTreeMap::new(),
            calls: BTreeMap::new(),
            last_call: TaskId(0),
        };
        LogMachine::new(MemberSettings { protocol, cluster, id, members, seed, timing }, service)
    }

    fn agrees_with(&self, other: &KeyspaceMember) -> bool {
        self.replica().map(Replica::applied) == other.replica().map(Replica::applied)
    }

    fn weak_replica(&self) -> Option<&weak::Replica> {
        None
    }
}

impl Service for Keyspace {
    type State = Machine;
    type Request = Request;
    type Event = Output;

    fn start(&mut self) -> Result<Machine, <Machine as StateMachine>::Error> {
        Machine::open(self.map.open().expect("its disk has no faults"))
            .map(|machine| machine.with_first_version(synod_replica::Versions::SUPPORTED.newest))
    }

    fn crash(&mut self, rng: &mut Rng) {
        self.map.crash(rng, 50);
        self.member = member::Member::new(self.config.clone());
        self.tickets.clear();
        self.calls.clear();
    }

    fn wipe(&mut self) {
        self.map = SimMap::new();
    }

    fn deadline(&self) -> Option<Time> {
        self.member.deadline()
    }

    fn handle(&mut self, input: ServiceInput<Self>, _: &mut Context<'_, Self>) {
        match input {
            ServiceInput::Request((ticket, request)) => self.call(Some(ticket), &over_http(request)),
            ServiceInput::Reply(reply) => {
                let ticket = self.tickets.remove(&reply.ticket).expect("a request has one reply");
                self.member.step(Input::Reply(Reply { ticket, ..reply }));
            }
            ServiceInput::Packet { .. } | ServiceInput::Role { .. } => {}
        }
    }

    /// Creates the keyspace if this member leads.
    fn prepare(&mut self, context: &mut Context<'_, Self>) {
        if context.replica.log_status().role == Role::Leader
            && self.calls.values().all(Option::is_some)
            && let Some(request) =
                setup::next_request(context.replica.machine(), KEYSPACE, self.level, &["unused"])
        {
            self.call(None, &request);
        }
    }

    fn flush(&mut self, context: &mut Context<'_, Self>) {
        let mut out = member::Outbox::default();
        self.member.run(context.now, context.replica, &mut self.facts, &mut out);
        for (ticket, request) in out.requests {
            self.tickets.insert(context.submit(request), ticket);
        }
        for notice in out.notices {
            if let Notice::StateError(what, error) = notice {
                context.out.broken = Some(format!("{what}: {error}"));
            }
        }
        for (call, output) in out.outputs {
            if let member::Output::End(result) = output
                && let Some(Some(ticket)) = self.calls.remove(&call)
            {
                context.out.events.push(output_of(ticket, &Answer::of(result)));
            }
        }

        for (call, _, effect) in out.effects {
            match effect {
                Effect::Read(step) => self.member.step(Input::Completed(step.run())),
                // The world carries a forwarded request and its response, so the call ends here.
                Effect::Http(effect) => {
                    let HostCall::Forward(Destination::Member(leader), ..) = *effect else { continue };
                    let ticket = self.calls.remove(&call).flatten();
                    context.out.events.extend(ticket.map(|ticket| Output::Forward { ticket, leader }));
                    self.member.step(Input::Cancel(call));
                }
                _ => continue,
            }
            self.flush(context);
        }
    }
}

impl Keyspace {
    fn call(&mut self, ticket: Option<Ticket>, request: &http::Request) {
        self.last_call.0 += 1;
        self.calls.insert(self.last_call, ticket);
        let request = member::Request::Http(Box::new(request.decoded()));
        self.member.step(Input::Call { id: self.last_call, caller: Default::default(), request });
    }
}

impl Environment for Facts {
    fn random(&mut self) -> u64 {
        self.rng.next()
    }

    fn wall_clock(&self) -> Clock {
        Clock::default()
    }

    fn unchecked_clocks(&self) -> (Time, Duration) {
        unreachable!("only the members of several groups compare their clocks")
    }

    fn record(&self, member: &synod_protocols::log::Member) -> Option<MemberRecord> {
        Some(crate::cluster::node::record(member.id, synod_replica::identity::Admission::Address))
    }

    fn client_address(&self, member: NodeId) -> Option<String> {
        Some(address(crate::engine::hosts::index(member)))
    }

    fn is_connected(&self, _: NodeId) -> bool {
        true
    }

    fn redact_database_url(&self, url: &str) -> String {
        url.to_owned()
    }

    fn has_room(&self, _: ConnectionId, _: usize) -> bool {
        true
    }

    fn reserve(&mut self, _: ConnectionId, _: TaskId, _: usize) {}
}

fn over_http(request: WeakRequest) -> http::Request {
    let (token, mut request) = match request {
        WeakRequest::Read { token, name } => {
            (token, http::Request::read(KEYSPACE, &Keys::One(name.key), None))
        }
        WeakRequest::Write { token, mut writes } => {
            let Some(Write::Put { key, value }) = writes.pop() else { unreachable!("sessions only put") };
            let put = api::Write { key: Some(key.into()), ..api::Write::put(value) };
            (token, http::Request::write(KEYSPACE, vec![put]))
        }
    };
    request.headers.session = token.and_then(|token| String::from_utf8(token.into()).ok());
    request
}

fn output_of(ticket: Ticket, answer: &Answer) -> Output {
    match answer {
        Answer::Success(success) => {
            let content =
                answer.page().map(|mut page| Content::Value(page.pairs.pop().map(|(_, value)| value)));
            let token = success.session.clone().map(Into::into);
            Output::Answered { ticket, response: WeakResponse { content, token } }
        }
        Answer::Refused(error) => Output::Refused { ticket, why: error.message.clone() },
        Answer::Unknown => Output::Unknown { ticket },
    }
}
