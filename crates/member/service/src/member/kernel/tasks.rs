//! The scheduler: all tasks of a member, and the events that they wait for.
//!
//! A run first polls the jobs that can continue. Calls then take [fair](super::sharing) turns until the run
//! has done enough work, and at most one long step ends it. The host serves the replica between two runs, so
//! replication never waits for a backlog of requests. The [reader threads](super::reads) have turns of their
//! own.

mod proposals;
mod readers;
mod waits;

use super::admission::Denial;
use super::cost::Granted;
use super::reads::Fetches;
use super::sharing::{self, Account, FairQueue, Place, Record, RoomWaiters, Share, Window};
use super::{AuditResult, Caller, Completion, Environment, FIRST_TICKET, Job, Message, Outbox, TaskId};
use crate::Machine;
use readers::Readers;
use std::collections::{BTreeMap, VecDeque};
use std::mem;
use std::task::Poll;
use std::time::Duration;
use synod_auth::Login;
use synod_protocols::Time;
use synod_protocols::log::{Index, Ticket};
use synod_replica::{ClientError, Outcome, Reply, StateMachine};
use waits::Waits;

/// Minimum charge for a poll.
const POLL_WORK: Duration = Duration::from_micros(2);
/// Maximum length of the pause after a long step. Below it, the pause is as long as the step, so that the
/// host has half of the time for replication and for its connections, whose work the member cannot see.
const PAUSE_MAX: Duration = Duration::from_millis(500);
/// Size from which a command's result does not wait for a turn, in bytes. Only the front end counts its
/// memory.
const LARGE_RESULT_BYTES: usize = 16 << 10;
/// Id of the first job.
const FIRST_JOB: u64 = 1 << 63;

pub(crate) struct Tasks {
    entries: BTreeMap<TaskId, Entry>,
    jobs_spawned: u64,
    /// Receivers of replies and completions.
    tickets: BTreeMap<Ticket, TaskId>,
    tickets_issued: u64,

    /// Tasks that need no turn: jobs, and calls whose poll frees memory or the window.
    urgent: VecDeque<TaskId>,
    turns: FairQueue,
    long_steps: FairQueue,
    readers: Readers,
    /// Tasks that join the queue in the next run.
    deferred: Vec<TaskId>,
    pub waits: Waits,
    pub window: Window,
    pub room_waiters: RoomWaiters,
    /// The one call whose working memory may grow without room, so that growing calls cannot deadlock.
    pub overdrawn: Option<TaskId>,

    run: Run,
    run_work_max: Duration,
    /// End of the pause after the last long step.
    pauses_until: Time,
}

/// Progress of the current run.
#[derive(Default)]
struct Run {
    now: Time,
    /// Work of calls.
    work: Duration,
    has_made_long_step: bool,
    /// True if the work of that step will be done once more.
    is_long_step_repeated: bool,
    reader_turns: usize,
    /// Account of the last turn. It pays for the jobs that its call has woken.
    last_turn: Option<Account>,
}

struct Entry {
    /// `None` during its poll.
    task: Option<Box<Task>>,
    /// A copy of the task's account, because a task can be woken during its poll.
    account: Account,
    /// Time since which it waits for its poll.
    ready_since: Option<Time>,
    is_deferred: bool,
}

/// The reason for a poll, with the account that pays for it.
pub(crate) enum Turn {
    Urgent,
    Short(Account),
    Long(Account),
    /// A reader thread is free.
    Reader(Account),
}

/// Position of a woken call.
#[derive(Clone, Copy)]
pub(crate) enum Priority {
    Normal,
    /// Before the new calls of its connection.
    Resumed,
    /// In the next run, whatever its client has used.
    Urgent,
}

pub(crate) struct Task<J: ?Sized = dyn Job> {
    pub state: TaskState,
    /// A job, or a call behind its admission.
    pub work: J,
}

/// A task's client, and the inputs that it has not taken yet.
#[derive(Default)]
pub(crate) struct TaskState {
    pub id: TaskId,
    pub caller: Caller,
    pub login: Login,
    pub account: Account,
    /// Share of the request if its client is an ordinary user.
    pub share: Share,
    pub record: Record,
    /// Estimated work that the current poll causes outside of the member.
    pub charged: Duration,
    pub place: Option<Place>,
    pub granted: Granted,
    /// Number of attempts of its current [trial](super::trial) that have reached their limit.
    pub failed_trials: u64,
    pub fetches: Fetches,
    pub needs_admission: bool,
    pub denial: Denial,
    pub audit: Option<AuditResult>,
    /// Number of keys that the call has deleted, for the audit log. With 0, it gets no record.
    pub deleted_keys: Option<u64>,
    /// True if another call audits and counts the request, because it is forwarded or sent again.
    pub is_reported_elsewhere: bool,
    pub is_cancelled: bool,
    /// Number of responses that the client has not taken.
    pub unread: usize,
    pub messages: VecDeque<Message>,
    pub replies: VecDeque<Reply<Machine>>,
    pub effects: BTreeMap<Ticket, Option<Completion>>,
    timer: Option<Time>,
    index: Option<Index>,
    long_step: Permit,
    reader_turn: Permit,
}

/// A task's claim to a long step or to a reader thread. It is granted for one poll.
#[derive(Clone, Copy, Default, PartialEq)]
enum Permit {
    #[default]
    Unwanted,
    Queued(Time),
    Granted,
}

/// The interface for services.
impl Tasks {
    /// Starts a job.
    pub(crate) fn spawn(&mut self, job: impl Job + 'static) -> TaskId {
        let id = TaskId(FIRST_JOB + self.jobs_spawned);
        self.jobs_spawned += 1;
        self.insert(TaskState { id, ..TaskState::default() }, job);
        id
    }

    /// Polls a job in this run, or a call in its next turn. Does nothing if the task has ended.
    pub(crate) fn wake(&mut self, id: TaskId) {
        self.deliver(id, Priority::Normal, |_| {});
    }

    /// Polls a task in one of the next runs. Use this to wake many tasks.
    pub(crate) fn defer(&mut self, id: TaskId) {
        if self.entries.get_mut(&id).is_some_and(|entry| !mem::replace(&mut entry.is_deferred, true)) {
            self.deferred.push(id);
        }
    }
}

/// The interface for the member.
impl Tasks {
    pub(crate) fn new(config: sharing::Config, request_timeout: Duration) -> Tasks {
        Tasks {
            entries: BTreeMap::new(),
            jobs_spawned: 0,
            tickets: BTreeMap::new(),
            tickets_issued: 0,
            urgent: VecDeque::new(),
            turns: FairQueue::default(),
            long_steps: FairQueue::default(),
            readers: Readers::new(config.readers_max),
            deferred: Vec::new(),
            waits: Waits::default(),
            window: Window::new(config.window_work, request_timeout),
            room_waiters: RoomWaiters::default(),
            overdrawn: None,
            run: Run::default(),
            run_work_max: config.run_work,
            pauses_until: Time::ZERO,
        }
    }

    pub(crate) fn begin_run(&mut self, now: Time) {
        self.run = Run { now, ..Run::default() };
        self.window.begin_run(now);
        for completion in mem::take(&mut self.readers.ended) {
            let work = self.readers.end(now, completion.id());
            self.complete(completion, work);
        }
    }

    pub(crate) fn insert_call(
        &mut self,
        id: TaskId,
        caller: Caller,
        share: Share,
        account: Account,
        call: impl Job + 'static,
    ) {
        self.insert(TaskState { id, caller, share, account, ..TaskState::default() }, call);
    }

    /// Gives a task an input, and wakes it.
    pub(crate) fn deliver(&mut self, id: TaskId, priority: Priority, input: impl FnOnce(&mut TaskState)) {
        let Some(entry) = self.entries.get_mut(&id) else { return };
        if let Some(task) = &mut entry.task {
            input(&mut task.state);
        }
        match priority {
            Priority::Urgent => self.urgent.push_back(id),
            _ if entry.ready_since.is_some() => {}
            _ if is_job(id) => self.urgent.push_back(id),
            Priority::Resumed => self.turns.resume(&entry.account, id),
            Priority::Normal => self.turns.push(&entry.account, id),
        }
        entry.ready_since.get_or_insert(self.run.now);
    }

    pub(crate) fn on_reply(&mut self, reply: Reply<Machine>) {
        let was_in_log =
            matches!(reply.outcome, Outcome::Applied { .. } | Outcome::Failed(ClientError::Timeout));
        self.window.on_reply(reply.ticket, was_in_log);
        let Some(id) = self.tickets.remove(&reply.ticket) else { return };
        let priority = match &reply.outcome {
            Outcome::Applied { response, .. } if Machine::response_bytes(response) >= LARGE_RESULT_BYTES => {
                Priority::Urgent
            }
            _ => Priority::Resumed,
        };
        self.deliver(id, priority, |task| task.replies.push_back(reply));
    }

    pub(crate) fn on_completed(&mut self, completion: Completion) {
        if self.readers.is_running(completion.id()) {
            self.readers.ended.push(completion);
        } else {
            self.complete(completion, Duration::ZERO);
        }
    }

    fn complete(&mut self, completion: Completion, work: Duration) {
        let ticket = completion.id();
        if let Some(id) = self.tickets.remove(&ticket) {
            self.deliver(id, Priority::Resumed, |task| {
                task.record.work += work;
                task.effects.insert(ticket, Some(completion));
            });
        }
    }

    pub(crate) fn on_leader_change(&mut self) {
        self.waits.take_leader_followers().into_iter().for_each(|id| self.wake_in_turn(id));
    }

    /// Polls all tasks in this run, so that none misses a quarantine or the stop. That ignores the shares, so
    /// it is only for events that make the calls fail, which takes little work.
    pub(crate) fn wake_all(&mut self) {
        for id in Vec::from_iter(self.entries.keys().copied()) {
            self.deliver(id, Priority::Urgent, |_| {});
        }
    }

    pub(crate) fn defer_all(&mut self) {
        Vec::from_iter(self.entries.keys().copied()).into_iter().for_each(|id| self.wake_in_turn(id));
    }

    /// Wakes the tasks whose wait is over.
    pub(crate) fn wake_due(&mut self, applied: Index, env: &dyn Environment) {
        let now = self.run.now;
        while let Some(id) = self.waits.pop_run_follower() {
            if let Some(entry) = self.entries.get_mut(&id) {
                entry.ready_since.get_or_insert(now);
                self.urgent.push_front(id);
            }
        }
        while let Some(id) = self.waits.pop_applied(applied) {
            self.deliver(id, Priority::Resumed, |task| task.index = None);
        }
        while let Some(id) = self.waits.pop_timer(now) {
            self.deliver(id, Priority::Normal, |task| task.timer = None);
            self.refuse_expired(id);
        }
        for id in self.room_waiters.check(now, |connection, bytes| env.has_room(connection, bytes)) {
            self.deliver(id, Priority::Resumed, |_| {});
        }
        for id in mem::take(&mut self.deferred) {
            if let Some(entry) = self.entries.get(&id) {
                self.turns.push(&Account { share: Share::Deferred, ..entry.account.clone() }, id);
            }
        }
    }

    /// Takes the next task to poll. The member then charges it, and puts it back or removes it.
    pub(crate) fn take_ready(&mut self) -> Option<(Box<Task>, Turn)> {
        loop {
            let (id, turn) = self.next_turn()?;
            let Some(Entry { task: Some(task), ready_since, is_deferred, .. }) = self.entries.get_mut(&id)
            else {
                continue;
            };
            let since = match &turn {
                Turn::Long(_) => task.state.long_step.grant(),
                Turn::Reader(_) => task.state.reader_turn.grant(),
                Turn::Short(Account { share: Share::Deferred, .. }) => {
                    mem::take(is_deferred).then_some(self.run.now)
                }
                _ => ready_since.take(),
            };
            if let Some(since) = since {
                self.count_wait(id, since);
                return Some((self.entries.get_mut(&id)?.task.take()?, turn));
            }
        }
    }

    /// Charges a task for its poll, which has taken the time `measured`.
    pub(crate) fn charge(&mut self, task: &mut TaskState, turn: Turn, measured: Duration) {
        let work = measured.max(POLL_WORK) + mem::take(&mut task.charged);
        task.record.work += work;
        match turn {
            Turn::Urgent if !is_job(task.id) => self.turns.charge(&task.account, measured),
            Turn::Urgent => {
                if let Some(account) = &self.run.last_turn {
                    self.turns.charge(account, measured);
                    self.run.work += measured;
                    if self.run.has_made_long_step {
                        self.long_steps.charge(account, measured);
                    }
                }
            }
            Turn::Short(account) | Turn::Reader(account) => {
                self.turns.charge(&account, work);
                self.run.work += work;
                self.run.last_turn = Some(account);
            }
            Turn::Long(account) => {
                let work = if self.run.is_long_step_repeated { work + measured } else { work };
                self.long_steps.charge(&account, work);
                self.run.last_turn = Some(account);
                self.run.work += work;
                self.run.has_made_long_step = true;
            }
        }
        if self.run.has_made_long_step {
            self.pauses_until = self.run.now + self.run.work + self.run.work.min(PAUSE_MAX);
        }
    }

    pub(crate) fn put_back(&mut self, mut task: Box<Task>) {
        for permit in [&mut task.state.long_step, &mut task.state.reader_turn] {
            if *permit == Permit::Granted {
                *permit = Permit::Unwanted;
            }
        }
        if let Some(expiry) = self.window.expiry(task.state.id) {
            self.waits.set_timer(&mut task.state, expiry);
        }
        let entry = self.entries.get_mut(&task.state.id).expect("a task keeps its entry during its poll");
        entry.task = Some(task);
    }

    /// Removes a task. The tickets of its requests stay until their replies, which always come.
    pub(crate) fn remove(&mut self, task: &TaskState, out: &mut Outbox) {
        self.entries.remove(&task.id);
        self.waits.remove(task);
        self.room_waiters.leave(task.place);
        self.refuse_all(task.id);
        for ticket in task.effects.keys() {
            self.tickets.remove(ticket);
            out.abandoned.push(*ticket);
        }
    }

    pub(crate) fn deadline(&self) -> Option<Time> {
        let has_work = !self.urgent.is_empty() || !self.turns.is_empty() || !self.deferred.is_empty();
        let times = [
            (has_work || self.readers.has_turn() || !self.readers.ended.is_empty()).then_some(Time::ZERO),
            (!self.long_steps.is_empty()).then_some(self.pauses_until),
            self.waits.deadline(),
            self.room_waiters.deadline(),
        ];
        times.into_iter().flatten().min()
    }

    pub(crate) fn sleeps_until(&self, id: TaskId) -> Option<Time> {
        let entry =
            self.entries.get(&id).filter(|entry| entry.ready_since.is_none() && !entry.is_deferred)?;
        let state = &entry.task.as_ref()?.state;
        let is_busy = state.unread > 0
            || matches!(state.long_step, Permit::Queued(_))
            || matches!(state.reader_turn, Permit::Queued(_))
            || state.place.is_some()
            || self.tickets.values().any(|task| *task == id);
        (!is_busy).then(|| state.timer.unwrap_or(Time(u64::MAX)))
    }

    pub(crate) fn tickets_open(&self) -> usize {
        self.tickets.len()
    }
}

/// The interface for the context.
impl Tasks {
    pub(crate) fn ticket(&mut self, receiver: Option<TaskId>) -> Ticket {
        let ticket = Ticket(FIRST_TICKET.0 + self.tickets_issued);
        self.tickets_issued += 1;
        self.tickets.extend(receiver.map(|id| (ticket, id)));
        ticket
    }

    pub(crate) fn set_account(&mut self, task: &mut TaskState, account: Account) {
        self.entries.entry(task.id).and_modify(|entry| entry.account = account.clone());
        task.account = account;
    }

    pub(crate) fn close_ticket(&mut self, ticket: Ticket) {
        self.tickets.remove(&ticket);
    }

    pub(super) fn long_step(&mut self, task: &mut TaskState) -> Poll<()> {
        task.long_step.poll(&mut self.long_steps, &task.account, task.id, self.run.now)
    }

    /// Counts the current long step twice, so that its repetition does not fill the pause after it.
    pub(crate) fn repeat_long_step(&mut self) {
        self.run.is_long_step_repeated = true;
    }

    pub(crate) fn reader_turn(&mut self, task: &mut TaskState) -> Poll<()> {
        task.reader_turn.poll(&mut self.readers.waiting, &task.account, task.id, self.run.now)
    }

    /// Occupies a reader thread until the completion with this ticket.
    pub(crate) fn on_read_begun(&mut self, task: &TaskState, ticket: Ticket) {
        self.readers.begin(self.run.now, ticket, &task.account);
    }
}

impl Tasks {
    fn insert(&mut self, mut state: TaskState, work: impl Job + 'static) {
        let id = state.id;
        let account = state.account.clone();
        state.record.arrived = self.run.now;
        let task: Option<Box<Task>> = Some(Box::new(Task { state, work }));
        let old = self.entries.insert(id, Entry { task, account, ready_since: None, is_deferred: false });
        assert!(old.is_none(), "the host never repeats the id of a call");
        self.wake(id);
    }

    fn wake_in_turn(&mut self, id: TaskId) {
        if is_job(id) { self.wake(id) } else { self.defer(id) }
    }

    fn next_turn(&mut self) -> Option<(TaskId, Turn)> {
        if let Some(id) = self.urgent.pop_front() {
            return Some((id, Turn::Urgent));
        }
        // Such a turn is short, and keeps a thread busy for much longer.
        if self.readers.has_turn() && self.run.reader_turns < self.readers.threads() {
            self.run.reader_turns += 1;
            return self.readers.next_turn().map(|(account, id)| (id, Turn::Reader(account)));
        }
        if self.run.work < self.run_work_max
            && let Some((account, id)) = self.turns.pop()
        {
            return Some((id, Turn::Short(account)));
        }
        if self.run.has_made_long_step || self.run.now < self.pauses_until {
            return None;
        }
        self.long_steps.pop().map(|(account, id)| (id, Turn::Long(account)))
    }

    fn count_wait(&mut self, id: TaskId, since: Time) {
        let waited = self.run.now.since(since);
        if !waited.is_zero()
            && let Some(Entry { task: Some(task), .. }) = self.entries.get_mut(&id)
        {
            task.state.record.queued += waited;
        }
    }
}

impl Permit {
    /// Uses the permit if it is granted, and otherwise waits for it in `queue`.
    fn poll(&mut self, queue: &mut FairQueue, account: &Account, task: TaskId, now: Time) -> Poll<()> {
        match self {
            Permit::Unwanted => {
                *self = Permit::Queued(now);
                queue.push(account, task);
            }
            Permit::Queued(_) => {}
            Permit::Granted => {
                *self = Permit::Unwanted;
                return Poll::Ready(());
            }
        }
        Poll::Pending
    }

    /// Returns the time since which the task has waited for it.
    fn grant(&mut self) -> Option<Time> {
        let Permit::Queued(since) = *self else { return None };
        *self = Permit::Granted;
        Some(since)
    }
}

impl Default for Tasks {
    fn default() -> Tasks {
        Tasks::new(sharing::Config::default(), Duration::from_secs(5))
    }
}

pub(crate) fn is_job(id: TaskId) -> bool {
    id.0 >= FIRST_JOB
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::member::{ConnectionId, EffectTicket};

    #[test]
    fn long_steps_pause_after_one_has_kept_a_job_busy() {
        let work = Duration::from_millis(100);
        let mut tasks = Tasks::new(sharing::Config::default(), Duration::from_secs(5));
        let mut call = TaskState::default();
        let mut job = TaskState { id: TaskId(FIRST_JOB), ..TaskState::default() };
        tasks.charge(&mut call, Turn::Long(Account::default()), Duration::ZERO);
        tasks.charge(&mut job, Turn::Urgent, work);
        assert!(tasks.long_step(&mut call).is_pending());

        tasks.begin_run(Time::ZERO + work * 3 / 2);
        assert!(tasks.next_turn().is_none());
        tasks.begin_run(Time::ZERO + work * 5 / 2);
        assert!(tasks.next_turn().is_some());
    }

    #[test]
    fn a_read_pays_for_its_whole_step_even_if_the_member_has_not_run_meanwhile() {
        let mut tasks = Tasks::default();
        let [slow, other] = [1, 2].map(|id| TaskState {
            account: Account { connection: ConnectionId(id), ..Account::default() },
            ..TaskState::default()
        });
        for (task, end_ms) in [(&slow, 50), (&other, 51)] {
            let ticket = tasks.ticket(None);
            tasks.on_read_begun(task, ticket);
            tasks.on_completed(EffectTicket::new(ticket).complete(()));
            tasks.begin_run(Time::from_millis(end_ms));
        }

        tasks.readers.waiting.push(&slow.account, TaskId(1));
        tasks.readers.waiting.push(&other.account, TaskId(2));
        assert_eq!(tasks.readers.waiting.pop().map(|(_, id)| id), Some(TaskId(2)));
    }

    #[test]
    fn turns_on_a_reader_thread_that_begin_no_step_starve_nobody() {
        let mut readers = Readers::new(1);
        let [idle, other] = [1, 2].map(|id| Account { connection: ConnectionId(id), ..Account::default() });
        readers.waiting.push(&idle, TaskId(1));
        readers.waiting.push(&other, TaskId(2));
        assert_eq!(readers.next_turn(), Some((idle.clone(), TaskId(1))));

        readers.waiting.push(&idle, TaskId(1));
        assert_eq!(readers.next_turn(), Some((other, TaskId(2))));
    }

    #[test]
    fn long_steps_leave_half_of_the_time_even_if_the_member_has_nothing_else_to_do() {
        let work = Duration::from_millis(30);
        let mut tasks = Tasks::default();
        let mut call = TaskState::default();
        tasks.charge(&mut call, Turn::Long(Account::default()), work);
        assert!(tasks.long_step(&mut call).is_pending());
        assert_eq!(tasks.deadline(), Some(Time::ZERO + 2 * work));

        tasks.begin_run(Time::ZERO);
        tasks.repeat_long_step();
        tasks.charge(&mut call, Turn::Long(Account::default()), work);
        assert_eq!(tasks.deadline(), Some(Time::ZERO + 4 * work));
    }
}
