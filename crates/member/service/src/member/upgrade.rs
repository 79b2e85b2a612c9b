//! Finalizing an upgrade: raising the [version](synod_replica::versions) of all groups.
//!
//! The first group's leader checks that every member of every group runs the new release, and then raises the
//! version of its own group. That entry is the point of no return. Each request between groups carries the
//! version of its sender, and a group that is behind raises its own before it serves the request. So no group
//! meets a format too early, and all groups follow even if that leader crashes.

use super::groups::{LinkError, LinkRequest, LinkResponse, Rpc};
use super::tasks::Tasks;
use super::{Config, Context, Job, Ticket, members};
use std::task::{Poll, ready};
use synod_keyspaces::Group;
use synod_protocols::log::ChangeRefusal;
use synod_protocols::{NodeId, Time};
use synod_replica::{Change, ClientError, Request};

/// Factor of the timeout of calls between groups. The other group needs a quorum up to three times.
const TIMEOUT_FACTOR: u32 = 3;
/// Number of times in an election timeout that a leader checks if it can finalize by itself.
const CHECKS_PER_ELECTION_TIMEOUT: u32 = 20;

/// Upgrades that are finalized without an operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AutoFinalize {
    /// Only that of a new cluster, which begins with the first version whatever its release.
    NewCluster,
    /// All, as soon as the last member runs the new release. etcd does the same.
    Always,
}

/// An attempt to finalize an upgrade, in the first group. Retrying it is harmless.
pub(super) struct Finalization {
    version: u8,
    ticket: Option<Ticket>,
    stage: Stage,
}

enum Stage {
    Checking(Survey),
    Raising,
    Confirming(Survey),
}

/// Asks each other group if all of its members support a version.
struct Survey {
    /// The groups that have yet to agree, with the endpoints that were not tried.
    groups: Vec<Group>,
    rpc: Option<Rpc>,
}

/// The job for [`AutoFinalize`].
struct Finalizer {
    policy: AutoFinalize,
    due: Time,
    attempt: Option<Finalization>,
}

/// Brings this group to the version of another one.
#[derive(Default)]
pub(super) struct Following {
    is_raised: bool,
    ticket: Option<Ticket>,
}

pub(super) fn start(config: &Config, tasks: &mut Tasks) {
    if let Some(policy) = config.auto_finalize.filter(|_| !config.groups.is_further_group) {
        tasks.spawn(Finalizer { policy, due: Time::ZERO, attempt: None });
    }
}

/// Describes the upgrade of this group, if one has begun and is not finalized.
pub(super) fn pending(cx: &Context<'_>) -> Option<String> {
    let current = cx.replica.version();
    let newest = newest_in_group(cx);
    (newest > current).then(|| match check_members(cx, newest) {
        Ok(()) => format!("It uses format version {current}, and all of its members support {newest}."),
        Err(why) => format!("It uses format version {current}, and {why}."),
    })
}

/// Checks that all members of this group are known to support a version, unless the group uses it already.
pub(super) fn check_members(cx: &Context<'_>, version: u8) -> Result<(), LinkError> {
    match cx.replica.member_without(version).filter(|_| version > cx.replica.version()) {
        None => Ok(()),
        Some(id) if cx.replica.newest_version_of(id).is_none() => {
            Err(LinkError::UnknownRelease(name(cx, id)))
        }
        Some(id) => Err(LinkError::Outdated { member: name(cx, id), version }),
    }
}

/// Returns the newest version that any connected member of this group supports.
pub(super) fn newest_in_group(cx: &Context<'_>) -> u8 {
    let members = cx.replica.process().members();
    members
        .iter()
        .filter_map(|it| cx.replica.newest_version_of(it.id))
        .fold(cx.replica.newest_version(), u8::max)
}

impl Finalization {
    pub(super) fn new(cx: &Context<'_>) -> Finalization {
        Finalization { version: newest_in_group(cx), ticket: None, stage: Stage::Checking(Survey::new(cx)) }
    }

    /// True once the attempt may have had an effect.
    pub(super) fn has_begun(&self) -> bool {
        !matches!(self.stage, Stage::Checking(_))
    }

    /// Returns the version when all groups use it.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<u8, LinkError>> {
        loop {
            self.stage = match &mut self.stage {
                Stage::Checking(survey) => {
                    ready!(survey.poll(cx, self.version))?;
                    check_members(cx, self.version)?;
                    Stage::Raising
                }
                Stage::Raising => {
                    ready!(raise(cx, &mut self.ticket, self.version))?;
                    // Another member has taken over, so this one's requests would carry the old version.
                    if cx.replica.version() < self.version {
                        return Poll::Ready(Err(ClientError::Timeout.into()));
                    }
                    Stage::Confirming(Survey::new(cx))
                }
                Stage::Confirming(survey) => return survey.poll(cx, self.version).map_ok(|()| self.version),
            };
        }
    }
}

impl Survey {
    fn new(cx: &Context<'_>) -> Survey {
        let division = cx.state().keyspaces().division();
        let others =
            division.into_iter().flat_map(|it| it.layout.live_groups().filter(|group| group.id != it.own));
        Survey { groups: others.cloned().collect(), rpc: None }
    }

    fn poll(&mut self, cx: &mut Context<'_>, version: u8) -> Poll<Result<(), LinkError>> {
        while let Some(group) = self.groups.last_mut() {
            let Some(rpc) = &self.rpc else {
                let endpoint = group.endpoints.pop().ok_or(LinkError::Refused("a group has no endpoints"))?;
                let timeout = cx.config.groups.call_timeout * TIMEOUT_FACTOR;
                let request = LinkRequest::Supports { version: version.into() };
                self.rpc = Some(Rpc::send(cx, &endpoint, Some(group.key), request, timeout));
                continue;
            };
            let result = ready!(rpc.poll(cx));
            self.rpc = None;
            match result {
                Ok(LinkResponse::Supported { newest }) if newest > u64::from(version) => {
                    let why = "another group runs a newer release than the first: upgrade all groups";
                    return Poll::Ready(Err(LinkError::Refused(why)));
                }
                Ok(LinkResponse::Supported { .. }) => _ = self.groups.pop(),
                Ok(_) => return Poll::Ready(Err(LinkError::Unexpected)),
                Err(why) if group.endpoints.is_empty() => return Poll::Ready(Err(why)),
                Err(_) => {}
            }
        }
        Poll::Ready(Ok(()))
    }
}

impl Job for Finalizer {
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        loop {
            if let Some(attempt) = &mut self.attempt {
                // Ignore errors: the diagnosis shows what the upgrade waits for, and the next round retries.
                let _ = ready!(attempt.poll(cx));
                self.attempt = None;
            }
            let is_wanted = self.policy == AutoFinalize::Always || cx.replica.is_new_cluster();
            if !is_wanted || cx.replica.version() >= cx.replica.newest_version() {
                return Poll::Ready(());
            }

            if !cx.conditions.is_leader {
                cx.wake_on_leader_change();
                return Poll::Pending;
            }

            // An older state may lack some of the groups.
            let is_current = cx.replica.readiness() == synod_replica::Readiness::Ready;
            if !is_current || check_members(cx, cx.replica.newest_version()).is_err() {
                // The first clients of a new cluster should already find its new formats.
                let _ = cx.applied(cx.replica.applied().next());
                cx.wake_at(cx.now + cx.config.election_timeout / CHECKS_PER_ELECTION_TIMEOUT);
                return Poll::Pending;
            }

            ready!(cx.until(self.due));
            self.due = cx.now + cx.config.election_timeout;
            self.attempt = Some(Finalization::new(cx));
        }
    }
}

impl Following {
    /// Waits until this member has applied the version. Members that are down do not delay that, because the
    /// upgrade is final already.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>, version: u8) -> Poll<Result<(), LinkError>> {
        if cx.replica.version() >= version {
            return Poll::Ready(Ok(()));
        }
        if !self.is_raised {
            ready!(raise(cx, &mut self.ticket, version))?;
            self.is_raised = true;
        }
        cx.barrier(&mut self.ticket).map_err(LinkError::Replica)
    }
}

fn raise(cx: &mut Context<'_>, ticket: &mut Option<Ticket>, version: u8) -> Poll<Result<(), LinkError>> {
    Poll::Ready(match ready!(cx.request(ticket, || Request::Change(Change::RaiseVersion(version)))) {
        Ok(()) => Ok(()),
        Err(ClientError::Change(ChangeRefusal::NotCaughtUp(id))) => {
            Err(LinkError::Outdated { member: name(cx, id), version })
        }
        Err(error) => Err(error.into()),
    })
}

fn name(cx: &Context<'_>, id: NodeId) -> String {
    let member = members::list(cx).into_iter().find(|it| it.id == id && !it.name.is_empty());
    member.map_or_else(|| id.to_string(), |it| it.name)
}
