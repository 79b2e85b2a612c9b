//! Outcomes of transactions: phase 2 and cooperative termination.

use super::marks::{self, Mark, Name};
use super::session::Failure;
use super::{Admission, Answer, CoordinatorRequest, Postgres, Promise, Turn};
use synod_protocols::NodeId;
use synod_protocols::commit::{Decision, Message, Refusal, TxnId};
use tokio_postgres::error::SqlState;

/// The coordinator's decision.
impl Postgres {
    /// Handles phase 2: commits or rolls back.
    pub(super) async fn on_decide(&self, order: CoordinatorRequest, decision: Decision) -> Answer {
        let CoordinatorRequest { txn, name, .. } = order;
        // Roll back unprepared work without checking the fence: only the coordinator that started it can end
        // it.
        if decision == Decision::Abort {
            self.memory().open.remove(&txn);
        }
        let (state, is_below_floor) = match self.check_fence(order).await {
            Ok(Admission::Yes(state)) => (state, false),
            // A transaction of an earlier incarnation can be below the floor of a later one.
            Ok(Admission::BelowFloor(state)) => (state, true),
            other => return self.not_admitted(txn, other, false),
        };
        let was_prepared = self.end(txn, name, decision).await?;
        // An outdated answer. The adapter asked about the prepared transaction, which was then committed and
        // acknowledged. The coordinator has forgotten it since, and presumes abort.
        if decision == Decision::Abort && self.memory().acknowledged.contains(&txn) {
            return Ok(None);
        }
        let here = state.heuristic.or(state.mark.as_ref().map(Mark::decision));
        match decision {
            Decision::Abort if !was_prepared && here == Some(Decision::Commit) => {
                self.contradict(txn, name, Decision::Commit).await?;
                Ok(None)
            }
            Decision::Abort => {
                if state.heuristic.is_some() {
                    self.confirm(name).await?;
                }
                // The rollback may have arrived before `Prepare`, which must then find that the transaction
                // is over.
                if !is_below_floor {
                    self.remember_abort(name, &Refusal::Over).await;
                }
                Ok(None)
            }
            Decision::Commit if was_prepared => Ok(Some(self.acknowledge(txn))),
            // Marks below the floor are deleted. The repeated commit was already executed.
            Decision::Commit if is_below_floor && state.heuristic.is_none() => {
                Ok(Some(self.acknowledge(txn)))
            }
            Decision::Commit => self.acknowledge_mark(txn, name).await,
        }
    }

    /// Returns the answer to work. If an abort arrives meanwhile, releases the locks of the work instead.
    pub(super) async fn unless_aborted(&self, turn: &Turn<'_>, work: impl Future<Output = Answer>) -> Answer {
        let (answer, abort) = turn.interruptible(work).await;
        let Some(abort) = abort else { return answer };
        self.memory().open.remove(&abort.txn);
        let may_be_prepared = self.memory().promises.contains_key(&abort.txn);
        if may_be_prepared { self.on_decide(abort, Decision::Abort).await } else { Ok(None) }
    }

    /// Acknowledges a commit of a transaction that is no longer prepared. It was committed if and only if its
    /// mark exists. A heuristic abort is acknowledged too: the damage is recorded durably, so the coordinator
    /// can forget its decision.
    async fn acknowledge_mark(&self, txn: TxnId, name: Name) -> Answer {
        let state = self.look_up(txn, name).await?;
        match (state.heuristic, state.mark) {
            (Some(Decision::Commit), _) => self.confirm(name).await?,
            (Some(Decision::Abort), _) => self.contradict(txn, name, Decision::Abort).await?,
            (None, Some(Mark::Committed { .. })) => {}
            (None, None) if state.is_prepared => return Ok(None),
            (None, _) => {
                self.lose(txn);
                return Err(Failure::invalid(format!(
                    "{txn} was committed by its coordinator, but {} has neither the prepared transaction nor \
                     a mark of its commit. Someone rolled it back, or this is another database. The commit \
                     is not acknowledged: compare the data of all participants, and repair them manually",
                    self.url
                )));
            }
        }
        Ok(Some(self.acknowledge(txn)))
    }

    fn acknowledge(&self, txn: TxnId) -> Message {
        self.memory().acknowledge(txn);
        Message::Ack { txn }
    }

    /// Commits or rolls back a prepared transaction. Returns false if it is not prepared.
    pub(super) async fn end(&self, txn: TxnId, name: Name, decision: Decision) -> Result<bool, Failure> {
        let session = self.sessions.to_decide().await?;
        let words = match decision {
            Decision::Commit => "COMMIT PREPARED",
            Decision::Abort => "ROLLBACK PREPARED",
        };
        let ended = session.execute(&format!("{words} '{}'", name.gid())).await;
        let was_prepared = match ended {
            Ok(()) => true,
            Err(failure) if failure.is(&SqlState::UNDEFINED_OBJECT) => false,
            // Another session is ending the transaction, or the outcome is unknown. The coordinator will
            // repeat the message.
            Err(failure) => return Err(failure),
        };
        self.sessions.give_back(session);
        self.memory().promises.remove(&txn);
        Ok(was_prepared)
    }

    /// Aborts an unprepared transaction durably, unless it has already ended. Returns its outcome. If the
    /// transaction is being prepared concurrently, waits for that and fails.
    pub(super) async fn abort(&self, txn: TxnId, name: Name, why: &Refusal) -> Result<Option<Mark>, Failure> {
        let mut session = self.sessions.to_decide().await?;
        marks::mark_abort(&mut session, name, why).await?;
        let state = marks::look_up(&mut session, txn, name).await?;
        self.sessions.give_back(session);
        Ok(state.mark)
    }

    /// Marks a transaction as aborted, so that late messages find it over.
    /// The mark is written asynchronously, and errors are ignored. Without the mark, a late message is
    /// handled like the first one. The coordinator then aborts the transaction again.
    pub(super) async fn remember_abort(&self, name: Name, why: &Refusal) {
        if let Ok(mut session) = self.sessions.to_decide().await
            && marks::mark_abort_soon(&mut session, name, why).await.is_ok()
        {
            self.sessions.give_back(session);
        }
    }
}

/// Questions and answers of other participants: cooperative termination.
impl Postgres {
    /// Answers a question about a transaction. If it has not been prepared here, aborts it durably. If it is
    /// prepared, the outcome is unknown, and there is no answer.
    pub(super) async fn on_ask(&self, txn: TxnId, name: Name, incarnation: u64) -> Answer {
        if self.memory().read_only.contains(&txn) {
            return Ok(None);
        }
        let state = self.look_up(txn, name).await?;
        let is_below_floor = state.fence.is_some_and(|fence| txn < fence.floor);
        let may_be_forgotten = is_below_floor || incarnation != 0 && incarnation != self.incarnation;
        // A manual resolution is not an answer, because the coordinator may decide otherwise.
        let is_unknown = state.is_prepared || state.heuristic.is_some();
        if is_unknown || state.mark.is_none() && may_be_forgotten {
            return Ok(None);
        }
        let mark = match state.mark {
            Some(mark @ Mark::Committed { .. }) => Some(mark),
            Some(Mark::Aborted { why }) => self.abort(txn, name, &why).await?,
            None => {
                self.memory().open.remove(&txn);
                self.abort(txn, name, &Refusal::Over).await?
            }
        };
        Ok(mark.map(|mark| match mark {
            Mark::Committed { .. } => Message::Tell { txn, decision: Decision::Commit },
            Mark::Aborted { .. } => Message::Tell { txn, decision: Decision::Abort },
        }))
    }

    pub(super) async fn on_tell(&self, from: NodeId, txn: TxnId, name: Name, decision: Decision) -> Answer {
        let asked = |promise: &Promise| promise.peers.iter().any(|peer| peer.id == from);
        let is_peer = self.memory().promises.get(&txn).is_some_and(asked);
        if is_peer && self.end(txn, name, decision).await? && decision == Decision::Abort {
            self.remember_abort(name, &Refusal::Over).await;
        }
        Ok(None)
    }
}
