//! Authentication and the Auth service of the etcd API.
//!
//! [`synod_store::auth`] decides what a user may do. Passwords are hashed here, before a change enters the
//! log: replicas would compute different hashes, and would be busy for a long time.

mod tokens;

use super::calls::{AskError, failure};
use super::etcd::{decode, header, refuse, seal};
use super::{Member, STOPPED};
use crate::base::clock;
use crate::base::spawn_local;
use crate::transport::grpc::Responder;
use bytes::Bytes;
use http::HeaderValue;
use prost::Message;
use std::cell::OnceCell;
use std::collections::HashMap;
use std::rc::Rc;
use std::time::Duration;
use synod_node::spaces::{Query, Response};
use synod_node::{Outcome, Request};
use synod_protocols::Time;
use synod_protocols::log::{Index, Ticket};
use synod_store::proto::etcdserverpb::auth_change::Change;
use synod_store::proto::etcdserverpb::{
    AuthEnableResponse, AuthRoleGetRequest, AuthRoleGetResponse, AuthRoleListResponse, AuthStatusResponse,
    AuthUserAddRequest, AuthUserChangePasswordRequest, AuthUserGetRequest, AuthUserGetResponse,
    AuthUserListResponse, AuthenticateRequest, AuthenticateResponse, ResponseHeader,
};
use synod_store::{Code, Command, Refusal, change_entry, checked_entry, checked_lease_entry, limited_entry};
use tokens::{Token, Used};
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

/// Cost of a password's hash, as in etcd: about 50 ms of processor time.
const HASH_COST: u32 = 10;
/// Maximum number of hashes that are computed at the same time. Others wait.
const HASHES_AT_ONCE: usize = 2;
/// Maximum number of waiting and computed hashes. Further calls are refused.
const HASHES_MAX: usize = 1_000;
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

/// Proof of a call's user.
#[derive(Clone)]
pub(super) struct Credentials {
    token: Option<HeaderValue>,
    /// Common name of the client's certificate.
    common_name: Option<Rc<str>>,
    /// Content of the token, once it was accepted. It then does not expire before the call ends, because
    /// calls may wait for a lock for any time.
    opened: OnceCell<Token>,
}

impl Credentials {
    pub(super) fn new(token: Option<HeaderValue>, common_name: Option<Rc<str>>) -> Credentials {
        Credentials { token, common_name, opened: OnceCell::new() }
    }
}

/// State of authentication at this member.
pub(super) struct Sessions {
    used: Used,
    hashes: Rc<Semaphore>,
    /// Requests in progress, with the revision of users and roles at which they were permitted. Empty unless
    /// permissions are checked.
    permitted: HashMap<Ticket, u64>,
    /// Estimated memory that the changes in progress add, in bytes.
    pending_bytes: u64,
}

impl Default for Sessions {
    fn default() -> Sessions {
        let hashes = Rc::new(Semaphore::new(HASHES_AT_ONCE));
        Sessions { used: Used::default(), hashes, permitted: HashMap::new(), pending_bytes: 0 }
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
    let core = member.core.borrow();
    let auth = core.node.machine().store().auth();
    if auth.is_enabled() {
        member.calls.borrow_mut().auth.permitted.insert(ticket, auth.revision());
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
    Ok(match (checked(member), command.guarded_lease()) {
        (None, _) => encoded,
        (Some(revision), None) => checked_entry(revision, &encoded),
        (Some(revision), Some(_)) => {
            checked_lease_entry(revision, user(member, credentials)?.as_deref(), &encoded)
        }
    })
}

/// Returns the revision of users and roles at this member, if permissions are checked.
pub(super) fn checked(member: &Member) -> Option<u64> {
    member.core.borrow().node.machine().store().auth().checked()
}

/// Returns the log index that this member has to apply before it can verify a call's token.
pub(super) fn awaited(member: &Member, token: Option<&HeaderValue>) -> Option<Index> {
    let index = tokens::index(token?.to_str().ok()?)?;
    (index > member.applied_index()).then_some(index)
}

/// Returns the user of a call: that of its token or, without a token, that of the client's certificate.
pub(super) fn user(
    member: &Member,
    Credentials { token, common_name, opened }: &Credentials,
) -> Result<Option<String>, Refusal> {
    let Some(token) = token else { return Ok(common_name.as_deref().map(str::to_owned)) };
    let open = || {
        let (text, seal) = (token.to_str().ok()?, member.seal()?);
        member.calls.borrow_mut().auth.used.open(&seal, text, clock::now())
    };
    let token = opened.get().cloned().or_else(open);
    let core = member.core.borrow();
    let auth = core.node.machine().store().auth();
    match token {
        Some(token) if auth.accepts_token(&token.user, token.revision) => {
            Ok(Some(opened.get_or_init(|| token).user.clone()))
        }
        _ => Err(Refusal::INVALID_TOKEN),
    }
}

/// Checks if a user may call a method of the Auth service.
pub(super) fn permit(
    member: &Member,
    call: AuthCall,
    message: &Bytes,
    user: Option<&str>,
) -> Result<(), Refusal> {
    let core = member.core.borrow();
    let auth = core.node.machine().store().auth();
    let is_own = match call {
        AuthCall::Authenticate | AuthCall::Status => true,
        AuthCall::UserGet => {
            let asked: AuthUserGetRequest = decode(message.clone())?;
            user == Some(asked.name.as_str())
        }
        AuthCall::RoleGet => {
            let asked: AuthRoleGetRequest = decode(message.clone())?;
            user.and_then(|user| auth.user(user)).is_some_and(|user| user.roles.contains(&asked.role))
        }
        AuthCall::UserList | AuthCall::RoleList | AuthCall::Change(_) => false,
    };
    if is_own { Ok(()) } else { auth.check_admin(user) }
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
        let (member, waiting) = (&*member, Waiting { responder: &mut responder, deadline });
        match call {
            AuthCall::Authenticate => {
                let result = authenticate(member, message, waiting).await;
                finish(member, responder, result);
            }
            AuthCall::Change(call) => {
                let result = change(member, call, message, checked, waiting).await;
                finish(member, responder, result);
            }
            _ => {
                let permitted = up_to_date(member).await.and_then(|()| match call {
                    // Everybody may ask for the status.
                    AuthCall::Status => Ok(()),
                    _ => recheck(member, checked),
                });
                match permitted {
                    Ok(()) => look_up(member, call, message, responder),
                    Err(refusal) => finish::<AuthStatusResponse>(member, responder, Err(refusal)),
                }
            }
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
        AskError::Node(error) => failure(error),
        AskError::Stopped => STOPPED,
    }
}

/// True if a call was refused for lack of a permission.
pub(super) fn is_denial(refusal: &Refusal) -> bool {
    [Refusal::PERMISSION_DENIED, Refusal::USER_EMPTY, Refusal::USER_NOT_FOUND].contains(refusal)
}

/// Waits until this member knows all users and roles that existed when the call arrived.
pub(super) async fn up_to_date(member: &Member) -> Result<(), Refusal> {
    member.ask(Request::Read(Query::Reached)).await.map(drop).map_err(refused)
}

/// Refuses a read if users or roles have changed since it was permitted, because this member may have lagged
/// behind then. `checked` is from that time, see [`synod_store::auth::Auth::checked`].
pub(super) fn recheck(member: &Member, checked: Option<u64>) -> Result<(), Refusal> {
    let core = member.core.borrow();
    let is_permitted = core.node.machine().store().auth().still_permits(checked);
    if is_permitted { Ok(()) } else { Err(Refusal::AUTH_CHANGED) }
}

/// Responds with users, roles or the status.
fn look_up(member: &Member, call: AuthCall, message: Bytes, responder: Responder) {
    let header = Some(header(member));
    let core = member.core.borrow();
    let auth = core.node.machine().store().auth();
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
                Ok(AuthRoleGetResponse { header, perm: role.key_permission.clone() })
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
///
/// [`Auth::checked`]: synod_store::auth::Auth::checked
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
    let (pending, quota) = (member.calls.borrow().auth.pending_bytes, member.config.auth_quota);
    let added = member.core.borrow().node.machine().store().auth().check_room(&change, pending, quota)?;
    let entry = change_entry(change);
    let entry = match checked {
        Some(revision) => checked_entry(revision, &entry),
        None => entry,
    };
    member.calls.borrow_mut().auth.pending_bytes += added;
    let outcome = member.ask(Request::Command(entry)).await;
    member.calls.borrow_mut().auth.pending_bytes -= added;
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
    let (revision, stored) = {
        let core = member.core.borrow();
        let auth = core.node.machine().store().auth();
        if !auth.is_enabled() {
            return Err(Refusal::AUTH_NOT_ENABLED);
        }
        // A user without a password cannot log in, even if a password was set later.
        let stored = auth.user(&name).filter(|user| {
            !user.password.is_empty() && !user.options.as_ref().is_some_and(|options| options.no_password)
        });
        (auth.revision(), stored.map(|user| String::from_utf8_lossy(&user.password).into_owned()))
    };
    let is_known = stored.is_some();
    let stored = stored.unwrap_or_else(|| NOBODY.to_owned());
    // A hash that cannot be read has no password.
    let is_right = run(member, waiting, move || bcrypt::verify(password, &stored).unwrap_or(false)).await?;
    if !(is_known && is_right) {
        return Err(Refusal::AUTH_FAILED);
    }
    let seal = seal(member).await?;
    let token = Token::new(name, revision).sealed(&seal, member.applied_index());
    Ok(AuthenticateResponse { header: Some(header(member)), token })
}

async fn hash(member: &Member, waiting: Waiting<'_>, password: String) -> Result<String, Refusal> {
    run(member, waiting, move || bcrypt::non_truncating_hash(password, HASH_COST)).await?.map_err(|error| {
        match error {
            bcrypt::BcryptError::Truncation(_) => {
                Refusal::new(Code::InvalidArgument, "the password is too long: use at most 71 bytes")
            }
            error => Refusal::new(Code::Unavailable, format!("the password cannot be hashed: {error}")),
        }
    })
}

/// A call that waits for a hash.
struct Waiting<'a> {
    responder: &'a mut Responder,
    deadline: Option<Time>,
}

/// Runs a computation with a hash on another thread, a few at a time.
///
/// A call waits for at most three quarters of its time. Otherwise, with a long queue of clients that try
/// again, every hash would be ready just after its client has left.
async fn run<T: Send + 'static>(
    member: &Member,
    Waiting { responder, deadline }: Waiting<'_>,
    compute: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Refusal> {
    let hashes = Rc::clone(&member.calls.borrow().auth.hashes);
    let overloaded = || Refusal::new(Code::ResourceExhausted, "etcdserver: too many requests");
    // Each call that waits or computes has a reference, and so has the member.
    if Rc::strong_count(&hashes) > HASHES_MAX {
        return Err(overloaded());
    }
    let wait = deadline.map_or(Duration::MAX, |deadline| deadline.since(clock::now()) / 4 * 3);
    let _permit = timeout(wait, hashes.acquire()).await.map_err(|_| overloaded())?.map_err(|_| STOPPED)?;
    if responder.is_abandoned().await {
        return Err(Refusal::new(Code::Unavailable, "the client has cancelled the call"));
    }
    spawn_blocking(compute).await.map_err(|_| STOPPED)
}
