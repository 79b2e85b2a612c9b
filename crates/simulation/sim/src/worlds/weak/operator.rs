//! The operator of causal and eventual members: adds, removes and replaces them, as the documentation
//! recommends.
//!
//! The decisions are the server's own ([`synod_keyspaces::weak`]). A member checks a removal with the digests
//! that it has received, and each complete replica makes its roster follow the committed membership. Only the
//! log is not simulated here: a change is committed at once, and each member applies it a little later.
//!
//! The machine of a removed member is switched off. So data that no other member has is really lost.

use super::member::Member;
use super::world::{Alarm, Replicas};
use super::{FOUNDERS_REPLACED, LAST_REPLICA_KEPT, REMOVAL_FORCED};
use crate::engine::Machines as _;
use crate::engine::hosts::index;
use crate::script::swarm::{Fault, Faults};
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;
use synod_keyspaces::weak::{DIGESTS_WAIT_MAX, Loss, UPDATES_WAIT_MAX, keepers, roster_changes};
use synod_protocols::log::{MemberIds, Ticket};
use synod_protocols::weak::CausalContext;
use synod_protocols::{NodeId, Rng, Time};

/// Interval at which the operator continues, and members follow the membership.
const EVERY: Duration = Duration::from_millis(50);
/// Time for which half of the removed members keep running. The others are switched off at once.
const LINGER: Duration = Duration::from_millis(300);
/// Maximum time between the addition of a founder's successor and its start, in milliseconds.
const START_MS_MAX: u64 = 1_500;
/// Maximum age of a digest when it arrives, without faults.
const DIGEST_AGE_MAX: Duration = Duration::from_millis(100);

/// The membership, and the changes in progress.
pub(super) struct Operator {
    rng: Rng,
    /// The committed membership.
    pub(super) committed: MemberIds,
    /// The membership that each member has applied. Empty before the first change.
    applied: BTreeMap<NodeId, MemberIds>,
    /// Members to remove once others keep their data, in order.
    leaving: VecDeque<NodeId>,
    /// The check for the first of them.
    check: Option<Check>,
    /// Removed members, each with the time from which on the writes that it has acknowledged may be lost.
    pub(super) removed: BTreeMap<NodeId, Time>,
    is_active: bool,
}

/// The check of a removal.
struct Check {
    /// The member that has received the request.
    at: NodeId,
    since: Time,
    /// The updates that others must keep, and the end of the wait for them. `None` until the digests are in.
    known: Option<(CausalContext, Time)>,
}

impl Operator {
    pub(super) fn new(founders: u64, seed: u64) -> Operator {
        Operator {
            rng: Rng::new(seed ^ 0x09e2),
            committed: MemberIds { present: (1..=founders).map(NodeId).collect(), highest: NodeId(founders) },
            applied: BTreeMap::new(),
            leaving: VecDeque::new(),
            check: None,
            removed: BTreeMap::new(),
            is_active: false,
        }
    }
}

impl<M: Member> Replicas<'_, M> {
    /// Adds a member, and starts it after `delay`.
    pub(super) fn add_member(&mut self, delay: Duration) {
        // Only lying disks need more machines than there are: new members lose their data as well.
        if !self.hosts.has_capacity() {
            return;
        }
        let id = NodeId(self.operator.committed.highest.0 + 1);
        self.install(id, true);
        self.as_machines().fault_text("add", None, None, format!("{id} joins"));
        self.operator.committed.present.push(id);
        self.operator.committed.highest = id;
        self.on_committed();
        self.hosts.alarm(self.hosts.now() + delay, Alarm::Start(id));
    }

    /// Removes a member as soon as others keep its data.
    pub(super) fn request_removal(&mut self, id: NodeId) {
        self.operator.leaving.push_back(id);
        self.activate();
    }

    /// Adds a successor for each founder, and asks for the removal of all founders at once.
    pub(super) fn replace_founders(&mut self) {
        let delay = Duration::from_millis(self.operator.rng.below(START_MS_MAX));
        for founder in (1..=self.scenario.members).map(NodeId) {
            self.add_member(delay);
            self.request_removal(founder);
        }
    }

    /// Replaces a member by force if its disk is damaged.
    pub(super) fn maybe_replace_damaged(&mut self, id: NodeId) {
        let is_present = self.operator.committed.present.contains(&id);
        if is_present && self.hosts.machine(id).is_damaged() && self.hosts.has_capacity() {
            self.hosts.run.reach(REMOVAL_FORCED);
            self.add_member(Duration::ZERO);
            self.remove_member(id, Time::ZERO);
        }
    }

    /// Switches the machine of a removed member off for good.
    pub(super) fn retire(&mut self, id: NodeId) {
        self.hosts.machine_mut(id).start_mut().into_iter().for_each(|start| start.is_retired = true);
        self.as_machines().crash_if_up(index(id));
    }

    /// Continues all changes.
    pub(super) fn operate(&mut self) {
        self.hosts.ids().for_each(|id| self.follow_membership(id));
        self.continue_removal();
        self.hosts.alarm(self.hosts.now() + EVERY, Alarm::Operate);
    }

    /// True if all changes are complete: the members are those of each roster, and all take part.
    pub(super) fn are_changes_complete(&self) -> bool {
        let Operator { committed, leaving, is_active, .. } = &self.operator;
        let has_followed = |id: &NodeId| {
            let roster = self.hosts.machine(*id).weak().map(|(replica, _)| replica.roster());
            roster.is_some_and(|roster| roster.members.iter().eq(&committed.present))
        };
        !is_active
            || (leaving.is_empty()
                && self.members_at_rest() == committed.present
                && committed.present.iter().all(has_followed))
    }

    fn activate(&mut self) {
        if !std::mem::replace(&mut self.operator.is_active, true) {
            self.hosts.alarm(self.hosts.now(), Alarm::Operate);
        }
    }

    /// Gives the members that have joined the addresses of the current ones, for their next start.
    fn on_committed(&mut self) {
        let present = &self.operator.committed.present;
        for id in present.iter().filter(|id| id.0 > self.scenario.members) {
            let Some(start) = self.hosts.machine_mut(*id).start_mut() else { continue };
            start.peers = present.iter().copied().filter(|peer| peer != id).collect();
        }
        self.activate();
    }

    fn remove_member(&mut self, id: NodeId, lost_since: Time) {
        self.as_machines().fault_text("remove", None, None, format!("{id} is removed"));
        let Operator { rng, committed, removed, .. } = &mut self.operator;
        committed.present.retain(|other| *other != id);
        removed.insert(id, lost_since);
        let linger = if rng.chance(1, 2) { LINGER } else { Duration::ZERO };
        let oldest = committed.present[0];
        let newest = committed.present[committed.present.len() - 1];
        if id.0 <= self.scenario.members && oldest.0 > self.scenario.members {
            self.hosts.run.reach(FOUNDERS_REPLACED);
        }
        self.hosts.alarm(self.hosts.now() + linger, Alarm::Retire(id));
        self.move_sessions(id, newest);
        self.on_committed();
    }

    /// Lets a member apply the membership, sooner or later, and change its roster accordingly.
    fn follow_membership(&mut self, id: NodeId) {
        let Operator { rng, committed, applied, .. } = &mut self.operator;
        if rng.chance(1, 2) {
            applied.insert(id, committed.clone());
        }
        let replica = self.hosts.machine(id).weak().filter(|_| self.hosts.is_awake(id));
        let (Some((replica, _)), Some(applied)) = (replica, self.operator.applied.get(&id)) else { return };
        if replica.is_complete() {
            let is_connected = |peer| self.is_connected(id, peer);
            for request in roster_changes(replica.roster(), applied, is_connected, Ticket(0)) {
                self.request(id, request);
            }
        }
    }

    fn continue_removal(&mut self) {
        let Some(leaving) = self.operator.leaving.front().copied() else { return };
        let now = self.hosts.now();
        let present = self.operator.committed.present.clone();
        if !present.contains(&leaving) || present.len() == 1 {
            self.operator.leaving.pop_front();
            self.operator.check = None;
            return;
        }
        let mut check = self.operator.check.take().unwrap_or_else(|| {
            let at = present[self.operator.rng.below(present.len() as u64) as usize];
            Check { at, since: now, known: None }
        });
        // The operator repeats its request at another member if this one does not answer.
        let asked = self.hosts.machine(check.at).weak().filter(|_| self.hosts.is_awake(check.at));
        let Some((replica, digests)) = asked else { return };
        let peers = present.iter().copied().filter(|id| *id != check.at && self.is_connected(check.at, *id));
        let are_digests_in = digests.has_all(peers, check.since) || now >= check.since + DIGESTS_WAIT_MAX;
        if check.known.is_none() && are_digests_in {
            check.known = Some((digests.known(check.at, replica, leaving), now + UPDATES_WAIT_MAX));
        }
        if let Some((known, until)) = &check.known {
            let mut reports = digests.reports(check.at, replica, check.since);
            reports.retain(|(id, _)| present.contains(id));
            match keepers(leaving, known, &reports) {
                Ok(_) => return self.remove_member(leaving, self.lost_since(check.since)),
                Err(Loss::LastReplica) => self.hosts.run.reach(LAST_REPLICA_KEPT),
                Err(Loss::Updates(_)) => {}
            }
            if now >= *until {
                return;
            }
        }
        self.operator.check = Some(check);
    }

    /// Returns the time from which on a member's writes may be lost, if the check of its removal began at
    /// `since`. With other faults, its last digest may be of any age.
    fn lost_since(&self, since: Time) -> Time {
        match self.scenario.fault {
            Faults::Only(Fault::Churn) => Time(since.0.saturating_sub(DIGEST_AGE_MAX.as_nanos() as u64)),
            _ => Time::ZERO,
        }
    }
}
