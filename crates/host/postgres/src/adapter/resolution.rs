//! Heuristic decisions: manual resolution of prepared transactions, and detection of heuristic damage.
//!
//! A manual resolution is recorded in the database as a **note**, a row of `synod_heuristics`. It is a guess, so
//! it is never given as an answer to other participants. Instead, the adapter asks the coordinator for its
//! decision. If that agrees, the note is deleted before anything is acknowledged. Otherwise the note is
//! marked as damage: the transaction is no longer atomic.
//!
//! The note is written *after* the transaction has ended. Suppose it were written before, and then the
//! coordinator ended the transaction and forgot it. The coordinator's answer would be a presumed abort, which
//! looks like damage. If the adapter crashes between the two steps, there is no note, and the user gets an
//! error.
//!
//! If someone ends a prepared transaction with SQL, there is no note. A wrong commit is detected by its mark
//! when the coordinator aborts. A wrong rollback is detected when the coordinator commits, because neither
//! the prepared transaction nor a mark exists. [`Postgres::lost`] reports these.

use super::marks::{self, Name};
use super::session::Failure;
use super::{Damage, Postgres, Reply, Turn, words};
use crate::QueryError;
use synod_protocols::commit::{CannotResolve, Decision, HeuristicDecision, Refusal, TxnId};

/// Manual resolution and inspection.
impl Postgres {
    /// Resolves a prepared transaction manually. This breaks atomicity if the coordinator decides
    /// differently. Returns [`CannotResolve`] if the transaction is not in doubt.
    ///
    /// # Errors
    /// A message for the user, if the outcome is unknown or the note could not be written.
    pub fn resolve(
        &self,
        txn: TxnId,
        decision: Decision,
    ) -> Reply<'_, Result<Result<(), CannotResolve>, QueryError>> {
        let resolved = async move {
            let Some(name) = Name::of(txn, self.participant) else { return Ok(Err(CannotResolve::Unknown)) };
            let busy = || format!("{txn} is being processed: try again");
            let _turn = Turn::take(self, txn).ok_or_else(busy)?;
            if !self.end(txn, name, decision).await.map_err(words)? {
                let state = self.look_up(txn, name).await.map_err(words)?;
                let over = state.mark.map(|mark| CannotResolve::Over { decision: mark.decision() });
                return Ok(Err(over.unwrap_or(CannotResolve::Unknown)));
            }
            let noted = async {
                if decision == Decision::Abort {
                    self.abort(txn, name, &Refusal::Over).await?;
                }
                self.note(name, decision, false).await
            };
            match noted.await {
                Ok(_) => Ok(Ok(())),
                Err(failure) => Err(format!(
                    "the decision for {txn} ({decision}) took effect here, but could not be recorded as a \
                     manual resolution. Synod will therefore not report if the coordinator decides \
                     otherwise: compare the data yourself. {}",
                    words(failure)
                )),
            }
        };
        Box::pin(async move { resolved.await.map_err(QueryError) })
    }

    /// Lists manual resolutions that the coordinator has not confirmed, at most 1,000, the oldest first. They
    /// may come from any adapter of this participant. For each one without damage, ask the coordinator
    /// ([`synod_protocols::commit::Message::Ask`]) and pass its answer to [`Postgres::handle`].
    ///
    /// # Errors
    /// A message for the user, if the database cannot be queried.
    pub fn heuristics(&self) -> Reply<'_, Result<Vec<HeuristicDecision>, QueryError>> {
        Box::pin(async move {
            let found = async {
                let session = self.sessions.to_decide().await?;
                let notes = marks::notes(&session, self.participant).await?;
                self.sessions.give_back(session);
                Ok(notes)
            };
            found.await.map_err(words).map_err(QueryError)
        })
    }

    /// Lists transactions that the coordinator has committed, and that are neither prepared nor marked in
    /// this database. Someone has rolled them back with SQL, or this is another database than the one that
    /// prepared them. They are no longer atomic, and must be repaired manually.
    pub fn lost(&self) -> Vec<TxnId> {
        self.memory().lost.clone()
    }

    /// Returns heuristic damage found since the last call. Each adapter reports it once. Damage from a manual
    /// resolution is reported only once in total.
    pub fn take_news(&self) -> Vec<Damage> {
        std::mem::take(&mut self.memory().news)
    }
}

/// Comparison with the coordinator's decision.
impl Postgres {
    /// Handles a decision that agrees with the manual resolution.
    pub(super) async fn confirm(&self, name: Name) -> Result<(), Failure> {
        let mut session = self.sessions.to_decide().await?;
        marks::forget_note(&mut session, name).await?;
        self.sessions.give_back(session);
        Ok(())
    }

    /// Records heuristic damage, durably.
    pub(super) async fn contradict(&self, txn: TxnId, name: Name, here: Decision) -> Result<(), Failure> {
        if self.note(name, here, true).await? {
            let decided = match here {
                Decision::Commit => Decision::Abort,
                Decision::Abort => Decision::Commit,
            };
            self.memory().news.push(Damage { txn, here: Some(here), decided });
        }
        Ok(())
    }

    /// Records that a committed transaction has disappeared from this database.
    pub(super) fn lose(&self, txn: TxnId) {
        let mut memory = self.memory();
        if !memory.lost.contains(&txn) {
            memory.lost.push(txn);
            memory.news.push(Damage { txn, here: None, decided: Decision::Commit });
        }
    }

    /// Writes a note. Returns true if it changed anything.
    async fn note(&self, name: Name, here: Decision, is_damage: bool) -> Result<bool, Failure> {
        let mut session = self.sessions.to_decide().await?;
        let is_new = marks::note(&mut session, name, here == Decision::Commit, is_damage).await?;
        self.sessions.give_back(session);
        Ok(is_new)
    }
}
