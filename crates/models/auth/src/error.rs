//! Errors of logins, permission checks and changes.

/// Reason why a login, a request or a change of users was refused. The short texts are etcd's.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AuthError {
    /// Permissions cannot be enabled without the user `root`.
    #[error("root user does not exist")]
    RootUserMissing,
    /// Permissions cannot be enabled before the user `root` has the role `root`.
    #[error("root user does not have root role")]
    RootRoleMissing,
    /// A user with this name exists.
    #[error("user name already exists")]
    UserExists,
    /// The request has no user name, or no token although permissions are checked.
    #[error("user name is empty")]
    UserEmpty,
    /// The client is on another machine and has no certificate, while permissions are not checked.
    #[error(
        "authentication is not enabled, so this member serves only clients on loopback. Use 127.0.0.1 on its \
         machine (with --listen-clients 0.0.0.0:PORT) to run `synod auth enable`, or require client \
         certificates. With --allow-unauthenticated, everybody who can connect is an administrator"
    )]
    LoopbackOnly,
    /// There is no user with this name.
    #[error("user name not found")]
    UserNotFound,
    /// A role with this name exists.
    #[error("role name already exists")]
    RoleExists,
    /// The request has no role name.
    #[error("role name is empty")]
    RoleEmpty,
    /// There is no role with this name.
    #[error("role name not found")]
    RoleNotFound,
    /// Wrong name or password.
    #[error("authentication failed, invalid user ID or password")]
    AuthFailed,
    /// The user lacks the permission.
    #[error("permission denied")]
    PermissionDenied,
    /// The user does not have the role.
    #[error("role is not granted to the user")]
    RoleNotGranted,
    /// The role does not have the permission.
    #[error("permission is not granted to the role")]
    PermissionNotGranted,
    /// The request has no permission. etcd 3.4 crashes.
    #[error("permission not given")]
    PermissionNotGiven,
    /// Permissions are not checked, so nobody needs to authenticate.
    #[error("authentication is not enabled")]
    AuthNotEnabled,
    /// The token is invalid, has expired, or was revoked.
    #[error("invalid auth token")]
    InvalidToken,
    /// The user and the role `root` must exist while permissions are checked.
    #[error("invalid auth management")]
    InvalidAuthChange,
    /// Users or roles have changed since the request was checked. Clients try again.
    #[error("revision of auth store is old")]
    AuthChanged,
    /// The change is malformed.
    #[error("{0}")]
    Invalid(String),
    /// The change would exceed a limit.
    #[error("{1}")]
    Limit(AuthLimit, String),
}

/// One of the [`AuthLimits`](crate::AuthLimits).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AuthLimit {
    /// Memory of all users and roles.
    Quota,
    /// Memory of one user or role.
    RecordSize,
    /// Length of a name.
    NameSize,
}

impl AuthError {
    /// True if a request lacks a user or a permission. Newer users and roles may permit it.
    pub fn is_denial(&self) -> bool {
        matches!(self, Self::PermissionDenied | Self::UserEmpty | Self::UserNotFound)
    }
}
