//! The pairs of the state that hold credentials, for backups that must not have them.

use super::contacts::CONTACTS;
use super::{Contact, PREFIX, REGISTRY_KEY, Registry, Secret, decode};
use bytes::Bytes;
use synod_protocols::Wire;
use synod_replica::model::ModelError;

/// Second byte of the map keys of a [`Table`](synod_replica::model::Table)'s pairs.
pub(super) const TABLE_PAIRS: u8 = b'k';

/// Returns the value of a pair of the map without its credentials. Other pairs are returned unchanged.
///
/// `description` replaces that of an external participant, and `secret` the cluster's secret. A contact loses
/// its token, which its coordinator sends again with the next transaction.
///
/// # Errors
/// [`ModelError::Corrupt`] if the value cannot be decoded.
pub fn without_credentials(
    key: &[u8],
    value: Bytes,
    description: impl Fn(&Bytes) -> Bytes,
    secret: impl Fn(Secret) -> Secret,
) -> Result<Bytes, ModelError> {
    Ok(match key {
        [PREFIX, TABLE_PAIRS, rest @ ..] if rest == REGISTRY_KEY => {
            let mut registry: Registry = decode(value)?;
            registry.replace_descriptions(description);
            if let Some(old) = registry.secret() {
                registry.replace_secret(secret(old));
            }
            registry.to_bytes()
        }
        [PREFIX, TABLE_PAIRS, CONTACTS, ..] => {
            Contact { reply_token: String::new(), ..decode(value)? }.to_bytes()
        }
        _ => value,
    })
}
