//! Views of a member: status for hosts, a description for people, and a digest for exploration.

use super::learner::{Learner, Sending};
use super::record::Zxid;
use super::state::{Election, Follower, Phase, ServerState};
use super::{Config, Record, Zab};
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

impl ReplicatedLog for Zab {
    const NAME: &'static str = "zab";

    fn config(common: LogConfig) -> Config {
        Config { common }
    }

    fn span(record: &Record) -> Option<(Index, Index)> {
        match record {
            Record::Epochs(_) | Record::Truncated { .. } => None,
            Record::Entries { first, entries } => {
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

    /// The reported epoch is currentEpoch. A leading member has its own epoch there, and no other member ever
    /// leads in it. A member that is looking for a leader still reports the last one.
    fn status(&self) -> LogStatus {
        LogStatus {
            role: self.role(),
            epoch: self.epochs.current,
            voted_for: self.epochs.accepted_from,
            leader: self.leader_known(),
            base: self.history.base(),
            last: self.history.last(),
            last_epoch: self.history.last_epoch(),
            durable: self.history.stored(),
            committed: self.history.committed(),
            committed_heard: self.history.committed().max(self.commit_heard),
            first_in_memory: self.history.first_in_memory(),
            promise_lost: self.epochs.uncertain,
            is_needed: false,
            ignored: self.ignored,
        }
    }

    fn restated(&self) -> Record {
        Record::Epochs(self.epochs_recorded)
    }

    fn members(&self) -> Vec<Member> {
        self.membership.current().members().to_vec()
    }

    fn memory_bytes(&self) -> usize {
        self.history.bytes()
    }

    fn entry(&self, index: Index) -> Option<(Epoch, &Payload)> {
        self.history.get(index).map(|entry| (entry.epoch, &entry.payload))
    }

    fn describe(&self, now: Time) -> Vec<(&'static str, String)> {
        let part = match (self.is_participant(), &self.state) {
            _ if self.epochs.uncertain => {
                "abstaining: its disk is damaged, and it may have forgotten a promise"
            }
            _ if self.epochs.repairing => "abstaining: its disk lost entries, which it is receiving again",
            (_, ServerState::Looking) => "looking",
            (false, ServerState::Following(Follower { phase: Phase::Discovery, .. })) => {
                "observing: discovery"
            }
            (false, ServerState::Following(Follower { phase: Phase::Synchronization, .. })) => {
                "observing: synchronisation"
            }
            (false, _) => "observing",
            (true, ServerState::Following(follower)) => match follower.phase {
                Phase::Discovery => "following: discovery",
                Phase::Synchronization => "following: synchronisation",
                Phase::Broadcast => "following",
            },
            (true, ServerState::Leading(leader)) => match leader.phase {
                Phase::Discovery => "leading: discovery",
                Phase::Synchronization => "leading: synchronisation",
                Phase::Broadcast => "leading",
            },
        };
        let name = |id: Option<NodeId>| id.map_or("nobody".to_string(), |id| id.to_string());
        let accepted = match self.epochs.accepted_from {
            Some(id) => format!("{} of {id}", self.epochs.accepted.0),
            None => self.epochs.accepted.0.to_string(),
        };
        let mut lines = vec![
            ("part", part.to_string()),
            ("accepted epoch", accepted),
            ("current epoch", self.epochs.current.0.to_string()),
            ("leader", name(self.leader)),
            ("history", Zxid::last_of(&self.history).to_string()),
            ("on disk", self.history.stored().to_string()),
            ("committed", self.history.committed().to_string()),
        ];
        match &self.state {
            ServerState::Looking => {
                lines.push(("round", self.election.round.to_string()));
                lines.push(("vote", name(self.election.vote.map(|vote| vote.id))));
                lines.push(("next round", in_ms(self.election_timer.deadline, now)));
            }
            ServerState::Following(_) => {
                lines.push(("election timeout", in_ms(self.election_timer.deadline, now)));
            }
            ServerState::Leading(leader) => {
                lines.push(("next ping", in_ms(self.repeat_at, now)));
                if let Some(id) = leader.fetching {
                    lines.push(("fetches history", format!("of {id}")));
                }
                lines.extend(leader.learners.iter().map(|learner| ("learner", learner.describe())));
                lines.push(("round of reads", leader.reads.latest().to_string()));
            }
        }
        lines
    }
}

impl Learner {
    fn describe(&self) -> String {
        let how = match self.sending {
            Sending::Nothing if self.following => "discovery",
            Sending::Nothing => "not here",
            Sending::Probe { last, to } if last == to => "DIFF",
            Sending::Probe { .. } => "TRUNC",
            Sending::Snapshot => "SNAP",
            Sending::Stream => "stream",
        };
        format!("{}: acknowledged {}, next {}, {how}", self.id, self.matched, self.next)
    }
}

fn in_ms(deadline: Time, now: Time) -> String {
    format!("in {} ms", deadline.since(now).as_millis())
}

impl Zab {
    pub(super) fn role(&self) -> Role {
        let own = |id| id == self.config.id;
        match &self.state {
            _ if self.epochs.uncertain || self.epochs.repairing => Role::Abstaining,
            ServerState::Leading(leader) if leader.phase == Phase::Broadcast => Role::Leader,
            _ if !self.is_participant() => Role::Learner,
            ServerState::Leading(_) => Role::Candidate,
            ServerState::Looking if self.election.vote.is_some_and(|vote| own(vote.id)) => Role::Candidate,
            ServerState::Looking | ServerState::Following(_) => Role::Follower,
        }
    }

    /// Adds all state that affects future behaviour to `digest`, except the generator and counters.
    pub(super) fn digest(&self, now: Time, digest: &mut Fingerprint) {
        let until = |time: Time| time.since(now).as_nanos() as u64;
        let ago = |time: Time| now.since(time).as_nanos() as u64;
        let election = self.config.timing.election.as_nanos() as u64;
        (self.repair.target, &self.membership, self.epochs, self.epochs_recorded, self.storage_full)
            .hash(digest);
        self.history.hash(digest);
        (self.history.stored(), self.cuts, self.history.committed()).hash(digest);
        (self.commit_heard, self.commit_pinged, self.accepted_seen, self.repair.nonce, self.members_changed)
            .hash(digest);
        if let Some(mut transfer) = self.transfer {
            let left = until(core::mem::take(&mut transfer.deadline));
            (transfer, left).hash(digest);
        }
        self.delivery.digest(now, digest);
        self.catch_up.digest(now, digest);
        let Election { round, vote, votes, heard, answered, hopeful } = &self.election;
        let mut answered = answered.clone();
        answered.sort_unstable();
        (core::mem::discriminant(&self.state), self.leader, round, vote, answered, hopeful).hash(digest);
        (until(self.election_timer.deadline), self.election_timer.wait, until(self.repeat_at)).hash(digest);
        self.loopback.digest(now, &self.config.timing, digest);
        match &self.state {
            ServerState::Looking => {
                let mut votes = votes.clone();
                votes.sort_unstable();
                let mut heard = heard.clone();
                heard.sort_unstable();
                (votes, heard).hash(digest);
            }
            ServerState::Following(follower) => follower.hash(digest),
            ServerState::Leading(leader) => {
                (leader.phase, leader.epoch, leader.promised).hash(digest);
                leader.fetching.map(|id| (id, leader.fetch_after)).hash(digest);
                (leader.adopted, leader.start, leader.catch_up_wanted).hash(digest);
                until(leader.quorum_deadline).hash(digest);
                (leader.change, &leader.reads).hash(digest);
                for learner in &leader.learners {
                    let mut relative = learner.clone();
                    relative.heard = Time::ZERO;
                    (relative, ago(learner.heard).min(election)).hash(digest);
                }
            }
        }
        self.forwarding.digest(now, digest);
    }
}
