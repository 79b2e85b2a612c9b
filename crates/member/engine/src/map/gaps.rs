//! Key ranges that are known to hold only tombstones, so that scans can jump over them.
//!
//! The reader of a queue would otherwise pass the tombstones of all earlier items, again and again, until
//! they are reclaimed. A *gap* only says that the map has no pair in a range. Flushes and
//! merges do not change that, so only commits and a replacement of the state affect it.
//!
//! The map shares its gaps with its views, which are some commits behind. So a view jumps only over gaps that
//! existed at its commit, and adds one only if no later commit has put a key into it.

use crate::error::StateError;
use crate::lock;
use crate::options::Scale;
use crate::tree::garbage::TOMBSTONES_PER_SAMPLE;
use bytes::Bytes;
use std::collections::VecDeque;
use std::mem;
use std::ops::ControlFlow;
use std::sync::Mutex;
use synod_replica::map::{VisitWrite, WriteBatch};

/// Number of consecutive tombstones from which a jump is cheaper than passing them.
const TOMBSTONES_MIN: usize = 64;
/// Maximum number of gaps. A further one replaces the one that has been unused for longest.
const GAPS_MAX: usize = 128;
/// Maximum number of keys for [`Gaps::take_skipped`]. Further ones are not recorded.
const SAMPLES_MAX: usize = 1024;
/// Maximum size of the recently put keys, in bytes. A view that is further behind adds no gaps.
const RECENT_BYTES_MAX: usize = 256 << 10;
/// Memory of such a key besides its bytes.
const RECENT_KEY_BYTES: usize = 64;

/// A scan from a key to the end of its range.
type ScanFrom<'a> = &'a dyn Fn(&[u8], VisitWrite<'_>) -> Result<(), StateError>;

pub(crate) struct Gaps {
    scale: Scale,
    /// In order of their keys, without overlaps.
    gaps: Vec<Gap>,
    insertions: u64,
    /// Number of tombstones that scans have passed one by one.
    pub(crate) skipped: u64,
    samples: Vec<Bytes>,
    recent: RecentPuts,
}

/// The keys that the commits after a sequence number have put, each with the number of its commit.
#[derive(Default)]
struct RecentPuts {
    after: u64,
    keys: VecDeque<(u64, Bytes)>,
    bytes: usize,
}

#[derive(Clone)]
struct Gap {
    start: Bytes,
    /// First key after the gap.
    end: Bytes,
    /// An estimate, once a write has split the gap.
    tombstones: u64,
    /// Value of [`Gaps::insertions`] at the last use.
    used: u64,
    /// Sequence number of a commit since which the range is empty.
    since: u64,
}

/// The tombstones that a scan has passed since its last pair.
#[derive(Default)]
struct Streak {
    first: Option<Bytes>,
    last: Bytes,
    tombstones: u64,
    has_jumped: bool,
}

/// Runs a scan that jumps over the known gaps, and records new ones. It reads the pairs after the commit
/// `sequence`. `visit` may begin other scans.
pub(crate) fn scan(
    gaps: &Mutex<Gaps>,
    sequence: u64,
    from: &[u8],
    scan_from: ScanFrom<'_>,
    visit: VisitWrite<'_>,
) -> Result<(), StateError> {
    let mut streak = Streak::default();
    let mut jump: Option<Bytes> = None;
    loop {
        let target = jump.take();
        scan_from(target.as_deref().unwrap_or(from), &mut |key, value| {
            if value.is_none() {
                jump = lock(gaps).on_tombstone(sequence, key, &mut streak);
            } else {
                streak.end(gaps, sequence);
            }
            if jump.is_some() { ControlFlow::Break(()) } else { visit(key, value) }
        })?;
        if jump.is_none() {
            streak.end(gaps, sequence);
            return Ok(());
        }
    }
}

impl Streak {
    fn end(&mut self, gaps: &Mutex<Gaps>, sequence: u64) {
        if self.first.is_some() {
            lock(gaps).record(sequence, mem::take(self));
        }
    }
}

impl RecentPuts {
    fn add(&mut self, sequence: u64, writes: &WriteBatch) {
        for (key, _) in writes.iter().filter(|(_, value)| value.is_some()) {
            self.keys.push_back((sequence, key.clone()));
            self.bytes += RECENT_KEY_BYTES + key.len();
            while self.bytes > RECENT_BYTES_MAX
                && let Some((dropped, key)) = self.keys.pop_front()
            {
                self.after = dropped;
                self.bytes -= RECENT_KEY_BYTES + key.len();
            }
        }
    }

    /// True if a commit after `sequence` may have put a key from `first` to `last`.
    fn may_have(&self, sequence: u64, first: &Bytes, last: &Bytes) -> bool {
        let mut later = self.keys.iter().rev().take_while(|(commit, _)| *commit > sequence);
        sequence < self.after || later.any(|(_, key)| first <= key && key <= last)
    }
}

impl Gaps {
    /// Begins without gaps, after the commit `sequence`.
    pub(crate) fn new(scale: Scale, sequence: u64) -> Gaps {
        let recent = RecentPuts { after: sequence, ..RecentPuts::default() };
        Gaps { scale, gaps: Vec::new(), insertions: 0, skipped: 0, samples: Vec::new(), recent }
    }

    /// Same as [`Gaps::new`], but keeps the count of tombstones.
    pub(crate) fn emptied(&self, sequence: u64) -> Gaps {
        Gaps { skipped: self.skipped, ..Gaps::new(self.scale, sequence) }
    }

    /// Splits the gaps into which a commit puts pairs.
    pub(crate) fn on_commit(&mut self, sequence: u64, writes: &WriteBatch, has_views: bool) {
        if has_views {
            self.recent.add(sequence, writes);
        } else {
            self.recent = RecentPuts { after: sequence, ..RecentPuts::default() };
        }

        let tombstones_min = self.tombstones_min();
        let mut at = 0;
        for (key, _) in writes.iter().filter(|(_, value)| value.is_some()) {
            // The keys ascend, so most of them need no search.
            if self.gaps.get(at).is_some_and(|gap| gap.end <= *key) {
                at = self.position(key);
            }
            let Some(gap) = self.gaps.get(at) else { return };
            if gap.start <= *key {
                let half = Gap { tombstones: gap.tombstones / 2, ..gap.clone() };
                let before = Gap { end: Bytes::copy_from_slice(key), ..half.clone() };
                let after = Gap { start: successor(key), ..half };
                let is_useful = |gap: &Gap| gap.start < gap.end && gap.tombstones >= tombstones_min;
                self.gaps.splice(at..=at, [before, after].into_iter().filter(is_useful));
                self.maybe_evict();
                at = self.position(key);
            }
        }
    }

    /// Returns a sample of the tombstones that scans have passed since the last call.
    pub(crate) fn take_skipped(&mut self) -> Vec<Bytes> {
        mem::take(&mut self.samples)
    }

    /// Adds a tombstone to a streak. Returns the key to jump to if it is in a gap.
    fn on_tombstone(&mut self, sequence: u64, key: &Bytes, streak: &mut Streak) -> Option<Bytes> {
        streak.first.get_or_insert_with(|| key.clone());
        streak.last = key.clone();
        let gap = self.gaps.get(self.position(key));
        if let Some(gap) = gap.filter(|gap| gap.start <= *key && gap.since <= sequence) {
            streak.has_jumped = true;
            return Some(gap.end.clone());
        }

        streak.tombstones += 1;
        self.skipped += 1;
        if self.skipped.is_multiple_of(self.scale.of(TOMBSTONES_PER_SAMPLE))
            && self.samples.len() < SAMPLES_MAX
        {
            self.samples.push(Bytes::copy_from_slice(key));
        }
        None
    }

    /// Makes one gap of a streak and the gaps that it overlaps.
    fn record(&mut self, sequence: u64, Streak { first, last, tombstones, has_jumped }: Streak) {
        let Some(first) = first.filter(|_| has_jumped || tombstones >= self.tombstones_min()) else { return };
        if self.recent.may_have(sequence, &first, &last) {
            return;
        }
        self.insertions += 1;
        // Copied, because a slice would keep a whole block or chunk in memory.
        let start = Bytes::copy_from_slice(&first);
        let mut new =
            Gap { start, end: successor(&last), tombstones, used: self.insertions, since: sequence };

        let at = self.position(&first);
        let end = self.gaps.partition_point(|gap| gap.start <= last);
        for old in self.gaps.drain(at..end) {
            new.start = new.start.min(old.start);
            new.end = new.end.max(old.end);
            new.tombstones += old.tombstones;
            new.since = new.since.max(old.since);
        }
        self.gaps.insert(at, new);
        self.maybe_evict();
    }

    /// Returns the position of the first gap that ends after `key`.
    fn position(&self, key: &Bytes) -> usize {
        self.gaps.partition_point(|gap| gap.end <= *key)
    }

    fn tombstones_min(&self) -> u64 {
        self.scale.of_part(TOMBSTONES_MIN) as u64
    }

    fn maybe_evict(&mut self) {
        if self.gaps.len() > GAPS_MAX
            && let Some(oldest) = (0..self.gaps.len()).min_by_key(|at| self.gaps[*at].used)
        {
            self.gaps.remove(oldest);
        }
    }
}

fn successor(key: &[u8]) -> Bytes {
    [key, &[0]].concat().into()
}
