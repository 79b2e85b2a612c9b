//! Long frames from a peer while they arrive.
//!
//! An election timeout begins again with each message from the leader. On a slow link, a message with large
//! entries takes longer than that timeout. So its parts count, too.

use std::time::Duration;
use synod_protocols::Time;

/// Number of timeouts for which the parts of one frame count. After that, the link is too slow to be useful.
const TIMEOUTS_MAX: u32 = 5;

/// A frame of which only a part has arrived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PartialFrame {
    /// Time at which the first part arrived.
    begun: Time,
    /// Time at which the latest part arrived.
    latest: Time,
}

impl PartialFrame {
    /// Records that a part of a frame has arrived. `before` is the state before this part, or `None` if it is
    /// the first part.
    pub(crate) fn part(before: Option<PartialFrame>, now: Time) -> PartialFrame {
        PartialFrame { begun: before.map_or(now, |before| before.begun), latest: now }
    }

    /// True if the sender counts as heard: a part has arrived within `timeout`, and the frame does not take
    /// too long.
    pub(crate) fn counts(self, now: Time, timeout: Duration) -> bool {
        now.since(self.latest) < timeout && now.since(self.begun) < timeout * TIMEOUTS_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Duration = Duration::from_millis(100);

    fn at(millis: u64) -> Time {
        Time::from_millis(millis)
    }

    #[test]
    fn each_part_of_a_long_frame_counts_as_a_message() {
        let first = PartialFrame::part(None, at(1_000));
        assert!(first.counts(at(1_099), TIMEOUT) && !first.counts(at(1_100), TIMEOUT));
        let second = PartialFrame::part(Some(first), at(1_090));
        assert!(second.counts(at(1_189), TIMEOUT) && !second.counts(at(1_190), TIMEOUT));
    }

    #[test]
    fn a_frame_that_never_ends_does_not_count_for_ever() {
        let mut arriving = None;
        let mut now = at(1_000);
        while now < at(1_500) {
            let part = PartialFrame::part(arriving, now);
            assert!(part.counts(now, TIMEOUT), "{now:?}");
            arriving = Some(part);
            now = now + TIMEOUT / 10;
        }
        assert!(!PartialFrame::part(arriving, now).counts(now, TIMEOUT));
    }
}
