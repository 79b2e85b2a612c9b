//! Types that a [`TransactionHost`](super::TransactionHost) and its program exchange.

use super::groups::{Envelope, LastReport, MoveWait, Trouble};
use super::{PartialListing, Transaction, TrialError, TrialId, TrialRequest};
use crate::processes::{self, ProcessMessage};
use crate::{Command, GroupId, Limit, Outcome, Route, Version};
use bytes::Bytes;
use std::time::Duration;
use synod_protocols::commit::{AbortReason, Decision, Found, Refusal, TxnId};
use synod_protocols::log::{Index, Ticket};
use synod_protocols::saga::{self, Failure, Intervention, Load, Message, Plan, SagaId};
use synod_protocols::{Describe, NodeId};
use synod_replica::ClientError;
use synod_replica::model::ModelError;

/// An event that the program passes to the host.
#[derive(Debug)]
pub enum Input {
    /// This member has become the leader, or is no longer the leader. Only a leader serves requests.
    Role {
        /// True if this member is the leader.
        leads: bool,
    },
    /// The outcome of a proposal.
    Proposed {
        /// The proposal.
        proposal: ProposalId,
        /// Index and response of the applied entry, or the reason why it may not be applied.
        outcome: Result<(Index, crate::Response), ClientError>,
    },
    /// The end of a trial. Pass it before the state changes again, so that the data is still cached.
    Tried {
        /// The trial.
        trial: TrialId,
        /// An error if the work may not begin.
        result: Result<(), TrialError>,
    },
    /// A client's request. It is answered by a [`Reply`].
    Client {
        /// Returned with the reply.
        ticket: Ticket,
        /// The request.
        request: Request,
    },
    /// A message from an external participant.
    Message(ProcessMessage),
    /// A message from another group.
    Envelope(Envelope),
    /// The status of this group, in a cluster with several groups. Pass it about once a second, also to a
    /// member that does not lead.
    GroupStatus {
        /// Client URLs of this group's members.
        endpoints: Vec<String>,
        /// True if this group is out of space.
        is_full: bool,
        /// Size of the data that it can still take from moves, in bytes.
        room: u64,
    },
    /// The answer of an HTTP service to a [`ServiceCall`].
    Served {
        /// The service.
        from: NodeId,
        /// The answer.
        message: Message,
    },
    /// The leader is about to stop. Requests that wait, and transactions that are not decided, end without an
    /// effect and with [`HostError::NotLeader`].
    Interrupt,
    /// The time that a [saga waits for](super::TransactionHost::first_alarm_ms) has come.
    WallClock {
        /// Time since 1970 on a checked clock, in milliseconds.
        time_ms: u64,
    },
    /// The host's deadline has passed, or the state has changed. Pass it after each batch of other inputs.
    Timeout,
}

/// A client's request.
///
/// A leader may not have applied all acknowledged entries yet. So listings, resolutions and transactions that
/// only read must follow a linearizable read of the replica.
#[derive(Clone, Debug)]
pub enum Request {
    /// Executes the work on all participants, or on none. Answered by [`Response::Ended`].
    Run(Transaction),
    /// Same as [`Request::Run`] for one get or scan in a keyspace with ranges. See [`Pager`](crate::Pager).
    Page(Transaction),
    /// Presents a stored outcome, once it may be revealed. Answered by [`Response::Ended`].
    Replay(Outcome),
    /// Waits while a request with the id of this order is in progress. Answered by [`Response::Settled`].
    Settle(Bytes),
    /// Lists the reports that the first group has. Answered by [`Response::Reports`].
    Reports,
    /// Stops waiting for an external participant's acknowledgement of a commit. Answered by
    /// [`Response::Resolved`].
    Forget {
        /// The transaction.
        txn: TxnId,
        /// Name of the participant.
        participant: String,
    },
    /// Resolves a transaction in doubt manually, at one participant. Answered by [`Response::Resolved`] or
    /// [`Response::ResolveAtDatabase`], unless the participant's incarnation ends meanwhile.
    Resolve {
        /// The transaction.
        txn: TxnId,
        /// Name of the participant.
        participant: String,
        /// The heuristic decision.
        decision: Decision,
    },
    /// Lists transactions that are open or were resolved manually. Answered by [`Response::Transactions`].
    ListTransactions,
    /// Begins or changes a saga. Answered by [`Response::Saga`].
    Saga(SagaRequest),
    /// Counts the unfinished work. Answered by [`Response::Stats`].
    Stats {
        /// True to wait until a new leader knows all of it.
        must_be_complete: bool,
    },
}

/// A client's request about a saga.
#[derive(Clone, Debug)]
pub enum SagaRequest {
    /// Begins a saga. The plan's label is an encoded [`Label`](crate::Label).
    Begin(Plan),
    /// Changes the course of a saga.
    Intervene {
        /// The saga.
        saga: SagaId,
        /// Name of the operator.
        by: String,
        /// The change.
        what: Intervention,
    },
    /// Passes the late result of a service.
    Report {
        /// The service.
        from: NodeId,
        /// The result.
        message: Message,
    },
}

/// Identifies a proposal. The program returns it with the outcome.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProposalId(pub(super) Proposer);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Proposer {
    Process(processes::ProposalId),
    Job(Ticket),
    /// An entry that only checks a sequencer.
    Check(Ticket),
    Expiry,
    /// An entry that may change which keys this group serves.
    Layout,
    /// A chunk or a sweep.
    Transfer,
    /// Receipts of a keyspace that is being dropped.
    Receipts,
    /// An entry that lists transactions whose outcome a recovery has lost.
    Orphans,
    /// An entry that raises the clock.
    Clock,
}

/// A log entry to propose.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Proposal {
    /// Returned with [`Input::Proposed`].
    pub id: ProposalId,
    /// The entry.
    pub command: Command,
    /// See [`Transaction::guard`]. If it refuses the entry, the outcome is [`crate::Executed::Fenced`].
    pub guard: bytes::Bytes,
    /// The [cost](Transaction::cost) of the work that every member does for it.
    pub cost: u64,
}

impl Proposal {
    /// True if later entries may overtake this one, because it checks all of its conditions when it is
    /// applied.
    pub fn may_wait(&self) -> bool {
        matches!(self.id, ProposalId(Proposer::Job(_)))
    }

    /// Encodes the entry for the log.
    pub fn to_log(&self) -> bytes::Bytes {
        let entry = self.command.to_log();
        if self.guard.is_empty() { entry } else { [&self.guard[..], &entry].concat().into() }
    }
}

/// A request of a saga to an HTTP service.
#[derive(Clone, Debug)]
pub struct ServiceCall {
    /// Identifies the request.
    pub call: StepCall,
    /// The action or the compensation.
    pub message: Message,
    /// Time after which the orchestrator no longer waits for the answer.
    pub timeout: Duration,
    /// Trace context of the saga's client, or empty.
    pub traceparent: String,
    /// Start of the saga. It is the same in all of its requests.
    pub began: synod_replica::WallTime,
    /// The cluster in the idempotency key, if the saga was restored. See [`saga::Saga::origin`].
    pub origin: Option<String>,
}

/// Effects that the host requests. The program executes them in the order of the fields.
#[derive(Debug, Default)]
pub struct Outbox {
    /// Log entries to propose, in order. Each is answered by [`Input::Proposed`].
    pub proposals: Vec<Proposal>,
    /// Work to measure and to charge before it begins.
    pub trials: Vec<TrialRequest>,
    /// Messages of two-phase commit to external participants and other clusters.
    pub messages: Vec<ProcessMessage>,
    /// Messages for the leaders of other groups.
    pub envelopes: Vec<(GroupId, Envelope)>,
    /// Requests to HTTP services. An answer within the timeout is passed as [`Input::Served`].
    pub calls: Vec<ServiceCall>,
    /// Events for the operator.
    pub notices: Vec<Notice>,
    /// Replies to clients.
    pub replies: Vec<Reply>,
}

/// Identifies a request of the orchestrator to a service.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct StepCall {
    /// The service.
    pub service: NodeId,
    /// The saga.
    pub saga: SagaId,
    /// Name of the step.
    pub step: String,
    /// True for the step's compensation, false for its action.
    pub is_compensation: bool,
}

impl StepCall {
    /// Returns the call that a message makes.
    pub(super) fn of(service: NodeId, message: &Message) -> StepCall {
        let (saga, step) = message.step();
        let is_compensation = matches!(message, Message::Compensate { .. });
        StepCall { service, saga, step: step.to_owned(), is_compensation }
    }

    /// Returns the answer for a service that was removed, or that lacks its credentials after a restore. An
    /// earlier request may have acted, so it is not a refusal.
    pub fn unregistered(&self) -> Message {
        self.failed(Failure::error("the service is no longer registered, or must be registered again"))
    }

    /// Returns the answer for a call that has failed.
    pub fn failed(&self, failure: Failure) -> Message {
        let StepCall { saga, step, is_compensation, .. } = self.clone();
        Message::Failed { saga, step, is_compensation, failure }
    }
}

/// An event for the operator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Notice {
    /// A keyspace has resolved a transaction manually.
    Resolved {
        /// The keyspace.
        participant: NodeId,
        /// The transaction.
        txn: TxnId,
        /// The heuristic decision.
        decision: Decision,
    },
    /// A keyspace has ended a transaction differently than its coordinator decided.
    HeuristicDamage {
        /// The keyspace.
        participant: NodeId,
        /// The transaction.
        txn: TxnId,
        /// The heuristic decision.
        here: Decision,
        /// The coordinator's decision.
        decided: Decision,
    },
    /// A saga has ended, or one of its steps waits for a person.
    Saga(saga::Event),
    /// A process does not run here, because its state cannot be read.
    Unreadable(String),
}

/// Reply to a client.
#[derive(Debug)]
pub struct Reply {
    /// Ticket of the request.
    pub ticket: Ticket,
    /// The result.
    pub result: Result<Response, HostError>,
}

/// Response to a [`Request`].
#[derive(Debug)]
pub enum Response {
    /// The transaction is decided.
    Ended(Ended),
    /// No request for the order is in progress, so the state has its outcome, if there is one.
    Settled,
    /// The keyspace's heuristic decision is durable.
    Resolved,
    /// The resolution is allowed. The program must pass it to this external participant.
    ResolveAtDatabase(NodeId),
    /// The transactions of the coordinator and the keyspaces. The program adds those of the databases.
    Transactions(PartialListing),
    /// The saga that has begun or has accepted the request, or the reason why nothing was changed.
    Saga(Result<SagaId, saga::Refusal>),
    /// The unfinished work.
    Stats(Stats),
    /// The last report of each group, with its age.
    Reports(Vec<LastReport>),
}

/// The unfinished work that the leader knows of.
#[derive(Clone, Debug, Default)]
pub struct Stats {
    /// Number of unfinished sagas.
    pub sagas: usize,
    /// Their load on each keyspace and external participant, by name.
    pub services: Vec<(String, Load)>,
    /// Number of transactions that wait for locks.
    pub waiting: usize,
    /// Number of unfinished transactions of the coordinator, and of branches in doubt at keyspaces.
    pub transactions: usize,
    /// Lower bound of the age of the oldest one.
    pub oldest: Duration,
    /// The reason why the move of one of this group's ranges waits.
    pub move_wait: Option<MoveWait>,
    /// The oldest saga that needs an operator.
    pub stuck_saga: Option<SagaId>,
    /// See [`Prune::elapsed`](crate::Prune::elapsed).
    pub elapsed: Option<crate::Elapsed>,
}

/// The result of a transaction.
#[derive(Clone, Debug)]
pub struct Ended {
    /// The transaction. One without two-phase commit has the epoch 0, and its version as its number.
    pub txn: TxnId,
    /// Reason for the abort; `None` after a commit.
    pub abort: Option<Abort>,
    /// The way in which it was run.
    pub route: Route,
    /// Version that it has read or written; `None` with two-phase commit in a cluster of one group.
    pub version: Option<Version>,
    /// Data read, by participant, in the order of the `get` and `scan` operations. Empty after an abort.
    pub answers: Vec<(String, Vec<Found>)>,
    /// The answers of databases and services as JSON, by participant.
    pub results: Vec<(String, serde_json::Value)>,
    /// The saga that has begun with the commit.
    pub saga: Option<SagaId>,
    /// Times to live of the keys that [`Request::Page`] has read.
    pub ttls: crate::Ttls,
    /// Names of the external participants that may not have applied the commit yet.
    pub unacknowledged: Vec<String>,
    /// Log index from which on the state includes the transaction's changes.
    pub index: Index,
}

impl Ended {
    /// Returns the decision.
    pub fn decision(&self) -> Decision {
        if self.abort.is_some() { Decision::Abort } else { Decision::Commit }
    }
}

/// The reason for an abort.
#[derive(Clone, Debug)]
pub struct Abort {
    /// The reason.
    pub reason: AbortReason,
    /// The same as text.
    pub why: String,
}

impl Abort {
    /// All codes. Each has true if a new attempt can succeed although nobody corrects the request or the
    /// data.
    pub const CODES: [(&str, bool); 17] = [
        ("busy", true),
        ("changed", true),
        ("conflict", true),
        ("declined", false),
        ("failed", false),
        ("locked", true),
        ("malformed", false),
        ("no-number", false),
        ("over", true),
        ("overdraft", false),
        ("overflow", false),
        ("timeout", true),
        ("too-much", false),
        ("too-old", true),
        ("unavailable", true),
        ("unexpected", false),
        ("unknown", false),
    ];

    /// Returns the refusal of the participant that caused the abort.
    pub fn refusal(&self) -> Option<&Refusal> {
        if let AbortReason::No { why, .. } = &self.reason { Some(why) } else { None }
    }

    /// Returns the code for programs.
    pub fn code(&self) -> &'static str {
        self.refusal().map_or("timeout", Refusal::name)
    }

    /// True if the client should begin again, including the reads on which it based the request.
    pub fn should_retry(&self) -> bool {
        Abort::CODES.contains(&(self.code(), true))
    }
}

/// An invalid request.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{why}")]
pub struct BadRequest {
    /// Kind of the problem, for programs.
    pub code: Problem,
    /// Message for people: the problem, and what to do.
    pub why: String,
}

/// Kind of a [`BadRequest`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Problem {
    /// The work is not all at keyspaces of this cluster, so it cannot be one log entry.
    Apart,
    /// `at` is not a version, or the request cannot read an earlier version.
    At,
    /// The request contains nothing to do.
    Empty,
    /// The key is invalid in a linearizable or sequential keyspace.
    Key,
    /// A keyspace was dropped.
    KeyspaceUnknown,
    /// The request cannot be parsed.
    Malformed,
    /// The transaction is not in doubt at this participant, so it cannot be resolved manually.
    NotInDoubt,
    /// The keyspace is neither linearizable nor sequential.
    NotOnTheLog,
    /// The operation on a key is invalid.
    Operation,
    /// The timeout is zero.
    Timeout,
    /// A time to live is out of range.
    Ttl,
    /// The request names a key or participant twice.
    Twice,
    /// The participant does not support this kind of work.
    WrongWork,
}

/// Reason why a request failed. It was not executed, except possibly with [`HostError::UnknownOutcome`] and
/// [`HostError::UnknownInGroup`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HostError {
    /// This member is not the leader.
    #[error("this member is no longer the leader, so nothing was done: try again")]
    NotLeader,
    /// The process did not start in time.
    #[error("the transaction coordinator has not started in time, so nothing was done: try again")]
    Unavailable,
    /// The request is invalid.
    #[error(transparent)]
    Refused(#[from] BadRequest),
    /// The request depends on a sequencer that is not valid.
    #[error("the sequencer is stale, so nothing was written: stop all work that needs its lock")]
    Fenced,
    /// The request is too large.
    #[error("{1}")]
    TooLarge(Limit, String),
    /// The log cannot grow.
    #[error("the disk is full, so nothing was done: free some space on it")]
    DiskFull,
    /// There is no participant with this name.
    #[error(
        "`{0}` is neither a keyspace nor a registered participant: create it at /v1/keyspaces, or register \
         it at /v1/participants"
    )]
    Unknown(String),
    /// Too many requests are in progress.
    #[error("too many transactions are in progress, so nothing was done: try again later")]
    Busy(Limit),
    /// The service with this name has too many unfinished sagas.
    #[error(
        "too many unfinished sagas use `{1}`, so this one was not started: try again later. `synod saga list \
         --state open --service {1}` shows them"
    )]
    Overloaded(Limit, String),
    /// The orchestrator has refused the saga of a transaction.
    #[error("the saga was refused, so nothing was done")]
    Saga(saga::Refusal),
    /// The idempotency key, or the id of the order, belongs to another request.
    #[error("the Idempotency-Key was used for another request, so nothing was done: use a new key")]
    KeyReused,
    /// A group has not answered, or a range of it is frozen.
    #[error("{0} did not serve the keys in time, so nothing was done: try again, and see `synod group list`")]
    GroupUnavailable(GroupId),
    /// The request needs a group that is known to be in trouble.
    #[error("{0} {1}, so nothing was done: try again later, and see `synod group list`")]
    GroupDown(GroupId, Trouble),
    /// The request was sent to a group, which has not reported an outcome.
    #[error(
        "{0} has not reported the outcome in time: the request may have taken effect, or may still do so. If \
         it had an Idempotency-Key, repeat it with the same key. See also `synod group list`"
    )]
    UnknownInGroup(GroupId),
    /// This member's clock is not confirmed by the others.
    #[error(
        "this member's clock has jumped, or too few members confirm it to within twice `clock-error-max`, so \
         nothing was done: check the clocks and the connections between the groups, or use another member"
    )]
    WrongClock,
    /// The state cannot be read.
    #[error("this member cannot read its state ({0}): use another member")]
    Storage(#[from] ModelError),
    /// There was no response in time, or the member has stopped.
    #[error(
        "the outcome was not known in time: the request may have taken effect, or may still do so. If it had \
         an Idempotency-Key, repeat it with the same key. Otherwise wait until it is no longer listed, and \
         read before you repeat it"
    )]
    UnknownOutcome,
}

impl HostError {
    /// Creates the error for an invalid request.
    pub fn refused(code: Problem, why: impl Into<String>) -> HostError {
        HostError::Refused(BadRequest { code, why: why.into() })
    }
}
