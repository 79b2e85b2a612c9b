//! Subscriptions of `GET /events`, and the events about requests for keys. These have the format of the
//! simulator's clients.

use crate::config::{EVENT_BACKLOG_MAX, EVENT_STREAMS_MAX};
use crate::host::Runtime;
use bytes::Bytes;
use http::StatusCode;
use serde_json::{Value, json};
use std::collections::HashMap;
use std::hash::{DefaultHasher, Hasher};
use std::rc::Rc;
use std::sync::Arc;
use synod_api::keyspaces::{KeyRead, Scalar};
use synod_keyspaces::text;
use synod_protocols::weak::Kind;
use synod_runtime::os::clock;
use synod_service::member::Limit;
use synod_service::member::TaskId;
use synod_service::member::http::{Change, KeyOperation, KeyRequest, KeyWrite, Response, Success};
use tokio::sync::{Mutex, mpsc};

/// Maximum length of a key or value in an event, in bytes. Longer ones are shown as their beginning and a
/// hash.
const SHOWN_BYTES_MAX: usize = 200;
/// Length of the beginning that is shown of a longer key or value, in bytes.
const BEGINNING_BYTES: usize = 40;
/// Maximum number of elements or siblings in an event. An event that omits some has the field `truncated`.
const ELEMENTS_MAX: usize = 20;

/// Each entry belongs to an open call, which removes it at its end.
#[derive(Default)]
pub(super) struct Subscriptions {
    receivers: HashMap<TaskId, Rc<Mutex<mpsc::Receiver<Bytes>>>>,
    shown: HashMap<TaskId, ShownRequest>,
}

/// A request whose start subscribers have seen.
struct ShownRequest {
    /// Numbers of its operations in the events.
    numbers: Vec<u64>,
    is_read: bool,
}

pub(super) fn subscribe(member: &Runtime, call: TaskId) -> Result<(), Response> {
    let clients = Arc::clone(&member.service().clients);
    let limits = (EVENT_STREAMS_MAX, EVENT_BACKLOG_MAX);
    let receiver = member.events().watch(clock::now(), member.protocol, limits, move || {
        clients.calls.limits.count(Limit::EventBacklog.name(), "a client of /events reads too slowly");
    });
    let Some(receiver) = receiver else {
        let why = "event-streams-max clients already watch the events: close one of them";
        member.service().clients.calls.limits.count(Limit::EventStreams.name(), why);
        return Err(Response::text(StatusCode::SERVICE_UNAVAILABLE, why));
    };

    member.service_mut().http.subscriptions.receivers.insert(call, Rc::new(Mutex::new(receiver)));
    member.wake();
    Ok(())
}

/// Waits for events, and returns all that there are.
pub(super) async fn next(member: &Runtime, call: TaskId) -> Option<Bytes> {
    let receiver = Rc::clone(member.service().http.subscriptions.receivers.get(&call)?);
    let mut events = Vec::new();
    receiver.lock().await.recv_many(&mut events, EVENT_BACKLOG_MAX).await;
    (!events.is_empty()).then(|| events.concat().into())
}

pub(super) fn unsubscribe(member: &Runtime, call: TaskId) {
    member.service_mut().http.subscriptions.receivers.remove(&call);
}

/// Emits the start of a request's operations.
pub(super) fn begin(member: &Runtime, call: TaskId, request: &KeyRequest) {
    let emit = |describe: &dyn Fn() -> Value| {
        member.events().operation_begins(clock::now(), || {
            let mut event = describe();
            event["space"] = request.keyspace.name.as_str().into();
            event["id"] = request.keyspace.id.0.into();
            event["model"] = request.keyspace.model.to_string().into();
            event["level"] = request.level.to_string().into();
            event["session"] = request.session.as_deref().map(name_of_session).into();
            event
        })
    };
    let numbers = match &request.operation {
        KeyOperation::Read(kind, key) => {
            Vec::from_iter(emit(&|| json!({"kind": kind.to_string(), "f": "get", "key": short(key)})))
        }
        KeyOperation::Write(writes) => writes.iter().filter_map(|write| emit(&|| described(write))).collect(),
    };
    let is_read = matches!(request.operation, KeyOperation::Read(..));
    member.service_mut().http.subscriptions.shown.insert(call, ShownRequest { numbers, is_read });
}

/// Emits the result. Without a response, the operations stay open in the history.
pub(super) fn end(member: &Runtime, call: TaskId, response: Option<Response>) {
    let Some(shown) = member.service_mut().http.subscriptions.shown.remove(&call) else { return };
    let (phase, event) = match response.filter(|_| !shown.numbers.is_empty()) {
        Some(Response::Success(success)) => ("ok", result(&success)),
        Some(Response::Failure(error)) => {
            let is_unknown =
                matches!(error.status, StatusCode::GATEWAY_TIMEOUT | StatusCode::INTERNAL_SERVER_ERROR);
            (if is_unknown && !shown.is_read { "unknown" } else { "fail" }, json!({"error": error.code}))
        }
        _ => return,
    };
    for number in shown.numbers {
        member.events().operation_ends(clock::now(), number, phase, event.clone());
    }
}

fn result(success: &Success) -> Value {
    let mut event = json!({"session": success.session.as_deref().map(name_of_session)});
    let Some(KeyRead { entry, .. }) = success.body_as() else { return event };
    let many = entry.values.as_ref().or(entry.elements.as_ref());
    event["value"] = match (many, &entry.value) {
        (Some(many), _) => many.iter().take(ELEMENTS_MAX).map(|text| short(&text.0)).collect(),
        (None, Some(Some(Scalar::Text(text)))) => short(&text.0),
        (None, Some(Some(Scalar::Number(sum)))) => (*sum).into(),
        (None, _) => Value::Null,
    };
    if many.is_some_and(|many| many.len() > ELEMENTS_MAX) {
        event["truncated"] = true.into();
    }
    event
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

fn described(KeyWrite { key, change, condition, .. }: &KeyWrite) -> Value {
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
        assert!(short(&long).to_string().len() < SHOWN_BYTES_MAX);
        assert_ne!(short(&long), short(&other));
        assert_eq!(short(b"a"), json!("a"));
        assert_eq!(short(b"\xff"), json!({"base64": "/w=="}));
    }

    #[test]
    fn a_session_is_shown_without_its_token() {
        let name = name_of_session("c2VhbGVk");
        assert_eq!(name, name_of_session("c2VhbGVk"));
        assert!(!name.contains("c2VhbGVk") && name != name_of_session("c2VhbGVl"));
    }
}
