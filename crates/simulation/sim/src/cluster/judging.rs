//! The end of a run: progress under load, the time in which all work must finish, and the histories.

use super::Cluster;
use super::requests::Progress;
use crate::engine::Machines;
use crate::invariants::histories::{miscounted_put, outcome};
use crate::report::outcome::Outcome;
use crate::script::Action;
use crate::script::units::Span;
use bytes::Bytes;
use synod_check::history::{Header, Recorder};
use synod_etcd::proto::etcdserverpb::WatchCreateRequest;
use synod_etcd::proto::mvccpb::Event;
use synod_etcd::{Store, Watched, WatcherId, Watchers};
use synod_protocols::log::Role;
use synod_replica::model::SharedMap;

/// Duration of the probe of a log that settles, in election timeouts.
const PROBE_ELECTIONS: u64 = 20;
/// Election timeouts that members get to catch up, after the time in which a write must succeed.
const CATCH_UP_ELECTIONS: u64 = 5;
/// Election timeouts after the load within which a group that is beyond repair must have raised its alarms.
const ALARM_ELECTIONS: u64 = 100;
/// Election timeouts within which a healthy group answers a command without a timeout. A member waits for up
/// to 16 of them before it sends a lost command again.
const UNTIMED_ELECTIONS: u64 = 30;

impl Cluster<'_> {
    /// Runs the rest of the script, lets the cluster settle, and returns the outcome.
    pub(crate) fn finish(mut self) -> Outcome {
        self.advance(self.run.script.until.0);
        self.await_recovery();
        let live = self.judge_progress();
        if live == Some(true) {
            let calm_since = self.elected_at.max(self.progress.from);
            self.each_workload(|workload, cluster| workload.check_progress(cluster, calm_since));
            self.check_repairs();
        }
        let settled = self.run.script.settle.and_then(|span| self.settle(span));
        self.each_workload(|workload, cluster| workload.finish(cluster, settled == Some(true)));

        for member in &self.nodes {
            let status = member.replica().map(|node| node.status());
            self.run.counts.steps += member.steps_before + status.map_or(0, |status| status.steps);
            self.run.counts.leased_reads +=
                member.leased_before + status.map_or(0, |status| status.leased_reads);
            self.run.counts.disk_bytes +=
                member.bytes_before + status.map_or(0, |status| status.bytes_written);
        }
        self.run.counts.commits = self.logs.committed().iter().sum();
        (0..self.run.script.logs()).for_each(|group| self.compare_histories(group));
        let watched =
            self.coordination.take().unwrap_or_else(|| Recorder::new(Header::new("watch")).finish());
        let committed = self.committed();
        let names = self.clients.names().to_vec();
        let history = std::mem::replace(&mut self.clients, super::Clients::new(self.run.script)).finish();
        let nodes = self
            .nodes
            .iter_mut()
            .filter(|node| node.group == 0)
            .filter_map(|member| member.host.replica.as_mut());
        if let Some(newest) = nodes.filter(|node| node.is_state_trusted()).max_by_key(|node| node.applied()) {
            let is_compacted = newest.machine().store().compacted_revision().0 > 2;
            let is_complete = newest.applied().0 >= committed && !is_compacted;
            let changes = all_changes(newest.machine_mut().store_mut());
            if let Some(why) = miscounted_put(&history, &changes, is_complete) {
                self.violation("exactly once", why);
            }
        }
        outcome(self.run, names, (history, watched), self.violations, settled.or(live))
    }

    /// Continues the load until the cluster has recovered, if the script allows time for that beyond its end.
    fn await_recovery(&mut self) {
        if self.progress.due <= self.run.now {
            return;
        }
        let election = self.run.script.election.0;
        // A member whose memtables the faults have filled can catch up only once its disk has stored them.
        let waits = self.nodes.iter().map(|node| node.processor.remaining_wait(self.run.now));
        let end = self.progress.due + CATCH_UP_ELECTIONS * election + waits.max().unwrap_or_default();
        while self.run.now < end && !self.run.is_over() && !self.has_recovered() {
            self.advance(self.run.now + election);
        }
    }

    fn has_recovered(&mut self) -> bool {
        let since = self.progress.from;
        let mut are_served = true;
        self.each_workload(|workload, _| are_served &= workload.is_served(since));
        let mut committed = vec![0; self.run.script.logs().into()];
        committed[0] = self.progress.shown.unwrap_or_default();
        are_served && self.unfinished(&committed).is_none()
    }

    /// Continues without faults and load until all work has finished. Returns false if `span` is not enough,
    /// and `None` if the run has failed before, or if its faults have left no source for a repair.
    fn settle(&mut self, span: Span) -> Option<bool> {
        if !self.violations.is_empty() || self.run.is_over() {
            return None;
        }
        let script = self.run.script;
        let end = self.run.now + span.0;
        let alarms_due = end.min(self.run.now + ALARM_ELECTIONS * script.election.0);
        self.is_settling = true;
        if script.actions.last().is_some_and(|last| last.action != Action::Recover) {
            self.as_machines().recover();
        }

        let committed = self.logs.committed();
        let mut healthy_since = self.run.now;
        while self.violations.is_empty() && !self.run.is_over() {
            self.maybe_probe();
            let mut unfinished = self.unfinished(&committed);
            if unfinished.is_some() {
                healthy_since = self.run.now;
            } else {
                unfinished = self.check_untimed_commands(healthy_since.max(self.elected_at));
            }
            self.each_workload(|workload, cluster| {
                let own = workload.unfinished(cluster);
                unfinished = unfinished.take().or(own);
            });
            let Some(why) = unfinished else { return Some(true) };
            if self.run.now >= alarms_due
                && let Some(group) = (0..script.logs()).find(|group| self.is_beyond_repair(*group))
            {
                return self.require_alarms(group);
            }
            if self.run.now >= end {
                self.violation("progress", format!("{span} after the end of the load, {why}"));
                return Some(false);
            }
            self.advance(self.run.now + 5 * script.election.0);
        }
        None
    }

    /// Describes the oldest command without a timeout that still waits, and reports it if it is overdue.
    fn check_untimed_commands(&mut self, healthy_since: u64) -> Option<String> {
        let oldest_of = |index: u8| {
            let node = self.node(index);
            // A member that abstains receives no entries, so it never learns the outcome.
            node.replica().filter(|replica| replica.log_status().role != Role::Abstaining)?;
            let untimed = node.services.as_ref()?.tickets.values().filter(|request| !request.has_timeout);
            untimed.map(|request| (request.since, index)).min()
        };
        let (since, index) = self.known_members(0).into_iter().filter_map(oldest_of).min()?;

        let sent = crate::report::outcome::seconds(since);
        let why = format!("n{} has not answered a command from {sent}", index + 1);
        if self.run.now - since.max(healthy_since) > UNTIMED_ELECTIONS * self.run.script.election.0 {
            self.violation("request timeout", why.clone());
        }
        Some(why)
    }

    /// Sends writes unless one has succeeded.
    fn maybe_probe(&mut self) {
        if self.progress.shown.is_none() && self.progress.due < self.run.now {
            self.progress =
                Progress::new(self.run.now, self.run.now + PROBE_ELECTIONS * self.run.script.election.0);
            self.on_probe();
        }
    }

    /// Describes what the logs have yet to finish. `committed` is their length at the end of the load.
    fn unfinished(&self, committed: &[u64]) -> Option<String> {
        if self.progress.shown.is_none() {
            return Some("no write has succeeded".to_owned());
        }
        if let Some(change) = self.operator.changes.front() {
            return Some(format!("`{change}` is not done"));
        }
        (0..).zip(committed).find_map(|(group, committed)| {
            if self.leader_of(group).is_none() {
                return Some(format!("group {} has no leader", group + 1));
            }
            self.known_members(group)
                .into_iter()
                .find_map(|index| Some(format!("n{} {}", index + 1, self.backlog_of(index, *committed)?)))
        })
    }

    fn backlog_of(&self, index: u8, committed: u64) -> Option<&'static str> {
        let node = self.node(index);
        // A member that has lost data may be refused, or abstain, until it is replaced.
        let replica = node.replica().filter(|replica| replica.log_status().role != Role::Abstaining)?;
        let problems = [
            (!replica.is_state_trusted(), "is in quarantine"),
            (self.run.script.verify.is_some() && node.map.needs_repair(), "has not repaired its state"),
            (replica.log_scrub().is_repairing, "has not repaired its log"),
            (replica.applied().0 < committed, "has not caught up"),
            (replica.machine().alarms().contains(&node.id), "has not cleared its alarm"),
        ];
        problems.into_iter().find_map(|(exists, problem)| exists.then_some(problem))
    }

    /// Compares the readable histories of members that have applied the same entries.
    fn compare_histories(&mut self, group: u8) {
        let replicas = self.machines_of(group).filter_map(|index| self.node(index).trusted());
        let mut hashes: Vec<_> = replicas
            .map(|replica| (replica.applied(), replica.machine().store().fingerprint().ok()))
            .collect();
        hashes.sort_unstable();
        hashes.dedup();
        let differs = |same: &&[(_, Option<u64>)]| same.len() > 1 || same[0].1.is_none();
        if let Some(same) = hashes.chunk_by(|one, other| one.0 == other.0).find(differs) {
            let why =
                format!("the history after entry {} is unreadable, or differs between members", same[0].0);
            self.violation("state-machine safety", why);
        }
    }

    fn judge_progress(&mut self) -> Option<bool> {
        self.run.script.progress?;
        if self.is_beyond_repair(0) {
            return self.require_alarms(0);
        }
        let election = self.run.script.election;
        let from = crate::report::outcome::seconds(self.progress.from);
        let due = crate::report::outcome::seconds(self.progress.due);
        let Some(shown) = self.progress.shown else {
            let why = format!("no write succeeded from {from} to {due} (election timeout {election})");
            self.violation("progress", why);
            return Some(false);
        };
        let cuts: Vec<(u8, u8)> = self.run.network.cuts().collect();
        let leader = self.leader_of(0);
        // A member without a connection to the leader is not required to catch up.
        let reached = |index: u8| {
            cuts.is_empty()
                || leader.is_some_and(|leader| {
                    !cuts.iter().any(|cut| [(index, leader), (leader, index)].contains(cut))
                })
        };
        let known = self.known_members(0);
        // An added machine starts when the membership has its key, which may be long after the last fault. It
        // then gets the time in which a write must succeed.
        let Progress { from: ended, due: end, .. } = self.progress;
        let had_time = |started: u64| started <= ended || started + (end - ended) <= self.run.now;
        let behind = self.nodes.iter().zip(0..).find_map(|(member, index)| {
            let status = member.replica().filter(|_| !member.state.paused)?.status();
            let applied = status.applied.0;
            // Removed members, and members that abstain because they know their disk lost data, are exempt.
            let takes_part = status.log.role != Role::Abstaining && known.contains(&index);
            let is_due = takes_part && had_time(member.started_at) && reached(index);
            (is_due && applied < shown).then(|| {
                format!(
                    "n{} has applied entries up to {applied}, but entry {shown} was committed at {from}",
                    index + 1
                )
            })
        });
        match behind {
            Some(why) => {
                self.violation("progress", why);
                Some(false)
            }
            None => Some(true),
        }
    }
}

/// Returns all changes that a store has applied.
fn all_changes(store: &mut Store<SharedMap>) -> Vec<Event> {
    let mut watchers = Watchers::default();
    let id = WatcherId { stream: 0, watch: 0 };
    let first = store.compacted_revision().0.max(2);
    let all = || Bytes::from_static(&[0]);
    let request =
        WatchCreateRequest { key: all(), range_end: all(), start_revision: first, ..Default::default() };
    watchers.add(id, &request, store).expect("this revision is not compacted");
    let mut changes = Vec::new();
    while let Watched::Events { events, .. } =
        watchers.next(id, store).expect("the simulated map can be read")
    {
        changes.extend(events);
    }
    changes
}
