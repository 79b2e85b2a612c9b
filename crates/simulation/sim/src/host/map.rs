//! The state of a simulated machine: the server's storage engine on simulated files.
//!
//! A [model](model::Model) receives the same commits, and is compared with the result of every read. Checkers
//! read only the model, so they neither meet damage nor change the engine's caches.

mod faults;
mod model;
#[cfg(test)]
mod tests;
mod view;

pub(crate) use faults::StateCrash;

use bytes::Bytes;
use model::{Model, Pairs};
use std::cell::{Ref, RefCell, RefMut};
use std::ops::ControlFlow;
use std::rc::Rc;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;
use synod_engine::simulated::{SimFiles, SimScheduler};
use synod_engine::{FileMap, Scheduler, StateError, StateOptions, WorkDone};
use synod_protocols::Rng;
use synod_protocols::log::Ticket;
use synod_replica::StagingStep;
use synod_replica::map::{AnyMap, OrderedMap, StateMap, View, VisitWrite, WriteBatch, skip_removed};
use synod_service::KEY_PREFIXES;
use view::{Mismatch, SimView};

/// Shared handle to a machine's state. The files outlive the state machine that uses them.
#[derive(Clone)]
pub(crate) struct SimMap(Rc<RefCell<Storage>>);

struct Storage {
    files: Arc<SimFiles>,
    options: StateOptions,
    rng: Rng,
    /// `None` while the machine is down.
    engine: Option<Engine>,
    model: Model,
    /// True while only checkers read the map.
    is_observed: bool,
    /// True if the host runs the engine's jobs. Otherwise each call does its work at once.
    is_scheduled: bool,
    /// True if a fault has deleted files, or a disk has lied, so that the engine may open empty.
    may_be_empty: bool,
    mismatch: Mismatch,
    /// True if a commit has waited for a flush, since the host last asked.
    has_waited: bool,
}

/// The part of a state that a crash ends.
struct Engine {
    map: FileMap,
    scheduler: Arc<SimScheduler>,
    /// The running request to persist, and the sequence number that it covers.
    persisting: Option<(Ticket, u64)>,
    /// Pairs received so far of another member's snapshot.
    staged: Pairs,
    /// The state at the start of the running repair.
    quarantined: Option<SimView>,
}

impl SimMap {
    /// Creates an empty state with the sizes of a server.
    pub(crate) fn new() -> SimMap {
        SimMap::with_options(StateOptions { cache_bytes: 64 << 10, ..StateOptions::default() }, Rng::new(0))
    }

    pub(crate) fn with_options(options: StateOptions, rng: Rng) -> SimMap {
        SimMap(Rc::new(RefCell::new(Storage {
            files: Arc::default(),
            options,
            rng,
            engine: None,
            model: Model::default(),
            is_observed: false,
            is_scheduled: false,
            may_be_empty: false,
            mismatch: Mismatch::default(),
            has_waited: false,
        })))
    }

    /// Returns an empty state with the same options.
    pub(crate) fn blank(&self) -> SimMap {
        let storage = self.0.borrow();
        SimMap::with_options(storage.options, storage.rng.clone())
    }

    /// Copies the files, which lack the commits that are only in memory.
    pub(crate) fn copy(&self) -> SimMap {
        let copy = self.blank();
        let Storage { files, model, may_be_empty, .. } = &*self.0.borrow();
        let mut storage = copy.0.borrow_mut();
        storage.files = Arc::new(files.copy());
        storage.model = model.clone();
        storage.may_be_empty = *may_be_empty;
        drop(storage);
        copy
    }

    /// Starts the engine unless it runs, and returns the map for a state machine.
    pub(crate) fn open(&self) -> Result<AnyMap, StateError> {
        self.0.borrow_mut().open(Duration::ZERO)?;
        Ok(AnyMap::new(self.clone()))
    }

    /// Same as [`SimMap::open`], for a host that runs the jobs. Their clock then shows `now`.
    pub(crate) fn open_scheduled(&self, now: Duration) -> Result<AnyMap, StateError> {
        let mut storage = self.0.borrow_mut();
        storage.engine = None;
        storage.open(now)?;
        storage.is_scheduled = true;
        Ok(AnyMap::new(self.clone()))
    }

    /// Returns the engine, which must run.
    pub(crate) fn engine(&self) -> RefMut<'_, FileMap> {
        RefMut::map(self.0.borrow_mut(), |storage| &mut storage.engine_mut().map)
    }

    /// Returns the scheduler of the engine, if that runs.
    pub(crate) fn scheduler(&self) -> Option<Ref<'_, SimScheduler>> {
        Ref::filter_map(self.0.borrow(), |storage| storage.engine.as_ref().map(|it| &*it.scheduler)).ok()
    }

    pub(crate) fn files(&self) -> Ref<'_, SimFiles> {
        Ref::map(self.0.borrow(), |storage| &*storage.files)
    }

    pub(crate) fn work_done(&self) -> WorkDone {
        self.0.borrow().engine.as_ref().map(|engine| engine.map.work_done()).unwrap_or_default()
    }

    /// Directs all reads to the model while `is_observed`.
    pub(crate) fn set_observed(&self, is_observed: bool) {
        self.0.borrow_mut().is_observed = is_observed;
    }

    /// Returns a digest of the replicated pairs. It does not depend on the order of writes.
    pub(crate) fn digest(&self) -> u64 {
        self.0.borrow().model.digest
    }

    /// Returns the first key with this prefix.
    pub(crate) fn first_key(&self, prefix: &[u8]) -> Option<Bytes> {
        let storage = self.0.borrow();
        model::range(&storage.model.pairs, prefix, None)
            .next()
            .map(|(key, _)| key.clone())
            .filter(|key| key.starts_with(prefix))
    }

    /// Returns the completed requests to persist.
    pub(crate) fn take_persisted(&self) -> Vec<Ticket> {
        self.scheduler().map(|scheduler| scheduler.take_persisted()).unwrap_or_default()
    }

    /// True if a commit has waited for a flush since the last call.
    pub(crate) fn take_has_waited(&self) -> bool {
        std::mem::take(&mut self.0.borrow_mut().has_waited)
    }

    /// Describes a wrong result of the engine since the last call.
    pub(crate) fn take_mismatch(&self) -> Option<String> {
        self.0.borrow().mismatch.take()
    }
}

impl Storage {
    fn open(&mut self, now: Duration) -> Result<(), StateError> {
        if self.engine.is_some() {
            return Ok(());
        }
        let scheduler = Arc::new(SimScheduler::new(Rng::new(self.rng.next()), now));
        let map = FileMap::open(
            self.files.clone(),
            scheduler.clone(),
            KEY_PREFIXES,
            self.options,
            self.rng.next(),
        )?;
        match map.stored_sequence() {
            None => self.model = Model::default(),
            Some(0) if self.may_be_empty => self.model = Model::default(),
            Some(sequence) => self.revert_model(sequence),
        }
        self.engine =
            Some(Engine { map, scheduler, persisting: None, staged: Pairs::new(), quarantined: None });
        Ok(())
    }

    fn engine(&self) -> &Engine {
        self.engine.as_ref().expect("only a running machine uses its state")
    }

    fn engine_mut(&mut self) -> &mut Engine {
        self.engine.as_mut().expect("only a running machine uses its state")
    }

    fn revert_model(&mut self, sequence: u64) {
        if let Err(why) = self.model.revert_to(sequence) {
            self.report(why);
        }
    }

    /// Holds the engine to its word: what it calls stored must survive every crash.
    fn note_stored(&mut self) {
        let map = &self.engine().map;
        if !self.files.has_lied()
            && !map.is_damaged()
            && let Some(sequence) = map.stored_sequence()
        {
            self.model.make_durable(sequence);
        }
    }

    fn report(&self, why: String) {
        self.mismatch.report(why);
    }

    /// Returns a view of the model, whose reads are compared with `files`.
    fn view(&self, files: Option<View>) -> SimView {
        SimView {
            pairs: Arc::clone(&self.model.pairs),
            files,
            is_scheduled: self.is_scheduled,
            mismatch: self.mismatch.clone(),
        }
    }

    fn commit(&mut self, writes: WriteBatch) -> Result<(), StateError> {
        let Engine { map, scheduler, .. } = self.engine_mut();
        let before = map.sequence();
        let begun = scheduler.now();
        let result = map.commit(writes.clone());
        let sequence = map.sequence();
        self.has_waited |= scheduler.now() > begun;
        if sequence > before {
            self.model.commit(sequence, writes.into_writes());
        }
        self.note_stored();
        result
    }
}

impl OrderedMap for SimMap {
    type Error = StateError;

    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StateError> {
        let storage = self.0.borrow();
        if storage.is_observed {
            return Ok(storage.model.pairs.get(key).cloned());
        }
        storage
            .engine()
            .map
            .get(key)
            .inspect(|found| storage.mismatch.check_get(&storage.model.pairs, key, found))
    }

    fn scan(
        &self,
        from: &[u8],
        to: Option<&[u8]>,
        visit: &mut dyn FnMut(&Bytes, &Bytes) -> ControlFlow<()>,
    ) -> Result<(), StateError> {
        self.scan_with_removed(from, to, &mut skip_removed(visit))
    }

    fn scan_with_removed(
        &self,
        from: &[u8],
        to: Option<&[u8]>,
        visit: VisitWrite<'_>,
    ) -> Result<(), StateError> {
        let storage = self.0.borrow();
        let mut expected = model::range(&storage.model.pairs, from, to);
        if storage.is_observed {
            let _ = expected.try_for_each(|(key, value)| visit(key, Some(value)));
            return Ok(());
        }
        storage.mismatch.check_scan(
            expected,
            |visit| storage.engine().map.scan_with_removed(from, to, visit),
            visit,
        )
    }

    fn commit(&mut self, writes: WriteBatch) -> Result<(), StateError> {
        self.0.borrow_mut().commit(writes)
    }
}

impl StateMap for SimMap {
    fn view(&self) -> View {
        let storage = self.0.borrow();
        let files = (!storage.is_observed).then(|| storage.engine().map.view());
        View::new(storage.view(files))
    }

    fn get_cached(&self, key: &[u8]) -> Poll<Result<Option<Bytes>, StateError>> {
        let storage = self.0.borrow();
        if storage.is_observed {
            return Poll::Ready(self.get(key));
        }
        let found = storage.engine().map.get_cached(key);
        if let Poll::Ready(Ok(found)) = &found {
            storage.mismatch.check_get(&storage.model.pairs, key, found);
        }
        found
    }

    fn scan_cached(
        &self,
        from: &[u8],
        to: Option<&[u8]>,
        visit: VisitWrite<'_>,
    ) -> Poll<Result<(), StateError>> {
        let storage = self.0.borrow();
        if storage.is_observed {
            return Poll::Ready(self.scan_with_removed(from, to, visit));
        }
        // A miss is an error without a cause.
        let scan = |visit: VisitWrite<'_>| match storage.engine().map.scan_cached(from, to, visit) {
            Poll::Ready(result) => result.map_err(Some),
            Poll::Pending => Err(None),
        };
        let result = storage.mismatch.check_scan(model::range(&storage.model.pairs, from, to), scan, visit);
        result.map_or_else(
            |error| error.map_or(Poll::Pending, |error| Poll::Ready(Err(error))),
            |()| Poll::Ready(Ok(())),
        )
    }

    fn damage(&self) -> Option<String> {
        self.0.borrow().engine.as_ref()?.map.damage()
    }

    fn revert(&mut self) -> Result<(), StateError> {
        let storage = &mut *self.0.borrow_mut();
        storage.engine_mut().map.revert()?;
        storage.revert_model(storage.engine().map.sequence());
        Ok(())
    }

    /// Scales the room to a server's buffer, because the replica compares it with a constant.
    fn room_bytes(&self) -> usize {
        let storage = self.0.borrow();
        let factor = StateOptions::default().buffer_bytes / storage.options.buffer_bytes;
        storage.engine().map.room_bytes().saturating_mul(factor as usize)
    }

    fn persist(&mut self, ticket: Ticket) -> Result<(), StateError> {
        let mut storage = self.0.borrow_mut();
        let engine = storage.engine_mut();
        engine.persisting = Some((ticket, engine.map.sequence()));
        engine.map.persist(ticket)?;
        if !storage.is_scheduled {
            storage.engine_mut().map.store_all()?;
        }
        Ok(())
    }

    fn persisted(&mut self, ticket: Ticket) {
        let storage = &mut *self.0.borrow_mut();
        let Engine { map, persisting, .. } = storage.engine_mut();
        let Some((_, sequence)) = persisting.take_if(|(asked, _)| *asked == ticket) else { return };
        if map.stored_sequence() < Some(sequence) {
            storage.report(format!("commit {sequence} is acknowledged as durable, but is not stored"));
        }
    }

    fn stage(&mut self, first: bool, pairs: Vec<(Bytes, Bytes)>) -> Result<(), StateError> {
        let mut storage = self.0.borrow_mut();
        let engine = storage.engine_mut();
        if first {
            engine.staged.clear();
        }
        engine.staged.extend(pairs.iter().cloned());
        engine.map.stage(first, pairs)
    }

    fn poll_staging(&mut self, next: StagingStep) -> Result<bool, StateError> {
        let mut storage = self.0.borrow_mut();
        if !storage.is_scheduled {
            storage.engine().scheduler.wait();
        }
        storage.engine_mut().map.poll_staging(next)
    }

    fn unstage(&mut self) {
        self.engine().unstage();
    }

    fn install(&mut self, writes: WriteBatch) -> Result<(), StateError> {
        let storage = &mut *self.0.borrow_mut();
        let engine = storage.engine_mut();
        engine.map.install(writes.clone())?;
        engine.persisting = None;
        engine.quarantined = None;

        let sequence = engine.map.sequence();
        let staged = std::mem::take(&mut engine.staged).into_iter().map(|(key, value)| (key, Some(value)));
        let removed = Vec::from_iter(storage.model.pairs.keys().map(|key| (key.clone(), None)));
        storage.model.commit(sequence, removed.into_iter().chain(staged).chain(writes.into_writes()));
        storage.note_stored();
        Ok(())
    }
}
