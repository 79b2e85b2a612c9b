//! The Auth service: reads and changes of users and roles.
//!
//! The host hashes a password before the change enters the log. Replicas would compute different hashes, and
//! would be busy for a long time.

use super::Response;
use super::request::UsersQuery;
use crate::auth::Auth;
use crate::proto::etcdserverpb::auth_change::Change;
use crate::proto::etcdserverpb::{
    AuthRoleGetResponse, AuthRoleListResponse, AuthStatusResponse, AuthUserAddRequest,
    AuthUserChangePasswordRequest, AuthUserGetResponse, AuthUserListResponse, ResponseHeader,
};
use crate::{Code, Refusal};

/// Responds with users, roles or the status.
pub(super) fn look_up(query: &UsersQuery, auth: &Auth, header: ResponseHeader) -> Result<Response, Refusal> {
    let header = Some(header);
    Ok(match query {
        UsersQuery::Status => {
            let (enabled, auth_revision) = (auth.is_enabled(), auth.revision());
            Response::AuthStatus(AuthStatusResponse { header, enabled, auth_revision })
        }
        UsersQuery::Users => Response::Users(AuthUserListResponse { header, users: auth.users() }),
        UsersQuery::Roles => Response::Roles(AuthRoleListResponse { header, roles: auth.roles() }),
        UsersQuery::User(asked) => {
            let user = auth.user(&asked.name).ok_or(Refusal::USER_NOT_FOUND)?;
            Response::User(AuthUserGetResponse { header, roles: user.roles.clone() })
        }
        UsersQuery::Role(asked) => {
            let role = auth.role(&asked.role).ok_or(Refusal::ROLE_NOT_FOUND)?;
            let (perm, scoped_perm) = (role.key_permission.clone(), role.scoped_permission.clone());
            Response::Role(AuthRoleGetResponse { header, perm, scoped_perm })
        }
    })
}

/// Returns the password of a change that must be hashed, if any.
pub(super) fn password(change: &Change) -> Result<Option<&str>, Refusal> {
    match change {
        // If the field were ignored, the user would get an empty password.
        Change::UserAdd(AuthUserAddRequest { hashed_password, .. })
        | Change::UserChangePassword(AuthUserChangePasswordRequest { hashed_password, .. })
            if !hashed_password.is_empty() =>
        {
            let why = "hashedPassword is not supported: send the password itself in `password`";
            Err(Refusal::new(Code::InvalidArgument, why))
        }
        Change::UserAdd(add) if add.options.as_ref().is_some_and(|options| options.no_password) => Ok(None),
        Change::UserAdd(add) => Ok(Some(&add.password)),
        Change::UserChangePassword(change) => Ok(Some(&change.password)),
        _ => Ok(None),
    }
}

/// Returns a change for the log: `hash` replaces its password.
pub(super) fn with_hash(change: &Change, hash: String) -> Change {
    let mut change = change.clone();
    if let Change::UserAdd(AuthUserAddRequest { password, .. })
    | Change::UserChangePassword(AuthUserChangePasswordRequest { password, .. }) = &mut change
    {
        *password = hash;
    }
    change
}
