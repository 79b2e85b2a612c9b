//! A clock reading with its uncertainty, like TrueTime in Corbett et al., *Spanner*, OSDI 2012, section 3.

use crate::Version;

/// Interval that contains the true time, unless the clock exceeds its declared error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClockInterval {
    /// Lower bound of the true time.
    pub earliest: Version,
    /// Upper bound of the true time. New work gets at least this version.
    pub latest: Version,
}

impl ClockInterval {
    /// Returns the interval around a reading of the wall clock.
    pub fn around(wall_us: u64, error_us: u64) -> ClockInterval {
        ClockInterval {
            earliest: Version(wall_us.saturating_sub(error_us)),
            latest: Version(wall_us.saturating_add(error_us)),
        }
    }

    /// True if `version` is certainly in the past. This ends a commit wait.
    pub fn has_passed(&self, version: Version) -> bool {
        self.earliest > version
    }
}
