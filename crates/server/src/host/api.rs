//! The etcd v3 API. `docs/etcd-api.md` lists what is supported and where Synod differs.

use super::calls::ResponseKind;
use super::changes::{addition, is_learner, relocation};
use super::unary::{self, Recipient};
use super::{Member, alarms, auth, defragment, groups, integrity, removal, snapshot, streams};
use crate::engine::InFiles;
use crate::net::grpc::{self, Accepted, Bounds, Responder};
use crate::net::{Caller, policy};
use std::rc::Rc;
use synod_etcd::proto::etcdserverpb::{DowngradeInfo, MoveLeaderRequest, ResponseHeader, StatusResponse};
use synod_etcd::service::{HostCall, Login, MembersCall, Rpc, RpcKind};
use synod_etcd::{Code, Refusal};
use synod_protocols::NodeId;
use synod_protocols::log::MembershipChange;
use synod_replica::{Change, Readiness, Request};
use synod_runtime::task::spawn_local;
use synod_service::Query;
use tokio::io::{AsyncRead, AsyncWrite};

/// Version of etcd whose API is supported. Clients split it into numbers, so it has no suffix.
pub const VERSION: &str = "3.6.14";
/// [`VERSION`] without its patch level, as etcd reports it for a cluster and for its files.
pub(crate) const MINOR_VERSION: &str = "3.6.0";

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
        header_bytes_max: crate::config::HEADER_BYTES_MAX,
        answer_timeout: config.answer_timeout,
    };
    let take = |call: Accepted<Rpc>| match call {
        Accepted::Unary(call) => unary::begin(member, call, caller),
        Accepted::Streamed(call) => streams::open(member, call, caller),
    };
    let is_streamed = |rpc: &Rpc| rpc.kind != RpcKind::Unary;
    let methods = (|path: &str| groups::method(member, path), is_streamed);
    let connection = &caller.connection;
    let is_stopping = || member.is_stopping();
    grpc::serve(stream, connection, &policy(config), bounds, is_stopping, methods, take).await;
}

/// Executes a call that is permitted now, and that needs files, links or secrets.
pub(super) fn execute(member: &Rc<Member>, call: HostCall, login: Login, recipient: Recipient) {
    match call {
        HostCall::Members(MembersCall::Remove(remove))
            if has_leader(member) && removal::needs_check(member, &remove) =>
        {
            removal::serve(member, NodeId(remove.id), recipient);
        }
        HostCall::Members(call) => match members(member, call) {
            Ok((kind, request)) => {
                let ticket = member.submit(request);
                member.service_mut().wait_for_members(ticket, kind, recipient);
            }
            Err(refusal) => refuse(member, recipient.responder, &refusal),
        },
        HostCall::Authenticate(request) => auth::serve_login(member, request, recipient),
        HostCall::Status => recipient.responder.answer(&status(member)),
        HostCall::Snapshot => snapshot::send(member, login, recipient.responder),
        HostCall::Defragment => defragment::serve(member, recipient.responder),
        HostCall::Alarm(request) => alarms::serve(member, request, recipient.responder),
    }
}

pub(super) fn refuse(member: &Member, responder: Responder, refusal: &Refusal) {
    member.service_mut().stats.count(Err(refusal));
    responder.refuse(refusal);
}

/// Returns the header of a response at the current revision.
pub(super) fn header(member: &Member) -> ResponseHeader {
    member.service().state.header(member.log_status().epoch, member.state().store().revision())
}

fn has_leader(member: &Member) -> bool {
    member.log_status().leader.is_some()
}

/// Converts a call about the members to a request for the replica.
fn members(member: &Member, call: MembersCall) -> Result<(ResponseKind, Request<Query>), Refusal> {
    // Without a leader the membership may be stale: this member may have been removed.
    if !has_leader(member) && call != (MembersCall::List { linearizable: false }) {
        return Err(Refusal::NO_LEADER);
    }
    let (kind, change) = match call {
        MembersCall::List { .. } => return Ok((ResponseKind::MemberList, Request::Members)),
        MembersCall::MoveLeader(request) => {
            return Ok((ResponseKind::MoveLeader, transfer(member, request)?));
        }
        MembersCall::Add(add) => {
            (ResponseKind::MemberAdd, addition(&add, &member.member_infos(), member.config.learners_max)?)
        }
        MembersCall::Remove(remove) => {
            (ResponseKind::MemberRemove, Change::Members(MembershipChange::Remove(NodeId(remove.id))))
        }
        MembersCall::Promote(promote) => {
            (ResponseKind::MemberPromote, Change::Members(MembershipChange::Promote(NodeId(promote.id))))
        }
        MembersCall::Update(update) => {
            let charter = &member.config.identity().charter;
            (ResponseKind::MemberUpdate, relocation(&update, charter, &member.members())?)
        }
    };
    Ok((kind, Request::Change(change)))
}

fn transfer(member: &Member, request: MoveLeaderRequest) -> Result<Request<Query>, Refusal> {
    let MoveLeaderRequest { target_id, pass_on } = request;
    let leader = member.log_status().leader;
    if !pass_on && leader != Some(member.id) {
        return Err(Refusal::new(Code::FailedPrecondition, "etcdserver: not leader"));
    }
    let to = (target_id != 0 || !pass_on).then_some(NodeId(target_id));
    if to.is_some_and(|to| !member.members().iter().any(|found| found.id == to)) {
        return Err(Refusal::new(Code::FailedPrecondition, "etcdserver: bad leader transferee"));
    }
    // Any request gets the answer for a transfer. This one changes nothing.
    Ok(if to == leader { Request::Members } else { Request::Change(Change::TransferLeadership(to)) })
}

/// Returns the size of the state on disk in bytes, and how many of them hold data.
pub(crate) fn disk_bytes(member: &Member) -> (u64, u64) {
    let (size, in_use) = member.state().files().disk_bytes();
    // Until the first table is stored, all data are in the journal.
    (size, if in_use == 0 { size } else { in_use.min(size) })
}

/// Returns the size of the state above which writes are refused, given its `size` now. Without a quota, the
/// disk decides. `None` until the disk has been measured.
pub(crate) fn quota_bytes(member: &Member, size: u64) -> Option<u64> {
    let space = member.service().disk_alarm().space;
    match member.config.quota_backend_bytes {
        0 => (space.total > 0)
            .then(|| size + space.free.saturating_sub(space.limit(member.config.disk_reserve))),
        quota => Some(quota),
    }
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
    let (state_repairs, log_repairs) = integrity::repairs(member);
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
        storage_version: MINOR_VERSION.to_owned(),
        db_size_quota: i64::try_from(quota_bytes(member, size).unwrap_or(0)).unwrap_or(i64::MAX),
        downgrade_info: Some(DowngradeInfo::default()),
        cluster: member.config.cluster.clone(),
        protocol: member.protocol.to_owned(),
        repairs: state_repairs + log_repairs,
        repair_cause: member.repair_status().cause.unwrap_or_default(),
    }
}
