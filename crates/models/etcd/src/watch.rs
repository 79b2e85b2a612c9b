//! Watchers: they receive every change of their keys, in order, without gaps and duplicates.
//!
//! A watcher that has received everything waits in an index of key ranges. The next change of its keys takes
//! it out of the index, so that further changes cost nothing until it has caught up. It then reads the
//! changes from a buffer that all watchers share, or from the history if it is too far behind. No watcher has
//! a queue of its own, so a slow one needs no memory and never delays writes.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::{iter, mem};

use bytes::Bytes;

use crate::history::{HistoryLimits, HistoryReader, event_bytes};
use crate::layout::Span;
use crate::proto::etcdserverpb::WatchCreateRequest;
use crate::proto::etcdserverpb::watch_create_request::FilterType;
use crate::proto::mvccpb::Event;
use crate::proto::mvccpb::event::EventType;
use crate::refusal::Error;
use crate::store::{Revision, Store};
use synod_replica::map::OrderedMap;

/// Maximum size of the buffer of recent changes, in bytes. Watchers that are further behind read the history.
pub const RECENT_BYTES_MAX: usize = 16 << 20;
/// Maximum number of changes that a watcher receives at once, and their size in bytes. A single revision may
/// exceed them.
const BATCH: HistoryLimits = HistoryLimits { events: 4_096, bytes: 1 << 20 };

/// Id of a watcher: the stream that it belongs to, and its id within the stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct WatcherId {
    /// Number of the stream.
    pub stream: u64,
    /// Id of the watcher in that stream.
    pub watch: i64,
}

/// Keys and filters of a watcher.
#[derive(Clone, Debug)]
struct Watcher {
    key: Bytes,
    range_end: Bytes,
    /// First revision to report.
    start: i64,
    has_puts: bool,
    has_deletes: bool,
    has_previous: bool,
}

/// Changes for a watcher.
#[derive(Clone, Debug, PartialEq)]
pub enum Watched {
    /// There is nothing new.
    Nothing,
    /// Changes in order. All changes up to the revision `through` were returned.
    Events {
        /// The changes. They are never empty, and all changes of a revision are together.
        events: Vec<Event>,
        /// Last revision that they cover.
        through: i64,
    },
    /// The watcher was removed, because it needs history that was compacted.
    Compacted {
        /// Revision of the compaction: the first one from which a new watcher may start.
        revision: i64,
    },
}

/// All watchers of a member.
#[derive(Debug, Default)]
pub struct Watchers {
    watchers: BTreeMap<WatcherId, Watcher>,
    /// Size of their keys and ends of ranges, in bytes.
    key_bytes: usize,
    /// Watchers that have received everything.
    synced: Index,
    /// Watchers that begin after the next revision, by their first one.
    future: BTreeSet<(i64, WatcherId)>,
    /// All other watchers, each with the next revision that it needs.
    behind: BTreeMap<WatcherId, i64>,
    /// All changes from revision `recent_from` to `seen`, in order.
    recent: VecDeque<Event>,
    recent_from: i64,
    recent_bytes: usize,
    /// First revision whose changes have the key as it was before. `None` until a watcher needs that.
    previous_from: Option<i64>,
    /// Last revision whose changes the watchers know of.
    seen: i64,
    /// Watchers that have fallen behind since the last [`Watchers::update`].
    woken: Vec<WatcherId>,
}

impl Watchers {
    /// Number of watchers.
    pub fn len(&self) -> usize {
        self.watchers.len()
    }

    /// True if there are no watchers.
    pub fn is_empty(&self) -> bool {
        self.watchers.is_empty()
    }

    /// Number of watchers that have not received everything yet.
    pub fn behind(&self) -> usize {
        self.behind.len()
    }

    /// Size of the buffer of recent changes, in bytes; at most [`RECENT_BYTES_MAX`] and one revision.
    pub fn recent_bytes(&self) -> usize {
        self.recent_bytes
    }

    /// Size of the keys and ends of ranges of all watchers, in bytes.
    pub fn key_bytes(&self) -> usize {
        self.key_bytes
    }

    /// Returns the key and the end of the range of a watcher.
    pub fn keys_of(&self, id: WatcherId) -> Option<(Bytes, Bytes)> {
        self.watchers.get(&id).map(|watcher| (watcher.key.clone(), watcher.range_end.clone()))
    }

    /// Adds a watcher. It begins at the requested revision, or with the next change. Its id must be unused.
    ///
    /// # Errors
    /// The revision of the last compaction, if the watcher would need older history. It is not added then.
    pub fn add<M: OrderedMap>(
        &mut self,
        id: WatcherId,
        request: &WatchCreateRequest,
        store: &mut Store<M>,
    ) -> Result<(), Revision> {
        self.take_events(store);
        store.record_events(true);
        if request.prev_kv {
            self.previous_from.get_or_insert(self.seen + 1);
        }
        store.omits_previous = self.previous_from.is_none();
        let has = |filter: FilterType| request.filters.contains(&(filter as i32));
        let start = match request.start_revision {
            0 => self.seen + 1,
            revision => revision.max(1),
        };
        if start < store.compacted_revision().0 {
            return Err(store.compacted_revision());
        }
        let watcher = Watcher {
            // Copies: the request's own slices would keep a whole network buffer.
            key: Bytes::copy_from_slice(&request.key),
            range_end: Bytes::copy_from_slice(&request.range_end),
            start,
            has_puts: !has(FilterType::Noput),
            has_deletes: !has(FilterType::Nodelete),
            has_previous: request.prev_kv,
        };
        if start > self.seen + 1 {
            self.future.insert((start, id));
        } else if start > self.seen {
            self.synced.insert(&watcher, id);
        } else {
            self.behind.insert(id, start);
        }
        self.key_bytes += watcher.key.len() + watcher.range_end.len();
        self.watchers.insert(id, watcher);
        Ok(())
    }

    /// Removes a watcher. Returns false if it does not exist.
    pub fn remove(&mut self, id: WatcherId) -> bool {
        let Some(watcher) = self.watchers.remove(&id) else { return false };
        self.key_bytes -= watcher.key.len() + watcher.range_end.len();
        if self.behind.remove(&id).is_none() && !self.future.remove(&(watcher.start, id)) {
            self.synced.remove(&watcher, id);
        }
        if self.watchers.is_empty() {
            // Nothing is recorded without watchers, so the buffer would have gaps.
            self.forget_recent(self.seen + 1);
            self.previous_from = None;
        }
        true
    }

    /// Removes all watchers of a stream.
    pub fn remove_stream(&mut self, stream: u64) {
        let all: Vec<WatcherId> = self.watchers.range(all_of(stream)).map(|(id, _)| *id).collect();
        for id in all {
            self.remove(id);
        }
    }

    /// Takes the new changes from the store. Returns the watchers that must be served now. Call this after
    /// every batch of commands.
    pub fn update<M: OrderedMap>(&mut self, store: &mut Store<M>) -> Vec<WatcherId> {
        if self.watchers.is_empty() {
            store.record_events(false);
            return Vec::new();
        }
        self.take_events(store);
        mem::take(&mut self.woken)
    }

    fn take_events<M: OrderedMap>(&mut self, store: &mut Store<M>) {
        let now = store.revision().0;
        let events = store.take_events();
        // Every revision has at least one change. So there is a gap if the next revision is missing: nothing
        // was recorded, or a snapshot was installed.
        let next = events.first().map_or(now + 1, revision_of);
        if next != self.seen + 1 {
            self.forget_recent(next);
            let synced = self.synced.take_all().map(|id| (id, self.seen + 1));
            let begun =
                iter::from_fn(|| pop_until(&mut self.future, next - 1)).map(|(start, id)| (id, start));
            for (id, from) in synced.chain(begun) {
                self.behind.insert(id, from);
                self.woken.push(id);
            }
        }
        for event in events {
            while let Some((_, id)) = pop_until(&mut self.future, revision_of(&event)) {
                if let Some(watcher) = self.watchers.get(&id) {
                    self.synced.insert(watcher, id);
                }
            }
            self.on_event(&event);
            self.recent_bytes += event_bytes(&event);
            self.recent.push_back(event);
        }
        self.seen = now;
        while self.recent_bytes > RECENT_BYTES_MAX
            && let Some(oldest) = self.recent.front().map(revision_of)
        {
            self.drop_recent(oldest);
        }
    }

    /// Wakes the watchers of a changed key.
    fn on_event(&mut self, event: &Event) {
        let (Some(kv), revision) = (&event.kv, revision_of(event)) else { return };
        self.synced.take_matching(&kv.key, &mut |id| {
            self.behind.insert(id, revision);
            self.woken.push(id);
        });
    }

    /// Drops the changes of the buffer's oldest revision.
    fn drop_recent(&mut self, oldest: i64) {
        while self.recent.front().is_some_and(|event| revision_of(event) == oldest)
            && let Some(event) = self.recent.pop_front()
        {
            self.recent_bytes -= event_bytes(&event);
        }
        self.recent_from = oldest + 1;
    }

    /// Empties the buffer. The next change in it has the revision `next` or a later one.
    fn forget_recent(&mut self, next: i64) {
        self.recent.clear();
        (self.recent_bytes, self.recent_from) = (0, next);
    }

    /// Returns a watcher of this stream that has not received everything, beginning after the watcher
    /// `after`.
    pub fn next_behind(&self, stream: u64, after: Option<i64>) -> Option<WatcherId> {
        let all = || self.behind.range(all_of(stream)).map(|(id, _)| *id);
        all().find(|id| after.is_none_or(|after| id.watch > after)).or_else(|| all().next())
    }

    /// True if a watcher of this stream begins later than with the next revision.
    pub fn has_future(&self, stream: u64) -> bool {
        self.future.iter().any(|(start, id)| id.stream == stream && *start > self.seen + 1)
    }

    /// Returns the next changes for a watcher.
    ///
    /// # Errors
    /// Errors of the map.
    pub fn next<M: OrderedMap>(
        &mut self,
        id: WatcherId,
        store: &Store<M>,
    ) -> Result<Watched, Error<M::Error>> {
        let mut reading = None;
        loop {
            if let Some(watched) = self.next_part(id, store, &mut reading, usize::MAX)? {
                return Ok(watched);
            }
        }
    }

    /// Same as [`Watchers::next`], but visits at most `entries_max` entries of the history. Returns `None` if
    /// that was not enough. Then call it again for the same watcher, with the same `reading`, which is `None`
    /// at the beginning.
    ///
    /// # Errors
    /// Errors of the map.
    pub fn next_part<M: OrderedMap>(
        &mut self,
        id: WatcherId,
        store: &Store<M>,
        reading: &mut Option<HistoryReader>,
        entries_max: usize,
    ) -> Result<Option<Watched>, Error<M::Error>> {
        let (Some(from), Some(watcher)) = (self.behind.get(&id).copied(), self.watchers.get(&id)) else {
            *reading = None;
            return Ok(Some(Watched::Nothing));
        };
        let compacted = store.compacted_revision().0;
        if from < compacted && self.needs_history(id) {
            *reading = None;
            self.remove(id);
            return Ok(Some(Watched::Compacted { revision: compacted }));
        }
        let (mut events, through) = if self.needs_history(id) {
            let mut reader = reading.take().unwrap_or_else(|| HistoryReader::new(from, self.seen, BATCH));
            if !store.history_part(&mut reader, watcher.span(), entries_max)? {
                *reading = Some(reader);
                return Ok(None);
            }
            store.finish_history(reader, watcher.has_previous)?
        } else {
            self.recent_changes(watcher, from)
        };
        watcher.filter(&mut events);
        let is_behind = through < self.seen;
        if is_behind {
            self.behind.insert(id, through + 1);
        } else {
            self.synced.insert(watcher, id);
            self.behind.remove(&id);
        }
        Ok(match events.is_empty() {
            true if is_behind => None,
            true => Some(Watched::Nothing),
            false => Some(Watched::Events { events, through }),
        })
    }

    /// True if the next changes for a watcher are no longer in the buffer.
    pub fn needs_history(&self, id: WatcherId) -> bool {
        let lacks_previous = |from| Some(from) < self.previous_from && self.watchers[&id].has_previous;
        self.behind.get(&id).is_some_and(|from| *from < self.recent_from || lacks_previous(*from))
    }

    /// Last revision whose changes the watchers know of. A watcher that is not behind has received everything
    /// up to it.
    pub fn seen(&self) -> i64 {
        self.seen
    }

    /// Reads a watcher's changes from the buffer.
    fn recent_changes(&self, watcher: &Watcher, from: i64) -> (Vec<Event>, i64) {
        let first = self.recent.partition_point(|event| revision_of(event) < from);
        let mut events = Vec::new();
        let mut bytes = 0;
        let mut last = from - 1;
        for event in self.recent.range(first..) {
            let revision = revision_of(event);
            if revision != last && (events.len() >= BATCH.events || bytes >= BATCH.bytes) {
                return (events, last);
            }
            last = revision;
            if watcher.wants(event) && event.kv.as_ref().is_some_and(|kv| watcher.span().contains(&kv.key)) {
                bytes += event_bytes(event);
                events.push(event.clone());
            }
        }
        (events, self.seen)
    }
}

impl Watcher {
    fn span(&self) -> Span<'_> {
        Span::new(&self.key, &self.range_end)
    }

    fn wants(&self, event: &Event) -> bool {
        match event.r#type() {
            EventType::Put => self.has_puts,
            EventType::Delete => self.has_deletes,
        }
    }

    fn filter(&self, events: &mut Vec<Event>) {
        events.retain(|event| self.wants(event));
        if !self.has_previous {
            events.iter_mut().for_each(|event| event.prev_kv = None);
        }
    }
}

/// Takes the first watcher that begins at revision `last` or earlier.
fn pop_until(future: &mut BTreeSet<(i64, WatcherId)>, last: i64) -> Option<(i64, WatcherId)> {
    if future.first()?.0 <= last { future.pop_first() } else { None }
}

fn revision_of(event: &Event) -> i64 {
    event.kv.as_ref().map_or(0, |kv| kv.mod_revision)
}

fn all_of(stream: u64) -> std::ops::RangeInclusive<WatcherId> {
    WatcherId { stream, watch: i64::MIN }..=WatcherId { stream, watch: i64::MAX }
}

type Ids = BTreeSet<WatcherId>;

/// Watchers by the keys that they watch. Most watch one key or a prefix, which takes one lookup for each
/// length of a prefix. All other ranges that begin before a changed key are compared one by one.
#[derive(Debug, Default)]
struct Index {
    keys: BTreeMap<Bytes, Ids>,
    /// By the length of the prefix, then by the prefix.
    prefixes: BTreeMap<usize, BTreeMap<Bytes, Ids>>,
    /// By first key and end, as in a request.
    ranges: BTreeMap<(Bytes, Bytes), Ids>,
}

impl Index {
    fn insert(&mut self, watcher: &Watcher, id: WatcherId) {
        let key = watcher.key.clone();
        let ids = if watcher.range_end.is_empty() {
            self.keys.entry(key).or_default()
        } else if let Some(prefix) = prefix_of(watcher) {
            self.prefixes.entry(prefix.len()).or_default().entry(prefix).or_default()
        } else {
            self.ranges.entry((key, watcher.range_end.clone())).or_default()
        };
        ids.insert(id);
    }

    fn remove(&mut self, watcher: &Watcher, id: WatcherId) {
        if watcher.range_end.is_empty() {
            remove_from(&mut self.keys, &watcher.key, id);
        } else if let Some(prefix) = prefix_of(watcher) {
            if let Some(all) = self.prefixes.get_mut(&prefix.len()) {
                remove_from(all, &prefix, id);
                if all.is_empty() {
                    self.prefixes.remove(&prefix.len());
                }
            }
        } else {
            remove_from(&mut self.ranges, &(watcher.key.clone(), watcher.range_end.clone()), id);
        }
    }

    /// Removes the watchers of a key, and passes them to `take`.
    fn take_matching(&mut self, key: &Bytes, take: &mut dyn FnMut(WatcherId)) {
        if let Some(ids) = self.keys.remove(key) {
            ids.into_iter().for_each(&mut *take);
        }
        for (len, all) in self.prefixes.range_mut(..=key.len()) {
            if let Some(ids) = all.remove(&key[..*len]) {
                ids.into_iter().for_each(&mut *take);
            }
        }
        self.prefixes.retain(|_, all| !all.is_empty());
        if self.ranges.is_empty() {
            return;
        }
        self.ranges.retain(|(first, end), ids| {
            let matches = Span::new(first, end).contains(key);
            if matches {
                mem::take(ids).into_iter().for_each(&mut *take);
            }
            !matches
        });
    }

    /// Removes all watchers and returns them.
    fn take_all(&mut self) -> impl Iterator<Item = WatcherId> + use<> {
        let Self { keys, prefixes, ranges } = mem::take(self);
        let prefixes = prefixes.into_values().flat_map(BTreeMap::into_values);
        keys.into_values().chain(prefixes).chain(ranges.into_values()).flatten()
    }
}

fn remove_from<K: Ord>(all: &mut BTreeMap<K, Ids>, key: &K, id: WatcherId) {
    if let Some(ids) = all.get_mut(key) {
        ids.remove(&id);
        if ids.is_empty() {
            all.remove(key);
        }
    }
}

/// Returns the prefix of all keys in a watcher's range, if the range has exactly the keys with this prefix.
fn prefix_of(watcher: &Watcher) -> Option<Bytes> {
    let Watcher { key, range_end, .. } = watcher;
    if **range_end == [0] {
        // All keys are at least one zero byte.
        return (**key == [0]).then(Bytes::new);
    }
    let mut end = key.to_vec();
    while end.last() == Some(&0xff) {
        end.pop();
    }
    *end.last_mut()? += 1;
    (end == **range_end).then(|| key.clone())
}
