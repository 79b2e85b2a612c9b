//! Events for watchers about requests for keys: start and result of each operation, in the format of the
//! simulator's clients.

use super::super::{Call, leader, level};
use super::write::{Change, KeyWrite};
use crate::host::Member;
use crate::net::http1::{ApiError, Content};
use bytes::Bytes;
use http::{Response, StatusCode};
use serde_json::{Value, json};
use std::hash::{DefaultHasher, Hasher};
use synod_keyspaces::{Keyspace, Model, text};
use synod_protocols::weak::Kind;
use synod_runtime::os::clock;

/// Maximum length of a key or value in an event, in bytes. Longer ones are shown as their beginning and a
/// hash.
const SHOWN_BYTES_MAX: usize = 200;
/// Length of the beginning that is shown of a longer key or value, in bytes.
const BEGINNING_BYTES: usize = 40;
/// Maximum number of elements or siblings in an event. An event that omits some has the field `truncated`.
const ELEMENTS_MAX: usize = 20;
/// Maximum size of a response that is parsed for an event, in bytes.
const ANSWER_BYTES_MAX: usize = 64 << 10;

/// The operation of a request.
pub(super) enum Does<'a> {
    Read(Kind, &'a Bytes),
    Write(&'a [KeyWrite]),
}

/// Operations of a request whose start was shown to watchers.
pub(super) struct Watched {
    numbers: Vec<u64>,
    reads: bool,
}

/// Emits the start of a request's operations, if there are watchers. Skips requests that are redirected to
/// the leader, which emits them itself.
pub(super) fn begin(
    member: &Member,
    call: &Call,
    (space, level): (&Keyspace, Model),
    does: &Does<'_>,
) -> Watched {
    let reads = matches!(does, Does::Read(..));
    let mut watched = Watched { numbers: Vec::new(), reads };
    let is_elsewhere = || !reads && space.model.is_on_log() && leader::redirect(member, call).is_err();
    if !member.events().watched() || is_elsewhere() {
        return watched;
    }
    // Evaluated only for operations that are shown.
    let with_common = |mut operation: Value| {
        let session = level::shown(&call.headers).ok().flatten().map(name_of_session);
        operation["space"] = space.name.as_str().into();
        operation["id"] = space.id.0.into();
        operation["model"] = space.model.to_string().into();
        operation["level"] = level.to_string().into();
        operation["session"] = session.into();
        operation
    };
    let now = clock::now();
    let events = &mut member.events();
    let mut begins = |describe: &dyn Fn() -> Value| events.operation_begins(now, || with_common(describe()));
    match does {
        Does::Read(kind, key) => {
            let read = || json!({"kind": kind.to_string(), "f": "get", "key": short(key)});
            watched.numbers.extend(begins(&read));
        }
        Does::Write(writes) => {
            watched.numbers.extend(writes.iter().filter_map(|write| begins(&|| described(write))));
        }
    }
    watched
}

impl Watched {
    /// Emits the result. If this is never called, because the client has disconnected, the operation stays
    /// open in the history.
    pub(super) fn end(self, member: &Member, answer: &Result<Response<Content>, ApiError>) {
        if self.numbers.is_empty() {
            return;
        }
        let (phase, said) = match answer {
            Ok(response) => self.done(response),
            Err(error) => {
                let (status, code) = error.outcome();
                let nobody_knows =
                    matches!(status, StatusCode::GATEWAY_TIMEOUT | StatusCode::INTERNAL_SERVER_ERROR);
                (if nobody_knows && !self.reads { "unknown" } else { "fail" }, json!({"error": code}))
            }
        };
        let now = clock::now();
        let events = &mut member.events();
        for number in self.numbers {
            events.operation_ends(now, number, phase, said.clone());
        }
    }

    fn done(&self, response: &Response<Content>) -> (&'static str, Value) {
        let session = response.headers().get(level::SESSION).and_then(|token| token.to_str().ok());
        let mut said = json!({"session": session.map(name_of_session)});
        if self.reads {
            let body = match response.body() {
                Content::Whole(Some(bytes)) if bytes.len() <= ANSWER_BYTES_MAX => bytes,
                _ => return ("unknown", json!({"error": "too long to be shown"})),
            };
            let body: Value = serde_json::from_slice(body).unwrap_or_default();
            said["value"] = match (&body["values"], &body["elements"]) {
                (Value::Array(many), _) | (_, Value::Array(many)) => {
                    if many.len() > ELEMENTS_MAX {
                        said["truncated"] = true.into();
                    }
                    several(many)
                }
                _ => again(&body["value"]),
            };
        }
        ("ok", said)
    }
}

/// Returns a public name for a session: a hash, because anyone who has the token could use the session.
fn name_of_session(token: &str) -> String {
    format!("{:016x}", hash(token.as_bytes()))
}

fn hash(bytes: &[u8]) -> u64 {
    let mut hasher = DefaultHasher::new();
    hasher.write(bytes);
    hasher.finish()
}

fn described(KeyWrite { key, change, condition }: &KeyWrite) -> Value {
    let (kind, f, value) = match change {
        Change::Put(Some(value)) => (Kind::Register, "put", short(value)),
        Change::Put(None) => (Kind::Register, "delete", Value::Null),
        Change::Siblings { value: Some(value), .. } => (Kind::Siblings, "put", short(value)),
        Change::Siblings { value: None, .. } => (Kind::Siblings, "delete", Value::Null),
        Change::Add(by) => (Kind::Counter, "add", (*by).into()),
        Change::Set { insert, remove } if remove.is_empty() => (Kind::Set, "insert", elements(insert)),
        Change::Set { insert, remove } if insert.is_empty() => (Kind::Set, "remove", elements(remove)),
        Change::Set { insert, remove } => {
            (Kind::Set, "change", json!({"insert": elements(insert), "remove": elements(remove)}))
        }
    };
    let mut described = json!({"kind": kind.to_string(), "f": f, "key": short(key), "value": value});
    if matches!(change, Change::Set { insert, remove } if insert.len().max(remove.len()) > ELEMENTS_MAX) {
        described["truncated"] = true.into();
    }
    if let Some(expected) = condition {
        described["if"] = expected.as_deref().map_or(Value::Null, short);
    }
    described
}

fn elements(elements: &[Bytes]) -> Value {
    elements.iter().take(ELEMENTS_MAX).map(|element| short(element)).collect()
}

fn several(many: &[Value]) -> Value {
    many.iter().take(ELEMENTS_MAX).map(again).collect()
}

/// Formats a value from a response in the same way as in the event of its write.
fn again(value: &Value) -> Value {
    match text::bytes(value, "what was read") {
        Ok(bytes) => short(&bytes),
        Err(_) => value.clone(),
    }
}

/// Formats a key or value, and shortens long ones.
fn short(bytes: &[u8]) -> Value {
    if bytes.len() <= SHOWN_BYTES_MAX {
        return text::shown(bytes);
    }
    let beginning = String::from_utf8_lossy(&bytes[..BEGINNING_BYTES]);
    format!("{beginning}… ({} bytes, {:016x})", bytes.len(), hash(bytes)).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_values_are_shown_by_their_beginning_and_a_hash() {
        let long = vec![b'a'; 300];
        let other = [vec![b'a'; 299], vec![b'b']].concat();
        assert_eq!(short(&long), again(&text::shown(&long)));
        assert_ne!(short(&long), short(&other));
        assert_eq!(short(b"a"), json!("a"));
        assert_eq!(again(&json!({"base64": "/w=="})), short(b"\xff"));
        assert_eq!((again(&json!(3)), again(&Value::Null)), (json!(3), Value::Null));
    }

    #[test]
    fn a_session_is_shown_without_its_token() {
        let name = name_of_session("c2VhbGVk");
        assert_eq!(name, name_of_session("c2VhbGVk"));
        assert!(!name.contains("c2VhbGVk") && name != name_of_session("c2VhbGVl"));
    }
}
