//! Queries that list records, in parts that leave time for other work.
//!
//! A list of keys with a separator seeks past the contents of large folders. Its index then ignores updates
//! of the skipped keys, which do not change the result. A new folder raises it with its first key, and a
//! removed one with its tombstones.

use crate::blocking::Topic;
use crate::command::{Answer, Item, Limits, Query};
use crate::draft::{Draft, Step, decode};
use crate::layout::{CHECK, ENTRY, INSTANCE, NODE, SERVICE, SESSION, Usage, keyed, named};
use crate::mark_cache::MarkCache;
use crate::records::{Entry, Index, Row};
use bytes::Bytes;
use std::mem;
use std::ops::ControlFlow;
use synod_replica::map::end_of_prefix;

/// Number of keys of one folder after which a scan seeks instead. A seek takes about as long.
const PASSED_KEYS_MAX: u64 = 32;
/// Size of the data that counts as one more record of a part, in bytes.
const RECORD_BYTES: u64 = 1_024;

/// A query that lists records. Equal ones have equal answers.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Listing {
    /// Prefix of the records in the table.
    prefix: Vec<u8>,
    kind: Kind,
    topic: (Vec<u8>, bool),
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    Entries,
    Keys { separator: String },
    Sessions,
    Nodes,
    Agents,
    Services { node: Option<String> },
    Instances { with_checks: bool },
    Checks,
}

/// Progress of a [`Listing`].
#[derive(Debug, Default)]
pub struct ListReader {
    has_begun: bool,
    /// Key of the table at which the next part begins.
    from: Bytes,
    /// The last folder that was listed.
    folder: Option<Bytes>,
    /// Number of keys that were visited in that folder.
    passed: u64,
    items: Vec<Item>,
    items_bytes: usize,
    index: Index,
    work: Usage,
    needs_only_index: bool,
}

impl Listing {
    /// Returns `None` for a query that is read at once.
    pub fn of(query: &Query) -> Option<Listing> {
        let (prefix, kind) = match query {
            Query::Tree(prefix) => (keyed(ENTRY, prefix), Kind::Entries),
            Query::Keys { prefix, separator } => {
                (keyed(ENTRY, prefix), Kind::Keys { separator: separator.clone() })
            }
            Query::Sessions => (vec![SESSION], Kind::Sessions),
            Query::Nodes => (vec![NODE], Kind::Nodes),
            Query::Agents => (vec![NODE], Kind::Agents),
            Query::Services => (vec![SERVICE], Kind::Services { node: None }),
            Query::NodeServices(node) => {
                (named(SERVICE, node, &[]), Kind::Services { node: Some(node.clone()) })
            }
            Query::Service(name) => (named(INSTANCE, name, &[]), Kind::Instances { with_checks: false }),
            Query::Health(name) => (named(INSTANCE, name, &[]), Kind::Instances { with_checks: true }),
            Query::Checks => (vec![CHECK], Kind::Checks),
            Query::NodeChecks(node) => (named(CHECK, node, &[]), Kind::Checks),
            _ => return None,
        };
        Some(Listing { prefix, kind, topic: Topic::of(query) })
    }

    /// Returns the folder that contains a key of the table, if the listing has folders.
    fn folder_of(&self, key: &Bytes) -> Option<Bytes> {
        let Kind::Keys { separator } = &self.kind else { return None };
        let rest = key[self.prefix.len()..].utf8_chunks().next()?.valid();
        let at = rest.find(separator.as_str()).filter(|_| !separator.is_empty())?;
        Some(key.slice(..self.prefix.len() + at + separator.len()))
    }
}

impl ListReader {
    /// Returns the approximate memory of the records so far, in bytes.
    pub fn bytes(&self) -> usize {
        self.items_bytes.max(self.work.bytes as usize)
    }

    /// Takes the records so far. The answer has only those that follow.
    pub fn take_items(&mut self) -> Vec<Item> {
        self.items_bytes = 0;
        self.work = Usage::default();
        mem::take(&mut self.items)
    }

    /// Drops the records, and reads no more of them than the index of the answer needs.
    pub fn keep_only_index(&mut self) {
        self.needs_only_index = true;
        self.take_items();
    }

    /// Reads the next part. `draft` is an unused one.
    pub(crate) fn read_part(
        &mut self,
        draft: &Draft<'_>,
        marks: &MarkCache,
        listing: &Listing,
        limits: Limits,
        records: u64,
    ) -> Step<Option<Answer>> {
        if !mem::replace(&mut self.has_begun, true) {
            let (topic, is_prefix) = &listing.topic;
            self.index = marks.marked(draft, topic, *is_prefix)?;
            if let Kind::Services { node: Some(name) } = &listing.kind {
                self.items.extend(draft.node(name)?.map(|node| Row { node, ..Row::default() }.into()));
            }
        }
        // Only keys have indexes that the marks do not cover.
        if self.needs_only_index && !matches!(listing.kind, Kind::Entries | Kind::Keys { .. }) {
            return Ok(Some(Answer { index: self.index, items: Vec::new() }));
        }
        draft.work.set(self.work);
        draft.limit(limits);

        let mut visited = 0;
        let begun = self.work.bytes;
        let is_spent = |visited: u64| visited + (draft.work.get().bytes - begun) / RECORD_BYTES >= records;
        while !is_spent(visited) {
            let mut next = None;
            draft.scan(&listing.prefix, &self.from.clone(), &mut |key, value| {
                next = if is_spent(visited) { Some(key) } else { self.visit(draft, listing, &key, value)? };
                visited += 1;
                Ok(if next.is_some() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
            })?;
            match next {
                Some(next) => self.from = next,
                None => return Ok(Some(Answer { index: self.index, items: mem::take(&mut self.items) })),
            }
        }
        self.work = draft.work.get();
        Ok(None)
    }

    /// Adds a record. Returns the key to seek, if the following ones are not needed.
    fn visit(
        &mut self,
        draft: &Draft<'_>,
        listing: &Listing,
        key: &Bytes,
        value: &Bytes,
    ) -> Step<Option<Bytes>> {
        let mut item = match self.needs_only_index {
            true => draft.entry(key.slice(1..), value.clone(), false)?,
            false => draft.listed(&listing.kind, key.slice(1..), value.clone())?,
        };
        if let Item::Entry(entry) = &mut item {
            self.index = self.index.max(entry.modify_index);
            if let Some(folder) = listing.folder_of(key) {
                *entry = Entry { key: folder.slice(1..), ..Entry::default() };
                if self.folder.replace(folder.clone()).is_some_and(|last| last == folder) {
                    self.passed += 1;
                    return Ok((self.passed >= PASSED_KEYS_MAX).then(|| end_of_prefix(&folder)));
                }
            }
        }

        self.passed = 1;
        if !self.needs_only_index {
            draft.charge_pair(key, value)?;
            self.items_bytes += item.bytes();
            self.items.push(item);
        }
        Ok(None)
    }
}

impl Draft<'_> {
    /// Returns the item of a listed record, whose key lacks its first byte.
    fn listed(&self, kind: &Kind, key: Bytes, value: Bytes) -> Step<Item> {
        let node = || String::from_utf8_lossy(key.split(|byte| *byte == 0).next().unwrap_or_default());
        let row = match kind {
            Kind::Entries | Kind::Keys { .. } => return self.entry(key, value, *kind == Kind::Entries),
            Kind::Sessions => return Ok(Item::Session(Box::new(decode(value)?))),
            Kind::Nodes => return Ok(Row { node: decode(value)?, ..Row::default() }.into()),
            Kind::Services { .. } => {
                return Ok(Row {
                    node: self.registered(&node())?,
                    service: Some(decode(value)?),
                    checks: Vec::new(),
                }
                .into());
            }
            Kind::Agents => self.agent_row(decode(value)?)?,
            Kind::Checks => self.check_row(&node(), decode(value)?)?,
            Kind::Instances { with_checks } => {
                let (node, id): (String, String) = decode(value)?;
                let checks = if *with_checks { self.instance_checks(&node, &id)? } else { Vec::new() };
                Row { node: self.registered(&node)?, service: self.service(&node, &id)?, checks }
            }
        };
        // Each check repeats the tags, so they can be much larger than the stored records.
        self.charge(0, row.tags_bytes() as u64)?;
        Ok(row.into())
    }
}
