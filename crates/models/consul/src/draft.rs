//! A view of the table with staged changes. A refused command drops them, and a query has none.

use crate::author::Author;
use crate::blocking::Topic;
use crate::command::{Limit, Limits, Refusal};
use crate::footprint;
use crate::layout::{self, Header, NAME_BYTES_MAX, Usage};
use crate::records::{Index, Indexed};
use bytes::Bytes;
use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::time::Duration;
use synod_protocols::Wire;
use synod_replica::Versions;
use synod_replica::model::locks::Owner;
use synod_replica::model::{ModelError, Table};

/// Maximum length of a key that is looked up, in bytes. No stored key is longer.
const LOOKUP_BYTES_MAX: usize = 2 * layout::KEY_BYTES_MAX;

/// Reason why work on a draft has ended.
pub(crate) enum Stop {
    Refused(Refusal),
    Broken(ModelError),
}

impl From<Refusal> for Stop {
    fn from(refusal: Refusal) -> Stop {
        Stop::Refused(refusal)
    }
}

impl From<ModelError> for Stop {
    fn from(error: ModelError) -> Stop {
        Stop::Broken(error)
    }
}

pub(crate) type Step<T = ()> = Result<T, Stop>;

type Visit<'a> = &'a mut dyn FnMut(Bytes, &Bytes) -> Step<ControlFlow<()>>;

/// A staged change of leases or locks.
pub(crate) enum Effect {
    Grant(i64, Duration),
    Revoke(i64),
    Acquire(Bytes, Owner),
    Release(Bytes, Owner),
    Fail(Owner, Duration),
}

/// The changes of a draft.
#[derive(Default)]
pub(crate) struct Staged {
    pub(crate) header: Header,
    pub(crate) writes: BTreeMap<Vec<u8>, Option<Bytes>>,
    pub(crate) effects: Vec<Effect>,
    /// Changed topics. True for those that need a mark.
    pub(crate) topics: BTreeMap<Vec<u8>, bool>,
    /// The instances whose health or definition has changed.
    pub(crate) instances: BTreeSet<InstanceId>,
    /// Leases of the sessions that end directly after these changes, with the same index.
    pub(crate) ending: BTreeSet<i64>,
}

/// Identity of an instance. The names are in lower case, because the catalog ignores their case.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct InstanceId {
    pub(crate) service: String,
    pub(crate) node: String,
    pub(crate) id: String,
}

impl InstanceId {
    pub(crate) fn new(service: &str, node: &str, id: &str) -> InstanceId {
        InstanceId { service: service.to_ascii_lowercase(), node: node.to_ascii_lowercase(), id: id.into() }
    }
}

pub(crate) struct Draft<'a> {
    pub(crate) table: &'a Table,
    /// Index of the changes.
    pub(crate) index: Index,
    pub(crate) staged: Staged,
    pub(crate) author: Author,
    /// The cluster's version. Only the commands of the log need the true one.
    pub(crate) version: u8,
    /// The reads so far.
    pub(crate) work: Cell<Usage>,
    /// `None` for work that cannot be refused. [`crate::footprint`] explains its bound.
    limits: Cell<Option<Limits>>,
}

impl<'a> Draft<'a> {
    pub(crate) fn new(table: &'a Table, header: Header, index: Index) -> Draft<'a> {
        let staged = Staged { header, ..Staged::default() };
        Draft {
            table,
            index,
            staged,
            author: Author::default(),
            version: Versions::SUPPORTED.newest,
            work: Cell::default(),
            limits: Cell::new(None),
        }
    }

    pub(crate) fn limit(&self, limits: Limits) {
        self.limits.set(Some(limits));
    }

    pub(crate) fn get<T: Wire>(&self, key: &[u8]) -> Step<Option<T>> {
        Ok(self.get_bytes(key)?.map(decode).transpose()?)
    }

    /// Returns a record to which another one refers.
    pub(crate) fn require<T: Wire>(&self, key: &[u8]) -> Step<T> {
        Ok(self.get(key)?.ok_or(corrupt("a record is missing"))?)
    }

    /// Returns the records below a prefix, each with its key after the first byte.
    pub(crate) fn list<T: Wire>(&self, prefix: &[u8]) -> Step<Vec<(Bytes, T)>> {
        let mut records = Vec::new();
        for (key, value) in self.list_bytes(prefix)? {
            records.push((key.slice(1..), decode(value)?));
        }
        Ok(records)
    }

    pub(crate) fn put(&mut self, key: Vec<u8>, record: &impl Wire) {
        self.staged.writes.insert(key, Some(record.to_bytes()));
    }

    pub(crate) fn remove(&mut self, key: Vec<u8>) {
        self.staged.writes.insert(key, None);
    }

    /// Returns `record` as the successor of `old`.
    pub(crate) fn indexed<T>(&self, old: Option<&Indexed<T>>, record: T) -> Indexed<T> {
        let create_index = old.map_or(self.index, |old| old.create_index);
        Indexed { record, create_index, modify_index: self.index }
    }

    /// Records changes, and leaves marks of them.
    pub(crate) fn mark(&mut self, topics: &[Topic<'_>]) {
        for topic in topics {
            self.staged.topics.insert(topic.encode(), true);
        }
    }

    /// Returns an index that is at least that of every mark which a topic or a prefix has ever had.
    pub(crate) fn marked(&self, topic: &[u8], is_prefix: bool) -> Step<Index> {
        let Header { period, floor: mut highest, .. } = self.staged.header;
        // Marks have a bound of their own.
        self.limits.set(None);
        for key in [period.saturating_sub(1), period].map(|period| layout::mark(period, topic)) {
            let found = match is_prefix {
                true => self.list::<Index>(&key)?.into_iter().map(|(_, index)| index).max(),
                false => self.get(&key)?,
            };
            highest = highest.max(found.unwrap_or_default());
        }
        Ok(highest)
    }

    fn get_bytes(&self, key: &[u8]) -> Step<Option<Bytes>> {
        let value = match self.staged.writes.get(key) {
            Some(staged) => staged.clone(),
            None if key.len() > LOOKUP_BYTES_MAX => None,
            None => self.table.get(key)?,
        };
        self.charge(0, value.as_ref().map_or(0, |value| value_bytes(key, value)))?;
        Ok(value)
    }

    fn list_bytes(&self, prefix: &[u8]) -> Step<BTreeMap<Bytes, Bytes>> {
        let mut pairs = BTreeMap::new();
        self.scan(prefix, prefix, &mut |key, value| {
            self.charge_pair(&key, value)?;
            pairs.insert(key, value.clone());
            Ok(ControlFlow::Continue(()))
        })?;
        let staged = self.staged.writes.range(prefix.to_vec()..);
        for (key, value) in staged.take_while(|(key, _)| key.starts_with(prefix)) {
            value.iter().try_for_each(|value| self.charge_pair(key, value))?;
            match value {
                Some(value) => pairs.insert(Bytes::copy_from_slice(key), value.clone()),
                None => pairs.remove(&key[..]),
            };
        }
        Ok(pairs)
    }

    /// Visits the stored pairs with a prefix from the key `from` on, without the staged changes.
    pub(crate) fn scan(&self, prefix: &[u8], from: &[u8], visit: Visit<'_>) -> Step {
        let mut result = Ok(());
        let mut visit = |key, value: &Bytes| {
            visit(key, value).unwrap_or_else(|stop| {
                result = Err(stop);
                ControlFlow::Break(())
            })
        };
        if prefix.len() <= LOOKUP_BYTES_MAX {
            self.table.scan_from(prefix, from, &mut visit)?;
        }
        result
    }

    pub(crate) fn charge_pair(&self, key: &[u8], value: &[u8]) -> Result<(), Refusal> {
        self.charge(1, footprint::of_encoded(key) + value_bytes(key, value))
    }

    /// Counts records and bytes against the limits.
    pub(crate) fn charge(&self, records: u64, bytes: u64) -> Result<(), Refusal> {
        let before = self.work.get();
        let work = Usage { records: before.records + records, bytes: before.bytes + bytes };
        self.work.set(work);
        self.limits.get().map_or(Ok(()), |limits| check_work(work, limits))
    }
}

pub(crate) fn check_work(work: Usage, limits: Limits) -> Result<(), Refusal> {
    if work.records > limits.records_max {
        Err(Refusal::TooMuch(Limit::Keys))
    } else if work.bytes > limits.bytes_max {
        Err(Refusal::TooMuch(Limit::ResultSize))
    } else {
        Ok(())
    }
}

/// Returns the memory for a value of the table. The values of clients' keys are not decoded any further.
fn value_bytes(key: &[u8], value: &[u8]) -> u64 {
    match key {
        [layout::ENTRY | layout::LARGE_VALUE, ..] => value.len() as u64,
        _ => footprint::of_encoded(value),
    }
}

/// Checks names that become parts of keys.
pub(crate) fn validate(names: &[&str]) -> Result<(), Refusal> {
    if names.iter().all(|name| layout::is_name(name)) {
        return Ok(());
    }
    Err(Refusal::Invalid(format!("Names and IDs must have 1 to {NAME_BYTES_MAX} bytes, and no zero byte")))
}

pub(crate) fn decode<T: Wire>(value: Bytes) -> Result<T, ModelError> {
    T::from_bytes(value).map_err(|_| corrupt("a record cannot be read"))
}

pub(crate) fn corrupt(what: &'static str) -> ModelError {
    ModelError::Corrupt { table: "Consul's data", what }
}

/// Counts one record less, which has a footprint of `bytes`.
pub(crate) fn subtract(usage: &mut Usage, bytes: u64) -> Step {
    let rest = usage.records.checked_sub(1).zip(usage.bytes.checked_sub(bytes));
    (usage.records, usage.bytes) = rest.ok_or(corrupt("a record was not counted"))?;
    Ok(())
}
