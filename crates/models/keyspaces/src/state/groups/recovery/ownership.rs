//! The layout with which a recovered group continues.
//!
//! A range changes hands only when its source or its target installs a layout. So the newest layout that any
//! group has covers all moves that have had an effect, and a move that is still open in it can be cancelled.

use super::Evidence;
use crate::state::{GroupId, Layout, Span};
use std::collections::BTreeMap;

/// Returns the layout for a recovered first group, whose survivor has the layout `own`.
pub(super) fn newest_layout<'a>(own: &'a Layout, evidence: &'a BTreeMap<GroupId, Evidence>) -> &'a Layout {
    // The survivor may have been a deposed leader, whose last changes were never committed.
    let is_plausible = evidence.iter().all(|(group, it)| it.is_suspended || may_follow(own, *group, it));
    let others = evidence.values().map(|it| &*it.layout);
    is_plausible.then_some(own).into_iter().chain(others).max_by_key(|layout| layout.version).unwrap_or(own)
}

/// Returns the intervals that a group owns in `new`, but not in `old`.
pub(super) fn gained(old: &Layout, new: &Layout, group: GroupId) -> Vec<Span> {
    let mut spans = Vec::new();
    for owned in new.ranges.iter().filter(|range| range.group == group).map(|range| &range.span) {
        let mut before = old.ranges.iter().filter(|range| range.span.space == owned.space).peekable();
        if before.peek().is_none() && group != GroupId::FIRST {
            spans.push(owned.clone());
        }
        spans.extend(before.filter(|it| it.group != group).filter_map(|it| overlap(&it.span, owned)));
    }
    spans
}

/// True if `inner` has no key outside of `outer`.
pub(super) fn is_within(inner: &Span, outer: &Span) -> bool {
    overlap(inner, outer).as_ref() == Some(inner)
}

/// True if a group could install a layout without losing or lacking data.
fn may_follow(layout: &Layout, group: GroupId, Evidence { layout: known, is_frozen, .. }: &Evidence) -> bool {
    let is_agreed = |span: &Span| {
        known.moving.as_ref().is_some_and(|moving| *is_frozen && is_within(span, &moving.span))
            || known.closing.is_some_and(|closing| closing.space == span.space)
    };
    known.groups.iter().all(|it| layout.group_of(it.coordinator).is_some())
        && gained(known, layout, group).iter().chain(&gained(layout, known, group)).all(is_agreed)
}

fn overlap(one: &Span, other: &Span) -> Option<Span> {
    let start = (&one.start).max(&other.start);
    let end = one.end.iter().chain(&other.end).min();
    (one.space == other.space && end.is_none_or(|end| start < end)).then(|| Span {
        space: one.space,
        start: start.clone(),
        end: end.cloned(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::{GroupKey, KeyspaceId, Move, Range, Version};
    use synod_protocols::NodeId;

    fn layout(version: u64, owner: u64) -> Layout {
        let range = Range { span: Span::whole(KeyspaceId(1)), group: GroupId(owner), since: Version(0) };
        let empty = Layout::new(NodeId(1), Vec::new(), Default::default(), GroupKey([1; 32]));
        Layout { version: Version(version), ranges: vec![range], ..empty }
    }

    #[test]
    fn the_survivors_end_of_a_move_counts_only_while_the_other_group_still_waits_for_it() {
        let chosen = |moving: Option<Move>| {
            let source = Evidence {
                is_suspended: false,
                is_frozen: moving.is_some(),
                layout: Box::new(Layout { moving, ..layout(5, 2) }),
                clock: Version(5),
                ledger: Default::default(),
                branches: Vec::new(),
                remembered: Vec::new(),
            };
            newest_layout(&layout(9, 1), &[(GroupId(2), source)].into()).version
        };
        let span = Span::whole(KeyspaceId(1));
        assert_eq!(chosen(Some(Move { id: Version(5), span, from: GroupId(2), to: GroupId(1) })), Version(9));
        assert_eq!(chosen(None), Version(5), "the move was cancelled in the lost history");
    }
}
