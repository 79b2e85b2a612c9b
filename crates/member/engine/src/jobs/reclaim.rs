//! Finds the dead pairs of the tables, and rewrites tables without them. This is part of the merge job.
//!
//! A pair is *dead* if a newer run has its key, and a tombstone also if it hides no older value. Dropping a
//! dead pair changes no read. Merges drop them too, but only new writes cause merges, and those need space
//! for many tables. A rewrite leaves a table in its run, and needs space only for its live pairs. So it also
//! works on an idle member, and on a disk that is nearly full.
//!
//! Counting dead bytes would cost a read for each write. Instead, a regular *survey* looks up a sample of
//! each table's keys. These estimates only feed the [policy](crate::tree::garbage), and a rewrite
//! checks every pair.

use super::Prepared;
use crate::error::StateError;
use crate::options::Scale;
use crate::tree::file::{Caching, FileName, Kind};
use crate::tree::garbage::{self, Budget, Effort, TOMBSTONES_PER_SAMPLE, Unflushed, Usage};
use crate::tree::memtable::Memtable;
use crate::tree::progress::PAIRS_PER_REPORT;
use crate::tree::scan::{self, ALL_KEYS, Scan};
use crate::tree::table::{self, Run, RunWriter, Sample, Table};
use crate::tree::version::Version;
use crate::tree::{Stored, Tree};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, Weak, mpsc};

/// Number of sampled keys of each table. They stay in memory until they are dead.
const SAMPLES: u64 = 32;

/// A request to look for dead pairs.
pub(crate) struct Survey {
    /// Changes whose flush has not begun, newest first.
    pub(crate) memtables: Vec<Arc<Memtable>>,
    /// A sample of the tombstones that scans have passed.
    pub(crate) skipped: Vec<Bytes>,
    pub(crate) effort: Effort,
    pub(crate) done: mpsc::Sender<Findings>,
}

/// Result of a [`Survey`].
#[derive(Clone, Copy, Default)]
pub(crate) struct Findings {
    /// Estimated size of the stored pairs that were removed or replaced.
    pub(crate) dead_bytes: u64,
    /// True if the memtables should be flushed, because pairs die only when their successors are durable.
    pub(crate) wants_flush: bool,
}

/// Neighbouring tables of a run.
pub(crate) struct Rewrite {
    pub(crate) run: usize,
    pub(crate) tables: Range<usize>,
}

/// The estimates for all tables.
#[derive(Default)]
pub(crate) struct Estimates(BTreeMap<FileName, Estimate>);

#[derive(Default)]
struct Estimate {
    /// The sampled keys that are still live. `None` before the table is sampled.
    live: Option<Vec<Sample>>,
    /// The version in which they were last looked up.
    checked: Weak<Version>,
    skipped_bytes: u64,
}

impl Estimates {
    /// Updates the estimates. Once `is_interrupted`, it leaves the remaining tables to the next survey.
    pub(crate) fn survey(
        &mut self,
        base: &Arc<Version>,
        survey: &Survey,
        Budget { room_bytes, effort, scale }: Budget,
        is_interrupted: &dyn Fn() -> bool,
    ) -> Result<Findings, StateError> {
        let mut known = std::mem::take(&mut self.0);
        let mut hidden_bytes = hidden_value_bytes(base, &survey.memtables)?;
        for (run, table) in base.tables_by_age() {
            let estimate = known.remove(&table.descriptor.name);
            // Under load, most tables are merged before their second survey.
            let is_due = estimate.is_some() || survey.effort == Effort::Short;
            let mut estimate = estimate.unwrap_or_default();
            if is_due && !is_interrupted() {
                estimate.update(base, run, table)?;
            }
            let hidden = estimate.live.iter().flatten().filter(|sample| survey.has_newer(&sample.key));
            hidden_bytes += table.descriptor.whole.len * hidden.count() as u64 / SAMPLES;
            self.0.insert(table.descriptor.name, estimate);
        }

        let unflushed = Unflushed {
            bytes: survey.memtables.iter().map(|memtable| memtable.bytes() as u64).sum(),
            hidden_bytes,
            skipped_bytes: self.charge_skipped(base, survey, scale)?,
        };
        let wants_flush = unflushed.is_worth_flushing(base.used_bytes(), effort, scale)
            && (unflushed.bytes <= room_bytes || flushed_bytes(&survey.memtables) <= room_bytes);

        let tables = base.runs.iter().flatten().map(|table| self.usage(table).dead_bytes());
        let values = base.values.files().map(|file| file.removed.bytes);
        Ok(Findings { dead_bytes: hidden_bytes + tables.chain(values).sum::<u64>(), wants_flush })
    }

    /// Selects the next tables to rewrite.
    pub(crate) fn select(&self, base: &Version, budget: Budget) -> Option<Rewrite> {
        let usages = |run: &Run| run.iter().map(|table| self.usage(table)).collect();
        let runs: Vec<Vec<Usage>> = base.runs.iter().map(usages).collect();
        garbage::select_in_tree(&runs, budget).map(|(run, tables)| Rewrite { run, tables })
    }

    fn usage(&self, table: &Table) -> Usage {
        let bytes = table.descriptor.whole.len;
        let estimate = self.0.get(&table.descriptor.name);
        let live = estimate.and_then(|estimate| estimate.live.as_ref());
        let live_bytes = live.map_or(bytes, |live| bytes * live.len() as u64 / SAMPLES);
        let skipped_bytes = estimate.map_or(0, |estimate| estimate.skipped_bytes);
        Usage { bytes, live_bytes, earlier_bytes: live_bytes, skipped_bytes }
    }

    /// Charges each skipped tombstone to the oldest table with its key, because that must be rewritten first.
    /// Returns the charge for the tombstones in the memtables.
    fn charge_skipped(&mut self, base: &Version, survey: &Survey, scale: Scale) -> Result<u64, StateError> {
        let sample_bytes = scale.of(TOMBSTONES_PER_SAMPLE) * garbage::BYTES_PER_SKIP;
        let mut unflushed = 0;
        for key in &survey.skipped {
            if survey.has_newer(key) {
                unflushed += sample_bytes;
            } else if let Some((table, _)) = table::find(base.runs.iter().rev(), key, Caching::Use)? {
                self.0.entry(table.descriptor.name).or_default().skipped_bytes += sample_bytes;
            }
        }
        Ok(unflushed)
    }
}

impl Estimate {
    fn update(&mut self, base: &Arc<Version>, run: usize, table: &Table) -> Stored {
        if self.checked.as_ptr() == Arc::as_ptr(base) {
            return Ok(());
        }
        let mut live = Vec::new();
        for sample in self.live.take().map_or_else(|| table.sample(SAMPLES), Ok)? {
            if !is_dead(base, run, &sample.key, sample.is_removal)? {
                live.push(sample);
            }
        }
        self.live = Some(live);
        self.checked = Arc::downgrade(base);
        Ok(())
    }
}

impl Survey {
    fn has_newer(&self, key: &[u8]) -> bool {
        self.memtables.iter().any(|memtable| memtable.get(key).is_some())
    }
}

impl Rewrite {
    /// Returns the size of the live pairs, or `None` if all pairs are live.
    pub(crate) fn live_bytes(&self, tree: &Tree, base: &Version) -> Result<Option<u64>, StateError> {
        let mut bytes = 0;
        let dead = self.visit_live(tree, base, &mut |key, value| {
            bytes += (key.len() + value.map_or(0, |value| value.len())) as u64;
            Ok(())
        })?;
        Ok((dead > 0).then_some(bytes))
    }

    /// Writes the live pairs into tables that will replace these. Also returns the names of the new tables.
    pub(super) fn prepare(
        self,
        tree: &Tree,
        base: &Arc<Version>,
    ) -> Result<(Prepared, Vec<FileName>), StateError> {
        let mut output = RunWriter::new(&tree.dir, &base.damage, Kind::Table);
        self.visit_live(tree, base, &mut |key, value| output.add(key, value))?;
        let output = output.finish()?;
        let names = output.iter().map(|table| table.descriptor.name).collect();

        // Flushes may add newer runs meanwhile. Only this job changes the others.
        let from_end = base.runs.len() - self.run;
        let change = move |version: &mut Version| {
            let at = version.runs.len() - from_end;
            version.runs[at].splice(self.tables, output);
            assert!(table::is_run(&version.runs[at]), "the new tables have no keys beyond the old ones");
            if at < version.unmerged_runs() && version.runs[at].is_empty() {
                version.runs.remove(at);
            }
        };
        Ok((Prepared::new(base, change), names))
    }

    /// Returns the number of dead pairs.
    fn visit_live(
        &self,
        tree: &Tree,
        base: &Version,
        visit: &mut dyn FnMut(Bytes, Option<Bytes>) -> Stored,
    ) -> Result<u64, StateError> {
        let tables = base.runs[self.run][self.tables.clone()].to_vec();
        let mut dead = 0;
        let pairs = Scan::new(table::source(&tables, ALL_KEYS, Caching::Bypass).into_iter());
        for (count, pair) in pairs.enumerate() {
            let (key, value) = pair?;
            if is_dead(base, self.run, &key, value.is_none())? {
                dead += 1;
            } else {
                visit(key, value)?;
            }
            if count % PAIRS_PER_REPORT == 0 {
                tree.progress.advance();
                tree.check_writable(base)?;
            }
        }
        Ok(dead)
    }
}

/// True if no read depends on this pair of the run at position `run`.
fn is_dead(base: &Version, run: usize, key: &[u8], is_removal: bool) -> Result<bool, StateError> {
    if is_removal && !matches!(table::find(&base.runs[run + 1..], key, Caching::Use)?, Some((_, Some(_)))) {
        return Ok(true);
    }
    Ok(table::find(&base.runs[..run], key, Caching::Use)?.is_some())
}

/// Returns the size of the stored large values that the memtables remove.
fn hidden_value_bytes(base: &Version, memtables: &[Arc<Memtable>]) -> Result<u64, StateError> {
    let end = [base.large + 1];
    let writes = memtables.iter().flat_map(|memtable| memtable.range(&[base.large], Some(&end)));
    writes.filter(|write| write.value.is_none()).map(|write| base.values.value_bytes(write.key)).sum()
}

/// Returns the size of the pairs that a flush would write. Unlike the memtables, they omit replaced values.
fn flushed_bytes(memtables: &[Arc<Memtable>]) -> u64 {
    let pairs = Scan::new(memtables.iter().map(|memtable| scan::of_memtable(memtable, ALL_KEYS)));
    pairs.flatten().map(|(key, value)| (key.len() + value.map_or(0, |value| value.len())) as u64).sum()
}
