//! The turn of a plan: its operations as SQL.

use super::marks::{self, Name};
use super::session::Session;
use super::{Postgres, work};
use std::time::Instant;
use synod_database::{
    Executed, Failure, LOCK_NOT_AVAILABLE, Operation, Plan, Response, Step, UNDEFINED_OBJECT,
};
use synod_protocols::commit::{Decision, Stamp, TxnId};

/// The resources of a plan in progress. Dropping them ends the turn, and rolls back unprepared work.
pub(super) struct Turn<'a> {
    postgres: &'a Postgres,
    txn: TxnId,
    name: Name,
    /// Time at which the client's work must end.
    deadline: Instant,
    /// Session of the open transaction.
    open: Option<Session>,
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        self.postgres.adapter().end_turn(self.txn);
    }
}

impl<'a> Turn<'a> {
    pub(super) fn new(postgres: &'a Postgres, txn: TxnId, name: Name, deadline: Instant) -> Turn<'a> {
        Turn { postgres, txn, name, deadline, open: None }
    }

    pub(super) async fn follow<T: Send + 'static>(mut self, mut plan: Plan<T>) -> Result<T, Failure> {
        loop {
            let step = plan.advance(&mut self.postgres.adapter());
            match step {
                Step::Execute(operation, rest) => plan = rest.resume(self.execute(operation).await),
                Step::Done(result) => return result,
            }
        }
    }

    async fn execute(&mut self, operation: Operation) -> Result<Executed, Failure> {
        let sessions = &self.postgres.sessions;
        let mut session = match operation {
            Operation::RaiseFloor(stamp) => return self.raise_floor(stamp).await,
            Operation::Begin => sessions.to_work_unless(self.deadline, self.interruption()).await?,
            Operation::HoldFence
            | Operation::MarkCommit
            | Operation::Run(_)
            | Operation::Prepare
            | Operation::Commit(_)
            | Operation::RollBack => {
                self.open.take().ok_or_else(|| Failure::Lost("the session has ended".into()))?
            }
            _ => sessions.to_decide_unless(self.interruption()).await?,
        };
        let result = self.execute_in(&mut session, &operation).await;
        let has_cancelled_wait = session.take_cancelled_wait();

        match (&operation, &result) {
            // A cancellation would show the commit to readers before the standby has it.
            (Operation::Commit(_), Err(_)) => {}
            (_, Err(Failure::Lost(_))) => session.cancel(),
            (Operation::Begin, Ok(_))
            | (Operation::HoldFence | Operation::MarkCommit | Operation::Run(_), _) => {
                self.open = Some(session)
            }
            (_, Ok(_)) => sessions.give_back(session),
            (Operation::End(_), Err(failure)) if failure.is(UNDEFINED_OBJECT) => sessions.give_back(session),
            (_, Err(_)) => {}
        }
        result.map(|response| Executed { response, has_cancelled_wait })
    }

    async fn execute_in(&self, session: &mut Session, operation: &Operation) -> Result<Response, Failure> {
        let Turn { txn, name, .. } = *self;
        match operation {
            Operation::LookUp => return marks::look_up(session, txn, name).await.map(Response::State),
            Operation::Confirm => {
                let state = marks::look_up(session, txn, name).await?;
                marks::write_barrier(session, name).await?;
                return Ok(Response::State(state));
            }
            Operation::RaiseFence(stamp) | Operation::RaiseFloor(stamp) => {
                return marks::raise(session, *stamp, name).await.map(Response::Fence);
            }
            Operation::Begin => session.begin(self.deadline).await?,
            Operation::HoldFence => {
                // PostgreSQL lets new shared locks pass a waiting update, so old marks would never be deleted.
                drop(self.postgres.forgetting.lock().await);
                return marks::hold_fence(session, txn, name).await.map(Response::Fence);
            }
            Operation::MarkCommit => marks::mark_commit(session, name).await?,
            Operation::Run(work) => return self.run(session, work).await,
            Operation::Prepare => self.postgres.prepare(session, name).await?,
            Operation::Commit(answer) => {
                marks::remember_answer(session, name, answer).await?;
                session.execute("COMMIT").await?;
            }
            Operation::RollBack => session.execute("ROLLBACK").await?,
            Operation::End(decision) => self.postgres.end_prepared(session, name, *decision).await?,
            Operation::MarkAbort(why) => {
                marks::mark_abort(session, name, why).await?;
                return marks::look_up(session, txn, name).await.map(Response::State);
            }
            Operation::MarkAbortSoon(why) => marks::mark_abort_soon(session, name, why).await?,
            Operation::Note { here, is_damage } => {
                let is_new = marks::note(session, name, *here == Decision::Commit, *is_damage).await?;
                return Ok(Response::Noted { is_new });
            }
            Operation::ForgetNote => marks::forget_note(session, name).await?,
        }
        Ok(Response::Done)
    }

    /// Executes a client's statements. After an abort, the work ends before its next statement. A short
    /// statement runs to its end, so that the connection stays usable. A long one is cancelled.
    async fn run(&self, session: &mut Session, work: &[u8]) -> Result<Response, Failure> {
        let statements = work::parse(work)?;
        let outlasts_abort = async {
            self.interruption().await;
            tokio::time::sleep(self.postgres.timing.statement).await;
        };
        let work = work::run(session, &statements, || self.is_interrupted());
        tokio::select! {
            answer = work => answer.map(Response::Answer),
            () = outlasts_abort => Err(Failure::Lost("the transaction was aborted".into())),
        }
    }

    /// Raises the floor, unless another turn is doing that. So it takes only one of the sessions that
    /// decisions need.
    async fn raise_floor(&self, stamp: Stamp) -> Result<Executed, Failure> {
        let Ok(_alone) = self.postgres.forgetting.try_lock() else {
            return Ok(Executed { response: Response::Fence(None), has_cancelled_wait: false });
        };
        let end = Instant::now() + self.postgres.timing.answer;
        let mut session = self.postgres.sessions.to_decide_unless(self.interruption()).await?;
        loop {
            match self.execute_in(&mut session, &Operation::RaiseFloor(stamp)).await {
                Ok(response) => {
                    let has_cancelled_wait = session.take_cancelled_wait();
                    self.postgres.sessions.give_back(session);
                    return Ok(Executed { response, has_cancelled_wait });
                }
                Err(failure)
                    if failure.is(LOCK_NOT_AVAILABLE) && Instant::now() < end && !self.is_interrupted() => {}
                Err(failure) => {
                    session.cancel();
                    return Err(failure);
                }
            }
        }
    }

    fn is_interrupted(&self) -> bool {
        self.postgres.adapter().is_interrupted(self.txn)
    }

    /// Waits until an abort interrupts the turn, which may be never.
    async fn interruption(&self) {
        loop {
            let abort = self.postgres.shared.aborts.notified();
            if self.is_interrupted() {
                return;
            }
            abort.await;
        }
    }
}
