//! The etcd v3 API. `docs/etcd-api.md` lists what is supported and where Synod differs.

use super::auth::{self, AuthCall, Credentials, stamped};
use super::calls::{AskError, ResponseKind, STOPPED, failure};
use super::changes::{addition, is_learner, relocation};
use super::disk_alarm::may_put;
use super::long_reads::{self, LongRead};
use super::session::{ETCD_STORE, NEW, Seal, Session, SessionError, WAIT, draw_secret};
use super::streams::{self, Streamed};
use super::{Access, Audited, Client, Member, Route, alarms, audit, lease, removal, snapshot};
use crate::etcd::InFiles;
use crate::transport::grpc::{self, Accepted, Bounds, Call, Responder};
use crate::transport::{Caller, policy};
use bytes::Bytes;
use http::HeaderValue;
use prost::Message;
use std::rc::Rc;
use synod_etcd::proto::etcdserverpb::{
    HashKvRequest, MemberPromoteRequest, MemberRemoveRequest, MoveLeaderRequest, RangeRequest,
    ResponseHeader, StatusResponse, TxnRequest, request_op,
};
use synod_etcd::{
    Code, Command, CommandKind, Limits, Refusal, Revision, TXN_COST_MAX, kv, validate, validate_range,
};
use synod_protocols::log::{Index, MembershipChange};
use synod_protocols::weak::TokenError;
use synod_protocols::{NodeId, Time};
use synod_replica::{Change, ClientError, Readiness, Request};
use synod_runtime::os::clock;
use synod_runtime::task::spawn_local;
use synod_service::Query;
use tokio::io::{AsyncRead, AsyncWrite};

/// Version of etcd whose API is supported. Clients split it into numbers, so it has no suffix. From this
/// version on, Kubernetes requests the progress of watches.
pub(crate) const VERSION: &str = "3.4.31";

/// A supported gRPC method.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Method {
    Range,
    Write(CommandKind),
    Members(ResponseKind),
    Status,
    Alarm,
    Defragment,
    HashKv,
    Auth(AuthCall),
    LeaseGrant,
    Leases,
    Streamed(Streamed),
    Snapshot,
}

/// A gRPC method with its permission.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Rpc {
    method: Method,
    route: Route,
}

impl Rpc {
    /// Returns the method for a gRPC path. A method without a permission is not served.
    fn of(path: &str) -> Result<Rpc, Refusal> {
        let route = Route::find(path).ok_or_else(|| unknown(path))?;
        Ok(Rpc { method: Method::of(path)?, route })
    }
}

impl Method {
    fn of(path: &str) -> Result<Method, Refusal> {
        Ok(match path {
            "/etcdserverpb.KV/Range" => Method::Range,
            "/etcdserverpb.KV/Put" => Method::Write(CommandKind::Put),
            "/etcdserverpb.KV/DeleteRange" => Method::Write(CommandKind::DeleteRange),
            "/etcdserverpb.KV/Txn" => Method::Write(CommandKind::Txn),
            "/etcdserverpb.KV/Compact" => Method::Write(CommandKind::Compact),
            "/etcdserverpb.Cluster/MemberList" => Method::Members(ResponseKind::MemberList),
            "/etcdserverpb.Cluster/MemberAdd" => Method::Members(ResponseKind::MemberAdd),
            "/etcdserverpb.Cluster/MemberRemove" => Method::Members(ResponseKind::MemberRemove),
            "/etcdserverpb.Cluster/MemberPromote" => Method::Members(ResponseKind::MemberPromote),
            "/etcdserverpb.Cluster/MemberUpdate" => Method::Members(ResponseKind::MemberUpdate),
            "/etcdserverpb.Maintenance/MoveLeader" => Method::Members(ResponseKind::MoveLeader),
            "/etcdserverpb.Maintenance/Status" => Method::Status,
            "/etcdserverpb.Maintenance/Alarm" => Method::Alarm,
            "/etcdserverpb.Maintenance/Defragment" => Method::Defragment,
            // The response to Hash has the same fields, and one less.
            "/etcdserverpb.Maintenance/Hash" | "/etcdserverpb.Maintenance/HashKV" => Method::HashKv,
            "/etcdserverpb.Maintenance/Snapshot" => Method::Snapshot,
            "/etcdserverpb.Lease/LeaseGrant" => Method::LeaseGrant,
            "/etcdserverpb.Lease/LeaseRevoke" => Method::Write(CommandKind::LeaseRevoke),
            "/etcdserverpb.Lease/LeaseLeases" => Method::Leases,
            _ => match path.strip_prefix("/etcdserverpb.Auth/").and_then(AuthCall::of) {
                Some(call) => Method::Auth(call),
                None => Method::Streamed(Streamed::of(path).ok_or_else(|| unknown(path))?),
            },
        })
    }
}

fn unknown(path: &str) -> Refusal {
    let path: String = path.chars().take(200).collect();
    Refusal::new(Code::Unimplemented, format!("{path} is not supported by this version of Synod"))
}

/// Starts a task that serves gRPC on a connection in memory.
// Inlined, the whole API would be compiled again in the caller's crate.
#[inline(never)]
pub(crate) fn serve_in_memory(member: Rc<Member>, stream: tokio::io::DuplexStream, caller: Caller) {
    spawn_local(async move { serve(&member, stream, &caller).await });
}

/// Serves a client connection until it closes.
pub(crate) async fn serve(member: &Rc<Member>, stream: impl AsyncRead + AsyncWrite + Unpin, caller: &Caller) {
    let config = &member.config;
    let bounds = Bounds {
        streams_max: config.client_streams_max,
        message_bytes_max: usize::try_from(config.request_size_max).unwrap_or(usize::MAX),
        answer_timeout: config.answer_timeout,
    };
    let take = |call: Accepted<Rpc>| match call {
        Accepted::Unary(call) => identify(member, call, caller),
        Accepted::Streamed(call) => {
            if let Rpc { method: Method::Streamed(method), route } = call.method {
                streams::open(member, route, method, call, caller);
            }
        }
    };
    let methods = (Rpc::of, |rpc: &Rpc| matches!(rpc.method, Method::Streamed(_)));
    let (connection, is_stopping) = (&caller.connection, || member.is_stopping());
    grpc::serve(stream, connection, &policy(config), bounds, is_stopping, methods, take).await;
}

/// Begins a call once its user is known. Most calls need not wait for that.
fn identify(member: &Rc<Member>, mut call: Call<Rpc>, caller: &Caller) {
    let Rpc { method, route } = call.method;
    let client =
        Client { member: Rc::clone(member), credentials: Credentials::new(caller, call.token.as_ref()) };
    let is_admin =
        route.access == Access::Admin || method == Method::Alarm && !alarms::is_list(&call.message);
    let audited = Audited::begin(&client, route.name, is_admin, target(method, &call.message));
    call.responder = call.responder.on_end(move |refusal| audited.end_call(refusal));
    // A client that asks for a new token may still send its old one.
    if route.access == Access::Open || client.credentials.user(member).is_ok() {
        return begin(member, call, client.credentials);
    }
    spawn_local(async move {
        match client.credentials.verify(&client.member).await {
            Ok(()) => begin(&client.member, call, client.credentials),
            Err(refusal) => refuse(&client.member, call.responder, &refusal),
        }
    });
}

/// Describes the subject of a call for the audit log. Empty for calls about keys.
fn target(method: Method, message: &Bytes) -> String {
    match method {
        Method::Members(asked) => audit::of_members(asked, message),
        Method::Auth(AuthCall::Change(call)) => audit::of_users(call, message),
        Method::Auth(AuthCall::Authenticate) => audit::of_login(message),
        Method::Write(CommandKind::Compact) => audit::of_compaction(message),
        Method::Alarm => audit::of_alarm(message),
        _ => String::new(),
    }
}

fn begin(member: &Rc<Member>, call: Call<Rpc>, credentials: Credentials) {
    let Call { method: rpc, message, responder, deadline, session, .. } = call;
    match session {
        None => dispatch(member, rpc, message, responder, deadline, None, credentials),
        Some(session) => call_in_session(member, rpc, message, responder, deadline, session, credentials),
    }
}

/// Handles a call that belongs to a session. A local read first waits until this member has caught up with
/// the session.
fn call_in_session(
    member: &Rc<Member>,
    rpc: Rpc,
    message: Bytes,
    responder: Responder,
    deadline: Option<Time>,
    shown: HeaderValue,
    credentials: Credentials,
) {
    let member = Rc::clone(member);
    spawn_local(async move {
        let session = async {
            let session = session(&member, &shown).await?;
            if is_local_read(&member, rpc.method, &message, &credentials) {
                let left = deadline.map_or(WAIT, |deadline| deadline.since(clock::now()).min(WAIT));
                super::session::catch_up(&member, session.seen, left)
                    .await
                    .map_err(|error| not_in_session(&error))?;
            }
            Ok(session)
        };
        match session.await {
            Ok(session) => {
                // Token for an immediate response. A later response gets a newer one in `Calls::answer`.
                let responder = responder.in_session(&session.token(member.applied_index()));
                dispatch(&member, rpc, message, responder, deadline, Some(session), credentials);
            }
            Err(refusal) => refuse(&member, responder, &refusal),
        }
    });
}

/// Returns the session of a call's token, or a new session.
async fn session(member: &Member, shown: &HeaderValue) -> Result<Session, Refusal> {
    let text = shown.to_str().map_err(|_| not_in_session(&SessionError::Token(TokenError::Malformed)))?;
    if text != NEW {
        let opened = super::session::seal_of_shown(member)
            .and_then(|seal| Ok((seal.open_log_token(ETCD_STORE, text)?, seal)));
        return opened
            .map(|(seen, seal)| Session { space: ETCD_STORE, seen, seal })
            .map_err(|error| not_in_session(&error));
    }
    Ok(Session { space: ETCD_STORE, seen: Index::ZERO, seal: seal(member).await? })
}

/// Returns the seal for tokens. Creates the cluster's secret if there is none yet.
pub(super) async fn seal(member: &Member) -> Result<Seal, Refusal> {
    if super::session::seal(member).is_none() {
        let secret = draw_secret().map_err(|error| {
            Refusal::new(
                Code::Unavailable,
                format!("the operating system did not provide random numbers ({error}): try again"),
            )
        })?;
        let sealed =
            member.request(Request::Command(synod_keyspaces::Command::Seal { secret }.to_log())).await;
        sealed.map_err(|error| match error {
            AskError::Replica(error) => failure(error),
            AskError::Stopped => STOPPED,
        })?;
    }
    super::session::seal(member).ok_or_else(|| not_in_session(&SessionError::Busy))
}

/// Converts a session error to a gRPC error. On `Unavailable`, clients retry with another member.
fn not_in_session(error: &SessionError) -> Refusal {
    let code = match error {
        SessionError::TooLong | SessionError::Token(_) => Code::InvalidArgument,
        SessionError::Behind { .. } => Code::Unavailable,
        SessionError::Busy => Code::ResourceExhausted,
    };
    Refusal::new(code, error.to_string())
}

fn is_local_read(member: &Member, method: Method, message: &Bytes, credentials: &Credentials) -> bool {
    let request = match method {
        Method::Range => range(member, message.clone()),
        Method::Write(kind) => write(member, kind, message.clone(), credentials),
        Method::Status => return true,
        Method::Alarm => return alarms::is_list(message),
        _ => return false,
    };
    matches!(request, Ok(Request::LocalRead(_)))
}

/// Checks if the user of a call may make it now.
fn permit(member: &Member, rpc: Rpc, message: &Bytes, credentials: &Credentials) -> Result<(), Refusal> {
    let Rpc { method, route: Route { access, .. } } = rpc;
    // As in etcd, only calls that would need more than a login refuse a token from before `auth disable`.
    if access == Access::Open || access == Access::User && auth::checked(member).is_none() {
        return Ok(());
    }
    let user = credentials.user(member)?;
    let user = user.as_deref();
    let state = member.state();
    let store = state.store();
    let auth = store.auth();
    if !auth.is_enabled() {
        return Ok(());
    }
    access.check(auth, user)?;
    match (access, method) {
        (Access::User | Access::Admin, _) => Ok(()),
        (Access::AdminOrOwn, Method::Alarm) if alarms::is_list(message) => Ok(()),
        (Access::AdminOrOwn, Method::Auth(call)) if auth::is_own(auth, call, message, user) => Ok(()),
        (Access::Keys, Method::Range) => {
            let range: RangeRequest = decode(message.clone())?;
            validate_range(&range, &limits(member))?;
            auth.check_read(user, &range.key, &range.range_end)
        }
        (Access::Keys, Method::Write(kind)) => {
            let command = Command::decode_request(kind, message.clone())?;
            validate(&command, &limits(member))?;
            auth.check_command(user, &command)
        }
        (Access::Keys, Method::Leases) => store.check_keys_of_all_leases(user).map_err(lease::unreadable),
        _ => auth.check_admin(user),
    }
}

/// True if permissions are checked again after this member has caught up: by the log, or before the response
/// to a read is sent. A transfer of the leadership must also work if the leader is too slow to catch up.
fn is_checked_later(method: Method) -> bool {
    match method {
        // The log accepts a compaction without a user, because members compact by themselves.
        Method::Snapshot | Method::Write(CommandKind::Compact) => false,
        Method::Members(asked) => matches!(asked, ResponseKind::MemberList | ResponseKind::MoveLeader),
        _ => true,
    }
}

/// Executes a call if its user may make it.
fn dispatch(
    member: &Rc<Member>,
    rpc: Rpc,
    message: Bytes,
    responder: Responder,
    deadline: Option<Time>,
    session: Option<Session>,
    credentials: Credentials,
) {
    let method = rpc.method;
    let is_checked = member.state().store().auth().is_enabled();
    let responder = match is_checked {
        true => again_with_new_permissions(
            member,
            rpc,
            message.clone(),
            responder,
            deadline,
            session,
            credentials.clone(),
        ),
        false => responder,
    };
    match permit(member, rpc, &message, &credentials) {
        Ok(()) if is_checked_later(method) => {
            return execute(member, method, message, responder, deadline, session, &credentials);
        }
        Err(refusal)
            if !auth::is_denial(&refusal) || is_local_read(member, method, &message, &credentials) =>
        {
            return refuse(member, responder, &refusal);
        }
        _ => {}
    }
    // Another member may have changed the permissions meanwhile.
    let member = Rc::clone(member);
    spawn_local(async move {
        let permitted =
            auth::up_to_date(&member).await.and_then(|()| permit(&member, rpc, &message, &credentials));
        match permitted {
            Ok(()) => execute(&member, method, message, responder, deadline, session, &credentials),
            // Nothing was proposed, but clients take a timeout for an unknown outcome.
            Err(refusal)
                if matches!(method, Method::Members(_)) && refusal == failure(ClientError::Timeout) =>
            {
                let text = "this member is behind, so nothing was changed: use another member";
                refuse(&member, responder, &Refusal::new(Code::Unavailable, text));
            }
            Err(refusal) => refuse(&member, responder, &refusal),
        }
    });
}

/// Lets a call begin again if users or roles change after it was permitted. Nothing was done then. As in
/// etcd, the client does not notice.
fn again_with_new_permissions(
    member: &Rc<Member>,
    rpc: Rpc,
    message: Bytes,
    responder: Responder,
    deadline: Option<Time>,
    session: Option<Session>,
    credentials: Credentials,
) -> Responder {
    let member = Rc::clone(member);
    responder.again_after(Refusal::AUTH_CHANGED, move |responder| {
        // A task, because the response to the first attempt is being handled now.
        spawn_local(async move {
            dispatch(&member, rpc, message, responder, deadline, session, credentials);
        });
    })
}

pub(super) fn refuse(member: &Member, responder: Responder, refusal: &Refusal) {
    member.service_mut().figures.refused += 1;
    responder.refuse(refusal);
}

/// Responds to a call at once, or passes it to the member.
fn execute(
    member: &Rc<Member>,
    method: Method,
    message: Bytes,
    responder: Responder,
    deadline: Option<Time>,
    session: Option<Session>,
    credentials: &Credentials,
) {
    let mut kind = ResponseKind::Data;
    let request = match method {
        Method::Range => range(member, message),
        Method::Write(kind) => write(member, kind, message, credentials),
        Method::HashKv => match decode::<HashKvRequest>(message) {
            Ok(hash) => {
                let read = LongRead::Hash(Revision(hash.revision));
                return long_reads::serve(Rc::clone(member), read, responder, deadline, session);
            }
            Err(refusal) => Err(refusal),
        },
        Method::LeaseGrant => lease::grant(member, message, credentials),
        Method::Leases => Ok(Request::Read(Query::Store(kv::Query::Leases))),
        Method::Streamed(_) => unreachable!("streamed calls have tasks of their own"),
        Method::Members(asked) => {
            kind = asked;
            match members(member, asked, message.clone()) {
                Ok(Request::Change(Change::Members(MembershipChange::Remove(id))))
                    if removal::needs_check(member, id, message) =>
                {
                    return removal::serve(member, id, responder, deadline, session);
                }
                request => request,
            }
        }
        Method::Auth(call) => return auth::serve(member, call, message, responder, deadline),
        Method::Status => return responder.answer(&status(member)),
        Method::Snapshot => return snapshot::send(member, responder),
        Method::Defragment => return super::defragment::serve(member, responder),
        Method::Alarm => return alarms::serve(member, message, responder),
    };
    match request {
        Ok(
            Request::Read(Query::Store(kv::Query::Range(range)))
            | Request::LocalRead(Query::Store(kv::Query::Range(range))),
        ) if long_reads::is_long(&range) => {
            long_reads::serve(Rc::clone(member), LongRead::Range(range), responder, deadline, session);
        }
        Ok(request) => {
            let ticket = member.submit(request);
            member.service_mut().wait(ticket, kind, responder, deadline, session);
            auth::remember(member, ticket);
        }
        Err(refusal) => refuse(member, responder, &refusal),
    }
}

pub(super) fn decode<M: Message + Default>(message: Bytes) -> Result<M, Refusal> {
    M::decode(message)
        .map_err(|error| Refusal::new(Code::InvalidArgument, format!("the request is malformed: {error}")))
}

pub(super) fn limits(member: &Member) -> Limits {
    let bytes = usize::try_from(member.config.request_size_max).unwrap_or(usize::MAX);
    Limits { request_bytes_max: bytes, value_bytes_max: bytes, txn_ops_max: member.config.txn_ops_max }
}

fn range(member: &Member, message: Bytes) -> Result<Request<Query>, Refusal> {
    let range: RangeRequest = decode(message)?;
    validate_range(&range, &limits(member))?;
    let local = range.serializable;
    let query = Query::Store(kv::Query::Range(range));
    Ok(if local { Request::LocalRead(query) } else { Request::Read(query) })
}

fn write(
    member: &Member,
    kind: CommandKind,
    message: Bytes,
    credentials: &Credentials,
) -> Result<Request<Query>, Refusal> {
    let command = Command::decode_request(kind, message.clone())?;
    admit(member, &command)?;
    let is_read_only = command.is_read_only();
    match command {
        Command::Txn(txn) if is_read_only => {
            let local = is_serializable(&txn);
            let query = Query::Store(kv::Query::Txn(txn));
            Ok(if local { Request::LocalRead(query) } else { Request::Read(query) })
        }
        _ => Ok(Request::Command(stamped(member, credentials, &command, Command::wrap(kind, &message))?)),
    }
}

/// Checks a client's command before it is proposed or executed.
pub(super) fn admit(member: &Member, command: &Command) -> Result<(), Refusal> {
    validate(command, &limits(member))?;
    // As in etcd, everything that ends leases or deletes keys is accepted without free space.
    let grows = match command {
        Command::Put(_) | Command::LeaseGrant(_) => true,
        Command::Txn(txn) => may_put(txn),
        Command::DeleteRange(_)
        | Command::Compact(_)
        | Command::LeaseRevoke(_)
        | Command::LeaseBegin(_)
        | Command::LeaseExpire(_) => false,
    };
    if grows && super::disk_alarm::is_out_of_space(member) {
        return Err(failure(ClientError::DiskFull));
    }
    match command {
        Command::Txn(txn) => check_cost(member, txn),
        _ => Ok(()),
    }
}

/// Checks the cost of a transaction before it is executed, here or on every member.
fn check_cost(member: &Member, txn: &TxnRequest) -> Result<(), Refusal> {
    let now = clock::now();
    let cost_max = member.service().txn_work.cost_max(now);
    let found = member.state().store().cost(txn, cost_max);
    let (cost, result) = match found {
        Ok(cost) => (cost, Ok(())),
        Err(synod_etcd::Error::Refused(_)) if cost_max < TXN_COST_MAX => {
            return Err(failure(ClientError::Busy));
        }
        // Counting was work too.
        Err(synod_etcd::Error::Refused(refusal)) => (TXN_COST_MAX, Err(refusal)),
        // If the state cannot be read, the member stops when it applies its next command.
        Err(_) => return Ok(()),
    };
    member.service_mut().txn_work.add(now, cost);
    result
}

/// True if all reads of a read-only transaction are serializable, which means that they may be stale.
fn is_serializable(txn: &TxnRequest) -> bool {
    txn.success.iter().chain(&txn.failure).all(|op| match &op.request {
        Some(request_op::Request::RequestRange(range)) => range.serializable,
        Some(request_op::Request::RequestTxn(nested)) => is_serializable(nested),
        _ => false,
    })
}

pub(super) fn header(member: &Member) -> ResponseHeader {
    let state = member.state();
    ResponseHeader {
        cluster_id: member.config.cluster_id().0,
        member_id: member.id.0,
        revision: state.store().revision().0,
        raft_term: member.log_status().epoch.0,
    }
}

/// Converts a membership call to a request for the node.
fn members(member: &Member, asked: ResponseKind, message: Bytes) -> Result<Request<Query>, Refusal> {
    let change = |change| Ok(Request::Change(Change::Members(change)));
    // Without a leader the membership may be stale: this member may have been removed.
    if member.status().log.leader.is_none() {
        return Err(Refusal::new(Code::Unavailable, "etcdserver: no leader"));
    }
    match asked {
        ResponseKind::Data | ResponseKind::MemberList => Ok(Request::Members),
        ResponseKind::MemberAdd => {
            let present = member.member_infos();
            Ok(Request::Change(addition(&decode(message)?, &present)?))
        }
        ResponseKind::MemberRemove => {
            change(MembershipChange::Remove(NodeId(decode::<MemberRemoveRequest>(message)?.id)))
        }
        ResponseKind::MemberPromote => {
            change(MembershipChange::Promote(NodeId(decode::<MemberPromoteRequest>(message)?.id)))
        }
        ResponseKind::MemberUpdate => {
            let members = member.members();
            let moved = relocation(&decode(message)?, &member.config.identity().charter, &members);
            Ok(Request::Change(moved?))
        }
        ResponseKind::MoveLeader => {
            let MoveLeaderRequest { target_id, pass_on } = decode(message)?;
            let leader = member.status().log.leader;
            if !pass_on && leader != Some(member.id) {
                return Err(Refusal::new(Code::FailedPrecondition, "etcdserver: not leader"));
            }
            let to = (target_id != 0 || !pass_on).then_some(NodeId(target_id));
            let members = member.members();
            if to.is_some_and(|to| !members.iter().any(|found| found.id == to)) {
                return Err(Refusal::new(Code::FailedPrecondition, "etcdserver: bad leader transferee"));
            }
            // Any request gets the answer for a transfer. This one changes nothing.
            Ok(if to == leader { Request::Members } else { Request::Change(Change::TransferLeadership(to)) })
        }
    }
}

/// Returns the size of the state on disk in bytes, and how many of them hold data.
pub(crate) fn disk_bytes(member: &Member) -> (u64, u64) {
    let (size, in_use) = member.state().files().disk_bytes();
    // Until the first table is stored, all data are in the journal.
    (size, if in_use == 0 { size } else { in_use.min(size) })
}

/// True if this member does not vote.
pub(crate) fn is_learning(member: &Member) -> bool {
    let members = member.members();
    members.iter().any(|found| found.id == member.id && is_learner(found.part))
}

fn status(member: &Member) -> StatusResponse {
    let status = member.status();
    let (size, in_use) = disk_bytes(member);
    let errors = match super::disk_alarm::health(member) {
        Readiness::NoLeader => vec!["etcdserver: no leader".to_owned()],
        _ => super::disk_alarm::problem(member).into_iter().collect(),
    };
    StatusResponse {
        header: Some(header(member)),
        version: VERSION.to_owned(),
        db_size: i64::try_from(size).unwrap_or(i64::MAX),
        leader: status.log.leader.unwrap_or_default().0,
        raft_index: status.log.committed.0,
        raft_term: status.log.epoch.0,
        raft_applied_index: status.applied.0,
        errors,
        db_size_in_use: i64::try_from(in_use).unwrap_or(i64::MAX),
        is_learner: is_learning(member),
        cluster: member.config.cluster.clone(),
        protocol: member.protocol.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_call_with_a_permission_has_a_method() {
        for (path, _) in crate::etcd::PERMISSIONS.iter().filter(|(name, _)| name.starts_with('/')) {
            assert!(Rpc::of(path).is_ok(), "{path}");
        }
    }

    #[test]
    fn unsupported_methods_are_named() {
        assert_eq!(Method::of("/etcdserverpb.KV/Put"), Ok(Method::Write(CommandKind::Put)));
        assert_eq!(Method::of("/etcdserverpb.Watch/Watch"), Ok(Method::Streamed(Streamed::Watch)));
        for (path, expected) in [
            ("/etcdserverpb.Maintenance/Downgrade", "/etcdserverpb.Maintenance/Downgrade is not supported"),
            ("/nonsense", "/nonsense is not supported"),
        ] {
            let refusal = Rpc::of(path).expect_err("not offered");
            assert_eq!(refusal.code, Code::Unimplemented);
            assert!(refusal.message.contains(expected), "{refusal}");
        }
    }
}
