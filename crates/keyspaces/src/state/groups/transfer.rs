//! The move of a range, at its source and at its target.
//!
//! 1. The first group puts the move into the layout. The source then lists the keys that change.
//! 2. The target fetches the values, the receipts and the changed keys in chunks. Writes continue.
//! 3. When the target has caught up, the source *freezes* the range: it refuses new work on it. Once its
//!    prepared transactions have ended, it sends the last chunk.
//! 4. The first group changes the owner in the layout. Until then it may cancel the move.
//! 5. Each of the two learns that layout. The one that does not own the range removes its copy.
//!
//! A range never has two owners: the source is frozen, durably, before the owner changes, and stays so until
//! it learns the outcome. A replaced leader of the source may answer from an old state. That is harmless,
//! because the list of changed keys is in the log, and only a frozen state ends it.

use super::{Move, Span};
use crate::state::values::VALUE_PREFIX_BYTES;
use crate::state::{IdempotencyKey, KeyspaceId, Keyspaces, Receipt, Version, decode, value_key};
use bytes::Bytes;
use std::ops::ControlFlow;
use synod_protocols::{Wire, wire_format};
use synod_replica::model::ModelError;

const TRANSFER_KEY: &[u8] = b"w";

/// Key prefix of the lists of changed keys.
const CHANGED: &[u8] = b"d";

/// Size from which on a chunk, a sweep or a step of a survey takes no further pair, in bytes.
const CHUNK_BYTES: usize = 256 << 10;

/// Bytes that each pair counts in addition to its size, so that their number is limited too.
const PAIR_BYTES: usize = 128;

/// Number of chunks with changed keys after which the source freezes, although the target is still behind.
const ROUNDS_MAX: u64 = 256;

/// A group's progress in moves.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Transfer {
    /// True if new work on the moving range is refused. The target freezes with the last chunk, because its
    /// part of a prepared scan must not grow.
    pub is_frozen: bool,
    /// At the source: length of the list of changed keys.
    pub(super) changed: u64,
    /// At the target: position of the next chunk.
    pub cursor: Cursor,
    /// Intervals with keys that this group must remove. It stages nothing meanwhile.
    pub unowned: Vec<Span>,
    /// Number of chunks and sweeps so far.
    pub steps: u64,
}

wire_format!(struct Transfer { is_frozen, changed, cursor, unowned, steps });

/// Position in the data of a move.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Cursor {
    /// Next key to copy.
    key: String,
    has_values: bool,
    /// Next place in the source's queue of outcomes.
    receipts: Version,
    /// Next place in the list of changed keys.
    changed: u64,
    rounds: u64,
    /// True if the source should freeze.
    pub is_caught_up: bool,
    /// After the last chunk: the source's clock.
    pub end: Option<Version>,
    /// Size of the keys and values so far.
    pub bytes: u64,
}

wire_format!(struct Cursor { key, has_values, receipts, changed, rounds, is_caught_up, end, bytes });

/// A part of the data of a move.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Chunk {
    pub(crate) id: Version,
    pub(crate) from: Cursor,
    next: Cursor,
    values: Vec<(String, Option<Bytes>)>,
    receipts: Vec<(IdempotencyKey, Receipt)>,
}

wire_format!(struct Chunk { id, from, next, values, receipts });

/// The size of a chunk so far.
#[derive(Default)]
pub(in crate::state) struct Budget(usize);

impl Budget {
    /// True if an item fits. The first one always does, and a large one stays alone.
    pub(in crate::state) fn take(&mut self, bytes: usize) -> bool {
        let is_first = self.0 == 0;
        self.0 += bytes + PAIR_BYTES;
        is_first || self.0 <= CHUNK_BYTES
    }
}

/// Stored pairs, and the key of the next one if there are more.
pub(crate) type Pairs = (Vec<(String, Bytes)>, Option<String>);

impl Keyspaces {
    /// This group's progress in moves.
    pub fn transfer(&self) -> &Transfer {
        &self.transfer
    }

    /// Returns the move of which this group is the source or the target.
    pub fn own_move(&self) -> Option<&Move> {
        let it = self.membership()?;
        it.layout.moving.as_ref().filter(|moving| [moving.from, moving.to].contains(&it.own))
    }

    /// Returns the first stored pairs of an interval from a key on, whichever group owns them.
    ///
    /// # Errors
    /// Errors of the map.
    pub fn stored_in(&self, span: &Span, from: &str) -> Result<Pairs, ModelError> {
        let (mut pairs, mut next, mut budget) = (Vec::new(), None, Budget::default());
        if self.registry.keyspace_on_log(span.space).is_none() {
            return Ok((pairs, next));
        }
        let from = value_key(span.space, from.max(&span.start).as_bytes());
        self.table.scan_from(&value_key(span.space, b""), &from, &mut |key, value| {
            let key = String::from_utf8_lossy(&key[VALUE_PREFIX_BYTES..]).into_owned();
            if !span.contains(span.space, key.as_bytes()) {
                return ControlFlow::Break(());
            }
            if !budget.take(key.len() + value.len()) {
                next = Some(key);
                return ControlFlow::Break(());
            }
            pairs.push((key, value.clone()));
            ControlFlow::Continue(())
        })?;
        Ok((pairs, next))
    }

    /// True if the moving range is frozen, and no prepared transaction uses it.
    pub(crate) fn is_quiet(&self) -> bool {
        self.frozen().is_some_and(|moving| !self.prepared.uses(&moving.span))
    }

    /// Reads the next chunk, at the source.
    pub(crate) fn chunk(&self, Move { id, span, .. }: &Move, from: &Cursor) -> Result<Chunk, ModelError> {
        let (values, receipts) = Default::default();
        let mut chunk = Chunk { id: *id, from: from.clone(), next: from.clone(), values, receipts };
        let (next, mut budget) = (&mut chunk.next, Budget::default());
        if !from.has_values {
            let (pairs, key) = self.stored_in(span, &from.key)?;
            chunk.values = pairs.into_iter().map(|(key, value)| (key, Some(value))).collect();
            (next.has_values, next.key) = (key.is_none(), key.unwrap_or_default());
        } else if self.copy_receipts(span, &mut next.receipts, &mut budget, &mut chunk.receipts)? {
            while next.changed < self.transfer.changed {
                let key: String =
                    decode(self.table.get(&changed_key(*id, next.changed))?.unwrap_or_default())?;
                let value = self.value(span.space, key.as_bytes())?;
                if !budget.take(key.len() + value.as_ref().map_or(0, Bytes::len)) {
                    break;
                }
                chunk.values.push((key, value));
                next.changed += 1;
            }
            let has_all = next.changed >= self.transfer.changed;
            next.rounds += 1;
            next.is_caught_up |= has_all || next.rounds >= ROUNDS_MAX;
            next.end = (has_all && self.is_quiet()).then(|| self.version());
        }
        let sizes = chunk.values.iter().map(|(key, value)| key.len() + value.as_ref().map_or(0, Bytes::len));
        next.bytes += sizes.sum::<usize>() as u64;
        Ok(chunk)
    }

    /// Lists a changed key if it is moving.
    pub(in crate::state) fn note_change(&mut self, space: KeyspaceId, key: &str) {
        if let Some(moving) = self.own_move().filter(|it| it.span.contains(space, key.as_bytes())) {
            let place = changed_key(moving.id, self.transfer.changed);
            self.table.put(&place, key.to_owned().to_bytes());
            self.transfer.changed += 1;
            self.store_transfer();
        }
    }

    pub(super) fn frozen(&self) -> Option<&Move> {
        self.own_move().filter(|_| self.transfer.is_frozen)
    }

    pub(super) fn freeze(&mut self, id: Version) {
        self.transfer.is_frozen |= self.own_move().is_some_and(|moving| moving.id == id);
        self.store_transfer();
    }

    /// True if the target needs this chunk now.
    pub(crate) fn expects(&self, chunk: &Chunk) -> bool {
        self.own_move().is_some_and(|moving| moving.id == chunk.id)
            && self.transfer.unowned.is_empty()
            && self.transfer.cursor == chunk.from
    }

    pub(super) fn stage(&mut self, chunk: Chunk) -> Result<(), ModelError> {
        let Some(moving) = self.own_move().filter(|_| self.expects(&chunk)) else { return Ok(()) };
        let space = moving.span.space;
        for (key, staged) in chunk.values {
            let key = value_key(space, key.as_bytes());
            match staged {
                Some(staged) => self.table.put(&key, staged),
                None => self.table.remove(&key),
            }
        }
        // A receipt stays true for ever, so the copies of both groups simply expire.
        for (key, receipt) in chunk.receipts {
            if self.receipt(&key)?.is_none() {
                self.keep_outcome(&key, receipt);
            }
        }
        (self.transfer.is_frozen, self.transfer.cursor) = (chunk.next.end.is_some(), chunk.next);
        self.transfer.steps += 1;
        self.store_transfer();
        Ok(())
    }

    /// Handles the end of a move, after the layout with its outcome was installed.
    pub(super) fn end_transfer(&mut self, Move { id, span, .. }: Move) -> Result<(), ModelError> {
        let Transfer { mut unowned, steps, .. } = std::mem::take(&mut self.transfer);
        if !self.owns(span.space, span.start.as_bytes()) && !unowned.contains(&span) {
            unowned.push(span);
        }
        self.transfer = Transfer { unowned, steps, ..Transfer::default() };
        self.store_transfer();
        self.table.discard(&id.key(CHANGED))
    }

    pub(super) fn sweep_unowned(&mut self) -> Result<(), ModelError> {
        let Some(span) = self.transfer.unowned.pop() else { return Ok(()) };
        let (pairs, next) = self.stored_in(&span, "")?;
        pairs.iter().for_each(|(key, _)| self.table.remove(&value_key(span.space, key.as_bytes())));
        self.transfer.unowned.extend(next.map(|start| Span { start, ..span }));
        self.transfer.steps += 1;
        self.store_transfer();
        Ok(())
    }

    pub(super) fn load_transfer(&mut self) -> Result<(), ModelError> {
        self.transfer = self.table.get(TRANSFER_KEY)?.map(decode).transpose()?.unwrap_or_default();
        Ok(())
    }

    fn store_transfer(&mut self) {
        self.table.put(TRANSFER_KEY, self.transfer.to_bytes());
    }
}

fn changed_key(id: Version, place: u64) -> Vec<u8> {
    [&id.key(CHANGED)[..], &place.to_be_bytes()].concat()
}
