//! The scheduler: all tasks of a member, and the events that they wait for.
//!
//! A task with a new input is polled in the next run. Work that one event can cause for thousands of tasks,
//! such as a change with many watchers, is *deferred* and spread over several runs.

use super::admission::Guarded;
use super::{AuditResult, Caller, Completion, FIRST_TICKET, Job, Message, Outbox, TaskId};
use crate::Machine;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::mem;
use std::task::Poll;
use synod_auth::Login;
use synod_protocols::Time;
use synod_protocols::log::{Index, Ticket};
use synod_replica::Reply;

/// Maximum number of deferred tasks in one run, and of expired timers. The others wait for the next run.
const DEFERRED_MAX: usize = 64;
/// Maximum number of long steps in one run. The others wait for the next run.
const LONG_STEPS_MAX: usize = 1;
/// Id of the first job.
const FIRST_JOB: u64 = 1 << 63;

#[derive(Default)]
pub(super) struct Tasks {
    entries: BTreeMap<TaskId, Entry>,
    jobs_spawned: u64,
    /// Receivers of replies and completions.
    tickets: BTreeMap<Ticket, TaskId>,
    tickets_issued: u64,

    ready: VecDeque<TaskId>,
    deferred: VecDeque<TaskId>,
    long_steps: VecDeque<TaskId>,
    timers: BTreeSet<(Time, TaskId)>,
    indexes: BTreeSet<(Index, TaskId)>,
    leader_followers: BTreeSet<TaskId>,
    run_followers: Vec<TaskId>,
}

struct Entry {
    /// `None` during its poll.
    task: Option<Box<Task>>,
    is_ready: bool,
    is_deferred: bool,
}

pub(super) struct Task {
    pub work: Work,
    pub state: TaskState,
}

#[expect(clippy::large_enum_variant, reason = "most tasks are calls")]
pub(super) enum Work {
    Call(Guarded),
    Job(Box<dyn Job>),
}

/// A task's client, and the inputs that it has not taken yet.
#[derive(Default)]
pub(super) struct TaskState {
    pub id: TaskId,
    pub caller: Caller,
    pub login: Login,
    pub needs_admission: bool,
    pub audit: Option<AuditResult>,
    pub is_cancelled: bool,
    /// Number of responses that the client has not taken.
    pub unread: usize,
    pub messages: VecDeque<Message>,
    pub replies: VecDeque<Reply<Machine>>,
    pub effects: BTreeMap<Ticket, Option<Completion>>,
    timer: Option<Time>,
    index: Option<Index>,
    long_step: LongStep,
}

#[derive(Clone, Copy, Default, PartialEq)]
enum LongStep {
    #[default]
    Unwanted,
    Queued,
    Granted,
}

/// The interface for services.
impl Tasks {
    /// Starts a job.
    pub(super) fn spawn(&mut self, job: impl Job + 'static) -> TaskId {
        let id = TaskId(FIRST_JOB + self.jobs_spawned);
        self.jobs_spawned += 1;
        self.insert(id, Caller::default(), Work::Job(Box::new(job)));
        id
    }

    /// Polls a task in this run, after those that are ready already. Does nothing if it has ended.
    pub(super) fn wake(&mut self, id: TaskId) {
        if self.entries.get_mut(&id).is_some_and(|entry| !mem::replace(&mut entry.is_ready, true)) {
            self.ready.push_back(id);
        }
    }

    /// Polls a task in one of the next runs. Use this to wake many tasks.
    pub(super) fn defer(&mut self, id: TaskId) {
        if self.entries.get_mut(&id).is_some_and(|entry| !mem::replace(&mut entry.is_deferred, true)) {
            self.deferred.push_back(id);
        }
    }
}

/// The interface for the member.
impl Tasks {
    pub(super) fn insert(&mut self, id: TaskId, caller: Caller, work: Work) {
        let task = Box::new(Task { work, state: TaskState { id, caller, ..TaskState::default() } });
        let old = self.entries.insert(id, Entry { task: Some(task), is_ready: true, is_deferred: false });
        assert!(old.is_none(), "the host never repeats the id of a call");
        self.ready.push_back(id);
    }

    /// Gives a task an input, and wakes it.
    pub(super) fn deliver(&mut self, id: TaskId, input: impl FnOnce(&mut TaskState)) {
        let Some(Entry { task: Some(task), is_ready, .. }) = self.entries.get_mut(&id) else { return };
        input(&mut task.state);
        if !mem::replace(is_ready, true) {
            self.ready.push_back(id);
        }
    }

    pub(super) fn on_reply(&mut self, reply: Reply<Machine>) {
        if let Some(id) = self.tickets.remove(&reply.ticket) {
            self.deliver(id, |task| task.replies.push_back(reply));
        }
    }

    pub(super) fn on_completed(&mut self, ticket: Ticket, completion: Completion) {
        if let Some(id) = self.tickets.remove(&ticket) {
            self.deliver(id, |task| _ = task.effects.insert(ticket, Some(completion)));
        }
    }

    pub(super) fn on_leader_change(&mut self) {
        for id in mem::take(&mut self.leader_followers) {
            if id.0 >= FIRST_JOB { self.wake(id) } else { self.defer(id) }
        }
    }

    pub(super) fn wake_all(&mut self) {
        Vec::from_iter(self.entries.keys().copied()).into_iter().for_each(|id| self.wake(id));
    }

    pub(super) fn defer_all(&mut self) {
        Vec::from_iter(self.entries.keys().copied()).into_iter().for_each(|id| self.defer(id));
    }

    /// Chooses the tasks of a run.
    pub(super) fn begin_run(&mut self, now: Time, applied: Index) {
        while let Some(id) = self.run_followers.pop() {
            if let Some(entry) = self.entries.get_mut(&id) {
                entry.is_ready = true;
                self.ready.push_front(id);
            }
        }
        while let Some(&(_, id)) = self.indexes.first().filter(|(index, _)| *index <= applied) {
            self.indexes.pop_first();
            self.deliver(id, |task| task.index = None);
        }
        for _ in 0..DEFERRED_MAX {
            let Some(&(_, id)) = self.timers.first().filter(|(time, _)| *time <= now) else { break };
            self.timers.pop_first();
            self.deliver(id, |task| task.timer = None);
        }
        for _ in 0..DEFERRED_MAX {
            let Some(id) = self.deferred.pop_front() else { break };
            self.entries.entry(id).and_modify(|entry| entry.is_deferred = false);
            self.wake(id);
        }
        for _ in 0..LONG_STEPS_MAX {
            let Some(id) = self.long_steps.pop_front() else { break };
            self.deliver(id, |task| task.long_step = LongStep::Granted);
        }
    }

    /// Takes the next task to poll. The member then [puts it back](Tasks::put_back) or removes it.
    pub(super) fn take_ready(&mut self) -> Option<Box<Task>> {
        loop {
            if let Some(entry) = self.entries.get_mut(&self.ready.pop_front()?)
                && mem::take(&mut entry.is_ready)
            {
                return entry.task.take();
            }
        }
    }

    pub(super) fn put_back(&mut self, mut task: Box<Task>) {
        if task.state.long_step == LongStep::Granted {
            task.state.long_step = LongStep::Unwanted;
        }
        let entry = self.entries.get_mut(&task.state.id).expect("a task keeps its entry during its poll");
        entry.task = Some(task);
    }

    /// Removes a task. The tickets of its requests stay until their replies, which always come.
    pub(super) fn remove(&mut self, task: &TaskState, out: &mut Outbox) {
        self.entries.remove(&task.id);
        self.leader_followers.remove(&task.id);
        if let Some(time) = task.timer {
            self.timers.remove(&(time, task.id));
        }
        if let Some(index) = task.index {
            self.indexes.remove(&(index, task.id));
        }
        for ticket in task.effects.keys() {
            self.tickets.remove(ticket);
            out.abandoned.push(*ticket);
        }
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        let is_idle = self.ready.is_empty() && self.deferred.is_empty() && self.long_steps.is_empty();
        if is_idle { self.timers.first().map(|(time, _)| *time) } else { Some(Time::ZERO) }
    }

    pub(super) fn sleeps_until(&self, id: TaskId) -> Option<Time> {
        let entry = self.entries.get(&id).filter(|entry| !entry.is_ready && !entry.is_deferred)?;
        let state = &entry.task.as_ref()?.state;
        let is_busy = state.unread > 0
            || matches!(state.long_step, LongStep::Queued)
            || self.tickets.values().any(|task| *task == id);
        (!is_busy).then(|| state.timer.unwrap_or(Time(u64::MAX)))
    }

    pub(super) fn tickets_open(&self) -> usize {
        self.tickets.len()
    }
}

/// The interface for the context.
impl Tasks {
    pub(super) fn ticket(&mut self, receiver: Option<TaskId>) -> Ticket {
        let ticket = Ticket(FIRST_TICKET.0 + self.tickets_issued);
        self.tickets_issued += 1;
        self.tickets.extend(receiver.map(|id| (ticket, id)));
        ticket
    }

    pub(super) fn close_ticket(&mut self, ticket: Ticket) {
        self.tickets.remove(&ticket);
    }

    pub(super) fn set_timer(&mut self, task: &mut TaskState, time: Time) {
        keep_earliest(&mut self.timers, task.id, &mut task.timer, time);
    }

    pub(super) fn set_index(&mut self, task: &mut TaskState, index: Index) {
        keep_earliest(&mut self.indexes, task.id, &mut task.index, index);
    }

    /// Returns the number of tasks that wait for a log index.
    pub(super) fn index_waiters(&self) -> usize {
        self.indexes.len()
    }

    pub(super) fn follow_leader(&mut self, id: TaskId) {
        self.leader_followers.insert(id);
    }

    pub(super) fn follow_run(&mut self, id: TaskId) {
        if !self.run_followers.contains(&id) {
            self.run_followers.push(id);
        }
    }

    pub(super) fn long_step(&mut self, task: &mut TaskState) -> Poll<()> {
        match mem::replace(&mut task.long_step, LongStep::Queued) {
            LongStep::Unwanted => self.long_steps.push_back(task.id),
            LongStep::Queued => {}
            LongStep::Granted => {
                task.long_step = LongStep::Unwanted;
                return Poll::Ready(());
            }
        }
        Poll::Pending
    }
}

/// Gives a task one entry in `queue`: the earlier of `current` and `wanted`.
fn keep_earliest<T: Copy + Ord>(
    queue: &mut BTreeSet<(T, TaskId)>,
    id: TaskId,
    current: &mut Option<T>,
    wanted: T,
) {
    if current.is_some_and(|current| current <= wanted) {
        return;
    }
    if let Some(later) = current.replace(wanted) {
        queue.remove(&(later, id));
    }
    queue.insert((wanted, id));
}
