//! Decisions about access to keys. `user` is `None` for a request without a token.

use alloc::borrow::Cow;
use alloc::vec::Vec;

use super::{Auth, ROOT, has_role};
use crate::command::Command;
use crate::layout::Span;
use crate::proto::authpb::permission::Type;
use crate::proto::authpb::{Permission, User};
use crate::proto::etcdserverpb::request_op::Request;
use crate::proto::etcdserverpb::{DeleteRangeRequest, PutRequest, RequestOp, TxnRequest};
use crate::refusal::Refusal;

impl Auth {
    /// Checks if a user may change users, roles and members. Only users with the role [`ROOT`] may.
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
        self.check(user, Span::new(key, range_end), Type::Read)
    }

    /// Checks if a user may write and delete a range of keys.
    ///
    /// # Errors
    /// The refusal for the client.
    pub fn check_write(&self, user: Option<&str>, key: &[u8], range_end: &[u8]) -> Result<(), Refusal> {
        self.check(user, Span::new(key, range_end), Type::Write)
    }

    /// Checks if a user may execute a command. As in etcd, everybody may compact the history.
    ///
    /// # Errors
    /// The refusal for the client.
    pub fn check_command(&self, user: Option<&str>, command: &Command) -> Result<(), Refusal> {
        match command {
            Command::Put(put) => self.check_put(user, put),
            Command::DeleteRange(delete) => self.check_delete(user, delete),
            Command::Txn(txn) => self.check_txn(user, txn),
            _ => Ok(()),
        }
    }

    /// Checks if a user may execute both branches of a transaction. etcd 3.4 does not check nested
    /// transactions.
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

    fn check(&self, user: Option<&str>, wanted: Span<'_>, access: Type) -> Result<(), Refusal> {
        if !self.is_enabled() {
            return Ok(());
        }
        let user = self.users.get(user.ok_or(Refusal::USER_EMPTY)?);
        match user {
            Some(user) if has_role(user, ROOT) || self.covers(user, wanted, access) => Ok(()),
            _ => Err(Refusal::PERMISSION_DENIED),
        }
    }

    /// Checks if a user may write a key. Returns the first later key that the user may not write, if any.
    pub(crate) fn writable_until(&self, user: Option<&str>, key: &[u8]) -> Result<Option<Vec<u8>>, Refusal> {
        self.check_write(user, key, &[])?;
        let limited = user.and_then(|name| self.users.get(name)).filter(|_| self.check_admin(user).is_err());
        Ok(limited.and_then(|user| self.reach(user, key, Type::Write)).map(Cow::into_owned))
    }

    /// True if the permissions of a user cover a range together.
    fn covers(&self, user: &User, wanted: Span<'_>, access: Type) -> bool {
        let (begin, end) = bounds(wanted);
        // A range without keys needs a permission for its beginning.
        self.reach(user, begin, access)
            .is_none_or(|covered| *covered > *begin && end.is_some_and(|end| covered >= end))
    }

    /// Returns the first key from `begin` on that the permissions of a user do not cover, if any.
    fn reach<'a>(&'a self, user: &User, begin: &'a [u8], access: Type) -> Option<Cow<'a, [u8]>> {
        let permissions = user.roles.iter().filter_map(|role| self.roles.get(role));
        let permissions = permissions.flat_map(|role| &role.key_permission);
        let grants = |has: &&Permission| [access as i32, Type::Readwrite as i32].contains(&has.perm_type);
        let mut granted: Vec<_> =
            permissions.filter(grants).map(|has| bounds(Span::new(&has.key, &has.range_end))).collect();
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

/// Returns the first key and the exclusive end. `None`: there is no end.
fn bounds<'a>(span: Span<'a>) -> (&'a [u8], Option<Cow<'a, [u8]>>) {
    match span {
        // The next key after `key` has one more zero.
        Span::One(key) => (key, Some([key, &[0]].concat().into())),
        Span::Between(from, to) => (from, Some(to.into())),
        Span::From(from) => (from, None),
    }
}
