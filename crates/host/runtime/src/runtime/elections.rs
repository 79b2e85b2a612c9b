//! A member's record of the recent elections, in memory: their messages, and the evidence for their cause.

use super::role_name;
use std::collections::VecDeque;
use std::time::Duration;
use synod_protocols::log::{Epoch, Role};
use synod_protocols::{Describe, NodeId, Time};

/// Maximum number of elections. Older ones are dropped.
const ELECTIONS_MAX: usize = 16;
/// Maximum number of events of an election. Those after the first quarter make room for new ones.
const EVENTS_MAX: usize = 96;
/// Time after an election in which its late messages still belong to it.
const LATE_MESSAGES: Duration = Duration::from_millis(200);
/// Messages with which a leader asks another member to take over.
const TRANSFERS: [&str; 2] = ["TimeoutNow", "TakeOver"];

/// An election, as one member has seen it.
#[derive(Clone, Debug, Default)]
pub struct Election {
    /// The result, or `None` while it lasts.
    pub result: Option<ElectionResult>,
    /// The leader before it, if this member has known one.
    pub previous: Option<NodeId>,
    /// Time of that leader's last message.
    pub last_heard: Option<Time>,
    /// `transfer`, `disconnected`, `silent`, `stepped-down`, `start` or `unknown`.
    pub cause: &'static str,
    /// Events in the order of time.
    pub events: Vec<ElectionEvent>,
    /// Number of events that were dropped.
    pub omitted: usize,
}

/// Result of an election.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ElectionResult {
    /// The winner.
    pub leader: NodeId,
    /// The winner's epoch.
    pub epoch: Epoch,
    /// Time at which this member learnt of it.
    pub time: Time,
}

/// An event of an election.
#[derive(Clone, Debug)]
pub struct ElectionEvent {
    /// Time of the event.
    pub time: Time,
    /// `send`, `receive`, `role` or `disconnect`.
    pub kind: &'static str,
    /// The other end of the message or connection. For a role, the leader.
    pub peer: Option<NodeId>,
    /// Name of the message or role.
    pub name: &'static str,
    /// Content of the message.
    pub detail: String,
}

pub(super) struct Elections {
    me: NodeId,
    timeout: Duration,
    /// Names of the messages of this protocol's elections.
    messages: &'static [&'static str],
    ended: VecDeque<Election>,
    /// Events since the last election. While there is a leader, only recent ones.
    next: Election,
    has_leader: bool,
}

impl Elections {
    pub(super) fn new(me: NodeId, protocol: &str, timeout: Duration) -> Elections {
        let messages: &[&str] = match protocol {
            "raft" => &["RequestPreVote", "PreVote", "RequestVote", "Vote", "LogAhead", "TimeoutNow"],
            "multi-paxos" => &["Probe", "Willing", "Prepare", "Promise", "Preempted", "TakeOver"],
            "zab" => &["Notification", "FollowerInfo", "LeaderInfo", "AckEpoch", "NewLeader", "TakeOver"],
            _ => &[
                "PreViewChange",
                "PreViewChangeOk",
                "StartViewChange",
                "DoViewChange",
                "StartView",
                "TakeOver",
            ],
        };
        Elections {
            me,
            timeout,
            messages,
            ended: VecDeque::new(),
            next: Election::default(),
            has_leader: false,
        }
    }

    /// Returns the elections, oldest first, with the one that is in progress.
    pub(super) fn all(&self) -> Vec<Election> {
        let running = (!self.has_leader).then(|| Election { cause: self.cause(), ..self.next.clone() });
        self.ended.iter().cloned().chain(running).collect()
    }

    pub(super) fn on_send(&mut self, now: Time, to: NodeId, message: &impl Describe) {
        self.on_message(now, "send", to, message);
    }

    pub(super) fn on_receive(&mut self, now: Time, from: NodeId, message: &impl Describe) {
        let is_of_election = self.on_message(now, "receive", from, message);
        if self.has_leader && self.next.previous == Some(from) && !is_of_election {
            self.next.last_heard = Some(now);
        }
    }

    pub(super) fn on_disconnect(&mut self, time: Time, peer: NodeId) {
        if [Some(peer), Some(self.me)].contains(&self.next.previous) {
            self.push(ElectionEvent {
                time,
                kind: "disconnect",
                peer: Some(peer),
                name: "",
                detail: String::new(),
            });
        }
    }

    pub(super) fn on_role(&mut self, time: Time, role: Role, epoch: Epoch, leader: Option<NodeId>) {
        self.push(ElectionEvent {
            time,
            kind: "role",
            peer: leader,
            name: role_name(role),
            detail: String::new(),
        });
        self.has_leader = leader.is_some();
        let Some(leader) = leader else { return };
        let cause = self.cause();
        let next = Election { previous: Some(leader), ..Election::default() };
        let election = std::mem::replace(&mut self.next, next);
        // A member that finds its leader again has seen no election.
        if self.last_result().is_none_or(|last| (last.leader, last.epoch) != (leader, epoch)) {
            if self.ended.len() == ELECTIONS_MAX {
                self.ended.pop_front();
            }
            self.ended.push_back(Election {
                result: Some(ElectionResult { leader, epoch, time }),
                cause,
                ..election
            });
        }
    }

    fn last_result(&self) -> Option<ElectionResult> {
        self.ended.back()?.result
    }

    /// Records a message if it belongs to an election, and returns true then.
    fn on_message(&mut self, time: Time, kind: &'static str, peer: NodeId, message: &impl Describe) -> bool {
        let name = message.name();
        if !self.messages.contains(&name) {
            return false;
        }
        let event = ElectionEvent { time, kind, peer: Some(peer), name, detail: message.detail() };
        let is_late = self.next.events.is_empty()
            && !TRANSFERS.contains(&name)
            && self.last_result().is_some_and(|last| time.since(last.time) < LATE_MESSAGES);
        match self.ended.back_mut().filter(|_| is_late) {
            Some(last) => last.push(event),
            None => self.push(event),
        }
        true
    }

    fn push(&mut self, event: ElectionEvent) {
        if self.has_leader {
            // The leader has outlived these events.
            let alive = self.next.last_heard.unwrap_or(event.time);
            self.next.events.retain(|old| old.time + 2 * self.timeout > alive);
            self.next.omitted = 0;
        }
        self.next.push(event);
    }

    fn cause(&self) -> &'static str {
        let Election { previous, last_heard, events, .. } = &self.next;
        let is_break = |event: &ElectionEvent| event.kind == "disconnect" && Some(event.time) >= *last_heard;
        let (before, after) = events.split_at(events.iter().take_while(|event| event.kind != "role").count());
        let is_silent =
            last_heard.zip(after.first()).is_some_and(|(heard, lost)| lost.time >= heard + self.timeout / 2);
        match previous {
            _ if before.iter().any(|event| TRANSFERS.contains(&event.name)) => "transfer",
            // It has joined a cluster that had a leader.
            None if self.has_leader
                && events.iter().all(|event| event.kind != "receive" && event.name != "leader") =>
            {
                "unknown"
            }
            None => "start",
            Some(leader) if *leader == self.me => "stepped-down",
            Some(_) if before.iter().any(is_break) => "disconnected",
            Some(_) if is_silent => "silent",
            Some(_) => "unknown",
        }
    }
}

impl Election {
    fn push(&mut self, event: ElectionEvent) {
        if self.events.len() == EVENTS_MAX {
            self.events.remove(EVENTS_MAX / 4);
            self.omitted += 1;
        }
        self.events.push(event);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEADER: NodeId = NodeId(2);

    struct Named(&'static str);

    impl Describe for Named {
        fn name(&self) -> &'static str {
            self.0
        }

        fn detail(&self) -> String {
            String::new()
        }
    }

    fn at(seconds: u64) -> Time {
        Time::ZERO + Duration::from_secs(seconds)
    }

    /// Returns the record of a follower that has last heard its leader at second 10.
    fn following() -> Elections {
        let mut elections = Elections::new(NodeId(1), "raft", Duration::from_secs(1));
        elections.on_role(at(0), Role::Follower, Epoch(1), Some(LEADER));
        elections.on_disconnect(at(9), LEADER);
        elections.on_receive(at(10), LEADER, &Named("AppendEntries"));
        elections
    }

    #[test]
    fn the_cause_survives_a_long_election() {
        for cause in ["silent", "disconnected", "transfer"] {
            let mut elections = following();
            match cause {
                "disconnected" => elections.on_disconnect(at(10), LEADER),
                "transfer" => elections.on_receive(at(10), LEADER, &Named("TimeoutNow")),
                _ => {}
            }
            elections.on_role(at(11), Role::Candidate, Epoch(1), None);
            (11..1_000).for_each(|second| elections.on_send(at(second), NodeId(3), &Named("RequestPreVote")));
            elections.on_role(at(1_000), Role::Leader, Epoch(2), Some(NodeId(1)));
            let last = elections.all().pop().expect("an election");
            assert_eq!((last.cause, last.previous, last.events.len()), (cause, Some(LEADER), EVENTS_MAX));
        }
    }

    #[test]
    fn finding_the_same_leader_again_is_no_election() {
        let mut elections = following();
        elections.on_role(at(11), Role::Candidate, Epoch(1), None);
        assert_eq!(elections.all().len(), 2);
        elections.on_role(at(12), Role::Follower, Epoch(1), Some(LEADER));
        assert_eq!(elections.all().len(), 1);
    }
}
