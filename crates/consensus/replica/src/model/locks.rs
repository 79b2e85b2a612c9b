//! Advisory locks in a [`Table`], for all data models: holders, modes, generations and lock-delay.
//!
//! They follow Burrows, "The Chubby lock service for loosely-coupled distributed systems" (OSDI 2006), §2.4.
//! A model decides what an [`Owner`] is, and when it has failed.
//!
//! # Lock-delay
//!
//! A failed owner stays in its locks until a [lease](crate::leases) ends that nobody renews. Meanwhile it
//! holds nothing, and nobody can acquire these locks. A lease is replicated and never ends early. So the
//! delay survives crashes, elections and snapshots, and needs no wall clock. An election can prolong it.
//!
//! # Storage
//!
//! The model leaves all negative lease ids, and all keys that begin with `!`, to this module. All errors are
//! those of the table.
//!
//! | key | value |
//! |---|---|
//! | `!g` | the last generation of any lock. A free lock therefore needs no record |
//! | `!l`, a name | mode, generation and owners |
//! | `!o`, an owner in eight bytes, a name | empty |

use super::{ModelError, Table};
use bytes::Bytes;
use std::ops::ControlFlow;
use std::time::Duration;
use synod_protocols::{Wire, wire_format};

/// Maximum lock-delay, so that a faulty client cannot block a lock for long. A longer one is shortened.
pub const DELAY_MAX: Duration = Duration::from_secs(60);
/// Maximum number of locks that one call of [`end_delay`] frees. The leader repeats the expiry for the rest.
const FREED_MAX: usize = 256;

const GENERATION: &[u8] = b"!g";
const LOCKS: &[u8] = b"!l";
const OWNED: &[u8] = b"!o";

/// A client that can hold locks, such as a session. The number is positive, and is never used again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Owner(pub i64);

/// A number that grows whenever a lock changes from free to held. It is a fencing token.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Generation(pub u64);

/// Mode in which a lock is held.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// One holder.
    Exclusive,
    /// Any number of holders.
    Shared,
}

wire_format!(enum Mode { 0 => Exclusive, 1 => Shared });

/// A lock that is held, or in a lock-delay.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Lock {
    /// Mode of all holders.
    pub mode: Mode,
    /// Generation of all holders.
    pub generation: Generation,
    /// Owners that hold the lock, oldest first.
    pub holders: Vec<Owner>,
    /// Failed holders whose lock-delay has not ended.
    pub failed: Vec<Owner>,
}

/// Reason why a lock cannot be acquired.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Conflict {
    /// It is held in a conflicting mode.
    Held,
    /// It is in a lock-delay.
    Delayed,
}

impl Lock {
    /// Returns the reason why `owner` cannot acquire the lock. A holder may acquire it again in its mode.
    pub fn conflict(&self, owner: Owner, mode: Mode) -> Option<Conflict> {
        if self.mode == mode && self.holders.contains(&owner) {
            None
        } else if !self.failed.is_empty() {
            Some(Conflict::Delayed)
        } else {
            (self.mode == Mode::Exclusive || mode == Mode::Exclusive).then_some(Conflict::Held)
        }
    }
}

/// Returns a lock, or `None` if it is free.
///
/// # Errors
/// Fails if the map cannot be read, or a stored record is corrupt.
pub fn get(table: &Table, name: &[u8]) -> Result<Option<Lock>, ModelError> {
    table.get(&[LOCKS, name].concat())?.map(|record| decode(table, record)).transpose()
}

/// Returns up to `max` locks that are not free, in the order of their names, from the name `from` on.
///
/// # Errors
/// Fails if the map cannot be read, or a stored record is corrupt.
pub fn list(table: &Table, from: &[u8], max: usize) -> Result<Vec<(Bytes, Lock)>, ModelError> {
    let records = page(table, LOCKS, from, max)?;
    records.into_iter().map(|(name, record)| Ok((name, decode(table, record)?))).collect()
}

/// Returns the names of up to `max` locks of an owner.
///
/// # Errors
/// Fails if the map cannot be read, or a stored record is corrupt.
pub fn owned(table: &Table, owner: Owner, max: usize) -> Result<Vec<Bytes>, ModelError> {
    Ok(page(table, &owned_key(owner, b""), b"", max)?.into_iter().map(|(name, _)| name).collect())
}

/// Makes `owner` a holder, unless there is a conflict. The model limits the number of holders.
///
/// # Panics
/// If the owner's number is not positive.
///
/// # Errors
/// The outer error means that the table is unreadable or corrupt. The inner one is the conflict.
pub fn acquire(
    table: &mut Table,
    name: &[u8],
    owner: Owner,
    mode: Mode,
) -> Result<Result<Generation, Conflict>, ModelError> {
    assert!(owner.0 > 0, "negative numbers are for lock-delays");
    let mut lock = match get(table, name)? {
        Some(lock) => match lock.conflict(owner, mode) {
            Some(conflict) => return Ok(Err(conflict)),
            None => lock,
        },
        None => {
            let generation = Generation(last_generation(table)?.0 + 1);
            skip_to(table, generation)?;
            Lock { mode, generation, holders: Vec::new(), failed: Vec::new() }
        }
    };
    if !lock.holders.contains(&owner) {
        lock.holders.push(owner);
        table.put(&owned_key(owner, name), Bytes::new());
        store(table, name, &lock);
    }
    Ok(Ok(lock.generation))
}

/// Releases a lock without a lock-delay. Returns false if `owner` is not a holder.
///
/// # Errors
/// Fails if the map cannot be read, or a stored record is corrupt.
pub fn release(table: &mut Table, name: &[u8], owner: Owner) -> Result<bool, ModelError> {
    let is_holder = get(table, name)?.is_some_and(|lock| lock.holders.contains(&owner));
    if is_holder {
        remove(table, name, owner)?;
    }
    Ok(is_holder)
}

/// Takes all locks from a failed owner. Nobody can acquire them for `delay`.
///
/// Without a delay, it frees them in one step. So the model limits the locks of an owner.
///
/// # Errors
/// Fails if the map cannot be read, or a stored record is corrupt.
pub fn fail(table: &mut Table, owner: Owner, delay: Duration) -> Result<(), ModelError> {
    if is_failed(table, owner) {
        return Ok(());
    }
    if delay.is_zero() {
        for name in owned(table, owner, usize::MAX)? {
            remove(table, &name, owner)?;
        }
    } else if !owned(table, owner, 1)?.is_empty() {
        table.leases_mut().insert(-owner.0, delay.min(DELAY_MAX));
    }
    Ok(())
}

/// True if a lease of the table is a lock-delay. A front end must never renew such a lease.
pub fn is_delay(lease: i64) -> bool {
    lease < 0
}

/// Ends the lock-delay whose lease has expired. Returns the names of the locks that it has left.
///
/// # Errors
/// Fails if the map cannot be read, or a stored record is corrupt.
pub fn end_delay(table: &mut Table, lease: i64) -> Result<Vec<Bytes>, ModelError> {
    let owner = Owner(lease.saturating_neg());
    let names = owned(table, owner, FREED_MAX)?;
    for name in &names {
        remove(table, name, owner)?;
    }
    if names.len() < FREED_MAX {
        table.leases_mut().remove(lease);
    } else {
        table.leases_mut().mark_expired(lease);
        table.leases_mut().leave_unfinished();
    }
    Ok(names)
}

/// Returns the highest generation that any lock of the table has had.
///
/// # Errors
/// Fails if the map cannot be read, or a stored record is corrupt.
pub fn last_generation(table: &Table) -> Result<Generation, ModelError> {
    let stored = table.get(GENERATION)?.map(u64::from_bytes).transpose();
    Ok(Generation(stored.map_err(|_| corrupt())?.unwrap_or(0)))
}

/// Makes all later generations higher than `last`, such as those of a history that a restore has lost.
///
/// # Errors
/// Fails if the map cannot be read, or a stored record is corrupt.
pub fn skip_to(table: &mut Table, last: Generation) -> Result<(), ModelError> {
    if last > last_generation(table)? {
        table.put(GENERATION, last.0.to_bytes());
    }
    Ok(())
}

fn is_failed(table: &Table, owner: Owner) -> bool {
    table.leases().grant(owner.0.saturating_neg()).is_some()
}

fn remove(table: &mut Table, name: &[u8], owner: Owner) -> Result<(), ModelError> {
    let mut lock = get(table, name)?.ok_or_else(corrupt)?;
    lock.holders.retain(|other| *other != owner);
    lock.failed.retain(|other| *other != owner);
    table.remove(&owned_key(owner, name));
    store(table, name, &lock);
    Ok(())
}

fn store(table: &mut Table, name: &[u8], lock: &Lock) {
    let owners: Vec<i64> = lock.holders.iter().chain(&lock.failed).map(|owner| owner.0).collect();
    if owners.is_empty() {
        table.remove(&[LOCKS, name].concat());
    } else {
        table.put(&[LOCKS, name].concat(), (lock.mode, lock.generation.0, owners).to_bytes());
    }
}

fn decode(table: &Table, record: Bytes) -> Result<Lock, ModelError> {
    let (mode, generation, owners) = <(Mode, u64, Vec<i64>)>::from_bytes(record).map_err(|_| corrupt())?;
    let (failed, holders) = owners.into_iter().map(Owner).partition(|owner| is_failed(table, *owner));
    Ok(Lock { mode, generation: Generation(generation), holders, failed })
}

/// Returns up to `max` pairs below `prefix`, without the prefix in their keys.
fn page(table: &Table, prefix: &[u8], from: &[u8], max: usize) -> Result<Vec<(Bytes, Bytes)>, ModelError> {
    let mut pairs = Vec::new();
    table.scan_from(prefix, &[prefix, from].concat(), &mut |key, value| {
        if pairs.len() == max {
            return ControlFlow::Break(());
        }
        pairs.push((key.slice(prefix.len()..), value.clone()));
        ControlFlow::Continue(())
    })?;
    Ok(pairs)
}

fn owned_key(owner: Owner, name: &[u8]) -> Vec<u8> {
    [OWNED, &owner.0.to_be_bytes(), name].concat()
}

fn corrupt() -> ModelError {
    ModelError::Corrupt { table: "locks", what: "one cannot be read" }
}
