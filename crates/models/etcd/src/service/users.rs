//! The Auth service: reads and changes of users and roles.
//!
//! The host hashes a password before the change enters the log. Replicas would compute different hashes, and
//! would be busy for a long time.

use super::request::UsersQuery;
use super::{Context, Response};
use crate::proto::etcdserverpb::auth_change::Change;
use crate::proto::etcdserverpb::{
    AuthRoleGetResponse, AuthRoleListResponse, AuthStatusResponse, AuthUserAddRequest,
    AuthUserChangePasswordRequest, AuthUserGetResponse, AuthUserListResponse,
};
use crate::{Code, Refusal};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use std::ops::RangeInclusive;

/// Maximum length of a password in bytes. bcrypt would ignore the rest.
const PASSWORD_BYTES_MAX: usize = 72;
/// Accepted costs of a client's hash. Each step doubles the time of a login, which anybody can try.
const HASH_COSTS: RangeInclusive<u8> = 4..=14;
/// Length of the salt and the digest of a bcrypt hash, in characters.
const SALT_AND_DIGEST_LEN: usize = 53;

/// The password in a change of users or roles.
pub enum Password {
    /// A password that the member must hash.
    Plain(String),
    /// A hash, which is empty if there is no password.
    Hashed(String),
}

impl Context<'_> {
    /// Responds with users, roles or the status.
    ///
    /// # Errors
    /// There is no such user or role.
    pub fn look_up(&self, query: &UsersQuery) -> Result<Response, Refusal> {
        let auth = self.store.auth();
        let header = Some(self.header());
        Ok(match query {
            UsersQuery::Status => {
                let enabled = auth.is_enabled();
                let auth_revision = auth.revision();
                Response::AuthStatus(AuthStatusResponse { header, enabled, auth_revision })
            }
            UsersQuery::Users => Response::Users(AuthUserListResponse { header, users: auth.users() }),
            UsersQuery::Roles => Response::Roles(AuthRoleListResponse { header, roles: auth.roles() }),
            UsersQuery::User(asked) => {
                let user = auth.user(&asked.name).ok_or(Refusal::USER_NOT_FOUND)?;
                Response::User(AuthUserGetResponse {
                    header,
                    roles: user.roles.clone(),
                    has_sasl: auth.sasl_secret(&asked.name).is_some(),
                })
            }
            UsersQuery::Role(asked) => {
                let role = auth.role(&asked.role).ok_or(Refusal::ROLE_NOT_FOUND)?;
                let perm = role.key_permission.clone();
                let scoped_perm = role.scoped_permission.clone();
                Response::Role(AuthRoleGetResponse { header, perm, scoped_perm })
            }
        })
    }
}

impl Password {
    /// Returns the password of a change. As in etcd, the password itself takes precedence over a hash.
    ///
    /// # Errors
    /// The password is too long, or the hash is invalid.
    pub fn of(change: &Change) -> Result<Password, Refusal> {
        let (password, hash) = match change {
            Change::UserAdd(add) if !add.options.is_some_and(|options| options.no_password) => {
                (&add.password, &add.hashed_password)
            }
            Change::UserChangePassword(change) => (&change.password, &change.hashed_password),
            _ => return Ok(Password::Hashed(String::new())),
        };
        if password.len() > PASSWORD_BYTES_MAX {
            let text = format!("the password is too long: use at most {PASSWORD_BYTES_MAX} bytes");
            return Err(Refusal::new(Code::InvalidArgument, text));
        }
        if !password.is_empty() || hash.is_empty() {
            return Ok(Password::Plain(password.clone()));
        }
        decode_hash(hash).map(Password::Hashed).ok_or_else(|| {
            let (least, most) = HASH_COSTS.into_inner();
            let text =
                format!("hashedPassword is invalid: send a bcrypt hash of cost {least} to {most}, in base64");
            Refusal::new(Code::InvalidArgument, text)
        })
    }
}

fn decode_hash(encoded: &str) -> Option<String> {
    let hash = String::from_utf8(STANDARD.decode(encoded).ok()?).ok()?;
    let (cost, rest) =
        ["$2a$", "$2b$", "$2y$"].iter().find_map(|kind| hash.strip_prefix(kind))?.split_once('$')?;
    (HASH_COSTS.contains(&cost.parse().ok()?) && rest.len() == SALT_AND_DIGEST_LEN).then_some(hash)
}

/// Returns a change for the log: `hash` replaces its password.
pub(super) fn with_hash(change: &Change, hash: String) -> Change {
    let mut change = change.clone();
    if let Change::UserAdd(AuthUserAddRequest { password, hashed_password, .. })
    | Change::UserChangePassword(AuthUserChangePasswordRequest { password, hashed_password, .. }) =
        &mut change
    {
        (*password, *hashed_password) = (hash, String::new());
    }
    change
}
