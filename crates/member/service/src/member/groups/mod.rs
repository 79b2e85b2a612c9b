//! A member's part in a cluster with several groups: joining, users, clocks, and the delivery of envelopes.
//!
//! All of it travels as requests on *links*. The host executes a [`LinkCall`], and the host at the other end
//! passes it to its member as [`Request::Message`]. A host must authenticate the keys of both groups, but may
//! lose, delay or repeat any call.

mod clocks;
mod delivery;
mod export;
mod incoming;
mod joining;
mod link;
mod reads;
mod recovery;
mod users;

pub(super) use clocks::read_clock;
pub(super) use delivery::send_envelope;
pub(super) use incoming::call_for;
pub(super) use joining::AddGroup;
pub use joining::{AddError, GroupSecret, ShortSecret};
pub(super) use link::Rpc;
pub use link::{LinkCall, LinkError, LinkRequest, LinkResponse, LinkRoute, PrivateKey, Request, Response};
pub(super) use reads::{EventualRead, leave_readers};
pub(super) use recovery::suspension;
pub(super) use users::RefreshUsers;
pub use users::UsersCopy;

use super::tasks::Tasks;
use super::{Context, Needs, Policy, Rejection, logins};
use crate::Machine;
use std::collections::BTreeMap;
use std::time::Duration;
use synod_auth::Access;
use synod_keyspaces::transactions::Input;
use synod_keyspaces::{CONTACT_ENDPOINTS_MAX, Group, GroupId, GroupKey, Layout};
use synod_protocols::NodeId;
use synod_protocols::log::Member as LogMember;
use synod_replica::clock::Clock;

/// A change of the layout on its way into the log.
type LayoutTicket = super::Ticket<Result<(), synod_keyspaces::LayoutError>>;

/// Number of rounds without a response from any of its members after which the first group is unreachable.
const SILENT_ROUNDS_MAX: u32 = 3;

/// Minimum of the [`base_timeout`]. A group that elects quickly may still be far from the others.
const BASE_TIMEOUT_MIN: Duration = Duration::from_secs(1);

/// Returns the time from which all timeouts between groups derive. It follows the election timeout, because
/// operators raise that for a slow network or disk.
pub fn base_timeout(election_timeout: Duration) -> Duration {
    election_timeout.max(BASE_TIMEOUT_MIN)
}

/// Settings for a cluster with several groups.
#[derive(Clone, Debug)]
pub struct Config {
    /// True if the cluster was bootstrapped as a further group. It serves no clients until it is added.
    pub is_further_group: bool,
    /// The secret that the first group must prove to add this one.
    pub secret: Option<GroupSecret>,
    /// Pause between two rounds, in which a member reads the others' clocks and the version of the users.
    pub round_interval: Duration,
    /// Time in which a clock reading must arrive to count. A slower one would agree with a wrong clock too.
    pub clock_timeout: Duration,
    /// Maximum difference between two clocks that agree. `None` for twice the layout's declared error.
    pub clock_tolerance: Option<Duration>,
    /// Time in which a member must accept a batch of envelopes, or send the users. Then the next one is
    /// tried.
    pub call_timeout: Duration,
    /// Time in which a new group must respond at each step of joining.
    pub join_timeout: Duration,
    /// Maximum size of a copy of the users, in bytes. With a larger one, the group permits nothing.
    pub users_bytes_max: usize,
}

impl Default for Config {
    fn default() -> Config {
        Config::new(BASE_TIMEOUT_MIN)
    }
}

impl Config {
    /// Returns the default settings for a member with this election timeout.
    pub fn new(election_timeout: Duration) -> Config {
        let timeout = base_timeout(election_timeout);
        Config {
            is_further_group: false,
            secret: None,
            round_interval: Duration::from_secs(1),
            clock_timeout: timeout / 2,
            clock_tolerance: None,
            call_timeout: timeout,
            join_timeout: timeout * 15,
            users_bytes_max: 1 << 20,
        }
    }
}

/// Reason why a member's group cannot serve a request.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum GroupRejection {
    /// The group has not been added yet.
    #[error(
        "this member serves no clients until its group is added, so nothing was done: run `synod group add` \
         at the first group"
    )]
    Waiting,
    /// The group was recovered, and has not reconciled with the others yet.
    #[error(
        "this group serves no clients until its recovery has reached all other groups, so nothing was done: \
         see `synod group recovery`"
    )]
    Recovering,
    /// The group was recovered from another member's data.
    #[error("this member is fenced, because its group was recovered without it: stop it for good")]
    Fenced,
    /// Only the first group serves the request.
    #[error("{}", synod_etcd::Refusal::other_group(.endpoints).message)]
    OtherGroup {
        /// Its endpoints. Members that respond and know a leader come first.
        endpoints: Vec<String>,
    },
    /// The first group has newer users and roles than this one could copy.
    #[error("this member lacks the newest users: try again")]
    StaleUsers,
}

impl From<GroupRejection> for synod_etcd::Refusal {
    fn from(rejection: GroupRejection) -> Self {
        match rejection {
            GroupRejection::OtherGroup { endpoints } => Self::other_group(&endpoints),
            other => Self::new(synod_etcd::Code::Unavailable, other.to_string()),
        }
    }
}

/// A member's knowledge about the other groups.
#[derive(Default)]
pub struct Groups {
    clock: Clock,
    /// The members of the first group, by their endpoints.
    first: BTreeMap<String, Silence>,
    users: users::Copies,
    readers: reads::Readers,
    queues: BTreeMap<GroupId, delivery::Queue>,
    /// See [`Input::CutGroups`](super::Input::CutGroups).
    pub(super) is_cut_off: bool,
    /// True once another group has refused this member's key as retired.
    is_fenced: bool,
    /// The reasons why the last round of this group's recovery has not ended it.
    pub(super) recovery_obstacles: Vec<String>,
}

/// Numbers of consecutive rounds in which a member did not respond, or had no leader.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Silence {
    unanswered: u32,
    leaderless: u32,
}

impl Groups {
    pub(super) fn start(tasks: &mut Tasks) -> Groups {
        tasks.spawn(clocks::Monitor::default());
        tasks.spawn(recovery::Reconciler::default());
        Groups::default()
    }

    /// Returns the wall clock, as compared with the members of all groups.
    pub fn clock(&self) -> Clock {
        self.clock
    }

    /// True if no member of the first group has responded for some rounds.
    pub fn is_first_unreachable(&self) -> bool {
        self.silent_rounds() >= SILENT_ROUNDS_MAX
    }

    /// True if this member knows that its copy of the users is stale. It then permits nothing.
    pub fn lacks_users(&self, state: &Machine) -> bool {
        state.users().version() < self.users.required
    }

    fn silent_rounds(&self) -> u32 {
        self.first.values().min().map_or(0, |best| best.unanswered)
    }
}

/// Checks that this group may serve a request. This is a part of admission.
pub(super) fn admit(cx: &Context<'_>, policy: &Policy) -> Result<(), Rejection> {
    if policy.route.access == Access::Open && policy.needs != Needs::FirstGroup {
        return Ok(());
    }
    if let Some(why) = suspension(cx).filter(|_| policy.needs != Needs::Monitoring) {
        return Err(why.into());
    }
    if joining::is_waiting(cx) {
        return match policy.needs {
            Needs::Monitoring => Ok(()),
            // A member under repair may only have lost its layout.
            _ if !cx.is_trusted() => Err(Rejection::Damaged),
            _ => Err(GroupRejection::Waiting.into()),
        };
    }
    if policy.needs == Needs::FirstGroup && is_further(cx) {
        return Err(referral(cx).into());
    }
    if lacks_users(cx) { Err(GroupRejection::StaleUsers.into()) } else { Ok(()) }
}

/// True if this member belongs to another group than the first.
pub(super) fn is_further(cx: &Context<'_>) -> bool {
    cx.state().keyspaces().membership().is_some_and(|it| it.own != GroupId::FIRST)
}

/// See [`Groups::lacks_users`].
pub(super) fn lacks_users(cx: &Context<'_>) -> bool {
    cx.services.groups.lacks_users(cx.state())
}

/// Returns the rejection of a request that only the first group serves.
pub(super) fn referral(cx: &Context<'_>) -> GroupRejection {
    GroupRejection::OtherGroup { endpoints: first_group(cx).map(|first| first.endpoints).unwrap_or_default() }
}

/// Returns the link on which to forward a request to the first group, unless that is unreachable. Each
/// failure selects the next member.
pub(super) fn route_to_first(cx: &mut Context<'_>, failures: usize) -> Option<LinkRoute> {
    if cx.services.groups.is_cut_off || cx.services.groups.is_first_unreachable() {
        return None;
    }
    let first = first_group(cx)?;
    let endpoint = first.endpoints.iter().cycle().nth(failures)?.clone();
    let (sender, private) = link::key_pair(cx)?;
    Some(LinkRoute { endpoint, sender, private, recipient: first.key })
}

/// True if the group with this key may forward requests to this member. Like its tokens, they name any user.
pub(super) fn accepts_forwarded(cx: &Context<'_>, sender: GroupKey) -> bool {
    !cx.services.groups.is_cut_off
        && layout(cx).is_some_and(|layout| layout.live_groups().any(|group| group.key == sender))
}

/// Returns the key of the group with this coordinator, unless it was removed.
pub(super) fn key_of(cx: &Context<'_>, coordinator: NodeId) -> Option<GroupKey> {
    layout(cx)?.live_groups().find(|group| group.coordinator == coordinator).map(|group| group.key)
}

/// Returns the client URLs of this group's members, as far as they are known.
pub(super) fn endpoints(cx: &Context<'_>) -> Vec<String> {
    let members = cx.replica.process().members();
    members.iter().filter_map(|member| endpoint_of(cx, member)).take(CONTACT_ENDPOINTS_MAX).collect()
}

fn group_status(cx: &Context<'_>) -> Input {
    let is_full = cx.space_limit().is_some();
    // This member cannot measure the disks of the others, so it relies on their alarms.
    let is_short = is_full || !cx.state().alarms().is_empty();
    let room = if is_short { 0 } else { room_for_moves(cx) };
    Input::GroupStatus { endpoints: endpoints(cx), is_full, room }
}

/// Returns the size that moves may add, in bytes. They leave a tenth of the capacity to the group's clients.
fn room_for_moves(cx: &Context<'_>) -> u64 {
    let disk = &cx.services.maintenance.disk;
    let room = disk.room_bytes();
    room.saturating_sub(room.saturating_add(disk.measured.state_bytes) / 10)
}

fn endpoint_of(cx: &Context<'_>, member: &LogMember) -> Option<String> {
    let address = cx.env.client_address(member.id).or_else(|| cx.env.record(member)?.clients)?;
    Some(format!("{}://{address}", cx.config.client_scheme))
}

/// Returns the first group, if this is another one. Members that respond come first. Otherwise their order is
/// stable, and differs between members.
fn first_group(cx: &Context<'_>) -> Option<Group> {
    let mut first = layout(cx).filter(|_| is_further(cx))?.group(GroupId::FIRST)?.clone();
    let start = cx.config.id.0 as usize % first.endpoints.len().max(1);
    first.endpoints.rotate_left(start);
    first
        .endpoints
        .sort_by_key(|endpoint| cx.services.groups.first.get(endpoint).copied().unwrap_or_default());
    Some(first)
}

fn layout<'a>(cx: &'a Context<'_>) -> Option<&'a Layout> {
    Some(&cx.state().keyspaces().membership()?.layout)
}

/// True if this member's group was added, and was not removed.
pub(super) fn is_live(cx: &Context<'_>) -> bool {
    cx.state().keyspaces().membership().is_some_and(|it| it.is_live())
}

fn own_key(cx: &mut Context<'_>) -> Result<GroupKey, LinkError> {
    logins::issuer(cx).map(|issuer| GroupKey(issuer.public())).ok_or(LinkError::NoKey)
}
