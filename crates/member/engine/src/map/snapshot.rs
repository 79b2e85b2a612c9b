//! Snapshots for other members: views for sending the state, and staging for receiving it.
//!
//! A received state is staged in new files beside the current ones. Installing it writes a root that names
//! only those. Neither step reads the current state, so both work while it is damaged.

use super::{FileMap, borrowed};
use crate::error::StateError;
use crate::host::Job;
use crate::jobs::{Jobs, View, Work, nothing_staged};
use crate::tree::Stored;
use crate::tree::memtable::Memtable;
use bytes::Bytes;
use std::mem;
use std::ops::ControlFlow;
use std::sync::{Arc, mpsc};
use synod_protocols::log::Ticket;
use synod_replica::StagingStep;
use synod_replica::map::{StateMap, VisitWrite, WriteBatch};

/// Size of the runs in which staged pairs are stored, in bytes.
pub(super) const STAGE_BYTES: u64 = 16 << 20;
/// Size of the newest memtable up to which a view copies its index, in bytes. A larger one is frozen, because
/// the copy would delay the member. This also limits the number of frozen memtables that reads search.
pub(super) const VIEW_COPY_BYTES_MAX: u64 = 4 << 20;

/// An immutable view of the pairs after a commit.
pub struct FileView {
    /// `None` only while the view is being dropped.
    pairs: Option<Arc<View>>,
    jobs: Arc<Jobs>,
}

impl Drop for FileView {
    /// Lets the flush job drop the pairs. If that has ended, drops them here.
    fn drop(&mut self) {
        self.jobs.give(Work::Free(Box::new(self.pairs.take())));
    }
}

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
    /// Returns the memtables whose flush has not begun, newest first, for a job.
    pub(crate) fn share_unsealed(&mut self) -> Vec<Arc<Memtable>> {
        if self.memtable.bytes() as u64 > self.tree().dir.scale.of(VIEW_COPY_BYTES_MAX) {
            self.freeze();
        }
        std::iter::once(Arc::new(self.memtable.clone())).chain(self.frozen.iter().rev().cloned()).collect()
    }

    /// Discards a received state after an error, so that it cannot be installed without one of its parts.
    fn abandon_staging(&mut self, error: &StateError) {
        self.tree().current().damage.note(error);
        self.unstage();
    }
}

impl StateMap for FileMap {
    type View = FileView;

    fn view(&mut self) -> Result<FileView, StateError> {
        self.settle(false)?;
        let mut memtables = self.share_unsealed();
        // The tables may already contain the sealed memtables. That does no harm: memtables take precedence.
        memtables.extend(self.sealed.iter().rev().cloned());
        let pairs = self.jobs.shared.read_ahead.open(memtables, self.tree().current(), self.tree().dir.scale);
        self.jobs.shared.wake(Job::ReadAhead);
        Ok(FileView { pairs: Some(pairs), jobs: Arc::clone(&self.jobs) })
    }

    fn scan_view(&self, view: &FileView, from: &[u8], visit: VisitWrite<'_>) -> Result<(), StateError> {
        let Some(pairs) = &view.pairs else { return Ok(()) };
        let mut bytes = 0;
        let result = pairs.scan(from, &self.visited, &mut |key, value| {
            // Do not count the last pair of the previous part, or the first one of the next.
            visit(key, value)?;
            bytes += if key == from { 0 } else { key.len() + value.map_or(0, Bytes::len) };
            ControlFlow::Continue(())
        });
        if pairs.on_read(bytes) {
            self.jobs.shared.wake(Job::ReadAhead);
        }
        result
    }

    fn get_in_view(&self, view: &FileView, key: &[u8]) -> Result<Option<Bytes>, StateError> {
        let Some(pairs) = &view.pairs else { return Ok(None) };
        self.visited.set(self.visited.get() + 1);
        match pairs.memtables.iter().find_map(|memtable| memtable.get(key)) {
            Some(record) => Ok(record.shared_value()),
            None => pairs.version.get(key),
        }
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
        self.gaps.get_mut().clear();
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
