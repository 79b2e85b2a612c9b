//! Reads of the applied state.

use super::children::ListPart;
use super::layout::{self, Data, EPHEMERALS, Record, corrupt, numbered_key};
use super::{Failure, LongList, Tree};
use crate::command::Node;
use crate::limits::Limit;
use crate::path;
use crate::protocol::{Create, Request, SessionId, Stat, Zxid};
use bytes::Bytes;
use std::ops::ControlFlow;
use synod_replica::model::{ModelError, SharedMap, Table};

/// Number of nodes in one part of a count.
const COUNT_PART_NODES: u64 = 4_096;
/// Memory of the names in one part of a list of children, in bytes.
pub(crate) const LIST_PART_BYTES: usize = 128 << 10;

/// Receives the rest of a key after the prefix, and its value. Returns true to continue.
type Visit<'a> = &'a mut dyn FnMut(&[u8], &Bytes) -> Result<bool, ModelError>;

impl Tree {
    /// Returns the zxid of the last change.
    pub fn zxid(&self) -> Zxid {
        self.meta.zxid
    }

    /// Returns the number of nodes, including the four built-in ones.
    pub fn node_count(&self) -> u64 {
        self.meta.node_count.saturating_sub(self.import.hidden_nodes)
    }

    /// Returns the size of all paths and data, in bytes.
    pub fn data_bytes(&self) -> u64 {
        self.meta.data_bytes
    }

    /// True if there is a node beside the built-in ones.
    pub fn has_client_data(&self) -> bool {
        self.node_count() > path::BUILT_IN.len() as u64
    }

    /// Returns a node.
    ///
    /// # Errors
    /// The state cannot be read.
    pub fn node(&self, path: &str) -> Result<Option<Node>, ModelError> {
        self.record(path)?.map(|record| self.to_node(path.to_owned(), &record)).transpose()
    }

    /// Returns up to `count_max` children of a node, at least one, whose names follow `after`.
    ///
    /// # Errors
    /// The state cannot be read.
    pub fn children_after(
        &self,
        path: &str,
        after: &str,
        count_max: usize,
    ) -> Result<Vec<(String, Stat)>, ModelError> {
        let mut children = Vec::new();
        if path::is_valid(path)
            && !self.import.hides(path)
            && path.len() + after.len() <= path::PATH_BYTES_MAX
        {
            self.scan(&layout::child_key(path, ""), &layout::child_key(path, after), &mut |name, value| {
                children
                    .push((layout::text(name)?.to_owned(), layout::decode::<Record>(value.clone())?.stat()));
                Ok(children.len() < count_max)
            })?;
        }
        Ok(children)
    }

    /// Returns all nodes that clients can see, parents first. It has no limit, and is meant for checkers.
    ///
    /// # Errors
    /// The state cannot be read.
    pub fn all_nodes(&self) -> Result<Vec<Node>, ModelError> {
        let mut nodes = Vec::new();
        self.scan(&layout::nodes_prefix(""), &[], &mut |key, value| {
            let path = layout::path_of(layout::text(key)?);
            if !self.import.hides(&path) {
                nodes.push(self.to_node(path, &layout::decode(value.clone())?)?);
            }
            Ok(true)
        })?;
        Ok(nodes)
    }

    /// Returns the paths of a session's ephemeral nodes, in order.
    ///
    /// # Errors
    /// The state cannot be read.
    pub fn ephemerals(&self, session: SessionId) -> Result<Vec<String>, ModelError> {
        self.first_ephemerals(session, usize::MAX)
    }

    /// Returns the first of these paths: up to `count_max`, which is at least 1.
    ///
    /// # Errors
    /// The state cannot be read.
    pub fn first_ephemerals(&self, session: SessionId, count_max: usize) -> Result<Vec<String>, ModelError> {
        let mut paths = Vec::new();
        if self.ephemeral_bytes(session) > 0 {
            self.scan(&numbered_key(EPHEMERALS, session.0, ""), &[], &mut |path, _| {
                paths.push(layout::text(path)?.to_owned());
                Ok(paths.len() < count_max)
            })?;
        }
        Ok(paths)
    }

    pub(crate) fn record(&self, path: &str) -> Result<Option<Record>, ModelError> {
        // An invalid path may have the key of another node.
        if !path::is_valid(path) || self.import.hides(path) {
            return Ok(None);
        }
        self.stored_record(path)
    }

    /// Reads the nodes that a write names, and ignores the results.
    pub(super) fn prefetch_nodes(&self, request: &Request) {
        match request {
            Request::Create(Create { path, .. }) | Request::Delete { path, .. } => {
                [path.as_str()].into_iter().chain(path::parent(path)).for_each(|path| _ = self.record(path));
            }
            Request::SetData { path, .. } | Request::SetAcl { path, .. } | Request::Check { path, .. } => {
                _ = self.record(path);
            }
            Request::Multi(operations) => operations.iter().for_each(|it| self.prefetch_nodes(it)),
            _ => {}
        }
    }

    /// Returns the node with a valid path, even if an import hides it.
    pub(super) fn stored_record(&self, path: &str) -> Result<Option<Record>, ModelError> {
        self.table.get(&layout::node_key(path))?.map(layout::decode).transpose()
    }

    pub(crate) fn data(&self, path: &str, record: &Record) -> Result<Option<Bytes>, ModelError> {
        match &record.data {
            Data::Null => Ok(None),
            Data::Inline { bytes } => Ok(Some(bytes.clone())),
            Data::Separate { .. } => {
                self.table.get(&layout::data_key(path))?.map(Some).ok_or(corrupt("a node's data is missing"))
            }
        }
    }

    /// Returns the names of all children, in order, unless they need more memory than `bytes_max`.
    pub(crate) fn children(
        &self,
        path: &str,
        record: &Record,
        bytes_max: u64,
    ) -> Result<Vec<String>, Failure> {
        if record.children == 0 {
            return Ok(Vec::new());
        } else if let Some(names) = self.child_cache.borrow().get(path) {
            return Ok(names);
        }
        let mut names = Vec::new();
        let mut bytes = (record.children as usize).saturating_mul(size_of::<String>());
        self.scan(&layout::child_key(path, ""), &[], &mut |name, _| {
            bytes = bytes.saturating_add(name.len());
            names.push(layout::text(name)?.to_owned());
            Ok(bytes as u64 <= bytes_max && (names.len() as u64) < record.children)
        })?;
        if bytes as u64 > bytes_max {
            return Err(Limit::ReplySize.into());
        }
        self.child_cache.borrow_mut().insert(path, &names);
        Ok(names)
    }

    /// Reads a part of the [children](Tree::children), and returns all of them after the last part.
    pub(crate) fn children_part(
        &self,
        path: &str,
        record: &Record,
        bytes_max: u64,
        list: &mut LongList,
    ) -> Result<Option<Vec<String>>, Failure> {
        self.child_cache.borrow_mut().follow(path, list);
        let ListPart { names, is_last } = match list.part.take() {
            Some(part) => part,
            None => ListPart::read(&self.table, path, list.last_name())?,
        };
        list.text_bytes += names.iter().map(String::len).sum::<usize>();
        list.names.extend(names);

        if record.children * size_of::<String>() as u64 + list.text_bytes as u64 > bytes_max {
            return Err(Limit::ReplySize.into());
        } else if !is_last {
            return Ok(None);
        }
        let names = std::mem::take(list).finish();
        self.child_cache.borrow_mut().insert(path, &names);
        Ok(Some(names))
    }

    /// Returns the read of the next part of a list, which any thread can make.
    pub(crate) fn next_children(
        &self,
        path: String,
        list: &mut LongList,
    ) -> impl FnOnce() -> Result<ListPart, ModelError> + use<> {
        self.child_cache.borrow_mut().follow(&path, list);
        let view = self.table.view();
        let after = list.last_name().to_owned();
        move || ListPart::read(&view.open(), &path, &after)
    }

    /// Counts a part of the nodes below the children of `path`, which is not the root. `after` is empty for
    /// the first part. Also returns its value for the next part, if there is one.
    pub(crate) fn count_part(&self, path: &str, after: &[u8]) -> Result<(u64, Option<Vec<u8>>), ModelError> {
        let prefix = layout::nodes_prefix(&[path, "/"].concat());
        let mut count = 0;
        let mut visited = 0;
        let mut next = None;
        self.scan(&prefix, after, &mut |key, _| {
            count +=
                u64::from(!self.import.hides(&layout::path_of(&[path, "/", layout::text(key)?].concat())));
            visited += 1;
            next = (visited == COUNT_PART_NODES).then(|| [&prefix, key].concat());
            Ok(next.is_none())
        })?;
        Ok((count, next))
    }

    pub(crate) fn map(&self) -> &SharedMap {
        self.table.map()
    }

    /// Visits the pairs with a prefix whose keys follow `after`.
    pub(super) fn scan(&self, prefix: &[u8], after: &[u8], visit: Visit<'_>) -> Result<(), ModelError> {
        scan(&self.table, prefix, after, visit)
    }

    pub(super) fn to_node(&self, path: String, record: &Record) -> Result<Node, ModelError> {
        Ok(Node { data: self.data(&path, record)?, acl: record.acl.entries(), stat: record.stat(), path })
    }
}

impl ListPart {
    fn read(table: &Table, parent: &str, after: &str) -> Result<ListPart, ModelError> {
        let mut names = Vec::new();
        let mut bytes = 0;
        scan(table, &layout::child_key(parent, ""), &layout::child_key(parent, after), &mut |name, _| {
            bytes += size_of::<String>() + name.len();
            names.push(layout::text(name)?.to_owned());
            Ok(bytes < LIST_PART_BYTES)
        })?;
        Ok(ListPart { names, is_last: bytes < LIST_PART_BYTES })
    }
}

fn scan(table: &Table, prefix: &[u8], after: &[u8], visit: Visit<'_>) -> Result<(), ModelError> {
    let mut result = Ok(true);
    table.scan_from(prefix, &[after, &[0]].concat(), &mut |key, value| {
        result = visit(&key[prefix.len()..], value);
        if matches!(result, Ok(true)) { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    })?;
    result.map(drop)
}
