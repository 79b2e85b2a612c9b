//! Reads of the current and of earlier revisions.

mod reader;
mod selection;

pub use reader::{RangeProgress, RangeReader};
pub(crate) use selection::sort_of;

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::ops::ControlFlow;

use bytes::Bytes;

use crate::budget::{Budget, CommandLimits};
use crate::layout::{
    Record, Span, Stamp, Version, current_key, split_version_key, unescape_version_prefix, user_key,
    version_key,
};
use crate::parts::{PART_ENTRIES, Work};
use crate::proto::etcdserverpb::{RangeRequest, RangeResponse};
use crate::refusal::{Error, Refusal};
use crate::store::{CURRENT_VALUES, OLD_VERSIONS, Store, corrupt, header};
use crate::validate::check_range;
use selection::{Pair, Selection};
use synod_replica::map::{OrderedMap, end_of_prefix};

/// Number of versions of one key after which a scan seeks instead. A seek takes about as long.
const PASSED_VERSIONS_MAX: usize = 32;

/// A key and its value, found by a scan.
pub(crate) struct Found<'a> {
    /// Map key in the table of current values.
    pub(crate) entry: &'a Bytes,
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

impl<M: OrderedMap> Store<M> {
    /// Reads keys with the semantics of etcd. Includes applied but uncommitted changes.
    ///
    /// The whole range is scanned even if `limit` is small, because the response has the number of all keys.
    /// Keys that are equal in the sort order are ordered by key.
    ///
    /// # Errors
    /// A refusal if the request has no key, if the revision is compacted or in the future, or if the response
    /// exceeds the default [`CommandLimits`]. Also errors of the map.
    pub fn range(&self, request: &RangeRequest) -> Result<RangeResponse, Error<M::Error>> {
        self.range_up_to(request, CommandLimits::default().result_bytes_max)
    }

    /// Same as [`Store::range`], with another limit for the size of the response, in bytes.
    ///
    /// # Errors
    /// As [`Store::range`].
    pub fn range_up_to(&self, request: &RangeRequest, bytes: u64) -> Result<RangeResponse, Error<M::Error>> {
        self.range_within(request, self.meta.revision, &mut Budget::new(bytes))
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
        let mut selection = Selection::new(Cow::Borrowed(request), budget.clone());
        let mut count = 0;
        let mut kvs = Vec::new();
        let mut next: Option<Bytes> = None;
        loop {
            let span = Span::new(next.as_ref().unwrap_or(&request.key), &request.range_end);
            next = self.visit_part(span, (at, now), PART_ENTRIES, &mut |found| {
                count += 1;
                budget.visit(found.entry)?;
                let bytes = selection.offer(self, &found)?;
                budget.load(bytes)?;
                Ok(bytes)
            })?;
            for Pair { key, version } in selection.take(next.is_none()) {
                budget.spend(key.len(), version.value.len())?;
                kvs.extend(self.result_pair(key, &version)?);
            }
            if next.is_none() {
                return Ok(RangeResponse { header: header(now), kvs, more: selection.has_more(), count });
            }
        }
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
            Ok(entry.len())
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
        let mut past = Past::default();
        let mut seek = Some(first);
        let mut prefix = Bytes::new();
        let mut is_settled = false;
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
                work.spend(entry.len());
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
pub(crate) fn first_version_at(key: &[u8], at: i64) -> Bytes {
    version_key(key, Stamp { main: at, sub: u32::MAX })
}

/// Returns the record of an old version if it has a value. A removed entry is like a tombstone: the sweep
/// removes a version only if all older ones are unreadable too.
fn live(record: Option<&Bytes>) -> Option<&Bytes> {
    record.filter(|record| !Record::is_tombstone(record))
}
