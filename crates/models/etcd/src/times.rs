//! The times of revisions, so that an operator can name an earlier state by its time.
//!
//! The first revision of each millisecond gets a *mark* with the time of its log entry. So does every
//! revision that is a multiple of [`MARK_INTERVAL`], which gives a binary search keys to look up. Marks are
//! in the index of changes, just before the changes of their revision, so a compaction removes them too.
//! Revisions from before cluster version 4, and those from a backup, have no marks.

use crate::command::{Command, Outcome};
use crate::kv::settle;
use crate::layout::{Damage, mark_key};
use crate::refusal::Error;
use crate::store::{INDEX, Revision, Store, corrupt};
use synod_protocols::{Wire, wire_format};
use synod_replica::map::OrderedMap;
use synod_replica::model::{Context, ModelError, SharedMap};
use synod_replica::{Versions, WallTime};

/// Maximum distance between two marks, in revisions.
const MARK_INTERVAL: i64 = 256;

struct Mark {
    time_ms: u64,
    /// Time of the revision before this one, or 0 if that is unknown.
    previous_ms: u64,
}

wire_format!(struct Mark { time_ms, previous_ms });

impl Store<SharedMap> {
    /// Applies a command as a part of another model's log entry, which has checked the permissions.
    ///
    /// # Errors
    /// The state cannot be read.
    pub fn apply_nested(&mut self, context: &Context, command: &Command) -> Result<Outcome, ModelError> {
        let before = self.revision();
        self.cluster_version = context.version;
        let result = self.apply(command);
        self.maybe_mark(context, before);
        settle(result)
    }
}

impl<M: OrderedMap> Store<M> {
    /// Returns the earliest time for which [`Store::revision_before`] is right, if any revision has a time.
    ///
    /// # Errors
    /// Errors of the map.
    pub fn history_start(&self) -> Result<Option<WallTime>, Error<M::Error>> {
        Ok(match self.first_mark_from(WallTime(0))? {
            Some((_, Mark { time_ms, previous_ms: 0 })) => Some(WallTime(time_ms)),
            Some((_, Mark { previous_ms, .. })) => Some(WallTime(previous_ms + 1)),
            None => (self.meta.time_ms > 0).then(|| WallTime(self.meta.time_ms + 1)),
        })
    }

    /// Returns the last revision before `time`, which is not before [`Store::history_start`].
    ///
    /// # Errors
    /// Errors of the map.
    pub fn revision_before(&self, time: WallTime) -> Result<Revision, Error<M::Error>> {
        Ok(self.first_mark_from(time)?.map_or(self.revision(), |(revision, _)| Revision(revision - 1)))
    }

    /// Records the time of a command, if it has created a revision that needs a mark.
    pub(crate) fn maybe_mark(&mut self, context: &Context, before: Revision) {
        let mark = Mark { time_ms: context.time.0, previous_ms: self.meta.time_ms };
        let is_due = mark.time_ms != mark.previous_ms || self.meta.revision % MARK_INTERVAL == 0;
        if is_due && self.revision() > before && context.version >= Versions::SECOND {
            self.meta.time_ms = mark.time_ms;
            self.map.put(mark_key(self.meta.revision), mark.to_bytes());
            self.pace.versions += 1;
        }
    }

    /// Returns the first mark after the last compaction whose time is at least `time`, with its revision.
    fn first_mark_from(&self, time: WallTime) -> Result<Option<(i64, Mark)>, Error<M::Error>> {
        let first = self.meta.compacted.max(1) + 1;
        let mut low = first / MARK_INTERVAL;
        let mut high = self.meta.revision / MARK_INTERVAL + 1;
        while high - low > 1 {
            let middle = low.midpoint(high);
            match self.mark_from(middle * MARK_INTERVAL, time)? {
                Some(_) => high = middle,
                None => low = middle,
            }
        }

        for revision in first.max(low * MARK_INTERVAL)..=self.meta.revision.min(high * MARK_INTERVAL) {
            if let Some(mark) = self.mark_from(revision, time)? {
                return Ok(Some((revision, mark)));
            }
        }
        Ok(None)
    }

    /// Returns the mark of a revision, if it has one whose time is at least `time`.
    fn mark_from(&self, revision: i64, time: WallTime) -> Result<Option<Mark>, Error<M::Error>> {
        let mark = self.map.get(&mark_key(revision)).map_err(Error::Map)?.map(Mark::from_bytes).transpose();
        let mark = mark.map_err(|_| Damage("the time of a revision")).map_err(corrupt(INDEX))?;
        Ok(mark.filter(|mark| mark.time_ms >= time.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::etcdserverpb::{CompactionRequest, PutRequest};
    use synod_replica::map::{AnyMap, MemoryState};
    use synod_replica::model::DataModel;

    fn apply(store: &mut Store<SharedMap>, version: u8, time_ms: u64, command: &Command) {
        let context = Context { version, time: WallTime(time_ms), ..Context::default() };
        DataModel::apply(store, &context, command.encode()).expect("readable").expect("accepted");
    }

    #[test]
    fn each_time_leads_to_its_revision_after_an_upgrade_a_compaction_and_a_restart() {
        let mut store = Store::open(SharedMap::new(AnyMap::new(MemoryState::default()))).expect("empty");
        let put = Command::Put(PutRequest { key: "k".into(), ..PutRequest::default() });
        (0..600).for_each(|_| apply(&mut store, Versions::FIRST, 5, &put));
        assert_eq!(store.history_start(), Ok(None));

        let mut before = Vec::new();
        for (time_ms, puts) in (1..).map(|step| 10 * step).zip([1, 700, 1, 2, 255, 256, 1, 40]) {
            before.push((WallTime(time_ms), store.revision()));
            (0..puts).for_each(|_| apply(&mut store, Versions::SECOND, time_ms, &put));
        }
        before.push((WallTime(90), store.revision()));
        assert_eq!(store.history_start(), Ok(Some(WallTime(10))));

        for (compacted, (time, revision)) in before.iter().enumerate().skip(1) {
            for (time, revision) in &before[compacted - 1..] {
                assert_eq!(store.revision_before(*time), Ok(*revision));
            }
            let compaction = Command::Compact(CompactionRequest { revision: revision.0, physical: false });
            apply(&mut store, Versions::SECOND, 100, &compaction);
            store.sweep(10_000).expect("swept");
            store.commit().expect("committed");
            store = Store::open(store.into_map()).expect("stored");
            assert_eq!(store.history_start(), Ok(Some(WallTime(time.0 - 9))));
        }
    }
}
