//! Outcomes of transactions: phase 2 and cooperative termination.

use super::fence::{self, Admission, look_up};
use super::plan::{Plan, done, execute, fail, state_after};
use super::resolution::contradict;
use super::{Adapter, Answer, Damage};
use crate::failure::{Failure, UNDEFINED_OBJECT};
use crate::operation::{Mark, Operation, TxnState};
use synod_protocols::commit::{Decision, Message, Refusal, Stamp, TxnId};

/// Handles phase 2: commits or rolls back.
pub(super) fn on_decide(stamp: Stamp, txn: TxnId, decision: Decision) -> Answer {
    fence::check(stamp, txn).and_then(move |_, admission| {
        let (state, is_below_floor) = match admission {
            Admission::Yes(state) => (state, false),
            // A transaction of an earlier incarnation can be below the floor of a later one.
            Admission::BelowFloor(state) => (state, true),
            Admission::Fenced(answer) => return done(Some(answer)),
        };
        match decision {
            Decision::Commit => on_commit(txn, state, is_below_floor),
            Decision::Abort => on_abort(txn, state, is_below_floor).map(|_, ()| None),
        }
    })
}

/// Answers the question of another participant. If the transaction has not been prepared here, aborts it
/// durably. If it is prepared, the outcome is unknown, and there is no answer.
pub(super) fn on_ask(txn: TxnId) -> Answer {
    // A manual resolution is not an answer, because the coordinator may decide otherwise. Below the floor,
    // the mark of a commit is deleted.
    let is_unknown = move |state: &TxnState| {
        state.is_prepared || state.heuristic.is_some() || state.fence.is_some_and(|fence| txn < fence.floor)
    };
    look_up().and_then(move |_, state| {
        let confirmed = match state.mark {
            _ if is_unknown(&state) => return done(None),
            Some(_) => state_after(Operation::Confirm),
            None => abort(Refusal::Over),
        };
        confirmed.map(move |_, state| {
            let mark = state.mark.as_ref().filter(|_| !is_unknown(&state))?;
            Some(Message::Tell { txn, decision: mark.decision() })
        })
    })
}

/// Commits or rolls back a prepared transaction. Returns false if it is not prepared.
pub(super) fn end(txn: TxnId, decision: Decision) -> Plan<bool> {
    execute(Operation::End(decision)).then(move |adapter, ended| {
        let was_prepared = match ended {
            Ok(_) => true,
            Err(failure) if failure.is(UNDEFINED_OBJECT) => false,
            // Another session is ending the transaction, or the outcome is unknown. The coordinator will
            // repeat the message.
            Err(failure) => return fail(failure),
        };
        adapter.promises.remove(&txn);
        done(was_prepared)
    })
}

/// Aborts an unprepared transaction, unless it has already ended. Returns a state that survives a failover.
/// If the transaction is being prepared concurrently, waits for that and fails.
pub(super) fn abort(why: Refusal) -> Plan<TxnState> {
    state_after(Operation::MarkAbort(why)).and_then(|_, state| match state.mark {
        Some(Mark::Aborted { .. }) => done(state),
        _ => state_after(Operation::Confirm),
    })
}

/// Marks a transaction as aborted, so that late messages find it over.
///
/// The mark is written asynchronously, and errors are ignored. Without the mark, a late message is handled
/// like the first one. The coordinator then aborts the transaction again.
pub(super) fn remember_abort(why: Refusal) -> Plan<()> {
    execute(Operation::MarkAbortSoon(why)).then(|_, _| done(()))
}

/// Returns the transaction's mark, once it would survive a failover.
pub(super) fn confirmed_mark() -> Plan<Option<Mark>> {
    state_after(Operation::Confirm).map(|_, state| state.mark)
}

fn on_commit(txn: TxnId, state: TxnState, is_below_floor: bool) -> Answer {
    end(txn, Decision::Commit).and_then(move |adapter, was_prepared| {
        // The floor has passed the commit only after an earlier acknowledgement.
        if was_prepared || is_below_floor && state.heuristic.is_none() {
            return done(adapter.acknowledge(txn));
        }
        acknowledge_mark(txn)
    })
}

fn on_abort(txn: TxnId, state: TxnState, is_below_floor: bool) -> Plan<()> {
    end(txn, Decision::Abort).and_then(move |adapter, was_prepared| {
        // An outdated answer. The adapter asked about the prepared transaction, which was then committed and
        // acknowledged. The coordinator has forgotten it since, and presumes abort.
        if adapter.acknowledged.contains(&txn) {
            return done(());
        }
        let here = state.heuristic.or(state.mark.as_ref().map(Mark::decision));
        if !was_prepared && here == Some(Decision::Commit) {
            return contradict(txn, Decision::Commit);
        }

        let forgotten = if state.heuristic.is_some() { forget_note() } else { done(()) };
        // The rollback may have arrived before `Prepare`, which must then find that the transaction is over.
        forgotten.and_then(move |_, ()| if is_below_floor { done(()) } else { remember_abort(Refusal::Over) })
    })
}

/// Acknowledges a commit of a transaction that is no longer prepared. It was committed if and only if its
/// mark exists, or the floor has passed it. A heuristic abort is acknowledged too: the damage is recorded
/// durably, so the coordinator can forget its decision.
fn acknowledge_mark(txn: TxnId) -> Answer {
    state_after(Operation::Confirm).and_then(move |adapter, state| {
        let recorded = match (state.heuristic, state.mark) {
            _ if state.is_prepared => return done(None),
            (Some(Decision::Commit), _) => forget_note(),
            (Some(Decision::Abort), _) => contradict(txn, Decision::Abort),
            (None, Some(Mark::Committed { .. })) => done(()),
            // The floor has risen since the look-up, and has deleted the mark.
            (None, None) if state.fence.is_some_and(|fence| txn < fence.floor) => done(()),
            (None, _) => fail(lose(adapter, txn)),
        };
        recorded.map(move |adapter, ()| adapter.acknowledge(txn))
    })
}

/// Handles a decision that agrees with the manual resolution.
fn forget_note() -> Plan<()> {
    execute(Operation::ForgetNote).map(|_, _| ())
}

/// Records that a committed transaction has disappeared from this database.
fn lose(adapter: &mut Adapter, txn: TxnId) -> Failure {
    if !adapter.lost.contains(&txn) {
        adapter.lost.push(txn);
        adapter.news.push(Damage { txn, here: None, decided: Decision::Commit });
    }
    Failure::invalid(format!(
        "{txn} was committed by its coordinator, but the database has neither the prepared transaction nor a \
         mark of its commit. Someone rolled it back, or this is another database. The commit is not \
         acknowledged: compare the data of all participants, and repair them manually"
    ))
}
