//! Storage for a data model with one prefix: pairs, leases, and the removal of large ranges.
//!
//! | map key after the prefix | value |
//! |---|---|
//! | `d`, a discarded prefix | the first remaining map key of that range |
//! | `k`, a key | the model's value |
//! | `l` … | the model's [leases](crate::leases) |
//!
//! The model no longer reads a discarded range, so replicas may remove it at different speeds. Its remaining
//! part is stored in the same commit as the removals. So a restart or a snapshot continues the work.

use super::{Digest, SharedMap};
use crate::leases::Leases;
use crate::map::{AnyMap, ModelError, Overlay, View, end_of_prefix};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::ops::ControlFlow;

const DISCARDED: u8 = b'd';
const PAIRS: u8 = b'k';
const LEASES: u8 = b'l';
/// Number of bytes that a map key has before the model's key.
const HEAD_BYTES: usize = 2;

/// Minimum number of entries in a step of a removal.
const STEP_ENTRIES_MIN: usize = 256;
/// Number of entries in a step for each write of its commit, so that steps grow with the load.
const ENTRIES_PER_WRITE: usize = 2;
/// Size of values that counts as one more entry, in bytes.
const ENTRY_BYTES: usize = 1_024;

/// The pairs and leases of a data model. Reads include uncommitted writes.
///
/// Keys have at most [`MAP_KEY_BYTES_MAX`](crate::map::MAP_KEY_BYTES_MAX) - 2 bytes. All errors are those of
/// the map, or invalid data in it.
#[derive(Debug)]
pub struct Table {
    prefix: u8,
    map: Overlay<SharedMap>,
    leases: Leases,
    /// Prefixes from [`Table::discard`], each with its first remaining map key.
    discarded: BTreeMap<Bytes, Bytes>,
}

/// The pairs of a [`Table`] at one moment, on their way to another thread.
#[derive(Debug)]
pub struct TableView {
    prefix: u8,
    map: Overlay<View>,
}

impl TableView {
    /// Returns a table with these pairs, and without leases. It can only be read.
    pub fn open(&self) -> Table {
        let map = self.map.on(SharedMap::new(AnyMap::new(self.map.base().clone())));
        Table { prefix: self.prefix, map, leases: Leases::default(), discarded: BTreeMap::new() }
    }
}

impl Table {
    /// Opens the table whose map keys begin with `prefix`.
    ///
    /// # Errors
    /// Fails if the map cannot be read, or a stored record is corrupt.
    pub fn open(map: SharedMap, prefix: u8) -> Result<Table, ModelError> {
        let leases = Leases::load(&map, vec![prefix, LEASES].into())?;
        let mut table = Table { prefix, map: Overlay::new(map), leases, discarded: BTreeMap::new() };
        table.load_discarded()?;
        Ok(table)
    }

    /// See [`DataModel::reload`](super::DataModel::reload).
    ///
    /// # Errors
    /// Fails if the map cannot be read, or a stored record is corrupt.
    pub fn reload(&mut self) -> Result<(), ModelError> {
        self.map.forget_pending();
        self.leases.reload(self.map.base())?;
        self.load_discarded()
    }

    /// Returns the map, without uncommitted changes.
    pub fn map(&self) -> &SharedMap {
        self.map.base()
    }

    /// Returns the current pairs, including uncommitted changes.
    pub fn view(&self) -> TableView {
        TableView { prefix: self.prefix, map: self.map.on(self.map().view()) }
    }

    /// Returns the value of a key.
    ///
    /// # Errors
    /// Fails if the map cannot be read.
    pub fn get(&self, key: &[u8]) -> Result<Option<Bytes>, ModelError> {
        self.map.get(&self.map_key(PAIRS, key)).map_err(ModelError::Map)
    }

    /// Visits the pairs whose keys begin with `prefix`, in order, until `visit` breaks.
    ///
    /// # Errors
    /// Fails if the map cannot be read.
    pub fn scan(
        &self,
        prefix: &[u8],
        visit: &mut dyn FnMut(Bytes, &Bytes) -> ControlFlow<()>,
    ) -> Result<(), ModelError> {
        self.scan_from(prefix, prefix, visit)
    }

    /// Same as [`Table::scan`], starting at the key `from`.
    ///
    /// # Errors
    /// Fails if the map cannot be read.
    pub fn scan_from(
        &self,
        prefix: &[u8],
        from: &[u8],
        visit: &mut dyn FnMut(Bytes, &Bytes) -> ControlFlow<()>,
    ) -> Result<(), ModelError> {
        let from = self.map_key(PAIRS, from.max(prefix));
        let to = end_of_prefix(&self.map_key(PAIRS, prefix));
        let mut visit = |key: &Bytes, value: &Bytes| visit(key.slice(HEAD_BYTES..), value);
        self.map.scan(&from, Some(&to), &mut visit).map_err(ModelError::Map)
    }

    /// See [`Overlay::remember_scans`].
    pub fn remember_scans(&self, remembers: bool) {
        self.map.remember_scans(remembers);
    }

    /// Sets the value of a key.
    pub fn put(&mut self, key: &[u8], value: Bytes) {
        self.map.put(self.map_key(PAIRS, key), value);
    }

    /// Removes a key.
    pub fn remove(&mut self, key: &[u8]) {
        self.map.remove(self.map_key(PAIRS, key));
    }

    /// Removes the pairs whose keys begin with `prefix`. Do not read or write them afterwards.
    ///
    /// A few are removed at once. Commits and [`Table::sweep_if_idle`] remove the others.
    ///
    /// # Errors
    /// Fails if the map cannot be read.
    pub fn discard(&mut self, prefix: &[u8]) -> Result<(), ModelError> {
        self.discard_from(Bytes::copy_from_slice(prefix), &self.map_key(PAIRS, prefix), STEP_ENTRIES_MIN)
    }

    /// Returns the model's leases.
    pub fn leases(&self) -> &Leases {
        &self.leases
    }

    /// Returns the model's leases, for a change. The next commit stores it.
    pub fn leases_mut(&mut self) -> &mut Leases {
        &mut self.leases
    }

    /// See [`DataModel::commit`](super::DataModel::commit).
    ///
    /// # Errors
    /// Fails if the storage cannot apply the changes.
    pub fn commit(&mut self) -> Result<(), ModelError> {
        self.leases.take_writes().into_writes().for_each(|(key, value)| self.map.write(key, value));
        self.discard_step()?;
        self.map.commit().map_err(ModelError::Map)
    }

    /// See [`DataModel::uncommitted_bytes`](super::DataModel::uncommitted_bytes).
    pub fn uncommitted_bytes(&self) -> usize {
        self.map.pending_bytes()
    }

    /// See [`DataModel::digest`](super::DataModel::digest). Omits the discarded ranges.
    pub fn digest(&self, view: &View) -> Digest {
        let omitted = self.discarded.keys().map(|prefix| self.map_key(PAIRS, prefix)).collect();
        view.digest_without(&[self.prefix, PAIRS], &[self.prefix + 1], omitted)
    }

    /// True while discarded pairs are still in the map.
    pub fn is_sweeping(&self) -> bool {
        !self.discarded.is_empty()
    }

    /// See [`DataModel::sweep_if_idle`](super::DataModel::sweep_if_idle).
    ///
    /// # Errors
    /// Fails if the storage cannot apply the changes.
    pub fn sweep_if_idle(&mut self) -> Result<(), ModelError> {
        // Uncommitted changes must reach the map together with the applied index.
        if self.map.pending_len() > 0 {
            return Ok(());
        }
        self.discard_step()?;
        self.map.commit().map_err(ModelError::Map)
    }

    fn map_key(&self, kind: u8, key: &[u8]) -> Bytes {
        [&[self.prefix, kind][..], key].concat().into()
    }

    /// Continues with the first discarded range, if there is one.
    fn discard_step(&mut self) -> Result<(), ModelError> {
        let Some((prefix, first)) = self.discarded.pop_first() else { return Ok(()) };
        self.map.remove(self.map_key(DISCARDED, &prefix));
        self.discard_from(prefix, &first, STEP_ENTRIES_MIN.max(ENTRIES_PER_WRITE * self.map.pending_len()))
    }

    /// Removes about `entries` pairs. Removed ones count too, because a storage engine still passes them.
    fn discard_from(&mut self, prefix: Bytes, first: &[u8], mut entries: usize) -> Result<(), ModelError> {
        let mut keys = Vec::new();
        let mut next = None;
        let mut visit = |key: &Bytes, value: Option<&Bytes>| {
            if entries == 0 {
                next = Some(key.clone());
                return ControlFlow::Break(());
            }
            entries = entries.saturating_sub(1 + value.map_or(0, Bytes::len) / ENTRY_BYTES);
            keys.extend(value.map(|_| key.clone()));
            ControlFlow::Continue(())
        };
        let end = end_of_prefix(&self.map_key(PAIRS, &prefix));
        self.map.scan_with_removed(first, Some(&end), &mut visit).map_err(ModelError::Map)?;
        keys.into_iter().for_each(|key| self.map.remove(key));
        if let Some(next) = next {
            self.map.put(self.map_key(DISCARDED, &prefix), next.clone());
            self.discarded.insert(prefix, next);
        }
        Ok(())
    }

    fn load_discarded(&mut self) -> Result<(), ModelError> {
        let from = self.map_key(DISCARDED, b"");
        let mut discarded = BTreeMap::new();
        let mut visit = |key: &Bytes, first: &Bytes| {
            discarded.insert(key.slice(HEAD_BYTES..), first.clone());
            ControlFlow::Continue(())
        };
        self.map.scan(&from, Some(&end_of_prefix(&from)), &mut visit).map_err(ModelError::Map)?;
        if !discarded.iter().all(|(prefix, first)| first.starts_with(&self.map_key(PAIRS, prefix))) {
            return Err(ModelError::Corrupt { table: "discarded ranges", what: "one includes other data" });
        }
        self.discarded = discarded;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::map::{AnyMap, MemoryState};

    fn keys(table: &Table, prefix: &str, from: &str) -> Vec<Bytes> {
        let mut keys = Vec::new();
        let mut visit = |key, _: &Bytes| {
            keys.push(key);
            ControlFlow::Continue(())
        };
        table.scan_from(prefix.as_bytes(), from.as_bytes(), &mut visit).expect("memory does not fail");
        keys
    }

    #[test]
    fn a_scan_includes_uncommitted_writes_and_nothing_outside_its_prefix() {
        let map = SharedMap::new(AnyMap::new(MemoryState::default()));
        let [mut table, mut other] = [1, 2].map(|prefix| Table::open(map.clone(), prefix).expect("empty"));
        ["a", "b1", "b2", "c"].iter().for_each(|key| table.put(key.as_bytes(), Bytes::new()));
        table.leases_mut().insert(7, std::time::Duration::from_secs(1));
        other.put(b"b0", Bytes::new());
        table.commit().and_then(|()| other.commit()).expect("memory does not fail");
        table.put(b"b3", Bytes::new());
        table.remove(b"b1");
        assert_eq!(keys(&table, "b", ""), ["b2", "b3"]);
        assert_eq!(keys(&table, "", "b2x"), ["b3", "c"]);
        table.reload().expect("memory does not fail");
        assert_eq!(keys(&table, "b", ""), ["b1", "b2"]);
    }
}
