//! Keyspace resource: values by key, with conditions.

use super::TxnId;
use super::footprint::Footprint;
use super::resource::{Refusal, Resource};
use crate::wire::{DecodeError, Wire};
use alloc::collections::BTreeMap;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use bytes::Bytes;
use core::ops::Bound;
use core::time::Duration;
use litemap::LiteMap;

/// Maximum bytes that one piece of work may read. What it reads is recorded with it.
pub const READ_BYTES_MAX: usize = 1 << 20;

/// Maximum length of a key, in bytes. Hosts have lower limits. This one protects their storage.
const KEY_BYTES_MAX: usize = 16 << 10;

/// An operation on a [`Keyspace`].
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum KeyOp {
    /// Sets or deletes a key.
    Put {
        /// The key.
        key: String,
        /// New value; `None` deletes the key.
        value: Option<Bytes>,
        /// See [`Item::ttl`].
        ttl: Option<Duration>,
    },
    /// Refuses the work unless the key has this value.
    Expect {
        /// The key.
        key: String,
        /// Expected value; `None` if the key must not exist.
        value: Option<Bytes>,
    },
    /// Reads a key. The answer of the work contains the values in the order of these operations.
    Get {
        /// The key.
        key: String,
    },
    /// Adds to a value that is an integer in decimal digits, such as an account balance.
    Add {
        /// The key, which must exist.
        key: String,
        /// Amount to add; negative to subtract.
        by: i64,
        /// Minimum result. If the result would be lower, the work is refused as an overdraft.
        at_least: Option<u64>,
    },
    /// Reads the first keys with a prefix, in order. Keys with that prefix cannot be added meanwhile.
    Scan {
        /// Beginning of the keys.
        prefix: String,
        /// Key after which the scan begins, or empty.
        after: String,
        /// Maximum number of keys.
        limit: u64,
    },
    /// Refuses the work if a key has changed since a version. The host checks this, because it has the
    /// versions. The keyspace only takes the lock.
    Unchanged {
        /// The key, or the beginning of the keys.
        key: String,
        /// True if `key` is a prefix.
        is_prefix: bool,
        /// The keys with the prefix that count.
        bounds: Bounds,
        /// The version.
        since: u64,
    },
}

crate::wire_format!(enum KeyOp {
    1 => Put { key, value, ttl },
    2 => Expect { key, value },
    3 => Get { key },
    4 => Add { key, by, at_least },
    5 => Scan { prefix, after, limit },
    6 => Unchanged { key, is_prefix, bounds, since },
});

impl KeyOp {
    /// Key or prefix of the operation.
    pub fn key(&self) -> &str {
        match self {
            KeyOp::Put { key, .. }
            | KeyOp::Expect { key, .. }
            | KeyOp::Get { key }
            | KeyOp::Add { key, .. }
            | KeyOp::Scan { prefix: key, .. }
            | KeyOp::Unchanged { key, .. } => key,
        }
    }

    /// True if the operation covers all keys that begin with [`KeyOp::key`].
    pub fn is_prefix(&self) -> bool {
        matches!(self, KeyOp::Scan { .. } | KeyOp::Unchanged { is_prefix: true, .. })
    }

    /// True if the operation reads or writes this key, or depends on it.
    pub fn covers(&self, key: &str) -> bool {
        match self {
            KeyOp::Scan { prefix, after, .. } => key.starts_with(prefix) && key > after.as_str(),
            KeyOp::Unchanged { key: prefix, is_prefix: true, bounds, .. } => {
                key.starts_with(prefix) && bounds.contains(key)
            }
            _ => key == self.key(),
        }
    }

    /// Returns all keys that the operation names: its key or prefix, and its bounds.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        let (after, last) = match self {
            KeyOp::Scan { after, .. } => (Some(after), None),
            KeyOp::Unchanged { bounds, .. } => (Some(&bounds.after), bounds.last.as_ref()),
            _ => (None, None),
        };
        core::iter::once(self.key()).chain(after.into_iter().chain(last).map(String::as_str))
    }

    /// True if a key has more than 16 KiB. Work with such an operation is refused.
    pub fn has_overlong_key(&self) -> bool {
        self.names().any(|name| name.len() > KEY_BYTES_MAX)
    }

    /// True if the operation changes its key.
    pub fn writes(&self) -> bool {
        matches!(self, KeyOp::Put { .. } | KeyOp::Add { .. })
    }
}

/// The part of a prefix that a scan has read. The default is all of it.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Bounds {
    /// Key after which the part begins, or empty.
    pub after: String,
    /// Last key of the part, unless it ends with the prefix.
    pub last: Option<String>,
}

crate::wire_format!(struct Bounds { after, last });

impl Bounds {
    /// True if the key lies within the bounds.
    pub fn contains(&self, key: &str) -> bool {
        key > self.after.as_str() && self.last.as_deref().is_none_or(|last| key <= last)
    }
}

/// The content of a key.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Item {
    /// The value.
    pub value: Bytes,
    /// Time after its last write at which the key is deleted. The host does that, because it has a clock.
    pub ttl: Option<Duration>,
}

crate::wire_format!(struct Item { value, ttl });

impl<T: Into<Bytes>> From<T> for Item {
    fn from(value: T) -> Item {
        Item { value: value.into(), ttl: None }
    }
}

/// Result of a [`KeyOp::Get`] or a [`KeyOp::Scan`]. The answer of a piece of work is a list of these. The
/// first two variants are encoded like an `Option<Bytes>`.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Found {
    /// The key does not exist.
    Missing,
    /// The key exists.
    Value {
        /// Its value.
        value: Bytes,
    },
    /// The result of a scan.
    Pairs {
        /// Keys with their values, in order.
        pairs: Vec<(String, Bytes)>,
        /// True if more keys with the prefix follow the last pair.
        more: bool,
    },
}

crate::wire_format!(enum Found { 0 => Missing, 1 => Value { value }, 2 => Pairs { pairs, more } });

/// Executes operations without locks. `values` must include all that they read, and one key beyond the
/// limit of each scan. Adds their writes to `changes`, which is newer than `values`, and returns the
/// encoded answer.
///
/// # Errors
/// The first operation that is refused. `changes` must then be dropped.
pub fn execute(ops: &[KeyOp], values: &Values, changes: &mut Changes) -> Result<Bytes, Refusal> {
    let mut read = Vec::new();
    let mut room = READ_BYTES_MAX;
    let mut charge = |bytes: usize| room.checked_sub(bytes).map(|rest| room = rest).ok_or(Refusal::TooMuch);
    for op in ops {
        let key = op.key();
        let item = || changes.get(key).cloned().unwrap_or_else(|| values.get(key).cloned());
        let value = || item().map(|item| item.value);
        match op {
            _ if op.has_overlong_key() => return Err(Refusal::TooMuch),
            KeyOp::Put { value, ttl, .. } => {
                changes.insert(key.into(), value.clone().map(|value| Item { value, ttl: *ttl }));
            }
            KeyOp::Add { by, at_least, .. } => {
                let sum =
                    Item { value: add(key, value(), *by, *at_least)?, ttl: item().and_then(|it| it.ttl) };
                changes.insert(key.into(), Some(sum));
            }
            KeyOp::Expect { value: wanted, .. } if *wanted != value() => {
                return Err(Refusal::Unexpected { name: key.into() });
            }
            KeyOp::Expect { .. } | KeyOp::Unchanged { .. } => {}
            KeyOp::Get { .. } => {
                let value = value();
                charge(value.as_ref().map_or(0, Bytes::len))?;
                read.push(value.map_or(Found::Missing, |value| Found::Value { value }));
            }
            KeyOp::Scan { prefix, after, limit } => {
                let limit = usize::try_from(*limit).unwrap_or(usize::MAX);
                let mut pairs = scan(values, changes, (prefix, after), limit.saturating_add(1));
                let more = pairs.len() > limit;
                pairs.truncate(limit);
                charge(pairs.iter().map(|(key, value)| key.len() + value.len()).sum())?;
                read.push(Found::Pairs { pairs, more });
            }
        }
    }
    Ok(read.to_bytes())
}

/// Returns the entries of a map whose keys begin with `prefix` and come after `after`.
pub fn in_range<'a, V>(
    map: &'a BTreeMap<String, V>,
    (prefix, after): (&'a str, &'a str),
) -> impl Iterator<Item = (&'a String, &'a V)> {
    let first = if after < prefix { Bound::Included(prefix) } else { Bound::Excluded(after) };
    map.range::<str, _>((first, Bound::Unbounded)).take_while(move |(key, _)| key.starts_with(prefix))
}

fn scan(values: &Values, changes: &Changes, range: (&str, &str), limit: usize) -> Vec<(String, Bytes)> {
    let old = in_range(values, range).filter(|(key, _)| !changes.contains_key(*key));
    let new = in_range(changes, range).filter_map(|(key, value)| Some((key, value.as_ref()?)));
    let merged: BTreeMap<&String, &Item> = old.take(limit).chain(new.take(limit)).collect();
    merged.into_iter().take(limit).map(|(key, item)| (key.clone(), item.value.clone())).collect()
}

/// Adds to a decimal value and returns the result.
fn add(key: &str, value: Option<Bytes>, by: i64, at_least: Option<u64>) -> Result<Bytes, Refusal> {
    let name = String::from(key);
    let value = value.ok_or_else(|| Refusal::Unknown { name: name.clone() })?;
    let number = core::str::from_utf8(&value).ok().and_then(|text| text.parse::<i64>().ok());
    let number = number.ok_or_else(|| Refusal::NoNumber { name: name.clone() })?;
    let sum = number.checked_add(by).ok_or_else(|| Refusal::Overflow { account: name.clone() })?;
    if at_least.is_some_and(|least| u64::try_from(sum).map_or(true, |sum| sum < least)) {
        let balance = u64::try_from(number).unwrap_or_default();
        return Err(Refusal::Overdraft { account: name, balance });
    }
    Ok(Bytes::from(sum.to_string()))
}

/// Keys with their committed values, and the uncommitted changes of open transactions.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Default)]
pub struct Keyspace {
    values: Values,
    /// The host's reason to refuse the next work, see [`Keyspace::set_values`].
    refusal: Option<Refusal>,
    changes: LiteMap<TxnId, Changes>,
    locks: LiteMap<TxnId, Footprint>,
    /// Changes committed since the host last took them; `None` if it does not.
    committed: Option<Changes>,
}

/// Values by key.
pub type Values = BTreeMap<String, Item>;

/// New values by key; `None` deletes a key.
pub type Changes = BTreeMap<String, Option<Item>>;

impl Keyspace {
    /// Creates a keyspace whose values a host stores. `values` are the current ones. The host stores later
    /// changes from [`Keyspace::take_committed`].
    pub fn kept(values: Values) -> Keyspace {
        Keyspace { values, committed: Some(Changes::new()), ..Keyspace::default() }
    }

    /// Replaces the committed values. A host that stores them needs to provide only those that the next work
    /// reads. It can pass a refusal of that work instead.
    pub fn set_values(&mut self, values: Result<Values, Refusal>) {
        self.refusal = values.as_ref().err().cloned();
        self.values = values.unwrap_or_default();
    }

    /// Returns the changes that were committed since the last call.
    pub fn take_committed(&mut self) -> Changes {
        self.committed.as_mut().map(core::mem::take).unwrap_or_default()
    }

    /// Committed values by key.
    pub fn values(&self) -> &Values {
        &self.values
    }
}

impl Resource for Keyspace {
    type Work = Vec<KeyOp>;

    fn work(&mut self, txn: TxnId, work: &Vec<KeyOp>) -> Result<Bytes, Refusal> {
        let footprint = Footprint::of(work);
        for (holder, held) in self.locks.iter().filter(|(holder, _)| **holder != txn) {
            if let Some(name) = footprint.conflict(held) {
                return Err(Refusal::Locked { name: name.into(), holder: *holder });
            }
        }
        if let Some(refusal) = &self.refusal {
            return Err(refusal.clone());
        }
        let mut changed = self.changes.get(&txn).cloned().unwrap_or_default();
        let answer = execute(work, &self.values, &mut changed)?;
        self.locks.entry(txn).or_default().add(footprint);
        if !changed.is_empty() {
            self.changes.insert(txn, changed);
        }
        Ok(answer)
    }

    fn is_read_only(&self, txn: TxnId) -> bool {
        !self.changes.contains_key(&txn)
    }

    fn commit(&mut self, txn: TxnId) {
        for (key, value) in self.changes.remove(&txn).unwrap_or_default() {
            if let Some(committed) = &mut self.committed {
                committed.insert(key.clone(), value.clone());
            }
            match value {
                Some(value) => drop(self.values.insert(key, value)),
                None => drop(self.values.remove(&key)),
            }
        }
        self.locks.remove(&txn);
    }

    fn abort(&mut self, txn: TxnId) {
        self.changes.remove(&txn);
        self.locks.remove(&txn);
    }

    fn locks(&self) -> Vec<(String, TxnId)> {
        let held = self.locks.iter().flat_map(|(txn, locks)| locks.names().map(|name| (name, *txn)));
        let mut held: Vec<_> = held.collect();
        held.sort_unstable();
        held
    }

    fn committed(&self) -> Bytes {
        let values: Vec<(String, Item)> = self.values.clone().into_iter().collect();
        values.to_bytes()
    }

    fn restore(&mut self, committed: Bytes) -> Result<(), DecodeError> {
        self.values = Vec::from_bytes(committed)?.into_iter().collect();
        Ok(())
    }
}
