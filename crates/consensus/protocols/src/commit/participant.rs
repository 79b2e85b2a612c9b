//! Participant of two-phase commit.
//!
//! Recovery and epochs come first. The phases of a transaction follow, in the order in which they occur. The
//! types for hosts are in `interface`, and manual resolution is in `heuristics`.

mod heuristics;
mod interface;

pub use heuristics::{CannotResolve, HeuristicDecision, ParticipantRequest};
pub use interface::{InDoubt, ParticipantConfig, ParticipantEvent};

use super::message::{Message, Outcome, ParticipantRecord as Record, Peer, Stamp, Vote};
use super::resource::{Refusal, Resource};
use super::{Decision, TxnId};
use crate::contract::{Checkpoint, Effects, Input, Process, Recovery, StorageFault};
use crate::fingerprint::Fingerprint;
use crate::types::{NodeId, Time};
use crate::wire::Wire;
use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec;
use alloc::vec::Vec;
use bytes::Bytes;
use core::hash::Hash;
use litemap::LiteMap;

/// The participant of two-phase commit. See [the module](super).
#[derive(Clone, Debug)]
pub struct Participant<R> {
    config: ParticipantConfig<R>,
    incarnation: u64,
    resource: R,
    /// Transactions that have done work here and are not finished.
    branches: LiteMap<TxnId, Branch>,
    /// Finished transactions that are not below their coordinator's floor yet.
    ended: BTreeMap<TxnId, End>,
    /// Manually resolved transactions whose outcome is not confirmed.
    heuristics: LiteMap<TxnId, heuristics::Heuristic>,
    coordinators: LiteMap<NodeId, Stamp>,
    /// Earliest deadline of the branches and heuristics. Hosts ask for it much more often than it changes.
    deadline: Option<Time>,
    is_full: bool,
    /// True if the disk is damaged. The participant's promises are then unknown, and it sends nothing.
    abstains: bool,
    ignored: u64,
}

#[derive(Clone, Debug)]
struct Branch {
    /// Pieces of work, in order.
    work: Vec<Bytes>,
    /// Data that each piece of work has read.
    answers: Vec<Bytes>,
    /// Addresses for asking about the outcome.
    addresses: Vec<NodeId>,
    peers: Vec<Peer>,
    is_prepared: bool,
    since: Time,
    /// Time of the next question about the outcome. Before the vote: time at which the work is undone.
    deadline: Time,
    asked: u32,
}

/// Maximum number of pieces of work of one transaction.
const PIECES_MAX: usize = 1_024;
/// Size of a transaction's work and answers at which further pieces are refused, in bytes.
const HELD_BYTES_MAX: usize = 16 << 20;

impl Branch {
    fn is_full(&self) -> bool {
        let bytes: usize = self.work.iter().chain(&self.answers).map(Bytes::len).sum();
        self.work.len() >= PIECES_MAX || bytes >= HELD_BYTES_MAX
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum End {
    Committed { answer: Bytes },
    ReadOnly,
    Aborted { why: Refusal, is_durable: bool },
}

impl<R: Resource> Process for Participant<R> {
    type Config = ParticipantConfig<R>;
    type Message = Message;
    type Record = Record;
    type Request = ParticipantRequest;
    type Ask = ();
    type Answer = ();
    type Event = ParticipantEvent;
    type Base = ();

    fn recover(
        config: ParticipantConfig<R>,
        from: Recovery<'_, Record>,
        (): (),
        now: Time,
        out: &mut Effects<Self>,
    ) -> Self {
        assert!(!config.ask.is_zero(), "the time before it asks must be above zero");
        let mut participant = Participant {
            incarnation: 0,
            resource: config.initial.clone(),
            config,
            branches: LiteMap::new(),
            ended: BTreeMap::new(),
            heuristics: LiteMap::new(),
            coordinators: LiteMap::new(),
            deadline: None,
            is_full: false,
            abstains: matches!(from, Recovery::Damaged { .. }),
            ignored: 0,
        };
        if let Recovery::Resume { records } = from {
            records.for_each(|record| participant.restore(record, now));
            participant.redo_prepared();
        }
        if !participant.abstains {
            participant.incarnation += 1;
            out.record(Record::Incarnation { incarnation: participant.incarnation });
        }
        participant.update_deadline();
        participant
    }

    fn step(&mut self, now: Time, input: Input<Self>, out: &mut Effects<Self>) {
        match input {
            _ if self.abstains => {}
            Input::Message { from, message } => self.on_message(now, from, message, out),
            Input::Timeout => self.on_timeout(now, out),
            Input::StorageFault(fault) => self.is_full = fault == StorageFault::Full,
            Input::Request(request) => self.on_request(now, request, out),
            Input::Answer(()) | Input::LinkUp { .. } | Input::LinkDown { .. } => {}
        }
        self.update_deadline();
    }

    fn deadline(&self) -> Option<Time> {
        self.deadline
    }

    fn fingerprint(&self, now: Time, digest: &mut Fingerprint) {
        (self.incarnation, &self.resource, &self.ended, &self.coordinators, self.is_full, self.abstains)
            .hash(digest);
        for (txn, branch) in &self.branches {
            let Branch { work, answers, addresses, peers, is_prepared, deadline, asked, since: _ } = branch;
            (txn, work, answers, addresses, peers, is_prepared, deadline.since(now), asked).hash(digest);
        }
        for (txn, heuristic) in &self.heuristics {
            let until = heuristic.deadline().map(|deadline| deadline.since(now));
            (txn, heuristic.record(*txn).to_bytes(), until).hash(digest);
        }
    }
}

impl<R: Resource> Checkpoint for Participant<R> {
    /// The checkpoint contains the incarnation, the coordinators' epochs and floors, the committed state, the
    /// remembered outcomes and the prepared transactions.
    fn checkpoint(&self) -> Vec<Record> {
        let mut records = vec![Record::Incarnation { incarnation: self.incarnation }];
        records.extend(self.coordinators.values().map(|stamp| Record::Fence { stamp: *stamp }));
        if !self.config.is_kept {
            records.push(Record::State { committed: self.resource.committed() });
        }
        for (txn, end) in &self.ended {
            match end {
                End::Committed { answer } => records.push(Record::Kept { txn: *txn, answer: answer.clone() }),
                End::Aborted { is_durable: true, .. } => records.push(Record::Aborted { txn: *txn }),
                // These are lost in a crash anyway.
                End::Aborted { is_durable: false, .. } | End::ReadOnly => {}
            }
        }
        for (txn, heuristic) in &self.heuristics {
            records.push(heuristic.record(*txn));
            records.extend(heuristic.is_damage.then_some(Record::Damage { txn: *txn }));
        }
        for (txn, branch) in self.branches.iter().filter(|(_, branch)| branch.is_prepared) {
            records.push(Record::Prepared {
                txn: *txn,
                floor: self.coordinators[&txn.coordinator].floor,
                addresses: branch.addresses.clone(),
                peers: branch.peers.clone(),
                work: branch.work.clone(),
            });
        }
        records
    }
}

/// Access for hosts, tests and people.
impl<R: Resource> Participant<R> {
    /// The resource.
    pub fn resource(&self) -> &R {
        &self.resource
    }

    /// Mutable access to the resource, for a host that stores its changes.
    pub fn resource_mut(&mut self) -> &mut R {
        &mut self.resource
    }

    /// True if a transaction is in doubt.
    pub fn is_in_doubt(&self) -> bool {
        self.branches.values().any(|branch| branch.is_prepared)
    }

    /// Transactions in doubt, in ascending order.
    pub fn in_doubt(&self) -> Vec<InDoubt> {
        let prepared = self.branches.iter().filter(|(_, branch)| branch.is_prepared);
        let in_doubt = |(txn, branch): (&TxnId, &Branch)| InDoubt {
            txn: *txn,
            since: branch.since,
            asked: branch.asked,
            asks: branch.asks().map(|(id, _)| id).collect(),
        };
        prepared.map(in_doubt).collect()
    }

    /// Locked names with the transactions that hold them.
    pub fn locks(&self) -> Vec<(String, TxnId)> {
        self.resource.locks()
    }

    /// Number of malformed, stale or foreign messages ignored in this incarnation.
    pub fn ignored(&self) -> u64 {
        self.ignored
    }
}

/// Recovery: repeats the work of committed and prepared transactions, which gives the same result.
///
/// Prepared work is repeated after all outcomes in the log are applied. Its locks had protected the data that
/// it read until then.
impl<R: Resource> Participant<R> {
    fn restore(&mut self, record: Record, now: Time) {
        match record {
            Record::Incarnation { incarnation } => self.incarnation = incarnation,
            Record::Fence { stamp } => self.raise(stamp),
            Record::Prepared { txn, floor, addresses, peers, work } => {
                self.raise(Stamp { epoch: floor.epoch.max(txn.epoch), floor });
                let deadline = now + self.config.ask;
                let branch = Branch {
                    work,
                    answers: Vec::new(),
                    addresses,
                    peers,
                    is_prepared: true,
                    since: now,
                    deadline,
                    asked: 0,
                };
                self.branches.insert(txn, branch);
            }
            Record::Committed { txn } => {
                self.heuristics.remove(&txn);
                if let Some(branch) = self.branches.remove(&txn).filter(|_| !self.config.is_kept) {
                    self.redo(txn, &branch.work);
                    self.resource.commit(txn);
                }
                self.ended.insert(txn, End::Committed { answer: Bytes::new() });
            }
            Record::Aborted { txn } => {
                self.heuristics.remove(&txn);
                self.branches.remove(&txn);
                self.ended.insert(txn, End::Aborted { why: Refusal::Over, is_durable: true });
            }
            Record::CommittedAlone { txn, work } => {
                let answer = self.redo(txn, &work).pop().unwrap_or_default();
                self.resource.commit(txn);
                self.ended.insert(txn, End::Committed { answer });
            }
            Record::Kept { txn, answer } => drop(self.ended.insert(txn, End::Committed { answer })),
            Record::HeuristicDecision { txn, decision, answer, addresses, peers } => {
                self.restore_heuristic(now, txn, (decision, answer), (addresses, peers));
            }
            Record::Damage { txn } => {
                if let Some(heuristic) = self.heuristics.get_mut(&txn) {
                    heuristic.is_damage = true;
                }
            }
            Record::State { committed } => {
                let restored = self.resource.restore(committed);
                assert!(restored.is_ok(), "what this participant has recorded cannot be read: {restored:?}");
            }
        }
    }

    fn redo_prepared(&mut self) {
        let mut branches = core::mem::take(&mut self.branches);
        for (txn, branch) in &mut branches {
            branch.answers = self.redo(*txn, &branch.work);
        }
        self.branches = branches;
    }

    fn redo(&mut self, txn: TxnId, work: &[Bytes]) -> Vec<Bytes> {
        let again = |piece: &Bytes| {
            let work = R::Work::from_bytes(piece.clone()).ok()?;
            self.resource.work(txn, &work).ok()
        };
        let answers: Vec<Bytes> = work.iter().filter_map(again).collect();
        assert_eq!(answers.len(), work.len(), "{txn}: work that was done once cannot be done again");
        answers
    }
}

/// Messages.
impl<R: Resource> Participant<R> {
    fn on_message(&mut self, now: Time, from: NodeId, message: Message, out: &mut Effects<Self>) {
        match message {
            Message::Work { stamp, txn, sequence, addresses, work } => {
                if self.accepts_request(from, stamp, txn, out) {
                    self.on_work(now, from, txn, sequence, (addresses, work), out);
                }
            }
            Message::Prepare { stamp, txn, addresses, peers, incarnation, work } => {
                if self.accepts_request(from, stamp, txn, out) {
                    let vote = self.on_prepare(now, txn, (addresses, peers), (incarnation, work), out);
                    self.vote(from, txn, vote, out);
                }
            }
            Message::OnePhase { stamp, txn, incarnation, work } => {
                if self.accepts_request(from, stamp, txn, out) {
                    self.on_one_phase(now, from, txn, (incarnation, work), out);
                }
            }
            Message::Decide { stamp, txn, decision } => {
                if self.is_current(from, stamp, txn, out) {
                    self.on_decide(from, txn, decision, out);
                }
            }
            Message::Ask { txn, incarnation } => self.on_ask(from, txn, incarnation, out),
            Message::Tell { txn, decision } => self.on_tell(from, txn, decision, out),
            _ => self.ignored += 1,
        }
    }

    /// True if an order to work or to prepare must be followed: its coordinator was not replaced, and the
    /// transaction is not finished.
    fn accepts_request(&mut self, from: NodeId, stamp: Stamp, txn: TxnId, out: &mut Effects<Self>) -> bool {
        if !self.is_current(from, stamp, txn, out) {
            return false;
        }
        let is_over = stamp.epoch != txn.epoch || self.is_below_floor(txn);
        self.ignored += u64::from(is_over);
        !is_over
    }

    /// True if the sender's epoch is the latest that this participant knows for the coordinator.
    fn is_current(&mut self, from: NodeId, stamp: Stamp, txn: TxnId, out: &mut Effects<Self>) -> bool {
        let coordinator = txn.coordinator;
        let known = self.coordinators.get(&coordinator).copied();
        if stamp.floor.coordinator != coordinator
            || known.is_none() && self.coordinators.len() >= self.config.coordinators_max
        {
            self.ignored += 1;
            return false;
        }
        if let Some(Stamp { epoch, .. }) = known.filter(|known| known.epoch > stamp.epoch) {
            self.ignored += 1;
            out.send(from, Message::Fenced { coordinator, epoch });
            return false;
        }
        if known.is_none_or(|known| known.epoch < stamp.epoch) {
            out.record(Record::Fence { stamp });
        }
        self.raise(stamp);
        self.compare_closed(coordinator, out);
        true
    }

    fn raise(&mut self, stamp: Stamp) {
        let coordinator = stamp.floor.coordinator;
        let known = self.coordinators.entry(coordinator).or_insert(stamp);
        known.epoch = known.epoch.max(stamp.epoch);
        known.floor = known.floor.max(stamp.floor);
        let below = TxnId { coordinator, epoch: 0, number: 0 }..known.floor;
        while let Some(txn) = self.ended.range(below.clone()).next().map(|(txn, _)| *txn) {
            self.ended.remove(&txn);
        }
    }

    fn is_below_floor(&self, txn: TxnId) -> bool {
        self.coordinators.get(&txn.coordinator).is_some_and(|stamp| txn < stamp.floor)
    }

    fn on_work(
        &mut self,
        now: Time,
        from: NodeId,
        txn: TxnId,
        sequence: u64,
        (addresses, work): (Vec<NodeId>, Bytes),
        out: &mut Effects<Self>,
    ) {
        let done = self.branches.get(&txn).map_or(0, |branch| branch.work.len() as u64);
        let is_promised = self.branches.get(&txn).is_some_and(|branch| branch.is_prepared);
        if is_promised || self.heuristics.contains_key(&txn) || sequence < done.saturating_sub(1) {
            self.ignored += 1;
            return;
        }
        if sequence >= done
            && let Err(why) = self.do_work(now, txn, sequence, (addresses, Vec::new()), work)
        {
            self.undo(txn, why.clone());
            return self.vote(from, txn, Vote::No { why }, out);
        }
        let answer = self.branches[&txn].answers[sequence as usize].clone();
        out.send(from, Message::Worked { txn, sequence, incarnation: self.incarnation, answer });
    }

    /// Does the next piece of a transaction's work.
    fn do_work(
        &mut self,
        now: Time,
        txn: TxnId,
        sequence: u64,
        (addresses, peers): (Vec<NodeId>, Vec<Peer>),
        work: Bytes,
    ) -> Result<(), Refusal> {
        if self.ended.contains_key(&txn) {
            return Err(Refusal::Over);
        }
        let is_new = !self.branches.contains_key(&txn);
        let limits = (self.config.transactions_max, self.config.ended_max);
        if self.is_full || is_new && self.branches.len() >= limits.0 || self.ended.len() >= limits.1 {
            return Err(Refusal::Busy);
        }
        // An earlier piece is missing: it was lost in a crash, with its locks.
        if sequence > self.branches.get(&txn).map_or(0, |branch| branch.work.len() as u64) {
            return Err(Refusal::Over);
        }
        if self.branches.get(&txn).is_some_and(Branch::is_full) {
            return Err(Refusal::TooMuch);
        }
        let parsed = R::Work::from_bytes(work.clone()).map_err(|_| Refusal::Malformed)?;
        let answer = self.resource.work(txn, &parsed)?;
        let deadline = now + self.config.active;
        let branch = self.branches.entry(txn).or_insert_with(|| Branch {
            work: Vec::new(),
            answers: Vec::new(),
            addresses,
            peers,
            is_prepared: false,
            since: now,
            deadline,
            asked: 0,
        });
        branch.deadline = deadline;
        branch.work.push(work);
        branch.answers.push(answer);
        Ok(())
    }

    /// Phase 1. A yes vote is durable before it is sent, and is final.
    fn on_prepare(
        &mut self,
        now: Time,
        txn: TxnId,
        asks: (Vec<NodeId>, Vec<Peer>),
        (incarnation, work): (u64, Option<Bytes>),
        out: &mut Effects<Self>,
    ) -> Vote {
        // The coordinator may have lost this participant's yes vote and may still commit. After a manual
        // commit, a no vote would make heuristic damage certain.
        if let Some(heuristic) =
            self.heuristics.get(&txn).filter(|heuristic| heuristic.decision == Decision::Commit)
        {
            return Vote::Yes { answer: heuristic.answer() };
        }
        match self.ended.get(&txn) {
            Some(End::ReadOnly) => return Vote::ReadOnly,
            Some(_) => return Vote::No { why: Refusal::Over },
            None => {}
        }
        let came_with_work = work.is_some();
        if let (Some(work), false) = (work, self.branches.contains_key(&txn))
            && let Err(why) = self.do_work(now, txn, 0, asks.clone(), work)
        {
            self.undo(txn, why.clone());
            return Vote::No { why };
        }
        let is_lost = !came_with_work && incarnation != self.incarnation;
        let Some(branch) = self.branches.get_mut(&txn).filter(|branch| branch.is_prepared || !is_lost) else {
            // The work was lost in a crash. If there is any work, it is a late copy of a part of it.
            self.undo(txn, Refusal::Over);
            return Vote::No { why: Refusal::Over };
        };
        if !branch.is_prepared && !came_with_work && self.resource.is_read_only(txn) {
            self.branches.remove(&txn);
            self.resource.abort(txn);
            self.ended.insert(txn, End::ReadOnly);
            return Vote::ReadOnly;
        }
        if !branch.is_prepared {
            branch.is_prepared = true;
            (branch.addresses, branch.peers) = asks;
            (branch.since, branch.deadline) = (now, now + self.config.ask);
            let addresses = branch.addresses.clone();
            let peers = branch.peers.clone();
            let floor = self.coordinators[&txn.coordinator].floor;
            let work = branch.work.clone();
            out.record(Record::Prepared { txn, floor, addresses, peers, work });
            out.event(ParticipantEvent::Prepared { txn });
        }
        Vote::Yes { answer: self.branches[&txn].answers.last().cloned().unwrap_or_default() }
    }

    /// Sends a vote.
    ///
    /// A no vote is sent early. If a crash makes the participant forget it, it may vote yes later. But then
    /// it is prepared, and follows either decision of the coordinator.
    fn vote(&self, to: NodeId, txn: TxnId, vote: Vote, out: &mut Effects<Self>) {
        match vote {
            Vote::No { .. } => out.send_early(to, Message::Vote { txn, vote }),
            vote => out.send(to, Message::Vote { txn, vote }),
        }
    }

    /// One-phase commit: the only participant decides. The outcome is durable before it is sent, because the
    /// coordinator does not record it.
    fn on_one_phase(
        &mut self,
        now: Time,
        from: NodeId,
        txn: TxnId,
        (incarnation, work): (u64, Option<Bytes>),
        out: &mut Effects<Self>,
    ) {
        if !self.ended.contains_key(&txn) {
            let done = match (work, self.branches.contains_key(&txn)) {
                (Some(work), false) => self.do_work(now, txn, 0, (Vec::new(), Vec::new()), work),
                (None, true) if incarnation == self.incarnation => Ok(()),
                _ => Err(Refusal::Over),
            };
            match done {
                Ok(()) => self.commit_alone(txn, out),
                Err(why) => self.undo(txn, why),
            }
        }
        let outcome = match self.ended.get(&txn) {
            Some(End::Committed { answer }) => Outcome::Committed { answer: answer.clone() },
            Some(End::Aborted { why, .. }) => Outcome::Aborted { why: why.clone() },
            // The abort could not be remembered, so there is no answer yet. The coordinator asks again.
            Some(End::ReadOnly) | None => return,
        };
        self.harden(txn, out);
        out.send(from, Message::Finished { txn, outcome });
    }

    fn commit_alone(&mut self, txn: TxnId, out: &mut Effects<Self>) {
        let Some(mut branch) = self.branches.remove(&txn) else { return };
        let answer = branch.answers.pop().unwrap_or_default();
        out.record(match self.config.is_kept {
            true => Record::Kept { txn, answer: answer.clone() },
            false => Record::CommittedAlone { txn, work: branch.work },
        });
        self.resource.commit(txn);
        self.ended.insert(txn, End::Committed { answer });
        out.event(ParticipantEvent::Ended { txn, decision: Decision::Commit });
    }

    fn on_decide(&mut self, from: NodeId, txn: TxnId, decision: Decision, out: &mut Effects<Self>) {
        let is_prepared = self.branches.get(&txn).map(|branch| branch.is_prepared);
        match (decision, is_prepared) {
            (_, Some(true)) => self.end(txn, decision, out),
            (Decision::Abort, Some(false)) => self.undo(txn, Refusal::Over),
            // The abort has overtaken `Prepare`, which must then find the transaction finished.
            (Decision::Abort, None) if !self.is_below_floor(txn) && !self.ended.contains_key(&txn) => {
                self.undo(txn, Refusal::Over);
            }
            _ => {}
        }
        let is_heuristic = is_prepared.is_none() && self.compare(txn, decision, out);
        // A transaction below the floor is forgotten. But a repeated commit was carried out.
        let is_committed = matches!(self.ended.get(&txn), Some(End::Committed { .. }));
        let is_forgotten = !self.ended.contains_key(&txn) && self.is_below_floor(txn);
        if decision == Decision::Commit && (is_committed || is_forgotten || is_heuristic) {
            out.send(from, Message::Ack { txn });
        }
    }
}

/// The end of a transaction.
impl<R: Resource> Participant<R> {
    /// Commits or aborts prepared work, according to the known outcome.
    fn end(&mut self, txn: TxnId, decision: Decision, out: &mut Effects<Self>) {
        self.branches.remove(&txn);
        match decision {
            Decision::Commit => {
                self.resource.commit(txn);
                out.record(Record::Committed { txn });
                self.ended.insert(txn, End::Committed { answer: Bytes::new() });
            }
            Decision::Abort => {
                self.resource.abort(txn);
                out.record(Record::Aborted { txn });
                self.ended.insert(txn, End::Aborted { why: Refusal::Over, is_durable: true });
            }
        }
        out.event(ParticipantEvent::Ended { txn, decision });
    }

    /// Undoes unprepared work. This is not durable until another process relies on it.
    fn undo(&mut self, txn: TxnId, why: Refusal) {
        self.branches.remove(&txn);
        self.resource.abort(txn);
        if !self.ended.contains_key(&txn) && self.ended.len() < self.config.ended_max.saturating_mul(2) {
            self.ended.insert(txn, End::Aborted { why, is_durable: false });
        }
    }

    /// Makes an abort durable, because another process will rely on it.
    fn harden(&mut self, txn: TxnId, out: &mut Effects<Self>) {
        if let Some(End::Aborted { is_durable, .. }) = self.ended.get_mut(&txn)
            && !*is_durable
        {
            *is_durable = true;
            out.record(Record::Aborted { txn });
        }
    }
}

/// Cooperative termination.
impl<R: Resource> Participant<R> {
    /// Answers another participant that is in doubt.
    ///
    /// A participant that has not voted refuses the transaction permanently, and answers abort. One that has
    /// voted yes does not know the outcome either. There is no answer if the outcome may have been forgotten:
    /// below the floor, and if an earlier incarnation may have voted read-only.
    fn on_ask(&mut self, from: NodeId, txn: TxnId, incarnation: u64, out: &mut Effects<Self>) {
        let is_prepared = self.branches.get(&txn).is_some_and(|branch| branch.is_prepared);
        let has_restarted = incarnation != 0 && incarnation != self.incarnation;
        let may_be_forgotten = match self.ended.get(&txn) {
            None => self.is_below_floor(txn) || has_restarted,
            // It may have refused a late copy of a message, after a read-only vote that it has forgotten.
            Some(End::Aborted { .. }) => has_restarted,
            Some(End::Committed { .. } | End::ReadOnly) => false,
        };
        // A manual decision is not a known outcome.
        let is_heuristic = self.heuristics.contains_key(&txn);
        if is_prepared || is_heuristic || may_be_forgotten {
            return;
        }
        if !self.ended.contains_key(&txn) {
            self.undo(txn, Refusal::Over);
        }
        self.harden(txn, out);
        let decision = match self.ended.get(&txn) {
            Some(End::Committed { .. }) => Decision::Commit,
            Some(End::Aborted { .. }) => Decision::Abort,
            Some(End::ReadOnly) | None => return,
        };
        out.send(from, Message::Tell { txn, decision });
    }

    fn on_tell(&mut self, from: NodeId, txn: TxnId, decision: Decision, out: &mut Effects<Self>) {
        let asked = |branch: &Branch| branch.is_prepared && branch.peers.iter().any(|peer| peer.id == from);
        if self.branches.get(&txn).is_some_and(asked) {
            self.end(txn, decision, out);
        } else if !self.compare_told(from, (txn, decision), out) {
            self.ignored += 1;
        }
    }

    fn on_timeout(&mut self, now: Time, out: &mut Effects<Self>) {
        let is_due = |(_, branch): &(&TxnId, &Branch)| now >= branch.deadline;
        let due: Vec<TxnId> = self.branches.iter().filter(is_due).map(|(txn, _)| *txn).collect();
        for txn in due {
            let branch = self.branches.get_mut(&txn).expect("it was just found");
            if !branch.is_prepared {
                // It was not prepared, so it may be undone.
                self.undo(txn, Refusal::Over);
                continue;
            }
            branch.deadline = now + self.config.ask * (1 << branch.asked.min(3));
            branch.asked = branch.asked.saturating_add(1);
            branch.asks().for_each(|(to, incarnation)| out.send(to, Message::Ask { txn, incarnation }));
        }
        self.ask_about_heuristics(now, out);
    }

    fn update_deadline(&mut self) {
        let heuristics = self.heuristics.values().filter_map(heuristics::Heuristic::deadline);
        self.deadline = self.branches.values().map(|branch| branch.deadline).chain(heuristics).min();
    }
}

impl Branch {
    /// Processes to ask about the outcome, each with the incarnation that did its work.
    fn asks(&self) -> impl Iterator<Item = (NodeId, u64)> {
        asks(&self.addresses, &self.peers)
    }
}

fn asks(addresses: &[NodeId], peers: &[Peer]) -> impl Iterator<Item = (NodeId, u64)> {
    addresses.iter().map(|id| (*id, 0)).chain(peers.iter().map(|peer| (peer.id, peer.incarnation)))
}
