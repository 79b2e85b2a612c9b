//! Reads and writes of keys, at the requested consistency level.
//!
//! This file parses requests. [`log`] handles keyspaces on the replicated log. [`weak`] handles causal and
//! eventual keyspaces.

#[cfg(test)]
mod document;
mod log;
mod watched;
mod weak;
mod write;

#[cfg(test)]
pub(super) use document::paths;

use super::access::{self, Keys};
use super::level::{asked, bad_request};
use super::{Answer, Call, idempotency, keyspaces, session_text, space};
use crate::host::Member;
use crate::net::http1::ApiError;
use bytes::Bytes;
use synod_etcd::proto::authpb::permission::Type;
use synod_keyspaces::{Keyspace, LIST_BYTES_MAX, Model};
use synod_protocols::weak::Kind;
use synod_runtime::os::clock;
use watched::Does;

/// Maximum number of keys in a list response.
pub(super) const LIST_MAX: usize = 1_000;
/// Default number of keys in a list response.
pub(super) const LIST_DEFAULT: usize = 100;

/// Lists a page of keys with their values.
pub(super) async fn list(call: &Call) -> Answer {
    let member = call.member();
    let (space, level) = keyspace(call).await?;
    let list = List::of(call, &space)?;
    match space.model.is_on_log() {
        true => log::list(member, call, &space, level, &list).await,
        false => weak::list(member, call, &space, level, &list).await,
    }
}

/// Reads a key.
pub(super) async fn get(call: &Call) -> Answer {
    let member = call.member();
    let (space, level) = keyspace(call).await?;
    let key = key(call)?;
    let kind = kind(call, &space)?;
    let watched = watched::begin(member, call, (&space, level), &Does::Read(kind, &key));
    let answer = match space.model.is_on_log() {
        true => log::read(member, call, &space, level, key).await,
        false => weak::read(member, call, &space, level, kind, key).await,
    };
    watched.end(member, &answer);
    answer
}

/// Writes a key.
pub(super) async fn put(call: &Call) -> Answer {
    space::require_unless_repeated(call)?;
    let (space, level) = keyspace(call).await?;
    apply(call, space, level, vec![write::of_put(call.member(), call, key(call)?)?]).await
}

/// Deletes a key.
pub(super) async fn delete(call: &Call) -> Answer {
    let (space, level) = keyspace(call).await?;
    let write = write::of_delete(call, key(call)?, kind(call, &space)?)?;
    apply(call, space, level, vec![write]).await
}

/// Writes several keys.
pub(super) async fn batch(call: &Call) -> Answer {
    space::require_unless_repeated(call)?;
    let (space, level) = keyspace(call).await?;
    apply(call, space, level, write::of_batch(call.member(), call)?).await
}

/// Returns the keyspace of a request, and the level of consistency that it asks for.
async fn keyspace(call: &Call) -> Result<(Keyspace, Model), ApiError> {
    let space = keyspaces::find(call.member(), call.parameter("keyspace")).await?;
    let level = asked(call, &space)?;
    let not_here = |code, what| {
        let name = &space.name;
        let model = space.model;
        Err(bad_request(
            code,
            format!("the keyspace `{name}` is {model} and does not support {what}: omit it"),
        ))
    };
    if !space.model.is_on_log() && call.query("at").is_some() {
        return not_here("at", "`at`");
    }
    if !space.model.is_on_log()
        && call.method != http::Method::GET
        && call.headers.contains_key(idempotency::HEADER)
    {
        return not_here("idempotency-not-here", "an Idempotency-Key");
    }
    if !space.model.is_on_log() && !super::locks::guard(call)?.is_empty() {
        return not_here("sequencer-not-here", "a sequencer");
    }
    Ok((space, level))
}

fn key(call: &Call) -> Result<Bytes, ApiError> {
    checked_key(call.member(), call.key().cloned().unwrap_or_default())
}

/// Executes writes if the user may make all of them.
async fn apply(call: &Call, space: Keyspace, level: Model, writes: Vec<write::KeyWrite>) -> Answer {
    let transactions = &call.transactions;
    let member = call.member();
    let name = call.parameter("keyspace");
    for write in &writes {
        let needed = if write.condition.is_some() { Type::Readwrite } else { Type::Write };
        access::permit_keys(call, name, Keys::One(&write.key), needed).await?;
    }
    let watched = watched::begin(member, call, (&space, level), &Does::Write(&writes));
    let answer = match space.model.is_on_log() {
        true => log::write(transactions, call, &space, writes).await,
        false => weak::write(member, call, &space, level, writes).await,
    };
    watched.end(member, &answer);
    answer
}

/// Tells watchers that a transaction or saga changes a keyspace, so its history of operations is incomplete.
pub(super) fn tell_changed_otherwise(member: &Member, name: &str) {
    let space = member.state().registry().keyspace(name).map(|space| space.id.0);
    if let Some(id) = space {
        member.events().hole(clock::now(), Some(id), "transactions");
    }
}

/// True if a weak keyspace holds keys, as far as this member has seen.
pub(super) fn weak_holds_keys(member: &Member, space: &Keyspace) -> Result<bool, ApiError> {
    weak::holds_keys(member, space)
}

/// Checks the length of a key.
fn checked_key(member: &Member, key: Bytes) -> Result<Bytes, ApiError> {
    if key.is_empty() {
        let why = "the key is empty: add it to the path behind /keys/, percent-encoded";
        return Err(bad_request("key-empty", why.into()));
    }
    member.config.http_api.limits().check_key(&key, false)?;
    Ok(key)
}

/// Returns the object kind from the query, by default a register.
fn kind(call: &Call, space: &Keyspace) -> Result<Kind, ApiError> {
    call.query("kind").map_or(Ok(Kind::Register), |name| parse_kind(name, space))
}

fn parse_kind(name: &str, space: &Keyspace) -> Result<Kind, ApiError> {
    let kind = name.parse::<Kind>().map_err(|why| bad_request("kind-unknown", why.to_string()))?;
    if space.model.is_on_log() && kind != Kind::Register {
        return Err(only_registers(space));
    }
    Ok(kind)
}

fn only_registers(space: &Keyspace) -> ApiError {
    let name = &space.name;
    let model = space.model;
    let why = format!(
        "the keyspace `{name}` is {model} and contains registers only: its writes are ordered, so there is \
         nothing to merge. Use a causal or eventual keyspace for other kinds"
    );
    bad_request("kind-not-here", why)
}

/// Parameters of a list request.
struct List {
    prefix: Bytes,
    limit: usize,
    /// Last key of the previous page.
    after: Option<Bytes>,
    /// Key after which the first page begins.
    start_after: Bytes,
    kind: Option<Kind>,
}

impl List {
    fn of(call: &Call, space: &Keyspace) -> Result<List, ApiError> {
        let limit = call.limit(LIST_DEFAULT, LIST_MAX)?;
        let after = call.query("after").map(|text| {
            session_text::from_text(text).map_err(|_| {
                bad_request(
                    "after",
                    "`after` is invalid: send the field `next` of the previous response unchanged".into(),
                )
            })
        });
        let start_after = call.query_bytes("start-after").unwrap_or_default();
        if !start_after.is_empty() && !space.model.is_on_log() && call.query("kind").is_none() {
            return Err(ApiError::malformed("this keyspace is sorted by kind: add `kind` to `start-after`"));
        }
        Ok(List {
            start_after,
            prefix: call.query_bytes("prefix").unwrap_or_default(),
            limit,
            after: after.transpose()?,
            kind: call.query("kind").map(|name| parse_kind(name, space)).transpose()?,
        })
    }
}
