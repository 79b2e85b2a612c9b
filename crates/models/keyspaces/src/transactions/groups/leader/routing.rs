//! The router: it finds the group that decides a job, and divides the job's work.
//!
//! A transaction's *home* is the owner of its first key in its newest keyspace. It coordinates and stores the
//! receipt, and `state::groups::receipts` explains why all retries find it. The first group is the home of
//! orders, of sagas' steps, and of transactions with a participant that is not a linearizable keyspace.

use super::{Context, RETRY, TransactionHost};
use crate::state::{LOCKS, Parts, participant_in};
use crate::transactions::groups::{Forwarded, Message, Rejection, RequestId};
use crate::transactions::interface::{HostError, Problem};
use crate::transactions::plan::Planned;
use crate::transactions::queue::{Job, Owner, Recipient};
use crate::{GroupId, IdempotencyKey, KeyspaceId, Limit, Membership, Outcome, Receipt, Route, Version};
use bytes::Bytes;
use std::time::Duration;
use synod_protocols::commit::{AbortReason, Refusal};
use synod_protocols::log::Ticket;
use synod_protocols::{NodeId, Wire};

/// Time for which an internal key outlasts its request. It allows for delays, and for different clocks.
const KEY_MARGIN: Duration = Duration::from_secs(3);

impl TransactionHost {
    /// Routes a waiting job that is due. True if it may start in this group now.
    pub(in crate::transactions) fn route(&mut self, id: Ticket, context: &mut Context<'_>) -> bool {
        let Some(membership) = context.state.membership() else { return true };
        let mut job = self.queue.waiting.remove(&id).expect("the job waits");
        if let Some(outcome) = former_outcome(&job, context) {
            self.finish(job, outcome, context);
            return false;
        }
        let is_late = job.deadline() <= context.now;
        let is_divided = context.state.division().is_some();
        let may_start = match home(&job, membership) {
            _ if !membership.is_live() => Err(HostError::NotLeader),
            _ if uses_dropped_keyspace(&job, context) => Err(HostError::refused(
                Problem::KeyspaceUnknown,
                "a keyspace was dropped, so nothing was done",
            )),
            _ if is_divided && !self.groups.clock.is_trusted() => {
                // The first comparison may still be under way.
                if is_late || self.has_wrong_clock() { Err(HostError::WrongClock) } else { Ok(false) }
            }
            _ if job.is_reading() && (is_divided || job.routing.is_page || job.routing.is_checking) => {
                self.gather(id, &mut job, membership, context).map(|()| false)
            }
            home => self.dispatch(id, &mut job, home, membership, context),
        };
        // The receipt may have arrived with its range.
        let has_receipt = |key| context.state.receipt(key).is_ok_and(|receipt| receipt.is_some());
        match may_start {
            Ok(true) | Err(HostError::GroupDown(..)) if job.key().is_some_and(has_receipt) => {
                self.on_skipped(job, context)
            }
            Err(error) => self.fail(job, error, context),
            Ok(may_start) => {
                self.queue.waiting.insert(id, job);
                return may_start;
            }
        }
        false
    }

    /// Divides or forwards a job that writes. True if it may start in this group now.
    fn dispatch(
        &mut self,
        id: Ticket,
        job: &mut Job,
        home: GroupId,
        membership: &Membership,
        context: &mut Context<'_>,
    ) -> Result<bool, HostError> {
        let is_late = job.deadline() <= context.now;
        if !self.await_groups(job, home, membership, context)? {
            return Ok(false);
        }
        if home == membership.own {
            return Ok(self.divide(job, membership, context) || is_late);
        }
        if is_late || matches!(job.owner, Owner::Client { recipient: Recipient::Group(..), .. }) {
            return Err(HostError::GroupUnavailable(home));
        }
        self.forward(id, job, home, context);
        Ok(false)
    }

    /// Divides the work of a job whose home is this group. False if it must wait for a move.
    fn divide(&mut self, job: &mut Job, membership: &Membership, context: &Context<'_>) -> bool {
        let Membership { own, layout, .. } = membership;
        // An order without work has no version that would have to precede the lock's next holder.
        let has_work = !job.work.keys.is_empty() || !job.work.others.is_empty();
        let is_fenced = has_work && !job.work.guard.is_empty() && context.state.division().is_some();
        if job.routing.divided.as_ref().is_none_or(|(placement, _)| *placement != layout.placement) {
            let mut parts = Parts::new(layout, *own, job.branches_in(context.state));
            // An empty branch shows the transaction to `Keyspaces::has_undecided_fenced`.
            if let Some(&(space, _)) = parts.work.values().flatten().next().filter(|_| is_fenced) {
                parts.work.entry(*own).or_insert_with(|| vec![(space, Vec::new())]);
            }
            for (space, ops) in parts.work.get(own).into_iter().flatten() {
                self.groups.leading.mover.survey.count(layout, *space, ops);
            }
            let is_spread = parts.work.keys().any(|group| group != own);
            job.work.route = if is_spread { Route::TwoPhase } else { job.routing.planned };
            job.routing.divided = Some((layout.placement, parts));
        }
        job.routing.is_away = false;
        if is_fenced {
            // A single entry could not wait for its version to pass before it checks the sequencer.
            job.work.route = Route::TwoPhase;
            let until = self.fencing.paused_until(context.now, context.state);
            if context.now < until {
                self.groups.wake_at(until);
                return false;
            }
        }
        let mut local = job.routing.divided.iter().filter_map(|(_, parts)| parts.work.get(own)).flatten();
        local.all(|(space, ops)| context.state.misplacement(*space, ops).is_none())
            && !(self.groups.is_changing() && job.work.route == Route::TwoPhase)
    }

    /// Sends a job to its home, for the first time or again. It gets a key, so that this is safe.
    fn forward(&mut self, id: Ticket, job: &mut Job, home: GroupId, context: &mut Context<'_>) {
        let request = self.request_id(id, job);
        let branches = job.branches();
        // The outcome of a timeout there must arrive before the timeout here.
        let timeout_ms = (job.deadline().since(context.now) * 4 / 5).as_millis() as u64;
        let expires = self.version_after(job.deadline().since(context.now) + KEY_MARGIN, context);
        let Owner::Client { key, .. } = &mut job.owner else { unreachable!("steps stay in the first group") };
        let own_key = || IdempotencyKey {
            anchor: job.routing.anchor.clone(),
            expires: Some(expires),
            ..IdempotencyKey::new(
                (self.coordinator_id(), request.nonce, request.job).to_bytes(),
                Bytes::new(),
            )
        };
        let key = key.get_or_insert_with(own_key).clone();
        let route = job.routing.planned;
        (job.routing.forwarded, job.routing.is_away) = (Some(home), true);
        job.not_before = job.deadline().min(context.now + RETRY);
        let guard = job.work.guard.clone();
        let client = job.client.clone();
        let former_ids = job.routing.former_ids.clone();
        let job = Forwarded { id: request, branches, route, guard, key, timeout_ms, client };
        let message = match former_ids.is_empty() {
            true => Message::Forward { job },
            false => Message::ForwardWithFormerIds { job, former_ids },
        };
        self.send(home, message, context);
    }

    /// Returns the version that this group is expected to have after some time.
    fn version_after(&self, time: Duration, context: &Context<'_>) -> Version {
        let now = context.state.version().max(self.groups.clock.latest());
        Version(now.0.saturating_add(time.as_micros() as u64))
    }

    pub(super) fn request_id(&self, id: Ticket, job: &Job) -> RequestId {
        RequestId { nonce: self.groups.nonce, job: id.0, attempt: job.attempts.into() }
    }

    pub(super) fn on_forward(
        &mut self,
        from: GroupId,
        Forwarded { id, branches, route, guard, key, timeout_ms, client }: Forwarded,
        former_ids: Vec<Bytes>,
        context: &mut Context<'_>,
    ) {
        let timeout = Duration::from_millis(timeout_ms);
        // The log would refuse a late commit too, but that would restart the coordinator.
        if !key.is_valid_at(self.version_after(timeout, context)) {
            return self.answer((from, id), Err(HostError::UnknownOutcome), context);
        }
        // The sender repeats its message until the earlier attempt has ended.
        if former_ids.iter().any(|id| self.keys.contains(id)) || !self.keys.insert(key.id.clone()) {
            return;
        }
        let refusal = branches.iter().filter(|_| self.groups.is_full).find_map(|(space, ops)| {
            let own = context.state.membership()?.own;
            let why = self.obstacle(ops)?.into();
            Some(AbortReason::No { participant: own.participant(*space), why: Refusal::Unavailable { why } })
        });
        let keys = branches.into_iter().map(|(space, ops)| (NodeId(space.0), ops)).collect();
        let work = Planned { keys, others: Vec::new(), route, needs_two_phases: false, guard };
        let anchor = key.anchor.clone();
        let owner = Owner::Client { recipient: Recipient::Group(from, id), key: Some(key) };
        let mut job = Job::new(context.now, owner, work, (None, timeout.min(self.limits.timeout_max)));
        job.routing.anchor = anchor;
        job.routing.former_ids = former_ids;
        job.client = client;
        let Some(why) = refusal else { return self.try_job(job, context) };
        let id = self.next_ticket();
        self.abort(id, job, (None, why), context);
    }

    /// Answers a forwarded job, or a part of a snapshot.
    pub(in crate::transactions) fn answer(
        &mut self,
        (to, id): (GroupId, RequestId),
        result: Result<Outcome, HostError>,
        context: &mut Context<'_>,
    ) {
        let result = result.map_err(|error| match error {
            HostError::KeyReused => Rejection::KeyReused,
            HostError::TooLarge(_, why) => Rejection::TooLarge { why },
            _ => Rejection::Retry,
        });
        self.send(to, Message::Answer { id, version: context.state.version(), result }, context);
    }

    pub(super) fn on_answer(
        &mut self,
        (from, request): (GroupId, RequestId),
        version: Version,
        result: Result<Outcome, Rejection>,
        context: &mut Context<'_>,
    ) {
        let id = Ticket(request.job);
        let Some(job) = self.queue.waiting.get(&id).filter(|job| job.routing.is_away) else { return };
        let is_outcome = result.as_ref().is_ok_and(|outcome| outcome.route != Route::Snapshot);
        if request.nonce != self.groups.nonce || !is_outcome && request != self.request_id(id, job) {
            return;
        }
        let job = self.queue.waiting.remove(&id).expect("it was just found");
        match result {
            Ok(outcome) if is_outcome => self.finish(job, outcome, context),
            Ok(part) => self.on_part(id, job, (from, version), part, context),
            Err(Rejection::KeyReused) => self.fail(job, HostError::KeyReused, context),
            Err(Rejection::TooLarge { why }) => {
                self.fail(job, HostError::TooLarge(Limit::RequestSize, why), context)
            }
            Err(Rejection::Retry) => {
                let participant = from.participant(KeyspaceId(job.work.keys[0].0.0));
                let why = Refusal::Unavailable { why: "its leader is busy, or has a wrong clock".into() };
                self.retry(id, job, (None, AbortReason::No { participant, why }), context);
            }
        }
    }

    /// Returns the participant of a job in the group that has been silent the longest.
    pub(in crate::transactions) fn silent_participant(
        &self,
        job: &Job,
        context: &Context<'_>,
    ) -> Option<NodeId> {
        let own = context.state.membership()?.own;
        let (_, parts) = job.routing.divided.as_ref()?;
        let heard = |group: &GroupId| self.groups.leading.peers.get(group).map(|peer| peer.heard_at);
        let keys = parts.work.iter().filter_map(|(group, branches)| Some((*group, branches.first()?.0)));
        let locks = (!job.work.guard.is_empty()).then_some((GroupId::FIRST, KeyspaceId(LOCKS.0)));
        let others = keys.chain(locks).filter(|(group, _)| *group != own);
        let (group, space) = others.min_by_key(|(group, _)| heard(group))?;
        Some(participant_in(own, group, space))
    }
}

fn home(job: &Job, membership: &Membership) -> GroupId {
    let owner = |(space, key): &(KeyspaceId, String)| membership.layout.owner(*space, key.as_bytes());
    job.routing.anchor.as_ref().map_or(GroupId::FIRST, owner)
}

/// Returns the outcome that an earlier attempt has stored under a former id.
fn former_outcome(job: &Job, context: &Context<'_>) -> Option<Outcome> {
    let request = &job.key()?.request;
    job.routing.former_ids.iter().find_map(|id| {
        match context.state.receipt(&IdempotencyKey::new(id.clone(), request.clone())) {
            Ok(Some(Receipt::Transaction { outcome })) => Some(outcome),
            _ => None,
        }
    })
}

/// True if a keyspace of the job is gone. Its anchor then no longer leads to its receipt.
fn uses_dropped_keyspace(job: &Job, context: &Context<'_>) -> bool {
    let is_gone = |id: &NodeId| context.state.registry().keyspace_on_log(KeyspaceId(id.0)).is_none();
    (job.routing.anchor.is_some() || job.routing.planned == Route::Snapshot)
        && job.work.keys.iter().any(|(id, _)| is_gone(id))
}
