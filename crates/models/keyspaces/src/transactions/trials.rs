//! Trials of the work that has no client on this member: steps of sagas, and what other groups send.
//!
//! Work that may be costly waits here while the program measures it on its own state and charges it, as it
//! does with a client's transaction before it passes that in. To the sender, this is a slow network.

use super::groups::RequestId;
use super::host::{Context, TransactionHost};
use super::plan::cost_of;
use super::queue::{Job, Owner};
use crate::processes::ProcessMessage;
use crate::state::View;
use crate::{Branches, GroupId, KeyspaceId, Keyspaces, RangeQuery, Version};
use synod_protocols::commit::{AbortReason, KeyOp, Message, Refusal, TxnId, Vote};
use synod_protocols::log::Ticket;
use synod_protocols::{NodeId, Time};

/// Cost from which the work of another group or cluster needs a trial and a turn. Every operation on a prefix
/// reaches it. Below it, the turn that the work has had at its origin suffices.
pub const COSTLY_MIN: u64 = 500;

/// The reads of some work at keyspaces. The program runs them to measure the work, and to fetch its data.
#[derive(Debug)]
pub struct Trial {
    pub(super) branches: Branches,
    /// Version of a snapshot, which may be in the future. Other work reads the current values, and takes a
    /// log entry.
    pub(super) at: Option<Version>,
    /// Replaces the branches, for a plain read.
    pub(super) query: Option<RangeQuery>,
}

/// A trial that the host waits for. It is answered by [`Input::Tried`](super::Input::Tried).
#[derive(Debug)]
pub struct TrialRequest {
    /// Returned with the result.
    pub id: TrialId,
    /// The reads.
    pub trial: Trial,
    /// See [`Transaction::client`](super::Transaction::client). That of a step is the user of its saga.
    pub client: String,
    /// Time after which nobody wants the work any more, if that is known.
    pub expires: Option<Time>,
}

/// Identifies a [`TrialRequest`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct TrialId(Subject);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Subject {
    Job(Ticket),
    Prepare(TxnId, NodeId),
    Part(GroupId, RequestId),
}

/// Reason why work may not begin. It has had no effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TrialError {
    /// The trial has reached its limit.
    #[error(
        "the work would pass more deleted keys and old versions than txn-keys-max allows: use fewer or \
         narrower scans, or try again later"
    )]
    TooCostly,
    /// The work has waited too long for its trial or its turn.
    #[error("the leader is busy with other costly work: try again later")]
    Busy,
}

/// Work that waits for its trial. The parts of snapshots wait among the others of their kind.
#[derive(Debug)]
pub(super) enum Untried {
    Job(Box<Job>),
    Prepare { arrival: Version, txn: TxnId, ops: Vec<KeyOp>, sent: Box<ProcessMessage> },
}

impl Trial {
    /// Returns the trial of work for the log, unless its cost is below [`COSTLY_MIN`].
    pub fn of(branches: Branches) -> Option<Trial> {
        Some(Trial::new(branches)).filter(|trial| trial.cost() >= Some(COSTLY_MIN))
    }

    fn new(branches: Branches) -> Trial {
        Trial { branches, at: None, query: None }
    }

    /// Makes the reads. Their results and errors do not matter, because only those of the execution count.
    pub fn run(&self, state: &Keyspaces) {
        if let Some((query, at)) = self.query.as_ref().zip(self.at) {
            _ = state.read_range(query, at);
            return;
        }
        let nearest = |at| if state.has_version(at) { at } else { state.version() };
        let view = self.at.map(nearest).map_or(View::Stored, View::At);
        self.branches.iter().for_each(|(space, ops)| _ = state.load_locked(view, *space, ops));
    }

    /// Returns the minimum [cost](synod_replica::model::Reads) of the work's entry. A snapshot has none.
    pub fn cost(&self) -> Option<u64> {
        self.at.is_none().then(|| self.branches.iter().map(|(_, ops)| cost_of(ops)).sum())
    }
}

impl TrialId {
    pub(super) fn of_prepare(txn: TxnId, participant: NodeId) -> TrialId {
        TrialId(Subject::Prepare(txn, participant))
    }

    pub(super) fn of_part((group, request): (GroupId, RequestId)) -> TrialId {
        TrialId(Subject::Part(group, request))
    }
}

impl From<TrialError> for Refusal {
    fn from(error: TrialError) -> Refusal {
        Refusal::Unavailable { why: error.to_string() }
    }
}

impl TransactionHost {
    /// Queues a step or a forwarded transaction, after its trial if it needs one.
    pub(super) fn try_job(&mut self, job: Job, context: &mut Context<'_>) {
        let id = TrialId(Subject::Job(self.next_ticket()));
        let (trial, expires) = match job.owner {
            Owner::Step(_) => (Some(Trial::new(job.branches())), None),
            Owner::Client { .. } => (Trial::of(job.branches()), Some(job.deadline())),
        };
        let request = trial.map(|trial| TrialRequest { id, trial, client: job.client.clone(), expires });
        self.try_work(request, Untried::Job(Box::new(job)), context);
    }

    /// The same for the `Prepare` of another group, whose transaction has this time of arrival.
    pub(super) fn try_prepare(
        &mut self,
        (arrival, txn): (Version, TxnId),
        ops: Vec<KeyOp>,
        sent: ProcessMessage,
        client: String,
        context: &mut Context<'_>,
    ) {
        let id = TrialId::of_prepare(txn, sent.to);
        let trial = Trial::of(vec![(KeyspaceId(sent.to.0), ops.clone())]);
        let request = trial.map(|trial| TrialRequest { id, trial, client, expires: None });
        self.try_work(request, Untried::Prepare { arrival, txn, ops, sent: Box::new(sent) }, context);
    }

    pub(super) fn on_tried(
        &mut self,
        id: TrialId,
        result: Result<(), TrialError>,
        context: &mut Context<'_>,
    ) {
        if let TrialId(Subject::Part(group, request)) = id {
            self.on_part_tried((group, request), result);
        } else if let Some(work) = self.untried.remove(&id) {
            self.resume(work, result, context);
        }
    }

    /// Removes all work that waits for its trial, and returns the jobs among it. The other senders retry.
    pub(super) fn take_untried(&mut self) -> Vec<Job> {
        let job = |work| if let Untried::Job(job) = work { Some(*job) } else { None };
        std::mem::take(&mut self.untried).into_values().filter_map(job).collect()
    }

    fn try_work(&mut self, request: Option<TrialRequest>, work: Untried, context: &mut Context<'_>) {
        match request {
            None => self.resume(work, Ok(()), context),
            // The sender has repeated its message.
            Some(request) if self.untried.contains_key(&request.id) => {}
            // Steps do not count, because the orchestrator limits their number.
            Some(_) if self.untried.len() >= self.limits.waiting_max + self.steps.len() => {
                self.resume(work, Err(TrialError::Busy), context)
            }
            Some(request) => {
                self.untried.insert(request.id, work);
                context.out.trials.push(request);
            }
        }
    }

    fn resume(&mut self, work: Untried, result: Result<(), TrialError>, context: &mut Context<'_>) {
        match (work, result) {
            (Untried::Job(mut job), Ok(())) => {
                // A step must run even if its trial takes longer than its timeout. Its retry finds the mark.
                if matches!(job.owner, Owner::Step(_)) {
                    job.restart(context.now);
                }
                self.enqueue(*job, context);
            }
            // An abort respects the outcome of an earlier attempt, which another leader may have let pass.
            (Untried::Job(job), Err(error)) => {
                let why = AbortReason::No { participant: job.work.keys[0].0, why: error.into() };
                let id = self.next_ticket();
                self.abort(id, *job, (None, why), context);
            }
            (Untried::Prepare { arrival, txn, ops, sent }, Ok(())) => {
                let sent = self.queue.contend(context.now, (arrival, txn), &ops, *sent);
                sent.into_iter().for_each(|sent| self.admit(sent, context));
            }
            (Untried::Prepare { txn, sent, .. }, Err(error)) => {
                let message = Message::Vote { txn, vote: Vote::No { why: error.into() } };
                self.maybe_send_to_group(ProcessMessage { from: sent.to, to: sent.from, message }, context);
            }
        }
    }
}
