//! Keyspace resource: values by key, with conditions.

use super::TxnId;
use super::resource::{Locks, Refusal, Resource};
use crate::wire::{DecodeError, Wire};
use alloc::collections::BTreeMap;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use bytes::Bytes;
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
    /// Sets a key to the data that this piece of work has read so far, encoded like its answer. A piece has
    /// at most one.
    Keep {
        /// The key.
        key: String,
    },
}

crate::wire_format!(enum KeyOp {
    1 => Put { key, value },
    2 => Expect { key, value },
    3 => Get { key },
    4 => Add { key, by, at_least },
    5 => Keep { key },
});

impl KeyOp {
    /// Key of the operation.
    pub fn key(&self) -> &str {
        match self {
            KeyOp::Put { key, .. }
            | KeyOp::Expect { key, .. }
            | KeyOp::Get { key }
            | KeyOp::Add { key, .. }
            | KeyOp::Keep { key } => key,
        }
    }

    /// True if the operation depends on the value of its key.
    pub fn reads(&self) -> bool {
        matches!(self, KeyOp::Expect { .. } | KeyOp::Get { .. } | KeyOp::Add { .. })
    }

    /// True if the key has more than 16 KiB. Work with such an operation is refused.
    pub fn has_overlong_key(&self) -> bool {
        self.key().len() > KEY_BYTES_MAX
    }

    /// True if the operation changes its key.
    pub fn writes(&self) -> bool {
        matches!(self, KeyOp::Put { .. } | KeyOp::Add { .. } | KeyOp::Keep { .. })
    }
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
    values: BTreeMap<String, Bytes>,
    /// True if the host has not provided the values, see [`Keyspace::set_values`].
    lacks_values: bool,
    changes: LiteMap<TxnId, Changes>,
    locks: Locks,
    /// Changes committed since the host last took them; `None` if it does not.
    committed: Option<Changes>,
}

/// New values by key; `None` deletes a key.
pub type Changes = BTreeMap<String, Option<Bytes>>;

impl Keyspace {
    /// Creates a keyspace whose values a host stores. `values` are the current ones. The host stores later
    /// changes from [`Keyspace::take_committed`].
    pub fn kept(values: BTreeMap<String, Bytes>) -> Keyspace {
        Keyspace { values, committed: Some(Changes::new()), ..Keyspace::default() }
    }

    /// Replaces the committed values. A host that stores them needs to provide only those that the next work
    /// [reads](KeyOp::reads). If they are too large, it passes `None`, and the work is refused.
    pub fn set_values(&mut self, values: Option<BTreeMap<String, Bytes>>) {
        self.lacks_values = values.is_none();
        self.values = values.unwrap_or_default();
    }

    /// Returns the changes that were committed since the last call.
    pub fn take_committed(&mut self) -> Changes {
        self.committed.as_mut().map(core::mem::take).unwrap_or_default()
    }

    /// Committed values by key.
    pub fn values(&self) -> &BTreeMap<String, Bytes> {
        &self.values
    }
}

impl Resource for Keyspace {
    type Work = Vec<KeyOp>;

    fn work(&mut self, txn: TxnId, work: &Vec<KeyOp>) -> Result<Bytes, Refusal> {
        let mut changed = self.changes.get(&txn).cloned().unwrap_or_default();
        let (mut read, mut bytes): (Vec<Option<Bytes>>, usize) = (Vec::new(), 0);
        let keeps = work.iter().filter(|op| matches!(op, KeyOp::Keep { .. })).count();
        if self.lacks_values || keeps > 1 || work.iter().any(KeyOp::has_overlong_key) {
            return Err(Refusal::TooMuch);
        }
        for op in work {
            let key = op.key();
            self.locks.check(txn, key, op.writes())?;
            let value = changed.get(key).cloned().unwrap_or_else(|| self.values.get(key).cloned());
            match op {
                KeyOp::Put { value, .. } => drop(changed.insert(key.into(), value.clone())),
                KeyOp::Add { by, at_least, .. } => {
                    let sum = add(key, value, *by, *at_least)?;
                    changed.insert(key.into(), Some(sum));
                }
                KeyOp::Expect { value: wanted, .. } if *wanted != value => {
                    return Err(Refusal::Unexpected { name: key.into() });
                }
                KeyOp::Expect { .. } => {}
                KeyOp::Get { .. } => {
                    bytes += value.as_ref().map_or(0, Bytes::len);
                    if bytes > READ_BYTES_MAX {
                        return Err(Refusal::TooMuch);
                    }
                    read.push(value);
                }
                KeyOp::Keep { .. } => drop(changed.insert(key.into(), Some(read.to_bytes()))),
            }
        }
        for op in work {
            self.locks.take(txn, op.key(), op.writes());
        }
        if !changed.is_empty() {
            self.changes.insert(txn, changed);
        }
        Ok(read.to_bytes())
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
        self.locks.release(txn);
    }

    fn abort(&mut self, txn: TxnId) {
        self.changes.remove(&txn);
        self.locks.release(txn);
    }

    fn locks(&self) -> Vec<(String, TxnId)> {
        self.locks.held()
    }

    fn committed(&self) -> Bytes {
        let values: Vec<(String, Bytes)> = self.values.clone().into_iter().collect();
        values.to_bytes()
    }

    fn restore(&mut self, committed: Bytes) -> Result<(), DecodeError> {
        self.values = Vec::from_bytes(committed)?.into_iter().collect();
        Ok(())
    }
}
