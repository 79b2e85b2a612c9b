//! Work for HTTP services: its validation, its idempotency keys and its outputs.

use bytes::Bytes;
use percent_encoding::{percent_decode, percent_decode_str};
use serde::Deserialize;
use serde_json::{Value, json};
use synod_api::sagas::Post;
use synod_protocols::saga::{Message, SagaId};

/// Maximum size of a step's output, in bytes. A larger one is replaced by `null`.
pub const OUTPUT_BYTES_MAX: usize = 64 << 10;
/// Maximum length of a path, in bytes.
const PATH_BYTES_MAX: usize = 1_024;
/// Maximum nesting of an output. Responses and requests contain it, and parsers have limits too.
pub(crate) const DEPTH_MAX: usize = 64;

/// Invalid work for a service, with the reason.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct BadWork(String);

/// JSON form of a step's action or compensation.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Work {
    post: Post,
}

/// Validates the action or compensation of a step, and returns its request.
///
/// # Errors
/// The work is malformed, or its path leaves the registered URL.
pub fn check(work: &[u8]) -> Result<Post, BadWork> {
    parse(work).map_err(BadWork)
}

/// Validates the work of a step for a service that takes part in two-phase commit too.
///
/// # Errors
/// Those of [`check`], or the step could end a transaction of somebody else.
pub fn check_beside_transactions(work: &[u8]) -> Result<(), BadWork> {
    let path = decoded(&parse(work).map_err(BadWork)?.path).to_ascii_lowercase();
    let first = path
        .split(|byte| !byte.is_ascii_alphanumeric() && !b"-_".contains(byte))
        .find(|word| !word.is_empty());
    match first {
        Some(b"prepare" | b"commit" | b"abort") => Err(BadWork(
            "/prepare, /commit and /abort are reserved for two-phase commit: use another path".into(),
        )),
        _ => Ok(()),
    }
}

/// Encodes the work of a transaction for a service. `traceparent` may be empty. `began_ms` is the start of
/// the transaction since 1970.
pub fn branch(work: &[Value], traceparent: &str, began_ms: u64) -> Bytes {
    json!({"work": work, "traceparent": traceparent, "began-ms": began_ms}).to_string().into()
}

/// Returns the answer for an action that is done. `output` is `None` if it is too large.
pub fn acted(saga: SagaId, step: String, output: Option<Bytes>) -> Message {
    let Some(output) = output.filter(|output| !is_too_deep(output)) else {
        let why = format!(
            "the step is done, but its output was dropped: it has more than {OUTPUT_BYTES_MAX} bytes or \
             {DEPTH_MAX} levels"
        );
        return Message::ActedWithoutOutput { saga, step, why, substitute: Bytes::from("null") };
    };
    Message::Acted { saga, step, output }
}

/// The parts of an idempotency key that a service has received.
pub(crate) struct StepKey {
    pub(crate) cluster: String,
    pub(crate) saga: SagaId,
    pub(crate) step: String,
    pub(crate) is_compensation: bool,
}

pub(crate) fn parse_key(key: &str) -> Option<StepKey> {
    let [from, saga, step, kind @ ("act" | "compensate")] = key.split('/').collect::<Vec<_>>()[..] else {
        return None;
    };
    let unescape = |name| percent_decode_str(name).decode_utf8().ok().map(String::from);
    Some(StepKey {
        cluster: unescape(from)?,
        saga: SagaId(saga.strip_prefix('s')?.parse().ok()?),
        step: unescape(step)?,
        is_compensation: kind == "compensate",
    })
}

/// True if an output is JSON with more than [`DEPTH_MAX`] levels.
pub(crate) fn is_too_deep(output: &[u8]) -> bool {
    fn depth(value: &Value) -> usize {
        match value {
            Value::Array(all) => 1 + all.iter().map(depth).max().unwrap_or(0),
            Value::Object(all) => 1 + all.values().map(depth).max().unwrap_or(0),
            _ => 0,
        }
    }
    serde_json::from_slice(output).is_ok_and(|value| depth(&value) > DEPTH_MAX)
}

fn parse(work: &[u8]) -> Result<Post, String> {
    let form = r#"{"post":{"path":"/debit","body":{"account":"a","amount":100}}}"#;
    let work: Work = serde_json::from_slice(work)
        .map_err(|error| format!("the work for a service is invalid ({error}): send {form}"))?;
    let Post { path, body } = &work.post;
    let is_plain = |byte: u8| byte.is_ascii_graphic() && byte != b'#';
    if !path.starts_with('/') || path.len() > PATH_BYTES_MAX || !path.bytes().all(is_plain) {
        return Err(format!(
            "the path is invalid: begin it with /, and use at most {PATH_BYTES_MAX} printable \
            ASCII characters"
        ));
    }
    if may_leave_prefix(path) {
        return Err(
            "the path could leave the registered URL: remove `..`, and a `//` at its beginning".into()
        );
    }
    if body.contains_key("given") {
        return Err(
            "the field \"given\" of the body is reserved for the outputs of earlier steps: choose another \
             name"
                .into(),
        );
    }
    Ok(work.post)
}

/// True if a server may resolve a path to something outside the URL to which it is appended. Servers differ:
/// some decode a path more than once, take `\` for `/`, or ignore the rest of a segment after `;`.
fn may_leave_prefix(target: &str) -> bool {
    let path = decoded(target);
    let segments: Vec<&[u8]> = path.split(|byte| b"/\\".contains(byte)).collect();
    let names_host = matches!(segments[..], [_, [], _, ..]);
    let is_parent = |segment: &&[u8]| {
        segment.strip_prefix(b"..").is_some_and(|rest| !rest.first().is_some_and(u8::is_ascii_alphanumeric))
    };
    names_host || segments.iter().any(is_parent)
}

/// Returns the path of a target, percent-decoded until nothing changes.
fn decoded(target: &str) -> Vec<u8> {
    let mut path = target.split('?').next().unwrap_or_default().as_bytes().to_vec();
    loop {
        let decoded: Vec<u8> = percent_decode(&path).collect();
        if decoded == path {
            return path;
        }
        path = decoded;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_nesting_of_an_output_is_limited() {
        let nested = |depth| "[".repeat(depth) + &"]".repeat(depth);
        assert_eq!([64, 65].map(|depth| is_too_deep(nested(depth).as_bytes())), [false, true]);
    }
}
