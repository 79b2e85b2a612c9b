//! Changes in other groups.
//!
//! While calls wait for keys of another group, one job follows that group's changed keys with a long poll,
//! however many calls there are. Its position is an index of that group's log, so it can continue at any
//! member. For what has happened before a call began, the job asks a member that has applied at least that
//! position. Every later change is in the feed, so none is missed.

use super::super::groups::{LinkError, LinkRequest, LinkResponse, Rpc};
use super::super::tasks::Tasks;
use super::super::{Context, Job, TaskId};
use std::collections::{BTreeSet, VecDeque};
use std::mem;
use std::task::{Poll, ready};
use std::time::Duration;
use synod_keyspaces::{ChangedKeys, Group, GroupId, Watched};
use synod_protocols::Time;
use synod_protocols::log::Index;

/// Time after which a member responds although nothing has changed, so that its failure is noticed.
const IDLE_WAIT: Duration = Duration::from_secs(2);
/// Pause before the next member is asked.
const PAUSE: Duration = Duration::from_millis(100);
/// Number of failed requests in a row after which the feed wakes its calls, and begins anew.
const FAILURES_MAX: usize = 10;
/// Number of calls that one request checks. Others wait for the next one.
const CHECKS_MAX: usize = 128;
/// Size of the recent changes that a member keeps, in bytes. A feed that needs older ones wakes all its calls.
const RECENT_BYTES_MAX: u64 = 1 << 20;

/// The calls that wait for one other group.
pub(super) struct Subscribers {
    job: TaskId,
    all: BTreeSet<TaskId>,
    /// Those whose keys may have changed before they began.
    unchecked: BTreeSet<TaskId>,
}

impl Subscribers {
    pub(super) fn remove(&mut self, call: TaskId) {
        self.all.remove(&call);
        self.unchecked.remove(&call);
    }
}

/// Lets the changes of another group wake the running call.
pub(super) fn subscribe(cx: &mut Context<'_>, group: GroupId) {
    let call = cx.id();
    let member = cx.config.id.0 as usize;
    let subscribers = cx.services.watches.feeds.entry(group).or_insert_with(|| {
        let feed = Feed {
            group,
            member,
            failures: 0,
            paused_until: Time::ZERO,
            position: None,
            poll: None,
            check: None,
        };
        Subscribers { job: cx.tasks.spawn(feed), all: BTreeSet::new(), unchecked: BTreeSet::new() }
    });
    subscribers.all.insert(call);
    subscribers.unchecked.insert(call);
    cx.tasks.wake(subscribers.job);
}

/// The job that follows one other group.
struct Feed {
    group: GroupId,
    /// Selects the member to ask.
    member: usize,
    /// Number of failed requests since the last changes have arrived.
    failures: usize,
    paused_until: Time,
    /// The log index up to which all changes have been passed on; `None` before the first response.
    position: Option<Index>,
    poll: Option<Rpc>,
    check: Option<(Rpc, Vec<TaskId>)>,
}

impl Job for Feed {
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        self.receive_changes(cx);
        self.receive_check(cx);

        // A removed group has no ranges, and their moves have woken all calls.
        let layout = cx.state().keyspaces().membership().map(|it| &it.layout);
        let owner = layout.and_then(|it| it.group(self.group)).filter(|it| !it.endpoints.is_empty()).cloned();
        let is_idle = self.poll.is_none() && subscribers(cx, self.group).all.is_empty();
        let Some(owner) = owner.filter(|_| !is_idle) else {
            cx.services.watches.feeds.remove(&self.group);
            return Poll::Ready(());
        };

        ready!(cx.until(self.paused_until));
        if self.send_requests(cx, &owner) { Job::poll(self, cx) } else { Poll::Pending }
    }
}

impl Feed {
    /// Sends the requests that are missing. Returns true if there was one.
    fn send_requests(&mut self, cx: &mut Context<'_>, owner: &Group) -> bool {
        let endpoint = &owner.endpoints[self.member % owner.endpoints.len()];
        let timeout = cx.config.groups.call_timeout;
        if self.poll.is_none() {
            let request = LinkRequest::Changes { after: self.position };
            self.poll = Some(Rpc::send(cx, endpoint, Some(owner.key), request, IDLE_WAIT + timeout));
            return true;
        }

        let calls: Vec<_> = subscribers(cx, self.group).unchecked.iter().take(CHECKS_MAX).copied().collect();
        let Some(applied) = self.position.filter(|_| self.check.is_none() && !calls.is_empty()) else {
            return false;
        };
        let watched = calls.iter().map(|call| cx.services.watches.waiting[call].clone()).collect();
        let request = LinkRequest::HasChanged { applied, watched };
        self.check = Some((Rpc::send(cx, endpoint, Some(owner.key), request, timeout), calls));
        true
    }

    fn receive_changes(&mut self, cx: &mut Context<'_>) {
        let Some(Poll::Ready(response)) = self.poll.as_ref().map(|rpc| rpc.poll(cx)) else { return };
        self.poll = None;
        let Ok(LinkResponse::Changes { applied, changed }) = response else { return self.fail_over(cx) };

        self.position = Some(applied);
        self.failures = 0;
        if changed.keys().is_none() {
            self.wake_all(cx);
        }
        cx.services.watches.wake_matching(&changed, cx.tasks);
    }

    fn receive_check(&mut self, cx: &mut Context<'_>) {
        let Some(Poll::Ready(response)) = self.check.as_ref().map(|(rpc, _)| rpc.poll(cx)) else { return };
        let calls = self.check.take().map(|(_, calls)| calls).unwrap_or_default();
        let Ok(LinkResponse::HasChanged { answers }) = response else { return self.fail_over(cx) };

        for (call, has_changed) in calls.into_iter().zip(answers) {
            if subscribers(cx, self.group).unchecked.remove(&call) && has_changed {
                cx.services.watches.wake(vec![call], cx.tasks);
            }
        }
    }

    fn fail_over(&mut self, cx: &mut Context<'_>) {
        self.member += 1;
        self.paused_until = cx.now + PAUSE;
        self.failures += 1;
        // The clients should learn that the group is down. If it was recovered, it may lack the position.
        if self.failures >= FAILURES_MAX {
            self.failures = 0;
            self.position = None;
            self.wake_all(cx);
        }
    }

    fn wake_all(&self, cx: &mut Context<'_>) {
        let all = subscribers(cx, self.group).all.iter().copied().collect();
        cx.services.watches.wake(all, cx.tasks);
    }
}

fn subscribers<'a>(cx: &'a mut Context<'_>, group: GroupId) -> &'a mut Subscribers {
    cx.services.watches.feeds.get_mut(&group).expect("only its job removes a feed")
}

/// The last changes that this member has applied.
#[derive(Default)]
pub(super) struct Recent {
    /// Changed keys, each list with an index that is not below those of its entries.
    lists: VecDeque<(Index, ChangedKeys)>,
    bytes: u64,
    /// The lists have all changes after this index.
    complete_after: Index,
    /// The long polls that wait for the next change.
    polls: BTreeSet<TaskId>,
}

impl Recent {
    pub(super) fn add(&mut self, applied: Index, changed: ChangedKeys, has_groups: bool, tasks: &mut Tasks) {
        if changed.is_empty() {
            return;
        }
        mem::take(&mut self.polls).into_iter().for_each(|call| tasks.wake(call));
        if changed.keys().is_none() || !has_groups {
            *self = Recent { complete_after: applied, ..Recent::default() };
            return;
        }

        self.bytes += changed.bytes();
        self.lists.push_back((applied, changed));
        while self.bytes > RECENT_BYTES_MAX
            && let Some((index, dropped)) = self.lists.pop_front()
        {
            self.bytes -= dropped.bytes();
            self.complete_after = index;
        }
    }

    fn after(&self, position: Index) -> ChangedKeys {
        let mut changed = ChangedKeys::default();
        if position < self.complete_after {
            changed.lose();
            return changed;
        }
        let first = self.lists.partition_point(|(index, _)| *index <= position);
        self.lists.range(first..).for_each(|(_, list)| changed.extend(list));
        changed
    }
}

/// Serves [`LinkRequest::Changes`]. `deadline` is empty at first.
pub(in crate::member) fn serve_changes(
    cx: &mut Context<'_>,
    after: Option<Index>,
    deadline: &mut Option<Time>,
) -> Poll<Result<LinkResponse, LinkError>> {
    let call = cx.id();
    let deadline = *deadline.get_or_insert(cx.now + IDLE_WAIT);
    cx.services.watches.recent.polls.remove(&call);
    ready!(catch_up(cx, after.unwrap_or_default(), deadline))?;

    let changed = after.map(|after| cx.services.watches.recent.after(after));
    if changed.as_ref().is_some_and(ChangedKeys::is_empty) && cx.until(deadline).is_pending() {
        cx.services.watches.recent.polls.insert(call);
        return Poll::Pending;
    }
    Poll::Ready(Ok(LinkResponse::Changes {
        applied: cx.replica.applied(),
        changed: changed.unwrap_or_default(),
    }))
}

/// Forgets the running call's long poll, if it has one.
pub(in crate::member) fn end_changes(cx: &mut Context<'_>) {
    let call = cx.id();
    cx.services.watches.recent.polls.remove(&call);
}

/// Serves [`LinkRequest::HasChanged`]. `deadline` is empty at first.
pub(in crate::member) fn serve_check(
    cx: &mut Context<'_>,
    (applied, watched): (Index, &[Watched]),
    deadline: &mut Option<Time>,
) -> Poll<Result<LinkResponse, LinkError>> {
    let deadline = *deadline.get_or_insert(cx.now + cx.config.groups.call_timeout);
    ready!(catch_up(cx, applied, deadline))?;

    let answers = ready!(cx.without_waiting(|cx| {
        let mut examined = 0;
        let mut answers = Vec::new();
        let check =
            |it| cx.state().keyspaces().may_have_changed(it, &mut examined).map(|it| answers.push(it));
        cx.state().map().read_each(watched.iter().take(CHECKS_MAX), check).map(|()| answers)
    }));
    Poll::Ready(match answers {
        Ok(answers) => Ok(LinkResponse::HasChanged { answers }),
        Err(error) => {
            cx.on_state_error("the versions of a key", error);
            Err(LinkError::Refused("the member cannot read its state"))
        }
    })
}

/// Waits for a log index. A member without a leader may stay behind for ever, so it refuses.
fn catch_up(cx: &mut Context<'_>, index: Index, deadline: Time) -> Poll<Result<(), LinkError>> {
    if cx.conditions.leader.is_none() {
        return Poll::Ready(Err(LinkError::Refused("the member has no leader")));
    }
    cx.wake_on_leader_change();
    super::super::session::catch_up(cx, index, deadline)
        .map_err(|_| LinkError::Refused("the member is behind"))
}
