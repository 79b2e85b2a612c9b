//! Fences and floors.

use super::plan::{Plan, done, execute, fail, ready, state_after};
use crate::failure::Failure;
use crate::operation::{Operation, Response, TxnState};
use synod_protocols::commit::{Message, Stamp, TxnId};

/// Number of transactions by which the floor must advance before old marks are deleted.
const FORGET_EVERY: u64 = 256;

/// Result of the fence check.
pub(super) enum Admission {
    Yes(TxnState),
    /// There is a later incarnation of the coordinator. Contains the answer.
    Fenced(Message),
    /// The transaction is over and its mark was deleted. Only notes are left.
    BelowFloor(TxnState),
}

/// Same as [`check`], but also deletes old marks from time to time.
///
/// That waits for all one-phase commits, and they may wait for a prepared transaction. So decisions never do
/// it.
pub(super) fn admit(stamp: Stamp, txn: TxnId) -> Plan<Admission> {
    let due = |floor: TxnId| TxnId { number: floor.number.saturating_add(FORGET_EVERY), ..floor };
    check(stamp, txn).and_then(move |_, admission| match admission {
        Admission::Yes(TxnState { fence: Some(fence), .. })
            if fence.epoch == stamp.epoch && due(fence.floor) <= stamp.floor =>
        {
            fence_after(Operation::RaiseFloor(stamp)).and_then(move |_, _| check(stamp, txn))
        }
        _ => done(admission),
    })
}

/// Checks a message against the fence, which is raised for a new incarnation.
pub(super) fn check(stamp: Stamp, txn: TxnId) -> Plan<Admission> {
    if stamp.floor.coordinator != txn.coordinator {
        return fail(Failure::invalid("the message contains the floor of another coordinator"));
    }
    look_up().and_then(move |_, state| match state.fence {
        Some(fence) if fence.epoch >= stamp.epoch => done(compare(stamp, txn, fence, state)),
        _ => fence_after(Operation::RaiseFence(stamp))
            .map(move |_, fence| compare(stamp, txn, fence.unwrap_or(stamp), state)),
    })
}

/// Queries the transaction's state. Tries twice, because an idle connection may have been lost.
pub(super) fn look_up() -> Plan<TxnState> {
    let second_failure = |failure| match failure {
        Failure::Lost(why) => Failure::Unreachable(format!("cannot connect to PostgreSQL: {why}")),
        failure => failure,
    };
    state_after(Operation::LookUp).then(move |_, result| match result {
        Err(Failure::Lost(_)) => state_after(Operation::LookUp).map_err(second_failure),
        result => ready(result),
    })
}

/// Executes an operation that yields the fence, and forgets the promises below its floor.
pub(super) fn fence_after(operation: Operation) -> Plan<Option<Stamp>> {
    let raises = operation != Operation::HoldFence;
    execute(operation).map(move |adapter, response| {
        let Response::Fence(fence) = response else { unreachable!("the operation yields a fence") };
        if let Some(fence) = fence.filter(|_| raises) {
            adapter.forget_below(fence.floor);
        }
        fence
    })
}

fn compare(stamp: Stamp, txn: TxnId, fence: Stamp, state: TxnState) -> Admission {
    if fence.epoch > stamp.epoch {
        Admission::Fenced(Message::Fenced { coordinator: txn.coordinator, epoch: fence.epoch })
    } else if txn < fence.floor.max(stamp.floor) {
        Admission::BelowFloor(state)
    } else {
        Admission::Yes(state)
    }
}
