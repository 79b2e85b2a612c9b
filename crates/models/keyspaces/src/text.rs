//! Conversion of bytes to and from JSON.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde_json::{Value, json};

/// Converts bytes to JSON: a string if they are UTF-8, otherwise `{"base64": "..."}`.
pub fn shown(bytes: &[u8]) -> Value {
    match std::str::from_utf8(bytes) {
        Ok(text) => Value::from(text),
        Err(_) => encoded(bytes),
    }
}

/// Converts bytes to `{"base64": "..."}`, even if they are UTF-8.
pub fn encoded(bytes: &[u8]) -> Value {
    json!({"base64": STANDARD.encode(bytes)})
}

/// A JSON value that does not stand for bytes. The field is the value's name in the message.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(r#"{0} is neither a string nor bytes: send "text" or {{"base64":"dGV4dA=="}}"#)]
pub struct NotBytes(pub String);

/// Converts JSON from [`shown`] back to bytes. Error messages call the value `what`.
///
/// # Errors
/// [`NotBytes`].
pub fn bytes(value: &Value, what: &str) -> Result<Bytes, NotBytes> {
    if let Value::String(text) = value {
        return Ok(Bytes::from(text.clone()));
    }
    let encoded =
        value.as_object().filter(|object| object.len() == 1).and_then(|object| object.get("base64"));
    let decoded = encoded.and_then(Value::as_str).and_then(|text| STANDARD.decode(text).ok());
    decoded.map(Bytes::from).ok_or_else(|| NotBytes(what.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_survive_conversion_to_json_and_back() {
        for case in [&b"text"[..], b"", "k\u{e4}se\n\0".as_bytes(), b"\xff\x00\xfe"] {
            assert_eq!(bytes(&shown(case), "it").expect("read"), case);
        }
        assert_eq!(shown(b"\xff"), json!({"base64": "/w=="}));
        for wrong in
            [json!(1), json!(null), json!({"base64": "?"}), json!({"base64": "", "more": 1}), json!([])]
        {
            assert!(bytes(&wrong, "it").is_err(), "{wrong}");
        }
    }
}
