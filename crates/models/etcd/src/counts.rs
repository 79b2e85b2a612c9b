//! Counts of the keys in ranges that clients read page by page.
//!
//! Each page has the number of all remaining keys. Counting them for each page would take quadratic time. But
//! the keys of a revision never change. So the first page leaves *marks*: some of the keys, each with its
//! position. A later page of the same revision counts only up to the next mark. That also works if a client
//! repeats a page, or spreads its pages over the members, as Kubernetes does.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;

/// Maximum memory of one range's marks, in bytes. Beyond it, every second one is dropped.
const MARKS_BYTES_MAX: usize = 2 << 20;
/// Maximum memory of all marks, in bytes. Beyond it, the least recently used range is dropped.
const CACHE_BYTES_MAX: usize = 16 << 20;
/// Maximum number of ranges with marks. Beyond it, the least recently used one is dropped.
const RANGES_MAX: usize = 256;

/// The marks of recently paged ranges, least recently used first.
#[derive(Clone, Debug, Default)]
pub(crate) struct CountCache(VecDeque<Arc<Marks>>);

/// Counts the keys of a range, which it is given in order.
pub(crate) struct Counter {
    visited: usize,
    method: Method,
}

enum Method {
    /// Counts all keys, and marks every `spacing`-th.
    Marking {
        marks: Marks,
        spacing: usize,
    },
    /// Counts up to the mark at this place.
    Seeking(Arc<Marks>, usize),
    Known(usize),
}

#[derive(Debug, Default)]
struct Marks {
    revision: i64,
    first: Vec<u8>,
    range_end: Vec<u8>,
    /// Keys in order, each with the number of the range's keys before it.
    keys: Vec<(Vec<u8>, usize)>,
    /// Number of all keys.
    count: usize,
    /// Memory of `keys`, in bytes.
    bytes: usize,
}

impl CountCache {
    /// Begins to count a range at a revision. New marks are `spacing` keys apart, at least one.
    pub(crate) fn counter(
        &mut self,
        first: &[u8],
        range_end: &[u8],
        revision: i64,
        spacing: usize,
    ) -> Counter {
        let covers = |marks: &Arc<Marks>| {
            marks.revision == revision && marks.range_end == range_end && *marks.first <= *first
        };
        let method = match self.0.iter().rposition(covers).and_then(|place| self.0.remove(place)) {
            Some(marks) => {
                self.0.push_back(Arc::clone(&marks));
                let next = marks.keys.partition_point(|(key, _)| **key < *first);
                Method::Seeking(marks, next)
            }
            None => {
                let marks =
                    Marks { revision, first: first.into(), range_end: range_end.into(), ..Marks::default() };
                Method::Marking { marks, spacing: spacing.max(1) }
            }
        };
        Counter { visited: 0, method }
    }

    /// Keeps the marks of a counter that has seen its whole range.
    pub(crate) fn keep(&mut self, Counter { visited, method }: Counter) {
        let Method::Marking { marks, .. } = method else { return };
        if marks.keys.is_empty() {
            return;
        }
        self.0.push_back(Arc::new(Marks { count: visited, ..marks }));
        let bytes = |marks: &Arc<Marks>| marks.bytes + marks.first.len() + marks.range_end.len();
        while self.0.len() > RANGES_MAX || self.0.iter().map(bytes).sum::<usize>() > CACHE_BYTES_MAX {
            self.0.pop_front();
        }
    }
}

impl Counter {
    /// Returns the counter of a range whose number of keys is known.
    pub(crate) fn known(count: usize) -> Counter {
        Counter { visited: 0, method: Method::Known(count) }
    }

    /// Counts the key of `entry`, a map key of the table of current values.
    pub(crate) fn visit(&mut self, entry: &Bytes) {
        let key = &entry[1..];
        match &mut self.method {
            Method::Marking { marks, spacing }
                if self.visited > 0 && self.visited.is_multiple_of(*spacing) =>
            {
                marks.keys.push((key.into(), self.visited));
                marks.bytes += mark_bytes(key);
                if marks.bytes > MARKS_BYTES_MAX {
                    *spacing *= 2;
                    marks.keys.retain(|(_, before)| before.is_multiple_of(*spacing));
                    marks.bytes = marks.keys.iter().map(|(key, _)| mark_bytes(key)).sum();
                }
            }
            Method::Seeking(marks, next) => {
                if let Some((_, before)) = marks.keys.get(*next).filter(|(mark, _)| mark == key) {
                    self.method = Method::Known(self.visited + marks.count - before);
                }
            }
            Method::Marking { .. } | Method::Known(_) => {}
        }
        self.visited += 1;
    }

    /// True if the count is known without the remaining keys.
    pub(crate) fn is_complete(&self) -> bool {
        matches!(self.method, Method::Known(_))
    }

    /// True if the range has marks, or needs none.
    pub(crate) fn has_marks(&self) -> bool {
        !matches!(self.method, Method::Marking { .. })
    }

    /// Returns the number of keys, once it is complete or has seen all of them.
    pub(crate) fn count(&self) -> usize {
        if let Method::Known(count) = self.method { count } else { self.visited }
    }
}

fn mark_bytes(key: &[u8]) -> usize {
    size_of::<(Vec<u8>, usize)>() + key.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn marks_of_long_keys_are_thinned_out_and_still_give_the_count() {
        let entry = |i: usize| Bytes::from(format!("c{i:04}{}", "x".repeat(10_000)));
        let mut cache = CountCache::default();
        for revision in 0..20 {
            let mut counter = cache.counter(b"0", b"z", revision, 1);
            (0..1_000).for_each(|i| counter.visit(&entry(i)));
            cache.keep(counter);
        }
        assert!(cache.0.iter().map(|marks| marks.bytes).sum::<usize>() <= CACHE_BYTES_MAX);
        assert!(!cache.counter(b"0301", b"z", 0, 1).has_marks(), "the oldest range was dropped");
        let mut counter = cache.counter(b"0301", b"z", 19, 1);
        (301..310).for_each(|i| counter.visit(&entry(i)));
        assert_eq!((counter.is_complete(), counter.count()), (true, 699));
    }
}
