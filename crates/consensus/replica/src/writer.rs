//! Group commit: collects records in frames, and writes frames with one write and one sync at a time.
//!
//! ```text
//! records ──► open frame ──► batches waiting ──► one append in flight ──► durable
//! ```

use crate::any_log::AnyRecord;
use crate::disk::{Closing, DiskCommand, SegmentId};
use crate::frame::{
    FRAME_ALIGNMENT, FRAME_HEADER_BYTES, FrameKind, LogIdentity, Place, SEGMENT_HEADER_BYTES, SegmentHeader,
    closing_frame, encode_segment_header, frame_len, seal_frame,
};
use crate::incarnations::{Incarnations, Met, Start};
use crate::metadata::LogStart;
use crate::positions::{FrameAt, Positions};
use crate::recovery::{LogEnd, OpenSegment, ScannedFrame};
use crate::segments::Segments;
use crate::survey::Summary;
use bytes::{Buf, Bytes};
use std::collections::VecDeque;
use synod_protocols::Wire;
use synod_protocols::log::{Index, SnapshotPoint, Ticket};

/// Size in bytes at which a frame takes no further steps. A single step may be larger.
const FRAME_BYTES_TARGET: usize = 64 << 10;
/// Initial capacity of a batch, in bytes.
const BATCH_BYTES_USUAL: usize = 1024;
/// Initial capacity of a mark, in bytes. It has room for the starts of six peers.
const MARK_BYTES_USUAL: usize = 128;
/// Space that each segment keeps for a mark, in bytes. The starts of peers are left out if they do not fit.
const MARK_BYTES_RESERVED: usize = 96;

/// A frame that waits to be written. Its body is in its batch.
#[derive(Debug)]
struct Waiting {
    start: usize,
    body_len: usize,
    kind: FrameKind,
    sequence: u64,
    span: Option<(Index, Index)>,
}

/// Frames that will be written and synced together. `bytes` begins with space for a segment header, which is
/// cut off if none is needed.
#[derive(Debug)]
struct Batch {
    bytes: Vec<u8>,
    frames: Vec<Waiting>,
    /// True if the last frame may take more records.
    open: bool,
    /// True if the batch must begin a new segment, whatever space is left in the current one.
    begins_segment: bool,
}

impl Batch {
    /// Creates an empty batch that reuses the memory of `frames`.
    fn new(mut frames: Vec<Waiting>) -> Batch {
        frames.clear();
        let mut bytes = Vec::with_capacity(BATCH_BYTES_USUAL);
        bytes.resize(SEGMENT_HEADER_BYTES, 0);
        Batch { bytes, frames, open: false, begins_segment: false }
    }

    fn open_frame(&mut self, sequence: u64) {
        let start = self.bytes.len().next_multiple_of(FRAME_ALIGNMENT);
        self.bytes.resize(start + FRAME_HEADER_BYTES, 0);
        self.frames.push(Waiting { start, body_len: 0, kind: FrameKind::Records, sequence, span: None });
        self.open = true;
    }
}

/// The append in progress.
#[derive(Debug)]
struct InFlight {
    /// The command, kept for a retry after a full disk.
    command: DiskCommand,
    ticket: Ticket,
    last_sequence: u64,
}

/// Index of a log on disk.
#[derive(Debug, Default)]
pub struct LogIndex {
    /// Place on disk of each log position.
    pub(crate) positions: Positions,
    pub(crate) segments: Segments,
    /// Last position held by a record.
    pub(crate) last_position: Index,
    /// Size since the last checkpoint.
    pub(crate) volume: Volume,
}

impl LogIndex {
    /// Creates an empty index. `oldest` is the oldest segment on the disk.
    pub fn new(oldest: Option<SegmentId>) -> LogIndex {
        LogIndex { segments: Segments::new(oldest), ..LogIndex::default() }
    }

    /// Adds a frame of a log with checkpoints, whose records have no positions.
    pub fn add_unpositioned(&mut self, found: &ScannedFrame) {
        let ScannedFrame { frame, segment, offset, len } = found;
        let is_checkpoint = frame.kind == FrameKind::Restated;
        let at =
            FrameAt { segment: *segment, offset: *offset, len: *len, sequence: frame.sequence, span: None };
        self.segments.add(&at, is_checkpoint);
        match is_checkpoint {
            true => self.volume = Volume { everything: *len as u64, since: 0 },
            false => self.volume.since += *len as u64,
        }
    }
}

/// Size of a log with checkpoints.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Volume {
    /// Bytes of the last checkpoint; zero if there is none.
    pub everything: u64,
    /// Bytes of the records after the last checkpoint.
    pub since: u64,
}

/// Appends frames to the log and tracks which of them are durable.
#[derive(Debug)]
pub struct Writer {
    identity: LogIdentity,
    salt: u64,
    segment_bytes: u64,
    batch_bytes_max: usize,
    open: Option<OpenSegment>,
    batches: VecDeque<Batch>,
    /// Memory for the frames of the next batch.
    spare: Vec<Waiting>,
    in_flight: Option<InFlight>,
    next_sequence: u64,
    durable: u64,
    /// Lowest position in a frame that is not in `positions` yet.
    waiting_first: Option<Index>,
    /// Last position held by any record.
    last_position: Index,
    /// Number of records that replaced positions of earlier ones.
    replaced: u64,
    positions: Positions,
    segments: Segments,
    syncs: u64,
    bytes_written: u64,
    volume: Volume,
}

impl Writer {
    /// Continues a log at `end`.
    pub fn new(
        identity: LogIdentity,
        segment_bytes: u64,
        batch_bytes_max: usize,
        end: LogEnd,
        index: LogIndex,
    ) -> Writer {
        let LogIndex { positions, segments, last_position, volume } = index;
        Writer {
            identity,
            salt: end.salt,
            segment_bytes,
            batch_bytes_max,
            open: end.open,
            batches: VecDeque::new(),
            spare: Vec::new(),
            in_flight: None,
            next_sequence: end.next_sequence,
            durable: end.next_sequence - 1,
            waiting_first: None,
            last_position,
            replaced: 0,
            positions,
            segments,
            syncs: 0,
            bytes_written: 0,
            volume,
        }
    }

    /// Appends the records of one step of a replicated log. They share a frame.
    pub(crate) fn push_records(&mut self, records: &mut Vec<AnyRecord>) {
        self.push_step(records, |record, out| {
            record.encode(out);
            record.span()
        });
    }

    /// Appends the records of one step. They share a frame. `encode` writes a record, and returns the log
    /// positions that it holds.
    pub fn push_step<R>(
        &mut self,
        records: &mut Vec<R>,
        encode: impl Fn(&R, &mut Vec<u8>) -> Option<(Index, Index)>,
    ) {
        let batch_bytes_max = self.batch_bytes_max;
        let mut last_position = self.last_position;
        let mut replaced = 0;
        let mut span = None;
        let batch = self.batch_with_open_frame();
        let step_start = batch.bytes.len();
        for record in records.drain(..) {
            if let Some((first, last)) = encode(&record, &mut batch.bytes) {
                span = Some(widen(span, first, last));
                replaced += u64::from(first <= last_position);
                last_position = last;
            }
        }
        if batch.bytes.len() > batch_bytes_max && step_start > SEGMENT_HEADER_BYTES + FRAME_HEADER_BYTES {
            self.move_to_new_batch(step_start);
        }
        let batch = self.batches.back_mut().expect("a batch is open");
        let frame = batch.frames.last_mut().expect("a frame is open");
        frame.body_len = batch.bytes.len() - frame.start - FRAME_HEADER_BYTES;
        if let Some((first, last)) = span {
            frame.span = Some(widen(frame.span, first, last));
            self.waiting_first = Some(self.waiting_first.map_or(first, |waiting| waiting.min(first)));
            self.last_position = last_position;
            self.replaced += replaced;
        }
    }

    /// Moves the records of the step that begins at `start` to a new batch.
    fn move_to_new_batch(&mut self, start: usize) {
        let batch = self.batches.back_mut().expect("a batch is open");
        let tail = batch.bytes.split_off(start);
        let frame = batch.frames.last().expect("a frame is open");
        if frame.body_len == 0 {
            // The frame was opened for this step alone.
            batch.bytes.truncate(frame.start);
            batch.frames.pop();
            self.next_sequence -= 1;
        }
        self.batches.push_back(Batch::new(Vec::new()));
        self.batch_with_open_frame().bytes.extend_from_slice(&tail);
    }

    /// Appends a start of this member.
    pub fn push_started(&mut self, start: Start) {
        assert!(self.batches.is_empty(), "a start comes before its first record");
        self.push_frame(FrameKind::Started, |body| start.encode(body));
    }

    /// Appends the latest start of a peer, and returns the frame's sequence number.
    pub(crate) fn push_met(&mut self, met: &Met) -> u64 {
        self.push_frame(FrameKind::Met, |body| met.encode(body));
        self.last_sequence()
    }

    /// True if frames wait to be written and no append is in flight.
    #[inline]
    pub(crate) fn has_waiting(&self) -> bool {
        self.in_flight.is_none() && !self.batches.is_empty()
    }

    /// Appends a summary, and the latest starts of all peers with their synced frames.
    pub(crate) fn push_summary(&mut self, summary: &Summary, starts: &Incarnations) {
        self.push_frame(FrameKind::Summary, |body| {
            summary.encode(body);
            starts.encode_peers(body);
        });
    }

    /// Appends the start of the log.
    pub(crate) fn push_log_start(&mut self, start: &LogStart) {
        self.push_frame(FrameKind::LogStart, |body| body.extend_from_slice(&start.encode()));
    }

    /// Makes the next frame begin a new segment. The caller must append that frame at once.
    pub(crate) fn begin_segment(&mut self) {
        self.batches.push_back(Batch { begins_segment: true, ..Batch::new(Vec::new()) });
    }

    /// Appends the state that belongs to no log position. `starts` and `record` must be current as of the
    /// last appended frame.
    pub(crate) fn push_restated(&mut self, starts: &Incarnations, record: impl FnOnce(&mut Vec<u8>)) {
        self.push_frame(FrameKind::Restated, |body| {
            starts.encode(body);
            record(body);
        });
    }

    /// Appends a checkpoint: a record that replaces all earlier ones. It begins a new segment, so that the
    /// older segments can be removed once it is durable. `capacity_bytes` are reserved for it, because a
    /// buffer that grows is in memory twice.
    pub fn push_everything(&mut self, starts: &Incarnations, record: &impl Wire, capacity_bytes: usize) {
        self.begin_segment();
        self.push_restated(starts, |body| {
            body.reserve(capacity_bytes);
            record.encode(body);
        });
    }

    /// Size of the frames whose write has not begun, in bytes. A checkpoint does not count.
    pub fn backlog_bytes(&self) -> usize {
        self.batches.iter().filter(|batch| !batch.begins_segment).map(|batch| batch.bytes.len()).sum()
    }

    /// Appends a frame that takes no further records. It joins even a full batch, so it costs no extra sync.
    fn push_frame(&mut self, kind: FrameKind, body: impl FnOnce(&mut Vec<u8>)) {
        if self.batches.is_empty() {
            self.batches.push_back(Batch::new(std::mem::take(&mut self.spare)));
        }
        let batch = self.batches.back_mut().expect("just made sure");
        batch.open_frame(self.next_sequence);
        self.next_sequence += 1;
        body(&mut batch.bytes);
        batch.open = false;
        let frame = batch.frames.last_mut().expect("a frame is open");
        frame.kind = kind;
        frame.body_len = batch.bytes.len() - frame.start - FRAME_HEADER_BYTES;
    }

    /// True if the next write will begin a new segment, which then needs a `Restated` frame. The caller
    /// appends that frame after all waiting ones, whose state it reflects.
    pub(crate) fn needs_restating(&self) -> bool {
        let Some(OpenSegment { offset, len, .. }) = self.open else { return false };
        let next = self.batches.front().filter(|_| self.in_flight.is_none());
        next.is_some_and(|batch| len.saturating_sub(offset) < needed_bytes(batch.bytes.len()))
    }

    /// Returns the last batch, whose last frame takes records.
    fn batch_with_open_frame(&mut self) -> &mut Batch {
        let is_full = |batch: &Batch| batch.bytes.len() >= self.batch_bytes_max;
        if self.batches.back().is_none_or(is_full) {
            self.batches.push_back(Batch::new(std::mem::take(&mut self.spare)));
        }
        let batch = self.batches.back_mut().expect("just made sure");
        let is_full =
            batch.frames.last().is_some_and(|frame| batch.bytes.len() - frame.start >= FRAME_BYTES_TARGET);
        if !batch.open || is_full {
            batch.open_frame(self.next_sequence);
            self.next_sequence += 1;
        }
        batch
    }

    /// Returns the next write, if frames wait and no append is in flight.
    pub fn start_append(&mut self, ticket: Ticket) -> Option<DiskCommand> {
        if self.in_flight.is_some() {
            return None;
        }
        let Batch { mut bytes, frames, begins_segment, .. } = self.batches.pop_front()?;
        bytes.resize(bytes.len().next_multiple_of(FRAME_ALIGNMENT), 0);
        let frames_len = (bytes.len() - SEGMENT_HEADER_BYTES) as u64;
        let needed = needed_bytes(bytes.len());
        let first_sequence = frames.first().expect("a batch has a frame").sequence;
        let last_sequence = frames.last().expect("a batch has a frame").sequence;
        let (segment, offset, len, create) = match self.open {
            Some(OpenSegment { segment, offset, len })
                if !begins_segment && len.saturating_sub(offset) >= needed =>
            {
                (segment, offset, len, None)
            }
            open => {
                let segment = SegmentId(open.map_or(1, |open| open.segment.0 + 1));
                let len = self.segment_bytes.max(needed + SEGMENT_HEADER_BYTES as u64);
                let mut header = Vec::with_capacity(SEGMENT_HEADER_BYTES);
                encode_segment_header(
                    &mut header,
                    &self.identity,
                    segment,
                    SegmentHeader { first_sequence, len },
                );
                bytes[..SEGMENT_HEADER_BYTES].copy_from_slice(&header);
                (segment, SEGMENT_HEADER_BYTES as u64, len, Some(len))
            }
        };
        let closing = create.and_then(|_| self.closing(first_sequence));
        for (i, frame) in frames.iter().enumerate() {
            let end = frames.get(i + 1).map_or(bytes.len(), |next| next.start);
            let place = self.place(segment, offset + (frame.start - SEGMENT_HEADER_BYTES) as u64);
            let len = end - frame.start;
            seal_frame(
                &mut bytes[frame.start..end],
                &place,
                frame.kind,
                frame.body_len,
                frame.sequence,
                self.durable,
            );
            let sequence = frame.sequence;
            let at = FrameAt { segment, offset: place.offset, len, sequence, span: frame.span };
            self.segments.add(&at, frame.kind == FrameKind::Restated);
            self.positions.add(at);
        }
        self.spare = frames;
        self.waiting_first =
            self.batches.iter().flat_map(|batch| &batch.frames).filter_map(|frame| Some(frame.span?.0)).min();
        self.open = Some(OpenSegment { segment, offset: offset + frames_len, len });
        match begins_segment {
            true => {
                let everything = self.spare.first().map_or(0, |first| frame_len(first.body_len) as u64);
                self.volume = Volume { everything, since: frames_len - everything };
            }
            false => self.volume.since += frames_len,
        }
        let (offset, unused) = if create.is_some() { (0, 0) } else { (offset, SEGMENT_HEADER_BYTES) };
        let mut bytes = Bytes::from(bytes);
        bytes.advance(unused);
        self.syncs += 1;
        self.bytes_written += bytes.len() as u64;
        let command = DiskCommand::Append { ticket, segment, create, offset, bytes, sync: true, closing };
        self.in_flight = Some(InFlight { command: command.clone(), ticket, last_sequence });
        Some(command)
    }

    /// Returns the write that closes the current segment, if there is one. [`needed_bytes`] has left room.
    fn closing(&self, next_sequence: u64) -> Option<Box<Closing>> {
        let OpenSegment { segment, offset, .. } = self.open?;
        let frame = closing_frame(&self.place(segment, offset), next_sequence);
        Some(Box::new(Closing { segment, offset, frame }))
    }

    /// Returns a write of a mark, if nothing is in flight or waiting. The mark records how far the logs of
    /// this member and its peers are synced. It is not synced itself, and the next frame overwrites it.
    /// `summary` writes the beginning of its body.
    pub fn start_mark(
        &mut self,
        ticket: Ticket,
        starts: &Incarnations,
        summary: impl FnOnce(&mut Vec<u8>),
    ) -> Option<DiskCommand> {
        if self.in_flight.is_some() || !self.batches.is_empty() {
            return None;
        }
        let OpenSegment { segment, offset, len } = self.open?;
        let mut bytes = Vec::with_capacity(MARK_BYTES_USUAL);
        bytes.resize(FRAME_HEADER_BYTES, 0);
        summary(&mut bytes);
        let summary_end = bytes.len();
        starts.encode_peers(&mut bytes);
        if len.saturating_sub(offset) < frame_len(bytes.len() - FRAME_HEADER_BYTES) as u64 {
            bytes.truncate(summary_end);
        }
        if len.saturating_sub(offset) < bytes.len().next_multiple_of(FRAME_ALIGNMENT) as u64 {
            return None;
        }
        let body_len = bytes.len() - FRAME_HEADER_BYTES;
        bytes.resize(frame_len(body_len), 0);
        let place = self.place(segment, offset);
        seal_frame(&mut bytes, &place, FrameKind::Mark, body_len, self.next_sequence, self.durable);
        self.bytes_written += bytes.len() as u64;
        let bytes = Bytes::from(bytes);
        let command =
            DiskCommand::Append { ticket, segment, create: None, offset, bytes, sync: false, closing: None };
        self.in_flight = Some(InFlight { command: command.clone(), ticket, last_sequence: self.durable });
        Some(command)
    }

    /// Records that the append with this ticket is durable. Returns false if it was not in flight.
    pub fn on_appended(&mut self, ticket: Ticket) -> bool {
        match self.in_flight.take() {
            Some(append) if append.ticket == ticket => {
                assert!(append.last_sequence >= self.durable, "the log became durable backwards");
                self.durable = append.last_sequence;
                true
            }
            other => {
                self.in_flight = other;
                false
            }
        }
    }

    /// Returns the append in flight, for a retry.
    pub fn append_in_flight(&self) -> Option<(Ticket, &DiskCommand)> {
        self.in_flight.as_ref().map(|append| (append.ticket, &append.command))
    }

    /// Last frame that has a number. Effects emitted now wait for this frame.
    pub fn last_sequence(&self) -> u64 {
        self.next_sequence - 1
    }

    /// Last synced frame.
    pub fn durable(&self) -> u64 {
        self.durable
    }

    /// True if everything is synced.
    pub fn is_idle(&self) -> bool {
        self.in_flight.is_none() && self.batches.is_empty()
    }

    /// Number of records that replaced positions of earlier ones.
    pub(crate) fn replaced(&self) -> u64 {
        self.replaced
    }

    /// Selects the runs to read for the positions `from..=to`. `None` while records that affect them are not
    /// synced.
    pub(crate) fn select(
        &self,
        from: Index,
        to: Index,
        bytes_max: usize,
    ) -> Option<Vec<crate::positions::Run>> {
        let Some(waiting) = self.waiting_first else {
            return self.positions.select(from, to, bytes_max, self.durable);
        };
        if waiting <= from {
            return None;
        }
        let runs = self.positions.select(from, to.min(waiting.previous()), bytes_max, self.durable)?;
        // A run must not be read if a waiting record replaces a part of it.
        if runs.iter().any(|run| run.last >= waiting) { None } else { Some(runs) }
    }

    /// The log's segments.
    pub(crate) fn segments(&mut self) -> &mut Segments {
        &mut self.segments
    }

    /// The segment that is being written.
    pub(crate) fn last_segment(&self) -> Option<SegmentId> {
        self.open.map(|open| open.segment)
    }

    /// True until the segment is returned for deletion.
    pub(crate) fn has_segment(&self, segment: SegmentId) -> bool {
        self.segments.oldest().is_some_and(|oldest| oldest <= segment)
    }

    /// Returns each segment with the end of its synced frames, in bytes.
    pub(crate) fn synced_ends(&self) -> impl Iterator<Item = (SegmentId, u64)> {
        let synced = |(id, end)| match self.append_in_flight() {
            Some((_, DiskCommand::Append { segment, offset, .. })) if *segment == id => (id, *offset),
            _ => (id, end),
        };
        self.segments.ends().map(synced).filter(|(_, end)| *end > 0)
    }

    pub(crate) fn identity(&self) -> &LogIdentity {
        &self.identity
    }

    /// Returns the first segment to keep, and the point up to which the log may be truncated.
    pub(crate) fn droppable(&self, limit: Index) -> Option<(SegmentId, SnapshotPoint)> {
        self.segments.droppable(self.durable, limit)
    }

    /// Removes the segments before `first` from the index, and returns them for deletion.
    pub(crate) fn drop_before(&mut self, first: SegmentId) -> Vec<SegmentId> {
        let dropped = self.segments.drop_before(first);
        if let Some(last) = dropped.last() {
            self.positions.forget_through(*last);
        }
        dropped
    }

    /// Removes the segments before the last durable checkpoint from the index, and returns them for deletion.
    pub fn drop_needless(&mut self) -> Vec<SegmentId> {
        let first = self.segments.last_restated(self.durable);
        first.map(|first| self.drop_before(first)).unwrap_or_default()
    }

    /// Size of the log, if it has checkpoints.
    pub fn volume(&self) -> Volume {
        self.volume
    }

    /// Position of a frame in this log.
    pub(crate) fn place(&self, segment: SegmentId, offset: u64) -> Place {
        Place { cluster: self.identity.cluster, node: self.identity.node, salt: self.salt, segment, offset }
    }

    /// Number of syncs in this incarnation.
    pub fn syncs(&self) -> u64 {
        self.syncs
    }

    /// Bytes written in this incarnation.
    pub fn bytes_written(&self) -> u64 {
        self.bytes_written
    }
}

/// Space that a batch needs in the current segment. Otherwise it goes into a new one. Includes the space for
/// a mark that covers the last frame, or the frame that closes the segment.
fn needed_bytes(batch_bytes: usize) -> u64 {
    (batch_bytes.next_multiple_of(FRAME_ALIGNMENT) - SEGMENT_HEADER_BYTES + MARK_BYTES_RESERVED) as u64
}

fn widen(span: Option<(Index, Index)>, first: Index, last: Index) -> (Index, Index) {
    span.map_or((first, last), |(low, high)| (low.min(first), high.max(last)))
}
