//! Validation of requests before they are proposed. The checks, their order and their messages are the same
//! as in etcd, because clients match on them.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use prost::Message;

use crate::budget::MESSAGE_BYTES_MAX;
use crate::command::Command;
use crate::layout::KEY_BYTES_MAX;
use crate::proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use crate::proto::etcdserverpb::{PutRequest, RangeRequest, RequestOp, TxnRequest, request_op};
use crate::refusal::{Code, Limit, Refusal};

/// Highest value of [`Limits::txn_depth_max`]. Each level takes three of the 127 that the decoder of JSON
/// accepts, and two of the 100 of protobuf's.
pub const TXN_DEPTH_MAX: usize = 42;

/// Size in bytes that a range or a deletion may always have, so that no limit hides a stored key.
pub const BOUNDS_BYTES: usize = 2 * KEY_BYTES_MAX + 128;

/// Limits on the size of requests. A member only checks the requests that it proposes itself, so members may
/// have different limits.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Maximum size of an encoded request in bytes. Default: 1.5 MiB, as in etcd.
    pub request_bytes_max: usize,
    /// Maximum length of a key that is put, in bytes. Zeros count twice. Default and highest value:
    /// [`KEY_BYTES_MAX`].
    pub key_bytes_max: usize,
    /// Maximum number of levels of a transaction, including the outermost. Default: [`TXN_DEPTH_MAX`].
    pub txn_depth_max: usize,
    /// Maximum size of the response to Range, in bytes. Default and highest value: [`MESSAGE_BYTES_MAX`].
    pub answer_bytes_max: usize,
    /// Number of compactions that the revision of a range in progress survives. Then its read fails, so that
    /// a slow client cannot fill the disk. Default 8.
    pub response_compactions_max: u32,
    /// Maximum number of operations in each list of a transaction, plus those in nested transactions.
    /// Default: 128, as in etcd.
    pub txn_ops_max: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            request_bytes_max: 1536 << 10,
            key_bytes_max: KEY_BYTES_MAX,
            txn_depth_max: TXN_DEPTH_MAX,
            answer_bytes_max: MESSAGE_BYTES_MAX,
            response_compactions_max: 8,
            txn_ops_max: 128,
        }
    }
}

/// Validates a command before it is proposed.
///
/// # Errors
/// The refusal for the client.
pub fn validate(command: &Command, limits: &Limits) -> Result<(), Refusal> {
    let always = if matches!(command, Command::DeleteRange(_)) { BOUNDS_BYTES } else { 0 };
    if command.request_len() > limits.request_bytes_max.max(always) {
        return Err(Refusal::REQUEST_TOO_LARGE);
    }
    match command {
        Command::Put(put) => validate_put(put, limits),
        Command::DeleteRange(delete) => check_key(&delete.key),
        Command::Txn(txn) => {
            validate_txn(txn, limits, limits.txn_ops_max, limits.txn_depth_max)?;
            // Checked last, because only now the number of operations is known to be bounded.
            Writes::of(&txn.success)?;
            Writes::of(&txn.failure)?;
            Ok(())
        }
        Command::Compact(_)
        | Command::LeaseGrant(_)
        | Command::LeaseRevoke(_)
        | Command::LeaseBegin(_)
        | Command::LeaseExpire(_) => Ok(()),
    }
}

/// Validates a transaction without writes.
pub(crate) fn validate_read_txn(txn: &TxnRequest, limits: &Limits) -> Result<(), Refusal> {
    if crate::message_len(txn) > limits.request_bytes_max {
        return Err(Refusal::REQUEST_TOO_LARGE);
    }
    validate_txn(txn, limits, limits.txn_ops_max, limits.txn_depth_max)
}

/// Validates a range request. [`Store::range`](crate::Store::range) does so itself, except for the size.
///
/// # Errors
/// The refusal for the client.
pub fn validate_range(range: &RangeRequest, limits: &Limits) -> Result<(), Refusal> {
    if range.encoded_len() > limits.request_bytes_max.max(BOUNDS_BYTES) {
        return Err(Refusal::REQUEST_TOO_LARGE);
    }
    check_range(range)
}

pub(crate) fn check_range(range: &RangeRequest) -> Result<(), Refusal> {
    check_key(&range.key)?;
    if SortTarget::try_from(range.sort_target).is_err() || SortOrder::try_from(range.sort_order).is_err() {
        return Err(Refusal::INVALID_SORT_OPTION);
    }
    Ok(())
}

/// Checks a key that is read or deleted. It may be longer than any stored key, as the start of a page is.
pub(crate) fn check_key(key: &[u8]) -> Result<(), Refusal> {
    if key.is_empty() { Err(Refusal::EMPTY_KEY) } else { Ok(()) }
}

/// Checks a key that is stored.
pub(crate) fn check_new_key(key: &[u8], bytes_max: usize) -> Result<(), Refusal> {
    let length = key.len();
    let zeros = || key.iter().filter(|byte| **byte == 0).count();
    if length <= bytes_max / 2 || length + zeros() <= bytes_max {
        return check_key(key);
    }
    let size = match zeros() {
        0 => format!("{length} bytes"),
        zeros => format!("{length} bytes and {zeros} zeros, which count twice"),
    };
    let text = format!("the key has {size}: use at most key-size-max ({bytes_max})");
    Err(Refusal::new(Code::InvalidArgument, text).at(Limit::KeySize))
}

fn validate_put(put: &PutRequest, limits: &Limits) -> Result<(), Refusal> {
    check_new_key(&put.key, limits.key_bytes_max)?;
    if put.ignore_value && !put.value.is_empty() {
        return Err(Refusal::VALUE_PROVIDED);
    }
    if put.ignore_lease && put.lease != 0 {
        return Err(Refusal::LEASE_PROVIDED);
    }
    Ok(())
}

fn validate_txn(txn: &TxnRequest, limits: &Limits, ops_max: usize, depth_max: usize) -> Result<(), Refusal> {
    if depth_max == 0 {
        return Err(Refusal::TXN_TOO_DEEP);
    }
    let ops = txn.compare.len().max(txn.success.len()).max(txn.failure.len());
    let Some(ops_left) = ops_max.checked_sub(ops) else {
        return Err(Refusal::TOO_MANY_OPS);
    };
    for compare in &txn.compare {
        check_key(&compare.key)?;
    }
    for RequestOp { request } in txn.success.iter().chain(&txn.failure) {
        match request {
            Some(request_op::Request::RequestRange(range)) => check_range(range)?,
            Some(request_op::Request::RequestPut(put)) => validate_put(put, limits)?,
            Some(request_op::Request::RequestDeleteRange(delete)) => check_key(&delete.key)?,
            Some(request_op::Request::RequestTxn(nested)) => {
                validate_txn(nested, limits, ops_left, depth_max - 1)?;
            }
            // Unexpected, but the same as in etcd.
            None => return Err(Refusal::KEY_NOT_FOUND),
        }
    }
    Ok(())
}

/// Keys that a list of operations may put, and ranges that it may delete.
#[derive(Default)]
struct Writes<'a> {
    puts: BTreeSet<&'a [u8]>,
    deletes: Intervals<'a>,
}

impl<'a> Writes<'a> {
    /// Collects the writes. Returns an error if a key may be put twice, or both put and deleted. Only one
    /// branch of a nested transaction is executed, so both may put the same key.
    fn of(ops: &'a [RequestOp]) -> Result<Self, Refusal> {
        let mut writes = Self::default();
        for RequestOp { request } in ops {
            if let Some(request_op::Request::RequestDeleteRange(delete)) = request {
                writes.deletes.add_request(&delete.key, &delete.range_end);
            }
        }
        for RequestOp { request } in ops {
            if let Some(request_op::Request::RequestTxn(nested)) = request {
                let success = Self::of(&nested.success)?;
                let failure = Self::of(&nested.failure)?;
                for key in &success.puts {
                    writes.put(key)?;
                }
                for key in failure.puts.difference(&success.puts) {
                    writes.put(key)?;
                }
                // Merged after the puts, as in etcd: a nested transaction may delete a key that an earlier
                // one puts, but not one that a later one puts.
                writes.deletes.merge(success.deletes);
                writes.deletes.merge(failure.deletes);
            }
        }
        for RequestOp { request } in ops {
            if let Some(request_op::Request::RequestPut(put)) = request {
                writes.put(&put.key)?;
            }
        }
        Ok(writes)
    }

    fn put(&mut self, key: &'a [u8]) -> Result<(), Refusal> {
        if self.deletes.contains(key) || !self.puts.insert(key) {
            return Err(Refusal::DUPLICATE_KEY);
        }
        Ok(())
    }
}

/// A set of keys: single keys, and disjoint ranges stored as start and exclusive end.
#[derive(Default)]
struct Intervals<'a> {
    points: BTreeSet<&'a [u8]>,
    ranges: BTreeMap<&'a [u8], &'a [u8]>,
}

impl<'a> Intervals<'a> {
    fn add_request(&mut self, key: &'a [u8], range_end: &'a [u8]) {
        if range_end.is_empty() {
            self.points.insert(key);
        } else {
            // An end of one zero byte means "all keys from `key` on", but it is treated as an empty range
            // here. etcd allows a transaction to put a key and delete such a range, and applies both in
            // order.
            self.add_range(key, range_end);
        }
    }

    fn add_range(&mut self, mut start: &'a [u8], mut end: &'a [u8]) {
        if start >= end {
            return;
        }
        if let Some((before, its_end)) = self.ranges.range(..=start).next_back()
            && *its_end >= start
        {
            start = before;
            end = end.max(its_end);
        }
        while let Some((&next, &its_end)) = self.ranges.range(start..).next()
            && next <= end
        {
            self.ranges.remove(next);
            end = end.max(its_end);
        }
        self.ranges.insert(start, end);
    }

    fn merge(&mut self, other: Self) {
        self.points.extend(other.points);
        for (start, end) in other.ranges {
            self.add_range(start, end);
        }
    }

    fn contains(&self, key: &[u8]) -> bool {
        self.points.contains(key)
            || self
                .ranges
                .range::<[u8], _>((Bound::Unbounded, Bound::Included(key)))
                .next_back()
                .is_some_and(|(_, end)| key < *end)
    }
}
