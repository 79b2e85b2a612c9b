//! Phase 1: work, votes and one-phase commit.

use super::ending::{abort, confirmed_mark, remember_abort};
use super::fence::{Admission, admit, fence_after, look_up};
use super::plan::{Plan, done, execute, fail, ready, state_after};
use super::{Adapter, Answer};
use crate::failure::{Failure, UNIQUE_VIOLATION};
use crate::operation::{Mark, Operation, Response, TxnState};
use bytes::Bytes;
use synod_protocols::commit::{Decision, Message, Outcome, Refusal, Stamp, TxnId, Vote};

/// Maximum number of remembered promises. More are refused as busy.
const PROMISES_MAX: usize = 65_536;

/// Handles phase 1: executes the work and prepares the transaction.
pub(super) fn on_prepare(stamp: Stamp, txn: TxnId, work: Bytes, may_be_prepared: bool) -> Answer {
    admit(stamp, txn).then(move |_, admission| match admission {
        Ok(Admission::Yes(state)) if is_promised(&state) => vote_again(txn, None),
        Ok(Admission::Yes(TxnState { mark: Some(_), .. })) => done(no(txn, Refusal::Over)),
        Ok(Admission::Yes(_)) => vote(txn, work, may_be_prepared),
        Ok(Admission::Fenced(answer)) => done(Some(answer)),
        Ok(Admission::BelowFloor(_)) => done(None),
        Err(failure @ (Failure::Unreachable(_) | Failure::Busy | Failure::Refused { .. }))
            if !may_be_prepared =>
        {
            done(no(txn, failure.refusal()))
        }
        Err(failure) => fail(failure),
    })
}

/// Handles one-phase commit: the only participant decides. The outcome is durable before it is reported.
/// The coordinator omits the work once its client has given up.
pub(super) fn on_one_phase(stamp: Stamp, txn: TxnId, work: Option<Bytes>) -> Answer {
    let report = move |_: &mut Adapter, mark: Option<Mark>| mark.map(|mark| finished(txn, mark));
    admit(stamp, txn).and_then(move |_, admission| match admission {
        Admission::Yes(TxnState { mark: Some(_), .. }) => confirmed_mark().map(report),
        Admission::Yes(_) => match work {
            Some(work) => decide_alone(stamp, txn, work).map(report),
            None => abort(Refusal::Over).map(|_, state| state.mark).map(report),
        },
        Admission::Fenced(answer) => done(Some(answer)),
        Admission::BelowFloor(_) => done(None),
    })
}

/// True if the vote is yes. That includes a manual commit: the coordinator may have lost the first yes vote,
/// and can still commit. A no vote would make the damage certain.
fn is_promised(state: &TxnState) -> bool {
    state.is_prepared || state.heuristic == Some(Decision::Commit)
}

fn vote(txn: TxnId, work: Bytes, may_be_prepared: bool) -> Answer {
    let worked = execute(Operation::Begin).and_then(|_, _| mark_and_run(work));
    or_roll_back(worked).then(move |adapter, worked| match worked {
        _ if adapter.is_interrupted(txn) => roll_back(Ok(None)),
        Ok(_) if adapter.promises.len() >= PROMISES_MAX => roll_back(Ok(no(txn, Refusal::Busy))),
        Ok(answer) => {
            adapter.promises.insert(txn, answer);
            prepare(txn)
        }
        Err(failure) if failure.is(UNIQUE_VIOLATION) || may_be_prepared => vote_again(txn, Some(failure)),
        Err(failure) => remember_abort(failure.refusal()).map(move |_, ()| no(txn, failure.refusal())),
    })
}

/// Prepares the transaction, and votes yes if PostgreSQL has confirmed it.
fn prepare(txn: TxnId) -> Answer {
    execute(Operation::Prepare).then(move |adapter, prepared| match prepared {
        Ok(_) => done(yes(adapter, txn)),
        Err(failure @ Failure::Lost(_)) => vote_again(txn, Some(failure)),
        Err(failure) => {
            adapter.promises.remove(&txn);
            done(no(txn, failure.refusal()))
        }
    })
}

/// Votes by the transaction's state, because an earlier attempt may have succeeded. `failure` is that of the
/// latest attempt.
fn vote_again(txn: TxnId, failure: Option<Failure>) -> Answer {
    state_after(Operation::Confirm).and_then(move |adapter, state| match failure {
        _ if is_promised(&state) => done(yes(adapter, txn)),
        _ if state.mark.is_some() => done(no(txn, Refusal::Over)),
        // The mark could be written before the work was refused, so no earlier attempt exists.
        Some(Failure::Work(why)) => {
            adapter.promises.remove(&txn);
            done(no(txn, why))
        }
        Some(failure) => fail(failure),
        None => done(None),
    })
}

/// Commits or aborts a transaction without a mark, and returns its outcome if that is known.
fn decide_alone(stamp: Stamp, txn: TxnId, work: Bytes) -> Plan<Option<Mark>> {
    let fence =
        execute(Operation::Begin).and_then(|_, _| fence_after(Operation::HoldFence).map_err(of_the_mark));
    let worked = fence.and_then(move |_, fence| match fence {
        Some(fence) if fence.epoch <= stamp.epoch && fence.floor <= txn => mark_and_run(work),
        _ => fail(Failure::Lost("a newer incarnation of the coordinator exists".into())),
    });
    let committed = or_roll_back(worked)
        .and_then(|_, answer| execute(Operation::Commit(answer.clone())).map(|_, _| answer));

    committed.then(|_, committed| match committed {
        Ok(answer) => done(Some(Mark::Committed { answer })),
        // This attempt was refused, but a concurrent session may have committed the transaction.
        Err(failure @ (Failure::Refused { .. } | Failure::Work(_) | Failure::Busy)) => {
            abort(failure.refusal()).map(|_, state| state.mark)
        }
        Err(failure) => look_up().and_then(|_, state| match state.mark {
            Some(_) => confirmed_mark(),
            None => fail(failure),
        }),
    })
}

/// Writes the mark and executes the work in the open transaction. Returns the work's answer.
fn mark_and_run(work: Bytes) -> Plan<Bytes> {
    let marked = execute(Operation::MarkCommit).map_err(of_the_mark);
    marked.and_then(|_, _| execute(Operation::Run(work)).map_err(of_the_work)).map(|_, response| {
        let Response::Answer(answer) = response else { unreachable!("work yields an answer") };
        answer
    })
}

fn or_roll_back(worked: Plan<Bytes>) -> Plan<Bytes> {
    worked.then(|_, result| if result.is_ok() { ready(result) } else { roll_back(result) })
}

/// Rolls back, and ends with `result`. Errors are ignored, because the end of a session rolls back too.
fn roll_back<T: Send + 'static>(result: Result<T, Failure>) -> Plan<T> {
    execute(Operation::RollBack).then(|_, _| ready(result))
}

/// Classifies an error from writing the mark: another mark exists, or is being written.
fn of_the_mark(failure: Failure) -> Failure {
    match failure {
        failure if failure.is(UNIQUE_VIOLATION) => failure,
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

fn yes(adapter: &Adapter, txn: TxnId) -> Option<Message> {
    let answer = adapter.promises.get(&txn).cloned().unwrap_or_default();
    Some(Message::Vote { txn, vote: Vote::Yes { answer } })
}

fn no(txn: TxnId, why: Refusal) -> Option<Message> {
    Some(Message::Vote { txn, vote: Vote::No { why } })
}

fn finished(txn: TxnId, mark: Mark) -> Message {
    let outcome = match mark {
        Mark::Committed { answer } => Outcome::Committed { answer },
        Mark::Aborted { why } => Outcome::Aborted { why },
    };
    Message::Finished { txn, outcome }
}
