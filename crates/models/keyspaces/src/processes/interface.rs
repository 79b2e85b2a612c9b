//! Types that a [`ProcessHost`](super::ProcessHost) and its program exchange.

use crate::Limit;
use crate::state::{KeyspaceId, ProcessId, SagaStart, Step, Verdict};
use bytes::Bytes;
use std::time::Duration;
use synod_protocols::NodeId;
use synod_protocols::commit::{
    self, AbortReason, ByParticipant, Decision, ParticipantEvent, ParticipantRequest, TxnId,
};
use synod_protocols::log::{Index, Ticket};
use synod_protocols::saga::{self, SagaId};
use synod_replica::ClientError;

/// Configuration of a host.
#[derive(Clone, Debug)]
pub struct HostConfig {
    /// This member.
    pub member: NodeId,
    /// Configuration of the coordinator. Its id is equal on all members.
    pub coordinator: commit::Config,
    /// Limits of the orchestrator.
    pub orchestrator: saga::Limits,
    /// Maximum number of clients that wait for each of the two. More are refused.
    pub waiting_max: usize,
}

/// A message between processes of transactions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProcessMessage {
    /// The sender.
    pub from: NodeId,
    /// The receiver.
    pub to: NodeId,
    /// The message.
    pub message: commit::Message,
}

/// Identifies a proposal. The program returns it with the outcome.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProposalId {
    pub(super) process: ProcessId,
    /// Incarnation of the process that made the proposal; `None` if it asks for a new incarnation.
    pub(super) incarnation: Option<Index>,
    pub(super) number: u64,
}

/// A log entry to propose.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Proposal {
    /// Returned with [`Input::Proposed`].
    pub id: ProposalId,
    /// The entry, for [`Command::Process`](crate::Command::Process).
    pub step: Step,
}

/// An event that the program passes to a host.
#[derive(Debug)]
pub enum Input {
    /// This member has become the leader, or is no longer the leader. Unless it leads, all other inputs are
    /// refused or ignored.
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
    /// A message from an external participant or another cluster.
    Message(ProcessMessage),
    /// A client's transaction. It is answered by a [`Reply`].
    Run {
        /// Returned with the reply. Unique among the waiting clients.
        ticket: Ticket,
        /// Work by participant.
        branches: ByParticipant,
        /// Time after which the transaction is aborted, if it still can be.
        timeout: Duration,
    },
    /// Same as [`Input::Run`], for [`commit::Request::RunInTwoPhases`].
    RunInTwoPhases {
        /// Returned with the reply. Unique among the waiting clients.
        ticket: Ticket,
        /// Work by participant.
        branches: ByParticipant,
        /// Time after which the transaction is aborted, if it still can be.
        timeout: Duration,
        /// The encoded place of the outcome, if that is stored.
        receipt: Option<Bytes>,
    },
    /// An operator's [`commit::Request::Forget`]. It is answered by a [`Reply`].
    Forget {
        /// Returned with the reply. Unique among the waiting clients.
        ticket: Ticket,
        /// The transaction.
        txn: TxnId,
        /// The participant.
        participant: NodeId,
    },
    /// A manual resolution at a keyspace. It is answered by [`Notice::Participant`].
    Resolve {
        /// The keyspace.
        space: KeyspaceId,
        /// The request.
        request: ParticipantRequest,
    },
    /// A client's request about a saga. It is answered by a [`Reply`].
    Saga(saga::Request),
    /// The end of a transaction that has reserved a saga.
    Settle {
        /// The reservation.
        start: SagaStart,
        /// False if the transaction may still commit.
        is_decided: bool,
    },
    /// The answer of a service to a saga's request.
    Served {
        /// The service.
        from: NodeId,
        /// The answer.
        message: saga::Message,
    },
    /// Lets the timeout of a transaction pass now, so that it aborts unless it is decided.
    GiveUp {
        /// Ticket of its request. Unknown ones are ignored.
        ticket: Ticket,
    },
    /// The host's deadline has passed, or the processes that must run have changed.
    Timeout,
}

/// Effects that a host requests. The program carries them out in the order of the fields and clears them.
#[derive(Debug, Default)]
pub struct Outbox {
    /// Log entries to propose, in order. Each is answered by [`Input::Proposed`].
    pub proposals: Vec<Proposal>,
    /// Messages to external participants and other clusters.
    pub messages: Vec<ProcessMessage>,
    /// Requests to the services of sagas, each with its receiver.
    pub services: Vec<(NodeId, saga::Message)>,
    /// Events for people and checkers.
    pub notices: Vec<Notice>,
    /// Transactions to list as [orphans](crate::Orphan), each with a participant that waits for it.
    pub orphans: Vec<(TxnId, NodeId)>,
    /// Replies to clients.
    pub replies: Vec<Reply>,
}

impl Outbox {
    pub(super) fn reply(&mut self, ticket: Ticket, outcome: Outcome) {
        self.replies.push(Reply { ticket, outcome });
    }

    pub(super) fn fail(&mut self, ticket: Ticket, failure: Failure) {
        self.reply(ticket, Outcome::Failed(failure));
    }
}

/// An event for people and checkers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Notice {
    /// Event of a keyspace's participant.
    Participant(KeyspaceId, ParticipantEvent),
    /// A saga has ended, or one of its steps waits for a person.
    Saga(saga::Event),
    /// A process does not run here, because its state cannot be read. It is tried again, and reported once.
    Unreadable(String),
}

/// Reply to a client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reply {
    /// Ticket of the request.
    pub ticket: Ticket,
    /// The outcome.
    pub outcome: Outcome,
}

/// Outcome of a client's request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The transaction is decided. All keyspaces on this log have applied a commit.
    Decided {
        /// The transaction.
        txn: TxnId,
        /// The decision.
        decision: Decision,
        /// Data read, by participant. Empty after an abort.
        answers: ByParticipant,
        /// Reason for an abort.
        why: Option<AbortReason>,
    },
    /// The coordinator no longer waits for the participant.
    Forgotten,
    /// The saga has begun, or has accepted the request.
    Saga(SagaId),
    /// The request about a saga was refused and changed nothing.
    SagaRefused(saga::Refusal),
    /// The request failed.
    Failed(Failure),
}

/// Reason for a failed request. It was not executed, except possibly with [`Failure::UnknownOutcome`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Failure {
    /// This member is not the leader.
    NotLeader,
    /// The process did not start in time.
    Unavailable,
    /// Too many requests are in progress.
    Busy(Limit),
    /// The disk is full.
    DiskFull,
    /// The request is too large.
    TooLarge,
    /// The outcome is unknown.
    UnknownOutcome,
}
