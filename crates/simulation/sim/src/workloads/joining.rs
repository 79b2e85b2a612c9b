//! An operator who adds the groups to the cluster, and clients that try to use them too early.
//!
//! - A group accepts no invitation with a wrong secret.
//! - It serves nobody before the first group has added it, and never writes etcd's keys.
//! - If authentication was enabled before it was invited, it never serves a client without a login.
//! - After the faults, all groups have joined, and have the first group's users.
//! - A group learns that it was added, even if it was removed in the meantime.

use super::http::{Answer, Request};
use super::{MS, ranges, rng_of, setup};
use crate::cluster::settings::{GROUP_SECRET, endpoint, endpoints};
use crate::cluster::{Cluster, Output, Workload, etcd_call, etcd_result, root};
use crate::report::situations::situations;
use crate::script::dice::pick;
use crate::script::{Api, Script};
use std::collections::BTreeMap;
use std::time::Duration;
use synod_api::groups::AddGroup;
use synod_etcd::proto::etcdserverpb::{HashKvRequest, PutRequest};
use synod_keyspaces::{GroupId, GroupState};
use synod_protocols::Rng;
use synod_service::member::standing::GroupRejection;
use synod_service::member::{self, Caller, Rejection, TaskId};

situations! {
    /// Situations of groups that join.
    ALL {
        WRONG_SECRET = "invitation with a wrong secret refused",
        JOIN_RESUMED = "interrupted join resumed",
        WAITING = "group refused a client before it had joined",
        SERVED = "group served a client after it had joined",
        STRANGER_REFUSED = "additional group refused a client without a login",
        REMOVED_UNAWARE = "group removed before it learned that it was added",
    }
}

/// Interval between two requests, and the longer one once all groups have joined.
const INTERVAL: u64 = 10 * MS;
const LATER_INTERVAL: u64 = 40 * MS;
/// Downtime of a group that the operator removes at once.
const DOWNTIME: u64 = 1_500 * MS;

pub(crate) struct Joining {
    rng: Rng,
    clock_error: Duration,
    /// True if the operator first waits for authentication.
    waits_for_users: bool,
    /// Number of groups in the newest layout.
    joined: u8,
    /// The groups that were sent the right secret, each with true if authentication was enabled by then.
    invited: BTreeMap<u8, bool>,
    calls: BTreeMap<TaskId, Purpose>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Purpose {
    Add,
    AddWithWrongSecret,
    Remove,
    Read,
    AnonymousRead,
    Write,
}

impl Joining {
    pub(crate) fn new(script: &Script, clock_error: Duration) -> Joining {
        let mut rng = rng_of(script, Api::Ranges, 2);
        let waits_for_users = script.users > 0 && rng.chance(2, 3);
        Joining {
            rng,
            clock_error,
            waits_for_users,
            joined: 1,
            invited: BTreeMap::new(),
            calls: BTreeMap::new(),
        }
    }

    fn add_next(&mut self, cluster: &mut Cluster<'_>) {
        let group = self.joined;
        let has_users = cluster.state_of(0).is_some_and(|state| state.users().is_enabled());
        let is_early =
            self.waits_for_users && !has_users || self.invited.is_empty() && !ranges::may_grow(cluster);
        let is_busy = self.calls.values().any(|it| matches!(it, Purpose::Add | Purpose::AddWithWrongSecret));
        if is_busy || is_early && !cluster.is_settling {
            return;
        }

        let is_wrong = !self.invited.contains_key(&group) && self.rng.chance(1, 3);
        // All initial members may have been removed by now.
        let current: Vec<String> = cluster.known_members(group).into_iter().map(endpoint).collect();
        let add = AddGroup {
            members: if current.is_empty() { endpoints(cluster.run.script, group) } else { current },
            clock_error_max_us: Some(self.clock_error.as_micros() as u64),
            secret: Some(if is_wrong { GROUP_SECRET.to_uppercase() } else { GROUP_SECRET.to_owned() }),
        };
        let Some(call) = Request::post("/v1/groups", &add).send_to_leader(cluster, 0) else { return };
        self.calls.insert(call, if is_wrong { Purpose::AddWithWrongSecret } else { Purpose::Add });
        if !is_wrong {
            self.invited.entry(group).or_insert(has_users);
        }
        if cluster.state_of(group).is_some_and(|state| state.keyspaces().membership().is_some()) {
            cluster.run.reach(JOIN_RESUMED);
        }
    }

    /// Crashes the third group at the moment at which it is added, and removes it. Random faults rarely keep
    /// the layout from a group for that long.
    fn maybe_remove_at_once(&mut self, cluster: &mut Cluster<'_>) {
        let script = cluster.run.script;
        let may_remove = self.joined == 3 && script.apis.contains(&Api::Ranges);
        if !may_remove || !script.has_crashes() || !cluster.has_faults() || !self.rng.chance(1, 4) {
            return;
        }

        for member in cluster.known_members(2) {
            cluster.crash_later(member, 0, DOWNTIME);
        }
        let call = Request::new("DELETE", "/v1/groups/3").send_to_leader(cluster, 0);
        self.calls.extend(call.map(|call| (call, Purpose::Remove)));
    }

    fn probe(&mut self, cluster: &mut Cluster<'_>, member: u8, purpose: Purpose) {
        let request = match purpose {
            Purpose::Write => etcd_call(
                "/etcdserverpb.KV/Put",
                &PutRequest { key: "stray".into(), ..PutRequest::default() },
            ),
            _ => etcd_call("/etcdserverpb.Maintenance/HashKV", &HashKvRequest::default()),
        };
        let caller = if purpose == Purpose::AnonymousRead { Caller::default() } else { root() };
        self.calls.insert(cluster.call(member, caller, member::Request::Etcd(request)), purpose);
    }

    fn on_success(&self, cluster: &mut Cluster<'_>, member: u8, purpose: Purpose) {
        let group = cluster.node(member).group;
        let what = match purpose {
            _ if group >= self.joined => "served a client before its group was added",
            Purpose::Write => "wrote a key that belongs to the first group",
            Purpose::AnonymousRead if self.invited[&group] => "served a client without a login",
            _ => return cluster.run.reach(SERVED),
        };
        cluster.violation("joining", format!("n{} {what}", member + 1));
    }
}

impl Workload for Joining {
    fn begin(&mut self, cluster: &mut Cluster<'_>) {
        cluster.set_alarm(INTERVAL, 0);
    }

    fn on_alarm(&mut self, cluster: &mut Cluster<'_>, _: u32) {
        let groups = cluster.run.script.groups;
        cluster.set_alarm(
            if self.joined < groups && !cluster.is_settling { INTERVAL } else { LATER_INTERVAL },
            0,
        );
        if self.joined < groups {
            self.add_next(cluster);
        }

        let group = self.rng.between(1, u64::from(groups) - 1) as u8;
        if let Some(member) = cluster.any_member(group, &mut self.rng).filter(|_| !cluster.is_settling) {
            let purpose = pick(
                &mut self.rng,
                &[Purpose::Read, Purpose::AnonymousRead, Purpose::AnonymousRead, Purpose::Write],
            );
            self.probe(cluster, member, purpose);
        }
    }

    fn on_output(&mut self, cluster: &mut Cluster<'_>, member: u8, call: TaskId, output: Output) {
        if matches!(output, Output::Part(_)) {
            return;
        }
        match (self.calls.remove(&call).expect("a call ends once"), output) {
            (purpose @ (Purpose::Add | Purpose::AddWithWrongSecret | Purpose::Remove), output) => {
                let answer = Answer::receive(cluster, call, output);
                if purpose == Purpose::AddWithWrongSecret
                    && matches!(answer, Answer::Refused(error) if error.message.contains("secret"))
                {
                    cluster.run.reach(WRONG_SECRET);
                }
            }
            (_, Output::End(Err(Rejection::Group(GroupRejection::Waiting)))) => cluster.run.reach(WAITING),
            (Purpose::AnonymousRead, Output::End(Err(Rejection::Access(_)))) => {
                cluster.run.reach(STRANGER_REFUSED)
            }
            (purpose, Output::End(result)) => {
                let response = etcd_result(result);
                if response.is_ok() {
                    self.on_success(cluster, member, purpose);
                }
            }
            _ => {}
        }
    }

    fn on_applied(&mut self, cluster: &mut Cluster<'_>, member: u8) {
        let node = cluster.node(member);
        let Some(membership) = node.replica().and_then(|it| it.machine().keyspaces().membership()) else {
            return;
        };
        if node.group == 0 {
            let groups = membership.layout.groups.len() as u8;
            if groups > self.joined {
                self.joined = groups;
                self.maybe_remove_at_once(cluster);
            }
        } else if !self.invited.contains_key(&node.group) {
            cluster.violation(
                "joining",
                format!("n{} has accepted an invitation with a wrong secret", member + 1),
            );
        } else if membership.own == GroupId(0) && is_removed(cluster, node.group) {
            cluster.run.reach(REMOVED_UNAWARE);
        }
    }

    fn unfinished(&mut self, cluster: &mut Cluster<'_>) -> Option<String> {
        if self.joined < cluster.run.script.groups {
            return Some(format!("group {} has not joined", self.joined + 1));
        }
        let own_id = |group| Some(cluster.state_of(group)?.keyspaces().membership()?.own);
        if let Some(group) = (1..self.joined).find(|group| own_id(*group) == Some(GroupId(0))) {
            return Some(format!("group {} does not know that it was added", group + 1));
        }
        let users = |group| cluster.state_of(group).map(|state| state.users().version());
        let stale =
            setup::layout(cluster)?.live_groups().find(|group| users(group.id.0 as u8 - 1) != users(0))?;
        Some(format!("{} lacks the first group's users", stale.id))
    }
}

fn is_removed(cluster: &Cluster<'_>, group: u8) -> bool {
    let entry = setup::layout(cluster).and_then(|layout| layout.group(GroupId(u64::from(group) + 1)));
    entry.is_some_and(|it| it.state == GroupState::Removed)
}
