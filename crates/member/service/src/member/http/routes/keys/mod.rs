//! Reads and writes of keys, at the requested consistency level.
//!
//! This file checks requests. [`log`] executes them for keyspaces on the replicated log, and [`weak`] for
//! causal and eventual keyspaces. [`changes`] delays a read until its keys change, and [`follow`] lists
//! those changes.

mod changes;
mod follow;
mod log;
pub(super) mod weak;
mod write;

pub use write::{Change, KeyWrite};

use super::keyspaces::{self, KEYSPACE};
use super::prelude::*;
use crate::member::http::permissions::Keys;
use crate::member::http::{HostCall, KeyOperation, KeyRequest, Request};
use crate::member::{self, Effect, deletions};
use bytes::Bytes;
use synod_api::header;
use synod_api::keyspaces::{self as api, Batch, Consistency, KeyChanges, KeyPage, KeyRead, Write, Written};
use synod_auth::PermissionType;
use synod_keyspaces::{Keyspace, LIST_BYTES_MAX, Model, session};
use synod_protocols::weak::Kind;

/// Maximum number of keys in a page of changes.
const CHANGES_MAX: usize = 1_000;

const KEY: Parameter = Parameter::path("key", "The key, percent-encoded, 1 to 4,096 bytes long.", "greeting");
const PREFIX: Parameter =
    Parameter::query("prefix", "Returns only keys with this prefix.").format(Format::Bytes).example("gree");
const LIMIT: Parameter = Parameter::limit(100, 1_000);
const START_AFTER: Parameter = Parameter::query(
    "start-after",
    "Key after which the list begins. A causal or eventual keyspace also needs `kind`.",
)
.format(Format::Bytes);
const AT: Parameter =
    Parameter::query("at", "Field `version` of an earlier response. Reads the snapshot at that version.");
const SINCE: Parameter = Parameter::query(
    "since",
    "Field `version` of an earlier read. The response waits until the keys may have changed since then.",
);
const WAIT: Parameter = Parameter::query(
    "wait",
    "With `since`: maximum time to wait, such as 500ms. By default 30s, at most 1m.",
);
const CHANGES_WAIT: Parameter =
    Parameter::query("wait", "Maximum time to wait for a change, such as 500ms. By default 30s, at most 1m.");
const CONTEXT: Parameter = Parameter::query("context", "Field `context` of an earlier read.");
const KIND: Parameter = Parameter::query(
    "kind",
    "Type of the key's content, in causal and eventual keyspaces. Keys of different kinds are independent, \
     even if they have the same name. The default is `register`, and all kinds for a list.",
)
.format(Format::OneOf(api::Kind::NAMES))
.example("register");
const LEVEL: Parameter = Parameter::query(
    "consistency",
    "Consistency level of the request, at most as strong as the keyspace's model, which is the default.",
)
.format(Format::OneOf(Consistency::NAMES))
.example("eventual");
const LEVEL_HEADER: Parameter =
    Parameter::header(header::CONSISTENCY, "Same as the query parameter `consistency`.").format(LEVEL.format);
const SESSION: Parameter = Parameter::header(
    header::SESSION,
    "Session token of the last response. Omit it, or send `new`, to begin a session.",
);

routes!(
    /// Read a key
    ///
    /// Linearizable: the latest acknowledged value. Sequential and causal: this member's value, after it has
    /// caught up with the session. Eventual: this member's value.
    #[route(
        "GET /v1/keyspaces/{keyspace}/keys/{key}",
        Access::Read(Scope::Keyspace),
        any_group(has_keyspace),
        parameters(&[KEYSPACE, KEY, KIND, AT, SINCE, WAIT, LEVEL, LEVEL_HEADER, SESSION])
    )]
    fn get(cx: &mut Context<'_, '_>) -> Handled<KeyRead> {
        permit_read(cx)?;
        let target = Target::of(cx)?;
        let key = checked_key(cx, cx.request.bytes(&KEY))?;
        let kind = target.kind(cx)?.unwrap_or(Kind::Register);

        let mut change = changes::wait(cx, &target, Keys::One(&key))?;
        let mut reading = None;
        Ok(Wait::new(move |cx| {
            ready!(change.result(cx))?;
            let begin = || {
                target.maybe_observe(cx, || KeyOperation::Read(kind, key.clone()));
                match target.space.model.is_on_log() {
                    true => log::read(cx, target.clone(), key.clone()),
                    false => weak::read(cx, &target, kind, key.clone()),
                }
            };
            let read = ready!(begun(&mut reading, begin)?.poll(cx))?;
            Poll::Ready(permit_read(cx).map(|()| read))
        }))
    }

    /// Write a key
    ///
    /// The value null deletes the key. With `if`, the key is written only if it has the given value, or does
    /// not exist if that is null. `unchanged-since` is a condition that does not repeat a large value.
    /// Several elements of a set are separate updates.
    #[route(
        "PUT /v1/keyspaces/{keyspace}/keys/{key}",
        Access::Write(Scope::Keyspace),
        any_group(has_keyspace),
        without_quorum,
        without_space,
        parameters(&[KEYSPACE, KEY, IDEMPOTENCY_KEY, SEQUENCER, LEVEL, LEVEL_HEADER, SESSION]),
        example(r#"{"value":"hello"}"#),
        syntax(write::FORMS)
    )]
    fn put(cx: &mut Context<'_, '_>, body: &Write) -> Handled<Written> {
        let target = Target::of(cx)?;
        let write = write::of_put(cx, checked_key(cx, cx.request.bytes(&KEY))?, body)?;
        apply(cx, target, vec![write])
    }

    /// Delete a key
    ///
    /// Deletes only the siblings named by `context`.
    #[route(
        "DELETE /v1/keyspaces/{keyspace}/keys/{key}",
        Access::Write(Scope::Keyspace),
        any_group(has_keyspace),
        without_quorum,
        parameters(&[KEYSPACE, KEY, KIND, CONTEXT, IDEMPOTENCY_KEY, SEQUENCER, LEVEL, LEVEL_HEADER, SESSION])
    )]
    fn delete(cx: &mut Context<'_, '_>) -> Handled<Written> {
        let target = Target::of(cx)?;
        let key = checked_key(cx, cx.request.bytes(&KEY))?;
        let write = write::of_delete(cx.query(&CONTEXT), key, target.kind(cx)?.unwrap_or(Kind::Register))?;
        apply(cx, target, vec![write])
    }

    /// Write several keys as one update
    ///
    /// Either all writes take effect or none, and readers never see only a part of them.
    #[route(
        "POST /v1/keyspaces/{keyspace}/batch",
        Access::Write(Scope::Keyspace),
        any_group(has_keyspace),
        without_quorum,
        without_space,
        parameters(&[KEYSPACE, IDEMPOTENCY_KEY, SEQUENCER, LEVEL, LEVEL_HEADER, SESSION]),
        example(r#"{"writes":[{"key":"a","value":"1"},{"key":"b","value":null}]}"#)
    )]
    fn batch(cx: &mut Context<'_, '_>, body: &Batch) -> Handled<Written> {
        let target = Target::of(cx)?;
        let writes = write::of_batch(cx, &body.writes)?;
        if writes.iter().any(|write| write.change != Change::Put(None)) {
            return apply(cx, target, writes);
        }

        // That is how clients delete a prefix.
        let keys = Vec::from_iter(writes.iter().map(|write| write.key.clone()));
        apply(cx, target, writes)?.map(move |cx, written| {
            let login = cx.login().clone();
            let part = deletions::Part {
                route: cx.request.route.name,
                keyspace: Some(&cx.segment(&KEYSPACE)),
                keys: &Vec::from_iter(keys.iter().map(|key| &key[..])),
                arrived: cx.task.record.arrived,
            };
            deletions::add(cx, &login, part);
            Ok(written)
        })
    }

    /// List keys
    ///
    /// A page has fewer keys than `limit` if the values are large. In a linearizable or sequential keyspace,
    /// all pages show one version.
    #[route(
        "GET /v1/keyspaces/{keyspace}/keys",
        Access::Read(Scope::Keyspace),
        any_group(has_keyspace),
        parameters(&[KEYSPACE, PREFIX, LIMIT, AFTER, START_AFTER, AT, SINCE, WAIT, KIND, LEVEL, LEVEL_HEADER, SESSION])
    )]
    fn list(cx: &mut Context<'_, '_>) -> Handled<KeyPage> {
        permit_read(cx)?;
        let target = Target::of(cx)?;
        let list = List::of(cx, &target)?;
        let read = if target.space.model.is_on_log() { log::list } else { weak::list };

        let mut change = changes::wait(cx, &target, Keys::Prefix(&list.prefix))?;
        let mut reading = None;
        Ok(Wait::new(move |cx| {
            ready!(change.result(cx))?;
            let page = ready!(begun(&mut reading, || read(cx, target.clone(), list.clone()))?.poll(cx))?;
            Poll::Ready(permit_read(cx).map(|()| page))
        }))
    }

    /// Follow the changes of keys
    ///
    /// For a linearizable or sequential keyspace. The first pages list all keys. Send each response's `next`
    /// as `after`, with the same prefix. After the last page, the request waits until keys may have changed,
    /// and returns only those. If they are not known, `reset` is true and the list begins again.
    #[route(
        "GET /v1/keyspaces/{keyspace}/changes",
        Access::Read(Scope::Keyspace),
        any_group(has_keyspace),
        parameters(&[KEYSPACE, PREFIX, AFTER, CHANGES_WAIT, LEVEL, LEVEL_HEADER, SESSION]),
        example_status(400)
    )]
    fn list_changes(cx: &mut Context<'_, '_>) -> Handled<KeyChanges> {
        permit_read(cx)?;
        let target = Target::of(cx)?;
        let list = List { limit: CHANGES_MAX, ..List::of(cx, &target)? };
        follow::next_page(cx, target, list)?.map(|cx, page| permit_read(cx).map(|()| page))
    }
);

/// The keyspace of a request, with the consistency level that it asks for.
#[derive(Clone)]
struct Target {
    space: Keyspace,
    level: Model,
}

impl Target {
    fn of(cx: &Context<'_, '_>) -> Result<Target, Halt> {
        let space = keyspaces::find(cx, &cx.segment(&KEYSPACE))?;
        let level = requested_level(cx, &space)?;
        let has_key = !cx.request.route.is_read() && cx.request.headers.idempotency_key.is_some();
        let needs_log = [
            (cx.query(&AT).is_some(), ErrorCode::At, "`at`"),
            (cx.query(&SINCE).is_some(), ErrorCode::Since, "`since`"),
            (has_key, ErrorCode::IdempotencyNotHere, "an Idempotency-Key"),
            (!cx.guard()?.is_empty(), ErrorCode::SequencerNotHere, "a sequencer"),
        ];
        for (is_used, code, feature) in needs_log {
            if is_used && !space.model.is_on_log() {
                let Keyspace { name, model, .. } = space;
                let why = format!("the keyspace `{name}` is {model} and does not support {feature}: omit it");
                return Err(bad_request(code, why).into());
            }
        }
        Ok(Target { space, level })
    }

    /// Returns the kind in the query.
    fn kind(&self, cx: &Context<'_, '_>) -> Result<Option<Kind>, ApiError> {
        match cx.query(&KIND).map(parse_kind).transpose()? {
            Some(kind) if kind != Kind::Register && self.space.model.is_on_log() => {
                Err(only_registers(&self.space))
            }
            kind => Ok(kind),
        }
    }

    /// Shows the request to the subscribers of `/events`, if there are any.
    fn maybe_observe(&self, cx: &mut Context<'_, '_>, operation: impl FnOnce() -> KeyOperation) {
        if cx.services.http.observers.is_empty() || std::mem::replace(&mut cx.attempt.is_observed, true) {
            return;
        }
        let session = session_token(cx).map(str::to_owned);
        let request =
            KeyRequest { keyspace: self.space.clone(), level: self.level, session, operation: operation() };
        let call = HostCall::OperationBegins(cx.id(), request);
        cx.emit(Effect::Http(Box::new(call)));
    }
}

/// Parameters of a list request.
#[derive(Clone)]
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
    fn of(cx: &Context<'_, '_>, target: &Target) -> Result<List, ApiError> {
        let list = List {
            prefix: cx.request.bytes(&PREFIX),
            limit: cx.limit(&LIMIT)?,
            after: cx.query(&AFTER).map(session::from_text).transpose().map_err(|_| invalid_after())?,
            start_after: cx.request.bytes(&START_AFTER),
            kind: target.kind(cx)?,
        };
        if !list.start_after.is_empty() && !target.space.model.is_on_log() && list.kind.is_none() {
            return Err(ApiError::malformed("this keyspace is sorted by kind: add `kind` to `start-after`"));
        }
        Ok(list)
    }

    /// Keeps the entries that fit into one response, but at least one. Returns true if there were more.
    fn truncate<T>(&self, entries: &mut Vec<T>, size: fn(&T) -> usize) -> bool {
        let mut bytes = 0;
        let fitting = entries.iter().take(self.limit).take_while(|entry| {
            bytes += size(entry);
            bytes <= LIST_BYTES_MAX
        });
        let length = fitting.count().max(1);
        let has_more = length < entries.len();
        entries.truncate(length);
        has_more
    }
}

/// Executes writes if the user may make all of them.
fn apply(cx: &mut Context<'_, '_>, target: Target, writes: Vec<KeyWrite>) -> Handled<Written> {
    for write in &writes {
        let needed = if write.is_conditional() { PermissionType::Readwrite } else { PermissionType::Write };
        cx.permit_keys(&target.space.name, Keys::One(&write.key), needed)?;
    }
    cx.require_space(writes.iter().map(KeyWrite::growth).sum())?;

    let is_on_log = target.space.model.is_on_log();
    if writes.iter().any(|write| write.ttl.is_some()) {
        if !is_on_log {
            let Keyspace { name, model, .. } = target.space;
            let why =
                format!("the keyspace `{name}` is {model} and does not support a time to live: omit it");
            return Err(bad_request(ErrorCode::Ttl, why).into());
        }
        cx.note_history_gap(&target.space.name);
    }
    // The leader shows the requests that are forwarded to it.
    if !is_on_log || cx.conditions.is_leader {
        target.maybe_observe(cx, || KeyOperation::Write(writes.clone()));
    }
    if is_on_log { log::write(cx, &target.space, writes) } else { weak::write(cx, target, &writes) }
}

fn has_keyspace(cx: &member::Context<'_>, request: &Request) -> bool {
    cx.state().registry().keyspace(&request.segment(&KEYSPACE)).is_some()
}

fn permit_read(cx: &Context<'_, '_>) -> Result<(), Halt> {
    let prefix = cx.request.bytes(&PREFIX);
    let keys = cx.request.values(&KEY).next().map_or(Keys::Prefix(&prefix), |key| Keys::One(key));
    cx.permit_keys(&cx.segment(&KEYSPACE), keys, PermissionType::Read)
}

/// Returns the session token of the request. `new` counts as no token, because every response has one.
fn session_token<'a>(cx: &Context<'a, '_>) -> Option<&'a str> {
    cx.request.headers.session.as_deref().filter(|text| *text != member::session::NEW)
}

/// Puts the session's next token into the header of the response, and returns it for the body.
fn continue_session(cx: &mut Context<'_, '_>, token: Option<String>) -> Option<String> {
    cx.attempt.session.clone_from(&token);
    token
}

/// Returns the requested consistency level. The default is the keyspace's own level.
fn requested_level(cx: &Context<'_, '_>, space: &Keyspace) -> Result<Model, ApiError> {
    let query = cx.query(&LEVEL);
    let header = cx.request.headers.consistency.as_deref();
    if let (Some(query), Some(header)) = (query, header)
        && query != header
    {
        return Err(ApiError::malformed(format!(
            "the query asks for `{query}`, but the header Synod-Consistency for `{header}`: use only one of \
             them"
        )));
    }
    let Some(name) = query.or(header) else { return Ok(space.model) };
    let level = keyspaces::parse_model(name)?;
    if !space.model.is_at_least(level) {
        let keyspace = &space.name;
        let model = space.model;
        return Err(bad_request(
            ErrorCode::ConsistencyTooStrong,
            format!(
                "the keyspace `{keyspace}` is {model} and does not support {level} reads: ask for {model} or \
                 a weaker level, or use a {level} keyspace"
            ),
        ));
    }
    Ok(level)
}

/// Checks the length of a key.
fn checked_key(cx: &Context<'_, '_>, key: Bytes) -> Result<Bytes, ApiError> {
    if key.is_empty() {
        let why = "the key is empty: add it to the path behind /keys/, percent-encoded";
        return Err(bad_request(ErrorCode::KeyEmpty, why));
    }
    cx.config.transactions.limits.check_key(&key, false)?;
    Ok(key)
}

fn only_registers(space: &Keyspace) -> ApiError {
    let name = &space.name;
    let model = space.model;
    let why = format!(
        "the keyspace `{name}` is {model} and contains registers only: its writes are ordered, so there is \
         nothing to merge. Use a causal or eventual keyspace for other kinds"
    );
    bad_request(ErrorCode::KindNotHere, why)
}

fn parse_kind(name: &str) -> Result<Kind, ApiError> {
    name.parse::<Kind>().map_err(|why| bad_request(ErrorCode::KindUnknown, why.to_string()))
}
