//! Random numbers and join tokens.

use crate::Error;
use sha2::{Digest, Sha256};
use std::io;
use synod_replica::identity::Digits;

pub use synod_storage::key::random;

/// Returns a random number from the operating system.
///
/// # Errors
/// Fails if the operating system's generator is unavailable.
pub fn random_number() -> Result<u64, Error> {
    random().map(u64::from_le_bytes).map_err(|error| Error::System { what: "random numbers", error })
}

/// Creates a join token, which admits one data directory to a cluster. Returns its text and its SHA-256
/// digest; the cluster stores only the digest.
///
/// # Errors
/// The operating system cannot provide random numbers.
pub fn new_token() -> io::Result<(String, [u8; 32])> {
    let token = Digits(random()?);
    Ok((token.to_string(), digest(&token).0))
}

/// SHA-256 digest of a token.
pub fn digest(token: &Digits) -> Digits {
    Digits(Sha256::digest(token.0).into())
}
