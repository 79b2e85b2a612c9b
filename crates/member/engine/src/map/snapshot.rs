//! The map as a replica's state: views, persistence, and staging for a state from another member.
//!
//! A received state is staged in new files beside the current ones. Installing it writes a root that names
//! only those. Neither step reads the current state, so both work while it is damaged.

use super::view::FileView;
use super::{FileMap, borrowed};
use crate::error::StateError;
use crate::jobs::{Jobs, Work, nothing_staged};
use crate::lock;
use crate::tree::Stored;
use crate::tree::file::Caching;
use crate::tree::memtable::Memtable;
use bytes::Bytes;
use std::mem;
use std::sync::{Arc, Mutex, mpsc};
use std::task::Poll;
use synod_protocols::log::Ticket;
use synod_replica::StagingStep;
use synod_replica::map::{StateMap, View, VisitWrite, WriteBatch};

/// Size of the runs in which staged pairs are stored, in bytes.
pub(super) const STAGE_BYTES: u64 = 16 << 20;

/// A received state that is not installed yet.
#[derive(Default)]
pub(crate) struct Staging {
    memtable: Memtable,
    /// The run that is being stored.
    storing: Option<mpsc::Receiver<Stored>>,
    /// True if all parts have arrived. The state is then installed or discarded as soon as the disk allows.
    pub(crate) is_complete: bool,
}

impl Staging {
    /// Waits until the current run is stored.
    fn settle(&mut self, jobs: &Jobs) -> Stored {
        self.storing.take().map_or(Ok(()), |stored| jobs.wait_for(&stored))
    }

    /// True while a run is being stored. Returns the error of a run that has failed, or is stuck.
    fn is_storing(&mut self, jobs: &Jobs) -> Result<bool, StateError> {
        match self.storing.as_ref().map(mpsc::Receiver::try_recv) {
            Some(Err(mpsc::TryRecvError::Empty)) if !jobs.shared.tree.progress.is_stuck() => return Ok(true),
            Some(Ok(result)) => {
                self.storing = None;
                result?;
            }
            _ => self.settle(jobs)?,
        }
        Ok(false)
    }

    /// Starts to store the gathered pairs as the next run, after the current one.
    fn store(&mut self, jobs: &Jobs) -> Stored {
        self.settle(jobs)?;
        let (done, stored) = mpsc::channel();
        self.storing = Some(stored);
        jobs.give(Work::Stage(mem::take(&mut self.memtable), done));
        Ok(())
    }

    /// Stores a run if one is due. Returns true if the step `next` would not wait for a run.
    fn poll(&mut self, next: StagingStep, jobs: &Jobs) -> Result<bool, StateError> {
        self.is_complete = next == StagingStep::Install;
        let run_bytes = jobs.shared.tree.dir.scale.of(STAGE_BYTES) as usize;
        let has_run = match next {
            // One run is gathered while the previous one is stored.
            StagingStep::Stage if self.memtable.bytes() < run_bytes => return Ok(true),
            StagingStep::Stage | StagingStep::Install => !self.memtable.is_empty(),
            StagingStep::Unstage => false,
        };
        if self.is_storing(jobs)? {
            return Ok(false);
        }
        if has_run {
            self.store(jobs)?;
        }
        Ok(!has_run || next == StagingStep::Stage)
    }

    /// Stores the remaining pairs and `writes`, and waits until they are the durable state.
    fn install(mut self, writes: &WriteBatch, sequence: u64, jobs: &Jobs) -> Stored {
        self.store(jobs)?;
        self.settle(jobs)?;
        let mut memtable = Memtable::default();
        memtable.write(&mut borrowed(writes));
        memtable.sequence = sequence;
        let (done, installed) = mpsc::channel();
        jobs.give(Work::Install(memtable, done));
        jobs.wait_for(&installed)
    }
}

impl FileMap {
    /// Discards a received state after an error, so that it cannot be installed without one of its parts.
    fn abandon_staging(&mut self, error: &StateError) {
        self.tree().current().damage.note(error);
        self.unstage();
    }
}

impl StateMap for FileMap {
    fn view(&self) -> View {
        View::new(FileView::of(self))
    }

    fn get_cached(&self, key: &[u8]) -> Poll<Result<Option<Bytes>, StateError>> {
        pending_if_uncached(self.get_with(key, Caching::Only))
    }

    fn scan_cached(
        &self,
        from: &[u8],
        to: Option<&[u8]>,
        visit: VisitWrite<'_>,
    ) -> Poll<Result<(), StateError>> {
        pending_if_uncached(self.scan_with((from, to), Caching::Only, visit))
    }

    fn damage(&self) -> Option<String> {
        self.tree().damage()
    }

    /// Also keeps the commits whose flush has begun, because they may be durable.
    fn revert(&mut self) -> Result<(), StateError> {
        let kept = self.persisting.map_or(0, |(_, frozen)| frozen);
        let discarded = (mem::take(&mut self.memtable), self.frozen.split_off(kept));
        self.free(discarded);
        let newest = self.immutable_memtables().next().map(|memtable| memtable.sequence);
        self.sequence = newest.unwrap_or(self.tree().current().sequence);
        self.row_cache.get_mut().clear();
        // Removed pairs may be back. Existing views keep the old gaps.
        let gaps = lock(&self.gaps).emptied(self.sequence);
        self.gaps = Arc::new(Mutex::new(gaps));
        Ok(())
    }

    fn room_bytes(&self) -> usize {
        if self.is_damaged() {
            return self.free_bytes();
        }
        if self.sealed.is_empty() {
            // The newest memtable can be sealed when it is full.
            return usize::MAX;
        }
        self.memtable_bytes_max().saturating_sub(self.unsealed_bytes()).min(self.free_bytes())
    }

    fn persist(&mut self, ticket: Ticket) -> Result<(), StateError> {
        self.freeze();
        self.persisting = Some((ticket, self.frozen.len()));
        self.settle(false)?;
        self.maybe_persist();
        Ok(())
    }

    fn stage(&mut self, first: bool, pairs: Vec<(Bytes, Bytes)>) -> Result<(), StateError> {
        if first {
            self.unstage();
            self.staging = Some(Staging::default());
            self.jobs.hurry();
        }
        let Some(staging) = &mut self.staging else { return Ok(()) };
        staging.memtable.write(&mut pairs.iter().map(|(key, value)| (&key[..], Some(&value[..]))));
        Ok(())
    }

    fn poll_staging(&mut self, next: StagingStep) -> Result<bool, StateError> {
        let Some(staging) = &mut self.staging else { return Ok(true) };
        let polled = staging.poll(next, &self.jobs);
        let is_ready = polled.inspect_err(|error| self.abandon_staging(error))?;
        // An installation also waits for a flush of the old state.
        self.settle(false)?;
        Ok(is_ready && (next != StagingStep::Install || self.flushing.is_none()))
    }

    fn unstage(&mut self) {
        self.staging = None;
        self.jobs.give(Work::Unstage);
    }

    fn install(&mut self, writes: WriteBatch) -> Result<(), StateError> {
        let staging = self.staging.take().ok_or_else(nothing_staged)?;
        let installed = staging.install(&writes, self.sequence + 1, &self.jobs);
        installed.inspect_err(|error| self.abandon_staging(error))?;
        // The job works in order, so a flush of the old state has ended.
        (self.flushing, self.persisting) = (None, None);
        let sealed = mem::take(&mut self.sealed);
        self.free(sealed);
        // Nothing has read the new files from the disk yet.
        self.scrub_now();
        self.revert()
    }
}

pub(super) fn pending_if_uncached<T>(result: Result<T, StateError>) -> Poll<Result<T, StateError>> {
    if matches!(result, Err(StateError::Uncached)) { Poll::Pending } else { Poll::Ready(result) }
}
