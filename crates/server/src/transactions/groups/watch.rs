//! The task with which each member reads other members' clocks, and follows the first group's users.

use super::super::host::Event;
use super::super::{Transactions, endpoints};
use super::link::{Caller, Question, Reply};
use crate::etcd::Member;
use crate::etcd::disk_alarm::is_out_of_space;
use crate::etcd::groups::{first_group, lacks_users};
use futures_util::future::join_all;
use std::time::Duration;
use synod_keyspaces::Secret;
use synod_keyspaces::transactions::Input;
use synod_keyspaces::transactions::groups::ClockSample;
use synod_protocols::log::Role;
use synod_runtime::os::clock;
use tokio::time::sleep;

/// Pause between two rounds.
const INTERVAL: Duration = Duration::from_secs(1);

/// Interval at which the only group of a cluster checks if it still is.
const IDLE_INTERVAL: Duration = Duration::from_millis(250);

/// Time in which a member must answer. A slower reading would say little.
const CLOCK_WAIT: Duration = Duration::from_millis(500);

/// Number of members from which on the clocks of further groups are not read.
const WITNESSES_MAX: usize = 9;

/// Runs for as long as the member does.
pub(crate) async fn watch(transactions: Transactions) {
    let (member, caller) = (&transactions.member, &Caller::new());
    while !member.is_stopping() {
        let Some((witnesses, secret)) = witnesses(member) else {
            sleep(IDLE_INTERVAL).await;
            continue;
        };
        let readings = witnesses.iter().map(|endpoint| async move {
            let asked = clock::now();
            let reply = caller.ask((endpoint, secret), &Question::Clock, CLOCK_WAIT).await;
            let Ok(Reply::Clock { wall_us, users }) = reply else { return None };
            Some((
                ClockSample { asked, answered: clock::now(), wall: Duration::from_micros(wall_us) },
                (users, endpoint),
            ))
        });
        let (clocks, users): (Vec<_>, Vec<_>) = join_all(readings).await.into_iter().flatten().unzip();
        let surroundings =
            Input::Surroundings { clocks, endpoints: endpoints(member), is_full: is_out_of_space(member) };
        transactions.mailbox.send(Event::Group(surroundings));
        if let Some((version, endpoint)) =
            users.into_iter().max().filter(|it| it.0 > 0 && first_group(member).is_some())
        {
            follow_users(&transactions, caller, (endpoint, secret), version).await;
        }
        sleep(INTERVAL).await;
    }
}

/// Returns the members of the first group, of this one, and of some others.
fn witnesses(member: &Member) -> Option<(Vec<String>, Secret)> {
    let (state, mut witnesses) = (member.state(), Vec::new());
    let membership = state.keyspaces().division()?;
    for group in membership.layout.live_groups() {
        if witnesses.len() < WITNESSES_MAX || group.id == membership.own {
            witnesses.extend(group.endpoints.iter().cloned());
        }
    }
    Some((witnesses, membership.layout.secret))
}

async fn follow_users(transactions: &Transactions, caller: &Caller, first: (&str, Secret), version: u64) {
    let member = &transactions.member;
    let is_new = {
        let status = &mut member.service_mut().groups;
        status.first_endpoint = Some(first.0.to_owned());
        let highest = status.users.max(version);
        std::mem::replace(&mut status.users, highest) < version
    };
    if lacks_users(member)
        && member.log_status().role == Role::Leader
        && let Ok(Reply::Users { entry }) = caller.ask(first, &Question::Users, INTERVAL).await
        && let Ok(Err(why)) = transactions.copy_users(entry).await
        && is_new
    {
        tracing::warn!("this group sends all clients to the first group, because {why}");
    }
}
