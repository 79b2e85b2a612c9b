//! A host that runs a [`Member`] on each replica of a [`Cluster`], in virtual time.
//!
//! It has no files and no sockets. Passwords are hashed at once, reports such as `/status` are empty, causal
//! and eventual keyspaces start only on request, and external participants never respond.

use super::cluster::Cluster;
use super::weak_files::MemoryFiles;
use crate::Models;
use crate::member::http::{Destination, ForwardError, Forwarded, HealthFacts, HostCall};
use crate::member::space::Measurement;
use crate::member::transactions::{ParticipantQuery, QueryError};
use crate::member::*;
use ::http::StatusCode;
use std::collections::{BTreeMap, VecDeque};
use std::mem::take;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;
use synod_auth::Password;
use synod_engine::simulated::SimFiles;
use synod_keyspaces::weak::host::WeakFiles;
use synod_protocols::log::Member as LogMember;
use synod_protocols::{NodeId, Rng, Time};
use synod_replica::ClusterId;
use synod_replica::clock::{Clock, TOLERANCE};
use synod_replica::disk_space::DiskSpace;
use synod_replica::identity::{Admission, MemberRecord};
use synod_replica::map::OrderedMap;

type ForwardTicket = EffectTicket<Result<http::Response, ForwardError>>;

/// Virtual time after which [`Host::wait_until`] fails.
const WAIT_MAX: Duration = Duration::from_secs(60);
/// Maximum number of runs of each member in one tick. Other work continues in the next tick.
const RUNS_MAX: usize = 1_000;
/// Time since 1970 at the start.
const EPOCH: Duration = Duration::from_secs(1_800_000_000);
const DISK_BYTES: u64 = 1 << 40;

/// The members are named by their positions, from 0.
pub(super) struct Host {
    pub(super) cluster: Cluster<Models>,
    pub(super) members: Vec<Member>,
    /// Results of the last run. Only its notices are kept for longer.
    pub(super) out: Outbox,
    /// The outputs that the client of each open call has not taken.
    pub(super) unread: BTreeMap<TaskId, VecDeque<Output>>,
    /// Template of the callers of the next calls.
    pub(super) caller: Caller,
    /// True if a test that runs a member itself leaves requests to the replica in the outbox.
    pub(super) is_stalled: bool,
    /// The calls in progress that other members have forwarded.
    pub(super) forwarded: BTreeMap<TaskId, Forward>,
    /// True if the links drop the responses to forwarded requests, without failing.
    pub(super) drops_responses: bool,
    pub(super) environment: Roomy,
    /// The files of the members' states, if they have any.
    pub(super) files: Arc<SimFiles>,
    /// Number of their reads for which a run of a member has waited.
    pub(super) waits: u64,
    /// A fault, which happens after this many further steps of the replicas and the members.
    pub(super) fault: Option<(usize, Fault)>,
    last_call: TaskId,
}

pub(super) type Fault = fn(&mut Cluster<Models>);

pub(super) struct Forward {
    from: usize,
    to: usize,
    ticket: ForwardTicket,
    request: http::Request,
}

impl Host {
    /// Starts members with Raft and the default settings, and waits for a leader.
    pub(super) fn new(count: usize) -> Host {
        Host::with(count, |_| {})
    }

    /// Same as [`Host::new`], after a change to the settings of each member.
    pub(super) fn with(count: usize, change: impl Fn(&mut Config)) -> Host {
        Host::of("raft", count, change)
    }

    /// Same as [`Host::with`], for any protocol.
    pub(super) fn of(protocol: &str, count: usize, change: impl Fn(&mut Config)) -> Host {
        Host::on(Cluster::of(protocol, count), change)
    }

    /// Same as [`Host::with`], on replicas that have just started.
    pub(super) fn on(mut cluster: Cluster<Models>, change: impl Fn(&mut Config)) -> Host {
        let count = cluster.running().len();
        let mut configs = Vec::from_iter((1..=count as u64).map(|id| Config::new(ClusterId(1), NodeId(id))));
        configs.iter_mut().for_each(change);

        let mut clock = Clock::default();
        clock.read(cluster.now, EPOCH, TOLERANCE);
        (0..count).for_each(|at| cluster.set_clock(at, clock.log_time(cluster.now)));
        cluster.leader();

        Host {
            cluster,
            members: configs.into_iter().map(Member::new).collect(),
            out: Outbox::default(),
            unread: BTreeMap::new(),
            caller: Caller::default(),
            is_stalled: false,
            forwarded: BTreeMap::new(),
            drops_responses: false,
            environment: Roomy {
                clock,
                now: Time::ZERO,
                rng: Rng::new(7),
                room_bytes: usize::MAX,
                held: BTreeMap::new(),
                weak: Vec::new(),
                running: 0,
                has_room_for_watcher: true,
            },
            files: Arc::default(),
            waits: 0,
            fault: None,
            last_call: TaskId(0),
        }
    }

    /// Begins a call on a connection of its own.
    pub(super) fn open(&mut self, at: usize, caller: Caller, request: Request) -> TaskId {
        let id = TaskId(self.last_call.0 + 1);
        self.last_call = id;
        self.unread.insert(id, VecDeque::new());
        let caller = Caller { connection: ConnectionId(id.0), ..caller };
        self.members[at].step(Input::Call { id, caller, request });
        id
    }

    pub(super) fn random(&mut self) -> u64 {
        self.environment.random()
    }

    pub(super) fn pass(&mut self, span: Duration) {
        let end = self.cluster.now + span;
        self.wait_until(|host| host.cluster.now >= end);
    }

    /// Runs the members. Time passes only while they have nothing else to do.
    #[track_caller]
    pub(super) fn wait_until(&mut self, is_done: impl Fn(&Host) -> bool) {
        let end = self.cluster.now + WAIT_MAX;
        loop {
            self.settle();
            if is_done(self) {
                return;
            }
            assert!(self.cluster.now < end, "the condition was not met within {WAIT_MAX:?}");
            self.cluster.tick();
        }
    }

    /// Runs a member once, without executing its outbox.
    pub(super) fn run_member(&mut self, at: usize) {
        let now = self.cluster.now;
        self.environment.now = now;
        self.environment.running = at;
        let reads = self.files.disk_reads();
        self.members[at].run(now, self.cluster.replica_mut(at), &mut self.environment, &mut self.out);
        self.waits += self.files.disk_reads() - reads;
    }

    fn settle(&mut self) {
        for _ in 0..RUNS_MAX {
            self.maybe_inject_fault();
            self.cluster.settle();
            self.maybe_inject_fault();
            for (at, reply) in take(&mut self.cluster.replies) {
                self.members[at].step(Input::Reply(reply));
            }

            let is_cut = |_: &TaskId, it: &mut Forward| !self.cluster.are_linked(it.from, it.to);
            for (call, forward) in Vec::from_iter(self.forwarded.extract_if(.., is_cut)) {
                self.members[forward.to].step(Input::Cancel(call));
                self.complete(forward.from, forward.ticket, Err(ForwardError::Lost));
            }

            let mut is_idle = true;
            for at in self.cluster.running() {
                self.run_member(at);
                is_idle &= self.out.requests.is_empty();
                self.execute_outbox(at);
                is_idle &= !self.deliver_weak(at);
            }
            let has_work = |at: usize| self.members[at].deadline().is_some_and(|it| it <= self.cluster.now);
            if is_idle && !self.cluster.running().into_iter().any(has_work) {
                return;
            }
        }
    }

    fn maybe_inject_fault(&mut self) {
        match self.fault.take() {
            Some((0, inject)) => inject(&mut self.cluster),
            fault => self.fault = fault.map(|(steps, inject)| (steps - 1, inject)),
        }
    }

    fn execute_outbox(&mut self, at: usize) {
        for (ticket, request) in take(&mut self.out.requests) {
            self.cluster.submit(at, ticket, request);
        }
        for (_, _, effect) in take(&mut self.out.effects) {
            if let Effect::Http(call) = &effect
                && let HostCall::Forward(Destination::Member(to), request, ticket) = &**call
            {
                self.forward(at, to.0 as usize - 1, *ticket, request);
            } else if let Some(completion) = self.execute(at, effect) {
                self.members[at].step(Input::Completed(completion));
            }
        }
        for ticket in take(&mut self.out.abandoned) {
            for (call, forward) in
                self.forwarded.extract_if(.., |_, it| (it.from, it.ticket.id()) == (at, ticket))
            {
                self.members[forward.to].step(Input::Cancel(call));
            }
        }
        for (call, output) in take(&mut self.out.outputs) {
            match (self.forwarded.remove(&call), output) {
                (Some(_), _) if self.drops_responses => {}
                (Some(it), Output::End(end)) => self.complete(it.from, it.ticket, it.request.conclude(end)),
                (_, output) => _ = self.unread.entry(call).and_modify(|unread| unread.push_back(output)),
            }
        }
    }

    fn forward(&mut self, from: usize, to: usize, ticket: ForwardTicket, request: &Forwarded) {
        if !self.cluster.are_linked(from, to) {
            return self.complete(from, ticket, Err(ForwardError::NotExecuted));
        }
        let received = Forwarded::decode(&request.encode()).expect("it was just encoded");
        let caller = received.caller();
        let request = received.into_request(None, usize::MAX).expect("all members have the same routes");
        let call = self.open(to, caller, Request::Http(Box::new(request.clone())));
        self.forwarded.insert(call, Forward { from, to, ticket, request });
    }

    fn complete(&mut self, at: usize, ticket: ForwardTicket, result: Result<http::Response, ForwardError>) {
        self.members[at].step(Input::Completed(ticket.complete(result)));
    }

    /// Returns the result of an effect, if it gets one.
    fn execute(&self, at: usize, effect: Effect) -> Option<Completion> {
        let hash_of = |Password(text)| format!("hash of {text}");
        Some(match effect {
            Effect::Read(step) => step.run(),
            Effect::HashPassword(password, ticket) => ticket.complete(hash_of(password)),
            Effect::VerifyPassword { password, hash, ticket } => {
                ticket.complete(hash == Some(hash_of(password)))
            }
            Effect::Etcd(
                etcd::Effect::Status(_, ticket)
                | etcd::Effect::Defragment(ticket)
                | etcd::Effect::Snapshot { ticket, .. },
            ) => ticket.complete(etcd::Response::Ended),
            Effect::Http(call) => self.execute_http(at, &call)?,
            Effect::Maintenance(maintenance::Effect::MeasureDisk(ticket)) => {
                ticket.complete(Some(self.measure(at)))
            }
            Effect::Health(health::Effect::Inspect(ticket)) => ticket.complete(Default::default()),
            Effect::Health(health::Effect::AskPeer(peer, ticket)) => {
                ticket.complete(Some(self.members[peer.0 as usize - 1].services().health.report().clone()))
            }
            Effect::QueryParticipant(query) => {
                let silent = QueryError::Failed("it does not respond".to_owned());
                match *query {
                    ParticipantQuery::Identify(registration, ticket) => ticket.complete(Ok(registration)),
                    ParticipantQuery::InspectDatabases(ticket) => ticket.complete(Vec::new()),
                    ParticipantQuery::Install(.., ticket) => ticket.complete(Err(silent)),
                    ParticipantQuery::ListPrepared(.., ticket) => ticket.complete(Err(silent)),
                    ParticipantQuery::Resolve { ticket, .. } => ticket.complete(Some(Err(silent))),
                }
            }
            Effect::Participant(_) | Effect::Probe(..) | Effect::Leave => return None,
            other => unreachable!("no test causes {other:?}"),
        })
    }

    fn execute_http(&self, at: usize, call: &HostCall) -> Option<Completion> {
        Some(match call {
            HostCall::Health(ticket) => ticket.complete(HealthFacts {
                readiness: self.cluster.replica(at).readiness(),
                problem: None,
                stall: None,
            }),
            HostCall::Respond(_, ticket) => ticket.complete(http::Response::json(StatusCode::OK, ())),
            HostCall::Subscribe(_, ticket) => ticket.complete(Err(http::Response::json(StatusCode::OK, ()))),
            _ => return None,
        })
    }

    /// The state has no files, so its size is that of its pairs.
    fn measure(&self, at: usize) -> Measurement {
        let mut state_bytes = 0;
        let scanned = self.cluster.replica(at).machine().map().scan(b"", None, &mut |key, value| {
            state_bytes += (key.len() + value.len()) as u64;
            ControlFlow::Continue(())
        });
        scanned.expect("memory does not fail");

        let space = DiskSpace { free: DISK_BYTES, total: DISK_BYTES, needed: 0 };
        Measurement { space, state_bytes, ..Measurement::default() }
    }
}

/// An environment that counts only the working memory of calls.
pub(super) struct Roomy {
    /// Size of the largest response that has room while no call holds memory.
    pub(super) room_bytes: usize,
    held: BTreeMap<TaskId, usize>,
    /// The files of each member's weak keyspaces, if they have any.
    pub(super) weak: Vec<MemoryFiles>,
    /// The member that runs.
    running: usize,
    pub(super) has_room_for_watcher: bool,
    clock: Clock,
    now: Time,
    rng: Rng,
}

impl Environment for Roomy {
    fn random(&mut self) -> u64 {
        self.rng.next()
    }

    fn wall_clock(&self) -> Clock {
        self.clock
    }

    fn unchecked_clocks(&self) -> (Time, Duration) {
        (self.now, self.clock.time(self.now))
    }

    fn record(&self, member: &LogMember) -> Option<MemberRecord> {
        Some(MemberRecord {
            name: member.id.to_string(),
            peers: format!("{}:2380", member.id),
            clients: None,
            other_urls: Vec::new(),
            admission: Admission::Address,
        })
    }

    fn client_address(&self, member: NodeId) -> Option<String> {
        Some(format!("{member}:2379"))
    }

    fn weak_files(&mut self) -> Option<&mut dyn WeakFiles> {
        Some(self.weak.get_mut(self.running)?)
    }

    fn is_connected(&self, _: NodeId) -> bool {
        true
    }

    fn redact_database_url(&self, _: &str) -> String {
        String::new()
    }

    fn has_room(&self, _: ConnectionId, bytes: usize) -> bool {
        bytes.saturating_add(self.held.values().sum()) <= self.room_bytes
    }

    fn hold(&mut self, _: ConnectionId, call: TaskId, bytes: usize) {
        self.held.insert(call, bytes);
        self.held.retain(|_, bytes| *bytes > 0);
    }

    fn has_room_for_watcher(&self, _: ConnectionId) -> bool {
        self.has_room_for_watcher
    }

    fn reserve(&mut self, _: ConnectionId, _: TaskId, _: usize) {}
}
