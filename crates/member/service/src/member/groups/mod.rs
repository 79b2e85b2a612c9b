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
pub use users::UsersCopy;
pub(super) use users::copy_users;

use super::standing::{first_group, layout};
use super::tasks::Tasks;
use super::{Context, logins};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::time::Duration;
use synod_keyspaces::transactions::Input;
use synod_keyspaces::{CONTACT_ENDPOINTS_MAX, GroupId, GroupKey};
use synod_protocols::log::Member as LogMember;
use synod_replica::clock::Clock;

/// A change of the layout on its way into the log.
type LayoutTicket = super::Ticket<Result<(), synod_keyspaces::LayoutError>>;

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

/// A member's knowledge about the other groups.
#[derive(Default)]
pub struct Groups {
    clock: Clock,
    /// The health of this group, as the members of other groups get it.
    pub(super) health: Bytes,
    readers: reads::Readers,
    queues: BTreeMap<GroupId, delivery::Queue>,
    /// See [`Input::CutGroups`](super::Input::CutGroups).
    pub(super) is_cut_off: bool,
    /// The reasons why the last round of this group's recovery has not ended it.
    pub(super) recovery_obstacles: Vec<String>,
}

impl Groups {
    pub(super) fn start(health: Bytes, tasks: &mut Tasks) -> Groups {
        tasks.spawn(clocks::Monitor::default());
        tasks.spawn(recovery::Reconciler::default());
        Groups { health, ..Groups::default() }
    }

    /// Returns the wall clock, as compared with the members of all groups.
    pub fn clock(&self) -> Clock {
        self.clock
    }
}

/// Returns the link on which to forward a request to the first group, unless that is unreachable. Each
/// failure selects the next member.
pub(super) fn route_to_first(cx: &mut Context<'_>, failures: usize) -> Option<LinkRoute> {
    if cx.services.groups.is_cut_off || cx.kernel.standing.is_first_unreachable() {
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
    let disk = &cx.kernel.space.disk;
    let room = disk.room_bytes();
    room.saturating_sub(room.saturating_add(disk.measured.state_bytes) / 10)
}

fn endpoint_of(cx: &Context<'_>, member: &LogMember) -> Option<String> {
    let address = cx.env.client_address(member.id).or_else(|| cx.env.record(member)?.clients)?;
    Some(format!("{}://{address}", cx.config.client_scheme))
}

/// True if this member's group was added, and was not removed.
pub(super) fn is_live(cx: &Context<'_>) -> bool {
    cx.state().keyspaces().membership().is_some_and(|it| it.is_live())
}

fn own_key(cx: &mut Context<'_>) -> Result<GroupKey, LinkError> {
    logins::issuer(cx).map(|issuer| GroupKey(issuer.public())).ok_or(LinkError::NoKey)
}
