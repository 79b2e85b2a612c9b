//! The task with which each member reads other members' clocks, and follows the first group's users.

use super::super::host::Event;
use super::super::{Transactions, endpoints};
use super::link::{Caller, Question, Reply, ask_first};
use super::{copy_users, wall_clock};
use crate::etcd::Member;
use crate::etcd::disk_alarm::is_out_of_space;
use crate::etcd::groups::{Silence, first_group, is_outside_first};
use futures_util::future::{LocalBoxFuture, join_all};
use std::rc::Rc;
use std::time::Duration;
use synod_keyspaces::GroupKey;
use synod_keyspaces::transactions::Input;
use synod_keyspaces::transactions::groups::ClockSample;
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

/// Number of members from which on the clocks of further groups are not read.
const WITNESSES_MAX: usize = 9;

/// Time in which the first group must send its users, and in which this group must store them.
const USERS_WAIT: Duration = Duration::from_secs(1);

/// The answer of a member in one round.
struct Reading<'a> {
    endpoint: &'a str,
    clock: ClockSample,
    users: u64,
    has_leader: bool,
}

/// Runs for as long as the member does.
pub(crate) async fn watch(transactions: Transactions) {
    let (member, caller) = (&transactions.member, &Caller::new());
    let mut last_clocks: Vec<ClockSample> = Vec::new();
    while !member.is_stopping() {
        let Some(witnesses) = witnesses(member) else {
            sleep(IDLE_INTERVAL).await;
            continue;
        };
        let was_live = member.state().keyspaces().membership().is_some_and(|it| it.is_live());
        let was_silent = member.service().groups.first.values().min().is_some_and(|best| best.unanswered > 0);
        let wait = if was_silent { RECONNECT_WAIT } else { CLOCK_WAIT };
        let readings = witnesses.iter().map(|(endpoint, key)| async move {
            let asked = clock::now();
            let reply = caller.ask(member, (endpoint, *key), &Question::Clock, wait).await;
            let Ok(Reply::Clock { wall_us, users, has_leader }) = reply else { return None };
            let clock = ClockSample { asked, answered: clock::now(), wall: Duration::from_micros(wall_us) };
            Some(Reading { endpoint, clock, users, has_leader })
        });
        let readings: Vec<_> = join_all(readings).await.into_iter().flatten().collect();
        let mut clocks: Vec<_> = readings.iter().map(|reading| reading.clock).collect();
        clocks.retain(|it| !was_silent || it.answered.since(it.asked) <= CLOCK_WAIT);
        let offset = offset_seconds(member, &clocks);
        member.service_mut().groups.stats.clock_offset_seconds = offset;
        // A clock without readings is trusted, also after a jump. So a silent round keeps the last ones, and
        // a joining group, which nobody answers yet, waits for its first ones.
        if !clocks.is_empty() {
            last_clocks = clocks;
        }
        if was_live || !last_clocks.is_empty() {
            let (clocks, is_full) = (last_clocks.clone(), is_out_of_space(member));
            let surroundings = Input::Surroundings { clocks, endpoints: endpoints(member), is_full };
            transactions.mailbox.send(Event::Group(surroundings));
        }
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

/// Returns the members of the first group, of this one, and of some others.
fn witnesses(member: &Member) -> Option<Vec<(String, GroupKey)>> {
    let (state, mut witnesses) = (member.state(), Vec::new());
    let membership = state.keyspaces().division()?;
    for group in membership.layout.live_groups() {
        if witnesses.len() < WITNESSES_MAX || group.id == membership.own {
            witnesses.extend(group.endpoints.iter().map(|endpoint| (endpoint.clone(), group.key)));
        }
    }
    Some(witnesses)
}

/// Returns the median of the times by which this member's clock is certainly ahead of the others.
fn offset_seconds(member: &Member, samples: &[ClockSample]) -> f64 {
    let (now, own) = (clock::now(), wall_clock(member).as_secs_f64());
    let offset = |it: &ClockSample| {
        let [low, high] = [it.answered, it.asked].map(|then| (it.wall + now.since(then)).as_secs_f64());
        own - own.max(low).min(high)
    };
    let mut offsets: Vec<f64> = samples.iter().map(offset).collect();
    offsets.sort_by(f64::total_cmp);
    offsets.get(offsets.len() / 2).copied().unwrap_or_default()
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
