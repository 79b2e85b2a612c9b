//! Conversion of the keyspaces' table, whose keys the module `state` of `synod_keyspaces` lists.
//!
//! - Every cluster has the keyspace `default`.
//! - A value, and an operation that puts one, can have a time to live. The clock has the timers for that.
//! - A condition on a prefix can have bounds.
//! - An idempotency key can belong to an order, whose result is stored with its receipt.
//! - Sagas have another syntax for [references](super::references).

use super::{ConversionError, Record, references};
use bytes::Bytes;
use std::ops::ControlFlow;
use synod_keyspaces::{DEFAULT_NAME, Keyspace, KeyspaceId, Model, Receipt};
use synod_protocols::commit::ParticipantRecord;
use synod_protocols::log::Index;
use synod_protocols::saga::SagaRecord;
use synod_protocols::{DecodeError, Reader, Wire};
use synod_replica::map::{AnyMap, OrderedMap, WriteBatch, end_of_prefix};

/// Map keys, or their prefixes.
pub(super) const PAIRS: &[u8] = b"Kk";
pub(super) const CLOCK: &[u8] = b"Kkn";
const REGISTRY: &[u8] = b"Kks";
const DISCARDED: &[u8] = b"Kd";
/// Lowest number of a journal that does not belong to a keyspace.
const ORCHESTRATOR: u64 = u64::MAX - 1;

/// True if a registry is stored, and lacks the keyspace `default`.
pub(super) fn lacks_default(map: &AnyMap) -> Result<bool, ConversionError> {
    let Some(stored) = map.get(REGISTRY)? else { return Ok(false) };
    let keyspaces = Vec::<Keyspace>::decode(&mut Reader::new(stored))?;
    Ok(keyspaces.iter().all(|space| space.name != DEFAULT_NAME))
}

/// Adds the keyspace `default`, unless a user has created one with that name. `applied` is the backup's last
/// log entry.
pub(super) fn add_default(map: &mut AnyMap, applied: Index) -> Result<(), ConversionError> {
    if !lacks_default(map)? {
        return Ok(());
    }
    let mut input = Reader::new(map.get(REGISTRY)?.unwrap_or_default());
    let mut keyspaces = Vec::<Keyspace>::decode(&mut input)?;
    let rest = input.into_rest();
    let participants = Vec::<(KeyspaceId, String, Bytes)>::decode(&mut Reader::new(rest.clone()))?;

    // An id was the index of a log entry, so the usual one may be taken, also by a keyspace that is deleted.
    let mut ids = keyspaces.iter().map(|space| space.id).chain(participants.iter().map(|(id, ..)| *id));
    let mut is_taken = ids.any(|id| id == KeyspaceId::DEFAULT);
    map.scan(DISCARDED, Some(&end_of_prefix(DISCARDED)), &mut |_, _| {
        is_taken = true;
        ControlFlow::Break(())
    })?;
    let id = KeyspaceId(KeyspaceId::DEFAULT.0 + if is_taken { applied.0 } else { 0 });
    keyspaces.push(Keyspace {
        id,
        name: DEFAULT_NAME.into(),
        model: Model::Linearizable,
        founders: Vec::new(),
    });
    keyspaces.sort_by(|one, other| one.name.cmp(&other.name));

    let mut writes = WriteBatch::default();
    writes.put(Bytes::from_static(REGISTRY), [keyspaces.to_bytes(), rest].concat().into());
    Ok(map.commit(writes)?)
}

pub(super) fn convert(key: &[u8], stored: Bytes) -> Result<Option<Bytes>, DecodeError> {
    let mut record = Record::new(stored.clone());
    match &key[PAIRS.len()..] {
        // Keys with `z` belong to the export of all groups.
        [b'v', ..] | [b'z', b'v', ..] => return Ok(Some((stored, None::<u64>).to_bytes())),
        [b'u', ..] => {
            if record.copy::<Option<Bytes>>()?.is_some() {
                record.insert_none();
            }
        }
        [b'n'] => {
            let _versions: ((u64, u64, u64), (u64, u64)) = record.copy()?;
            let _expiry: (u64, u64, u64) = record.copy()?;
            record.insert(&(None::<u64>, None::<u64>));
        }
        [b'i', ..] => {
            let _request_and_receipt: (Bytes, Receipt) = record.copy()?;
            record.insert(&Bytes::new());
        }
        [b'z', b'i', ..] => {
            idempotency_key(&mut record)?;
            let _receipt: Receipt = record.copy()?;
        }
        // The queues of receipts, and the changes during a move, in the variants that have a key.
        [table @ (b'y' | b'h' | b'd'), ..] => match (table, record.copy::<u8>()?) {
            (b'y' | b'h', 1) | (b'd', 3) => idempotency_key(&mut record)?,
            _ => return Ok(None),
        },
        [b'g', place @ ..] if place.get(8) != Some(&u8::MAX) => return saga_records(stored).map(Some),
        [b'r', place @ ..]
            if place.first_chunk().is_some_and(|id| u64::from_be_bytes(*id) < ORCHESTRATOR) =>
        {
            return each(stored, participant_record).map(Some);
        }
        _ => return Ok(None),
    }
    record.finish().map(Some)
}

fn idempotency_key(record: &mut Record) -> Result<(), DecodeError> {
    let _digests: (Bytes, Bytes) = record.copy()?;
    let _anchor: Option<(u64, String)> = record.copy()?;
    let _participants: Vec<(u64, String)> = record.copy()?;
    let _expires: Option<u64> = record.copy()?;
    record.insert_none();
    Ok(())
}

fn saga_records(stored: Bytes) -> Result<Bytes, DecodeError> {
    let (time, mut records) = <(u64, Vec<SagaRecord>)>::from_bytes(stored)?;
    for record in &mut records {
        let SagaRecord::Began { plan, .. } = record else { continue };
        plan.label = label(plan.label.clone())?;
        for step in &mut plan.steps {
            step.action = references::convert(&step.action);
            step.compensation = step.compensation.as_ref().map(references::convert);
        }
    }
    Ok((time, records).to_bytes())
}

fn label(stored: Bytes) -> Result<Bytes, DecodeError> {
    let mut record = Record::new(stored);
    let _name_user_and_trace: (String, String, String) = record.copy()?;
    let has_key: bool = record.copy()?;
    if has_key {
        idempotency_key(&mut record)?;
    }
    let _guard: Bytes = record.copy()?;
    record.finish()
}

fn participant_record(stored: Bytes) -> Result<Bytes, DecodeError> {
    let mut record = ParticipantRecord::from_bytes(stored)?;
    match &mut record {
        ParticipantRecord::Prepared { work, .. } | ParticipantRecord::CommittedAlone { work, .. } => {
            *work = work.drain(..).map(operations).collect::<Result<_, _>>()?;
        }
        ParticipantRecord::State { committed } if !committed.is_empty() => {
            let values = Vec::<(String, Bytes)>::from_bytes(committed.clone())?;
            *committed =
                Vec::from_iter(values.into_iter().map(|(key, it)| (key, it, None::<u64>))).to_bytes();
        }
        _ => {}
    }
    Ok(record.to_bytes())
}

/// Converts a list of [`KeyOp`](synod_protocols::commit::KeyOp).
fn operations(stored: Bytes) -> Result<Bytes, DecodeError> {
    // A transaction may have sent no work to a keyspace.
    if stored.is_empty() {
        return Ok(stored);
    }
    let mut record = Record::new(stored);
    for _ in 0..record.copy::<u64>()? {
        let (tag, _key): (u8, String) = record.copy()?;
        match tag {
            1 => {
                let _put: Option<Bytes> = record.copy()?;
                record.insert_none();
            }
            2 => {
                let _expected: Option<Bytes> = record.copy()?;
            }
            3 => {}
            4 => {
                let _amount_and_minimum: (i64, Option<u64>) = record.copy()?;
            }
            5 => {
                let _after_and_limit: (String, u64) = record.copy()?;
            }
            6 => {
                let _is_prefix: bool = record.copy()?;
                record.insert(&(String::new(), None::<String>));
                let _since: u64 = record.copy()?;
            }
            _ => return Err(DecodeError::Invalid { what: "an operation", value: tag.into() }),
        }
    }
    record.finish()
}

/// Converts a list of encoded records.
fn each(stored: Bytes, convert: fn(Bytes) -> Result<Bytes, DecodeError>) -> Result<Bytes, DecodeError> {
    let converted: Result<Vec<Bytes>, _> = Vec::from_bytes(stored)?.into_iter().map(convert).collect();
    Ok(converted?.to_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;
    use synod_keyspaces::Registry;
    use synod_protocols::commit::{Bounds, KeyOp};
    use synod_replica::map::MemoryState;

    #[test]
    fn prepared_operations_keep_their_meaning() {
        let earlier = Bytes::from_static(b"\x03\x01\x01a\x01\x01v\x06\x01b\x01\x07\x04\x01c\x03\x00");
        let expected = vec![
            KeyOp::Put { key: "a".into(), value: Some("v".into()), ttl: None },
            KeyOp::Unchanged { key: "b".into(), is_prefix: true, bounds: Bounds::default(), since: 7 },
            KeyOp::Add { key: "c".into(), by: -2, at_least: None },
        ];
        assert_eq!(operations(earlier).and_then(Vec::from_bytes), Ok(expected));
    }

    #[test]
    fn the_default_keyspace_gets_an_id_that_no_other_has() {
        for (taken, expected) in [(5, 100), (100, 400)] {
            let id = KeyspaceId(taken);
            let bank = Keyspace { id, name: "bank".into(), model: Model::Sequential, founders: Vec::new() };
            let mut writes = WriteBatch::default();
            writes.put(Bytes::from_static(REGISTRY), (vec![bank], Vec::<u64>::new(), None::<u64>).to_bytes());
            let mut map = AnyMap::new(MemoryState::default());
            map.commit(writes).expect("it is in memory");

            add_default(&mut map, Index(300)).expect("it is valid");
            let stored = map.get(REGISTRY).expect("it is in memory").expect("it is stored");
            let registry = Registry::from_bytes(stored).expect("it is valid");
            assert_eq!(Vec::from_iter(registry.keyspaces().map(|space| space.id.0)), [taken, expected]);
        }
    }
}
