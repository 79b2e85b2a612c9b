//! Views of a replica: status for hosts, a description for people, and a digest for exploration.

use super::configuration::Configuration;
use super::progress::Sending;
use super::record::{EpochNumber, VIEWS, ViewNumber};
use super::view_change::Campaign;
use super::{Config, Participation, Record, Status, Viewstamped};
use crate::fingerprint::Fingerprint;
use crate::log::{
    Epoch, Index, LogConfig, LogStatus, Member, MemberIds, Payload, ReplicatedLog, Role, SnapshotPoint,
};
use crate::types::{NodeId, Time};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec;
use alloc::vec::Vec;
use bytes::Bytes;
use core::hash::Hash;

impl ReplicatedLog for Viewstamped {
    const NAME: &'static str = "viewstamped";

    fn config(common: LogConfig) -> Config {
        Config { common }
    }

    fn later_epoch(epoch: Epoch, elections: u64) -> Epoch {
        /// Number of lost reconfigurations that it allows for. Too few epoch-numbers exist to follow a clock.
        const RECONFIGURATIONS: u64 = 64;
        let epoch_number = EpochNumber(ViewNumber(epoch.0).epoch_number().0 + RECONFIGURATIONS);
        ViewNumber::of(epoch_number, elections.clamp(1, VIEWS / 2)).epoch()
    }

    fn alone(point: &SnapshotPoint, founders: &[NodeId], member: NodeId, context: Bytes) -> Bytes {
        Configuration::alone(point, founders, member, context)
    }

    fn member_ids(point: &SnapshotPoint, founders: &[NodeId]) -> MemberIds {
        Configuration::member_ids(point, founders)
    }

    fn span(record: &Record) -> Option<(Index, Index)> {
        match record {
            Record::Views(_) | Record::Restart { .. } => None,
            Record::Entries { first, entries, .. } => {
                Some((*first, Index(first.0 + (entries.len() as u64).saturating_sub(1))))
            }
        }
    }

    fn status(&self) -> LogStatus {
        LogStatus {
            role: self.role(),
            epoch: self.views.view.epoch(),
            voted_for: self.epochs.current.primary(self.views.view),
            leader: self.leader,
            base: self.log.base(),
            last: self.log.last(),
            last_epoch: self.log.last_epoch().epoch(),
            durable: self.log.stored(),
            committed: self.log.committed(),
            committed_heard: self.log.committed().max(self.commit_heard),
            first_in_memory: self.log.first_in_memory(),
            promise_lost: self.participation == Participation::Abstaining,
            is_needed: self.handover.is_some(),
            ignored: self.ignored,
        }
    }

    fn restated(&self) -> Record {
        Record::Views(self.views_recorded)
    }

    fn members(&self) -> Vec<Member> {
        self.configured()
    }

    fn memory_bytes(&self) -> usize {
        self.log.bytes()
    }

    fn entry(&self, index: Index) -> Option<(Epoch, &Payload)> {
        self.log.get(index).map(|entry| (entry.epoch, &entry.payload))
    }

    fn describe(&self, now: Time) -> Vec<(&'static str, String)> {
        let status = match (self.participation, &self.status) {
            (Participation::Abstaining, _) => "abstaining: its disk is damaged",
            (Participation::Recovering, Status::ViewChange) => "recovering",
            (Participation::Recovering, _) => "recovering, normal",
            (Participation::Learner, _) => "learner",
            (Participation::Replica, Status::Primary(_)) => "normal, primary",
            (Participation::Replica, Status::Backup) => "normal, backup",
            (Participation::Replica, Status::ViewChange) => "view-change",
        };
        let name = |id: Option<NodeId>| id.map_or("nobody".to_string(), |id| id.to_string());
        let mut lines = vec![
            ("status", status.to_string()),
            ("epoch-number", self.views.view.epoch_number().0.to_string()),
            ("view-number", self.views.view.number().to_string()),
            ("last normal view", self.views.last_normal.to_string()),
            ("primary of the view", name(self.epochs.current.primary(self.views.view))),
            ("primary heard", name(self.leader)),
            ("op-number", format!("{}@{}", self.log.last(), self.log.last_epoch())),
            ("on disk", self.log.stored().to_string()),
            ("commit-number", self.log.committed().to_string()),
        ];
        if let Status::Primary(primary) = &self.status {
            lines.push(("view starts with", primary.start.to_string()));
            lines.push(("next Commit", in_ms(primary.heartbeat_deadline, now)));
            for peer in &self.progress {
                let how = match peer.sending {
                    Sending::Waiting => "waiting for its answer",
                    Sending::State | Sending::InitialLog => "owed state",
                    Sending::Pipeline => "pipelining",
                };
                let id = peer.id;
                let matched = peer.matched;
                let next = peer.next;
                lines.push(("backup", format!("{id}: has {matched}, next {next}, {how}")));
            }
            lines.push(("round", primary.reads.latest().to_string()));
            if let Some(until) = self.leased_until() {
                lines.push(("lease ends", in_ms(until, now)));
            }
        } else if self.may_campaign() {
            lines.push(("timeout", in_ms(self.election_timer.deadline, now)));
        }
        lines.extend(self.campaign.describe());
        lines.extend(self.describe_epoch());
        lines
    }
}

fn in_ms(deadline: Time, now: Time) -> String {
    format!("in {} ms", deadline.since(now).as_millis())
}

impl Campaign {
    fn describe(&self) -> Option<(&'static str, String)> {
        let list = |ids: &[NodeId]| match ids {
            [] => "nobody yet".to_string(),
            ids => ids.iter().map(ToString::to_string).collect::<Vec<_>>().join(" "),
        };
        match self {
            Campaign::None => None,
            Campaign::Asking { view, willing } => {
                Some(("would follow", format!("into view {view}: {}", list(willing))))
            }
            Campaign::Collecting { received, .. } => Some(("DoViewChanges", list(received))),
            Campaign::Fetching { best, op, op_view, .. } => {
                Some(("fetching", format!("the log of {best} up to {op}@{op_view}")))
            }
        }
    }
}

impl Viewstamped {
    pub(super) fn role(&self) -> Role {
        match self.participation {
            Participation::Abstaining | Participation::Recovering => Role::Abstaining,
            Participation::Learner => Role::Learner,
            Participation::Replica if self.is_primary() => Role::Leader,
            Participation::Replica if self.campaign != Campaign::None => Role::Candidate,
            Participation::Replica => Role::Follower,
        }
    }

    pub(super) fn configured(&self) -> Vec<Member> {
        self.epochs.current.members().members().to_vec()
    }

    /// Describes the progress of a transition between epochs, if there is one.
    fn describe_epoch(&self) -> Option<(&'static str, String)> {
        if let Some(handover) = &self.handover {
            return Some(("replaced", handover.describe()));
        }
        if !self.knows_epoch() {
            let known = self.epochs.current.epoch.0;
            return Some(("transitioning", format!("it knows the members of epoch {known}")));
        }
        let next = self.ending()?;
        Some(("epoch ends with", format!("{}, then epoch {}", self.log.last(), next.epoch.0)))
    }

    /// Adds all state that affects future behaviour to `digest`, except the generator and counters.
    pub(super) fn digest(&self, now: Time, digest: &mut Fingerprint) {
        let until = |time: Time| time.since(now).as_nanos() as u64;
        let ago = |time: Time| now.since(time).as_nanos() as u64;
        let election = self.config.timing.election.as_nanos() as u64;
        (self.participation, core::mem::discriminant(&self.status), self.storage_full).hash(digest);
        (self.views, self.views_recorded).hash(digest);
        (&self.epochs, self.change, self.told_replaced, self.members_changed).hash(digest);
        let handover = self.handover.as_ref();
        handover.map(|handover| (handover.started(), until(handover.repeat))).hash(digest);
        (&self.log, self.truncations).hash(digest);
        (self.log.stored(), self.log.committed(), self.commit_heard, self.skipped).hash(digest);
        self.delivery.digest(now, digest);
        self.catch_up.digest(now, digest);
        (self.leader, until(self.stickiness.silent_until)).hash(digest);
        // A contact older than the election timeout has no effect.
        let contact = self.stickiness.contact.map(ago).filter(|ago| *ago < election);
        (contact, until(self.election_timer.deadline), self.election_timer.wait).hash(digest);
        (self.attempts, self.view_seen).hash(digest);
        if self.config.lease.is_some() {
            until(self.stickiness.promised_until).hash(digest);
        }
        self.loopback.digest(now, &self.config.timing, digest);
        let heartbeat = self.config.timing.heartbeat.as_nanos() as u64;
        let request = self.state_asked;
        request.map(|asked| (ago(asked.at).min(heartbeat), asked.hint, asked.acknowledges)).hash(digest);
        (&self.campaign, self.commit_asked).hash(digest);
        (self.replayed, self.recovery.target, self.recovery.asked.map(ago)).hash(digest);
        if let Some(mut transfer) = self.transfer {
            let left = until(core::mem::take(&mut transfer.deadline));
            (transfer, left).hash(digest);
        }
        if let Status::Primary(primary) = &self.status {
            let deadlines = (until(primary.heartbeat_deadline), until(primary.quorum_deadline));
            (primary.start, primary.matched, deadlines).hash(digest);
            (primary.lease.void, until(primary.lease.until)).hash(digest);
            for (round, began) in &primary.lease.rounds {
                (round, ago(*began)).hash(digest);
            }
            primary.reads.hash(digest);
        }
        for peer in &self.progress {
            let mut relative = peer.clone();
            relative.heard = Time::ZERO;
            (relative, ago(peer.heard).min(election)).hash(digest);
        }
        self.forwarding.digest(now, digest);
    }
}
