//! Uncommitted writes on top of the map. The commands of a batch see their own writes, and all of them reach
//! the map at once.

use std::cell::RefCell;
use std::mem;
use std::ops::ControlFlow;

use bytes::Bytes;

use super::scanned::Scanned;
use super::{OrderedMap, VisitWrite, WriteBatch, skip_removed};

/// Approximate memory of a pending write besides its key and value, in bytes.
const WRITE_OVERHEAD_BYTES: usize = 160;

fn write_bytes(key: &Bytes, value: Option<&Bytes>) -> usize {
    WRITE_OVERHEAD_BYTES + key.len() + value.map_or(0, Bytes::len)
}

/// A map with uncommitted writes on top of it. All errors are those of the map.
#[derive(Clone, Debug)]
pub struct Overlay<M> {
    base: M,
    pending: WriteBatch,
    /// Size of all writes since the last commit, including replaced ones.
    pending_bytes: usize,
    /// During a transaction: the previous content of `pending` for each write.
    undo: Option<Vec<(Bytes, Option<Option<Bytes>>)>>,
    /// See [`Overlay::remember_scans`].
    scanned: RefCell<Option<Scanned>>,
}

impl<M: OrderedMap> Overlay<M> {
    /// Creates an overlay without writes.
    pub fn new(base: M) -> Self {
        Self {
            base,
            pending: WriteBatch::default(),
            pending_bytes: 0,
            undo: None,
            scanned: RefCell::new(None),
        }
    }

    /// Returns the same pending writes on top of another map.
    pub fn on<N: OrderedMap>(&self, base: N) -> Overlay<N> {
        Overlay { pending: self.pending.clone(), ..Overlay::new(base) }
    }

    /// Returns the map, without the pending writes.
    pub fn base(&self) -> &M {
        &self.base
    }

    /// Returns the map, for maintenance of the engine.
    pub fn base_mut(&mut self) -> &mut M {
        &mut self.base
    }

    /// Returns the map, and discards the pending writes.
    pub fn into_base(self) -> M {
        self.base
    }

    /// Number of keys with a pending write.
    pub fn pending_len(&self) -> usize {
        self.pending.len()
    }

    /// Approximate memory of the writes since the last commit, in bytes.
    pub fn pending_bytes(&self) -> usize {
        self.pending_bytes
    }

    /// Returns the value of a key, including the pending writes.
    ///
    /// # Errors
    /// Fails if the storage cannot be read, or detects damage.
    pub fn get(&self, key: &[u8]) -> Result<Option<Bytes>, M::Error> {
        match self.pending.lookup(key) {
            Some(pending) => Ok(pending.clone()),
            None => self.base.get(key),
        }
    }

    /// Sets the value of a key.
    pub fn put(&mut self, key: Bytes, value: Bytes) {
        self.write(key, Some(value));
    }

    /// Removes a key.
    pub fn remove(&mut self, key: Bytes) {
        self.write(key, None);
    }

    /// Adds many writes. If their keys ascend, the time is linear in the number of pending writes.
    pub fn write_all(&mut self, writes: impl Iterator<Item = (Bytes, Option<Bytes>)>) {
        let writes = writes.inspect(|(key, value)| {
            self.pending_bytes += write_bytes(key, value.as_ref());
            self.scanned.get_mut().iter_mut().for_each(|scanned| scanned.on_write(key, value.as_ref()));
        });
        let Some(undo) = &mut self.undo else { return self.pending.set_all(writes) };
        let writes: Vec<_> = writes.collect();
        undo.extend(writes.iter().map(|(key, _)| (key.clone(), self.pending.lookup(key).cloned())));
        self.pending.set_all(writes.into_iter());
    }

    /// Sets the value of a key, or removes it.
    pub fn write(&mut self, key: Bytes, value: Option<Bytes>) {
        self.pending_bytes += write_bytes(&key, value.as_ref());
        self.scanned.get_mut().iter_mut().for_each(|scanned| scanned.on_write(&key, value.as_ref()));
        match &mut self.undo {
            None => {
                self.pending.set(key, value);
            }
            Some(undo) => {
                let before = self.pending.set(key.clone(), value);
                undo.push((key, before));
            }
        }
    }

    /// Begins or ends a command that may scan the same keys many times. In between, its scans pass each
    /// removed key only once. They keep the pairs that they find in memory, so the command must limit those.
    pub fn remember_scans(&self, remembers: bool) {
        self.scanned.replace(remembers.then(Scanned::default));
    }

    /// Starts recording writes, so that they can be rolled back.
    pub fn begin(&mut self) {
        assert!(self.undo.is_none(), "transactions do not nest in the overlay");
        self.undo = Some(Vec::new());
    }

    /// Ends the transaction and keeps its writes.
    pub fn keep(&mut self) {
        assert!(self.undo.take().is_some(), "only a transaction that began can end");
    }

    /// Ends the transaction and undoes its writes.
    pub fn roll_back(&mut self) {
        let undo = self.undo.take().expect("only a transaction that began can be rolled back");
        self.remember_scans(false);
        for (key, before) in undo.into_iter().rev() {
            match before {
                Some(before) => {
                    self.pending.set(key, before);
                }
                None => self.pending.forget(&key),
            }
        }
    }

    /// Writes all pending writes to the map atomically.
    ///
    /// # Errors
    /// Fails if the storage cannot apply the changes.
    pub fn commit(&mut self) -> Result<(), M::Error> {
        assert!(self.undo.is_none(), "a transaction is committed whole or not at all");
        self.pending_bytes = 0;
        if self.pending.is_empty() {
            return Ok(());
        }
        self.base.commit(mem::take(&mut self.pending))
    }

    /// Discards all pending writes, and a transaction that an error has interrupted.
    pub fn forget_pending(&mut self) {
        (self.pending, self.pending_bytes, self.undo) = Default::default();
    }

    /// Same as [`OrderedMap::scan`], including the pending writes.
    ///
    /// # Errors
    /// Fails if the storage cannot be read, or detects damage.
    pub fn scan(
        &self,
        from: &[u8],
        to: Option<&[u8]>,
        visit: &mut dyn FnMut(&Bytes, &Bytes) -> ControlFlow<()>,
    ) -> Result<(), M::Error> {
        self.scan_with_removed(from, to, &mut skip_removed(visit))
    }

    /// Same as [`OrderedMap::scan_with_removed`], including the pending writes.
    ///
    /// # Errors
    /// Fails if the storage cannot be read, or detects damage.
    pub fn scan_with_removed(
        &self,
        from: &[u8],
        to: Option<&[u8]>,
        visit: VisitWrite<'_>,
    ) -> Result<(), M::Error> {
        // The cache is taken out meanwhile, because `visit` may scan too.
        let Some((to, mut scanned)) = to.and_then(|to| Some((to, self.scanned.take()?))) else {
            return self.scan_merged(from, to, visit);
        };
        scanned.scan((from, to), &|from, to, visit| self.scan_merged(from, Some(to), visit), visit)?;
        self.scanned.replace(Some(scanned));
        Ok(())
    }

    fn scan_merged(&self, from: &[u8], to: Option<&[u8]>, visit: VisitWrite<'_>) -> Result<(), M::Error> {
        let mut pending = self.pending.range(from, to).peekable();
        if pending.peek().is_none() {
            return self.base.scan_with_removed(from, to, visit);
        }
        let mut merge = |key: &Bytes, value: Option<&Bytes>| {
            while let Some((before, change)) = pending.next_if(|(over, _)| *over < key) {
                visit(before, change)?;
            }
            visit(key, pending.next_if(|(over, _)| *over == key).map_or(value, |(_, change)| change))
        };
        let mut flow = ControlFlow::Continue(());
        self.base.scan_with_removed(from, to, &mut |key, value| {
            flow = merge(key, value);
            flow
        })?;
        if flow.is_continue() {
            let _ = pending.try_for_each(|(key, change)| visit(key, change));
        }
        Ok(())
    }
}
