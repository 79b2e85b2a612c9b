//! Drives the calls and streams of all members. Each is a task, whose steps take random times. So commands,
//! compactions and faults happen between any two of them.

use super::{Caller, Output, pick, root, situations};
use crate::engine::NEVER;
use crate::engine::queue::Due;
use crate::script::Script;
use crate::script::dice::{Purpose, dice};
use crate::worlds::cluster::World;
use crate::worlds::cluster::clients::Machine;
use prost::Message;
use std::collections::{BTreeMap, VecDeque};
use synod_etcd::proto::etcdserverpb::{RangeRequest, RangeResponse, WatchRequest};
use synod_etcd::service::{
    AutoCompaction, Call, Context, Freshness, Login, Reply, Request, Response, Rpc, ServiceConfig,
    ServiceState, Step, StreamId, WatchStep, WatchStream,
};
use synod_etcd::{Command, CommandLimits, Limits, Refusal};
use synod_protocols::log::Ticket;
use synod_protocols::{NodeId, Rng};
use synod_replica::map::StateMap;
use synod_replica::{ClientError, ClusterId, Input, Outcome};
use synod_service::{etcd_reply, etcd_request};

/// First ticket of the tasks, above those of the operator.
const TICKETS_FROM: u64 = 1 << 40;

/// True if a reply with this ticket belongs to a task.
pub(in crate::worlds::cluster) fn is_own_ticket(ticket: Ticket) -> bool {
    (TICKETS_FROM..2 * TICKETS_FROM).contains(&ticket.0)
}

pub(super) struct Host {
    pub(super) members: Vec<Hosted>,
    tasks: BTreeMap<u32, Task>,
    started: u32,
    /// Task of each request that has no reply yet. The task may have ended.
    tickets: BTreeMap<u64, u32>,
    requests: u64,
}

/// The part of a member that its crash loses.
pub(super) struct Hosted {
    state: ServiceState,
    pub(super) compaction: Option<AutoCompaction>,
}

struct Task {
    member: u8,
    /// `None` once the client has left or has its result.
    caller: Option<Caller>,
    job: Job,
    /// Virtual time of the next step, or [`NEVER`].
    due_at: u64,
    /// Virtual time of the request to the replica that has no reply yet.
    asked_at: Option<u64>,
    rng: Rng,
    /// The parts of a range that the client has received.
    parts: Vec<Response>,
}

#[expect(clippy::large_enum_variant, reason = "most jobs are calls")]
enum Job {
    Call { call: Call, has_ended: bool },
    Watch(Box<Watching>),
}

struct Watching {
    stream: WatchStream,
    requests: VecDeque<WatchRequest>,
    caught_up: Option<Result<(), Refusal>>,
    /// Virtual time until which the client reads nothing.
    full_until: u64,
}

enum Stepped {
    Call(Step),
    Watch(Result<WatchStep, Refusal>),
}

impl Host {
    pub(super) fn new(script: &Script) -> Host {
        let members = (0..script.size()).map(|index| Hosted::new(script, index)).collect();
        Host { members, tasks: BTreeMap::new(), started: 0, tickets: BTreeMap::new(), requests: 0 }
    }

    fn task_of(&self, caller: Caller) -> Option<(u32, &Task)> {
        self.tasks.iter().find(|(_, task)| task.caller == Some(caller)).map(|(id, task)| (*id, task))
    }

    /// True if a client has a call or a stream.
    pub(super) fn is_busy(&self, caller: Caller) -> bool {
        self.task_of(caller).is_some()
    }

    /// Returns the member of a client's task if that waits only for new changes.
    pub(super) fn idle_at(&self, caller: Caller) -> Option<u8> {
        let (_, task) = self.task_of(caller)?;
        (task.due_at == NEVER && task.asked_at.is_none()).then_some(task.member)
    }
}

impl Hosted {
    fn new(script: &Script, index: u8) -> Hosted {
        let rng = &mut dice(script.seed, Purpose::Task, 0, 1, 0);
        let config = ServiceConfig {
            cluster: ClusterId(1),
            member: NodeId(u64::from(index) + 1),
            limits: Limits::default(),
            command_limits: CommandLimits::default(),
            watchers_max: usize::MAX,
            progress_interval: std::time::Duration::from_secs(600),
            leases_max: usize::MAX,
            auth_limits: Default::default(),
            ttl_min: 1,
            fragment_bytes_max: 200,
            part_entries: pick(rng, &[2, 8, 32]),
        };
        let period = script.auto_compaction.map(|period| std::time::Duration::from_nanos(period.0));
        Hosted { state: ServiceState::new(config), compaction: period.map(AutoCompaction::keeping_period) }
    }
}

impl Job {
    fn stream(&self) -> Option<StreamId> {
        match self {
            Job::Call { call, .. } => call.stream(),
            Job::Watch(watching) => Some(watching.stream.id()),
        }
    }

    /// Makes a step. If that asks for the history, also reads a part of it.
    fn step(&mut self, cx: &mut Context<'_>, now: u64) -> Stepped {
        let (stepped, has_room) = match self {
            Job::Call { call, .. } => (Stepped::Call(call.step(cx)), true),
            Job::Watch(watching) => {
                let has_room = now >= watching.full_until;
                (Stepped::Watch(watching.step(cx, has_room)), has_room)
            }
        };
        if let Stepped::Call(Step::ReadHistory) | Stepped::Watch(Ok(WatchStep::ReadHistory)) = stepped {
            cx.state.read_history(
                self.stream().expect("only a stream reads the history"),
                cx.store,
                has_room,
            );
        }
        stepped
    }
}

impl Watching {
    fn step(&mut self, cx: &mut Context<'_>, has_room: bool) -> Result<WatchStep, Refusal> {
        if let Some(result) = self.caught_up.take() {
            self.stream.on_caught_up(cx, result)?;
        }
        while self.stream.takes_requests()
            && let Some(request) = self.requests.pop_front()
        {
            self.stream.on_request(cx, request)?;
        }
        self.stream.step(cx, has_room)
    }
}

/// The interface for clients.
impl World<'_> {
    /// Begins a call at a running member. `path` names its gRPC method. The result may arrive at once.
    pub(in crate::worlds::cluster) fn call(
        &mut self,
        (index, caller): (u8, Caller),
        path: &str,
        request: &impl Message,
        login: Login,
    ) {
        let rpc = Rpc::of(path).expect("simulated clients use supported methods");
        let state = &mut self.services.host.members[usize::from(index)].state;
        let call = Call::new(state, rpc, request.encode_to_vec().into(), login);
        let task = self.spawn(index, caller, Job::Call { call, has_ended: false });
        // A paused member finds the request among its other inputs when it resumes.
        self.step_task(task);
    }

    /// Begins the call for a command, as `root`.
    pub(in crate::worlds::cluster) fn call_command(&mut self, at: (u8, Caller), command: &Command) {
        match command {
            Command::Put(put) => self.call(at, "/etcdserverpb.KV/Put", put, root()),
            Command::DeleteRange(delete) => self.call(at, "/etcdserverpb.KV/DeleteRange", delete, root()),
            Command::Txn(txn) => self.call(at, "/etcdserverpb.KV/Txn", txn, root()),
            Command::Compact(compact) => self.call(at, "/etcdserverpb.KV/Compact", compact, root()),
            Command::LeaseGrant(grant) => self.call(at, "/etcdserverpb.Lease/LeaseGrant", grant, root()),
            Command::LeaseRevoke(revoke) => self.call(at, "/etcdserverpb.Lease/LeaseRevoke", revoke, root()),
            Command::LeaseBegin(_) | Command::LeaseExpire(_) => unreachable!("no client sends this command"),
        }
    }

    /// Begins the call for a range, as `root`.
    pub(in crate::worlds::cluster) fn call_range(&mut self, at: (u8, Caller), range: &RangeRequest) {
        self.call(at, "/etcdserverpb.KV/Range", range, root());
    }

    /// Opens a stream of watches at a running member.
    pub(super) fn open_watch(&mut self, (index, caller): (u8, Caller), login: Login) {
        let now = self.members[usize::from(index)].state.clock.at(self.run.now);
        let stream = WatchStream::open(&mut self.services.host.members[usize::from(index)].state, login, now);
        let watching = Watching { stream, requests: VecDeque::new(), caught_up: None, full_until: 0 };
        self.spawn(index, caller, Job::Watch(Box::new(watching)));
    }

    /// Sends a request on a client's stream of watches.
    pub(super) fn send_watch(&mut self, caller: Caller, request: WatchRequest) {
        self.with_watch(caller, |watching| watching.requests.push_back(request));
    }

    /// Lets a client read nothing from its stream of watches until a virtual time.
    pub(super) fn stall_watch(&mut self, caller: Caller, until: u64) {
        self.with_watch(caller, |watching| watching.full_until = until);
    }

    /// Cancels a client's call or stream. Its member notices that after `delay`, in nanoseconds.
    pub(in crate::worlds::cluster) fn leave(&mut self, caller: Caller, delay: u64) {
        let Some((task, _)) = self.services.host.task_of(caller) else { return };
        self.task(task).caller = None;
        self.run.queue.push(self.run.now + delay, Due::Task { task, is_left: true });
    }

    /// Returns the virtual time since which a client's call has waited for the replica, if it does.
    pub(in crate::worlds::cluster) fn waits_since(&self, caller: Caller) -> Option<u64> {
        self.services.host.task_of(caller)?.1.asked_at
    }

    fn with_watch(&mut self, caller: Caller, change: impl FnOnce(&mut Watching)) {
        let (task, _) = self.services.host.task_of(caller).expect("the client has a stream");
        let Job::Watch(watching) = &mut self.task(task).job else { unreachable!("the client watches") };
        change(watching);
        self.schedule(task);
    }
}

/// The interface for the world.
impl World<'_> {
    /// Notes a member's new changes, and wakes its streams. This precedes the replies of the same step.
    pub(in crate::worlds::cluster) fn on_applied(&mut self, index: u8) {
        let Some(ledger) = &mut self.services.ledger else { return };
        let node = self.members[usize::from(index)].node.as_mut().expect("it has just made a step");
        let store = node.machine_mut().store_mut();
        let host = &mut self.services.host;
        ledger.record(store);
        let state = &mut host.members[usize::from(index)].state;
        state.on_applied(store);
        // The ledger needs the changes of members without watchers too.
        store.record_events(true);
        let streams: Vec<_> = std::iter::from_fn(|| state.next_woken()).map(Some).collect();
        let is_woken = |task: &Task| {
            let can_step = task.asked_at.is_none() || matches!(task.job, Job::Watch(_));
            task.member == index && can_step && streams.contains(&task.job.stream())
        };
        let woken: Vec<u32> =
            host.tasks.iter().filter(|(_, task)| is_woken(task)).map(|(id, _)| *id).collect();
        woken.into_iter().for_each(|task| self.schedule(task));
    }

    /// Ends all tasks of a member whose process has ended or was replaced.
    pub(in crate::worlds::cluster) fn lose_tasks(&mut self, index: u8) {
        let host = &mut self.services.host;
        host.members[usize::from(index)] = Hosted::new(self.run.script, index);
        let lost = host.tasks.values().filter(|task| task.member == index);
        let callers: Vec<Caller> = lost.filter_map(|task| task.caller).collect();
        host.tasks.retain(|_, task| task.member != index);
        callers.into_iter().for_each(|caller| self.on_output(index, caller, Output::Lost));
    }

    pub(in crate::worlds::cluster) fn on_task(&mut self, id: u32, is_left: bool) {
        let Some(task) = self.services.host.tasks.get_mut(&id) else { return };
        if !is_left && task.due_at != self.run.now {
            return;
        }
        if self.members[usize::from(task.member)].state.paused {
            let later = self.run.now + self.run.script.election.0 / 4 + 1;
            task.due_at = if is_left { task.due_at } else { later };
            return self.run.queue.push(later, Due::Task { task: id, is_left });
        }
        if is_left {
            self.end_task(id)
        } else {
            self.step_task(id)
        }
        self.report_violations();
    }

    pub(in crate::worlds::cluster) fn on_task_reply(
        &mut self,
        index: u8,
        ticket: Ticket,
        outcome: Outcome<Machine>,
    ) {
        if let Outcome::Applied { index: entry, .. } = &outcome {
            self.checkers.on_acknowledged(self.run.now, index, entry.0);
        }
        let host = &mut self.services.host;
        let Some(id) = host.tickets.remove(&ticket.0) else {
            let why = format!("n{} answered a request twice", index + 1);
            return self.checkers.violation(self.run.now, "exactly once", why);
        };
        let Some(task) = host.tasks.get_mut(&id) else { return };
        task.asked_at = None;
        let node = self.members[usize::from(index)].node.as_ref().expect("it has just made a step");
        let result = match (&mut task.job, etcd_reply(outcome)) {
            (Job::Call { call, .. }, reply) => {
                if reply == Reply::Applied(Err(Refusal::AUTH_CHANGED)) {
                    self.run.reach(situations::STALE_PERMISSIONS_REFUSED);
                }
                let state = &mut host.members[usize::from(index)].state;
                call.on_reply(state, node.machine().store(), node.log_status().epoch, reply)
            }
            (Job::Watch(watching), reply) => {
                watching.caught_up =
                    Some(if let Reply::Failed(refusal) = reply { Err(refusal) } else { Ok(()) });
                None
            }
        };
        match result {
            Some(result) => self.finish_task(id, result),
            None => self.schedule(id),
        }
    }
}

impl World<'_> {
    fn task(&mut self, id: u32) -> &mut Task {
        self.services.host.tasks.get_mut(&id).expect("the task has not ended")
    }

    fn spawn(&mut self, member: u8, caller: Caller, job: Job) -> u32 {
        let host = &mut self.services.host;
        host.started += 1;
        let rng = dice(self.run.script.seed, Purpose::Task, 0, 0, host.started.into());
        let task =
            Task { member, caller: Some(caller), job, due_at: NEVER, asked_at: None, rng, parts: Vec::new() };
        host.tasks.insert(host.started, task);
        host.started
    }

    /// Schedules the next step of a task. It is mostly soon, but sometimes other tasks take long.
    fn schedule(&mut self, id: u32) {
        let election = self.run.script.election.0;
        let rng = &mut self.task(id).rng;
        let longest = if rng.chance(1, 32) { election / 2 } else { election / 200 };
        let delay = rng.below(longest + 1);
        self.schedule_after(id, delay);
    }

    fn schedule_after(&mut self, id: u32, delay: u64) {
        let at = self.run.now + delay + 1;
        if at < self.task(id).due_at {
            self.task(id).due_at = at;
            self.run.queue.push(at, Due::Task { task: id, is_left: false });
        }
    }

    fn step_task(&mut self, id: u32) {
        let host = &mut self.services.host;
        let Task { member: index, job, due_at, rng, .. } = host.tasks.get_mut(&id).expect("it has not ended");
        *due_at = NEVER;
        let member = &mut self.members[usize::from(*index)];
        let now = member.state.clock.at(self.run.now);
        let node = member.node.as_mut().expect("it has tasks");
        if !node.is_state_trusted() {
            return self.finish_task(id, Err(ClientError::Damaged.into()));
        }
        let mut cx = Context {
            state: &mut host.members[usize::from(*index)].state,
            epoch: node.log_status().epoch,
            store: node.machine_mut().store_mut(),
            now,
            space_limit: None,
            random: &mut || rng.next(),
        };
        let stepped = job.step(&mut cx, self.run.now);
        let index = *index;
        match stepped {
            // The replica finds the damage in its next turn.
            Stepped::Call(Step::Unreadable(_)) if member.map.damage().is_some() => {
                self.feed(index, Input::Timeout)
            }
            Stepped::Call(step) => self.on_call_step(id, step),
            Stepped::Watch(Ok(WatchStep::Wait(until))) => {
                // Only the notification of progress is later, and no run is that long.
                let wait = until.since(now);
                if wait.as_secs() < 60 {
                    self.schedule_after(id, wait.as_nanos() as u64);
                }
            }
            Stepped::Watch(Ok(step)) => self.on_watch_step(id, step),
            Stepped::Watch(Err(refusal)) => self.finish_task(id, Err(refusal)),
        }
    }

    fn on_call_step(&mut self, id: u32, step: Step) {
        match step {
            Step::Request(request) => return self.submit(id, request),
            Step::Done(result) => return self.finish_task(id, result),
            Step::Wait => return,
            Step::Hash(password) => {
                let Job::Call { call, .. } = &mut self.task(id).job else { unreachable!("it is a call") };
                call.on_hashed(format!("hash of {password}"));
            }
            Step::Send(part @ (Response::RangePiece { .. } | Response::RangeStream(_))) => {
                self.run.reach(situations::SENT_IN_PARTS);
                self.task(id).parts.push(part);
                if self.task(id).rng.chance(1, 4) {
                    // The client is slow.
                    return self.schedule_after(id, self.run.script.election.0);
                }
            }
            Step::Send(response) => self.output(id, Output::Sent(response)),
            Step::ReadPart => self.run.reach(situations::READ_IN_PARTS),
            Step::ReadHistory | Step::Throttle(_) | Step::Yield => {}
            Step::Serve(call) => unreachable!("no simulated client makes the call {call:?}"),
            Step::Unreadable(error) => panic!("the simulated state cannot be read: {error}"),
        }
        self.schedule(id);
    }

    fn on_watch_step(&mut self, id: u32, step: WatchStep) {
        self.schedule(id);
        match step {
            WatchStep::Notice(response) => self.output(id, Output::Watched(response)),
            WatchStep::Changes(parts) => {
                parts.into_iter().for_each(|part| self.output(id, Output::Watched(part)))
            }
            WatchStep::CatchUp => self.submit(id, Request::Barrier(Freshness::Linearizable)),
            WatchStep::ReadHistory => self.run.reach(situations::WATCHER_READ_HISTORY),
            WatchStep::Refused(_) | WatchStep::Yield | WatchStep::Wait(_) => {}
        }
    }

    fn submit(&mut self, id: u32, request: Request) {
        let now = self.run.now;
        let host = &mut self.services.host;
        host.requests += 1;
        let ticket = Ticket(TICKETS_FROM + host.requests);
        host.tickets.insert(ticket.0, id);
        let task = self.task(id);
        task.asked_at = Some(now);
        let index = task.member;
        self.feed(index, Input::Client { ticket, request: etcd_request(request) });
    }

    fn output(&mut self, id: u32, output: Output) {
        if let Task { member, caller: Some(caller), .. } = *self.task(id) {
            self.on_output(member, caller, output);
        }
    }

    fn finish_task(&mut self, id: u32, result: Result<Response, Refusal>) {
        let task = self.task(id);
        let index = task.member;
        let caller = task.caller.take();
        let result = result.map(|last| joined(std::mem::take(&mut task.parts), last));
        if matches!(task.job, Job::Call { has_ended: true, .. }) {
            self.remove_task(id);
        } else {
            self.end_task(id);
        }
        if let Some(caller) = caller {
            self.on_output(index, caller, Output::Done(result));
        }
    }

    /// Ends a task whose client no longer waits. A candidate first leaves its queue.
    fn end_task(&mut self, id: u32) {
        let task = self.task(id);
        let can_step = task.asked_at.is_none();
        let Job::Call { call, has_ended } = &mut task.job else { return self.remove_task(id) };
        *has_ended = true;
        if !call.end() {
            return self.remove_task(id);
        }
        self.run.reach(situations::CANDIDATE_LEFT);
        if can_step {
            self.schedule(id);
        }
    }

    fn remove_task(&mut self, id: u32) {
        let host = &mut self.services.host;
        let task = host.tasks.remove(&id).expect("a task ends once");
        if let Some(stream) = task.job.stream() {
            host.members[usize::from(task.member)].state.close(stream);
        }
    }
}

/// Joins the parts of a range, as a client's library does. Returns any other response as it is.
fn joined(parts: Vec<Response>, last: Response) -> Response {
    let mut bytes = Vec::new();
    let mut announced = None;
    for part in parts.into_iter().chain([last]) {
        let piece = match part {
            Response::RangePiece { piece, whole_len } => {
                announced = announced.or(whole_len);
                piece
            }
            Response::RangeStream(message) => message.range_response.unwrap_or_default(),
            other => return other,
        };
        bytes.extend(piece.encode_to_vec());
    }
    assert!(announced.is_none_or(|len| len as usize == bytes.len()), "a range has its announced length");
    Response::Range(RangeResponse::decode(bytes::Bytes::from(bytes)).expect("the pieces are one message"))
}
