//! The way of work at keyspaces to the coordinator: first its [trial](crate::member::trial), and then its
//! turn in the window of proposals.
//!
//! A call takes this way itself. The steps of sagas and the work of other groups have no call here, so each
//! gets a job, which is charged to the client that has caused the work.

use crate::member::sharing::{Account, Client, work_of_keys};
use crate::member::trial::{self, Demand};
use crate::member::{Context, Cost, Job, Memory, Work};
use std::task::{Poll, ready};
use std::time::Duration;
use synod_keyspaces::transactions::{Input, Trial, TrialError, TrialRequest};
use synod_protocols::Time;

/// Work from which the read of a snapshot is a long step. The window does not bound such reads, because they
/// have no entry.
const LONG_READ_MIN: Duration = Duration::from_millis(5);

/// The progress of some work on that way.
pub(in crate::member) struct Clearance {
    /// Time at which the work stops waiting.
    expires: Time,
    trial: trial::Trial,
    /// The work that the trial has found.
    work: Duration,
    /// True if it waits for a long step instead of the window. It is decided once.
    is_long_read: Option<bool>,
}

pub(super) struct TrialJob {
    request: TrialRequest,
    clearance: Option<Clearance>,
}

impl Clearance {
    pub(in crate::member) fn new(expires: Time) -> Clearance {
        Clearance { expires, trial: trial::Trial::default(), work: Duration::ZERO, is_long_read: None }
    }

    /// Runs the trial, unless it has ended. Returns the size of what it has read, in bytes.
    pub(in crate::member) fn measure(
        &mut self,
        cx: &mut Context<'_>,
        trial: &Trial,
    ) -> Poll<Result<usize, TrialError>> {
        let demand = |result: Option<_>| result.map(|_| Demand::default()).ok_or(TrialError::TooCostly);
        let Poll::Ready(grant) = self.trial.poll(cx, |cx| trial.run(cx.state().keyspaces()), demand)? else {
            return self.wait(cx);
        };
        self.work = grant.work;
        Poll::Ready(Ok(grant.read_bytes))
    }

    /// Waits for the memory and the turn of work with this minimum cost. `is_read` is asked only about much
    /// work.
    pub(in crate::member) fn take_turn(
        &mut self,
        cx: &mut Context<'_>,
        cost: u64,
        memory: Memory,
        is_read: impl FnOnce(&Context<'_>) -> bool,
    ) -> Poll<Result<(), TrialError>> {
        let work = self.work + work_of_keys(cost.max(1));
        let is_long_read = *self.is_long_read.get_or_insert_with(|| work >= LONG_READ_MIN && is_read(cx));
        let work = if is_long_read { Work::Long } else { Work::Delegated { work, expires: self.expires } };
        if cx.declare(Cost { memory, work }).is_pending() { self.wait(cx) } else { Poll::Ready(Ok(())) }
    }

    /// Waits for another event, but fails when the work expires.
    fn wait<T>(&self, cx: &mut Context<'_>) -> Poll<Result<T, TrialError>> {
        cx.until(self.expires).map(|()| Err(TrialError::Busy))
    }

    /// Takes the whole way. The part of a snapshot needs no turn: it is read in the same run as its trial,
    /// which has had one.
    pub(in crate::member) fn poll(
        &mut self,
        cx: &mut Context<'_>,
        trial: &Trial,
    ) -> Poll<Result<(), TrialError>> {
        ready!(self.measure(cx, trial))?;
        trial.cost().map_or(Poll::Ready(Ok(())), |cost| self.take_turn(cx, cost, Memory::None, |_| false))
    }
}

impl TrialJob {
    pub(super) fn new(request: TrialRequest) -> TrialJob {
        TrialJob { request, clearance: None }
    }
}

impl Job for TrialJob {
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let TrialRequest { id, trial, client, expires } = &self.request;
        let Some(clearance) = &mut self.clearance else {
            let client =
                if client.is_empty() { Client::Member } else { Client::User(client.as_str().into()) };
            cx.tasks.set_account(cx.task, Account { client, ..Account::default() });
            self.clearance = Some(Clearance::new(cx.queue_deadline().min(expires.unwrap_or(Time(u64::MAX)))));
            // A job would run at once. After this it takes a turn like a call, and the window has counted the
            // work of the turns before it.
            return cx.yield_now();
        };
        let result = ready!(clearance.poll(cx, trial));
        cx.services.transactions.tell(cx.tasks, Input::Tried { trial: *id, result });
        Poll::Ready(())
    }
}
