//! Estimates of the memory that records need once they are decoded.
//!
//! A request that reads too much is refused. But the failure of a check and the end of a session cannot be
//! refused, and they may visit all services, sessions and locks of a node. So the model limits the total
//! footprint of these records when they are written. The way of counting is part of the replicated semantics.

use synod_protocols::Wire;

/// Additional size of each byte below 32, in bytes. See [`of_encoded`].
const LOW_BYTE_BYTES: usize = 16;
/// Additional size of a pair that the end of a session removes, in bytes.
const REMOVAL_BYTES: u64 = 128;
/// Number of times that a key counts if it is deleted or loses its holder, because several writes repeat it.
const KEY_COPIES: u64 = 4;

/// Returns the footprint of an encoded record in bytes, without decoding it.
///
/// Only bytes below 32 grow by much. Such a byte is a small number, the length of a short string, which needs
/// more memory for its header than for its text, or a control character, which takes six bytes in JSON.
pub(crate) fn of_encoded(encoded: &[u8]) -> u64 {
    (encoded.len() + LOW_BYTE_BYTES * encoded.iter().filter(|byte| **byte < 32).count()) as u64
}

pub(crate) fn of(record: &impl Wire) -> u64 {
    of_encoded(&record.to_bytes())
}

pub(crate) fn of_key(key: &[u8]) -> u64 {
    KEY_COPIES * key.len() as u64
}

pub(crate) fn of_dependency(key: &[u8]) -> u64 {
    REMOVAL_BYTES + key.len() as u64
}
