//! Reads of the values of keyspaces on the log: the stored ones, or those of a snapshot.

use super::versions::Undone;
use super::{KeyspaceId, Keyspaces, Version, decode};
use bytes::Bytes;
use std::collections::{BTreeMap, VecDeque};
use std::ops::ControlFlow;
use synod_protocols::NodeId;
use synod_protocols::commit::{Changes, Item, TxnId};
use synod_replica::model::ModelError;

/// Maximum size of the keys and values in one page of a keyspace's list, in bytes.
pub const LIST_BYTES_MAX: usize = 4 << 20;

/// Length in bytes of the prefix of a value's key: the table's letter and the keyspace's id.
pub(super) const VALUE_PREFIX_BYTES: usize = 9;

/// Reverses [`value_key`].
pub(super) fn parse_value_key(stored: &[u8]) -> (KeyspaceId, String) {
    let key = stored.get(VALUE_PREFIX_BYTES..).unwrap_or_default();
    (KeyspaceId(Version::in_key(stored, 1).0), String::from_utf8_lossy(key).into_owned())
}

pub(super) fn value_key(space: KeyspaceId, key: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(VALUE_PREFIX_BYTES + key.len());
    out.push(b'v');
    out.extend_from_slice(&space.0.to_be_bytes());
    out.extend_from_slice(key);
    out
}

/// Result of a read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Visible<T> {
    /// The data, with all commits up to the version that this member knows of.
    pub found: T,
    /// A prepared transaction of another cluster that would change the data. It may be acknowledged already.
    pub in_doubt: Option<TxnId>,
}

/// The state that a read sees.
#[derive(Clone, Copy, Debug)]
pub(crate) enum View<'a> {
    /// The stored values. The reader must respect the locks of prepared transactions.
    Stored,
    /// The stored values with changes that are not applied yet, oldest first.
    Pending(&'a VecDeque<Changes>),
    /// The snapshot at a version, with the commits that keyspaces have not applied yet.
    At(Version),
}

impl<'a> View<'a> {
    pub(super) fn pending(self) -> impl DoubleEndedIterator<Item = &'a Changes> {
        let pending = if let View::Pending(pending) = self { Some(pending) } else { None };
        pending.into_iter().flatten()
    }
}

/// A page of a keyspace's list.
pub(super) struct Page {
    pub(super) pairs: Vec<(Bytes, Item)>,
    /// Size of the pairs.
    bytes: usize,
    /// Maximum number of pairs.
    max: usize,
}

impl Page {
    fn new(max: usize) -> Page {
        Page { pairs: Vec::new(), bytes: 0, max }
    }

    /// True if the page has ended because of its size.
    pub(super) fn is_large(&self) -> bool {
        self.bytes > LIST_BYTES_MAX && self.pairs.len() > 1
    }

    fn is_full(&self) -> bool {
        self.pairs.len() == self.max || self.is_large()
    }

    /// Returns the last key if more may follow.
    pub(super) fn last(&self) -> Option<Bytes> {
        self.pairs.last().filter(|_| self.is_full()).map(|(key, _)| key.clone())
    }

    /// Adds a key unless it is deleted. Breaks if the page is full.
    fn push(&mut self, (key, item): (Bytes, Option<Item>)) -> ControlFlow<()> {
        if let Some(item) = item.filter(|_| !self.is_full()) {
            self.bytes += key.len() + item.value.len();
            self.pairs.push((key, item));
        }
        if self.is_full() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    }
}

/// The start of a page.
#[derive(Clone, Copy)]
pub(super) struct Start<'a> {
    pub(super) space: KeyspaceId,
    pub(super) prefix: &'a [u8],
    /// Last key of the previous page, or empty.
    pub(super) after: &'a [u8],
    /// Upper bound of the keys, if any.
    pub(super) last: Option<&'a [u8]>,
}

/// The keys of a page: those with a prefix, after one key and up to another.
#[derive(Clone, Copy)]
pub(super) struct Range<'a> {
    pub(super) prefix: &'a [u8],
    pub(super) after: &'a [u8],
    pub(super) last: Option<&'a [u8]>,
}

impl<'a> Range<'a> {
    fn only(key: &'a [u8]) -> Range<'a> {
        Range { prefix: key, after: b"", last: Some(key) }
    }

    /// True if `key` comes before all keys of the range.
    pub(super) fn is_after(&self, key: &[u8]) -> bool {
        key < self.prefix || key <= self.after
    }

    pub(super) fn contains(&self, key: &[u8]) -> bool {
        key.starts_with(self.prefix) && key > self.after && self.last.is_none_or(|last| key <= last)
    }
}

impl Keyspaces {
    /// Returns the stored value of a key. Clients read with [`Keyspaces::visible_value`].
    ///
    /// # Errors
    /// Errors of the map.
    pub fn value(&self, space: KeyspaceId, key: &[u8]) -> Result<Option<Bytes>, ModelError> {
        Ok(self.item(space, key)?.map(|item| item.value))
    }

    pub(super) fn item(&self, space: KeyspaceId, key: &[u8]) -> Result<Option<Item>, ModelError> {
        // The values of a dropped keyspace stay in the map for a while.
        if self.registry.keyspace_on_log(space).is_none() {
            return Ok(None);
        }
        self.table.get(&value_key(space, key))?.map(decode).transpose()
    }

    /// Returns stored keys and values, in order.
    ///
    /// Keys begin with `prefix` and come after `after`; at most `max` are returned. Ends with the first pair
    /// that does not fit into a page of [`LIST_BYTES_MAX`]. The very first one always fits.
    ///
    /// # Errors
    /// Errors of the map.
    pub fn values(
        &self,
        space: KeyspaceId,
        prefix: &[u8],
        after: &[u8],
        max: usize,
    ) -> Result<Vec<(Bytes, Bytes)>, ModelError> {
        let page = self.stored_page(Start { space, prefix, after, last: None }, max)?;
        Ok(page.pairs.into_iter().map(|(key, item)| (key, item.value)).collect())
    }

    /// Reads a key for a client, at a version that the state [has](Keyspaces::has_version). `own` is the id
    /// of this cluster's coordinator.
    ///
    /// # Errors
    /// Errors of the map.
    pub fn visible_value(
        &self,
        (own, at): (NodeId, Version),
        space: KeyspaceId,
        key: &[u8],
    ) -> Result<Visible<Option<Item>>, ModelError> {
        let found = self.value_in(View::At(at), space, key)?;
        Ok(Visible { found, in_doubt: self.prepared.in_doubt((own, at), space, Range::only(key)) })
    }

    /// Same as [`Keyspaces::visible_value`] for a page, as in [`Keyspaces::values`].
    ///
    /// # Errors
    /// Errors of the map.
    pub fn visible_values(
        &self,
        (own, at): (NodeId, Version),
        space: KeyspaceId,
        (prefix, after): (&[u8], &[u8]),
        max: usize,
    ) -> Result<Visible<Vec<(Bytes, Item)>>, ModelError> {
        let page = self.page_in(View::At(at), Start { space, prefix, after, last: None }, max)?;
        let in_doubt =
            self.prepared.in_doubt((own, at), space, Range { prefix, after, last: page.last().as_deref() });
        Ok(Visible { found: page.pairs, in_doubt })
    }

    pub(super) fn value_in(
        &self,
        view: View<'_>,
        space: KeyspaceId,
        key: &[u8],
    ) -> Result<Option<Item>, ModelError> {
        let other = match view {
            View::At(at) => match self.committed_changes(space, Range::only(key), at)?.pop_first() {
                Some((_, committed)) => Some(committed),
                None => self.replaced_value(space, key, at)?,
            },
            _ => view.pending().rev().find_map(|changes| changes.get(str::from_utf8(key).ok()?).cloned()),
        };
        other.map_or_else(|| self.item(space, key), Ok)
    }

    /// Reads stored keys part by part, and corrects each part by the differences of the view.
    pub(super) fn page_in(&self, view: View<'_>, start: Start<'_>, max: usize) -> Result<Page, ModelError> {
        let mut page = Page::new(max);
        let mut after = Bytes::copy_from_slice(start.after);
        while !page.is_full() {
            let part = self.part_in(view, Start { after: &after, ..start }, max - page.pairs.len())?;
            let _ = part.values.into_iter().try_for_each(|pair| page.push(pair));
            let Some(last) = part.last.filter(|last| Some(&last[..]) != start.last) else { break };
            after = last;
        }
        Ok(page)
    }

    /// Reads up to `room` stored keys, and as many replaced ones.
    pub(super) fn part_in(
        &self,
        view: View<'_>,
        start: Start<'_>,
        room: usize,
    ) -> Result<Undone, ModelError> {
        let Start { space, prefix, after, .. } = start;
        let stored = self.stored_page(start, room)?;
        let at = if let View::At(at) = view { at } else { self.version() };
        let last = stored.last().or(start.last.map(Bytes::copy_from_slice));
        let undone = self.replaced_values(space, (prefix, after), (last, room), at)?;
        let range = Range { prefix, after, last: undone.last.as_deref() };
        let committed = match view {
            View::At(at) => self.committed_changes(space, range, at)?,
            View::Stored | View::Pending(_) => Changes::new(),
        };
        let newer =
            view.pending().flatten().chain(&committed).filter(|(key, _)| range.contains(key.as_bytes()));
        let stored = stored.pairs.into_iter().filter(|(key, _)| range.contains(key));
        let mut part: BTreeMap<_, _> = stored.map(|(key, value)| (key, Some(value))).collect();
        part.extend(undone.values.into_iter().filter(|(key, _)| self.owns(space, key)));
        part.extend(newer.map(|(key, value)| (Bytes::from(key.clone()), value.clone())));
        Ok(Undone { values: part, last: undone.last })
    }

    fn stored_page(&self, start: Start<'_>, max: usize) -> Result<Page, ModelError> {
        let Start { space, prefix, after, .. } = start;
        let mut page = Page::new(max);
        if self.registry.keyspace_on_log(space).is_none() {
            return Ok(page);
        }
        let mut result = Ok(());
        let first = [after, &[0]].concat();
        let stored_prefix = value_key(space, prefix);
        let is_wanted = |key: &[u8]| start.last.is_none_or(|last| key <= last);
        for span in self.own_spans(space).into_iter().take_while(|span| is_wanted(span.start.as_bytes())) {
            let from = first.as_slice().max(prefix).max(span.start.as_bytes());
            if page.is_full() || !from.starts_with(prefix) || !span.contains(space, from) {
                continue;
            }
            self.table.scan_from(&stored_prefix, &value_key(space, from), &mut |key, value| {
                let key = key.slice(VALUE_PREFIX_BYTES..);
                if !span.contains(space, &key) || !is_wanted(&key) {
                    return ControlFlow::Break(());
                }
                match decode(value.clone()) {
                    Ok(item) => page.push((key, Some(item))),
                    Err(error) => {
                        result = Err(error);
                        ControlFlow::Break(())
                    }
                }
            })?;
        }
        result.map(|()| page)
    }
}
