//! The thread that merges tables, and [reclaims](super::reclaim) their space while no merge is due.
//!
//! A merge verifies every block that it reads, and is abandoned at the first damage. So damaged bytes never
//! get a new checksum.

use super::file::{Caching, FileName, Kind};
use super::flush::Hints;
use super::garbage::Effort;
use super::merge_policy::{self, LEVELS, Plan, RUNS_MERGED};
use super::progress::{PAIRS_PER_REPORT, Stored};
use super::reclaim::{Estimates, Rewrite, Survey};
use super::scan::{ALL_KEYS, Scan};
use super::table::{self, Run, RunWriter};
use super::tree::Tree;
use super::version::Version;
use super::{StateError, lock};
use std::collections::BTreeSet;
use std::io;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, mpsc};
use std::time::{Duration, Instant};
use tokio::sync::oneshot;

/// Interval at which a merge without room looks at the disk again.
const ROOM_POLL: Duration = Duration::from_secs(1);

/// A message from the flush thread.
pub(super) enum Request {
    /// The tree has a new run.
    Flushed,
    Survey(Survey),
    /// Drops all dead pairs.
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
    pub(super) hints: Arc<Hints>,
    pub(super) stats: Arc<Mutex<MergeStats>>,
}

impl Merger {
    /// Merges until the flush thread ends.
    pub(super) fn run(&self, requests: &mpsc::Receiver<Request>) {
        let mut estimates = Estimates::default();
        // `None` once the last survey has left nothing to rewrite.
        let mut effort = None;
        loop {
            let has_merged = self.maybe_merge();
            effort = effort.filter(|effort| has_merged || self.maybe_rewrite(&estimates, *effort));
            let pause = match has_merged || effort.is_some() {
                true => Duration::ZERO,
                false if self.lacks_room() => ROOM_POLL,
                false => Duration::MAX,
            };
            match requests.recv_timeout(pause) {
                Ok(Request::Survey(survey)) => {
                    self.on_survey(&mut estimates, &survey);
                    effort = Some(survey.effort);
                }
                Ok(Request::Defragment(done)) => {
                    let result = self.defragment(&done);
                    // Ignore send errors: the client has left.
                    let _ = done.send(result);
                }
                Ok(Request::Flushed) | Err(mpsc::RecvTimeoutError::Timeout) => {}
                Err(mpsc::RecvTimeoutError::Disconnected) => return,
            }
        }
    }

    /// Makes the most urgent merge. Returns true if one was completed.
    fn maybe_merge(&self) -> bool {
        let base = self.tree.current();
        let runs = base.descriptors();
        let plan = merge_policy::next(&runs, self.tree.room_bytes());
        let result = plan.map(|plan| self.counted(&base, || self.execute(&base, &plan)));
        let lacks_room = match &result {
            Some(result) => result.as_ref().is_err_and(StateError::is_full),
            None => merge_policy::next(&runs, u64::MAX).is_some(),
        };
        self.hints.lacks_room.store(lacks_room, Ordering::Relaxed);
        matches!(result, Some(Ok(())))
    }

    fn lacks_room(&self) -> bool {
        self.hints.lacks_room.load(Ordering::Relaxed)
    }

    fn on_survey(&self, estimates: &mut Estimates, survey: &Survey) {
        let base = self.tree.current();
        let is_merge_due = || self.tree.current().unmerged_runs() >= RUNS_MERGED && !self.lacks_room();
        let is_interrupted = || is_merge_due() || self.tree.check_writable(&base).is_err();
        // Ignore errors: a read records any damage itself, and the next survey tries again.
        if let Ok(findings) = estimates.survey(&base, survey, self.tree.room_bytes(), &is_interrupted) {
            let _ = survey.done.send(findings);
        }
    }

    /// Returns true if tables were rewritten.
    fn maybe_rewrite(&self, estimates: &Estimates, effort: Effort) -> bool {
        let base = self.tree.current();
        let rewrite = estimates.select(&base, self.tree.room_bytes(), effort);
        rewrite.is_some_and(|rewrite| self.counted(&base, || rewrite.execute(&self.tree, &base)).is_ok())
    }

    /// Rewrites each table that has dead pairs, one at a time, until the client leaves.
    fn defragment(&self, client: &oneshot::Sender<Stored>) -> Stored {
        let mut clean = BTreeSet::new();
        // Under load, flushes and merges would add tables for ever.
        for _ in 0..2 * self.tree.current().tables_by_age().count() {
            while self.maybe_merge() {}
            let base = self.tree.current();
            let next = base.tables_by_age().find(|(_, table)| !clean.contains(&table.descriptor.name));
            let Some((run, table)) = next.filter(|_| !client.is_closed()) else { break };
            clean.insert(table.descriptor.name);

            let at = table::position(&base.runs[run], &table.descriptor.first).expect("it is in this run");
            let rewrite = Rewrite { run, tables: at..at + 1 };
            let Some(bytes) = rewrite.live_bytes(&self.tree, &base)? else { continue };
            if bytes > self.tree.room_bytes() {
                let why = format!("it needs {} MiB of free disk space", (2 * bytes).div_ceil(1 << 20));
                return Err(io::Error::new(io::ErrorKind::StorageFull, why).into());
            }
            let output = self.counted(&base, || rewrite.execute(&self.tree, &base))?;
            clean.extend(output.iter().map(|table| table.descriptor.name));
        }
        self.tree.check_writable(&self.tree.current())
    }

    /// Executes and counts a merge or a rewrite. A full disk does not stop the member.
    fn counted<T>(
        &self,
        base: &Version,
        work: impl FnOnce() -> Result<T, StateError>,
    ) -> Result<T, StateError> {
        self.tree.check_writable(base)?;
        let begun = Instant::now();
        lock(&self.stats).is_running = true;
        let result = work().inspect_err(|error| self.tree.report_unless_full(base, error));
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
