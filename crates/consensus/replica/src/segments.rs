//! The log's segments, and which of them may be removed.
//!
//! A segment may be removed when two conditions hold: the state machine covers every position in its records,
//! and a later segment repeats the state that belongs to no position. Each segment remembers the first
//! applied *point* that covered it. The log is truncated to that point and no further. This leaves later
//! entries for members that are a little behind.

use crate::disk::SegmentId;
use crate::positions::FrameAt;
use std::collections::VecDeque;
use synod_protocols::log::{Index, SnapshotPoint};

/// Number of complete segments kept before the current one, for members that are a little behind.
const KEPT: u64 = 1;

#[derive(Clone, Debug, PartialEq, Eq)]
struct Segment {
    id: SegmentId,
    /// End of its last frame, in bytes.
    end: u64,
    /// Last log position in the segment's records.
    last: Index,
    /// First frame of kind `Restated` in the segment.
    restated: Option<u64>,
    /// First applied point that covered all positions of the segment, set once the segment is complete.
    covered: Option<SnapshotPoint>,
}

/// The segments of a log, oldest first. The last one is being written.
#[derive(Debug, Default)]
pub(crate) struct Segments {
    all: VecDeque<Segment>,
    /// Oldest segment that may be on the disk. `all` lacks the segments without a readable frame, and those
    /// that an interrupted removal has left.
    oldest: Option<SegmentId>,
}

impl Segments {
    pub(crate) fn new(oldest: Option<SegmentId>) -> Segments {
        Segments { all: VecDeque::new(), oldest }
    }

    /// Records the next frame of the log.
    pub(crate) fn add(&mut self, frame: &FrameAt, restates: bool) {
        if self.all.back().is_none_or(|segment| segment.id < frame.segment) {
            let last = Index::ZERO;
            self.all.push_back(Segment { id: frame.segment, end: 0, last, restated: None, covered: None });
            self.oldest.get_or_insert(frame.segment);
        }
        let segment = self.all.back_mut().expect("just made sure");
        segment.end = frame.offset + frame.len as u64;
        if let Some((_, last)) = frame.span {
            segment.last = segment.last.max(last);
        }
        if restates && segment.restated.is_none() {
            segment.restated = Some(frame.sequence);
        }
    }

    /// True if the current segment has no `Restated` frame, so that the older segments are still needed.
    pub(crate) fn lacks_restated(&self) -> bool {
        self.all.len() > 1 && self.all.back().is_some_and(|segment| segment.restated.is_none())
    }

    /// Number of segments from the first one that has `index` or a later position.
    pub(crate) fn count_from(&self, index: Index) -> usize {
        self.all.iter().skip_while(|segment| segment.last < index).count()
    }

    /// Records that the state machine covers the log up to `point`.
    pub(crate) fn cover(&mut self, point: &SnapshotPoint) {
        let closed = self.all.len().saturating_sub(1);
        let uncovered = |segment: &&mut Segment| segment.covered.is_none();
        for segment in self.all.iter_mut().take(closed).filter(uncovered) {
            if segment.last > point.index {
                break;
            }
            segment.covered = Some(point.clone());
        }
    }

    /// Returns how far the log may be truncated: the first segment to keep, and the point up to which entries
    /// are given up.
    ///
    /// The point is at most `limit`; `durable` is the last synced frame. Returns `None` if all segments are
    /// needed.
    pub(crate) fn droppable(&self, durable: u64, limit: Index) -> Option<(SegmentId, SnapshotPoint)> {
        let open = self.all.back()?.id;
        let restated =
            self.all.iter().rposition(|s| s.restated.is_some_and(|sequence| sequence <= durable))?;
        let (at, point) = (0..restated)
            .map_while(|at| Some((at, self.all[at].covered.as_ref()?)))
            .take_while(|(at, point)| self.all[*at].id.0 + KEPT < open.0 && point.index <= limit)
            .last()?;
        Some((self.all[at + 1].id, point.clone()))
    }

    /// Returns the last segment with a `Restated` frame that was synced when `durable` was the last synced
    /// frame.
    pub(crate) fn last_restated(&self, durable: u64) -> Option<SegmentId> {
        let is_restated = |segment: &&Segment| segment.restated.is_some_and(|sequence| sequence <= durable);
        self.all.iter().rfind(is_restated).map(|segment| segment.id)
    }

    /// Returns the first segment whose `Restated` frame is `sequence` or a later one.
    pub(crate) fn first_restated_from(&self, sequence: u64) -> Option<SegmentId> {
        self.all.iter().find(|segment| segment.restated >= Some(sequence)).map(|segment| segment.id)
    }

    /// Returns each segment with the end of its last frame, in bytes.
    pub(crate) fn ends(&self) -> impl Iterator<Item = (SegmentId, u64)> {
        self.all.iter().map(|segment| (segment.id, segment.end))
    }

    pub(crate) fn oldest(&self) -> Option<SegmentId> {
        self.oldest
    }

    /// Removes the segments before `first` and returns them.
    pub(crate) fn drop_before(&mut self, first: SegmentId) -> Vec<SegmentId> {
        let Some(oldest) = self.oldest.filter(|oldest| *oldest < first) else { return Vec::new() };
        self.all.retain(|segment| segment.id >= first);
        self.oldest = Some(first);
        (oldest.0..first.0).map(SegmentId).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn point(index: u64) -> SnapshotPoint {
        SnapshotPoint { index: Index(index), ..SnapshotPoint::default() }
    }

    /// Returns segments of ten positions each. All but the first begin with a `Restated` frame.
    fn segments(count: u64) -> Segments {
        let mut segments = Segments::default();
        for id in 1..=count {
            let frame =
                |offset, sequence, span| FrameAt { segment: SegmentId(id), offset, len: 64, sequence, span };
            if id > 1 {
                segments.add(&frame(64, id * 10, None), true);
            }
            let span = Some((Index(id * 10 - 9), Index(id * 10)));
            segments.add(&frame(128, id * 10 + 1, span), false);
        }
        segments
    }

    #[test]
    fn a_segment_stays_until_the_state_covers_all_of_it() {
        let mut segments = segments(4);
        assert_eq!(segments.droppable(99, Index(99)), None);
        segments.cover(&point(9));
        assert_eq!(segments.droppable(99, Index(99)), None);
        segments.cover(&point(12));
        segments.cover(&point(15));
        assert_eq!(
            segments.droppable(99, Index(99)),
            Some((SegmentId(2), point(12))),
            "no more than was needed"
        );
        assert_eq!(segments.droppable(99, Index(11)), None, "the limit is kept");
    }

    #[test]
    fn the_last_complete_segment_is_kept_for_slow_members() {
        let mut segments = segments(4);
        segments.cover(&point(99));
        assert_eq!(segments.droppable(99, Index(99)), Some((SegmentId(3), point(99))));
        assert_eq!(segments.drop_before(SegmentId(3)), [SegmentId(1), SegmentId(2)]);
        assert_eq!(segments.droppable(99, Index(99)), None);
    }

    #[test]
    fn segments_are_kept_until_the_state_without_position_is_restated_durably() {
        let mut segments = segments(4);
        segments.cover(&point(99));
        assert_eq!(segments.droppable(19, Index(99)), None);
        assert_eq!(segments.droppable(20, Index(99)), Some((SegmentId(2), point(99))));
    }
}
