//! Decisions about access. `user` is `None` for a request without a login.

use super::{Auth, ROOT, has_role};
use crate::AuthError;
use crate::proto::permission::Type;
use crate::proto::{Permission, Role, Scope, User};
use std::borrow::Cow;

/// Scope and name of the permissions that count for a check.
pub(crate) type Subject<'a> = (Scope, &'a str);

const STORE: Subject<'_> = (Scope::Store, "");

impl Auth {
    /// Checks if a request has a user of this cluster.
    ///
    /// # Errors
    /// The request has no user, or the user lacks the permission.
    pub fn check_user(&self, user: Option<&str>) -> Result<(), AuthError> {
        self.check_with(user, |_| true)
    }

    /// Checks if a user has any permission in a scope. With `access`, the permission must include that type.
    ///
    /// # Errors
    /// The request has no user, or the user lacks the permission.
    pub fn check_scope(
        &self,
        user: Option<&str>,
        scope: Scope,
        access: Option<Type>,
    ) -> Result<(), AuthError> {
        self.check_with(user, |user| self.grants_of(user).has_scope(scope, access))
    }

    /// Checks if a user has any permission for the participant or keyspace with this name.
    ///
    /// # Errors
    /// The request has no user, or the user lacks the permission.
    pub fn check_named(&self, user: Option<&str>, scope: Scope, name: &str) -> Result<(), AuthError> {
        self.check_with(user, |user| self.grants_of(user).has((scope, name), None))
    }

    /// Checks if a user may coordinate transactions at a keyspace for the cluster with this id.
    ///
    /// # Errors
    /// The request has no user, or the user lacks the permission.
    pub fn check_coordinator(
        &self,
        user: Option<&str>,
        keyspace: &str,
        cluster: &str,
    ) -> Result<(), AuthError> {
        let fits = |has: &Permission| is_about(has, (Scope::Coordinator, keyspace)) && has.key == cluster;
        self.check_with(user, |user| self.permissions(user).any(fits))
    }

    /// Checks if a user may access a range of keys in a keyspace. The range is given as in etcd's requests.
    ///
    /// # Errors
    /// The request has no user, or the user lacks the permission.
    pub fn check_keyspace(
        &self,
        user: Option<&str>,
        keyspace: &str,
        (key, range_end): (&[u8], &[u8]),
        access: Type,
    ) -> Result<(), AuthError> {
        let check = |access| self.check(user, (Scope::Keyspace, keyspace), (key, range_end), access);
        match access {
            // Two permissions may grant them separately.
            Type::Readwrite => check(Type::Read).and(check(Type::Write)),
            access => check(access),
        }
    }

    /// Checks if a user may read or write a range of Consul's keys. The range is given as in etcd's requests.
    ///
    /// # Errors
    /// The request has no user, or the user lacks the permission.
    pub fn check_consul_keys(
        &self,
        user: Option<&str>,
        (key, range_end): (&[u8], &[u8]),
        access: Type,
    ) -> Result<(), AuthError> {
        self.check(user, (Scope::ConsulKeys, ""), (key, range_end), access)
    }

    /// Checks if a user may administrate the cluster. Only users with the role [`ROOT`] may.
    ///
    /// # Errors
    /// The request has no user, or the user lacks the permission.
    pub fn check_admin(&self, user: Option<&str>) -> Result<(), AuthError> {
        if !self.is_enabled() {
            return Ok(());
        }
        let user = user.ok_or(AuthError::UserEmpty)?;
        let user = self.users.get(user).ok_or(AuthError::UserNotFound)?;
        if has_role(user, ROOT) { Ok(()) } else { Err(AuthError::PermissionDenied) }
    }

    /// Checks if a user may read a range of keys.
    ///
    /// # Errors
    /// The request has no user, or the user lacks the permission.
    pub fn check_read(&self, user: Option<&str>, key: &[u8], range_end: &[u8]) -> Result<(), AuthError> {
        self.check(user, STORE, (key, range_end), Type::Read)
    }

    /// Checks if a user may write and delete a range of keys.
    ///
    /// # Errors
    /// The request has no user, or the user lacks the permission.
    pub fn check_write(&self, user: Option<&str>, key: &[u8], range_end: &[u8]) -> Result<(), AuthError> {
        self.check(user, STORE, (key, range_end), Type::Write)
    }

    fn check(
        &self,
        user: Option<&str>,
        subject: Subject<'_>,
        (key, range_end): (&[u8], &[u8]),
        access: Type,
    ) -> Result<(), AuthError> {
        self.check_with(user, |user| self.grants_of(user).covers(subject, Span::new(key, range_end), access))
    }

    /// Permits everything while permissions are disabled, and for the role [`ROOT`]. Otherwise `may` decides.
    pub(crate) fn check_with(
        &self,
        user: Option<&str>,
        may: impl FnOnce(&User) -> bool,
    ) -> Result<(), AuthError> {
        if !self.is_enabled() {
            return Ok(());
        }
        match self.users.get(user.ok_or(AuthError::UserEmpty)?) {
            Some(user) if has_role(user, ROOT) || may(user) => Ok(()),
            _ => Err(AuthError::PermissionDenied),
        }
    }

    /// Checks if a user may read or write a key of the store. Returns the first later key for which that is
    /// not so, if any.
    ///
    /// # Errors
    /// The user lacks the permission for `key` itself.
    pub fn permitted_until(
        &self,
        user: Option<&str>,
        key: &[u8],
        access: Type,
    ) -> Result<Option<Vec<u8>>, AuthError> {
        self.check(user, STORE, (key, &[]), access)?;
        let limited = user.and_then(|name| self.users.get(name)).filter(|_| self.check_admin(user).is_err());
        Ok(limited.and_then(|user| self.grants_of(user).reach(STORE, key, access).map(Vec::from)))
    }

    pub(crate) fn permissions<'a>(&'a self, user: &User) -> impl Iterator<Item = &'a Permission> {
        user.roles.iter().filter_map(|role| self.roles.get(role)).flat_map(Role::permissions)
    }
}

pub(crate) fn is_about(permission: &Permission, (scope, name): Subject<'_>) -> bool {
    permission.scope == scope as i32 && permission.name == name
}

pub(crate) fn grants(permission: &Permission, access: Type) -> bool {
    [access as i32, Type::Readwrite as i32].contains(&permission.perm_type)
}

/// A range of keys.
pub(crate) struct Span<'a> {
    pub(crate) begin: &'a [u8],
    /// Exclusive end, if there is one.
    pub(crate) end: Option<Cow<'a, [u8]>>,
}

impl<'a> Span<'a> {
    /// Reads a range as in etcd's requests.
    pub(crate) fn new(key: &'a [u8], range_end: &'a [u8]) -> Span<'a> {
        let end = match range_end {
            // The next key after `key` has one more zero.
            [] => Some([key, &[0]].concat().into()),
            [0] => None,
            end => Some(end.into()),
        };
        Span { begin: key, end }
    }

    pub(crate) fn contains(&self, key: &[u8]) -> bool {
        self.begin <= key && self.end.as_deref().is_none_or(|end| key < end)
    }
}
