//! Reads of the current and of earlier revisions.

use std::borrow::Cow;
use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::ops::ControlFlow;

use bytes::Bytes;

use crate::budget::Budget;
use crate::layout::{
    Record, Span, Stamp, Value, Version, current_key, split_version_key, unescape_version_prefix, user_key,
    version_key,
};
use crate::parts::{PART_ENTRIES, Work};
use crate::proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use crate::proto::etcdserverpb::{RangeRequest, RangeResponse};
use crate::proto::mvccpb::KeyValue;
use crate::refusal::{Error, Refusal};
use crate::store::{CURRENT_VALUES, OLD_VERSIONS, Store, corrupt, header};
use crate::validate::check_range;
use synod_replica::map::{OrderedMap, end_of_prefix};

/// Number of versions of one key after which a scan seeks instead. A seek takes about as long.
const PASSED_VERSIONS_MAX: usize = 32;

/// Minimum number of pairs beyond the limit of a sorted range at which they are sorted and cut.
const SORTED_EXCESS_MIN: usize = 256;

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

pub(crate) type Visit<'a, T, E> = &'a mut dyn FnMut(Found<'_>) -> Result<T, Error<E>>;

/// Records of some keys at an earlier revision.
#[derive(Default)]
struct Past {
    /// By map keys of the table of current values.
    records: BTreeMap<Bytes, Bytes>,
    /// First such map key that was not read; `None` at the end of the range.
    end: Option<Bytes>,
}

/// A range request that is read in parts, so that the caller can do other work in between.
///
/// All parts read the same revision, whatever is written meanwhile.
pub struct RangeReader {
    request: RangeRequest,
    /// Current revision at the beginning.
    now: i64,
    /// Revision to read.
    at: i64,
    /// First key of the next part.
    next: Option<Bytes>,
    count: i64,
    wanted: Wanted<'static>,
    budget: Budget,
}

impl RangeReader {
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
    pub fn begin_range(&self, request: &RangeRequest) -> Result<RangeReader, Refusal> {
        check_range(request)?;
        let now = self.meta.revision;
        let at = self.revision_to_read(request.revision, now)?;
        let (wanted, budget) = (Wanted::new(Cow::Owned(request.clone())), Budget::of_response());
        Ok(RangeReader {
            request: request.clone(),
            now,
            at,
            next: Some(request.key.clone()),
            count: 0,
            wanted,
            budget,
        })
    }

    /// Reads the next part, with about `entries_max` entries of each table. Old versions and removed entries
    /// count too, and large values count several times. Returns true if it was the last part.
    ///
    /// If a compaction removes the revision, a request without a revision begins again at the current one.
    ///
    /// # Errors
    /// As [`Store::range`].
    pub fn read_part(&self, reader: &mut RangeReader, entries_max: usize) -> Result<bool, Error<M::Error>> {
        let now = self.meta.revision;
        if reader.at < self.meta.compacted && reader.request.revision <= 0 {
            *reader = self.begin_range(&reader.request)?;
        }
        let at = self.revision_to_read(reader.at, now)?;
        let Some(first) = reader.next.take() else { return Ok(true) };
        let RangeReader { request, next, count, wanted, budget, .. } = reader;
        let span = Span::new(&first, &request.range_end);
        *next = self.visit_part(span, (at, now), entries_max, &mut |found| {
            *count += 1;
            wanted.offer(self, &found, budget)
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
        let mut wanted = Wanted::new(Cow::Borrowed(request));
        let mut count = 0;
        let mut next: Option<Bytes> = None;
        loop {
            let span = Span::new(next.as_ref().unwrap_or(&request.key), &request.range_end);
            next = self.visit_part(span, (at, now), PART_ENTRIES, &mut |found| {
                count += 1;
                wanted.offer(self, &found, budget)
            })?;
            if next.is_none() {
                break;
            }
        }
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

    /// Visits the existing keys in `span`, in order.
    pub(crate) fn visit_current(
        &self,
        span: Span<'_>,
        visit: Visit<'_, ControlFlow<()>, M::Error>,
    ) -> Result<(), Error<M::Error>> {
        if let Span::One(key) = span {
            let entry = current_key(key);
            let Some((_, record)) = self.current(&entry)? else { return Ok(()) };
            return visit(Found { entry: &entry, record: &record }).map(drop);
        }
        let (from, to) = span.in_current();
        self.scan(&from, &to, &mut |entry, record| visit(Found { entry, record }))
    }

    /// Visits the first keys in `span` that exist at revision `at`, in order. Returns the key at which the
    /// next part begins. `visit` returns the size of the value that it has read, in bytes.
    fn visit_part(
        &self,
        span: Span<'_>,
        (at, now): (i64, i64),
        entries_max: usize,
        visit: Visit<'_, usize, M::Error>,
    ) -> Result<Option<Bytes>, Error<M::Error>> {
        if let Span::One(key) = span {
            let entry = current_key(key);
            if let Some((_, record)) = self.version_at(&entry, at, now)? {
                visit(Found { entry: &entry, record: &record })?;
            }
            return Ok(None);
        }
        let mut work = Work::new(entries_max);
        if at >= now {
            let (from, to) = span.in_current();
            let next = self.scan_part((&from, &to), &mut work, &mut |entry, record| {
                record.map_or(Ok(0), |record| visit(Found { entry, record }))
            })?;
            return Ok(next.as_ref().map(user_key));
        }
        let Past { records, end } = self.past(span, at, entries_max)?;
        for (entry, record) in &records {
            if work.is_spent() {
                return Ok(Some(user_key(entry)));
            }
            work.spend(visit(Found { entry, record })?);
        }
        Ok(end.as_ref().map(user_key))
    }

    /// Returns a key's version at revision `at`, with its record. `entry` is its map key in the table of
    /// current values.
    pub(crate) fn version_at(
        &self,
        entry: &[u8],
        at: i64,
        now: i64,
    ) -> Result<Option<(Version, Bytes)>, Error<M::Error>> {
        let mut found = self.current(entry)?.filter(|(version, _)| version.modified.main <= at);
        if found.is_some() || at >= now {
            return Ok(found);
        }
        let key = &entry[1..];
        let (_, to) = Span::One(key).in_versions();
        self.scan_with_removed(&first_version_at(key, at), &to, &mut |_, record| {
            if let Some(record) = live(record) {
                found = Some((Version::decode(record).map_err(corrupt(OLD_VERSIONS))?, record.clone()));
            }
            Ok(ControlFlow::Break(()))
        })?;
        Ok(found)
    }

    /// Reads the first keys in `span` at the earlier revision `at`, from both tables.
    fn past(&self, span: Span<'_>, at: i64, entries_max: usize) -> Result<Past, Error<M::Error>> {
        let Past { mut records, end } = self.old_versions(span, at, Work::new(entries_max))?;
        let (from, to) = span.in_current();
        let to = end.as_ref().unwrap_or(&to);
        let next = self.scan_part((&from, to), &mut Work::new(entries_max), &mut |entry, record| {
            if let Some(record) = record
                && Version::decode(record).map_err(corrupt(CURRENT_VALUES))?.modified.main <= at
            {
                records.insert(entry.clone(), record.clone());
            }
            Ok(0)
        })?;
        if let Some(next) = &next {
            records.split_off(next);
        }
        Ok(Past { records, end: next.or(end) })
    }

    /// Reads the newest old version up to revision `at` of the first keys in `span`.
    fn old_versions(&self, span: Span<'_>, at: i64, mut work: Work) -> Result<Past, Error<M::Error>> {
        let key_of =
            |prefix: &[u8]| unescape_version_prefix(prefix).map_err(corrupt::<M::Error>(OLD_VERSIONS));
        let (first, to) = span.in_versions();
        let (mut past, mut seek) = (Past::default(), Some(first));
        let (mut prefix, mut is_settled) = (Bytes::new(), false);
        while let Some(from) = seek.take().filter(|from| *from < to) {
            let mut passed = 0;
            self.scan_with_removed(&from, &to, &mut |entry, record| {
                let (its_prefix, stamp) = split_version_key(entry).map_err(corrupt(OLD_VERSIONS))?;
                if its_prefix != prefix {
                    if work.is_spent() {
                        past.end = Some(current_key(&key_of(its_prefix)?));
                        return Ok(ControlFlow::Break(()));
                    }
                    (prefix, is_settled, passed) = (entry.slice(..its_prefix.len()), false, 0);
                }
                // Versions are ordered newest first, so the first one that is old enough decides.
                if !is_settled && stamp.main <= at {
                    is_settled = true;
                    if let Some(record) = live(record) {
                        past.records.insert(current_key(&key_of(&prefix)?), record.clone());
                    }
                }
                work.spend(0);
                passed += 1;
                if passed < PASSED_VERSIONS_MAX {
                    return Ok(ControlFlow::Continue(()));
                }
                seek = Some(match is_settled {
                    true => end_of_prefix(&prefix),
                    false => first_version_at(&key_of(&prefix)?, at),
                });
                Ok(ControlFlow::Break(()))
            })?;
        }
        Ok(past)
    }
}

/// Returns the lowest possible map key of a version of `key` up to revision `at`.
fn first_version_at(key: &[u8], at: i64) -> Bytes {
    version_key(key, Stamp { main: at, sub: u32::MAX })
}

/// Returns the record of an old version if it has a value. A removed entry is like a tombstone: the sweep
/// removes a version only if all older ones are unreadable too.
fn live(record: Option<&Bytes>) -> Option<&Bytes> {
    record.filter(|record| !Record::is_tombstone(record))
}

/// Collects the result of a range request.
struct Wanted<'a> {
    request: Cow<'a, RangeRequest>,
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
    fn new(request: Cow<'a, RangeRequest>) -> Self {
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

    /// Adds a key if it is wanted. Returns the size of the value that was read, in bytes.
    fn offer<M: OrderedMap>(
        &mut self,
        store: &Store<M>,
        found: &Found<'_>,
        budget: &mut Budget,
    ) -> Result<usize, Error<M::Error>> {
        if self.request.count_only {
            return Ok(0);
        }
        let full = self.kvs_max == Some(self.kvs.len());
        if full && (!self.filtered || self.matched > self.kvs.len()) {
            self.matched = self.kvs.len() + 1;
            return Ok(0);
        }
        let version = found.version()?;
        if !self.passes(&version) {
            return Ok(0);
        }
        self.matched += 1;
        if full {
            return Ok(0);
        }
        let is_compared = self.request.sort_target() == SortTarget::Value;
        let needs_value = !self.request.keys_only || is_compared;
        let may_be_cut =
            self.kvs_max.is_none() && self.limit.is_some_and(|limit| limit <= DEFERRED_VALUES_MAX);
        let defers = needs_value && may_be_cut && !is_compared && matches!(version.value, Value::Large(_));
        let value = if needs_value && !defers { store.value(&version)? } else { Bytes::new() };
        let value_bytes = value.len();
        let pair = (version.to_key_value(found.key(), value), defers.then(|| Box::new(version)));
        if self.is_overfull(|limit| limit.max(SORTED_EXCESS_MIN)) {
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
        Ok(value_bytes)
    }

    /// True if sorting and truncating now pays off, because `excess_min(limit)` pairs exceed the limit.
    fn is_overfull(&self, excess_min: fn(usize) -> usize) -> bool {
        let Some(limit) = self.limit else { return false };
        self.kvs_max.is_none() && self.kvs.len().saturating_sub(limit) >= excess_min(limit)
    }

    fn passes(&self, version: &Version) -> bool {
        let above = |bound: i64, revision: i64| bound != 0 && revision > bound;
        let below = |bound: i64, revision: i64| bound != 0 && revision < bound;
        let request = &self.request;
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
