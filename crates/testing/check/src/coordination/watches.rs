//! Completeness and order of watches.

use std::cmp::Reverse;
use std::collections::hash_map::Entry;
use std::collections::{HashMap, HashSet};

use super::log::{Event, Log};
use super::{lost_event, violation};
use crate::answer::Reason;

/// Changes of one revision, as the first client received them.
pub(super) struct Changes<'a> {
    pub(super) operation: usize,
    pub(super) events: Vec<Event<'a>>,
}

/// Revisions that a client received without a gap. A client that must skip compacted history begins a new
/// stretch.
struct Stretch<'a> {
    client: &'a str,
    from: u64,
    /// Next revision to receive.
    next: u64,
    /// Received revisions, with the operation of each.
    received: Vec<(u64, usize)>,
}

/// Everything that clients received.
pub(super) struct Seen<'a> {
    /// Changes of each revision.
    pub(super) changes: HashMap<u64, Changes<'a>>,
    stretches: Vec<Stretch<'a>>,
    /// Last stretch of each client.
    last: HashMap<&'a str, usize>,
}

impl Seen<'_> {
    /// Number of clients with a watch.
    pub(super) fn clients(&self) -> usize {
        self.last.len()
    }

    /// Returns all revisions that clients received, in order.
    pub(super) fn revisions(&self) -> Vec<u64> {
        let mut revisions: Vec<u64> = self.changes.keys().copied().collect();
        revisions.sort_unstable();
        revisions
    }

    /// Returns the revisions at which clients began to watch, if nobody received the revisions just before
    /// them.
    pub(super) fn gaps(&self) -> Vec<u64> {
        let mut ranges: Vec<(u64, u64)> =
            self.stretches.iter().map(|stretch| (stretch.from, stretch.next)).collect();
        ranges.sort_unstable();
        let mut gaps = Vec::new();
        let mut reached = 0;
        for (from, next) in ranges {
            if from > reached {
                gaps.push(from);
            }
            reached = reached.max(next);
        }
        gaps
    }

    /// Next revision that no client has received.
    pub(super) fn end(&self) -> u64 {
        self.stretches.iter().map(|stretch| stretch.next).max().unwrap_or(0)
    }
}

/// Collects what clients received. Fails if a client received changes twice, in another order, in parts or
/// not at all, or if two clients received different ones.
pub(super) fn received<'a>(log: &Log<'a>) -> Result<Seen<'a>, Reason> {
    let mut seen = Seen { changes: HashMap::new(), stretches: Vec::new(), last: HashMap::new() };
    // Clients whose next revisions were compacted.
    let mut behind: HashSet<&str> = HashSet::new();
    for watch in &log.watches {
        let client = log.client(watch.operation);
        let Some(responses) = &watch.responses else {
            behind.insert(client);
            continue;
        };
        let restarts = behind.remove(client);
        let at = match seen.last.get(client).copied() {
            Some(at) if !restarts => at,
            _ => {
                let from = watch.from;
                let received = Vec::new();
                seen.stretches.push(Stretch { client, from, next: from, received });
                seen.last.insert(client, seen.stretches.len() - 1);
                seen.stretches.len() - 1
            }
        };
        for together in responses.iter().flat_map(|response| response.chunk_by(is_together)) {
            take(log, &mut seen, at, watch.operation, together)?;
        }
    }
    all_received(log, &seen)?;
    Ok(seen)
}

fn is_together(a: &Event<'_>, b: &Event<'_>) -> bool {
    a.revision == b.revision
}

/// Handles the changes of one revision in one response.
fn take<'a>(
    log: &Log<'_>,
    seen: &mut Seen<'a>,
    at: usize,
    operation: usize,
    together: &[Event<'a>],
) -> Result<(), Reason> {
    let revision = together[0].revision;
    let stretch = &mut seen.stretches[at];
    let client = stretch.client;
    if revision < stretch.next {
        let Some((last, earlier)) = stretch.received.last().copied() else {
            let words =
                format!("{client} received revision {revision}, but watches from {} on.", stretch.from);
            return Err(violation("unexpected event", [operation], words));
        };
        let words = match last == revision {
            true => format!("{client} received revision {revision} twice, or in two parts."),
            false => format!("{client} received revision {revision} after revision {last}."),
        };
        return Err(violation("repeated or reordered event", [earlier, operation], words));
    }
    match seen.changes.entry(revision) {
        Entry::Vacant(entry) => {
            let mut keys = HashSet::new();
            if let Some(Event { key, .. }) = together.iter().find(|event| !keys.insert(event.key)) {
                let words = format!("{client} received two changes of {key} in revision {revision}.");
                return Err(violation("repeated or reordered event", [operation], words));
            }
            entry.insert(Changes { operation, events: together.to_vec() });
        }
        Entry::Occupied(entry) if entry.get().events != together => {
            let first = (entry.get().operation, &entry.get().events[..]);
            let second = (operation, together);
            for ((witness, all), (watch, some)) in [(first, second), (second, first)] {
                if let Some(event) = all.iter().find(|event| some.iter().all(|other| other.key != event.key))
                {
                    return Err(lost_event(log, event, witness, watch));
                }
            }
            let words = format!("{client} received other changes of revision {revision} than others.");
            return Err(violation("different events", [entry.get().operation, operation], words));
        }
        Entry::Occupied(_) => {}
    }
    stretch.received.push((revision, operation));
    stretch.next = revision.saturating_add(1);
    Ok(())
}

/// Checks that each client received all revisions that anybody knows, up to its last one.
fn all_received(log: &Log<'_>, seen: &Seen<'_>) -> Result<(), Reason> {
    let written = log.writes.iter().map(|write| write.revision);
    let mut known: Vec<u64> = seen.changes.keys().copied().chain(written).collect();
    known.sort_unstable();
    known.dedup();
    for stretch in &seen.stretches {
        let mut received = stretch.received.iter();
        let from = known.partition_point(|revision| *revision < stretch.from);
        for revision in known[from..].iter().take_while(|revision| **revision < stretch.next) {
            let Some((next, operation)) = received.next().filter(|(next, _)| next != revision) else {
                continue;
            };
            let words = format!("{} received revision {next}, but not revision {revision}.", stretch.client);
            let write = log.writes.iter().find(|write| write.revision == *revision);
            let witness = write.map_or_else(|| seen.changes[revision].operation, |write| write.operation);
            return Err(violation("lost event", [witness, *operation], words));
        }
    }
    Ok(())
}

/// Returns the reason why the watches are undecided. That is a client that never received its own last write,
/// a last write that nobody received, or the lack of any received change.
pub(super) fn unfinished(log: &Log<'_>, seen: &Seen<'_>) -> Option<String> {
    if seen.changes.is_empty() {
        return Some("no client received anything from a watch".to_owned());
    }
    let missed = log.writes.iter().filter_map(|write| {
        let client = log.client(write.operation);
        let next = seen.stretches[*seen.last.get(client)?].next;
        (write.revision >= next).then_some((Reverse(client), write.revision))
    });
    // The first of these clients by name, with its last write.
    if let Some((Reverse(client), last)) = missed.max() {
        return Some(format!(
            "{client} has not received revision {last}, its own last write. Was it disconnected?"
        ));
    }
    let last = log.writes.iter().map(|write| write.revision).max().filter(|last| *last >= seen.end())?;
    Some(format!("no client has received revision {last}, the last write"))
}
