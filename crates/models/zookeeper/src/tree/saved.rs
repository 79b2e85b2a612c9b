//! Nodes of an earlier tree, which `synod undo` writes into this one as ordinary changes.
//!
//! A node keeps its data, ACL and kind. Its versions and sequence numbers skip those that it may have used
//! after it was saved, [as in a restore](super::lost_history). So old conditions fail, and no number repeats.

use super::Tree;
use super::draft::{Draft, next_version};
use super::layout::{Kind, Record};
use super::lost_history::LostHistory;
use crate::limits::Limits;
use crate::path;
use crate::protocol::EventKind;
use bytes::Bytes;
use std::ops::ControlFlow;
use std::time::Duration;
use synod_protocols::{Wire, wire_format};
use synod_replica::WallTime;
use synod_replica::model::{Context, ModelError};

/// Number of digits at the end of a sequential node's name.
const SEQUENCE_DIGITS: usize = 10;

/// A node with everything that is needed to bring it back.
#[derive(Clone, Debug)]
pub struct SavedNode {
    /// Its path.
    pub path: String,
    /// Its data.
    pub data: Option<Bytes>,
    /// The record, without its data.
    record: Record,
    /// Next sequence number of its parent.
    parent_created: u64,
    /// Time of the earlier tree, in milliseconds since 1970.
    saved_ms: u64,
}

wire_format!(struct SavedNode { path, data, record, parent_created, saved_ms });

impl SavedNode {
    /// True for an ephemeral sequential node, which is how clients queue for locks and elections.
    pub fn is_in_queue(&self) -> bool {
        let digits = self.path.bytes().rev().take_while(u8::is_ascii_digit).count();
        self.record.owner().is_some() && digits >= SEQUENCE_DIGITS
    }
}

impl Tree {
    /// Visits the ancestors of `root` and then its subtree, depth first, without the built-in nodes. Visits
    /// nothing unless `root` exists. `saved` is the time of this tree.
    ///
    /// # Errors
    /// The state cannot be read.
    pub fn visit_saved(
        &self,
        root: &str,
        saved: WallTime,
        visit: &mut dyn FnMut(SavedNode) -> ControlFlow<()>,
    ) -> Result<(), ModelError> {
        let mut visit_path =
            |path: &str| Ok(self.saved(path, saved)?.is_none_or(|node| visit(node).is_continue()));
        if self.record(root)?.is_none() {
            return Ok(());
        }
        for end in root.match_indices('/').map(|(end, _)| end).chain([root.len()]) {
            if !visit_path(&root[..end])? {
                return Ok(());
            }
        }

        // Each parent, with its last visited child.
        let mut stack = vec![(root.to_owned(), String::new())];
        while let Some((parent, after)) = stack.pop() {
            let Some((name, stat)) = self.children_after(&parent, &after, 1)?.pop() else { continue };
            let child = format!("{}/{name}", parent.trim_end_matches('/'));
            if !visit_path(&child)? {
                break;
            }
            stack.push((parent, name));
            stack.extend((stat.num_children > 0).then_some((child, String::new())));
        }
        Ok(())
    }

    /// Compares the node at the same path, if there is one. Returns true if it has the saved data and ACL,
    /// and bytes that change with those.
    ///
    /// # Errors
    /// The state cannot be read.
    pub fn compare_saved(&self, saved: &SavedNode) -> Result<Option<(bool, Bytes)>, ModelError> {
        let Some(node) = self.record(&saved.path)? else { return Ok(None) };
        let is_same = node.acl == saved.record.acl && self.data(&saved.path, &node)? == saved.data;
        Ok(Some((is_same, (node.mzxid, node.aversion).to_bytes())))
    }

    /// True if the node would be gone by now, because its session has ended or its TTL has passed.
    pub fn has_ended(&self, SavedNode { record, .. }: &SavedNode, now: WallTime) -> bool {
        match record.kind {
            Kind::Ephemeral { owner } => self.sessions.get(&owner).is_none_or(|session| session.is_lost),
            Kind::Ttl { ttl_ms, .. } => {
                record.children == 0 && now.0.saturating_sub(record.mtime.unsigned_abs()) > ttl_ms
            }
            Kind::Persistent | Kind::Container => false,
        }
    }

    /// Creates a node, or replaces the data and the ACL of an existing one. Returns false if that is not
    /// possible, for example without its parent.
    ///
    /// # Errors
    /// The state cannot be read.
    pub fn write_saved(
        &mut self,
        context: &Context,
        limits: Limits,
        saved: SavedNode,
    ) -> Result<bool, ModelError> {
        let path = &saved.path;
        let is_reserved =
            path == path::ROOT || path::is_within(path, path::SYSTEM) || self.import.hides(path);
        if is_reserved || !path::is_valid(path) || self.has_ended(&saved, context.time) {
            return Ok(false);
        }
        self.maybe_initialise();
        let mut draft = Draft::new(self, context);
        match draft.get(path)? {
            Some(old) => draft.overwrite(old, saved),
            None if draft.recreate(saved, limits)? => {}
            None => return Ok(false),
        }
        self.store(draft.finish());
        Ok(true)
    }

    fn saved(&self, path: &str, saved: WallTime) -> Result<Option<SavedNode>, ModelError> {
        let Some(parent) = path::parent(path).filter(|_| !path::is_within(path, path::SYSTEM)) else {
            return Ok(None);
        };
        let Some((record, parent)) = self.record(path)?.zip(self.record(parent)?) else { return Ok(None) };
        Ok(Some(SavedNode {
            path: path.to_owned(),
            data: self.data(path, &record)?,
            record: Record { data: None.into(), ..record },
            parent_created: parent.created,
            saved_ms: saved.0,
        }))
    }
}

impl Draft<'_> {
    fn recreate(&mut self, saved: SavedNode, limits: Limits) -> Result<bool, ModelError> {
        let SavedNode { path, data, record, parent_created, saved_ms } = saved;
        let duration = Duration::from_millis(self.time().unsigned_abs().saturating_sub(saved_ms));
        let lost = LostHistory { duration, changes_max: u64::MAX };
        let record = lost.raise(record);
        let parent_path = path::parent(&path).unwrap_or_default();
        let kind = restarted(record.kind);
        let Some(mut parent) = self.get(parent_path)? else { return Ok(false) };
        if parent.owner().is_some() || self.reserve(kind, &path, limits).is_err() {
            return Ok(false);
        }

        let node = Record {
            czxid: self.zxid,
            mzxid: self.zxid,
            pzxid: self.zxid,
            ctime: self.time(),
            mtime: self.time(),
            version: next_version(record.version),
            aversion: next_version(record.aversion),
            // With a number, a container could be deleted before its first child is back, which raises it.
            created: if kind == Kind::Container { 0 } else { record.created },
            kind,
            acl: record.acl,
            data: data.into(),
            ..Record::default()
        };
        // Such a parent is a container, or a client has created it again.
        if parent.created < parent_created {
            parent.created = parent_created + lost.gap(parent_created as i32);
        }
        self.insert(&path, node, parent_path, parent);
        Ok(true)
    }

    fn overwrite(&mut self, old: Record, SavedNode { path, data, record, .. }: SavedNode) {
        let new = Record {
            mzxid: self.zxid,
            mtime: self.time(),
            version: next_version(old.version.max(record.version)),
            aversion: next_version(old.aversion.max(record.aversion)),
            kind: restarted(old.kind),
            timer: None,
            acl: record.acl,
            data: data.into(),
            ..old.clone()
        };
        self.notify(EventKind::Data, &path, &new.acl);
        self.set(&path, Some(old), Some(new));
    }
}

/// Returns the kind of a node that has just been written.
fn restarted(kind: Kind) -> Kind {
    if let Kind::Ttl { ttl_ms, .. } = kind { Kind::Ttl { ttl_ms, elapsed_ms: 0 } } else { kind }
}
