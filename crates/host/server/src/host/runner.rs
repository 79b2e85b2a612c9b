//! Runs the pure member, and executes its outbox.
//!
//! The member runs after each turn of the replica, which brings its replies. One task also runs it for the
//! batches of the front ends, for the results of effects, and at its deadline.

use super::completer::{Completer, RunningEffects};
use super::environment::HostEnvironment;
use super::{Runtime, effects};
use crate::audit;
use crate::handle::{Batch, Channel, Delivery, Handle, Phase};
use crate::net::Charge;
use std::cell::{Cell, OnceCell, Ref, RefCell};
use std::collections::HashMap;
use std::mem;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use synod_keyspaces::weak::host::{WeakHost, WeakInput};
use synod_protocols::{NodeId, Time};
use synod_runtime::Error;
use synod_runtime::os::clock;
use synod_runtime::runtime::Service;
use synod_runtime::task::spawn_local;
use synod_service::member::{self, Input, Notice, Outbox, Output, Rejection, Services, TaskId};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::sync::{Notify, watch};
use tokio::task::yield_now;
use tokio::time::{Instant, sleep};

/// Time for which the task sleeps if the member has no deadline.
const IDLE: Duration = Duration::from_secs(60);

/// The queues around the pure member.
pub(super) struct Runner {
    /// Inputs from this thread. Queueing them lets their senders borrow the member.
    inputs: RefCell<Vec<Input>>,
    batches: UnboundedSender<Batch>,
    /// Taken by the task.
    receiver: Cell<Option<UnboundedReceiver<Batch>>>,
    /// Replies of the weak keyspaces' disk.
    pub(super) weak_replies: UnboundedSender<WeakInput>,
    weak_receiver: Cell<Option<UnboundedReceiver<WeakInput>>>,
    /// Empty between runs. It is kept for its memory.
    outbox: Cell<Outbox>,
    /// By the numbers of their handles.
    front_ends: RefCell<Vec<FrontEnd>>,
    own_handle: OnceCell<Handle>,
    phase: watch::Sender<Phase>,
    pub(super) charges: RefCell<HashMap<TaskId, Vec<Charge>>>,
    /// Working memory of calls.
    pub(super) held: RefCell<HashMap<TaskId, Charge>>,
    pub(super) effects: RunningEffects,
    wake: Notify,
    /// Time of the task's timer.
    armed: Cell<Time>,
}

struct FrontEnd {
    batch: Vec<Delivery>,
    sender: UnboundedSender<Vec<Delivery>>,
}

/// Starts the task that runs the member between turns.
pub(crate) fn start(member: &Rc<Runtime>) {
    let runner = Runner::of(member);
    spawn_local(audit::renew_budget());
    let batches = runner.receiver.take().expect("a member starts once");
    let weak_replies = runner.weak_receiver.take().expect("a member starts once");
    spawn_local(runner.serve(Rc::clone(member), batches, weak_replies));
    super::http::spawn_tasks(member);
}

/// Returns the channel for the front ends of one thread.
pub(crate) fn connect(member: &Runtime) -> Channel {
    let runner = Runner::of(member);
    let (sender, outputs) = unbounded_channel();
    let mut front_ends = runner.front_ends.borrow_mut();
    front_ends.push(FrontEnd { batch: Vec::new(), sender });
    Channel {
        number: front_ends.len() - 1,
        config: Arc::new(member.config.clone()),
        clients: Arc::clone(&member.service().clients),
        phase: runner.phase.subscribe(),
        inputs: runner.batches.clone(),
        outputs,
    }
}

/// Returns the handle for front ends on the member's own thread.
pub(crate) fn handle(member: &Runtime) -> Handle {
    Runner::of(member).own_handle.get_or_init(|| Handle::start(connect(member))).clone()
}

/// Passes an input to the member, which runs soon.
pub(crate) fn tell(member: &Runtime, input: Input) {
    member.service().runner.tell(input);
}

/// Returns the state of the member's kernel.
pub(crate) fn kernel(member: &Runtime) -> Ref<'_, synod_service::member::Kernel> {
    Ref::map(member.service(), |host| host.member().kernel())
}

/// Returns the state of the member's services.
pub(crate) fn services(member: &Runtime) -> Ref<'_, Services> {
    Ref::map(member.service(), |host| host.member().services())
}

/// Returns the member's causal and eventual keyspaces.
pub(crate) fn weak(member: &Runtime) -> Ref<'_, WeakHost> {
    Ref::map(services(member), |services| services.weak.host())
}

impl Runner {
    pub(super) fn new() -> Rc<Runner> {
        let (batches, receiver) = unbounded_channel();
        let (weak_replies, weak_receiver) = unbounded_channel();
        Rc::new(Runner {
            inputs: RefCell::default(),
            batches,
            receiver: Cell::new(Some(receiver)),
            weak_replies,
            weak_receiver: Cell::new(Some(weak_receiver)),
            outbox: Cell::default(),
            front_ends: RefCell::default(),
            own_handle: OnceCell::new(),
            phase: watch::Sender::new(Phase::Starting(Rejection::NotStarted(
                synod_replica::Readiness::NoLeader,
            ))),
            charges: RefCell::default(),
            held: RefCell::default(),
            effects: RunningEffects::default(),
            wake: Notify::new(),
            armed: Cell::new(Time::ZERO),
        })
    }

    pub(super) fn of(member: &Runtime) -> Rc<Runner> {
        Rc::clone(&member.service().runner)
    }

    pub(super) fn tell(&self, input: Input) {
        self.inputs.borrow_mut().push(input);
        self.wake.notify_one();
    }

    pub(super) fn after_turn(self: &Rc<Self>, member: &Rc<Runtime>) {
        let phase = match member.has_applied_admission() {
            _ if member.is_stopping() => Phase::Stopping,
            true => Phase::Serving,
            false => Phase::Starting(Rejection::NotStarted(member.readiness())),
        };
        if *self.phase.borrow() != phase {
            self.phase.send_replace(phase);
        }
        if self.run(member).is_some_and(|deadline| deadline < self.armed.get()) {
            self.wake.notify_one();
        }
    }

    /// Sends outputs to their front ends, in one batch for each thread.
    pub(super) fn deliver(&self, outputs: impl IntoIterator<Item = (TaskId, Output)>) {
        let mut front_ends = self.front_ends.borrow_mut();
        let mut reserved = self.charges.borrow_mut();
        for (call, output) in outputs {
            let delivery = Delivery { call, output, charges: Vec::new() };
            front_ends[Handle::number_of(call)].batch.push(delivery);
        }
        for FrontEnd { batch, sender } in front_ends.iter_mut().filter(|it| !it.batch.is_empty()) {
            if !reserved.is_empty() {
                for delivery in batch.iter_mut().rev() {
                    delivery.charges = reserved.remove(&delivery.call).unwrap_or_default();
                }
            }
            // Ignore send errors: the thread has ended, because the member stops.
            let _ = sender.send(mem::take(batch));
        }
        reserved.clear();
    }

    async fn serve(
        self: Rc<Self>,
        member: Rc<Runtime>,
        mut batches: UnboundedReceiver<Batch>,
        mut weak_replies: UnboundedReceiver<WeakInput>,
    ) {
        let mut timer = pin!(sleep(Duration::ZERO));
        loop {
            for _ in 0..batches.len() {
                if let Ok(batch) = batches.try_recv() {
                    self.step(member.service_mut().member_mut(), batch.inputs);
                }
            }
            while let Ok(reply) = weak_replies.try_recv() {
                member.service_mut().on_weak(reply);
            }
            let deadline = self.run(&member);

            let now = clock::now();
            let wanted = deadline.unwrap_or(now + IDLE);
            if wanted <= now {
                yield_now().await;
                continue;
            }
            // An early run is cheaper than resetting the timer each time.
            if wanted < self.armed.get() || timer.is_elapsed() {
                self.armed.set(wanted);
                timer.as_mut().reset(Instant::now() + wanted.since(now));
            }
            tokio::select! {
                biased;
                Some(batch) = batches.recv() => self.step(member.service_mut().member_mut(), batch.inputs),
                Some(reply) = weak_replies.recv() => member.service_mut().on_weak(reply),
                () = self.wake.notified() => {}
                () = &mut timer => {}
            }
            // Workers and effects may always have more, and the replica must get its turns.
            if !batches.is_empty() || !self.inputs.borrow().is_empty() {
                yield_now().await;
            }
        }
    }

    fn step(&self, member: &mut member::Member, inputs: Vec<Input>) {
        for input in inputs {
            if let Input::Credit(call) = input {
                self.effects.on_credit(call);
            }
            member.step(input);
        }
    }

    /// Runs the member once, and returns its deadline.
    fn run(self: &Rc<Self>, member: &Rc<Runtime>) -> Option<Time> {
        let mut out = self.outbox.take();
        let deadline = member.with_replica(|replica, peers| {
            let host = &mut *member.service_mut();
            let pure = host.member.as_mut().expect("the member has started");
            let weak_files = host.weak_files.as_mut().expect("the member has started");
            let mut env = HostEnvironment { member, peers, clients: &host.clients, runner: self, weak_files };
            self.step(pure, self.inputs.take());
            host.clients.memory.with(|ledger| ledger.require_logins(replica.machine().users().is_enabled()));
            pure.run(clock::now(), replica, &mut env, &mut out);
            pure.deadline()
        });

        member.send_weak(member.service_mut().member_mut().weak_mut());
        out.notices.drain(..).for_each(|notice| report(member, notice));
        for (ticket, request) in out.requests.drain(..) {
            member.submit_as(ticket, request);
        }
        for (task, ticket, effect) in out.effects.drain(..) {
            effects::start(member, effect, Completer::new(self, task, ticket));
        }
        out.abandoned.drain(..).for_each(|ticket| self.effects.abandon(ticket));
        self.deliver(out.outputs.drain(..));
        self.outbox.set(out);
        deadline
    }
}

fn report(member: &Runtime, notice: Notice) {
    match notice {
        Notice::Info(line) => tracing::info!("{line}"),
        Notice::Warning(line) => tracing::warn!("{line}"),
        Notice::RepeatedWarning(line) => member.log_once(NodeId(0), line),
        Notice::Limit { name, message } => member.service().clients.calls.limits.count(name, &message),
        Notice::Audit(entry) => audit::report(entry),
        Notice::Finding { finding, is_raised } => super::diagnosis::log_finding(&finding, is_raised),
        Notice::SlowRequest { request, omitted } => super::diagnosis::log_slow_request(&request, omitted),
        Notice::Fatal(why) => member.fail(Error::Fatal(why)),
        Notice::StateError(what, error) => member.on_state_error(what, &error),
    }
}
