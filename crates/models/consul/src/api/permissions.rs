//! The permissions for the data that a request names. It also needs that of its [endpoint](super::ENDPOINTS).
//!
//! The names in a write to the catalog are checked when it is applied, against its [`Author`](crate::Author).
//! A list leaves out the records that are not [`Readable`].

use super::Write;
use crate::command::{Command, Item, Op, Query};
use crate::records::{Check, Index, Probe};
use bytes::Bytes;
use synod_auth::{Auth, AuthError, ConsulReads, NameKind, PermissionType, Scope};
use synod_replica::map::end_of_prefix;

/// The part of a list that a user may see.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Readable {
    /// All of it.
    #[default]
    All,
    /// The keys, services and nodes that these permissions name, and the folders that may contain such keys.
    Granted(ConsulReads),
}

impl Readable {
    pub(super) fn includes(&self, item: &Item) -> bool {
        match (self, item) {
            (_, Item::Deleted(_)) => false,
            (Readable::All, _) => true,
            // Only a folder has no index.
            (Readable::Granted(reads), Item::Entry(folder)) if folder.create_index == Index(0) => {
                reads.has_keys(&folder.key, &range_end(&folder.key))
            }
            (Readable::Granted(reads), Item::Entry(entry)) => reads.has_key(&entry.key),
            (Readable::Granted(reads), Item::Row(row)) => {
                reads.has_name(NameKind::Node, &row.node.name)
                    || row.service.as_ref().is_some_and(|it| reads.has_name(NameKind::Service, &it.name))
            }
            _ => false,
        }
    }
}

impl Query {
    /// Checks that a user may read the record that the query names, or may see a part of its list.
    ///
    /// # Errors
    /// The user lacks a permission.
    pub fn permit(&self, users: &Auth, user: Option<&str>) -> Result<(), AuthError> {
        let subject = match self {
            Query::Txn(ops) => {
                return ops.iter().try_for_each(|op| Subject::of(op).check(users, user, access_of(op)));
            }
            Query::Key(key) => Subject::Key(key),
            Query::Tree(prefix) | Query::Keys { prefix, .. } => Subject::SomeKeys(prefix),
            Query::Locks => Subject::SomeKeys(b""),
            Query::Session(_) | Query::Sessions | Query::NodeSessions(_) => return Ok(()),
            Query::Service(name) | Query::Health(name) => Subject::Name(NameKind::Service, name),
            Query::Node(name) => Subject::Name(NameKind::Node, name),
            Query::Nodes
            | Query::Agents
            | Query::Services
            | Query::Checks
            | Query::NodeServices(_)
            | Query::NodeChecks(_) => {
                return users.check_scope(user, Scope::ConsulCatalog, Some(PermissionType::Read));
            }
        };
        subject.check(users, user, PermissionType::Read)
    }

    /// Returns the part of the result that a user may see, if the query is [permitted](Query::permit).
    pub fn readable(&self, users: &Auth, user: Option<&str>) -> Readable {
        let part_of = |subject: Subject<'_>| match subject.check(users, user, PermissionType::Read) {
            Ok(()) => Readable::All,
            Err(_) => Readable::Granted(users.consul_reads(user.unwrap_or_default())),
        };
        match self {
            Query::Tree(prefix) | Query::Keys { prefix, .. } => part_of(Subject::Prefix(prefix)),
            Query::Locks => part_of(Subject::Prefix(b"")),
            Query::Nodes
            | Query::Agents
            | Query::Services
            | Query::Checks
            | Query::NodeServices(_)
            | Query::NodeChecks(_) => part_of(Subject::Catalog),
            _ => Readable::All,
        }
    }
}

impl Write {
    /// Checks that a user may execute all operations of the command.
    ///
    /// # Errors
    /// The user lacks a permission.
    pub fn permit(&self, users: &Auth, user: Option<&str>) -> Result<(), AuthError> {
        let Command::Txn { ops } = &self.command else { return Ok(()) };
        ops.iter().try_for_each(|op| {
            let access = if self.returns_reads { access_of(op) } else { PermissionType::Write };
            Subject::of(op).check(users, user, access)
        })
    }
}

enum Subject<'a> {
    Key(&'a [u8]),
    Prefix(&'a [u8]),
    /// Any key with this prefix, for reading.
    SomeKeys(&'a [u8]),
    Name(NameKind, &'a str),
    Catalog,
    /// A check that makes a member send requests from its own machine.
    MemberProbe,
}

impl Subject<'_> {
    fn of(op: &Op) -> Subject<'_> {
        match op {
            Op::Key { key, verb } if verb.is_tree() => Subject::Prefix(key),
            Op::Key { key, .. } => Subject::Key(key),
            Op::Check { check: Check { probe: Probe::Connect { .. }, .. }, .. } => Subject::MemberProbe,
            _ => Subject::Catalog,
        }
    }

    fn check(self, users: &Auth, user: Option<&str>, access: PermissionType) -> Result<(), AuthError> {
        match self {
            Subject::Key(key) => users.check_consul_keys(user, (key, b""), access),
            Subject::Prefix(key) => users.check_consul_keys(user, (key, &range_end(key)), access),
            Subject::SomeKeys(key) => Subject::Prefix(key).check(users, user, access).or_else(|denial| {
                let readable = users.consul_reads(user.unwrap_or_default());
                if readable.has_keys(key, &range_end(key)) { Ok(()) } else { Err(denial) }
            }),
            Subject::Name(kind, name) => users.check_catalog_name(user, kind, name, access),
            Subject::MemberProbe => users.check_admin(user),
            Subject::Catalog if access == PermissionType::Read => users.check_whole_catalog(user),
            Subject::Catalog => users.check_scope(user, Scope::ConsulCatalog, Some(access)),
        }
    }
}

/// Returns the end of a prefix, as permissions have it.
fn range_end(prefix: &[u8]) -> Bytes {
    // No key follows such a prefix. In permissions, a zero byte is the end of all keys.
    if prefix.iter().all(|byte| *byte == u8::MAX) { Bytes::from_static(b"\0") } else { end_of_prefix(prefix) }
}

fn access_of(op: &Op) -> PermissionType {
    if op.writes() { PermissionType::Write } else { PermissionType::Read }
}
