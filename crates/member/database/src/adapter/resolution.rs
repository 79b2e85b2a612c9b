//! Heuristic decisions: manual resolution of prepared transactions, and detection of heuristic damage.
//!
//! A manual resolution is recorded in the database as a **note**, a row of `synod_heuristics`. It is a guess,
//! so it is never given as an answer to other participants. Instead, the adapter asks the coordinator for its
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
//! the prepared transaction nor a mark exists. [`Adapter::lost`](super::Adapter::lost) reports these.

use super::Damage;
use super::ending::{abort, confirmed_mark, end};
use super::plan::{Plan, done, execute, fail};
use crate::failure::Failure;
use crate::operation::{Operation, Response};
use synod_protocols::commit::{CannotResolve, Decision, Refusal, TxnId};

/// Ends a prepared transaction, and writes its note.
pub(super) fn resolve(txn: TxnId, decision: Decision) -> Plan<Result<(), CannotResolve>> {
    end(txn, decision).and_then(move |_, was_prepared| {
        if !was_prepared {
            return confirmed_mark().map(|_, mark| {
                Err(mark
                    .map_or(CannotResolve::Unknown, |mark| CannotResolve::Over { decision: mark.decision() }))
            });
        }

        let marked = if decision == Decision::Abort { abort(Refusal::Over).map(|_, _| ()) } else { done(()) };
        let noted =
            marked.and_then(move |_, ()| execute(Operation::Note { here: decision, is_damage: false }));
        noted.then(move |_, noted| match noted {
            Ok(_) => done(Ok(())),
            Err(failure) => fail(Failure::Lost(format!(
                "the decision for {txn} ({decision}) took effect here, but could not be recorded as a manual \
                 resolution. Synod will therefore not report if the coordinator decides otherwise: compare \
                 the data yourself. {failure}"
            ))),
        })
    })
}

/// Records heuristic damage, durably.
pub(super) fn contradict(txn: TxnId, here: Decision) -> Plan<()> {
    let decided = match here {
        Decision::Commit => Decision::Abort,
        Decision::Abort => Decision::Commit,
    };
    execute(Operation::Note { here, is_damage: true }).map(move |adapter, response| {
        if response == (Response::Noted { is_new: true }) {
            adapter.news.push(Damage { txn, here: Some(here), decided });
        }
    })
}
