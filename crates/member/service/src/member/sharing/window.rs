//! The window of proposals: a bound on the clients' commands that are on their way through the log.
//!
//! The log is first come, first served, and a proposal cannot be taken back. So a backlog waits here instead,
//! where a modest client can overtake it, and where a command is dropped if its client has given up.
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

pub(in crate::member) struct Window {
    size: Duration,
    used: Duration,
    /// Work of the turns that the last run has granted. Their commands are not counted yet.
    granted: Duration,
    proposed: BTreeMap<Ticket, Duration>,
    /// The commands of a call keep their order, even if its account changes.
    waiting: BTreeMap<TaskId, VecDeque<Proposal>>,
    /// One turn for each waiting command, and for some that were dropped.
    turns: FairQueue,
}

/// A client's command.
pub(in crate::member) struct Proposal {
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
    pub(in crate::member) fn work_of(command: &Bytes) -> Duration {
        COMMAND_WORK + work_of_bytes(command.len()) * COPIES
    }
}

impl Window {
    pub(in crate::member) fn new(size: Duration) -> Window {
        Window {
            size,
            used: Duration::ZERO,
            granted: Duration::ZERO,
            proposed: BTreeMap::new(),
            waiting: BTreeMap::new(),
            turns: FairQueue::default(),
        }
    }

    /// Returns the command if it may be proposed at once. Otherwise it waits.
    pub(in crate::member) fn offer(
        &mut self,
        account: &Account,
        task: TaskId,
        proposal: Proposal,
    ) -> Option<Proposal> {
        if self.used < self.size && self.turns.is_empty() {
            return Some(self.admit(proposal));
        }
        self.waiting.entry(task).or_default().push_back(proposal);
        self.turns.push(account, task);
        None
    }

    /// Takes the next command whose wait is over. It is an error if it has expired, and must not be proposed.
    pub(in crate::member) fn pop(&mut self, now: Time) -> Option<(TaskId, Result<Proposal, Ticket>)> {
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
    pub(in crate::member) fn occupy(&mut self, ticket: Ticket, work: Duration) {
        self.used += work;
        self.proposed.insert(ticket, work);
    }

    /// Forgets the turns of the last run. Their calls use them first in this one.
    pub(in crate::member) fn begin_run(&mut self) {
        self.granted = Duration::ZERO;
    }

    /// Returns the time at which a call's oldest waiting command expires.
    pub(in crate::member) fn expiry(&self, task: TaskId) -> Option<Time> {
        Some(self.waiting.get(&task)?.front()?.expires)
    }

    /// Removes a call's oldest waiting command.
    pub(in crate::member) fn take(&mut self, task: TaskId) -> Option<Proposal> {
        let commands = self.waiting.get_mut(&task)?;
        let oldest = commands.pop_front();
        if commands.is_empty() {
            self.waiting.remove(&task);
        }
        oldest
    }

    pub(in crate::member) fn is_idle(&self) -> bool {
        self.proposed.is_empty()
    }

    pub(in crate::member) fn on_reply(&mut self, ticket: Ticket) {
        self.used -= self.proposed.remove(&ticket).unwrap_or_default();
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
        let mut window = Window::new(work * 2);
        window.occupy(Ticket(0), work * 2);
        for id in 1..=5 {
            let turn =
                Proposal { ticket: Ticket(id), request: None, work, submitted: Time::ZERO, expires: Time(1) };
            assert!(window.offer(&Account::default(), TaskId(id), turn).is_none());
        }

        window.on_reply(Ticket(0));
        for granted in [2, 2, 1] {
            window.begin_run();
            assert_eq!(std::iter::from_fn(|| window.pop(Time::ZERO)).count(), granted);
        }
        assert!(window.is_idle());
    }
}
