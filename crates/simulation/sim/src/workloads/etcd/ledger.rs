//! All changes of the store, as the first member applied each. No compaction removes any.

use bytes::Bytes;
use std::collections::BTreeMap;
use synod_etcd::Store;
use synod_etcd::proto::mvccpb::event::EventType;
use synod_etcd::proto::mvccpb::{Event, KeyValue};
use synod_replica::model::SharedMap;

/// As first key and as end of a range: all keys.
pub(super) const ALL: Bytes = Bytes::from_static(&[0]);

#[derive(Debug, Default)]
pub(super) struct Ledger {
    /// The changes in order, without the keys as they were before.
    events: Vec<Event>,
    /// Positions of the changes of each key.
    versions: BTreeMap<Bytes, Vec<usize>>,
}

impl Ledger {
    /// Adds the new changes that a store has recorded.
    pub(super) fn record(&mut self, store: &Store<SharedMap>) {
        let known = self.revision();
        for event in store.recorded_events().iter().filter(|event| revision_of(event) > known) {
            self.versions.entry(kv_of(event).key.clone()).or_default().push(self.events.len());
            self.events.push(Event { prev_kv: None, ..event.clone() });
        }
        assert!(store.revision().0 <= self.revision(), "some member has recorded each revision");
    }

    /// Returns the last revision that any member has applied. An empty store has revision 1.
    pub(super) fn revision(&self) -> i64 {
        self.events.last().map_or(1, revision_of)
    }

    /// Returns the changes from one revision up to and including another.
    pub(super) fn changes(&self, from: i64, through: i64) -> impl Iterator<Item = &Event> {
        let first = self.events.partition_point(|event| revision_of(event) < from);
        self.events[first..].iter().take_while(move |event| revision_of(event) <= through)
    }

    /// Returns a key as it was at a revision.
    pub(super) fn get(&self, key: &[u8], revision: i64) -> Option<&KeyValue> {
        let versions = self.versions.get(key)?;
        let count = versions.partition_point(|at| revision_of(&self.events[*at]) <= revision);
        let event = &self.events[*versions[..count].last()?];
        (event.r#type() == EventType::Put).then(|| kv_of(event))
    }

    /// Returns the keys of a range at a revision, in order.
    pub(super) fn range(&self, first: &[u8], end: &[u8], revision: i64) -> Vec<&KeyValue> {
        let keys = self.versions.keys().filter(|key| is_in_range(key, first, end));
        keys.filter_map(|key| self.get(key, revision)).collect()
    }

    /// Returns all keys that were ever written.
    pub(super) fn keys(&self) -> Vec<&Bytes> {
        self.versions.keys().collect()
    }
}

/// True if a key is in a range, which is given as in etcd's requests.
pub(super) fn is_in_range(key: &[u8], first: &[u8], end: &[u8]) -> bool {
    match end {
        [] => key == first,
        [0] => key >= first,
        _ => (first..end).contains(&key),
    }
}

pub(super) fn kv_of(event: &Event) -> &KeyValue {
    event.kv.as_ref().expect("a change has a key")
}

pub(super) fn revision_of(event: &Event) -> i64 {
    kv_of(event).mod_revision
}

/// Describes a key with its revision, for a violation.
pub(super) fn shown(kv: Option<&KeyValue>) -> String {
    kv.map_or("nothing".to_owned(), |kv| format!("{} of revision {}", kv.key.escape_ascii(), kv.mod_revision))
}

/// Returns a random range: all keys, one key, the keys from one on, or those between two.
pub(super) fn any_range(ledger: &Ledger, rng: &mut synod_protocols::Rng) -> (Bytes, Bytes) {
    let keys = ledger.keys();
    if keys.is_empty() {
        return (ALL, ALL);
    }
    let one = super::pick(rng, &keys).clone();
    let other = super::pick(rng, &keys).clone();
    match rng.below(4) {
        0 => (one, Bytes::new()),
        1 => (one, ALL),
        2 if one != other => (one.clone().min(other.clone()), one.max(other)),
        _ => (ALL, ALL),
    }
}
