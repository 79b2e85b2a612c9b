//! The pairs that a range request returns: filters, order and limit.

use std::borrow::Cow;
use std::cmp::Ordering;

use bytes::Bytes;
use prost::Message;

use super::Found;
use crate::budget::Budget;
use crate::layout::{Value, Version};
use crate::proto::etcdserverpb::RangeRequest;
use crate::proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use crate::refusal::Error;
use crate::store::Store;
use synod_replica::map::OrderedMap;

/// Minimum number of pairs beyond the limit of a sorted range at which they are sorted and cut.
const SORTED_EXCESS_MIN: usize = 256;

/// Further pairs for which a sorted range needs room in its budget, as a divisor of its limit. Without that
/// room, it is refused as too large.
const EXCESS_DIVISOR: usize = 16;

/// A selected key. A large value is not read yet, unless the order depends on it.
pub(super) struct Pair {
    pub(super) key: Bytes,
    pub(super) version: Version,
}

/// Selects among the keys of a range, which it is offered in order.
pub(super) struct Selection<'a> {
    request: Cow<'a, RangeRequest>,
    /// `None`: in order of the keys.
    sort: Option<(SortTarget, SortOrder)>,
    limit: usize,
    /// Maximum number of pairs to collect before sorting.
    collected_max: usize,
    pairs: Vec<Pair>,
    /// Number of offered keys that pass the filters, up to one more than `collected_max`.
    matched: usize,
    /// Memory for sorting.
    budget: Budget,
}

impl Pair {
    /// Returns the number of bytes that the pair adds to an encoded response.
    pub(super) fn encoded_len(&self) -> usize {
        let field = |len: usize| if len == 0 { 0 } else { 1 + prost::length_delimiter_len(len) + len };
        let numbers = self.version.to_key_value(Bytes::new(), Bytes::new()).encoded_len();
        field(numbers + field(self.key.len()) + field(self.version.value.len()))
    }

    /// Returns the value if it is in memory, and otherwise nothing.
    fn loaded_value(&self) -> &[u8] {
        match &self.version.value {
            Value::Inline(value) => value,
            Value::Large(_) => &[],
        }
    }
}

impl<'a> Selection<'a> {
    pub(super) fn new(request: Cow<'a, RangeRequest>, budget: Budget) -> Self {
        let sort = sort_of(&request);
        let limit = usize::try_from(request.limit).ok().filter(|limit| *limit > 0).unwrap_or(usize::MAX);
        let bounds = [
            request.min_mod_revision,
            request.max_mod_revision,
            request.min_create_revision,
            request.max_create_revision,
        ];
        let collected_max = match sort {
            None => limit,
            // Quirk of etcd, if there is a sort target but no sort order, and no filter: it takes the first
            // `limit` + 1 keys and sorts only those.
            Some(_) if request.sort_order() == SortOrder::None && bounds == [0; 4] => limit.saturating_add(1),
            Some(_) => usize::MAX,
        };
        Self { request, sort, limit, collected_max, pairs: Vec::new(), matched: 0, budget }
    }

    /// Adds a key if it is wanted. Returns the size of the key and value that it has read, in bytes.
    pub(super) fn offer<M: OrderedMap>(
        &mut self,
        store: &Store<M>,
        found: &Found<'_>,
    ) -> Result<usize, Error<M::Error>> {
        if self.is_complete() {
            return Ok(0);
        }
        let mut version = found.version()?;
        if !self.passes(&version) {
            return Ok(0);
        }
        self.matched += 1;
        if self.is_complete() {
            return Ok(0);
        }
        if matches!(self.sort, Some((SortTarget::Value, _))) {
            version.value = Value::Inline(store.value(&version)?);
        }
        let pair = Pair { key: found.key(), version };
        let key_bytes = pair.key.len();
        let value_bytes = pair.loaded_value().len();
        if self.is_sorted() {
            self.maybe_cut(self.limit.max(SORTED_EXCESS_MIN));
            if self.budget.spend(key_bytes, value_bytes).is_err() {
                // Sorting for every further pair would take quadratic time.
                self.maybe_cut(self.limit.div_ceil(EXCESS_DIVISOR));
                self.budget.spend(key_bytes, value_bytes)?;
            }
        }
        self.pairs.push(pair);
        Ok(key_bytes + value_bytes)
    }

    /// Removes the next pairs of the response. Those of a sorted range are known only `at_end` of the range.
    pub(super) fn take(&mut self, at_end: bool) -> Vec<Pair> {
        if self.is_sorted() && !at_end {
            return Vec::new();
        }
        self.maybe_cut(0);
        if self.request.keys_only {
            self.pairs.iter_mut().for_each(|pair| pair.version.value = Value::Inline(Bytes::new()));
        }
        std::mem::take(&mut self.pairs)
    }

    /// True if further keys change nothing but the count of the response.
    pub(super) fn is_complete(&self) -> bool {
        self.request.count_only || self.matched > self.collected_max
    }

    /// True if the limit has left out a key.
    pub(super) fn has_more(&self) -> bool {
        self.matched > self.limit
    }

    /// Returns the smallest number of further keys that can complete the selection.
    pub(super) fn missing(&self) -> usize {
        if self.is_complete() { 0 } else { (self.collected_max - self.matched).saturating_add(1) }
    }

    fn is_sorted(&self) -> bool {
        self.sort.is_some()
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

    /// Sorts the pairs and drops those beyond the limit, if there are at least `excess_min` of these.
    fn maybe_cut(&mut self, excess_min: usize) {
        let excess = self.pairs.len().saturating_sub(self.limit);
        let Some((target, order)) = self.sort.filter(|_| excess >= excess_min) else { return };
        self.pairs.sort_by(|a, b| match order {
            SortOrder::Descend => compare(target, b, a),
            SortOrder::None | SortOrder::Ascend => compare(target, a, b),
        });
        for pair in self.pairs.drain(self.pairs.len() - excess..) {
            self.budget.refund(pair.key.len(), pair.loaded_value().len());
        }
    }
}

/// Returns the order of a response, unless it is that of the keys.
pub(crate) fn sort_of(request: &RangeRequest) -> Option<(SortTarget, SortOrder)> {
    match (request.sort_target(), request.sort_order()) {
        (SortTarget::Key, SortOrder::None | SortOrder::Ascend) => None,
        (target, SortOrder::None) => Some((target, SortOrder::Ascend)),
        sort => Some(sort),
    }
}

fn compare(target: SortTarget, a: &Pair, b: &Pair) -> Ordering {
    match target {
        SortTarget::Key => a.key.cmp(&b.key),
        SortTarget::Version => a.version.version.cmp(&b.version.version),
        SortTarget::Create => a.version.created.cmp(&b.version.created),
        SortTarget::Mod => a.version.modified.main.cmp(&b.version.modified.main),
        SortTarget::Value => a.loaded_value().cmp(b.loaded_value()),
    }
}
