//! Watchers by the keys that they watch, in an interval tree.

use std::collections::BTreeSet;
use std::mem;

use bytes::Bytes;
use rb_interval_map::{Interval, IntervalMap};

use super::{Watcher, WatcherId};
use crate::layout::Span;

#[derive(Debug, Default)]
pub(super) struct Index(IntervalMap<Point, BTreeSet<WatcherId>>);

/// An end of a range of keys.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Point {
    At(Bytes, Side),
    /// After all keys.
    End,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Side {
    Before,
    After,
}

impl Index {
    pub(super) fn insert(&mut self, watcher: &Watcher, id: WatcherId) {
        if let Some(interval) = interval_of(watcher) {
            self.0.entry(interval).or_insert(BTreeSet::new()).insert(id);
        }
    }

    pub(super) fn remove(&mut self, watcher: &Watcher, id: WatcherId) {
        if let Some(interval) = interval_of(watcher)
            && self.0.get_mut(&interval).is_some_and(|ids| ids.remove(&id) && ids.is_empty())
        {
            self.0.remove(&interval);
        }
    }

    /// Removes the watchers of a key, and passes them to `take`.
    pub(super) fn take_matching(&mut self, key: &Bytes, take: &mut dyn FnMut(WatcherId)) {
        let overlapping = self.0.find_all_overlap(&only(key));
        let matching: Vec<_> = overlapping.into_iter().map(|(interval, _)| interval.clone()).collect();
        matching.iter().filter_map(|interval| self.0.remove(interval)).flatten().for_each(take);
    }

    /// Removes all watchers and returns them.
    pub(super) fn take_all(&mut self) -> impl Iterator<Item = WatcherId> + use<> {
        mem::take(&mut self.0).into_iter().flat_map(|(_, ids)| ids)
    }
}

/// Returns `None` for an empty range.
fn interval_of(watcher: &Watcher) -> Option<Interval<Point>> {
    let start = Point::At(watcher.key.clone(), Side::Before);
    let end = match watcher.span() {
        Span::One(_) => Point::At(watcher.key.clone(), Side::After),
        Span::Between(..) => Point::At(watcher.range_end.clone(), Side::Before),
        Span::From(_) => Point::End,
    };
    (start < end).then(|| Interval::new(start, end))
}

fn only(key: &Bytes) -> Interval<Point> {
    Interval::new(Point::At(key.clone(), Side::Before), Point::At(key.clone(), Side::After))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::Cell;
    use std::cmp::Ordering;
    use std::collections::BTreeMap;
    use synod_protocols::Rng;

    thread_local!(static COMPARISONS: Cell<usize> = const { Cell::new(0) });

    /// A point that counts its comparisons.
    #[derive(Clone, Debug, PartialEq, Eq)]
    struct Counted(usize);

    impl Ord for Counted {
        fn cmp(&self, other: &Self) -> Ordering {
            COMPARISONS.set(COMPARISONS.get() + 1);
            self.0.cmp(&other.0)
        }
    }

    impl PartialOrd for Counted {
        fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
            Some(self.cmp(other))
        }
    }

    #[test]
    fn a_key_takes_exactly_the_watchers_of_its_ranges() {
        let mut rng = Rng::new(1);
        let mut key = || Bytes::from_iter((0..rng.below(4)).map(|_| rng.below(4) as u8));
        let mut index = Index::default();
        let mut all = BTreeMap::new();
        for watch in 0..20_000 {
            let id = WatcherId { stream: 1, watch };
            let watcher = Watcher {
                key: key(),
                range_end: key(),
                start: 1,
                has_puts: true,
                has_deletes: true,
                has_previous: false,
            };
            index.insert(&watcher, id);
            all.insert(id, watcher);
            if watch % 3 == 0 {
                let (id, watcher) = all.pop_first().expect("one was just added");
                index.remove(&watcher, id);
            }
            if watch % 20 == 0 {
                let changed = key();
                let mut taken = BTreeSet::new();
                index.take_matching(&changed, &mut |id| assert!(taken.insert(id)));
                let expected = all.extract_if(.., |_, watcher| watcher.span().contains(&changed));
                assert_eq!(taken, expected.map(|(id, _)| id).collect());
            }
        }
    }

    /// Not every library prunes its tree.
    #[test]
    fn a_hundred_times_as_many_ranges_at_most_double_the_comparisons_for_a_key() {
        let comparisons = |ranges: usize| {
            let mut tree = IntervalMap::new();
            (0..ranges).for_each(|i| _ = tree.insert(Interval::new(Counted(4 * i), Counted(4 * i + 2)), ()));
            COMPARISONS.set(0);
            for key in [0, 2 * ranges + 3, 4 * ranges] {
                assert!(tree.find_all_overlap(&Interval::new(Counted(key), Counted(key + 1))).len() <= 1);
            }
            COMPARISONS.get()
        };
        assert!(comparisons(100_000) <= 2 * comparisons(1_000));
    }
}
