//! Adapters for external databases. They exist while this member is the leader; the next leader creates new
//! ones from the registry.

use super::Mailbox;
use crate::participants::{Damage, InDoubt, Postgres, database};
use bytes::Bytes;
use futures_util::future::join_all;
use litemap::LiteMap;
use std::sync::Arc;
use std::time::Duration;
use synod_api::participants::Registration;
use synod_keyspaces::Registry;
use synod_keyspaces::processes::ProcessMessage;
use synod_keyspaces::transactions::{DatabaseState, PreparedBranch};
use synod_protocols::NodeId;
use synod_protocols::commit::Message;
use synod_runtime::task::spawn_local;
use synod_service::member::transactions::{ParticipantEvent, registration};

/// Timeout of a database when a user asks for transactions in doubt.
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(super) struct Databases {
    databases: LiteMap<NodeId, Database>,
}

struct Database {
    /// Description that the adapter was created from. The registry may have a newer one.
    description: Bytes,
    adapter: Arc<Postgres>,
    /// The adapter's last error that was logged.
    trouble: Option<String>,
}

impl Database {
    fn log_new_trouble(&mut self) {
        if let Some(trouble) = self.adapter.trouble().filter(|it| Some(it) != self.trouble.as_ref()) {
            tracing::warn!("a transaction at {} has to wait: {trouble}", self.adapter.url());
            self.trouble = Some(trouble);
        }
    }
}

impl Databases {
    /// Sends a message to a database's adapter. Answers arrive at the mailbox.
    pub(super) fn send(
        &mut self,
        registry: &Registry,
        mailbox: &Mailbox,
        ProcessMessage { from, to, message }: ProcessMessage,
        time_left: Duration,
    ) {
        let Some(adapter) = self.adapter(registry, to) else { return };
        let mailbox = mailbox.clone();
        spawn_local(async move {
            for message in adapter.handle(message, time_left).await {
                mailbox.send(ParticipantEvent::Message(ProcessMessage { from: to, to: from, message }));
            }
            for Damage { txn, here, decided } in adapter.take_news() {
                mailbox.send(ParticipantEvent::HeuristicDamage { participant: to, txn, here, decided });
            }
        });
    }

    /// Asks the coordinator for the decision on every transaction that is prepared, or heuristically decided,
    /// in a database.
    pub(super) fn sweep(&mut self, registry: &Registry, mailbox: &Mailbox, coordinator: NodeId) {
        self.databases.iter_mut().for_each(|(_, database)| database.log_new_trouble());
        for (id, adapter) in self.all(registry) {
            let mailbox = mailbox.clone();
            spawn_local(async move {
                // An unreachable database is checked again in the next sweep.
                let Ok(state) = read_state(&adapter).await else { return };
                let heuristics = state.heuristics.iter().filter(|one| !one.is_damage).map(|one| one.txn);
                for txn in state.prepared.iter().map(|one| one.txn).chain(heuristics) {
                    let message = Message::Ask { txn, incarnation: 0 };
                    mailbox.send(ParticipantEvent::Message(ProcessMessage {
                        from: id,
                        to: coordinator,
                        message,
                    }));
                }
            });
        }
    }

    /// Returns the adapters of all registered databases. Drops those that are no longer registered.
    pub(super) fn all(&mut self, registry: &Registry) -> Vec<(NodeId, Arc<Postgres>)> {
        let ids: Vec<NodeId> =
            registry.external_participants().map(|external| NodeId(external.id.0)).collect();
        self.databases.retain(|id, _| ids.contains(id));
        ids.into_iter().filter_map(|id| Some((id, self.adapter(registry, id)?))).collect()
    }

    pub(super) fn adapter(&mut self, registry: &Registry, id: NodeId) -> Option<Arc<Postgres>> {
        let external = registration::find(registry, id)?;
        if let Some(known) = self.databases.get(&id)
            && known.description == external.description
        {
            return Some(Arc::clone(&known.adapter));
        }
        let new = registration::of(external)?;
        let Registration::Postgres { url, member_certificate, former_url, .. } = &new else { return None };
        let mut adapter = database(url, id, *member_certificate).ok()?;
        if let Some(former) = former_url.as_ref().and_then(|url| database(url, id, false).ok()) {
            adapter.continue_from(&former);
        }
        if let Some(known) = self.databases.get(&id)
            && serde_json::from_slice(&known.description)
                .is_ok_and(|old| registration::is_same_system(&old, &new))
        {
            adapter.continue_from(&known.adapter);
        }
        let adapter = Arc::new(adapter);
        let description = external.description.clone();
        let known = Arc::clone(&adapter);
        self.databases.insert(id, Database { description, adapter: known, trouble: None });
        Some(adapter)
    }
}

/// Reads the transactions of databases. Each result is that state, or the reason why it is unknown.
pub(super) async fn inspect(
    databases: Vec<(NodeId, Arc<Postgres>)>,
) -> Vec<(NodeId, Result<DatabaseState, String>)> {
    let queries = databases.into_iter().map(|(id, adapter)| async move {
        let state = tokio::time::timeout(QUERY_TIMEOUT, read_state(&adapter)).await;
        (id, state.unwrap_or_else(|_| Err(format!("no response within {QUERY_TIMEOUT:?}"))))
    });
    join_all(queries).await
}

async fn read_state(adapter: &Postgres) -> Result<DatabaseState, String> {
    let in_doubt = adapter.in_doubt().await;
    let heuristics = adapter.heuristics().await;
    let in_doubt = in_doubt.map_err(|error| error.to_string())?;
    let heuristics = heuristics.map_err(|error| error.to_string())?;
    let branch = |one: InDoubt| PreparedBranch { txn: one.txn, age: one.age, tables: one.locks };
    Ok(DatabaseState {
        prepared: in_doubt.into_iter().map(branch).collect(),
        heuristics,
        lost: adapter.lost(),
    })
}
