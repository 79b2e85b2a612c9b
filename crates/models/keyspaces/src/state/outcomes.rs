//! Outcomes of requests with an idempotency key, and the expiry of all outcomes.
//!
//! A [`Receipt`] is stored by the log entry that decides its request: the entry with the work, with the
//! coordinator's commit, or with the beginning of the saga. An entry that finds a receipt under its key has
//! no effect. So of all requests with one key, only the first in the log takes effect, under any leaders.
//!
//! # Internal receipts
//!
//! A write without a key gets an *internal* one when it is forwarded to another group, because the message
//! may arrive twice. That key names the last version at which the write may take effect. Once the group's
//! clock is beyond it, every duplicate is refused, so the receipt is removed. Wrong wall clocks cannot break
//! this: a group's clock never decreases, and a move raises the clock of the new owner to that of the old
//! one.

use super::groups::{Budget, Changed};
use super::orders::Record;
use super::{Elapsed, KeyspaceId, Keyspaces, Label, Order, Version, decode, sagas, summaries};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::{ControlFlow, RangeInclusive};
use std::time::Duration;
use synod_protocols::commit::{AbortReason, TxnId};
use synod_protocols::saga::SagaId;
use synod_protocols::{NodeId, Wire, wire_format};
use synod_replica::model::ModelError;

const QUEUE: &[u8] = b"y";
const INTERNAL_QUEUE: &[u8] = b"h";
/// Maximum validity of an internal key in microseconds, which is above the longest timeout. A key that
/// expires later is refused, because its receipt would delay the removal of all that follow it.
const VALIDITY_US_MAX: u64 = 11 * 60 * 1_000_000;
/// Number of replaced values that one log entry removes.
const EXPIRED_VERSIONS_MAX: usize = 4_096;
/// Number of receipts and sagas that one log entry removes.
const EXPIRED_OUTCOMES_MAX: usize = 512;

/// A client's key for a request, as digests of a few bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IdempotencyKey {
    /// Digest of the user and the key.
    pub id: Bytes,
    /// Digest of the request, or the fingerprint of an order.
    pub request: Bytes,
    /// The key whose owner decides the transaction. The receipt moves with it between groups.
    pub(crate) anchor: Option<(KeyspaceId, String)>,
    /// Ids and names of the transaction's participants. A retry has the same names, but they may belong to
    /// new keyspaces by then.
    pub(crate) participants: Vec<(KeyspaceId, String)>,
    /// For an internal key: the last version at which its request may take effect.
    pub(crate) expires: Option<Version>,
    /// The terms, if the key is the id of an order.
    pub order: Option<Box<Order>>,
}

wire_format!(struct IdempotencyKey { id, request, anchor, participants, expires, order });

impl IdempotencyKey {
    /// Creates a key from its two digests.
    pub fn new(id: Bytes, request: Bytes) -> IdempotencyKey {
        IdempotencyKey { id, request, anchor: None, participants: Vec::new(), expires: None, order: None }
    }

    /// True if the request may take effect at this version.
    pub(crate) fn is_valid_at(&self, version: Version) -> bool {
        self.expires.is_none_or(|last| version <= last && last.0 - version.0 <= VALIDITY_US_MAX)
    }

    /// Returns the id under which a moved receipt is stored if another request has its usual one. That
    /// happens if a client reuses a key in two groups, because neither of them notices it.
    fn second_id(&self) -> Bytes {
        [&self.id[..], &self.request].concat().into()
    }
}

/// The way in which a transaction was run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Route {
    /// As a single log entry, because it used only keyspaces of this cluster.
    OneEntry,
    /// With two-phase commit.
    TwoPhase,
    /// Without a log entry, because it only read keyspaces of this cluster.
    Snapshot,
}

wire_format!(enum Route { 0 => OneEntry, 1 => TwoPhase, 2 => Snapshot });

impl fmt::Display for Route {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Route::OneEntry => "one-entry",
            Route::TwoPhase => "two-phase",
            Route::Snapshot => "snapshot",
        })
    }
}

/// The outcome of a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outcome {
    /// Its id, if the coordinator or one of several groups has run it.
    pub txn: Option<TxnId>,
    /// The way in which it was run.
    pub route: Route,
    /// Version that it has read or written. Two-phase commit has one only with several groups.
    pub version: Version,
    /// Data that it has read, by participant, or the reason for its abort.
    pub result: Result<Vec<(NodeId, Bytes)>, AbortReason>,
}

wire_format!(struct Outcome { txn, route, version, result });

/// The stored result of a request with an idempotency key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Receipt {
    /// A transaction or a write has ended.
    Transaction {
        /// Its outcome.
        outcome: Outcome,
    },
    /// A saga has begun.
    Saga {
        /// The saga.
        saga: SagaId,
    },
    /// The key belongs to another request.
    OtherRequest,
}

wire_format!(enum Receipt { 1 => Transaction { outcome }, 2 => Saga { saga }, 3 => OtherRequest });

/// A receipt in the state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredReceipt {
    /// See [`IdempotencyKey::request`].
    pub request: Bytes,
    /// The receipt.
    pub receipt: Receipt,
    /// See [`Order::result`]. Empty for other receipts.
    pub result: Bytes,
}

wire_format!(struct StoredReceipt { request, receipt, result });

/// Times for which old data is kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Retention {
    /// Replaced values, for snapshots. Default 5 min.
    pub versions: Duration,
    /// Finished sagas and receipts. Default 24 h.
    pub outcomes: Duration,
}

impl Default for Retention {
    fn default() -> Retention {
        Retention { versions: Duration::from_secs(300), outcomes: Duration::from_secs(24 * 3_600) }
    }
}

wire_format!(struct Retention { versions, outcomes });

/// An entry of the queue of outcomes.
pub(super) enum Expiring {
    Receipt { key: IdempotencyKey },
    Saga { saga: SagaId },
}

wire_format!(enum Expiring { 1 => Receipt { key }, 2 => Saga { saga } });

/// A receipt with its key.
pub(super) type KeptReceipt = (IdempotencyKey, Receipt);

pub(super) fn receipt_key(id: &[u8]) -> Vec<u8> {
    [b"i", id].concat()
}

impl Keyspaces {
    /// Returns the receipt under a key, if there is one.
    ///
    /// # Errors
    /// Errors of the map.
    pub fn receipt(&self, key: &IdempotencyKey) -> Result<Option<Receipt>, ModelError> {
        let mut found = None;
        for id in [&key.id, &key.second_id()] {
            match self.stored_receipt(id)? {
                Some(stored) if stored.request == key.request => return Ok(Some(stored.receipt)),
                Some(_) => found = Some(Receipt::OtherRequest),
                None => {}
            }
        }
        Ok(found)
    }

    /// Returns the receipt under an [id](IdempotencyKey::id), whichever request it belongs to.
    ///
    /// # Errors
    /// Errors of the map.
    pub fn stored_receipt(&self, id: &[u8]) -> Result<Option<StoredReceipt>, ModelError> {
        let record: Option<Record> = self.table.get(&receipt_key(id))?.map(decode).transpose()?;
        Ok(record.map(|record| record.stored))
    }

    /// Stores a receipt that does not expire by itself.
    pub(super) fn put_receipt(&mut self, key: &IdempotencyKey, receipt: Receipt, result: Bytes) {
        let stored = StoredReceipt { request: key.request.clone(), receipt, result };
        let record = Record { stored, user: key.order_user().map(str::to_owned) }.to_bytes();
        match key.order_user() {
            Some(user) => self.put_counted(&receipt_key(&key.id), record, user),
            None => self.table.put(&receipt_key(&key.id), record),
        }
    }

    /// Stores a receipt for the retention of outcomes, or until its internal key expires.
    pub(super) fn keep_outcome(&mut self, key: &IdempotencyKey, receipt: Receipt) {
        self.put_receipt(key, receipt, Bytes::new());
        self.begin_retention(&Expiring::Receipt { key: key.clone() });
        if let Some((space, anchor)) = &key.anchor {
            self.note_change(*space, anchor, |_| Changed::Receipt { key: key.clone() });
        }
    }

    /// Stores a receipt of another group. It stays true for ever, so the copies of both groups simply expire.
    pub(super) fn adopt_receipt(&mut self, (key, receipt): KeptReceipt) -> Result<(), ModelError> {
        let key = match self.receipt(&key)? {
            None => key,
            Some(Receipt::OtherRequest) => IdempotencyKey { id: key.second_id(), ..key },
            Some(_) => return Ok(()),
        };
        self.keep_outcome(&key, receipt);
        Ok(())
    }

    /// Removes the receipts of transactions that were stored after a version, so that a retry runs again.
    pub(super) fn remove_receipts(
        &mut self,
        txns: &BTreeSet<TxnId>,
        after: Version,
    ) -> Result<(), ModelError> {
        for queue in [QUEUE, INTERNAL_QUEUE] {
            let mut from = after.key(queue);
            while let Some((place, entry)) = self.first(queue, &from)? {
                from = [&place[..], &[0]].concat();
                if let Expiring::Receipt { key } = decode(entry)?
                    && let Some(Receipt::Transaction { outcome }) = self.receipt(&key)?
                    && outcome.txn.is_some_and(|txn| txns.contains(&txn))
                {
                    self.remove_order(&receipt_key(&key.id))?;
                    self.table.remove(&place);
                }
            }
        }
        Ok(())
    }

    /// Returns a receipt that has not expired, with its size.
    pub(super) fn kept_receipt(
        &self,
        key: IdempotencyKey,
    ) -> Result<Option<(KeptReceipt, usize)>, ModelError> {
        let Some(stored) = self.table.get(&receipt_key(&key.id))? else { return Ok(None) };
        let bytes = key.to_bytes().len() + stored.len();
        let StoredReceipt { request, receipt, .. } = decode::<Record>(stored)?.stored;
        Ok(Some(((IdempotencyKey { request, ..key }, receipt), bytes)))
    }

    /// Returns the first wanted receipts at some places of the queue, and the place of the next ones.
    pub(super) fn receipts_in(
        &self,
        is_wanted: impl Fn(&IdempotencyKey) -> bool,
        places: RangeInclusive<Version>,
    ) -> Result<(Vec<KeptReceipt>, Option<Version>), ModelError> {
        // Both queues take their places from the clock, so they can be read as one.
        let mut entries = BTreeMap::new();
        let mut next = None;
        for (queue, swept) in
            [(QUEUE, self.clock.outcomes_swept), (INTERNAL_QUEUE, self.clock.internal_swept)]
        {
            let mut examined = Budget::default();
            self.table.scan_from(queue, &swept.max(*places.start()).key(queue), &mut |place, entry| {
                let place = Version::in_key(&place, queue.len());
                if !places.contains(&place) || next.is_some_and(|next| place >= next) {
                    return ControlFlow::Break(());
                }
                if !examined.take(entry.len()) {
                    next = Some(place);
                    return ControlFlow::Break(());
                }
                entries.insert(place, entry.clone());
                ControlFlow::Continue(())
            })?;
        }
        entries.retain(|place, _| next.is_none_or(|next| *place < next));

        let mut found = Vec::new();
        let mut budget = Budget::default();
        for (place, entry) in entries {
            if let Expiring::Receipt { key } = decode(entry)?
                && is_wanted(&key)
                && let Some((kept, bytes)) = self.kept_receipt(key)?
            {
                if !budget.take(bytes) {
                    return Ok((found, Some(place)));
                }
                found.push(kept);
            }
        }
        Ok((found, next))
    }

    pub(super) fn begin_retention(&mut self, expiring: &Expiring) {
        let is_internal = matches!(expiring, Expiring::Receipt { key } if key.expires.is_some());
        let place = self.tick().key(if is_internal { INTERNAL_QUEUE } else { QUEUE });
        self.table.put(&place, expiring.to_bytes());
    }

    /// Removes some expired data. Returns the time until more expires, if there is any left.
    pub(super) fn expire(
        &mut self,
        retention: Retention,
        elapsed: Elapsed,
    ) -> Result<Option<Duration>, ModelError> {
        self.advance_age(elapsed)?;
        let versions = self.expire_versions(retention.versions, EXPIRED_VERSIONS_MAX)?;
        let (due, outcomes) =
            self.due(QUEUE, self.clock.outcomes_swept, retention.outcomes, EXPIRED_OUTCOMES_MAX)?;
        for (place, entry) in due {
            match decode(entry)? {
                Expiring::Receipt { key } => self.expire_receipt(&key, retention.outcomes),
                Expiring::Saga { saga } => self.expire_saga(saga, retention.outcomes)?,
            }
            self.table.remove(&place);
            self.clock.outcomes_swept = Version::in_key(&place, QUEUE.len());
        }
        let oldest = [self.oldest_replaced()?, self.oldest_in(QUEUE, self.clock.outcomes_swept)?];
        let marks = self.sweep_marks(oldest.into_iter().flatten().min())?.then_some(Duration::ZERO);
        let internal = self.expire_internal_receipts()?;
        let timers = self.expire_timers()?.then_some(Duration::ZERO);
        self.store_clock();
        Ok([versions, outcomes, marks, internal, timers].into_iter().flatten().min())
    }

    /// Removes an order, a summary or a saga, which `subject` names by its key in the table.
    pub(super) fn remove_outcome(&mut self, subject: &[u8]) -> Result<(), ModelError> {
        if let Some(saga) = summaries::with_key(subject) {
            return self.remove_summary(saga);
        }
        let Some(saga) = sagas::with_prefix(subject) else { return self.remove_order(subject) };
        if let Some(key) = self.plan_of_saga(saga)?.and_then(|plan| Label::of(&plan).key) {
            self.table.remove(&receipt_key(&key.id));
        }
        self.remove_history(saga)
    }

    /// Removes a receipt that was stored `age` ago, unless it is an order.
    fn expire_receipt(&mut self, key: &IdempotencyKey, age: Duration) {
        let subject = receipt_key(&key.id);
        match &key.order {
            Some(order) if order.user.is_some() => self.start_order_timer(&subject, order.retention, age),
            Some(order) => self.start_timer(&subject, order.retention.saturating_sub(age)),
            None => self.table.remove(&subject),
        }
    }

    /// Removes the plan and the history of a saga that has ended `age` ago.
    fn expire_saga(&mut self, saga: SagaId, age: Duration) -> Result<(), ModelError> {
        let plan = self.plan_of_saga(saga)?;
        if let Some(order) = plan.as_ref().and_then(Label::order_of) {
            self.summarize(saga, &order, age)?;
        }

        let Some(key) = plan.and_then(|plan| Label::of(&plan).key) else { return self.remove_history(saga) };
        match key.order {
            // The order has its own timer.
            Some(order) if order.user.is_some() => {}
            Some(order) => {
                self.start_timer(&sagas::prefix_of(saga), order.retention.saturating_sub(age));
                return Ok(());
            }
            None => self.table.remove(&receipt_key(&key.id)),
        }
        self.remove_history(saga)
    }

    fn remove_history(&mut self, saga: SagaId) -> Result<(), ModelError> {
        self.clock.expired_saga = self.clock.expired_saga.max(saga);
        self.remove_all(&sagas::prefix_of(saga))
    }

    /// True if the next expiry must advance the clock.
    pub(crate) fn expiry_needs_time(&self) -> bool {
        self.next_timer().is_some()
            || matches!(self.oldest_in(INTERNAL_QUEUE, self.clock.internal_swept), Ok(Some(_)))
    }

    /// Removes some receipts whose keys have expired. Returns the time until the next one does.
    fn expire_internal_receipts(&mut self) -> Result<Option<Duration>, ModelError> {
        let is_alone = !self.division().is_some_and(|it| it.is_live());
        for _ in 0..EXPIRED_OUTCOMES_MAX {
            let from = self.clock.internal_swept.key(INTERNAL_QUEUE);
            let Some((place, entry)) = self.first(INTERNAL_QUEUE, &from)? else { return Ok(None) };
            if let Expiring::Receipt { key } = decode(entry)? {
                let end = Version(key.expires.unwrap_or_default().0.saturating_add(1));
                // Without other groups, no leader advances the clock, and nobody waits for it.
                if is_alone {
                    self.raise(end);
                }
                if self.version() < end {
                    return Ok(Some(Duration::from_micros(end.0 - self.version().0)));
                }
                self.table.remove(&receipt_key(&key.id));
            }
            self.table.remove(&place);
            self.clock.internal_swept = Version::in_key(&place, INTERNAL_QUEUE.len());
        }
        Ok(Some(Duration::ZERO))
    }
}
