//! Types that a [`TransactionHost`](super::TransactionHost) and its program exchange.

use super::{Branch, PartialListing, Route, RouteChoice, SagaStatus};
use crate::Verdict;
use crate::processes::{ProcessMessage, Proposal, ProposalId};
use bytes::Bytes;
use std::time::Duration;
use synod_protocols::NodeId;
use synod_protocols::commit::{Decision, Refusal, TxnId};
use synod_protocols::log::{Index, Ticket};
use synod_protocols::saga::{self, Plan, SagaId};
use synod_replica::ClientError;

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
        /// Index and verdict of the applied entry, or the reason why it may not be applied.
        outcome: Result<(Index, Verdict), ClientError>,
    },
    /// A client's request. It is answered by a [`Reply`].
    Client {
        /// Returned with the reply.
        ticket: Ticket,
        /// The request.
        request: Request,
    },
    /// A message from a database or another cluster.
    Message(ProcessMessage),
    /// The end of a call to an HTTP service.
    Served {
        /// The call.
        call: StepCall,
        /// The service's answer, or `None` if the outcome is unknown.
        answer: Option<saga::Message>,
    },
    /// The host's deadline has passed, or the state has changed. Pass it after each batch of other inputs.
    Timeout,
}

/// A client's request.
///
/// A new leader may not have applied its whole log yet. So a listing or a resolution must follow a
/// linearizable read of the replica.
#[derive(Clone, Debug)]
pub enum Request {
    /// Executes the work on all participants, or on none. Answered by [`Response::Ended`].
    Run {
        /// The work.
        branches: Vec<Branch>,
        /// The requested way to run it.
        route: RouteChoice,
        /// Time after which the transaction is aborted, up to [`TIMEOUT_MAX`](super::TIMEOUT_MAX).
        timeout: Duration,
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
    /// Lists all open sagas, and the latest finished ones. Answered by [`Response::Sagas`].
    ListSagas,
}

/// A client's request about a saga.
#[derive(Clone, Debug)]
pub enum SagaRequest {
    /// Begins a saga. The work of its steps comes from [`saga_work`](super::saga_work).
    Begin(Plan),
    /// Compensates a saga, unless its pivot has started.
    Cancel(SagaId),
    /// Resumes the paused step with this name.
    Resume(SagaId, String),
}

/// Effects that the host requests. The program executes them in the order of the fields.
#[derive(Debug, Default)]
pub struct Outbox {
    /// Log entries to propose, in order. Each is answered by [`Input::Proposed`].
    pub proposals: Vec<Proposal>,
    /// Messages to databases and other clusters.
    pub messages: Vec<ProcessMessage>,
    /// Requests to HTTP services. Each is answered by [`Input::Served`].
    pub calls: Vec<(StepCall, saga::Message)>,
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
    /// The keyspace's heuristic decision is durable.
    Resolved,
    /// The resolution is allowed. The program must pass it to this external participant.
    ResolveAtDatabase(NodeId),
    /// The transactions of the coordinator and the keyspaces. The program adds those of the databases.
    Transactions(PartialListing),
    /// The saga that has begun or has accepted the request, or the reason why nothing was changed.
    Saga(Result<SagaId, saga::Refusal>),
    /// The sagas.
    Sagas(Vec<SagaStatus>),
}

/// The result of a transaction.
#[derive(Clone, Debug)]
pub struct Ended {
    /// The transaction.
    pub txn: TxnId,
    /// The decision.
    pub decision: Decision,
    /// Reason for the abort, as text.
    pub why: Option<String>,
    /// Refusal of the participant that caused the abort.
    pub refusal: Option<Refusal>,
    /// The way in which it was run.
    pub route: Route,
    /// Values read, by participant, in the order of the `get` operations. Empty after an abort.
    pub answers: Vec<(String, Vec<Option<Bytes>>)>,
    /// Log index from which on the state includes the transaction's changes.
    pub index: Index,
}

/// An invalid request.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{why}")]
pub struct BadRequest {
    /// Error code for programs.
    pub code: &'static str,
    /// Message for people: the problem, and what to do.
    pub why: String,
}

/// Reason why a request failed. It was not executed, except possibly with [`HostError::UnknownOutcome`].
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
    /// The request is too large.
    #[error("{0}")]
    TooLarge(String),
    /// There is no participant with this name.
    #[error(
        "`{0}` is neither a keyspace nor a registered participant: create it at /v1/keyspaces, or register \
         it at /v1/participants"
    )]
    Unknown(String),
    /// Too many requests are in progress.
    #[error("too many transactions are in progress, so nothing was done: try again later")]
    Busy,
    /// There was no response in time, or the member has stopped.
    #[error(
        "the outcome was not known in time: the transaction may have committed or aborted, or may still be \
         open. Wait until it is no longer listed, and read before you repeat it"
    )]
    UnknownOutcome,
}

impl HostError {
    /// Creates the error for an invalid request.
    pub fn refused(code: &'static str, why: impl Into<String>) -> HostError {
        HostError::Refused(BadRequest { code, why: why.into() })
    }
}
