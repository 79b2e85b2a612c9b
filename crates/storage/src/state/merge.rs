//! The thread that merges tables.
//!
//! A merge verifies every block that it reads, and is abandoned at the first damage. So damaged bytes never
//! get a new checksum.

use super::file::{Caching, FileName, Kind};
use super::merge_policy::{self, LEVELS, Plan};
use super::progress::{PAIRS_PER_REPORT, Stored};
use super::scan::{ALL_KEYS, Scan};
use super::table::{self, Run, RunWriter};
use super::tree::Tree;
use super::version::Version;
use super::{StateError, lock};
use crate::space::free_and_total;
use std::collections::BTreeSet;
use std::io;
use std::sync::{Arc, Mutex, mpsc};
use std::time::{Duration, Instant};
use tokio::sync::oneshot;

/// A message from the flush thread.
pub(super) enum Request {
    /// The tree has a new run.
    Flushed,
    /// The member is idle until the next flush.
    Idle,
    /// Drops all removals, in a tree of any size.
    Defragment(oneshot::Sender<Stored>),
}

/// Statistics of the merges of the state's tables.
#[derive(Clone, Copy, Debug, Default)]
pub struct MergeStats {
    /// True while a merge runs.
    pub is_running: bool,
    /// Number of completed merges.
    pub completed: u64,
    /// Total duration of the completed merges.
    pub time: Duration,
}

pub(super) struct Merger {
    pub(super) tree: Arc<Tree>,
    pub(super) stats: Arc<Mutex<MergeStats>>,
}

impl Merger {
    /// Merges until the flush thread ends.
    pub(super) fn run(&self, requests: &mpsc::Receiver<Request>) {
        let mut is_idle = false;
        loop {
            let pause = if self.maybe_merge(is_idle) { Duration::ZERO } else { Duration::MAX };
            match requests.recv_timeout(pause) {
                Ok(Request::Flushed) => is_idle = false,
                Ok(Request::Idle) => is_idle = true,
                // Ignore send errors: the client has left.
                Ok(Request::Defragment(done)) if !done.is_closed() => _ = done.send(self.defragment()),
                Ok(Request::Defragment(_)) | Err(mpsc::RecvTimeoutError::Timeout) => {}
                Err(mpsc::RecvTimeoutError::Disconnected) => return,
            }
        }
    }

    /// Makes the most urgent merge. Returns true if one was completed.
    fn maybe_merge(&self, is_idle: bool) -> bool {
        let base = self.tree.current();
        let runs = base.descriptors();
        let Some(plan) = merge_policy::next(&runs, self.room_bytes(), is_idle) else { return false };
        let is_optional = merge_policy::next(&runs, 0, false).is_none();
        self.merge(&base, &plan, is_optional).is_ok()
    }

    fn defragment(&self) -> Stored {
        let base = self.tree.current();
        self.tree.check_writable(&base)?;
        let runs = base.descriptors();
        if merge_policy::removals(&runs) == 0 {
            return Ok(());
        }
        let bytes = merge_policy::bytes(runs.iter().flatten());
        if bytes > self.room_bytes() {
            let needed = (2 * bytes).div_ceil(1 << 20);
            let why = format!("it needs {needed} MiB of free disk space. Free some, or raise the quota");
            return Err(io::Error::new(io::ErrorKind::StorageFull, why).into());
        }
        self.merge(&base, &merge_policy::everything(&runs), true)
    }

    /// Returns the space that an optional merge may use.
    fn room_bytes(&self) -> u64 {
        free_and_total(&self.tree.dir.path).map_or(u64::MAX, |(free, _)| free / 2)
    }

    /// Executes and counts a merge. An optional one does not stop the member if the disk is full.
    fn merge(&self, base: &Version, plan: &Plan, is_optional: bool) -> Stored {
        self.tree.check_writable(base)?;
        let begun = Instant::now();
        lock(&self.stats).is_running = true;
        let result = self.execute(base, plan).inspect_err(|error| {
            if !(is_optional && error.is_denial()) {
                self.tree.report(base, error);
            }
        });
        let mut stats = lock(&self.stats);
        stats.is_running = false;
        stats.completed += u64::from(result.is_ok());
        stats.time += begun.elapsed();
        result
    }

    pub(super) fn execute(&self, base: &Version, plan: &Plan) -> Stored {
        let inputs: Vec<Run> =
            base.runs.iter().zip(&plan.inputs).map(|(run, at)| run[at.clone()].to_vec()).collect();
        let tables = inputs.concat();
        let names: BTreeSet<FileName> = tables.iter().map(|table| table.descriptor.name).collect();
        let output = match &tables[..] {
            [only] if only.descriptor.removals == 0 => tables,
            _ => {
                let older = without(&base.runs[base.unmerged_runs() + plan.level + 1..], &names);
                self.write(base, &inputs, &older)?
            }
        };
        // Flushes may have added runs meanwhile. Only this thread changes the levels.
        self.tree.update(base, |version| {
            let mut runs = without(&version.runs, &names);
            let mut levels = runs.split_off(runs.len() - LEVELS);
            let level = &mut levels[plan.level];
            level.extend(output);
            level.sort_by(|one, other| one.descriptor.first.cmp(&other.descriptor.first));
            assert!(table::is_run(level), "a merge includes all tables of its level that it overlaps");
            version.runs = runs.into_iter().filter(|run| !run.is_empty()).chain(levels).collect();
        })?;
        self.tree.progress.advance();
        Ok(())
    }

    /// Writes the newest pairs of `inputs`. Keeps a removal only if an `older` run may have its key.
    fn write(&self, base: &Version, inputs: &[Run], older: &[Run]) -> Result<Run, StateError> {
        let mut output = RunWriter::new(&self.tree.dir, &base.damage, Kind::Table);
        let sources = inputs.iter().filter_map(|run| table::source(run, ALL_KEYS, Caching::Bypass));
        for (count, pair) in Scan::new(sources).enumerate() {
            let (key, value) = pair?;
            if value.is_some() || older.iter().any(|run| table::position(run, &key).is_some()) {
                output.add(key, value)?;
            }
            if count % PAIRS_PER_REPORT == 0 {
                self.tree.progress.advance();
                self.tree.check_writable(base)?;
            }
        }
        output.finish()
    }
}

fn without(runs: &[Run], names: &BTreeSet<FileName>) -> Vec<Run> {
    let kept =
        |run: &Run| run.iter().filter(|table| !names.contains(&table.descriptor.name)).cloned().collect();
    runs.iter().map(kept).collect()
}
