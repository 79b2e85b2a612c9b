//! Drives the [`Member`] of each machine, and connects it to its replica and its clients.
//!
//! Clients read their responses after random times, and a member that yields continues after a random time.
//! So commands, compactions and faults happen between any two steps of a call.

use super::batches::Worker;
use super::clocks::WallClock;
use super::connections::FrontEnd;
use super::health::DiskMeter;
use super::links::Exchange;
use super::{Cluster, settings, work};
use crate::engine::NEVER;
use crate::engine::queue::Due;
use crate::host::map::SimMap;
use crate::host::weak::SimWeakFiles;
use crate::invariants::log::Checkers;
use crate::script::{Api, Script};
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use synod_consul::Status;
use synod_consul::agent::ProbeResult;
use synod_keyspaces::weak::host::WeakFiles;
use synod_protocols::log::{Member as LogMember, Ticket};
use synod_protocols::{NodeId, Rng, Time};
use synod_replica::clock::Clock;
use synod_replica::identity::{Admission, MemberRecord};
use synod_replica::{ClientError, Outcome, Reply};
use synod_service::member::Timings;
use synod_service::member::http::HostCall;
use synod_service::member::sharing::Resource;
use synod_service::member::{
    self, Caller, Config, ConnectionId, Effect, Environment, Input, Member, Message, Notice, Outbox,
    Rejection, Request, Response, TaskId,
};
use synod_service::{Machine, Query};

/// Maximum number of turns at one virtual time. More count as a busy loop.
const TURNS_MAX: u32 = 10_000;
/// A call that sleeps for this long waits only for changes.
const IDLE: Duration = Duration::from_secs(30);
/// Duration of a password's hash in a run that measures delays, in nanoseconds.
const HASH_NANOS: u64 = 20_000_000;
/// Number of steps of a read that take as long as another effect. A list may have hundreds.
const READS_PER_DELAY: u64 = 16;
/// First ticket of [`Cluster::submit`], between those of the operator and those of a member.
pub(super) const SUBMITTED_FROM: u64 = 1 << 40;

/// The services of a running machine.
pub(super) struct Services {
    pub(super) member: Member,
    pub(super) rng: Rng,
    pub(super) front: FrontEnd,
    pub(super) worker: Worker,
    /// True if the member has inputs that no run has seen.
    has_inputs: bool,
    /// Virtual time of the next [`Due::Member`].
    pub(super) runs_at: u64,
    /// Requests that the replica has not answered.
    pub(super) tickets: BTreeMap<Ticket, Unanswered>,
    pub(super) disk: DiskMeter,
    /// True while the disk executes a command of a weak keyspace.
    pub(super) is_weak_disk_busy: bool,
}

pub(super) struct Unanswered {
    /// Virtual time of the request.
    pub(super) since: u64,
    pub(super) has_timeout: bool,
}

/// An event of a call, for its client.
#[derive(Debug)]
pub(crate) enum Output {
    /// A response that is not the last.
    Part(Response),
    End(Result<Response, Rejection>),
    /// The member has crashed, or its connections were closed.
    Lost,
}

/// The receiver of a call's outputs.
#[derive(Clone)]
pub(super) enum Owner {
    /// An operation of the plain clients, by its number.
    Operation(u32),
    Workload(u8),
    /// A request of the operator, by its number.
    Operator(u32),
    /// Another member, of any group or cluster.
    Remote(Rc<Exchange>),
}

/// The open calls at all members.
#[derive(Default)]
pub(super) struct Calls {
    open: BTreeMap<TaskId, OpenCall>,
    delayed: BTreeMap<u32, Delayed>,
    /// Last number of a call, a connection, a delayed input or a submitted request.
    count: u32,
    /// Machines that have new inputs.
    woken: VecDeque<u8>,
}

struct OpenCall {
    machine: u8,
    owner: Owner,
    /// `None` if it has a connection of its own, with the same number.
    shared: Option<ConnectionId>,
    /// Virtual time until which the client reads nothing.
    stalled_until: u64,
}

struct Delayed {
    machine: u8,
    incarnation: u32,
    input: Box<dyn FnOnce() -> Input>,
}

impl Services {
    pub(super) fn new(script: &Script, config: Config, rng: Rng) -> Services {
        Services {
            member: Member::new(config),
            rng,
            front: FrontEnd::new(script),
            worker: Worker::default(),
            has_inputs: false,
            runs_at: NEVER,
            tickets: BTreeMap::new(),
            disk: DiskMeter::default(),
            is_weak_disk_busy: false,
        }
    }

    /// Draws the duration of other work. It is mostly short, but sometimes long.
    fn delay(&mut self, election: u64) -> u64 {
        let longest = if self.rng.chance(1, 32) { election / 2 } else { election / 200 };
        1 + self.rng.below(longest + 1)
    }
}

impl Calls {
    pub(super) fn next_id(&mut self) -> TaskId {
        self.count += 1;
        TaskId(self.count.into())
    }

    pub(super) fn insert(&mut self, machine: u8, owner: Owner, shared: Option<ConnectionId>) -> TaskId {
        let id = self.next_id();
        self.open.insert(id, OpenCall { machine, owner, shared, stalled_until: 0 });
        id
    }

    /// Returns the connection of an open call.
    pub(super) fn connection_of(&self, call: TaskId) -> Option<ConnectionId> {
        Some(self.open.get(&call)?.shared.unwrap_or(ConnectionId(call.0)))
    }

    pub(super) fn is_open(&self, call: TaskId) -> bool {
        self.open.contains_key(&call)
    }
}

/// Returns a client with the certificate of a user.
pub(crate) fn caller(user: &str) -> Caller {
    Caller { certificate: Some(user.into()), ..Caller::default() }
}

/// Returns a client that may do everything.
pub(crate) fn root() -> Caller {
    caller(synod_auth::ROOT)
}

/// The interface for workloads.
impl Cluster<'_> {
    /// Begins a call at a running member.
    pub(crate) fn call(&mut self, machine: u8, caller: Caller, request: Request) -> TaskId {
        let workload = self.workloads.running.expect("the caller is a workload");
        self.open_call(machine, Owner::Workload(workload), caller, request)
    }

    /// Sends more on a call, unless that has ended.
    pub(crate) fn send_message(&mut self, call: TaskId, message: Message) {
        if let Some(open) = self.calls.open.get(&call) {
            self.tell(open.machine, Input::Message(call, message));
        }
    }

    /// Leaves a call. Its member notices that after `delay`, in nanoseconds.
    pub(crate) fn cancel(&mut self, call: TaskId, delay: u64) {
        if let Some(open) = self.remove_call(call) {
            self.tell_later(open.machine, delay, Input::Cancel(call));
        }
    }

    /// Lets the client of a call read nothing until a virtual time.
    pub(crate) fn stall(&mut self, call: TaskId, until: u64) {
        self.calls.open.entry(call).and_modify(|open| open.stalled_until = until);
    }

    /// Passes a request to a replica, as the server's own tasks do. Returns the ticket of its reply.
    pub(crate) fn submit(&mut self, machine: u8, request: synod_replica::Request<Query>) -> Ticket {
        self.calls.count += 1;
        let ticket = Ticket(SUBMITTED_FROM + u64::from(self.calls.count));
        if self.node(machine).is_up() {
            self.enqueue(machine, synod_replica::Input::Client { ticket, request });
        }
        ticket
    }

    /// Passes an input to a member's next run, unless it is down.
    pub(crate) fn tell(&mut self, machine: u8, input: Input) {
        if let Some(services) = &mut self.nodes[usize::from(machine)].services {
            services.member.step(input);
            services.has_inputs = true;
            self.calls.woken.push_back(machine);
        }
    }

    /// Returns the member of a running machine.
    pub(crate) fn member(&self, machine: u8) -> Option<&Member> {
        Some(&self.node(machine).services.as_ref()?.member)
    }

    /// Returns the machine of a call if that waits only for new changes.
    pub(crate) fn idle_at(&self, call: TaskId) -> Option<u8> {
        let machine = self.calls.open.get(&call)?.machine;
        let node = self.node(machine);
        let member = self.member(machine).filter(|_| node.trusted().is_some() && !node.is_busy())?;
        let now = self.local_time(machine);
        let has_work = member.deadline().is_some_and(|deadline| deadline <= now);
        (!has_work && member.sleeps_until(call)? > now + IDLE).then_some(machine)
    }
}

impl Cluster<'_> {
    pub(super) fn open_call(
        &mut self,
        machine: u8,
        owner: Owner,
        caller: Caller,
        request: Request,
    ) -> TaskId {
        let id = self.calls.insert(machine, owner, None);
        let caller = self.connect_call(machine, Caller { connection: ConnectionId(id.0), ..caller });
        self.send_call(machine, id, caller, request);
        id
    }

    /// Finds an open call that another member has begun in its current incarnation, and returns it with its
    /// machine.
    pub(super) fn remote_call(&self, is_wanted: impl Fn(&Exchange) -> bool) -> Option<(TaskId, u8)> {
        self.calls.open.iter().find_map(|(call, open)| match &open.owner {
            Owner::Remote(exchange) if self.is_awaited(exchange) && is_wanted(exchange) => {
                Some((*call, open.machine))
            }
            _ => None,
        })
    }

    pub(super) fn tell_later(&mut self, machine: u8, delay: u64, input: Input) {
        self.compute_later(machine, delay, || input);
    }

    /// Computes an input when it is due, unless the member has crashed by then.
    fn compute_later(&mut self, machine: u8, delay: u64, input: impl FnOnce() -> Input + 'static) {
        self.calls.count += 1;
        let number = self.calls.count;
        let incarnation = self.node(machine).state.incarnation;
        self.calls.delayed.insert(number, Delayed { machine, incarnation, input: Box::new(input) });
        self.run.queue.push(self.run.now + delay, Due::Input { number });
    }

    pub(super) fn on_delayed_input(&mut self, number: u32) {
        let Delayed { machine, incarnation, input } =
            self.calls.delayed.remove(&number).expect("it is due once");
        if self.node(machine).state.incarnation == incarnation {
            let input = input();
            if self.is_answered_ping(machine, &input) {
                self.schedule_ping(machine, input);
            } else {
                self.tell(machine, input);
            }
        } else if let Some((_, twin)) =
            self.twin.as_mut().filter(|(at, it)| *at == machine && it.state.incarnation == incarnation)
            && let Some(services) = &mut twin.services
        {
            services.member.step(input());
        }
    }

    pub(super) fn on_credit(&mut self, call: TaskId) {
        match self.calls.open.get(&call) {
            Some(open) if open.stalled_until > self.run.now => {
                self.run.queue.push(open.stalled_until, Due::Credit { call: call.0 })
            }
            Some(open) => self.tell(open.machine, Input::Credit(call)),
            None => {}
        }
    }

    pub(super) fn on_member_timer(&mut self, machine: u8) {
        if let Some(services) = &mut self.nodes[usize::from(machine)].services
            && services.runs_at == self.run.now
        {
            services.runs_at = NEVER;
            self.run_member(machine);
        }
    }

    pub(super) fn on_member_reply(&mut self, machine: u8, reply: Reply<Machine>) {
        let services = self.nodes[usize::from(machine)].services.as_mut().expect("it has just made a step");
        match services.tickets.remove(&reply.ticket) {
            Some(_) => services.member.step(Input::Reply(reply)),
            None => self.violation("exactly once", format!("n{} answered a request twice", machine + 1)),
        }
    }

    /// Ends the calls on one connection of a machine, or on all.
    pub(super) fn end_calls(&mut self, machine: u8, connection: Option<ConnectionId>) {
        let is_lost = |(call, open): &(&TaskId, &OpenCall)| {
            let own = open.shared.unwrap_or(ConnectionId(call.0));
            open.machine == machine && connection.is_none_or(|id| id == own)
        };
        for call in Vec::from_iter(self.calls.open.iter().filter(is_lost).map(|(call, _)| *call)) {
            self.tell(machine, Input::Cancel(call));
            self.deliver(machine, call, Output::Lost);
        }
    }

    /// Gives turns to the machines with new inputs, until none has any.
    pub(super) fn flush_members(&mut self) {
        for _ in 0..TURNS_MAX {
            let Some(machine) = self.calls.woken.pop_front() else { return };
            if self.node(machine).services.as_ref().is_some_and(|services| services.has_inputs) {
                self.run_member(machine);
            }
            if self.node(machine).is_awake() && !self.node(machine).inbox.is_empty() {
                self.feed_inbox(machine);
            }
        }
        self.violation("requests are bounded", format!("the members had {TURNS_MAX} turns at one time"));
        self.run.halted = true;
    }

    /// Runs a member unless it is down, paused or busy, and executes its outbox.
    pub(super) fn run_member(&mut self, machine: u8) {
        if !self.node(machine).is_awake() || self.node(machine).is_busy() {
            return;
        }
        let now = self.run.now;
        let work = self.begin_work(machine);
        let node = &mut self.nodes[usize::from(machine)];
        let services = node.services.as_mut().expect("it runs");
        let replica = node.host.replica.as_mut().expect("it runs");
        let local = node.state.clock.at(now);
        node.weak.faults = *node.host.disk.faults_mut();
        services.front.ledger.get_mut().require_logins(replica.machine().users().is_enabled());
        let mut facts = Facts {
            weak_files: self.run.script.apis.contains(&Api::Weak).then_some(&mut node.weak),
            now,
            local,
            wall: &node.wall,
            timings: services.disk.timings(),
            rng: &mut services.rng,
            log: &self.logs[machine],
            calls: &self.calls,
            front: &mut services.front,
            map: &node.map,
            response_bytes: 0,
        };
        let mut out = Outbox::default();
        services.has_inputs = false;
        services.member.run(local, replica, &mut facts, &mut out);
        node.processor.encode(now, facts.response_bytes);

        if let Some(deadline) = services.member.deadline() {
            let at = if deadline <= local {
                now + services.delay(self.run.script.election.0)
            } else {
                node.state.clock.when(deadline)
            };
            if at < services.runs_at {
                services.runs_at = at;
                self.run.queue.push(at, Due::Member { member: machine });
            }
        }

        self.end_work(machine, work);
        match &mut self.nodes[usize::from(machine)].processor.held {
            Some(held) => held.outbox = Some(out),
            None => self.execute_outbox(machine, out),
        }
    }

    pub(super) fn execute_outbox(&mut self, machine: u8, out: Outbox) {
        self.execute_weak(machine);
        out.notices.into_iter().for_each(|notice| self.on_notice(machine, notice));
        out.requests.into_iter().for_each(|(ticket, request)| self.on_request(machine, ticket, request));
        out.effects.into_iter().for_each(|(_, _, effect)| self.execute(machine, effect));
        out.abandoned.into_iter().for_each(|ticket| self.abandon(machine, ticket));
        self.front_mut(machine).into_iter().for_each(FrontEnd::release_reserved);
        for (call, output) in out.outputs {
            if let Some(output) = self.unless_of_batch(machine, call, output) {
                self.send_output(machine, call, output);
            }
        }
        self.close_evicted(machine);
        self.each_workload(|workload, cluster| workload.on_served(cluster, machine));
    }

    pub(super) fn send_output(&mut self, machine: u8, call: TaskId, output: member::Output) {
        let mut output = match output {
            member::Output::Part(part) => Output::Part(part),
            member::Output::End(result) => Output::End(result),
        };
        if let Some(connection) = self.calls.open.get(&call).and_then(|open| open.shared) {
            self.download(machine, connection, call, &mut output);
        } else if matches!(output, Output::Part(_)) {
            let at = self.run.now + self.delay(machine);
            self.run.queue.push(at, Due::Credit { call: call.0 });
        }
        self.deliver(machine, call, output);
    }

    fn on_notice(&mut self, machine: u8, notice: Notice) {
        self.each_workload(|workload, cluster| workload.on_notice(cluster, machine, &notice));
        match notice {
            Notice::StateError(what, error) => {
                // The replica finds the damage in its next turn.
                self.enqueue(machine, synod_replica::Input::Timeout);
                if !self.node(machine).has_state_fault {
                    self.violation("members keep running", format!("n{}: {what}: {error}", machine + 1));
                }
            }
            Notice::Fatal(why) => self.on_weak_failure(machine, &why),
            Notice::Finding { finding, is_raised } => self.on_finding(machine, &finding, is_raised),
            Notice::Warning(text) | Notice::RepeatedWarning(text) => {
                self.note(|| format!("n{}: {text}", machine + 1))
            }
            _ => {}
        }
    }

    fn on_request(&mut self, machine: u8, ticket: Ticket, request: synod_replica::Request<Query>) {
        // ZooKeeper's pipelines must keep their order when a replica has no room, but no load here fills one.
        let may_be_busy = self.has_faults() && self.run.script.apis.contains(&Api::ZooKeeper);
        let services = self.nodes[usize::from(machine)].services.as_mut().expect("it has just run");
        if may_be_busy && services.rng.chance(1, 100) {
            return self
                .tell(machine, Input::Reply(Reply { ticket, outcome: Outcome::Failed(ClientError::Busy) }));
        }
        let has_timeout = !matches!(request, synod_replica::Request::UntimedCommand(_));
        services.tickets.insert(ticket, Unanswered { since: self.run.now, has_timeout });
        self.enqueue(machine, synod_replica::Input::Client { ticket, request });
    }

    pub(super) fn enqueue(&mut self, machine: u8, input: synod_replica::Input<Machine>) {
        self.nodes[usize::from(machine)].inbox.push_back(input);
        self.calls.woken.push_back(machine);
    }

    fn execute(&mut self, machine: u8, effect: Effect) {
        let hash_of = |password: synod_auth::Password| format!("hash of {}", password.0);
        let is_slow = matches!(effect, Effect::VerifyPassword { .. }) && self.run.script.is_for_adversary();
        let completion = match effect {
            // The state changes meanwhile, so a view that is not immutable gives a wrong result.
            Effect::Read(step) => {
                let delay = self.delay(machine).div_ceil(READS_PER_DELAY);
                return self.compute_later(machine, delay, || Input::Completed(step.run()));
            }
            Effect::HashPassword(password, ticket) => ticket.complete(hash_of(password)),
            Effect::VerifyPassword { password, hash, ticket } => {
                ticket.complete(hash == Some(hash_of(password)))
            }
            Effect::Probe(request, _) if request.target == "hanging" => return,
            Effect::Probe(request, ticket) => {
                let status = if request.target == "up" { Status::Passing } else { Status::Critical };
                ticket.complete(ProbeResult { status, output: request.target })
            }
            Effect::Maintenance(effect) => self.maintain(machine, &effect),
            Effect::Link(call, ticket) => return self.call_group(machine, ticket, call),
            Effect::Http(call) => match *call {
                HostCall::Forward(to, request, ticket) => {
                    return self.forward(machine, ticket, &to, &request);
                }
                other => unreachable!("no simulated client causes {other:?}"),
            },
            Effect::Health(effect) => return self.execute_health(machine, effect),
            Effect::Participant(effect) => return self.call_participant(machine, *effect),
            Effect::QueryParticipant(query) => self.query_participant(*query),
            other => unreachable!("no simulated client or setting causes {other:?}"),
        };
        let delay = self.delay(machine) + if is_slow { HASH_NANOS } else { 0 };
        self.tell_later(machine, delay, Input::Completed(completion));
    }

    /// Returns a generator for a random choice of a member's host.
    pub(super) fn fork_rng(&mut self, machine: u8) -> Rng {
        Rng::new(self.nodes[usize::from(machine)].services.as_mut().expect("it has just run").rng.next())
    }

    fn delay(&mut self, machine: u8) -> u64 {
        self.nodes[usize::from(machine)]
            .services
            .as_mut()
            .expect("it has just run")
            .delay(self.run.script.election.0)
    }

    fn remove_call(&mut self, call: TaskId) -> Option<OpenCall> {
        let open = self.calls.open.remove(&call)?;
        if let (None, Some(front)) = (open.shared, self.front_mut(open.machine)) {
            front.close(ConnectionId(call.0));
        }
        Some(open)
    }

    fn deliver(&mut self, machine: u8, call: TaskId, output: Output) {
        let owner = match output {
            Output::Part(_) => self.calls.open.get(&call).map(|open| open.owner.clone()),
            Output::End(_) | Output::Lost => self.remove_call(call).map(|open| open.owner),
        };
        match owner {
            Some(Owner::Operation(number)) => self.on_operation_output(number, output),
            Some(Owner::Workload(slot)) => self
                .with_workload(slot, |workload, cluster| workload.on_output(cluster, machine, call, output)),
            Some(Owner::Operator(attempt)) => self.on_operator_output(attempt, output),
            Some(Owner::Remote(exchange)) => self.respond(machine, exchange, output),
            None => {}
        }
    }
}

/// The environment of one run of a member.
struct Facts<'a> {
    now: u64,
    local: Time,
    wall: &'a WallClock,
    timings: Timings,
    rng: &'a mut Rng,
    log: &'a Checkers,
    calls: &'a Calls,
    weak_files: Option<&'a mut SimWeakFiles>,
    front: &'a mut FrontEnd,
    map: &'a SimMap,
    response_bytes: u64,
}

impl Environment for Facts<'_> {
    fn random(&mut self) -> u64 {
        self.rng.next()
    }

    fn wall_clock(&self) -> Clock {
        let mut wall = *self.wall;
        wall.read(self.local, self.now)
    }

    fn unchecked_clocks(&self) -> (Time, Duration) {
        (self.local, self.wall.shown(self.now))
    }

    fn record(&self, member: &LogMember) -> Option<MemberRecord> {
        Some(super::node::record(member.id, Admission::Address))
    }

    fn client_address(&self, member: NodeId) -> Option<String> {
        Some(settings::address(self.log.machine_of(member)))
    }

    fn is_connected(&self, _: NodeId) -> bool {
        true
    }

    fn timings(&self) -> Timings {
        self.timings
    }

    fn redact_database_url(&self, url: &str) -> String {
        url.to_owned()
    }

    /// The responses of most workloads are too small to fill the share of a client that reads nothing, so a
    /// [stall](Cluster::stall) has that effect at once.
    fn has_room(&self, connection: ConnectionId, bytes: usize) -> bool {
        self.calls.open.get(&TaskId(connection.0)).is_none_or(|open| open.stalled_until <= self.now)
            && self.front.ledger.borrow_mut().has_room(
                self.local,
                connection,
                Resource::Responses,
                bytes as u64,
            )
    }

    fn hold(&mut self, connection: ConnectionId, call: TaskId, bytes: usize) {
        self.front.hold(connection, call, bytes as u64);
    }

    fn on_login(&mut self, connection: ConnectionId, user: &Arc<str>) {
        self.front.ledger.get_mut().log_in(connection, user);
    }

    fn weak_files(&mut self) -> Option<&mut dyn WeakFiles> {
        Some(self.weak_files.as_deref_mut()?)
    }

    fn reserve(&mut self, connection: ConnectionId, _: TaskId, bytes: usize) {
        self.front.reserve(connection, bytes as u64);
        self.response_bytes += bytes as u64;
    }

    fn stopwatch(&self) -> Time {
        Time(work::nanos(self.map.work_done()))
    }
}
