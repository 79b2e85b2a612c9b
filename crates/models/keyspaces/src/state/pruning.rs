//! An operator's removal of orders before the end of their retention.
//!
//! Pruning walks through the running [timers](super::timers). An order has one only after its end, so the
//! order of an open saga is never pruned. A timer also shows the order's age, without a wall clock.

use super::orders::Record;
use super::timers::RunningTimer;
use super::{Elapsed, Keyspaces, Label, decode, sagas, summaries};
use bytes::Bytes;
use std::time::Duration;
use synod_protocols::wire_format;
use synod_replica::model::ModelError;

/// Number of timers that one log entry examines. The response says where the next entry continues.
const EXAMINED_MAX: usize = 512;

/// A part of the pruning of orders.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Prune {
    /// Minimum time since the end of an order.
    pub older_than: Duration,
    /// The only user whose orders are removed.
    pub user: Option<String>,
    /// [`Pruned::next`] of the previous part. Empty for the first one.
    pub from: Bytes,
    /// Time since the last expiry, by which the state's age lags. Only the first part should have it, because
    /// each measurement postpones the next expiry.
    pub elapsed: Option<Elapsed>,
}

wire_format!(struct Prune { older_than, user, from, elapsed });

/// The result of a [`Prune`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Pruned {
    /// Number of removed orders.
    pub orders: u64,
    /// Position of the next part, unless this was the last one.
    pub next: Option<Bytes>,
}

impl Keyspaces {
    pub(super) fn prune_orders(&mut self, prune: Prune) -> Result<Pruned, ModelError> {
        if let Some(elapsed) = prune.elapsed {
            self.advance_age(elapsed)?;
        }
        let mut timers = self.running_timers(&prune.from, EXAMINED_MAX + 1)?;
        let next = timers.split_off(timers.len().min(EXAMINED_MAX)).pop().map(|timer| timer.place);

        let mut orders = 0;
        for RunningTimer { place, subject, order_age } in timers {
            let is_old = order_age.is_some_and(|age| age >= prune.older_than);
            if is_old && (prune.user.is_none() || prune.user == self.user_of(&subject)?) {
                orders += u64::from(summaries::with_key(&subject).is_none());
                self.remove_outcome(&subject)?;
                self.table.remove(&place);
            }
        }
        self.skip_removed_timers()?;
        self.store_clock();
        Ok(Pruned { orders, next })
    }

    /// Returns the user of an order, a summary or a saga. A transaction of cluster version 3 names none.
    fn user_of(&self, subject: &[u8]) -> Result<Option<String>, ModelError> {
        if let Some(saga) = summaries::with_key(subject) {
            return Ok(self.summary(saga)?.map(|summary| summary.user));
        }
        if let Some(saga) = sagas::with_prefix(subject) {
            return Ok(self.plan_of_saga(saga)?.map(|plan| Label::of(&plan).user));
        }
        let record: Option<Record> = self.table.get(subject)?.map(decode).transpose()?;
        Ok(record.and_then(|record| record.user))
    }
}
