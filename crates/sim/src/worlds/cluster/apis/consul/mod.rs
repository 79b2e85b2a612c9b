//! Consul's sessions, locks, catalog and blocking queries, and the heartbeats of the members.
//!
//! A reference state applies the log without faults. [`Holders`] judges its locks, and [`Queries`] its
//! indexes. Every response of a member must equal its own. No session ends while its client relies on it.

mod clients;
mod queries;

use super::holders::{Departure, Holder, Holders, check_fenced};
use super::{Cluster, Workload, rng_of};
use crate::report::situations::situations;
use crate::script::Script;
use bytes::Bytes;
use clients::{Client, LOCKS, propose, random_write, renew};
use queries::Queries;
use std::collections::BTreeMap;
use std::time::Duration;
use synod_consul::{Agent, Answer, Command, Consul, Heartbeat, Item, Limits, Op, Proposal, Query};
use synod_consul::{Session, SessionId, Verb};
use synod_protocols::log::Index;
use synod_protocols::{NodeId, Rng};
use synod_replica::map::{AnyMap, MemoryState};
use synod_replica::model::locks::{self, Mode, Owner};
use synod_replica::model::{Context, DataModel, SharedMap};
use synod_replica::{Outcome, Request, WallTime};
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
    }
}

const MS: u64 = 1_000_000;
const CLIENTS: u32 = 4;
/// Alarms after those of the clients.
const WRITER: u32 = CLIENTS;
const HEARTBEATS: u32 = CLIENTS + 1;
const MEMBER_TTL_MS: u64 = 450;

pub(super) struct ConsulWorkload {
    rng: Rng,
    clients: Vec<Client>,
    /// Session and virtual time of each request, by its ticket.
    sent: Vec<(Option<SessionId>, u64)>,
    reference: Consul,
    responses: BTreeMap<Index, Response>,
    /// All sessions that were ever proposed.
    sessions: BTreeMap<Owner, Session>,
    holders: Holders,
    queries: Queries,
}

impl ConsulWorkload {
    pub(super) fn new(script: &Script) -> ConsulWorkload {
        let map = SharedMap::new(AnyMap::new(MemoryState::default()));
        let reference = Consul::open(map).expect("it is empty");
        ConsulWorkload {
            rng: rng_of(script, 0),
            clients: (0..CLIENTS).map(|_| Client::default()).collect(),
            sent: Vec::new(),
            queries: Queries::new(&reference),
            reference,
            responses: BTreeMap::new(),
            sessions: BTreeMap::new(),
            holders: Holders::default(),
        }
    }

    fn send(
        &mut self,
        cluster: &mut Cluster<'_, '_>,
        (member, session): (u8, Option<SessionId>),
        request: Request<synod_service::Query>,
    ) {
        cluster.request(member, self.sent.len() as u64, request);
        self.sent.push((session, cluster.run.now));
    }

    fn send_heartbeats(&mut self, cluster: &mut Cluster<'_, '_>) {
        for member in 0..cluster.members.len() as u8 {
            let id = NodeId(u64::from(member) + 1);
            let ttl = Duration::from_millis(MEMBER_TTL_MS);
            let agent = Agent { member: id, node: id.to_string(), address: "::1".into(), port: 1, ttl };
            match cluster.replica(member).map(|replica| agent.heartbeat(replica.machine().consul())) {
                Some(Ok(Heartbeat::Join)) => self.send(cluster, (member, None), propose(agent.join())),
                Some(Ok(Heartbeat::Renew(lease))) => self.send(cluster, (member, None), renew(lease)),
                Some(Err(_)) | None => {}
            }
        }
    }

    /// Judges a lock after a command. Its holder is the one that clients see in its key.
    fn observe(
        &mut self,
        cluster: &mut Cluster<'_, '_>,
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
        self.holders.observe(cluster.run, name, Vec::from_iter(holder), departure)
    }

    fn check_sessions(&self, cluster: &mut Cluster<'_, '_>) {
        let now = cluster.run.now;
        let mut relied = self.clients.iter().filter_map(|client| client.relied_on(now));
        if let Some(id) = relied.find(|id| !exists(&self.reference, *id)) {
            cluster.require("sessions", Err(format!("the session {id} has ended early")));
        }
    }
}

impl Workload for ConsulWorkload {
    fn begin(&mut self, cluster: &mut Cluster<'_, '_>) {
        (0..=HEARTBEATS).for_each(|token| cluster.set_alarm(MS, token));
    }

    fn on_alarm(&mut self, cluster: &mut Cluster<'_, '_>, token: u32) {
        if token == HEARTBEATS {
            cluster.set_alarm(MEMBER_TTL_MS / 3 * MS, token);
            return self.send_heartbeats(cluster);
        }
        let pause_ms_max = if token != WRITER && self.rng.chance(1, 16) { 1_000 } else { 120 };
        cluster.set_alarm(self.rng.between(10, pause_ms_max) * MS, token);
        let Some(member) = cluster.any_member(&mut self.rng) else { return };
        self.queries.begin_one(cluster, member, &mut self.rng);
        let (request, session) = match self.clients.get_mut(token as usize) {
            Some(client) => (client.next_request(cluster.run.now, member, &mut self.rng), client.session()),
            None => (random_write(&mut self.rng), None),
        };
        self.send(cluster, (member, session), request);
    }

    fn on_command(&mut self, cluster: &mut Cluster<'_, '_>, index: Index, time: WallTime, entry: Bytes) {
        let Some(Proposal { command, .. }) = Proposal::from_log(&entry) else { return };
        let context = Context { index, time, ..Context::default() };
        let response = self.reference.apply(&context, entry).expect("memory does not fail");
        if let Command::CreateSession { session } = &command {
            self.sessions.insert(session.id.owner(), session.clone());
        } else if let Command::Txn { ops } = &command
            && let [Op::Key { key, verb: Verb::CheckSession { session } }, ..] = &ops[..]
        {
            let holders = self.holders.of(&String::from_utf8_lossy(key));
            let is_holder = holders.iter().any(|holder| holder.owner == session.owner());
            let checked = check_fenced(cluster.run, is_holder, response.is_ok());
            cluster.require("sequencers", checked);
        }
        self.responses.insert(index, Response::Consul(response));
        let checked = LOCKS.into_iter().try_for_each(|name| self.observe(cluster, name, &command));
        cluster.require("locks", checked);
        self.holders.observe_term(cluster.run, self.reference.table().leases().term());
        self.check_sessions(cluster);
        self.queries.observe(cluster, index, &self.reference);
    }

    fn on_turn(&mut self, cluster: &mut Cluster<'_, '_>, member: u8, replies: Vec<(u64, Outcome<Machine>)>) {
        for (ticket, outcome) in replies {
            if let Outcome::Applied { index, response, .. } = &outcome
                && self.responses.get(index) != Some(response)
            {
                let name = member + 1;
                let expected = self.responses.get(index);
                cluster.require("consul", Err(format!("n{name} responded {response:?}, not {expected:?}")));
            }
            if let (session @ Some(_), sent) = self.sent[ticket as usize]
                && let Some(client) = self.clients.iter_mut().find(|client| client.session() == session)
            {
                client.on_reply(cluster.run.script, sent, &outcome);
                self.check_sessions(cluster);
            }
        }
        self.queries.on_turn(cluster, member);
    }

    fn on_lost(&mut self, _: &mut Cluster<'_, '_>, member: u8) {
        self.queries.on_lost(member);
    }

    fn on_bumped(&mut self, cluster: &mut Cluster<'_, '_>, successor: &Machine) {
        let checked = self.holders.check_successor(cluster.run, successor.consul().table());
        cluster.require("restore", checked.and(self.queries.check_successor(successor.consul())));
    }

    fn finish(&mut self, cluster: &mut Cluster<'_, '_>, calm_since: Option<u64>) {
        let checked = calm_since.map_or(Ok(()), |since| self.holders.check_progress(cluster.run, since));
        cluster.require("locks", checked);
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
