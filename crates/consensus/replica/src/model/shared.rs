//! The ordered map, shared by the data models of one replica.

use super::RunningChecksum;
use crate::map::{AnyMap, MapError, OrderedMap, VisitWrite, WriteBatch};
use bytes::Bytes;
use std::cell::{Ref, RefCell, RefMut};
use std::ops::{ControlFlow, RangeInclusive};
use std::rc::Rc;

/// A handle to the map of a replica. It may write only keys that begin with one of its prefixes.
#[derive(Clone, Debug)]
pub struct SharedMap {
    shared: Rc<Shared>,
    prefixes: RangeInclusive<u8>,
    checksum: Option<&'static RunningChecksum>,
}

#[derive(Debug)]
struct Shared {
    engine: RefCell<AnyMap>,
    /// Commits so far, during [`SharedMap::collect`].
    collected: RefCell<Option<WriteBatch>>,
}

impl SharedMap {
    /// Creates the first handle. It may write all keys.
    pub fn new(engine: AnyMap) -> SharedMap {
        let shared = Shared { engine: RefCell::new(engine), collected: RefCell::new(None) };
        SharedMap { shared: Rc::new(shared), prefixes: 0..=u8::MAX, checksum: None }
    }

    /// Same as [`SharedMap::new`], but the commits of all handles maintain this checksum.
    pub fn with_checksum(engine: AnyMap, checksum: &'static RunningChecksum) -> SharedMap {
        SharedMap { checksum: Some(checksum), ..SharedMap::new(engine) }
    }

    /// Returns a handle for the keys that begin with one of these bytes.
    pub fn restrict(&self, prefixes: RangeInclusive<u8>) -> SharedMap {
        SharedMap { prefixes, ..self.clone() }
    }

    /// Runs `commits`, and returns the writes that all handles commit meanwhile instead of applying them.
    /// The caller can then commit them atomically.
    ///
    /// # Errors
    /// The error of `commits`. The writes are dropped.
    pub fn collect<E>(&self, commits: impl FnOnce() -> Result<(), E>) -> Result<WriteBatch, E> {
        let outer = self.shared.collected.replace(Some(WriteBatch::default()));
        assert!(outer.is_none(), "commits are collected once at a time");
        let result = commits();
        let writes = self.shared.collected.take().unwrap_or_default();
        result.map(|()| writes)
    }

    /// Returns the storage engine.
    pub fn engine(&self) -> Ref<'_, AnyMap> {
        self.shared.engine.borrow()
    }

    /// Returns the storage engine, for snapshots and maintenance. Drop the guard before any model reads.
    pub fn engine_mut(&mut self) -> RefMut<'_, AnyMap> {
        self.shared.engine.borrow_mut()
    }

    /// Returns the storage engine; `None` if there are other handles.
    pub fn into_engine(self) -> Option<AnyMap> {
        Rc::into_inner(self.shared).map(|shared| shared.engine.into_inner())
    }
}

impl OrderedMap for SharedMap {
    type Error = MapError;

    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, MapError> {
        self.engine().get(key)
    }

    fn scan(
        &self,
        from: &[u8],
        to: Option<&[u8]>,
        visit: &mut dyn FnMut(&Bytes, &Bytes) -> ControlFlow<()>,
    ) -> Result<(), MapError> {
        self.engine().scan(from, to, visit)
    }

    fn scan_with_removed(
        &self,
        from: &[u8],
        to: Option<&[u8]>,
        visit: VisitWrite<'_>,
    ) -> Result<(), MapError> {
        self.engine().scan_with_removed(from, to, visit)
    }

    fn commit(&mut self, mut writes: WriteBatch) -> Result<(), MapError> {
        let is_own = |key: &Bytes| key.first().is_some_and(|first| self.prefixes.contains(first));
        assert!(
            writes.key_range().is_none_or(|(first, last)| is_own(first) && is_own(last)),
            "a data model writes only keys with its own prefixes"
        );
        if let Some(collected) = &mut *self.shared.collected.borrow_mut() {
            collected.merge(writes);
            return Ok(());
        }
        if let Some(checksum) = self.checksum {
            checksum.update(self, &mut writes)?;
        }
        self.engine_mut().commit(writes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::map::MemoryState;

    fn put(key: &'static str) -> WriteBatch {
        let mut writes = WriteBatch::default();
        writes.put(key.into(), Bytes::new());
        writes
    }

    #[test]
    fn collected_commits_do_not_reach_the_engine() {
        let map = SharedMap::new(AnyMap::new(MemoryState::default()));
        let mut one = map.restrict(b'a'..=b'a');
        let mut other = map.restrict(b'b'..=b'c');
        let writes = map.collect(|| one.commit(put("a1")).and_then(|()| other.commit(put("c1"))));
        assert_eq!((writes.map(|writes| writes.len()), map.get(b"a1")), (Ok(2), Ok(None)));
        one.commit(put("a1")).expect("memory does not fail");
        assert_eq!(map.get(b"a1"), Ok(Some(Bytes::new())));
    }

    #[test]
    #[should_panic(expected = "its own prefixes")]
    fn a_handle_cannot_write_the_keys_of_another_model() {
        let map = SharedMap::new(AnyMap::new(MemoryState::default()));
        let _ = map.restrict(b'a'..=b'a').commit(put("b1"));
    }
}
