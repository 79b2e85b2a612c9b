//! Views of a server: status for hosts, a description for people, and a digest for exploration.

use super::progress::Sending;
use super::{Config, Participation, Raft, Record, State};
use crate::fingerprint::Fingerprint;
use crate::log::{
    Epoch, Index, LogConfig, LogStatus, Member, MemberIds, Payload, ReplicatedLog, Role, SnapshotPoint,
};
use crate::membership::Membership;
use crate::types::{NodeId, Time};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec;
use alloc::vec::Vec;
use bytes::Bytes;
use core::hash::Hash;

impl ReplicatedLog for Raft {
    const NAME: &'static str = "raft";

    fn config(common: LogConfig) -> Config {
        Config { common }
    }

    fn span(record: &Record) -> Option<(Index, Index)> {
        match record {
            Record::HardState(_) | Record::Snapshot { .. } => None,
            Record::Entries { first, entries, .. } => {
                Some((*first, Index(first.0 + (entries.len() as u64).saturating_sub(1))))
            }
        }
    }

    fn alone(point: &SnapshotPoint, founders: &[NodeId], member: NodeId, context: Bytes) -> Bytes {
        Membership::alone(point, founders, member, context)
    }

    fn member_ids(point: &SnapshotPoint, founders: &[NodeId]) -> MemberIds {
        Membership::of(point, founders).current().ids()
    }

    // Hosts call this after every step, and mostly use only some fields.
    #[inline]
    fn status(&self) -> LogStatus {
        LogStatus {
            // Every step ends with a report of the role.
            role: self.reported.map_or_else(|| self.role(), |(role, ..)| role),
            epoch: self.hard.term.epoch(),
            voted_for: self.hard.voted_for,
            leader: self.leader,
            base: self.log.base(),
            last: self.log.last(),
            last_epoch: self.log.last_epoch().epoch(),
            durable: self.log.stored(),
            committed: self.log.committed(),
            committed_heard: self.log.committed().max(self.commit_heard),
            first_in_memory: self.log.first_in_memory(),
            promise_lost: self.hard.uncertain,
            is_needed: false,
            ignored: self.ignored,
        }
    }

    fn restated(&self) -> Record {
        Record::HardState(self.hard_recorded)
    }

    fn members(&self) -> Vec<Member> {
        self.membership.current().members().to_vec()
    }

    fn memory_bytes(&self) -> usize {
        self.log.bytes()
    }

    fn entry(&self, index: Index) -> Option<(Epoch, &Payload)> {
        self.log.get(index).map(|entry| (entry.epoch, &entry.payload))
    }

    fn describe(&self, now: Time) -> Vec<(&'static str, String)> {
        let part = match (self.participation(), &self.state) {
            (Participation::Abstaining, _) => "abstaining: its disk is damaged, and may have lost a vote",
            (Participation::Repairing, _) => "abstaining: its disk lost entries, which it is receiving again",
            (Participation::Learner, _) if !self.membership.current().is_known() => "joining",
            (Participation::Learner, _) if !self.membership.lists(self.config.id) => "not a member any more",
            (Participation::Learner, _) => "learner",
            (Participation::Voter, State::Follower) => "follower",
            (Participation::Voter, State::PreCandidate(_)) => "pre-candidate",
            (Participation::Voter, State::Candidate(_)) => "candidate",
            (Participation::Voter, State::Leader(_)) => "leader",
        };
        let name = |id: Option<_>| id.map_or("nobody".to_string(), |id: crate::types::NodeId| id.to_string());
        let mut lines = vec![
            ("part", part.to_string()),
            ("term", self.hard.term.to_string()),
            ("voted for", name(self.hard.voted_for)),
            ("leader", name(self.leader)),
            ("log", format!("{}@{}", self.log.last(), self.log.last_epoch())),
            ("log begins after", self.log.base().to_string()),
            ("on disk", self.log.stored().to_string()),
            ("committed", self.log.committed().to_string()),
        ];
        if let State::Leader(leader) = &self.state {
            lines.push(("next heartbeat", in_ms(leader.heartbeat_deadline, now)));
            for peer in &leader.progress {
                let how = match peer.sending {
                    Sending::Probe { .. } => "probing",
                    Sending::Pipeline => "pipelining",
                    Sending::Snapshot => "offered a snapshot",
                };
                let id = peer.id;
                let matched = peer.matched;
                let next = peer.next;
                lines.push(("peer", format!("{id}: matched {matched}, next {next}, {how}")));
            }
            lines.push(("round", leader.reads.latest().to_string()));
            if let Some(until) = self.leased_until() {
                lines.push(("lease ends", in_ms(until, now)));
            }
        } else if self.may_campaign() {
            lines.push(("election timeout", in_ms(self.election_timer.deadline, now)));
        }
        if self.membership.current().is_joint() {
            lines.push(("members", "joint: a quorum needs a majority of the old and of the new".to_string()));
        }
        if let Some(transfer) = &self.transfer {
            lines.push(("handing over to", transfer.transferee.to_string()));
        }
        if let State::PreCandidate(candidate) | State::Candidate(candidate) = &self.state {
            let granted: Vec<_> = candidate.granted.iter().map(ToString::to_string).collect();
            let what = if granted.is_empty() { "nobody yet".to_string() } else { granted.join(" ") };
            lines.push(("granted by", what));
        }
        lines
    }
}

fn in_ms(deadline: Time, now: Time) -> String {
    format!("in {} ms", deadline.since(now).as_millis())
}

impl Raft {
    pub(super) fn role(&self) -> Role {
        match (self.participation(), &self.state) {
            (Participation::Abstaining | Participation::Repairing, _) => Role::Abstaining,
            (Participation::Learner, _) => Role::Learner,
            (Participation::Voter, State::Follower) => Role::Follower,
            (Participation::Voter, State::PreCandidate(_) | State::Candidate(_)) => Role::Candidate,
            (Participation::Voter, State::Leader(_)) => Role::Leader,
        }
    }

    /// Adds all state that affects future behaviour to `digest`, except the generator and counters.
    pub(super) fn digest(&self, now: Time, digest: &mut Fingerprint) {
        let until = |time: Time| time.since(now).as_nanos() as u64;
        let ago = |time: Time| now.since(time).as_nanos() as u64;
        let election = self.config.timing.election.as_nanos() as u64;
        (&self.membership, self.hard, self.hard_recorded, self.storage_full).hash(digest);
        if self.hard.repairing {
            self.repair.hash(digest);
        }
        if self.config.lease.is_some() {
            until(self.stickiness.promised_until).hash(digest);
        }
        if let Some(transfer) = &self.transfer {
            transfer.digest(until(transfer.deadline), digest);
        }
        self.log.hash(digest);
        (self.log.stored(), self.truncations, self.log.committed()).hash(digest);
        (self.commit_heard, self.members_changed).hash(digest);
        (&self.fetch, self.fetched_for).hash(digest);
        self.delivery.digest(now, digest);
        self.catch_up.digest(now, digest);
        (core::mem::discriminant(&self.state), self.leader, until(self.stickiness.silent_until)).hash(digest);
        // A contact older than the election timeout has no effect.
        let contact = self.stickiness.contact.map(ago).filter(|ago| *ago < election);
        (contact, until(self.election_timer.deadline), self.election_timer.wait).hash(digest);
        self.loopback.digest(now, &self.config.timing, digest);
        match &self.state {
            State::PreCandidate(candidate) | State::Candidate(candidate) => {
                let mut granted = candidate.granted.clone();
                granted.sort_unstable();
                granted.hash(digest);
            }
            State::Leader(leader) => {
                (until(leader.heartbeat_deadline), until(leader.quorum_deadline)).hash(digest);
                (leader.catch_up_wanted, &leader.reads, leader.change).hash(digest);
                (leader.lease.void, until(leader.lease.until)).hash(digest);
                for (round, began) in &leader.lease.rounds {
                    (round, ago(*began)).hash(digest);
                }
                for peer in &leader.progress {
                    let ago = |time| ago(time).min(election);
                    peer.digest(ago(peer.heard), ago(peer.pace.since), digest);
                }
            }
            State::Follower => {}
        }
        self.forwarding.digest(now, digest);
    }
}

impl super::progress::Progress {
    fn digest(&self, heard_ago: u64, pace_ago: u64, digest: &mut Fingerprint) {
        let mut relative = self.clone();
        (relative.heard, relative.pace.since) = (Time::ZERO, Time::ZERO);
        (relative, heard_ago, pace_ago).hash(digest);
    }
}

impl super::leadership_transfer::LeadershipTransfer {
    fn digest(self, deadline: u64, digest: &mut Fingerprint) {
        (Self { deadline: Time::ZERO, ..self }, deadline).hash(digest);
    }
}
