//! Bytes in JSON.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::fmt;

/// Size up to which all UTF-8 is a string in JSON, in bytes. It covers every key of a keyspace.
const PLAIN_BYTES_MAX: usize = 4 << 10;

/// A key or a value. In JSON it is a string, or `{"base64": "..."}` if the bytes are not UTF-8, or if they
/// are above 4 KiB and so full of control characters that escapes would more than double their size.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(into = "Encoded", try_from = "Encoded")]
pub struct Text(pub Bytes);

impl Text {
    /// Returns the text, unless the bytes are not UTF-8.
    pub fn as_str(&self) -> Option<&str> {
        std::str::from_utf8(&self.0).ok()
    }
}

/// Replaces bytes that are not UTF-8.
impl fmt::Display for Text {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&String::from_utf8_lossy(&self.0))
    }
}

impl From<Bytes> for Text {
    fn from(bytes: Bytes) -> Text {
        Text(bytes)
    }
}

impl From<&[u8]> for Text {
    fn from(bytes: &[u8]) -> Text {
        Text(Bytes::copy_from_slice(bytes))
    }
}

impl From<Vec<u8>> for Text {
    fn from(bytes: Vec<u8>) -> Text {
        Text(bytes.into())
    }
}

impl From<String> for Text {
    fn from(text: String) -> Text {
        Text(text.into())
    }
}

impl From<&str> for Text {
    fn from(text: &str) -> Text {
        text.as_bytes().into()
    }
}

#[derive(Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(inline))]
#[serde(untagged, deny_unknown_fields)]
#[serde(expecting = r#"a value is neither a string nor bytes, such as "text" or {"base64":"dGV4dA=="}"#)]
enum Encoded {
    Plain(String),
    Base64 { base64: String },
}

impl From<Text> for Encoded {
    fn from(text: Text) -> Encoded {
        match text.as_str().filter(|plain| is_compact(plain)) {
            Some(plain) => Encoded::Plain(plain.to_owned()),
            None => Encoded::Base64 { base64: STANDARD.encode(&text.0) },
        }
    }
}

/// True unless the escapes of JSON could push a value that is within its limit beyond the limit of a body.
fn is_compact(text: &str) -> bool {
    let added = |byte| match byte {
        b'"' | b'\\' | b'\x08' | b'\t' | b'\n' | b'\x0c' | b'\r' => 1,
        ..b' ' => 5,
        _ => 0,
    };
    // Only the long escapes can exceed that. A search without any branch uses vector instructions.
    let is_long = |byte: u8| (byte < 8) | (byte == 11) | (byte.wrapping_sub(14) < 18);
    let has_long = || text.bytes().fold(0, |found, byte| found | u8::from(is_long(byte))) != 0;
    text.len() <= PLAIN_BYTES_MAX || !has_long() || text.bytes().map(added).sum::<usize>() <= text.len()
}

impl TryFrom<Encoded> for Text {
    type Error = &'static str;

    fn try_from(encoded: Encoded) -> Result<Text, Self::Error> {
        match encoded {
            Encoded::Plain(plain) => Ok(plain.into()),
            Encoded::Base64 { base64 } => {
                STANDARD.decode(base64).map(Text::from).map_err(|_| "a value is not valid base64")
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_text_is_plain_unless_its_escapes_more_than_double_it() {
        for sign in '\0'..='\u{100}' {
            let text = sign.to_string().repeat(PLAIN_BYTES_MAX + 1);
            let escaped = serde_json::to_string(&text).expect("a string").len() - r#""""#.len();
            assert_eq!(is_compact(&text), escaped <= 2 * text.len(), "{sign:?}");
        }
    }
}
