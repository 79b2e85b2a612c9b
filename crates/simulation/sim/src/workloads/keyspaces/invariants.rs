//! The invariants of reads, transactions and sagas. They use only what clients were told.
//!
//! An *update* is a write or a transaction. It puts a key of its own into each of its keyspaces, and a
//! transaction also adds 1 to a counter there. So a page of keys shows which updates it includes, and if each
//! was applied once. An update is *known* once its client has the commit, or once any read has shown it.
//!
//! - A linearizable read shows all updates that were known when it began, in whatever keyspace or cluster.
//! - A sequential or causal read shows everything that its session has written or read before.
//! - A page that shows an update also shows those that were known when that one began, unless the read is
//!   eventual.
//! - No read shows an update that its client was told had failed.
//! - In a page, each counter equals the number of its updates.
//! - A snapshot of two keyspaces shows each update in both or in neither. It never changes.

use super::KEYSPACES;
use crate::workloads::Violation;
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use synod_keyspaces::Model;
use synod_keyspaces::reads::Keys;

/// The counters of each keyspace.
pub(super) const COUNTERS: [&str; 3] = ["count/0", "count/1", SAGA_COUNTER];
/// The counter of sagas. Unlike the others, it also decreases.
pub(super) const SAGA_COUNTER: &str = "count/sagas";
/// Beginning of the key of an update. Its number follows.
pub(super) const UPDATE: &str = "update/";
/// Beginning of the key of a saga. Its number follows.
pub(super) const SAGA: &str = "saga/";

/// All updates of a run.
#[derive(Default)]
pub(super) struct Updates {
    all: Vec<Update>,
    /// The known updates of each keyspace.
    known: [View; KEYSPACES.len()],
    has_groups: bool,
}

struct Update {
    keyspaces: Vec<usize>,
    counter: Option<&'static str>,
    /// Updates that were known when this one began.
    predecessors: BTreeSet<usize>,
    is_known: bool,
    has_failed: bool,
}

/// A lower bound of a keyspace's content.
#[derive(Clone, Debug, Default)]
pub(super) struct View {
    pub(super) updates: BTreeSet<usize>,
    counters: BTreeMap<&'static str, usize>,
}

/// A read in progress.
#[derive(Clone, Debug)]
pub(super) struct OpenRead {
    pub(super) keyspace: usize,
    pub(super) level: Model,
    pub(super) keys: Keys,
    /// The known content when the read began.
    known: View,
}

impl View {
    /// Extracts the updates and counters from the result of a read.
    pub(super) fn of(pairs: &[(Bytes, Bytes)]) -> View {
        let counter = |name: &'static str| Some((name, counter(pairs, name)?));
        View {
            updates: numbers(pairs, UPDATE),
            counters: COUNTERS[..2].iter().copied().filter_map(counter).collect(),
        }
    }

    pub(super) fn add(&mut self, other: &View) {
        self.updates.extend(&other.updates);
        for (name, count) in &other.counters {
            let own = self.counters.entry(name).or_default();
            *own = (*own).max(*count);
        }
    }
}

impl Updates {
    pub(super) fn new(has_groups: bool) -> Updates {
        Updates { has_groups, ..Updates::default() }
    }

    /// Registers an update, and returns its number.
    pub(super) fn begin(&mut self, keyspaces: Vec<usize>, counter: Option<&'static str>) -> usize {
        let predecessors = self.known.iter().flat_map(|view| view.updates.iter().copied()).collect();
        self.all.push(Update { keyspaces, counter, predecessors, is_known: false, has_failed: false });
        self.all.len() - 1
    }

    pub(super) fn len(&self) -> usize {
        self.all.len()
    }

    pub(super) fn keyspaces_of(&self, number: usize) -> &[usize] {
        &self.all[number].keyspaces
    }

    pub(super) fn is_known(&self, number: usize) -> bool {
        self.all[number].is_known
    }

    /// Notes that an update is committed.
    pub(super) fn on_committed(&mut self, number: usize) -> Result<(), Violation> {
        self.all[number].is_known = true;
        for keyspace in &self.all[number].keyspaces {
            self.known[*keyspace].updates.insert(number);
        }
        self.check_outcome(number)
    }

    /// Notes that the client of an update was told that nothing was done.
    pub(super) fn on_failed(&mut self, number: usize) -> Result<(), Violation> {
        self.all[number].has_failed = true;
        self.check_outcome(number)
    }

    pub(super) fn begin_read(&self, keyspace: usize, level: Model, keys: Keys) -> OpenRead {
        OpenRead { keyspace, level, keys, known: self.known[keyspace].clone() }
    }

    /// Checks the result of a read. `session` is what its session had seen before. Returns true if the read
    /// is stale, which only linearizable ones must not be.
    pub(super) fn on_read(
        &mut self,
        read: &OpenRead,
        session: &View,
        pairs: &[(Bytes, Bytes)],
    ) -> Result<bool, Violation> {
        let shown = View::of(pairs);
        let name = KEYSPACES[read.keyspace].0;
        let level = read.level;
        let violation = |invariant, what: String| (invariant, format!("the {level} read of {name} {what}"));
        self.known[read.keyspace].add(&shown);
        shown.updates.iter().try_for_each(|number| self.on_committed(*number))?;
        let stale = self.missing(&read.keys, &read.known, &shown);
        if let Some(what) = stale.clone().filter(|_| level == Model::Linearizable) {
            return Err(violation("linearizable reads are fresh", what));
        }
        if let Some(what) = self.missing(&read.keys, session, &shown).filter(|_| level != Model::Eventual) {
            return Err(violation("sessions never go back", what));
        }
        // An eventual read asks the owner of each range separately.
        let is_snapshot = level != Model::Eventual || !self.has_groups;
        if is_snapshot && matches!(read.keys, Keys::Page { .. }) {
            self.check_counters(pairs).map_err(|what| violation("changes are applied once", what))?;
            if let Some(what) = self.gap(read.keyspace, &shown).filter(|_| level != Model::Eventual) {
                return Err(violation("pages respect the order of commits", what));
            }
        }
        Ok(stale.is_some())
    }

    /// Checks that a snapshot of these keyspaces shows no part of an update.
    pub(super) fn check_snapshot(&self, pages: [(usize, &[(Bytes, Bytes)]); 2]) -> Result<(), Violation> {
        let [(one, first), (other, second)] = pages.map(|(keyspace, page)| (keyspace, numbers(page, UPDATE)));
        let has_both =
            |number: &&usize| [one, other].iter().all(|it| self.all[**number].keyspaces.contains(it));
        match first.symmetric_difference(&second).find(has_both) {
            Some(number) => {
                Err(("snapshots are atomic", format!("a snapshot shows a part of update {number}")))
            }
            None => Ok(()),
        }
    }

    fn check_outcome(&self, number: usize) -> Result<(), Violation> {
        match self.all[number] {
            Update { is_known: true, has_failed: true, .. } => {
                Err(("failed updates have no effect", format!("update {number} is visible, but was refused")))
            }
            _ => Ok(()),
        }
    }

    /// Describes a part of `floor` that a read of these keys should have shown.
    fn missing(&self, keys: &Keys, floor: &View, shown: &View) -> Option<String> {
        let covers = |key: &str| !matches!(keys, Keys::One(read) if read != key);
        let mut missed = floor.updates.difference(&shown.updates);
        if let Some(number) = missed.find(|number| covers(&format!("{UPDATE}{number}"))) {
            return Some(format!("misses update {number}"));
        }
        COUNTERS[..2].iter().filter(|name| covers(name)).find_map(|name| {
            let least = self.count(&floor.updates, name).max(floor.counters.get(name).copied().unwrap_or(0));
            let found = shown.counters.get(name).copied().unwrap_or(0);
            (found < least).then(|| format!("shows {name} = {found}, but it was already {least}"))
        })
    }

    /// Describes an update that a page lacks, although it shows a later one.
    fn gap(&self, keyspace: usize, shown: &View) -> Option<String> {
        // Predecessors only grow, so those of the last update include all others.
        let last = *shown.updates.last()?;
        let mut missed = self.all[last].predecessors.difference(&shown.updates);
        let missed = missed.find(|number| self.all[**number].keyspaces.contains(&keyspace))?;
        Some(format!("shows update {last}, but misses the earlier update {missed}"))
    }

    fn check_counters(&self, page: &[(Bytes, Bytes)]) -> Result<(), String> {
        let updates = numbers(page, UPDATE);
        let sagas = numbers(page, SAGA);
        COUNTERS.into_iter().try_for_each(|name| {
            let expected = if name == SAGA_COUNTER { sagas.len() } else { self.count(&updates, name) };
            let found =
                page.iter().find(|(key, _)| key == name).map_or("0".into(), |(_, value)| value.clone());
            match found == expected.to_string() {
                true => Ok(()),
                false => Err(format!("shows {name} = {found:?}, but {expected} of its changes")),
            }
        })
    }

    fn count(&self, updates: &BTreeSet<usize>, counter: &str) -> usize {
        updates.iter().filter(|number| self.all[**number].counter == Some(counter)).count()
    }
}

/// Returns the numbers in the keys that begin with `prefix`.
pub(super) fn numbers(pairs: &[(Bytes, Bytes)], prefix: &str) -> BTreeSet<usize> {
    pairs.iter().filter_map(|(key, _)| number(key.strip_prefix(prefix.as_bytes())?)).collect()
}

pub(super) fn counter(pairs: &[(Bytes, Bytes)], name: &str) -> Option<usize> {
    pairs.iter().find(|(key, _)| key == name).and_then(|(_, value)| number(value))
}

fn number(text: &[u8]) -> Option<usize> {
    std::str::from_utf8(text).ok()?.parse().ok()
}
