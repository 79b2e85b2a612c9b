//! Keys of keyspaces on the log: the JSON of requests and responses. [`synod_keyspaces::reads`] decides what
//! a read waits for.

use super::super::level::{in_session, session_on_log};
use super::super::{Call, access, keyspaces, leader, session_text};
use super::write::{Change, KeyWrite};
use super::{LIST_BYTES_MAX, List, bad_request, only_registers};
use crate::etcd::{AskError, Member};
use crate::transactions::Transactions;
use crate::transport::http1::{ApiError, Content};
use bytes::Bytes;
use http::{Response, StatusCode};
use serde_json::{Value, json};
use std::rc::Rc;
use synod_keyspaces::processes::coordinator_of;
use synod_keyspaces::reads::{Keys, Progress, Read, ReadError, ReadRequest};
use synod_keyspaces::session::SessionError;
use synod_keyspaces::transactions::{Branch, HostError, RouteChoice, TIMEOUT_MAX, Work};
use synod_keyspaces::writes::{Put, operations};
use synod_keyspaces::{Keyspace, Model, text};
use synod_protocols::commit::{Decision, Refusal};
use synod_replica::ClientError;
use synod_runtime::os::clock;
use synod_runtime::runtime::NotReached;

/// Reads keys at a consistency level. Returns those that exist with their values, and the session's next
/// token.
async fn read_keys(
    member: &Member,
    call: &Call,
    space: &Keyspace,
    level: Model,
    keys: Keys,
) -> Result<(Vec<(Bytes, Bytes)>, String), ApiError> {
    let (session, now) = (session_on_log(member, call, space)?, clock::now());
    let deadline = now + member.config.request_timeout;
    let request = ReadRequest { space: space.id, level, keys, seen: session.seen, deadline };
    let mut read = Read::new(now, coordinator_of(member.config.cluster_id()), request);
    loop {
        let now = clock::now();
        let progress = read.poll(now, member.applied_index(), member.state().keyspaces());
        match progress.map_err(|error| read_failure(space, error))? {
            Progress::Confirm => {
                keyspaces::reached(member).await?;
                read.on_confirmed();
            }
            Progress::Wait { index, until, .. } => {
                if member.wait_for_index(index, until.since(now)).await == Err(NotReached::Busy) {
                    return Err(SessionError::Busy.into());
                }
            }
            Progress::Done { pairs, index } => return Ok((pairs, session.token(index))),
        }
    }
}

fn read_failure(space: &Keyspace, error: ReadError) -> ApiError {
    let (status, code) = match error {
        ReadError::Session(error) => return error.into(),
        ReadError::Dropped => return keyspaces::unknown(&space.name),
        ReadError::InDoubt(_) => (StatusCode::SERVICE_UNAVAILABLE, "in-doubt"),
        ReadError::Storage(_) => (StatusCode::INTERNAL_SERVER_ERROR, "storage"),
    };
    ApiError::new(status, code, error.to_string())
}

pub(super) async fn read(
    member: &Rc<Member>,
    call: &Call,
    space: &Keyspace,
    level: Model,
    key: Bytes,
) -> Result<Response<Content>, ApiError> {
    refuse_reserved(&key)?;
    let (found, token) = read_keys(member, call, space, level, Keys::One(key.clone())).await?;
    let value = found.first().map_or(Value::Null, |(_, value)| text::shown(value));
    let answer = json!({"key": text::shown(&key), "value": value, "consistency": level.to_string()});
    Ok(in_session(answer, Some(token)))
}

pub(super) async fn list(
    member: &Rc<Member>,
    call: &Call,
    space: &Keyspace,
    level: Model,
    list: &List,
) -> Result<Response<Content>, ApiError> {
    refuse_reserved(&list.prefix)?;
    let (prefix, after) = (list.prefix.clone(), list.after.clone().unwrap_or_default());
    let page = Keys::Page { prefix, after, max: list.limit + 1 };
    let (found, token) = read_keys(member, call, space, level, page).await?;
    let (mut keys, mut bytes, mut last) = (Vec::new(), 0, None);
    let count = found.len();
    for (key, value) in found {
        bytes += key.len() + value.len();
        if keys.len() == list.limit || (bytes > LIST_BYTES_MAX && !keys.is_empty()) {
            break;
        }
        keys.push(json!({"key": text::shown(&key), "value": text::shown(&value)}));
        last = Some(key);
    }
    let more = keys.len() < count;
    let mut answer = json!({"keys": keys, "more": more, "consistency": level.to_string()});
    if let Some(last) = last.filter(|_| more) {
        answer["next"] = session_text::to_text(&last).into();
    }
    Ok(in_session(answer, Some(token)))
}

/// Refuses the keys in which sagas keep their marks. These contain values from other keyspaces.
fn refuse_reserved(key: &[u8]) -> Result<(), ApiError> {
    let why = || "keys that begin with a zero byte are reserved: choose another key".to_owned();
    if key.first() == Some(&0) { Err(bad_request("key", why())) } else { Ok(()) }
}

/// Writes keys on the leader, in a transaction with a single participant. It takes one log entry.
pub(super) async fn write(
    transactions: &Transactions,
    call: &Call,
    space: &Keyspace,
    writes: Vec<KeyWrite>,
) -> Result<Response<Content>, ApiError> {
    let member = &transactions.member;
    let written = writes.len();
    let put = |KeyWrite { key, change, condition }| match change {
        Change::Put(value) => Ok(Put { key, value, condition }),
        _ => Err(only_registers(space)),
    };
    let work = operations(writes.into_iter().map(put).collect::<Result<_, _>>()?)?;
    let session = session_on_log(member, call, space)?;
    leader::redirect(member, call)?;
    access::catch_up(call).await?;
    access::permit_ops(call, &space.name, &work).await?;
    let branch = Branch { participant: space.name.clone(), work: Work::Keys(work) };
    let timeout = member.config.request_timeout.min(TIMEOUT_MAX);
    let ended = transactions.run(vec![branch], RouteChoice::OneEntry, timeout).await;
    let ended = match ended {
        // The leader has changed since the check above.
        Err(HostError::NotLeader) => {
            leader::redirect(member, call)?;
            return Err(AskError::Replica(ClientError::NoLeader).into());
        }
        Err(HostError::Unknown(name)) => return Err(keyspaces::unknown(&name)),
        ended => ended?,
    };
    match ended.decision {
        Decision::Commit => Ok(in_session(json!({"written": written}), Some(session.token(ended.index)))),
        Decision::Abort => Err(aborted(ended.refusal, ended.why)),
    }
}

/// Creates the error for an aborted write.
fn aborted(refusal: Option<Refusal>, why: Option<String>) -> ApiError {
    let conflict = StatusCode::CONFLICT;
    match refusal {
        Some(Refusal::Unexpected { name }) => {
            let key = name.escape_debug();
            let why = format!(
                "the value of `{key}` does not match \"if\", so nothing was written: read it, and try again"
            );
            ApiError::new(conflict, "precondition", why)
        }
        Some(Refusal::Locked { name, holder }) => {
            let key = name.escape_debug();
            let why =
                format!("`{key}` is locked by the transaction {holder}, so nothing was written: try again");
            ApiError::new(conflict, "locked", why)
        }
        Some(Refusal::Busy) => AskError::Replica(ClientError::Busy).into(),
        _ => {
            let why = why.unwrap_or_else(|| "the transaction was aborted".to_owned());
            ApiError::new(conflict, "refused", format!("nothing was written: {why}"))
        }
    }
}
