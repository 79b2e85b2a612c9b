//! Refusals with the codes and texts of etcd.

use crate::refusal::{Code, Refusal};

impl Refusal {
    /// Permissions cannot be enabled without the user `root`.
    pub const ROOT_USER_MISSING: Self =
        Self::fixed(Code::FailedPrecondition, "etcdserver: root user does not exist");
    /// Permissions cannot be enabled before the user `root` has the role `root`.
    pub const ROOT_ROLE_MISSING: Self =
        Self::fixed(Code::FailedPrecondition, "etcdserver: root user does not have root role");
    /// A user with this name exists.
    pub const USER_EXISTS: Self =
        Self::fixed(Code::FailedPrecondition, "etcdserver: user name already exists");
    /// The request has no user name, or no token although permissions are checked.
    pub const USER_EMPTY: Self = Self::fixed(Code::InvalidArgument, "etcdserver: user name is empty");
    /// There is no user with this name.
    pub const USER_NOT_FOUND: Self = Self::fixed(Code::FailedPrecondition, "etcdserver: user name not found");
    /// A role with this name exists.
    pub const ROLE_EXISTS: Self =
        Self::fixed(Code::FailedPrecondition, "etcdserver: role name already exists");
    /// The request has no role name.
    pub const ROLE_EMPTY: Self = Self::fixed(Code::InvalidArgument, "etcdserver: role name is empty");
    /// There is no role with this name.
    pub const ROLE_NOT_FOUND: Self = Self::fixed(Code::FailedPrecondition, "etcdserver: role name not found");
    /// Wrong name or password.
    pub const AUTH_FAILED: Self =
        Self::fixed(Code::InvalidArgument, "etcdserver: authentication failed, invalid user ID or password");
    /// The user lacks the permission.
    pub const PERMISSION_DENIED: Self = Self::fixed(Code::PermissionDenied, "etcdserver: permission denied");
    /// The user does not have the role.
    pub const ROLE_NOT_GRANTED: Self =
        Self::fixed(Code::FailedPrecondition, "etcdserver: role is not granted to the user");
    /// The role does not have the permission.
    pub const PERMISSION_NOT_GRANTED: Self =
        Self::fixed(Code::FailedPrecondition, "etcdserver: permission is not granted to the role");
    /// The request has no permission. etcd 3.4 crashes.
    pub const PERMISSION_NOT_GIVEN: Self =
        Self::fixed(Code::InvalidArgument, "etcdserver: permission not given");
    /// Permissions are not checked, so nobody needs to authenticate.
    pub const AUTH_NOT_ENABLED: Self =
        Self::fixed(Code::FailedPrecondition, "etcdserver: authentication is not enabled");
    /// The token is invalid, has expired, or was revoked.
    pub const INVALID_TOKEN: Self = Self::fixed(Code::Unauthenticated, "etcdserver: invalid auth token");
    /// The user and the role `root` must exist while permissions are checked.
    pub const INVALID_AUTH_CHANGE: Self =
        Self::fixed(Code::InvalidArgument, "etcdserver: invalid auth management");
    /// Users or roles have changed since the request was checked. Clients try again.
    pub const AUTH_CHANGED: Self =
        Self::fixed(Code::InvalidArgument, "etcdserver: revision of auth store is old");
}
