//! The ordered map, shared by the data models of one replica.

use super::misses::{Miss, Misses};
use super::{Reads, RunningChecksum};
use crate::map::{AnyMap, MapError, OrderedMap, StateMap, View, VisitWrite, WriteBatch, skip_removed};
use bytes::Bytes;
use std::cell::{Cell, Ref, RefCell, RefMut};
use std::ops::{ControlFlow, RangeInclusive};
use std::rc::Rc;
use std::task::Poll;

/// Number of entries that the start of a scan counts as, because it searches each level of the storage.
const SEEK_ENTRIES: u64 = 8;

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
    /// The reads so far and their limit, during [`SharedMap::measure`].
    meter: Cell<Option<(Reads, Reads)>>,
    /// Present during [`SharedMap::without_waiting`].
    misses: RefCell<Option<Misses>>,
}

impl SharedMap {
    /// Creates the first handle. It may write all keys.
    pub fn new(engine: AnyMap) -> SharedMap {
        let shared = Shared {
            engine: RefCell::new(engine),
            collected: RefCell::new(None),
            meter: Cell::new(None),
            misses: RefCell::new(None),
        };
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

    /// Runs `trial`, and counts the reads of all handles meanwhile. Beyond `max` they fail, and the result is
    /// `None`, so `trial` must only read, and must not act on errors.
    ///
    /// The count differs between members, so it must never decide the result of a log entry.
    pub fn measure<T>(&self, max: Reads, trial: impl FnOnce() -> T) -> Option<(T, Reads)> {
        self.shared.meter.set(Some((Reads::default(), max)));
        let result = trial();
        let is_complete = self.count(0, 0).is_ok();
        self.shared.meter.take().filter(|_| is_complete).map(|(reads, _)| (result, reads))
    }

    /// Runs `read`, during which the reads of all handles fail instead of waiting for the disk. So it must be
    /// safe to repeat, and must not act on an error that [is a miss](SharedMap::has_missed).
    ///
    /// # Errors
    /// The reads that have failed in this way. The result of `read` is dropped.
    pub fn without_waiting<T>(&self, read: impl FnOnce() -> T) -> Result<T, Misses> {
        let outer = self.shared.misses.replace(Some(Misses::default()));
        let result = read();
        let misses = self.shared.misses.replace(outer).unwrap_or_default();
        if misses.is_empty() { Ok(result) } else { Err(misses) }
    }

    /// Runs a read that is safe to repeat. Returns `None` if it is not [short](Reads::SHORT), or needs the
    /// disk.
    pub fn if_short<T>(&self, read: impl FnOnce() -> T) -> Option<T> {
        self.without_waiting(|| self.measure(Reads::SHORT, read)).ok()?.map(|(result, _)| result)
    }

    /// Calls `read` for each item, and returns the first error. It goes on after a
    /// [miss](SharedMap::has_missed), so that one fetch gets the data of many items.
    ///
    /// # Errors
    /// The first error of `read`.
    pub fn read_each<I, E>(
        &self,
        items: impl IntoIterator<Item = I>,
        mut read: impl FnMut(I) -> Result<(), E>,
    ) -> Result<(), E> {
        let misses = || self.shared.misses.borrow().as_ref().map_or(0, Misses::len);
        let mut first = Ok(());
        for item in items {
            let before = misses();
            let Err(error) = read(item) else { continue };
            first = first.and(Err(error));
            if misses() == before {
                break;
            }
        }
        first
    }

    /// True if a read has failed within the running [`SharedMap::without_waiting`], although the state is
    /// intact.
    pub fn has_missed(&self) -> bool {
        self.shared.misses.borrow().as_ref().is_some_and(|misses| !misses.is_empty())
    }

    /// Returns the pairs as of the last commit.
    pub fn view(&self) -> View {
        self.engine().view()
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

    fn count(&self, entries: u64, bytes: usize) -> Result<(), MapError> {
        let Some((before, max)) = self.shared.meter.get() else { return Ok(()) };
        let reads = Reads { entries: before.entries + entries, bytes: before.bytes + bytes as u64 };
        self.shared.meter.set(Some((reads, max)));
        if reads.entries > max.entries || reads.bytes > max.bytes {
            return Err(MapError::limit());
        }
        Ok(())
    }

    fn may_wait(&self) -> bool {
        self.shared.misses.borrow().is_none()
    }

    fn on_miss(&self, miss: Miss) -> MapError {
        self.shared.misses.borrow_mut().get_or_insert_default().push(miss);
        MapError::new("a read would wait for the disk")
    }

    fn scan_engine(&self, from: &[u8], to: Option<&[u8]>, visit: VisitWrite<'_>) -> Result<(), MapError> {
        if self.may_wait() {
            return self.engine().scan_with_removed(from, to, visit);
        }
        let mut passed = 0;
        let scanned = self.engine().scan_cached(from, to, &mut |key, value| {
            passed += 1;
            visit(key, value)
        });
        match scanned {
            Poll::Ready(result) => result,
            Poll::Pending => {
                Err(self.on_miss(Miss::Scan { from: from.into(), to: to.map(Vec::from), passed }))
            }
        }
    }
}

impl OrderedMap for SharedMap {
    type Error = MapError;

    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, MapError> {
        let value =
            if self.may_wait() { Poll::Ready(self.engine().get(key)) } else { self.engine().get_cached(key) };
        let Poll::Ready(value) = value? else { return Err(self.on_miss(Miss::Get(key.into()))) };
        self.count(1, value.as_ref().map_or(0, Bytes::len)).map(|()| value)
    }

    fn scan(
        &self,
        from: &[u8],
        to: Option<&[u8]>,
        visit: &mut dyn FnMut(&Bytes, &Bytes) -> ControlFlow<()>,
    ) -> Result<(), MapError> {
        self.scan_with_removed(from, to, &mut skip_removed(visit))
    }

    fn scan_with_removed(
        &self,
        from: &[u8],
        to: Option<&[u8]>,
        visit: VisitWrite<'_>,
    ) -> Result<(), MapError> {
        if self.shared.meter.get().is_none() {
            return self.scan_engine(from, to, visit);
        }
        self.count(SEEK_ENTRIES, 0)?;
        self.scan_engine(from, to, &mut |key, value| match self
            .count(1, key.len() + value.map_or(0, Bytes::len))
        {
            Ok(()) => visit(key, value),
            Err(_) => ControlFlow::Break(()),
        })?;
        self.count(0, 0)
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
