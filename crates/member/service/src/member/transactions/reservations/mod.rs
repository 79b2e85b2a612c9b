//! An HTTP service as a participant of two-phase commit: try, confirm, cancel.
//!
//! [`Reservations`] turns the coordinator's messages into [`Request`]s, and their replies into votes. It lives
//! as long as its member leads. Aborts are not recorded, so the leader also lists the service's reservations
//! from time to time, and asks the coordinator about each.
//!
//! The service needs no fence. A replaced coordinator sends only commits that are in the log. It sends aborts
//! only for transactions that can no longer commit, or that the service has committed already.
//!
//! # Attempts
//!
//! Each attempt of a transaction has a new name, and is prepared once. One that will not commit is *abandoned*
//! until the service has acknowledged its abort, because it may hold a reservation. Two rules follow.
//!
//! 1. If a prepare has an unknown outcome, the same work waits for the abort. Otherwise it could take effect
//!    twice at a service that is in doubt.
//! 2. A decline is final for an order, so it must not be caused by the order's own earlier attempt. If an
//!    abandoned attempt has overlapped the prepare, the vote is a conflict. The retry is a *confirmation*: it
//!    waits for the aborts of all earlier attempts, and its decline counts.
//!
//! A new leader does not know its predecessor's attempts, which may even arrive after its own. So for a while,
//! it confirms every decline, and lists the reservations after both prepares. If such an attempt has caused the
//! first decline, it is in the first list or already released.

mod request;
#[cfg(test)]
mod tests;

pub use request::{Reply, Request};

use super::service_response::DECLINED;
use request::described;
use serde_json::Value;
use std::collections::{BTreeMap, VecDeque};
use std::hash::{Hash, Hasher};
use std::mem;
use std::time::Duration;
use synod_keyspaces::transactions::PreparedBranch;
use synod_protocols::commit::{Decision, Message, Refusal, TxnId, Vote};
use synod_protocols::saga::Failure;
use synod_protocols::{Fingerprint, NodeId, Time, Wire};

/// Status code of a prepare that has met a concurrent transaction.
const LOCKED: u64 = 423;
/// Time for which a new leader expects that a prepare of its predecessor may still be running.
const INHERITANCE: Duration = Duration::from_secs(300);
/// Maximum number of unfinished attempts. Then abandoned ones are left to the sweep, and prepares are refused.
const ATTEMPTS_MAX: usize = 4_096;
/// Maximum number of listed reservations that one sweep asks about.
const SWEPT_MAX: usize = 1_024;
/// Maximum number of declines that await their confirmation. The oldest is forgotten, and needs another retry.
const UNCONFIRMED_MAX: usize = 1_024;

/// Purpose of a request, which its host returns with the reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exchange {
    /// A prepare.
    Prepare(TxnId),
    /// A commit or an abort.
    Decide(TxnId, Decision),
    /// The list of reservations, after this transaction was declined.
    Explain(TxnId),
    /// The list of reservations, for a sweep.
    Sweep,
}

/// Work for the host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Output {
    /// Sends a request at most once, and always passes its result to [`Reservations::on_reply`].
    Send(Exchange, Request),
    /// Passes a message to the coordinator.
    Tell(Message),
    /// Logs the failure of a request that will be repeated.
    Warn(String),
}

/// The unfinished attempts at one service. See [the module](self).
#[derive(Debug)]
pub struct Reservations {
    coordinator: NodeId,
    participant: NodeId,
    since: Time,
    attempts: BTreeMap<TxnId, Attempt>,
    /// Number of abandoned attempts that have ended.
    releases: u64,
    /// That number when an attempt of each epoch last ended.
    released_at: BTreeMap<u64, u64>,
    /// Work whose next prepare is a confirmation.
    unconfirmed: VecDeque<Work>,
    /// Transactions in the latest sweep, with the times of the first and the latest sweep that had them.
    swept: BTreeMap<TxnId, (Time, Time)>,
    outputs: Vec<Output>,
}

/// Hash of a transaction's work, by which its retries are recognised.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Work(u64);

#[derive(Debug)]
struct Attempt {
    /// `None` if this leader has not prepared it.
    work: Option<Work>,
    is_confirmation: bool,
    /// [`Reservations::releases`] when the prepare was sent.
    releases: u64,
    stage: Stage,
}

#[derive(Debug)]
enum Stage {
    /// The prepare waits for earlier attempts.
    Waiting(Request),
    Preparing,
    /// The prepare is declined for this reason, and the reservations are being listed.
    Declined(String),
    Prepared,
    /// A predecessor's reservation, about which the coordinator has been asked.
    Inherited,
    Committing {
        is_sent: bool,
    },
    Abandoned {
        is_sent: bool,
        /// True if the outcome of the prepare is unknown.
        is_unknown: bool,
        /// True if the service cannot abort it without an operator.
        is_in_doubt: bool,
    },
}

impl Reservations {
    /// Creates the state of a new leader for the service with the id `participant`.
    pub fn new(now: Time, coordinator: NodeId, participant: NodeId) -> Reservations {
        Reservations {
            coordinator,
            participant,
            since: now,
            attempts: BTreeMap::new(),
            releases: 0,
            released_at: BTreeMap::new(),
            unconfirmed: VecDeque::new(),
            swept: BTreeMap::new(),
            outputs: Vec::new(),
        }
    }

    /// Handles a message of the coordinator. A prepare may take `time_left`.
    pub fn on_message(&mut self, message: Message, time_left: Duration) -> Vec<Output> {
        match message {
            Message::Prepare { txn, work: Some(branch), .. } if !self.attempts.contains_key(&txn) => {
                self.on_prepare(txn, &branch, time_left);
            }
            Message::Decide { txn, decision: Decision::Commit, .. } => self.on_commit(txn),
            Message::Decide { txn, decision: Decision::Abort, .. } => self.abandon(txn),
            _ => {}
        }
        self.proceed()
    }

    /// Handles the result of a request.
    pub fn on_reply(&mut self, now: Time, exchange: Exchange, reply: Reply) -> Vec<Output> {
        match exchange {
            Exchange::Prepare(txn) => self.on_prepared(now, txn, reply),
            Exchange::Decide(txn, Decision::Commit) => self.on_committed(txn, reply),
            Exchange::Decide(txn, Decision::Abort) => self.on_aborted(txn, reply),
            Exchange::Explain(txn) => self.on_explained(txn, reply),
            Exchange::Sweep => self.on_swept(now, reply),
        }
        self.proceed()
    }

    /// Lists the reservations, so that those whose abort was lost are released.
    pub fn sweep(&self) -> Vec<Output> {
        vec![Output::Send(Exchange::Sweep, Request::list())]
    }

    /// Returns the reservations that have outlasted a sweep.
    pub fn lasting(&self, now: Time) -> Vec<PreparedBranch> {
        let lasting = self.swept.iter().filter(|(_, (first, latest))| first < latest);
        let branch = |txn, first| PreparedBranch { txn, age: now.since(first), tables: Vec::new() };
        lasting.map(|(txn, (first, _))| branch(*txn, *first)).collect()
    }
}

/// Prepares.
impl Reservations {
    fn on_prepare(&mut self, txn: TxnId, branch: &[u8], time_left: Duration) {
        if !self.make_room() {
            return self.refuse(txn, Refusal::Busy);
        }
        let work = Work::of(branch);
        let unconfirmed = self.unconfirmed.iter().position(|other| *other == work);
        let is_confirmation = unconfirmed.and_then(|place| self.unconfirmed.remove(place)).is_some();
        let stage = Stage::Waiting(Request::prepare(self.participant, txn, branch, time_left));
        self.attempts.insert(txn, Attempt { work: Some(work), is_confirmation, releases: 0, stage });

        let blockers: Vec<TxnId> = self.blockers(txn).collect();
        blockers.into_iter().for_each(|blocker| self.maybe_abort(blocker));
    }

    /// Sends the prepares that need not wait any more, and returns all outputs.
    fn proceed(&mut self) -> Vec<Output> {
        let ready: Vec<TxnId> = self.waiting().filter(|txn| self.blockers(*txn).next().is_none()).collect();
        for txn in ready {
            let attempt = self.attempts.get_mut(&txn).expect("it waits");
            attempt.releases = self.releases;
            if let Stage::Waiting(request) = mem::replace(&mut attempt.stage, Stage::Preparing) {
                self.outputs.push(Output::Send(Exchange::Prepare(txn), request));
            }
        }
        mem::take(&mut self.outputs)
    }

    fn waiting(&self) -> impl Iterator<Item = TxnId> {
        self.attempts.iter().filter(|(_, it)| matches!(it.stage, Stage::Waiting(_))).map(|(txn, _)| *txn)
    }

    /// Returns the earlier attempts that must end before this one is prepared.
    fn blockers(&self, txn: TxnId) -> impl Iterator<Item = TxnId> {
        let waiter = &self.attempts[&txn];
        self.attempts.range(..txn).filter(|(_, earlier)| earlier.blocks(waiter)).map(|(txn, _)| *txn)
    }

    fn on_prepared(&mut self, now: Time, txn: TxnId, reply: Reply) {
        let Some(attempt) = self.attempts.get_mut(&txn).filter(|it| matches!(it.stage, Stage::Preparing))
        else {
            return;
        };
        let failure = match reply {
            Reply::Done(read) => {
                attempt.stage = Stage::Prepared;
                let vote = Vote::Yes { answer: vec![read].to_bytes() };
                return self.outputs.push(Output::Tell(Message::Vote { txn, vote }));
            }
            // The coordinator's time is over too.
            Reply::Silence => return self.abandon(txn),
            Reply::Failed(failure) => failure,
        };

        let why = described(&failure);
        match failure {
            Failure::Refused { status, why } | Failure::Rejected { status, why, .. }
                if DECLINED.contains(&status) =>
            {
                self.on_declined(now, txn, why);
            }
            Failure::Refused { .. } | Failure::Rejected { .. } => self.end(txn, Refusal::Failed { why }),
            Failure::Unsent { .. } => self.end(txn, Refusal::Unavailable { why }),
            Failure::InDoubt { .. } => {
                self.abandon(txn);
                self.refuse(txn, Refusal::Failed { why });
            }
            _ if failure.status() == LOCKED => {
                self.end(txn, Refusal::Conflict { why: failure.why().to_owned() });
            }
            _ => {
                self.abandon(txn);
                self.refuse(txn, Refusal::Unavailable { why });
            }
        }
    }

    fn on_declined(&mut self, now: Time, txn: TxnId, why: String) {
        let has_stale = self.attempts.values().any(Attempt::is_stale);
        let attempt = self.attempts.get_mut(&txn).expect("it was being prepared");
        if txn.epoch > 1 && now < self.since + INHERITANCE {
            attempt.stage = Stage::Declined(why);
            self.outputs.push(Output::Send(Exchange::Explain(txn), Request::list()));
        } else {
            let has_overlap = has_stale || attempt.releases != self.releases;
            let is_final = attempt.is_confirmation || !has_overlap;
            self.decline(txn, why, is_final);
        }
    }

    fn on_explained(&mut self, txn: TxnId, reply: Reply) {
        let Some(&Attempt { stage: Stage::Declined(ref why), is_confirmation, releases, .. }) =
            self.attempts.get(&txn)
        else {
            return;
        };
        let why = why.clone();
        let listed = match reply.listed(self.coordinator, self.participant) {
            Ok(listed) => listed,
            Err(why) => return self.end(txn, Refusal::Unavailable { why }),
        };

        self.forget_unlisted(&listed);
        for earlier in listed.into_iter().filter(|other| other.epoch < txn.epoch).take(SWEPT_MAX) {
            self.attempts.entry(earlier).or_insert(Attempt::found(Stage::Inherited));
            self.ask(earlier);
        }
        let has_overlap = self.attempts.iter().any(|(other, it)| other.epoch < txn.epoch && it.is_stale())
            || self.released_at.range(..txn.epoch).any(|(_, at)| *at > releases);
        self.decline(txn, why, is_confirmation && !has_overlap);
    }

    fn decline(&mut self, txn: TxnId, why: String, is_final: bool) {
        if is_final {
            return self.end(txn, Refusal::Declined { why });
        }
        if self.unconfirmed.len() == UNCONFIRMED_MAX {
            self.unconfirmed.pop_front();
        }
        self.unconfirmed.extend(self.attempts[&txn].work);
        let why = format!("{why}, perhaps only because of the reservation of an aborted transaction");
        self.end(txn, Refusal::Conflict { why });
    }

    /// Votes against an attempt that holds no reservation.
    fn end(&mut self, txn: TxnId, why: Refusal) {
        self.attempts.remove(&txn);
        self.refuse(txn, why);
    }

    fn refuse(&mut self, txn: TxnId, why: Refusal) {
        self.outputs.push(Output::Tell(Message::Vote { txn, vote: Vote::No { why } }));
    }

    /// Returns false if all attempts are in progress, and there is no room for another.
    fn make_room(&mut self) -> bool {
        if self.attempts.len() >= ATTEMPTS_MAX {
            let is_idle =
                |attempt: &Attempt| matches!(attempt.stage, Stage::Abandoned { is_sent: false, .. });
            let oldest = self.attempts.iter().find(|(_, attempt)| is_idle(attempt)).map(|(txn, _)| *txn);
            return oldest.and_then(|txn| self.attempts.remove(&txn)).is_some();
        }
        true
    }
}

/// Decisions.
impl Reservations {
    fn on_commit(&mut self, txn: TxnId) {
        let before = self.attempts.insert(txn, Attempt::found(Stage::Committing { is_sent: true }));
        if !before.is_some_and(|it| matches!(it.stage, Stage::Committing { is_sent: true })) {
            self.send_decision(txn, Decision::Commit);
        }
    }

    fn on_committed(&mut self, txn: TxnId, reply: Reply) {
        match reply.body() {
            Ok(_) => {
                self.attempts.remove(&txn);
                self.outputs.push(Output::Tell(Message::Ack { txn }));
            }
            Err(why) => {
                self.attempts.insert(txn, Attempt::found(Stage::Committing { is_sent: false }));
                self.outputs.push(Output::Warn(format!("commit: {why}")));
            }
        }
    }

    fn abandon(&mut self, txn: TxnId) {
        if !self.attempts.contains_key(&txn) && !self.make_room() {
            return;
        }
        let attempt = self.attempts.entry(txn).or_insert(Attempt::found(Stage::Prepared));
        match attempt.stage {
            Stage::Waiting(_) | Stage::Declined(_) => _ = self.attempts.remove(&txn),
            Stage::Abandoned { .. } => {}
            Stage::Preparing => {
                attempt.stage = Stage::Abandoned { is_sent: false, is_unknown: true, is_in_doubt: false };
            }
            _ => attempt.stage = Stage::Abandoned { is_sent: false, is_unknown: false, is_in_doubt: false },
        }
        self.maybe_abort(txn);
    }

    /// Sends the abort of an abandoned attempt, unless one is under way.
    fn maybe_abort(&mut self, txn: TxnId) {
        if let Some(Attempt { stage: Stage::Abandoned { is_sent, .. }, .. }) = self.attempts.get_mut(&txn)
            && !mem::replace(is_sent, true)
        {
            self.send_decision(txn, Decision::Abort);
        }
    }

    fn on_aborted(&mut self, txn: TxnId, reply: Reply) {
        let has_doubt = matches!(reply, Reply::Failed(Failure::InDoubt { .. }));
        let Err(why) = reply.body() else { return self.release(txn) };
        if let Some(Attempt { stage: Stage::Abandoned { is_sent, is_in_doubt, .. }, .. }) =
            self.attempts.get_mut(&txn)
        {
            *is_sent = false;
            *is_in_doubt = has_doubt;
        }

        let is_blocked = |waiter: &TxnId| self.blockers(*waiter).any(|blocker| blocker == txn);
        for waiter in self.waiting().filter(is_blocked).collect::<Vec<_>>() {
            let why = why.clone();
            self.end(waiter, if has_doubt { Refusal::Failed { why } } else { Refusal::Unavailable { why } });
        }
        self.outputs.push(Output::Warn(format!("abort: {why}")));
    }

    /// Notes that an attempt holds no reservation, and never will.
    fn release(&mut self, txn: TxnId) {
        self.attempts.remove(&txn);
        self.releases += 1;
        self.released_at.insert(txn.epoch, self.releases);
    }

    fn send_decision(&mut self, txn: TxnId, decision: Decision) {
        let request = Request::decide(self.participant, txn, decision);
        self.outputs.push(Output::Send(Exchange::Decide(txn, decision), request));
    }
}

/// Sweeps.
impl Reservations {
    fn on_swept(&mut self, now: Time, reply: Reply) {
        let mut listed = match reply.listed(self.coordinator, self.participant) {
            Ok(listed) => listed,
            Err(why) => return self.outputs.push(Output::Warn(why)),
        };
        self.forget_unlisted(&listed);
        let unfinished: Vec<TxnId> = self.attempts.keys().copied().collect();
        unfinished.into_iter().for_each(|txn| self.maybe_abort(txn));

        listed.truncate(SWEPT_MAX);
        let first = |txn: &TxnId| self.swept.get(txn).map_or(now, |(first, _)| *first);
        self.swept = listed.iter().map(|txn| (*txn, (first(txn), now))).collect();
        listed.into_iter().for_each(|txn| self.ask(txn));
    }

    /// Forgets reservations that have ended without an acknowledgement. For example, a service may refuse the
    /// abort of a transaction that it has committed. A prepare with an unknown outcome may still be running.
    fn forget_unlisted(&mut self, listed: &[TxnId]) {
        let is_idle = |attempt: &Attempt| {
            matches!(
                attempt.stage,
                Stage::Inherited
                    | Stage::Committing { is_sent: false }
                    | Stage::Abandoned { is_sent: false, is_unknown: false, .. }
            )
        };
        let ended = self.attempts.iter().filter(|(txn, attempt)| is_idle(attempt) && !listed.contains(txn));
        ended.map(|(txn, _)| *txn).collect::<Vec<_>>().into_iter().for_each(|txn| self.release(txn));
    }

    fn ask(&mut self, txn: TxnId) {
        self.outputs.push(Output::Tell(Message::Ask { txn, incarnation: 0 }));
    }
}

impl Attempt {
    fn found(stage: Stage) -> Attempt {
        Attempt { work: None, is_confirmation: false, releases: 0, stage }
    }

    /// True if it may hold a reservation that is about to be released.
    fn is_stale(&self) -> bool {
        matches!(self.stage, Stage::Inherited | Stage::Abandoned { is_in_doubt: false, .. })
    }

    fn blocks(&self, waiter: &Attempt) -> bool {
        let is_unknown = matches!(self.stage, Stage::Abandoned { is_unknown: true, .. });
        is_unknown && self.work == waiter.work || waiter.is_confirmation && self.is_stale()
    }
}

impl Work {
    fn of(branch: &[u8]) -> Work {
        let branch: Value = serde_json::from_slice(branch).unwrap_or_default();
        let mut digest = Fingerprint::new();
        branch["work"].hash(&mut digest);
        Work(digest.finish())
    }
}
