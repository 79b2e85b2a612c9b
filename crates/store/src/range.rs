//! Reads of the current and of earlier revisions.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::cmp::Ordering;
use core::ops::ControlFlow;

use bytes::Bytes;

use crate::layout::{
    Record, Span, Stamp, Value, Version, current_key, split_version_key, unescape_version_prefix, user_key,
    version_key,
};
use crate::map::OrderedMap;
use crate::proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use crate::proto::etcdserverpb::{RangeRequest, RangeResponse};
use crate::proto::mvccpb::KeyValue;
use crate::refusal::{Error, Refusal};
use crate::store::{Budget, CURRENT_VALUES, OLD_VERSIONS, Store, corrupt, header};
use crate::validate::check_range;

/// Maximum number of keys from the table of versions that a read of an earlier revision buffers to merge them
/// with the current values.
const PAST_KEYS_MAX: usize = 256;

/// Highest limit of a sorted range whose large values are read only for the keys that remain. They are then
/// read all at once. With a higher limit, each value is read with its key.
const DEFERRED_VALUES_MAX: usize = 1000;

/// Further pairs for which a sorted range needs room in the response, as a divisor of its limit. Without that
/// room, it is refused as too large.
const EXCESS_DIVISOR: usize = 16;

/// A key and its value, found by a scan.
pub(crate) struct Found<'a> {
    /// Map key in the table of current values.
    entry: &'a Bytes,
    record: &'a Bytes,
}

impl Found<'_> {
    fn key(&self) -> Bytes {
        user_key(self.entry)
    }

    pub(crate) fn version<E>(&self) -> Result<Version, Error<E>> {
        Version::decode(self.record).map_err(corrupt(CURRENT_VALUES))
    }
}

pub(crate) type Visit<'a, E> = &'a mut dyn FnMut(Found<'_>) -> Result<ControlFlow<()>, Error<E>>;

/// A range request that is read in parts, so that the caller can do other work in between.
///
/// All parts read the same revision, whatever is written meanwhile.
pub struct RangeReader<'a> {
    request: &'a RangeRequest,
    /// Current revision at the beginning.
    now: i64,
    /// Revision to read.
    at: i64,
    /// First key of the next part.
    next: Option<Bytes>,
    count: i64,
    wanted: Wanted<'a>,
    budget: Budget,
}

impl RangeReader<'_> {
    /// Returns the response, once [`Store::read_part`] has returned true.
    pub fn finish(self) -> RangeResponse {
        let (kvs, more) = self.wanted.finish();
        RangeResponse { header: header(self.now), kvs, more, count: self.count }
    }
}

impl<M: OrderedMap> Store<M> {
    /// Begins to read a range in parts. The response is the same as that of [`Store::range`] now.
    ///
    /// # Errors
    /// A refusal if the request has no key, or if the revision is compacted or in the future.
    pub fn begin_range<'a>(&self, request: &'a RangeRequest) -> Result<RangeReader<'a>, Refusal> {
        check_range(request)?;
        let now = self.meta.revision;
        let at = self.revision_to_read(request.revision, now)?;
        let (wanted, budget) = (Wanted::new(request), Budget::of_response());
        Ok(RangeReader { request, now, at, next: Some(request.key.clone()), count: 0, wanted, budget })
    }

    /// Reads the next part, with up to `keys_max` keys (at least one). Returns true if it was the last one.
    ///
    /// If a compaction removes the revision, a request without a revision begins again at the current one.
    ///
    /// # Errors
    /// As [`Store::range`].
    pub fn read_part(&self, reader: &mut RangeReader<'_>, keys_max: usize) -> Result<bool, Error<M::Error>> {
        let now = self.meta.revision;
        if reader.at < self.meta.compacted && reader.request.revision <= 0 {
            *reader = self.begin_range(reader.request)?;
        }
        let at = self.revision_to_read(reader.at, now)?;
        let Some(first) = reader.next.take() else { return Ok(true) };
        let RangeReader { request, next, count, wanted, budget, .. } = reader;
        let mut visited = 0;
        self.visit(Span::new(&first, &request.range_end), at, now, &mut |found| {
            if visited == keys_max.max(1) {
                *next = Some(found.key());
                return Ok(ControlFlow::Break(()));
            }
            visited += 1;
            *count += 1;
            wanted.offer(self, &found, budget)?;
            Ok(ControlFlow::Continue(()))
        })?;
        if next.is_none() {
            wanted.complete(self, budget)?;
        }
        Ok(next.is_none())
    }

    /// Reads keys with the semantics of etcd. Includes applied but uncommitted changes.
    ///
    /// The whole range is scanned even if `limit` is small, because the response has the number of all keys.
    /// Keys that are equal in the sort order are ordered by key.
    ///
    /// # Errors
    /// A refusal if the request has no key, if the revision is compacted or in the future, or if the response
    /// exceeds [`RESPONSE_BYTES_MAX`](crate::RESPONSE_BYTES_MAX). Also errors of the map.
    pub fn range(&self, request: &RangeRequest) -> Result<RangeResponse, Error<M::Error>> {
        self.range_within(request, self.meta.revision, &mut Budget::of_response())
    }

    /// Reads keys. `now` is the current revision; within a transaction that has written, it is the new
    /// revision.
    pub(crate) fn range_within(
        &self,
        request: &RangeRequest,
        now: i64,
        budget: &mut Budget,
    ) -> Result<RangeResponse, Error<M::Error>> {
        check_range(request)?;
        let at = self.revision_to_read(request.revision, now)?;
        let mut wanted = Wanted::new(request);
        let mut count = 0;
        self.visit(Span::new(&request.key, &request.range_end), at, now, &mut |found| {
            count += 1;
            wanted.offer(self, &found, budget)?;
            Ok(ControlFlow::Continue(()))
        })?;
        wanted.complete(self, budget)?;
        let (kvs, more) = wanted.finish();
        Ok(RangeResponse { header: header(now), kvs, more, count })
    }

    /// Returns the revision to read. 0 or less means the current one.
    pub(crate) fn revision_to_read(&self, asked: i64, now: i64) -> Result<i64, Refusal> {
        if asked > now {
            return Err(Refusal::FUTURE_REVISION);
        }
        let at = if asked <= 0 { now } else { asked };
        if at < self.meta.compacted {
            return Err(Refusal::COMPACTED);
        }
        Ok(at)
    }

    /// Visits the keys in `span` that exist at revision `at`, in order.
    pub(crate) fn visit(
        &self,
        span: Span<'_>,
        at: i64,
        now: i64,
        visit: Visit<'_, M::Error>,
    ) -> Result<(), Error<M::Error>> {
        if let Span::One(key) = span {
            return self.visit_one(key, at, now, visit);
        }
        if at < now {
            return self.visit_past(span, at, visit);
        }
        let (from, to) = span.in_current();
        self.scan(&from, &to, &mut |entry, record| visit(Found { entry, record }))
    }

    fn visit_one(
        &self,
        key: &[u8],
        at: i64,
        now: i64,
        visit: Visit<'_, M::Error>,
    ) -> Result<(), Error<M::Error>> {
        let entry = current_key(key);
        let current = self.current(&entry)?;
        if let Some((version, record)) = current
            && version.modified.main <= at
        {
            return visit(Found { entry: &entry, record: &record }).map(drop);
        }
        if at >= now {
            return Ok(());
        }
        let newest = version_key(key, Stamp { main: at, sub: u32::MAX });
        let (_, to) = Span::One(key).in_versions();
        self.scan(&newest, &to, &mut |_, record| {
            if !Record::is_tombstone(record) {
                let _ = visit(Found { entry: &entry, record })?;
            }
            Ok(ControlFlow::Break(()))
        })
    }

    /// Merges both tables in chunks, so that memory is bounded for any range. Each chunk has the next keys
    /// from the table of versions and the current values between them.
    fn visit_past(&self, span: Span<'_>, at: i64, visit: Visit<'_, M::Error>) -> Result<(), Error<M::Error>> {
        let (mut from_versions, to_versions) = span.in_versions();
        let (mut from_current, to_current) = span.in_current();
        loop {
            let (past, next) = self.past(&from_versions, &to_versions, at)?;
            let stop = match &next {
                Some(prefix) => current_key(&unescape_version_prefix(prefix).map_err(corrupt(OLD_VERSIONS))?),
                None => to_current.clone(),
            };
            let mut past = past.iter().peekable();
            let mut broken = false;
            let mut offer = |entry: &Bytes, record: &Bytes| {
                let flow = visit(Found { entry, record })?;
                broken = flow.is_break();
                Ok(flow)
            };
            self.scan(&from_current, &stop, &mut |entry, record| {
                while let Some((before, record)) = past.next_if(|(key, _)| key < entry) {
                    if offer(before, record)?.is_break() {
                        return Ok(ControlFlow::Break(()));
                    }
                }
                let old = past.next_if(|(key, _)| key == entry);
                let current = Version::decode(record).map_err(corrupt(CURRENT_VALUES))?;
                match old {
                    _ if current.modified.main <= at => offer(entry, record),
                    Some((_, record)) => offer(entry, record),
                    None => Ok(ControlFlow::Continue(())),
                }
            })?;
            if broken {
                return Ok(());
            }
            for (entry, record) in past {
                if visit(Found { entry, record })?.is_break() {
                    return Ok(());
                }
            }
            match next {
                Some(prefix) => (from_versions, from_current) = (prefix, stop),
                None => return Ok(()),
            }
        }
    }

    /// Returns the next keys that have a value at revision `at` in the table of versions, with map keys of
    /// the table of current values. Also returns the start of the next chunk, if there is one.
    #[allow(clippy::type_complexity, reason = "read at once, by one caller")]
    fn past(
        &self,
        from: &[u8],
        to: &[u8],
        at: i64,
    ) -> Result<(Vec<(Bytes, Bytes)>, Option<Bytes>), Error<M::Error>> {
        let mut past = Vec::new();
        let mut next = None;
        let mut prefix = Bytes::new();
        let mut settled = false;
        self.scan(from, to, &mut |entry, record| {
            let (its_prefix, stamp) = split_version_key(entry).map_err(corrupt(OLD_VERSIONS))?;
            if its_prefix != prefix {
                prefix = entry.slice(..its_prefix.len());
                settled = false;
                if past.len() == PAST_KEYS_MAX {
                    next = Some(prefix.clone());
                    return Ok(ControlFlow::Break(()));
                }
            }
            // Versions are ordered newest first, so the first one that is old enough was valid at this
            // revision.
            if !settled && stamp.main <= at {
                settled = true;
                if !Record::is_tombstone(record) {
                    let key = unescape_version_prefix(&prefix).map_err(corrupt(OLD_VERSIONS))?;
                    past.push((current_key(&key), record.clone()));
                }
            }
            Ok(ControlFlow::Continue(()))
        })?;
        Ok((past, next))
    }
}

/// Collects the result of a range request.
struct Wanted<'a> {
    request: &'a RangeRequest,
    /// `None`: in order of the keys.
    sort: Option<(SortTarget, SortOrder)>,
    limit: Option<usize>,
    /// Maximum number of pairs to collect before sorting; `None` for all.
    kvs_max: Option<usize>,
    filtered: bool,
    /// Each pair, with its version if the value is not read yet.
    kvs: Vec<(KeyValue, Option<Box<Version>>)>,
    /// Number of visited keys that pass the filters.
    matched: usize,
}

impl<'a> Wanted<'a> {
    fn new(request: &'a RangeRequest) -> Self {
        let sort = match (request.sort_target(), request.sort_order()) {
            // An unknown order means no order, as in etcd.
            _ if SortOrder::try_from(request.sort_order).is_err() => None,
            (SortTarget::Key, SortOrder::None | SortOrder::Ascend) => None,
            (target, SortOrder::None) => Some((target, SortOrder::Ascend)),
            sort => Some(sort),
        };
        let filtered = [
            request.min_mod_revision,
            request.max_mod_revision,
            request.min_create_revision,
            request.max_create_revision,
        ]
        .iter()
        .any(|bound| *bound != 0);
        let limit = usize::try_from(request.limit).ok().filter(|limit| *limit > 0);
        let kvs_max = match sort {
            None => limit,
            // Quirk of etcd, if there is a sort target but no sort order, and no filter: it takes the first
            // `limit` + 1 keys and sorts only those.
            Some(_) if request.sort_order() == SortOrder::None && !filtered => {
                limit.map(|limit| limit.saturating_add(1))
            }
            Some(_) => None,
        };
        Self { request, sort, limit, kvs_max, filtered, kvs: Vec::new(), matched: 0 }
    }

    fn offer<M: OrderedMap>(
        &mut self,
        store: &Store<M>,
        found: &Found<'_>,
        budget: &mut Budget,
    ) -> Result<(), Error<M::Error>> {
        if self.request.count_only {
            return Ok(());
        }
        let full = self.kvs_max == Some(self.kvs.len());
        if full && (!self.filtered || self.matched > self.kvs.len()) {
            self.matched = self.kvs.len() + 1;
            return Ok(());
        }
        let version = found.version()?;
        if !self.passes(&version) {
            return Ok(());
        }
        self.matched += 1;
        if full {
            return Ok(());
        }
        let is_compared = self.request.sort_target() == SortTarget::Value;
        let needs_value = !self.request.keys_only || is_compared;
        let may_be_cut =
            self.kvs_max.is_none() && self.limit.is_some_and(|limit| limit <= DEFERRED_VALUES_MAX);
        let defers = needs_value && may_be_cut && !is_compared && matches!(version.value, Value::Large(_));
        let value = if needs_value && !defers { store.value(&version)? } else { Bytes::new() };
        let pair = (version.to_key_value(found.key(), value), defers.then(|| Box::new(version)));
        if self.is_overfull(|limit| limit.max(PAST_KEYS_MAX)) {
            self.sort_and_cut(budget);
        }
        if budget.spend(pair.0.key.len(), value_len(&pair)).is_err() {
            // Sorting for every further pair would take quadratic time.
            if self.is_overfull(|limit| limit.div_ceil(EXCESS_DIVISOR)) {
                self.sort_and_cut(budget);
            }
            budget.spend(pair.0.key.len(), value_len(&pair))?;
        }
        self.kvs.push(pair);
        Ok(())
    }

    /// True if sorting and truncating now pays off, because `excess_min(limit)` pairs exceed the limit.
    fn is_overfull(&self, excess_min: fn(usize) -> usize) -> bool {
        let Some(limit) = self.limit else { return false };
        self.kvs_max.is_none() && self.kvs.len().saturating_sub(limit) >= excess_min(limit)
    }

    fn passes(&self, version: &Version) -> bool {
        let above = |bound: i64, revision: i64| bound != 0 && revision > bound;
        let below = |bound: i64, revision: i64| bound != 0 && revision < bound;
        let request = self.request;
        !(above(request.max_mod_revision, version.modified.main)
            || below(request.min_mod_revision, version.modified.main)
            || above(request.max_create_revision, version.created)
            || below(request.min_create_revision, version.created))
    }

    fn sort_and_cut(&mut self, budget: &mut Budget) {
        if let Some((target, order)) = self.sort {
            self.kvs.sort_by(|(a, _), (b, _)| match order {
                SortOrder::Descend => compare(target, b, a),
                SortOrder::None | SortOrder::Ascend => compare(target, a, b),
            });
        }
        if let Some(limit) = self.limit
            && self.kvs.len() > limit
        {
            for pair in self.kvs.drain(limit..) {
                budget.refund(pair.0.key.len(), value_len(&pair));
            }
        }
    }

    /// Selects the pairs of the response after the last key, and reads their remaining values.
    fn complete<M: OrderedMap>(
        &mut self,
        store: &Store<M>,
        budget: &mut Budget,
    ) -> Result<(), Error<M::Error>> {
        self.sort_and_cut(budget);
        for (kv, unread) in &mut self.kvs {
            if let Some(version) = unread.take() {
                kv.value = store.value(&version)?;
            } else if self.request.keys_only {
                kv.value = Bytes::new();
            }
        }
        Ok(())
    }

    fn finish(self) -> (Vec<KeyValue>, bool) {
        let more = self.limit.is_some_and(|limit| self.matched > limit);
        (self.kvs.into_iter().map(|(kv, _)| kv).collect(), more)
    }
}

/// Returns the length of a pair's value in bytes, also if it is not read yet.
fn value_len((kv, unread): &(KeyValue, Option<Box<Version>>)) -> usize {
    unread.as_ref().map_or(kv.value.len(), |version| version.value.len())
}

fn compare(target: SortTarget, a: &KeyValue, b: &KeyValue) -> Ordering {
    match target {
        SortTarget::Key => a.key.cmp(&b.key),
        SortTarget::Version => a.version.cmp(&b.version),
        SortTarget::Create => a.create_revision.cmp(&b.create_revision),
        SortTarget::Mod => a.mod_revision.cmp(&b.mod_revision),
        SortTarget::Value => a.value.cmp(&b.value),
    }
}
