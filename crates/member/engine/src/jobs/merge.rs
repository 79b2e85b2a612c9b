//! The job that merges tables, and [reclaims](super::reclaim) their space while no merge is due.
//!
//! A merge verifies every block that it reads, and is abandoned at the first damage. So damaged bytes never
//! get a new checksum.

use super::reclaim::{Estimates, Rewrite, Survey};
use super::{AT_ONCE, Pause, Prepared, Shared};
use crate::error::StateError;
use crate::lock;
use crate::tree::file::{Caching, FileName, Kind};
use crate::tree::garbage::Effort;
use crate::tree::merge_policy::{self, LEVELS, Plan, RUNS_MERGED};
use crate::tree::progress::PAIRS_PER_REPORT;
use crate::tree::scan::{ALL_KEYS, Scan};
use crate::tree::table::{self, Run, RunWriter};
use crate::tree::version::Version;
use crate::tree::{Stored, Tree};
use std::collections::{BTreeSet, VecDeque};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock, Weak, mpsc};
use std::time::Duration;

/// Interval at which a merge without room looks at the disk again.
const ROOM_POLL: Duration = Duration::from_secs(1);

/// A message from the flush job.
pub(super) enum Request {
    Survey(Survey),
    /// Drops all dead pairs.
    Defragment(DefragmentationRequest),
}

/// A running [`FileMap::defragment`](crate::FileMap::defragment). Dropping it cancels the work.
#[derive(Default)]
pub struct Defragmentation(Arc<OnceLock<Stored>>);

/// The jobs' end of a [`Defragmentation`].
pub(crate) struct DefragmentationRequest {
    result: Weak<OnceLock<Stored>>,
    /// Tables that have no dead pairs.
    clean: BTreeSet<FileName>,
    /// Number of tables that it may still rewrite. Under load, flushes and merges would add tables for ever.
    tables_left: Option<usize>,
}

impl Defragmentation {
    /// Returns the result, or `None` while the work continues.
    pub fn result(&self) -> Option<Result<(), StateError>> {
        self.0.get().cloned()
    }

    pub(crate) fn request(&self) -> DefragmentationRequest {
        DefragmentationRequest { result: Arc::downgrade(&self.0), clean: BTreeSet::new(), tables_left: None }
    }
}

impl DefragmentationRequest {
    pub(super) fn is_wanted(&self) -> bool {
        self.result.strong_count() > 0
    }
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
    shared: Arc<Shared>,
    requests: mpsc::Receiver<Request>,
    estimates: Estimates,
    /// `None` once the last survey has left nothing to rewrite.
    effort: Option<Effort>,
    defragmentations: VecDeque<DefragmentationRequest>,
    /// A merge or a rewrite whose files are written, and the time at which it began.
    prepared: Option<(Prepared, Duration)>,
}

impl Merger {
    pub(super) fn new(shared: Arc<Shared>, requests: mpsc::Receiver<Request>) -> Merger {
        Merger {
            shared,
            requests,
            estimates: Estimates::default(),
            effort: None,
            defragmentations: VecDeque::new(),
            prepared: None,
        }
    }

    pub(super) fn step(&mut self) -> Pause {
        if let Some((prepared, begun)) = self.prepared.take() {
            let base = Arc::clone(&prepared.base);
            let result = prepared.publish(&self.shared.tree);
            self.end(&base, begun, &result);
            return if result.is_ok() { AT_ONCE } else { Some(ROOM_POLL) };
        }

        while let Ok(request) = self.requests.try_recv() {
            match request {
                Request::Survey(survey) => self.on_survey(&survey),
                Request::Defragment(request) => self.defragmentations.push_back(request),
            }
        }
        if self.maybe_merge() || self.maybe_defragment() || self.maybe_rewrite() {
            return AT_ONCE;
        }
        self.shared.lacks_room.load(Relaxed).then_some(ROOM_POLL)
    }

    /// Begins the most urgent merge. Returns false if there is none.
    fn maybe_merge(&mut self) -> bool {
        let tree = &self.shared.tree;
        let base = tree.current();
        let runs = base.descriptors();
        let scale = tree.dir.scale;
        let plan = merge_policy::next(&runs, tree.room_bytes(), scale);
        let result = plan.map(|plan| self.begin(&base, |tree| prepare(tree, &base, &plan)));
        let lacks_room = match &result {
            Some(result) => result.as_ref().is_err_and(StateError::is_full),
            None => merge_policy::next(&runs, u64::MAX, scale).is_some(),
        };
        self.shared.lacks_room.store(lacks_room, Relaxed);
        matches!(result, Some(Ok(())))
    }

    fn on_survey(&mut self, survey: &Survey) {
        let Shared { tree, lacks_room, .. } = &*self.shared;
        let base = tree.current();
        let is_merge_due = || tree.current().unmerged_runs() >= RUNS_MERGED && !lacks_room.load(Relaxed);
        let is_interrupted = || is_merge_due() || tree.check_writable(&base).is_err();
        // Ignore errors: a read records any damage itself, and the next survey tries again.
        if let Ok(findings) =
            self.estimates.survey(&base, survey, tree.budget(survey.effort), &is_interrupted)
        {
            let _ = survey.done.send(findings);
        }
        self.effort = Some(survey.effort);
    }

    /// Begins a rewrite. Returns false if none is worth it.
    fn maybe_rewrite(&mut self) -> bool {
        let Some(effort) = self.effort.take() else { return false };
        let base = self.shared.tree.current();
        let Some(rewrite) = self.estimates.select(&base, self.shared.tree.budget(effort)) else {
            return false;
        };
        let has_begun = self.begin(&base, |tree| Ok(rewrite.prepare(tree, &base)?.0)).is_ok();
        self.effort = has_begun.then_some(effort);
        has_begun
    }

    /// Continues the oldest defragmentation. Returns false if there is none.
    fn maybe_defragment(&mut self) -> bool {
        let Some(mut request) = self.defragmentations.pop_front() else { return false };
        let Some(client) = request.result.upgrade() else { return true };
        match self.defragment_table(&mut request) {
            Ok(true) => self.defragmentations.push_front(request),
            Ok(false) => _ = client.set(self.shared.tree.check_writable(&self.shared.tree.current())),
            Err(error) => _ = client.set(Err(error)),
        }
        true
    }

    /// Begins to rewrite the next table if it has dead pairs. Returns false if no table is left.
    fn defragment_table(&mut self, request: &mut DefragmentationRequest) -> Result<bool, StateError> {
        let tree = &self.shared.tree;
        let base = tree.current();
        let tables_left = request.tables_left.get_or_insert_with(|| 2 * base.tables_by_age().count());
        let next = base.tables_by_age().find(|(_, table)| !request.clean.contains(&table.descriptor.name));
        let Some((run, table)) = next.filter(|_| *tables_left > 0) else { return Ok(false) };
        *tables_left -= 1;
        request.clean.insert(table.descriptor.name);

        let at = table::position(&base.runs[run], &table.descriptor.first).expect("it is in this run");
        let rewrite = Rewrite { run, tables: at..at + 1 };
        let Some(bytes) = rewrite.live_bytes(tree, &base)? else { return Ok(true) };
        if bytes > tree.room_bytes() {
            let needed = (2 * bytes).div_ceil(1 << 20);
            return Err(StateError::other(format!("it needs {needed} MiB of free disk space")));
        }
        self.begin(&base, |tree| {
            let (prepared, names) = rewrite.prepare(tree, &base)?;
            request.clean.extend(names);
            Ok(prepared)
        })?;
        Ok(true)
    }

    /// Writes the files of a merge or a rewrite. The next step publishes them.
    fn begin(&mut self, base: &Version, write: impl FnOnce(&Tree) -> Result<Prepared, StateError>) -> Stored {
        let tree = &self.shared.tree;
        tree.check_writable(base)?;
        let begun = tree.now();
        lock(&self.shared.merges).is_running = true;
        match write(tree) {
            Ok(prepared) => self.prepared = Some((prepared, begun)),
            Err(error) => {
                self.end(base, begun, &Err(error.clone()));
                return Err(error);
            }
        }
        Ok(())
    }

    /// Counts a merge or a rewrite. A full disk does not stop the member.
    fn end(&mut self, base: &Version, begun: Duration, result: &Stored) {
        if let Err(error) = result {
            self.shared.tree.report_unless_full(base, error);
            self.shared.lacks_room.store(error.is_full(), Relaxed);
            let clients = self.defragmentations.drain(..).filter_map(|request| request.result.upgrade());
            clients.for_each(|client| _ = client.set(Err(error.clone())));
        }
        let mut stats = lock(&self.shared.merges);
        stats.is_running = false;
        stats.completed += u64::from(result.is_ok());
        stats.time += self.shared.tree.now() - begun;
    }
}

/// Writes the files of a merge.
pub(super) fn prepare(tree: &Tree, base: &Arc<Version>, plan: &Plan) -> Result<Prepared, StateError> {
    let inputs: Vec<Run> =
        base.runs.iter().zip(&plan.inputs).map(|(run, at)| run[at.clone()].to_vec()).collect();
    let tables = inputs.concat();
    let names: BTreeSet<FileName> = tables.iter().map(|table| table.descriptor.name).collect();
    let level = plan.level;
    let output = match &tables[..] {
        [only] if only.descriptor.removals == 0 => tables,
        _ => {
            let older = without(&base.runs[base.unmerged_runs() + level + 1..], &names);
            write(tree, base, &inputs, &older)?
        }
    };
    // Flushes may add runs meanwhile. Only this job changes the levels.
    Ok(Prepared::new(base, move |version| {
        let mut runs = without(&version.runs, &names);
        let mut levels = runs.split_off(runs.len() - LEVELS);
        let level = &mut levels[level];
        level.extend(output);
        level.sort_by(|one, other| one.descriptor.first.cmp(&other.descriptor.first));
        assert!(table::is_run(level), "a merge includes all tables of its level that it overlaps");
        version.runs = runs.into_iter().filter(|run| !run.is_empty()).chain(levels).collect();
    }))
}

/// Writes the newest pairs of `inputs`. Keeps a removal only if an `older` run may have its key.
fn write(tree: &Tree, base: &Version, inputs: &[Run], older: &[Run]) -> Result<Run, StateError> {
    let mut output = RunWriter::new(&tree.dir, &base.damage, Kind::Table);
    let sources = inputs.iter().filter_map(|run| table::source(run, ALL_KEYS, Caching::Bypass));
    for (count, pair) in Scan::new(sources).enumerate() {
        let (key, value) = pair?;
        if value.is_some() || older.iter().any(|run| table::position(run, &key).is_some()) {
            output.add(key, value)?;
        }
        if count % PAIRS_PER_REPORT == 0 {
            tree.progress.advance();
            tree.check_writable(base)?;
        }
    }
    output.finish()
}

fn without(runs: &[Run], names: &BTreeSet<FileName>) -> Vec<Run> {
    let kept =
        |run: &Run| run.iter().filter(|table| !names.contains(&table.descriptor.name)).cloned().collect();
    runs.iter().map(kept).collect()
}
