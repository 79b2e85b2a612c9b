//! The header `Idempotency-Key`.

use super::Call;
use super::level::bad_request;
use crate::net::http1::ApiError;
use bytes::Bytes;
use serde_json::Value;
use sha2::{Digest, Sha256};
use synod_keyspaces::IdempotencyKey;

pub(super) const HEADER: &str = "idempotency-key";
/// Maximum length of a key, in bytes.
const KEY_BYTES_MAX: usize = 255;
/// Length of the stored digests, in bytes.
const DIGEST_BYTES: usize = 16;

/// Returns the key of a request, if it has one.
///
/// Each user has their own keys. Two requests are the same if they have the same method, path and JSON. The
/// order of fields, white space and a transaction's timeout do not matter.
pub(super) fn key_of(call: &Call) -> Result<Option<IdempotencyKey>, ApiError> {
    let key = match call.headers.get_all(HEADER).iter().collect::<Vec<_>>()[..] {
        [] => return Ok(None),
        [key] if (1..=KEY_BYTES_MAX).contains(&key.len()) => key.as_bytes(),
        _ => {
            let why =
                format!("the Idempotency-Key is invalid: send it once, with 1 to {KEY_BYTES_MAX} bytes");
            return Err(bad_request("idempotency-key", why));
        }
    };
    let user = call.client.credentials.name().unwrap_or_default();
    let mut body: Value = serde_json::from_slice(&call.body).unwrap_or_default();
    body.as_object_mut().and_then(|fields| fields.remove("timeout-ms"));
    body.sort_all_objects();
    let body = body.to_string();
    let parameters = call.parameters.iter().map(|(_, bytes, _)| &bytes[..]);
    let request = digest([call.route.name.as_bytes(), body.as_bytes()].into_iter().chain(parameters));
    Ok(Some(IdempotencyKey::new(digest([user.as_bytes(), key]), request)))
}

fn digest<'a>(parts: impl IntoIterator<Item = &'a [u8]>) -> Bytes {
    let mut digest = Sha256::new();
    for part in parts {
        digest.update((part.len() as u64).to_le_bytes());
        digest.update(part);
    }
    Bytes::copy_from_slice(&digest.finalize()[..DIGEST_BYTES])
}

/// OpenAPI description of the header.
#[cfg(test)]
pub(super) fn parameter() -> Value {
    serde_json::json!({
        "name": "Idempotency-Key", "in": "header",
        "schema": {"type": "string", "minLength": 1, "maxLength": KEY_BYTES_MAX},
        "description": "Makes the request safe to repeat. A repetition gets the first outcome, also if that \
            is an abort. Another request with the same key is refused. Not for causal and eventual keyspaces."
    })
}
