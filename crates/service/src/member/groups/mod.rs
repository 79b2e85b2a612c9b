//! This member's place in a cluster with several groups.

use super::tasks::Tasks;
use super::{Context, Needs, Policy, Rejection};
use std::task::Poll;
use synod_keyspaces::{GroupId, GroupKey};
use synod_protocols::NodeId;

/// Settings for a cluster with several groups.
#[derive(Clone, Debug, Default)]
pub struct Config {
    /// True if the cluster was bootstrapped to become an additional group of another one.
    pub is_further_group: bool,
}

/// Knowledge about the other groups.
pub struct Groups {}

/// Reason why this member's group cannot serve a request.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum GroupRejection {
    /// The group has not joined yet.
    #[error(
        "this member serves no clients until its group is added, so nothing was done: run `synod group add` \
         at the first group"
    )]
    Joining,
    /// The first group, which has these endpoints, serves the request.
    #[error("only the first group has this data: use {}", .0.join(","))]
    OtherGroup(Vec<String>),
}

/// A wait for the first group's newest users.
#[derive(Default)]
pub(super) struct RefreshUsers {}

impl Groups {
    pub(super) fn start(_config: &super::Config, _tasks: &mut Tasks) -> Groups {
        Groups {}
    }
}

impl RefreshUsers {
    pub(super) fn poll(&mut self, _cx: &mut Context<'_>) -> Poll<()> {
        Poll::Ready(())
    }
}

/// Checks that this member's group serves a request.
pub(super) fn admit(cx: &Context<'_>, policy: &Policy) -> Result<(), Rejection> {
    if !cx.config.groups.is_further_group
        || policy.needs == Needs::Monitoring
        || policy.route.name.ends_with("/Authenticate")
    {
        return Ok(());
    }
    let membership = cx.state().keyspaces().membership().filter(|it| it.own != GroupId(0));
    match membership.ok_or(GroupRejection::Joining)?.layout.group(GroupId::FIRST) {
        Some(first) if policy.needs == Needs::FirstGroup => {
            Err(GroupRejection::OtherGroup(first.endpoints.clone()).into())
        }
        _ => Ok(()),
    }
}

/// Returns the key of the group with this coordinator, unless it was removed.
pub(super) fn key_of(cx: &Context<'_>, coordinator: NodeId) -> Option<GroupKey> {
    let mut groups = cx.state().keyspaces().membership()?.layout.live_groups();
    groups.find(|group| group.coordinator == coordinator).map(|group| group.key)
}

impl From<GroupRejection> for synod_etcd::Refusal {
    fn from(rejection: GroupRejection) -> Self {
        match rejection {
            GroupRejection::OtherGroup(endpoints) => Self::other_group(&endpoints),
            other => Self::new(synod_etcd::Code::Unavailable, other.to_string()),
        }
    }
}
