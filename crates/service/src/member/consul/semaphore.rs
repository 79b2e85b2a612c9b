//! A fair semaphore for tasks.

use crate::member::TaskId;
use crate::member::tasks::Tasks;
use std::collections::{BTreeMap, BTreeSet};
use std::task::Poll;

#[derive(Default)]
pub(super) struct Semaphore {
    permits: usize,
    holders: BTreeSet<TaskId>,
    /// The waiting tasks in the order of their arrival, and the reverse mapping.
    queue: BTreeMap<u64, TaskId>,
    positions: BTreeMap<TaskId, u64>,
}

impl Semaphore {
    pub(super) fn new(permits: usize) -> Semaphore {
        Semaphore { permits, ..Semaphore::default() }
    }

    /// Waits until a task holds a permit. It must [release](Semaphore::release) before it ends.
    pub(super) fn acquire(&mut self, task: TaskId) -> Poll<()> {
        if self.holders.len() < self.permits || self.holders.contains(&task) {
            self.holders.insert(task);
            return Poll::Ready(());
        }
        let end = self.queue.last_key_value().map_or(0, |(last, _)| last + 1);
        self.queue.insert(*self.positions.entry(task).or_insert(end), task);
        Poll::Pending
    }

    /// Gives up a task's permit or its place in the queue, if it has either.
    pub(super) fn release(&mut self, task: TaskId, tasks: &mut Tasks) {
        if let Some(position) = self.positions.remove(&task) {
            self.queue.remove(&position);
        } else if self.holders.remove(&task)
            && let Some((_, next)) = self.queue.pop_first()
        {
            self.positions.remove(&next);
            self.holders.insert(next);
            tasks.wake(next);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_permit_goes_to_the_oldest_task_that_still_waits() {
        let mut semaphore = Semaphore::new(1);
        let tasks = [4, 3, 2, 1].map(TaskId);
        assert_eq!(tasks.map(|id| semaphore.acquire(id).is_ready()), [true, false, false, false]);
        semaphore.release(tasks[1], &mut Tasks::default());
        semaphore.release(tasks[0], &mut Tasks::default());
        assert_eq!(tasks.map(|id| semaphore.acquire(id).is_ready()), [false, false, true, false]);
    }
}
