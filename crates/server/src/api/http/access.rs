//! Permissions of HTTP requests.
//!
//! [`admit`] checks the permission of the route before its handler runs. The handler then checks the keys and
//! participants that the request names.
//!
//! A member may not know the newest users and roles, so there are three rules:
//!
//! - A change that needs a quorum is checked after the member has caught up.
//! - A read is checked again before its response, so its permissions are as new as its data.
//! - A write to a causal or eventual keyspace needs no quorum, and uses the last known permissions.

use super::{Call, leader};
use crate::host::groups::stale_users;
use crate::host::{Access, AskError, Permission};
use crate::net::http1::ApiError;
use crate::participants::Description;
use http::header::{AUTHORIZATION, HeaderValue, WWW_AUTHENTICATE};
use http::{Method, StatusCode};
use synod_etcd::proto::authpb::Scope;
use synod_etcd::proto::authpb::permission::Type;
use synod_etcd::{Code, Refusal, prefix_end};
use synod_protocols::NodeId;
use synod_protocols::commit::{KeyOp, one_line};
use synod_replica::{ClientError, Request};
use synod_service::Query;

/// Beginning of a reply token.
pub(super) const REPLY_SCHEME: &str = "Synod-Reply ";

const UNAUTHENTICATED: &str = "unauthenticated";
const PERMISSION_DENIED: &str = "permission-denied";

/// Keys of a keyspace.
#[derive(Clone, Copy)]
pub(super) enum Keys<'a> {
    One(&'a [u8]),
    Prefix(&'a [u8]),
}

/// Checks a request before its handler runs.
pub(super) async fn admit(call: &Call) -> Result<(), ApiError> {
    permit_route(call).await?;
    let (method, path) = call.route.name.split_once(' ').unwrap_or_default();
    match path {
        _ if method == Method::GET => return Ok(()),
        // These concern only this member, and faults must be removable without a quorum.
        "/fault" | "/verify" => return Ok(()),
        "/v1/keyspaces/{keyspace}" => {}
        _ if path.starts_with("/v1/locks/") => {}
        // Keyspaces on the log catch up by themselves.
        _ if path.starts_with("/v1/keyspaces/") => return Ok(()),
        _ => leader::redirect(&call.client.member, call)?,
    }
    catch_up(call).await?;
    permit_route(call).await
}

/// Checks the permission of the route, and for a read of a keyspace that of its keys.
pub(super) async fn permit_route(call: &Call) -> Result<(), ApiError> {
    let access = call.route.access;
    if access == Access::Open
        || access == Access::Any(Scope::Coordinator) && replying_participant(call).is_some()
    {
        return Ok(());
    }
    permit(call, &|| described(access), &|auth, user| access.check(auth, user)).await?;
    if access != Access::Read(Scope::Keyspace) {
        return Ok(());
    }
    let prefix = call.query_bytes("prefix").unwrap_or_default();
    let keys = call.key().map_or(Keys::Prefix(&prefix), |key| Keys::One(key));
    permit_keys(call, call.parameter("keyspace"), keys, Type::Read).await
}

/// Waits until this member knows all users and roles that existed when the request arrived.
pub(super) async fn catch_up(call: &Call) -> Result<(), ApiError> {
    let reached = call.client.member.request(Request::Read(Query::Reached)).await;
    reached.map(drop).map_err(|error| match error {
        // Unlike after other timeouts, the outcome is known.
        AskError::Replica(ClientError::Timeout) | AskError::Stopped => ApiError::new(
            StatusCode::SERVICE_UNAVAILABLE,
            "behind",
            "this member cannot reach a quorum, so nothing was done: try again, or use another member",
        ),
        error => error.into(),
    })
}

/// Checks the permissions for operations on a keyspace of this cluster.
pub(super) async fn permit_ops(call: &Call, keyspace: &str, ops: &[KeyOp]) -> Result<(), ApiError> {
    for op in ops {
        let keys = if op.is_prefix() { Keys::Prefix } else { Keys::One };
        permit_keys(call, keyspace, keys(op.key().as_bytes()), access_of(op)).await?;
    }
    Ok(())
}

/// Returns the access that an operation needs. The result of an addition reveals the old value.
pub(super) fn access_of(op: &KeyOp) -> Type {
    match op {
        KeyOp::Get { .. } | KeyOp::Expect { .. } | KeyOp::Scan { .. } | KeyOp::Unchanged { .. } => Type::Read,
        KeyOp::Put { .. } => Type::Write,
        KeyOp::Add { .. } => Type::Readwrite,
    }
}

/// Checks the permission for keys of a keyspace.
pub(super) async fn permit_keys(
    call: &Call,
    name: &str,
    keys: Keys<'_>,
    access: Type,
) -> Result<(), ApiError> {
    let (key, end, noun) = match keys {
        Keys::One(key) => (key, Default::default(), "the key"),
        Keys::Prefix(prefix) => (prefix, prefix_end(prefix), "the prefix"),
    };
    let needed = || {
        let access = access.as_str_name().to_lowercase();
        let key = one_line(&String::from_utf8_lossy(key));
        format!("the permission `{access}` for {noun} `{key}` of the keyspace `{}`", one_line(name))
    };
    permit(call, &needed, &|auth, user| auth.check_keyspace(user, name, (key, &end), access)).await
}

/// Checks for any permission for the participant or keyspace with this name.
pub(super) async fn permit_named(call: &Call, scope: Scope, name: &str) -> Result<(), ApiError> {
    let needed = || format!("a permission `{}` for `{}`", scope.word(), one_line(name));
    permit(call, &needed, &|auth, user| auth.check_named(user, scope, name)).await
}

/// Checks a permission. `needed` describes it for the error message.
pub(super) async fn permit(
    call: &Call,
    needed: &dyn Fn() -> String,
    permission: Permission<'_>,
) -> Result<(), ApiError> {
    call.client.permit_locally(permission).await.map_err(|refusal| refused(&refusal, needed))
}

/// Returns the participant in another cluster whose reply token the request has.
pub(super) fn replying_participant(call: &Call) -> Option<NodeId> {
    let shown = call.header(AUTHORIZATION.as_str()).filter(|value| value.starts_with(REPLY_SCHEME))?;
    // The time of the comparison must not tell how much of a guess is right.
    let is_shown = |token: &str| {
        token.len() == shown.len()
            && token.bytes().zip(shown.bytes()).fold(0, |sum, (a, b)| sum | (a ^ b)) == 0
    };
    let state = call.client.member.state();
    let found = state.registry().external_participants().find(|outside| {
        Description::parse(&outside.description).is_ok_and(|known| known.reply_token().is_some_and(is_shown))
    });
    found.map(|outside| NodeId(outside.id.0))
}

/// True if a request was refused for its user or its permissions.
pub(super) fn is_refusal(error: &ApiError) -> bool {
    [UNAUTHENTICATED, PERMISSION_DENIED].contains(&error.outcome().1)
}

/// Creates the error for a user who lacks a permission.
pub(super) fn denied(needed: &str) -> ApiError {
    let why = format!("this request needs {needed}: ask an administrator, see `synod role grant --help`");
    ApiError::new(StatusCode::FORBIDDEN, PERMISSION_DENIED, why)
}

fn refused(refusal: &Refusal, needed: &dyn Fn() -> String) -> ApiError {
    let why = match refusal {
        _ if *refusal == Refusal::USER_EMPTY => {
            "this request needs a login: set --user or SYNOD_USER for `synod`, and --user with \
             --location-trusted for curl"
        }
        _ if *refusal == Refusal::AUTH_FAILED => "the user name or the password is wrong: correct it",
        _ if *refusal == Refusal::INVALID_TOKEN => "the token is invalid or has expired: log in again",
        _ if *refusal == stale_users() => {
            return ApiError::new(
                StatusCode::SERVICE_UNAVAILABLE,
                "group-unavailable",
                refusal.message.to_string(),
            );
        }
        _ if refusal.is_about_access() => return denied(&needed()),
        _ if *refusal == ClientError::Damaged.into() => {
            return AskError::Replica(ClientError::Damaged).into();
        }
        Refusal { code: Code::ResourceExhausted, .. } => return AskError::Replica(ClientError::Busy).into(),
        _ => {
            let why = "this member is stopping, so nothing was done: use another member";
            return ApiError::new(StatusCode::SERVICE_UNAVAILABLE, "stopping", why);
        }
    };
    let challenge = HeaderValue::from_static(r#"Basic realm="synod", charset="UTF-8""#);
    ApiError::new(StatusCode::UNAUTHORIZED, UNAUTHENTICATED, why).with_header(WWW_AUTHENTICATE, challenge)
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
