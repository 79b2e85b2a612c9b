//! Keys of keyspaces on the log. Every member can read them; the consistency level determines how fresh its
//! state must be.

use super::super::level::{in_session, seen_on_log};
use super::super::{Call, keyspaces, leader, session_text};
use super::write::{Change, KeyWrite};
use super::{LIST_BYTES_MAX, List, bad_request, only_registers};
use crate::base::text;
use crate::store::AskError;
use crate::store::Member;
use crate::store::session::WAIT;
use crate::transactions::{Branch, HostedError, RouteChoice, TIMEOUT_MAX, Transactions, Work};
use crate::transport::http1::{ApiError, Content};
use bytes::Bytes;
use http::{Response, StatusCode};
use serde_json::{Value, json};
use std::collections::HashSet;
use std::rc::Rc;
use synod_node::ClientError;
use synod_node::spaces::{Model, Space};
use synod_protocols::commit::{Decision, KeyOp, Refusal};
use synod_protocols::log::Index;

/// Waits until this member's state is fresh enough for a consistency level. Returns the log index that the
/// session has seen.
async fn ready(member: &Member, call: &Call, space: &Space, level: Model) -> Result<Index, ApiError> {
    let seen = seen_on_log(member, call, space)?;
    match level {
        Model::Linearizable => keyspaces::reached(member).await?,
        // Sequential reads never go back in the common order, which makes them causal too.
        Model::Sequential | Model::Causal => member.catch_up(seen, WAIT).await?,
        Model::Eventual => {}
    }
    // The keyspace may have been replaced meanwhile by a new one with the same name.
    match keyspaces::known(member, &space.name)?.id == space.id {
        true => Ok(seen),
        false => Err(keyspaces::unknown(&space.name)),
    }
}

pub(super) async fn read(
    member: &Rc<Member>,
    call: &Call,
    space: &Space,
    level: Model,
    key: Bytes,
) -> Result<Response<Content>, ApiError> {
    if key.first() == Some(&0) {
        let why = "keys that begin with a zero byte are reserved: choose another key";
        return Err(bad_request("key", why.into()));
    }
    let seen = ready(member, call, space, level).await?;
    let (value, applied) = {
        let core = member.core.borrow();
        let value = core.node.machine().value(space.id, &key).map_err(|error| disk(&error))?;
        (value, core.node.applied())
    };
    let value = value.map_or(Value::Null, |value| text::shown(&value));
    let answer = json!({"key": text::shown(&key), "value": value, "consistency": level.to_string()});
    Ok(answered(member, space, answer, applied.max(seen)))
}

pub(super) async fn list(
    member: &Rc<Member>,
    call: &Call,
    space: &Space,
    level: Model,
    list: &List,
) -> Result<Response<Content>, ApiError> {
    let seen = ready(member, call, space, level).await?;
    let (found, applied) = {
        let core = member.core.borrow();
        let after = list.after.clone().unwrap_or_default();
        let found = core.node.machine().values(space.id, &list.prefix, &after, list.limit + 1);
        (found.map_err(|error| disk(&error))?, core.node.applied())
    };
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
    Ok(answered(member, space, answer, applied.max(seen)))
}

/// Writes keys on the leader, in a transaction with a single participant. It takes one log entry.
pub(super) async fn write(
    transactions: &Transactions,
    call: &Call,
    space: &Space,
    writes: Vec<KeyWrite>,
) -> Result<Response<Content>, ApiError> {
    let member = &transactions.member;
    let mut keys = HashSet::new();
    if let Some(twice) = writes.iter().find(|write| !keys.insert(write.key.clone())) {
        let key = String::from_utf8_lossy(&twice.key);
        let why = format!("the key `{}` is written twice: write each key once", key.escape_debug());
        return Err(bad_request("twice", why));
    }
    let written = writes.len();
    let work = work(space, writes)?;
    let seen = seen_on_log(member, call, space)?;
    leader::redirect(member, call)?;
    let branch = Branch { participant: space.name.clone(), work: Work::Keys(work) };
    let timeout = member.config.request_timeout.min(TIMEOUT_MAX);
    let ended = transactions.run(vec![branch], RouteChoice::OneEntry, timeout).await;
    let ended = match ended {
        // The leader has changed since the check above.
        Err(HostedError::NotLeader) => {
            leader::redirect(member, call)?;
            return Err(AskError::Node(ClientError::NoLeader).into());
        }
        Err(HostedError::Unknown(name)) => return Err(keyspaces::unknown(&name)),
        ended => ended?,
    };
    match ended.decision {
        Decision::Commit => Ok(answered(member, space, json!({"written": written}), ended.index.max(seen))),
        Decision::Abort => Err(aborted(ended.refusal, ended.why)),
    }
}

/// Converts writes to operations. The conditions come first, because they refer to the old values.
fn work(space: &Space, writes: Vec<KeyWrite>) -> Result<Vec<KeyOp>, ApiError> {
    let (mut conditions, mut puts) = (Vec::new(), Vec::new());
    for KeyWrite { key, change, condition } in writes {
        let Change::Put(value) = change else { return Err(only_registers(space)) };
        let key = String::from_utf8(key.into()).map_err(|_| {
            let why =
                "the key is not UTF-8, which linearizable and sequential keyspaces require: encode it, for \
                 example as base64";
            bad_request("key", why.into())
        })?;
        conditions.extend(condition.map(|value| KeyOp::Expect { key: key.clone(), value }));
        puts.push(KeyOp::Put { key, value });
    }
    conditions.append(&mut puts);
    Ok(conditions)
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
        Some(Refusal::Busy) => AskError::Node(ClientError::Busy).into(),
        _ => {
            let why = why.unwrap_or_else(|| "the transaction was aborted".to_owned());
            ApiError::new(conflict, "refused", format!("nothing was written: {why}"))
        }
    }
}

fn answered(member: &Member, space: &Space, answer: Value, index: Index) -> Response<Content> {
    in_session(answer, member.seal().map(|seal| seal.log_token(space.id, index)))
}

fn disk(error: &dyn std::fmt::Display) -> ApiError {
    ApiError::new(
        StatusCode::INTERNAL_SERVER_ERROR,
        "storage",
        format!("this member cannot read its state ({error}): use another member"),
    )
}
