//! Retention of the log for peers that catch up from it.
//!
//! Under load, the log is truncated every second or so. A peer that has just fetched a snapshot may need much
//! longer for the entries after it. If they were removed meanwhile, it would fetch one snapshot after the
//! other, and never catch up.
//!
//! Protocols read these entries back through the replica. So the replica knows which ones are still needed,
//! without knowing the peers' progress.

use crate::segments::Segments;
use std::time::Duration;
use synod_protocols::Time;
use synod_protocols::log::Index;

/// Number of election timeouts without a read after which no peer counts as catching up.
const IDLE_ELECTIONS: u32 = 3;
/// Number of segments by which a peer may always lag. One that began further behind may double its lag.
/// Beyond that, it is slower than the log grows, and nothing is kept for it.
const SEGMENTS_MAX: usize = 16;

/// Recent reads of the log for peers.
#[derive(Debug)]
pub(crate) struct Lagging {
    election: Duration,
    reads: Option<Reads>,
    /// True if the disk has no space for entries that only peers need.
    pub(crate) is_short_of_space: bool,
}

/// Reads that followed each other without a long pause.
#[derive(Debug)]
struct Reads {
    /// Lowest position that was read in the current period, and in the one before. The latest read alone may
    /// be for a peer that lags less than another.
    lowest: [Index; 2],
    period_end: Time,
    idle_at: Time,
    segments_max: usize,
}

impl Lagging {
    /// Creates the state for a member with this election timeout.
    pub(crate) fn new(election: Duration) -> Lagging {
        Lagging { election, reads: None, is_short_of_space: false }
    }

    /// Records that the entries from `from` on are read for a peer.
    pub(crate) fn on_read(&mut self, now: Time, from: Index, segments: &Segments) {
        self.reads.take_if(|reads| reads.idle_at <= now);
        let reads = self.reads.get_or_insert(Reads {
            lowest: [Index(u64::MAX); 2],
            period_end: now,
            idle_at: now,
            segments_max: SEGMENTS_MAX,
        });
        let [current, before] = reads.lowest;
        if from < current.min(before) {
            // Another peer begins to catch up.
            reads.segments_max = reads.segments_max.max(2 * segments.count_from(from));
        }
        if now < reads.period_end {
            reads.lowest[0] = current.min(from);
        } else {
            (reads.lowest, reads.period_end) = ([from, current], now + self.election);
        }
        reads.idle_at = now + self.election * IDLE_ELECTIONS;
    }

    /// Returns the last position that the log may give up, if a peer needs the entries after it.
    pub(crate) fn limit(&self, now: Time, segments: &Segments) -> Option<Index> {
        let reads = self.reads.as_ref().filter(|reads| now < reads.idle_at && !self.is_short_of_space)?;
        let from = reads.lowest[0].min(reads.lowest[1]);
        (segments.count_from(from) <= reads.segments_max).then(|| from.previous())
    }
}
