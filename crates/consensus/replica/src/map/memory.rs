//! State of a member in memory, for tests and measurements.

use super::{MemoryMap, OrderedMap, StateMap, View, WriteBatch};
use bytes::Bytes;
use std::cell::Cell;
use std::convert::Infallible;
use std::ops::ControlFlow;
use std::rc::Rc;
use synod_protocols::log::Ticket;

/// A [`StateMap`] in memory. A crash loses all of it.
#[derive(Debug, Default)]
pub struct MemoryState {
    map: MemoryMap,
    staged: WriteBatch,
    written_bytes: Rc<Cell<u64>>,
}

impl MemoryState {
    /// Creates an empty state that adds the size of each committed key and value to `written_bytes`.
    pub fn counting(written_bytes: Rc<Cell<u64>>) -> MemoryState {
        MemoryState { written_bytes, ..MemoryState::default() }
    }
}

impl OrderedMap for MemoryState {
    type Error = Infallible;

    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Infallible> {
        self.map.get(key)
    }

    fn scan(
        &self,
        from: &[u8],
        to: Option<&[u8]>,
        visit: &mut dyn FnMut(&Bytes, &Bytes) -> ControlFlow<()>,
    ) -> Result<(), Infallible> {
        self.map.scan(from, to, visit)
    }

    fn commit(&mut self, writes: WriteBatch) -> Result<(), Infallible> {
        let bytes: usize = writes.iter().map(|(key, value)| key.len() + value.map_or(0, Bytes::len)).sum();
        self.written_bytes.set(self.written_bytes.get() + bytes as u64);
        self.map.commit(writes)
    }
}

impl StateMap for MemoryState {
    /// Copies the pairs, which is fast enough for tests.
    fn view(&self) -> View {
        View::new(self.map.clone())
    }

    fn persist(&mut self, _: Ticket) -> Result<(), Infallible> {
        Ok(())
    }

    fn stage(&mut self, first: bool, pairs: Vec<(Bytes, Bytes)>) -> Result<(), Infallible> {
        if first {
            self.unstage();
        }
        pairs.into_iter().for_each(|(key, value)| self.staged.put(key, value));
        Ok(())
    }

    fn unstage(&mut self) {
        self.staged = WriteBatch::default();
    }

    fn install(&mut self, writes: WriteBatch) -> Result<(), Infallible> {
        self.map = MemoryMap::new();
        let staged = std::mem::take(&mut self.staged);
        self.commit(staged)?;
        self.commit(writes)
    }
}
