//! Current numbers of keys in large ranges that were counted before.
//!
//! Clients count the same few ranges again and again: Kubernetes does for its metrics, and for the first page
//! of each list. So a member counts a large range once, and from then on follows the keys that come and go in
//! it.

use crate::layout::Span;

/// Maximum number of ranges, because each creation and deletion of a key visits all. Beyond it, the least
/// recently used one is dropped.
const RANGES_MAX: usize = 32;

#[derive(Clone, Debug, Default)]
pub(crate) struct Totals {
    /// Least recently used first.
    ranges: Vec<Total>,
    last_id: u64,
}

/// A count in progress.
#[derive(Clone, Copy)]
pub(crate) struct Counting {
    id: u64,
    /// [`Total::growth`] at the revision that is counted.
    growth: i64,
}

#[derive(Clone, Debug)]
struct Total {
    id: u64,
    first: Vec<u8>,
    range_end: Vec<u8>,
    /// Number of keys when the range was added. `None` until a count has finished.
    initial: Option<i64>,
    /// Number of keys that were created since then, minus those that were deleted.
    growth: i64,
}

impl Totals {
    /// Returns the current number of keys in a range, if it is known.
    pub(crate) fn get(&mut self, first: &[u8], range_end: &[u8]) -> Option<usize> {
        let total = self.touch(first, range_end)?;
        usize::try_from(total.initial? + total.growth).ok()
    }

    /// Begins to follow a range whose current revision is being counted.
    pub(crate) fn begin(&mut self, first: &[u8], range_end: &[u8]) -> Counting {
        if let Some(total) = self.touch(first, range_end) {
            return Counting { id: total.id, growth: total.growth };
        }
        if self.ranges.len() == RANGES_MAX {
            self.ranges.remove(0);
        }
        self.last_id += 1;
        let id = self.last_id;
        self.ranges.push(Total {
            id,
            first: first.into(),
            range_end: range_end.into(),
            initial: None,
            growth: 0,
        });
        Counting { id, growth: 0 }
    }

    pub(crate) fn finish(&mut self, counting: Counting, count: usize) {
        if let Some(total) = self.ranges.iter_mut().find(|total| total.id == counting.id) {
            total.initial = Some(count as i64 - counting.growth);
        }
    }

    /// Records the creation of a key with 1, and its deletion with -1.
    pub(crate) fn add(&mut self, key: &[u8], change: i64) {
        for total in &mut self.ranges {
            if Span::new(&total.first, &total.range_end).contains(key) {
                total.growth += change;
            }
        }
    }

    /// Forgets all ranges, because keys have changed in another way.
    pub(crate) fn clear(&mut self) {
        self.ranges.clear();
    }

    fn touch(&mut self, first: &[u8], range_end: &[u8]) -> Option<&Total> {
        let place =
            self.ranges.iter().position(|total| total.first == first && total.range_end == range_end)?;
        self.ranges[place..].rotate_left(1);
        self.ranges.last()
    }
}
