//! Views of a simulated state, and the comparison of all reads with the model.

use super::model::{self, Pairs};
use bytes::Bytes;
use std::ops::ControlFlow;
use std::sync::{Arc, Mutex};
use std::task::Poll;
use synod_replica::map::{Frozen, MapError, OrderedMap, StateMap, View, VisitWrite};

/// A view of the model, and of the engine unless a checker has opened it.
pub(super) struct SimView {
    pub(super) pairs: Arc<Pairs>,
    pub(super) files: Option<View>,
    /// True if the host runs the engine's jobs. Otherwise each read is made at once.
    pub(super) is_scheduled: bool,
    pub(super) mismatch: Mismatch,
}

/// The first difference between the engine and the model.
#[derive(Clone, Default)]
pub(super) struct Mismatch(Arc<Mutex<Option<String>>>);

impl Frozen for SimView {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, MapError> {
        let Some(files) = &self.files else { return Ok(self.pairs.get(key).cloned()) };
        files.get(key).inspect(|found| self.mismatch.check_get(&self.pairs, key, found))
    }

    fn get_cached(&self, key: &[u8]) -> Poll<Result<Option<Bytes>, MapError>> {
        let Some(files) = &self.files else { return Poll::Ready(self.get(key)) };
        files
            .get_cached(key)
            .map(|read| read.inspect(|found| self.mismatch.check_get(&self.pairs, key, found)))
    }

    fn scan(&self, from: &[u8], to: Option<&[u8]>, visit: VisitWrite<'_>) -> Result<(), MapError> {
        let mut expected = model::range(&self.pairs, from, to);
        let Some(files) = &self.files else {
            let _ = expected.try_for_each(|(key, value)| visit(key, Some(value)));
            return Ok(());
        };
        self.mismatch.check_scan(expected, |visit| files.scan_with_removed(from, to, visit), visit)
    }

    fn spawn(&self, read: Box<dyn FnOnce() + Send>) {
        match &self.files {
            Some(files) if self.is_scheduled => _ = files.spawn(read),
            _ => read(),
        }
    }
}

impl Mismatch {
    pub(super) fn report(&self, why: String) {
        self.0.lock().expect("a simulation has one thread").get_or_insert(why);
    }

    pub(super) fn take(&self) -> Option<String> {
        self.0.lock().expect("a simulation has one thread").take()
    }

    /// Compares the result of a read with the model.
    pub(super) fn check_get(&self, pairs: &Pairs, key: &[u8], found: &Option<Bytes>) {
        let expected = pairs.get(key);
        if found.as_ref() != expected {
            self.report(format!("the key `{}` has {found:?} instead of {expected:?}", key.escape_ascii()));
        }
    }

    /// Runs a scan, and compares its pairs with those of the model.
    pub(super) fn check_scan<'a, E>(
        &self,
        mut expected: impl Iterator<Item = (&'a Bytes, &'a Bytes)>,
        scan: impl FnOnce(VisitWrite<'_>) -> Result<(), E>,
        visit: VisitWrite<'_>,
    ) -> Result<(), E> {
        let mut flow = ControlFlow::Continue(());
        scan(&mut |key, value| {
            if let Some(value) = value {
                let next = expected.next();
                if next != Some((key, value)) {
                    self.report(format!("a scan has found {:?} instead of {next:?}", (key, value)));
                }
            }
            flow = visit(key, value);
            flow
        })?;
        if let Some(missed) = expected.next().filter(|_| flow.is_continue()) {
            self.report(format!("a scan has missed {missed:?}"));
        }
        Ok(())
    }
}
