//! Phase 1: work, votes and one-phase commit.

use super::marks::{self, Mark, Name};
use super::session::{Failure, Session};
use super::work::{self, Sql};
use super::{Admission, Answer, CoordinatorRequest, OPEN_MAX, Open, Postgres, Promise, REMEMBERED_MAX, no};
use bytes::Bytes;
use std::time::Instant;
use synod_protocols::commit::{Decision, Message, Outcome, Peer, Refusal, Stamp, TxnId, Vote};
use tokio_postgres::error::SqlState;

/// Messages from the coordinator before its decision.
impl Postgres {
    /// Executes a piece of work before phase 1, in a session that stays open.
    pub(super) async fn on_work(
        &self,
        order: CoordinatorRequest,
        sequence: u64,
        work: &Bytes,
        deadline: Instant,
    ) -> Answer {
        let CoordinatorRequest { txn, .. } = order;
        let state = match self.admit(order).await {
            Ok(Admission::Yes(state)) => state,
            other => return self.not_admitted(txn, other, true),
        };
        if state.is_prepared {
            return Ok(None);
        }
        let taken = self.memory().open.remove(&txn);
        let done = taken.as_ref().map_or(0, |open| open.answers.len() as u64);
        if sequence > done || state.mark.is_some() {
            // Earlier work was lost in a crash, or the transaction is over.
            return Ok(Some(no(txn, Refusal::Over)));
        }
        let mut open = match taken {
            Some(open) => open,
            None => match self.open(txn, work, deadline).await {
                Ok(open) => open,
                Err(failure) => return Ok(Some(no(txn, failure.refusal()))),
            },
        };
        if sequence == done {
            let answer = match work::parse(work) {
                Ok(statements) => self.run(txn, &mut open.session, &statements).await,
                Err(failure) => Err(failure),
            };
            match answer {
                Ok(answer) => open.answers.push(answer),
                // Dropping the session rolls back the transaction.
                Err(failure) => return Ok(Some(no(txn, failure.refusal()))),
            }
        } else if sequence + 1 < done {
            self.memory().open.insert(txn, open);
            return Ok(None);
        }
        let answer = open.answers[sequence as usize].clone();
        self.memory().open.insert(txn, open);
        Ok(Some(Message::Worked { txn, sequence, incarnation: self.incarnation, answer }))
    }

    async fn open(&self, txn: TxnId, work: &Bytes, deadline: Instant) -> Result<Open, Failure> {
        work::parse(work)?;
        {
            let mut memory = self.memory();
            // PostgreSQL has already closed these sessions because they were idle.
            memory.open.retain(|_, open| open.since.elapsed() < self.timing.open * 4);
            if memory.open.len() >= OPEN_MAX {
                return Err(Failure::Busy);
            }
        }
        let session = self.sessions.to_work_unless(deadline, self.interruption(txn)).await?;
        Ok(Open { session, answers: Vec::new(), since: Instant::now() })
    }

    /// Handles phase 1: executes the work and prepares the transaction.
    pub(super) async fn on_prepare(
        &self,
        order: CoordinatorRequest,
        peers: Vec<Peer>,
        incarnation: u64,
        work: Option<Bytes>,
        deadline: Instant,
    ) -> Answer {
        let CoordinatorRequest { txn, name, .. } = order;
        let may_be_prepared = self.memory().promises.contains_key(&txn);
        let state = match self.admit(order).await {
            Ok(Admission::Yes(state)) => state,
            other => return self.not_admitted(txn, other, !may_be_prepared),
        };
        // Vote yes also after a manual commit. The coordinator may have lost the first yes vote, and can
        // still commit. A no vote would make the damage certain.
        if state.is_prepared || state.heuristic == Some(Decision::Commit) {
            return Ok(Some(self.yes(txn)));
        }
        if self.memory().read_only.contains(&txn) {
            return Ok(Some(Message::Vote { txn, vote: Vote::ReadOnly }));
        }
        let open = self.memory().open.remove(&txn);
        if state.mark.is_some() {
            return Ok(Some(no(txn, Refusal::Over)));
        }
        let done = match (work, open) {
            (Some(work), _) => self.begin(txn, name, &work, deadline).await,
            (None, Some(open)) if incarnation == self.incarnation => {
                if self.is_read_only(&open.session).await {
                    return Ok(Some(self.vote_read_only(txn, open).await));
                }
                self.mark(name, open).await
            }
            (None, _) => return Ok(Some(no(txn, Refusal::Over))),
        };
        if self.is_interrupted(txn) {
            if let Ok((session, _)) = done {
                self.roll_back(session).await;
            }
            return Ok(None);
        }
        match done {
            Ok((session, answer)) => self.promise(txn, name, Promise { answer, peers }, session).await,
            Err(failure) if failure.is(&SqlState::UNIQUE_VIOLATION) || may_be_prepared => {
                self.vote_again(txn, name, failure).await
            }
            Err(failure) => {
                let why = failure.refusal();
                self.remember_abort(name, &why).await;
                Ok(Some(no(txn, why)))
            }
        }
    }

    /// Starts a transaction, and writes the mark and executes the work in it.
    async fn begin(
        &self,
        txn: TxnId,
        name: Name,
        work: &[u8],
        deadline: Instant,
    ) -> Result<(Session, Bytes), Failure> {
        let statements = work::parse(work)?;
        let mut session = self.sessions.to_work_unless(deadline, self.interruption(txn)).await?;
        marks::mark_commit(&mut session, name).await.map_err(of_the_mark)?;
        let answer = self.run(txn, &mut session, &statements).await;
        self.or_roll_back(session, answer).await
    }

    /// Executes a client's statements. One that outlasts an abort is cancelled, so that it releases its
    /// locks.
    async fn run(&self, txn: TxnId, session: &mut Session, statements: &[Sql]) -> Result<Bytes, Failure> {
        let token = session.client().cancel_token();
        let outlasts_abort = async {
            self.interruption(txn).await;
            tokio::time::sleep(self.timing.statement).await;
        };
        let work = work::run(session, statements, || self.is_interrupted(txn));
        tokio::select! {
            answer = work => answer.map_err(of_the_work),
            () = outlasts_abort => {
                self.sessions.cancel(token).await;
                // The session is closed, because the cancellation could hit a later statement.
                Err(Failure::Lost("the transaction was aborted".into()))
            }
        }
    }

    /// Writes the mark in a transaction whose work is already done.
    async fn mark(&self, name: Name, mut open: Open) -> Result<(Session, Bytes), Failure> {
        marks::mark_commit(&mut open.session, name).await.map_err(of_the_mark)?;
        Ok((open.session, open.answers.pop().unwrap_or_default()))
    }

    /// Rolls back if the work was refused, and returns the session to the pool.
    async fn or_roll_back<T>(
        &self,
        session: Session,
        done: Result<T, Failure>,
    ) -> Result<(Session, T), Failure> {
        match done {
            Ok(done) => Ok((session, done)),
            Err(failure @ Failure::Lost(_)) => Err(failure),
            Err(failure) => {
                self.roll_back(session).await;
                Err(failure)
            }
        }
    }

    async fn roll_back(&self, session: Session) {
        if session.execute("ROLLBACK").await.is_ok() {
            self.sessions.give_back(session);
        }
    }

    /// Prepares the transaction, and votes yes if PostgreSQL has confirmed it.
    async fn promise(&self, txn: TxnId, name: Name, promise: Promise, session: Session) -> Answer {
        {
            let mut memory = self.memory();
            if memory.promises.len() >= REMEMBERED_MAX {
                return Ok(Some(no(txn, Refusal::Busy)));
            }
            memory.promises.insert(txn, promise);
        }
        match session.execute(&format!("PREPARE TRANSACTION '{}'", name.gid())).await {
            Ok(()) => {
                self.sessions.give_back(session);
                Ok(Some(self.yes(txn)))
            }
            Err(failure @ Failure::Lost(_)) => self.vote_again(txn, name, failure).await,
            Err(failure) => {
                self.memory().promises.remove(&txn);
                Ok(Some(no(txn, failure.refusal())))
            }
        }
    }

    /// Votes after an error. An earlier attempt may have succeeded, so this queries the transaction's state.
    async fn vote_again(&self, txn: TxnId, name: Name, failure: Failure) -> Answer {
        let state = self.look_up(txn, name).await?;
        match (state.is_prepared, state.mark) {
            (true, _) => Ok(Some(self.yes(txn))),
            (false, Some(_)) => Ok(Some(no(txn, Refusal::Over))),
            // The mark could be written before the work was refused, so no earlier attempt exists.
            (false, None) if matches!(failure, Failure::Work(_)) => {
                self.memory().promises.remove(&txn);
                Ok(Some(no(txn, failure.refusal())))
            }
            (false, None) => Err(failure),
        }
    }

    fn yes(&self, txn: TxnId) -> Message {
        let answer = self.memory().promises.get(&txn).map(|promise| promise.answer.clone());
        Message::Vote { txn, vote: Vote::Yes { answer: answer.unwrap_or_default() } }
    }

    async fn is_read_only(&self, session: &Session) -> bool {
        let sql = "SELECT pg_current_xact_id_if_assigned() IS NULL";
        let row = session.within(session.client().query_one(sql, &[])).await;
        row.is_ok_and(|row| row.try_get(0).unwrap_or(false)) && self.memory().read_only.len() < REMEMBERED_MAX
    }

    /// Votes read-only, and remembers it: a later question about this transaction must not be answered with
    /// an abort.
    async fn vote_read_only(&self, txn: TxnId, open: Open) -> Message {
        // The commit can fail, because PostgreSQL completes its serializability checks here.
        match open.session.execute("COMMIT").await {
            Ok(()) => {
                self.sessions.give_back(open.session);
                self.memory().read_only.insert(txn);
                Message::Vote { txn, vote: Vote::ReadOnly }
            }
            Err(failure) => no(txn, failure.refusal()),
        }
    }

    /// Handles one-phase commit: the only participant decides. The outcome is durable before it is reported.
    pub(super) async fn on_one_phase(
        &self,
        order: CoordinatorRequest,
        incarnation: u64,
        work: Option<Bytes>,
        deadline: Instant,
    ) -> Answer {
        let CoordinatorRequest { stamp, txn, name } = order;
        let state = match self.admit(order).await {
            Ok(Admission::Yes(state)) => state,
            other => return self.not_admitted(txn, other, false),
        };
        match state.mark {
            Some(mark @ Mark::Committed { .. }) => return Ok(Some(finished(txn, mark))),
            Some(Mark::Aborted { why }) => {
                return Ok(self.abort(txn, name, &why).await?.map(|mark| finished(txn, mark)));
            }
            None => {}
        }
        let open = self.memory().open.remove(&txn);
        let done = match (work, open) {
            (Some(work), _) => self.commit_alone(stamp, txn, name, &work, deadline).await,
            (None, Some(open)) if incarnation == self.incarnation => match self.mark(name, open).await {
                Ok((session, answer)) => self.commit_with(session, name, answer).await,
                Err(failure) => Err(failure),
            },
            (None, _) => Err(Failure::Work(Refusal::Over)),
        };
        match done {
            Ok(answer) => Ok(Some(finished(txn, Mark::Committed { answer }))),
            // This attempt was refused, but a concurrent session may have committed the transaction.
            Err(failure @ (Failure::Refused { .. } | Failure::Work(_) | Failure::Busy)) => {
                let mark = self.abort(txn, name, &failure.refusal()).await?;
                Ok(mark.map(|mark| finished(txn, mark)))
            }
            Err(failure) => {
                let state = self.look_up(txn, name).await?;
                state.mark.map(|mark| Some(finished(txn, mark))).ok_or(failure)
            }
        }
    }

    async fn commit_alone(
        &self,
        stamp: Stamp,
        txn: TxnId,
        name: Name,
        work: &[u8],
        deadline: Instant,
    ) -> Result<Bytes, Failure> {
        let statements: Vec<Sql> = work::parse(work)?;
        let mut session = self.sessions.to_work_unless(deadline, self.interruption(txn)).await?;
        // PostgreSQL lets new shared locks pass a waiting update, so old marks would never be deleted.
        drop(self.forgetting.lock().await);
        // Lock the fence until the commit, see the module's documentation.
        let fence = marks::hold_fence(&mut session, txn, name).await.map_err(of_the_mark)?;
        if fence.is_none_or(|fence| fence.epoch > stamp.epoch || txn < fence.floor) {
            return Err(Failure::Lost("a newer incarnation of the coordinator exists".into()));
        }
        marks::mark_commit(&mut session, name).await.map_err(of_the_mark)?;
        let answer = self.run(txn, &mut session, &statements).await;
        let (session, answer) = self.or_roll_back(session, answer).await?;
        self.commit_with(session, name, answer).await
    }

    async fn commit_with(&self, mut session: Session, name: Name, answer: Bytes) -> Result<Bytes, Failure> {
        marks::remember_answer(&mut session, name, &answer).await?;
        session.execute("COMMIT").await?;
        self.sessions.give_back(session);
        Ok(answer)
    }
}

/// Classifies an error from writing the mark: another mark exists, or is being written.
fn of_the_mark(failure: Failure) -> Failure {
    match failure {
        failure if failure.is(&SqlState::UNIQUE_VIOLATION) => failure,
        Failure::Refused { why, .. } => Failure::Lost(format!("an earlier attempt is still running: {why}")),
        failure => failure,
    }
}

/// Classifies an error from the work, so that its constraint violations are not mistaken for those of the
/// mark.
fn of_the_work(failure: Failure) -> Failure {
    match failure {
        Failure::Refused { .. } => Failure::Work(failure.refusal()),
        failure => failure,
    }
}

fn finished(txn: TxnId, mark: Mark) -> Message {
    let outcome = match mark {
        Mark::Committed { answer } => Outcome::Committed { answer },
        Mark::Aborted { why } => Outcome::Aborted { why },
    };
    Message::Finished { txn, outcome }
}
