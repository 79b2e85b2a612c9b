//! Refusals with the codes and texts of etcd.

use std::borrow::Cow;

use crate::refusal::{Code, Refusal};

const fn refusal(code: Code, text: &'static str) -> Refusal {
    Refusal { code, message: Cow::Borrowed(text) }
}

impl Refusal {
    /// Permissions cannot be enabled without the user `root`.
    pub const ROOT_USER_MISSING: Self =
        refusal(Code::FailedPrecondition, "etcdserver: root user does not exist");
    /// Permissions cannot be enabled before the user `root` has the role `root`.
    pub const ROOT_ROLE_MISSING: Self =
        refusal(Code::FailedPrecondition, "etcdserver: root user does not have root role");
    /// A user with this name exists.
    pub const USER_EXISTS: Self = refusal(Code::FailedPrecondition, "etcdserver: user name already exists");
    /// The request has no user name, or no token although permissions are checked.
    pub const USER_EMPTY: Self = refusal(Code::InvalidArgument, "etcdserver: user name is empty");
    /// There is no user with this name.
    pub const USER_NOT_FOUND: Self = refusal(Code::FailedPrecondition, "etcdserver: user name not found");
    /// A role with this name exists.
    pub const ROLE_EXISTS: Self = refusal(Code::FailedPrecondition, "etcdserver: role name already exists");
    /// The request has no role name.
    pub const ROLE_EMPTY: Self = refusal(Code::InvalidArgument, "etcdserver: role name is empty");
    /// There is no role with this name.
    pub const ROLE_NOT_FOUND: Self = refusal(Code::FailedPrecondition, "etcdserver: role name not found");
    /// Wrong name or password.
    pub const AUTH_FAILED: Self =
        refusal(Code::InvalidArgument, "etcdserver: authentication failed, invalid user ID or password");
    /// The user lacks the permission.
    pub const PERMISSION_DENIED: Self = refusal(Code::PermissionDenied, "etcdserver: permission denied");
    /// The user does not have the role.
    pub const ROLE_NOT_GRANTED: Self =
        refusal(Code::FailedPrecondition, "etcdserver: role is not granted to the user");
    /// The role does not have the permission.
    pub const PERMISSION_NOT_GRANTED: Self =
        refusal(Code::FailedPrecondition, "etcdserver: permission is not granted to the role");
    /// The request has no permission. etcd 3.4 crashes.
    pub const PERMISSION_NOT_GIVEN: Self = refusal(Code::InvalidArgument, "etcdserver: permission not given");
    /// Permissions are not checked, so nobody needs to authenticate.
    pub const AUTH_NOT_ENABLED: Self =
        refusal(Code::FailedPrecondition, "etcdserver: authentication is not enabled");
    /// The token is invalid, has expired, or was revoked.
    pub const INVALID_TOKEN: Self = refusal(Code::Unauthenticated, "etcdserver: invalid auth token");
    /// The user and the role `root` must exist while permissions are checked.
    pub const INVALID_AUTH_CHANGE: Self =
        refusal(Code::InvalidArgument, "etcdserver: invalid auth management");
    /// Users or roles have changed since the request was checked. Clients try again.
    pub const AUTH_CHANGED: Self =
        refusal(Code::InvalidArgument, "etcdserver: revision of auth store is old");
}
