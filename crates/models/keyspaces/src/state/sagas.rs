//! Sagas in the replicated state: their records, and the marks of their steps at keyspaces.
//!
//! The orchestrator's records are stored under their saga, with the time of their log entry. They are the
//! saga's history, and a new leader recovers from them. The orchestrator's journal has only the latest id
//! and the clock. Keys contain the inverted id, so that scans find the newest saga first.

use super::outcomes::{Expiring, IdempotencyKey, Receipt, receipt_key};
use super::{Keyspaces, SagaOrder, Version, decode};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::ops::ControlFlow;
use synod_protocols::commit::Refusal;
use synod_protocols::log::Index;
use synod_protocols::saga::{Intervention, Plan, SagaId, SagaRecord, Wait};
use synod_protocols::{DecodeError, Reader, Wire, wire_format};
use synod_replica::model::ModelError;
use synod_replica::{Versions, WallTime};

const SAGAS: &[u8] = b"g";
const OPEN: &[u8] = b"o";
/// Follows a saga's id in the key of a mark. In the key of a record, a log index follows, which is lower.
const MARK: u8 = 0xFF;

/// The host's data about a saga, in [`Plan::label`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Label {
    /// Name that its client gave it.
    pub name: String,
    /// User who started it. Empty if there was none.
    pub user: String,
    /// Value of the header `traceparent` of its client. Empty if there was none.
    pub traceparent: String,
    /// Idempotency key or order of its client.
    pub key: Option<IdempotencyKey>,
    /// See [`Transaction::guard`](crate::transactions::Transaction::guard).
    pub guard: Bytes,
}

wire_format!(struct Label { name, user, traceparent, key, guard });

impl Label {
    /// Returns the label of a plan, or an empty one.
    pub fn of(plan: &Plan) -> Label {
        Label::with_owner(plan).0
    }

    /// Returns the label of a plan, and the revision at which its user was created. That is 0 if it is
    /// unknown.
    pub fn with_owner(plan: &Plan) -> (Label, u64) {
        Label::decode_all(plan).map(|(label, user_created, _)| (label, user_created)).unwrap_or_default()
    }

    /// Returns the order in the label of a plan.
    pub fn order_of(plan: &Plan) -> Option<SagaOrder> {
        Label::decode_all(plan).ok()?.2
    }

    /// Encodes the label with the revision at which its user was created, and with its order. Only members of
    /// cluster version 4 can read these, and no user has such a revision before.
    pub fn encode(self, user_created: u64, order: Option<SagaOrder>) -> Bytes {
        match order {
            Some(order) => (self, user_created, order).to_bytes(),
            None if user_created == 0 => self.to_bytes(),
            None => (self, user_created).to_bytes(),
        }
    }

    fn decode_all(plan: &Plan) -> Result<(Label, u64, Option<SagaOrder>), DecodeError> {
        let input = &mut Reader::new(plan.label.clone());
        let label = Label::decode(input)?;
        let user_created = if input.remaining() > 0 { u64::decode(input)? } else { 0 };
        let order = (input.remaining() > 0).then(|| SagaOrder::decode(input)).transpose()?;
        Ok((label, user_created, order))
    }
}

/// The result of a saga's step at a keyspace. It is stored by the entry with the step's work.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Mark {
    /// The answer is empty if an operator has resolved the step.
    Acted {
        answer: Bytes,
    },
    Refused {
        why: Refusal,
    },
    Compensated,
}

wire_format!(enum Mark { 1 => Acted { answer }, 2 => Refused { why }, 3 => Compensated });

/// The records of a saga in their order, each with the time of its log entry.
pub type History = Vec<(WallTime, SagaRecord)>;

/// Returns the cluster version that a record needs. All later records of a saga that waits depend on its
/// plan.
pub(super) fn required_version(record: &SagaRecord) -> u8 {
    use Intervention::{Approve, Refuse, SkipWait};
    let is_new = match record {
        SagaRecord::Began { plan, .. } => plan.steps.iter().map(|step| step.wait).any(Wait::is_timed),
        SagaRecord::Intervened { what, .. } => {
            matches!(what, Approve { .. } | Refuse { .. } | SkipWait { .. })
        }
        _ => false,
    };
    if is_new { Versions::SECOND } else { Versions::FIRST }
}

pub(super) fn saga_key(table: &[u8], saga: SagaId) -> Vec<u8> {
    [table, &(!saga.0).to_be_bytes()].concat()
}

/// Returns the beginning of the keys of a saga's records and marks.
pub(super) fn prefix_of(saga: SagaId) -> Vec<u8> {
    saga_key(SAGAS, saga)
}

/// Reverses [`prefix_of`].
pub(super) fn with_prefix(prefix: &[u8]) -> Option<SagaId> {
    prefix.starts_with(SAGAS).then(|| SagaId(!Version::in_key(prefix, SAGAS.len()).0))
}

fn records_key(saga: SagaId, index: Index) -> Vec<u8> {
    [&saga_key(SAGAS, saga)[..], &index.0.to_be_bytes()].concat()
}

fn mark_key(saga: SagaId, step: &str) -> Vec<u8> {
    [&saga_key(SAGAS, saga)[..], &[MARK], step.as_bytes()].concat()
}

impl Keyspaces {
    /// Returns the history of a saga. It is empty if the saga is unknown or has expired.
    ///
    /// # Errors
    /// Errors of the map, and [`ModelError::Corrupt`] if a record cannot be decoded.
    pub fn saga_history(&self, saga: SagaId) -> Result<History, ModelError> {
        let prefix = saga_key(SAGAS, saga);
        let mut entries = Vec::new();
        let mut history = History::new();
        self.table.scan(&prefix, &mut |key, entry| {
            if key.get(prefix.len()) == Some(&MARK) {
                return ControlFlow::Break(());
            }
            entries.push(entry.clone());
            ControlFlow::Continue(())
        })?;
        for entry in entries {
            let (time, records): (u64, Vec<SagaRecord>) = decode(entry)?;
            history.extend(records.into_iter().map(|record| (WallTime(time), record)));
        }
        Ok(history)
    }

    /// Returns the time of a saga's first record, unless the saga is unknown or has expired.
    pub(crate) fn saga_began(&self, saga: SagaId) -> Result<Option<WallTime>, ModelError> {
        Ok(self.first_entry(saga)?.map(|(time, _)| time))
    }

    /// Returns that time, with the size of the records in the same log entry.
    pub(crate) fn first_entry(&self, saga: SagaId) -> Result<Option<(WallTime, usize)>, ModelError> {
        let prefix = saga_key(SAGAS, saga);
        let Some((_, entry)) = self.first(&prefix, &prefix)? else { return Ok(None) };
        let size = entry.len();
        let (time, _): (u64, Vec<SagaRecord>) = decode(entry)?;
        Ok(Some((WallTime(time), size)))
    }

    /// True if a saga without a history has had one. After a loss of the log's end, it may also have been
    /// lost.
    pub fn has_expired(&self, saga: SagaId) -> bool {
        (SagaId(1)..=self.clock.expired_saga).contains(&saga)
    }

    /// Returns the newest stored saga whose id is below `below`. With `is_open`, only unfinished ones count.
    ///
    /// # Errors
    /// Errors of the map.
    pub fn saga_below(&self, below: SagaId, is_open: bool) -> Result<Option<SagaId>, ModelError> {
        let Some(highest) = below.0.checked_sub(1) else { return Ok(None) };
        let table = if is_open { OPEN } else { SAGAS };
        let found = self.first(table, &saga_key(table, SagaId(highest)))?;
        Ok(found.map(|(key, _)| SagaId(!Version::in_key(&key, table.len()).0)))
    }

    /// True if a step has taken effect at a keyspace, and is not compensated.
    ///
    /// # Errors
    /// Errors of the map.
    pub fn has_acted(&self, saga: SagaId, step: &str) -> Result<bool, ModelError> {
        Ok(matches!(self.mark(saga, step)?, Some(Mark::Acted { .. })))
    }

    pub(crate) fn mark(&self, saga: SagaId, step: &str) -> Result<Option<Mark>, ModelError> {
        self.table.get(&mark_key(saga, step))?.map(decode).transpose()
    }

    pub(super) fn set_mark(&mut self, saga: SagaId, step: &str, mark: &Mark) {
        self.table.put(&mark_key(saga, step), mark.to_bytes());
    }

    pub(crate) fn is_open_saga(&self, saga: SagaId) -> Result<bool, ModelError> {
        Ok(self.table.get(&saga_key(OPEN, saga))?.is_some())
    }

    pub(super) fn has_open_sagas(&self) -> Result<bool, ModelError> {
        Ok(self.first(OPEN, OPEN)?.is_some())
    }

    /// Stores the orchestrator's records of one log entry. Returns those that belong into its journal.
    pub(super) fn store_saga_records(
        &mut self,
        index: Index,
        records: Vec<Bytes>,
    ) -> Result<Vec<Bytes>, ModelError> {
        let mut journal = Vec::new();
        let mut by_saga = BTreeMap::<SagaId, Vec<SagaRecord>>::new();
        for encoded in records {
            // The orchestrator's host reports unreadable records.
            let record = SagaRecord::from_bytes(encoded.clone()).ok();
            let is_of_saga =
                |record: &_| !matches!(record, SagaRecord::Counted { .. } | SagaRecord::Tick { .. });
            let Some(record) = record.filter(is_of_saga) else {
                journal.push(encoded);
                continue;
            };
            let (saga, _) = record.subject();
            if let SagaRecord::Began { plan, .. } = &record {
                journal.push(SagaRecord::Counted { saga }.to_bytes());
                self.table.put(&saga_key(OPEN, saga), Bytes::new());
                Label::order_of(plan).into_iter().for_each(|order| self.index_saga(saga, &order));
                Label::of(plan)
                    .key
                    .into_iter()
                    .for_each(|key| self.put_receipt(&key, Receipt::Saga { saga }, Bytes::new()));
            } else if record == (SagaRecord::Ended { saga }) {
                self.table.remove(&saga_key(OPEN, saga));
                self.begin_retention(&Expiring::Saga { saga });
            } else if let SagaRecord::Intervened { what, .. } = &record {
                self.mark_resolution(saga, what)?;
            }
            by_saga.entry(saga).or_default().push(record);
        }
        for (saga, records) in by_saga {
            let place = records_key(saga, index);
            let has_ended = records.contains(&SagaRecord::Ended { saga });
            self.table.put(&place, (self.time.0, records).to_bytes());
            if has_ended {
                self.end_order(saga)?;
            }
        }
        Ok(journal)
    }

    /// Marks a step that an operator has resolved, so that a keyspace executes no late request for it.
    fn mark_resolution(&mut self, saga: SagaId, what: &Intervention) -> Result<(), ModelError> {
        match what {
            Intervention::Undone { step } => self.set_mark(saga, step, &Mark::Compensated),
            Intervention::Done { step, .. } if !self.has_acted(saga, step)? => {
                self.set_mark(saga, step, &Mark::Acted { answer: Bytes::new() });
            }
            _ => {}
        }
        Ok(())
    }

    /// Suspends all unfinished sagas after a restore or a recovery, and returns their number. Call it only
    /// without a log.
    ///
    /// `origin` is the [name in the keys](crate::transactions::cluster_in_keys) of the lost cluster.
    /// `applied` is the last log entry that the state covers, and advances. `time` is for the histories.
    ///
    /// # Errors
    /// Errors of the map.
    pub fn suspend_sagas(
        &mut self,
        origin: &str,
        applied: &mut Index,
        time: WallTime,
    ) -> Result<usize, ModelError> {
        *applied = applied.next();
        let mut count = 0;
        let mut below = SagaId(u64::MAX);
        while let Some(saga) = self.saga_below(below, true)? {
            let records = vec![SagaRecord::Restored { saga, origin: origin.to_owned() }];
            self.table.put(&records_key(saga, *applied), (time.0, records).to_bytes());
            count += 1;
            below = saga;
        }
        Ok(count)
    }

    /// Returns the plan of a saga, unless the saga is unknown or has expired.
    pub(super) fn plan_of_saga(&self, saga: SagaId) -> Result<Option<Plan>, ModelError> {
        let prefix = saga_key(SAGAS, saga);
        let Some((_, entry)) = self.first(&prefix, &prefix)? else { return Ok(None) };
        let (_, records): (u64, Vec<SagaRecord>) = decode(entry)?;
        Ok(match records.into_iter().next() {
            Some(SagaRecord::Began { plan, .. }) => Some(plan),
            _ => None,
        })
    }

    /// Begins the retention of the order of a saga that has ended.
    fn end_order(&mut self, saga: SagaId) -> Result<(), ModelError> {
        if let Some(key) = self.plan_of_saga(saga)?.and_then(|plan| Label::of(&plan).key)
            && let Some(order) = key.order.filter(|order| order.user.is_some())
        {
            self.list_order_timer(&receipt_key(&key.id), order.retention);
        }
        Ok(())
    }
}
