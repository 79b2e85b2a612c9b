//! Ranges of any size, in bounded steps and in bounded memory.
//!
//! gRPC needs the length of a response before its first byte. So a read has two passes. The *survey* scans
//! the records of the keys, which have the lengths of the values. It finds the count and the length. The
//! *delivery* then reads the values, and returns them in parts. The survey keeps only the first records, so
//! the delivery scans the others again. Only a sorted range has all its records in memory.
//!
//! Both passes read one revision. It is *pinned*: a compaction does not remove it while the reader exists.
//!
//! Only the preparation and the end of a part change the store, for its pins and its counts. So the part
//! itself can be read from a [view](Store::view).

use std::borrow::Cow;
use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;

use super::selection::{Pair, Selection};
use crate::budget::Budget;
use crate::counts::Counter;
use crate::layout::Span;
use crate::parts::Work;
use crate::proto::etcdserverpb::{RangeRequest, RangeResponse};
use crate::proto::mvccpb::KeyValue;
use crate::refusal::{Error, Limit, Refusal};
use crate::store::{Store, header};
use crate::totals::Counting;
use crate::validate::check_range;
use synod_replica::map::OrderedMap;

/// Number of [marks](crate::counts) among the keys of one part.
const MARKS_PER_PART: usize = 16;

/// A range request that is read in parts, so that the caller can do other work in between.
///
/// All parts read the same revision, whatever is written or compacted meanwhile.
pub struct RangeReader {
    request: RangeRequest,
    sorted_bytes_max: u64,
    compactions_max: u32,
    /// Revision to read. It is pinned while the store has a weak reference.
    at: Arc<i64>,
    /// `None` once the delivery has begun.
    survey: Option<Survey>,
    /// The survey's count, until the store has remembered it.
    counted: Option<(Counter, Option<Counting>)>,
    entries_max: usize,
    /// The response without its pairs.
    summary: RangeResponse,
    /// Length of the encoded pairs, in bytes.
    pairs_len: u64,
    /// The next pairs of the response.
    queue: VecDeque<Pair>,
    /// First key after `queue`, and the number of the response's pairs from there on.
    rest: Option<(Bytes, usize)>,
}

/// Result of one step of a [`RangeReader`].
#[derive(Clone, Debug, PartialEq)]
pub enum RangeProgress {
    /// No pairs are ready yet.
    Pending,
    /// The next pairs of the response. Others follow.
    Pairs(Vec<KeyValue>),
    /// The response, without the pairs that were returned before.
    Last(RangeResponse),
}

struct Survey {
    /// First key of the next part.
    next: Bytes,
    selection: Selection<'static>,
    /// `None` until the first part is prepared.
    counter: Option<Counter>,
    has_begun: bool,
    /// Present if the count becomes one of the store's [totals](crate::totals).
    counting: Option<Counting>,
}

impl RangeReader {
    /// Returns the response without its pairs, and the length of all encoded pairs in bytes. Both are final
    /// when the first pairs have been returned.
    pub fn summary(&self) -> (RangeResponse, u64) {
        (self.summary.clone(), self.pairs_len)
    }

    /// Adds pairs that the survey has selected. It keeps those of one part.
    fn on_selected(&mut self, pairs: Vec<Pair>) {
        self.pairs_len += pairs.iter().map(|pair| pair.encoded_len() as u64).sum::<u64>();
        match pairs.first() {
            Some(_) if self.queue.is_empty() => self.queue = pairs.into(),
            Some(first) => self.rest.get_or_insert((first.key.clone(), 0)).1 += pairs.len(),
            None => {}
        }
    }
}

impl<M: OrderedMap> Store<M> {
    /// Begins to read a range in parts. Together, they are the response of [`Store::range`] now. Sorting may
    /// use `sorted_bytes_max`, counted like the [result of a command](crate::CommandLimits). The revision
    /// survives `compactions_max` compactions.
    ///
    /// # Errors
    /// A refusal if the request has no key, or if the revision is compacted or in the future.
    pub fn begin_range(
        &mut self,
        request: &RangeRequest,
        sorted_bytes_max: u64,
        compactions_max: u32,
    ) -> Result<RangeReader, Refusal> {
        check_range(request)?;
        let at = self.revision_to_read(request.revision, self.meta.revision)?;
        Ok(self.range_reader(request, at, (sorted_bytes_max, compactions_max)))
    }

    /// Same as [`Store::begin_range`], for a valid request and a revision that the map still has.
    pub(crate) fn range_reader(
        &mut self,
        request: &RangeRequest,
        at: i64,
        (sorted_bytes_max, compactions_max): (u64, u32),
    ) -> RangeReader {
        let selection = Selection::new(Cow::Owned(request.clone()), Budget::new(sorted_bytes_max));
        let next = request.key.clone();
        RangeReader {
            request: request.clone(),
            sorted_bytes_max,
            compactions_max,
            at: self.pins.pin(at, compactions_max),
            survey: Some(Survey { next, selection, counter: None, has_begun: false, counting: None }),
            counted: None,
            entries_max: 0,
            summary: RangeResponse { header: header(self.meta.revision), ..RangeResponse::default() },
            pairs_len: 0,
            queue: VecDeque::new(),
            rest: None,
        }
    }

    /// Reads the next part, with about `entries_max` entries of each table. Old versions and removed entries
    /// count too, and each KiB of keys and values counts as one more.
    ///
    /// A snapshot, or many compactions, remove the revision. The read then begins again if it has not
    /// returned any pairs.
    ///
    /// # Errors
    /// As [`Store::range`], and [`Refusal::READ_INTERRUPTED`] if the read cannot begin again.
    pub fn read_part(
        &mut self,
        reader: &mut RangeReader,
        entries_max: usize,
    ) -> Result<RangeProgress, Error<M::Error>> {
        self.prepare_part(reader, entries_max)?;
        let progress = self.read_prepared_part(reader);
        self.end_part(reader);
        progress
    }

    /// Returns the response if it needs only one part of `entries_max` entries. Keeps nothing otherwise.
    ///
    /// # Errors
    /// As [`Store::range`].
    pub fn range_if_short(
        &mut self,
        request: &RangeRequest,
        sorted_bytes_max: u64,
        entries_max: usize,
    ) -> Result<Option<RangeResponse>, Error<M::Error>> {
        let mut reader = self.begin_range(request, sorted_bytes_max, 0)?;
        self.prepare_counter(&mut reader, entries_max);
        Ok(match self.read_prepared_part(&mut reader)? {
            RangeProgress::Last(response) => Some(response),
            RangeProgress::Pending | RangeProgress::Pairs(_) => None,
        })
    }

    /// The first step of [`Store::read_part`].
    ///
    /// # Errors
    /// The revision is lost, and the read cannot begin again.
    pub fn prepare_part(&mut self, reader: &mut RangeReader, entries_max: usize) -> Result<(), Refusal> {
        if !self.pins.has(&reader.at) {
            if reader.survey.is_none() {
                let limit = (*reader.at < self.meta.compacted).then_some(Limit::ResponseCompactions.name());
                return Err(Refusal { limit, ..Refusal::READ_INTERRUPTED });
            }
            *reader = self.begin_range(&reader.request, reader.sorted_bytes_max, reader.compactions_max)?;
        }
        self.prepare_counter(reader, entries_max);

        // Later pages of a list name their revision, and each has another range.
        let RangeRequest { key, range_end, revision, .. } = &reader.request;
        if *reader.at == self.meta.revision
            && *revision <= 0
            && let Some(Survey { counter: Some(counter), counting, .. }) = &mut reader.survey
            && !counter.has_marks()
        {
            *counting = Some(self.totals.begin(key, range_end));
        }
        Ok(())
    }

    /// The second step of [`Store::read_part`], for the store or a view that it has returned right after the
    /// first.
    ///
    /// # Errors
    /// As [`Store::range`].
    pub fn read_prepared_part(&self, reader: &mut RangeReader) -> Result<RangeProgress, Error<M::Error>> {
        let entries_max = reader.entries_max;
        if let Some(survey) = reader.survey.take() {
            reader.survey = self.survey_part(reader, survey)?;
        } else if reader.queue.is_empty() {
            self.refill(reader, entries_max)?;
        }
        match reader.survey {
            Some(_) => Ok(RangeProgress::Pending),
            None => self.deliver(reader, entries_max),
        }
    }

    /// The last step of [`Store::read_part`]. It keeps a finished count for later reads.
    pub fn end_part(&mut self, reader: &mut RangeReader) {
        let Some((counter, counting)) = reader.counted.take() else { return };
        if let Some(counting) = counting {
            self.totals.finish(counting, counter.count());
        }
        // Without its pin, the revision may belong to a state that was replaced.
        if reader.summary.more && counter.count() > reader.entries_max && self.pins.has(&reader.at) {
            self.counts.keep(counter);
        }
    }

    fn prepare_counter(&mut self, reader: &mut RangeReader, entries_max: usize) {
        reader.entries_max = entries_max;
        let Some(Survey { next, counter: counter @ None, .. }) = &mut reader.survey else { return };
        let range_end = &reader.request.range_end;
        *counter =
            Some(match self.totals.get(next, range_end).filter(|_| *reader.at == self.meta.revision) {
                Some(count) => Counter::known(count),
                None => self.counts.counter(next, range_end, *reader.at, entries_max / MARKS_PER_PART),
            });
    }

    /// Continues the survey. Returns it unless it is complete.
    fn survey_part(
        &self,
        reader: &mut RangeReader,
        Survey { next, mut selection, counter, has_begun, counting }: Survey,
    ) -> Result<Option<Survey>, Error<M::Error>> {
        let mut counter = counter.expect("the part was prepared");
        let mut entries_max = reader.entries_max;
        if counter.has_marks() && !has_begun {
            // Usually this reaches both the end of the page and a mark.
            entries_max = entries_max.min(selection.missing().saturating_add(entries_max / MARKS_PER_PART));
        }
        let span = Span::new(&next, &reader.request.range_end);
        let next = self.visit_part(span, (*reader.at, self.meta.revision), entries_max, &mut |found| {
            counter.visit(found.entry);
            selection.offer(self, &found)
        })?;

        let next = next.filter(|_| !(selection.is_complete() && counter.is_complete()));
        reader.on_selected(selection.take(next.is_none()));
        if let Some(next) = next {
            return Ok(Some(Survey { next, selection, counter: Some(counter), has_begun: true, counting }));
        }
        reader.summary.count = counter.count() as i64;
        reader.summary.more = selection.has_more();
        reader.counted = Some((counter, counting));
        Ok(None)
    }

    /// Scans the next records that the survey has not kept.
    fn refill(&self, reader: &mut RangeReader, entries_max: usize) -> Result<(), Error<M::Error>> {
        let Some((first, count)) = reader.rest.take() else { return Ok(()) };
        let request = RangeRequest { limit: count as i64, ..reader.request.clone() };
        let mut selection = Selection::new(Cow::Borrowed(&request), Budget::new(reader.sorted_bytes_max));
        let span = Span::new(&first, &request.range_end);
        let revisions = (*reader.at, self.meta.revision);
        let next =
            self.visit_part(span, revisions, entries_max, &mut |found| selection.offer(self, &found))?;
        reader.queue = selection.take(true).into();
        reader.rest = next.map(|next| (next, count - reader.queue.len())).filter(|(_, count)| *count > 0);
        Ok(())
    }

    /// Reads the values of the next pairs.
    fn deliver(
        &self,
        reader: &mut RangeReader,
        entries_max: usize,
    ) -> Result<RangeProgress, Error<M::Error>> {
        let mut work = Work::new(entries_max);
        let mut kvs = Vec::new();
        while !work.is_spent()
            && let Some(Pair { key, version }) = reader.queue.pop_front()
        {
            work.spend(key.len() + version.value.len());
            kvs.push(self.key_value(key, &version)?);
        }
        Ok(if reader.queue.is_empty() && reader.rest.is_none() {
            RangeProgress::Last(RangeResponse { kvs, ..reader.summary.clone() })
        } else if kvs.is_empty() {
            RangeProgress::Pending
        } else {
            RangeProgress::Pairs(kvs)
        })
    }
}
