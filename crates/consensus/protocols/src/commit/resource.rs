//! Transactional resources: systems that do work under locks, and then commit or abort it.

use super::TxnId;
use crate::contract::Describe;
use crate::wire::{DecodeError, Wire};
use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;
use bytes::Bytes;
use core::fmt::Debug;
use core::hash::Hash;
use litemap::LiteMap;

/// State of an independent system that transactions change in isolation.
///
/// It must be deterministic: the same calls give the same state and answers. A participant that restarts
/// repeats the work of its prepared and committed transactions.
pub trait Resource: Clone + Debug + Hash {
    /// A piece of work of a transaction.
    type Work: Clone + Debug + Wire;

    /// Does `work` for `txn` under locks, invisible to other transactions. If it refuses, nothing is changed.
    ///
    /// The answer is the data that the work read, in the resource's encoding.
    ///
    /// # Errors
    /// Returns the reason for the refusal, such as a conflicting lock or a failed condition.
    fn work(&mut self, txn: TxnId, work: &Self::Work) -> Result<Bytes, Refusal>;

    /// True if `txn` has not changed anything.
    fn is_read_only(&self, txn: TxnId) -> bool;

    /// Commits the changes of `txn` and releases its locks. Does nothing if there are none.
    fn commit(&mut self, txn: TxnId);

    /// Undoes the changes of `txn` and releases its locks. Does nothing if there are none.
    fn abort(&mut self, txn: TxnId);

    /// Locked names with the transactions that hold them, in ascending order of names.
    fn locks(&self) -> Vec<(String, TxnId)>;

    /// Encodes the committed state, without the changes of open transactions.
    fn committed(&self) -> Bytes;

    /// Replaces the committed state by the output of [`Resource::committed`].
    ///
    /// # Errors
    /// [`DecodeError`] for other bytes; nothing is changed.
    fn restore(&mut self, committed: Bytes) -> Result<(), DecodeError>;
}

/// Maximum length of text that is passed on from another system, in characters.
const WORDS_MAX: usize = 400;

/// Puts text from another system on one line, and truncates it to 400 characters. Reasons of refusals are
/// stored in logs and shown to operators.
pub fn one_line(words: &str) -> String {
    let words = words.split_whitespace().collect::<Vec<_>>().join(" ");
    match words.char_indices().nth(WORDS_MAX) {
        Some((end, _)) => alloc::format!("{}…", &words[..end]),
        None => words,
    }
}

/// Reason for refused work. Nothing was changed, and the transaction cannot commit any more.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Refusal {
    /// The name does not exist.
    Unknown {
        /// The name.
        name: String,
    },
    /// The account would be overdrawn.
    Overdraft {
        /// The account.
        account: String,
        /// Its balance.
        balance: u64,
    },
    /// The result would be too large.
    Overflow {
        /// The account.
        account: String,
    },
    /// Another transaction holds the lock. A participant never waits for locks, so a deadlock cannot occur.
    Locked {
        /// Locked name.
        name: String,
        /// Transaction that holds the lock.
        holder: TxnId,
    },
    /// The value is not the expected one.
    Unexpected {
        /// Name of the value.
        name: String,
    },
    /// The work cannot be decoded, or is larger than the limit.
    Malformed,
    /// The participant has too many transactions, or its disk is full.
    Busy,
    /// The transaction is finished here, or its earlier work was lost in a crash.
    Over,
    /// The work adds to a value that is not a decimal number.
    NoNumber {
        /// Name of the value.
        name: String,
    },
    /// The work reads more bytes, or is larger, than one transaction may.
    TooMuch,
    /// An external system declined the work because of its data, such as a balance that is too low.
    Declined {
        /// The reason, on one line for people.
        why: String,
    },
    /// The value, or a value with this prefix, has changed since the version that the work names.
    Changed {
        /// The key or the prefix.
        name: String,
    },
    /// The work names a version that is no longer stored, or does not exist yet.
    TooOld,
    /// An external system refused the work because of a concurrent transaction.
    Conflict {
        /// The reason, on one line for people.
        why: String,
    },
    /// An external system could not be reached, or had a temporary error.
    Unavailable {
        /// The reason, on one line for people.
        why: String,
    },
    /// The participant cannot execute the work until someone corrects the work or the participant's setup.
    /// This says nothing about its data.
    Failed {
        /// The reason, on one line for people.
        why: String,
    },
}

crate::wire_format!(enum Refusal {
    1 => Unknown { name },
    2 => Overdraft { account, balance },
    3 => Overflow { account },
    4 => Locked { name, holder },
    5 => Unexpected { name },
    6 => Malformed,
    7 => Busy,
    8 => Over,
    9 => NoNumber { name },
    10 => Declined { why },
    11 => TooMuch,
    12 => Changed { name },
    13 => TooOld,
    14 => Conflict { why },
    15 => Unavailable { why },
    16 => Failed { why },
});

impl Describe for Refusal {
    fn name(&self) -> &'static str {
        match self {
            Refusal::Unknown { .. } => "unknown",
            Refusal::Overdraft { .. } => "overdraft",
            Refusal::Overflow { .. } => "overflow",
            Refusal::Locked { .. } => "locked",
            Refusal::Unexpected { .. } => "unexpected",
            Refusal::Malformed => "malformed",
            Refusal::Busy => "busy",
            Refusal::Over => "over",
            Refusal::NoNumber { .. } => "no-number",
            Refusal::TooMuch => "too-much",
            Refusal::Declined { .. } => "declined",
            Refusal::Changed { .. } => "changed",
            Refusal::TooOld => "too-old",
            Refusal::Conflict { .. } => "conflict",
            Refusal::Unavailable { .. } => "unavailable",
            Refusal::Failed { .. } => "failed",
        }
    }

    fn detail(&self) -> String {
        match self {
            Refusal::Unknown { name } => alloc::format!("{name} does not exist"),
            Refusal::Overdraft { account, balance } => alloc::format!("{account} has only {balance}"),
            Refusal::Overflow { account } => alloc::format!("the new value of {account} is too large"),
            Refusal::Locked { name, holder } => alloc::format!("{name} is locked by {holder}"),
            Refusal::Unexpected { name } => alloc::format!("{name} does not have the expected value"),
            Refusal::Malformed => "the work is invalid or too large".into(),
            Refusal::Busy => "too many transactions are in progress, or the disk is full".into(),
            Refusal::Over => "the transaction has already ended here".into(),
            Refusal::TooMuch => "the transaction reads too many bytes, or has too much work".into(),
            Refusal::NoNumber { name } => alloc::format!("the value of {name} is not a whole number"),
            Refusal::Changed { name } => alloc::format!("{name} has changed since it was read"),
            Refusal::TooOld => "the version is no longer stored, or is not one of this cluster".into(),
            Refusal::Declined { why }
            | Refusal::Conflict { why }
            | Refusal::Unavailable { why }
            | Refusal::Failed { why } => why.clone(),
        }
    }
}

/// Locks by name, with one writer or any number of readers.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Default)]
pub struct Locks(BTreeMap<String, Lock>);

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Lock {
    Shared(LiteMap<TxnId, ()>),
    Exclusive(TxnId),
}

impl Locks {
    /// Checks whether `txn` may lock `name` for reading or writing.
    ///
    /// # Errors
    /// [`Refusal::Locked`] if another transaction holds a lock that conflicts.
    pub fn check(&self, txn: TxnId, name: &str, writes: bool) -> Result<(), Refusal> {
        let holder = match self.0.get(name) {
            Some(Lock::Exclusive(holder)) => Some(*holder).filter(|holder| *holder != txn),
            Some(Lock::Shared(holders)) if writes => holders.keys().copied().find(|holder| *holder != txn),
            _ => None,
        };
        holder.map_or(Ok(()), |holder| Err(Refusal::Locked { name: name.into(), holder }))
    }

    /// Acquires a lock that [`Locks::check`] allows.
    ///
    /// # Panics
    /// If it does not allow the lock.
    pub fn take(&mut self, txn: TxnId, name: &str, writes: bool) {
        assert!(self.check(txn, name, writes).is_ok(), "a lock is taken from its holder");
        match self.0.get_mut(name) {
            Some(Lock::Shared(holders)) if !writes => {
                holders.insert(txn, ());
            }
            Some(Lock::Exclusive(_)) => {}
            _ if writes => {
                self.0.insert(name.into(), Lock::Exclusive(txn));
            }
            _ => {
                let mut holders = LiteMap::new();
                holders.insert(txn, ());
                self.0.insert(name.into(), Lock::Shared(holders));
            }
        }
    }

    /// Releases all locks of a transaction.
    pub fn release(&mut self, txn: TxnId) {
        self.0.retain(|_, lock| match lock {
            Lock::Exclusive(holder) => *holder != txn,
            Lock::Shared(holders) => {
                holders.remove(&txn);
                !holders.is_empty()
            }
        });
    }

    /// Returns each locked name with its holder, once for each holder.
    pub fn held(&self) -> Vec<(String, TxnId)> {
        let mut held = Vec::new();
        for (name, lock) in &self.0 {
            match lock {
                Lock::Exclusive(holder) => held.push((name.clone(), *holder)),
                Lock::Shared(holders) => held.extend(holders.keys().map(|holder| (name.clone(), *holder))),
            }
        }
        held
    }
}
