//! The buffer of recent changes, which all watchers share.

use std::collections::{BTreeSet, VecDeque};
use std::ops::Range;

use bytes::Bytes;

use super::{RECENT_BYTES_MAX, Watcher, revision_of};
use crate::history::{Batch, event_bytes};
use crate::layout::Span;
use crate::proto::mvccpb::Event;

/// Number of changes that show if a watcher should scan the buffer.
const SAMPLE: usize = 64;
/// Number of them that must be its own. Otherwise it searches for its keys.
const SAMPLE_MATCHES_MIN: usize = 8;

/// All changes from a revision on, in order. They are numbered from the beginning of the buffer's life.
#[derive(Debug, Default)]
pub(super) struct Recent {
    /// First revision.
    pub(super) from: i64,
    pub(super) bytes: usize,
    events: VecDeque<Event>,
    /// Number of the first change.
    first: usize,
    /// Keys and numbers of the changes in `indexed`. Most watchers keep up, so it is built on demand.
    by_key: BTreeSet<(Bytes, usize)>,
    indexed: Range<usize>,
}

impl Recent {
    /// Creates an empty buffer. Its first change has the revision `from` or a later one.
    pub(super) fn starting_at(from: i64) -> Recent {
        Recent { from, ..Recent::default() }
    }

    pub(super) fn push(&mut self, event: Event) {
        self.bytes += event_bytes(&event);
        self.events.push_back(event);
    }

    /// Drops the oldest revisions until the others fit.
    pub(super) fn trim(&mut self) {
        while let Some(event) =
            self.events.pop_front_if(|event| self.bytes > RECENT_BYTES_MAX || revision_of(event) < self.from)
        {
            self.bytes -= event_bytes(&event);
            self.from = revision_of(&event) + 1;
            if self.indexed.contains(&self.first) {
                self.by_key.remove(&(key_of(&event), self.first));
                self.indexed.start += 1;
            }
            self.first += 1;
        }
        if self.events.is_empty() {
            // One large revision has made it grow.
            self.events.shrink_to(SAMPLE);
        }
    }

    /// Returns a batch of a watcher's changes from a revision on. If more may follow, also returns the
    /// revision up to which they are complete.
    pub(super) fn changes(&mut self, watcher: &Watcher, from: i64) -> (Vec<Event>, Option<i64>) {
        let start = self.events.partition_point(|event| revision_of(event) < from);
        match self.search(watcher.span(), start) {
            Some(positions) => batch_of(watcher, positions.into_iter().map(|at| &self.events[at])),
            None => batch_of(watcher, self.events.range(start..)),
        }
    }

    /// Returns the positions of the changes of some keys from `start` on, unless a scan is faster.
    fn search(&mut self, span: Span<'_>, start: usize) -> Option<Vec<usize>> {
        let count = self.events.len() - start;
        let sample = self.events.range(start..).take(SAMPLE);
        if count <= SAMPLE || sample.filter(|event| is_in(span, event)).count() >= SAMPLE_MATCHES_MIN {
            return None;
        }

        self.index_from(self.first + start);
        let entries = self.by_key.range((Bytes::copy_from_slice(span.first()), 0)..);
        let mut numbers = entries.take_while(|(key, _)| span.contains(key)).map(|(_, number)| *number);
        let positions = numbers.by_ref().take(count).map(|number| number - self.first);
        let mut positions = Vec::from_iter(positions.filter(|at| *at >= start));
        positions.sort_unstable();
        numbers.next().is_none().then_some(positions)
    }

    fn index_from(&mut self, start: usize) {
        if self.indexed.end < start {
            self.by_key.clear();
            self.indexed = start..start;
        }
        let end = self.first + self.events.len();
        for number in (start..self.indexed.start).chain(self.indexed.end..end) {
            self.by_key.insert((key_of(&self.events[number - self.first]), number));
        }
        self.indexed = start.min(self.indexed.start)..end;
    }
}

fn batch_of<'a>(watcher: &Watcher, events: impl Iterator<Item = &'a Event>) -> (Vec<Event>, Option<i64>) {
    let mut batch = Batch::default();
    let mut last = 0;
    for event in events {
        let revision = revision_of(event);
        if revision != last && batch.is_full() {
            return (batch.events, Some(last));
        }
        last = revision;
        if watcher.wants(event) && is_in(watcher.span(), event) {
            batch.push(event.clone());
        }
    }
    (batch.events, None)
}

fn is_in(span: Span<'_>, event: &Event) -> bool {
    event.kv.as_ref().is_some_and(|kv| span.contains(&kv.key))
}

fn key_of(event: &Event) -> Bytes {
    event.kv.as_ref().map(|kv| kv.key.clone()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::mvccpb::KeyValue;
    use synod_protocols::Rng;

    #[test]
    fn a_search_finds_the_same_changes_as_a_scan() {
        let mut rng = Rng::new(1);
        let mut recent = Recent::default();
        let value = Bytes::from(vec![0; RECENT_BYTES_MAX / 500]);
        let mut searches = 0;
        for revision in 1..600 {
            for _ in 0..rng.between(1, 8) {
                let key = Bytes::from(vec![rng.below(100) as u8]);
                let kv =
                    KeyValue { key, value: value.clone(), mod_revision: revision, ..KeyValue::default() };
                recent.push(Event { kv: Some(kv), ..Event::default() });
            }
            recent.trim();
            if revision % 200 > 60 {
                continue;
            }

            let key = rng.between(1, 100) as u8;
            let watcher = Watcher {
                key: vec![key].into(),
                range_end: if rng.chance(1, 2) { vec![key + 5].into() } else { Bytes::new() },
                has_puts: true,
                ..Watcher::default()
            };
            let from = recent.from + rng.below((revision + 1 - recent.from) as u64) as i64;
            let scanned = batch_of(&watcher, recent.events.iter().filter(|it| revision_of(it) >= from));
            assert_eq!(recent.changes(&watcher, from), scanned);
            assert_eq!(recent.by_key.len(), recent.indexed.len());
            searches += usize::from(!recent.by_key.is_empty());
        }
        assert!(searches > 100 && recent.first > 1_000);
    }
}
