//! The order in which the leader starts conflicting work.
//!
//! A job names all of its keys before it starts. It waits until it can have all of them, and holds nothing
//! meanwhile. So waiting cannot deadlock, also between clusters. A conflict that this leader cannot see
//! aborts the attempt, and the job is queued again.
//!
//! The work of another group holds locks there, so it follows *wait-die* (Rosenkrantz, Stearns and Lewis,
//! 1978): it waits for younger transactions, and is refused for older ones. A job keeps its time of arrival
//! in all attempts, so it becomes the oldest. A job that has not started keeps its turn for [`RESERVATION`].
//!
//! Safety does not depend on this queue. It only avoids attempts that would fail.

mod lines;

pub(super) use lines::Need;

use super::groups::RequestId;
use super::plan::Planned;
use super::steps::KeyspaceStep;
use crate::processes::ProcessMessage;
use crate::state::{Pager, Parts};
use crate::{Branches, GroupId, IdempotencyKey, KeyspaceId, Keyspaces, Once, Route, Version};
use bytes::Bytes;
use lines::Lines;
use std::collections::BTreeMap;
use std::time::Duration;
use synod_protocols::commit::{AbortReason, Coordinator, Footprint, KeyOp, Message, Refusal, TxnId, Vote};
use synod_protocols::log::Ticket;
use synod_protocols::{NodeId, Time, Wire};

/// Maximum number of waiting messages. More are dropped, and their senders repeat them.
const MESSAGES_MAX: usize = 4_096;
/// Time for which a waiting job keeps later ones from its keys, so that it does not starve. A job that waits
/// longer probably waits for a transaction in doubt, and must not block unrelated work.
const RESERVATION: Duration = Duration::from_secs(1);

/// A transaction, from its arrival to its outcome.
#[derive(Debug)]
pub(super) struct Job {
    pub(super) owner: Owner,
    /// See [`Transaction::client`](super::Transaction::client).
    pub(super) client: String,
    pub(super) work: Planned,
    /// Version to read, for a snapshot. `None` for the current one, once nothing that it reads is in doubt.
    pub(super) at: Option<Version>,
    pub(super) timeout: Duration,
    since: Time,
    /// Earliest time of the next attempt.
    pub(super) not_before: Time,
    pub(super) attempts: u32,
    /// True if the leader is about to stop. The client then repeats an aborted job at the next leader.
    pub(super) is_interrupted: bool,
    claims: Claims,
    /// The prepared transaction that the job last had to wait for.
    pub(super) awaited: Option<(KeyspaceId, TxnId)>,
    /// The line that the job is the first of.
    pub(super) need: Option<Need>,
    pub(super) routing: Box<Routing>,
}

/// The way of a job through the groups.
#[derive(Debug)]
pub(super) struct Routing {
    /// Time of its arrival, by the wall clock. A wrong clock only changes its turn.
    pub(super) arrival: Version,
    /// Its route if all keys are in one group.
    pub(super) planned: Route,
    /// The key whose owner decides it; `None` for the first group.
    pub(super) anchor: Option<(KeyspaceId, String)>,
    /// See [`Transaction::former_ids`](super::Transaction::former_ids).
    pub(super) former_ids: Vec<Bytes>,
    /// Its work by group, with the placement for which that holds.
    pub(super) divided: Option<(Version, Parts)>,
    pub(super) gathering: Option<Gathering>,
    /// The last group to which it was forwarded. It may take effect there at any time.
    pub(super) forwarded: Option<GroupId>,
    /// True while it waits for other groups. It reserves no keys then.
    pub(super) is_away: bool,
    /// True if an attempt was aborted because one of its groups was in trouble.
    pub(super) was_withdrawn: bool,
    /// True while a failed condition is checked on a snapshot.
    pub(super) is_checking: bool,
    /// See [`Request::Page`](super::Request::Page).
    pub(super) is_page: bool,
}

/// A snapshot whose parts are arriving.
#[derive(Debug)]
pub(super) struct Gathering {
    pub(super) at: Version,
    pub(super) missing: Parts,
    /// The progress of a plain read.
    pub(super) pager: Option<Pager>,
    pub(super) answers: Vec<(NodeId, Bytes)>,
}

/// The sender of a transaction.
#[derive(Clone, Copy, Debug)]
pub(super) enum Recipient {
    Client(Ticket),
    Group(GroupId, RequestId),
}

/// The receiver of a job's outcome.
#[derive(Debug)]
pub(super) enum Owner {
    Client { recipient: Recipient, key: Option<IdempotencyKey> },
    Step(Box<KeyspaceStep>),
}

impl Job {
    pub(super) fn new(
        now: Time,
        owner: Owner,
        work: Planned,
        (at, timeout): (Option<Version>, Duration),
    ) -> Job {
        let claims = Claims(work.keys.iter().map(|(id, ops)| (*id, Footprint::of(ops))).collect());
        let routing = Routing {
            arrival: Version(0),
            former_ids: Vec::new(),
            planned: work.route,
            anchor: None,
            divided: None,
            gathering: None,
            forwarded: None,
            is_away: false,
            was_withdrawn: false,
            is_checking: false,
            is_page: false,
        };
        Job {
            routing: Box::new(routing),
            owner,
            client: String::new(),
            work,
            at,
            timeout,
            since: now,
            not_before: now,
            attempts: 0,
            is_interrupted: false,
            claims,
            awaited: None,
            need: None,
        }
    }

    /// Lets the timeout begin again.
    pub(super) fn restart(&mut self, now: Time) {
        self.since = now;
    }

    pub(super) fn deadline(&self) -> Time {
        self.since + self.timeout
    }

    pub(super) fn key(&self) -> Option<&IdempotencyKey> {
        if let Owner::Client { key, .. } = &self.owner { key.as_ref() } else { None }
    }

    /// Returns the place of the job's outcome.
    pub(super) fn once(&self) -> Once {
        match &self.owner {
            Owner::Client { key, .. } => key.clone().map_or(Once::Untracked, |key| Once::Key { key }),
            Owner::Step(step) => step.once.clone(),
        }
    }

    pub(super) fn branches(&self) -> Branches {
        self.work.keys.iter().map(|(id, ops)| (KeyspaceId(id.0), ops.clone())).collect()
    }

    /// Same as [`Job::branches`], without the keyspaces of other clusters.
    pub(super) fn branches_in(&self, state: &Keyspaces) -> Branches {
        self.branches()
            .into_iter()
            .filter(|(space, _)| state.registry().keyspace_on_log(*space).is_some())
            .collect()
    }

    /// True if the job's current attempt reads a snapshot.
    pub(super) fn is_reading(&self) -> bool {
        self.routing.planned == Route::Snapshot || self.routing.is_checking
    }

    /// Gives up the keys of a job that is aborted.
    pub(super) fn release(&mut self) {
        self.claims.0.clear();
    }

    /// True if this job waits for the other when their keys conflict. The log orders entries by itself.
    fn excludes(&self, other: &Job) -> bool {
        let routes = [self.work.route, other.work.route];
        // A snapshot waits for two-phase commits with a sequencer, so overlapping ones would starve it.
        let may_overlap = routes.contains(&Route::Snapshot) && self.work.guard.is_empty();
        routes.contains(&Route::TwoPhase) && !may_overlap && !other.routing.is_away
    }
}

/// The keys of a job, by participant.
#[derive(Debug)]
struct Claims(Vec<(NodeId, Footprint)>);

impl Claims {
    /// Returns a participant and a key on which the claims conflict.
    fn conflict<'a>(&'a self, other: &'a Claims) -> Option<(NodeId, &'a str)> {
        self.0.iter().find_map(|(id, own)| {
            let (_, theirs) = other.0.iter().find(|(other, _)| other == id)?;
            Some((*id, own.conflict(theirs)?))
        })
    }
}

/// Waiting and running jobs, by the order of their arrival.
#[derive(Debug, Default)]
pub(super) struct Queue {
    /// Waiting jobs, apart from those that are parked in `lines`.
    pub(super) waiting: BTreeMap<Ticket, Job>,
    lines: Lines,
    pub(super) running: BTreeMap<Ticket, Job>,
    /// Keys of commits, at the participants that have not acknowledged them.
    committing: Vec<(TxnId, Claims)>,
    /// Work of other clusters that waits for entries with its keys, because it would read values that they
    /// change. It also waits for snapshots, which would otherwise starve.
    messages: Vec<(ProcessMessage, Claims)>,
    /// Undecided branches of other groups, oldest first.
    contenders: BTreeMap<(Version, TxnId, NodeId), Contender>,
}

/// The reason why a job cannot start.
pub(super) struct Blocker {
    pub(super) reason: AbortReason,
    pub(super) need: Option<Need>,
}

/// A branch of another group's transaction.
#[derive(Debug)]
struct Contender {
    claims: Claims,
    /// Its `Prepare`, while that waits.
    waiting: Option<ProcessMessage>,
    /// Time from which on it does not wait, and nobody waits for it.
    until: Time,
}

impl Queue {
    /// Returns the next time after `now` at which a waiting job may start or expire without another event.
    pub(super) fn deadline(&self, now: Time) -> Option<Time> {
        let times = |job: &Job| [job.not_before, job.since + RESERVATION, job.deadline()];
        self.waiting
            .values()
            .flat_map(times)
            .chain(self.contenders.values().map(|it| it.until))
            .chain(self.lines.deadline())
            .filter(|time| *time > now)
            .min()
    }

    /// Returns the reason why a waiting job cannot start. `own` is the id of this cluster's coordinator.
    pub(super) fn blocker(&self, now: Time, id: Ticket, own: NodeId, state: &Keyspaces) -> Option<Blocker> {
        let job = &self.waiting[&id];
        let no = |participant, key: &str, why| Blocker {
            reason: AbortReason::No { participant, why },
            need: Need::of(job, participant, key),
        };
        let prepared = job.claims.0.iter().find_map(|(participant, footprint)| {
            let space = KeyspaceId(participant.0);
            let why = match job.work.route {
                Route::Snapshot => {
                    state.doubt_about((own, job.at.unwrap_or(state.version())), space, footprint)
                }
                Route::OneEntry | Route::TwoPhase => state.lock_against(space, footprint),
            }?;
            let key = if let Refusal::Locked { name, .. } = &why { name.as_str() } else { "" };
            Some(no(*participant, key, why.clone()))
        });
        if prepared.is_some() || job.work.route == Route::Snapshot {
            return prepared;
        }
        let committing = self.committing.iter().find_map(|(holder, claims)| {
            let (participant, name) = job.claims.conflict(claims)?;
            Some(no(participant, name, Refusal::Locked { name: name.into(), holder: *holder }))
        });
        let reserving =
            self.waiting.range(..id).map(|(_, job)| job).filter(|job| now < job.since + RESERVATION);
        let jobs = self.running.values().chain(reserving).filter(|other| job.excludes(other));
        let messages = self.messages.iter().filter(|_| job.work.route == Route::OneEntry);
        let mut others = jobs
            .map(|other| &other.claims)
            .chain(messages.map(|(_, claims)| claims))
            .chain(self.contenders.values().map(|it| &it.claims));
        committing.or_else(|| {
            let (participant, name) = others.find_map(|other| job.claims.conflict(other))?;
            Some(no(participant, name, in_use(name)))
        })
    }

    /// Keeps the keys of a commit until their participants have acknowledged it.
    pub(super) fn on_committed(&mut self, txn: TxnId, job: &mut Job) {
        self.committing.push((txn, Claims(std::mem::take(&mut job.claims.0))));
    }

    pub(super) fn release_acknowledged(&mut self, coordinator: Option<&Coordinator>) {
        self.committing.retain_mut(|(txn, Claims(claims))| {
            claims.retain(|(id, _)| {
                coordinator.is_some_and(|it| it.unacknowledged(*txn).any(|other| other == *id))
            });
            !claims.is_empty()
        });
    }

    /// Returns a message of another cluster if it can be delivered now, and keeps it otherwise.
    pub(super) fn admit(&mut self, now: Time, sent: ProcessMessage) -> Option<ProcessMessage> {
        let (Message::Prepare { work: Some(work), .. } | Message::OnePhase { work: Some(work), .. }) =
            &sent.message
        else {
            return Some(sent);
        };
        let ops = Vec::<KeyOp>::from_bytes(work.clone()).unwrap_or_default();
        let claims = Claims(vec![(sent.to, Footprint::of(&ops))]);
        if !self.must_wait(now, &claims) {
            return Some(sent);
        }
        if self.messages.len() < MESSAGES_MAX {
            self.messages.push((sent, claims));
        }
        None
    }

    /// Returns the messages that need not wait any more.
    pub(super) fn take_messages(&mut self, now: Time) -> Vec<ProcessMessage> {
        let (waiting, free) = std::mem::take(&mut self.messages)
            .into_iter()
            .partition(|(_, claims)| self.must_wait(now, claims));
        self.messages = waiting;
        Vec::into_iter(free).map(|(sent, _)| sent).collect()
    }

    /// Forgets all that only a leader needs. Returns the jobs that have not started.
    pub(super) fn step_down(&mut self) -> BTreeMap<Ticket, Job> {
        (self.committing, self.messages, self.contenders) = Default::default();
        self.take_waiting()
    }

    /// Removes the jobs that have not started.
    pub(super) fn take_waiting(&mut self) -> BTreeMap<Ticket, Job> {
        let mut jobs = std::mem::take(&mut self.lines).parked;
        jobs.append(&mut self.waiting);
        jobs
    }

    pub(super) fn waiting_count(&self) -> usize {
        self.waiting.len() + self.lines.parked.len()
    }

    fn must_wait(&self, now: Time, claims: &Claims) -> bool {
        let entries = self.running.values().filter(|job| job.work.route == Route::OneEntry);
        let is_reserving = |job: &&Job| {
            job.work.route == Route::Snapshot && !job.routing.is_away && now < job.since + RESERVATION
        };
        entries
            .chain(self.waiting.values().filter(is_reserving))
            .any(|job| job.claims.conflict(claims).is_some())
    }
}

/// Wait-die.
impl Queue {
    /// Keeps another group's `Prepare` for [`Queue::take_contenders`]. Returns it if it is repeated after its
    /// turn, or if too many wait.
    pub(super) fn contend(
        &mut self,
        now: Time,
        (arrival, txn): (Version, TxnId),
        ops: &[KeyOp],
        sent: ProcessMessage,
    ) -> Option<ProcessMessage> {
        let place = (arrival, txn, sent.to);
        let claims = Claims(vec![(sent.to, Footprint::of(ops))]);
        match self.contenders.get(&place) {
            Some(Contender { waiting: Some(_), .. }) => None,
            None if self.contenders.len() < MESSAGES_MAX => {
                self.contenders
                    .insert(place, Contender { claims, waiting: Some(sent), until: now + RESERVATION });
                None
            }
            _ => Some(sent),
        }
    }

    /// Forgets a branch that is decided or refused.
    pub(super) fn end_contender(&mut self, txn: TxnId, participant: NodeId) {
        self.contenders.retain(|(_, other, at), _| (*other, *at) != (txn, participant));
    }

    /// Returns each `Prepare` whose wait is over. An error is the no vote that answers one.
    pub(super) fn take_contenders(&mut self, now: Time) -> Vec<Result<ProcessMessage, ProcessMessage>> {
        let waiting = self.contenders.iter().filter(|(_, it)| it.waiting.is_some());
        let mut taken = Vec::new();
        for place @ (arrival, txn, _) in waiting.map(|(place, _)| *place).collect::<Vec<_>>() {
            let mut it = self.contenders.remove(&place).expect("it was just found");
            let sent = it.waiting.take().expect("it waits");
            match self.oldest_rival(now, arrival, &it.claims) {
                Some((rival, _)) if arrival < rival && now < it.until => it.waiting = Some(sent),
                Some((_, name)) => {
                    let message = Message::Vote { txn, vote: Vote::No { why: in_use(name) } };
                    taken.push(Err(ProcessMessage { from: sent.to, to: sent.from, message }));
                    continue;
                }
                None => {
                    it.until = now + RESERVATION;
                    taken.push(Ok(sent));
                }
            }
            self.contenders.insert(place, it);
        }
        self.contenders.retain(|_, it| now < it.until);
        taken
    }

    /// Returns the oldest work that has one of these keys, or has an earlier turn for it: its time of
    /// arrival, and the key.
    fn oldest_rival<'a>(
        &'a self,
        now: Time,
        arrival: Version,
        claims: &'a Claims,
    ) -> Option<(Version, &'a str)> {
        // An entry waits for nothing, so everybody may wait for it.
        let running = self.running.values().map(|job| match job.work.route {
            Route::TwoPhase => (job.routing.arrival, &job.claims),
            _ => (Version(u64::MAX), &job.claims),
        });
        let reserves = |job: &&Job| {
            job.routing.arrival < arrival && !job.routing.is_away && now < job.since + RESERVATION
        };
        let waiting = self.waiting.values().filter(reserves).map(|job| (job.routing.arrival, &job.claims));
        let others = self.contenders.iter().filter(|(place, it)| it.waiting.is_none() || place.0 < arrival);
        let all = running.chain(waiting).chain(others.map(|(place, it)| (place.0, &it.claims)));
        all.filter_map(|(arrival, other)| Some((arrival, claims.conflict(other)?.1))).min()
    }
}

fn in_use(name: &str) -> Refusal {
    Refusal::Conflict { why: format!("other transactions are using {name}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    pub(super) fn job(route: Route, guard: &'static str) -> Job {
        let keys = Vec::new();
        let others = Vec::new();
        let guard = Bytes::from(guard);
        let work = Planned { keys, others, route, needs_two_phases: false, guard };
        let owner = Owner::Client { recipient: Recipient::Client(Ticket(1)), key: None };
        Job::new(Time::ZERO, owner, work, (None, RESERVATION))
    }

    #[test]
    fn only_a_two_phase_commit_with_a_sequencer_waits_for_an_earlier_snapshot() {
        let snapshot = job(Route::Snapshot, "");
        assert!(job(Route::TwoPhase, "sequencer").excludes(&snapshot));
        assert!(!job(Route::TwoPhase, "").excludes(&snapshot));
        assert!(!job(Route::OneEntry, "sequencer").excludes(&snapshot));
    }
}
