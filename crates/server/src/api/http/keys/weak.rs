//! Keys of causal and eventual keyspaces. This member answers alone, without contacting others.

use super::super::level::{self, bad_request, in_session};
use super::super::{Call, session_text};
use super::write::{Change, KeyWrite};
use super::{LIST_BYTES_MAX, List};
use crate::host::Member;
use crate::host::session::{Seal, SessionError};
use crate::net::http1::{ApiError, Content};
use bytes::Bytes;
use http::{Response, StatusCode};
use serde_json::{Map, Value, json};
use std::rc::Rc;
use synod_keyspaces::weak::WeakError;
use synod_keyspaces::{Keyspace, Limit, Model, text};
use synod_protocols::Wire;
use synod_protocols::weak::token::open;
use synod_protocols::weak::{Content as Held, KeyspaceId, Kind, Name, Refusal, Write};
use synod_runtime::runtime::weak;

/// A request's session, if its keyspace has sessions.
///
/// A request with the eventual level on a causal keyspace does not wait for the session's token. It gets the
/// same token back: its result does not count as seen by the session.
struct Session {
    shown: Option<Bytes>,
    waits: bool,
}

impl Session {
    fn of(member: &Member, call: &Call, space: &Keyspace, level: Model) -> Result<Session, ApiError> {
        let shown = level::shown(&call.headers)?.map(session_text::from_text).transpose()?;
        if space.model == Model::Eventual && shown.is_some() {
            return Err(refusal(Refusal::NoSessions));
        }
        let waits = level == Model::Causal;
        if let Some(token) = shown.as_ref().filter(|_| !waits) {
            // Verify the token before returning it.
            let Seal { secret, cluster } = crate::host::session::seal_of_shown(member)?;
            open(token, secret, cluster, KeyspaceId(space.id.0)).map_err(SessionError::Token)?;
        }
        Ok(Session { shown, waits })
    }

    /// Returns the token for the request to the replica.
    fn asked(&self) -> Option<Bytes> {
        self.shown.clone().filter(|_| self.waits)
    }

    /// Returns the token for the response.
    fn next(&self, answered: Option<Bytes>) -> Option<String> {
        let kept = self.shown.clone().filter(|_| !self.waits);
        kept.or(answered).map(|token| session_text::to_text(&token))
    }
}

pub(super) async fn read(
    member: &Rc<Member>,
    call: &Call,
    space: &Keyspace,
    level: Model,
    kind: Kind,
    key: Bytes,
) -> Result<Response<Content>, ApiError> {
    let session = Session::of(member, call, space, level)?;
    let name = Name { kind, key };
    let (contents, token) =
        weak::read(member, space, session.asked(), vec![name.clone()]).await.map_err(failure)?;
    let held = contents.into_iter().next().unwrap_or(Held::Value(None));
    let mut answer = entry(&name, held);
    answer.insert("consistency".into(), level.to_string().into());
    Ok(in_session(Value::Object(answer), session.next(token)))
}

pub(super) async fn list(
    member: &Rc<Member>,
    call: &Call,
    space: &Keyspace,
    level: Model,
    list: &List,
) -> Result<Response<Content>, ApiError> {
    let session = Session::of(member, call, space, level)?;
    let after = list.after.clone().map(Name::from_bytes).transpose();
    let after = after.map_err(|_| {
        bad_request(
            "after",
            "`after` is invalid: send the field `next` of the previous \
            response unchanged"
                .into(),
        )
    })?;
    // Reading any object waits until the session's updates have arrived. A second read after the listing
    // returns a token that covers everything listed.
    let beacon = || vec![Name { kind: Kind::Register, key: Bytes::from_static(b"-") }];
    if let Some(token) = session.asked() {
        weak::read(member, space, Some(token), beacon()).await.map_err(failure)?;
    }
    let mut answer = page(member, space, list, after)?;
    answer.insert("consistency".into(), level.to_string().into());
    let (_, token) = weak::read(member, space, session.asked(), beacon()).await.map_err(failure)?;
    Ok(in_session(Value::Object(answer), session.next(token)))
}

/// True if this member sees any keys in the keyspace. Fails if its replica is not complete.
pub(super) fn holds_keys(member: &Member, space: &Keyspace) -> Result<bool, ApiError> {
    Ok(!weak::list(member, space, b"", None, 1).map_err(failure)?.is_empty())
}

/// Lists as many objects as fit into one response.
fn page(
    member: &Member,
    space: &Keyspace,
    list: &List,
    after: Option<Name>,
) -> Result<Map<String, Value>, ApiError> {
    // Objects are sorted by kind, and keys are never empty.
    let mut last = after.max(list.kind.map(|kind| Name { kind, key: list.start_after.clone() }));
    let found = weak::list(member, space, &list.prefix, last.as_ref(), list.limit + 1).map_err(failure)?;
    let fits = |name: &Name| list.kind.is_none_or(|kind| kind == name.kind);
    let mut keys = Vec::new();
    let mut bytes = 0;
    let mut more = false;
    for (name, held) in found.into_iter().take_while(|(name, _)| fits(name)) {
        bytes += name.key.len() + size(&held);
        more = keys.len() == list.limit || (bytes > LIST_BYTES_MAX && !keys.is_empty());
        if more {
            break;
        }
        keys.push(Value::Object(entry(&name, held)));
        last = Some(name);
    }
    let mut answer = Map::from_iter([("keys".into(), keys.into()), ("more".into(), more.into())]);
    if let Some(last) = last.filter(|_| more) {
        answer.insert("next".into(), session_text::to_text(&last.to_bytes()).into());
    }
    Ok(answer)
}

pub(super) async fn write(
    member: &Rc<Member>,
    call: &Call,
    space: &Keyspace,
    level: Model,
    writes: Vec<KeyWrite>,
) -> Result<Response<Content>, ApiError> {
    if writes.iter().any(|write| write.condition.is_some()) {
        let name = &space.name;
        let model = space.model;
        let why = format!(
            "the keyspace `{name}` is {model}, so no member knows the current value for \"if\": use a \
             linearizable keyspace"
        );
        return Err(bad_request("if-not-here", why));
    }
    let session = Session::of(member, call, space, level)?;
    let mut token = session.asked();
    for (done, update) in updates(&writes).into_iter().enumerate() {
        token =
            weak::write(member, space, token, update).await.map_err(|error| failure_after(done, error))?;
    }
    Ok(in_session(json!({"written": writes.len()}), session.next(token)))
}

/// Converts writes to updates of the replica. This is one update, except for a write that changes several
/// elements of a set: an update can change only one.
fn updates(writes: &[KeyWrite]) -> Vec<Vec<Write>> {
    if let [KeyWrite { key, change: Change::Set { insert, remove }, .. }] = writes {
        let insert =
            insert.iter().map(|element| Write::Insert { key: key.clone(), element: element.clone() });
        let remove =
            remove.iter().map(|element| Write::Remove { key: key.clone(), element: element.clone() });
        return insert.chain(remove).map(|write| vec![write]).collect();
    }
    let write = |KeyWrite { key, change, .. }: &KeyWrite| {
        let key = key.clone();
        match change.clone() {
            Change::Put(Some(value)) => Write::Put { key, value },
            Change::Put(None) => Write::Delete { key },
            Change::Siblings { seen, value } => Write::Replace { key, siblings: seen, value },
            Change::Add(units) => Write::Add { key, units },
            Change::Set { insert, remove } => match insert.into_iter().next() {
                Some(element) => Write::Insert { key, element },
                None => Write::Remove { key, element: remove.into_iter().next().unwrap_or_default() },
            },
        }
    };
    vec![writes.iter().map(write).collect()]
}

/// Converts an object to JSON.
fn entry(name: &Name, held: Held) -> Map<String, Value> {
    let mut entry = Map::from_iter([
        ("key".to_owned(), text::shown(&name.key)),
        ("kind".to_owned(), name.kind.to_string().into()),
    ]);
    let list =
        |values: &mut dyn Iterator<Item = &Bytes>| Value::from_iter(values.map(|value| text::shown(value)));
    match held {
        Held::Value(value) => {
            let value = value.map_or(Value::Null, |value| text::shown(&value));
            entry.insert("value".into(), value);
        }
        Held::Sum(sum) => {
            entry.insert("value".into(), json!(sum));
        }
        Held::Elements(elements) => {
            entry.insert("elements".into(), list(&mut elements.iter()));
        }
        Held::Siblings(siblings) => {
            entry.insert("values".into(), list(&mut siblings.iter().map(|(_, value)| value)));
            let dots: Vec<_> = siblings.iter().map(|(dot, _)| *dot).collect();
            entry.insert("context".into(), session_text::to_text(&dots.to_bytes()).into());
        }
    }
    entry
}

fn size(held: &Held) -> usize {
    match held {
        Held::Value(value) => value.as_ref().map_or(0, Bytes::len),
        Held::Siblings(siblings) => siblings.iter().map(|(_, value)| value.len()).sum(),
        Held::Elements(elements) => elements.iter().map(Bytes::len).sum(),
        Held::Sum(_) => 8,
    }
}

/// Converts the error of an update that followed `done` others of the same request.
fn failure_after(done: usize, error: WeakError) -> ApiError {
    let (why, limit) = match error {
        _ if done == 0 => return failure(error),
        WeakError::Refused(why) => (why.to_string(), limit_of(&why)),
        _ => ("the keyspace stopped answering: repeat the request".to_owned(), None),
    };
    // Other codes promise that nothing was done.
    let text = format!("{done} of the elements were changed, and then {why}");
    ApiError::new(StatusCode::GATEWAY_TIMEOUT, "unknown-outcome", text).maybe_at(limit)
}

fn failure(error: WeakError) -> ApiError {
    let unavailable = StatusCode::SERVICE_UNAVAILABLE;
    match error {
        WeakError::Refused(why) => refusal(why),
        WeakError::Stopped => ApiError::new(
            unavailable,
            "stopping",
            "this member is stopping, so nothing was done: use another member",
        ),
        WeakError::TimedOut => ApiError::new(
            StatusCode::GATEWAY_TIMEOUT,
            "unknown-outcome",
            "no response in time: a write may or may not take effect. Read before you repeat it",
        ),
        WeakError::NotHere => ApiError::new(
            unavailable,
            "not-started",
            "the keyspace has not started on this member yet: try again in a moment, or use another member",
        ),
    }
}

fn refusal(why: Refusal) -> ApiError {
    let (status, code) = match why {
        Refusal::Token(error) => return SessionError::Token(error).into(),
        Refusal::NoSessions => (StatusCode::BAD_REQUEST, "no-sessions"),
        Refusal::Empty => (StatusCode::BAD_REQUEST, "empty"),
        Refusal::Twice { .. } => (StatusCode::BAD_REQUEST, "twice"),
        Refusal::TooLarge { .. } => (StatusCode::PAYLOAD_TOO_LARGE, "too-large"),
        Refusal::Busy => (StatusCode::TOO_MANY_REQUESTS, "busy"),
        Refusal::Full => (StatusCode::INSUFFICIENT_STORAGE, "disk-full"),
        Refusal::OverQuota { .. } => (StatusCode::INSUFFICIENT_STORAGE, "keyspace-full"),
        Refusal::Behind { .. } => (StatusCode::SERVICE_UNAVAILABLE, "behind"),
        Refusal::Joining => (StatusCode::SERVICE_UNAVAILABLE, "joining"),
        Refusal::Damaged => (StatusCode::SERVICE_UNAVAILABLE, "damaged"),
        Refusal::Removed
        | Refusal::WasMember
        | Refusal::NoMember
        | Refusal::LastMember
        | Refusal::RosterFull => (StatusCode::CONFLICT, "refused"),
    };
    ApiError::new(status, code, why.to_string()).maybe_at(limit_of(&why))
}

fn limit_of(why: &Refusal) -> Option<&'static str> {
    match why {
        Refusal::TooLarge { .. } => Some(Limit::RequestSize.name()),
        Refusal::Busy => Some(Limit::Requests.name()),
        Refusal::Full => Some(synod_etcd::Limit::DiskReserve.name()),
        Refusal::OverQuota { .. } => Some(Limit::WeakQuota.name()),
        _ => None,
    }
}
