//! Connects the member's transactions and sagas to the [adapters](crate::participants) of databases, HTTP
//! services and other clusters.

mod clusters;
mod databases;
mod services;

use super::Completer;
use super::{Runtime, tell};
use crate::participants::reservations::Request;
use crate::participants::{database, find_keyspace, registration as adapters};
use std::rc::Rc;
use std::time::Duration;
use synod_api::participants::{Registration, RemoteIds};
use synod_keyspaces::processes::coordinator_of;
use synod_protocols::NodeId;
use synod_protocols::commit::{Decision, TxnId};
use synod_runtime::task::spawn_local;
use synod_service::member::Input;
use synod_service::member::transactions::{
    ParticipantEffect, ParticipantEvent, ParticipantQuery, QueryError, registration,
};
use tokio::time::timeout;

/// Timeout of a request for another cluster's identity.
const IDENTIFY_TIMEOUT: Duration = Duration::from_secs(2);
/// Time after which the outcome of a manual resolution counts as unknown.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(10);

/// The leader's adapters. The next leader creates new ones from the registry.
#[derive(Default)]
pub(super) struct Adapters {
    databases: databases::Databases,
    services: services::Services,
    clusters: clusters::Clusters,
}

/// Passes the events of adapters to the member.
#[derive(Clone)]
struct Mailbox(Rc<Runtime>);

impl Mailbox {
    fn send(&self, event: ParticipantEvent) {
        tell(&self.0, Input::Participant(Box::new(event)));
    }
}

pub(super) fn start(member: &Rc<Runtime>, effect: ParticipantEffect) {
    let mailbox = &Mailbox(Rc::clone(member));
    let host = member.service();
    let adapters = &mut *host.adapters.borrow_mut();
    match effect {
        ParticipantEffect::SendToDatabase(sent, time_left) => {
            adapters.databases.send(member.state().registry(), mailbox, sent, time_left)
        }
        ParticipantEffect::SendToService(sent, time_left) => {
            adapters.services.send(member, mailbox, sent, time_left)
        }
        ParticipantEffect::SendToCluster(remote, sent) => adapters.clusters.send(mailbox, remote, sent),
        ParticipantEffect::Call(call) => adapters.services.call(member, mailbox, call),
        ParticipantEffect::Sweep => {
            adapters.databases.sweep(
                member.state().registry(),
                mailbox,
                coordinator_of(member.config.cluster_id()),
            );
            adapters.services.sweep(member, mailbox);
        }
        ParticipantEffect::Disconnect => *adapters = Adapters::default(),
    }
}

pub(super) fn query(member: &Rc<Runtime>, query: ParticipantQuery, done: Completer) {
    let member = Rc::clone(member);
    match query {
        ParticipantQuery::Identify(requested, ticket) => done.spawn(ticket, identify(requested)),
        ParticipantQuery::Install(id, registered, ticket) => {
            done.spawn(ticket, async move { install(id, &registered).await })
        }
        ParticipantQuery::ListPrepared(id, registered, ticket) => {
            done.spawn(ticket, async move { list_prepared(&member, id, &registered).await })
        }
        ParticipantQuery::InspectDatabases(ticket) => done.spawn(ticket, async move {
            let all = member.service().adapters.borrow_mut().databases.all(member.state().registry());
            let mut states = databases::inspect(all).await;
            states.extend(member.service().adapters.borrow().services.inspect());
            states
        }),
        ParticipantQuery::Resolve { participant, txn, decision, ticket } => done.spawn(ticket, async move {
            // In a task of its own, the resolution is completed and logged even if its client leaves.
            let (sender, result) = tokio::sync::oneshot::channel();
            spawn_local(async move { _ = sender.send(resolve(&member, participant, txn, decision).await) });
            timeout(RESOLVE_TIMEOUT, result).await.ok()?.ok()
        }),
    }
}

async fn identify(mut requested: Registration) -> Result<Registration, QueryError> {
    if let Err(why) = adapters::check(&requested) {
        return Err(QueryError::Invalid(why));
    }
    let credentials = registration::credentials(&requested);
    match &mut requested {
        Registration::Postgres { url, member_certificate, identity, .. } => {
            *identity = database(url, NodeId(0), *member_certificate)?.identity().await?;
        }
        Registration::Cluster { endpoints, keyspace, found, .. } => {
            let remote = find_keyspace(endpoints, keyspace, credentials, IDENTIFY_TIMEOUT).await?;
            *found = Some(RemoteIds { cluster: remote.cluster.0.to_string(), id: remote.id.0.to_string() });
        }
        Registration::Http { .. } => {}
    }
    Ok(requested)
}

async fn install(id: NodeId, registered: &Registration) -> Result<(), QueryError> {
    if let Registration::Postgres { url, member_certificate, .. } = registered {
        database(url, id, *member_certificate)?.register().await?;
    }
    Ok(())
}

async fn list_prepared(
    member: &Runtime,
    id: NodeId,
    registered: &Registration,
) -> Result<Vec<TxnId>, QueryError> {
    Ok(match registered {
        Registration::Postgres { url, member_certificate, .. } => {
            database(url, id, *member_certificate)?.in_doubt().await?.into_iter().map(|it| it.txn).collect()
        }
        _ => {
            let reply = adapters::service(registered, "")?.exchange(&Request::list()).await;
            reply.listed(coordinator_of(member.config.cluster_id()), id)?
        }
    })
}

async fn resolve(member: &Runtime, id: NodeId, txn: TxnId, decision: Decision) -> Result<(), QueryError> {
    let database = member.service().adapters.borrow_mut().databases.adapter(member.state().registry(), id);
    if let Some(database) = database {
        if let Err(why) = database.resolve(txn, decision).await? {
            return Err(QueryError::Invalid(format!("{txn}: {why}")));
        }
        tracing::info!("{txn} was resolved manually in {}: {decision}", database.url());
        return Ok(());
    }

    let registered = registration::find(member.state().registry(), id).and_then(registration::of);
    let service = adapters::service(&registered.ok_or("the participant is no longer registered")?, "")?;
    service.exchange(&Request::decide(id, txn, decision)).await.body()?;
    Ok(())
}
