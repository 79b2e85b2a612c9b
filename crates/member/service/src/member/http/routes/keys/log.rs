//! Keys of keyspaces on the log. [`synod_keyspaces::reads`] decides what a read waits for.

use super::super::prelude::*;
use super::super::{keyspaces, transactions};
use super::{AT, Change, KeyWrite, List, Target, continue_session, only_registers, session_token};
use crate::member::groups::EventualRead;
use crate::member::http::context::response_memory;
use crate::member::http::error::behind;
use crate::member::session::{catch_up, ensure_seal, seal};
use bytes::Bytes;
use std::collections::BTreeMap;
use synod_api::keyspaces::{Entry, KeyPage, KeyRead, Scalar, Written};
use synod_keyspaces::processes::coordinator_of;
use synod_keyspaces::reads::{Keys, Progress, Read, ReadError, ReadRequest};
use synod_keyspaces::session::{Session, to_text};
use synod_keyspaces::transactions::{Abort, Branch, HostError, Transaction, Work};
use synod_keyspaces::writes::{Put, operations};
use synod_keyspaces::{Entries, Keyspace, Limit, Model, Pager, Ttls, Version};
use synod_protocols::Wire;
use synod_protocols::commit::{Found, Item, KeyOp, Refusal};
use synod_protocols::log::Index;

/// Memory that a page from several groups reserves, in bytes. Most pages are much smaller than their limit.
const RANGES_PAGE_BYTES: usize = synod_keyspaces::LIST_BYTES_MAX / 4;

/// The keys that a read has found.
pub(super) struct Snapshot {
    pub(super) pairs: Entries,
    /// True if a page was ended without knowing that it is the last one.
    pub(super) may_continue: bool,
    pub(super) version: Version,
    /// The session's next token, if the cluster has a secret.
    pub(super) token: Option<String>,
}

impl Snapshot {
    /// Converts the result of a scan, or of the read of `key`.
    fn new(key: Bytes, (found, ttls): (Found, Ttls), version: Version, token: Option<String>) -> Snapshot {
        let may_continue = matches!(found, Found::Pairs { more: true, .. });
        let pairs = match found {
            Found::Value { value } => vec![(key, value)],
            Found::Pairs { pairs, .. } => pairs.into_iter().map(|(key, value)| (key.into(), value)).collect(),
            Found::Missing => Vec::new(),
        };
        let ttls = BTreeMap::from_iter(ttls);
        let with_ttl = |(key, value): (Bytes, Bytes)| {
            let ttl = ttls.get(&key).copied();
            (key, Some(Item { value, ttl }))
        };
        Snapshot { pairs: pairs.into_iter().map(with_ttl).collect(), may_continue, version, token }
    }
}

pub(super) fn read(cx: &mut Context<'_, '_>, target: Target, key: Bytes) -> Handled<KeyRead> {
    refuse_reserved(&key)?;
    let level = target.level;
    let at = requested_version(cx, level)?;
    read_keys(cx, target, Keys::One(key.clone()), at)?.map(
        move |cx, Snapshot { mut pairs, version, token, .. }| {
            Ok(KeyRead {
                entry: entry(key, pairs.pop().and_then(|(_, item)| item)),
                consistency: in_api(level),
                version: public_version(level, version),
                session: continue_session(cx, token),
            })
        },
    )
}

pub(super) fn list(cx: &mut Context<'_, '_>, target: Target, list: List) -> Handled<KeyPage> {
    refuse_reserved(&list.prefix)?;
    let level = target.level;
    let (at, after) = position(requested_version(cx, level)?, &list)?;
    let page = Keys::Page { prefix: list.prefix.clone(), after, max: list.limit + 1, since: None };
    read_keys(cx, target, page, at)?.map(move |cx, Snapshot { mut pairs, may_continue, version, token }| {
        // A group omits keys only after the pair that exceeds the size of a page, so this leaves no gaps.
        let more = list.truncate(&mut pairs, size_of_pair) || may_continue;
        Ok(KeyPage {
            more,
            next: pairs.last().filter(|_| more).map(|(last, _)| to_text(&(version, last.clone()).to_bytes())),
            keys: pairs.into_iter().map(|(key, item)| entry(key, item)).collect(),
            consistency: in_api(level),
            version: public_version(level, version),
            session: continue_session(cx, token),
        })
    })
}

/// Writes keys on the leader, in a transaction. It takes one log entry.
pub(super) fn write(cx: &mut Context<'_, '_>, space: &Keyspace, writes: Vec<KeyWrite>) -> Handled<Written> {
    let written = writes.len();
    let has_version = writes.iter().any(|write| write.unchanged_since.is_some());
    let put = |KeyWrite { key, change, condition, unchanged_since, ttl }| match change {
        Change::Put(value) => Ok(Put { key, value, ttl, condition, unchanged_since }),
        _ => Err(only_registers(space)),
    };
    let work = operations(writes.into_iter().map(put).collect::<Result<_, _>>()?)?;
    let key = cx.idempotency_key()?;
    let transaction =
        Transaction { key, former_ids: cx.former_ids()?, guard: cx.guard()?, ..transaction(cx, space, work) };
    cx.require_leader()?;
    cx.require_fresh_state()?;

    let mut session = open_session(cx, space.clone(), space.model)?;
    let mut transaction = Some(transaction);
    let mut running = None;
    Ok(Wait::new(move |cx| {
        let session = *ready!(session.result(cx))?;
        let begin = || run(cx, transaction.take().expect("it begins once"), session, written, has_version);
        begun(&mut running, begin)?.poll(cx)
    }))
}

fn run(
    cx: &mut Context<'_, '_>,
    transaction: Transaction,
    session: Option<Session>,
    written: usize,
    has_version: bool,
) -> Handled<Written> {
    cx.coordinate(requests::run(transaction)).map(move |cx, response| {
        let ended = match response {
            Err(HostError::Unknown(name)) => return Err(keyspaces::unknown(&name).into()),
            response => response?,
        };
        if let Some(abort) = &ended.abort {
            return Err(aborted(abort, has_version).into());
        }
        let version = Some(ended.version.unwrap_or_default().to_string());
        Ok(Written {
            written,
            version,
            session: continue_session(cx, session.map(|it| it.token(ended.index))),
        })
    })
}

pub(super) fn read_keys(
    cx: &mut Context<'_, '_>,
    target: Target,
    keys: Keys,
    at: Option<Version>,
) -> Handled<Snapshot> {
    let mut session = open_session(cx, target.space.clone(), target.level)?;
    let mut reading = None;
    Ok(Wait::new(move |cx| {
        let session = *ready!(session.result(cx))?;
        let is_divided = cx.state().keyspaces().is_divided(target.space.id);
        if reading.is_none() && is_divided && matches!(keys, Keys::Page { .. }) {
            // The size of a page is not known until other groups have sent it.
            ready!(cx.declare(response_memory(RANGES_PAGE_BYTES)));
        }
        let read = if is_divided { read_ranges } else { read_locally };
        begun(&mut reading, || read(cx, target.clone(), session, keys.clone(), at))?.poll(cx)
    }))
}

fn read_locally(
    cx: &mut Context<'_, '_>,
    Target { space, level }: Target,
    session: Option<Session>,
    keys: Keys,
    at: Option<Version>,
) -> Handled<Snapshot> {
    let deadline = cx.now + cx.config.request_timeout;
    let seen = session.map_or(Index::ZERO, |session| session.seen);
    let request = ReadRequest { space: space.id, level, keys, at, seen, deadline };
    let mut read = Read::new(cx.now, coordinator_of(cx.config.cluster), request);
    let mut barrier = None;
    let mut bytes = 0;
    Ok(Wait::new(move |cx| {
        loop {
            ready!(cx.declare(response_memory(bytes)));
            let progress =
                cx.without_waiting(|cx| read.poll(cx.now, cx.replica.applied(), cx.state().keyspaces()));
            match ready!(progress).map_err(|error| read_failure(&space, error))? {
                Progress::Confirm => {
                    ready!(cx.barrier(&mut barrier))?;
                    read.on_confirmed();
                }
                // The read itself explains a timeout.
                Progress::Wait { index, until, .. } => _ = ready!(catch_up(cx, index, until)),
                Progress::Done { pairs, index, version } => {
                    // Without room, the pairs are dropped, and read again later.
                    bytes = pairs.iter().map(size_of_pair).sum();
                    ready!(cx.declare(response_memory(bytes)));
                    return Poll::Ready(Ok(Snapshot {
                        pairs,
                        may_continue: false,
                        version,
                        token: session.map(|it| it.token(index)),
                    }));
                }
            }
        }
    }))
}

/// Reads across the groups. Unless the read is eventual, the leader takes a linearizable snapshot.
fn read_ranges(
    cx: &mut Context<'_, '_>,
    Target { space, level }: Target,
    session: Option<Session>,
    keys: Keys,
    at: Option<Version>,
) -> Handled<Snapshot> {
    let invalid = |_| bad_request(ErrorCode::Key, "the key or the prefix is not UTF-8: send text");
    let text = |bytes: Bytes| String::from_utf8(bytes.into()).map_err(invalid);
    let op = match keys {
        Keys::One(key) => KeyOp::Get { key: text(key)? },
        Keys::Page { since: Some(since), .. } => {
            // Other groups do not list their changes.
            return Err(read_failure(&space, ReadError::TooOld(since)).into());
        }
        Keys::Page { prefix, after, max, since: None } => {
            KeyOp::Scan { prefix: text(prefix)?, after: text(after)?, limit: max as u64 }
        }
    };
    let token = move |cx: &Context<'_, '_>| session.map(|it| it.token(cx.replica.applied()));
    let key = Bytes::from(op.key().to_owned());
    if level == Model::Eventual {
        let mut read = EventualRead::new(cx, Pager::new(space.id, &op));
        return Ok(Wait::new(move |cx| {
            let found = ready!(read.poll(cx))?;
            let version = cx.state().keyspaces().version();
            Poll::Ready(Ok(Snapshot::new(key.clone(), found, version, token(cx))))
        }));
    }

    cx.require_leader()?;
    cx.require_fresh_state()?;
    let request = requests::page(Transaction { at, ..transaction(cx, &space, vec![op]) });
    cx.coordinate(request).map(move |cx, response| {
        let ended = response?;
        if let Some(abort) = &ended.abort {
            return Err(range_failure(abort, at).into());
        }
        let found = ended.answers.into_iter().flat_map(|(_, found)| found).next().unwrap_or(Found::Missing);
        Ok(Snapshot::new(key, (found, ended.ttls), ended.version.unwrap_or_default(), token(cx)))
    })
}

fn transaction(cx: &Context<'_, '_>, space: &Keyspace, ops: Vec<KeyOp>) -> Transaction {
    let timeout = cx.config.request_timeout;
    let branches = vec![Branch { participant: space.name.clone(), work: Work::Keys(ops) }];
    Transaction { client: cx.client().to_string(), ..Transaction::new(branches, timeout) }
}

/// Opens the request's session, and creates the cluster's secret if this is the first one. An eventual read
/// must not need a quorum, so it has no session until then.
fn open_session(cx: &Context<'_, '_>, space: Keyspace, level: Model) -> Handled<Option<Session>> {
    if level == Model::Eventual && seal(cx).is_none() {
        return done(None);
    }
    let mut pending = None;
    Ok(Wait::new(move |cx| {
        let seal = ready!(ensure_seal(cx, &mut pending)).map_err(behind)?;
        let session = match Session::open(seal, space.id, session_token(cx)) {
            // The token may be from another group, which only served linearizable reads.
            Err(_) if space.model == Model::Linearizable && cx.state().keyspaces().membership().is_some() => {
                Session::open(seal, space.id, None)
            }
            opened => opened,
        };
        Poll::Ready(Ok(Some(session?)))
    }))
}

pub(super) fn size_of_pair((key, item): &(Bytes, Option<Item>)) -> usize {
    key.len() + item.as_ref().map_or(0, |item| item.value.len())
}

pub(super) fn entry(key: Bytes, item: Option<Item>) -> Entry {
    Entry {
        key: key.into(),
        ttl_ms: item.as_ref().and_then(|item| item.ttl).map(millis),
        value: Some(item.map(|item| Scalar::Text(item.value.into()))),
        ..Entry::default()
    }
}

/// An eventual read has no version, because it does not wait for transactions in doubt. These may still
/// commit below its version, and a condition on that version would miss them.
fn public_version(level: Model, version: Version) -> Option<String> {
    (level != Model::Eventual).then(|| version.to_string())
}

/// Returns the version of a page, and the last key of the previous one. All pages of a list have one version.
fn position(at: Option<Version>, list: &List) -> Result<(Option<Version>, Bytes), ApiError> {
    let Some(next) = list.after.clone() else { return Ok((at, list.start_after.clone())) };
    match <(Version, Bytes)>::from_bytes(next) {
        Ok((version, after)) if at.is_none_or(|at| at == version) => Ok((Some(version), after)),
        _ => Err(bad_request(
            ErrorCode::After,
            "`after` is invalid: send the field `next` of the previous response, with the same `at`",
        )),
    }
}

/// Returns the version that a read asks for.
fn requested_version(cx: &Context<'_, '_>, level: Model) -> Result<Option<Version>, ApiError> {
    if level == Model::Eventual && cx.query(&AT).is_some() {
        return Err(bad_request(
            ErrorCode::At,
            "an eventual read has no version: ask for sequential or linearizable",
        ));
    }
    cx.query(&AT).map(transactions::version).transpose()
}

pub(super) fn refuse_reserved(key: &[u8]) -> Result<(), ApiError> {
    let why = || "keys that begin with a zero byte are reserved: choose another key".to_owned();
    if key.first() == Some(&0) { Err(bad_request(ErrorCode::Key, why())) } else { Ok(()) }
}

fn read_failure(space: &Keyspace, error: ReadError) -> ApiError {
    let (status, code) = match error {
        ReadError::Session(error) => return error.into(),
        ReadError::Dropped => return keyspaces::unknown(&space.name),
        ReadError::Divided => (StatusCode::SERVICE_UNAVAILABLE, ErrorCode::Behind),
        ReadError::InDoubt(_) => (StatusCode::SERVICE_UNAVAILABLE, ErrorCode::InDoubt),
        ReadError::TooOld(_) => (StatusCode::GONE, ErrorCode::TooOld),
        ReadError::Storage(_) => (StatusCode::INTERNAL_SERVER_ERROR, ErrorCode::Storage),
    };
    ApiError::new(status, code, error.to_string())
}

/// Creates the error for an aborted write. `has_version` is true if it has a condition on a version.
fn aborted(abort: &Abort, has_version: bool) -> ApiError {
    let conflict = StatusCode::CONFLICT;
    let why = &abort.why;
    match abort.refusal() {
        Some(Refusal::Unexpected { name }) => {
            let key = name.escape_debug();
            let why = format!(
                "the value of `{key}` does not match \"if\", so nothing was written: read it, and try again"
            );
            ApiError::new(conflict, ErrorCode::Precondition, why)
        }
        Some(Refusal::Changed { name }) => {
            let key = name.escape_debug();
            let why =
                format!("`{key}` has changed since that version, so nothing was written: read it again");
            ApiError::new(conflict, ErrorCode::Precondition, why)
        }
        Some(Refusal::TooOld) if has_version => ApiError::new(
            StatusCode::GONE,
            ErrorCode::TooOld,
            format!("nothing was written ({why}): read the key again"),
        ),
        Some(Refusal::TooMuch) => {
            ApiError::new(conflict, ErrorCode::Refused, format!("nothing was written: {why}"))
                .at(Limit::Fixed.name())
        }
        _ if abort.should_retry() => {
            ApiError::new(conflict, ErrorCode::Locked, format!("nothing was written ({why}): try again"))
        }
        _ => ApiError::new(conflict, ErrorCode::Refused, format!("nothing was written: {why}")),
    }
}

fn range_failure(abort: &Abort, at: Option<Version>) -> ApiError {
    let why = &abort.why;
    match abort.refusal() {
        Some(Refusal::TooOld) if at.is_some() => {
            ApiError::new(StatusCode::GONE, ErrorCode::TooOld, format!("{why}: read again without it"))
        }
        Some(Refusal::Locked { .. }) => unavailable(ErrorCode::InDoubt, format!("{why}: try again")),
        _ => unavailable(ErrorCode::GroupUnavailable, format!("{why}: try again")),
    }
}
