//! Removal of credentials from a backup, because backups leave the machines, and need no administrator.
//!
//! A participant loses its passwords, header values and private key, and is
//! [marked](registration::lacks_credentials) until it is registered again, and so is a check of
//! [Consul](synod_consul::without_credentials). The secrets that the cluster has drawn itself are replaced by
//! their hashes, so that they do not open the cluster that the backup is from.
//! [Users](synod_auth::without_credentials) lose their secrets for SASL.

use super::ExportError;
use crate::Machine;
use crate::member::transactions::{REPLY_SCHEME, registration};
use bytes::Bytes;
use sha2::{Digest, Sha256};
use synod_api::participants::Registration;
use synod_auth::Issuer;
use synod_keyspaces::Secret;
use synod_replica::{ClusterId, Versions};

/// Returns the public key that the successor of a cluster [inherits](synod_auth::Auth::has_inherited), if
/// any. `version` is the cluster's.
pub fn inherited_key(machine: &Machine, cluster: ClusterId, version: u8) -> Option<[u8; 32]> {
    let has_tickets = version >= Versions::SECOND && machine.users().revision() > 1;
    machine
        .registry()
        .secret()
        .filter(|_| has_tickets)
        .map(|secret| Issuer::new(secret.0, cluster.0).public())
}

/// Returns the value that a backup has for one of the [`OtherPairs`](super::OtherPairs). `public_key` is the
/// result of [`inherited_key`].
///
/// # Errors
/// The value cannot be decoded.
pub fn without_credentials(
    key: &[u8],
    value: Bytes,
    public_key: Option<[u8; 32]>,
) -> Result<Bytes, ExportError> {
    let value = synod_auth::without_credentials(key, value, public_key)
        .map_err(|why| ExportError::Damaged(why.to_string()))?;
    let secret = |Secret(words)| Secret(successor(words.map(u64::to_le_bytes).as_flattened()));
    synod_keyspaces::without_credentials(key, value, public_description, secret)
        .and_then(|value| synod_consul::without_credentials(key, value))
        .map_err(|why| ExportError::Damaged(why.to_string()))
}

fn public_description(description: &Bytes) -> Bytes {
    // The restore marks it again.
    let description = &registration::activated(description);
    let Ok(mut registration) = serde_json::from_slice(description) else {
        // A marked one has no credentials. In any other, this release cannot find them.
        return registration::lacks_credentials(description).map_or_else(Bytes::new, |_| description.clone());
    };
    let had_credentials = match &mut registration {
        Registration::Postgres { url, former_url, .. } => {
            *former_url = None;
            let had_password = may_have_password(url);
            if had_password {
                *url = address_of(url).unwrap_or_default();
            }
            had_password
        }
        Registration::Http { headers, private_key, .. } => {
            headers.values_mut().for_each(String::clear);
            private_key.take().is_some() || !headers.is_empty()
        }
        Registration::Cluster { password, reply_token, .. } => {
            let [high, low] = successor(reply_token.as_bytes());
            *reply_token = format!("{REPLY_SCHEME}{high:016x}{low:016x}");
            password.take().is_some()
        }
    };
    registration::encode(&registration, had_credentials)
}

/// Returns a secret from which `old` cannot be computed.
fn successor(old: &[u8]) -> [u64; 2] {
    let hash = Sha256::new().chain_update(b"synod backup secret 1\0").chain_update(old).finalize();
    let (words, _) = hash.as_chunks();
    [words[0], words[1]].map(u64::from_le_bytes)
}

/// True unless a database's URL, or its list of `key=value`, certainly has no password.
fn may_have_password(url: &str) -> bool {
    let rest = url.split_once("://").map_or(url, |(_, rest)| rest);
    let mut keys = rest.split(['?', '&']).skip(1).filter_map(|pair| Some(pair.split_once('=')?.0));
    rest.rsplit_once('@').is_some_and(|(login, _)| login.contains(':'))
        || url.to_ascii_lowercase().contains("password")
        || keys.any(|key| key.contains('%'))
}

/// Returns a database's URL without its login and its parameters, unless their ends are ambiguous.
fn address_of(url: &str) -> Option<String> {
    let rest = url.strip_prefix("postgres://").or_else(|| url.strip_prefix("postgresql://"))?;
    let (login, address) = rest.rsplit_once('@').unwrap_or(("", rest));
    (!login.contains('?')).then(|| format!("postgres://{}", address.split('?').next().unwrap_or_default()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn exported(registration: &Value) -> Bytes {
        public_description(&registration.to_string().into())
    }

    #[test]
    fn a_participant_loses_its_secrets_and_is_marked() {
        let database = |url| json!({"kind": "postgres", "url": url});
        for registration in [
            database("postgres://ann:SECRET@db/shop"),
            database("postgres://ann:SECRET?@SECRET@db/shop"),
            database("postgresql://db/shop?user=ann&password=SECRET@SECRET"),
            database("postgres://db/shop?passw%6frd=SECRET"),
            database("host=db password='SECRET://SECRET'"),
            json!({"kind": "http", "url": "http://a", "headers": {"x-key": "SECRET"}}),
            json!({"kind": "http", "url": "https://a", "certificate": "c", "private-key": "SECRET"}),
            json!({"kind": "cluster", "endpoints": [], "keyspace": "k", "user": "u", "password": "SECRET"}),
        ] {
            let description = exported(&registration);
            assert!(!String::from_utf8_lossy(&description).contains("SECRET"), "{description:?}");
            assert!(registration::lacks_credentials(&description).is_some(), "{description:?}");
            assert_eq!(public_description(&description), description, "a backup of the restored cluster");
        }
    }

    #[test]
    fn a_participant_without_a_credential_stays_usable() {
        for registration in [
            json!({"kind": "postgres", "url": "postgres://ann@db:5432/shop?host=%2Ftmp"}),
            json!({"kind": "postgres", "url": "postgres://ann@db", "former-url": "postgres://bob:SECRET@db"}),
            json!({"kind": "http", "url": "http://a"}),
            json!({"kind": "cluster", "endpoints": [], "keyspace": "k", "reply-token": "SECRET"}),
        ] {
            let description = exported(&registration);
            assert!(!String::from_utf8_lossy(&description).contains("SECRET"), "{description:?}");
            assert!(serde_json::from_slice::<Registration>(&description).is_ok(), "{description:?}");
        }
    }
}
