//! Comparison of replicas: finds a state that is wrong although its checksums are right.
//!
//! The leader appends a [`ComparisonEntry::Begin`]. Each member computes a digest of its state at that entry,
//! and reports it in another entry. The reports are replicated metadata. So all members reach the same
//! verdict, and a restart forgets none.
//!
//! - If a majority of the voters report one digest, each member with another one has *diverged*.
//! - If digests differ and none has a majority, the comparison is *disputed*. No member sends its state then,
//!   because a copy would look like a second opinion.
//! - If a dispute lasts, the alarm is raised. It ends when a comparison has a majority.
//!
//! A member that has installed another member's state is a *copy* until a comparison confirms it. Where
//! digests differ, copies do not count: a wrong state and its copy must not outvote the right one.
//!
//! A member whose state fails its [running checksum](crate::model::RunningChecksum) reports that it is
//! *altered*. It has then diverged whatever the others report, and disputes nothing. So it is repaired even
//! if only one other member is up to date.

use bytes::Bytes;
use synod_protocols::log::Index;
use synod_protocols::{NodeId, Wire, wire_format};

/// Reserved digest of a state that differs from what its own member has written.
pub const DIGEST_ALTERED: u64 = u64::MAX;
/// First byte of the log entries of comparisons. Envelopes and upgrades begin with other ones.
const TAG: u8 = 5;
/// Maximum number of reports in one comparison. It exceeds the size of any cluster. Further ones are ignored.
const REPORTS_MAX: usize = 64;

/// The latest comparison.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Comparison {
    /// Entry at which the states are compared; zero before the first comparison.
    pub index: Index,
    /// Members whose digests count for a majority.
    pub voters: Vec<NodeId>,
    /// Reported digests, including those of learners.
    pub digests: Vec<(NodeId, u64)>,
    /// Members among these that are copies.
    pub copies: Vec<NodeId>,
    /// Entry of the last earlier comparison that has confirmed the copies before it.
    pub confirmed: Index,
    /// True while the alarm `CORRUPT` is raised. No member serves clients then.
    pub is_corrupt: bool,
}

wire_format!(struct Comparison { index, voters, digests, copies, confirmed, is_corrupt });

/// A log entry of a comparison.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ComparisonEntry {
    /// Begins a comparison at this entry. Raises the alarm if the last one is still disputed.
    Begin {
        /// The voters.
        voters: Vec<NodeId>,
    },
    /// The digest of one member.
    Report {
        /// Entry at which the comparison began.
        index: Index,
        /// The member.
        member: NodeId,
        /// Its digest.
        digest: u64,
        /// True if it has installed a state after [`Comparison::confirmed`].
        is_copy: bool,
    },
}

wire_format!(enum ComparisonEntry {
    1 => Begin { voters },
    2 => Report { index, member, digest, is_copy },
});

impl ComparisonEntry {
    /// Decodes a log entry; `None` if it does not belong to a comparison.
    pub fn from_log(entry: &Bytes) -> Option<ComparisonEntry> {
        entry.starts_with(&[TAG]).then(|| ComparisonEntry::from_bytes(entry.slice(1..)).ok())?
    }

    pub(crate) fn to_log(&self) -> Bytes {
        let mut out = vec![TAG];
        self.encode(&mut out);
        out.into()
    }
}

impl Comparison {
    /// Returns the digest that a member has reported.
    pub fn digest_of(&self, member: NodeId) -> Option<u64> {
        self.digests.iter().find(|(id, _)| *id == member).map(|(_, digest)| *digest)
    }

    /// Returns the digest that a majority of the voters have reported.
    pub fn majority(&self) -> Option<u64> {
        self.majority_without(if self.is_unanimous() { &[] } else { &self.copies })
    }

    /// True if a member has reported another digest than a majority, or an altered state.
    pub fn has_diverged(&self, member: NodeId) -> bool {
        self.digest_of(member) == Some(DIGEST_ALTERED)
            || self.majority().zip(self.digest_of(member)).is_some_and(|(majority, own)| own != majority)
    }

    /// True if digests differ, and none has a majority.
    pub fn is_disputed(&self) -> bool {
        !self.is_unanimous() && self.majority().is_none()
    }

    /// Applies the entry at the position `at`.
    pub(crate) fn apply(&mut self, at: Index, entry: ComparisonEntry) {
        match entry {
            ComparisonEntry::Begin { voters } => {
                let is_corrupt = self.is_corrupt || self.is_disputed();
                let confirmed = if self.is_conclusive() { self.index } else { self.confirmed };
                *self = Comparison { index: at, voters, confirmed, is_corrupt, ..Comparison::default() };
            }
            ComparisonEntry::Report { index, member, digest, is_copy } => {
                if index != self.index
                    || self.digest_of(member).is_some()
                    || self.digests.len() >= REPORTS_MAX
                {
                    return;
                }
                self.digests.push((member, digest));
                self.copies.extend(is_copy.then_some(member));
                self.is_corrupt = !self.is_conclusive() && (self.is_corrupt || self.is_complete());
            }
        }
    }

    /// True if there is a majority that no missing voter can overturn.
    fn is_conclusive(&self) -> bool {
        self.majority_without(&self.copies).is_some() || (self.is_complete() && self.is_unanimous())
    }

    fn is_complete(&self) -> bool {
        self.voters.iter().all(|id| self.digest_of(*id).is_some())
    }

    fn is_unanimous(&self) -> bool {
        self.unaltered().zip(self.unaltered().skip(1)).all(|(one, next)| one.1 == next.1)
    }

    fn unaltered(&self) -> impl Iterator<Item = &(NodeId, u64)> + Clone {
        self.digests.iter().filter(|(_, digest)| *digest != DIGEST_ALTERED)
    }

    fn majority_without(&self, excluded: &[NodeId]) -> Option<u64> {
        let counted = self.unaltered().filter(|(id, _)| self.voters.contains(id) && !excluded.contains(id));
        let votes = |digest: &u64| counted.clone().filter(|(_, other)| other == digest).count();
        counted.clone().map(|(_, digest)| *digest).find(|digest| votes(digest) > self.voters.len() / 2)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs a comparison of the voters 1 to 3 after `earlier`.
    fn compare(mut earlier: Comparison, reports: &[(u64, u64)]) -> Comparison {
        let index = Index(earlier.index.0 + 10);
        earlier.apply(index, ComparisonEntry::Begin { voters: [1, 2, 3].map(NodeId).into() });
        for &(member, digest) in reports {
            earlier.apply(
                index.next(),
                ComparisonEntry::Report { index, member: NodeId(member), digest, is_copy: false },
            );
        }
        earlier
    }

    #[test]
    fn only_a_member_that_differs_from_a_majority_has_diverged() {
        let comparison = compare(Comparison::default(), &[(1, 7), (2, 8), (3, 7), (4, 9)]);
        let diverged = [1, 2, 3, 4, 5].map(|id| comparison.has_diverged(NodeId(id)));
        assert_eq!(diverged, [false, true, false, true, false]);
        assert!(!comparison.is_corrupt && !comparison.is_disputed());
    }

    #[test]
    fn learners_and_repeated_reports_make_no_majority() {
        let comparison = compare(Comparison::default(), &[(1, 7), (2, 8), (2, 8), (1, 8), (4, 8)]);
        assert!(comparison.is_disputed() && !comparison.has_diverged(NodeId(1)));
    }

    #[test]
    fn a_late_report_does_not_count_for_the_next_comparison() {
        let mut comparison = compare(compare(Comparison::default(), &[]), &[(1, 7)]);
        comparison.apply(
            Index(30),
            ComparisonEntry::Report { index: Index(10), member: NodeId(2), digest: 8, is_copy: false },
        );
        assert!(!comparison.is_disputed());
    }

    #[test]
    fn a_state_and_its_copy_outvote_nobody_and_are_confirmed_only_by_all() {
        let copy = ComparisonEntry::Report { index: Index(10), member: NodeId(3), digest: 8, is_copy: true };
        for (first, is_confirmed) in [(Some(7), false), (None, false), (Some(8), true)] {
            let reports = Vec::from_iter(first.map(|digest| (1, digest)).into_iter().chain([(2, 8)]));
            let mut comparison = compare(Comparison::default(), &reports);
            comparison.apply(Index(15), copy.clone());
            assert!(!comparison.has_diverged(NodeId(1)));
            assert_eq!(comparison.is_corrupt, first == Some(7));
            assert_eq!(compare(comparison, &[]).confirmed == Index(10), is_confirmed);
        }
    }

    #[test]
    fn altered_states_have_diverged_and_neither_dispute_nor_outvote_another_one() {
        let reports = [(1, 7), (2, DIGEST_ALTERED), (3, DIGEST_ALTERED)];
        for count in [2, 3] {
            let comparison = compare(Comparison::default(), &reports[..count]);
            assert_eq!([1, 2].map(|id| comparison.has_diverged(NodeId(id))), [false, true]);
            assert!(!comparison.is_disputed() && !compare(comparison, &[]).is_corrupt);
        }
    }

    #[test]
    fn three_different_digests_raise_the_alarm() {
        assert!(compare(Comparison::default(), &[(1, 7), (2, 8), (3, 9)]).is_corrupt);
    }

    #[test]
    fn an_open_dispute_raises_the_alarm_until_a_majority_agrees() {
        let disputed = compare(Comparison::default(), &[(1, 7), (2, 8)]);
        assert!(!disputed.is_corrupt);
        let raised = compare(compare(disputed, &[(1, 7)]), &[]);
        assert!(raised.is_corrupt);
        assert!(!compare(raised, &[(1, 7), (2, 8), (3, 7)]).is_corrupt);
    }
}
