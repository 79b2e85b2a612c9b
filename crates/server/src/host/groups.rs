//! The etcd API in a cluster with several groups. Only the first group has its data and its backups.

use super::Member;
use super::export::ReadPart;
use super::joining::{self, GroupSecret};
use super::keyring::Keyring;
use futures_util::future::LocalBoxFuture;
use std::collections::BTreeMap;
use std::rc::Rc;
use synod_etcd::service::Rpc;
use synod_etcd::{Code, Refusal};
use synod_keyspaces::processes::coordinator_of;
use synod_keyspaces::{GroupId, GroupKey};
use synod_protocols::NodeId;

/// The knowledge about other groups that the layer above keeps current.
#[derive(Default)]
pub(crate) struct GroupStatus {
    pub(crate) read_parts: Option<fn(&Member) -> ReadPart<'_>>,
    /// Highest [version](synod_etcd::auth::Auth::version) of the users that the first group has reported.
    pub(crate) users: u64,
    pub(crate) refresh_users: Option<fn(&Member) -> LocalBoxFuture<'_, ()>>,
    pub(crate) users_lock: Rc<tokio::sync::Mutex<()>>,
    pub(crate) secret: Option<GroupSecret>,
    pub(super) keyring: Option<Rc<Keyring>>,
    /// The members of the first group, by their endpoints.
    pub(crate) first: BTreeMap<String, Silence>,
    pub(crate) stats: GroupStats,
    /// The wall clock, as compared with the members of all groups.
    pub(crate) clock: synod_replica::clock::Clock,
    /// Fault injection: true if no message reaches or leaves other groups.
    pub(crate) is_cut_off: bool,
}

/// Numbers of consecutive rounds, about one a second, in which a member did not answer, or had no leader.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Silence {
    pub(crate) unanswered: u32,
    pub(crate) leaderless: u32,
}

/// Values for metrics.
#[derive(Clone, Copy, Default)]
pub(crate) struct GroupStats {
    pub(crate) moves_completed: u64,
    pub(crate) moves_undone: u64,
}

/// True if this member belongs to another group than the first.
pub(crate) fn is_outside_first(member: &Member) -> bool {
    member.state().keyspaces().membership().is_some_and(|it| it.own != GroupId::FIRST)
}

/// Returns the endpoints and the key of the first group, if this member belongs to another one. Members that
/// answer come first. Otherwise the order is stable, and differs between members.
pub(crate) fn first_group(member: &Member) -> Option<(Vec<String>, GroupKey)> {
    let state = member.state();
    let membership = state.keyspaces().membership().filter(|it| it.own != GroupId::FIRST)?;
    let mut first = membership.layout.group(GroupId::FIRST)?.clone();
    let start = member.id.0 as usize % first.endpoints.len().max(1);
    first.endpoints.rotate_left(start);
    first.endpoints.sort_by_key(|it| member.service().groups.first.get(it).copied().unwrap_or_default());
    Some((first.endpoints, first.key))
}

/// True if no member of the first group has answered for some seconds.
pub(crate) fn is_first_unreachable(member: &Member) -> bool {
    const ROUNDS: u32 = 3;
    member.service().groups.first.values().min().is_some_and(|best| best.unanswered >= ROUNDS)
}

/// Returns the error for a request that has not reached the first group.
pub(crate) fn unreachable_first(why: &str) -> String {
    format!("{} has this data and cannot be used, so nothing was done: {why}", GroupId::FIRST)
}

/// Returns the refusal of a request that only the first group serves.
pub(crate) fn referral(member: &Member) -> Refusal {
    Refusal::other_group(&first_group(member).map(|(endpoints, _)| endpoints).unwrap_or_default())
}

/// Returns the refusal of a removed group.
pub(crate) fn was_removed(group: GroupId) -> String {
    format!("{group} was removed from the cluster: use a member of another group")
}

pub(crate) fn own_coordinator(member: &Member) -> NodeId {
    coordinator_of(member.config.cluster_id())
}

/// Returns the key of the group with this coordinator, unless it was removed.
pub(super) fn key_of(member: &Member, coordinator: NodeId) -> Option<GroupKey> {
    if coordinator == own_coordinator(member) {
        return Some(Keyring::of(member).ok()?.public());
    }
    let state = member.state();
    let mut groups = state.keyspaces().membership()?.layout.live_groups();
    groups.find(|group| group.coordinator == coordinator).map(|group| group.key)
}

/// Tries for a short time to copy the first group's newest users, if this is another group.
pub(super) async fn refresh_users(member: &Member) {
    let refresh = member.service().groups.refresh_users;
    if let Some(refresh) = refresh.filter(|_| is_outside_first(member) && !is_first_unreachable(member)) {
        refresh(member).await;
    }
}

/// True if this member knows that its copy of the users is stale. It then permits nothing.
pub(crate) fn lacks_users(member: &Member) -> bool {
    member.state().users().version() < member.service().groups.users
}

/// Returns the refusal of a member that [lacks the users](lacks_users).
pub(crate) fn stale_users() -> Refusal {
    Refusal::new(Code::Unavailable, "this member lacks the newest users: try again")
}

/// True if the first group must serve a call. The others serve the calls about their members, and logins
/// unless their users are stale.
pub(super) fn is_foreign(member: &Member, path: &str) -> bool {
    const OWN: [&str; 3] = ["/etcdserverpb.Cluster/", "/etcdserverpb.Maintenance/", "/grpc.health."];
    if path == "/etcdserverpb.Auth/Authenticate" {
        return is_outside_first(member) && lacks_users(member);
    }
    is_outside_first(member) && (path.ends_with("/Snapshot") || !OWN.iter().any(|own| path.starts_with(own)))
}

/// Returns the method of a gRPC path, unless this member lacks the users to check it.
pub(super) fn method(member: &Member, path: &str) -> Result<Rpc, Refusal> {
    match lacks_users(member) {
        _ if is_foreign(member, path) && !joining::is_waiting(member) => Err(referral(member)),
        true => Err(stale_users()),
        false => Rpc::of(path).and_then(|rpc| joining::admit(member, rpc.route).map(|()| rpc)),
    }
}
