//! Snapshots for other members: views for sending the state, and staging for receiving it.
//!
//! A received state is staged in new files beside the current ones. Installing it writes a root that names
//! only those. Neither step reads the current state, so both work while it is damaged.

use super::flush::{Work, nothing_staged};
use super::progress::{Progress, Stored};
use super::read_ahead::ReadAhead;
use super::version::Version;
use super::{FileMap, Memtable, StateError, borrowed};
use bytes::Bytes;
use std::mem;
use std::ops::ControlFlow;
use std::sync::{Arc, mpsc};
use synod_protocols::log::Ticket;
use synod_replica::StagingStep;
use synod_replica::map::{StateMap, VisitWrite, WriteBatch};

/// Size of the runs in which staged pairs are stored, in bytes.
const STAGE_BYTES: usize = 16 << 20;
/// Size of the newest memtable up to which a view copies its index, in bytes. A larger one is frozen, because
/// the copy would delay the member. This also limits the number of frozen memtables that reads search.
const VIEW_COPY_BYTES_MAX: usize = 4 << 20;

/// An immutable view of the pairs after a commit.
pub struct FileView {
    /// `None` only while the view is being dropped.
    pairs: Option<(ReadAhead, Arc<Pairs>)>,
    work: mpsc::Sender<Work>,
}

/// The pairs of a view.
struct Pairs {
    /// Changes that are not in `version` yet, newest first.
    memtables: Vec<Arc<Memtable>>,
    version: Arc<Version>,
}

impl Pairs {
    fn scan(&self, from: &[u8], visit: VisitWrite<'_>) -> Result<(), StateError> {
        self.version.scan(self.memtables.iter().map(Arc::as_ref), (from, None), visit)
    }
}

impl Drop for FileView {
    /// Drops the pairs on the flush thread. If that has ended, drops them here.
    fn drop(&mut self) {
        if let Some(pairs) = self.pairs.take() {
            let _ = self.work.send(Work::Free(Box::new(pairs)));
        }
    }
}

/// A received state that is not installed yet.
#[derive(Default)]
pub(super) struct Staging {
    memtable: Memtable,
    /// The run that is being stored.
    storing: Option<mpsc::Receiver<Stored>>,
    /// True if all parts have arrived. The state is then installed or discarded as soon as the disk allows.
    pub(super) is_complete: bool,
}

impl Staging {
    /// Waits until the current run is stored.
    fn settle(&mut self, progress: &Progress) -> Stored {
        self.storing.take().map_or(Ok(()), |stored| progress.wait_for(&stored))
    }

    /// True while a run is being stored. Returns the error of a run that has failed, or is stuck.
    fn is_storing(&mut self, progress: &Progress) -> Result<bool, StateError> {
        match self.storing.as_ref().map(mpsc::Receiver::try_recv) {
            Some(Err(mpsc::TryRecvError::Empty)) if !progress.is_stuck() => return Ok(true),
            Some(Ok(result)) => {
                self.storing = None;
                result?;
            }
            _ => self.settle(progress)?,
        }
        Ok(false)
    }

    /// Starts to store the gathered pairs as the next run, after the current one.
    fn store(&mut self, progress: &Progress, work: &mpsc::Sender<Work>) -> Stored {
        self.settle(progress)?;
        let (done, stored) = mpsc::channel();
        self.storing = Some(stored);
        // If the thread has ended, `stored` closes.
        let _ = work.send(Work::Stage(mem::take(&mut self.memtable), done));
        Ok(())
    }

    /// Stores a run if one is due. Returns true if the step `next` would not wait for a run.
    fn poll(
        &mut self,
        next: StagingStep,
        progress: &Progress,
        work: &mpsc::Sender<Work>,
    ) -> Result<bool, StateError> {
        self.is_complete = next == StagingStep::Install;
        let has_run = match next {
            // One run is gathered while the previous one is stored.
            StagingStep::Stage if self.memtable.bytes() < STAGE_BYTES => return Ok(true),
            StagingStep::Stage | StagingStep::Install => !self.memtable.is_empty(),
            StagingStep::Unstage => false,
        };
        if self.is_storing(progress)? {
            return Ok(false);
        }
        if has_run {
            self.store(progress, work)?;
        }
        Ok(!has_run || next == StagingStep::Stage)
    }

    /// Stores the remaining pairs and `writes`, and waits until they are the durable state.
    fn install(mut self, writes: &WriteBatch, progress: &Progress, work: &mpsc::Sender<Work>) -> Stored {
        self.store(progress, work)?;
        self.settle(progress)?;
        let mut memtable = Memtable::default();
        memtable.write(&mut borrowed(writes));
        let (done, installed) = mpsc::channel();
        // If the thread has ended, `installed` closes.
        let _ = work.send(Work::Install(memtable, done));
        progress.wait_for(&installed)
    }
}

impl FileMap {
    /// Returns the memtables whose flush has not begun, newest first, for another thread.
    pub(super) fn share_unsealed(&mut self) -> Vec<Arc<Memtable>> {
        if self.memtable.bytes() > VIEW_COPY_BYTES_MAX {
            self.freeze();
        }
        std::iter::once(Arc::new(self.memtable.clone())).chain(self.frozen.iter().rev().cloned()).collect()
    }

    /// Discards a received state after an error, so that it cannot be installed without one of its parts.
    fn abandon_staging(&mut self, error: &StateError) {
        self.tree.current().damage.note(error);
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
        let pairs = Arc::new(Pairs { memtables, version: self.tree.current() });
        let same = Arc::clone(&pairs);
        // Ignore errors: the member meets them when it reads the same pairs.
        let ahead = ReadAhead::start(move |visit| drop(same.scan(b"", visit)));
        Ok(FileView { pairs: Some((ahead, pairs)), work: self.work.clone() })
    }

    fn scan_view(&self, view: &FileView, from: &[u8], visit: VisitWrite<'_>) -> Result<(), StateError> {
        let Some((ahead, pairs)) = &view.pairs else { return Ok(()) };
        let mut bytes = 0;
        let result = pairs.scan(from, &mut |key, value| {
            // Do not count the last pair of the previous part, or the first one of the next.
            visit(key, value)?;
            bytes += if key == from { 0 } else { key.len() + value.map_or(0, Bytes::len) };
            ControlFlow::Continue(())
        });
        ahead.advance(bytes);
        result
    }

    fn get_in_view(&self, view: &FileView, key: &[u8]) -> Result<Option<Bytes>, StateError> {
        let Some((_, pairs)) = &view.pairs else { return Ok(None) };
        match pairs.memtables.iter().find_map(|memtable| memtable.get(key)) {
            Some(record) => Ok(record.shared_value()),
            None => pairs.version.get(key),
        }
    }

    fn damage(&self) -> Option<String> {
        self.tree.damage()
    }

    /// Also keeps the commits whose flush has begun, because they may be durable.
    fn revert(&mut self) -> Result<(), StateError> {
        let kept = self.persisting.map_or(0, |(_, frozen)| frozen);
        let discarded = (mem::take(&mut self.memtable), self.frozen.split_off(kept));
        self.free(discarded);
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
            self.hurry();
        }
        let Some(staging) = &mut self.staging else { return Ok(()) };
        staging.memtable.write(&mut pairs.iter().map(|(key, value)| (&key[..], Some(&value[..]))));
        Ok(())
    }

    fn poll_staging(&mut self, next: StagingStep) -> Result<bool, StateError> {
        let Some(staging) = &mut self.staging else { return Ok(true) };
        let polled = staging.poll(next, &self.tree.progress, &self.work);
        let is_ready = polled.inspect_err(|error| self.abandon_staging(error))?;
        // An installation also waits for a flush of the old state.
        self.settle(false)?;
        Ok(is_ready && (next != StagingStep::Install || self.flushing.is_none()))
    }

    fn unstage(&mut self) {
        self.staging = None;
        self.give(Work::Unstage);
    }

    fn install(&mut self, writes: WriteBatch) -> Result<(), StateError> {
        let staging = self.staging.take().ok_or_else(nothing_staged)?;
        let installed = staging.install(&writes, &self.tree.progress, &self.work);
        installed.inspect_err(|error| self.abandon_staging(error))?;
        // The thread works in order, so a flush of the old state has ended.
        (self.flushing, self.persisting) = (None, None);
        let sealed = mem::take(&mut self.sealed);
        self.free(sealed);
        // Nothing has read the new files from the disk yet.
        self.scrub_now();
        self.revert()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::tests::{files, merge_all, stall, stored_pairs};
    use std::path::Path;
    use std::sync::atomic::{AtomicU64, Ordering};
    use std::time::{Duration, Instant};
    use synod_replica::map::OrderedMap;

    fn open(path: &Path) -> FileMap {
        super::super::open_for_test(path).expect("opens")
    }

    fn batch(from: u32, to: u32, value: &str) -> WriteBatch {
        let mut batch = WriteBatch::default();
        (from..to).for_each(|i| batch.put(format!("k{i:05}").into(), value.to_owned().into()));
        batch
    }

    fn pairs(map: &FileMap, view: Option<&FileView>) -> Vec<(Bytes, Bytes)> {
        let mut pairs = Vec::new();
        let mut visit = |key: &Bytes, value: &Bytes| {
            pairs.push((key.clone(), value.clone()));
            ControlFlow::Continue(())
        };
        match view {
            Some(view) => {
                map.scan_view(view, b"", &mut synod_replica::map::skip_removed(&mut visit)).expect("scans")
            }
            None => map.scan(b"a", None, &mut visit).expect("scans"),
        }
        pairs
    }

    fn wait_until_ready(map: &mut FileMap, next: StagingStep) {
        while !map.poll_staging(next).expect("stores") {
            std::thread::sleep(Duration::from_millis(1));
        }
    }

    #[test]
    fn staging_takes_two_runs_without_waiting_for_the_disk() {
        let directory = tempfile::tempdir().expect("a directory");
        let mut map = open(directory.path());
        map.stage(true, Vec::new()).expect("stages");
        let stall = stall(&map);
        let theirs = ["k1", "k2"].map(|key| (Bytes::from(key), Bytes::from(vec![b'.'; STAGE_BYTES])));
        for pair in &theirs {
            assert!(map.poll_staging(StagingStep::Stage).expect("polls"));
            map.stage(false, vec![pair.clone()]).expect("stages");
        }
        for next in [StagingStep::Stage, StagingStep::Unstage, StagingStep::Install] {
            assert!(!map.poll_staging(next).expect("polls"), "{next:?}");
        }
        drop(stall);
        wait_until_ready(&mut map, StagingStep::Install);
        assert_eq!(files(directory.path(), ".table").len(), 2, "both are stored before the installation");
        map.install(WriteBatch::default()).expect("installs");
        assert!(pairs(&map, None) == theirs);
    }

    #[test]
    fn an_installation_is_postponed_while_a_memtable_of_the_old_state_is_stored() {
        let directory = tempfile::tempdir().expect("a directory");
        let mut map = open(directory.path());
        map.stage(true, vec![("k".into(), "theirs".into())]).expect("stages");
        wait_until_ready(&mut map, StagingStep::Install);
        let stall = stall(&map);
        map.commit(batch(0, 10, "mine")).expect("commits");
        map.seal(None);
        assert!(!map.poll_staging(StagingStep::Install).expect("polls"));
        drop(stall);
        wait_until_ready(&mut map, StagingStep::Install);
        map.install(WriteBatch::default()).expect("installs");
        assert_eq!(pairs(&map, None), [("k".into(), "theirs".into())]);
    }

    #[test]
    fn polling_begins_a_request_to_persist_that_has_waited_for_a_flush() {
        let directory = tempfile::tempdir().expect("a directory");
        let mut map = open(directory.path());
        let stall = stall(&map);
        map.commit(batch(0, 1, "first")).expect("commits");
        map.seal(None);
        map.commit(batch(1, 2, "second")).expect("commits");
        map.persist(Ticket(1)).expect("it waits");
        drop(stall);
        crate::state::tests::until("both are stored", || map.poll(false).is_ok() && stored_pairs(&map) == 2);
    }

    #[test]
    fn optional_writes_wait_only_for_a_complete_snapshot() {
        let directory = tempfile::tempdir().expect("a directory");
        let mut map = open(directory.path());
        map.stage(true, vec![("k".into(), "theirs".into())]).expect("stages");
        for next in [StagingStep::Stage, StagingStep::Install, StagingStep::Unstage] {
            wait_until_ready(&mut map, next);
            assert_eq!(map.is_behind().expect("stores"), next == StagingStep::Install, "{next:?}");
        }
    }

    #[test]
    fn a_snapshot_passes_many_removed_keys_in_several_parts() {
        use synod_replica::map::{read_pairs, read_part};

        let directories = [(); 2].map(|()| tempfile::tempdir().expect("a directory"));
        let mut map = open(directories[0].path());
        map.commit(batch(0, 25_001, "value")).expect("commits");
        let mut removal = WriteBatch::default();
        (0..25_000).for_each(|i| removal.remove(format!("k{i:05}").into()));
        map.commit(removal).expect("commits");
        let mut source = map;
        let mut target = open(directories[1].path());
        let view = source.view().expect("a view");
        let mut next = Some(Bytes::new());
        let mut parts = 0;
        while let Some(from) = next {
            let part = read_part(&source, &view, &from, 1 << 20, |_| false).expect("reads");
            target.stage(parts == 0, read_pairs(part.bytes, None).expect("valid")).expect("stages");
            (next, parts) = (part.next, parts + 1);
        }
        assert_eq!(parts, 3);
        target.install(Default::default()).expect("installs");
        let value = |key: &[u8]| target.get(key).expect("reads");
        assert_eq!([value(b"k24999"), value(b"k25000")], [None, Some("value".into())]);
    }

    #[test]
    fn a_view_is_unchanged_by_later_writes() {
        let directory = tempfile::tempdir().expect("a directory");
        let mut map = open(directory.path());
        map.commit(batch(0, 300, "old")).expect("commits");
        map.store_all().expect("stores");
        map.commit(batch(100, 200, "sealed")).expect("commits");
        map.seal(None);
        let mut removal = batch(150, 400, "memtable");
        removal.remove("k00000".into());
        map.commit(removal).expect("commits");
        let expected = pairs(&map, None);
        let view = map.view().expect("a view");
        map.commit(batch(0, 500, "new")).expect("commits");
        map.store_all().expect("stores");
        merge_all(&map);
        assert_eq!(pairs(&map, Some(&view)), expected);
        assert_ne!(pairs(&map, None), expected);
    }

    #[test]
    fn a_view_causes_no_flush_and_a_revert_goes_back_behind_it() {
        let directory = tempfile::tempdir().expect("a directory");
        let mut map = open(directory.path());
        map.commit(batch(0, 1, &"v".repeat(VIEW_COPY_BYTES_MAX))).expect("commits");
        let view = map.view().expect("a view");
        assert_eq!((map.frozen.len(), map.sealed.len()), (1, 0));
        map.revert().expect("reverts");
        assert_eq!((pairs(&map, None).len(), pairs(&map, Some(&view)).len()), (0, 1));
    }

    #[test]
    fn a_revert_keeps_the_commits_before_a_waiting_request_to_persist() {
        let directory = tempfile::tempdir().expect("a directory");
        let mut map = open(directory.path());
        let stall = stall(&map);
        for number in 0..2 {
            map.commit(batch(number, number + 1, "kept")).expect("commits");
            map.persist(Ticket(number.into())).expect("begins");
        }
        let expected = pairs(&map, None);
        let mut writes = batch(0, 3, "discarded");
        writes.put("cached".into(), "discarded".into());
        map.commit(writes).expect("commits");
        map.revert().expect("reverts");
        assert_eq!(map.get(b"cached").expect("reads"), None);
        drop((stall, map));
        assert_eq!(pairs(&open(directory.path()), None), expected);
    }

    #[test]
    fn room_for_changes_is_limited_only_while_a_memtable_is_being_stored() {
        let directory = tempfile::tempdir().expect("a directory");
        let mut map = open(directory.path());
        map.commit(batch(0, 10, "stored")).expect("commits");
        assert_eq!(map.room_bytes(), usize::MAX);
        map.seal(None);
        assert_eq!(map.room_bytes(), map.memtable_bytes_max());
        map.memtable.write(&mut borrowed(&batch(0, 10, "new")));
        assert_eq!(map.room_bytes(), map.memtable_bytes_max() - map.memtable.bytes());
        map.settle(true).expect("stores");
        assert_eq!(map.room_bytes(), usize::MAX);
    }

    #[test]
    fn cached_records_of_the_old_state_are_not_read_after_an_installation() {
        let directory = tempfile::tempdir().expect("a directory");
        let mut map = open(directory.path());
        let mut writes = WriteBatch::default();
        writes.put("changed".into(), "mine".into());
        writes.put("cleared".into(), "mine".into());
        map.commit(writes).expect("commits");
        map.stage(true, vec![("changed".into(), "theirs".into())]).expect("stages");
        map.install(WriteBatch::default()).expect("installs");
        assert_eq!(map.get(b"changed").expect("reads"), Some("theirs".into()));
        assert_eq!(map.get(b"cleared").expect("reads"), None);
    }

    #[test]
    fn an_installed_state_replaces_the_old_one_and_survives_reopening() {
        let directory = tempfile::tempdir().expect("a directory");
        let mut map = open(directory.path());
        map.commit(batch(0, 100, "mine")).expect("commits");
        map.store_all().expect("stores");
        map.commit(batch(100, 200, "mine too")).expect("commits");
        let theirs: Vec<_> =
            (50..20_000).map(|i| (Bytes::from(format!("k{i:05}")), Bytes::from(vec![b'.'; 1000]))).collect();
        for (i, part) in theirs.chunks(500).enumerate() {
            map.stage(i == 0, part.to_vec()).expect("stages");
            wait_until_ready(&mut map, StagingStep::Stage);
        }
        assert_eq!(pairs(&map, None).len(), 200, "it goes on serving");
        map.install(batch(60, 61, "ours")).expect("installs");
        let mut expected = theirs;
        expected[10].1 = "ours".into();
        assert_eq!(pairs(&map, None), expected);
        map.commit(batch(0, 1, "later")).expect("commits");
        drop(map);
        let map = open(directory.path());
        assert_eq!(pairs(&map, None).len(), expected.len() + 1);
        assert_eq!(files(directory.path(), ".table").len(), map.tree.current().tables().count());
    }

    #[test]
    fn a_restart_before_the_installation_leaves_the_old_state() {
        let directory = tempfile::tempdir().expect("a directory");
        let mut map = open(directory.path());
        map.commit(batch(0, 100, "mine")).expect("commits");
        map.store_all().expect("stores");
        map.stage(true, vec![("k".into(), "theirs".into())]).expect("stages");
        wait_until_ready(&mut map, StagingStep::Install);
        drop(map);
        let mut map = open(directory.path());
        assert_eq!((pairs(&map, None).len(), files(directory.path(), ".table").len()), (100, 1));
        // It can be staged again.
        map.stage(true, vec![("k".into(), "theirs".into())]).expect("stages");
        map.install(WriteBatch::default()).expect("installs");
        assert_eq!(pairs(&map, None), [("k".into(), "theirs".into())]);
    }

    #[test]
    fn an_installed_state_survives_after_an_abandoned_one_and_a_restart() {
        let directory = tempfile::tempdir().expect("a directory");
        let theirs = || vec![(Bytes::from("k"), Bytes::from("theirs"))];
        let mut map = open(directory.path());
        for _ in 0..3 {
            map.stage(true, theirs()).expect("stages");
            map.unstage();
            drop(map);
            map = open(directory.path());
            map.stage(true, theirs()).expect("stages");
            map.install(WriteBatch::default()).expect("installs");
            drop(map);
            map = open(directory.path());
            assert_eq!(pairs(&map, None), theirs());
        }
    }

    #[test]
    fn staging_again_discards_earlier_parts() {
        let directory = tempfile::tempdir().expect("a directory");
        let mut map = open(directory.path());
        map.stage(true, vec![("a".into(), "1".into())]).expect("stages");
        map.stage(true, vec![("b".into(), "2".into())]).expect("stages");
        map.install(WriteBatch::default()).expect("installs");
        assert_eq!(pairs(&map, None), [("b".into(), "2".into())]);
    }

    #[test]
    fn persisted_values_are_in_the_tree() {
        let directory = tempfile::tempdir().expect("a directory");
        let told = Arc::new(AtomicU64::new(0));
        let tell = Arc::clone(&told);
        let mut map = FileMap::open(
            directory.path(),
            crate::state::TEST_PREFIXES,
            Default::default(),
            move |ticket: Ticket| tell.store(ticket.0, Ordering::SeqCst),
        )
        .expect("opens");
        let wait_for = |map: &mut FileMap, ticket| {
            let begun = Instant::now();
            while told.load(Ordering::SeqCst) < ticket {
                assert!(begun.elapsed() < Duration::from_secs(60), "nobody told that {ticket} is done");
                map.settle(false).expect("stores");
                std::thread::sleep(Duration::from_millis(1));
            }
        };
        map.persist(Ticket(1)).expect("there is nothing to store");
        wait_for(&mut map, 1);
        map.commit(batch(0, 10, "sealed")).expect("commits");
        map.seal(None);
        map.commit(batch(10, 20, "memtable")).expect("commits");
        map.persist(Ticket(2)).expect("begins");
        wait_for(&mut map, 2);
        assert_eq!(stored_pairs(&map), 20);
    }
}
