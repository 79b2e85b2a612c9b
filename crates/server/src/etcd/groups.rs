//! The etcd API in a cluster with several groups. Only the first group serves its data and its backups.

use super::Member;
use super::export::ReadPart;
use synod_etcd::service::Rpc;
use synod_etcd::{Code, Refusal};
use synod_keyspaces::GroupId;

/// The knowledge about other groups that the layer above keeps current.
#[derive(Default)]
pub(crate) struct GroupStatus {
    pub(crate) read_parts: Option<fn(&Member) -> ReadPart<'_>>,
    /// Highest [version](synod_etcd::auth::Auth::version) of the users that the first group has reported.
    pub(crate) users: u64,
    /// A member of the first group that has answered lately.
    pub(crate) first_endpoint: Option<String>,
    /// Fault injection: error of the wall clock, in milliseconds.
    pub(crate) clock_ahead_ms: i64,
    /// Fault injection: true if no message reaches or leaves other groups.
    pub(crate) is_cut_off: bool,
}

/// Returns the endpoints of the first group, if this member belongs to another one.
pub(crate) fn first_group(member: &Member) -> Option<Vec<String>> {
    let state = member.state();
    let membership = state.keyspaces().membership().filter(|it| it.own != GroupId::FIRST)?;
    Some(membership.layout.group(GroupId::FIRST).map(|first| first.endpoints.clone()).unwrap_or_default())
}

/// True if this member knows that its copy of the users is stale. It then permits nothing.
pub(crate) fn lacks_users(member: &Member) -> bool {
    member.state().users().version() < member.service().groups.users
}

/// Returns the method of a gRPC path. Other groups than the first serve only the calls about their members.
pub(super) fn method(member: &Member, path: &str) -> Result<Rpc, Refusal> {
    const OWN: [&str; 4] = [
        "/etcdserverpb.Cluster/",
        "/etcdserverpb.Maintenance/",
        "/grpc.health.",
        "/etcdserverpb.Auth/Authenticate",
    ];
    let Some(first) = first_group(member) else { return Rpc::of(path) };
    if path.ends_with("/Snapshot") || !OWN.iter().any(|own| path.starts_with(own)) {
        let text = format!("only the first group serves this call: use the endpoints {}", first.join(","));
        return Err(Refusal::new(Code::FailedPrecondition, text));
    }
    match lacks_users(member) {
        true => Err(Refusal::new(Code::Unavailable, "this member lacks the newest users: try again")),
        false => Rpc::of(path),
    }
}
