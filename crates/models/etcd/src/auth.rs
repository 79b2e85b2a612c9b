//! etcd's view of [`synod_auth`]: the permissions of its commands, its messages for changes, and its errors.
//!
//! A member checks a request against its own users and roles before it proposes the request. The log entry
//! has their revision, see [`checked_entry`](crate::checked_entry). If they have changed since then, all
//! replicas refuse the entry. So no request takes effect after its permission was revoked.

pub use synod_auth::{Auth, AuthLimits, NAME_BYTES_MAX, ROOT};

use crate::command::Command;
use crate::proto::authpb::Permission;
use crate::proto::etcdserverpb::auth_change::Change;
use crate::proto::etcdserverpb::request_op::Request;
use crate::proto::etcdserverpb::{DeleteRangeRequest, PutRequest, RequestOp, TxnRequest};
use crate::refusal::{Code, Error, Limit, Refusal};
use synod_auth::{AuthError, AuthLimit};

/// Checks if a user may execute a command. The keys of its leases are checked when it is applied.
///
/// # Errors
/// The refusal for the client.
pub fn check_command(auth: &Auth, user: Option<&str>, command: &Command) -> Result<(), AuthError> {
    match command {
        Command::Put(put) => check_put(auth, user, put),
        Command::DeleteRange(delete) => check_delete(auth, user, delete),
        Command::Txn(txn) => check_txn(auth, user, txn),
        Command::LeaseGrant(_) | Command::LeaseRevoke(_) => auth.check_user(user),
        Command::Compact(_) | Command::LeaseBegin(_) | Command::LeaseExpire(_) => auth.check_admin(user),
    }
}

/// Checks if a user may execute both branches of a transaction. This includes nested transactions.
///
/// # Errors
/// The refusal for the client.
pub fn check_txn(auth: &Auth, user: Option<&str>, txn: &TxnRequest) -> Result<(), AuthError> {
    for compare in &txn.compare {
        auth.check_read(user, &compare.key, &compare.range_end)?;
    }
    for RequestOp { request } in txn.success.iter().chain(&txn.failure) {
        match request {
            Some(Request::RequestRange(range)) => auth.check_read(user, &range.key, &range.range_end)?,
            Some(Request::RequestPut(put)) => check_put(auth, user, put)?,
            Some(Request::RequestDeleteRange(delete)) => check_delete(auth, user, delete)?,
            Some(Request::RequestTxn(nested)) => check_txn(auth, user, nested)?,
            None => {}
        }
    }
    Ok(())
}

fn check_put(auth: &Auth, user: Option<&str>, put: &PutRequest) -> Result<(), AuthError> {
    auth.check_write(user, &put.key, &[])?;
    if put.prev_kv { auth.check_read(user, &put.key, &[]) } else { Ok(()) }
}

fn check_delete(auth: &Auth, user: Option<&str>, delete: &DeleteRangeRequest) -> Result<(), AuthError> {
    auth.check_write(user, &delete.key, &delete.range_end)?;
    if delete.prev_kv { auth.check_read(user, &delete.key, &delete.range_end) } else { Ok(()) }
}

impl From<Change> for synod_auth::Change {
    fn from(change: Change) -> Self {
        match change {
            Change::Enable(_) => Self::Enable,
            Change::Disable(_) => Self::Disable,
            Change::UserAdd(add) => Self::AddUser {
                user: add.name,
                hash: add.password,
                sasl_secret: add.sasl_secret,
                options: add.options.unwrap_or_default(),
            },
            Change::UserDelete(delete) => Self::DeleteUser { user: delete.name },
            Change::UserChangePassword(new) => Self::ChangePassword {
                user: new.name,
                hash: new.password,
                sasl_secret: new.sasl_secret,
                keep_old_until: new.keep_old_until,
            },
            Change::UserGrantRole(grant) => Self::GrantRole { user: grant.user, role: grant.role },
            Change::UserRevokeRole(revoke) => Self::RevokeRole { user: revoke.name, role: revoke.role },
            Change::RoleAdd(add) => Self::AddRole { role: add.name },
            Change::RoleDelete(delete) => Self::DeleteRole { role: delete.role },
            Change::RoleGrantPermission(grant) => {
                Self::GrantPermission { role: grant.name, permission: grant.perm }
            }
            Change::RoleRevokePermission(revoke) => Self::RevokePermission {
                role: revoke.role,
                permission: Permission {
                    key: revoke.key,
                    range_end: revoke.range_end,
                    scope: revoke.scope,
                    name: revoke.name,
                    perm_type: 0,
                },
            },
        }
    }
}

impl From<AuthError> for Refusal {
    fn from(error: AuthError) -> Refusal {
        match error {
            AuthError::RootUserMissing => Refusal::ROOT_USER_MISSING,
            AuthError::RootRoleMissing => Refusal::ROOT_ROLE_MISSING,
            AuthError::UserExists => Refusal::USER_EXISTS,
            AuthError::UserEmpty => Refusal::USER_EMPTY,
            AuthError::UserNotFound => Refusal::USER_NOT_FOUND,
            AuthError::RoleExists => Refusal::ROLE_EXISTS,
            AuthError::RoleEmpty => Refusal::ROLE_EMPTY,
            AuthError::RoleNotFound => Refusal::ROLE_NOT_FOUND,
            AuthError::AuthFailed => Refusal::AUTH_FAILED,
            AuthError::PermissionDenied => Refusal::PERMISSION_DENIED,
            AuthError::RoleNotGranted => Refusal::ROLE_NOT_GRANTED,
            AuthError::PermissionNotGranted => Refusal::PERMISSION_NOT_GRANTED,
            AuthError::PermissionNotGiven => Refusal::PERMISSION_NOT_GIVEN,
            AuthError::AuthNotEnabled => Refusal::AUTH_NOT_ENABLED,
            AuthError::InvalidToken => Refusal::INVALID_TOKEN,
            AuthError::InvalidAuthChange => Refusal::INVALID_AUTH_CHANGE,
            AuthError::AuthChanged => Refusal::AUTH_CHANGED,
            AuthError::LoopbackOnly => Refusal::new(Code::PermissionDenied, error.to_string()),
            AuthError::Invalid(text) => Refusal::new(Code::InvalidArgument, text),
            AuthError::Limit(AuthLimit::Quota, text) => Refusal::exhausted(Limit::AuthQuota, text),
            AuthError::Limit(AuthLimit::RecordSize, text) => Refusal::exhausted(Limit::AuthRecordSize, text),
            AuthError::Limit(AuthLimit::NameSize, text) => {
                Refusal::new(Code::InvalidArgument, text).at(Limit::AuthNameSize)
            }
        }
    }
}

impl<E> From<AuthError> for Error<E> {
    fn from(error: AuthError) -> Self {
        Error::Refused(error.into())
    }
}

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
