//! Time slots in which the members of a cluster store their memtables.
//!
//! All members apply the same entries, so their memtables fill up at the same moment. If all of them stored
//! their memtables at once, every sync of the log would wait behind that work, and no quorum would stay fast.
//! Each member therefore waits for its slot, which only its rank among the voters and the wall clock
//! determine. At most a minority of the voters has the same slot. A wrong clock costs speed, not safety.

use std::time::Duration;
use synod_protocols::NodeId;

/// Length of a slot, in milliseconds. Storing begins in the first half.
const SLOT_MILLIS: u64 = 500;

/// The slot of one member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FlushSlot {
    /// Number of this slot in a round, from 0.
    pub(crate) number: u64,
    /// Number of slots in a round.
    pub(crate) round: u64,
}

impl FlushSlot {
    /// Returns the slot of `member`. `None` if it does not vote, or if the cluster tolerates no slow voter.
    pub fn of(member: NodeId, mut voters: Vec<NodeId>) -> Option<FlushSlot> {
        voters.sort_unstable();
        let rank = voters.iter().position(|voter| *voter == member)? as u64;
        let voters = voters.len() as u64;
        let minority = (voters - 1) / 2;
        (minority > 0).then(|| {
            let round = voters.div_ceil(minority);
            FlushSlot { number: rank % round, round }
        })
    }

    /// Returns the time until the slot begins. It is zero in the first half of the slot.
    pub(super) fn begins_in(self, since_1970: Duration) -> Duration {
        let round_millis = self.round * SLOT_MILLIS;
        let now = since_1970.as_millis() as u64 % round_millis;
        let since = (now + round_millis - self.number * SLOT_MILLIS) % round_millis;
        match since < SLOT_MILLIS / 2 {
            true => Duration::ZERO,
            false => Duration::from_millis(round_millis - since),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn at_any_time_only_a_minority_of_the_voters_stores() {
        for count in 3..=9 {
            let voters: Vec<_> = (0..count).map(|i| NodeId(10 * i + 7)).collect();
            let slots: Vec<_> =
                voters.iter().map(|id| FlushSlot::of(*id, voters.clone()).expect("it votes")).collect();
            for now in (0..10_000).map(Duration::from_millis) {
                let storing = slots.iter().filter(|slot| slot.begins_in(now).is_zero()).count();
                assert!(storing <= (voters.len() - 1) / 2, "{storing} of {count} at {now:?}");
                for slot in &slots {
                    let wait = slot.begins_in(now);
                    assert!(wait <= Duration::from_millis(SLOT_MILLIS * slot.round));
                    assert!(slot.begins_in(now + wait).is_zero(), "its slot comes after the wait");
                }
            }
        }
    }

    #[test]
    fn only_voters_of_a_cluster_that_tolerates_a_slow_one_have_slots() {
        let ids = |ids: &[u64]| ids.iter().copied().map(NodeId).collect::<Vec<_>>();
        assert_eq!(FlushSlot::of(NodeId(1), ids(&[1])), None);
        assert_eq!(FlushSlot::of(NodeId(1), ids(&[1, 2])), None);
        assert_eq!(FlushSlot::of(NodeId(4), ids(&[1, 2, 3])), None);
        assert_eq!(FlushSlot::of(NodeId(3), ids(&[3, 1, 2])), Some(FlushSlot { number: 2, round: 3 }));
    }
}
