//! Coordinator of two-phase commit.
//!
//! The phases of a transaction follow in the order in which they occur. The types for hosts are in
//! `interface`.

mod interface;

pub use interface::{
    AbortReason, ByParticipant, Config, Event, Limits, OpenTxn, Phase, RefusalReason, Request, Timing,
};

use super::message::{CoordinatorRecord as Record, Message, Outcome, Peer, Stamp, Vote};
use super::resource::Refusal;
use super::{Decision, TxnId};
use crate::contract::{Checkpoint, Effects, Input, Process, Recovery, StorageFault};
use crate::fingerprint::Fingerprint;
use crate::log::Ticket;
use crate::types::{NodeId, Time};
use alloc::vec::Vec;
use bytes::Bytes;
use core::hash::Hash;
use litemap::LiteMap;

/// The coordinator of two-phase commit with presumed abort. See [the module](super).
#[derive(Clone, Debug)]
pub struct Coordinator {
    config: Config,
    epoch: u64,
    /// Number of the latest transaction in this epoch.
    number: u64,
    /// Transactions that are not finished.
    txns: LiteMap<TxnId, Txn>,
    is_full: bool,
    /// True if the coordinator was replaced, or lost records. It then sends nothing.
    is_inert: bool,
    ignored: u64,
}

#[derive(Clone, Debug)]
struct Txn {
    phase: Phase,
    branches: LiteMap<NodeId, Branch>,
    since: Time,
    /// Time at which an open transaction or a missing vote leads to an abort.
    limit: Time,
    /// Time at which unanswered messages are sent again.
    resend: Time,
    /// Number of attempts so far.
    attempts: u32,
    /// Participants in the latest record of the commit. The next incarnation would repeat it to them.
    recorded: Vec<NodeId>,
    receipt: Option<Bytes>,
}

impl Txn {
    fn new(now: Time, phase: Phase, branches: LiteMap<NodeId, Branch>, (limit, resend): (Time, Time)) -> Txn {
        Txn { phase, branches, since: now, limit, resend, attempts: 0, recorded: Vec::new(), receipt: None }
    }

    /// True if this participant's vote, outcome or acknowledgement is missing.
    fn waits_for(&self, participant: NodeId) -> bool {
        let branch = self.branches.get(&participant);
        branch.is_some_and(|branch| self.phase != Phase::Preparing || branch.vote.is_none())
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Branch {
    /// Number of pieces of work sent.
    pieces: u64,
    /// The unanswered piece of work.
    pending: Option<(Ticket, Bytes)>,
    /// The participant's incarnation that did the work; 0 before its first answer.
    incarnation: u64,
    /// Work to send with `Prepare`.
    work: Option<Bytes>,
    vote: Option<Vote>,
}

impl Process for Coordinator {
    type Config = Config;
    type Message = Message;
    type Record = Record;
    type Request = Request;
    type Ask = ();
    type Answer = ();
    type Event = Event;
    type Base = ();

    fn recover(
        config: Config,
        from: Recovery<'_, Record>,
        (): (),
        now: Time,
        out: &mut Effects<Self>,
    ) -> Self {
        assert!(!config.timing.retry.is_zero(), "the retry must be above zero");
        let mut coordinator = Coordinator {
            config,
            epoch: 0,
            number: 0,
            txns: LiteMap::new(),
            is_full: false,
            is_inert: matches!(from, Recovery::Damaged { .. }),
            ignored: 0,
        };
        if let Recovery::Resume { records } = from {
            records.for_each(|record| coordinator.restore(record, now));
        }
        if !coordinator.is_inert {
            // Starts a new epoch, durably, before any message is sent. So transaction ids are unique, and
            // transactions that earlier epochs left undecided never commit.
            coordinator.epoch += 1;
            out.record(Record::Epoch { epoch: coordinator.epoch });
            let committed: Vec<TxnId> = coordinator.txns.keys().copied().collect();
            committed.into_iter().for_each(|txn| coordinator.send_due(now, txn, out));
        }
        coordinator
    }

    fn step(&mut self, now: Time, input: Input<Self>, out: &mut Effects<Self>) {
        match input {
            Input::Request(request) => self.on_request(now, request, out),
            _ if self.is_inert => {}
            Input::Message { from, message } => self.on_message(now, from, message, out),
            Input::Timeout => self.on_timeout(now, out),
            Input::StorageFault(fault) => self.is_full = fault == StorageFault::Full,
            Input::LinkUp { .. } | Input::LinkDown { .. } | Input::Answer(()) => {}
        }
    }

    fn deadline(&self) -> Option<Time> {
        let due = |txn: &Txn| match txn.phase {
            Phase::Open | Phase::Preparing => txn.limit.min(txn.resend),
            Phase::Alone | Phase::Committing => txn.resend,
        };
        self.txns.values().map(due).min().filter(|_| !self.is_inert)
    }

    fn fingerprint(&self, now: Time, digest: &mut Fingerprint) {
        (self.epoch, self.number, self.is_full, self.is_inert).hash(digest);
        for (id, txn) in &self.txns {
            (id, txn.phase, &txn.branches, txn.limit.since(now), txn.resend.since(now)).hash(digest);
            (txn.attempts, &txn.recorded, &txn.receipt).hash(digest);
        }
    }
}

impl Checkpoint for Coordinator {
    /// The checkpoint contains the epoch, so that the next one differs, and all commits that are not
    /// acknowledged by all participants.
    fn checkpoint(&self) -> Vec<Record> {
        let committing = self.txns.iter().filter(|(_, state)| state.phase == Phase::Committing);
        let committed = committing
            .map(|(txn, state)| Record::Committed { txn: *txn, participants: state.recorded.clone() });
        [Record::Epoch { epoch: self.epoch }].into_iter().chain(committed).collect()
    }
}

/// Access for hosts, tests and people.
impl Coordinator {
    /// The current epoch.
    pub fn epoch(&self) -> u64 {
        self.epoch
    }

    /// Number of unfinished transactions.
    pub fn open(&self) -> usize {
        self.txns.len()
    }

    /// The oldest unfinished transaction.
    pub fn oldest(&self) -> Option<TxnId> {
        self.txns.keys().next().copied()
    }

    /// Unfinished transactions in ascending order.
    pub fn transactions(&self) -> impl Iterator<Item = OpenTxn> {
        self.txns.iter().map(|(txn, state)| OpenTxn {
            txn: *txn,
            phase: state.phase,
            since: state.since,
            waits_for: state.branches.keys().copied().filter(|id| state.waits_for(*id)).collect(),
            participants: state.branches.keys().copied().collect(),
        })
    }

    /// Participants that have not acknowledged the commit of a transaction. Empty if it is finished or was
    /// never committed.
    pub fn unacknowledged(&self, txn: TxnId) -> impl Iterator<Item = NodeId> {
        let committing = self.txns.get(&txn).filter(|state| state.phase == Phase::Committing);
        committing.into_iter().flat_map(|state| state.branches.keys().copied())
    }

    /// Returns the floor of a participant: all transactions with lower ids are finished for it.
    pub fn floor(&self, participant: NodeId) -> TxnId {
        let next = TxnId { coordinator: self.config.id, epoch: self.epoch, number: self.number + 1 };
        // An open transaction may still get work for any participant.
        let concerns = |state: &Txn| {
            state.phase == Phase::Open
                || state.branches.contains_key(&participant)
                || state.recorded.contains(&participant)
        };
        self.txns.iter().find(|(_, state)| concerns(state)).map_or(next, |(txn, _)| *txn)
    }

    /// Number of malformed, stale or foreign messages ignored in this incarnation.
    pub fn ignored(&self) -> u64 {
        self.ignored
    }
}

/// Recovery.
impl Coordinator {
    fn restore(&mut self, record: Record, now: Time) {
        match record {
            Record::Epoch { epoch } => self.epoch = epoch,
            Record::Committed { txn, participants } => {
                let branches = participants.iter().map(|id| (*id, Branch::default())).collect();
                let state = Txn::new(now, Phase::Committing, branches, (now, now));
                self.txns.insert(txn, Txn { recorded: participants, ..state });
            }
            Record::Ended { txn } => drop(self.txns.remove(&txn)),
            Record::Receipt { .. } => {}
        }
    }
}

/// Requests.
impl Coordinator {
    fn on_request(&mut self, now: Time, request: Request, out: &mut Effects<Self>) {
        let ticket = request.ticket();
        if let Err(why) = self.carry_out(now, request, out) {
            out.event(Event::Refused { ticket, why });
        }
    }

    fn carry_out(
        &mut self,
        now: Time,
        request: Request,
        out: &mut Effects<Self>,
    ) -> Result<(), RefusalReason> {
        if self.is_inert {
            return Err(RefusalReason::Deposed);
        }
        match request {
            Request::Run { ticket, branches } => {
                let txn = self.open_with_work(now, ticket, branches, out)?;
                self.prepare(now, txn, out);
            }
            Request::RunInTwoPhases { ticket, branches, receipt } => {
                let txn = self.open_with_work(now, ticket, branches, out)?;
                self.open_mut(txn)?.receipt = receipt;
                self.begin_phase(now, txn, Phase::Preparing, out);
            }
            Request::Forget { ticket, txn, participant } => {
                if !self.unacknowledged(txn).any(|id| id == participant) {
                    return Err(RefusalReason::NotOpen);
                }
                self.on_ack(participant, txn, out);
                self.maybe_record_acks(txn, out);
                out.event(Event::Forgotten { ticket });
            }
            Request::Open { ticket } => {
                let txn = self.open_txn(now, LiteMap::new())?;
                out.event(Event::Opened { ticket, txn });
            }
            Request::Work { ticket, txn, participant, work } => {
                return self.work(now, ticket, txn, participant, work, out);
            }
            Request::Commit { txn, .. } => {
                if self.open_mut(txn)?.branches.values().any(|branch| branch.pending.is_some()) {
                    return Err(RefusalReason::Busy);
                }
                self.prepare(now, txn, out);
            }
            Request::Abort { txn, .. } => {
                // A transaction can be aborted until it is decided, even while votes are collected.
                let phase = self.txns.get(&txn).map(|state| state.phase);
                if let Some(state) = self.txns.get_mut(&txn).filter(|state| state.phase == Phase::Alone) {
                    // The participant may have committed. If not, it must not begin the work long after the
                    // client has given up. Without the work, it reports its outcome or aborts.
                    state.branches.iter_mut().for_each(|(_, branch)| branch.work = None);
                }
                if !matches!(phase, Some(Phase::Open | Phase::Preparing)) {
                    return Err(RefusalReason::NotOpen);
                }
                self.abort(txn, AbortReason::Asked, out);
            }
        }
        Ok(())
    }

    fn open_with_work(
        &mut self,
        now: Time,
        ticket: Ticket,
        branches: ByParticipant,
        out: &mut Effects<Self>,
    ) -> Result<TxnId, RefusalReason> {
        let Limits { participants_max, work_bytes_max, .. } = self.config.limits;
        let largest = branches.values().map(Bytes::len).max();
        if branches.is_empty() || branches.len() > participants_max || largest > Some(work_bytes_max) {
            return Err(RefusalReason::Size);
        }
        let branch = |(id, work)| (id, Branch { work: Some(work), ..Branch::default() });
        let txn = self.open_txn(now, branches.into_iter().map(branch).collect())?;
        out.event(Event::Opened { ticket, txn });
        Ok(txn)
    }

    fn open_txn(&mut self, now: Time, branches: LiteMap<NodeId, Branch>) -> Result<TxnId, RefusalReason> {
        if self.is_full {
            return Err(RefusalReason::Storage);
        }
        let is_busy = match branches.is_empty() {
            true => self.is_at_limit(now, |state| state.phase == Phase::Open),
            false => branches.keys().any(|id| self.is_at_limit(now, |state| state.waits_for(*id))),
        };
        if is_busy {
            return Err(RefusalReason::Busy);
        }
        self.number += 1;
        let txn = TxnId { coordinator: self.config.id, epoch: self.epoch, number: self.number };
        let Timing { open, retry, .. } = self.config.timing;
        self.txns.insert(txn, Txn::new(now, Phase::Open, branches, (now + open, now + retry)));
        Ok(txn)
    }

    /// True if the limits allow no further transaction of those that `counts`.
    fn is_at_limit(&mut self, now: Time, counts: impl Fn(&Txn) -> bool) -> bool {
        let max = self.config.limits.transactions_max;
        let is_at_limit = |txns: &LiteMap<TxnId, Txn>| {
            txns.len() >= max && txns.values().filter(|state| counts(state)).count() >= max
        };
        if is_at_limit(&self.txns) {
            // A single participant may never answer. Its outcome stays unknown here, as after a restart.
            self.txns.retain(|_, state| state.phase != Phase::Alone || now < state.limit);
        }
        is_at_limit(&self.txns)
    }

    /// Returns a transaction if it still accepts work.
    fn open_mut(&mut self, txn: TxnId) -> Result<&mut Txn, RefusalReason> {
        let open = self.txns.get_mut(&txn).filter(|state| state.phase == Phase::Open);
        open.ok_or(RefusalReason::NotOpen)
    }

    fn work(
        &mut self,
        now: Time,
        ticket: Ticket,
        txn: TxnId,
        participant: NodeId,
        work: Bytes,
        out: &mut Effects<Self>,
    ) -> Result<(), RefusalReason> {
        let Limits { participants_max, work_bytes_max, .. } = self.config.limits;
        let is_new = !self.open_mut(txn)?.branches.contains_key(&participant);
        if is_new && self.is_at_limit(now, |state| state.waits_for(participant)) {
            return Err(RefusalReason::Busy);
        }
        let state = self.open_mut(txn)?;
        if work.len() > work_bytes_max || is_new && state.branches.len() >= participants_max {
            return Err(RefusalReason::Size);
        }
        let branch = state.branches.entry(participant).or_default();
        if branch.pending.is_some() {
            return Err(RefusalReason::Busy);
        }
        branch.pending = Some((ticket, work));
        branch.pieces += 1;
        state.attempts = 0;
        self.send_due(now, txn, out);
        Ok(())
    }
}

/// Messages and phases.
impl Coordinator {
    fn on_message(&mut self, now: Time, from: NodeId, message: Message, out: &mut Effects<Self>) {
        match message {
            Message::Worked { txn, sequence, incarnation, answer } => {
                self.on_worked(from, txn, (sequence, incarnation), answer, out);
            }
            Message::Vote { txn, vote } => self.on_vote(now, from, txn, vote, out),
            Message::Finished { txn, outcome } => self.on_finished(from, txn, outcome, out),
            Message::Ack { txn } => self.on_ack(from, txn, out),
            Message::Ask { txn, .. } => self.on_ask(from, txn, out),
            Message::Fenced { coordinator, epoch } if coordinator == self.config.id && epoch > self.epoch => {
                self.is_inert = true;
                // A checkpoint must still contain the commits.
                self.txns.retain(|_, state| state.phase == Phase::Committing);
                out.event(Event::Deposed { epoch });
            }
            _ => self.ignored += 1,
        }
    }

    fn on_worked(
        &mut self,
        from: NodeId,
        txn: TxnId,
        (sequence, incarnation): (u64, u64),
        answer: Bytes,
        out: &mut Effects<Self>,
    ) {
        let branch = self.open_mut(txn).ok().and_then(|state| state.branches.get_mut(&from));
        let due =
            |branch: &&mut Branch| branch.pieces.checked_sub(1) == Some(sequence) && branch.pending.is_some();
        let Some(branch) = branch.filter(due) else {
            self.ignored += 1;
            return;
        };
        if branch.incarnation != 0 && branch.incarnation != incarnation {
            // The participant has restarted and lost the earlier pieces, with their locks.
            return self.abort(txn, AbortReason::No { participant: from, why: Refusal::Over }, out);
        }
        branch.incarnation = incarnation;
        if let Some((ticket, _)) = branch.pending.take() {
            out.event(Event::Worked { ticket, answer });
        }
    }

    /// Starts phase 1, or one-phase commit if there is only one participant.
    fn prepare(&mut self, now: Time, txn: TxnId, out: &mut Effects<Self>) {
        let phase = if self.txns[&txn].branches.len() == 1 { Phase::Alone } else { Phase::Preparing };
        self.begin_phase(now, txn, phase, out);
    }

    fn begin_phase(&mut self, now: Time, txn: TxnId, phase: Phase, out: &mut Effects<Self>) {
        let vote = self.config.timing.vote;
        let state = self.txns.get_mut(&txn).expect("it was just found open");
        state.phase = phase;
        state.limit = now + vote;
        state.attempts = 0;
        match state.branches.is_empty() {
            true => self.commit(now, txn, out),
            false => self.send_due(now, txn, out),
        }
    }

    fn on_vote(&mut self, now: Time, from: NodeId, txn: TxnId, vote: Vote, out: &mut Effects<Self>) {
        let Some(state) = self.txns.get_mut(&txn) else {
            // Presumed abort: an unknown transaction of this or an earlier epoch did not commit.
            if matches!(vote, Vote::Yes { .. }) && self.may_presume(txn) {
                self.decide(from, txn, Decision::Abort, out);
            }
            return;
        };
        let Some(branch) = state.branches.get_mut(&from) else {
            self.ignored += 1;
            return;
        };
        match (state.phase, vote) {
            (Phase::Open | Phase::Preparing, Vote::No { why }) if branch.vote.is_none() => {
                self.abort(txn, AbortReason::No { participant: from, why }, out);
            }
            (Phase::Preparing, vote) if branch.vote.is_none() => {
                branch.vote = Some(vote);
                if state.branches.values().all(|branch| branch.vote.is_some()) {
                    self.commit(now, txn, out);
                }
            }
            (Phase::Committing, Vote::Yes { .. }) => self.decide(from, txn, Decision::Commit, out),
            _ => self.ignored += 1,
        }
    }

    /// Commits after all participants have voted, and none has voted no.
    fn commit(&mut self, now: Time, txn: TxnId, out: &mut Effects<Self>) {
        let state = self.txns.get_mut(&txn).expect("it is being decided");
        let mut answers = ByParticipant::new();
        for (id, branch) in &mut state.branches {
            if let Some(Vote::Yes { answer }) = &mut branch.vote {
                answers.insert(*id, core::mem::take(answer));
            }
        }
        if let Some(label) = state.receipt.take() {
            let largest = answers.iter().max_by_key(|(_, answer)| answer.len()).map(|(id, _)| *id);
            let is_too_much =
                answers.values().map(Bytes::len).sum::<usize>() > self.config.limits.work_bytes_max;
            if let Some(participant) = largest.filter(|_| is_too_much) {
                self.decide(participant, txn, Decision::Abort, out);
                return self.abort(txn, AbortReason::No { participant, why: Refusal::TooMuch }, out);
            }
            out.record(Record::Receipt { txn, label, answers: answers.clone().into_iter().collect() });
        }
        state.branches.retain(|_, branch| branch.vote != Some(Vote::ReadOnly));
        if state.branches.is_empty() {
            self.txns.remove(&txn);
        } else {
            state.phase = Phase::Committing;
            state.attempts = 0;
            // The decision is durable before anybody hears of it.
            state.recorded = state.branches.keys().copied().collect();
            let participants = state.recorded.clone();
            out.record(Record::Committed { txn, participants });
            self.send_due(now, txn, out);
        }
        out.event(Event::Decided { txn, decision: Decision::Commit, answers, why: None });
    }

    /// Aborts a transaction. Nothing is recorded, and no answers are awaited: a participant that misses the
    /// message asks.
    fn abort(&mut self, txn: TxnId, why: AbortReason, out: &mut Effects<Self>) {
        let Some(state) = self.txns.remove(&txn) else { return };
        assert!(state.phase != Phase::Committing, "a commit is never taken back");
        let no = match &why {
            AbortReason::No { participant, .. } => Some(*participant),
            _ => None,
        };
        for (id, branch) in &state.branches {
            if branch.vote != Some(Vote::ReadOnly) && no != Some(*id) {
                self.decide(*id, txn, Decision::Abort, out);
            }
        }
        let answers = ByParticipant::new();
        out.event(Event::Decided { txn, decision: Decision::Abort, answers, why: Some(why) });
    }

    fn on_finished(&mut self, from: NodeId, txn: TxnId, outcome: Outcome, out: &mut Effects<Self>) {
        let alone = |state: &Txn| state.phase == Phase::Alone && state.branches.contains_key(&from);
        if !self.txns.get(&txn).is_some_and(alone) {
            self.ignored += 1;
            return;
        }
        self.txns.remove(&txn);
        let mut answers = ByParticipant::new();
        let (decision, why) = match outcome {
            Outcome::Committed { answer } => {
                answers.insert(from, answer);
                (Decision::Commit, None)
            }
            Outcome::Aborted { why } => (Decision::Abort, Some(AbortReason::No { participant: from, why })),
        };
        out.event(Event::Decided { txn, decision, answers, why });
    }

    fn on_ack(&mut self, from: NodeId, txn: TxnId, out: &mut Effects<Self>) {
        let committing = self.txns.get_mut(&txn).filter(|state| state.phase == Phase::Committing);
        let Some(state) = committing else { return };
        state.branches.remove(&from);
        if state.branches.is_empty() {
            self.txns.remove(&txn);
            out.record(Record::Ended { txn });
        }
    }

    /// Records the acknowledgements of an unfinished commit, so that it no longer holds back their floors.
    fn maybe_record_acks(&mut self, txn: TxnId, out: &mut Effects<Self>) {
        let Some(state) = self.txns.get_mut(&txn) else { return };
        if state.recorded.len() > state.branches.len() {
            state.recorded = state.branches.keys().copied().collect();
            out.record(Record::Committed { txn, participants: state.recorded.clone() });
        }
    }

    /// Answers a participant in doubt. There is no answer yet while votes are collected.
    fn on_ask(&mut self, from: NodeId, txn: TxnId, out: &mut Effects<Self>) {
        match self.txns.get(&txn).map(|state| state.phase) {
            Some(Phase::Committing) => self.decide(from, txn, Decision::Commit, out),
            None if self.may_presume(txn) => self.decide(from, txn, Decision::Abort, out),
            _ => {}
        }
    }

    /// True if an unknown transaction is known to be finished. One of a later epoch belongs to a coordinator
    /// that replaced this one.
    fn may_presume(&self, txn: TxnId) -> bool {
        txn.coordinator == self.config.id && txn.epoch <= self.epoch
    }

    fn on_timeout(&mut self, now: Time, out: &mut Effects<Self>) {
        let ids: Vec<TxnId> = self.txns.keys().copied().collect();
        for txn in ids {
            let state = &self.txns[&txn];
            match state.phase {
                Phase::Open if now >= state.limit => self.abort(txn, AbortReason::TooLong, out),
                Phase::Preparing if now >= state.limit => {
                    let silent = state.branches.iter().find(|(_, branch)| branch.vote.is_none());
                    let participant = *silent.expect("somebody has not voted").0;
                    self.abort(txn, AbortReason::Silent { participant }, out);
                }
                _ if now >= state.resend => {
                    self.send_due(now, txn, out);
                    self.maybe_record_acks(txn, out);
                }
                _ => {}
            }
        }
    }

    /// Sends every participant the message that it has not answered, for the first time or again.
    fn send_due(&mut self, now: Time, txn: TxnId, out: &mut Effects<Self>) {
        let Some(state) = self.txns.get_mut(&txn) else { return };
        state.resend = now + self.config.timing.retry * (1 << state.attempts.min(3));
        state.attempts = state.attempts.saturating_add(1);
        let state = &self.txns[&txn];
        let addresses = &self.config.addresses;
        let all: Vec<Peer> = state
            .branches
            .iter()
            .map(|(id, branch)| Peer { id: *id, incarnation: branch.incarnation })
            .collect();
        for (id, branch) in &state.branches {
            let incarnation = branch.incarnation;
            let work = branch.work.clone();
            let addresses = addresses.clone();
            let stamp = self.stamp(*id);
            match (state.phase, &branch.pending) {
                (Phase::Open, Some((_, work))) => {
                    let sequence = branch.pieces - 1;
                    let work = work.clone();
                    out.send(*id, Message::Work { stamp, txn, sequence, addresses, work });
                }
                (Phase::Preparing, _) if branch.vote.is_none() => {
                    let peers = all.iter().copied().filter(|peer| peer.id != *id).collect();
                    out.send(*id, Message::Prepare { stamp, txn, addresses, peers, incarnation, work });
                }
                (Phase::Alone, _) => out.send(*id, Message::OnePhase { stamp, txn, incarnation, work }),
                (Phase::Committing, _) => {
                    out.send(*id, Message::Decide { stamp, txn, decision: Decision::Commit });
                }
                _ => {}
            }
        }
    }

    fn decide(&self, to: NodeId, txn: TxnId, decision: Decision, out: &mut Effects<Self>) {
        out.send(to, Message::Decide { stamp: self.stamp(to), txn, decision });
    }

    fn stamp(&self, participant: NodeId) -> Stamp {
        Stamp { epoch: self.epoch, floor: self.floor(participant) }
    }
}
