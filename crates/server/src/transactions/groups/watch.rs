//! The task with which each member reads other members' clocks, and follows the first group's users.

use super::super::host::Event;
use super::super::{Transactions, endpoints};
use super::link::{Caller, Question, Reply, ask_first};
use super::{copy_users, read_clock};
use crate::host::Member;
use crate::host::groups::{Silence, first_group, is_outside_first};
use crate::host::health::is_out_of_space;
use futures_util::future::{LocalBoxFuture, join_all};
use std::rc::Rc;
use std::time::Duration;
use synod_keyspaces::transactions::Input;
use synod_keyspaces::{GroupId, GroupKey};
use synod_replica::clock::{Clock, ClockNotice, ClockSample, ClockStatus, Witness};
use synod_runtime::os::clock;
use tokio::time::{sleep, timeout};

/// Pause between two rounds.
const INTERVAL: Duration = Duration::from_secs(1);

/// Interval at which the only group of a cluster checks if it still is.
const IDLE_INTERVAL: Duration = Duration::from_millis(250);

/// Time in which a member must answer. A slower reading would say little.
const CLOCK_WAIT: Duration = Duration::from_millis(500);

/// The same after a round in which the first group was silent. A new connection takes several round trips.
const RECONNECT_WAIT: Duration = Duration::from_secs(2);

/// Number of members from which on other groups are skipped in most rounds, while the clock is checked.
const WITNESSES_MAX: usize = 9;

/// Number of rounds after which all members are asked in any case.
const FULL_ROUND_EVERY: u64 = 10;

/// Time in which the first group must send its users, and in which this group must store them.
const USERS_WAIT: Duration = Duration::from_secs(1);

/// A member of any group.
struct Peer {
    endpoint: String,
    key: GroupKey,
    group: GroupId,
    is_in_own_group: bool,
}

/// The answer of a member in one round.
struct Reading<'a> {
    endpoint: &'a str,
    clock: ClockSample,
    users: u64,
    has_leader: bool,
}

/// Runs for as long as the member does.
pub(crate) async fn watch(transactions: Transactions) {
    let member = &transactions.member;
    let caller = &Caller::new();
    let mut round: u64 = 0;
    while !member.is_stopping() {
        let Some(peers) = peers(member) else {
            member.service_mut().groups.clock = Clock::default();
            sleep(IDLE_INTERVAL).await;
            continue;
        };
        round += 1;
        let is_full_round = round.is_multiple_of(FULL_ROUND_EVERY);
        let asks_all = is_full_round || read_clock(member).status != ClockStatus::Checked;
        let chosen = peers.iter().enumerate().filter(|(place, peer)| {
            asks_all || *place < WITNESSES_MAX || peer.is_in_own_group || peer.group == GroupId::FIRST
        });
        let was_silent = member.service().groups.first.values().min().is_some_and(|best| best.unanswered > 0);
        let wait = if was_silent { RECONNECT_WAIT } else { CLOCK_WAIT };
        let readings = chosen.map(|(_, Peer { endpoint, key, .. })| async move {
            let asked = clock::now();
            let reply = caller.ask(member, (endpoint, *key), &Question::Clock, wait).await;
            let Ok(Reply::Clock { reading, users, has_leader }) = reply else { return None };
            let clock = ClockSample { asked, answered: clock::now(), reading };
            Some(Reading { endpoint, clock, users, has_leader })
        });
        let readings: Vec<_> = join_all(readings).await.into_iter().flatten().collect();
        compare_clocks(member, &peers, &readings);
        if is_full_round {
            maybe_log_unchecked(member);
        }
        let surroundings =
            Input::GroupStatus { endpoints: endpoints(member), is_full: is_out_of_space(member) };
        transactions.mailbox.send(Event::Group(surroundings));
        count_silence(member, &readings);
        let users = readings.iter().map(|reading| reading.users).max().unwrap_or_default();
        if is_outside_first(member) && users > member.state().users().version() {
            refresh_users(member).await;
            // If that has failed, this member permits nothing from now on.
            let status = &mut member.service_mut().groups;
            status.users = status.users.max(users);
        }
        sleep(INTERVAL).await;
    }
}

/// Copies the first group's users if they have changed. Gives up soon.
pub(crate) fn refresh_users(member: &Member) -> LocalBoxFuture<'_, ()> {
    Box::pin(async move {
        // One at a time, so that many logins after a change cause one log entry.
        let lock = Rc::clone(&member.service().groups.users_lock);
        let Ok(_turn) = timeout(USERS_WAIT, lock.lock()).await else { return };
        let question = Question::Users { known: member.state().users().version() };
        if let Ok(Ok(Reply::Users { entry: Some(entry) })) =
            timeout(USERS_WAIT, ask_first(member, &question, USERS_WAIT)).await
            && let Ok(Ok(Err(why))) = timeout(USERS_WAIT, copy_users(member, entry)).await
        {
            member.log_once(
                member.id,
                format!("this group sends all clients to the first group, because {why}"),
            );
        }
    })
}

/// Returns the members of all groups, including this one; `None` if there is only one group.
fn peers(member: &Member) -> Option<Vec<Peer>> {
    let state = member.state();
    let membership = state.keyspaces().division()?;
    let peers = membership.layout.live_groups().flat_map(|group| {
        group.endpoints.iter().map(|endpoint| Peer {
            endpoint: endpoint.clone(),
            key: group.key,
            group: group.id,
            is_in_own_group: group.id == membership.own,
        })
    });
    Some(peers.collect())
}

fn compare_clocks(member: &Member, peers: &[Peer], readings: &[Reading<'_>]) {
    let own_address =
        member.member_infos().into_iter().find(|it| it.id == member.id).and_then(|it| it.clients);
    let own_endpoint = own_address.map(|address| format!("{}://{address}", member.config.client_scheme()));
    read_clock(member);
    let clock = &mut member.service_mut().groups.clock;
    let witness = |peer: &Peer| {
        let sample = if peer.is_in_own_group && own_endpoint.as_ref() == Some(&peer.endpoint) {
            Some(clock.sample())
        } else {
            let sample = readings.iter().find(|it| it.endpoint == peer.endpoint).map(|it| it.clock);
            sample.filter(|it| it.answered.since(it.asked) <= CLOCK_WAIT)
        };
        Witness { sample, is_in_own_group: peer.is_in_own_group, breaks_ties: peer.group == GroupId::FIRST }
    };
    let witnesses: Vec<Witness> = peers.iter().map(witness).collect();
    clock.compare(&witnesses);
    match clock.take_notice() {
        Some(notice @ ClockNotice::Recovered) => tracing::info!("compared with all groups, {notice}"),
        Some(notice) => tracing::warn!("compared with all groups, {notice}"),
        None => {}
    }
}

fn maybe_log_unchecked(member: &Member) {
    let is_live = member.state().keyspaces().membership().is_some_and(|it| it.is_live());
    if is_live && read_clock(member).status == ClockStatus::Unchecked {
        let line = "this member cannot serve linearizable keyspaces until most members of all groups confirm \
                    its clock: check their clocks, and the connections to them";
        member.log_once(member.id, line.to_owned());
    }
}

fn count_silence(member: &Member, readings: &[Reading<'_>]) {
    let Some((endpoints, _)) = first_group(member) else { return };
    let first = &mut member.service_mut().groups.first;
    first.retain(|known, _| endpoints.contains(known));
    for endpoint in endpoints {
        let reading = readings.iter().find(|reading| reading.endpoint == endpoint);
        let Silence { unanswered, leaderless } = first.entry(endpoint).or_default();
        *unanswered = if reading.is_some() { 0 } else { unanswered.saturating_add(1) };
        *leaderless = if reading.is_some_and(|it| it.has_leader) { 0 } else { leaderless.saturating_add(1) };
    }
}
