//! Views of a member: status for hosts, a description for people, and a digest for exploration.

use super::membership::Membership;
use super::progress::Sending;
use super::state::{Participation, State};
use super::{Config, MultiPaxos, Record};
use crate::ballot::Ballot;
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

impl ReplicatedLog for MultiPaxos {
    const NAME: &'static str = "multi-paxos";
    const LOG_MATCHING: bool = false;

    fn config(common: LogConfig) -> Config {
        Config { common }
    }

    fn later_epoch(epoch: Epoch, elections: u64) -> Epoch {
        epoch.max(Ballot { round: elections, ..Ballot::from(epoch) }.epoch())
    }

    fn alone(point: &SnapshotPoint, founders: &[NodeId], member: NodeId, context: Bytes) -> Bytes {
        Membership::alone(point, founders, member, context)
    }

    fn member_ids(point: &SnapshotPoint, founders: &[NodeId]) -> MemberIds {
        Membership::latest(point, founders).ids()
    }

    fn span(record: &Record) -> Option<(Index, Index)> {
        match record {
            Record::Promised(_) | Record::Restarted { .. } | Record::Snapshot { .. } => None,
            Record::Accepted { first, values, kept, .. } => {
                Some((*first, Index(first.0 + (values.len() + kept.len()) as u64).previous()))
            }
        }
    }

    fn status(&self) -> LogStatus {
        LogStatus {
            role: self.role(),
            epoch: self.hard.ballot.epoch(),
            voted_for: (self.hard.ballot.id.0 > 0).then_some(self.hard.ballot.id),
            leader: self.leader,
            base: self.log.base(),
            last: self.log.last(),
            last_epoch: self.log.last_epoch(),
            durable: self.log.stored(),
            committed: self.log.chosen(),
            committed_heard: self.log.chosen().max(self.chosen_heard),
            first_in_memory: self.log.first_in_memory(),
            promise_lost: self.hard.uncertain,
            is_needed: false,
            ignored: self.ignored,
        }
    }

    fn restated(&self) -> Record {
        Record::Promised(self.hard_recorded)
    }

    fn members(&self) -> Vec<Member> {
        self.membership.members()
    }

    fn memory_bytes(&self) -> usize {
        self.log.tail().bytes()
    }

    fn entry(&self, index: Index) -> Option<(Epoch, &Payload)> {
        self.log.tail().get(index).map(|value| (value.epoch, &value.payload))
    }

    fn describe(&self, now: Time) -> Vec<(&'static str, String)> {
        let part = match (self.participation(), &self.state) {
            (Participation::Abstaining, _) => {
                "abstaining: its disk is damaged, and it may have forgotten a promise"
            }
            (Participation::Repairing, _) => "abstaining: its disk lost values, which it is receiving again",
            (Participation::Learner, _) => "learner",
            (Participation::Acceptor, State::Follower) => "acceptor",
            (Participation::Acceptor, State::Probing(_)) => "probing",
            (Participation::Acceptor, State::Preparing(_)) => "preparing: phase 1",
            (Participation::Acceptor, State::Leader(_)) => "distinguished proposer: phase 2",
        };
        let leader = self.leader.map_or("nobody".to_string(), |id| id.to_string());
        let mut lines = vec![
            ("part", part.to_string()),
            ("promised ballot", self.hard.ballot.to_string()),
            ("leader", leader),
            ("accepted", format!("up to {} under it, {} in all", self.upto, self.log.last())),
            ("on disk", self.log.stored().to_string()),
            ("chosen", self.log.chosen().to_string()),
        ];
        if let Some(first) = self.membership.pending() {
            lines.push(("change of members", format!("governs from slot {first} on")));
        }
        if let State::Leader(leader) = &self.state {
            let end = self.membership.window_end(self.log.chosen());
            lines.push(("window", format!("up to {end}, {} waiting", leader.waiting.len())));
            lines.push(("next heartbeat", in_ms(leader.heartbeat_deadline, now)));
            for peer in &leader.progress {
                let how = match peer.sending {
                    Sending::Probe { .. } => "probing",
                    Sending::Pipeline => "pipelining",
                };
                let id = peer.id;
                let accepted = peer.accepted;
                let next = peer.next;
                lines.push(("peer", format!("{id}: accepted {accepted}, next {next}, {how}")));
            }
            lines.push(("read round", leader.reads.latest().to_string()));
        } else if self.may_campaign() {
            lines.push(("election timeout", in_ms(self.election_timer.deadline, now)));
        }
        let attempt = match &self.state {
            State::Probing(probe) => Some((probe.ballot, "willing", &probe.willing)),
            State::Preparing(phase1) => Some((self.hard.ballot, "promised by", &phase1.granted)),
            State::Follower | State::Leader(_) => None,
        };
        if let Some((ballot, how, granted)) = attempt {
            lines.push(("attempt", ballot.to_string()));
            let granted: Vec<_> = granted.iter().map(ToString::to_string).collect();
            lines.push((how, if granted.is_empty() { "nobody yet".to_string() } else { granted.join(" ") }));
        }
        lines
    }
}

fn in_ms(deadline: Time, now: Time) -> String {
    format!("in {} ms", deadline.since(now).as_millis())
}

impl MultiPaxos {
    pub(super) fn role(&self) -> Role {
        match (self.participation(), &self.state) {
            (Participation::Abstaining | Participation::Repairing, _) => Role::Abstaining,
            (Participation::Learner, _) => Role::Learner,
            (Participation::Acceptor, State::Follower) => Role::Follower,
            (Participation::Acceptor, State::Probing(_) | State::Preparing(_)) => Role::Candidate,
            (Participation::Acceptor, State::Leader(_)) => Role::Leader,
        }
    }

    /// Adds all state that affects future behaviour to `digest`, except the generator and counters.
    pub(super) fn digest(&self, now: Time, digest: &mut Fingerprint) {
        let until = |time: Time| time.since(now).as_nanos() as u64;
        let ago = |time: Time| now.since(time).as_nanos() as u64;
        let election = self.config.timing.election.as_nanos() as u64;
        (self.hard, &self.membership, self.round_seen, self.storage_full).hash(digest);
        self.repair.digest(now, digest);
        self.log.hash(digest);
        (self.upto, self.writing, self.log.stored()).hash(digest);
        (self.log.chosen(), self.chosen_heard, self.hard_recorded, self.members_changed).hash(digest);
        self.delivery.digest(now, digest);
        self.catch_up.digest(now, digest);
        self.promise_wanted.hash(digest);
        (core::mem::discriminant(&self.state), self.leader, until(self.stickiness.silent_until)).hash(digest);
        // A contact older than the election timeout has no effect.
        let contact = self.stickiness.contact.map(ago).filter(|ago| *ago < election);
        (contact, until(self.election_timer.deadline), self.election_timer.wait).hash(digest);
        self.loopback.digest(now, &self.config.timing, digest);
        match &self.state {
            State::Follower => {}
            State::Probing(probe) => {
                let mut willing = probe.willing.clone();
                willing.sort_unstable();
                (willing, probe.ballot).hash(digest);
            }
            State::Preparing(phase1) => {
                let mut granted = phase1.granted.clone();
                granted.sort_unstable();
                granted.hash(digest);
                phase1.digest(digest);
                until(phase1.repeat_at).hash(digest);
            }
            State::Leader(leader) => {
                (until(leader.heartbeat_deadline), until(leader.quorum_deadline)).hash(digest);
                (leader.opening, &leader.waiting, leader.chosen_at_heartbeat).hash(digest);
                leader.change.digest(now, digest);
                (leader.catch_up_wanted, &leader.reads).hash(digest);
                for peer in &leader.progress {
                    let mut relative = peer.clone();
                    relative.heard = Time::ZERO;
                    (relative, ago(peer.heard).min(election)).hash(digest);
                }
            }
        }
        if let Some(transfer) = &self.transfer {
            transfer.digest(until(transfer.deadline), digest);
        }
        self.forwarding.digest(now, digest);
    }
}

impl super::leadership_transfer::LeadershipTransfer {
    fn digest(&self, left: u64, digest: &mut Fingerprint) {
        let mut relative = self.clone();
        relative.deadline = Time::ZERO;
        (relative, left).hash(digest);
    }
}
