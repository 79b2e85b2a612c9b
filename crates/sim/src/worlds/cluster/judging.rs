//! Evaluation of a run at its end: linearizability, safety and progress.

use super::asking::Progress;
use super::{World, coordination};
use crate::engine::Machines;
use crate::invariants::histories::{miscounted_put, outcome};
use crate::report::outcome::Outcome;
use bytes::Bytes;
use synod_etcd::proto::etcdserverpb::WatchCreateRequest;
use synod_etcd::proto::mvccpb::Event;
use synod_etcd::{Store, Watched, WatcherId, Watchers};
use synod_protocols::log::Role;
use synod_replica::model::SharedMap;

impl World<'_> {
    /// Evaluates the run and returns its outcome.
    pub(super) fn finish(mut self) -> Outcome {
        for member in &self.members {
            member.map.hide_damage(true);
            let status = member.node.as_ref().map(|node| node.status());
            self.run.counts.steps += member.steps_before + status.map_or(0, |status| status.steps);
            self.run.counts.leased_reads +=
                member.leased_before + status.map_or(0, |status| status.leased_reads);
            self.run.counts.disk_bytes +=
                member.bytes_before + status.map_or(0, |status| status.bytes_written);
        }
        self.run.counts.commits = self.checkers.committed();
        self.check_mvcc();
        self.compare_histories();
        let live = self.judge_progress();
        if live == Some(true) {
            self.judge_leases();
            self.check_repairs();
        }
        self.finish_api(live == Some(true));
        let watched = self.coordination.finish();
        if let Some(why) = coordination::violation(&watched) {
            self.checkers.violation(self.run.now, "coordination", why);
        }
        let names = self.clients.names().to_vec();
        let history = self.clients.finish();
        let nodes = self.members.iter_mut().filter_map(|member| member.node.as_mut());
        if let Some(newest) = nodes.filter(|node| node.is_state_trusted()).max_by_key(|node| node.applied()) {
            let is_compacted = newest.machine().store().compacted_revision().0 > 2;
            let is_complete = newest.applied().0 >= self.checkers.committed() && !is_compacted;
            let changes = all_changes(newest.machine_mut().store_mut());
            if let Some(why) = miscounted_put(&history, &changes, is_complete) {
                self.checkers.violation(self.run.now, "exactly once", why);
            }
        }
        outcome(self.run, names, (history, watched), self.checkers.violations, live)
    }

    /// Compares the readable histories of members that have applied the same entries.
    fn compare_histories(&mut self) {
        let replicas = self.members.iter().filter_map(|member| member.trusted());
        let mut hashes: Vec<_> = replicas
            .map(|replica| (replica.applied(), replica.machine().store().fingerprint().ok()))
            .collect();
        hashes.sort_unstable();
        hashes.dedup();
        let differs = |same: &&[(_, Option<u64>)]| same.len() > 1 || same[0].1.is_none();
        if let Some(same) = hashes.chunk_by(|one, other| one.0 == other.0).find(differs) {
            let why =
                format!("the history after entry {} is unreadable, or differs between members", same[0].0);
            self.checkers.violation(self.run.now, "state-machine safety", why);
        }
    }

    fn judge_progress(&mut self) -> Option<bool> {
        self.run.script.progress?;
        if self.is_beyond_repair() {
            return self.require_alarms();
        }
        let election = self.run.script.election;
        let from = crate::report::outcome::seconds(self.progress.from);
        let due = crate::report::outcome::seconds(self.progress.due);
        let Some(shown) = self.progress.shown else {
            let why = format!("no write succeeded from {from} to {due} (election timeout {election})");
            self.checkers.violation(self.run.now, "progress", why);
            self.report_violations();
            return Some(false);
        };
        let cuts: Vec<(u8, u8)> = self.run.network.cuts().collect();
        let leader = self.leader();
        // A member without a connection to the leader is not required to catch up.
        let reached = |index: u8| {
            cuts.is_empty()
                || leader.is_some_and(|leader| {
                    !cuts.iter().any(|cut| [(index, leader), (leader, index)].contains(cut))
                })
        };
        let known = self.known_members();
        // An added machine starts when the membership has its key, which may be long after the last fault. It
        // then gets the time in which a write must succeed.
        let Progress { from: ended, due: end, .. } = self.progress;
        let had_time = |started: u64| started <= ended || started + (end - ended) <= self.run.now;
        let behind = self.members.iter().zip(0..).find_map(|(member, index)| {
            let status = member.node.as_ref().filter(|_| !member.state.paused)?.status();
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
                self.checkers.violation(self.run.now, "progress", why);
                self.report_violations();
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
