//! The thread that flushes memtables, collects the garbage of value files, and writes received states.
//!
//! Only this thread adds runs and changes the value files. After an error it stays until the map is dropped,
//! because a damaged state can still be replaced.

use super::file::Kind;
use super::flush_schedule::FlushSlot;
use super::garbage::Effort;
use super::merge::Request;
use super::merge_policy::{self, LEVELS, RUNS_MAX, RUNS_MAX_WITHOUT_ROOM};
use super::progress::{PAIRS_PER_REPORT, Stored};
use super::reclaim::Survey;
use super::scan::{self, ALL_KEYS, Scan};
use super::table::{self, Run, RunWriter};
use super::tree::{Tree, create_state_dir};
use super::values::{ValueFile, ValueFiles};
use super::version::Version;
use super::{Memtable, StateError};
use std::any::Any;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};
use std::{io, thread};
use synod_protocols::log::Ticket;
use tokio::sync::oneshot;

/// Interval at which a waiting flush checks the number of unmerged runs.
const RUNS_POLL: Duration = Duration::from_millis(20);
/// Pause before a garbage collection that no flush requires.
const COLLECTION_PAUSE: Duration = Duration::from_millis(100);
/// Time without flushes after which the member counts as idle.
const IDLE: Duration = Duration::from_secs(10);

/// A command for the flush thread.
pub(super) enum Work {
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
    /// Is passed on to the merge thread, after all earlier flushes.
    Survey(Survey),
    /// Frees the space of dead pairs, even if the gain is small.
    Defragment(oneshot::Sender<Stored>),
    /// Ends the thread.
    End,
}

/// Memtables to store atomically, in this member's slot.
pub(super) struct Flush {
    /// Oldest first.
    pub(super) memtables: Vec<Arc<Memtable>>,
    pub(super) ticket: Option<Ticket>,
    pub(super) slot: Option<FlushSlot>,
    pub(super) done: mpsc::Sender<Stored>,
}

/// Flags with which the member and the merge thread influence the timing of the thread.
#[derive(Default)]
pub(super) struct Hints {
    /// True if the thread must not wait for its slot, because the member waits for the thread.
    pub(super) hurry: AtomicBool,
    /// True if a merge waits for disk space.
    pub(super) lacks_room: AtomicBool,
}

/// State of the thread.
pub(super) struct Flusher {
    tree: Arc<Tree>,
    hints: Arc<Hints>,
    merger: mpsc::Sender<Request>,
    persisted: Box<dyn Fn(Ticket) + Send>,
    /// The parts of a received state, as unmerged runs. No root names their files.
    staged: Option<Version>,
    /// Effort of the last survey.
    effort: Effort,
    /// Defragmentations that wait for the value files. The merge thread continues them.
    defragmentations: Vec<oneshot::Sender<Stored>>,
    last_flush: Instant,
}

impl Flusher {
    pub(super) fn new(
        tree: Arc<Tree>,
        hints: Arc<Hints>,
        merger: mpsc::Sender<Request>,
        persisted: Box<dyn Fn(Ticket) + Send>,
    ) -> Flusher {
        Flusher {
            tree,
            hints,
            merger,
            persisted,
            staged: None,
            effort: Effort::Normal,
            defragmentations: Vec::new(),
            last_flush: Instant::now(),
        }
    }

    /// Does the incoming work until it ends.
    pub(super) fn run(mut self, incoming: &mpsc::Receiver<Work>) {
        let mut next_collection = Instant::now() + COLLECTION_PAUSE;
        loop {
            let work = incoming.recv_timeout(next_collection.saturating_duration_since(Instant::now()));
            self.tree.progress.begin();
            // Ignore send errors: nobody waits for the result any more.
            match work {
                Ok(Work::Flush(flush)) => {
                    self.on_flush(flush);
                    next_collection = Instant::now() + COLLECTION_PAUSE;
                }
                Ok(Work::Nothing(ticket)) => (self.persisted)(ticket),
                Ok(Work::Stage(memtable, done)) => _ = done.send(self.stage(memtable)),
                Ok(Work::Unstage) => self.staged = None,
                Ok(Work::Install(writes, done)) => _ = done.send(self.install(writes)),
                Ok(Work::Free(garbage)) => drop(garbage),
                Ok(Work::Survey(survey)) => {
                    self.effort = survey.effort;
                    self.tell_merger(Request::Survey(survey));
                    next_collection = Instant::now();
                }
                Ok(Work::Defragment(done)) => {
                    self.defragmentations.retain(|done| !done.is_closed());
                    self.defragmentations.push(done);
                    next_collection = Instant::now();
                }
                Err(RecvTimeoutError::Timeout) => next_collection = self.on_timeout(),
                // The progress stays busy, so that the map notices if another thread never ends.
                Ok(Work::End) | Err(RecvTimeoutError::Disconnected) => return,
            }
            self.tree.progress.end();
        }
    }

    fn on_flush(&mut self, Flush { memtables, ticket, slot, done }: Flush) {
        if let Some(slot) = slot {
            slot.wait(&self.hints.hurry);
        }
        let mut bytes: u64 = memtables.iter().map(|memtable| memtable.bytes() as u64).sum();
        let result = self.flush(memtables).inspect_err(|error| self.tree.report(&self.tree.current(), error));
        let ticket = ticket.filter(|_| result.is_ok());
        // Ignore send errors: the map was dropped.
        let _ = done.send(result);
        if let Some(ticket) = ticket {
            (self.persisted)(ticket);
        }
        self.last_flush = Instant::now();
        self.tell_merger(Request::Flushed);
        // Frees at least as much as the memtables added, so that garbage cannot pile up under load.
        while let Some(freed) = self.maybe_collect_garbage(Effort::Busy)
            && freed < bytes
        {
            bytes -= freed;
        }
    }

    /// Collects some garbage. Returns the time of the next attempt.
    fn on_timeout(&mut self) -> Instant {
        let effort = match self.effort {
            _ if !self.defragmentations.is_empty() => Effort::Short,
            Effort::Normal if self.last_flush.elapsed() < IDLE => Effort::Busy,
            effort => effort,
        };
        if self.maybe_collect_garbage(effort).is_some() {
            return Instant::now() + COLLECTION_PAUSE;
        }
        while let Some(done) = self.defragmentations.pop() {
            self.tell_merger(Request::Defragment(done));
        }
        Instant::now() + IDLE
    }

    fn tell_merger(&self, request: Request) {
        if self.merger.send(request).is_err() {
            let error = io::Error::other("the thread that merges tables has ended");
            self.tree.report(&self.tree.current(), &error.into());
        }
    }

    fn flush(&self, memtables: Vec<Arc<Memtable>>) -> Stored {
        loop {
            let base = self.tree.current();
            self.tree.check_writable(&base)?;
            let lacks_room = self.hints.lacks_room.load(Ordering::Relaxed);
            if base.unmerged_runs() < if lacks_room { RUNS_MAX_WITHOUT_ROOM } else { RUNS_MAX } {
                let written = self.write(&base, &memtables)?;
                return self.tree.update(&base, |version| written.add_to(version));
            }
            thread::sleep(RUNS_POLL);
        }
    }

    /// Adds a run to the staged state. An error discards that state.
    fn stage(&mut self, memtable: Memtable) -> Stored {
        create_state_dir(&self.tree.dir.path)?;
        if self.staged.is_none() && self.tree.damage().is_some() {
            self.tree.dir.begin_repair()?;
        }
        let mut staged = self.staged.take().unwrap_or_else(|| Version::empty(self.tree.current().large));
        self.write(&staged, &[Arc::new(memtable)])?.add_to(&mut staged);
        self.staged = Some(staged);
        Ok(())
    }

    fn install(&mut self, writes: Memtable) -> Stored {
        let mut staged = self.staged.take().ok_or_else(nothing_staged)?;
        // The keys ascend from part to part, so the parts form one level without a merge.
        let level = merge_policy::level_for(&staged.descriptors());
        let parts = std::mem::replace(&mut staged.runs, vec![Run::new(); LEVELS]);
        staged.runs[level] = parts.into_iter().rev().flatten().collect();
        if !table::is_run(&staged.runs[level]) {
            return Err(io::Error::other("the keys of the received state are out of order").into());
        }
        self.write(&staged, &[Arc::new(writes)])?.add_to(&mut staged);
        staged.tables().try_for_each(|table| table.check())?;
        staged.damage.check()?;
        self.tree.install(staged)
    }

    /// Writes memtables, of which the oldest comes first, into new files.
    fn write(&self, base: &Version, memtables: &[Arc<Memtable>]) -> Result<Written, StateError> {
        let mut tables = RunWriter::new(&self.tree.dir, &base.damage, Kind::Table);
        let mut large = RunWriter::new(&self.tree.dir, &base.damage, Kind::Values);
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
                self.tree.progress.advance();
            }
        }
        Ok(Written { run: tables.finish()?, values: values.replaced(&[], large.finish()?) })
    }

    /// Collects the garbage of some value files. Returns the freed bytes, or `None` if it did nothing.
    fn maybe_collect_garbage(&self, effort: Effort) -> Option<u64> {
        let base = self.tree.current();
        self.tree.check_writable(&base).ok()?;
        let files = base.values.select_garbage(self.tree.room_bytes(), effort)?;
        self.rewrite(&base, files).inspect_err(|error| self.tree.report_unless_full(&base, error)).ok()?;
        self.tree.progress.advance();
        Some(files.iter().map(|file| file.removed.bytes).sum())
    }

    /// Replaces value files by a copy of their remaining values. Verifies each value that it copies.
    fn rewrite(&self, base: &Version, files: &[ValueFile]) -> Stored {
        let mut copy = RunWriter::new(&self.tree.dir, &base.damage, Kind::Values);
        for pair in Scan::new(files.iter().map(|file| file.source(ALL_KEYS))) {
            let (key, value) = pair?;
            copy.add(key, value)?;
        }
        let values = base.values.replaced(files, copy.finish()?);
        self.tree.update(base, |version| version.values = values)
    }
}

/// The new run of a flush, and all value files after it.
struct Written {
    run: Run,
    values: ValueFiles,
}

impl Written {
    fn add_to(self, version: &mut Version) {
        version.values = self.values;
        if !self.run.is_empty() {
            version.runs.insert(0, self.run);
        }
    }
}

pub(super) fn nothing_staged() -> StateError {
    io::Error::other("there is no received state to install").into()
}
