//! Membership without consensus, and causal stability.
//!
//! # Membership
//!
//! Members can be added and removed on any member, during any partition. So the membership is a convergent
//! data type as well. It consists of a set of added and a set of removed members, each merged by union.
//! Member ids are never reused. If two members remove each other at the same time, each ignores the other
//! from then on. The server avoids this: its replicas only follow the committed membership of its log.
//!
//! # Causal stability
//!
//! A tombstone must stay as long as an older write may arrive. An update is *stable* on a member (Baquero,
//! Almeida and Shoker, *Making Operation-based CRDTs Operation-based*, 2014) when two conditions hold:
//!
//! 1. Every member has reported that it has seen the update, under the current membership of this member.
//! 2. This member has seen everything that those members had seen when they reported.
//!
//! Then no older write can arrive any more:
//!
//! - A write that a member accepts after seeing the tombstone gets a higher timestamp.
//! - A write that it accepted before that is part of its report (1), and so has arrived here (2).
//! - A member that the others do not know yet was introduced by one of them. If the introducer reported after
//!   the introduction, the new membership came with its report. If it reported before, the new member had
//!   caught up with all of that before it accepted its first write.
//! - A removed member is ignored by all members that report under the new membership. So updates of it that
//!   they have not seen by then will never arrive. Updates that wait for earlier ones have not been seen.
//!
//! One case remains: a member introduces another one, and is removed before anybody else hears of it. The new
//! member is accepted when it names itself. But if a tombstone was removed in between, an older write of the
//! new member may undo that deletion. If it does so only on some members, anti-entropy deletes the key there
//! again, once they have seen the same updates. That may need a pause in the writes.
//!
//! A member that does not return must be removed. Otherwise tombstones and logs grow up to their limits.

use super::dots::CausalContext;
use crate::types::NodeId;
use alloc::collections::BTreeSet;
use core::fmt;
use litemap::LiteMap;

/// Maximum number of current and former members.
pub const ROSTER_MAX: usize = 256;

/// Current and former members.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Default)]
pub struct Roster {
    /// Current members.
    pub members: BTreeSet<NodeId>,
    /// Former members. Their ids are never reused.
    pub removed: BTreeSet<NodeId>,
}

impl Roster {
    /// Creates the membership of a new cluster.
    pub fn of(members: impl IntoIterator<Item = NodeId>) -> Roster {
        Roster { members: members.into_iter().collect(), removed: BTreeSet::new() }
    }

    /// Merges another membership into this one. Returns true if it changed.
    pub fn merge(&mut self, other: &Roster) -> bool {
        let before = (self.members.len(), self.removed.len(), self.members.clone());
        self.removed.extend(&other.removed);
        self.members.extend(&other.members);
        let removed = &self.removed;
        self.members.retain(|id| !removed.contains(id));
        before != (self.members.len(), self.removed.len(), self.members.clone())
    }

    /// Number of current and former members.
    pub fn len(&self) -> usize {
        self.members.len() + self.removed.len()
    }

    /// True if there are no current or former members.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

impl fmt::Display for Roster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut space = "";
        for id in &self.members {
            write!(f, "{space}{id}")?;
            space = " ";
        }
        for id in &self.removed {
            write!(f, "{space}-{id}")?;
            space = " ";
        }
        Ok(())
    }
}

/// Contexts that the other members have reported under the current membership.
#[derive(Clone, Debug, Default)]
pub(super) struct Reports {
    of: LiteMap<NodeId, Report>,
}

#[derive(Clone, Debug, Default)]
struct Report {
    /// Latest report whose updates have all been seen here.
    known: CausalContext,
    /// Later report, of which some updates are still missing here. Further reports are ignored until it
    /// counts.
    next: Option<CausalContext>,
}

impl Reports {
    /// Drops all reports after a membership change, because they were made under the old membership.
    pub(super) fn clear(&mut self) {
        self.of.clear();
    }

    /// Handles the report of a member. `seen` is this replica's own context.
    pub(super) fn hear(&mut self, from: NodeId, seen_there: CausalContext, seen: &CausalContext) {
        let report = self.of.entry(from).or_default();
        report.settle(seen);
        // A member with a damaged log may have lost updates that it reported. They would never arrive.
        report.next.take_if(|next| !seen_there.includes(next));
        report.next.get_or_insert(seen_there);
    }

    /// Returns the stable updates. `seen` is this replica's own context.
    pub(super) fn stable(&mut self, own: NodeId, roster: &Roster, seen: &CausalContext) -> CausalContext {
        let mut stable = seen.clone();
        for id in roster.members.iter().filter(|id| **id != own) {
            let report = self.of.entry(*id).or_default();
            report.settle(seen);
            stable = stable.meet(&report.known);
        }
        stable
    }
}

impl Report {
    /// Adopts the later report once all its updates have been seen here.
    fn settle(&mut self, seen: &CausalContext) {
        if self.next.as_ref().is_some_and(|next| seen.includes(next)) {
            self.known = self.next.take().unwrap_or_default();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::dots::{Dot, Origin};
    use super::*;
    use crate::types::Incarnation;

    fn context(counts: &[(u64, u64)]) -> CausalContext {
        let mut context = CausalContext::new();
        for (node, up_to) in counts {
            let origin = Origin { node: NodeId(*node), since: Incarnation(1) };
            (1..=*up_to).for_each(|count| context.insert(Dot { origin, count }));
        }
        context
    }

    #[test]
    fn a_removed_member_stays_removed_in_any_order_of_merges() {
        let founders = Roster::of([NodeId(1), NodeId(2)]);
        let mut with = founders.clone();
        let mut without = founders.clone();
        with.members.insert(NodeId(3));
        without.removed.insert(NodeId(2));
        without.members.remove(&NodeId(2));
        let mut one = with.clone();
        let mut other = without.clone();
        assert!(one.merge(&without) && other.merge(&with) && !other.merge(&founders));
        assert_eq!(one, other);
        assert_eq!(one.members, BTreeSet::from([NodeId(1), NodeId(3)]));
    }

    #[test]
    fn updates_are_stable_once_all_members_have_reported_them() {
        let roster = Roster::of((1..=3).map(NodeId));
        let mut reports = Reports::default();
        let seen = context(&[(1, 4), (2, 2)]);
        reports.hear(NodeId(2), context(&[(1, 3), (2, 2)]), &seen);
        assert_eq!(reports.stable(NodeId(1), &roster, &seen), context(&[]), "the third has not spoken");
        // The third member has seen an update that is missing here, so its report must wait.
        reports.hear(NodeId(3), context(&[(1, 3), (2, 3)]), &seen);
        assert_eq!(reports.stable(NodeId(1), &roster, &seen), context(&[]));
        let seen = context(&[(1, 4), (2, 3)]);
        assert_eq!(reports.stable(NodeId(1), &roster, &seen), context(&[(1, 3), (2, 2)]));
    }
}
