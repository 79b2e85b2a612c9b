//! The state machine of an agent: its heartbeats, its choice of a member, and its checks.

use super::checks::{Checks, ProbeRequest, ProbeResult, RunId};
use super::heartbeat::{Acknowledgement, Heartbeat};
use crate::identity::Agent;
use crate::records::{Index, Key};
use std::mem;
use std::time::Duration;
use synod_protocols::Time;

/// Ratio of the regular pause between heartbeats to the shortest one.
const HASTE_FACTOR: u32 = 10;
/// Minimum ratio of a short pause to the duration of the last heartbeat, so that a node with many changing
/// checks does not occupy its member.
const REST_FACTOR: u32 = 4;

/// The times of an agent's heartbeats.
#[derive(Clone, Copy, Debug)]
pub struct Timing {
    /// Pause between two heartbeats. It is shorter after a failure, and while there are results to report.
    pub interval: Duration,
    /// Time after which the agent gives up a heartbeat, and turns to the next member.
    pub timeout: Duration,
}

impl Timing {
    /// The times of `synod agent`.
    pub const REMOTE: Timing = Timing { interval: Duration::from_secs(2), timeout: Duration::from_secs(3) };
    /// The lease of `synod agent`, in milliseconds. It outlasts a restart, or three members that hang.
    pub const REMOTE_TTL_MS: u64 = 15_000;
}

/// Id of a heartbeat.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HeartbeatId(u64);

/// The end of a heartbeat.
#[derive(Clone, Debug)]
pub enum HeartbeatResult {
    /// The lease is renewed.
    Acknowledged(Acknowledgement),
    /// The member works, but this agent may not have the node.
    Refused,
    /// The member cannot be reached, or has no quorum.
    Failed,
}

/// The I/O that a [`Runner`] asks of its host.
#[derive(Debug)]
pub enum Work {
    /// Sends a heartbeat. The result of any earlier one no longer matters.
    Send {
        /// Id for [`Runner::on_heartbeat`].
        id: HeartbeatId,
        /// Position of the receiver in the host's list of members.
        member: usize,
        /// The request.
        heartbeat: Heartbeat,
    },
    /// Runs a check once, for [`Runner::on_probe`].
    Probe(RunId, ProbeRequest),
    /// Abandons the run of a check.
    Cancel(RunId),
}

/// An agent's knowledge of its cluster, by which it [relays](super::Relay) requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Contact {
    /// Position of the member that has last responded to a heartbeat, or else of the one that is being tried.
    pub member: usize,
    /// True if no member has responded for two thirds of the lease.
    pub is_lost: bool,
    /// The agent's key, while it has its node.
    pub key: Option<Key>,
}

/// An agent without I/O. Its host [polls](Runner::poll) it after each input, and at its deadline.
pub struct Runner {
    agent: Agent,
    timing: Timing,
    members: usize,
    /// Receiver of the current or next heartbeat.
    member: usize,
    stage: Stage,
    last_id: HeartbeatId,
    /// Number of consecutive heartbeats that were not acknowledged.
    failures: usize,
    /// The member that has last responded, and the time at which the contact counts as lost.
    reached: Option<(usize, Time)>,
    key: Option<Key>,
    seen: Index,
    is_hurried: bool,
    checks: Checks,
}

enum Stage {
    Paused { earliest: Time, latest: Time },
    Sent(Time),
}

impl Runner {
    /// Creates an agent that has just started. It knows this number of members, at least one.
    pub fn new(agent: Agent, timing: Timing, members: usize) -> Runner {
        Runner {
            agent,
            timing,
            members,
            member: 0,
            stage: Stage::Paused { earliest: Time::ZERO, latest: Time::ZERO },
            last_id: HeartbeatId::default(),
            failures: 0,
            reached: None,
            key: None,
            seen: Index::default(),
            is_hurried: false,
            checks: Checks::default(),
        }
    }

    /// Returns the work that is due.
    pub fn poll(&mut self, now: Time) -> Vec<Work> {
        self.reached.take_if(|(_, lost_at)| now >= *lost_at);
        let probes = self.checks.poll(now);
        let mut work: Vec<_> = mem::take(&mut self.checks.cancelled).into_iter().map(Work::Cancel).collect();
        work.extend(probes.into_iter().map(|(run, request)| Work::Probe(run, request)));

        if now >= self.heartbeat_deadline() {
            match self.stage {
                Stage::Paused { .. } => work.push(self.send(now)),
                Stage::Sent(_) => self.on_heartbeat(now, self.last_id, HeartbeatResult::Failed),
            }
        }
        work
    }

    /// Returns the time of the next poll.
    pub fn deadline(&self) -> Time {
        let others = self.checks.deadline().into_iter().chain(self.reached.map(|(_, lost_at)| lost_at));
        others.fold(self.heartbeat_deadline(), Time::min)
    }

    /// Takes the end of a heartbeat. That of an abandoned one is ignored.
    pub fn on_heartbeat(&mut self, now: Time, id: HeartbeatId, result: HeartbeatResult) {
        let sent_at = match self.stage {
            Stage::Sent(time) if id == self.last_id => time,
            _ => return,
        };
        let reached = Some((self.member, sent_at + Duration::from_millis(self.agent.ttl_ms) * 2 / 3));
        let interval = self.timing.interval;
        match result {
            HeartbeatResult::Acknowledged(Acknowledgement { key, assignment }) => {
                self.reached = reached;
                self.key = key;
                self.failures = 0;
                if let Some(assignment) = assignment {
                    self.seen = assignment.index;
                    self.checks.assign(now, assignment.checks);
                }
                let rest = (now.since(sent_at) * REST_FACTOR).clamp(interval / HASTE_FACTOR, interval);
                self.stage = Stage::Paused { earliest: now + rest, latest: now + interval };
            }
            HeartbeatResult::Refused => {
                self.reached = reached;
                self.key = None;
                self.checks.assign(now, Vec::new());
                self.retry_at(now + interval);
            }
            HeartbeatResult::Failed => {
                self.member = (self.member + 1) % self.members;
                let has_tried_all = (self.failures + 1).is_multiple_of(self.members);
                let round_ends_at = if has_tried_all { sent_at + interval } else { now };
                self.retry_at(round_ends_at.max(now + interval / HASTE_FACTOR));
            }
        }
    }

    /// Takes the result of a check. That of an abandoned run is ignored.
    pub fn on_probe(&mut self, now: Time, run: RunId, result: ProbeResult) {
        self.checks.on_result(now, run, result);
    }

    /// Sends the next heartbeat early, because a client has changed the node's checks.
    pub fn hurry(&mut self) {
        self.is_hurried = true;
    }

    /// Returns the state as of the last poll.
    pub fn contact(&self) -> Contact {
        let member = self.reached.map_or(self.member, |(member, _)| member);
        Contact { member, is_lost: self.reached.is_none(), key: self.key }
    }

    /// Returns the number of runs of checks.
    pub fn probes_finished(&self) -> u64 {
        self.checks.runs_finished
    }

    fn heartbeat_deadline(&self) -> Time {
        match self.stage {
            Stage::Paused { earliest, .. } if self.is_hurried || self.checks.has_news => earliest,
            Stage::Paused { latest, .. } => latest,
            Stage::Sent(time) => time + self.timing.timeout,
        }
    }

    fn send(&mut self, now: Time) -> Work {
        self.stage = Stage::Sent(now);
        self.is_hurried = false;
        self.last_id.0 += 1;
        // The results may have caused the failure, and the lease matters more.
        let reports = if self.failures == 0 { self.checks.reports(now) } else { Vec::new() };
        let heartbeat = Heartbeat { agent: self.agent.clone(), seen: self.seen, reports };
        Work::Send { id: self.last_id, member: self.member, heartbeat }
    }

    fn retry_at(&mut self, time: Time) {
        self.stage = Stage::Paused { earliest: time, latest: time };
        self.failures += 1;
        // If the cluster is being restored, the same index may come to mean other checks.
        self.seen = Index::default();
    }
}
