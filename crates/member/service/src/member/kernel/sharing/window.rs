//! The window of proposals: a bound on the clients' commands that are on their way through the log.
//!
//! The log is first come, first served, and a proposal cannot be taken back. So a backlog waits here instead,
//! where a modest client can overtake it, and where a command is dropped if its client has given up.
//!
//! The window shrinks when the log is slow, so that a command takes only a part of the request timeout. With
//! a fixed size, a slow log would be full of commands whose clients have given up, and all later ones would
//! time out behind them. But a smaller window does not help a log that is slow even without load, so twice
//! that latency is accepted, up to three quarters of the timeout.
//!
//! The transactions of keyspaces are proposed by a job, which does not know their clients. So their calls wait
//! here for a *turn* before they hand them over, and the job then counts its command without waiting.

use super::{Account, FairQueue, work_of_bytes};
use crate::Query;
use crate::member::TaskId;
use bytes::Bytes;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;
use synod_protocols::Time;
use synod_protocols::log::Ticket;
use synod_replica::Request;

/// Estimated work of replicating and applying an empty command.
pub const COMMAND_WORK: Duration = Duration::from_micros(5);
/// Number of times that a member sends or writes the bytes of a command.
const COPIES: u32 = 4;
/// Size below which the window does not shrink, so that a slow log still syncs several commands at once.
const SIZE_MIN: Duration = COMMAND_WORK.saturating_mul(16);

pub(crate) struct Window {
    size: Duration,
    size_max: Duration,
    request_timeout: Duration,
    /// Latency of the last command that had few others before it.
    unloaded_latency: Duration,
    /// Time of the current run.
    now: Time,
    /// The last command that has left the log since the last run, with its latency.
    sample: Option<(Proposed, Duration)>,
    used: Duration,
    /// Work of the turns that the last run has granted. Their commands are not counted yet.
    granted: Duration,
    proposed: BTreeMap<Ticket, Proposed>,
    /// The commands of a call keep their order, even if its account changes.
    waiting: BTreeMap<TaskId, VecDeque<Proposal>>,
    /// One turn for each waiting command, and for some that were dropped.
    turns: FairQueue,
}

/// A command on its way through the log.
#[derive(Clone, Copy)]
struct Proposed {
    work: Duration,
    at: Time,
    /// Work in the window at that time, including its own.
    backlog: Duration,
}

/// A client's command.
pub(crate) struct Proposal {
    pub ticket: Ticket,
    /// `None` if the call only wants a turn.
    pub request: Option<Request<Query>>,
    pub work: Duration,
    pub submitted: Time,
    /// Time at which it is dropped unless it was proposed.
    pub expires: Time,
}

impl Proposal {
    /// Returns the estimated work of a command that visits few keys.
    pub(crate) fn work_of(command: &Bytes) -> Duration {
        COMMAND_WORK + work_of_bytes(command.len()) * COPIES
    }
}

impl Window {
    pub(crate) fn new(size_max: Duration, request_timeout: Duration) -> Window {
        Window {
            size: size_max,
            size_max,
            request_timeout,
            unloaded_latency: Duration::ZERO,
            now: Time::ZERO,
            sample: None,
            used: Duration::ZERO,
            granted: Duration::ZERO,
            proposed: BTreeMap::new(),
            waiting: BTreeMap::new(),
            turns: FairQueue::default(),
        }
    }

    pub(crate) fn has_room(&self) -> bool {
        self.used < self.size && self.turns.is_empty()
    }

    /// Returns the command if it may be proposed at once. Otherwise it waits.
    pub(crate) fn offer(&mut self, account: &Account, task: TaskId, proposal: Proposal) -> Option<Proposal> {
        if self.has_room() {
            return Some(self.admit(proposal));
        }
        self.waiting.entry(task).or_default().push_back(proposal);
        self.turns.push(account, task);
        None
    }

    /// Takes the next command whose wait is over. It is an error if it has expired, and must not be proposed.
    pub(crate) fn pop(&mut self, now: Time) -> Option<(TaskId, Result<Proposal, Ticket>)> {
        while self.used + self.granted < self.size {
            let (account, task) = self.turns.pop()?;
            let Some(proposal) = self.take(task) else { continue };
            if proposal.expires <= now {
                return Some((task, Err(proposal.ticket)));
            }
            self.turns.charge(&account, proposal.work);
            if proposal.request.is_none() {
                self.granted += proposal.work;
            }
            return Some((task, Ok(self.admit(proposal))));
        }
        None
    }

    /// Counts a command that was proposed, until its reply.
    pub(crate) fn occupy(&mut self, ticket: Ticket, work: Duration) {
        self.used += work;
        self.proposed.insert(ticket, Proposed { work, at: self.now, backlog: self.used });
    }

    /// Forgets the turns of the last run. Their calls use them first in this one.
    pub(crate) fn begin_run(&mut self, now: Time) {
        self.now = now;
        self.granted = Duration::ZERO;
        if let Some((command, latency)) = self.sample.take() {
            self.resize(command, latency);
        }
    }

    /// Returns the time at which a call's oldest waiting command expires.
    pub(crate) fn expiry(&self, task: TaskId) -> Option<Time> {
        Some(self.waiting.get(&task)?.front()?.expires)
    }

    /// Removes a call's oldest waiting command.
    pub(crate) fn take(&mut self, task: TaskId) -> Option<Proposal> {
        let commands = self.waiting.get_mut(&task)?;
        let oldest = commands.pop_front();
        if commands.is_empty() {
            self.waiting.remove(&task);
        }
        oldest
    }

    /// Frees the room of a command. `was_in_log` is false if the replica has refused it.
    pub(crate) fn on_reply(&mut self, ticket: Ticket, was_in_log: bool) {
        let Some(proposed) = self.proposed.remove(&ticket) else { return };
        self.used -= proposed.work;
        if was_in_log {
            self.sample = Some((proposed, self.now.since(proposed.at)));
        }
    }

    /// Sets the size to the work that the log completes in an acceptable time.
    fn resize(&mut self, Proposed { work, backlog, .. }: Proposed, latency: Duration) {
        if backlog - work < SIZE_MIN {
            self.unloaded_latency = latency;
        }
        let quarter = self.request_timeout / 4;
        let latency_max = (self.unloaded_latency * 2).clamp(quarter, quarter * 3);

        let nanos = backlog.as_nanos() * latency_max.as_nanos() / latency.as_nanos().max(1);
        let estimate = Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX));
        // A log that was in time may have had capacity left, so it never shrinks the window.
        let floor = if latency <= latency_max { self.size } else { SIZE_MIN };
        self.size = estimate.max(floor).min(self.size_max);
    }

    fn admit(&mut self, proposal: Proposal) -> Proposal {
        if proposal.request.is_some() {
            self.occupy(proposal.ticket, proposal.work);
        }
        proposal
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_run_grants_only_the_turns_that_fit_and_unused_ones_leave_nothing() {
        let work = Duration::from_millis(1);
        let mut window = Window::new(work * 2, Duration::from_secs(4));
        window.occupy(Ticket(0), work * 2);
        for id in 1..=5 {
            let turn =
                Proposal { ticket: Ticket(id), request: None, work, submitted: Time::ZERO, expires: Time(1) };
            assert!(window.offer(&Account::default(), TaskId(id), turn).is_none());
        }

        window.on_reply(Ticket(0), true);
        for granted in [2, 2, 1] {
            window.begin_run(Time::ZERO);
            assert_eq!(std::iter::from_fn(|| window.pop(Time::ZERO)).count(), granted);
        }
        assert!(window.proposed.is_empty());
    }

    /// Passes commands through the log in `millis`. Returns the new size of the window, in commands.
    fn size_after(window: &mut Window, commands: u64, millis: u64) -> u64 {
        (0..commands).for_each(|number| window.occupy(Ticket(number), COMMAND_WORK));
        window.begin_run(window.now + Duration::from_millis(millis));
        (0..commands).for_each(|number| window.on_reply(Ticket(number), true));
        // The time until the next run does not count.
        window.begin_run(window.now + Duration::from_secs(9));
        (window.size.as_nanos() / COMMAND_WORK.as_nanos()) as u64
    }

    #[test]
    fn the_window_follows_the_speed_of_the_log() {
        let window = &mut Window::new(COMMAND_WORK * 1_000, Duration::from_secs(4));
        assert_eq!(size_after(window, 1, 400), 1_000);
        assert_eq!(size_after(window, 600, 3_000), 200);
        assert_eq!(size_after(window, 20, 4_000), 16);
        assert_eq!(size_after(window, 16, 100), 160);
        assert_eq!(size_after(window, 16, 1), 1_000);
    }

    #[test]
    fn a_log_that_is_slow_without_load_keeps_its_window() {
        let window = &mut Window::new(COMMAND_WORK * 1_000, Duration::from_secs(4));
        assert_eq!(size_after(window, 1, 1_200), 1_000);
        assert_eq!(size_after(window, 1_000, 1_200), 1_000);
    }
}
