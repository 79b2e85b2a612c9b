//! A member's history, with access by zxid.

use super::record::Zxid;
use crate::epoch_log::EpochLog;
use crate::log::{Epoch, Index};

/// An entry's zxid consists of its epoch and its position. The first entry of an epoch is NEWLEADER, a no-op.
pub(super) type History = EpochLog<Epoch>;

impl Zxid {
    /// Returns the zxid at `index`, if it is between the history's base and its last entry.
    pub(super) fn at(index: Index, history: &History) -> Option<Zxid> {
        history.epoch_at(index).map(|epoch| Zxid { epoch, counter: index })
    }

    /// Returns the zxid before the first entry, which is the last one that the snapshot covers.
    pub(super) fn base_of(history: &History) -> Zxid {
        Zxid { epoch: history.base_epoch(), counter: history.base() }
    }

    /// Returns the last zxid of a history.
    pub(super) fn last_of(history: &History) -> Zxid {
        Zxid { epoch: history.last_epoch(), counter: history.last() }
    }

    /// True if the history contains this zxid, or its snapshot ends with it.
    pub(super) fn is_in(self, history: &History) -> bool {
        history.epoch_at(self.counter) == Some(self.epoch)
    }

    /// Returns the largest zxid in a history that is not above this one; the base if there is none.
    pub(super) fn floor_in(self, history: &History) -> Zxid {
        let (end, epoch) = history.last_not_above(history.last(), self.epoch);
        if epoch != self.epoch || end <= self.counter {
            return Zxid { epoch, counter: end };
        }
        if self.is_in(history) {
            return self;
        }
        // This zxid's epoch begins later in the history.
        let (end, epoch) = match self.epoch.0.checked_sub(1) {
            Some(before) => history.last_not_above(end, Epoch(before)),
            None => (history.base(), history.base_epoch()),
        };
        Zxid { epoch, counter: end }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::{Entry, Payload};

    fn history(epochs: &[u64]) -> History {
        let mut history = History::after(Index::ZERO, Epoch(0));
        for &epoch in epochs {
            history.push(Entry { epoch: Epoch(epoch), payload: Payload::Noop });
        }
        history
    }

    fn zxid(epoch: u64, counter: u64) -> Zxid {
        Zxid { epoch: Epoch(epoch), counter: Index(counter) }
    }

    #[test]
    fn the_largest_zxid_not_above_another() {
        let history = history(&[1, 1, 2, 5, 5]);
        for (asked, found) in [
            (zxid(9, 1), zxid(5, 5)),
            (zxid(5, 9), zxid(5, 5)),
            (zxid(5, 4), zxid(5, 4)),
            (zxid(5, 2), zxid(2, 3)),
            (zxid(4, 9), zxid(2, 3)),
            (zxid(1, 9), zxid(1, 2)),
            (zxid(0, 9), zxid(0, 0)),
        ] {
            assert_eq!(asked.floor_in(&history), found, "{asked}");
        }
    }

    #[test]
    fn zxids_after_a_snapshot_are_found_as_before() {
        for base in 1..=5 {
            let mut compacted = history(&[1, 1, 2, 5, 5]);
            let whole = compacted.clone();
            compacted.compact(Index(base), whole.epoch_at(Index(base)).expect("it is there"));
            assert_eq!(Zxid::last_of(&compacted), Zxid::last_of(&whole));
            assert_eq!(Zxid::at(Index(base - 1), &compacted), None);
            for index in base..=5 {
                let zxid = Zxid::at(Index(index), &whole).expect("it is there");
                assert_eq!(zxid.floor_in(&compacted), zxid);
                let first_of_epoch = Zxid { counter: Index::ZERO, ..zxid };
                let expected = first_of_epoch.floor_in(&whole).max(Zxid::base_of(&compacted));
                assert_eq!(first_of_epoch.floor_in(&compacted), expected, "{base}: {index}");
            }
        }
    }
}
