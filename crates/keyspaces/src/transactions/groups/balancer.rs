//! The balancer: a function from sizes and loads to the next change of the layout.
//!
//! A range's *weight* has two components: its share of all bytes, and its share of all operations. The
//! balancer lowers the sum of the squares of the groups' weights. Each move lowers it by a minimum, so moves
//! stop while the measurements stay the same. A range that would overshoot is split first.

use super::Usage;
use crate::{Change, GroupId, GroupState, Layout, RANGES_MAX, Range};
use std::collections::BTreeSet;

/// Total size below which sizes do not matter, in bytes.
const BYTES_MIN: u64 = 1 << 20;

/// Total load below which loads do not matter, in operations per second.
const LOAD_MIN: u64 = 100;

/// Weight of all load, relative to that of all bytes. Load is noisy.
const LOAD_WEIGHT: f64 = 0.5;

/// Difference between two groups that is tolerated, as a part of an even share.
const TOLERANCE: f64 = 0.3;

/// Weight below which a range is not worth a move, as a part of an even share.
const WEIGHT_MIN: f64 = 0.01;

/// A range moves as a whole if at least this part of it should move.
const PART_MIN: f64 = 0.7;

type Weight = [f64; 2];

/// Returns the next change. `usage` has the ranges that are measured, `targets` the groups that can take
/// one now, and `is_movable` is false for ranges that must stay.
pub(crate) fn next_change(
    layout: &Layout,
    usage: &[&Usage],
    targets: &[GroupId],
    is_movable: impl Fn(&Range) -> bool,
) -> Option<Change> {
    let usage: Vec<_> =
        layout.ranges.iter().map(|range| usage.iter().copied().find(|it| it.span == range.span)).collect();
    let weights = weights(&usage);
    let of_group = |group: GroupId| {
        let own = layout.ranges.iter().zip(&weights).filter(|(range, _)| range.group == group);
        own.fold([0.0; 2], |sum, (_, weight)| [sum[0] + weight[0], sum[1] + weight[1]])
    };
    let targets: Vec<(GroupId, Weight)> = targets.iter().map(|group| (*group, of_group(*group))).collect();
    let ranges = || layout.ranges.iter().enumerate().filter(|(_, range)| is_movable(range));
    let move_to =
        |range: &Range, to| Change::Move { space: range.span.space, key: range.span.start.clone(), to };

    let drains = |range: &Range| layout.group(range.group).is_some_and(|it| it.state == GroupState::Draining);
    if let Some((_, range)) = ranges().find(|(_, range)| drains(range)) {
        let (to, _) =
            targets.iter().min_by(|(_, one), (_, other)| dot(*one, *one).total_cmp(&dot(*other, *other)))?;
        return Some(move_to(range, *to));
    }
    // A silent group is left out, with its ranges.
    if !layout.is_balancing || ranges().any(|(place, _)| usage[place].is_none()) {
        return None;
    }
    let groups: BTreeSet<_> = ranges().map(|(_, it)| it.group).chain(targets.iter().map(|it| it.0)).collect();
    let share = 1.0 / groups.len().max(1) as f64;
    let mut best = None;
    for (place, range) in ranges() {
        let weight = weights[place];
        let from = of_group(range.group);
        let square = dot(weight, weight);
        for (to, target) in targets.iter().filter(|_| square.sqrt() > WEIGHT_MIN * share) {
            let excess = dot(weight, from) - dot(weight, *target);
            let middle = usage[place].and_then(|it| it.middle.clone()).filter(|_| usage.len() < RANGES_MAX);
            let (rank, change) = match middle {
                _ if excess / square.sqrt() <= TOLERANCE * share => continue,
                _ if excess / (2.0 * square) >= PART_MIN => ((true, excess - square), move_to(range, *to)),
                Some(key) => ((false, excess), Change::Split { space: range.span.space, key }),
                None => continue,
            };
            best = best.filter(|(highest, _)| *highest >= rank).or(Some((rank, change)));
        }
    }
    best.map(|(_, change)| change).or_else(|| merge(layout, &weights, share, &groups))
}

/// Makes room for splits, by merging two light neighbours. Few ranges are left as the operator has made them.
fn merge(layout: &Layout, weights: &[Weight], share: f64, groups: &BTreeSet<GroupId>) -> Option<Change> {
    let is_light = |weight: &Weight| dot(*weight, *weight).sqrt() < TOLERANCE * share / 4.0;
    let (pair, _) = layout.ranges.windows(2).zip(weights.windows(2)).find(|(pair, weights)| {
        pair[0].span.end.is_some()
            && pair[0].group == pair[1].group
            && groups.contains(&pair[0].group)
            && weights.iter().all(is_light)
    })?;
    (weights.len() > RANGES_MAX / 2)
        .then(|| Change::Merge { space: pair[1].span.space, key: pair[1].span.start.clone() })
}

fn weights(usage: &[Option<&Usage>]) -> Vec<Weight> {
    let (bytes, load) = usage.iter().flatten().fold((0, 0), |sum, it| (sum.0 + it.bytes, sum.1 + it.load));
    let share = |part: u64, all: u64, min: u64| if all < min { 0.0 } else { part as f64 / all as f64 };
    let weight =
        |it: &Usage| [share(it.bytes, bytes, BYTES_MIN), LOAD_WEIGHT * share(it.load, load, LOAD_MIN)];
    usage.iter().map(|it| it.map_or([0.0; 2], weight)).collect()
}

fn dot(one: Weight, other: Weight) -> f64 {
    one[0] * other[0] + one[1] * other[1]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{GroupKey, KeyspaceId, Span, Version};
    use std::time::Duration;
    use synod_protocols::NodeId;

    const KEYS: u64 = 1_000;

    fn layout(groups: u64) -> Layout {
        let mut layout = Layout::new(NodeId(1), Vec::new(), Duration::ZERO, GroupKey([1; 32]));
        for coordinator in (2..=groups).map(NodeId) {
            let invitation = Box::new(layout.clone());
            let key = GroupKey([coordinator.0 as u8; 32]);
            layout.change(Change::Add { invitation, coordinator, key, endpoints: Vec::new() }).unwrap();
        }
        layout.ranges.push(Range {
            span: Span::whole(KeyspaceId(1)),
            group: GroupId::FIRST,
            since: Version(0),
        });
        layout
    }

    /// Balances keys of equal size until nothing changes. Returns the bytes and the load of each group.
    fn settle(layout: &mut Layout, key_bytes: u64, load: fn(u64) -> u64) -> Vec<(u64, u64)> {
        let measure = |Range { span, .. }: &Range| {
            let keys =
                span.start.parse().unwrap_or(0)..span.end.as_ref().map_or(KEYS, |end| end.parse().unwrap());
            let middle = (keys.end - keys.start > 1).then(|| format!("{:03}", keys.start.midpoint(keys.end)));
            Usage {
                span: span.clone(),
                bytes: key_bytes * (keys.end - keys.start),
                load: keys.map(load).sum(),
                middle,
            }
        };
        let active = layout.groups.iter().filter(|group| group.state == GroupState::Active);
        let targets: Vec<GroupId> = active.map(|group| group.id).collect();
        for _ in 0..300 {
            let usage: Vec<Usage> = layout.ranges.iter().map(measure).collect();
            let Some(change) = next_change(layout, &usage.iter().collect::<Vec<_>>(), &targets, |_| true)
            else {
                let own = |id| layout.ranges.iter().filter(move |range| range.group == id).map(measure);
                let sum = |id| own(id).fold((0, 0), |sum, it| (sum.0 + it.bytes, sum.1 + it.load));
                return layout.groups.iter().map(|group| sum(group.id)).collect();
            };
            layout.change(change).unwrap();
            let _ = layout.change(Change::Finish { id: Version(0), since: Version(0) });
        }
        panic!("the balancer does not stop");
    }

    #[test]
    fn no_group_keeps_much_more_than_its_share_of_the_bytes() {
        for groups in [2, 3, 4, 7, 16] {
            let shares = settle(&mut layout(groups), 4_096, |_| 0);
            assert!(shares.iter().all(|(bytes, _)| bytes * groups * 10 <= 4_096 * KEYS * 13), "{shares:?}");
        }
    }

    #[test]
    fn a_few_busy_keys_are_spread() {
        let shares = settle(&mut layout(4), 4_096, |key| if key < 40 { 100 } else { 0 });
        assert!(shares.iter().all(|(_, load)| *load <= 1_600), "{shares:?}");
    }

    #[test]
    fn one_hot_key_does_not_move_for_ever() {
        settle(&mut layout(4), 4_096, |key| if key == 7 { 5_000 } else { 1 });
    }

    #[test]
    fn a_small_and_idle_keyspace_stays() {
        assert_eq!(settle(&mut layout(2), 10, |_| 0), [(10_000, 0), (0, 0)]);
    }

    #[test]
    fn a_group_is_drained_even_if_the_balancer_is_off() {
        let mut layout = layout(3);
        settle(&mut layout, 4_096, |_| 1);
        layout.change(Change::Balance { is_on: false }).unwrap();
        layout.change(Change::Drain { group: GroupId(2) }).unwrap();
        assert_eq!(settle(&mut layout, 4_096, |_| 1)[1], (0, 0));
    }

    #[test]
    fn a_silent_group_does_not_stop_the_others() {
        let mut layout = layout(3);
        let space = KeyspaceId(1);
        layout.change(Change::Split { space, key: "m".into() }).unwrap();
        layout.ranges[1].group = GroupId(3);
        let span = layout.ranges[0].span.clone();
        let usage = Usage { span, bytes: BYTES_MIN, load: 0, middle: Some("f".into()) };
        let change = next_change(&layout, &[&usage], &[GroupId(1), GroupId(2)], |it| it.group != GroupId(3));
        assert_eq!(change, Some(Change::Split { space, key: "f".into() }));
    }

    #[test]
    fn many_light_ranges_are_merged() {
        let mut layout = layout(2);
        for key in 1..300 {
            layout.change(Change::Split { space: KeyspaceId(1), key: format!("{key:03}") }).unwrap();
        }
        settle(&mut layout, 1, |_| 0);
        assert_eq!(layout.ranges.len(), RANGES_MAX / 2);
    }
}
