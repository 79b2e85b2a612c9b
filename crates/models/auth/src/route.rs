//! The permission that a call or route declares.

use crate::proto::permission::Type;
use crate::{Auth, AuthError, Scope};
use Access::{Admin, AdminOrOwn, Any, Keys, Open, Read, User, Write};

/// A kind of request in any API. Each API declares its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Route {
    /// Name in the audit log: the path of a gRPC call, or the method and path of an HTTP route.
    pub name: &'static str,
    /// The permission that it needs.
    pub access: Access,
}

/// The permission of a call or route, while authentication is enabled. The role `root` has all of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// No login.
    Open,
    /// Any user, also one without roles.
    User,
    /// The role `root`. The request is written to the audit log.
    Admin,
    /// Any user for its own user, password and roles, and for the list of alarms. Otherwise
    /// [`Access::Admin`].
    AdminOrOwn,
    /// Permissions for the keys of the etcd store that the request names, and for those of its leases.
    Keys,
    /// A permission to read in a scope. The handler also checks the keys and participants of the request.
    Read(Scope),
    /// Same as [`Access::Read`], for writing.
    Write(Scope),
    /// Same as [`Access::Read`], for a permission of any type.
    Any(Scope),
}

impl Access {
    /// Checks the part of the permission that does not depend on the content of the request.
    ///
    /// # Errors
    /// The request has no user, or the user lacks the permission.
    pub fn check(self, auth: &Auth, user: Option<&str>) -> Result<(), AuthError> {
        match self {
            Open => Ok(()),
            User | AdminOrOwn | Keys => auth.check_user(user),
            Admin => auth.check_admin(user),
            Read(scope) => auth.check_scope(user, scope, Some(Type::Read)),
            Write(scope) => auth.check_scope(user, scope, Some(Type::Write)),
            Any(scope) => auth.check_scope(user, scope, None),
        }
    }
}
