//! Encoding of a program's values: MessagePack with named fields and variants, so that a reader can skip the
//! fields that it does not know.

use bytes::Bytes;
use rmp::Marker;
use serde::Serialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use siphasher::sip::SipHasher13;
use std::fmt;

/// Reason why a value cannot be serialized or deserialized.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct EncodingError(String);

impl EncodingError {
    pub(crate) fn of(error: impl fmt::Display) -> EncodingError {
        EncodingError(error.to_string())
    }
}

/// Hash of a state. It is the same on all platforms.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Digest(pub u64);

impl Digest {
    /// Returns the digest of a value. It depends on the order of sequences, but not on that of maps or of a
    /// struct's fields. The value's encoding is in memory meanwhile.
    ///
    /// # Errors
    /// The value cannot be serialized.
    pub fn of(value: &impl Serialize) -> Result<Digest, EncodingError> {
        hash_next(&mut &encode(value)?[..]).map(Digest)
    }
}

pub(crate) fn encode(value: &impl Serialize) -> Result<Bytes, EncodingError> {
    rmp_serde::to_vec_named(value).map(Bytes::from).map_err(EncodingError::of)
}

pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, EncodingError> {
    rmp_serde::from_slice(bytes).map_err(EncodingError::of)
}

/// Returns the hash of a sequence of hashes.
pub(crate) fn chain(first: u64, second: u64) -> u64 {
    SipHasher13::new_with_keys(first, 1).hash(&second.to_le_bytes())
}

/// Consumes one encoded value, and returns its hash. It recurses no deeper than the serialization did.
fn hash_next(input: &mut &[u8]) -> Result<u64, EncodingError> {
    let whole = *input;
    match whole.first().copied().map(Marker::from_u8) {
        Some(Marker::FixArray(_) | Marker::Array16 | Marker::Array32) => {
            let items = rmp::decode::read_array_len(input).map_err(EncodingError::of)?;
            (0..items).try_fold(1, |hash, _| Ok(chain(hash, hash_next(input)?)))
        }
        Some(Marker::FixMap(_) | Marker::Map16 | Marker::Map32) => {
            let pairs = rmp::decode::read_map_len(input).map_err(EncodingError::of)?;
            (0..pairs)
                .try_fold(2_u64, |sum, _| Ok(sum.wrapping_add(chain(hash_next(input)?, hash_next(input)?))))
        }
        _ => {
            rmp_serde::from_read::<_, IgnoredAny>(&mut *input).map_err(EncodingError::of)?;
            Ok(SipHasher13::new().hash(&whole[..whole.len() - input.len()]))
        }
    }
}
