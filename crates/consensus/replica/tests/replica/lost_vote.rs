//! Damage that costs a member its vote.

use synod_protocols::NodeId;
use synod_replica::frame::{
    FRAME_HEADER_BYTES, FrameKind, Place, SEGMENT_HEADER_BYTES, peek_frame_header, seal_frame,
};
use synod_replica::{ClusterId, SegmentId};

/// Damages the last frame of a log's only segment. Behind it, leaves a frame that does not repeat the vote,
/// as a torn write can.
pub(crate) fn lose_vote(segment: &mut [u8]) {
    let mut end = SEGMENT_HEADER_BYTES;
    let mut last = None;
    while let Ok(header) = peek_frame_header(&segment[end..])
        && header.kind != FrameKind::Mark
    {
        end += header.frame_len();
        last = Some(header);
    }
    let last = last.expect("the segment has a frame");
    segment[end - last.frame_len()] ^= 1;
    let number = |at: usize| u64::from_le_bytes(*segment[at..].first_chunk().expect("it is in the header"));
    let cluster = ClusterId(number(16));
    let node = NodeId(number(24));
    let place = Place { cluster, node, salt: last.salt, segment: SegmentId(1), offset: end as u64 };
    let frame = &mut segment[end..][..FRAME_HEADER_BYTES];
    seal_frame(frame, &place, FrameKind::Met, 0, last.sequence + 1, last.sequence);
}
