//! Tasks that wait for a time, for an index of the log, for a change of leader or for the next run.

use super::TaskState;
use crate::member::TaskId;
use std::collections::BTreeSet;
use std::mem;
use synod_protocols::Time;
use synod_protocols::log::Index;

/// A task has at most one entry of each kind, which is removed when it is due.
#[derive(Default)]
pub(crate) struct Waits {
    timers: BTreeSet<(Time, TaskId)>,
    indexes: BTreeSet<(Index, TaskId)>,
    leader_followers: BTreeSet<TaskId>,
    run_followers: Vec<TaskId>,
}

/// The interface for the context.
impl Waits {
    pub(crate) fn set_timer(&mut self, task: &mut TaskState, time: Time) {
        keep_earliest(&mut self.timers, task.id, &mut task.timer, time);
    }

    pub(crate) fn set_index(&mut self, task: &mut TaskState, index: Index) {
        keep_earliest(&mut self.indexes, task.id, &mut task.index, index);
    }

    pub(crate) fn follow_leader(&mut self, id: TaskId) {
        self.leader_followers.insert(id);
    }

    pub(crate) fn follow_run(&mut self, id: TaskId) {
        if !self.run_followers.contains(&id) {
            self.run_followers.push(id);
        }
    }
}

/// The interface for the scheduler.
impl Waits {
    pub(super) fn pop_timer(&mut self, now: Time) -> Option<TaskId> {
        pop_due(&mut self.timers, now)
    }

    pub(super) fn pop_applied(&mut self, applied: Index) -> Option<TaskId> {
        pop_due(&mut self.indexes, applied)
    }

    pub(super) fn take_leader_followers(&mut self) -> BTreeSet<TaskId> {
        mem::take(&mut self.leader_followers)
    }

    pub(super) fn pop_run_follower(&mut self) -> Option<TaskId> {
        self.run_followers.pop()
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        self.timers.first().map(|(time, _)| *time)
    }

    /// Forgets a task that has ended.
    pub(super) fn remove(&mut self, task: &TaskState) {
        self.leader_followers.remove(&task.id);
        if let Some(time) = task.timer {
            self.timers.remove(&(time, task.id));
        }
        if let Some(index) = task.index {
            self.indexes.remove(&(index, task.id));
        }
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

fn pop_due<T: Copy + Ord>(queue: &mut BTreeSet<(T, TaskId)>, reached: T) -> Option<TaskId> {
    queue.first().filter(|(wanted, _)| *wanted <= reached)?;
    queue.pop_first().map(|(_, id)| id)
}
