//! Transactions and sagas: processes that run on the cluster's log, hosted by the leader.
//!
//! There are three kinds of processes: the coordinator of two-phase commit, a participant for each keyspace
//! on the log, and the orchestrator of sagas. [`synod_keyspaces::processes`] runs them, without I/O, and describes
//! how they use the log. This module connects that code to clients, external systems and other clusters.
//!
//! # Costs
//!
//! The leader's participant loads all values of its keyspace into memory at the first transaction in its
//! term: **a keyspace on the log must fit into the leader's memory**.
//!
//! A transaction on one keyspace takes a single log entry. A transaction on several keyspaces takes one entry
//! for each to prepare, one for the decision, and one for each to commit. The client is answered after all
//! keyspaces of this cluster have applied the commit, so later reads see it.
//!
//! # Other clusters
//!
//! Keyspaces of other clusters take part with the same code. Messages between clusters are sent over HTTP
//! (`connections`). Before a keyspace promises anything to a coordinator in another cluster, it stores the
//! coordinator's endpoints in the log.
//!
//! # Implementation
//!
//! Everything runs in one task on the member's thread (`host`). The task receives the node's answers, client
//! requests and messages through one queue, passes them to the processes, and carries out their effects.

mod adapters;
mod clients;
mod connections;
mod host;
mod inspector;
mod ops;
mod plan;
mod remote_cluster;
mod resolution;
pub(crate) mod sagas;
mod service;

#[cfg(test)]
pub(crate) use inspector::STATES;
pub(crate) use inspector::{BranchState, Listing, Seen, SeenBranch};
pub(crate) use ops::{read as read_ops, shown as shown_values};
pub(crate) use plan::{Branch, Route, RouteChoice, Work, check_key, takes_keys};
pub(crate) use remote_cluster::endpoints;

use crate::etcd::{AskError, Member};
use bytes::Bytes;
use host::{Happened, Mailbox};
use plan::Planned;
use std::rc::Rc;
use std::time::Duration;
use synod_protocols::NodeId;
use synod_protocols::commit::{Decision, Refusal, TxnId};
use synod_protocols::log::{Index, Role};
use synod_replica::{ClientError, Request};
use synod_service::Query;
use tokio::sync::oneshot;

/// Maximum timeout of a transaction. It is aborted if it is not decided by then.
pub(crate) const TIMEOUT_MAX: Duration = Duration::from_secs(60);
/// Maximum number of participants in a transaction.
pub(crate) const PARTICIPANTS_MAX: usize = 64;
/// Maximum number of operations in a transaction.
pub(crate) const OPS_MAX: usize = 10_000;

/// The result of a transaction.
#[derive(Clone, Debug)]
pub(crate) struct Ended {
    pub(crate) txn: TxnId,
    pub(crate) decision: Decision,
    /// Reason for the abort, as text.
    pub(crate) why: Option<String>,
    /// Refusal of the participant that caused the abort.
    pub(crate) refusal: Option<Refusal>,
    pub(crate) route: Route,
    /// Values read, by participant, in the order of the `get` operations. Empty after an abort.
    pub(crate) answers: Vec<(String, Vec<Option<Bytes>>)>,
    /// Log index from which on the state includes the transaction's changes.
    pub(crate) index: Index,
}

/// An invalid request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct BadRequest {
    /// Error code for programs.
    pub(crate) code: &'static str,
    /// Message for people: the problem, and what to do.
    pub(crate) why: String,
}

/// Reason why a transaction or another request to the host failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum HostedError {
    /// This member is not the leader.
    NotLeader,
    /// Not executed: the process did not start in time.
    Unavailable,
    /// Not executed: the request was refused for this reason.
    Refused { code: &'static str, why: String },
    /// Not executed: the request is too large.
    TooLarge(String),
    /// Not executed: the participant does not exist.
    Unknown(String),
    /// Not executed: too many requests are in progress.
    Busy,
    /// The outcome is unknown: there was no response in time, or the member has stopped.
    UnknownOutcome,
}

impl From<BadRequest> for HostedError {
    fn from(BadRequest { code, why }: BadRequest) -> HostedError {
        HostedError::Refused { code, why }
    }
}

/// Timeout of a manual resolution.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for listing transactions.
const LOOK_TIMEOUT: Duration = Duration::from_secs(10);

/// Client interface to transactions and sagas. Sends requests to the host, which works only on the leader.
#[derive(Clone)]
pub(crate) struct Transactions {
    pub(crate) member: Rc<Member>,
    mailbox: Mailbox,
}

impl Transactions {
    /// Starts the task that coordinates the transactions and sagas of this member's clients.
    pub(crate) fn start(member: &Rc<Member>) -> Transactions {
        Transactions { member: Rc::clone(member), mailbox: host::spawn(member) }
    }

    /// Runs a transaction: executes the work on all participants, or on none.
    pub(crate) async fn run(
        &self,
        branches: Vec<Branch>,
        route: RouteChoice,
        timeout: Duration,
    ) -> Result<Ended, HostedError> {
        if timeout.is_zero() || timeout > TIMEOUT_MAX {
            let why = format!(
                "the timeout {timeout:?} is out of range: use more than 0 and at most {TIMEOUT_MAX:?}"
            );
            return Err(HostedError::Refused { code: "timeout", why });
        }
        if self.member.status().log.role != Role::Leader {
            return Err(HostedError::NotLeader);
        }
        self.run_planned(plan::plan(&self.member, branches, route)?, timeout).await
    }

    async fn run_planned(&self, planned: Planned, timeout: Duration) -> Result<Ended, HostedError> {
        let (answer, ended) = oneshot::channel();
        self.mailbox.tell(Happened::Run(clients::Request { planned, timeout, answer }));
        ended.await.unwrap_or(Err(HostedError::UnknownOutcome))
    }

    /// Resolves a transaction in doubt manually, at one participant.
    pub(crate) async fn resolve(
        &self,
        txn: TxnId,
        participant: &str,
        decision: Decision,
    ) -> Result<(), HostedError> {
        catch_up(&self.member).await?;
        let id = {
            let state = self.member.state();
            let registry = state.registry();
            let space = registry.keyspace(participant).filter(|space| space.model.is_on_log());
            let outside = || registry.external_participants().find(|outside| outside.name == participant);
            space.map(|space| space.id.0).or_else(|| outside().map(|outside| outside.id.0))
        };
        let id = id.ok_or_else(|| HostedError::Unknown(participant.to_owned()))?;
        let (answer, ended) = oneshot::channel();
        let resolution = resolution::ManualResolution { participant: NodeId(id), txn, decision, answer };
        self.mailbox.tell(Happened::Resolve(resolution));
        let ended = tokio::time::timeout(RESOLVE_TIMEOUT, ended).await;
        ended.map_err(|_| HostedError::UnknownOutcome)?.unwrap_or(Err(HostedError::UnknownOutcome))
    }

    /// Lists transactions that are open or were resolved manually, as this member knows them. This includes
    /// those that it coordinates, and those prepared by local keyspaces and databases.
    pub(crate) async fn look(&self) -> Result<Listing, HostedError> {
        catch_up(&self.member).await?;
        let (answer, seen) = oneshot::channel();
        self.mailbox.tell(Happened::Look(answer));
        let seen = tokio::time::timeout(LOOK_TIMEOUT, seen).await;
        seen.map_err(|_| HostedError::Unavailable)?.map_err(|_| HostedError::NotLeader)
    }
}

/// Waits until this member has applied everything acknowledged so far. A new leader may be behind.
async fn catch_up(member: &Member) -> Result<(), HostedError> {
    let read = member.request(Request::Read(Query::Reached)).await;
    read.map(drop).map_err(|error| match error {
        // Nothing was done yet.
        AskError::Replica(ClientError::NoLeader) | AskError::Stopped => HostedError::NotLeader,
        AskError::Replica(ClientError::Busy) => HostedError::Busy,
        AskError::Replica(_) => HostedError::Unavailable,
    })
}
