//! The exchange between a recovered group and the others. [`synod_keyspaces::Recovery`] has its state.
//!
//! The recovered member *announces* its new key to each group, which fences the old one, and then asks for
//! that group's evidence. An announcement pins no key, because its recipient may have been recovered too. So
//! its response counts only as far as signatures prove it. The evidence comes on an ordinary, pinned link.

use super::LayoutTicket;
use super::link::{LinkError, LinkRequest, LinkResponse, Rpc};
use super::{UsersCopy, endpoints, layout, read_clock};
use crate::member::standing::GroupRejection;
use crate::member::{Context, Job, Notice, Ticket, requests};
use std::collections::BTreeMap;
use std::mem;
use std::task::{Poll, ready};
use synod_auth::Issuer;
use synod_keyspaces::{
    Evidence, Fence, Group, GroupId, GroupKey, GroupState, RecoveryCommand, Succession, Version,
};
use synod_protocols::Time;
use synod_protocols::commit::Decision;
use synod_replica::clock::ClockStatus;

/// Stops serving, after another group has reported that this group was recovered without this member.
pub(super) fn on_fenced(cx: &mut Context<'_>) {
    cx.notify(Notice::RepeatedWarning(GroupRejection::Fenced.to_string()));
    if !mem::replace(&mut cx.kernel.standing.is_fenced, true) {
        cx.tasks.spawn(Retirement::default());
    }
}

/// Fences the old members of the sender's group.
pub(super) fn on_announcement(
    cx: &mut Context<'_>,
    ticket: &mut Option<LayoutTicket>,
    sender: GroupKey,
    succession: &Succession,
    endpoints: &[String],
) -> Poll<Result<LinkResponse, LinkError>> {
    let group = layout(cx).and_then(|it| it.group_of(succession.coordinator));
    let group =
        group.filter(|_| succession.key == sender && is_signed(succession)).ok_or(LinkError::Stranger)?;
    if group.key != sender && !replaces(succession, group.key) {
        return Poll::Ready(Ok(LinkResponse::Fenced));
    }
    if group.state == GroupState::Removed {
        return Poll::Ready(Err(LinkError::Removed(group.id)));
    }

    let id = group.id;
    let is_new = ticket.is_some();
    ready!(store_fence(cx, ticket, succession.fence(endpoints.to_vec())))?;
    if is_new {
        cx.notify(Notice::Warning(format!("{id} was recovered, so its old members are now fenced")));
    }
    Poll::Ready(Ok(LinkResponse::Announced { own: cx.state().keyspaces().recovery().succession.clone() }))
}

/// Reads the evidence for a recovered group. The state must be fresh.
pub(super) fn read_evidence(cx: &mut Context<'_>, group: &Group) -> Result<LinkResponse, LinkError> {
    let state = cx.state().keyspaces();
    let is_usable = state.recovery().has_fenced_for(group.key) && !cx.replica.comparison().is_disputed();
    let membership = state.membership().filter(|_| is_usable).ok_or(LinkError::NoKey)?;
    let evidence = state.evidence(membership, group).map_err(|error| {
        cx.on_state_error("the evidence for a recovery", error);
        LinkError::Refused("the member's state is being repaired")
    })?;
    Ok(LinkResponse::Evidence { evidence, users: UsersCopy::of(cx.state().users()), time: checked_time(cx) })
}

/// The job that reconciles a recovered group. It ends at once on all other members.
#[derive(Default)]
pub(super) struct Reconciler {
    evidence: BTreeMap<GroupId, Evidence>,
    /// The latest possible time, from any checked clock.
    time: Option<Version>,
    ticket: Option<LayoutTicket>,
    /// The reasons why this round cannot end the recovery.
    obstacles: Vec<String>,
    stage: Stage,
}

#[derive(Default)]
enum Stage {
    /// Puts this member's endpoint into the layout, because the lost members would count against its clock.
    #[default]
    Locating,
    Visiting(Box<Visit>),
    Applying(RecoveryCommand),
    Paused(Time),
}

/// The exchange with one group.
struct Visit {
    /// The group, with the endpoints that were not tried yet.
    group: Group,
    endpoint: String,
    failure: LinkError,
    step: Step,
    copying: Option<Ticket>,
}

enum Step {
    Connecting,
    Announcing(Rpc),
    /// The other group was recovered too, which this one did not know.
    Fencing(Succession),
    Inquiring(Rpc),
    /// The lost history may have revoked permissions.
    CopyingUsers(UsersCopy, Evidence),
}

impl Job for Reconciler {
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        loop {
            let recovery = cx.state().keyspaces().recovery();
            let Some(own) = recovery.pending.as_ref().and(recovery.succession.clone()) else {
                self.finish(cx);
                return Poll::Ready(());
            };
            self.stage = match &mut self.stage {
                Stage::Locating => {
                    let fence = own.fence(endpoints(cx));
                    match ready!(store_fence(cx, &mut self.ticket, fence)) {
                        Ok(()) => self.visit_after(cx, GroupId(0)),
                        Err(why) => self.pause(cx, Some(format!("its own log: {why}"))),
                    }
                }
                Stage::Visiting(visit) => {
                    let id = visit.group.id;
                    let result = ready!(visit.poll(cx, &own, &mut self.ticket, &mut self.time));
                    self.on_visited(cx, id, result)
                }
                Stage::Applying(command) => match ready!(propose(cx, &mut self.ticket, command)) {
                    Ok(()) => Stage::Locating,
                    Err(why) => {
                        self.evidence.clear();
                        self.pause(cx, Some(format!("its own log: {why}")))
                    }
                },
                Stage::Paused(until) => {
                    ready!(cx.until(*until));
                    Stage::Locating
                }
            };
        }
    }
}

impl Reconciler {
    fn on_visited(
        &mut self,
        cx: &mut Context<'_>,
        id: GroupId,
        result: Result<Evidence, LinkError>,
    ) -> Stage {
        match result {
            Ok(evidence) => _ = self.evidence.insert(id, evidence),
            // If two survivors were recovered, the one that a group has refused must not win the next one.
            Err(why @ LinkError::Layout(_)) => return self.pause(cx, Some(format!("{id}: {why}"))),
            Err(why) => self.obstacles.push(format!("{id}: {why}")),
        }
        self.visit_after(cx, id)
    }

    fn visit_after(&mut self, cx: &mut Context<'_>, last: GroupId) -> Stage {
        let is_due = |group: &&Group| {
            let is_outdated = |it: &Evidence| it.is_suspended && group.id == GroupId::FIRST;
            group.id > last && self.evidence.get(&group.id).is_none_or(is_outdated)
        };
        let witnesses = cx.state().keyspaces().witnesses(&self.evidence);
        match witnesses.iter().find(is_due) {
            Some(group) => Stage::Visiting(Box::new(Visit {
                group: group.clone(),
                endpoint: String::new(),
                failure: LinkError::Refused("its addresses are unknown"),
                step: Step::Connecting,
                copying: None,
            })),
            None if witnesses.iter().all(|group| self.evidence.contains_key(&group.id)) => self.conclude(cx),
            None => self.pause(cx, None),
        }
    }

    fn conclude(&mut self, cx: &mut Context<'_>) -> Stage {
        // Without the lost groups, a majority of clocks may never exist again.
        let pending = cx.state().keyspaces().recovery().pending.as_ref();
        let lacks_groups = pending.is_some_and(|it| !it.without.is_empty());
        let Some(now) = self.time.or(checked_time(cx)).or_else(|| lacks_groups.then(|| latest_time(cx)))
        else {
            self.evidence.clear();
            return self.pause(cx, Some("a clock that most members of all groups confirm".to_owned()));
        };
        match cx.state().keyspaces().reconciliation(&self.evidence, now) {
            Ok(Some(reconciliation)) => Stage::Applying(RecoveryCommand::Reconcile { reconciliation }),
            Ok(None) => self.pause(cx, Some("the recovery of the first group".to_owned())),
            Err(error) => {
                let why = cx.on_state_error("the state of a recovery", error);
                self.pause(cx, Some(why.to_string()))
            }
        }
    }

    fn pause(&mut self, cx: &mut Context<'_>, obstacle: Option<String>) -> Stage {
        self.obstacles.extend(obstacle);
        for obstacle in &self.obstacles {
            cx.notify(Notice::RepeatedWarning(format!("the recovery of this group waits for {obstacle}")));
        }
        cx.services.groups.recovery_obstacles = mem::take(&mut self.obstacles);
        Stage::Paused(cx.now + cx.config.groups.round_interval)
    }

    fn finish(&self, cx: &mut Context<'_>) {
        cx.services.groups.recovery_obstacles.clear();
        let recovery = cx.state().keyspaces().recovery();
        if let (Stage::Applying(_), Some(report)) = (&self.stage, &recovery.report) {
            let half_applied =
                report.transactions.iter().filter(|it| it.decision == Some(Decision::Commit) && !it.is_whole);
            let text = format!(
                "this group is recovered, and serves again. Incomplete ranges: {}. Transactions that may \
                 be half applied: {}. Transactions that need your decision: {}. See `synod group recovery`",
                report.incomplete.len(),
                half_applied.count(),
                recovery.undecided().count()
            );
            cx.notify(Notice::Warning(text));
        }
    }
}

impl Visit {
    /// Tries one member after the other. Raises `time` if one of them has a checked clock.
    fn poll(
        &mut self,
        cx: &mut Context<'_>,
        own: &Succession,
        ticket: &mut Option<LayoutTicket>,
        time: &mut Option<Version>,
    ) -> Poll<Result<Evidence, LinkError>> {
        loop {
            self.step = match &self.step {
                Step::Connecting => {
                    self.endpoint = self.group.endpoints.pop().ok_or_else(|| self.failure.clone())?;
                    let request = LinkRequest::Announce { succession: own.clone(), endpoints: endpoints(cx) };
                    Step::Announcing(self.send(cx, None, request))
                }
                Step::Announcing(rpc) => match ready!(rpc.poll(cx)) {
                    Ok(LinkResponse::Announced { own: Some(other) }) if self.has_successor(&other) => {
                        Step::Fencing(other)
                    }
                    Ok(LinkResponse::Announced { .. }) => self.inquire(cx),
                    Ok(LinkResponse::Fenced) => {
                        return Poll::Ready(Err(synod_keyspaces::LayoutError::RecoveredTwice.into()));
                    }
                    other => self.on_failed(other.err()),
                },
                Step::Fencing(other) => {
                    if ticket.is_some() || !cx.state().keyspaces().recovery().has_fenced_for(other.key) {
                        ready!(store_fence(cx, ticket, other.fence(Vec::new())))?;
                    }
                    self.group.key = other.key;
                    self.inquire(cx)
                }
                Step::Inquiring(rpc) => match ready!(rpc.poll(cx)) {
                    Ok(LinkResponse::Evidence { evidence, users, time: checked }) => {
                        *time = checked.max(*time);
                        Step::CopyingUsers(users, evidence)
                    }
                    other => self.on_failed(other.err()),
                },
                Step::CopyingUsers(users, evidence) => {
                    if self.copying.is_some() || users.is_newer_than(cx.state().users()) {
                        ready!(users.store(cx, &mut self.copying))?;
                    }
                    return Poll::Ready(Ok(evidence.clone()));
                }
            };
        }
    }

    fn has_successor(&self, other: &Succession) -> bool {
        other.coordinator == self.group.coordinator && replaces(other, self.group.key) && is_signed(other)
    }

    fn inquire(&self, cx: &mut Context<'_>) -> Step {
        Step::Inquiring(self.send(cx, Some(self.group.key), LinkRequest::Evidence))
    }

    fn on_failed(&mut self, why: Option<LinkError>) -> Step {
        self.failure = why.unwrap_or(LinkError::Unexpected);
        Step::Connecting
    }

    fn send(&self, cx: &mut Context<'_>, key: Option<GroupKey>, request: LinkRequest) -> Rpc {
        Rpc::send(cx, &self.endpoint, key, request, cx.config.groups.join_timeout)
    }
}

/// The job that writes the fence to the old members' own log, so that it outlasts restarts and partitions.
#[derive(Default)]
struct Retirement {
    ticket: Option<LayoutTicket>,
    retry_at: Time,
}

impl Job for Retirement {
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        while !cx.state().keyspaces().recovery().is_retired {
            ready!(cx.until(self.retry_at));
            // Ignore errors: the old members usually have no quorum.
            let _ = ready!(propose(cx, &mut self.ticket, &RecoveryCommand::Retire));
            self.retry_at = cx.now + cx.config.groups.round_interval;
        }
        Poll::Ready(())
    }
}

fn replaces(succession: &Succession, key: GroupKey) -> bool {
    succession.predecessors.iter().any(|it| it.key == key)
}

/// True if each key of the chain has signed the next one.
fn is_signed(Succession { predecessors, key, .. }: &Succession) -> bool {
    let successors = predecessors.iter().skip(1).map(|it| it.key).chain([*key]);
    let mut links = predecessors.iter().zip(successors);
    (1..=Succession::PREDECESSORS_MAX).contains(&predecessors.len())
        && links.all(|(old, new)| Issuer::has_signed_successor(old.key.0, new.0, &old.signature))
}

fn checked_time(cx: &mut Context<'_>) -> Option<Version> {
    (read_clock(cx).status == ClockStatus::Checked).then(|| latest_time(cx))
}

/// Returns a version that no member with a correct clock has used yet.
fn latest_time(cx: &mut Context<'_>) -> Version {
    // This clock may be behind by the error. Another may be ahead by as much, and adds the error itself.
    let ahead_us = layout(cx).map_or(0, |it| it.lead_us + 3 * it.clock_error_us);
    Version(read_clock(cx).wall_us.saturating_add(ahead_us))
}

fn store_fence(
    cx: &mut Context<'_>,
    ticket: &mut Option<LayoutTicket>,
    fence: Fence,
) -> Poll<Result<(), LinkError>> {
    if ticket.is_none() && cx.state().keyspaces().recovery().has_fence(&fence) {
        return Poll::Ready(Ok(()));
    }
    propose(cx, ticket, &RecoveryCommand::Fence { fence })
}

fn propose(
    cx: &mut Context<'_>,
    ticket: &mut Option<LayoutTicket>,
    command: &RecoveryCommand,
) -> Poll<Result<(), LinkError>> {
    Poll::Ready(
        ready!(cx.request(ticket, || requests::recovery(command.clone())))?.map_err(LinkError::Layout),
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use synod_keyspaces::Predecessor;
    use synod_protocols::NodeId;

    #[test]
    fn a_succession_needs_the_signature_of_each_former_key() {
        let issuer = |number| Issuer::new([number, 0], 1);
        let key = |number| GroupKey(issuer(number).public());
        let link = |claimed, signer, next| Predecessor {
            key: key(claimed),
            signature: issuer(signer).sign_successor(key(next).0).to_vec().into(),
        };
        let is_valid =
            |predecessors| is_signed(&Succession { coordinator: NodeId(1), predecessors, key: key(3) });
        assert!(is_valid(vec![link(1, 1, 2), link(2, 2, 3)]));
        assert!(!is_valid(vec![link(1, 2, 2), link(2, 2, 3)]));
        assert!(!is_valid(vec![link(1, 1, 2)]));
        assert!(!is_valid(Vec::new()));
    }
}
