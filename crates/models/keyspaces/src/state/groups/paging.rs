//! Plain reads of a key or a page. They visit one range after the other, so they depend only on the groups,
//! freezes and transactions of the keys that they return.
//!
//! # Reads without commit wait
//!
//! A linearizable read takes the snapshot at a version `t`, which is at least the true time of its request.
//! Usually its response waits until `t` has passed, because it might otherwise reveal a write that a later
//! read with a slower clock misses. The read of one key waits only for `p = t - 2ε - 1 µs` if the key has not
//! changed after `p`, where `ε` is the declared clock error. `p` has normally passed when the read begins.
//!
//! This is safe, because the snapshot at `t` is final as usual: the owner's clock has reached `t`, and no
//! write of the key is prepared. The undo log is complete from `p` on, so the key has the same value at all
//! versions from `p` to `t`. The later of `p` and the time of the request is one of these versions, and it
//! lies between the request and the response. So the read takes its place in the serial order there, like any
//! request after commit wait. With wrong clocks it is still the snapshot at `t`, so histories stay
//! serializable.

use super::{GroupId, Layout, Membership};
use crate::state::values::{Range, Start};
use crate::state::{KeyspaceId, Keyspaces, LIST_BYTES_MAX, Version, View, Visible};
use bytes::Bytes;
use std::time::Duration;
use synod_protocols::commit::{Footprint, Found, Item, KeyOp};
use synod_protocols::wire_format;
use synod_replica::model::ModelError;

/// A plain read in progress.
#[derive(Debug)]
pub struct Pager {
    query: RangeQuery,
    pairs: Vec<(Bytes, Bytes)>,
    ttls: Ttls,
    bytes: usize,
}

/// The part of a plain read that concerns one range.
#[derive(Clone, Debug)]
pub struct RangeQuery {
    pub(crate) space: KeyspaceId,
    /// The first key, which selects the range.
    pub(crate) from: String,
    /// Beginning of all keys of a page; `None` to read only the first key.
    prefix: Option<String>,
    /// Maximum number of pairs.
    limit: u64,
}

wire_format!(struct RangeQuery { space, from, prefix, limit });

/// The response to a [`RangeQuery`].
#[derive(Clone, Debug)]
pub struct Slice {
    pairs: Vec<(Bytes, Bytes)>,
    /// First key of the next range, if the page may continue there.
    next: Option<String>,
    /// The version that must have passed before a linearizable read may return the pairs.
    pub(crate) revealed: Version,
}

wire_format!(struct Slice { pairs, next, revealed });

/// The keys of a read that have a time to live. Cluster version 3 does not know this list, so it is sent
/// beside its [`Slice`].
pub type Ttls = Vec<(Bytes, Duration)>;

impl Slice {
    fn with_ttls(items: Vec<(Bytes, Item)>, next: Option<String>, revealed: Version) -> (Slice, Ttls) {
        let ttls = items.iter().filter_map(|(key, item)| Some((key.clone(), item.ttl?))).collect();
        let pairs = items.into_iter().map(|(key, item)| (key, item.value)).collect();
        (Slice { pairs, next, revealed }, ttls)
    }
}

impl Pager {
    /// Begins a scan, or else the read of the operation's key. As with one group, a scan asks for one pair
    /// more than the page has, to learn if another page follows.
    pub fn new(space: KeyspaceId, op: &KeyOp) -> Pager {
        let query = match op {
            KeyOp::Scan { prefix, after, limit } => {
                let from =
                    if after.is_empty() || after < prefix { prefix.clone() } else { format!("{after}\0") };
                RangeQuery { space, from, prefix: Some(prefix.clone()), limit: *limit }
            }
            _ => RangeQuery { space, from: op.key().to_owned(), prefix: None, limit: 1 },
        };
        Pager { query, pairs: Vec::new(), ttls: Ttls::new(), bytes: 0 }
    }

    /// Returns the next query.
    pub fn query(&self) -> &RangeQuery {
        &self.query
    }

    /// Returns the group that must answer it.
    pub fn owner(&self, layout: &Layout) -> GroupId {
        layout.owner(self.query.space, self.query.from.as_bytes())
    }

    /// Handles the response to the query. Returns the result if no other range is needed.
    pub fn on_slice(&mut self, Slice { pairs, next, .. }: Slice, ttls: Ttls) -> Option<Found> {
        self.ttls.extend(ttls);
        self.bytes += pairs.iter().map(|(key, value)| key.len() + value.len()).sum::<usize>();
        self.query.limit = self.query.limit.saturating_sub(pairs.len() as u64);
        self.pairs.extend(pairs);

        let is_full = self.query.limit == 0 || self.bytes > LIST_BYTES_MAX && self.pairs.len() > 1;
        let Some(next) = next.filter(|_| !is_full) else { return Some(self.finish(is_full)) };
        self.query.from = next;
        None
    }

    /// Returns the result without the next range, if that would only show whether another page follows.
    pub fn skip_rest(&mut self) -> Option<Found> {
        (self.query.limit == 1 && !self.pairs.is_empty()).then(|| self.finish(true))
    }

    /// Returns the TTLs of the keys in the result.
    pub fn take_ttls(&mut self) -> Ttls {
        std::mem::take(&mut self.ttls)
    }

    fn finish(&mut self, more: bool) -> Found {
        if self.query.prefix.is_none() {
            return self.pairs.pop().map_or(Found::Missing, |(_, value)| Found::Value { value });
        }
        let pairs = self.pairs.drain(..).map(|(key, value)| (String::from_utf8_lossy(&key).into(), value));
        Found::Pairs { pairs: pairs.collect(), more }
    }
}

impl Keyspaces {
    /// Reads a range at a version, even if it is frozen. Returns `None` unless this group owns the range and
    /// has that version.
    ///
    /// # Errors
    /// Errors of the map.
    pub fn read_range(
        &self,
        query: &RangeQuery,
        at: Version,
    ) -> Result<Option<Visible<(Slice, Ttls)>>, ModelError> {
        let RangeQuery { space, ref from, ref prefix, limit } = *query;
        let Some(Membership { coordinator, own, layout }) = self.membership() else { return Ok(None) };
        let Some(range) = layout.range(space, from).filter(|it| it.group == *own) else { return Ok(None) };
        let is_stored = |version| range.since <= version && self.has_version(version);
        if !is_stored(at) {
            return Ok(None);
        }

        let Some(prefix) = prefix else {
            let Visible { found, in_doubt } =
                self.visible_value((*coordinator, at), space, from.as_bytes())?;
            let items = found.into_iter().map(|item| (from.clone().into(), item)).collect();
            let past = Version(at.0.saturating_sub(2 * layout.clock_error_us + 1));
            let revealed =
                if is_stored(past) && self.is_unchanged_after(space, from, past)? { past } else { at };
            return Ok(Some(Visible { found: Slice::with_ttls(items, None, revealed), in_doubt }));
        };

        let after = predecessor(from);
        let end = range.span.end.as_deref().map(predecessor);
        let start = Start { space, prefix: prefix.as_bytes(), after: &after, last: end.as_deref() };
        let page = self.page_in(View::At(at), start, usize::try_from(limit).unwrap_or(usize::MAX))?;
        let last = page.last();
        let covered =
            Range { prefix: start.prefix, after: start.after, last: last.as_deref().or(start.last) };
        let in_doubt = self.prepared.in_doubt((*coordinator, at), space, covered);
        let next = range.span.end.clone().filter(|next| next.starts_with(prefix.as_str()));
        Ok(Some(Visible { found: Slice::with_ttls(page.pairs, next, at), in_doubt }))
    }

    fn is_unchanged_after(&self, space: KeyspaceId, key: &str, past: Version) -> Result<bool, ModelError> {
        // A commit of this group's coordinator is visible before it reaches the undo log.
        let is_locked =
            self.lock_against(space, &Footprint::of(&[KeyOp::Get { key: key.to_owned() }])).is_some();
        Ok(!is_locked && self.replaced_value(space, key.as_bytes(), past)?.is_none())
    }
}

/// Returns bytes that sort before `key`, but before no smaller key. UTF-8 never contains the byte 255.
fn predecessor(key: &str) -> Vec<u8> {
    match key.as_bytes() {
        [] => Vec::new(),
        [rest @ .., 0] => rest.to_vec(),
        [rest @ .., last] => [rest, &[last - 1, u8::MAX]].concat(),
    }
}
