//! Consul's sessions, locks, catalog and blocking queries, and the agents of members and other machines.
//!
//! A reference state applies the log without faults. [`Holders`] judges its locks, and [`Queries`] its
//! indexes. Every response of a member must equal its own. No session ends while its client relies on it.

mod agents;
mod clients;
mod machine;
mod queries;

use super::MS;
use super::holders::{Departure, Holder, Holders, check_fenced};
use super::{Cluster, Workload, rng_of};
use crate::cluster::{Logged, Output, root};
use crate::report::situations::situations;
use crate::script::Api;
use crate::script::Script;
use agents::Agents;
pub(super) use clients::request;
use clients::{Client, LOCKS, random_write};
use queries::Queries;
use std::collections::BTreeMap;
use synod_consul::api::Operation;
use synod_consul::{Answer, Command, Consul, Item, Limits, Op, Proposal, Query};
use synod_consul::{Session, SessionId, Verb};
use synod_protocols::Rng;
use synod_protocols::log::Index;
use synod_replica::Outcome;
use synod_replica::Reply;
use synod_replica::map::{AnyMap, MemoryState};
use synod_replica::model::locks::{self, Mode, Owner};
use synod_replica::model::{DataModel, SharedMap};
use synod_service::member::{self, TaskId, consul};
use synod_service::{Machine, Response};

situations! {
    /// Situations of sessions and blocking queries.
    ALL {
        HELD_KEY_DELETED = "held key deleted",
        ENDED_BY_TTL = "holder's session ended by its time to live",
        ENDED_WITH_MEMBER = "holder's session ended with its member",
        WOKEN = "blocking query woken by a change",
        WOKEN_BY_DELETION = "blocking query woken by a deletion",
        WOKEN_BY_SNAPSHOT = "blocking query woken by a snapshot",
        BLOCKED_BEHIND = "blocking query at a member behind its index",
        INDEX_RAISED = "index of an unchanged result raised",
        LIST_STREAMED = "list sent in parts",
        AGENT_MOVED = "agent moved to another member",
        AGENT_REFUSED = "agent refused because its node name is taken",
        MEMBER_LEARNED = "agent uses a member that it has learned of",
        AGENT_LEFT = "agent has left the catalog",
        AGENT_RETURNED = "failed node returned with its registrations",
        NODE_REPLACED = "failed node replaced by another machine or boot",
        NODE_REMOVED = "failed node removed from the catalog",
        REGISTERED_OFFLINE = "service registered at an agent without a cluster",
        LOST_SERVICE_PUBLISHED = "service published again after the catalog has lost it",
        RESULT_STORED = "result of an agent's check stored",
        RELAY_RETRIED = "relayed request retried at another member",
        QUERY_CUT_OFF = "query failed at an agent that is cut off",
        INTRUDER_DENIED = "write to another user's service denied",
    }
}

const CLIENTS: u32 = 4;
/// The alarms after those of the clients.
const WRITER: u32 = CLIENTS;
const AGENTS: u32 = WRITER + 1;

pub(super) struct ConsulWorkload {
    rng: Rng,
    clients: Vec<Client>,
    sent: BTreeMap<TaskId, Sent>,
    reference: Consul,
    responses: BTreeMap<Index, Response>,
    /// All sessions that were ever proposed.
    sessions: BTreeMap<Owner, Session>,
    holders: Holders,
    queries: Queries,
    agents: Agents,
}

/// The request of a client with a session.
struct Sent {
    session: SessionId,
    at: u64,
    is_renewal: bool,
}

impl ConsulWorkload {
    pub(super) fn new(script: &Script) -> ConsulWorkload {
        let map = SharedMap::new(AnyMap::new(MemoryState::default()));
        let reference = Consul::open(map).expect("it is empty");
        ConsulWorkload {
            rng: rng_of(script, Api::Consul, 0),
            clients: (0..CLIENTS).map(|_| Client::default()).collect(),
            sent: BTreeMap::new(),
            queries: Queries::new(&reference),
            reference,
            responses: BTreeMap::new(),
            sessions: BTreeMap::new(),
            holders: Holders::default(),
            agents: Agents::new(script),
        }
    }

    /// Judges a lock after a command. Its holder is the one that clients see in its key.
    fn observe(
        &mut self,
        cluster: &mut Cluster<'_>,
        name: &'static str,
        command: &Command,
    ) -> Result<(), String> {
        let found = read(&self.reference, &Query::Key(name.into())).items.pop();
        let lock = locks::get(self.reference.table(), name.as_bytes()).expect("memory does not fail");
        let session = if let Some(Item::Entry(entry)) = &found { entry.session } else { None };
        let holder = session.map(SessionId::owner).map(|owner| Holder {
            owner,
            mode: Mode::Exclusive,
            generation: lock.map(|lock| lock.generation).unwrap_or_default(),
            delay: self.sessions[&owner].lock_delay_ns,
        });
        if session.is_some_and(|session| !exists(&self.reference, session)) {
            return Err(format!("{name} is held by a session that has ended"));
        }
        match (self.holders.of(name), holder, command) {
            ([old], None, Command::Expire { .. }) => {
                let has_ttl = self.sessions[&old.owner].ttl_ms > 0;
                cluster.run.reach(if has_ttl { ENDED_BY_TTL } else { ENDED_WITH_MEMBER });
            }
            ([_], None, Command::Txn { .. }) if found.is_none() => cluster.run.reach(HELD_KEY_DELETED),
            _ => {}
        }
        let departure = |owner| match (self.sessions[&owner].id, command) {
            (id, _) if !exists(&self.reference, id) => Some(Departure::Failed),
            (id, Command::Txn { ops }) => {
                ops.iter().any(|op| releases(op, name, id)).then_some(Departure::Released)
            }
            _ => None,
        };
        self.holders.observe(&mut cluster.run, name, Vec::from_iter(holder), departure)
    }

    fn check_sessions(&self, cluster: &mut Cluster<'_>) {
        let mut relied = self.clients.iter().filter_map(|client| client.relied_on(&cluster.run));
        if let Some(id) = relied.find(|id| !exists(&self.reference, *id)) {
            cluster.require("sessions", Err(format!("the session {id} has ended early")));
        }
    }
}

impl Workload for ConsulWorkload {
    fn begin(&mut self, cluster: &mut Cluster<'_>) {
        (0..=AGENTS).for_each(|token| cluster.set_alarm(MS, token));
    }

    fn on_alarm(&mut self, cluster: &mut Cluster<'_>, token: u32) {
        if token == AGENTS {
            cluster.set_alarm(self.rng.between(1, cluster.run.script.election.0 / 2), AGENTS);
            return self.agents.tick(cluster, &mut self.rng);
        }
        if cluster.is_settling {
            return;
        }
        let pause_ms_max = if token != WRITER && self.rng.chance(1, 16) { 1_000 } else { 120 };
        cluster.set_alarm(self.rng.between(10, pause_ms_max) * MS, token);
        let Some(member) = cluster.any_member(0, &mut self.rng) else { return };
        self.queries.begin_one(cluster, member, &mut self.rng);
        let (operation, session) = match self.clients.get_mut(token as usize) {
            Some(client) => (client.next_request(cluster.run.now, member, &mut self.rng), client.session()),
            None => (random_write(&mut self.rng), None),
        };
        let is_renewal = matches!(operation, Operation::Renew(_));
        let call = cluster.call(member, root(), request(operation));
        self.sent.extend(session.map(|session| (call, Sent { session, at: cluster.run.now, is_renewal })));
    }

    fn on_command(&mut self, cluster: &mut Cluster<'_>, logged: &Logged) {
        let Some(proposal) = Proposal::from_log(&logged.command) else { return };
        let index = logged.context.index;
        let response =
            self.reference.apply(&logged.context, logged.command.clone()).expect("memory does not fail");
        let checked = self.agents.observe(cluster, &self.reference, &proposal, &response);
        cluster.require("agents", checked);
        let command = proposal.command;
        if let Command::CreateSession { session } = &command {
            self.sessions.insert(session.id.owner(), session.clone());
        } else if let Command::Txn { ops } = &command
            && let [Op::Key { key, verb: Verb::CheckSession { session } }, ..] = &ops[..]
            && response != Err(synod_consul::Refusal::UsersChanged)
        {
            let holders = self.holders.of(&String::from_utf8_lossy(key));
            let is_holder = holders.iter().any(|holder| holder.owner == session.owner());
            let checked = check_fenced(&mut cluster.run, is_holder, response.is_ok());
            cluster.require("sequencers", checked);
        }
        self.responses.insert(index, Response::Consul(response));
        let checked = LOCKS.into_iter().try_for_each(|name| self.observe(cluster, name, &command));
        cluster.require("locks", checked);
        self.holders.observe_term(&mut cluster.run, self.reference.table().leases().term());
        self.check_sessions(cluster);
        self.queries.observe(cluster, index, &self.reference);
    }

    fn on_reply(&mut self, cluster: &mut Cluster<'_>, member: u8, reply: &Reply<Machine>) {
        if let Outcome::Applied { index, response: response @ Response::Consul(_) } = &reply.outcome
            && self.responses.get(index) != Some(response)
        {
            let expected = self.responses.get(index);
            cluster.violation("consul", format!("n{} responded {response:?}, not {expected:?}", member + 1));
        }
    }

    fn on_output(&mut self, cluster: &mut Cluster<'_>, member: u8, call: TaskId, output: Output) {
        let Some(sent) = self.sent.remove(&call) else {
            self.agents.on_output(cluster, call, &output);
            return self.queries.on_output(cluster, member, call, output);
        };
        if let Output::End(Ok(member::Response::Consul(consul::Response::Written(Ok(items))))) = output
            && let Some(client) =
                self.clients.iter_mut().find(|client| client.session() == Some(sent.session))
        {
            client.on_reply(sent.at, &items, sent.is_renewal);
            self.check_sessions(cluster);
        }
    }

    fn on_served(&mut self, cluster: &mut Cluster<'_>, member: u8) {
        self.queries.check_blocked(cluster, member);
    }

    fn on_bumped(&mut self, cluster: &mut Cluster<'_>, successor: &Machine) {
        let checked = self.holders.check_successor(&mut cluster.run, successor.consul().table());
        cluster.require("restore", checked.and(self.queries.check_successor(successor.consul())));
    }

    fn check_progress(&mut self, cluster: &mut Cluster<'_>, calm_since: u64) {
        cluster.require("locks", self.holders.check_progress(&cluster.run, calm_since));
    }

    fn unfinished(&mut self, _: &mut Cluster<'_>) -> Option<String> {
        let left =
            self.sessions.values().find(|session| session.ttl_ms > 0 && exists(&self.reference, session.id));
        left.map(|left| format!("Consul's session {} has not expired", left.id))
            .or_else(|| self.agents.unfinished(&self.reference))
    }
}

/// True if an operation may take a lock from its holder. Locks are advisory, so anybody may delete the key.
fn releases(op: &Op, lock: &str, holder: SessionId) -> bool {
    match op {
        Op::Key { key, verb: Verb::Unlock { session, .. } } => key == lock && *session == holder,
        Op::Key { key, verb: Verb::Delete } => key == lock,
        Op::Key { key, verb: Verb::DeleteTree } => lock.as_bytes().starts_with(key),
        _ => false,
    }
}

fn exists(reference: &Consul, session: SessionId) -> bool {
    !read(reference, &Query::Session(session)).items.is_empty()
}

/// Reads a state that has no faults.
fn read(consul: &Consul, query: &Query) -> Answer {
    consul.read(query, Limits::default()).expect("memory does not fail").expect("the result is small")
}
