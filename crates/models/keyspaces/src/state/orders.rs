//! Orders: transactions and sagas that take effect at most once, whatever work their requests contain.
//!
//! An order is a [receipt](super::outcomes) with three differences:
//!
//! - It has no anchor, so the first group decides it and keeps it, whichever keys a request uses.
//! - An abort leaves nothing, so that the order can run again. A real refusal is stored by a second
//!   transaction, which has only the conditions of the first one. If those fail, the refusal was about work
//!   that the client had derived from outdated reads, and it counts as a conflict.
//! - When other outcomes expire, it gets a [timer](super::timers) for the rest of its own retention.

use super::outcomes::Expiring;
use super::{IdempotencyKey, Keyspaces, Outcome, Receipt};
use bytes::Bytes;
use std::mem;
use std::time::Duration;
use synod_protocols::commit::AbortReason;
use synod_protocols::wire_format;

/// The terms of an order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Order {
    /// Time for which it is kept after its end.
    pub retention: Duration,
    /// Data that its client stores with a commit.
    pub result: Bytes,
    /// The refusal that this transaction stores as the order's outcome.
    pub(crate) refusal: Option<AbortReason>,
}

wire_format!(struct Order { retention, result, refusal });

impl Order {
    /// Creates the terms of a client's request.
    pub fn new(retention: Duration, result: Bytes) -> Order {
        Order { retention, result, refusal: None }
    }
}

impl Keyspaces {
    /// Stores the outcome of an order, if its transaction has committed.
    pub(super) fn keep_order(&mut self, mut key: IdempotencyKey, outcome: &Outcome) {
        let Some(order) = key.order.as_mut().filter(|_| outcome.result.is_ok()) else { return };
        let result = mem::take(&mut order.result);
        let outcome = match order.refusal.take() {
            Some(why) => Outcome { result: Err(why), ..outcome.clone() },
            None => outcome.clone(),
        };

        self.put_receipt(&key, Receipt::Transaction { outcome }, result);
        self.begin_retention(&Expiring::Receipt { key });
    }
}
