//! The job that flushes memtables, collects the garbage of value files, and writes received states.
//!
//! Only this job adds runs and changes the value files. After an error it stays until the map is dropped,
//! because a damaged state can still be replaced.

use super::flush_schedule::FlushSlot;
use super::merge::{DefragmentationRequest, Request};
use super::reclaim::Survey;
use super::{AT_ONCE, Pause, Prepared, Shared};
use crate::error::StateError;
use crate::host::Job;
use crate::lock;
use crate::tree::Stored;
use crate::tree::file::Kind;
use crate::tree::garbage::Effort;
use crate::tree::memtable::Memtable;
use crate::tree::merge_policy::{self, LEVELS, RUNS_MAX, RUNS_MAX_WITHOUT_ROOM};
use crate::tree::progress::PAIRS_PER_REPORT;
use crate::tree::scan::{self, ALL_KEYS, Scan};
use crate::tree::table::{self, Run, RunWriter};
use crate::tree::values::{ValueFile, ValueFiles};
use crate::tree::version::Version;
use std::any::Any;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, mpsc};
use std::time::Duration;
use synod_protocols::log::Ticket;

/// Interval at which a waiting flush checks the number of unmerged runs.
const RUNS_POLL: Duration = Duration::from_millis(20);
/// Interval at which a flush checks if a full disk has space again.
const FULL_POLL: Duration = Duration::from_secs(1);
/// Maximum pause between two of its attempts.
const FULL_PAUSE_MAX: Duration = Duration::from_secs(60);
/// Pause before a garbage collection that no flush requires.
const COLLECTION_PAUSE: Duration = Duration::from_millis(100);
/// Time without flushes after which the member counts as idle.
const IDLE: Duration = Duration::from_secs(10);

/// A command for the flush job.
pub(crate) enum Work {
    Flush(Flush),
    /// Reports that everything is already stored.
    Nothing(Ticket),
    /// Stores the next part of a state received from another member.
    Stage(Memtable, mpsc::Sender<Stored>),
    /// Discards the staged parts.
    Unstage,
    /// Replaces the state by the staged parts and these writes.
    Install(Memtable, mpsc::Sender<Stored>),
    /// Drops something. A memtable consists of thousands of allocations, which would delay the member.
    Free(Box<dyn Any + Send>),
    /// Is passed on to the merge job, after all earlier flushes.
    Survey(Survey),
    /// Frees the space of dead pairs, even if the gain is small.
    Defragment(DefragmentationRequest),
}

/// Memtables to store atomically, in this member's slot.
pub(crate) struct Flush {
    /// Oldest first.
    pub(crate) memtables: Vec<Arc<Memtable>>,
    pub(crate) ticket: Option<Ticket>,
    pub(crate) slot: Option<FlushSlot>,
    pub(crate) done: mpsc::Sender<Stored>,
}

impl Flush {
    fn bytes(&self) -> u64 {
        self.memtables.iter().map(|memtable| memtable.bytes() as u64).sum()
    }
}

pub(super) struct Flusher {
    shared: Arc<Shared>,
    incoming: mpsc::Receiver<Work>,
    merger: mpsc::Sender<Request>,
    /// Further work waits until this is `None`.
    stage: Option<Stage>,
    /// A flush that has found the disk full, with the time of its next attempt. Other work overtakes it,
    /// because that may free space.
    postponed: Option<(Flush, Duration)>,
    /// The parts of a received state, as unmerged runs. No root names their files.
    staged: Option<Version>,
    /// Effort of the last survey.
    effort: Effort,
    /// Defragmentations that wait for the value files. The merge job continues them.
    defragmentations: Vec<DefragmentationRequest>,
    last_flush: Duration,
    next_collection: Duration,
}

/// The stages of a flush, in the order of execution.
enum Stage {
    /// It waits for its slot, which begins at this time.
    Slot(Flush, Duration),
    /// It writes its files, once the tree has room for another run.
    Write(Flush),
    Publish(Flush, Prepared),
    /// It frees as many bytes as it has added, so that garbage cannot pile up under load.
    Collect(u64),
}

impl Flusher {
    pub(super) fn new(
        shared: Arc<Shared>,
        incoming: mpsc::Receiver<Work>,
        merger: mpsc::Sender<Request>,
    ) -> Flusher {
        let now = shared.tree.now();
        Flusher {
            shared,
            incoming,
            merger,
            stage: None,
            postponed: None,
            staged: None,
            effort: Effort::Normal,
            defragmentations: Vec::new(),
            last_flush: now,
            next_collection: now + COLLECTION_PAUSE,
        }
    }

    pub(super) fn step(&mut self) -> Pause {
        if let Some(stage) = self.stage.take() {
            return self.continue_flush(stage);
        }

        self.shared.tree.progress.begin();
        let now = self.shared.tree.now();
        while let Ok(work) = self.incoming.try_recv() {
            let has_written = matches!(work, Work::Stage(..) | Work::Install(..));
            self.on_work(work, now);
            if let Some(stage) = self.stage.take() {
                return self.continue_flush(stage);
            }
            if has_written {
                return AT_ONCE;
            }
        }
        if let Some(flush) = self.maybe_resume(now) {
            return self.continue_flush(Stage::Write(flush));
        }
        if self.next_collection <= now {
            let pause = self.collect_idly(now);
            self.next_collection = self.shared.tree.now() + pause;
        }
        self.shared.tree.progress.end();
        let pause = self.next_collection.saturating_sub(self.shared.tree.now());
        Some(if self.postponed.is_some() { pause.min(FULL_POLL) } else { pause })
    }

    /// Returns the postponed flush if it may succeed now, or has to end.
    fn maybe_resume(&mut self, now: Duration) -> Option<Flush> {
        let tree = &self.shared.tree;
        let resumed = self.postponed.take_if(|(flush, retry_at)| {
            let must_end =
                self.shared.is_awaited.load(Relaxed) || tree.check_writable(&tree.current()).is_err();
            must_end || (*retry_at <= now && flush.bytes() <= tree.room_bytes())
        });
        resumed.map(|(flush, _)| flush)
    }

    /// The pauses grow, because a quota does not show in the free space, and each attempt takes what is left
    /// from the log.
    fn postpone(&mut self, flush: Flush) -> Pause {
        let now = self.shared.tree.now();
        let since = *lock(&self.shared.full_since).get_or_insert(now);
        self.postponed = Some((flush, now + (now - since).clamp(FULL_POLL, FULL_PAUSE_MAX)));
        AT_ONCE
    }

    fn on_work(&mut self, work: Work, now: Duration) {
        let scheduler = &self.shared.tree.dir.scheduler;
        // Ignore send errors: nobody waits for the result any more.
        match work {
            Work::Flush(flush) => {
                let wait = flush.slot.map_or(Duration::ZERO, |slot| slot.begins_in(scheduler.wall_clock()));
                self.stage = Some(Stage::Slot(flush, now + wait));
            }
            Work::Nothing(ticket) => scheduler.on_persisted(ticket),
            Work::Stage(memtable, done) => _ = done.send(self.stage(memtable)),
            Work::Unstage => self.staged = None,
            Work::Install(writes, done) => _ = done.send(self.install(writes)),
            Work::Free(garbage) => drop(garbage),
            Work::Survey(survey) => {
                self.effort = survey.effort;
                self.tell_merger(Request::Survey(survey));
                self.next_collection = now;
            }
            Work::Defragment(request) => {
                self.defragmentations.retain(DefragmentationRequest::is_wanted);
                self.defragmentations.push(request);
                self.next_collection = now;
            }
        }
    }

    fn continue_flush(&mut self, stage: Stage) -> Pause {
        let tree = &self.shared.tree;
        match stage {
            Stage::Slot(flush, begin) if tree.now() < begin && !self.shared.is_urgent.load(Relaxed) => {
                let pause = begin.saturating_sub(tree.now());
                self.continue_after(pause, Stage::Slot(flush, begin))
            }
            Stage::Slot(flush, _) | Stage::Write(flush) => match self.prepare(&flush) {
                Ok(Some(prepared)) => self.continue_after(Duration::ZERO, Stage::Publish(flush, prepared)),
                Ok(None) => self.continue_after(RUNS_POLL, Stage::Write(flush)),
                Err(error) => self.end_flush(flush, Err(error)),
            },
            Stage::Publish(flush, prepared) => {
                let result = prepared.publish(tree);
                self.end_flush(flush, result)
            }
            Stage::Collect(bytes) => {
                let freed = self.maybe_collect_garbage(Effort::Busy);
                self.stage = freed.filter(|freed| *freed < bytes).map(|freed| Stage::Collect(bytes - freed));
                self.next_collection = self.shared.tree.now() + COLLECTION_PAUSE;
                AT_ONCE
            }
        }
    }

    fn continue_after(&mut self, pause: Duration, stage: Stage) -> Pause {
        self.stage = Some(stage);
        Some(pause)
    }

    /// Writes the files of a flush. Returns `None` if it has to wait for a merge.
    fn prepare(&self, flush: &Flush) -> Result<Option<Prepared>, StateError> {
        let base = self.shared.tree.current();
        self.shared.tree.check_writable(&base)?;
        let runs_max = if self.shared.lacks_room.load(Relaxed) { RUNS_MAX_WITHOUT_ROOM } else { RUNS_MAX };
        if base.unmerged_runs() >= runs_max {
            return Ok(None);
        }
        let written = self.write(&base, &flush.memtables)?;
        Ok(Some(Prepared::new(&base, |version| written.add_to(version))))
    }

    fn end_flush(&mut self, flush: Flush, result: Stored) -> Pause {
        let tree = &self.shared.tree;
        let can_retry = tree.check().is_ok() && !self.shared.is_awaited.load(Relaxed);
        match &result {
            Err(error) if error.is_full() && can_retry => return self.postpone(flush),
            Err(error) => tree.report(&tree.current(), error),
            Ok(()) => {}
        }

        *lock(&self.shared.full_since) = None;
        let ticket = flush.ticket.filter(|_| result.is_ok());
        // Ignore send errors: the map was dropped.
        let _ = flush.done.send(result);
        if let Some(ticket) = ticket {
            tree.dir.scheduler.on_persisted(ticket);
        }
        self.last_flush = tree.now();
        self.shared.wake(Job::Merge);
        self.continue_after(Duration::ZERO, Stage::Collect(flush.bytes()))
    }

    /// Collects some garbage. Returns the pause before the next attempt.
    fn collect_idly(&mut self, now: Duration) -> Duration {
        let effort = match self.effort {
            _ if !self.defragmentations.is_empty() => Effort::Short,
            Effort::Normal if now < self.last_flush + IDLE => Effort::Busy,
            effort => effort,
        };
        if self.maybe_collect_garbage(effort).is_some() {
            return COLLECTION_PAUSE;
        }
        while let Some(request) = self.defragmentations.pop() {
            self.tell_merger(Request::Defragment(request));
        }
        IDLE
    }

    fn tell_merger(&self, request: Request) {
        // Ignore send errors: both jobs end together.
        let _ = self.merger.send(request);
        self.shared.wake(Job::Merge);
    }

    /// Adds a run to the staged state. An error discards that state.
    fn stage(&mut self, memtable: Memtable) -> Stored {
        self.shared.tree.dir.files.create_directory()?;
        if self.staged.is_none() && self.shared.tree.damage().is_some() {
            self.shared.tree.dir.begin_repair()?;
        }
        let mut staged =
            self.staged.take().unwrap_or_else(|| Version::empty(self.shared.tree.current().large));
        self.write(&staged, &[Arc::new(memtable)])?.add_to(&mut staged);
        self.staged = Some(staged);
        Ok(())
    }

    fn install(&mut self, writes: Memtable) -> Stored {
        let mut staged = self.staged.take().ok_or_else(nothing_staged)?;
        // The keys ascend from part to part, so the parts form one level without a merge.
        let level = merge_policy::level_for(&staged.descriptors(), self.shared.tree.dir.scale);
        let parts = std::mem::replace(&mut staged.runs, vec![Run::new(); LEVELS]);
        staged.runs[level] = parts.into_iter().rev().flatten().collect();
        if !table::is_run(&staged.runs[level]) {
            return Err(StateError::other("the keys of the received state are out of order"));
        }
        self.write(&staged, &[Arc::new(writes)])?.add_to(&mut staged);
        staged.tables().try_for_each(|table| table.check())?;
        staged.damage.check()?;
        self.shared.tree.install(staged)?;

        // These memtables belong to the old state.
        self.postponed = None;
        *lock(&self.shared.full_since) = None;
        Ok(())
    }

    /// Writes memtables, of which the oldest comes first, into new files.
    fn write(&self, base: &Version, memtables: &[Arc<Memtable>]) -> Result<Written, StateError> {
        let mut tables = RunWriter::new(&self.shared.tree.dir, &base.damage, Kind::Table);
        let mut large = RunWriter::new(&self.shared.tree.dir, &base.damage, Kind::Values);
        let mut values = base.values.clone();
        values.begin_flush();
        let sources = memtables.iter().rev().map(|memtable| scan::of_memtable(memtable, ALL_KEYS));
        for (count, pair) in Scan::new(sources).enumerate() {
            let (key, value) = pair?;
            if base.is_large(&key) {
                values.remove(&key)?;
                if value.is_some() {
                    large.add(key, value)?;
                }
            } else {
                tables.add(key, value)?;
            }
            if count % PAIRS_PER_REPORT == 0 {
                self.shared.tree.progress.advance();
            }
        }
        let sequence = memtables.last().map_or(base.sequence, |newest| newest.sequence);
        Ok(Written { run: tables.finish()?, values: values.replaced(&[], large.finish()?), sequence })
    }

    /// Collects the garbage of some value files. Returns the freed bytes, or `None` if it did nothing.
    fn maybe_collect_garbage(&self, effort: Effort) -> Option<u64> {
        let base = self.shared.tree.current();
        self.shared.tree.check_writable(&base).ok()?;
        let files = base.values.select_garbage(self.shared.tree.budget(effort))?;
        self.rewrite(&base, files)
            .inspect_err(|error| self.shared.tree.report_unless_full(&base, error))
            .ok()?;
        self.shared.tree.progress.advance();
        Some(files.iter().map(|file| file.removed.bytes).sum())
    }

    /// Replaces value files by a copy of their remaining values. Verifies each value that it copies.
    fn rewrite(&self, base: &Version, files: &[ValueFile]) -> Stored {
        let mut copy = RunWriter::new(&self.shared.tree.dir, &base.damage, Kind::Values);
        for pair in Scan::new(files.iter().map(|file| file.source(ALL_KEYS, crate::tree::file::Caching::Use)))
        {
            let (key, value) = pair?;
            copy.add(key, value)?;
        }
        let values = base.values.replaced(files, copy.finish()?);
        self.shared.tree.update(base, |version| version.values = values)
    }
}

/// The new run of a flush, and all value files after it.
struct Written {
    run: Run,
    values: ValueFiles,
    sequence: u64,
}

impl Written {
    fn add_to(self, version: &mut Version) {
        version.values = self.values;
        version.sequence = self.sequence;
        if !self.run.is_empty() {
            version.runs.insert(0, self.run);
        }
    }
}

pub(crate) fn nothing_staged() -> StateError {
    StateError::other("there is no received state to install")
}
