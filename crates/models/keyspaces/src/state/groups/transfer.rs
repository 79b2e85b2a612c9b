//! The move of a range, at its source and at its target.
//!
//! 1. The first group puts the move into the layout. The source then lists all that it writes to the range.
//! 2. The target fetches the values, the replaced values, the receipts and then that list. Writes continue.
//! 3. When the target has caught up, the source *freezes* the range: it refuses new work on it. Once its
//!    prepared transactions have ended, it sends the last chunk. If they take too long, it *thaws* the range,
//!    and tries again later.
//! 4. The first group changes the owner in the layout. Until then it may cancel the move.
//! 5. Each of the two learns that layout. The one that does not own the range removes its copy.
//!
//! A range never has two owners: the source is frozen, durably, before the owner changes, and stays so until
//! it learns the outcome. A replaced leader of the source may answer from an old state. That is harmless,
//! because the list of changed keys is in the log, and only a frozen state ends it.

use super::{Collection, Move, Span};
use crate::state::outcomes::KeptReceipt;
use crate::state::values::VALUE_PREFIX_BYTES;
use crate::state::versions::Replaced;
use crate::state::{IdempotencyKey, KeyspaceId, Keyspaces, Version, decode, value_key};
use bytes::Bytes;
use std::collections::BTreeSet;
use std::ops::ControlFlow;
use synod_protocols::commit::TxnId;
use synod_protocols::{Wire, wire_format};
use synod_replica::model::ModelError;

const TRANSFER_KEY: &[u8] = b"w";

/// Key prefix of the lists of changed keys.
const CHANGED: &[u8] = b"d";

/// Size from which on a chunk, a sweep or a step of a survey takes no further pair, in bytes.
const CHUNK_BYTES: usize = 256 << 10;

/// Bytes that each pair counts in addition to its size, so that their number is limited too.
const PAIR_BYTES: usize = 128;

/// Number of chunks in a row without a gain on the writes, after which the source freezes nevertheless.
const ROUNDS_MAX: u64 = 64;

/// A group's progress in moves and drops.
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
    /// In the first group: the receipts that a drop still waits for.
    pub collection: Option<Collection>,
}

wire_format!(struct Transfer { is_frozen, changed, cursor, unowned, steps, collection });

/// Position in the data of a move.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Cursor {
    phase: Phase,
    /// The source's clock at the first chunk. All that is newer is in the list of changes.
    pub began: Option<Version>,
    /// True if the source should freeze.
    pub is_caught_up: bool,
    /// After the last chunk: the oldest version that the source has.
    pub end: Option<Version>,
    /// Size of the keys and values so far.
    pub bytes: u64,
}

wire_format!(struct Cursor { phase, began, is_caught_up, end, bytes });

#[derive(Clone, Debug, PartialEq, Eq)]
enum Phase {
    Values {
        key: String,
    },
    Replaced {
        position: Bytes,
    },
    Receipts {
        place: Version,
    },
    /// `left_min` is the shortest rest of the list so far, and `rounds` the number of chunks since then.
    Changes {
        place: u64,
        left_min: u64,
        rounds: u64,
    },
}

wire_format!(enum Phase {
    1 => Values { key },
    2 => Replaced { position },
    3 => Receipts { place },
    4 => Changes { place, left_min, rounds },
});

impl Default for Phase {
    fn default() -> Phase {
        Phase::Values { key: String::new() }
    }
}

/// An entry of the list of changes. Each names one item, because two large ones do not fit into a log entry.
pub(in crate::state) enum Changed {
    Value { key: String },
    Replaced { key: String, version: Version },
    Receipt { key: IdempotencyKey },
}

wire_format!(enum Changed {
    1 => Value { key },
    2 => Replaced { key, version },
    3 => Receipt { key },
});

/// A part of the data of a move.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Chunk {
    pub(crate) id: Version,
    pub(crate) from: Cursor,
    next: Cursor,
    /// The source's clock.
    clock: Version,
    values: Vec<(String, Option<Bytes>)>,
    replaced: Vec<Replaced>,
    receipts: Vec<KeptReceipt>,
}

wire_format!(struct Chunk { id, from, next, clock, values, replaced, receipts });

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

/// Keys with their encoded items, and the key of the next one if there are more.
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
        let mut pairs = Vec::new();
        let mut next = None;
        let mut budget = Budget::default();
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

    /// Returns the oldest transaction that has a lock in an interval, with its version.
    pub(crate) fn oldest_prepared_in(&self, span: &Span) -> Option<(Version, TxnId)> {
        self.prepared.users_of(span).min()
    }

    /// True if the source has listed changes that a target at this position lacks.
    pub(crate) fn has_changes_after(&self, cursor: &Cursor) -> bool {
        matches!(cursor.phase, Phase::Changes { place, .. } if place < self.transfer.changed)
    }

    /// Reads the next chunk, at the source.
    pub(crate) fn chunk(&self, Move { id, span, .. }: &Move, from: &Cursor) -> Result<Chunk, ModelError> {
        let id = *id;
        let clock = self.version();
        let mut chunk = Chunk { id, from: from.clone(), next: from.clone(), clock, ..Chunk::default() };
        let began = *chunk.next.began.get_or_insert(clock);
        chunk.next.phase = match from.phase {
            Phase::Values { ref key } => {
                let (pairs, next) = self.stored_in(span, key)?;
                chunk.values = pairs.into_iter().map(|(key, value)| (key, Some(value))).collect();
                next.map_or(Phase::Replaced { position: Bytes::new() }, |key| Phase::Values { key })
            }
            Phase::Replaced { ref position } => {
                let (replaced, next) = self.replaced_in(span, position, began)?;
                chunk.replaced = replaced;
                next.map_or(Phase::Receipts { place: Version(0) }, |position| Phase::Replaced { position })
            }
            Phase::Receipts { place } => {
                let (receipts, next) = self.receipts_in(|key| self.moves_with(key, span), place..=began)?;
                chunk.receipts = receipts;
                let changes = Phase::Changes { place: 0, left_min: u64::MAX, rounds: 0 };
                next.map_or(changes, |place| Phase::Receipts { place })
            }
            Phase::Changes { place, left_min, rounds } => {
                let place = self.copy_changes(span.space, place, &mut chunk)?;
                let left = self.transfer.changed.saturating_sub(place);
                let rounds = if left < left_min { 0 } else { rounds + 1 };
                chunk.next.is_caught_up |= left == 0 || rounds >= ROUNDS_MAX;
                chunk.next.end = (left == 0 && self.is_quiet()).then_some(self.clock.horizon);
                Phase::Changes { place, left_min: left.min(left_min), rounds }
            }
        };
        let sizes = chunk.values.iter().map(|(key, value)| key.len() + value.as_ref().map_or(0, Bytes::len));
        chunk.next.bytes += sizes.sum::<usize>() as u64;
        Ok(chunk)
    }

    /// Fills a chunk from the list of changes. Returns the next place in that list.
    fn copy_changes(&self, space: KeyspaceId, first: u64, chunk: &mut Chunk) -> Result<u64, ModelError> {
        let mut budget = Budget::default();
        let mut copied = BTreeSet::new();
        for place in first..self.transfer.changed {
            match decode(self.table.get(&changed_key(chunk.id, place))?.unwrap_or_default())? {
                Changed::Value { key } if !copied.insert(key.clone()) => {}
                Changed::Value { key } => {
                    let value = self.table.get(&value_key(space, key.as_bytes()))?;
                    if !budget.take(key.len() + value.as_ref().map_or(0, Bytes::len)) {
                        return Ok(place);
                    }
                    chunk.values.push((key, value));
                }
                Changed::Replaced { key, version } => {
                    let old = self.replaced_at(space, &key, version)?;
                    if !budget.take(key.len() + old.as_ref().map_or(0, Bytes::len)) {
                        return Ok(place);
                    }
                    chunk.replaced.extend(old.map(|old| Replaced { key, version, old }));
                }
                Changed::Receipt { key } => {
                    let (kept, bytes) = self.kept_receipt(key)?.unzip();
                    if !budget.take(bytes.unwrap_or(0)) {
                        return Ok(place);
                    }
                    chunk.receipts.extend(kept);
                }
            }
        }
        Ok(first.max(self.transfer.changed))
    }

    /// Lists a change if its key is moving away.
    pub(in crate::state) fn note_change(
        &mut self,
        space: KeyspaceId,
        key: &str,
        change: impl FnOnce(String) -> Changed,
    ) {
        if let Some(moving) = self.own_move().filter(|it| it.span.contains(space, key.as_bytes()))
            && self.owns(space, key.as_bytes())
        {
            let place = changed_key(moving.id, self.transfer.changed);
            self.table.put(&place, change(key.to_owned()).to_bytes());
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

    /// Ends a freeze, unless the last chunk may have been sent. A frozen range accepts no transaction, so one
    /// that is still prepared has kept every state since the freeze from being quiet.
    pub(super) fn thaw(&mut self, id: Version) {
        if self.frozen().is_some_and(|moving| moving.id == id) && !self.is_quiet() {
            self.transfer.is_frozen = false;
            self.store_transfer();
        }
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
            self.adopt_value(&value_key(space, key.as_bytes()), staged)?;
        }
        // No state has a receipt from after its own version. The cut of a backup relies on that.
        self.raise(chunk.clock);
        self.adopt_replaced(space, chunk.replaced)?;
        chunk.receipts.into_iter().try_for_each(|kept| self.adopt_receipt(kept))?;
        (self.transfer.is_frozen, self.transfer.cursor) = (chunk.next.end.is_some(), chunk.next);
        self.transfer.steps += 1;
        self.store_transfer();
        Ok(())
    }

    /// Stores or removes an encoded item of another group. Its time to live starts again.
    pub(super) fn adopt_value(&mut self, stored: &[u8], encoded: Option<Bytes>) -> Result<(), ModelError> {
        self.reset_timer(stored, encoded.clone().map(decode).transpose()?.as_ref())?;
        match encoded {
            Some(encoded) => self.table.put(stored, encoded),
            None => self.table.remove(stored),
        }
        Ok(())
    }

    /// Handles the end of a move, after the layout with its outcome was installed.
    pub(super) fn end_transfer(&mut self, Move { id, span, .. }: Move) -> Result<(), ModelError> {
        let Transfer { mut unowned, steps, collection, .. } = std::mem::take(&mut self.transfer);
        if !self.owns(span.space, span.start.as_bytes()) && !unowned.contains(&span) {
            unowned.push(span);
        }
        self.transfer = Transfer { unowned, steps, collection, ..Transfer::default() };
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

    pub(super) fn store_transfer(&mut self) {
        self.table.put(TRANSFER_KEY, self.transfer.to_bytes());
    }
}

fn changed_key(id: Version, place: u64) -> Vec<u8> {
    [&id.key(CHANGED)[..], &place.to_be_bytes()].concat()
}
