//! Decisions about access. `user` is `None` for a request without a login.

use std::borrow::Cow;

use super::{Auth, ROOT, has_role};
use crate::command::Command;
use crate::layout::Span;
use crate::proto::authpb::permission::Type;
use crate::proto::authpb::{Permission, Role, Scope, User};
use crate::proto::etcdserverpb::request_op::Request;
use crate::proto::etcdserverpb::{DeleteRangeRequest, PutRequest, RequestOp, TxnRequest};
use crate::refusal::Refusal;

/// Scope and name of the permissions that count for a check.
type Subject<'a> = (Scope, &'a str);

const STORE: Subject<'_> = (Scope::Store, "");

impl Auth {
    /// Checks if a request has a user of this cluster.
    ///
    /// # Errors
    /// The refusal for the client.
    pub fn check_user(&self, user: Option<&str>) -> Result<(), Refusal> {
        self.check_with(user, |_| true)
    }

    /// Checks if a user has any permission in a scope. With `access`, the permission must include that type.
    ///
    /// # Errors
    /// The refusal for the client.
    pub fn check_scope(&self, user: Option<&str>, scope: Scope, access: Option<Type>) -> Result<(), Refusal> {
        let fits =
            |has: &Permission| has.scope == scope as i32 && access.is_none_or(|access| grants(has, access));
        self.check_with(user, |user| self.permissions(user).any(fits))
    }

    /// Checks if a user has any permission for the participant or keyspace with this name.
    ///
    /// # Errors
    /// The refusal for the client.
    pub fn check_named(&self, user: Option<&str>, scope: Scope, name: &str) -> Result<(), Refusal> {
        self.check_with(user, |user| self.permissions(user).any(|has| is_about(has, (scope, name))))
    }

    /// Checks if a user may coordinate transactions at a keyspace for the cluster with this id.
    ///
    /// # Errors
    /// The refusal for the client.
    pub fn check_coordinator(
        &self,
        user: Option<&str>,
        keyspace: &str,
        cluster: &str,
    ) -> Result<(), Refusal> {
        let fits = |has: &Permission| is_about(has, (Scope::Coordinator, keyspace)) && has.key == cluster;
        self.check_with(user, |user| self.permissions(user).any(fits))
    }

    /// Checks if a user may access a range of keys in a keyspace. The range is given as in etcd's requests.
    ///
    /// # Errors
    /// The refusal for the client.
    pub fn check_keyspace(
        &self,
        user: Option<&str>,
        keyspace: &str,
        (key, range_end): (&[u8], &[u8]),
        access: Type,
    ) -> Result<(), Refusal> {
        let check = |access| self.check(user, (Scope::Keyspace, keyspace), Span::new(key, range_end), access);
        match access {
            // Two permissions may grant them separately.
            Type::Readwrite => check(Type::Read).and(check(Type::Write)),
            access => check(access),
        }
    }

    /// Checks if a user may read or write a range of Consul's keys. The range is given as in etcd's requests.
    ///
    /// # Errors
    /// The refusal for the client.
    pub fn check_consul_keys(
        &self,
        user: Option<&str>,
        (key, range_end): (&[u8], &[u8]),
        access: Type,
    ) -> Result<(), Refusal> {
        self.check(user, (Scope::ConsulKeys, ""), Span::new(key, range_end), access)
    }

    /// Checks if a user may administrate the cluster. Only users with the role [`ROOT`] may.
    ///
    /// # Errors
    /// The refusal for the client.
    pub fn check_admin(&self, user: Option<&str>) -> Result<(), Refusal> {
        if !self.is_enabled() {
            return Ok(());
        }
        let user = user.ok_or(Refusal::USER_EMPTY)?;
        let user = self.users.get(user).ok_or(Refusal::USER_NOT_FOUND)?;
        if has_role(user, ROOT) { Ok(()) } else { Err(Refusal::PERMISSION_DENIED) }
    }

    /// Checks if a user may read a range of keys.
    ///
    /// # Errors
    /// The refusal for the client.
    pub fn check_read(&self, user: Option<&str>, key: &[u8], range_end: &[u8]) -> Result<(), Refusal> {
        self.check(user, STORE, Span::new(key, range_end), Type::Read)
    }

    /// Checks if a user may write and delete a range of keys.
    ///
    /// # Errors
    /// The refusal for the client.
    pub fn check_write(&self, user: Option<&str>, key: &[u8], range_end: &[u8]) -> Result<(), Refusal> {
        self.check(user, STORE, Span::new(key, range_end), Type::Write)
    }

    /// Checks if a user may execute a command. The keys of its leases are checked when it is applied.
    ///
    /// # Errors
    /// The refusal for the client.
    pub fn check_command(&self, user: Option<&str>, command: &Command) -> Result<(), Refusal> {
        match command {
            Command::Put(put) => self.check_put(user, put),
            Command::DeleteRange(delete) => self.check_delete(user, delete),
            Command::Txn(txn) => self.check_txn(user, txn),
            Command::LeaseGrant(_) | Command::LeaseRevoke(_) => self.check_user(user),
            Command::Compact(_) | Command::LeaseBegin(_) | Command::LeaseExpire(_) => self.check_admin(user),
        }
    }

    /// Checks if a user may execute both branches of a transaction. This includes nested transactions.
    ///
    /// # Errors
    /// The refusal for the client.
    pub fn check_txn(&self, user: Option<&str>, txn: &TxnRequest) -> Result<(), Refusal> {
        for compare in &txn.compare {
            self.check_read(user, &compare.key, &compare.range_end)?;
        }
        for RequestOp { request } in txn.success.iter().chain(&txn.failure) {
            match request {
                Some(Request::RequestRange(range)) => self.check_read(user, &range.key, &range.range_end)?,
                Some(Request::RequestPut(put)) => self.check_put(user, put)?,
                Some(Request::RequestDeleteRange(delete)) => self.check_delete(user, delete)?,
                Some(Request::RequestTxn(nested)) => self.check_txn(user, nested)?,
                None => {}
            }
        }
        Ok(())
    }

    fn check_put(&self, user: Option<&str>, put: &PutRequest) -> Result<(), Refusal> {
        self.check_write(user, &put.key, &[])?;
        if put.prev_kv { self.check_read(user, &put.key, &[]) } else { Ok(()) }
    }

    fn check_delete(&self, user: Option<&str>, delete: &DeleteRangeRequest) -> Result<(), Refusal> {
        self.check_write(user, &delete.key, &delete.range_end)?;
        if delete.prev_kv { self.check_read(user, &delete.key, &delete.range_end) } else { Ok(()) }
    }

    fn check(
        &self,
        user: Option<&str>,
        subject: Subject<'_>,
        wanted: Span<'_>,
        access: Type,
    ) -> Result<(), Refusal> {
        self.check_with(user, |user| self.covers(user, subject, wanted, access))
    }

    /// Permits everything while permissions are disabled, and for the role [`ROOT`]. Otherwise `may` decides.
    fn check_with(&self, user: Option<&str>, may: impl FnOnce(&User) -> bool) -> Result<(), Refusal> {
        if !self.is_enabled() {
            return Ok(());
        }
        match self.users.get(user.ok_or(Refusal::USER_EMPTY)?) {
            Some(user) if has_role(user, ROOT) || may(user) => Ok(()),
            _ => Err(Refusal::PERMISSION_DENIED),
        }
    }

    /// Checks if a user may read or write a key of the store. Returns the first later key for which that is
    /// not so, if any.
    pub(crate) fn permitted_until(
        &self,
        user: Option<&str>,
        key: &[u8],
        access: Type,
    ) -> Result<Option<Vec<u8>>, Refusal> {
        self.check(user, STORE, Span::One(key), access)?;
        let limited = user.and_then(|name| self.users.get(name)).filter(|_| self.check_admin(user).is_err());
        Ok(limited.and_then(|user| self.reach(user, STORE, key, access)).map(Cow::into_owned))
    }

    fn permissions<'a>(&'a self, user: &User) -> impl Iterator<Item = &'a Permission> {
        user.roles.iter().filter_map(|role| self.roles.get(role)).flat_map(Role::permissions)
    }

    /// True if the permissions of a user cover a range together.
    fn covers(&self, user: &User, subject: Subject<'_>, wanted: Span<'_>, access: Type) -> bool {
        let (begin, end) = bounds(wanted);
        // A range without keys needs a permission for its beginning.
        self.reach(user, subject, begin, access)
            .is_none_or(|covered| *covered > *begin && end.is_some_and(|end| covered >= end))
    }

    /// Returns the first key from `begin` on that the permissions of a user do not cover, if any.
    fn reach<'a>(
        &'a self,
        user: &User,
        subject: Subject<'_>,
        begin: &'a [u8],
        access: Type,
    ) -> Option<Cow<'a, [u8]>> {
        let permissions = self.permissions(user).filter(|has| is_about(has, subject) && grants(has, access));
        let mut granted: Vec<_> =
            permissions.map(|has| bounds(Span::new(&has.key, &has.range_end))).collect();
        granted.sort();
        let mut covered = Cow::Borrowed(begin);
        for (from, to) in granted {
            match to {
                _ if from > &*covered => break,
                // This permission has no end.
                None => return None,
                Some(to) => covered = covered.max(to),
            }
        }
        Some(covered)
    }
}

fn is_about(permission: &Permission, (scope, name): Subject<'_>) -> bool {
    permission.scope == scope as i32 && permission.name == name
}

fn grants(permission: &Permission, access: Type) -> bool {
    [access as i32, Type::Readwrite as i32].contains(&permission.perm_type)
}

/// Returns the first key and the exclusive end. `None`: there is no end.
fn bounds<'a>(span: Span<'a>) -> (&'a [u8], Option<Cow<'a, [u8]>>) {
    match span {
        // The next key after `key` has one more zero.
        Span::One(key) => (key, Some([key, &[0]].concat().into())),
        Span::Between(from, to) => (from, Some(to.into())),
        Span::From(from) => (from, None),
    }
}
