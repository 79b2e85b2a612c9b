//! Hybrid logical clocks: timestamps that are consistent with causality and close to the wall clock.
//!
//! Kulkarni, Demirbas, Madappa, Avva and Leone, *Logical Physical Clocks* (OPODIS 2014). A timestamp consists
//! of a wall time, the highest that the clock has seen, and a counter that grows while the wall time does
//! not. A member that has seen an update gives its next one a larger timestamp, whatever the machines' clocks
//! say. Of two concurrent updates, the later one by the clock wins. So the last writer wins as far as clocks
//! can tell, and an effect never loses against its cause.
//!
//! In the paper a clock also ticks when a message arrives. Here it is only raised to the received timestamp,
//! because a received message needs no timestamp of its own. Ties between members are decided by the origin.
//!
//! **Wrong clocks.** The host checks the wall clock before a replica gets it. If a timestamp is nevertheless
//! further ahead than [`Timing::skew_max`](super::Timing::skew_max), its update may have been acknowledged,
//! so it can neither be dropped nor wait for years. Each replica that sees it counts on from that timestamp
//! with its monotonic clock, and gossip aligns these counts. So the later of two concurrent updates still
//! wins, which it would not if only the counters advanced.
//!
//! **Restarts.** The clock is recovered from the updates on disk. So if the wall clock is set back, a
//! member's later updates are still newer than its earlier ones.

use super::dots::Origin;
use crate::wire::DecodeError;
use core::time::Duration;

/// A reading of the wall clock, in nanoseconds since 1970, without leap seconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct WallTime(pub u64);

impl WallTime {
    /// Returns how much later this is than `other`; zero if it is not later.
    pub fn ahead_of(self, other: WallTime) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(other.0))
    }
}

/// Timestamp of an update. The total order of timestamps is the same for all members, and consistent with
/// causality.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Stamp {
    /// Highest wall time that the clock had seen.
    pub wall: WallTime,
    /// Counter for updates with the same wall time.
    pub logical: u64,
    /// Decides ties.
    pub origin: Origin,
}

crate::wire_format!(struct WallTime(_));
crate::wire_format!(struct Stamp { wall, logical, origin }, check = Stamp::validate);

impl Stamp {
    /// Refuses a stamp after which the clock could not count further.
    fn validate(&self) -> Result<(), DecodeError> {
        match self.logical {
            u64::MAX => Err(DecodeError::Invalid { what: "logical time", value: self.logical }),
            _ => Ok(()),
        }
    }
}

/// Hybrid logical clock of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct HybridClock {
    latest: Stamp,
}

impl HybridClock {
    /// Creates a clock that has seen no timestamps.
    pub fn new(origin: Origin) -> HybridClock {
        HybridClock { latest: Stamp { wall: WallTime(0), logical: 0, origin } }
    }

    /// Returns the timestamp of a new update. It is larger than all timestamps that this clock has issued or
    /// seen.
    pub fn tick(&mut self, wall: WallTime) -> Stamp {
        let latest = &mut self.latest;
        (latest.wall, latest.logical) = match wall > latest.wall {
            true => (wall, 0),
            false => (latest.wall, latest.logical + 1),
        };
        *latest
    }

    /// Raises the clock to a received timestamp.
    pub fn witness(&mut self, stamp: Stamp) {
        let latest = &mut self.latest;
        (latest.wall, latest.logical) = (latest.wall, latest.logical).max((stamp.wall, stamp.logical));
    }

    /// Latest timestamp that the clock has issued or seen, with its own origin.
    pub fn latest(&self) -> Stamp {
        self.latest
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{Incarnation, NodeId};

    fn clock(node: u64) -> HybridClock {
        HybridClock::new(Origin { node: NodeId(node), since: Incarnation(1) })
    }

    #[test]
    fn an_effect_is_later_than_its_cause_whatever_the_walls_say() {
        let mut ahead = clock(1);
        let mut behind = clock(2);
        let cause = ahead.tick(WallTime(1_000));
        behind.witness(cause);
        let effect = behind.tick(WallTime(10));
        assert!(effect > cause);
        assert!(behind.tick(WallTime(10)) > effect);
        assert!(behind.tick(WallTime(2_000)).logical == 0);
    }

    #[test]
    fn equal_times_are_ordered_by_origin() {
        assert!(clock(1).tick(WallTime(5)) < clock(2).tick(WallTime(5)));
    }
}
