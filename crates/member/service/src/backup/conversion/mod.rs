//! Conversion of a backup of commit 3874351b to the contents of cluster version 3.
//!
//! Both have the same version numbers, so only their records tell them apart. Each record that has changed
//! since has become longer or shorter, so that none of version 3 can be decoded in the earlier way.
//!
//! | data model | change |
//! |---|---|
//! | keyspaces | see [`keyspaces`] |
//! | locks | a claim has a value |
//! | ZooKeeper | a session can wait for a login |
//! | Consul | the definition of a remote agent's check is no longer in the catalog |
//!
//! The records are copied field by field, so that later changes to the models' types do not affect this.

mod keyspaces;
mod references;

use bytes::Bytes;
use std::ops::ControlFlow;
use synod_consul::{Probe, Status};
use synod_protocols::{DecodeError, Reader, Wire};
use synod_replica::Versions;
use synod_replica::map::{AnyMap, MapError, OrderedMap, WriteBatch, end_of_prefix};
use synod_replica::metadata::Metadata;

/// Map keys of the records, or their prefixes.
const CHECKS: &[u8] = b"Ckc";
const CLAIMS: &[u8] = b"Lkc";
const SESSIONS: &[u8] = b"Zks";
/// Size of the records that are converted in one commit, in bytes.
const PART_BYTES: usize = 4 << 20;

/// Returns the new form of a record, given its key and its value, or `None` if it has not changed.
type Convert = fn(&[u8], Bytes) -> Result<Option<Bytes>, DecodeError>;

/// Reason why a backup cannot be converted.
#[derive(Debug, thiserror::Error)]
pub enum ConversionError {
    /// The backup has records of the earlier format, and others that are not.
    #[error(transparent)]
    Unknown(#[from] DecodeError),
    /// The state cannot be read or written.
    #[error(transparent)]
    Map(#[from] MapError),
}

/// Converts the pairs of a backup, which are in `map`, if commit 3874351b has written them. `metadata` is the
/// backup's.
///
/// # Errors
/// [`ConversionError`]. The map must then be dropped.
pub fn maybe_convert(map: &mut AnyMap, metadata: &Metadata) -> Result<(), ConversionError> {
    if metadata.version != Versions::FIRST || !is_earlier(map)? {
        return Ok(());
    }
    keyspaces::add_default(map, metadata.applied)?;
    let conversions: [(&[u8], Convert); 4] =
        [(CHECKS, check), (keyspaces::PAIRS, keyspaces::convert), (CLAIMS, claim), (SESSIONS, session)];
    conversions.into_iter().try_for_each(|(prefix, convert)| convert_all(map, prefix, convert))
}

/// True if some record has the earlier format. A state without any of these records has no others to convert.
fn is_earlier(map: &AnyMap) -> Result<bool, ConversionError> {
    let probes: [(&[u8], Convert); 4] =
        [(CHECKS, check), (keyspaces::CLOCK, keyspaces::convert), (CLAIMS, claim), (SESSIONS, session)];
    let mut is_found = keyspaces::lacks_default(map)?;
    for (prefix, convert) in probes {
        map.scan(prefix, Some(&end_of_prefix(prefix)), &mut |key, value| {
            is_found |= matches!(convert(key, value.clone()), Ok(Some(_)));
            if is_found { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        })?;
    }
    Ok(is_found)
}

fn convert_all(map: &mut AnyMap, prefix: &[u8], convert: Convert) -> Result<(), ConversionError> {
    let end = end_of_prefix(prefix);
    let mut next = Some(Bytes::copy_from_slice(prefix));
    while let Some(from) = next.take() {
        let mut pairs = Vec::new();
        let mut bytes = 0;
        map.scan(&from, Some(&end), &mut |key, value| {
            if bytes >= PART_BYTES {
                next = Some(key.clone());
                return ControlFlow::Break(());
            }
            bytes += key.len() + value.len();
            pairs.push((key.clone(), value.clone()));
            ControlFlow::Continue(())
        })?;

        let mut writes = WriteBatch::default();
        for (key, value) in pairs {
            if let Some(converted) = convert(&key, value)? {
                writes.put(key, converted);
            }
        }
        map.commit(writes)?;
    }
    Ok(())
}

fn check(_: &[u8], stored: Bytes) -> Result<Option<Bytes>, DecodeError> {
    let mut record = Record::new(stored);
    let _indexes: (u64, u64) = record.copy()?;
    let _names: (String, String, String) = record.copy()?;
    let _notes_and_result: (String, Status, String) = record.copy()?;
    let probe @ Probe::Connect { .. } = Probe::decode(&mut record.input)? else { return Ok(None) };
    // No member may run such a check, because its registration needed no administrator.
    let is_remote = bool::decode(&mut record.input)?;
    record.insert(&if is_remote { Probe::Remote { kind: probe.kind() } } else { probe });
    let _deregister_after_ms: u64 = record.copy()?;
    record.finish().map(Some)
}

fn claim(_: &[u8], stored: Bytes) -> Result<Option<Bytes>, DecodeError> {
    let mut record = Record::new(stored);
    let _lock_and_mode: (String, u8) = record.copy()?;
    let _times_and_label: (u64, u64, String) = record.copy()?;
    record.insert_none();
    let _idempotency_key: Option<Bytes> = record.copy()?;
    record.finish().map(Some)
}

fn session(_: &[u8], stored: Bytes) -> Result<Option<Bytes>, DecodeError> {
    let mut record = Record::new(stored);
    let _password_and_attachment: (Bytes, u64) = record.copy()?;
    let _ephemerals_and_loss: (u64, u64, bool) = record.copy()?;
    let is_unclaimed = false;
    record.insert(&is_unclaimed);
    record.finish().map(Some)
}

/// A record that is being converted.
struct Record {
    /// The remaining fields of the earlier record.
    input: Reader,
    output: Vec<u8>,
}

impl Record {
    fn new(stored: Bytes) -> Record {
        Record { input: Reader::new(stored), output: Vec::new() }
    }

    /// Keeps the next field, and returns it.
    fn copy<T: Wire>(&mut self) -> Result<T, DecodeError> {
        let field = T::decode(&mut self.input)?;
        self.insert(&field);
        Ok(field)
    }

    fn insert(&mut self, field: &impl Wire) {
        field.encode(&mut self.output);
    }

    /// Adds an optional field without a value.
    fn insert_none(&mut self) {
        self.insert(&None::<u64>);
    }

    /// Returns the new record, if the earlier one has no more fields.
    fn finish(self) -> Result<Bytes, DecodeError> {
        match self.input.remaining() {
            0 => Ok(self.output.into()),
            bytes => Err(DecodeError::Trailing { bytes }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use synod_consul::{Check, CheckKind, Indexed, Polling};

    #[test]
    fn only_a_members_check_keeps_its_definition() {
        let probe = Probe::Connect { polling: Polling { target: "db:5432".into(), ..Polling::default() } };
        let current =
            Indexed { record: Check { probe: probe.clone(), ..Check::default() }, ..Indexed::default() };
        let current = current.to_bytes();
        assert!(check(b"", current.clone()).is_err(), "it is not taken for an earlier one");

        let (before, deregister_after_ms) = current.split_at(current.len() - 1);
        for (is_remote, expected) in [(0, probe), (1, Probe::Remote { kind: CheckKind::Tcp })] {
            let earlier = [before, &[is_remote], deregister_after_ms].concat();
            let converted = check(b"", earlier.into()).expect("it is valid").expect("it has changed");
            assert_eq!(Indexed::<Check>::from_bytes(converted).expect("it is valid").probe, expected);
        }
    }
}
