//! Lists that all calls with the same query read together.
//!
//! The member reads a short first part itself, and the [reader threads](crate::member::reads) read the others
//! from a view. Whichever call has a turn there reads the next part, so none depends on another client. A
//! call may use an answer that is *current*, because nothing in it has changed, or one that began after the
//! call's barrier. It may block only on a current one. The records are freed once all calls that wanted them
//! have had them.
//!
//! Of a list that is too large to hold, they read only the index together. Each then [streams](super::stream)
//! the records.

use super::{SharedAnswer, read_state};
use crate::member::reads::Reader;
use crate::member::{Context, Memory, Rejection, TaskId};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::task::{Poll, ready};
use std::time::Duration;
use synod_consul::{
    Changes, Consul, ConsulView, Index, Limits, ListReader, Listing, Query, WaiterId, Waiters,
};
use synod_protocols::Time;
use synod_replica::model::ModelError;

/// Ratio of a later part to the first one, which does not wait for a turn or for memory.
const FIRST_PART_DIVISOR: u64 = 4;
/// Time without a new part after which a list that waits for memory gives up its view, and begins again.
const VIEW_TIMEOUT: Duration = Duration::from_secs(10);

/// A call's reads of parts.
pub(super) type PartReader = Reader<(), (Weak<Mutex<Parts>>, Result<Progress, ModelError>)>;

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
    reading: Option<Reading>,
    last: Option<Finished>,
}

struct Reading {
    version: Version,
    parts: Arc<Mutex<Parts>>,
    /// Memory of the records so far, in bytes.
    bytes: usize,
    expires: Time,
}

/// The part of a [`Reading`] that only reader threads use.
pub(super) struct Parts {
    view: ConsulView,
    reader: ListReader,
    is_too_large: bool,
    progress: Result<Progress, ModelError>,
}

#[derive(Clone)]
pub(super) enum Progress {
    /// Has the memory of the records so far, in bytes.
    Unfinished(usize),
    Finished(Arc<SharedAnswer>),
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
    reader: &mut PartReader,
) -> Poll<Result<Option<Arc<SharedAnswer>>, Rejection>> {
    let lists = &mut cx.services.consul.lists.lists;
    let (listing, mut list) =
        lists.remove_entry(listing).unwrap_or_else(|| (listing.clone(), List::default()));
    let progress = list.poll(cx, query, &listing, wanted, reader);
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
        reader: &mut PartReader,
    ) -> Poll<Result<Option<Arc<SharedAnswer>>, Rejection>> {
        self.calls.insert(cx.id());
        self.readers.insert(cx.id());
        loop {
            if let Poll::Ready(answer) = self.answer(cx.state().consul(), wanted) {
                self.end_read(cx.id());
                reader.cancel(cx);
                return Poll::Ready(Ok(answer));
            }

            if self.reading.is_some() {
                ready!(self.read_next_part(cx, listing, reader))?;
            } else {
                self.waiter
                    .get_or_insert_with(|| cx.services.consul.lists.waiters.insert(query, listing.clone()));
                ready!(self.begin(cx, listing))?;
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

    /// Reads the first part, unless it is not cached.
    fn begin(&mut self, cx: &mut Context<'_>, listing: &Listing) -> Poll<Result<(), Rejection>> {
        let consul = cx.state().consul();
        let version =
            Version { index: consul.index(), index_floor: consul.index_floor(), changes: self.changes };
        let limits = cx.config.consul.part_limits();
        let records = cx.config.consul.part_records / FIRST_PART_DIVISOR;
        let mut reader = ListReader::default();
        let first =
            cx.if_cached(|cx| read_state(cx, |it| it.read_part(listing, &mut reader, limits, records)));
        match first.transpose()? {
            Some(Some(result)) => {
                self.finish(cx, version, SharedAnswer::new(result));
                return Poll::Ready(Ok(()));
            }
            Some(None) => {}
            None => reader = ListReader::default(),
        }

        // No call holds the memory of a first part yet, so thousands of them must not wait with one.
        let bytes = reader.bytes();
        ready!(cx.declare(Memory::Working(bytes)));
        let view = cx.state().consul().view();
        let parts = Parts { view, reader, is_too_large: false, progress: Ok(Progress::Unfinished(bytes)) };
        let parts = Arc::new(Mutex::new(parts));
        self.reading = Some(Reading { version, parts, bytes, expires: cx.now + VIEW_TIMEOUT });
        Poll::Ready(Ok(()))
    }

    fn read_next_part(
        &mut self,
        cx: &mut Context<'_>,
        listing: &Listing,
        reader: &mut PartReader,
    ) -> Poll<Result<(), Rejection>> {
        let Some(reading) = &mut self.reading else { return Poll::Ready(Ok(())) };
        if !reader.is_running()
            && cx.declare(Memory::Working(reading.bytes / self.readers.len())).is_pending()
        {
            ready!(cx.until(reading.expires));
            self.reading = None;
            cx.release();
            return Poll::Ready(Ok(()));
        }

        let ((), (parts, progress)) = ready!(reader.read(cx, |cx| {
            let parts = Arc::clone(&reading.parts);
            let listing = listing.clone();
            let limits = cx.config.consul.part_limits();
            let bytes_max = cx.config.consul.list_bytes_max;
            let records = cx.config.consul.part_records;
            move |(): &mut ()| {
                let mut locked = parts.lock().unwrap_or_else(PoisonError::into_inner);
                (Arc::downgrade(&parts), locked.read_next(&listing, limits, records, bytes_max))
            }
        }));
        // The list may have begun again meanwhile.
        if parts.as_ptr() != Arc::as_ptr(&reading.parts) {
            return Poll::Ready(Ok(()));
        }
        let version = reading.version;
        match progress {
            Ok(Progress::Unfinished(bytes)) => {
                reading.bytes = reading.bytes.max(bytes);
                reading.expires = cx.now + VIEW_TIMEOUT;
            }
            Ok(Progress::Finished(answer)) => self.finish(cx, version, answer),
            Err(error) => {
                self.reading = None;
                return Poll::Ready(Err(cx.on_view_error("a list of Consul's data", error)));
            }
        }
        Poll::Ready(Ok(()))
    }

    fn finish(&mut self, cx: &mut Context<'_>, version: Version, answer: Arc<SharedAnswer>) {
        self.reading = None;
        self.last = Some(Finished { version, index: answer.index, answer: Some(answer) });
        self.readers.iter().filter(|id| **id != cx.task.id).for_each(|id| cx.tasks.defer(*id));
    }

    fn end_read(&mut self, call: TaskId) {
        self.readers.remove(&call);
        if self.readers.is_empty() {
            self.reading = None;
            self.last.iter_mut().for_each(|last| last.answer = None);
        }
    }
}

impl Parts {
    /// Reads the next part, unless another call has read the last one.
    fn read_next(
        &mut self,
        listing: &Listing,
        limits: Limits,
        records: u64,
        bytes_max: u64,
    ) -> Result<Progress, ModelError> {
        let Ok(Progress::Unfinished(_)) = self.progress else { return self.progress.clone() };
        if self.reader.bytes() as u64 > bytes_max {
            self.is_too_large = true;
            self.reader.keep_only_index();
        }

        let part = self.view.read_part(listing, &mut self.reader, limits, records);
        self.progress = part.map(|result| match result {
            Some(Ok(answer)) if self.is_too_large => {
                Progress::Finished(SharedAnswer::too_large(answer.index))
            }
            Some(result) => Progress::Finished(SharedAnswer::new(result)),
            None => Progress::Unfinished(self.reader.bytes()),
        });
        self.progress.clone()
    }
}
