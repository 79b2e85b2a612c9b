//! Authentication and the Auth service of the etcd API.
//!
//! [`synod_etcd::auth`] decides what a user may do. Passwords are hashed here, before a change enters the
//! log: replicas would compute different hashes, and would be busy for a long time.

mod credentials;
mod tokens;

pub(crate) use credentials::Credentials;
pub use credentials::basic_authorization;

use super::api::{decode, header, refuse, seal};
use super::calls::{AskError, failure};
use super::{Member, STOPPED};
use crate::transport::grpc::Responder;
use bytes::Bytes;
use credentials::Verified;
use prost::Message;
use std::collections::HashMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use synod_etcd::auth::Auth;
use synod_etcd::proto::etcdserverpb::auth_change::Change;
use synod_etcd::proto::etcdserverpb::{
    AuthEnableResponse, AuthRoleGetRequest, AuthRoleGetResponse, AuthRoleListResponse, AuthStatusResponse,
    AuthUserAddRequest, AuthUserChangePasswordRequest, AuthUserGetRequest, AuthUserGetResponse,
    AuthUserListResponse, AuthenticateRequest, AuthenticateResponse, ResponseHeader,
};
use synod_etcd::{Code, Command, Refusal, change_entry, checked_entry, checked_lease_entry, limited_entry};
use synod_protocols::Time;
use synod_protocols::log::Ticket;
use synod_replica::{Outcome, Request};
use synod_runtime::os::clock;
use synod_runtime::task::spawn_local;
use synod_service::{Query, Response};
use tokens::{Token, Used};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::spawn_blocking;
use tokio::time::timeout;

/// Cost of a password's hash, as in etcd: about 50 ms of processor time.
const HASH_COST: u32 = 10;
/// Maximum number of hashes that are computed at the same time. Others wait.
const HASHES_AT_ONCE: usize = 2;
/// Maximum number of waiting and computed hashes. Further calls are refused.
const HASHES_MAX: usize = 1_000;
/// Maximum time for which a member tries to learn newer permissions. Then the last known ones decide.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(1);
/// Hash that no password has, for users that do not exist. Otherwise the time of the response would tell
/// which users exist.
const NOBODY: &str = "$2b$10$.....................................................";

/// A method of the Auth service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum AuthCall {
    Authenticate,
    Status,
    UserGet,
    UserList,
    RoleGet,
    RoleList,
    Change(ChangeCall),
}

/// A method that changes users or roles.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ChangeCall {
    Enable,
    Disable,
    UserAdd,
    UserDelete,
    UserChangePassword,
    UserGrantRole,
    UserRevokeRole,
    RoleAdd,
    RoleDelete,
    RoleGrantPermission,
    RoleRevokePermission,
}

impl AuthCall {
    /// Returns the method with this name.
    pub(super) fn of(name: &str) -> Option<AuthCall> {
        Some(match name {
            "Authenticate" => AuthCall::Authenticate,
            "AuthStatus" => AuthCall::Status,
            "UserGet" => AuthCall::UserGet,
            "UserList" => AuthCall::UserList,
            "RoleGet" => AuthCall::RoleGet,
            "RoleList" => AuthCall::RoleList,
            "AuthEnable" => AuthCall::Change(ChangeCall::Enable),
            "AuthDisable" => AuthCall::Change(ChangeCall::Disable),
            "UserAdd" => AuthCall::Change(ChangeCall::UserAdd),
            "UserDelete" => AuthCall::Change(ChangeCall::UserDelete),
            "UserChangePassword" => AuthCall::Change(ChangeCall::UserChangePassword),
            "UserGrantRole" => AuthCall::Change(ChangeCall::UserGrantRole),
            "UserRevokeRole" => AuthCall::Change(ChangeCall::UserRevokeRole),
            "RoleAdd" => AuthCall::Change(ChangeCall::RoleAdd),
            "RoleDelete" => AuthCall::Change(ChangeCall::RoleDelete),
            "RoleGrantPermission" => AuthCall::Change(ChangeCall::RoleGrantPermission),
            "RoleRevokePermission" => AuthCall::Change(ChangeCall::RoleRevokePermission),
            _ => return None,
        })
    }
}

/// State of authentication at this member.
pub(super) struct Sessions {
    used: Used,
    verified: Verified,
    hashes: Arc<Semaphore>,
    /// Requests in progress, with the revision of users and roles at which they were permitted. Empty unless
    /// permissions are checked.
    permitted: HashMap<Ticket, u64>,
    /// Estimated memory that the changes in progress add, in bytes.
    pending_bytes: u64,
}

impl Default for Sessions {
    fn default() -> Sessions {
        let hashes = Arc::new(Semaphore::new(HASHES_AT_ONCE));
        Sessions {
            used: Used::default(),
            verified: Verified::default(),
            hashes,
            permitted: HashMap::new(),
            pending_bytes: 0,
        }
    }
}

impl Sessions {
    /// Returns the revision at which a request was permitted, and forgets it.
    pub(super) fn take_permitted(&mut self, ticket: Ticket) -> Option<u64> {
        if self.permitted.is_empty() { None } else { self.permitted.remove(&ticket) }
    }
}

/// Remembers that a request in progress is permitted now.
pub(super) fn remember(member: &Member, ticket: Ticket) {
    let state = member.state();
    let auth = state.store().auth();
    if auth.is_enabled() {
        member.service_mut().auth.permitted.insert(ticket, auth.revision());
    }
}

/// Adds to a command that it is permitted now. The log refuses it if users or roles have changed meanwhile.
/// Also adds this member's limit for deletions.
pub(super) fn stamped(
    member: &Member,
    credentials: &Credentials,
    command: &Command,
    encoded: Bytes,
) -> Result<Bytes, Refusal> {
    let encoded = limited_entry(command, encoded, member.config.delete_buffer);
    Ok(match checked(member) {
        None => encoded,
        Some(revision) if command.guarded_leases().is_empty() => checked_entry(revision, &encoded),
        Some(revision) => checked_lease_entry(revision, credentials.user(member)?.as_deref(), &encoded),
    })
}

/// Returns the revision of users and roles at this member, if permissions are checked.
pub(super) fn checked(member: &Member) -> Option<u64> {
    member.state().store().auth().checked()
}

/// True if a call reads only the user who makes it, or one of that user's roles.
pub(super) fn is_own(auth: &Auth, call: AuthCall, message: &Bytes, user: Option<&str>) -> bool {
    match call {
        AuthCall::UserGet => {
            decode::<AuthUserGetRequest>(message.clone()).is_ok_and(|asked| user == Some(&asked.name))
        }
        AuthCall::RoleGet => decode::<AuthRoleGetRequest>(message.clone()).is_ok_and(|asked| {
            user.and_then(|user| auth.user(user)).is_some_and(|user| user.roles.contains(&asked.role))
        }),
        _ => false,
    }
}

/// Executes a call that is permitted now.
pub(super) fn serve(
    member: &Rc<Member>,
    call: AuthCall,
    message: Bytes,
    mut responder: Responder,
    deadline: Option<Time>,
) {
    let checked = checked(member);
    let member = Rc::clone(member);
    spawn_local(async move {
        let (member, waiting) = (&*member, Waiting { responder: Some(&mut responder), deadline });
        match call {
            AuthCall::Authenticate => {
                let result = authenticate(member, message, waiting).await;
                finish(member, responder, result);
            }
            AuthCall::Change(call) => {
                let result = change(member, call, message, checked, waiting).await;
                finish(member, responder, result);
            }
            _ => match up_to_date(member).await.and_then(|()| recheck(member, checked)) {
                Ok(()) => look_up(member, call, message, responder),
                Err(refusal) => finish::<AuthStatusResponse>(member, responder, Err(refusal)),
            },
        }
    });
}

fn finish<M: Message>(member: &Member, responder: Responder, result: Result<M, Refusal>) {
    match result {
        Ok(response) => responder.answer(&response),
        Err(refusal) => refuse(member, responder, &refusal),
    }
}

fn refused(error: AskError) -> Refusal {
    match error {
        AskError::Replica(error) => failure(error),
        AskError::Stopped => STOPPED,
    }
}

/// True if a call was refused for lack of a permission.
pub(super) fn is_denial(refusal: &Refusal) -> bool {
    [Refusal::PERMISSION_DENIED, Refusal::USER_EMPTY, Refusal::USER_NOT_FOUND].contains(refusal)
}

/// True if a call was refused for lack of a permission, or for a wrong token or password.
pub(crate) fn is_access_refusal(refusal: &Refusal) -> bool {
    is_denial(refusal) || [Refusal::INVALID_TOKEN, Refusal::AUTH_FAILED].contains(refusal)
}

/// Same as [`up_to_date`], but gives up soon, so that a member without a quorum still responds.
pub(super) async fn try_to_catch_up(member: &Member) {
    if member.status().log.leader.is_some() {
        let _ = timeout(CATCH_UP_TIMEOUT, up_to_date(member)).await;
    }
}

/// Waits until this member knows all users and roles that existed when the call arrived.
pub(super) async fn up_to_date(member: &Member) -> Result<(), Refusal> {
    member.request(Request::Read(Query::Reached)).await.map(drop).map_err(refused)
}

/// Refuses a read if users or roles have changed since it was permitted, because this member may have lagged
/// behind then. `checked` is from that time, see [`Auth::checked`].
pub(super) fn recheck(member: &Member, checked: Option<u64>) -> Result<(), Refusal> {
    let state = member.state();
    let is_permitted = state.store().auth().still_permits(checked);
    if is_permitted { Ok(()) } else { Err(Refusal::AUTH_CHANGED) }
}

/// Responds with users, roles or the status.
fn look_up(member: &Member, call: AuthCall, message: Bytes, responder: Responder) {
    let header = Some(header(member));
    let state = member.state();
    let auth = state.store().auth();
    match call {
        AuthCall::UserList => {
            finish(member, responder, Ok(AuthUserListResponse { header, users: auth.users() }));
        }
        AuthCall::RoleList => {
            finish(member, responder, Ok(AuthRoleListResponse { header, roles: auth.roles() }));
        }
        AuthCall::UserGet => {
            let found = decode::<AuthUserGetRequest>(message).and_then(|asked| {
                let user = auth.user(&asked.name).ok_or(Refusal::USER_NOT_FOUND)?;
                Ok(AuthUserGetResponse { header, roles: user.roles.clone() })
            });
            finish(member, responder, found);
        }
        AuthCall::RoleGet => {
            let found = decode::<AuthRoleGetRequest>(message).and_then(|asked| {
                let role = auth.role(&asked.role).ok_or(Refusal::ROLE_NOT_FOUND)?;
                let (perm, scoped_perm) = (role.key_permission.clone(), role.scoped_permission.clone());
                Ok(AuthRoleGetResponse { header, perm, scoped_perm })
            });
            finish(member, responder, found);
        }
        _ => {
            let (enabled, auth_revision) = (auth.is_enabled(), auth.revision());
            finish(member, responder, Ok(AuthStatusResponse { header, enabled, auth_revision }));
        }
    }
}

/// Changes users or roles. The change is refused if they have changed, or if permissions were enabled, since
/// it was permitted. `checked` is [`Auth::checked`] at that time.
async fn change(
    member: &Member,
    call: ChangeCall,
    message: Bytes,
    checked: Option<u64>,
    waiting: Waiting<'_>,
) -> Result<AuthEnableResponse, Refusal> {
    let mut change = requested(call, message)?;
    match &mut change {
        // If the field were ignored, the user would get an empty password.
        Change::UserAdd(AuthUserAddRequest { hashed_password, .. })
        | Change::UserChangePassword(AuthUserChangePasswordRequest { hashed_password, .. })
            if !hashed_password.is_empty() =>
        {
            let why = "hashedPassword is not supported: send the password itself in `password`";
            return Err(Refusal::new(Code::InvalidArgument, why));
        }
        Change::UserAdd(add) if !add.options.as_ref().is_some_and(|options| options.no_password) => {
            add.password = hash(member, waiting, std::mem::take(&mut add.password)).await?;
        }
        Change::UserAdd(add) => add.password = String::new(),
        Change::UserChangePassword(change) => {
            change.password = hash(member, waiting, std::mem::take(&mut change.password)).await?;
        }
        _ => {}
    }
    let (pending, quota) = (member.service().auth.pending_bytes, member.config.auth_quota);
    let added = member.state().store().auth().check_room(&change, pending, quota)?;
    let entry = change_entry(change);
    let entry = match checked {
        Some(revision) => checked_entry(revision, &entry),
        None => entry,
    };
    member.service_mut().auth.pending_bytes += added;
    let outcome = member.request(Request::Command(entry)).await;
    member.service_mut().auth.pending_bytes -= added;
    match outcome.map_err(refused)? {
        Outcome::Applied { response: Response::Store(response), .. } => {
            let revision = response?.header_mut().revision;
            Ok(AuthEnableResponse { header: Some(ResponseHeader { revision, ..header(member) }) })
        }
        _ => unreachable!("a command of the store is answered in kind"),
    }
}

fn requested(call: ChangeCall, message: Bytes) -> Result<Change, Refusal> {
    Ok(match call {
        ChangeCall::Enable => Change::Enable(decode(message)?),
        ChangeCall::Disable => Change::Disable(decode(message)?),
        ChangeCall::UserAdd => Change::UserAdd(decode(message)?),
        ChangeCall::UserDelete => Change::UserDelete(decode(message)?),
        ChangeCall::UserChangePassword => Change::UserChangePassword(decode(message)?),
        ChangeCall::UserGrantRole => Change::UserGrantRole(decode(message)?),
        ChangeCall::UserRevokeRole => Change::UserRevokeRole(decode(message)?),
        ChangeCall::RoleAdd => Change::RoleAdd(decode(message)?),
        ChangeCall::RoleDelete => Change::RoleDelete(decode(message)?),
        ChangeCall::RoleGrantPermission => Change::RoleGrantPermission(decode(message)?),
        ChangeCall::RoleRevokePermission => Change::RoleRevokePermission(decode(message)?),
    })
}

/// Creates a token for a user's name and password.
async fn authenticate(
    member: &Member,
    message: Bytes,
    waiting: Waiting<'_>,
) -> Result<AuthenticateResponse, Refusal> {
    let AuthenticateRequest { name, password } = decode(message)?;
    // Otherwise a member that lags behind could accept an old password.
    up_to_date(member).await?;
    let revision = checked(member).ok_or(Refusal::AUTH_NOT_ENABLED)?;
    let stored = stored_hash(member, &name);
    let permit = hashing_permit(member, waiting).await?;
    if !is_password(password, stored).await? {
        return Err(Refusal::AUTH_FAILED);
    }
    drop(permit);
    let seal = seal(member).await?;
    let token = Token::new(name, revision).sealed(&seal, member.applied_index());
    Ok(AuthenticateResponse { header: Some(header(member)), token })
}

/// Returns the hash of a user's password. A user who was added without a password has none, even if one was
/// set later.
fn stored_hash(member: &Member, name: &str) -> Option<String> {
    let state = member.state();
    let user = state.store().auth().user(name)?;
    let has_password = !user.password.is_empty() && !user.options.is_some_and(|options| options.no_password);
    has_password.then(|| String::from_utf8_lossy(&user.password).into_owned())
}

/// Compares a password with a stored hash, on another thread.
async fn is_password(password: String, stored: Option<String>) -> Result<bool, Refusal> {
    // A hash that cannot be read has no password.
    let verify = move || {
        bcrypt::verify(password, stored.as_deref().unwrap_or(NOBODY)).unwrap_or(false) && stored.is_some()
    };
    spawn_blocking(verify).await.map_err(|_| STOPPED)
}

async fn hash(member: &Member, waiting: Waiting<'_>, password: String) -> Result<String, Refusal> {
    let _permit = hashing_permit(member, waiting).await?;
    let hashed = spawn_blocking(|| bcrypt::non_truncating_hash(password, HASH_COST)).await;
    hashed.map_err(|_| STOPPED)?.map_err(|error| match error {
        bcrypt::BcryptError::Truncation(_) => {
            Refusal::new(Code::InvalidArgument, "the password is too long: use at most 71 bytes")
        }
        error => Refusal::new(Code::Unavailable, format!("the password cannot be hashed: {error}")),
    })
}

/// A call that waits for a hash.
struct Waiting<'a> {
    responder: Option<&'a mut Responder>,
    deadline: Option<Time>,
}

/// Waits until a hash may be computed. Only a few are computed at a time.
///
/// A call waits for at most three quarters of its time. Otherwise, with a long queue of clients that try
/// again, every hash would be ready just after its client has left.
async fn hashing_permit(
    member: &Member,
    Waiting { responder, deadline }: Waiting<'_>,
) -> Result<OwnedSemaphorePermit, Refusal> {
    let hashes = Arc::clone(&member.service().auth.hashes);
    let overloaded = || Refusal::new(Code::ResourceExhausted, "etcdserver: too many requests");
    // Each call that waits or computes has a reference, and so has the member.
    if Arc::strong_count(&hashes) > HASHES_MAX {
        return Err(overloaded());
    }
    let wait = deadline.map_or(Duration::MAX, |deadline| deadline.since(clock::now()) / 4 * 3);
    let permit =
        timeout(wait, hashes.acquire_owned()).await.map_err(|_| overloaded())?.map_err(|_| STOPPED)?;
    if let Some(responder) = responder
        && responder.is_abandoned().await
    {
        return Err(Refusal::new(Code::Unavailable, "the client has cancelled the call"));
    }
    Ok(permit)
}
