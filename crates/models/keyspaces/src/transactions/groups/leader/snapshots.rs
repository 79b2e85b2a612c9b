//! Snapshots across groups. The client's group chooses a version, and each owner reads its part at it.
//!
//! A part needs no leadership: once a group's applied clock has reached the version, only transactions that
//! are prepared there can still commit at or below it. One entry raises the clock for all waiting parts.
//!
//! A condition that fails in two-phase commit is checked again in this way, because a no vote is not in the
//! log, and may come from a replaced leader.

use super::{Context, Held, RETRY, TransactionHost};
use crate::state::{Pager, Parts, Slice, Ttls, Visible, participant_in};
use crate::transactions::groups::{Message, ReadPart, RequestId};
use crate::transactions::interface::{Ended, HostError, Proposer, Response};
use crate::transactions::queue::{Gathering, Job, Owner, Recipient};
use crate::transactions::{Trial, TrialError, TrialId, TrialRequest};
use crate::{GroupCommand, GroupId, KeyspaceId, Keyspaces, Membership, Outcome, Route, Version};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::time::Duration;
use synod_protocols::commit::{AbortReason, Footprint, KeyOp, Refusal, TxnId};
use synod_protocols::log::Ticket;
use synod_protocols::{NodeId, Time, Wire};
use synod_replica::model::ModelError;

/// Maximum number of waiting parts. Further ones are dropped, and their senders repeat them.
const READS_MAX: usize = 20_000;

/// Maximum time for which a part waits. Its sender then learns the reason, and tries again.
const READ_WAIT: Duration = Duration::from_millis(500);

/// The waiting parts by sender.
pub(super) type Reads = BTreeMap<(GroupId, RequestId), WaitingPart>;

#[derive(Debug)]
pub(super) struct WaitingPart {
    part: ReadPart,
    deadline: Time,
    /// A transaction in doubt that a page has met. The page is not read again until it has ended.
    awaited: Option<(KeyspaceId, TxnId)>,
    trial: TrialState,
}

/// A part needs a trial if it is long, or needs the disk.
#[derive(Debug, Default, PartialEq)]
enum TrialState {
    #[default]
    None,
    Running,
    Ended(Result<(), TrialError>),
}

/// The client's group.
impl TransactionHost {
    /// Asks for the missing parts of a job's snapshot, for the first time or again.
    pub(super) fn gather(
        &mut self,
        id: Ticket,
        job: &mut Job,
        Membership { own, layout, .. }: &Membership,
        context: &mut Context<'_>,
    ) -> Result<(), HostError> {
        let fresh = match context.state.division() {
            Some(_) => self.groups.clock.latest().max(context.state.version()),
            None => context.state.version(),
        };
        // A read without commit wait returns a version that a slower clock has yet to reach.
        let ahead_us = job.at.map_or(0, |at| at.0.saturating_sub(fresh.0));
        if (1..=2 * layout.clock_error_us).contains(&ahead_us) && context.now < job.deadline() {
            job.routing.is_away = true;
            job.not_before = context.now + Duration::from_micros(ahead_us);
            return Ok(());
        }

        let mut gathering = job.routing.gathering.take().unwrap_or_else(|| {
            let branches = job.branches_in(context.state);
            let plain = branches.first().filter(|_| job.routing.is_page);
            Gathering {
                // A future version would delay all writes. No group has this one, so it counts as too old.
                at: job.at.map_or(fresh, |at| if at <= fresh { at } else { Version(u64::MAX) }),
                pager: plain.map(|(space, ops)| Pager::new(*space, &ops[0])),
                missing: Parts::new(layout, *own, branches),
                answers: Vec::new(),
            }
        });
        let query = gathering.pager.as_ref().map(Pager::query);
        if let Some(query) = query {
            let first_key = vec![(query.space, vec![KeyOp::Get { key: query.from.clone() }])];
            gathering.missing = Parts::new(layout, *own, first_key);
        }
        if job.deadline() <= context.now || gathering.missing.work.is_empty() {
            return Err(HostError::GroupUnavailable(*gathering.missing.work.keys().next().unwrap_or(own)));
        }
        for (group, branches) in gathering.missing.work.clone() {
            self.groups.leading.health.is_reachable(context.now, group)?;
            let part =
                ReadPart { at: gathering.at, branches, query: query.cloned(), client: job.client.clone() };
            self.send(group, Message::Read { id: self.request_id(id, job), part }, context);
        }
        (job.routing.gathering, job.routing.is_away) = (Some(gathering), true);
        job.not_before = job.deadline().min(context.now + RETRY);
        Ok(())
    }

    /// Handles the part of a group, whose clock was `clock`.
    pub(super) fn on_part(
        &mut self,
        id: Ticket,
        mut job: Job,
        (from, clock): (GroupId, Version),
        Outcome { version, result, .. }: Outcome,
        context: &mut Context<'_>,
    ) {
        let own = context.state.membership().map_or(GroupId::FIRST, |it| it.own);
        let rename = |id: NodeId| participant_in(own, from, KeyspaceId(id.0));
        let Some(gathering) = job.routing.gathering.as_mut().filter(|it| it.missing.work.contains_key(&from))
        else {
            self.queue.waiting.insert(id, job);
            return;
        };
        match result {
            Ok(mut answers) if gathering.pager.is_some() => {
                let slice = answers.pop().map(|(_, slice)| Slice::from_bytes(slice));
                let ttls = answers.pop().map_or(Ok(Ttls::new()), |(_, ttls)| Ttls::from_bytes(ttls));
                return match (slice, ttls) {
                    (Some(Ok(slice)), Ok(ttls)) => self.on_slice(id, job, slice, ttls, context),
                    _ => self.fail(job, HostError::GroupUnavailable(from), context),
                };
            }
            Ok(answers) => gathering.answers.extend(answers.into_iter().map(|(id, read)| (rename(id), read))),
            Err(AbortReason::No { participant, why }) => {
                let version = match why {
                    Refusal::Locked { .. } | Refusal::Unavailable { .. } => None,
                    Refusal::TooOld => job.at.map(|_| Version(0)),
                    // The change may be newer than the snapshot.
                    Refusal::Changed { .. } => Some(clock),
                    _ => Some(version),
                };
                let why = AbortReason::No { participant: rename(participant), why };
                return match version {
                    Some(version) => self.conclude(id, job, (None, why), version, context),
                    None => self.retry(id, job, (None, why), context),
                };
            }
            Err(why) => return self.retry(id, job, (None, why), context),
        }
        gathering.missing.work.remove(&from);
        if !gathering.missing.work.is_empty() {
            self.queue.waiting.insert(id, job);
        } else if job.routing.is_checking {
            let why = Refusal::Conflict { why: "other transactions are changing its conditions".into() };
            let participant = job.work.keys[0].0;
            self.retry(id, job, (None, AbortReason::No { participant, why }), context);
        } else {
            let result = Ok(gathering.missing.assembly.assemble(std::mem::take(&mut gathering.answers)));
            self.finish(job, snapshot(version, result), context);
        }
    }

    /// Answers a plain read, or continues it in the next range.
    fn on_slice(&mut self, id: Ticket, mut job: Job, slice: Slice, ttls: Ttls, context: &mut Context<'_>) {
        let Some(Gathering { at, pager: Some(pager), .. }) = &mut job.routing.gathering else {
            unreachable!("only a plain read gets slices")
        };
        let revealed = slice.revealed;
        let found = pager.on_slice(slice, ttls).or_else(|| {
            let next = pager.owner(&context.state.membership()?.layout);
            self.groups.leading.health.is_stalled(next).then(|| pager.skip_rest())?
        });
        let Some(found) = found else {
            // Duplicates of this slice must not count for the next one.
            job.attempts += 1;
            job.not_before = context.now + Duration::from_nanos(1);
            self.queue.waiting.insert(id, job);
            return;
        };

        let Owner::Client { recipient: Recipient::Client(ticket), .. } = job.owner else {
            unreachable!("a read is never forwarded")
        };
        let result = Ok(vec![(job.work.keys[0].0, vec![found].to_bytes())]);
        let ended = self.ended(snapshot(*at, result), job.timeout, context);
        let response = Response::Ended(Ended { ttls: pager.take_ttls(), ..ended });
        self.after_commit_wait(revealed, Held::Reply(ticket, response, HostError::NotLeader), context);
    }
}

/// The owners.
impl TransactionHost {
    pub(super) fn on_read(&mut self, sender: (GroupId, RequestId), part: ReadPart, context: &Context<'_>) {
        let (leading, Some(membership)) = (&mut self.groups.leading, context.state.membership()) else {
            return;
        };
        if leading.reads.len() < READS_MAX && !leading.reads.contains_key(&sender) {
            part.branches
                .iter()
                .for_each(|(space, ops)| leading.mover.survey.count(&membership.layout, *space, ops));
            let deadline = context.now + READ_WAIT;
            leading
                .reads
                .insert(sender, WaitingPart { part, deadline, awaited: None, trial: TrialState::None });
        }
    }

    pub(in crate::transactions) fn on_part_tried(
        &mut self,
        sender: (GroupId, RequestId),
        result: Result<(), TrialError>,
    ) {
        if let Some(waiting) = self.groups.leading.reads.get_mut(&sender) {
            waiting.trial = TrialState::Ended(result);
        }
    }

    pub(super) fn poll_reads(&mut self, context: &mut Context<'_>) {
        let mut wanted = Version(0);
        for (sender, mut waiting) in std::mem::take(&mut self.groups.leading.reads) {
            if let Some(result) = self.try_read(sender, &mut waiting, context).transpose() {
                self.answer(sender, result, context);
                continue;
            }
            if waiting.trial != TrialState::Running {
                wanted = wanted.max(waiting.part.at);
                self.groups.wake_at(waiting.deadline);
            }
            self.groups.leading.reads.insert(sender, waiting);
        }
        if wanted > context.state.version() {
            self.groups.propose(Proposer::Clock, GroupCommand::Raise { to: wanted }, context);
        }
    }

    /// Reads a part, unless it must wait.
    fn try_read(
        &self,
        sender: (GroupId, RequestId),
        waiting: &mut WaitingPart,
        context: &mut Context<'_>,
    ) -> Result<Option<Outcome>, HostError> {
        if waiting.trial == TrialState::Running {
            return Ok(None);
        }
        let trial = std::mem::take(&mut waiting.trial);
        let state = context.state;
        let part = &waiting.part;
        let may_wait = context.now < waiting.deadline;
        if may_wait && waiting.awaited.is_some_and(|(space, txn)| state.is_prepared(space, txn)) {
            return Ok(None);
        }
        match self.read_obstacle(part, context) {
            Some((true, _)) if may_wait => return Ok(None),
            Some((_, why)) => return Ok(Some(snapshot(part.at, Err(why)))),
            None => {}
        }

        let read = match trial {
            TrialState::Ended(Ok(())) => Some(read_part(part, state)),
            TrialState::Ended(Err(error)) => {
                let participant = NodeId(part.branches.first().map_or(0, |(space, _)| space.0));
                return Ok(Some(snapshot(part.at, Err(AbortReason::No { participant, why: error.into() }))));
            }
            _ => state.table.map().if_short(|| read_part(part, state)),
        };
        let Some((outcome, in_doubt)) = read.transpose()? else {
            let ReadPart { at, branches, query, client } = part.clone();
            let trial = Trial { branches, at: Some(at), query };
            context.out.trials.push(TrialRequest {
                id: TrialId::of_part(sender),
                trial,
                client,
                expires: Some(context.now + READ_WAIT),
            });
            waiting.trial = TrialState::Running;
            return Ok(None);
        };
        waiting.awaited = in_doubt.filter(|_| may_wait);
        Ok(waiting.awaited.is_none().then_some(outcome))
    }

    /// Returns the reason why a part cannot be read now, with true if waiting can help.
    fn read_obstacle(&self, part: &ReadPart, context: &Context<'_>) -> Option<(bool, AbortReason)> {
        let state = context.state;
        let at = part.at;
        part.branches.iter().find_map(|(space, ops)| {
            let (may_pass, why) = if at > state.version() && self.groups.clock.is_far_ahead(at) {
                (false, Refusal::TooOld)
            } else if let Some(why) = state.misplacement(*space, ops) {
                (state.transfer().is_frozen, why)
            } else if at > state.version() {
                (true, Refusal::Unavailable { why: "its log makes no progress".into() })
            } else {
                (true, state.doubt_about((self.coordinator_id(), at), *space, &Footprint::of(ops))?)
            };
            Some((may_pass, AbortReason::No { participant: NodeId(space.0), why }))
        })
    }
}

/// Returns the outcome of a part, and the transaction in doubt that has kept a page from being read.
fn read_part(
    part: &ReadPart,
    state: &Keyspaces,
) -> Result<(Outcome, Option<(KeyspaceId, TxnId)>), ModelError> {
    let Some(query) = &part.query else { return Ok((state.read_snapshot(&part.branches, part.at)?, None)) };
    let participant = NodeId(query.space.0);
    let refused = |why| snapshot(part.at, Err(AbortReason::No { participant, why }));
    Ok(match state.read_range(query, part.at)? {
        Some(Visible { found: (slice, ttls), in_doubt: None }) => {
            // The first release reads only the last answer.
            let ttls = (!ttls.is_empty()).then(|| ttls.to_bytes());
            let answers = ttls.into_iter().chain([slice.to_bytes()]).map(|answer| (participant, answer));
            (snapshot(part.at, Ok(answers.collect())), None)
        }
        Some(Visible { in_doubt: Some(holder), .. }) => (
            refused(Refusal::Locked { name: "a key of the page".into(), holder }),
            Some((query.space, holder)),
        ),
        None => (refused(Refusal::TooOld), None),
    })
}

fn snapshot(version: Version, result: Result<Vec<(NodeId, Bytes)>, AbortReason>) -> Outcome {
    Outcome { txn: None, route: Route::Snapshot, version, result }
}
