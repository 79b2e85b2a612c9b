//! Rounds in which a member reads the clocks of all groups, and the status of the first one.
//!
//! [`synod_replica::clock`] compares the readings. This module decides which of them count: every member of
//! every live group is a witness, whether or not it responds, and a slow response counts as none.

use super::link::{LinkRequest, LinkResponse, Rpc};
use super::{endpoint_of, group_status, is_live, layout};
use crate::member::standing::{RefreshUsers, Silence, is_further};
use crate::member::{Context, Job, Notice};
use std::mem;
use std::task::{Poll, ready};
use std::time::Duration;
use synod_keyspaces::{GroupId, Membership};
use synod_protocols::Time;
use synod_replica::clock::{Clock, ClockNotice, ClockReading, ClockSample, ClockStatus, Witness};

/// Factor of the timeout after a round in which the first group was silent. A new link takes several round
/// trips.
const RECONNECT_FACTOR: u32 = 4;
/// Number of members beyond which other groups are skipped in most rounds, while the clock is checked.
const WITNESSES_MAX: usize = 9;
/// Number of rounds after which all members are asked in any case.
const FULL_ROUND_EVERY: u64 = 10;

/// Reads the wall clock, with the result of its comparison with all groups.
pub(in crate::member) fn read_clock(cx: &mut Context<'_>) -> ClockReading {
    let error = Duration::from_micros(layout(cx).map_or(0, |layout| layout.clock_error_us));
    let tolerance = cx.config.groups.clock_tolerance.unwrap_or(2 * error);
    let (now, wall) = cx.env.unchecked_clocks();
    cx.services.groups.clock.read(now, wall, tolerance)
}

/// The job that runs the rounds, while the cluster has several groups.
#[derive(Default)]
pub(super) struct Monitor {
    rounds: u64,
    stage: Stage,
}

#[derive(Default)]
enum Stage {
    #[default]
    Idle,
    Reading {
        asked: Time,
        peers: Vec<Peer>,
    },
    CopyingUsers {
        version: u64,
        refresh: RefreshUsers,
    },
    Paused(Time),
}

/// A member of any group, in one round.
struct Peer {
    endpoint: String,
    group: GroupId,
    is_in_own_group: bool,
    is_self: bool,
    rpc: Option<Rpc>,
    report: Option<Report>,
}

#[derive(Clone, Copy)]
struct Report {
    clock: ClockSample,
    users: u64,
    has_leader: bool,
}

impl Job for Monitor {
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        loop {
            let pause = Stage::Paused(cx.now + cx.config.groups.round_interval);
            let is_full_round = (self.rounds + 1).is_multiple_of(FULL_ROUND_EVERY);
            self.stage = match &mut self.stage {
                Stage::Idle => {
                    let Some(membership) = cx.state().keyspaces().division().cloned() else {
                        cx.services.groups.clock = Clock::default();
                        cx.wake_on_next_run();
                        return Poll::Pending;
                    };
                    Stage::Reading { asked: cx.now, peers: begin_round(cx, &membership, is_full_round) }
                }
                Stage::Reading { asked, peers } => {
                    ready!(collect_reports(cx, *asked, peers));
                    self.rounds += 1;
                    compare_clocks(cx, peers);
                    if is_full_round {
                        maybe_warn_unchecked(cx);
                    }
                    let status = group_status(cx);
                    cx.services.transactions.tell(cx.tasks, status);
                    match follow_first_group(cx, peers) {
                        Some(version) => Stage::CopyingUsers { version, refresh: RefreshUsers::default() },
                        None => pause,
                    }
                }
                Stage::CopyingUsers { version, refresh } => {
                    ready!(refresh.poll(cx));
                    let standing = &mut cx.kernel.standing;
                    standing.users_required = standing.users_required.max(*version);
                    pause
                }
                Stage::Paused(until) => {
                    ready!(cx.until(*until));
                    Stage::Idle
                }
            };
        }
    }
}

/// Sends the requests of a round, and returns the members of all groups, including this one.
fn begin_round(cx: &mut Context<'_>, membership: &Membership, is_full_round: bool) -> Vec<Peer> {
    let asks_all = read_clock(cx).status != ClockStatus::Checked || is_full_round;
    let factor = if cx.kernel.standing.silent_rounds() > 0 { RECONNECT_FACTOR } else { 1 };
    let timeout = cx.config.groups.clock_timeout * factor;
    let members = cx.replica.process().members();
    let own = members.iter().find(|it| it.id == cx.config.id).and_then(|it| endpoint_of(cx, it));

    let mut peers = Vec::new();
    for group in membership.layout.live_groups() {
        let is_in_own_group = group.id == membership.own;
        for endpoint in &group.endpoints {
            let is_self = is_in_own_group && own.as_ref() == Some(endpoint);
            let is_asked =
                asks_all || peers.len() < WITNESSES_MAX || is_in_own_group || group.id == GroupId::FIRST;
            let rpc = (is_asked && !is_self)
                .then(|| Rpc::send(cx, endpoint, Some(group.key), LinkRequest::Clock, timeout));
            peers.push(Peer {
                endpoint: endpoint.clone(),
                group: group.id,
                is_in_own_group,
                is_self,
                rpc,
                report: None,
            });
        }
    }
    peers
}

/// Notes each response as it arrives, and waits for the last one.
fn collect_reports(cx: &mut Context<'_>, asked: Time, peers: &mut [Peer]) -> Poll<()> {
    for peer in peers.iter_mut() {
        let Some(Poll::Ready(result)) = peer.rpc.as_ref().map(|rpc| rpc.poll(cx)) else { continue };
        peer.rpc = None;
        if matches!(result, Ok(LinkResponse::Fenced)) {
            super::recovery::on_fenced(cx);
        }
        if let Ok(LinkResponse::Clock { reading, users, has_leader }) = result {
            let (answered, _) = cx.env.unchecked_clocks();
            peer.report = Some(Report { clock: ClockSample { asked, answered, reading }, users, has_leader });
        }
    }
    if peers.iter().all(|peer| peer.rpc.is_none()) { Poll::Ready(()) } else { Poll::Pending }
}

fn compare_clocks(cx: &mut Context<'_>, peers: &[Peer]) {
    read_clock(cx);
    let timeout = cx.config.groups.clock_timeout;
    let clock = &mut cx.services.groups.clock;
    let witness = |peer: &Peer| {
        let timely = peer.report.map(|it| it.clock).filter(|it| it.answered.since(it.asked) <= timeout);
        Witness {
            sample: if peer.is_self { Some(clock.sample()) } else { timely },
            is_in_own_group: peer.is_in_own_group,
            breaks_ties: peer.group == GroupId::FIRST,
        }
    };
    let witnesses: Vec<Witness> = voters(peers).map(witness).collect();
    clock.compare(&witnesses);

    if let Some(notice) = clock.take_notice() {
        let text = format!("compared with all groups, {notice}");
        cx.notify(if notice == ClockNotice::Recovered { Notice::Info(text) } else { Notice::Warning(text) });
    }
}

/// Returns each member once for each of its votes. If one group has most of the members, the others get
/// additional votes until they have as many, so that its wrong clocks cannot outvote them.
fn voters(peers: &[Peer]) -> impl Iterator<Item = &Peer> {
    let groups = peers.chunk_by(|one, other| one.group == other.group);
    let largest = groups.max_by_key(|members| members.len()).unwrap_or_default();
    let others = peers.iter().filter(move |peer| peer.group != largest[0].group);
    peers.iter().chain(others.cycle().take((2 * largest.len()).saturating_sub(peers.len())))
}

fn maybe_warn_unchecked(cx: &mut Context<'_>) {
    if is_live(cx) && cx.services.groups.clock.status() == ClockStatus::Unchecked {
        let text = "this member cannot serve linearizable keyspaces until most members of all groups confirm \
                    its clock: check their clocks, and the connections to them";
        cx.notify(Notice::RepeatedWarning(text.to_owned()));
    }
}

/// Notes which members of the first group have responded. Returns the version of their users, if it is newer.
fn follow_first_group(cx: &mut Context<'_>, peers: &[Peer]) -> Option<u64> {
    if !is_further(cx) {
        return None;
    }
    let first = || peers.iter().filter(|peer| peer.group == GroupId::FIRST);
    let before = mem::take(&mut cx.kernel.standing.first);
    for Peer { endpoint, report, .. } in first() {
        let old = before.get(endpoint).copied().unwrap_or_default();
        let silence = Silence {
            unanswered: if report.is_some() { 0 } else { old.unanswered.saturating_add(1) },
            leaderless: if report.is_some_and(|it| it.has_leader) {
                0
            } else {
                old.leaderless.saturating_add(1)
            },
        };
        cx.kernel.standing.first.insert(endpoint.clone(), silence);
    }
    first().filter_map(|peer| Some(peer.report?.users)).max().filter(|it| *it > cx.state().users().version())
}
