//! Revisions that are too large for a watcher to receive from memory.
//!
//! A client gets all changes of a revision in one message, or in fragments that nothing may interrupt. A
//! deletion can have hundreds of megabytes of previous values, for each of many watchers. So like a large
//! range, it is read twice, in parts: once for the length of the message, and once to send it. It is pinned
//! meanwhile.

use std::mem;
use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;
use prost::Message;
use synod_replica::map::{MapError, View};
use synod_replica::model::SharedMap;

use super::{Watcher, WatcherId, Watchers};
use crate::history::event_bytes;
use crate::layout::{Stamp, change_key, mark_key, stamp_of_change};
use crate::parts::Work;
use crate::proto::etcdserverpb::WatchResponse;
use crate::proto::mvccpb::Event;
use crate::refusal::{Error, Refusal};
use crate::store::{INDEX, Store, corrupt};

/// Progress of the read of one revision for one watcher.
#[derive(Debug)]
pub struct LargeRevision {
    pub(crate) id: WatcherId,
    pub(crate) revision: i64,
    watcher: Watcher,
    /// The compaction at the beginning. It decides if there are previous values, so it must not change.
    compacted: i64,
    pin: Arc<i64>,
    /// Position of the next change within the revision; `None` after the last one.
    next: Option<u32>,
    /// The changes of the last part.
    events: Vec<Event>,
    /// Encoded length of all changes in bytes, as far as they have been measured.
    len: usize,
    /// Encoded length of those that were taken; `None` during the first pass.
    taken: Option<usize>,
}

/// Some changes of a [`LargeRevision`].
pub(crate) struct Piece {
    /// Empty only if the watcher wants no change of the revision.
    pub(crate) events: Vec<Event>,
    /// Encoded length of the changes of the later pieces, in bytes.
    pub(crate) rest_len: usize,
    pub(crate) is_first: bool,
}

impl Watchers {
    /// Begins to read the next revision that a watcher needs, unless that is compacted.
    pub(crate) fn begin_large(
        &self,
        id: WatcherId,
        store: &mut Store<SharedMap>,
        compactions_max: u32,
    ) -> Option<LargeRevision> {
        let compacted = store.meta.compacted;
        let revision = self.behind.get(&id).copied().filter(|revision| *revision >= compacted)?;
        Some(LargeRevision {
            id,
            revision,
            watcher: self.watchers[&id].clone(),
            compacted,
            pin: store.pins.pin(compacted.max(revision - 1), compactions_max),
            next: Some(0),
            events: Vec::new(),
            len: 0,
            taken: None,
        })
    }

    /// Moves the watcher past a revision whose last piece was taken.
    pub(crate) fn end_large(&mut self, large: &LargeRevision) {
        self.advance(large.id, Vec::new(), large.revision);
    }
}

impl LargeRevision {
    /// Prepares the next part. Returns its read, which any thread can make.
    ///
    /// # Errors
    /// The revision was lost to compactions or a snapshot.
    pub fn prepare_part(
        &self,
        store: &Store<SharedMap>,
        entries_max: usize,
    ) -> Result<impl FnOnce(&mut LargeRevision) -> Result<(), Error<MapError>> + use<>, Refusal> {
        if !store.pins.has(&self.pin) {
            return Err(Refusal::READ_INTERRUPTED);
        }
        let mut view = store.view();
        view.meta.compacted = self.compacted;
        // A part has up to three copies: the changes, their encoding, and the unread part before it.
        Ok(move |large: &mut LargeRevision| large.read_part(&view, Work::new(entries_max / 4)))
    }

    fn read_part(&mut self, view: &Store<View>, mut work: Work) -> Result<(), Error<MapError>> {
        let sub = self.next.take().expect("a pass ends with its last change");
        let from = change_key(Stamp { main: self.revision, sub });
        view.scan(&from, &mark_key(self.revision + 1), &mut |entry, key| {
            let stamp = stamp_of_change(entry).map_err(corrupt(INDEX))?;
            if work.is_spent() {
                self.next = Some(stamp.sub);
                return Ok(ControlFlow::Break(()));
            }
            let mut bytes = key.len();
            if self.watcher.span().contains(key) {
                let event = view.event(Bytes::copy_from_slice(key), stamp, self.watcher.has_previous)?;
                bytes = event_bytes(&event);
                self.events.extend(Some(event).filter(|event| self.watcher.wants(event)));
            }
            work.spend(bytes);
            Ok(ControlFlow::Continue(()))
        })
    }

    /// Ends a part that was read. Returns its changes, if it has any to send.
    pub(crate) fn end_part(&mut self) -> Option<Piece> {
        let part = WatchResponse { events: mem::take(&mut self.events), ..WatchResponse::default() };
        let Some(taken) = &mut self.taken else {
            self.len += part.encoded_len();
            if self.next.is_none() {
                self.next = Some(0);
                self.taken = Some(0);
            }
            return None;
        };

        let is_first = *taken == 0;
        *taken += part.encoded_len();
        let rest_len = self.len.checked_sub(*taken).expect("both passes read the same changes");
        (!part.events.is_empty() || rest_len == 0).then_some(Piece {
            events: part.events,
            rest_len,
            is_first,
        })
    }
}
