//! Cost of transactions.
//!
//! Every member executes every transaction that is in the log, on the thread that also sends its heartbeats.
//! The cost is therefore limited, and counted before the transaction is executed.
//!
//! The cost depends only on the transaction and on the replicated state. So all replicas refuse the same
//! transactions. A member also counts the cost before it proposes a transaction. The state may change between
//! the two counts, so the second one decides.

use std::ops::ControlFlow;

use crate::Command;
use crate::layout::{Span, Version};
use crate::proto::etcdserverpb::compare::CompareTarget;
use crate::proto::etcdserverpb::request_op::Request;
use crate::proto::etcdserverpb::{PutRequest, RequestOp, TxnRequest};
use crate::refusal::{Error, Refusal};
use crate::store::Store;
use synod_replica::map::OrderedMap;

/// Additional cost of a range at an earlier revision. It is fixed, because the number of old versions in the
/// map differs between replicas.
const PAST_RANGE_COST: u64 = 6_250;
/// Estimated cost of loading a value of unknown size. Looking its size up would slow down common commands.
const LOAD_COST: u64 = 50;
/// The same for a value that is also written again. Such puts are rare, so this assumes a large one.
const REWRITE_COST: u64 = 6_000;
/// Estimate at which the search for more values ends.
const ESTIMATE_MAX: u64 = 32_000;

/// A comparison or an operation of a transaction.
#[derive(Clone, Copy)]
enum Part<'a> {
    /// Visits at most one key.
    One,
    Put,
    Range(Span<'a>),
    PastRange(Span<'a>),
}

impl<'a> Part<'a> {
    fn of(key: &'a [u8], range_end: &'a [u8], revision: i64) -> Self {
        match (Span::new(key, range_end), revision) {
            (Span::One(_), _) => Self::One,
            (span, ..=0) => Self::Range(span),
            (span, _) => Self::PastRange(span),
        }
    }
}

/// Number of the parts of a transaction, by kind.
#[derive(Default)]
struct Parts {
    ones: u64,
    puts: u64,
    ranges: u64,
    past_ranges: u64,
}

impl Parts {
    fn of(txn: &TxnRequest) -> Self {
        let mut parts = Self::default();
        for_each_part(txn, &mut |part| match part {
            Part::One => parts.ones += 1,
            Part::Put => parts.puts += 1,
            Part::Range(_) => parts.ranges += 1,
            Part::PastRange(_) => parts.past_ranges += 1,
        });
        parts
    }

    /// Returns the cost without the existing keys in the ranges. Each range counts as if it contained all
    /// keys that the transaction puts.
    fn fixed_cost(&self) -> u64 {
        (self.ones + self.puts)
            .saturating_add(self.ranges.saturating_mul(1 + self.puts))
            .saturating_add(self.past_ranges.saturating_mul(PAST_RANGE_COST))
    }
}

impl<M: OrderedMap> Store<M> {
    /// Checks the cost of a transaction in the current state.
    ///
    /// # Errors
    /// [`Refusal::TXN_TOO_COSTLY`] if the cost exceeds `cost_max`. Also errors of the map.
    pub fn check_cost(&self, txn: &TxnRequest, cost_max: u64) -> Result<(), Error<M::Error>> {
        let parts = Parts::of(txn);
        let fixed = parts.fixed_cost();
        // Usually the number of all keys is small enough, so no key has to be counted.
        let ranges = parts.ranges + parts.past_ranges;
        if ranges.saturating_mul(self.key_count()).saturating_add(fixed) <= cost_max {
            return Ok(());
        }
        self.cost(txn, cost_max).map(drop)
    }

    /// Returns the cost of a transaction in the current state. Visits at most `cost_max` keys.
    ///
    /// # Errors
    /// [`Refusal::TXN_TOO_COSTLY`] if the cost exceeds `cost_max`. Also errors of the map.
    pub fn cost(&self, txn: &TxnRequest, cost_max: u64) -> Result<u64, Error<M::Error>> {
        let fixed = Parts::of(txn).fixed_cost();
        let mut left: Result<u64, Error<M::Error>> =
            cost_max.checked_sub(fixed).ok_or(Error::Refused(Refusal::TXN_TOO_COSTLY));
        for_each_part(txn, &mut |part| {
            if let Part::Range(span) | Part::PastRange(span) = part
                && let Ok(before) = left
            {
                left = self.left_after(span, before);
            }
        });
        left.map(|left| cost_max - left)
    }

    /// Estimates the cost of the stored values that a command loads, which its own size does not show. A KiB
    /// counts like a key. The result only orders proposals, and refuses nothing.
    pub(crate) fn value_cost(&self, command: &Command) -> u64 {
        match command {
            Command::Put(put) => value_cost_of_put(put),
            Command::DeleteRange(delete) if delete.range_end.is_empty() && !delete.prev_kv => 0,
            Command::DeleteRange(delete) => self.value_cost_of_span(&delete.key, &delete.range_end),
            Command::Txn(txn) => self.value_cost_of_txn(txn),
            _ => 0,
        }
    }

    fn value_cost_of_txn(&self, txn: &TxnRequest) -> u64 {
        let compared = txn.compare.iter().filter(|compare| compare.target == CompareTarget::Value as i32);
        let compared = compared.map(|compare| self.value_cost_of_span(&compare.key, &compare.range_end));
        let executed = txn.success.iter().chain(&txn.failure).map(|op| match &op.request {
            Some(Request::RequestRange(range)) if !range.count_only => {
                self.value_cost_of_span(&range.key, &range.range_end)
            }
            Some(Request::RequestDeleteRange(delete)) if delete.prev_kv => {
                self.value_cost_of_span(&delete.key, &delete.range_end)
            }
            Some(Request::RequestPut(put)) => value_cost_of_put(put),
            Some(Request::RequestTxn(nested)) => self.value_cost_of_txn(nested),
            _ => 0,
        });
        compared.chain(executed).sum()
    }

    fn value_cost_of_span(&self, key: &[u8], range_end: &[u8]) -> u64 {
        if range_end.is_empty() {
            return LOAD_COST;
        }
        let mut cost = 0;
        let (from, to) = Span::new(key, range_end).in_current();
        // Ignore errors: the member finds them when it executes the command.
        let _ = self.scan(&from, &to, &mut |key, record| {
            let bytes = key.len() + Version::decode(record).map_or(0, |version| version.value.len());
            cost += 1 + bytes as u64 / 1_024;
            Ok(if cost < ESTIMATE_MAX { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
        });
        cost
    }

    /// Returns what is left of `cost_max` after a visit to the keys in `span`.
    fn left_after(&self, span: Span<'_>, cost_max: u64) -> Result<u64, Error<M::Error>> {
        let mut left = cost_max;
        let (from, to) = span.in_current();
        self.scan(&from, &to, &mut |_, _| {
            left = left.checked_sub(1).ok_or(Refusal::TXN_TOO_COSTLY)?;
            Ok(ControlFlow::Continue(()))
        })?;
        Ok(left)
    }
}

fn value_cost_of_put(put: &PutRequest) -> u64 {
    u64::from(put.ignore_value) * REWRITE_COST + u64::from(put.prev_kv) * LOAD_COST
}

/// Visits all comparisons and operations of a transaction, including nested ones and both branches.
fn for_each_part<'a>(txn: &'a TxnRequest, visit: &mut dyn FnMut(Part<'a>)) {
    for compare in &txn.compare {
        visit(Part::of(&compare.key, &compare.range_end, 0));
    }
    for RequestOp { request } in txn.success.iter().chain(&txn.failure) {
        match request {
            Some(Request::RequestRange(range)) => {
                visit(Part::of(&range.key, &range.range_end, range.revision));
            }
            Some(Request::RequestPut(_)) => visit(Part::Put),
            Some(Request::RequestDeleteRange(delete)) => {
                visit(Part::of(&delete.key, &delete.range_end, 0));
            }
            Some(Request::RequestTxn(nested)) => {
                visit(Part::One);
                for_each_part(nested, visit);
            }
            None => visit(Part::One),
        }
    }
}
