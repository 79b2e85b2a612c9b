//! Linearizability of a grow-only set with whole-set reads, in time almost linear in the size of the answers.
//!
//! Each value is added by one operation. Reads of a growing set are ordered by inclusion, and the additions
//! between two reads are exactly those of the values in which they differ. So the order is known up to
//! *groups*: equal reads, and the additions that they are the first to see.
//!
//! The history is linearizable if and only if two conditions hold. Each read is a subset of the next larger
//! one. No operation returned before an earlier one in this order was invoked. Within a group, additions
//! commute and come before the reads, and the reads are equal. Both are ordered by invocation.
//!
//! An addition of unknown outcome that no read saw is left out. One that a read saw took effect, and has no
//! return that could contradict the order. A successful addition that no read saw comes after all reads.

use std::collections::HashMap;

use super::sort_by_time;
use crate::model::{Entry, NEVER, Set, SetAnswer, SetOp, Shortcut};

/// Decides if a set is linearizable. Does not apply if there is a `remove` or `contains`, or if a value is
/// added twice.
pub(crate) fn decide(initial: &[String], entries: &[Entry<Set>]) -> Shortcut {
    let mut adds: HashMap<&str, u32> = HashMap::new();
    let mut reads: Vec<(u32, &[String])> = Vec::new();
    for (index, entry) in (0..).zip(entries) {
        match (&entry.op, &entry.answer) {
            (SetOp::Add(_), Some(SetAnswer::Was(Some(false)))) => return Shortcut::None,
            (SetOp::Add(value), _) => {
                if initial.binary_search(value).is_ok() || adds.insert(value, index).is_some() {
                    return Shortcut::None;
                }
            }
            (SetOp::Read(_), Some(SetAnswer::All(seen))) => reads.push((index, seen)),
            (SetOp::Read(_), _) => {}
            _ => return Shortcut::None,
        }
    }
    if reads.is_empty() {
        return Shortcut::None;
    }
    let mut by_length: Vec<u32> = (0..reads.len() as u32).collect();
    sort_by_time(&mut by_length, |at| reads[at as usize].1.len() as u64);
    let mut groups: Vec<Group<'_>> = vec![Group { seen: initial, adds: Vec::new(), reads: Vec::new() }];
    let lacks = |seen: &[String], value: &String| seen.binary_search(value).is_err();
    let mut group_of: HashMap<&str, usize> = HashMap::new();
    for (read, seen) in by_length.into_iter().map(|at| reads[at as usize]) {
        let last = groups.len() - 1;
        if let Some(missing) = groups[last].seen.iter().find(|value| lacks(seen, value)) {
            let other = seen.iter().find(|value| lacks(groups[last].seen, value));
            let values =
                [Some(missing), other].into_iter().flatten().filter_map(|value| adds.get(value.as_str()));
            let kept = values.chain(groups[last].reads.first()).chain([&read]);
            return contradiction(kept.copied());
        }
        if seen.len() > groups[last].seen.len() {
            let mut new = Vec::new();
            for value in seen.iter().filter(|value| lacks(groups[last].seen, value)) {
                let Some(add) = adds.get(value.as_str()) else { return Shortcut::Contradiction(vec![read]) };
                group_of.insert(value, groups.len());
                new.push(*add);
            }
            groups.push(Group { seen, adds: new, reads: Vec::new() });
        }
        groups.last_mut().expect("never empty").reads.push(read);
    }
    let unseen = adds
        .iter()
        .filter(|(value, index)| !group_of.contains_key(**value) && entries[**index as usize].ret != NEVER);
    let last = groups.last().expect("never empty").seen;
    let unseen = unseen.map(|(_, index)| *index).collect();
    groups.push(Group { seen: last, adds: unseen, reads: Vec::new() });
    order(entries, &groups)
}

/// Equal reads, and the additions that they are the first to see.
struct Group<'a> {
    /// Sorted.
    seen: &'a [String],
    adds: Vec<u32>,
    reads: Vec<u32>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Invocation {
    time: u64,
    index: u32,
    group: usize,
}

fn order(entries: &[Entry<Set>], groups: &[Group<'_>]) -> Shortcut {
    let mut order = Vec::with_capacity(entries.len());
    let mut latest: Option<Invocation> = None;
    for at in 0..groups.len() {
        for mut own in [groups[at].adds.clone(), groups[at].reads.clone()] {
            sort_by_time(&mut own, |index| entries[index as usize].invoke);
            let early =
                |index: &&u32| latest.is_some_and(|latest| entries[**index as usize].ret < latest.time);
            if let Some(index) = own.iter().find(early) {
                return out_of_order(groups, at, *index, latest.expect("compared above"));
            }
            if let Some(last) = own.last() {
                latest = latest.max(Some(Invocation {
                    time: entries[*last as usize].invoke,
                    index: *last,
                    group: at,
                }));
            }
            order.extend(own);
        }
    }
    Shortcut::Order(order)
}

/// Explains an operation `index` of a later group that returned before one of an earlier group was invoked.
/// The evidence includes a read of the earlier group and an addition that it lacks.
fn out_of_order(groups: &[Group<'_>], at: usize, index: u32, latest: Invocation) -> Shortcut {
    let Invocation { index: other, group: earlier, .. } = latest;
    let mut kept = vec![index, other];
    kept.extend(groups[earlier].reads.first());
    kept.extend(groups[at].reads.first());
    kept.extend(groups[earlier + 1..=at].iter().filter_map(|group| group.adds.first()));
    contradiction(kept.into_iter())
}

fn contradiction(kept: impl Iterator<Item = u32>) -> Shortcut {
    let mut kept: Vec<u32> = kept.collect();
    kept.sort_unstable();
    kept.dedup();
    Shortcut::Contradiction(kept)
}
