//! Permissions for the keys and participants that a request names. Admission has checked that of its route.
//!
//! A member may not know the newest users and roles, so there are three rules:
//!
//! - A change that needs a quorum is checked after the member has caught up.
//! - A read is checked again before its response, so its permissions are as new as its data.
//! - A write to a causal or eventual keyspace needs no quorum, and uses the last known permissions.

use super::context::Context;
use super::wait::Halt;
use super::{ApiError, Request};
use crate::member::{self, transactions::registration};
use http::StatusCode;
use synod_api::error::ErrorCode;
use synod_auth::{Access, Auth, AuthError, PermissionType, Scope};
use synod_etcd::prefix_end;
use synod_protocols::NodeId;
use synod_protocols::commit::{KeyOp, one_line};

/// Keys of a keyspace.
#[derive(Clone, Copy)]
pub(super) enum Keys<'a> {
    One(&'a [u8]),
    Prefix(&'a [u8]),
}

impl Context<'_, '_> {
    /// Checks a permission. `needed` describes it for the error message.
    pub(super) fn permit(
        &self,
        needed: impl FnOnce() -> String,
        permission: impl FnOnce(&Auth, Option<&str>) -> Result<(), AuthError>,
    ) -> Result<(), Halt> {
        self.check(permission).map_err(|error| Halt::Denied(refused(&error, &needed())))
    }

    /// Checks the permissions for operations on a keyspace of this cluster.
    pub(super) fn permit_ops(&self, keyspace: &str, ops: &[KeyOp]) -> Result<(), Halt> {
        ops.iter().try_for_each(|op| {
            let keys = if op.is_prefix() { Keys::Prefix } else { Keys::One };
            self.permit_keys(keyspace, keys(op.key().as_bytes()), access_of(op))
        })
    }

    /// Checks the permission for keys of a keyspace.
    pub(super) fn permit_keys(&self, name: &str, keys: Keys<'_>, access: PermissionType) -> Result<(), Halt> {
        let (key, end, noun) = match keys {
            Keys::One(key) => (key, Default::default(), "the key"),
            Keys::Prefix(prefix) => (prefix, prefix_end(prefix), "the prefix"),
        };
        let needed = || {
            let access = access.as_str_name().to_lowercase();
            let key = one_line(&String::from_utf8_lossy(key));
            format!("the permission `{access}` for {noun} `{key}` of the keyspace `{}`", one_line(name))
        };
        self.permit(needed, |auth, user| auth.check_keyspace(user, name, (key, &end), access))
    }

    /// Checks for any permission for the participant or keyspace with this name.
    pub(super) fn permit_named(&self, scope: Scope, name: &str) -> Result<(), Halt> {
        let needed = || format!("a permission `{}` for `{}`", scope.word(), one_line(name));
        self.permit(needed, |auth, user| auth.check_named(user, scope, name))
    }

    /// True if the user may read a range of the etcd store.
    pub(super) fn may_read(&self, key: &[u8], end: &[u8]) -> bool {
        self.check(|auth, user| auth.check_read(user, key, end)).is_ok()
    }
}

/// Returns the access that an operation needs. The result of an addition reveals the old value.
pub(super) fn access_of(op: &KeyOp) -> PermissionType {
    match op {
        KeyOp::Get { .. } | KeyOp::Expect { .. } | KeyOp::Scan { .. } | KeyOp::Unchanged { .. } => {
            PermissionType::Read
        }
        KeyOp::Put { .. } => PermissionType::Write,
        KeyOp::Add { .. } => PermissionType::Readwrite,
    }
}

/// Returns the participant in another cluster whose reply token the request has.
pub(super) fn replying_participant(cx: &member::Context<'_>, request: &Request) -> Option<NodeId> {
    let sent = request.headers.reply_token.as_deref()?;
    // The time of the comparison must not tell how much of a guess is right.
    let is_sent = |token: &str| {
        token.len() == sent.len() && token.bytes().zip(sent.bytes()).fold(0, |sum, (a, b)| sum | (a ^ b)) == 0
    };
    let found = cx.state().registry().external_participants().find(|external| {
        registration::of(external).as_ref().and_then(registration::reply_token).is_some_and(is_sent)
    });
    found.map(|external| NodeId(external.id.0))
}

/// Creates the error for a user who lacks a permission.
pub(super) fn denied(needed: &str) -> ApiError {
    let why = format!("this request needs {needed}: ask an administrator, see `synod role grant --help`");
    ApiError::new(StatusCode::FORBIDDEN, ErrorCode::PermissionDenied, why)
}

/// Creates the error for a wrong login or a missing permission.
pub(super) fn refused(error: &AuthError, needed: &str) -> ApiError {
    let why = match error {
        AuthError::UserEmpty => {
            "this request needs a login: set --user or SYNOD_USER for `synod`, or --user for curl"
        }
        AuthError::AuthFailed => "the user name or the password is wrong: correct it",
        AuthError::InvalidToken => "the token is invalid or has expired: log in again",
        AuthError::LoopbackOnly => {
            return ApiError::new(StatusCode::FORBIDDEN, ErrorCode::PermissionDenied, error.to_string());
        }
        _ => return denied(needed),
    };
    ApiError::new(StatusCode::UNAUTHORIZED, ErrorCode::Unauthenticated, why)
        .with_header("www-authenticate", r#"Basic realm="synod", charset="UTF-8""#.to_owned())
}

/// Describes the permission of a route.
pub(super) fn described(access: Access) -> String {
    match access {
        Access::Open => "no login".to_owned(),
        Access::User | Access::Keys => "a user of this cluster".to_owned(),
        Access::Admin | Access::AdminOrOwn => "the role `root`".to_owned(),
        Access::Read(scope) => format!("a permission `{}` for reading", scope.word()),
        Access::Write(scope) => format!("a permission `{}` for writing", scope.word()),
        Access::Any(scope) => format!("a permission `{}`", scope.word()),
    }
}
