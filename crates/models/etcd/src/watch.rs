//! Watchers: they receive every change of their keys, in order, without gaps and duplicates.
//!
//! A watcher that has received everything waits in an index of key ranges. The next change of its keys takes
//! it out of the index, so that further changes cost nothing until it has caught up. It then reads the
//! changes from a buffer that all watchers share, or from the history if it is too far behind. No watcher has
//! a queue of its own, so a slow one needs no memory and never delays writes.

mod index;
mod large;
mod recent;

pub use large::LargeRevision;
pub(crate) use large::Piece;

use std::collections::{BTreeMap, BTreeSet};
use std::{iter, mem};

use bytes::Bytes;

use crate::history::{HistoryPart, HistoryRead};
use crate::layout::Span;
use crate::parts::PART_ENTRIES;
use crate::proto::etcdserverpb::WatchCreateRequest;
use crate::proto::etcdserverpb::watch_create_request::FilterType;
use crate::proto::mvccpb::Event;
use crate::proto::mvccpb::event::EventType;
use crate::refusal::Error;
use crate::store::{Revision, Store};
use index::Index;
use recent::Recent;
use synod_replica::map::OrderedMap;

/// Maximum size of the buffer of recent changes, in bytes. Watchers that are further behind read the history.
pub const RECENT_BYTES_MAX: usize = 16 << 20;

/// Id of a watcher: the stream that it belongs to, and its id within the stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct WatcherId {
    /// Number of the stream.
    pub stream: u64,
    /// Id of the watcher in that stream.
    pub watch: i64,
}

/// Keys and filters of a watcher.
#[derive(Clone, Debug, Default)]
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

/// Source of the next changes for a watcher.
#[derive(Debug)]
pub enum Next {
    /// The buffer had them. After [`Watched::Nothing`], the watcher may still be behind.
    Ready(Watched),
    /// They are no longer in the buffer. Pass the [result](Store::read_history) to [`Watchers::on_history`].
    History(HistoryRead),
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
    future: Future,
    /// All other watchers, each with the next revision that it needs.
    behind: BTreeMap<WatcherId, i64>,
    /// The last changes up to `seen`.
    recent: Recent,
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
        self.recent.bytes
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
            self.future.insert(start, id);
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
        if self.behind.remove(&id).is_none() && !self.future.remove(watcher.start, id) {
            self.synced.remove(&watcher, id);
        }
        if self.watchers.is_empty() {
            // Nothing is recorded without watchers, so the buffer would have gaps.
            self.recent = Recent::starting_at(self.seen + 1);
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
            self.recent = Recent::starting_at(next);
            let synced = self.synced.take_all().map(|id| (id, self.seen + 1));
            let begun = iter::from_fn(|| self.future.pop_until(next - 1)).map(|(start, id)| (id, start));
            for (id, from) in synced.chain(begun) {
                self.behind.insert(id, from);
                self.woken.push(id);
            }
        }
        for event in events {
            while let Some((_, id)) = self.future.pop_until(revision_of(&event)) {
                if let Some(watcher) = self.watchers.get(&id) {
                    self.synced.insert(watcher, id);
                }
            }
            self.on_event(&event);
            self.recent.push(event);
        }
        self.seen = now;
        self.previous_from = self.previous_from.map(|from| from.max(store.previous_omitted_at + 1));
        self.recent.trim();
    }

    /// Wakes the watchers of a changed key.
    fn on_event(&mut self, event: &Event) {
        let (Some(kv), revision) = (&event.kv, revision_of(event)) else { return };
        self.synced.take_matching(&kv.key, &mut |id| {
            self.behind.insert(id, revision);
            self.woken.push(id);
        });
    }

    /// Returns a watcher of this stream that has not received everything, beginning after the watcher
    /// `after`.
    pub fn next_behind(&self, stream: u64, after: Option<i64>) -> Option<WatcherId> {
        let first_from = |watch| {
            let ids = WatcherId { stream, watch }..=*all_of(stream).end();
            self.behind.range(ids).next().map(|(id, _)| *id)
        };
        after.and_then(|after| first_from(after.checked_add(1)?)).or_else(|| first_from(i64::MIN))
    }

    /// True if a watcher of this stream begins later than with the next revision.
    pub fn has_future(&self, stream: u64) -> bool {
        self.future.last_start(stream).is_some_and(|start| start > self.seen + 1)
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
        while self.behind.contains_key(&id) {
            let watched = match self.poll(id, store.compacted_revision()) {
                Next::Ready(watched) => watched,
                Next::History(read) => self.on_history(id, store.read_history(read, PART_ENTRIES)?),
            };
            if watched != Watched::Nothing {
                return Ok(watched);
            }
        }
        Ok(Watched::Nothing)
    }

    /// Same as one step of [`Watchers::next`], but leaves the history to the caller.
    pub fn poll(&mut self, id: WatcherId, Revision(compacted): Revision) -> Next {
        let Some(read) = self.needs(id) else { return Next::Ready(Watched::Nothing) };
        let lacks_previous = read.has_previous && Some(read.from) < self.previous_from;
        if read.from >= self.recent.from && !lacks_previous {
            let (events, through) = self.recent.changes(&self.watchers[&id], read.from);
            Next::Ready(self.advance(id, events, through.unwrap_or(self.seen)))
        } else if read.from < compacted {
            self.remove(id);
            Next::Ready(Watched::Compacted { revision: compacted })
        } else {
            Next::History(read)
        }
    }

    /// Returns the changes in a part of the history, unless the watcher has been replaced meanwhile.
    pub fn on_history(&mut self, id: WatcherId, part: HistoryPart) -> Watched {
        let HistoryPart { read, mut events, through, .. } = part;
        if self.needs(id) != Some(HistoryRead { stops_at_large: false, ..read }) {
            return Watched::Nothing;
        }
        // Later changes will wake the watcher.
        events.retain(|event| revision_of(event) <= self.seen);
        self.advance(id, events, through.min(self.seen))
    }

    pub(crate) fn needs(&self, id: WatcherId) -> Option<HistoryRead> {
        let from = *self.behind.get(&id)?;
        let Watcher { key, range_end, has_previous, .. } = self.watchers.get(&id)?.clone();
        Some(HistoryRead { key, range_end, from, has_previous, stops_at_large: false })
    }

    /// Moves a watcher past the revision `through`, and returns those of the changes that it wants.
    fn advance(&mut self, id: WatcherId, mut events: Vec<Event>, through: i64) -> Watched {
        let watcher = &self.watchers[&id];
        watcher.filter(&mut events);
        if through < self.seen {
            self.behind.insert(id, through + 1);
        } else {
            self.synced.insert(watcher, id);
            self.behind.remove(&id);
        }
        if events.is_empty() { Watched::Nothing } else { Watched::Events { events, through } }
    }

    /// Last revision whose changes the watchers know of. A watcher that is not behind has received everything
    /// up to it.
    pub fn seen(&self) -> i64 {
        self.seen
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

/// Watchers that begin after the next revision.
#[derive(Debug, Default)]
struct Future {
    by_start: BTreeSet<(i64, WatcherId)>,
    /// The same ones as stream, start and id in the stream.
    by_stream: BTreeSet<(u64, i64, i64)>,
}

impl Future {
    fn insert(&mut self, start: i64, id: WatcherId) {
        self.by_start.insert((start, id));
        self.by_stream.insert((id.stream, start, id.watch));
    }

    fn remove(&mut self, start: i64, id: WatcherId) -> bool {
        self.by_stream.remove(&(id.stream, start, id.watch));
        self.by_start.remove(&(start, id))
    }

    /// Takes the first watcher that begins at revision `last` or earlier.
    fn pop_until(&mut self, last: i64) -> Option<(i64, WatcherId)> {
        let (start, id) = self.by_start.first().copied().filter(|(start, _)| *start <= last)?;
        self.remove(start, id);
        Some((start, id))
    }

    fn last_start(&self, stream: u64) -> Option<i64> {
        let all = (stream, i64::MIN, i64::MIN)..=(stream, i64::MAX, i64::MAX);
        self.by_stream.range(all).next_back().map(|(_, start, _)| *start)
    }
}

fn revision_of(event: &Event) -> i64 {
    event.kv.as_ref().map_or(0, |kv| kv.mod_revision)
}

fn all_of(stream: u64) -> std::ops::RangeInclusive<WatcherId> {
    WatcherId { stream, watch: i64::MIN }..=WatcherId { stream, watch: i64::MAX }
}
