//! Revisions as fencing tokens, and the holders of locks.

use std::collections::{HashMap, HashSet};

use serde_json::Value;

use super::log::{Event, Log, Write};
use super::watches::{Changes, Seen};
use super::{lost_event, violation};
use crate::answer::Reason;

/// A lock that a client has held.
pub(super) struct Held<'a> {
    pub(super) key: &'a str,
    /// Value of the key, which belongs to this holder alone.
    value: &'a str,
    pub(super) lease: &'a str,
    /// The `acquire` that created the key.
    pub(super) operation: usize,
    /// Fencing token: the revision at which the key was created.
    token: u64,
    /// Revision at which the key was deleted. `None` if nobody has observed that.
    pub(super) until: Option<u64>,
    /// True if a client may have deleted the key, so that its end proves nothing about the lease.
    pub(super) is_released: bool,
}

/// Checks that a write has a larger revision than all writes that returned before it was invoked, and that no
/// two writes have the same one.
pub(super) fn revisions_in_order(log: &Log<'_>) -> Result<(), Reason> {
    let mut unique: HashMap<u64, usize> = HashMap::new();
    let mut events: Vec<(u64, bool, u32)> = Vec::new();
    for (at, write) in (0..).zip(&log.writes) {
        if let Some(other) = unique.insert(write.revision, write.operation) {
            let words = format!("Two writes have the same revision {}.", write.revision);
            return Err(violation("duplicate revision", [other, write.operation], words));
        }
        let operation = &log.history.operations[write.operation];
        events.push((operation.invoked.order, false, at));
        events.extend(operation.returned.map(|moment| (moment.order, true, at)));
    }
    events.sort_unstable();
    // Of the writes that have returned, the one with the largest revision: now, and at each invocation.
    let mut latest: Option<&Write<'_>> = None;
    let mut before: Vec<Option<&Write<'_>>> = vec![None; log.writes.len()];
    for (_, returns, at) in events {
        let at = at as usize;
        let write = &log.writes[at];
        if !returns {
            before[at] = latest;
            continue;
        }
        if let Some(earlier) = before[at].filter(|earlier| earlier.revision > write.revision) {
            let words = format!(
                "A write has revision {}, but an earlier one already had revision {}.",
                write.revision, earlier.revision
            );
            return Err(violation("reordered revisions", [earlier.operation, write.operation], words));
        }
        if latest.is_none_or(|latest| latest.revision < write.revision) {
            latest = Some(write);
        }
    }
    Ok(())
}

/// Replays all changes that clients received. Returns all locks that were held. Fails if a revision has other
/// changes than its write made, or if a lock was acquired while another client held it.
pub(super) fn replay<'a>(log: &Log<'a>, seen: &Seen<'a>) -> Result<Vec<Held<'a>>, Reason> {
    let writes: HashMap<u64, usize> = log.writes.iter().map(|write| write.revision).zip(0..).collect();
    let mut gaps = seen.gaps().into_iter().peekable();
    let mut held: Vec<Held<'a>> = Vec::new();
    let mut present = Present::new();
    // Writes of unknown outcome that have taken effect.
    let mut applied: HashSet<usize> = HashSet::new();
    for revision in seen.revisions() {
        let changes = &seen.changes[&revision];
        while gaps.next_if(|gap| *gap <= revision).is_some() {
            // Nobody knows which keys were deleted in between.
            present.values().flatten().for_each(|at| held[*at].is_released = true);
            present.clear();
        }
        let write = writes.get(&revision).map(|at| &log.writes[*at]);
        match write {
            Some(write) if !has_made(&write.changes, &changes.events, &present) => {
                return Err(difference(log, write, changes, &present));
            }
            Some(_) => {}
            None => explain_unacknowledged(log, changes, &present, &mut applied)?,
        }
        for event in &changes.events {
            let before = present.remove(event.key);
            if event.value.is_null() {
                if let Some(Some(at)) = before {
                    let lock = &mut held[at];
                    lock.until = Some(revision);
                    lock.is_released = write.is_some()
                        || log.maybe_released.contains(lock.value)
                        || log.maybe_deleted.contains(lock.key);
                }
                continue;
            }
            let value = event.value.as_str().unwrap_or_default();
            let Some(acquire) = log.acquires.get(value).filter(|acquire| acquire.key == event.key) else {
                // A put detaches the key from its lease.
                before.flatten().into_iter().for_each(|at| held[at].is_released = true);
                present.insert(event.key, None);
                continue;
            };
            if let Some(Some(at)) = before {
                let first = log.client(held[at].operation);
                let second = log.client(acquire.operation);
                let words = format!(
                    "{second} acquired {} with token {revision} while {first} held it with token {}.",
                    event.key, held[at].token
                );
                return Err(violation("two lock holders", [held[at].operation, acquire.operation], words));
            }
            present.insert(event.key, Some(held.len()));
            held.push(Held {
                key: event.key,
                value,
                lease: acquire.lease,
                operation: acquire.operation,
                token: revision,
                until: None,
                is_released: false,
            });
        }
    }
    if gaps.next().is_some() {
        present.values().flatten().for_each(|at| held[*at].is_released = true);
    }
    Ok(held)
}

/// Keys that exist, with the index of their lock if they are one.
type Present<'a> = HashMap<&'a str, Option<usize>>;

/// True if the events are exactly the changes that a write has made. Their keys are distinct.
fn has_made(written: &HashMap<&str, &Value>, events: &[Event<'_>], present: &Present<'_>) -> bool {
    // The deletion of a missing key is no change.
    let is_change = |key: &str, value: &Value| !value.is_null() || present.contains_key(key);
    let expected = written.iter().filter(|(key, value)| is_change(key, value)).count();
    events.iter().all(|event| written.get(event.key) == Some(&event.value))
        && events.iter().filter(|event| is_change(event.key, event.value)).count() == expected
}

/// Describes events that are not the changes of their write.
fn difference(log: &Log<'_>, write: &Write<'_>, changes: &Changes<'_>, present: &Present<'_>) -> Reason {
    let revision = write.revision;
    let made = write.changes.iter().filter(|(key, value)| !value.is_null() || present.contains_key(*key));
    let lost = made.filter(|(key, _)| changes.events.iter().all(|event| event.key != **key));
    if let Some((key, value)) = lost.min_by_key(|(key, _)| **key) {
        return lost_event(log, &Event { revision, key, value }, write.operation, changes.operation);
    }
    let words = format!("A client received other changes of revision {revision} than were written.");
    violation("different events", [write.operation, changes.operation], words)
}

/// Checks a revision that no answer names. If it puts a value of a recorded client, it must be the whole of a
/// write of unknown outcome, which takes effect only once.
fn explain_unacknowledged(
    log: &Log<'_>,
    Changes { operation, events }: &Changes<'_>,
    present: &Present<'_>,
    applied: &mut HashSet<usize>,
) -> Result<(), Reason> {
    let Some(sources) = events.iter().find_map(|event| log.sources.get(&(event.key, event.value))) else {
        return Ok(());
    };
    let operations = &log.history.operations;
    let received = operations[*operation].returned.map_or(u64::MAX, |moment| moment.order);
    let mut fitting = sources.iter().filter(|source| {
        !applied.contains(&source.operation)
            && operations[source.operation].invoked.order < received
            && source.unknown.as_ref().is_some_and(|written| has_made(written, events, present))
    });
    let Some(source) = fitting.next() else {
        let words = format!(
            "A client received revision {}, whose write has failed, or has another revision or content.",
            events[0].revision
        );
        return Err(violation(
            "unexpected event",
            sources.iter().map(|source| source.operation).chain([*operation]),
            words,
        ));
    };
    // If different writes fit, each of them may be needed for a later revision.
    if fitting.all(|other| other.unknown == source.unknown) {
        applied.insert(source.operation);
    }
    Ok(())
}
