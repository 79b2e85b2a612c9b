//! The rules of writes. A write changes a draft, so a failure leaves the tree as it was.
//!
//! Each operation checks its conditions in ZooKeeper's order, because clients see which error wins.

use super::layout::{Data, INLINE_BYTES_MAX, Kind, Record, corrupt, ephemeral_bytes};
use super::{Change, Changes, Failure, Tree};
use crate::acl::{Caller, StoredAcl};
use crate::limits::{Limit, Limits};
use crate::path;
use crate::protocol::{
    ANY_VERSION, Acl, Create, CreateForm, ErrorCode, Event, EventKind, Id, Request, Response, SessionId, Zxid,
};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use synod_replica::model::{Context, ModelError};

/// Maximum TTL of a node, as in ZooKeeper: about 35 years. A longer one is a bad argument.
const TTL_MS_MAX: i64 = 0xff_ffff_ffff;
/// Placeholder for the inline data of a deleted node.
const BLANK: &[u8] = &[0; INLINE_BYTES_MAX];

/// Changes with one zxid, on top of the tree.
pub(super) struct Draft<'a> {
    tree: &'a Tree,
    context: &'a Context,
    pub(super) zxid: Zxid,
    edits: Edits,
    /// Size of the ephemeral nodes that were created, in bytes.
    ephemeral_bytes: u64,
    /// Number of the containers and nodes with a TTL that were created.
    timed_nodes: u64,
    acl_bytes: usize,
    /// The permissions that ACLs have granted. A multi would otherwise decode a large one again and again.
    granted: BTreeSet<(i32, StoredAcl)>,
    /// See [`Written::permitted_digests`](crate::Written::permitted_digests).
    pub(super) permitted_digests: Vec<Id>,
}

/// The sender of a write, with the limits of its member.
pub(super) struct Writer<'a> {
    pub(super) session: SessionId,
    pub(super) caller: &'a Caller,
    pub(super) limits: Limits,
}

impl Writer<'_> {
    fn resolve(&self, acl: &[Acl]) -> Result<StoredAcl, Failure> {
        Ok(self.caller.resolve(acl, self.limits.acl_bytes_max)?.ok_or(Limit::AclSize)?)
    }
}

/// Result of a draft.
#[derive(Default)]
pub(super) struct Edits {
    pub(super) nodes: BTreeMap<String, Edit>,
    pub(super) changes: Changes,
}

pub(super) struct Edit {
    pub(super) before: Option<Record>,
    pub(super) after: Option<Record>,
}

impl<'a> Draft<'a> {
    pub(super) fn new(tree: &'a Tree, context: &'a Context) -> Draft<'a> {
        let zxid = Zxid(tree.zxid().0 + 1);
        Draft {
            tree,
            context,
            zxid,
            edits: Edits::default(),
            ephemeral_bytes: 0,
            timed_nodes: 0,
            acl_bytes: 0,
            granted: BTreeSet::new(),
            permitted_digests: Vec::new(),
        }
    }

    pub(super) fn finish(self) -> Edits {
        self.edits
    }

    pub(super) fn execute(&mut self, writer: &Writer<'_>, request: Request) -> Result<Response, Failure> {
        let caller = writer.caller;
        match request {
            _ if self.acl_bytes as u64 > writer.limits.result_bytes_max => Err(Limit::MultiSize.into()),
            Request::Create(create) => self.create(writer, create),
            Request::Delete { path, version } => self.delete(caller, &path, version),
            Request::Check { path, version } => {
                let node = self.permitted(caller, Acl::READ, valid(&path)?)?;
                check_version(node.version, version)?;
                Ok(Response::Checked)
            }
            Request::SetData { path, data, version } => {
                let old = self.permitted(caller, Acl::WRITE, valid(&path)?)?;
                check_version(old.version, version)?;
                let mzxid = self.zxid;
                let mtime = self.time();
                let version = next_version(old.version);
                let mut new = Record { mzxid, mtime, version, data: data.into(), timer: None, ..old.clone() };
                if let Kind::Ttl { elapsed_ms, .. } = &mut new.kind {
                    *elapsed_ms = 0;
                }
                self.notify(EventKind::Data, &path, &new.acl);
                Ok(self.replace(&path, old, new))
            }
            Request::SetAcl { path, acl, version } => {
                let path = valid(&path)?;
                let acl = writer.resolve(&acl)?;
                let old = self.permitted(caller, Acl::ADMIN, path)?;
                check_version(old.aversion, version)?;
                let new = Record { aversion: next_version(old.aversion), acl, ..old.clone() };
                Ok(self.replace(path, old, new))
            }
            _ => Err(ErrorCode::BAD_ARGUMENTS.into()),
        }
    }

    /// Adds a node that does not exist to its parent.
    pub(super) fn insert(&mut self, path: &str, node: Record, parent_path: &str, parent: Record) {
        self.notify(EventKind::Created, path, &node.acl);
        self.notify(EventKind::Children, parent_path, &parent.acl);
        self.set(path, None, Some(node));
        let created = parent.created + 1;
        let children = parent.children + 1;
        let changed = Record { pzxid: self.zxid, created, children, ..parent.clone() };
        self.set(parent_path, Some(parent), Some(changed));
    }

    /// Deletes a node that exists and has no children.
    pub(super) fn remove(&mut self, path: &str) -> Result<(), ModelError> {
        let parent_path = path::parent(path).unwrap_or_default();
        let (Some(node), Some(parent @ Record { children: 1.., .. })) =
            (self.get(path)?, self.get(parent_path)?)
        else {
            return Err(corrupt("a node or its parent is missing"));
        };
        self.notify(EventKind::Deleted, path, &node.acl);
        self.notify(EventKind::Children, parent_path, &parent.acl);
        // A session's nodes end together, and their ACLs may not fit into memory. Inline data shares the
        // ACL's buffer, and only its length matters.
        let data = match &node.data {
            Data::Inline { bytes } => BLANK.get(..bytes.len()).map(Bytes::from_static).into(),
            other => other.clone(),
        };
        self.set(path, Some(Record { acl: StoredAcl::default(), data, ..node }), None);
        let changed = Record { pzxid: self.zxid, children: parent.children - 1, ..parent.clone() };
        self.set(parent_path, Some(parent), Some(changed));
        Ok(())
    }

    pub(super) fn get(&self, path: &str) -> Result<Option<Record>, ModelError> {
        self.edits.nodes.get(path).map_or_else(|| self.tree.record(path), |edit| Ok(edit.after.clone()))
    }

    /// Changes a node. `before` is the result of [`Draft::get`].
    pub(super) fn set(&mut self, path: &str, before: Option<Record>, after: Option<Record>) {
        self.edits.nodes.entry(path.to_owned()).or_insert(Edit { before, after: None }).after = after;
    }

    fn create(&mut self, writer: &Writer<'_>, create: Create) -> Result<Response, Failure> {
        let kind = kind_of(&create, writer.session)?;
        let parent_path = if create.path == path::ROOT { path::ROOT } else { parent_of(&create.path)? };
        let acl = writer.resolve(&create.acl)?;
        let parent = self.permitted(writer.caller, Acl::CREATE, parent_path)?;
        let path = match create.flags {
            Create::SEQUENTIAL | Create::EPHEMERAL_SEQUENTIAL | Create::TTL_SEQUENTIAL => {
                format!("{}{:010}", create.path, parent.created)
            }
            _ => create.path.clone(),
        };
        if self.get(&path)?.is_some() {
            return Err(ErrorCode::NODE_EXISTS.into());
        } else if self.tree.import.hides(&path) {
            return Err(ErrorCode::NO_AUTH.into());
        } else if path.len() as u64 > writer.limits.path_bytes_max {
            return Err(Limit::PathSize.into());
        } else if !path::is_valid(&path) {
            return Err(ErrorCode::BAD_ARGUMENTS.into());
        } else if parent.owner().is_some() {
            return Err(ErrorCode::NO_CHILDREN_FOR_EPHEMERALS.into());
        } else if parent_path == path::QUOTA {
            return Err(ErrorCode::UNIMPLEMENTED.into());
        }
        self.reserve(kind, &path, writer.limits)?;
        let zxid = self.zxid;
        let time = self.time();
        let data = create.data.into();
        let node = Record {
            czxid: zxid,
            mzxid: zxid,
            pzxid: zxid,
            ctime: time,
            mtime: time,
            kind,
            acl,
            data,
            ..Record::default()
        };
        let stat = (create.form != CreateForm::Plain).then(|| node.stat());
        self.acl_bytes += node.acl.bytes();
        self.insert(&path, node, parent_path, parent);
        Ok(Response::Created(path, stat))
    }

    fn delete(&mut self, caller: &Caller, path: &str, version: i32) -> Result<Response, Failure> {
        if path::BUILT_IN.contains(&path) {
            return Err(ErrorCode::BAD_ARGUMENTS.into());
        }
        self.permitted(caller, Acl::DELETE, parent_of(path)?)?;
        let node = self.get(path)?.ok_or(ErrorCode::NO_NODE)?;
        check_version(node.version, version)?;
        if node.children > 0 {
            return Err(ErrorCode::NOT_EMPTY.into());
        }
        self.acl_bytes += node.acl.bytes();
        self.remove(path)?;
        Ok(Response::Empty)
    }

    fn replace(&mut self, path: &str, old: Record, new: Record) -> Response {
        let stat = new.stat();
        self.set(path, Some(old), Some(new));
        Response::Stat(stat)
    }

    /// Checks the limit for this kind of node.
    pub(super) fn reserve(&mut self, kind: Kind, path: &str, limits: Limits) -> Result<(), Limit> {
        let (fits, limit) = match kind {
            Kind::Persistent => return Ok(()),
            Kind::Ephemeral { owner } => {
                self.ephemeral_bytes += ephemeral_bytes(path);
                let bytes = self.tree.ephemeral_bytes(owner) + self.ephemeral_bytes;
                (bytes <= limits.ephemeral_bytes_max, Limit::Ephemerals)
            }
            Kind::Container | Kind::Ttl { .. } => {
                let timers = self.tree.table.leases().len().saturating_sub(self.tree.sessions.len());
                self.timed_nodes += 1;
                let has_room = self.tree.table.leases().ledger().has_room(self.timed_nodes);
                (has_room && (timers as u64) < limits.leases_max, Limit::Timers)
            }
        };
        if fits { Ok(()) } else { Err(limit) }
    }

    fn permitted(&mut self, caller: &Caller, permission: i32, path: &str) -> Result<Record, Failure> {
        let node = self.get(path)?.ok_or(ErrorCode::NO_NODE)?;
        self.acl_bytes += node.acl.bytes();
        // A denial ends the draft.
        if node.acl.bytes() > 0 && self.granted.insert((permission, node.acl.clone())) {
            caller
                .require(permission, &node.acl)
                .inspect_err(|_| self.permitted_digests = node.acl.digests(permission))?;
        }
        Ok(node)
    }

    pub(super) fn notify(&mut self, kind: EventKind, path: &str, acl: &StoredAcl) {
        if self.tree.changes.is_some() {
            let event = Event { kind, path: path.to_owned() };
            self.edits.changes.push(Change { zxid: self.zxid, event, acl: Some(acl.clone()) });
        }
    }

    pub(super) fn time(&self) -> i64 {
        self.context.time.0.cast_signed()
    }
}

fn kind_of(create: &Create, owner: SessionId) -> Result<Kind, ErrorCode> {
    match (create.form, create.flags) {
        (CreateForm::Ttl(ttl @ 1..=TTL_MS_MAX), Create::TTL | Create::TTL_SEQUENTIAL) => {
            Ok(Kind::Ttl { ttl_ms: ttl.unsigned_abs(), elapsed_ms: 0 })
        }
        (CreateForm::Ttl(_), _) | (_, ..=-1 | Create::TTL..) => Err(ErrorCode::BAD_ARGUMENTS),
        (CreateForm::Container, _) => Ok(Kind::Container),
        (_, Create::EPHEMERAL | Create::EPHEMERAL_SEQUENTIAL) => Ok(Kind::Ephemeral { owner }),
        _ => Ok(Kind::Persistent),
    }
}

fn valid(path: &str) -> Result<&str, ErrorCode> {
    if path::is_valid(path) { Ok(path) } else { Err(ErrorCode::BAD_ARGUMENTS) }
}

fn parent_of(path: &str) -> Result<&str, ErrorCode> {
    path::parent(path).filter(|_| !path.contains('\0')).ok_or(ErrorCode::BAD_ARGUMENTS)
}

fn check_version(current: i64, expected: i32) -> Result<(), ErrorCode> {
    if expected == ANY_VERSION || expected == current as i32 { Ok(()) } else { Err(ErrorCode::BAD_VERSION) }
}

/// Skips [`ANY_VERSION`] after an overflow, because a client could not compare with it.
pub(super) fn next_version(current: i64) -> i64 {
    current + if (current + 1) as i32 == ANY_VERSION { 2 } else { 1 }
}
