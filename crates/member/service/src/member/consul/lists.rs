//! Lists that all calls with the same query read together.
//!
//! Whichever of them is polled reads the next part, so none depends on the turn of another client. A call may
//! use an answer that is *current*, because nothing in it has changed, or one that began after the call's
//! barrier. It may block only on a current one. The records are freed once all calls that wanted them have
//! had them.

use super::{SharedAnswer, read_state};
use crate::member::{Context, Rejection, TaskId};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::task::{Poll, ready};
use synod_consul::{Changes, Consul, Index, ListReader, Listing, Query, WaiterId, Waiters};

/// Ratio of a later part to the first one, which does not wait for a turn or for memory.
const FIRST_PART_DIVISOR: u64 = 4;

#[derive(Default)]
pub(super) struct Lists {
    lists: BTreeMap<Listing, List>,
    waiters: Waiters<Listing>,
}

/// The answers that a call can use.
#[derive(Clone, Copy)]
pub(super) struct Wanted {
    /// Index of the oldest state.
    pub since: Index,
    /// The index that a blocking query has seen.
    pub seen: Option<Index>,
}

#[derive(Default)]
struct List {
    /// All calls with this query, including blocked ones.
    calls: BTreeSet<TaskId>,
    /// The calls that need an answer.
    readers: BTreeSet<TaskId>,
    waiter: Option<WaiterId>,
    /// Number of times that the waiter was woken.
    changes: u64,
    reading: Option<(Version, ListReader)>,
    last: Option<Finished>,
}

/// The state at the beginning of a read.
#[derive(Clone, Copy)]
struct Version {
    index: Index,
    index_floor: Index,
    changes: u64,
}

struct Finished {
    version: Version,
    /// Index of the answer, unless the query was refused. Further calls can block on it without reading.
    index: Option<Index>,
    answer: Option<Arc<SharedAnswer>>,
}

impl Wanted {
    /// True if an answer with this index ends the call. So does a refusal, which has none.
    pub(super) fn is_news(self, consul: &Consul, index: Option<Index>) -> bool {
        index.zip(self.seen).is_none_or(|(index, seen)| consul.is_news(index, seen))
    }
}

/// Waits for an answer. Returns `None` if the current one was seen. The call must [leave](Lists::leave).
pub(super) fn read(
    cx: &mut Context<'_>,
    query: &Query,
    listing: &Listing,
    wanted: Wanted,
) -> Poll<Result<Option<Arc<SharedAnswer>>, Rejection>> {
    let lists = &mut cx.services.consul.lists.lists;
    let (listing, mut list) =
        lists.remove_entry(listing).unwrap_or_else(|| (listing.clone(), List::default()));
    let progress = list.poll(cx, query, &listing, wanted);
    cx.services.consul.lists.lists.insert(listing, list);
    progress
}

impl Lists {
    pub(super) fn on_changes(&mut self, changes: &Changes) {
        for listing in self.waiters.wake(changes) {
            let list = self.lists.get_mut(&listing).expect("a waiter ends with its list");
            list.waiter = None;
            list.changes += 1;
            // The same changes wake its blocked calls.
            list.readers.clone_from(&list.calls);
        }
    }

    pub(super) fn leave(&mut self, listing: &Listing, call: TaskId) {
        let Some(list) = self.lists.get_mut(listing) else { return };
        list.calls.remove(&call);
        list.end_read(call);
        if list.calls.is_empty()
            && let Some(List { waiter: Some(waiter), .. }) = self.lists.remove(listing)
        {
            self.waiters.remove(&waiter);
        }
    }
}

impl List {
    fn poll(
        &mut self,
        cx: &mut Context<'_>,
        query: &Query,
        listing: &Listing,
        wanted: Wanted,
    ) -> Poll<Result<Option<Arc<SharedAnswer>>, Rejection>> {
        self.calls.insert(cx.id());
        self.readers.insert(cx.id());
        loop {
            if let Poll::Ready(answer) = self.answer(cx.state().consul(), wanted) {
                self.end_read(cx.id());
                return Poll::Ready(Ok(answer));
            }

            let mut records = cx.config.consul.part_records;
            if let Some((_, reader)) = &self.reading {
                ready!(cx.hold(reader.bytes() / self.readers.len()));
                ready!(cx.long_step());
            } else {
                self.waiter
                    .get_or_insert_with(|| cx.services.consul.lists.waiters.insert(query, listing.clone()));
                records /= FIRST_PART_DIVISOR;
            }
            let is_first = self.reading.is_none();
            self.read_part(cx, listing, records)?;
            // No call holds the memory of a first part yet, so thousands of them must not wait with one.
            if let Some((_, reader)) = self.reading.as_ref().filter(|_| is_first)
                && cx.hold(reader.bytes()).is_pending()
            {
                self.reading = None;
                return Poll::Pending;
            }
        }
    }

    fn answer(&self, consul: &Consul, wanted: Wanted) -> Poll<Option<Arc<SharedAnswer>>> {
        let Some(Finished { version, index, answer }) = &self.last else { return Poll::Pending };
        let is_current = version.changes == self.changes && version.index_floor == consul.index_floor();
        match wanted.is_news(consul, *index) {
            true if answer.is_some() && (is_current || version.index >= wanted.since) => {
                Poll::Ready(answer.clone())
            }
            false if is_current => Poll::Ready(None),
            _ => Poll::Pending,
        }
    }

    fn read_part(&mut self, cx: &mut Context<'_>, listing: &Listing, records: u64) -> Result<(), Rejection> {
        let consul = cx.state().consul();
        let current =
            Version { index: consul.index(), index_floor: consul.index_floor(), changes: self.changes };
        let (version, mut reader) = self.reading.take().unwrap_or_else(|| (current, ListReader::default()));
        let limits = cx.config.consul.limits;
        let Some(result) = read_state(cx, |consul| consul.read_part(listing, &mut reader, limits, records))?
        else {
            self.reading = Some((version, reader));
            return Ok(());
        };

        let answer = SharedAnswer::new(result);
        self.last = Some(Finished { version, index: answer.index, answer: Some(answer) });
        self.readers.iter().filter(|id| **id != cx.task.id).for_each(|id| cx.tasks.defer(*id));
        Ok(())
    }

    fn end_read(&mut self, call: TaskId) {
        self.readers.remove(&call);
        if self.readers.is_empty() {
            self.reading = None;
            self.last.iter_mut().for_each(|last| last.answer = None);
        }
    }
}
