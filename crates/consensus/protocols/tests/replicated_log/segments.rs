//! The segments of a member's log, and the record that holds each position.

use std::collections::BTreeMap;
use synod_protocols::log::{Index, ReplicatedLog};

/// An index of the records on a disk. A lost record stays in its place as `None`.
#[derive(Clone, Default)]
pub struct Segments {
    /// First record of each segment except the first, which begins at 0.
    begins: Vec<usize>,
    /// For each position of the log, the record that holds it.
    holders: BTreeMap<Index, usize>,
    was_damaged: bool,
}

impl Segments {
    /// Loses records, counted from 1. One more than the last loses the end of the log.
    pub fn lose<R>(&mut self, disk: &mut Vec<Option<R>>, positions: &[usize]) {
        self.was_damaged = true;
        for position in positions.iter().map(|position| position - 1) {
            if position == disk.len() {
                disk.push(None);
            } else {
                disk[position] = None;
                self.holders.retain(|_, record| *record != position);
            }
        }
    }

    /// Marks the removed segments at the beginning as lost, because the state that covered them is lost.
    pub fn lose_beginning<R>(&mut self, disk: &mut Vec<Option<R>>) {
        self.was_damaged = true;
        disk.insert(0, None);
        self.begins.iter_mut().for_each(|begin| *begin += 1);
        self.holders.values_mut().for_each(|record| *record += 1);
    }

    /// True if the disk ever lost a record.
    pub fn was_damaged(&self) -> bool {
        self.was_damaged
    }

    /// True if a record holds this position.
    pub fn holds(&self, index: Index) -> bool {
        self.holders.contains_key(&index)
    }

    /// Adds the records from `first` on. `snapshot` is the last position that the state machine covers.
    pub fn written<P: ReplicatedLog>(&mut self, disk: &[Option<P::Record>], first: usize, snapshot: Index) {
        for (position, record) in disk.iter().enumerate().skip(first) {
            let Some((first, last)) = record.as_ref().and_then(P::span) else { continue };
            // In a damaged log the records before may be lost, which is allowed.
            let follows = first <= snapshot.next()
                || self.holds(first.previous())
                || self.was_damaged && disk.iter().any(Option::is_none);
            assert!(follows, "a record for {first} leaves a gap after the snapshot at {snapshot}");
            drop(self.holders.split_off(&first));
            self.holders.extend((first.0..=last.0).map(|index| (Index(index), position)));
        }
    }

    /// Begins a segment with the record at this position.
    pub fn begin(&mut self, position: usize) {
        self.begins.push(position);
    }

    /// Removes the oldest segments that hold nothing after `index`, but never the last one.
    pub fn remove<P: ReplicatedLog>(&mut self, disk: &mut Vec<Option<P::Record>>, index: Index) {
        while let Some(end) = self.begins.first().copied() {
            let is_needed = |record: &Option<P::Record>| {
                record.as_ref().and_then(P::span).is_some_and(|(_, last)| last > index)
            };
            if disk[..end].iter().any(is_needed) {
                return;
            }
            disk.drain(..end);
            self.begins.remove(0);
            self.begins.iter_mut().for_each(|begin| *begin -= end);
            let holders = std::mem::take(&mut self.holders).into_iter();
            self.holders =
                holders.filter_map(|(index, record)| Some((index, record.checked_sub(end)?))).collect();
        }
    }

    /// Returns the records that hold `from..=to`, or a first part of them.
    pub fn read<R: Clone>(
        &self,
        disk: &[Option<R>],
        (from, to): (Index, Index),
        bytes_max: usize,
        size: impl Fn(&R) -> usize,
    ) -> Vec<R> {
        let mut records = Vec::new();
        let mut bytes = 0;
        let mut previous = None;
        let mut next = from;
        for (index, holder) in self.holders.range(from..=to.max(from)) {
            if *index != next {
                break;
            }
            next = next.next();
            if previous == Some(*holder) {
                continue;
            }
            previous = Some(*holder);
            let Some(record) = &disk[*holder] else { break };
            bytes += size(record);
            if !records.is_empty() && bytes > bytes_max {
                break;
            }
            records.push(record.clone());
        }
        records
    }
}
