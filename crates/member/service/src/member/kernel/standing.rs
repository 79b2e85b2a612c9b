//! The standing of this member's group among the others, which decides if it may serve a request.
//!
//! A further group serves only after it was added, and only with the first group's current users. A
//! recovered one must reconcile first. The jobs of the links between groups keep this state current.

use super::tasks::Tasks;
use super::{Context, Needs, Policy, Rejection, TaskId};
use crate::Machine;
use std::collections::BTreeMap;
use std::mem;
use std::task::Poll;
use std::time::Duration;
use synod_auth::Access;
use synod_keyspaces::{Group, GroupId, GroupKey, Layout};
use synod_protocols::{NodeId, Time};

/// Number of rounds without a response from any of its members after which the first group is unreachable.
const SILENT_ROUNDS_MAX: u32 = 3;

/// Duration of a refresh of the users at most, as a multiple of the timeout of a call between groups.
const REFRESH_TIMEOUTS: u32 = 3;

/// Reason why a member's group cannot serve a request.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum GroupRejection {
    /// The group has not been added yet.
    #[error(
        "this member serves no clients until its group is added, so nothing was done: run `synod group add` \
         at the first group"
    )]
    Waiting,
    /// The group was recovered, and has not reconciled with the others yet.
    #[error(
        "this group serves no clients until its recovery has reached all other groups, so nothing was done: \
         see `synod group recovery`"
    )]
    Recovering,
    /// The group was recovered from another member's data.
    #[error("this member is fenced, because its group was recovered without it: stop it for good")]
    Fenced,
    /// Only the first group serves the request.
    #[error("{}", synod_etcd::Refusal::other_group(.endpoints).message)]
    OtherGroup {
        /// Its endpoints. Members that respond and know a leader come first.
        endpoints: Vec<String>,
    },
    /// The first group has newer users and roles than this one could copy.
    #[error("this member lacks the newest users: try again")]
    StaleUsers,
}

impl From<GroupRejection> for synod_etcd::Refusal {
    fn from(rejection: GroupRejection) -> Self {
        match rejection {
            GroupRejection::OtherGroup { endpoints } => Self::other_group(&endpoints),
            other => Self::new(synod_etcd::Code::Unavailable, other.to_string()),
        }
    }
}

/// The facts about the other groups that admission needs.
pub struct Standing {
    /// True if the cluster was bootstrapped as a further group.
    is_further_group: bool,
    /// True once another group has refused this member's key as retired.
    pub(crate) is_fenced: bool,
    /// The members of the first group, by their endpoints.
    pub(crate) first: BTreeMap<String, Silence>,
    /// The version of the users below which this member permits nothing.
    pub(crate) users_required: u64,
    refreshes: Refreshes,
}

/// Numbers of consecutive rounds in which a member did not respond, or had no leader.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Silence {
    pub unanswered: u32,
    pub leaderless: u32,
}

/// Starts a job that copies the users of the first group until a deadline, and then calls
/// [`Standing::on_refreshed`].
pub(crate) type CopyUsers = fn(&mut Tasks, Group, Time);

/// A member's attempts to copy the users. One runs at a time, so that many logins cause one log entry.
struct Refreshes {
    start: CopyUsers,
    timeout: Duration,
    started: u64,
    finished: u64,
    /// Tasks that wait for the running attempt.
    waiters: Vec<TaskId>,
}

/// Waits briefly for an attempt that begins after the first poll. In the first group it does nothing.
#[derive(Default)]
pub(crate) struct RefreshUsers {
    attempt: Option<u64>,
    deadline: Option<Time>,
}

impl Standing {
    pub(crate) fn new(is_further_group: bool, call_timeout: Duration, start: CopyUsers) -> Standing {
        let timeout = call_timeout * REFRESH_TIMEOUTS;
        let refreshes = Refreshes { start, timeout, started: 0, finished: 0, waiters: Vec::new() };
        Standing { is_further_group, is_fenced: false, first: BTreeMap::new(), users_required: 0, refreshes }
    }

    /// Returns the reason why a recovery keeps this member from serving, if there is one.
    pub fn suspension(&self, state: &Machine) -> Option<GroupRejection> {
        let recovery = state.keyspaces().recovery();
        if recovery.is_retired || self.is_fenced {
            return Some(GroupRejection::Fenced);
        }
        recovery.pending.as_ref().map(|_| GroupRejection::Recovering)
    }

    /// True if no member of the first group has responded for some rounds.
    pub fn is_first_unreachable(&self) -> bool {
        self.silent_rounds() >= SILENT_ROUNDS_MAX
    }

    /// True if this member knows that its copy of the users is stale. It then permits nothing.
    pub fn lacks_users(&self, state: &Machine) -> bool {
        state.users().version() < self.users_required
    }

    pub(crate) fn silent_rounds(&self) -> u32 {
        self.first.values().min().map_or(0, |best| best.unanswered)
    }

    /// Ends the running attempt to copy the users, whatever its result.
    pub(crate) fn on_refreshed(&mut self, tasks: &mut Tasks) {
        self.refreshes.finished = self.refreshes.started;
        mem::take(&mut self.refreshes.waiters).into_iter().for_each(|id| tasks.defer(id));
    }
}

impl RefreshUsers {
    pub(crate) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if !is_further(cx) || !cx.is_trusted() || cx.kernel.standing.is_first_unreachable() {
            return Poll::Ready(());
        }
        let Some(first) = first_group(cx) else { return Poll::Ready(()) };
        let refreshes = &mut cx.kernel.standing.refreshes;
        let limit = cx.now + refreshes.timeout;
        if refreshes.finished >= *self.attempt.get_or_insert(refreshes.started + 1) {
            return Poll::Ready(());
        }

        if refreshes.started == refreshes.finished {
            refreshes.started += 1;
            (refreshes.start)(cx.tasks, first, limit);
        }
        refreshes.waiters.push(cx.task.id);
        cx.until(*self.deadline.get_or_insert(limit))
    }
}

/// Checks that this group may serve a request. This is a part of admission.
pub(crate) fn admit(cx: &Context<'_>, policy: &Policy) -> Result<(), Rejection> {
    if policy.route.access == Access::Open && policy.needs != Needs::FirstGroup {
        return Ok(());
    }
    if let Some(why) = suspension(cx).filter(|_| policy.needs != Needs::Monitoring) {
        return Err(why.into());
    }
    if is_waiting(cx) {
        return match policy.needs {
            Needs::Monitoring => Ok(()),
            // A member under repair may only have lost its layout.
            _ if !cx.is_trusted() => Err(Rejection::Damaged),
            _ => Err(GroupRejection::Waiting.into()),
        };
    }
    if policy.needs == Needs::FirstGroup && is_further(cx) {
        return Err(referral(cx).into());
    }
    if lacks_users(cx) { Err(GroupRejection::StaleUsers.into()) } else { Ok(()) }
}

/// True if this member belongs to another group than the first.
pub(crate) fn is_further(cx: &Context<'_>) -> bool {
    cx.state().keyspaces().membership().is_some_and(|it| it.own != GroupId::FIRST)
}

/// See [`Standing::lacks_users`].
pub(crate) fn lacks_users(cx: &Context<'_>) -> bool {
    cx.kernel.standing.lacks_users(cx.state())
}

/// Returns the rejection of a request that only the first group serves.
pub(crate) fn referral(cx: &Context<'_>) -> GroupRejection {
    GroupRejection::OtherGroup { endpoints: first_group(cx).map(|first| first.endpoints).unwrap_or_default() }
}

/// Returns the key of the group with this coordinator, unless it was removed.
pub(crate) fn key_of(cx: &Context<'_>, coordinator: NodeId) -> Option<GroupKey> {
    layout(cx)?.live_groups().find(|group| group.coordinator == coordinator).map(|group| group.key)
}

/// Returns the first group, if this is another one. Members that respond come first. Otherwise their order is
/// stable, and differs between members.
pub(crate) fn first_group(cx: &Context<'_>) -> Option<Group> {
    let mut first = layout(cx).filter(|_| is_further(cx))?.group(GroupId::FIRST)?.clone();
    let start = cx.config.id.0 as usize % first.endpoints.len().max(1);
    first.endpoints.rotate_left(start);
    first
        .endpoints
        .sort_by_key(|endpoint| cx.kernel.standing.first.get(endpoint).copied().unwrap_or_default());
    Some(first)
}

pub(crate) fn layout<'a>(cx: &'a Context<'_>) -> Option<&'a Layout> {
    Some(&cx.state().keyspaces().membership()?.layout)
}

/// True if this member belongs to a further group, and does not know yet that it was added.
pub(crate) fn is_waiting(cx: &Context<'_>) -> bool {
    cx.kernel.standing.is_further_group
        && cx.state().keyspaces().membership().is_none_or(|it| it.own == GroupId(0))
}

/// See [`Standing::suspension`].
pub(crate) fn suspension(cx: &Context<'_>) -> Option<GroupRejection> {
    cx.kernel.standing.suspension(cx.state())
}
