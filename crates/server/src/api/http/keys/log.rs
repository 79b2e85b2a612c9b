//! Keys of keyspaces on the log: the JSON of requests and responses. [`synod_keyspaces::reads`] decides what
//! a read waits for.

use super::super::level::{in_session, session_on_log};
use super::super::{Call, access, idempotency, keyspaces, leader, locks, session_text, transactions};
use super::write::{Change, KeyWrite};
use super::{LIST_BYTES_MAX, List, bad_request, only_registers};
use crate::host::{AskError, Member};
use crate::net::http1::{ApiError, Content};
use crate::transactions::Transactions;
use bytes::Bytes;
use http::{Response, StatusCode};
use serde_json::{Value, json};
use std::rc::Rc;
use synod_keyspaces::processes::coordinator_of;
use synod_keyspaces::reads::{Keys, Progress, Read, ReadError, ReadRequest};
use synod_keyspaces::session::SessionError;
use synod_keyspaces::transactions::{Abort, Branch, HostError, Transaction, Work};
use synod_keyspaces::writes::{Put, operations};
use synod_keyspaces::{Keyspace, Limit, Model, Version, text};
use synod_protocols::Wire;
use synod_protocols::commit::{KeyOp, Refusal};
use synod_replica::ClientError;
use synod_runtime::os::clock;
use synod_runtime::runtime::NotReached;

/// Reads keys at a consistency level. Returns those that exist with their values, their version, and the
/// session's next token.
async fn read_keys(
    member: &Member,
    call: &Call,
    space: &Keyspace,
    level: Model,
    (keys, at): (Keys, Option<Version>),
) -> Result<(Vec<(Bytes, Bytes)>, Version, String), ApiError> {
    if member.state().keyspaces().is_divided(space.id) {
        return read_ranges(call, space, keys, at).await;
    }
    let session = session_on_log(member, call, space)?;
    let now = clock::now();
    let deadline = now + member.config.request_timeout;
    let request = ReadRequest { space: space.id, level, keys, at, seen: session.seen, deadline };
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
            Progress::Done { pairs, index, version } => return Ok((pairs, version, session.token(index))),
        }
    }
}

/// Reads a snapshot across the groups, at this group's leader. It is linearizable at every level.
async fn read_ranges(
    call: &Call,
    space: &Keyspace,
    keys: Keys,
    at: Option<Version>,
) -> Result<(Vec<(Bytes, Bytes)>, Version, String), ApiError> {
    leader::redirect(call.member(), call)?;
    let invalid = |_| bad_request("key", "the key or the prefix is not UTF-8: send text".into());
    let text = |bytes: Bytes| String::from_utf8(bytes.into()).map_err(invalid);
    let op = match keys {
        Keys::One(key) => KeyOp::Get { key: text(key)? },
        Keys::Page { prefix, after, max } => {
            KeyOp::Scan { prefix: text(prefix)?, after: text(after)?, limit: max as u64 }
        }
    };
    let (version, pairs) = call.transactions.page(&space.name, op, at).await?.map_err(|abort| {
        let (status, code, advice) = match abort.refusal() {
            Some(Refusal::TooOld) if at.is_some() => (StatusCode::GONE, "too-old", "read again without it"),
            Some(Refusal::Locked { .. }) => (StatusCode::SERVICE_UNAVAILABLE, "in-doubt", "try again"),
            _ => (StatusCode::SERVICE_UNAVAILABLE, "group-unavailable", "try again"),
        };
        ApiError::new(status, code, format!("{}: {advice}", abort.why))
    })?;
    let token = session_on_log(call.member(), call, space)?.token(call.member().applied_index());
    Ok((pairs.into_iter().map(|(key, value)| (key.into(), value)).collect(), version, token))
}

fn read_failure(space: &Keyspace, error: ReadError) -> ApiError {
    let (status, code) = match error {
        ReadError::Session(error) => return error.into(),
        ReadError::Dropped => return keyspaces::unknown(&space.name),
        ReadError::Divided => (StatusCode::SERVICE_UNAVAILABLE, "behind"),
        ReadError::InDoubt(_) => (StatusCode::SERVICE_UNAVAILABLE, "in-doubt"),
        ReadError::TooOld(_) => (StatusCode::GONE, "too-old"),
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
    let at = snapshot(call, level)?;
    let (found, version, token) = read_keys(member, call, space, level, (Keys::One(key.clone()), at)).await?;
    let value = found.first().map_or(Value::Null, |(_, value)| text::shown(value));
    let mut answer = json!({"key": text::shown(&key), "value": value, "consistency": level.to_string()});
    show_version(&mut answer, level, version);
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
    let (at, after) = position(snapshot(call, level)?, list)?;
    let page = Keys::Page { prefix: list.prefix.clone(), after, max: list.limit + 1 };
    let (found, version, token) = read_keys(member, call, space, level, (page, at)).await?;
    let mut keys = Vec::new();
    let mut bytes = 0;
    let mut last = None;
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
    show_version(&mut answer, level, version);
    if let Some(last) = last.filter(|_| more) {
        answer["next"] = session_text::to_text(&(version, last).to_bytes()).into();
    }
    Ok(in_session(answer, Some(token)))
}

/// Returns the version of a page, and the last key of the previous one. All pages of a list have one version.
fn position(at: Option<Version>, list: &List) -> Result<(Option<Version>, Bytes), ApiError> {
    let Some(next) = list.after.clone() else { return Ok((at, list.start_after.clone())) };
    match <(Version, Bytes)>::from_bytes(next) {
        Ok((version, after)) if at.is_none_or(|at| at == version) => Ok((Some(version), after)),
        _ => Err(bad_request(
            "after",
            "`after` is invalid: send the field `next` of the previous response, with the same `at`".into(),
        )),
    }
}

/// Returns the version that a read asks for.
fn snapshot(call: &Call, level: Model) -> Result<Option<Version>, ApiError> {
    if level == Model::Eventual && call.query("at").is_some() {
        return Err(bad_request(
            "at",
            "an eventual read has no version: ask for sequential or linearizable".into(),
        ));
    }
    call.query("at").map(transactions::version).transpose()
}

/// An eventual read does not wait for transactions in doubt, which may still commit below its version. A
/// condition on that version would miss them.
fn show_version(answer: &mut Value, level: Model, version: Version) {
    if level != Model::Eventual {
        answer["version"] = version.to_string().into();
    }
}

fn refuse_reserved(key: &[u8]) -> Result<(), ApiError> {
    let why = || "keys that begin with a zero byte are reserved: choose another key".to_owned();
    if key.first() == Some(&0) { Err(bad_request("key", why())) } else { Ok(()) }
}

/// Writes keys on the leader, in a transaction. It takes one log entry.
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
    let key = idempotency::key_of(call)?;
    let guard = locks::guard(call)?;
    leader::redirect(member, call)?;
    access::catch_up(call).await?;
    access::permit_ops(call, &space.name, &work).await?;
    let branch = Branch { participant: space.name.clone(), work: Work::Keys(work) };
    let timeout = member.config.request_timeout.min(member.config.http_api.timeout_max);
    let ended = transactions.run(Transaction { key, guard, ..Transaction::new(vec![branch], timeout) }).await;
    let ended = match ended {
        // The leader has changed since the check above.
        Err(HostError::NotLeader) => {
            leader::redirect(member, call)?;
            return Err(AskError::Replica(ClientError::NoLeader).into());
        }
        Err(HostError::Unknown(name)) => return Err(keyspaces::unknown(&name)),
        ended => ended?,
    };
    let Some(abort) = &ended.abort else {
        let answer = json!({"written": written, "version": ended.version.unwrap_or_default().to_string()});
        return Ok(in_session(answer, Some(session.token(ended.index))));
    };
    Err(aborted(abort))
}

/// Creates the error for an aborted write.
fn aborted(abort: &Abort) -> ApiError {
    let conflict = StatusCode::CONFLICT;
    let why = &abort.why;
    match abort.refusal() {
        Some(Refusal::Unexpected { name }) => {
            let key = name.escape_debug();
            let why = format!(
                "the value of `{key}` does not match \"if\", so nothing was written: read it, and try again"
            );
            ApiError::new(conflict, "precondition", why)
        }
        Some(Refusal::TooMuch) => {
            ApiError::new(conflict, "refused", format!("nothing was written: {why}")).at(Limit::Fixed.name())
        }
        _ if abort.should_retry() => {
            ApiError::new(conflict, "locked", format!("nothing was written ({why}): try again"))
        }
        _ => ApiError::new(conflict, "refused", format!("nothing was written: {why}")),
    }
}
