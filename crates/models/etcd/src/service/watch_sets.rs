//! Sets of watchers that end together: those of a client's stream, of a lock, or of an election.
//!
//! [`Watchers`] knows what each watcher needs. A set asks it for the next changes whenever its client has
//! room for them. After a batch of commands, the sets with new changes wait to be woken in turn. So writes do
//! not wait for thousands of watchers.

use super::{ServiceState, StoreError};
use crate::{Code, HistoryPart, HistoryRead, Next, Refusal, Store, Watched, WatcherId, Watchers};
use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use synod_replica::model::SharedMap;

/// Number of watchers without wanted changes that one step serves. Then the event loop runs.
const FILTERED_AT_ONCE: usize = 16;

/// Id of a set of watchers. It is unique within one incarnation of a member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct StreamId(u64);

/// All sets of a member.
#[derive(Debug, Default)]
pub(super) struct WatchSets {
    pub(super) watchers: Watchers,
    sets: BTreeMap<StreamId, WatchSet>,
    opened: u64,
    /// Sets with new changes that were not woken yet.
    waiting: BTreeSet<StreamId>,
    /// Set that was woken last. The others have their turns first.
    woken: StreamId,
    /// Users and roles after the last batch, see [`Auth::checked`](crate::auth::Auth::checked).
    checked: Option<u64>,
}

#[derive(Debug, Default)]
struct WatchSet {
    /// Watcher that was served last. The others have their turns first.
    served: Option<i64>,
    /// Read of the history for that watcher.
    history: History,
    /// True if its owner sends large revisions in pieces.
    takes_pieces: bool,
}

#[derive(Debug, Default)]
enum History {
    #[default]
    Idle,
    Reading,
    Found(Result<Watched, Refusal>),
    Large,
}

/// State of a set, or the next changes of one of its watchers.
pub(super) enum Polled {
    /// Changes for the watcher with this id. Never [`Watched::Nothing`].
    Watcher(i64, Watched),
    /// The watcher with this id needs [`Watchers::begin_large`].
    Large(i64),
    /// A watcher needs [`ServiceState::begin_history`].
    History,
    /// A watcher is behind, but the client has no room.
    NoRoom,
    /// Further watchers are behind. Finding nothing can take as long as finding changes.
    Unfinished,
    /// All watchers have received everything.
    Synced,
}

impl ServiceState {
    /// Passes the new changes to the watchers. Call this after every batch of commands, and after a snapshot.
    pub fn on_applied(&mut self, store: &mut Store<SharedMap>) {
        let woken = self.watches.watchers.update(store);
        self.watches.waiting.extend(woken.into_iter().map(|id| StreamId(id.stream)));

        // Idle streams must notice a revocation too.
        let before = mem::replace(&mut self.watches.checked, store.auth().checked());
        if !store.auth().still_permits(before) {
            self.watches.waiting.extend(self.watches.sets.keys());
        }
    }

    /// Returns the next stream with new changes. A stream with constant changes does not delay the others.
    pub fn next_woken(&mut self) -> Option<StreamId> {
        self.watches.next_woken()
    }

    /// Returns the [read](Store::read_history) that a stream needs now. It needs none if a compaction has
    /// ended the watcher.
    pub fn begin_history(&mut self, stream: StreamId, store: &Store<SharedMap>) -> Option<HistoryRead> {
        let stops_at_large = self.watches.sets.get(&stream)?.takes_pieces;
        let (watchers, id, history) = self.watches.reading(stream)?;
        *history = match watchers.poll(id, store.compacted_revision()) {
            Next::History(read) => return Some(HistoryRead { stops_at_large, ..read }),
            Next::Ready(watched) => History::Found(Ok(watched)),
        };
        None
    }

    /// Keeps the result of that read for the stream's next step.
    pub fn end_history(&mut self, stream: StreamId, part: Result<HistoryPart, StoreError>) {
        if let Some((watchers, id, history)) = self.watches.reading(stream) {
            let large = part.as_ref().ok().filter(|part| part.is_next_large).map(|part| part.through + 1);
            *history = History::Found(part.map(|part| watchers.on_history(id, part)).map_err(unreadable));
            if watchers.needs(id).is_some_and(|read| Some(read.from) == large) {
                *history = History::Large;
            }
        }
    }

    /// True if a stream reads the history, or has not taken the result yet.
    pub fn is_reading_history(&self, stream: StreamId) -> bool {
        self.watches.sets.get(&stream).is_some_and(|set| !matches!(set.history, History::Idle))
    }

    /// Opens a stream for the watchers of a lock or an election.
    pub fn open(&mut self) -> StreamId {
        self.watches.open(false)
    }

    /// Removes a stream with all of its watchers.
    pub fn close(&mut self, stream: StreamId) {
        self.watches.clear(stream);
        self.watches.sets.remove(&stream);
    }

    /// Returns all watchers of the member, for their counters.
    pub fn watchers(&self) -> &Watchers {
        &self.watches.watchers
    }
}

impl StreamId {
    pub(super) fn watcher(self, watch: i64) -> WatcherId {
        WatcherId { stream: self.0, watch }
    }
}

impl WatchSets {
    pub(super) fn open(&mut self, takes_pieces: bool) -> StreamId {
        self.opened += 1;
        self.sets.insert(StreamId(self.opened), WatchSet { takes_pieces, ..WatchSet::default() });
        StreamId(self.opened)
    }

    /// Returns the watcher for which a set waits for the history.
    fn reading(&mut self, stream: StreamId) -> Option<(&mut Watchers, WatcherId, &mut History)> {
        let set = self.sets.get_mut(&stream).filter(|set| matches!(set.history, History::Reading))?;
        Some((&mut self.watchers, stream.watcher(set.served?), &mut set.history))
    }

    fn next_woken(&mut self) -> Option<StreamId> {
        let after = self.waiting.range(StreamId(self.woken.0 + 1)..).next();
        self.woken = *after.or_else(|| self.waiting.first())?;
        self.waiting.take(&self.woken)
    }

    pub(super) fn remove(&mut self, stream: StreamId, watch: i64) {
        if let Some(set) = self.sets.get_mut(&stream).filter(|set| set.served == Some(watch)) {
            set.history = History::Idle;
        }
        self.watchers.remove(stream.watcher(watch));
    }

    /// Removes all watchers of a set.
    pub(super) fn clear(&mut self, stream: StreamId) {
        self.sets.entry(stream).and_modify(|set| *set = WatchSet::default());
        self.watchers.remove_stream(stream.0);
    }

    /// True if a watcher of a set begins at a revision that this member has not reached.
    pub(super) fn has_future(&self, stream: StreamId) -> bool {
        self.watchers.has_future(stream.0)
    }

    /// Returns the next changes of any watcher of a set.
    ///
    /// # Errors
    /// The state cannot be read.
    pub(super) fn poll(
        &mut self,
        stream: StreamId,
        store: &Store<SharedMap>,
        has_room: bool,
    ) -> Result<Polled, Refusal> {
        let set = self.sets.get_mut(&stream).expect("a stream makes no step after it was closed");
        match (mem::take(&mut set.history), set.served) {
            (History::Reading, _) => {
                set.history = History::Reading;
                return Ok(Polled::History);
            }
            (History::Found(found), Some(watch)) if found != Ok(Watched::Nothing) => {
                return Ok(Polled::Watcher(watch, found?));
            }
            (History::Large, Some(watch)) => return Ok(Polled::Large(watch)),
            _ => {}
        }
        for _ in 0..FILTERED_AT_ONCE {
            let Some(id) = self.watchers.next_behind(stream.0, set.served) else { return Ok(Polled::Synced) };
            if !has_room {
                return Ok(Polled::NoRoom);
            }
            set.served = Some(id.watch);
            match self.watchers.poll(id, store.compacted_revision()) {
                Next::Ready(Watched::Nothing) => {}
                Next::Ready(watched) => return Ok(Polled::Watcher(id.watch, watched)),
                Next::History(_) => {
                    set.history = History::Reading;
                    return Ok(Polled::History);
                }
            }
        }
        Ok(Polled::Unfinished)
    }
}

fn unreadable(error: impl std::fmt::Display) -> Refusal {
    Refusal::new(Code::Unavailable, format!("the history cannot be read ({error}): use another member"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn streams_with_constant_changes_do_not_keep_the_others_waiting() {
        let mut sets = WatchSets::default();
        let all = [true; 3].map(|takes_pieces| sets.open(takes_pieces));
        let woken = all.map(|_| {
            sets.waiting.extend(all);
            sets.next_woken()
        });
        assert_eq!(woken, all.map(Some));
    }
}
