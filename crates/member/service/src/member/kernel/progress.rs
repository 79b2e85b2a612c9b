//! Detection of a member that does not complete its pending work.
//!
//! The member notes the work that is pending now, and takes the next note when all of that is done. So the
//! age of the note tells how far the member is behind, whether it is stuck or only too slow for the load. It
//! is *stalled* when that age reaches the request timeout. Its requests fail by then, so sending its clients
//! away cannot harm them, even if all members have the same problem.
//!
//! A single stall ends as soon as the work is done. After repeated stalls, the member must first work well
//! for a while, so that its readiness does not flap. That *probation* applies only while a peer is ready.

use super::Context;
use super::tasks::Tasks;
use crate::Machine;
use std::time::Duration;
use std::{fmt, mem};
use synod_api::units::duration;
use synod_protocols::Time;
use synod_protocols::log::{Index, Role};
use synod_replica::{ClientError, Outcome, Replica, Reply};

/// Number of request timeouts after a stall within which another one leads to a probation.
const RELAPSE_TIMEOUTS: u32 = 12;
/// Length of a probation, in request timeouts.
const PROBATION_TIMEOUTS: u32 = 6;
/// Minimum length of a stall in election timeouts, for members with a very short request timeout.
const ELECTIONS_MIN: u32 = 3;

/// The host's work for the replica, as of now.
#[derive(Clone, Copy, Debug, Default)]
pub struct Timings {
    /// Start of the write to the log that is in progress.
    pub writing_since: Option<Time>,
    /// Total duration of the replica's turns.
    pub turn_time: Duration,
}

/// The state of the replica's work.
#[derive(Clone, Copy, Default)]
struct Positions {
    applied: Index,
    /// The entry up to which the member should apply its log. `None` without a leader and during a repair,
    /// which make the member unready by themselves.
    expected: Option<Index>,
    writing_since: Option<Time>,
}

/// Reason why a member is not ready.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stall {
    Disk(Duration),
    Entries { waited: Duration, count: u64 },
    Requests(Duration),
    Probation { left: Duration },
}

/// The age of the pending work.
#[derive(Default)]
pub struct Progress {
    /// True if clients can use another member instead.
    pub(crate) has_ready_peer: bool,
    request_timeout: Duration,
    election_timeout: Duration,
    now: Time,
    pending: Option<Pending>,
    /// True if a request has timed out, and none has reached a quorum since.
    has_timed_out: bool,
    /// True if the member has made a request of its own for that reason.
    is_probing: bool,
    stall: Option<Stall>,
    /// Last time at which work was overdue.
    overdue_at: Option<Time>,
    is_relapse: bool,
}

/// The work that was pending at one time.
struct Pending {
    since: Time,
    index: Index,
    write: Option<Time>,
    awaits_quorum: bool,
}

impl Positions {
    fn of(replica: &Replica<Machine>, host: Timings) -> Positions {
        let log = replica.log_status();
        // A follower may have entries that will never be committed.
        let expected = if log.role == Role::Leader { log.last } else { log.committed_heard };
        Positions {
            applied: replica.applied(),
            expected: (log.leader.is_some() && replica.is_state_trusted()).then_some(expected),
            writing_since: host.writing_since,
        }
    }
}

impl Progress {
    pub(crate) fn new(request_timeout: Duration, election_timeout: Duration) -> Progress {
        let request_timeout = request_timeout.max(election_timeout * ELECTIONS_MIN);
        Progress { request_timeout, election_timeout, ..Progress::default() }
    }

    pub(crate) fn stall(&self) -> Option<Stall> {
        self.stall
    }

    /// Returns the reason why this member is not ready, if it does not complete its pending work.
    pub fn describe_stall(&self) -> Option<String> {
        self.stall.map(|stall| stall.to_string())
    }

    pub(crate) fn is_stalled(&self) -> bool {
        self.stall.is_some()
    }

    /// Follows the replica at the beginning of a run. A stall wakes the tasks that depend on a leader.
    pub(crate) fn follow(&mut self, now: Time, replica: &Replica<Machine>, host: Timings, tasks: &mut Tasks) {
        let was_stalled = self.is_stalled();
        self.observe(now, Positions::of(replica, host));
        if self.is_stalled() != was_stalled {
            tasks.on_leader_change();
        }
    }

    pub(crate) fn on_reply(&mut self, reply: &Reply<Machine>) {
        match reply.outcome {
            Outcome::Failed(ClientError::Timeout) => self.on_timeout(),
            Outcome::Applied { .. } => self.on_served(),
            _ => {}
        }
    }

    /// Returns the time since which work is pending, if that is unusually long. Sessions with a short
    /// timeout must leave before the member counts as stalled.
    pub(crate) fn delayed_since(&self) -> Option<Time> {
        let since = self.pending.as_ref()?.since;
        (self.now.since(since) >= self.election_timeout / 2).then_some(since)
    }

    /// Returns true if the member must make a request of its own, to learn if it reaches a quorum.
    pub(crate) fn maybe_begin_probe(&mut self) -> bool {
        self.is_probing = self.has_timed_out;
        self.is_probing
    }

    fn on_timeout(&mut self) {
        self.has_timed_out = true;
    }

    pub(crate) fn on_served(&mut self) {
        self.has_timed_out = false;
        self.is_probing = false;
        if let Some(pending) = &mut self.pending {
            pending.awaits_quorum = false;
        }
    }

    fn observe(&mut self, now: Time, positions: Positions) {
        // After a pause of the whole process, the results of its work may be waiting to be read.
        let paused = now.since(mem::replace(&mut self.now, now)).saturating_sub(self.election_timeout);
        let expected = positions.expected.unwrap_or_default();
        if positions.expected.is_none() {
            self.on_served();
        }

        if let Some(pending) = &mut self.pending {
            pending.since = pending.since + paused;
            pending.index = pending.index.min(expected);
        }
        self.pending.take_if(|pending| pending.is_done(positions));
        if self.pending.is_none() {
            let write = positions.writing_since;
            let next = Pending { since: now, index: expected, write, awaits_quorum: self.is_probing };
            self.pending = (!next.is_done(positions)).then_some(next);
        }

        let overdue = self.overdue(positions);
        if overdue.is_some() {
            if self.stall.is_none() {
                let window = self.request_timeout * RELAPSE_TIMEOUTS;
                self.is_relapse = self.overdue_at.is_some_and(|last| now.since(last) < window);
            }
            self.overdue_at = Some(now);
        }
        self.stall = overdue.or_else(|| self.probation());
    }

    fn overdue(&self, positions: Positions) -> Option<Stall> {
        let pending = self.pending.as_ref()?;
        let waited = self.now.since(pending.since);
        let writing = self.now.since(positions.writing_since.unwrap_or(self.now));
        if waited < self.request_timeout {
            None
        } else if writing >= self.request_timeout / 2 {
            Some(Stall::Disk(writing))
        } else if positions.applied < pending.index {
            Some(Stall::Entries { waited, count: positions.expected?.0 - positions.applied.0 })
        } else {
            Some(Stall::Requests(waited))
        }
    }

    /// A probation only prolongs a stall. It never takes a ready member out of service.
    fn probation(&self) -> Option<Stall> {
        let end = self.overdue_at? + self.request_timeout * PROBATION_TIMEOUTS;
        let continues = self.stall.is_some() && self.is_relapse && self.has_ready_peer && self.now < end;
        continues.then(|| Stall::Probation { left: end.since(self.now) })
    }
}

/// True if this member knows a leader, and keeps up with it.
pub(crate) fn follows_leader(cx: &Context<'_>) -> bool {
    cx.conditions.leader.is_some() && !cx.kernel.progress.is_stalled()
}

impl Pending {
    fn is_done(&self, positions: Positions) -> bool {
        let is_written = self.write.is_none() || self.write != positions.writing_since;
        is_written && positions.applied >= self.index && !self.awaits_quorum
    }
}

impl fmt::Display for Stall {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Stall::Disk(waited) => write!(f, "a write to its disk has not finished for {}", duration(waited)),
            Stall::Entries { waited, count } => {
                write!(f, "it is {} behind, with {count} log entries left to apply", duration(waited))
            }
            Stall::Requests(waited) => {
                write!(f, "none of its requests has reached a quorum for {}", duration(waited))
            }
            Stall::Probation { left } => {
                write!(f, "it has stalled repeatedly, and must keep up for another {}", duration(left))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn member(has_ready_peer: bool) -> Progress {
        Progress { has_ready_peer, ..Progress::new(5 * SECOND, SECOND) }
    }

    fn at(applied: u64, expected: u64) -> Positions {
        Positions { applied: Index(applied), expected: Some(Index(expected)), writing_since: None }
    }

    /// Observes the positions of each second. Returns `.` for each second in which the member was ready.
    fn run(progress: &mut Progress, seconds: u64, positions: impl Fn(u64) -> Positions) -> String {
        let observe = |second| {
            progress.observe(progress.now + SECOND, positions(second));
            if progress.stall().is_some() { 'x' } else { '.' }
        };
        (0..seconds).map(observe).collect()
    }

    fn write(progress: &mut Progress, seconds: u64) -> String {
        let writing_since = Some(progress.now + SECOND);
        run(progress, seconds, |_| Positions { writing_since, ..at(0, 0) })
    }

    #[test]
    fn a_hung_disk_makes_a_member_unready_until_its_write_ends() {
        let mut progress = member(true);
        assert_eq!(write(&mut progress, 8), ".....xxx");
        assert_eq!(progress.stall(), Some(Stall::Disk(7 * SECOND)));
        assert_eq!(run(&mut progress, 2, |_| at(0, 0)), "..");
    }

    #[test]
    fn a_busy_member_is_ready_unless_it_falls_behind() {
        assert!(!run(&mut member(true), 60, |second| at(second * 100, second * 100 + 200)).contains('x'));
        assert!(
            run(&mut member(true), 60, |second| at(second * 50, second * 100)).ends_with(&"x".repeat(30))
        );
    }

    #[test]
    fn repeated_stalls_do_not_make_readiness_flap() {
        let mut progress = member(true);
        assert_eq!(
            [6; 4].map(|seconds| write(&mut progress, seconds)),
            [".....x", ".....x", "xxxxxx", "xxxxxx"]
        );
        assert_eq!(run(&mut progress, 30, |_| at(0, 0)), "x".repeat(29) + ".");
    }

    #[test]
    fn there_is_no_probation_if_all_members_stall() {
        let mut progress = member(false);
        assert_eq!([6; 3].map(|seconds| write(&mut progress, seconds)), [".....x"; 3]);
        assert_eq!(run(&mut progress, 1, |_| at(0, 0)), ".");
        progress.has_ready_peer = true;
        assert_eq!(run(&mut progress, 1, |_| at(0, 0)), ".");
    }

    #[test]
    fn a_pause_of_the_process_is_no_stall() {
        let mut progress = member(true);
        progress.observe(Time::ZERO, at(0, 1));
        progress.observe(Time::ZERO + 60 * SECOND, at(0, 1));
        assert_eq!(progress.stall(), None);
    }

    #[test]
    fn a_member_whose_requests_time_out_is_unready_until_one_succeeds() {
        let mut progress = member(true);
        progress.on_timeout();
        assert!(progress.maybe_begin_probe());
        assert_eq!(run(&mut progress, 7, |_| at(1, 1)), ".....xx");
        progress.on_served();
        assert_eq!(run(&mut progress, 1, |_| at(1, 1)), ".");
    }
}
