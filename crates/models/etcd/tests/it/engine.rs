//! A map that keeps removed keys, as a storage engine does.

use bytes::Bytes;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::ops::ControlFlow;
use synod_replica::map::{OrderedMap, VisitWrite, WriteBatch, skip_removed};

#[derive(Default)]
pub(crate) struct Engine {
    pub(crate) entries: BTreeMap<Bytes, Option<Bytes>>,
    /// Number of entries that scans have passed.
    pub(crate) passed: Cell<usize>,
    /// True if a removed entry is dropped after one scan has passed it. Otherwise it stays for ever.
    pub(crate) merges: bool,
    pub(crate) to_drop: RefCell<Vec<Bytes>>,
}

impl OrderedMap for Engine {
    type Error = Infallible;

    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Infallible> {
        Ok(self.entries.get(key).cloned().flatten())
    }

    fn scan(
        &self,
        from: &[u8],
        to: Option<&[u8]>,
        visit: &mut dyn FnMut(&Bytes, &Bytes) -> ControlFlow<()>,
    ) -> Result<(), Infallible> {
        self.scan_with_removed(from, to, &mut skip_removed(visit))
    }

    fn scan_with_removed(
        &self,
        from: &[u8],
        to: Option<&[u8]>,
        visit: VisitWrite<'_>,
    ) -> Result<(), Infallible> {
        let rest = self.entries.range(Bytes::copy_from_slice(from)..);
        let _ = rest.take_while(|(key, _)| to.is_none_or(|to| **key < to)).try_for_each(|(key, value)| {
            self.passed.set(self.passed.get() + 1);
            if self.merges && value.is_none() {
                self.to_drop.borrow_mut().push(key.clone());
            }
            visit(key, value.as_ref())
        });
        Ok(())
    }

    fn commit(&mut self, writes: WriteBatch) -> Result<(), Infallible> {
        for key in self.to_drop.take() {
            self.entries.remove(&key);
        }
        self.entries.extend(writes.into_writes());
        Ok(())
    }
}
