//! The permissions for the data that a request names. It also needs that of its [endpoint](super::ENDPOINTS).
//!
//! The names in a write to the catalog are checked when it is applied, against its [`Author`](crate::Author).

use super::Write;
use crate::command::{Command, Op, Query};
use crate::records::{Check, Probe};
use synod_auth::{Auth, AuthError, NameKind, PermissionType, Scope};
use synod_replica::map::end_of_prefix;

impl Query {
    /// Checks that a user may read all that the query names.
    ///
    /// # Errors
    /// The user lacks a permission.
    pub fn permit(&self, users: &Auth, user: Option<&str>) -> Result<(), AuthError> {
        let subject = match self {
            Query::Txn(ops) => {
                return ops.iter().try_for_each(|op| Subject::of(op).check(users, user, access_of(op)));
            }
            Query::Key(key) => Subject::Key(key),
            Query::Tree(prefix) | Query::Keys { prefix, .. } => Subject::Prefix(prefix),
            Query::Locks => Subject::Prefix(b""),
            Query::Session(_) | Query::Sessions | Query::NodeSessions(_) => return Ok(()),
            Query::Service(name) | Query::Health(name) => Subject::Name(NameKind::Service, name),
            Query::Node(name) | Query::NodeServices(name) | Query::NodeChecks(name) => {
                Subject::Name(NameKind::Node, name)
            }
            Query::Nodes | Query::Agents | Query::Services | Query::Checks => Subject::Catalog,
        };
        subject.check(users, user, PermissionType::Read)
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
            Op::Check { check: Check { probe: Probe::Connect { polling }, .. }, .. }
                if !polling.is_remote =>
            {
                Subject::MemberProbe
            }
            _ => Subject::Catalog,
        }
    }

    fn check(self, users: &Auth, user: Option<&str>, access: PermissionType) -> Result<(), AuthError> {
        match self {
            Subject::Key(key) => users.check_consul_keys(user, (key, b""), access),
            // No key follows such a prefix. In permissions, a zero byte is the end of all keys.
            Subject::Prefix(key) if key.iter().all(|byte| *byte == u8::MAX) => {
                users.check_consul_keys(user, (key, b"\0"), access)
            }
            Subject::Prefix(key) => users.check_consul_keys(user, (key, &end_of_prefix(key)), access),
            Subject::Name(kind, name) => users.check_catalog_name(user, kind, name, access),
            Subject::MemberProbe => users.check_admin(user),
            Subject::Catalog if access == PermissionType::Read => users.check_whole_catalog(user),
            Subject::Catalog => users.check_scope(user, Scope::ConsulCatalog, Some(access)),
        }
    }
}

fn access_of(op: &Op) -> PermissionType {
    if op.writes() { PermissionType::Write } else { PermissionType::Read }
}
