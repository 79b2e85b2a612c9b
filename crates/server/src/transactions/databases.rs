//! Adapters for external databases. They exist while this member is the leader; the next leader creates new
//! ones from the registry.

use super::host::{Event, Mailbox};
use crate::participants::{Description, InDoubt, Postgres, database};
use bytes::Bytes;
use litemap::LiteMap;
use std::sync::Arc;
use std::time::Duration;
use synod_keyspaces::Registry;
use synod_keyspaces::processes::ProcessMessage;
use synod_keyspaces::transactions::{DatabaseState, PreparedBranch};
use synod_protocols::commit::{Message, Outcome, Refusal, Vote};
use synod_protocols::{NodeId, Time};
use synod_runtime::task::spawn_local;
use tokio::task::JoinSet;

/// Interval at which databases and services are checked for transactions in doubt. The first check is when
/// this member becomes the leader.
const SWEEP_EVERY: Duration = Duration::from_secs(2);

/// Timeout of a database when a user asks for transactions in doubt.
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(super) struct Databases {
    databases: LiteMap<NodeId, Database>,
    swept: Option<Time>,
}

struct Database {
    /// Description that the adapter was created from. The registry may have a newer one.
    description: Bytes,
    adapter: Arc<Postgres>,
}

impl Databases {
    /// Returns the time of the next sweep. `None` if no external participant is registered.
    pub(super) fn deadline(&self, registry: &Registry) -> Option<Time> {
        let due = self.swept.map_or(Time::ZERO, |swept| swept + SWEEP_EVERY);
        registry.external_participants().next().map(|_| due)
    }

    /// Sends a message to a database's adapter. Answers arrive at the mailbox.
    pub(super) fn send(
        &mut self,
        registry: &Registry,
        mailbox: &Mailbox,
        (from, to): (NodeId, NodeId),
        message: Message,
    ) {
        let Some(adapter) = self.adapter(registry, to) else {
            if let Some(message) = decline(&message) {
                mailbox.send(Event::Message(ProcessMessage { from: to, to: from, message }));
            }
            return;
        };
        let mailbox = mailbox.clone();
        spawn_local(async move {
            for message in adapter.handle(from, message).await {
                mailbox.send(Event::Message(ProcessMessage { from: to, to: from, message }));
            }
            for damage in adapter.take_news() {
                mailbox.send(Event::HeuristicDamage { participant: to, damage });
            }
        });
    }

    /// Asks the coordinator for the decision on every transaction that is prepared, or heuristically decided,
    /// in a database.
    pub(super) fn sweep(&mut self, now: Time, registry: &Registry, mailbox: &Mailbox, coordinator: NodeId) {
        self.swept = Some(now);
        for (id, adapter) in self.all(registry) {
            let mailbox = mailbox.clone();
            spawn_local(async move {
                // An unreachable database is checked again in the next sweep.
                let Ok(state) = read_state(&adapter).await else { return };
                let heuristics = state.heuristics.iter().filter(|one| !one.is_damage).map(|one| one.txn);
                for txn in state.prepared.iter().map(|one| one.txn).chain(heuristics) {
                    let message = Message::Ask { txn, incarnation: 0 };
                    mailbox.send(Event::Message(ProcessMessage { from: id, to: coordinator, message }));
                }
            });
        }
    }

    /// Asks all databases for the state of their transactions. Each result is that state, or the reason why
    /// it is unknown.
    pub(super) fn query_all(
        &mut self,
        registry: &Registry,
    ) -> JoinSet<(NodeId, Result<DatabaseState, String>)> {
        let mut asked = JoinSet::new();
        for (id, adapter) in self.all(registry) {
            asked.spawn_local(async move {
                let state = tokio::time::timeout(QUERY_TIMEOUT, read_state(&adapter)).await;
                let no_answer = |_| Err(format!("no response within {QUERY_TIMEOUT:?}"));
                (id, state.unwrap_or_else(no_answer))
            });
        }
        asked
    }

    /// Returns the adapters of all registered databases. Drops those that are no longer registered.
    fn all(&mut self, registry: &Registry) -> Vec<(NodeId, Arc<Postgres>)> {
        let ids: Vec<NodeId> =
            registry.external_participants().map(|external| NodeId(external.id.0)).collect();
        self.databases.retain(|id, _| ids.contains(id));
        ids.into_iter().filter_map(|id| Some((id, self.adapter(registry, id)?))).collect()
    }

    pub(super) fn adapter(&mut self, registry: &Registry, id: NodeId) -> Option<Arc<Postgres>> {
        let external = registry.external_participants().find(|external| external.id.0 == id.0)?;
        if let Some(known) = self.databases.get(&id)
            && known.description == external.description
        {
            return Some(Arc::clone(&known.adapter));
        }
        let new = Description::parse(&external.description).ok()?;
        let Description::Postgres { url, member_certificate, .. } = &new else { return None };
        let mut adapter = database(url, id, *member_certificate).ok()?;
        if let Some(known) = self.databases.get(&id)
            && Description::parse(&known.description).is_ok_and(|old| old.is_same_place(&new))
        {
            adapter.continue_from(&known.adapter);
        }
        let adapter = Arc::new(adapter);
        let description = external.description.clone();
        let known = Arc::clone(&adapter);
        self.databases.insert(id, Database { description, adapter: known });
        Some(adapter)
    }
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

/// Refuses transactional work for a participant that is not a database and can only take part in sagas.
fn decline(message: &Message) -> Option<Message> {
    let why = || Refusal::Declined { why: "it takes part in sagas only, not in transactions".into() };
    match message {
        Message::Prepare { txn, .. } | Message::Work { txn, .. } => {
            Some(Message::Vote { txn: *txn, vote: Vote::No { why: why() } })
        }
        Message::OnePhase { txn, .. } => {
            Some(Message::Finished { txn: *txn, outcome: Outcome::Aborted { why: why() } })
        }
        _ => None,
    }
}
