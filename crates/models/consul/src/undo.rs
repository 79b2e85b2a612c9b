//! Old values for reads in progress, so that all parts of a long read see one state.
//!
//! The model has no history. While a reader holds a [`Snapshot`], commands record what they overwrite.

use bytes::Bytes;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::rc::{Rc, Weak};
use synod_replica::model::{ModelError, Table};

/// Maximum memory of the old values, in bytes. Beyond it, all snapshots are lost.
const BYTES_MAX: usize = 16 << 20;
/// Approximate memory of an old value besides its bytes and its key.
const ENTRY_BYTES: usize = 256;

/// The model's side of the snapshots. The old values are freed with the last of them.
#[derive(Debug, Default)]
pub(crate) struct UndoLog(RefCell<Weak<RefCell<OldValues>>>);

/// The keys, sessions and catalog at one moment. It does not cover marks and locks.
#[derive(Debug)]
pub(crate) struct Snapshot {
    old: Rc<RefCell<OldValues>>,
    number: u64,
}

#[derive(Debug, Default)]
struct OldValues {
    by_key: BTreeMap<Bytes, Vec<OldValue>>,
    last_snapshot: u64,
    bytes: usize,
    is_lost: bool,
}

#[derive(Debug)]
struct OldValue {
    /// The last snapshot before the value was replaced.
    snapshot: u64,
    value: Option<Bytes>,
}

impl UndoLog {
    pub(crate) fn snapshot(&self) -> Snapshot {
        let old = self.0.borrow().upgrade().unwrap_or_default();
        self.0.replace(Rc::downgrade(&old));
        let number = old.borrow().last_snapshot + 1;
        old.borrow_mut().last_snapshot = number;
        Snapshot { old, number }
    }

    /// Keeps the value of a key that is about to change, if a snapshot needs it.
    pub(crate) fn record(&mut self, table: &Table, key: &[u8]) -> Result<(), ModelError> {
        let Some(shared) = self.0.get_mut().upgrade() else { return Ok(()) };
        let mut old = shared.borrow_mut();
        let snapshot = old.last_snapshot;
        if old.by_key.get(key).and_then(|values| value_at(values, snapshot)).is_none() {
            // A slice would keep a whole buffer of the storage in memory.
            let value = table.get(key)?.map(|value| Bytes::copy_from_slice(&value));
            old.bytes += ENTRY_BYTES + key.len() + value.as_ref().map_or(0, Bytes::len);
            old.by_key.entry(Bytes::copy_from_slice(key)).or_default().push(OldValue { snapshot, value });
        }
        if old.bytes > BYTES_MAX {
            drop(old);
            self.lose();
        }
        Ok(())
    }

    /// Ends all snapshots.
    pub(crate) fn lose(&mut self) {
        if let Some(old) = self.0.take().upgrade() {
            old.replace(OldValues { is_lost: true, ..OldValues::default() });
        }
    }
}

impl Snapshot {
    pub(crate) fn is_lost(&self) -> bool {
        self.old.borrow().is_lost
    }

    pub(crate) fn get(&self, table: &Table, key: &[u8]) -> Result<Option<Bytes>, ModelError> {
        match self.old.borrow().by_key.get(key).and_then(|values| value_at(values, self.number)) {
            Some(old) => Ok(old.value.clone()),
            None => table.get(key),
        }
    }

    /// Same as [`Table::scan_from`].
    pub(crate) fn scan(
        &self,
        table: &Table,
        prefix: &[u8],
        from: &[u8],
        visit: &mut dyn FnMut(Bytes, &Bytes) -> ControlFlow<()>,
    ) -> Result<(), ModelError> {
        let old = self.old.borrow();
        let changed = old.by_key.range(Bytes::copy_from_slice(from.max(prefix))..);
        let mut changed = changed
            .take_while(|(key, _)| key.starts_with(prefix))
            .map(|(key, values)| (key, value_at(values, self.number)))
            .peekable();
        let mut visit = |key: &Bytes, old: Option<&OldValue>, current: Option<&Bytes>| {
            let value = old.map_or(current, |old| old.value.as_ref());
            value.map_or(ControlFlow::Continue(()), |value| visit(key.clone(), value))
        };

        let mut merge = |key: &Bytes, value: &Bytes| {
            while let Some((removed, old)) = changed.next_if(|(other, _)| *other < key) {
                visit(removed, old, None)?;
            }
            visit(key, changed.next_if(|(other, _)| *other == key).and_then(|(_, old)| old), Some(value))
        };
        let mut flow = ControlFlow::Continue(());
        table.scan_from(prefix, from, &mut |key, value| {
            flow = merge(&key, value);
            flow
        })?;
        if flow.is_continue() {
            let _ = changed.try_for_each(|(removed, old)| visit(removed, old, None));
        }
        Ok(())
    }
}

/// Returns the value that a snapshot sees, unless that is the current one.
fn value_at(values: &[OldValue], snapshot: u64) -> Option<&OldValue> {
    values.get(values.partition_point(|old| old.snapshot < snapshot))
}
