//! Users in a backup, whose holder must not be able to log in.
//!
//! A backup keeps the bcrypt hashes, and loses the secrets for SASL, because those are as good as passwords.
//! It gains the cluster's public key, so that a restored cluster can verify the tickets that agents have.

use super::{AUTH, Auth, USERS};
use crate::Writes;
use crate::proto::{Settings, User};
use bytes::Bytes;
use prost::{DecodeError, Message};

/// Maximum number of inherited keys. The oldest is dropped then, and its tickets end.
const INHERITED_KEYS_MAX: usize = 8;
/// Replaces a secret for SASL. No login matches it, because of its length.
const OMITTED: Bytes = Bytes::from_static(&[0]);

/// Returns the value that a backup has for a pair of the map. Pairs of other data models stay as they are.
/// `public_key` is the one that a restored cluster inherits.
///
/// # Errors
/// The value cannot be decoded.
pub fn without_credentials(
    key: &[u8],
    value: Bytes,
    public_key: Option<[u8; 32]>,
) -> Result<Bytes, DecodeError> {
    Ok(match (key, public_key) {
        ([AUTH], Some(public_key)) => {
            let mut settings = Settings::decode(value)?;
            settings.inherit(public_key);
            settings.encode_to_vec().into()
        }
        ([AUTH, USERS, ..], _) => {
            let mut user = User::decode(value)?;
            if !user.sasl_secret.is_empty() {
                user.sasl_secret = OMITTED;
            }
            user.old_passwords.iter_mut().for_each(|old| old.sasl_secret.clear());
            user.encode_to_vec().into()
        }
        _ => value,
    })
}

impl Auth {
    /// Returns the users whose secret for SASL a backup has left out.
    pub fn lacking_sasl(&self) -> impl Iterator<Item = &str> {
        self.users.iter().filter(|(_, user)| user.sasl_secret == OMITTED).map(|(name, _)| name.as_str())
    }

    /// Keeps the tickets of a key valid that a recovery replaces. Returns what to store.
    pub fn inherit_key(&mut self, public_key: [u8; 32]) -> Writes {
        self.settings.inherit(public_key);
        vec![self.stored_settings()]
    }

    /// True if this cluster was restored or recovered from one with this key.
    pub fn has_inherited(&self, public_key: [u8; 32]) -> bool {
        self.settings.inherited_keys.iter().any(|key| key[..] == public_key)
    }
}

impl Settings {
    fn inherit(&mut self, public_key: [u8; 32]) {
        self.inherited_keys.insert(0, Bytes::copy_from_slice(&public_key));
        self.inherited_keys.truncate(INHERITED_KEYS_MAX);
    }
}
