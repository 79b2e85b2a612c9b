//! Operations on keys.

use crate::blocking::Topic;
use crate::command::{Item, Refusal, Verb};
use crate::draft::{Draft, Effect, Step, decode, subtract};
use crate::footprint;
use crate::layout::{ENTRY, KEY_BYTES_MAX, LARGE_VALUE, keyed};
use crate::records::{Behavior, Content, Entry, Index, Indexed, SessionId};
use bytes::Bytes;
use std::ops::ControlFlow;
use synod_protocols::{Wire, wire_format};
use synod_replica::model::locks::{self, Conflict, Mode};
use synod_replica::model::{ModelError, Table};

/// Maximum size of a value inside its entry, in bytes. Larger ones are stored apart, so that lists of keys,
/// deletions and the ends of sessions do not read them.
const INLINE_BYTES_MAX: usize = 512;
/// Number of keys that one call of [`skip_lock_indexes`] changes.
const PART_KEYS: usize = 4_096;

#[derive(Clone, Default)]
struct Stored {
    /// `None` for a large value.
    value: Option<Bytes>,
    flags: u64,
    lock_index: u64,
    session: Option<SessionId>,
}

wire_format!(struct Stored { value, flags, lock_index, session });

type Record = Indexed<Stored>;

/// Adds to the lock indexes of some keys, see
/// [`Consul::skip_lock_indexes`](crate::Consul::skip_lock_indexes).
pub(crate) fn skip_lock_indexes(
    table: &mut Table,
    from: &[u8],
    skipped: u64,
    index: Index,
) -> Result<Option<Bytes>, ModelError> {
    let mut entries = Vec::new();
    let mut next = None;
    table.scan_from(&keyed(ENTRY, b""), from, &mut |key, value| {
        if entries.len() == PART_KEYS {
            next = Some(key);
            return ControlFlow::Break(());
        }
        entries.push((key, value.clone()));
        ControlFlow::Continue(())
    })?;

    for (key, value) in entries {
        let mut entry: Record = decode(value)?;
        entry.record.lock_index += skipped;
        entry.modify_index = index;
        table.put(&key, entry.to_bytes());
    }
    Ok(next)
}

impl Draft<'_> {
    /// Executes an operation, and returns its results.
    pub(crate) fn on_key(&mut self, key: &Bytes, verb: &Verb) -> Step<Vec<Item>> {
        if key.len() > KEY_BYTES_MAX || (key.is_empty() && !verb.is_tree()) {
            return Err(Refusal::Invalid(format!("A key must have 1 to {KEY_BYTES_MAX} bytes")).into());
        }
        let old: Option<Record> = self.get(&keyed(ENTRY, key))?;
        if let Some(why) = self.refusal_reason(key, verb, old.as_ref())? {
            return Err(Refusal::Condition(format!("key \"{}\" {why}", String::from_utf8_lossy(key))).into());
        }
        let holder = old.as_ref().and_then(|old| old.session);
        let record = match verb {
            Verb::Set { content } | Verb::Cas { content, .. } => self.write(key, old, content, holder)?,
            Verb::Lock { content, session } => self.write(key, old, content, Some(*session))?,
            Verb::Unlock { content, .. } => self.write(key, old, content, None)?,
            Verb::GetOrEmpty if old.is_none() => Record::default(),
            Verb::Get | Verb::GetOrEmpty => return self.key(key, true),
            Verb::GetTree => return self.tree(key),
            Verb::CheckIndex { .. } | Verb::CheckSession { .. } => old.unwrap_or_default(),
            Verb::CheckNotExists => return Ok(Vec::new()),
            Verb::Delete | Verb::DeleteCas { .. } => {
                return old.map_or(Ok(()), |old| self.delete(key, &old)).map(|()| Vec::new());
            }
            Verb::DeleteTree => {
                let tree = self.list(&keyed(ENTRY, key))?;
                let deleted = Item::Deleted(tree.len() as u64);
                for (key, old) in tree {
                    self.charge(0, footprint::of_key(&key))?;
                    self.delete(&key, &old)?;
                }
                return Ok(vec![deleted]);
            }
        };
        Ok(vec![self.item(key.clone(), &record, false)?])
    }

    pub(crate) fn key(&self, key: &Bytes, with_value: bool) -> Step<Vec<Item>> {
        self.get(&keyed(ENTRY, key))?.iter().map(|old| self.item(key.clone(), old, with_value)).collect()
    }

    /// Decodes a stored entry.
    pub(crate) fn entry(&self, key: Bytes, stored: Bytes, with_value: bool) -> Step<Item> {
        self.item(key, &decode(stored)?, with_value)
    }

    fn tree(&self, prefix: &[u8]) -> Step<Vec<Item>> {
        let records = self.list(&keyed(ENTRY, prefix))?;
        records.into_iter().map(|(key, record)| self.item(key, &record, true)).collect()
    }

    /// Releases or deletes a key whose holder has failed.
    pub(crate) fn abandon(&mut self, key: &Bytes, behavior: Behavior) -> Step {
        let mut record: Record = self.require(&keyed(ENTRY, key))?;
        record.record.session = None;
        subtract(&mut self.staged.header.locks, footprint::of_key(key))?;
        match behavior {
            Behavior::Delete => self.delete(key, &record)?,
            Behavior::Release => self.store(key, &Record { modify_index: self.index, ..record }),
        }
        Ok(())
    }

    /// Returns the reason why the condition of an operation is false.
    fn refusal_reason(&self, key: &[u8], verb: &Verb, old: Option<&Record>) -> Step<Option<&'static str>> {
        let (current, holder) = old.map_or((Index(0), None), |old| (old.modify_index, old.session));
        Ok(match verb {
            Verb::Get | Verb::CheckIndex { .. } | Verb::CheckSession { .. } if old.is_none() => {
                Some("doesn't exist")
            }
            Verb::CheckNotExists => old.map(|_| "exists"),
            Verb::DeleteCas { .. } if old.is_none() => None,
            Verb::Cas { index, .. } | Verb::CheckIndex { index } | Verb::DeleteCas { index } => {
                (*index != current).then_some("has changed, index is stale")
            }
            Verb::Unlock { session, .. } | Verb::CheckSession { session } => {
                (holder != Some(*session)).then_some("is not held by this session")
            }
            Verb::Lock { session, .. } if self.session(*session)?.is_none() => {
                return Err(Refusal::Missing(format!("invalid session \"{session}\"")).into());
            }
            // The entry has the staged holder, and the table has the lock-delay.
            Verb::Lock { session, .. } if holder.is_some() => {
                (holder != Some(*session)).then_some("cannot be locked, lock is already held")
            }
            Verb::Lock { session, .. } => {
                let lock = locks::get(self.table, key)?;
                let conflict = lock.and_then(|lock| lock.conflict(session.owner(), Mode::Exclusive));
                (conflict == Some(Conflict::Delayed)).then_some("cannot be locked due to lock delay")
            }
            _ => None,
        })
    }

    fn write(
        &mut self,
        key: &Bytes,
        old: Option<Record>,
        Content { value, flags }: &Content,
        session: Option<SessionId>,
    ) -> Step<Record> {
        if let Some(old) = &old
            && (old.flags, old.session) == (*flags, session)
            && self.value(key, old)? == value
        {
            return Ok(old.clone());
        }
        let (mut lock_index, holder) = old.as_ref().map_or((0, None), |old| (old.lock_index, old.session));
        match (holder, session) {
            (None, Some(session)) => {
                lock_index += 1;
                self.staged.header.locks.add(footprint::of_key(key));
                self.staged.effects.push(Effect::Acquire(key.clone(), session.owner()));
            }
            (Some(holder), None) => self.release(key, holder)?,
            _ => {}
        }
        let inline = (value.len() <= INLINE_BYTES_MAX).then(|| value.clone());
        if inline.is_none() {
            self.put(keyed(LARGE_VALUE, key), value);
        } else if old.as_ref().is_some_and(|old| old.value.is_none()) {
            self.remove(keyed(LARGE_VALUE, key));
        }
        let new = self.indexed(old.as_ref(), Stored { value: inline, flags: *flags, lock_index, session });
        self.store(key, &new);
        Ok(new)
    }

    fn store(&mut self, key: &[u8], record: &Record) {
        self.put(keyed(ENTRY, key), record);
        self.staged.topics.insert(Topic::Key(key).encode(), false);
    }

    fn delete(&mut self, key: &Bytes, old: &Record) -> Step {
        self.remove(keyed(ENTRY, key));
        if old.value.is_none() {
            self.remove(keyed(LARGE_VALUE, key));
        }
        self.mark(&[Topic::Key(key)]);
        old.session.map_or(Ok(()), |holder| self.release(key, holder))
    }

    fn release(&mut self, key: &Bytes, holder: SessionId) -> Step {
        self.staged.effects.push(Effect::Release(key.clone(), holder.owner()));
        subtract(&mut self.staged.header.locks, footprint::of_key(key))
    }

    fn value(&self, key: &[u8], record: &Record) -> Step<Bytes> {
        record.value.clone().map_or_else(|| self.require(&keyed(LARGE_VALUE, key)), Ok)
    }

    fn item(&self, key: Bytes, record: &Record, with_value: bool) -> Step<Item> {
        let value = if with_value { self.value(&key, record)? } else { Bytes::new() };
        let Record { record: Stored { flags, lock_index, session, .. }, create_index, modify_index } =
            *record;
        Ok(Item::Entry(Entry { key, value, flags, create_index, modify_index, lock_index, session }))
    }
}
