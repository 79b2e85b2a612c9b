//! Keys of keyspaces on the log. Every member can read them; the consistency level determines how fresh its
//! state must be. Reads wait for prepared writes of other clusters, see [`Visible`].

use super::super::level::{in_session, seen_on_log};
use super::super::{Call, access, keyspaces, leader, session_text};
use super::write::{Change, KeyWrite};
use super::{LIST_BYTES_MAX, List, bad_request, only_registers};
use crate::etcd::session::{SessionError, WAIT};
use crate::etcd::{AskError, Member};
use crate::text;
use crate::transactions::{Branch, HostedError, RouteChoice, TIMEOUT_MAX, Transactions, Work};
use crate::transport::http1::{ApiError, Content};
use bytes::Bytes;
use http::{Response, StatusCode};
use serde_json::{Value, json};
use std::collections::HashSet;
use std::rc::Rc;
use synod_keyspaces::processes::coordinator_of;
use synod_keyspaces::{Keyspace, Keyspaces, Model, Visible};
use synod_protocols::NodeId;
use synod_protocols::commit::{Decision, KeyOp, Refusal, TxnId};
use synod_protocols::log::Index;
use synod_replica::ClientError;
use synod_replica::model::ModelError;
use tokio::time::Instant;

/// The keys that a read covers.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Extent {
    /// One key. The read may come before a transaction that is prepared after its beginning. So it waits for
    /// one transaction at most.
    Key,
    /// Several keys. The read waits until none of them is in doubt. Otherwise it could show a commit, and
    /// miss one that was acknowledged before that.
    Page,
}

/// Reads the state once it is fresh enough for a consistency level. Also returns the log index that the
/// session has then seen. `read` gets the id of this cluster's coordinator.
async fn read_at<T>(
    member: &Member,
    call: &Call,
    (space, level): (&Keyspace, Model),
    extent: Extent,
    read: impl Fn(&Keyspaces, NodeId) -> Result<Visible<T>, ModelError>,
) -> Result<(T, Index), ApiError> {
    let deadline = Instant::now() + member.config.request_timeout;
    let seen = seen_on_log(member, call, space)?;
    match level {
        Model::Linearizable => keyspaces::reached(member).await?,
        // Sequential reads never go back in the common order, which makes them causal too.
        Model::Sequential | Model::Causal => crate::etcd::session::catch_up(member, seen, WAIT).await?,
        Model::Eventual => {}
    }
    let mut must_wait = level != Model::Eventual;
    loop {
        // The keyspace may have been replaced meanwhile by a new one with the same name.
        if keyspaces::known(member, &space.name)?.id != space.id {
            return Err(keyspaces::unknown(&space.name));
        }
        let own = coordinator_of(member.config.cluster_id());
        let visible = read(member.state().keyspaces(), own).map_err(|error| disk(&error))?;
        let Some(txn) = visible.in_doubt.filter(|_| must_wait) else {
            return Ok((visible.found, member.applied_index().max(seen)));
        };
        drop(visible);
        wait_for_end(member, space, txn, deadline).await?;
        must_wait = extent == Extent::Page;
    }
}

/// Waits until this member has applied the outcome of a prepared transaction.
async fn wait_for_end(
    member: &Member,
    space: &Keyspace,
    txn: TxnId,
    deadline: Instant,
) -> Result<(), ApiError> {
    while member.state().keyspaces().is_prepared(space.id, txn) {
        let left = deadline.saturating_duration_since(Instant::now());
        match crate::etcd::session::catch_up(member, member.applied_index().next(), left).await {
            Ok(()) if !left.is_zero() => {}
            Ok(()) | Err(SessionError::Behind { .. }) => return Err(in_doubt(txn)),
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}

fn in_doubt(txn: TxnId) -> ApiError {
    let why = format!(
        "the transaction {txn} of another cluster has prepared a write to these keys, and its outcome has \
         not arrived in time: try again. `synod txn list` shows it and its coordinator. With \
         consistency=eventual, a read does not wait, but may miss an acknowledged commit"
    );
    ApiError::new(StatusCode::SERVICE_UNAVAILABLE, "in-doubt", why)
}

pub(super) async fn read(
    member: &Rc<Member>,
    call: &Call,
    space: &Keyspace,
    level: Model,
    key: Bytes,
) -> Result<Response<Content>, ApiError> {
    refuse_reserved(&key)?;
    let read = |state: &Keyspaces, own| state.visible_value(own, space.id, &key);
    let (value, seen) = read_at(member, call, (space, level), Extent::Key, read).await?;
    let value = value.map_or(Value::Null, |value| text::shown(&value));
    let answer = json!({"key": text::shown(&key), "value": value, "consistency": level.to_string()});
    Ok(answered(member, space, answer, seen))
}

pub(super) async fn list(
    member: &Rc<Member>,
    call: &Call,
    space: &Keyspace,
    level: Model,
    list: &List,
) -> Result<Response<Content>, ApiError> {
    refuse_reserved(&list.prefix)?;
    let range = (&list.prefix[..], list.after.as_deref().unwrap_or_default());
    let read = |state: &Keyspaces, own| state.visible_values(own, space.id, range, list.limit + 1);
    let (found, seen) = read_at(member, call, (space, level), Extent::Page, read).await?;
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
    Ok(answered(member, space, answer, seen))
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
    access::catch_up(call).await?;
    access::permit_ops(call, &space.name, &work).await?;
    let branch = Branch { participant: space.name.clone(), work: Work::Keys(work) };
    let timeout = member.config.request_timeout.min(TIMEOUT_MAX);
    let ended = transactions.run(vec![branch], RouteChoice::OneEntry, timeout).await;
    let ended = match ended {
        // The leader has changed since the check above.
        Err(HostedError::NotLeader) => {
            leader::redirect(member, call)?;
            return Err(AskError::Replica(ClientError::NoLeader).into());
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
fn work(space: &Keyspace, writes: Vec<KeyWrite>) -> Result<Vec<KeyOp>, ApiError> {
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
        Some(Refusal::Busy) => AskError::Replica(ClientError::Busy).into(),
        _ => {
            let why = why.unwrap_or_else(|| "the transaction was aborted".to_owned());
            ApiError::new(conflict, "refused", format!("nothing was written: {why}"))
        }
    }
}

fn answered(member: &Member, space: &Keyspace, answer: Value, index: Index) -> Response<Content> {
    in_session(answer, crate::etcd::session::seal(member).map(|seal| seal.log_token(space.id, index)))
}

fn disk(error: &dyn std::fmt::Display) -> ApiError {
    ApiError::new(
        StatusCode::INTERNAL_SERVER_ERROR,
        "storage",
        format!("this member cannot read its state ({error}): use another member"),
    )
}
