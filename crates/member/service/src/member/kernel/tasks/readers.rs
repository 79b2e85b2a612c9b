//! The turns on the host's [reader threads](crate::member::reads).

use super::POLL_WORK;
use crate::member::TaskId;
use crate::member::kernel::tickets::Completion;
use crate::member::sharing::{Account, FairQueue};
use std::collections::BTreeMap;
use std::time::Duration;
use synod_protocols::Time;
use synod_protocols::log::Ticket;

/// Charge for a turn in advance, so that one client does not get all free threads. It also applies to a turn
/// that begins no step, because a task could otherwise take such turns for ever.
const READ_WORK: Duration = Duration::from_micros(100);

pub(super) struct Readers {
    pub waiting: FairQueue,
    /// Each step with its account and its beginning.
    running: BTreeMap<Ticket, (Account, Time)>,
    running_max: usize,
    /// Results of steps that wait for the next run, because only a run knows the time.
    pub ended: Vec<Completion>,
}

impl Readers {
    pub(super) fn new(running_max: usize) -> Readers {
        Readers { waiting: FairQueue::default(), running: BTreeMap::new(), running_max, ended: Vec::new() }
    }

    pub(super) fn threads(&self) -> usize {
        self.running_max
    }

    /// True if a task waits, and a thread is free.
    pub(super) fn has_turn(&self) -> bool {
        !self.waiting.is_empty() && self.running.len() < self.running_max
    }

    /// Takes the next task that waits.
    pub(super) fn next_turn(&mut self) -> Option<(Account, TaskId)> {
        let (account, task) = self.waiting.pop()?;
        self.waiting.charge(&account, READ_WORK);
        Some((account, task))
    }

    /// Occupies a thread.
    pub(super) fn begin(&mut self, now: Time, ticket: Ticket, account: &Account) {
        self.running.insert(ticket, (account.clone(), now));
    }

    pub(super) fn is_running(&self, ticket: Ticket) -> bool {
        self.running.contains_key(&ticket)
    }

    /// Frees the thread that a ticket occupies, and returns the work of its step.
    pub(super) fn end(&mut self, now: Time, ticket: Ticket) -> Duration {
        let (account, begun) = self.running.remove(&ticket).expect("a step ends once");
        let work = now.since(begun).max(POLL_WORK);
        self.waiting.charge(&account, work.saturating_sub(READ_WORK));
        work
    }
}
