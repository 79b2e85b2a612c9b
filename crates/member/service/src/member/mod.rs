//! A member without I/O: every decision between a client's request and the replica.
//!
//! The server and the simulator are its two hosts. A host passes [`Input`]s to [`Member::step`], calls
//! [`Member::run`], and executes the [`Outbox`]. It runs the member after new inputs, after each flush of the
//! replica, and at [`Member::deadline`].
//!
//! Inside, it has three layers, which the test `architecture` enforces:
//!
//! 1. The [`kernel`] schedules and admits the work, and knows no API.
//! 2. Each API sees the kernel and its own state: [`etcd`], [`zookeeper`], [`consul`], and Synod's own, which
//!    consists of [`http`], [`transactions`], [`weak`], [`groups`], [`upgrade`] and `watches`. So does the
//!    [`maintenance`].
//! 3. [`health`] and [`activity`] report on both.
//!
//! To add an API, write a module with its calls, and add a variant to [`Request`] and [`Response`].

pub mod activity;
pub mod consul;
mod dispatch;
pub mod etcd;
pub mod groups;
pub mod health;
pub mod http;
mod interface;
pub mod kernel;
pub mod maintenance;
mod requests;
pub mod transactions;
pub mod upgrade;
mod watches;
pub mod weak;
pub mod zookeeper;

pub use interface::{
    Audit, AuditResult, Caller, Config, ConnectionId, Deleted, Effect, Environment, Input, Message, Notice,
    Outbox, Output, Request, Response, TaskId,
};
pub use kernel::cost::Cost;
pub use kernel::limit::Limit;
pub use kernel::policy::{CatchUp, Check, Needs, Policy, Rejection, SpaceLimit};
pub use kernel::progress::{Progress, Timings};
pub use kernel::quotas::{Exhaustion, Unit};
pub use kernel::reads::ReadStep;
pub use kernel::sharing::Client;
pub use kernel::tickets::{Completion, EffectTicket, Selector, select};
pub use kernel::{Kernel, members, session, sharing, space, standing};
pub use synod_replica::disk_space::Growth;

use crate::Machine;
use admission::Guarded;
use context::{Conditions, Context};
use kernel::cost::{Memory, Work};
use kernel::{
    Call, Job, admission, context, deletions, logins, progress, quotas, reads, tasks, tickets, trial,
};
use std::mem;
use std::task::Poll;
use synod_auth::Auth;
use synod_etcd::CommandLimits;
use synod_keyspaces::weak::host::WeakHost;
use synod_protocols::{Time, log};
use synod_replica::Replica;
use tasks::{Priority, Tasks};
use tickets::Ticket;

/// Lowest ticket of a member's requests and effects. A host may use lower ones for its own requests.
pub const FIRST_TICKET: log::Ticket = log::Ticket(1 << 62);

/// One incarnation of a member. A crash loses it.
pub struct Member {
    config: Config,
    kernel: Kernel,
    services: Services,
    tasks: Tasks,
    conditions: Conditions,
    /// Inputs for the next run.
    inputs: Vec<Input>,
}

/// State of the APIs and of the reports. A host reads it for status and metrics.
pub struct Services {
    watches: watches::Watches,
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
    /// The diagnosis of the cluster.
    pub health: health::Health,
    /// Statistics about the requests of all APIs.
    pub activity: activity::Activity,
}

impl Member {
    /// Creates a member that has just started.
    pub fn new(config: Config) -> Member {
        let mut tasks = Tasks::new(config.sharing, config.request_timeout);
        let services = Services {
            watches: watches::Watches::default(),
            etcd: etcd::Etcd::new(&config, weak::find_keepers),
            zookeeper: zookeeper::ZooKeeper::new(&config),
            maintenance: maintenance::Maintenance::start(&config.maintenance, &mut tasks),
            // Each service spawns its jobs here.
            consul: consul::Consul::start(&config, &mut tasks),
            groups: groups::Groups::start(health::Health::encode_unknown(), &mut tasks),
            http: http::Http::default(),
            transactions: transactions::Transactions::start(&mut tasks),
            weak: weak::Weak::new(&config),
            health: health::Health::start(&config, &mut tasks),
            activity: activity::Activity::default(),
        };
        let groups::Config { is_further_group, call_timeout, .. } = config.groups;
        let kernel = Kernel {
            space: space::Space::new(config.maintenance.disk),
            standing: standing::Standing::new(is_further_group, call_timeout, groups::copy_users),
            progress: Progress::new(config.request_timeout, config.election_timeout),
            logins: logins::Logins::new(config.sharing.hashes_max),
            deletions: deletions::Deletions::start(&mut tasks),
            // A lower limit is meant for transactions, and must not refuse what other requests need.
            trial_keys: config.etcd.command_limits.txn_cost_max.max(CommandLimits::default().txn_cost_max),
        };
        tasks.spawn(etcd::passwords::Expiry::default());
        members::publish(&config, &mut tasks);
        upgrade::start(&config, &mut tasks);
        Member { config, kernel, services, tasks, conditions: Conditions::default(), inputs: Vec::new() }
    }

    /// Takes an input, which takes effect in the next run. Inputs for a task that has ended are ignored.
    pub fn step(&mut self, input: Input) {
        self.inputs.push(input);
    }

    fn on_input(&mut self, now: Time, input: Input, users: &Auth) {
        match input {
            Input::Call { id, caller, request } => {
                let share = dispatch::share_of(&request);
                let account = dispatch::account_of(&request, share, &caller, &self.config, users);
                let trace = activity::Trace::new(&request);
                let call = Guarded::new(dispatch::call_for(request, &self.config, &mut self.services));
                self.tasks.insert_call(id, caller, share, account, activity::Traced { call, trace });
            }
            Input::Message(id, message) => {
                self.tasks.deliver(id, Priority::Normal, |task| task.messages.push_back(message))
            }
            Input::Credit(id) => {
                self.tasks.deliver(id, Priority::Normal, |task| task.unread = task.unread.saturating_sub(1))
            }
            Input::Cancel(id) => self.tasks.deliver(id, Priority::Urgent, |task| task.is_cancelled = true),
            Input::Reply(reply) => {
                self.kernel.progress.on_reply(&reply);
                self.tasks.on_reply(reply);
            }
            Input::Completed(completion) => {
                self.kernel.logins.on_completed(&completion, &mut self.tasks);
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

        let Member { config, kernel, services, tasks, conditions, .. } = self;
        conditions.update(replica, tasks);
        kernel.progress.follow(now, replica, env.timings(), tasks);
        services.activity.follow(now, replica, env.timings());
        services.etcd.follow(replica.machine_mut(), tasks);
        services.zookeeper.follow(now, replica, &kernel.progress, tasks);
        services.watches.follow(replica, tasks);
        services.http.lock_waiters.wake(replica.machine_mut().models_mut().locks.take_changes(), tasks);
        kernel.space.follow(config.id, replica);
        services.weak.run(now, replica, env, tasks, out);
        tasks.wake_due(replica.applied(), env);

        let mut stopwatch = env.stopwatch();
        while let Some((mut polled, turn)) = tasks.take_ready() {
            let task = &mut polled.state;
            let mut cx =
                Context { now, config, replica, env, kernel, services, out, tasks, conditions, task };
            let may_run = cx.is_trusted() || polled.work.runs_in_quarantine();
            let progress = if may_run { polled.work.poll(&mut cx) } else { Poll::Pending };
            if progress.is_ready() {
                cx.release();
            }
            kernel.logins.end_turn(polled.state.id, tasks);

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

    /// Returns the state of the kernel.
    pub fn kernel(&self) -> &Kernel {
        &self.kernel
    }

    /// Returns the state of the APIs and of the reports.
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
}
