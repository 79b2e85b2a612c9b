//! The operator's work before and after a load on keyspaces.

use super::http::{Answer, Request};
use crate::cluster::Cluster;
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use synod_api::keyspaces::{Condition, CreateKeyspace, Write};
use synod_api::transactions::TransactionList;
use synod_keyspaces::{GroupState, Keyspaces, Layout, Model};
use synod_protocols::saga::{Saga, SagaId};
use synod_service::Machine;
use synod_service::member::TaskId;

/// Returns the next request for a keyspace in which the `counters` have the value `0`, or `None` if it is
/// ready. The request may be sent any number of times.
pub(crate) fn next_request(state: &Machine, name: &str, model: Model, counters: &[&str]) -> Option<Request> {
    let Some(space) = state.registry().keyspace(name) else { return Some(create(name, model)) };
    let put = |key: &&str| Write {
        key: Some((*key).into()),
        condition: Some(Condition { value: None }),
        ..Write::put("0")
    };
    let is_empty = state.keyspaces().value(space.id, counters[0].as_bytes()) == Ok(None);
    is_empty.then(|| Request::write(name, counters.iter().map(put).collect()))
}

pub(crate) fn create(name: &str, model: Model) -> Request {
    Request::new("PUT", format!("/v1/keyspaces/{name}"))
        .with_body(&CreateKeyspace { model: model.to_string() })
}

/// Sends the [`next_request`] to a group. Returns true if the keyspace is ready.
pub(crate) fn prepare(
    cluster: &mut Cluster<'_>,
    group: u8,
    name: &str,
    model: Model,
    counters: &[&str],
) -> bool {
    let Some(state) = cluster.state_of(group) else { return false };
    let Some(request) = next_request(state, name, model, counters) else { return true };

    // The counters' range may have moved since they were written.
    let has_counter = |other| {
        let space = state.registry().keyspace(name)?;
        cluster.state_of(other)?.keyspaces().value(space.id, counters[0].as_bytes()).ok()?
    };
    if group == 0 && (1..joined(cluster)).any(|other| has_counter(other).is_some()) {
        return true;
    }
    request.send_to_leader(cluster, group);
    false
}

/// Returns the first group's newest layout.
pub(crate) fn layout<'c>(cluster: &'c Cluster<'_>) -> Option<&'c Layout> {
    Some(&cluster.state_of(0)?.keyspaces().membership()?.layout)
}

/// Returns the number of groups that the cluster has or has had.
pub(crate) fn joined(cluster: &Cluster<'_>) -> u8 {
    layout(cluster).map_or(1, |layout| layout.groups.len() as u8)
}

/// Returns all pairs of a keyspace in a settled run, each from its owner. `home` has created the keyspace.
pub(super) fn stored(cluster: &Cluster<'_>, home: u8, name: &str) -> Vec<(Bytes, Bytes)> {
    let state = |group| cluster.state_of(group).expect("all groups have settled").keyspaces();
    let Some(space) = state(home).registry().keyspace(name) else { return Vec::new() };
    let values = |group| state(group).values(space.id, b"", b"", usize::MAX).expect("the map is in memory");
    let Some(layout) = layout(cluster).filter(|_| home == 0 && space.model == Model::Linearizable) else {
        return values(home);
    };
    let owned = |group| {
        values(group)
            .into_iter()
            .filter(move |(key, _)| layout.owner(space.id, key).0 == u64::from(group) + 1)
    };
    let mut pairs: Vec<_> = (0..joined(cluster)).flat_map(owned).collect();
    pairs.sort();
    pairs
}

pub(super) fn saga_in(state: &Keyspaces, id: SagaId) -> Option<Saga> {
    Saga::replay(state.saga_history(id).ok()?.into_iter().map(|(_, record)| record))
}

/// The operator's search for open transactions and sagas.
#[derive(Default)]
pub(super) struct OpenWork {
    asked: BTreeMap<TaskId, u8>,
    /// Groups whose last listing was empty.
    idle: BTreeSet<u8>,
}

impl OpenWork {
    /// Describes work that the last listings have shown, and requests new ones.
    pub(super) fn poll(&mut self, cluster: &mut Cluster<'_>) -> Option<String> {
        let idle = std::mem::take(&mut self.idle);
        let mut groups = 0..cluster.run.script.logs();
        let list =
            |group| Some((Request::new("GET", "/v1/transactions").send_to_leader(cluster, group)?, group));
        self.asked = groups.clone().filter_map(list).collect();
        groups.find_map(|group| {
            let saga = cluster
                .state_of(group)
                .and_then(|it| it.keyspaces().saga_below(SagaId(u64::MAX), true).ok()?);
            match saga {
                Some(saga) => Some(format!("the saga {saga} of group {} is open", group + 1)),
                None if idle.contains(&group) || was_removed(cluster, group) => None,
                None => Some(format!("group {} has open transactions", group + 1)),
            }
        })
    }

    pub(super) fn on_answer(&mut self, call: TaskId, answer: &Answer) {
        let is_empty = answer.body::<TransactionList>().is_some_and(|list| list.transactions.is_empty());
        self.idle.extend(self.asked.remove(&call).filter(|_| is_empty));
    }
}

/// True if a group knows that it was removed. It then refers all clients to the first group.
fn was_removed(cluster: &Cluster<'_>, group: u8) -> bool {
    let membership = cluster.state_of(group).and_then(|state| state.keyspaces().membership());
    membership.and_then(|it| it.layout.group(it.own)).is_some_and(|own| own.state == GroupState::Removed)
}
