//! The member as a task sees it during one poll.
//!
//! A method that returns [`Poll::Pending`] has arranged for the task to be polled again.

use super::sharing::{Account, Client, Proposal, Share};
use super::tasks::{TaskState, Tasks, is_job};
use super::tickets::{ToReplica, barrier};
use super::{
    AuditResult, Caller, Config, Effect, EffectTicket, Environment, Kernel, Message, Notice, Outbox, Output,
    Rejection, Response, Services, TaskId, Ticket,
};
use crate::Machine;
use std::mem;
use std::sync::Arc;
use std::task::{Poll, ready};
use std::time::Duration;
use synod_auth::{Auth, AuthError, Login};
use synod_protocols::log::{Epoch, Index, Role};
use synod_protocols::{NodeId, Time};
use synod_replica::map::StateMap;
use synod_replica::model::ModelError;
use synod_replica::{ClientError, Readiness, Replica, Reply};

/// Estimated work of the host for a report, such as the metrics.
const REPORT_WORK: Duration = Duration::from_micros(500);

/// The fields can be borrowed separately.
pub(crate) struct Context<'a> {
    pub now: Time,
    pub config: &'a Config,
    /// For reading, and for what the data models record for their services. Only the host steps it.
    pub replica: &'a mut Replica<Machine>,
    pub env: &'a mut dyn Environment,
    pub kernel: &'a mut Kernel,
    /// The state of the APIs. Each uses only its own.
    pub services: &'a mut Services,
    pub out: &'a mut Outbox,
    /// For spawning and waking other tasks.
    pub tasks: &'a mut Tasks,
    pub conditions: &'a mut Conditions,
    pub task: &'a mut TaskState,
}

/// State of the member at the beginning of a run.
#[derive(Default)]
pub(crate) struct Conditions {
    pub has_started: bool,
    pub is_trusted: bool,
    /// True if the log is damaged, so that the state receives no more entries.
    pub is_abstaining: bool,
    pub is_leader: bool,
    pub leader: Option<NodeId>,
    pub epoch: Epoch,
    pub is_draining: bool,
    pub is_stopping: bool,
    /// [`Auth::checked`] of the last trusted state, if there was one.
    pub trusted_users: Option<Option<u64>>,
}

impl Conditions {
    /// Reads the replica, and wakes the tasks that a change concerns.
    pub(crate) fn update(&mut self, replica: &Replica<Machine>, tasks: &mut Tasks) {
        let log = replica.log_status();
        let is_trusted = replica.is_state_trusted();
        let new = Conditions {
            has_started: replica.has_applied_admission(),
            is_trusted,
            is_abstaining: replica.readiness() == Readiness::Abstaining,
            is_leader: log.role == Role::Leader,
            leader: log.leader,
            epoch: log.epoch,
            trusted_users: is_trusted.then(|| replica.machine().users().checked()).or(self.trusted_users),
            ..*self
        };

        let was_serving = (self.is_trusted, self.is_abstaining);
        if self.is_trusted && !new.is_trusted || new.is_abstaining && !self.is_abstaining {
            tasks.wake_all();
        } else if (new.is_trusted, new.is_abstaining) != was_serving
            || new.trusted_users != self.trusted_users
        {
            tasks.defer_all();
        }
        if new.leader != self.leader || new.is_leader != self.is_leader || new.epoch != self.epoch {
            tasks.on_leader_change();
        }
        *self = new;
    }
}

/// The state.
impl Context<'_> {
    /// Returns the applied state, which may be stale.
    pub(crate) fn state(&self) -> &Machine {
        self.replica.machine()
    }

    /// True unless the state is in quarantine, where it may be empty, old or wrong.
    pub(crate) fn is_trusted(&self) -> bool {
        self.conditions.is_trusted
    }

    /// Reports that the state cannot be read, which begins a quarantine. That is not so for a read that has
    /// only [missed the caches](Context::without_waiting), whose result is dropped.
    pub(crate) fn on_state_error(&mut self, what: &'static str, error: ModelError) -> Rejection {
        if self.state().map().has_missed() {
            return Rejection::Damaged;
        }
        self.notify(Notice::StateError(what, error));
        if mem::take(&mut self.conditions.is_trusted) {
            self.tasks.wake_all();
        }
        Rejection::Damaged
    }

    /// Same as [`Context::on_state_error`], for the error of a view. It may be that of a state which has been
    /// repaired since. The replica notices damage of the current one by itself.
    pub(crate) fn on_view_error(&mut self, what: &'static str, error: ModelError) -> Rejection {
        match error {
            ModelError::Map(_) if self.state().map().engine().damage().is_none() => Rejection::Damaged,
            error => self.on_state_error(what, error),
        }
    }

    /// Returns the best estimate of the time since 1970.
    pub(crate) fn wall_time(&self) -> Duration {
        self.env.wall_clock().time(self.now)
    }

    pub(crate) fn notify(&mut self, notice: Notice) {
        self.out.notices.push(notice);
    }
}

/// Requests to the replica, and effects.
impl Context<'_> {
    /// Submits a request unless `pending` has its ticket, and waits for the reply. That empties `pending`.
    pub(crate) fn request<T, R: Into<ToReplica<T>>>(
        &mut self,
        pending: &mut Option<Ticket<T>>,
        request: impl FnOnce() -> R,
    ) -> Poll<Result<T, ClientError>> {
        let ticket = *pending.get_or_insert_with(|| self.submit(request()));
        let result = ready!(self.reply(ticket));
        *pending = None;
        Poll::Ready(result)
    }

    /// Waits until this member has applied all writes that were acknowledged before the first poll.
    pub(crate) fn barrier(&mut self, pending: &mut Option<Ticket>) -> Poll<Result<(), ClientError>> {
        self.request(pending, barrier)
    }

    /// Submits a request. Its reply wakes this task, which must take it or [forget](Context::forget) it.
    ///
    /// A client's command first waits for the window of proposals, where other kinds of requests overtake it.
    /// It fails with [`ClientError::Busy`] if that takes too long, and is dropped if the call ends.
    pub(crate) fn submit<T>(&mut self, request: impl Into<ToReplica<T>>) -> Ticket<T> {
        let request = request.into();
        if request.request.command().is_some() && !is_job(self.task.id) {
            let work = self.take_command_work();
            return self.submit_in_turn(request, work);
        }
        let id = self.tasks.ticket(Some(self.task.id));
        self.out.requests.push((id, request.request));
        Ticket { id, selector: request.selector }
    }

    /// Submits a command whose execution takes this much additional work. It waits for the window even if
    /// this task is a job.
    pub(crate) fn submit_in_turn<T>(
        &mut self,
        ToReplica { request, selector }: ToReplica<T>,
        work: Duration,
    ) -> Ticket<T> {
        let ticket = self.tasks.ticket(Some(self.task.id));
        let work = work + request.command().map_or(Duration::ZERO, Proposal::work_of);
        self.task.record.work += work;
        let expires = self.queue_deadline();
        let proposal = Proposal { ticket, request: Some(request), work, submitted: self.now, expires };
        let admitted = self.tasks.window.offer(&self.task.account, self.task.id, proposal);
        self.out.requests.extend(admitted.and_then(|it| it.request).map(|request| (ticket, request)));
        Ticket { id: ticket, selector }
    }

    /// True if a command would be proposed at once.
    pub(crate) fn has_room_in_window(&self) -> bool {
        self.tasks.window.has_room()
    }

    /// Submits a request that ends a call's work, without waiting for the window or for a reply.
    pub(crate) fn submit_last<T>(&mut self, request: ToReplica<T>) {
        self.out.requests.push((self.tasks.ticket(None), request.request));
    }

    /// Drops this task's commands that still wait for the window. Returns true if there were any.
    pub(crate) fn withdraw(&mut self) -> bool {
        let has_waiting = self.tasks.window.expiry(self.task.id).is_some();
        self.tasks.refuse_all(self.task.id);
        has_waiting
    }

    /// Waits for the reply with this ticket.
    pub(crate) fn reply<T>(&mut self, ticket: Ticket<T>) -> Poll<Result<T, ClientError>> {
        let replies = &mut self.task.replies;
        let reply = replies.iter().position(|it| it.ticket == ticket.id).and_then(|at| replies.remove(at));
        reply.map_or(Poll::Pending, |reply| Poll::Ready(ticket.result(reply.outcome)))
    }

    /// Takes the oldest reply, for a task with many requests.
    pub(crate) fn next_reply(&mut self) -> Option<Reply<Machine>> {
        self.task.replies.pop_front()
    }

    /// Discards the reply to a request.
    pub(crate) fn forget<T>(&mut self, ticket: Ticket<T>) {
        self.tasks.close_ticket(ticket.id);
        self.task.replies.retain(|reply| reply.ticket != ticket.id);
    }

    /// Starts an effect unless `pending` has its ticket, and waits for the result. That empties `pending`.
    pub(crate) fn effect<T: 'static>(
        &mut self,
        pending: &mut Option<EffectTicket<T>>,
        effect: impl FnOnce(EffectTicket<T>) -> Effect,
    ) -> Poll<T> {
        let ticket = *pending.get_or_insert_with(|| self.start(effect));
        let result = ready!(self.completion(ticket));
        *pending = None;
        Poll::Ready(result)
    }

    /// Starts an effect. Its completion wakes this task, and the end of the task abandons it.
    pub(crate) fn start<T>(&mut self, effect: impl FnOnce(EffectTicket<T>) -> Effect) -> EffectTicket<T> {
        if self.task.share == Share::Probe {
            self.charge(REPORT_WORK);
        }
        let ticket = self.expect_completion();
        self.out.effects.push((self.task.id, ticket.id(), effect(ticket)));
        ticket
    }

    /// Creates the ticket for work whose completion wakes this task.
    pub(crate) fn expect_completion<T>(&mut self) -> EffectTicket<T> {
        let ticket = EffectTicket::new(self.tasks.ticket(Some(self.task.id)));
        self.task.effects.insert(ticket.id(), None);
        ticket
    }

    /// Waits for the result of the effect with this ticket.
    pub(crate) fn completion<T: 'static>(&mut self, ticket: EffectTicket<T>) -> Poll<T> {
        let Some(completion) = self.task.effects.get_mut(&ticket.id()).and_then(Option::take) else {
            return Poll::Pending;
        };
        self.task.effects.remove(&ticket.id());
        Poll::Ready(completion.into_result())
    }

    /// Starts an effect whose result does not matter. It is never abandoned.
    pub(crate) fn emit(&mut self, effect: Effect) {
        self.out.effects.push((self.task.id, self.tasks.ticket(None), effect));
    }

    /// Abandons an effect.
    pub(crate) fn abandon<T>(&mut self, ticket: EffectTicket<T>) {
        self.tasks.close_ticket(ticket.id());
        self.out.abandoned.extend(self.task.effects.remove(&ticket.id()).map(|_| ticket.id()));
    }
}

/// Waiting. Each wake-up happens once, so a task asks again in every poll for what it still needs.
impl Context<'_> {
    /// Returns the id by which others can [wake](Tasks::wake) this task.
    pub(crate) fn id(&self) -> TaskId {
        self.task.id
    }

    /// Waits until a time.
    pub(crate) fn until(&mut self, time: Time) -> Poll<()> {
        if self.now >= time {
            return Poll::Ready(());
        }
        self.wake_at(time);
        Poll::Pending
    }

    /// Polls this task again at a time, or in a later run if that has passed.
    pub(crate) fn wake_at(&mut self, time: Time) {
        self.tasks.waits.set_timer(self.task, time);
    }

    /// Waits until this member has applied the log up to `index`.
    pub(crate) fn applied(&mut self, index: Index) -> Poll<()> {
        if self.replica.applied() >= index {
            return Poll::Ready(());
        }
        self.tasks.waits.set_index(self.task, index);
        Poll::Pending
    }

    /// Polls this task again when the leader, the epoch or [`Conditions::is_draining`] changes.
    pub(crate) fn wake_on_leader_change(&mut self) {
        self.tasks.waits.follow_leader(self.task.id);
    }

    /// Polls this task first in the next run, without causing one. A job follows the state in this way.
    pub(crate) fn wake_on_next_run(&mut self) {
        self.tasks.waits.follow_run(self.task.id);
    }

    /// Lets the host and other tasks run before this one continues.
    pub(crate) fn yield_now<T>(&mut self) -> Poll<T> {
        self.tasks.defer(self.task.id);
        Poll::Pending
    }
}

/// The client of a call.
impl Context<'_> {
    pub(crate) fn caller(&self) -> &Caller {
        &self.task.caller
    }

    /// Returns the identity that admission has verified.
    pub(crate) fn login(&self) -> &Login {
        &self.task.login
    }

    /// Checks a permission with the users and roles that this member has now.
    pub(crate) fn check(
        &self,
        permission: impl FnOnce(&Auth, Option<&str>) -> Result<(), AuthError>,
    ) -> Result<(), AuthError> {
        let users = self.state().users();
        if users.is_enabled() { permission(users, self.login().user(users)?) } else { Ok(()) }
    }

    /// Passes admission again before the next poll, with a new policy. The call must have no change in
    /// progress, because a rejection may say that nothing was done.
    pub(crate) fn readmit<T>(&mut self) -> Poll<T> {
        self.task.needs_admission = true;
        self.tasks.wake(self.task.id);
        Poll::Pending
    }

    /// Sets the result for the audit log. A call needs this if its response is an error of its own API.
    pub(crate) fn audit(&mut self, result: AuditResult) {
        self.task.audit = Some(result);
    }

    /// Takes the client's next message. A new one wakes the task.
    pub(crate) fn next_message(&mut self) -> Option<Message> {
        self.task.messages.pop_front()
    }

    /// Sends a response that is not the last.
    pub(crate) fn send(&mut self, response: Response) {
        self.count_part(&response);
        self.task.unread += 1;
        self.out.outputs.push((self.task.id, Output::Part(response)));
    }

    /// Waits until the client has taken all responses. This is the backpressure of a stream.
    pub(crate) fn credit(&self) -> Poll<()> {
        if self.task.unread == 0 { Poll::Ready(()) } else { Poll::Pending }
    }
}

/// The client's account. Its work and memory are in [`cost`](super::cost).
impl Context<'_> {
    pub(crate) fn client(&self) -> &Client {
        &self.task.account.client
    }

    /// Charges this call and its connection to a user whose login was verified.
    pub(crate) fn charge_to(&mut self, user: &str) {
        if self.caller().last_user.as_deref() == Some(user) {
            return;
        }
        let user = Arc::<str>::from(user);
        self.env.on_login(self.task.caller.connection, &user);
        self.task.caller.last_user = Some(Arc::clone(&user));
        let account = Account::of_user(self.task.share, user, self.caller(), self.state().users());
        self.tasks.set_account(self.task, account);
    }

    /// Returns the time at which work that enters a queue now is dropped. It leaves a quarter of the client's
    /// remaining time, because an overloaded member would otherwise finish everything just too late.
    pub(crate) fn queue_deadline(&self) -> Time {
        // A call may have to clean up after its deadline.
        let deadline = self.caller().deadline.filter(|deadline| *deadline > self.now);
        let left = deadline.map_or(self.config.request_timeout, |it| it.since(self.now));
        self.now + left / 4 * 3
    }
}
