//! Connects transactions and sagas to HTTP clients, databases, HTTP services and other clusters.
//!
//! [`synod_keyspaces::transactions`] makes all decisions, without I/O. One task on the member's thread runs
//! it and executes its effects (`host`). It receives the replica's answers, client requests and messages
//! through one queue.
//!
//! Messages between clusters are sent over HTTP (`connections`). Before a keyspace promises anything to a
//! coordinator in another cluster, it stores the coordinator's endpoints in the log.

mod connections;
mod databases;
pub(crate) mod groups;
mod host;
mod remote_cluster;
mod services;

pub(crate) use remote_cluster::endpoints;
pub(crate) use services::cluster_in_keys;

use crate::host::{AskError, Member};
use crate::participants::Description;
use databases::Databases;
use host::{Event, Mailbox};
use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;
use synod_keyspaces::Limit;
use synod_keyspaces::transactions::{
    Ended, HostError, Listing, Request, Response, SagaRequest, Stats, Transaction,
};
use synod_protocols::NodeId;
use synod_protocols::commit::{Decision, Message, Stamp, TxnId};
use synod_protocols::saga::{self, SagaId};
use synod_replica::ClientError;
use synod_runtime::os::clock;
use synod_runtime::task::spawn_local;
use synod_service::Query;
use tokio::sync::oneshot;
use tokio::time::timeout;

/// Timeout of all requests except transactions, which have their own.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Client interface to transactions and sagas. Only the leader serves its requests.
#[derive(Clone)]
pub(crate) struct Transactions {
    pub(crate) member: Rc<Member>,
    mailbox: Mailbox,
    databases: Rc<RefCell<Databases>>,
}

impl Transactions {
    /// Starts the task that hosts transactions and sagas on this member.
    pub(crate) fn start(member: &Rc<Member>) -> Transactions {
        let databases = Rc::default();
        let transactions =
            Transactions { member: Rc::clone(member), mailbox: host::spawn(member, &databases), databases };
        member.service_mut().groups.read_parts = Some(groups::read_parts);
        member.service_mut().groups.refresh_users = Some(groups::refresh_users);
        spawn_local(groups::watch(transactions.clone()));
        transactions
    }

    /// Runs a transaction: executes the work on all participants, or on none.
    pub(crate) async fn run(&self, transaction: Transaction) -> Result<Ended, HostError> {
        match self.change(Request::Run(transaction)).await? {
            Response::Ended(ended) => Ok(ended),
            _ => unreachable!("a transaction is answered in kind"),
        }
    }

    /// Resolves a transaction in doubt manually, at one participant.
    pub(crate) async fn resolve(
        &self,
        txn: TxnId,
        participant: &str,
        decision: Decision,
    ) -> Result<(), HostError> {
        self.catch_up().await?;
        let resolve = async {
            match self.request(Request::Resolve { txn, participant: participant.into(), decision }).await? {
                Response::Resolved => Ok(()),
                Response::ResolveAtDatabase(id) => self.resolve_at_database(id, txn, decision).await,
                _ => unreachable!("a resolution is answered in kind"),
            }
        };
        timeout(TIMEOUT, resolve).await.unwrap_or(Err(HostError::UnknownOutcome))
    }

    /// Stops waiting for an external participant's acknowledgement of a commit.
    pub(crate) async fn forget(&self, txn: TxnId, participant: &str) -> Result<(), HostError> {
        let forgotten =
            timeout(TIMEOUT, self.change(Request::Forget { txn, participant: participant.into() })).await;
        forgotten.unwrap_or(Err(HostError::UnknownOutcome)).map(drop)
    }

    /// Lists transactions that are open or were resolved manually, as this member knows them. This includes
    /// those that it coordinates, and those prepared by local keyspaces and databases.
    pub(crate) async fn list(&self) -> Result<Listing, HostError> {
        let Response::Transactions(mut listing) = self.query(Request::ListTransactions).await? else {
            unreachable!("a listing is answered in kind")
        };
        let mut queries = self.databases.borrow_mut().query_all(self.member.state().registry());
        while let Some(result) = queries.join_next().await {
            // A query is cancelled only if the member stops.
            match result.map_err(|_| HostError::NotLeader)? {
                (id, Ok(state)) => listing.add_database(clock::now(), id, state),
                (id, Err(why)) => listing.add_unreachable(id, why),
            }
        }
        Ok(listing.finish())
    }

    /// Begins or changes a saga. The inner error is the orchestrator's refusal.
    pub(crate) async fn change_saga(
        &self,
        request: SagaRequest,
    ) -> Result<Result<SagaId, saga::Refusal>, HostError> {
        let response = timeout(TIMEOUT, self.change(Request::Saga(request))).await;
        match response.unwrap_or(Err(HostError::UnknownOutcome))? {
            Response::Saga(result) => Ok(result),
            _ => unreachable!("a saga is answered in kind"),
        }
    }

    /// Counts the unfinished work. Unless `must_be_complete`, this needs no quorum and does not wait.
    pub(crate) async fn stats(&self, must_be_complete: bool) -> Result<Stats, HostError> {
        let request = Request::Stats { must_be_complete };
        match if must_be_complete { self.query(request).await? } else { self.request(request).await? } {
            Response::Stats(stats) => Ok(stats),
            _ => unreachable!("a count is answered in kind"),
        }
    }

    /// Makes a request whose outcome would be unknown after a change of the leader. A leader that is about to
    /// stop finishes these, and begins no new ones.
    async fn change(&self, request: Request) -> Result<Response, HostError> {
        let _in_progress = self.member.service().begin_change().ok_or(HostError::NotLeader)?;
        self.request(request).await
    }

    async fn request(&self, request: Request) -> Result<Response, HostError> {
        let (client, response) = oneshot::channel();
        self.mailbox.send(Event::Request(request, client));
        response.await.unwrap_or(Err(HostError::UnknownOutcome))
    }

    /// Makes a request that changes nothing, so that its outcome is never unknown.
    async fn query(&self, request: Request) -> Result<Response, HostError> {
        self.catch_up().await?;
        match timeout(TIMEOUT, self.request(request)).await {
            Ok(Err(HostError::UnknownOutcome)) => Err(HostError::NotLeader),
            Ok(result) => result,
            Err(_) => Err(HostError::Unavailable),
        }
    }

    /// Waits until this member has applied everything acknowledged so far. A new leader may be behind.
    async fn catch_up(&self) -> Result<(), HostError> {
        let read = self.member.request(synod_replica::Request::Read(Query::Reached)).await;
        read.map(drop).map_err(|error| match error {
            // Nothing was done yet.
            AskError::Replica(ClientError::NoLeader) | AskError::Stopped => HostError::NotLeader,
            AskError::Replica(ClientError::Busy) => HostError::Busy(Limit::Requests),
            AskError::Replica(_) => HostError::Unavailable,
        })
    }

    /// Runs in a task of its own, so that the resolution is completed and logged even if its client leaves.
    async fn resolve_at_database(&self, id: NodeId, txn: TxnId, decision: Decision) -> Result<(), HostError> {
        let refused = |why: String| HostError::refused("not-in-doubt", why);
        let database = self.databases.borrow_mut().adapter(self.member.state().registry(), id);
        let Some(database) = database else { return self.resolve_at_service(id, txn, decision).await };
        let (client, result) = oneshot::channel();
        spawn_local(async move {
            let outcome = match database.resolve(txn, decision).await {
                Ok(Ok(())) => {
                    tracing::info!("{txn} was resolved manually in {}: {decision}", database.url());
                    Ok(())
                }
                Ok(Err(why)) => Err(refused(format!("{txn}: {why}"))),
                Err(why) => Err(HostError::refused("cannot-take-part", why.to_string())),
            };
            // Ignore send errors: the client has left.
            let _ = client.send(outcome);
        });
        result.await.unwrap_or(Err(HostError::UnknownOutcome))
    }

    async fn resolve_at_service(&self, id: NodeId, txn: TxnId, decision: Decision) -> Result<(), HostError> {
        let service = {
            let state = self.member.state();
            let external = state.registry().external_participants().find(|external| external.id.0 == id.0);
            let description = external.and_then(|external| Description::parse(&external.description).ok());
            description.filter(|it| matches!(it, Description::Http { two_phase: true, .. }))
        };
        let why = "this participant is neither a database nor a service with two-phase commit";
        let service = service.and_then(|description| description.service("").ok());
        let service = service.ok_or_else(|| HostError::refused("not-in-doubt", why))?;
        let message = Message::Decide { stamp: Stamp { epoch: txn.epoch, floor: txn }, txn, decision };
        service
            .take_part(id, message)
            .await
            .map(drop)
            .map_err(|why| HostError::refused("cannot-take-part", why.to_string()))
    }
}
