//! The messages between a member and the adapters of external participants.

use super::Envelope;
use crate::member::EffectTicket;
use std::fmt;
use std::time::Duration;
use synod_api::participants::Registration;
use synod_keyspaces::processes::ProcessMessage;
use synod_keyspaces::transactions::{DatabaseState, ServiceCall};
use synod_protocols::commit::{Decision, Message, TxnId};
use synod_protocols::{NodeId, saga};

/// Work for the adapters, whose results are [`ParticipantEvent`]s. It may be lost, because the protocols
/// retry.
#[derive(Debug)]
pub enum ParticipantEffect {
    /// Sends a message of two-phase commit to a registered database, with the time left for its work.
    SendToDatabase(ProcessMessage, Duration),
    /// Sends a message of two-phase commit to a registered HTTP service, with the time left for its work.
    SendToService(ProcessMessage, Duration),
    /// Posts a message to another cluster. Yields [`ParticipantEvent::ClusterResponded`].
    SendToCluster(Remote, ProcessMessage),
    /// Sends the action or compensation of a saga. Yields [`ParticipantEvent::Served`].
    Call(ServiceCall),
    /// Lets all databases and services ask the coordinator about the transactions that they have prepared.
    Sweep,
    /// Drops all adapters, because this member is no longer the leader.
    Disconnect,
}

/// An event of an adapter.
#[derive(Debug)]
pub enum ParticipantEvent {
    /// A message from a database or a service.
    Message(ProcessMessage),
    /// The response of an HTTP service to the request of a saga.
    Served {
        /// The service.
        from: NodeId,
        /// The response.
        message: saga::Message,
    },
    /// The response of another cluster.
    ClusterResponded {
        /// The message that was sent.
        sent: ProcessMessage,
        /// The messages in the response, which the member validates.
        result: Result<Vec<Message>, PeerError>,
    },
    /// A participant has ended a transaction differently than its coordinator decided.
    HeuristicDamage {
        /// The participant.
        participant: NodeId,
        /// The transaction.
        txn: TxnId,
        /// Outcome at the participant. `None` if the branch has disappeared.
        here: Option<Decision>,
        /// The coordinator's decision.
        decided: Decision,
    },
}

/// An operator's request that needs an external participant.
#[derive(Debug)]
pub enum ParticipantQuery {
    /// Validates a registration, and adds the identity of its database or cluster.
    Identify(Registration, EffectTicket<Result<Registration, QueryError>>),
    /// Tests a database, and creates Synod's tables in it.
    Install(NodeId, Registration, EffectTicket<Result<(), QueryError>>),
    /// Lists what a database or service has prepared.
    ListPrepared(NodeId, Registration, EffectTicket<Result<Vec<TxnId>, QueryError>>),
    /// Yields the transactions of each database, or the reason why they are unknown.
    InspectDatabases(EffectTicket<Vec<(NodeId, Result<DatabaseState, String>)>>),
    /// Ends a branch in doubt, even if the client leaves.
    Resolve {
        /// A database, or a service with two-phase commit.
        participant: NodeId,
        /// The transaction.
        txn: TxnId,
        /// The heuristic decision.
        decision: Decision,
        /// Yields `None` if the outcome is unknown.
        ticket: EffectTicket<Option<Result<(), QueryError>>>,
    },
}

/// Reason why a [`ParticipantQuery`] has failed.
#[derive(Debug)]
pub enum QueryError {
    /// The request is wrong, for this reason.
    Invalid(String),
    /// The participant cannot be used, for this reason.
    Failed(String),
}

impl<E: fmt::Display> From<E> for QueryError {
    fn from(error: E) -> QueryError {
        QueryError::Failed(error.to_string())
    }
}

/// A process in another cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Remote {
    /// Client URLs of its cluster.
    pub endpoints: Vec<String>,
    /// This member's credentials there.
    pub credentials: Credentials,
    /// Template of the envelopes.
    pub header: Envelope,
}

/// Credentials that a member shows to one external participant. By default there are none.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Credentials {
    /// Value of the header `Authorization`.
    pub authorization: Option<String>,
    /// True if a server that asks for a client certificate gets the member's.
    pub shows_certificate: bool,
}

/// Without the password.
impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials")
            .field("shows_certificate", &self.shows_certificate)
            .finish_non_exhaustive()
    }
}

/// Reason why another cluster did not answer. It may have received the messages.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PeerError {
    /// No endpoint has answered. The request can be repeated.
    NoAnswer(String),
    /// The cluster has refused the messages, for example because the keyspace does not exist.
    Refused(String),
}

impl fmt::Display for PeerError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            PeerError::NoAnswer(why) => write!(f, "the other cluster does not answer: {why}"),
            PeerError::Refused(why) => write!(f, "the other cluster refused the messages: {why}"),
        }
    }
}

impl std::error::Error for PeerError {}
