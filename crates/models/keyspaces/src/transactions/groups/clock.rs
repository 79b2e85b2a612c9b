//! The current time as an interval of versions. [`synod_replica::clock`] decides if it can be trusted.
//!
//! If most clocks were ahead and are corrected, the versions cannot follow them back, and every commit wait
//! would last until the time has caught up. So the first group then raises the layout's *lead*, which all
//! members add to their clocks. Commit wait only needs a time that all groups share, and not the true one.
//! Until a group has the new layout it acts as if its clock were behind, which never affects serializability.
//! With correct clocks no version is far ahead, so the lead does not change.

use super::{ClockInterval, Report};
use crate::Version;
use synod_replica::clock::{ClockReading, ClockStatus};

/// Time by which a version of another group may be ahead of all correct clocks, in microseconds. Later ones
/// are refused, because all following requests would wait for them.
const AHEAD_US_MAX: u64 = 1_000_000;

/// Highest version that the lead follows. No clock explains a higher one, and versions must not run out.
const FOLLOWED_MAX: Version = Version(1 << 62);

#[derive(Debug, Default)]
pub(crate) struct VersionClock {
    pub(crate) reading: ClockReading,
    /// Declared error, in microseconds.
    pub(crate) error: u64,
    /// See [`Layout::lead_us`](crate::Layout::lead_us).
    pub(crate) lead: u64,
}

impl VersionClock {
    pub(crate) fn interval(&self) -> ClockInterval {
        ClockInterval::around(self.now(), self.error)
    }

    pub(crate) fn latest(&self) -> Version {
        self.interval().latest
    }

    pub(crate) fn is_far_ahead(&self, version: Version) -> bool {
        version.0 > self.now().saturating_add(3 * self.error + AHEAD_US_MAX)
    }

    pub(crate) fn is_trusted(&self) -> bool {
        self.reading.status == ClockStatus::Checked
    }

    /// Returns a new lead if the versions of some group are far ahead of the time.
    pub(crate) fn needed_lead<'a>(&self, reports: impl Iterator<Item = &'a Report>) -> Option<u64> {
        let mut newest = Version(0);
        for Report { clock, version, .. } in reports {
            // That leader would add the new lead to its own clock, and be just as far ahead again.
            let time = Version(clock.wall_us.saturating_add(self.lead));
            if clock.status == ClockStatus::Checked && self.is_far_ahead(time) {
                return None;
            }
            newest = newest.max(*version);
        }
        let is_needed = self.is_trusted() && self.is_far_ahead(newest) && newest <= FOLLOWED_MAX;
        is_needed.then(|| newest.0 - self.reading.wall_us)
    }

    fn now(&self) -> u64 {
        self.reading.wall_us.saturating_add(self.lead)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lead_follows_versions_only_after_the_checked_clocks_agree() {
        let checked =
            |seconds: u64| ClockReading { wall_us: seconds * 1_000_000, status: ClockStatus::Checked };
        let lead = |reading, other, seconds: u64| {
            let report = Report { clock: other, version: Version(seconds * 1_000_000), ..Report::default() };
            VersionClock { reading, error: 5_000, lead: 0 }.needed_lead([&report].into_iter())
        };
        assert_eq!(lead(checked(10), checked(10), 70), Some(60_000_000));
        assert_eq!(lead(checked(10), checked(10), 11), None);
        assert_eq!(lead(checked(10), checked(70), 70), None);
        assert_eq!(lead(ClockReading { status: ClockStatus::Jumped, ..checked(10) }, checked(10), 70), None);
    }
}
