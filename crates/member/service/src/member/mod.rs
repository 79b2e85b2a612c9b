//! A member without I/O: every decision between a client's request and the replica.
//!
//! The server and the simulator are its two hosts. A host passes [`Input`]s to [`Member::step`], calls
//! [`Member::run`], and executes the [`Outbox`]. It runs the member after new inputs, after each flush of the
//! replica, and at [`Member::deadline`].
//!
//! Inside, all work is done by *tasks*: state machines that are polled when something that they wait for has
//! happened. A `Call` serves one request of a client, and a `Job` works in the background. Only
//! `admission.rs` can poll a call, so no request reaches the state without passing its checks.
//!
//! To add a service, write a module with its calls, and add a variant to [`Request`] and [`Response`].

pub mod activity;
mod admission;
pub mod consul;
mod context;
mod deletions;
pub mod etcd;
pub mod groups;
pub mod health;
pub mod http;
mod interface;
mod limit;
mod logins;
pub mod maintenance;
pub mod members;
mod passwords;
mod policy;
mod quotas;
mod reads;
mod requests;
pub mod session;
pub mod sharing;
mod tasks;
mod tickets;
pub mod transactions;
mod trial;
pub mod upgrade;
mod watches;
pub mod weak;
pub mod zookeeper;

pub use interface::{
    Audit, AuditResult, Caller, Config, ConnectionId, Deleted, Effect, Environment, Input, Message, Notice,
    Outbox, Output, Request, Response, TaskId,
};
pub use limit::Limit;
pub use policy::{CatchUp, Check, Needs, Policy, Rejection, SpaceLimit};
pub use reads::ReadStep;
pub use sharing::Client;
pub use synod_replica::disk_space::Growth;
pub use tickets::{Completion, EffectTicket, Selector, select};

use crate::Machine;
use admission::{Admit, Guarded};
use context::{Conditions, Context};
use logins::Logins;
use sharing::{Account, Share};
use std::mem;
use std::task::Poll;
use synod_auth::{Auth, AuthError};
use synod_keyspaces::weak::host::WeakHost;
use synod_protocols::{Time, log};
use synod_replica::Replica;
use tasks::{Priority, Tasks, Work};
use tickets::Ticket;

/// Lowest ticket of a member's requests and effects. A host may use lower ones for its own requests.
pub const FIRST_TICKET: log::Ticket = log::Ticket(1 << 62);

/// One incarnation of a member. A crash loses it.
pub struct Member {
    config: Config,
    services: Services,
    tasks: Tasks,
    conditions: Conditions,
    /// Inputs for the next run.
    inputs: Vec<Input>,
}

/// State that the tasks of a member share. A host reads it for status and metrics.
pub struct Services {
    logins: Logins,
    watches: watches::Watches,
    deletions: deletions::Deletions,
    /// etcd's API.
    pub etcd: etcd::Etcd,
    /// ZooKeeper's API.
    pub zookeeper: zookeeper::ZooKeeper,
    /// Background work.
    pub maintenance: maintenance::Maintenance,
    /// Consul's blocking queries and checks.
    pub consul: consul::Consul,
    /// Knowledge about the other groups.
    pub groups: groups::Groups,
    /// Subscribers of the HTTP API.
    pub http: http::Http,
    /// Transactions and sagas in progress.
    pub transactions: transactions::Transactions,
    /// Causal and eventual keyspaces.
    pub weak: weak::Weak,
    /// Progress of this member, and the diagnosis of the cluster.
    pub health: health::Health,
    /// Statistics about the requests of all APIs.
    pub activity: activity::Activity,
}

/// A client's request in progress.
trait Call {
    /// Returns the requirements of the request. Each admission asks once.
    fn policy(&self, cx: &Context<'_>) -> Policy;

    /// Checks the permissions that depend on the request's content, in addition to [`Policy::route`].
    fn permit(&self, _users: &Auth, _user: Option<&str>) -> Result<(), AuthError> {
        Ok(())
    }

    /// Continues the admitted request, and returns its last response. A poll may be spurious.
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<Response, Rejection>>;

    /// Learns that the call ends with a rejection, for counters and logs.
    fn on_rejected(&mut self, _cx: &mut Context<'_>, _rejection: &Rejection) {}

    /// Cleans up after the response, a rejection or a cancellation, even if the request was never admitted.
    /// It is polled until it is ready, and the state may be in quarantine.
    fn close(&mut self, _cx: &mut Context<'_>) -> Poll<()> {
        Poll::Ready(())
    }
}

/// Background work, which has no client.
trait Job {
    /// Continues the work. A poll may be spurious.
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()>;

    /// True if the job checks [`Context::is_trusted`] itself. Other jobs pause during a quarantine.
    fn runs_in_quarantine(&self) -> bool {
        false
    }
}

impl Member {
    /// Creates a member that has just started.
    pub fn new(config: Config) -> Member {
        let mut tasks = Tasks::new(config.sharing, config.request_timeout);
        let services = Services {
            logins: Logins::new(config.sharing.hashes_max),
            watches: watches::Watches::default(),
            etcd: etcd::Etcd::new(&config),
            zookeeper: zookeeper::ZooKeeper::start(&config, &mut tasks),
            maintenance: maintenance::Maintenance::start(&config.maintenance, &mut tasks),
            // Each service spawns its jobs here.
            consul: consul::Consul::start(&config, &mut tasks),
            groups: groups::Groups::start(&mut tasks),
            http: http::Http::default(),
            transactions: transactions::Transactions::start(&mut tasks),
            weak: weak::Weak::new(&config),
            health: health::Health::start(&config, &mut tasks),
            activity: activity::Activity::default(),
            deletions: deletions::Deletions::start(&mut tasks),
        };
        tasks.spawn(passwords::Expiry::default());
        members::publish(&config, &mut tasks);
        upgrade::start(&config, &mut tasks);
        Member { config, services, tasks, conditions: Conditions::default(), inputs: Vec::new() }
    }

    /// Takes an input, which takes effect in the next run. Inputs for a task that has ended are ignored.
    pub fn step(&mut self, input: Input) {
        self.inputs.push(input);
    }

    fn on_input(&mut self, now: Time, input: Input, users: &Auth) {
        match input {
            Input::Call { id, caller, request } => {
                let share = Share::of(&request);
                let account = Account::of(&request, &caller, &self.config, users);
                let trace = activity::Trace::new(&request);
                let call = self.call_for(request);
                self.tasks.insert_call(id, caller, share, account, Guarded::new(call, trace));
            }
            Input::Message(id, message) => {
                self.tasks.deliver(id, Priority::Normal, |task| task.messages.push_back(message))
            }
            Input::Credit(id) => {
                self.tasks.deliver(id, Priority::Normal, |task| task.unread = task.unread.saturating_sub(1))
            }
            Input::Cancel(id) => self.tasks.deliver(id, Priority::Urgent, |task| task.is_cancelled = true),
            Input::Reply(reply) => {
                self.services.health.on_reply(&reply);
                self.tasks.on_reply(reply);
            }
            Input::Completed(completion) => {
                self.services.logins.on_completed(&completion, &mut self.tasks);
                self.tasks.on_completed(completion);
            }
            Input::Weak(input) => self.services.weak.host.step(now, *input),
            Input::CutGroups(is_cut) => self.services.groups.is_cut_off = is_cut,
            Input::Participant(event) => self.services.transactions.on_event(&mut self.tasks, *event),
            Input::Drain => {
                self.conditions.is_draining = true;
                self.tasks.on_leader_change();
            }
            Input::Stop => {
                self.conditions.is_stopping = true;
                self.services.weak.stop();
                self.tasks.wake_all();
            }
        }
    }

    /// Polls the tasks that can continue. The host must have passed all replies that the replica has emitted.
    pub fn run(
        &mut self,
        now: Time,
        replica: &mut Replica<Machine>,
        env: &mut dyn Environment,
        out: &mut Outbox,
    ) {
        self.tasks.begin_run(now);
        let mut inputs = mem::take(&mut self.inputs);
        inputs.drain(..).for_each(|input| self.on_input(now, input, replica.machine().users()));
        self.inputs = inputs;

        let Member { config, services, tasks, conditions, .. } = self;
        conditions.update(replica, tasks);
        services.health.follow(now, replica, env.timings(), tasks);
        services.activity.follow(now, replica, env.timings());
        services.etcd.follow(replica.machine_mut(), tasks);
        services.watches.follow(replica, tasks);
        services.http.lock_waiters.wake(replica.machine_mut().models_mut().locks.take_changes(), tasks);
        services.maintenance.follow(config.id, replica);
        services.weak.run(now, replica, env, tasks, out);
        tasks.wake_due(replica.applied(), env);

        let mut stopwatch = env.stopwatch();
        while let Some((mut polled, turn)) = tasks.take_ready() {
            let task = &mut polled.state;
            let mut cx = Context { now, config, replica, env, services, out, tasks, conditions, task };
            let progress = match &mut polled.work {
                Work::Call(call) => call.poll(&mut cx),
                Work::Job(job) if cx.is_trusted() || job.runs_in_quarantine() => job.poll(&mut cx),
                Work::Job(_) => Poll::Pending,
            };
            if progress.is_ready() {
                cx.release();
            }
            services.logins.end_turn(polled.state.id, tasks);

            let began = mem::replace(&mut stopwatch, env.stopwatch());
            tasks.charge(&mut polled.state, turn, stopwatch.since(began));
            match progress {
                Poll::Ready(()) => tasks.remove(&polled.state, out),
                Poll::Pending => tasks.put_back(polled),
            }
        }
        services.weak.run(now, replica, env, tasks, out);
        tasks.propose(out);
    }

    /// Returns the time of the next run. It is in the past if tasks have yielded, and the host should then
    /// serve its other work first.
    pub fn deadline(&self) -> Option<Time> {
        let for_inputs = (!self.inputs.is_empty()).then_some(Time::ZERO);
        [for_inputs, self.tasks.deadline(), self.services.weak.deadline()].into_iter().flatten().min()
    }

    /// Returns the time until which only a change of the state or another task can wake a call, or `None` if
    /// it has work or waits for its host. The simulator finds lost wake-ups with it.
    pub fn sleeps_until(&self, call: TaskId) -> Option<Time> {
        self.tasks.sleeps_until(call).filter(|_| self.inputs.is_empty())
    }

    /// Returns the settings.
    pub fn config(&self) -> &Config {
        &self.config
    }

    /// Returns the state of the services.
    pub fn services(&self) -> &Services {
        &self.services
    }

    /// Returns the weak keyspaces. After each run, the host takes the packets for which its links have room.
    pub fn weak_mut(&mut self) -> &mut WeakHost {
        &mut self.services.weak.host
    }

    /// Returns the number of requests that wait for the replica or for an effect.
    pub fn requests_waiting(&self) -> usize {
        self.tasks.tickets_open()
    }

    fn call_for(&mut self, request: Request) -> Box<dyn Call> {
        match request {
            Request::Etcd(request) => self.services.etcd.call_for(&self.config.etcd, request),
            Request::ZooKeeper(request) => zookeeper::call_for(&self.config, request),
            Request::Http(request) => Box::new(http::HttpCall::new(request)),
            Request::Link(request) => groups::call_for(request),
            Request::Consul(request) => consul::call_for(request),
            Request::Admit(policy) => Box::new(Admit(policy)),
        }
    }
}
