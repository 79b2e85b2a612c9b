//! Requests that wait for a lock or a claim to change.

use super::context::Context;
use super::wait::{Halt, Wait};
use crate::member::TaskId;
use crate::member::tasks::Tasks;
use std::collections::{BTreeMap, BTreeSet};
use std::task::{Poll, ready};
use synod_locks::{Changes, Topic};
use synod_protocols::Time;

/// The waiting calls. Each has one topic, so the limit of connections also bounds this.
#[derive(Default)]
pub(in crate::member) struct LockWaiters {
    calls: BTreeMap<Topic, BTreeSet<TaskId>>,
    topics: BTreeMap<TaskId, Topic>,
}

impl LockWaiters {
    /// Wakes the calls that the changes concern. It must run before all calls, so that none misses a change.
    pub(in crate::member) fn wake(&self, changes: Changes, tasks: &mut Tasks) {
        match changes {
            Changes::Only(topics) => {
                topics
                    .iter()
                    .filter_map(|topic| self.calls.get(topic))
                    .flatten()
                    .for_each(|id| tasks.defer(*id));
            }
            Changes::Everything => self.topics.keys().for_each(|id| tasks.defer(*id)),
        }
    }

    pub(super) fn leave(&mut self, call: TaskId) {
        let Some(topic) = self.topics.remove(&call) else { return };
        let calls = self.calls.get_mut(&topic).expect("both maps have the same calls");
        calls.remove(&call);
        if calls.is_empty() {
            self.calls.remove(&topic);
        }
    }

    fn enter(&mut self, call: TaskId, topic: Topic) {
        self.leave(call);
        self.calls.entry(topic.clone()).or_default().insert(call);
        self.topics.insert(call, topic);
    }
}

/// Waits for a condition that depends only on `topic`, but not beyond `deadline`.
///
/// The wait also ends with the leader, because this member may be cut off and never see the change. The
/// client's next request finds that out.
pub(super) fn wait_for(
    cx: &mut Context<'_, '_>,
    topic: Topic,
    deadline: Time,
    is_met: impl Fn(&Context<'_, '_>) -> Result<bool, Halt> + 'static,
) -> Wait<()> {
    let call = cx.id();
    let leader = cx.conditions.leader;
    cx.services.http.lock_waiters.enter(call, topic);

    Wait::new(move |cx| {
        if ready!(cx.read(&is_met))? || cx.conditions.leader != leader {
            return Poll::Ready(Ok(()));
        }
        cx.wake_on_leader_change();
        cx.until(deadline).map(Ok)
    })
}
