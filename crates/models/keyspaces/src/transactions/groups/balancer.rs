//! The balancer: a function from the groups' sizes to the next change of the layout.
//!
//! Each move narrows the gap between two groups, so moves stop while the sizes stay the same. A range that
//! would overshoot, or would not fit into its target, is split first.
//!
//! Load plays no part. Busy keys are often used together, and separating them would turn transactions of one
//! entry into two-phase commits.

use super::{MoveWait, Report, Usage};
use crate::{Change, GroupId, GroupState, KeyspaceId, Layout, RANGES_MAX};

/// Gap between two groups that is tolerated, in bytes. A group with less room than that tolerates less.
const GAP_BYTES_MIN: u64 = 64 << 20;

/// Size that is never worth balancing, in bytes.
const NEGLIGIBLE_BYTES: u64 = 1 << 20;

/// Gap that is tolerated between larger groups, in percent of an even share.
const TOLERANCE_PERCENT: u64 = 30;

/// A range moves as a whole if at least this percentage of it should move.
const PART_PERCENT_MIN: u64 = 70;

/// A group whose ranges are all measured.
struct Measured<'a> {
    id: GroupId,
    state: GroupState,
    report: &'a Report,
    ranges: Vec<&'a Usage>,
    bytes: u64,
}

/// Returns the next change. A group without a `report` is left out, and `is_movable` is false for keyspaces
/// that must stay.
pub(crate) fn next_change<'a>(
    layout: &'a Layout,
    report: impl Fn(GroupId) -> Option<&'a Report>,
    is_movable: impl Fn(KeyspaceId) -> bool,
) -> Option<Change> {
    let groups = measure(layout, report)?;
    let targets = targets(&groups);
    let mut draining = groups.iter().filter(|group| group.state == GroupState::Draining);
    if let Some(change) = draining.find_map(|group| drain(layout, group, &targets)) {
        return Some(change);
    }
    if !layout.is_balancing {
        return None;
    }

    let share = groups.iter().map(|group| group.bytes).sum::<u64>().checked_div(groups.len() as u64)?;
    let tolerance = share / 100 * TOLERANCE_PERCENT;
    let pairs = groups.iter().flat_map(|from| targets.iter().map(move |to| (from, *to)));
    let changes = pairs.filter_map(|(from, to)| {
        let bytes = surplus(from, to, tolerance)?;
        let ranges =
            from.ranges.iter().copied().filter(|it| it.bytes > share / 100 && is_movable(it.span.space));
        Some((bytes, shift(layout, ranges, to.id, bytes / PART_PERCENT_MIN * 100)?))
    });
    let best = changes.max_by_key(|(bytes, _)| *bytes).map(|(_, change)| change);
    best.or_else(|| merge(layout, &groups, tolerance.max(NEGLIGIBLE_BYTES) / 4))
}

/// False if the removal of a group waits for room in the healthy other groups.
pub fn can_drain<'a>(
    layout: &'a Layout,
    id: GroupId,
    report: impl Fn(GroupId) -> Option<&'a Report>,
) -> bool {
    if layout.moving.is_some() {
        // A target can fill up after the move has begun.
        return !matches!(report(id).and_then(|report| report.waits_for), Some(MoveWait::Space { .. }));
    }
    let groups = measure(layout, report).unwrap_or_default();
    let group = groups.iter().find(|group| group.id == id && !group.ranges.is_empty());
    group.is_none_or(|group| drain(layout, group, &targets(&groups)).is_some())
}

/// Returns the groups that report and are not slow, or `None` until they have measured all of their ranges.
fn measure<'a>(
    layout: &'a Layout,
    report: impl Fn(GroupId) -> Option<&'a Report>,
) -> Option<Vec<Measured<'a>>> {
    let mut groups = Vec::new();
    for group in layout.live_groups() {
        let Some(report) = report(group.id) else { continue };
        let own = layout.ranges.iter().filter(|range| range.group == group.id);
        let ranges: Option<Vec<_>> =
            own.map(|range| report.usage.iter().find(|it| it.span == range.span)).collect();
        // A slow group may never learn the layout, but it can still be drained.
        if report.is_slow && (ranges.is_none() || group.state == GroupState::Active) {
            continue;
        }
        let ranges = ranges?;
        let bytes = ranges.iter().map(|usage| usage.bytes).sum();
        groups.push(Measured { id: group.id, state: group.state, report, ranges, bytes });
    }
    Some(groups)
}

/// Returns the groups that can take ranges, smallest first.
fn targets<'g, 'a>(groups: &'g [Measured<'a>]) -> Vec<&'g Measured<'a>> {
    let mut targets: Vec<_> = groups
        .iter()
        .filter(|group| group.state == GroupState::Active && group.report.accepts_ranges())
        .collect();
    targets.sort_by_key(|group| group.bytes);
    targets
}

/// Returns the next change that empties a group, unless that would fill the others and still not succeed.
fn drain(layout: &Layout, from: &Measured<'_>, targets: &[&Measured<'_>]) -> Option<Change> {
    let room = targets.iter().map(|group| group.report.room).fold(0, u64::saturating_add);
    let mut useful = targets.iter().filter(|to| to.report.room > from.bytes / (2 * targets.len() as u64));
    useful
        .find_map(|to| shift(layout, from.ranges.iter().copied(), to.id, to.report.room))
        .filter(|_| from.bytes < room)
}

/// Returns the size that should move between two groups, if any.
fn surplus(from: &Measured<'_>, to: &Measured<'_>, tolerance: u64) -> Option<u64> {
    let gap = from.bytes.checked_sub(to.bytes)?;
    let gap_min = tolerance.max(from.report.room.clamp(NEGLIGIBLE_BYTES, GAP_BYTES_MIN));
    // A target keeps half of its space for its own growth, unless the source has even less.
    let kept = from.report.room.min(to.report.room.midpoint(to.bytes));
    let spare = to.report.room.saturating_sub(kept) / 100 * PART_PERCENT_MIN;
    Some(spare.min(gap / 2)).filter(|bytes| *bytes > gap_min / 2)
}

/// Moves the largest range that has at most `bytes_max`, or else splits the smallest one.
fn shift<'a>(
    layout: &Layout,
    ranges: impl Iterator<Item = &'a Usage>,
    to: GroupId,
    bytes_max: u64,
) -> Option<Change> {
    let (fitting, large): (Vec<&Usage>, Vec<_>) = ranges.partition(|it| it.bytes <= bytes_max);
    if let Some(Usage { span, .. }) = fitting.into_iter().max_by_key(|it| it.bytes) {
        return Some(Change::Move { space: span.space, key: span.start.clone(), to });
    }
    let smallest = large.into_iter().filter(|it| it.middle.is_some()).min_by_key(|it| it.bytes)?;
    let key = smallest.middle.clone().filter(|_| layout.ranges.len() < RANGES_MAX)?;
    Some(Change::Split { space: smallest.span.space, key })
}

/// Makes room for splits, by merging two small neighbours. Few ranges are left as the operator has made them.
fn merge(layout: &Layout, groups: &[Measured<'_>], bytes_max: u64) -> Option<Change> {
    if layout.ranges.len() <= RANGES_MAX / 2 {
        return None;
    }
    groups.iter().flat_map(|group| group.ranges.windows(2)).find_map(|pair| {
        let [first, second] = [pair[0], pair[1]];
        let space = first.span.space;
        let key =
            first.span.end.clone().filter(|end| second.span.space == space && second.span.start == *end)?;
        (first.bytes.max(second.bytes) < bytes_max).then_some(Change::Merge { space, key })
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{GroupKey, Range, Span, Version};
    use std::time::Duration;
    use synod_protocols::NodeId;

    const KEYS: u64 = 1_000;
    const LARGE_KEY: u64 = 8 << 20;
    const AMPLE: u64 = 1_000_000_000;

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

    /// Balances busy keys of equal size until nothing changes. The first groups have space for `capacities`
    /// keys, and the others are silent. Returns the number of keys in each of the former.
    fn settle(layout: &mut Layout, key_bytes: u64, capacities: &[u64]) -> Vec<u64> {
        let measure = |Range { span, .. }: &Range| {
            let start = span.start.parse().unwrap_or(0);
            let end = span.end.as_ref().map_or(KEYS, |end| end.parse().unwrap());
            let middle = (end - start > 1).then(|| format!("{:03}", end.midpoint(start)));
            Usage { span: span.clone(), bytes: key_bytes * (end - start), load: 100 * (end - start), middle }
        };
        let keys = |usage: &[Usage]| usage.iter().map(|it| it.bytes / key_bytes).sum::<u64>();
        for _ in 0..300 {
            let report = |(id, capacity): (u64, &u64)| {
                let usage: Vec<_> = layout.ranges.iter().filter(|it| it.group.0 == id).map(measure).collect();
                let room = capacity.checked_sub(keys(&usage)).expect("no group overflows") * key_bytes;
                Report { usage, room, ..Report::default() }
            };
            let reports: Vec<Report> = (1..).zip(capacities).map(report).collect();
            let Some(change) = next_change(layout, |id| reports.get(id.0 as usize - 1), |_| true) else {
                return reports.iter().map(|report| keys(&report.usage)).collect();
            };
            layout.change(change).unwrap();
            let _ = layout.change(Change::Finish { id: Version(0), since: Version(0) });
        }
        panic!("the balancer does not stop");
    }

    #[test]
    fn no_group_keeps_much_more_than_its_share_of_the_bytes() {
        for groups in [2, 3, 4, 7, 16] {
            let shares = settle(&mut layout(groups), LARGE_KEY, &vec![AMPLE; groups as usize]);
            assert!(shares.iter().all(|keys| keys * groups * 10 <= KEYS * 13), "{shares:?}");
        }
    }

    #[test]
    fn a_small_keyspace_stays_together_under_load_unless_its_group_is_short_of_space() {
        assert_eq!(settle(&mut layout(2), 50_000, &[AMPLE, AMPLE]), [KEYS, 0]);
        assert_eq!(settle(&mut layout(2), 50_000, &[KEYS, AMPLE]), [500, 500]);
    }

    #[test]
    fn a_small_group_keeps_room_to_grow() {
        assert_eq!(settle(&mut layout(2), LARGE_KEY, &[AMPLE, 600]), [750, 250]);
    }

    #[test]
    fn a_group_is_drained_even_if_the_balancer_is_off_but_only_if_its_data_fits() {
        let mut layout = layout(3);
        layout.ranges[0].group = GroupId(2);
        layout.change(Change::Balance { is_on: false }).unwrap();
        layout.change(Change::Drain { group: GroupId(2) }).unwrap();
        assert_eq!(settle(&mut layout, 4_096, &[400, KEYS, 400]), [0, KEYS, 0]);
        assert_eq!(settle(&mut layout, 4_096, &[400, KEYS, 700])[1], 0);
    }

    #[test]
    fn a_removal_waits_for_space_if_its_target_fills_up_during_the_move() {
        let mut layout = layout(2);
        layout.ranges[0].group = GroupId(2);
        layout.change(Change::Drain { group: GroupId(2) }).unwrap();
        layout.change(Change::Move { space: KeyspaceId(1), key: String::new(), to: GroupId::FIRST }).unwrap();

        let mut report = Report::default();
        assert!(can_drain(&layout, GroupId(2), |_| Some(&report)));
        report.waits_for = Some(MoveWait::Space { needed: 1, room: 0 });
        assert!(!can_drain(&layout, GroupId(2), |_| Some(&report)));
    }

    #[test]
    fn a_silent_group_does_not_stop_the_others() {
        let mut layout = layout(3);
        layout.change(Change::Split { space: KeyspaceId(1), key: "500".into() }).unwrap();
        layout.ranges[1].group = GroupId(3);
        assert_eq!(settle(&mut layout, LARGE_KEY, &[AMPLE; 2]), [250, 250]);
    }

    #[test]
    fn many_small_ranges_are_merged() {
        let mut layout = layout(2);
        for key in 1..300 {
            layout.change(Change::Split { space: KeyspaceId(1), key: format!("{key:03}") }).unwrap();
        }
        settle(&mut layout, 1, &[AMPLE; 2]);
        assert_eq!(layout.ranges.len(), RANGES_MAX / 2);
    }
}
