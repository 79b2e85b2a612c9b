//! Orders: transactions and sagas that take effect at most once, whatever work their requests contain.
//!
//! An order is a [receipt](super::outcomes) with three differences:
//!
//! - It has no anchor, so the first group decides it and keeps it, whichever keys a request uses.
//! - An abort leaves nothing, so that the order can run again. A real refusal is stored by a second
//!   transaction, which has only the conditions of the first one. If those fail, the refusal was about work
//!   that the client had derived from outdated reads, and it counts as a conflict.
//! - It has a retention of its own, so it gets a [timer](super::timers) when it ends. An order is removed
//!   only together with that timer, which would otherwise remove a later order with the same id.
//!
//! # Formats
//!
//! From cluster version 4 on, an order names its user, for whose [usage](Usage) it counts. Its record is a
//! [`StoredReceipt`] without the hexadecimal end of the fingerprint. That end follows as bytes, and then the
//! user. An order of version 3 counts for nobody, waits in the queue of outcomes before it gets its timer,
//! and keeps the whole history of its saga.

use super::outcomes::{Expiring, receipt_key};
use super::{IdempotencyKey, Keyspaces, Outcome, Receipt, Route, StoredReceipt, decode};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::mem;
use std::ops::ControlFlow;
use std::time::Duration;
use synod_protocols::commit::AbortReason;
use synod_protocols::{DecodeError, Reader, Wire};
use synod_replica::model::ModelError;

const USAGE: &[u8] = b"U";
/// Size that a record counts for its key and its timer, in bytes.
const OVERHEAD_BYTES: usize = 56;
const HEX_DIGITS: &[u8; 16] = b"0123456789abcdef";
/// Begins the user in encoded terms, where version 3 has the presence of a refusal.
const HAS_USER: u8 = 2;

/// The terms of an order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Order {
    /// Time for which it is kept after its end.
    pub retention: Duration,
    /// Data that its client stores with a commit.
    pub result: Bytes,
    /// Name of its user, which is empty without a login. It needs cluster version 4.
    pub user: Option<String>,
    /// The refusal that this transaction stores as the order's outcome.
    pub(crate) refusal: Option<AbortReason>,
}

impl Order {
    /// Retention unless the client chooses one. Cluster version 3 has no shorter one.
    pub const DEFAULT_RETENTION: Duration = Duration::from_secs(30 * 86_400);

    /// Creates the terms of a client's request, without a user.
    pub fn new(retention: Duration, result: Bytes) -> Order {
        Order { retention, result, user: None, refusal: None }
    }
}

impl Wire for Order {
    fn encode(&self, out: &mut Vec<u8>) {
        self.retention.encode(out);
        self.result.encode(out);
        if let Some(user) = &self.user {
            out.push(HAS_USER);
            user.encode(out);
        }
        self.refusal.encode(out);
    }

    fn decode(input: &mut Reader) -> Result<Order, DecodeError> {
        let mut order = Order::new(Wire::decode(input)?, Wire::decode(input)?);
        if input.clone().byte("order")? == HAS_USER {
            let (_, user) = <(u8, String)>::decode(input)?;
            order.user = Some(user);
        }
        order.refusal = Wire::decode(input)?;
        Ok(order)
    }
}

/// The size of each user's orders and of the summaries of their sagas, in bytes.
#[derive(Debug, Default)]
pub struct Usage {
    total: u64,
    users: BTreeMap<String, u64>,
}

impl Usage {
    /// Returns the size for all users.
    pub fn total(&self) -> u64 {
        self.total
    }

    /// Returns the size for one user.
    pub fn of(&self, user: &str) -> u64 {
        self.users.get(user).copied().unwrap_or(0)
    }

    /// Returns the user with the largest size.
    pub fn largest(&self) -> Option<&str> {
        self.users.iter().max_by_key(|(_, bytes)| **bytes).map(|(user, _)| user.as_str())
    }
}

impl IdempotencyKey {
    /// Returns the user for whom the key counts, if it is an order of cluster version 4.
    pub(super) fn order_user(&self) -> Option<&str> {
        self.order.as_ref()?.user.as_deref()
    }
}

/// A stored receipt, with the user if it is an order of cluster version 4.
pub(super) struct Record {
    pub(super) stored: StoredReceipt,
    pub(super) user: Option<String>,
}

impl Wire for Record {
    fn encode(&self, out: &mut Vec<u8>) {
        let Some(user) = &self.user else { return self.stored.encode(out) };
        let request = &self.stored.request;
        let value = |digit: &u8| HEX_DIGITS.iter().position(|it| it == digit);
        let digits = Vec::from_iter(request.iter().rev().map_while(value));
        let pairs = digits.as_chunks().0.iter().rev();
        let packed = Bytes::from_iter(pairs.map(|[low, high]| (high << 4 | low) as u8));

        let request = request.slice(..request.len() - 2 * packed.len());
        StoredReceipt { request, ..self.stored.clone() }.encode(out);
        packed.encode(out);
        user.encode(out);
    }

    fn decode(input: &mut Reader) -> Result<Record, DecodeError> {
        let mut stored = StoredReceipt::decode(input)?;
        if input.remaining() == 0 {
            return Ok(Record { stored, user: None });
        }

        let (packed, user) = <(Bytes, String)>::decode(input)?;
        let digits = packed.into_iter().flat_map(|byte| [byte >> 4, byte & 0xF]);
        stored.request = stored.request.into_iter().chain(digits.map(|it| HEX_DIGITS[it as usize])).collect();
        Ok(Record { stored, user: Some(user) })
    }
}

impl Keyspaces {
    /// Returns the room that orders take. It is empty in a [view](Keyspaces::view).
    pub fn order_usage(&self) -> &Usage {
        &self.usage
    }

    pub(super) fn load_usage(&mut self) -> Result<(), ModelError> {
        let mut pairs = Vec::new();
        self.table.scan(USAGE, &mut |key, bytes| {
            pairs.push((String::from_utf8_lossy(&key[USAGE.len()..]).into_owned(), bytes.clone()));
            ControlFlow::Continue(())
        })?;
        let users = pairs.into_iter().map(|(user, bytes)| Ok((user, decode(bytes)?)));
        let users: BTreeMap<String, u64> = users.collect::<Result<_, ModelError>>()?;
        self.usage = Usage { total: users.values().sum(), users };
        Ok(())
    }

    /// Stores the outcome of an order, if its transaction has committed.
    pub(super) fn keep_order(&mut self, mut key: IdempotencyKey, outcome: &Outcome) {
        let Some(order) = key.order.as_mut().filter(|_| outcome.result.is_ok()) else { return };
        let retention = order.retention;
        let result = mem::take(&mut order.result);
        let outcome = match order.refusal.take() {
            Some(why) => Outcome { result: Err(why), ..outcome.clone() },
            None => outcome.clone(),
        };

        // The recovery of a group searches the queue of outcomes for the commits that it revokes.
        let is_revocable = outcome.route == Route::TwoPhase && self.membership.is_some();
        self.put_receipt(&key, Receipt::Transaction { outcome }, result);
        if is_revocable || key.order_user().is_none() {
            self.begin_retention(&Expiring::Receipt { key });
        } else {
            self.list_order_timer(&receipt_key(&key.id), retention);
        }
    }

    /// Removes the receipt at a key of the table, which may be an order.
    pub(super) fn remove_order(&mut self, place: &[u8]) -> Result<(), ModelError> {
        let Some(record) = self.table.get(place)? else { return Ok(()) };
        match decode::<Record>(record.clone())?.user {
            Some(user) => self.remove_counted(place, &record, &user),
            None => self.table.remove(place),
        }
        Ok(())
    }

    /// Stores a new record that counts for a user.
    pub(super) fn put_counted(&mut self, place: &[u8], record: Bytes, user: &str) {
        self.set_usage(user, self.usage.of(user) + counted_bytes(&record));
        self.table.put(place, record);
    }

    /// Reverses [`Keyspaces::put_counted`].
    pub(super) fn remove_counted(&mut self, place: &[u8], record: &Bytes, user: &str) {
        self.set_usage(user, self.usage.of(user).saturating_sub(counted_bytes(record)));
        self.table.remove(place);
    }

    fn set_usage(&mut self, user: &str, bytes: u64) {
        let place = [USAGE, user.as_bytes()].concat();
        self.usage.total = self.usage.total - self.usage.of(user) + bytes;
        if bytes == 0 {
            self.usage.users.remove(user);
            self.table.remove(&place);
        } else {
            self.usage.users.insert(user.to_owned(), bytes);
            self.table.put(&place, bytes.to_bytes());
        }
    }
}

fn counted_bytes(record: &Bytes) -> u64 {
    (record.len() + OVERHEAD_BYTES) as u64
}
