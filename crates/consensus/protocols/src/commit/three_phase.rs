//! Three-phase commit: non-blocking after crashes, unsafe during network partitions.
//!
//! # The idea
//!
//! Two-phase commit blocks because a participant that voted yes cannot tell whether another one has already
//! committed. Three-phase commit adds a phase. When all have voted yes, the coordinator sends *pre-commit*,
//! and it sends *commit* only after every live site has acknowledged that. So no site can have committed
//! while a live one is still waiting for the result of the votes:
//!
//! | states of the live sites | implication | decision |
//! |---|---|---|
//! | one has committed or aborted | the outcome is known | the same |
//! | one is pre-committed | all voted yes, and none has aborted | commit, after the others are pre-committed too |
//! | all are waiting | no site has committed, live or crashed | abort |
//!
//! A site that hears nothing for too long becomes a *backup coordinator*. It asks all sites for their states
//! with a ballot above all that it has seen. It then decides by the table, and completes the protocol
//! (Skeen's termination protocol). Sites with lower ids try first.
//!
//! A restarted site does not count as live, because the others may have decided without it. It follows them.
//! Only if all sites have answered, and all have restarted, may they decide among themselves. They cannot ask
//! the first coordinator, so it commits only if at least one site has stored the pre-commit. If none
//! acknowledges it, the coordinator decides nothing, and its client gets no answer.
//!
//! # Safety and its limits
//!
//! The argument needs that a site which does not answer in time has crashed. **A network partition breaks
//! it**: each side assumes that the other has crashed. If the partition begins during the pre-commit, the
//! side that has received it commits. The other side, where all are waiting, aborts. Both follow the table. A
//! message slower than [`Config::timeout`] has the same effect.
//!
//! No protocol that tolerates partitions is non-blocking (Skeen and Stonebraker, 1983). A safe decision needs
//! a majority, which the replicated coordinator has.
//!
//! # Sources
//!
//! - Dale Skeen, *Nonblocking Commit Protocols*, SIGMOD 1981
//! - Skeen and Stonebraker, *A Formal Model of Crash Recovery in a Distributed System*, 1983
//! - Bernstein, Hadzilacos and Goodman, 1987, section 7.5: rules of the termination protocol, and total
//!   failure
//!
//! # Differences and limitations
//!
//! Every site is coordinator and participant. Ballots keep an earlier coordinator from interfering with a
//! later one, but guarantee nothing during a partition. Messages are not sent again: the network is assumed
//! to be reliable. This protocol is here for comparison. Two-phase commit has the optimisations, floors and
//! fencing, and runs in the server.

pub use super::three_phase_message::{Message, Record, State};

use super::resource::{Refusal, Resource};
use super::{ByParticipant, Decision, TxnId};
use crate::ballot::{Ballot, ROUND_MAX};
use crate::contract::{Effects, Input, Process, Recovery};
use crate::fingerprint::Fingerprint;
use crate::log::Ticket;
use crate::types::{NodeId, Time};
use crate::wire::Wire;
use alloc::vec::Vec;
use bytes::Bytes;
use core::hash::Hash;
use core::time::Duration;
use litemap::LiteMap;

/// Configuration of a site.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config<R> {
    /// Id of this site.
    pub id: NodeId,
    /// State of the resource before the first transaction. It must be the same in every incarnation.
    pub initial: R,
    /// Time that a coordinator waits for an answer before it assumes that the site has crashed. It must be
    /// longer than twice the slowest message, or atomicity is not guaranteed. A site waits at least three
    /// times as long for a coordinator. Default 200 ms.
    pub timeout: Duration,
    /// Maximum number of concurrent transactions. Further ones are refused. Default 1,024.
    pub transactions_max: usize,
    /// Maximum number of finished transactions that are remembered. Older ones cannot begin any more. Default
    /// 65,536.
    pub ended_max: usize,
}

impl<R> Config<R> {
    /// Creates a configuration with defaults for everything else.
    pub fn new(id: NodeId, initial: R) -> Config<R> {
        let timeout = Duration::from_millis(200);
        Config { id, initial, timeout, transactions_max: 1_024, ended_max: 65_536 }
    }
}

/// Request of a host: runs a complete transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Run {
    /// Returned with the id or the refusal.
    pub ticket: Ticket,
    /// Work by site.
    pub branches: ByParticipant,
}

/// Events of a site for its host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// A transaction was opened.
    Opened {
        /// Ticket of the request.
        ticket: Ticket,
        /// Id of the transaction.
        txn: TxnId,
    },
    /// The request was refused, because too many transactions are in progress or no site was named.
    Refused {
        /// Ticket of the request.
        ticket: Ticket,
    },
    /// The coordinator has decided.
    Decided {
        /// The transaction.
        txn: TxnId,
        /// The decision.
        decision: Decision,
        /// Data that the work read, by site. Only valid after a commit.
        answers: ByParticipant,
        /// Site that voted no, and its reason.
        why: Option<(NodeId, Refusal)>,
    },
    /// This site has voted yes.
    Prepared {
        /// The transaction.
        txn: TxnId,
    },
    /// The transaction has ended on this site.
    Ended {
        /// The transaction.
        txn: TxnId,
        /// The outcome.
        decision: Decision,
    },
}

/// A site of three-phase commit. See [the module](self).
#[derive(Clone, Debug)]
pub struct Site<R> {
    config: Config<R>,
    epoch: u64,
    number: u64,
    resource: R,
    /// Transactions that this site coordinates as first coordinator.
    begun: LiteMap<TxnId, Begun>,
    /// Transactions in which this site participates.
    branches: LiteMap<TxnId, Branch>,
    ended: LiteMap<TxnId, Decision>,
    /// Latest finished transaction that was forgotten, by coordinator.
    forgotten: LiteMap<NodeId, TxnId>,
    abstains: bool,
}

/// State of a transaction at its first coordinator.
#[derive(Clone, Debug)]
struct Begun {
    /// Answers to `CanCommit`.
    answers: ByParticipant,
    /// Sites that have not answered in the current phase.
    missing: Vec<NodeId>,
    sites: Vec<NodeId>,
    is_pre_committing: bool,
    deadline: Time,
}

/// A transaction for which this site has voted yes.
#[derive(Clone, Debug)]
struct Branch {
    sites: Vec<NodeId>,
    state: State,
    /// True if the site has not restarted since its vote.
    is_living: bool,
    /// Highest ballot of a coordinator that this site has seen.
    ballot: Ballot,
    deadline: Time,
    /// Attempt of this site to be the backup coordinator.
    attempt: Option<Attempt>,
}

#[derive(Clone, Debug, Default)]
struct Attempt {
    states: LiteMap<NodeId, (State, bool)>,
    /// Sites that have not acknowledged the pre-commit, once it was sent.
    missing: Option<Vec<NodeId>>,
}

impl<R: Resource> Process for Site<R> {
    type Config = Config<R>;
    type Message = Message;
    type Record = Record;
    type Request = Run;
    type Ask = ();
    type Answer = ();
    type Event = Event;
    type Base = ();

    fn recover(
        config: Config<R>,
        from: Recovery<'_, Record>,
        (): (),
        now: Time,
        out: &mut Effects<Self>,
    ) -> Self {
        assert!(!config.timeout.is_zero(), "the timeout must be above zero");
        let mut site = Site {
            epoch: 0,
            number: 0,
            resource: config.initial.clone(),
            begun: LiteMap::new(),
            branches: LiteMap::new(),
            ended: LiteMap::new(),
            forgotten: LiteMap::new(),
            abstains: matches!(from, Recovery::Damaged { .. }),
            config,
        };
        if let Recovery::Resume { records } = from {
            records.for_each(|record| site.restore(record, now));
        }
        if !site.abstains {
            site.epoch += 1;
            out.record(Record::Epoch { epoch: site.epoch });
        }
        site
    }

    fn step(&mut self, now: Time, input: Input<Self>, out: &mut Effects<Self>) {
        match input {
            _ if self.abstains => {}
            Input::Request(run) => self.on_run(now, run, out),
            Input::Message { from, message } => self.on_message(now, from, message, out),
            Input::Timeout => self.on_timeout(now, out),
            Input::StorageFault(_) | Input::LinkUp { .. } | Input::LinkDown { .. } | Input::Answer(()) => {}
        }
    }

    fn deadline(&self) -> Option<Time> {
        let begun = self.begun.values().map(|begun| begun.deadline);
        begun.chain(self.branches.values().map(|branch| branch.deadline)).min()
    }

    fn fingerprint(&self, now: Time, digest: &mut Fingerprint) {
        (self.epoch, self.number, &self.resource, &self.ended, &self.forgotten, self.abstains).hash(digest);
        self.begun.len().hash(digest);
        for (txn, begun) in &self.begun {
            let Begun { answers, missing, sites, is_pre_committing, deadline } = begun;
            (txn, answers, missing, sites, is_pre_committing, deadline.since(now)).hash(digest);
        }
        for (txn, Branch { sites, state, is_living, ballot, deadline, attempt }) in &self.branches {
            (txn, sites, state, is_living, ballot, deadline.since(now)).hash(digest);
            attempt.as_ref().map(|attempt| (&attempt.states, &attempt.missing)).hash(digest);
        }
    }
}

/// Access for hosts, tests and people.
impl<R: Resource> Site<R> {
    /// The resource.
    pub fn resource(&self) -> &R {
        &self.resource
    }

    /// Transactions for which this site has voted yes and that are undecided here, with their states.
    pub fn in_doubt(&self) -> Vec<(TxnId, State)> {
        self.branches.iter().map(|(txn, branch)| (*txn, branch.state)).collect()
    }
}

/// First coordinator.
impl<R: Resource> Site<R> {
    fn on_run(&mut self, now: Time, Run { ticket, branches }: Run, out: &mut Effects<Self>) {
        if branches.is_empty() || self.begun.len() >= self.config.transactions_max {
            return out.event(Event::Refused { ticket });
        }
        self.number += 1;
        let txn = TxnId { coordinator: self.config.id, epoch: self.epoch, number: self.number };
        out.event(Event::Opened { ticket, txn });
        let sites: Vec<NodeId> = branches.keys().copied().collect();
        for (site, work) in branches {
            out.send(site, Message::CanCommit { txn, sites: sites.clone(), work });
        }
        let begun = Begun {
            answers: ByParticipant::new(),
            missing: sites.clone(),
            sites,
            is_pre_committing: false,
            deadline: now + self.config.timeout,
        };
        self.begun.insert(txn, begun);
    }

    fn on_yes(&mut self, now: Time, from: NodeId, txn: TxnId, answer: Bytes, out: &mut Effects<Self>) {
        let Some(begun) = self.begun.get_mut(&txn).filter(|begun| !begun.is_pre_committing) else { return };
        begun.missing.retain(|site| *site != from);
        begun.answers.insert(from, answer);
        if begun.missing.is_empty() {
            begun.is_pre_committing = true;
            begun.missing = begun.sites.clone();
            begun.deadline = now + self.config.timeout;
            let send_pre_commit =
                |site: &NodeId| out.send(*site, Message::PreCommit { txn, ballot: Ballot::ZERO });
            begun.sites.iter().for_each(send_pre_commit);
        }
    }

    fn on_no(&mut self, from: NodeId, txn: TxnId, why: Refusal, out: &mut Effects<Self>) {
        if self.begun.get(&txn).is_some_and(|begun| !begun.is_pre_committing) {
            self.finish(txn, Decision::Abort, Some((from, why)), out);
        }
    }

    /// Sends and reports the decision of the first coordinator.
    fn finish(
        &mut self,
        txn: TxnId,
        decision: Decision,
        why: Option<(NodeId, Refusal)>,
        out: &mut Effects<Self>,
    ) {
        let Some(begun) = self.begun.remove(&txn) else { return };
        begun.sites.iter().for_each(|site| out.send(*site, Message::Decide { txn, decision }));
        out.event(Event::Decided { txn, decision, answers: begun.answers, why });
    }
}

/// Participant.
impl<R: Resource> Site<R> {
    fn on_message(&mut self, now: Time, from: NodeId, message: Message, out: &mut Effects<Self>) {
        match message {
            Message::CanCommit { txn, sites, work } => {
                let vote = match self.can_commit(now, txn, sites, work, out) {
                    Ok(answer) => Message::Yes { txn, answer },
                    Err(why) => Message::No { txn, why },
                };
                out.send(from, vote);
            }
            Message::Yes { txn, answer } => self.on_yes(now, from, txn, answer, out),
            Message::No { txn, why } => self.on_no(from, txn, why, out),
            Message::PreCommit { txn, ballot } => {
                if self.pre_commit(now, txn, ballot, out) {
                    out.send(from, Message::PreCommitted { txn, ballot });
                }
            }
            Message::PreCommitted { txn, ballot } => self.on_pre_committed(from, txn, ballot, out),
            Message::Decide { txn, decision } => self.on_decide(txn, decision, out),
            Message::StateAsk { txn, ballot } => self.on_state_ask(now, from, txn, ballot, out),
            Message::State { txn, ballot, state, is_living } => {
                self.on_state(now, from, txn, ballot, (state, is_living), out);
            }
        }
    }

    fn can_commit(
        &mut self,
        now: Time,
        txn: TxnId,
        sites: Vec<NodeId>,
        work: Bytes,
        out: &mut Effects<Self>,
    ) -> Result<Bytes, Refusal> {
        let is_forgotten = self.forgotten.get(&txn.coordinator).is_some_and(|last| txn <= *last);
        if self.ended.contains_key(&txn) || self.branches.contains_key(&txn) || is_forgotten {
            return Err(Refusal::Over);
        }
        if self.branches.len() >= self.config.transactions_max || !sites.contains(&self.config.id) {
            return Err(Refusal::Busy);
        }
        let parsed = R::Work::from_bytes(work.clone()).map_err(|_| Refusal::Malformed)?;
        let answer = match self.resource.work(txn, &parsed) {
            Ok(answer) => answer,
            Err(why) => {
                self.remember(txn, Decision::Abort);
                return Err(why);
            }
        };
        out.record(Record::Prepared { txn, sites: sites.clone(), work });
        out.event(Event::Prepared { txn });
        self.branches.insert(txn, Branch::new(sites, true, now));
        self.wait(now, txn);
        Ok(answer)
    }

    /// Returns true if the transaction is pre-committed now, under this coordinator.
    fn pre_commit(&mut self, now: Time, txn: TxnId, ballot: Ballot, out: &mut Effects<Self>) -> bool {
        let Some(branch) = self.branches.get_mut(&txn).filter(|branch| ballot >= branch.ballot) else {
            return false;
        };
        branch.ballot = ballot;
        if branch.state == State::Waiting {
            branch.state = State::PreCommitted;
            out.record(Record::PreCommitted { txn });
        }
        self.wait(now, txn);
        true
    }

    /// Applies a decision. No site that follows the table makes another one.
    fn on_decide(&mut self, txn: TxnId, decision: Decision, out: &mut Effects<Self>) {
        if self.branches.remove(&txn).is_some() {
            match decision {
                Decision::Commit => self.resource.commit(txn),
                Decision::Abort => self.resource.abort(txn),
            }
            out.record(Record::Ended { txn, decision });
            out.event(Event::Ended { txn, decision });
            self.remember(txn, decision);
        } else if decision == Decision::Abort {
            // The abort has overtaken `CanCommit`.
            self.remember(txn, decision);
        }
    }

    fn remember(&mut self, txn: TxnId, decision: Decision) {
        self.ended.entry(txn).or_insert(decision);
        while self.ended.len() > self.config.ended_max {
            let Some(oldest) = self.ended.keys().next().copied() else { return };
            self.ended.remove(&oldest);
            let last = self.forgotten.entry(oldest.coordinator).or_insert(oldest);
            *last = (*last).max(oldest);
        }
    }

    fn restore(&mut self, record: Record, now: Time) {
        match record {
            Record::Epoch { epoch } => self.epoch = epoch,
            Record::Prepared { txn, sites, work } => {
                let parsed = R::Work::from_bytes(work).ok();
                let done = parsed.and_then(|work| self.resource.work(txn, &work).ok());
                assert!(done.is_some(), "{txn}: work that was done once cannot be done again");
                self.branches.insert(txn, Branch::new(sites, false, now));
                self.wait(now, txn);
            }
            Record::PreCommitted { txn } => {
                if let Some(branch) = self.branches.get_mut(&txn) {
                    branch.state = State::PreCommitted;
                }
            }
            Record::Ended { txn, decision } => {
                self.branches.remove(&txn);
                match decision {
                    Decision::Commit => self.resource.commit(txn),
                    Decision::Abort => self.resource.abort(txn),
                }
                self.remember(txn, decision);
            }
        }
    }

    /// Restarts the timer after contact with a coordinator. Sites with lower ids have shorter timeouts.
    fn wait(&mut self, now: Time, txn: TxnId) {
        let id = self.config.id;
        if let Some(branch) = self.branches.get_mut(&txn) {
            let rank = branch.sites.iter().filter(|site| **site < id).count() as u32;
            branch.deadline = now + self.config.timeout * 3 * (rank + 1);
        }
    }
}

/// Termination protocol.
impl<R: Resource> Site<R> {
    fn on_timeout(&mut self, now: Time, out: &mut Effects<Self>) {
        let is_due = |(_, begun): &(&TxnId, &Begun)| now >= begun.deadline;
        let due: Vec<TxnId> = self.begun.iter().filter(is_due).map(|(txn, _)| *txn).collect();
        for txn in due {
            // A site that has not answered is assumed to have crashed.
            let begun = &self.begun[&txn];
            if !begun.is_pre_committing {
                self.finish(txn, Decision::Abort, None, out);
            } else if begun.missing.len() < begun.sites.len() {
                self.finish(txn, Decision::Commit, None, out);
            } else {
                // A total failure. The sites will commit if one has stored the pre-commit, and else abort.
                self.begun.remove(&txn);
            }
        }
        let is_due = |(_, branch): &(&TxnId, &Branch)| now >= branch.deadline;
        let due: Vec<TxnId> = self.branches.iter().filter(is_due).map(|(txn, _)| *txn).collect();
        for txn in due {
            match self.branches[&txn].attempt {
                None => self.run_for_backup(now, txn, out),
                Some(_) => self.conclude(now, txn, out),
            }
        }
    }

    fn run_for_backup(&mut self, now: Time, txn: TxnId, out: &mut Effects<Self>) {
        let id = self.config.id;
        let Some(branch) = self.branches.get_mut(&txn) else { return };
        branch.ballot = Ballot { round: (branch.ballot.round + 1).min(ROUND_MAX), id };
        branch.deadline = now + self.config.timeout;
        let mut attempt = Attempt::default();
        attempt.states.insert(id, (branch.state, branch.is_living));
        branch.attempt = Some(attempt);
        let ballot = branch.ballot;
        let others = branch.sites.iter().filter(|site| **site != id);
        others.for_each(|site| out.send(*site, Message::StateAsk { txn, ballot }));
        if branch.sites.len() == 1 {
            self.conclude(now, txn, out);
        }
    }

    fn on_state_ask(&mut self, now: Time, from: NodeId, txn: TxnId, ballot: Ballot, out: &mut Effects<Self>) {
        if self.forgotten.get(&txn.coordinator).is_some_and(|last| txn <= *last) {
            return;
        }
        let (state, is_living) = match (self.branches.get_mut(&txn), self.ended.get(&txn)) {
            (Some(branch), _) if ballot > branch.ballot => {
                branch.ballot = ballot;
                branch.attempt = None;
                (branch.state, branch.is_living)
            }
            (Some(_), _) => return,
            (None, Some(Decision::Commit)) => (State::Committed, true),
            (None, _) => {
                // This site has not voted, and never will.
                out.record(Record::Ended { txn, decision: Decision::Abort });
                self.remember(txn, Decision::Abort);
                (State::Aborted, true)
            }
        };
        self.wait(now, txn);
        out.send(from, Message::State { txn, ballot, state, is_living });
    }

    fn on_state(
        &mut self,
        now: Time,
        from: NodeId,
        txn: TxnId,
        ballot: Ballot,
        state: (State, bool),
        out: &mut Effects<Self>,
    ) {
        let Some(branch) = self.branches.get_mut(&txn).filter(|branch| branch.ballot == ballot) else {
            return;
        };
        let sites = branch.sites.len();
        let Some(attempt) = branch.attempt.as_mut().filter(|attempt| attempt.missing.is_none()) else {
            return;
        };
        attempt.states.insert(from, state);
        if attempt.states.len() == sites {
            self.conclude(now, txn, out);
        }
    }

    /// Decides by the table, after all live sites have answered.
    fn conclude(&mut self, now: Time, txn: TxnId, out: &mut Effects<Self>) {
        let Some(branch) = self.branches.get_mut(&txn) else { return };
        let Some(attempt) = branch.attempt.take() else { return };
        if attempt.missing.is_some() {
            return self.decide_all(txn, Decision::Commit, out);
        }
        let everybody_answered = attempt.states.len() == branch.sites.len();
        let nobody_lives = attempt.states.values().all(|(_, is_living)| !is_living);
        // After a total failure, the states of all sites together are sufficient.
        let counts = |(_, is_living): &&(State, bool)| *is_living || nobody_lives && everybody_answered;
        let of = |wanted| attempt.states.values().any(|(state, _)| *state == wanted);
        let living: Vec<State> = attempt.states.values().filter(counts).map(|(state, _)| *state).collect();
        if of(State::Committed) {
            self.decide_all(txn, Decision::Commit, out);
        } else if of(State::Aborted) {
            self.decide_all(txn, Decision::Abort, out);
        } else if living.is_empty() {
            self.wait(now, txn);
        } else if living.contains(&State::PreCommitted) {
            self.pre_commit_all(now, txn, attempt, out);
        } else {
            self.decide_all(txn, Decision::Abort, out);
        }
    }

    fn pre_commit_all(&mut self, now: Time, txn: TxnId, mut attempt: Attempt, out: &mut Effects<Self>) {
        let id = self.config.id;
        let ballot = self.branches[&txn].ballot;
        self.pre_commit(now, txn, ballot, out);
        let missing: Vec<NodeId> = attempt.states.keys().copied().filter(|site| *site != id).collect();
        missing.iter().for_each(|site| out.send(*site, Message::PreCommit { txn, ballot }));
        let is_alone = missing.is_empty();
        attempt.missing = Some(missing);
        let Some(branch) = self.branches.get_mut(&txn) else { return };
        branch.attempt = Some(attempt);
        branch.deadline = now + self.config.timeout;
        if is_alone {
            self.decide_all(txn, Decision::Commit, out);
        }
    }

    fn on_pre_committed(&mut self, from: NodeId, txn: TxnId, ballot: Ballot, out: &mut Effects<Self>) {
        if ballot == Ballot::ZERO {
            let Some(begun) = self.begun.get_mut(&txn).filter(|begun| begun.is_pre_committing) else {
                return;
            };
            begun.missing.retain(|site| *site != from);
            if begun.missing.is_empty() {
                self.finish(txn, Decision::Commit, None, out);
            }
            return;
        }
        let branch = self.branches.get_mut(&txn).filter(|branch| branch.ballot == ballot);
        let attempt = branch.and_then(|branch| branch.attempt.as_mut());
        let Some(missing) = attempt.and_then(|attempt| attempt.missing.as_mut()) else { return };
        missing.retain(|site| *site != from);
        if missing.is_empty() {
            self.decide_all(txn, Decision::Commit, out);
        }
    }

    fn decide_all(&mut self, txn: TxnId, decision: Decision, out: &mut Effects<Self>) {
        let id = self.config.id;
        let sites = self.branches.get(&txn).map(|branch| branch.sites.clone()).unwrap_or_default();
        self.on_decide(txn, decision, out);
        let others = sites.iter().filter(|site| **site != id);
        others.for_each(|site| out.send(*site, Message::Decide { txn, decision }));
    }
}

impl Branch {
    fn new(sites: Vec<NodeId>, is_living: bool, now: Time) -> Branch {
        let state = State::Waiting;
        Branch { sites, state, is_living, ballot: Ballot::ZERO, deadline: now, attempt: None }
    }
}
