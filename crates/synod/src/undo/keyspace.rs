//! Keyspaces on the log, through their ordinary routes, which also serve the ranges of other groups.
//!
//! Each write has a condition, and a batch whose condition fails is split in halves. Each batch has an
//! idempotency key that follows from its place in the plan. So a repeated step gets the same outcomes again,
//! and writes nothing twice.

use super::target::{PAUSE, Target, Visit};
use crate::common::api::{self, Error, ErrorCode, Request, segment};
use crate::common::failure::{Done, Failure};
use bytes::Bytes;
use http::Method;
use std::ops::{ControlFlow, Range};
use std::time::Instant;
use synod_api::Text;
use synod_api::keyspaces::{Batch, Condition, KeyPage, Write, Written};
use synod_api::undo::{UndoCreated, UndoCreations};
use synod_protocols::Wire;
use synod_server::undo::{Found, Item};

/// Number of writes in a batch. It is the default of `txn-ops-max`, and a batch is split if that is lower.
const BATCH_WRITES: usize = 128;
/// Maximum size of a value that a condition repeats, in bytes. For a larger one it names a version, which
/// expires.
const CONDITION_BYTES_MAX: usize = 4 << 10;

/// The value that a comparison has found, or else its version.
type Stamp = Result<Bytes, String>;

/// Returns the current version.
pub fn version(target: &Target, name: &str) -> Result<Option<u64>, Error> {
    Ok(list(target, name, "limit=1")?.version.and_then(|version| version.parse().ok()))
}

/// Returns the last version before a time.
pub fn version_before(target: &Target, name: &str, before_ms: u64) -> Result<u64, Error> {
    // A version is the time of its change in microseconds, and a read cannot name one after the last change.
    Ok((before_ms * 1_000 - 1).min(version(target, name)?.unwrap_or(u64::MAX)))
}

/// Visits the keys as they were at a version.
pub fn visit_version(target: &Target, name: &str, version: u64, visit: Visit<'_>) -> Done {
    let visited = visit_pages(target, name, &format!("at={version}"), &mut |item, _| visit(item));
    visited.map_err(|error| match error.code() {
        Some(ErrorCode::TooOld) => {
            Failure::No("That state has just expired. Use a backup with --from FILE.".into())
        }
        _ => error.into(),
    })
}

/// Compares items in ascending order, by listing the current keys up to the last of them.
pub fn compare(target: &Target, name: &str, items: &[Item]) -> Result<Vec<Found>, Error> {
    let absent = |item: &Item| match item {
        Item::Keyspace { ttl_ms: Some(0), .. } => Found::Ended,
        _ => Found::Missing,
    };
    let mut found = Vec::from_iter(items.iter().map(absent));
    let mut note = |current: Item, version: &str| {
        let place = items.binary_search_by(|item| item.key().cmp(current.key()));
        if let (Ok(place), Item::Keyspace { value, .. }) = (place, current) {
            let is_small = value.len() <= CONDITION_BYTES_MAX;
            if matches!(&items[place], Item::Keyspace { value: saved, .. } if *saved == value) {
                found[place] = Found::Same;
            } else if found[place] == Found::Missing {
                let stamp: Stamp = if is_small { Ok(value) } else { Err(version.to_owned()) };
                found[place] = Found::Different { stamp: stamp.to_bytes() };
            }
        }
        if place.unwrap_or_else(|next| next) < items.len() {
            ControlFlow::Continue(())
        } else {
            ControlFlow::Break(())
        }
    };

    // A list can only begin after a key, so the first one is read alone.
    let first = segment(items[0].key());
    let page: KeyPage = target.call(&request(Method::GET, name, &format!("keys?prefix={first}&limit=1")))?;
    let _ = visit_page(page, &mut note);
    visit_pages(target, name, &format!("start-after={first}"), &mut note)?;
    Ok(found)
}

/// Returns for each item if a client has created its key after a version.
pub fn created_since(target: &Target, name: &str, version: u64, items: &[Item]) -> Result<Vec<bool>, Error> {
    let keys = items.iter().map(|item| Text::from(item.key().to_vec())).collect();
    let body = UndoCreations { keyspace: name.to_owned(), since: version.to_string(), keys };
    let UndoCreated { created } = target.call(&api::request(Method::POST, "/v1/undo/creations", &body))?;
    Ok(created)
}

/// Writes the changes of the step with this id. `compared` is the version before their comparison. Returns
/// the number of written keys.
pub fn write(
    target: &Target,
    name: &str,
    (step, compared): (&str, Option<u64>),
    changes: &[(Item, Found)],
) -> Result<u64, Error> {
    let writes = Vec::from_iter(changes.iter().filter_map(conditional_write));
    let starts = (0..writes.len()).step_by(BATCH_WRITES).rev();
    let mut batches: Vec<Range<usize>> =
        starts.map(|start| start..writes.len().min(start + BATCH_WRITES)).collect();
    let mut written = 0;
    while let Some(batch) = batches.pop() {
        let id = format!("{step}-{}-{}", batch.start, batch.end);
        let Err(error) = write_if_unchanged(target, name, (&id, compared), &writes[batch.clone()]) else {
            written += batch.len() as u64;
            continue;
        };
        match error.code() {
            Some(ErrorCode::Precondition | ErrorCode::TooOld | ErrorCode::TooLarge) if batch.len() > 1 => {
                let middle = batch.start.midpoint(batch.end);
                batches.extend([middle..batch.end, batch.start..middle]);
            }
            Some(ErrorCode::Precondition | ErrorCode::TooOld) => {}
            _ => return Err(error),
        }
    }
    Ok(written)
}

fn conditional_write((item, found): &(Item, Found)) -> Option<Write> {
    let Item::Keyspace { key, value, ttl_ms } = item.clone() else { return None };
    let write = Write { key: Some(Text(key)), ttl_ms, ..Write::put(value) };
    let Found::Different { stamp } = found else {
        return Some(Write { condition: Some(Condition { value: None }), ..write });
    };
    Some(match Stamp::from_bytes(stamp.clone()).ok()? {
        Ok(value) => Write { condition: Some(Condition { value: Some(Text(value)) }), ..write },
        Err(version) => Write { unchanged_since: Some(version), ..write },
    })
}

/// Writes a batch. A missing key must also be unchanged since the comparison, for as long as the history can
/// tell, because a client may have written and deleted it since.
fn write_if_unchanged(
    target: &Target,
    name: &str,
    (id, compared): (&str, Option<u64>),
    writes: &[Write],
) -> Result<Written, Error> {
    let unchanged = |write: &Write| match (&write.condition, compared) {
        (Some(Condition { value: None }), Some(version)) => {
            Write { unchanged_since: Some(version.to_string()), ..write.clone() }
        }
        _ => write.clone(),
    };
    match write_batch(target, name, id, writes.iter().map(unchanged).collect()) {
        Err(error) if error.code() == Some(ErrorCode::TooOld) => {
            write_batch(target, name, &format!("{id}-late"), writes.to_vec())
        }
        result => result,
    }
}

/// Repeats a batch while transactions lock its keys. That is an outcome too, so each attempt has its own key.
fn write_batch(target: &Target, name: &str, id: &str, writes: Vec<Write>) -> Result<Written, Error> {
    let batch = request(Method::POST, name, "batch").json(&Batch { writes });
    let until = target.deadline();
    let mut attempt = 0;
    loop {
        match target.call(&batch.clone().idempotency_key(&format!("{id}-{attempt}"))) {
            Err(error) if error.code() == Some(ErrorCode::Locked) && Instant::now() < until => {}
            result => return result,
        }
        std::thread::sleep(PAUSE);
        attempt += 1;
    }
}

/// Visits the keys of a list with its version. `first` is the query of the first page.
fn visit_pages(
    target: &Target,
    name: &str,
    first: &str,
    visit: &mut dyn FnMut(Item, &str) -> ControlFlow<()>,
) -> Result<(), Error> {
    let mut query = Some(first.to_owned());
    while let Some(position) = query.take() {
        let page = list(target, name, &format!("limit=512&{position}"))?;
        query = page.next.as_ref().filter(|_| page.more).map(|next| format!("after={}", segment(next)));
        if visit_page(page, visit).is_break() {
            break;
        }
    }
    Ok(())
}

fn visit_page(page: KeyPage, visit: &mut dyn FnMut(Item, &str) -> ControlFlow<()>) -> ControlFlow<()> {
    let version = page.version.unwrap_or_default();
    page.keys.into_iter().try_for_each(|entry| {
        let value = entry.text().map(|text| text.0.clone()).unwrap_or_default();
        visit(Item::Keyspace { key: entry.key.0, value, ttl_ms: entry.ttl_ms }, &version)
    })
}

fn list(target: &Target, name: &str, query: &str) -> Result<KeyPage, Error> {
    target.call(&request(Method::GET, name, &format!("keys?prefix={}&{query}", segment(&target.prefix))))
}

fn request(method: Method, name: &str, rest: &str) -> Request {
    Request::new(method, format!("/v1/keyspaces/{}/{rest}", segment(name)))
}
