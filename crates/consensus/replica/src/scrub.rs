//! Scrubbing: reads a running log back at a bounded rate, to find damage while memory can still replace it.
//!
//! A pass checks the header, the length and the frames of each segment. It covers the frames that were synced
//! when it began. One read is in flight at a time.

use crate::disk::{DiskCommand, DiskFault, SegmentId};
use crate::frame::{
    FrameKind, HeaderError, Parsed, SEGMENT_HEADER_BYTES, decode_segment_header, frame_len, parse_frame,
};
use crate::writer::Writer;
use bytes::{Buf, Bytes};
use std::collections::VecDeque;
use std::time::Duration;
use synod_protocols::Time;
use synod_protocols::log::Ticket;

/// Size of one read in bytes, unless a frame is larger. An append may have to wait for one read.
const READ_BYTES: u64 = 256 << 10;
/// Pause before a read is repeated that has failed for lack of resources.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Progress of the scrubbing of a log, in this incarnation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogScrub {
    /// Number of complete passes.
    pub passes: u64,
    /// Bytes checked in all passes.
    pub bytes_total: u64,
    /// Bytes that the current or last pass has checked or skipped.
    pub pass_bytes_done: u64,
    /// Size of the current or last pass, in bytes.
    pub pass_bytes: u64,
    /// Number of complete repairs.
    pub repairs: u64,
    /// True while the log has a segment that is known to be damaged.
    pub is_repairing: bool,
}

/// Schedules and checks the reads of a log's scrubbing.
#[derive(Debug)]
pub struct Scrubber {
    bytes_per_second: u64,
    interval: Option<Duration>,
    /// Unchecked segments of the current pass; `None` between passes.
    pass: Option<VecDeque<Cursor>>,
    pass_at: Option<Time>,
    /// Earliest time of the next read.
    read_at: Time,
    reading: Option<Ticket>,
    /// Last segment that a repair removes or has removed. Damage up to there is no news.
    condemned: Option<SegmentId>,
    progress: LogScrub,
}

/// Position of a pass in one segment.
#[derive(Debug)]
struct Cursor {
    segment: SegmentId,
    /// End of the checked bytes.
    offset: u64,
    /// End of the synced frames.
    end: u64,
    /// Expected number of the frame at `offset`.
    sequence: u64,
    /// Size of the frame at `offset`, if the last read has cut it off.
    frame_bytes: u64,
    /// Length of the file according to its header.
    file_bytes: u64,
}

impl Scrubber {
    /// Creates a scrubber that pauses for `interval` before each pass. With `None`, passes need a request.
    pub fn new(bytes_per_second: u64, interval: Option<Duration>, now: Time) -> Scrubber {
        Scrubber {
            bytes_per_second: bytes_per_second.max(1),
            interval,
            pass: None,
            pass_at: interval.map(|interval| now + interval),
            read_at: now,
            reading: None,
            condemned: None,
            progress: LogScrub::default(),
        }
    }

    /// Returns the progress.
    pub fn progress(&self) -> LogScrub {
        self.progress
    }

    /// Requests a fresh pass. Returns the value of [`LogScrub::passes`] when that pass is complete.
    pub fn request_pass(&mut self) -> u64 {
        self.pass_at = Some(self.read_at);
        self.progress.passes + 1 + u64::from(self.pass.is_some())
    }

    /// Time at which [`Scrubber::next_read`] has work.
    #[inline]
    pub fn deadline(&self) -> Option<Time> {
        match self.pass {
            Some(_) => self.reading.is_none().then_some(self.read_at),
            None => self.pass_at,
        }
    }

    /// Returns the next read, if one is due.
    pub fn next_read(&mut self, now: Time, ticket: Ticket, writer: &Writer) -> Option<DiskCommand> {
        if self.deadline().is_none_or(|due| due > now) {
            return None;
        }
        if self.pass.is_none() {
            self.begin_pass(writer);
        }
        let pass = self.pass.as_mut().expect("a pass has begun");
        pass.retain(|cursor| Some(cursor.segment) > self.condemned && writer.has_segment(cursor.segment));
        let left: u64 = pass.iter().map(|cursor| cursor.end - cursor.offset).sum();
        self.progress.pass_bytes_done = self.progress.pass_bytes - left;
        let Some(cursor) = pass.front() else {
            self.end_pass(now);
            return None;
        };
        let (offset, len) = cursor.next_range();
        self.reading = Some(ticket);
        self.read_at = now + Duration::from_nanos(len.saturating_mul(1_000_000_000) / self.bytes_per_second);
        Some(DiskCommand::Read { ticket, segment: cursor.segment, offset, len: len as usize })
    }

    /// True if the read with this ticket is the scrubber's.
    pub fn awaits(&self, ticket: Ticket) -> bool {
        self.reading == Some(ticket)
    }

    /// Checks the result of the read in flight. Returns a description of damage that needs a new repair.
    pub fn on_read(&mut self, result: Result<Bytes, DiskFault>, writer: &Writer) -> Option<String> {
        self.reading = None;
        if let Err(DiskFault::Exhausted(_)) = result {
            self.read_at = self.read_at + RETRY_PAUSE;
            return None;
        }
        let pass = self.pass.as_mut()?;
        let mut cursor = pass.pop_front()?;
        let before = cursor.offset;
        let checked = result.map_err(|fault| fault.to_string()).and_then(|bytes| cursor.check(bytes, writer));
        self.progress.bytes_total += cursor.offset - before;
        let Err(why) = checked else {
            if before < cursor.end {
                pass.push_front(cursor);
            }
            return None;
        };
        let Cursor { segment, offset, .. } = cursor;
        self.is_news(segment, writer)
            .then(|| format!("the log is damaged in segment {} at offset {offset}: {why}", segment.0))
    }

    /// True if damage in this segment needs a new repair.
    pub(crate) fn is_news(&self, segment: SegmentId, writer: &Writer) -> bool {
        Some(segment) > self.condemned && writer.has_segment(segment)
    }

    /// Records that a repair will remove all present segments.
    pub fn begin_repair(&mut self, writer: &Writer) {
        self.condemned = writer.last_segment();
        self.progress.is_repairing = true;
    }

    /// Counts the repair and returns true, if the log has just given up the last of those segments.
    pub fn maybe_end_repair(&mut self, writer: &Writer) -> bool {
        let ends = self.progress.is_repairing && self.condemned.is_none_or(|last| !writer.has_segment(last));
        if ends {
            self.progress.is_repairing = false;
            self.progress.repairs += 1;
        }
        ends
    }

    fn begin_pass(&mut self, writer: &Writer) {
        let cursor =
            |(segment, end)| Cursor { segment, offset: 0, end, sequence: 0, frame_bytes: 0, file_bytes: 0 };
        let pass: VecDeque<_> = writer.synced_ends().map(cursor).collect();
        self.progress.pass_bytes = pass.iter().map(|cursor| cursor.end).sum();
        (self.pass, self.pass_at) = (Some(pass), None);
    }

    fn end_pass(&mut self, now: Time) {
        self.progress.passes += 1;
        self.pass = None;
        self.pass_at = self.pass_at.or(self.interval.map(|interval| now + interval));
    }
}

impl Cursor {
    /// Returns offset and length of the next read. After the frames, that is the last byte of the file.
    fn next_range(&self) -> (u64, u64) {
        match self.end - self.offset {
            0 => (self.file_bytes.saturating_sub(1), 1),
            left => (self.offset, left.min(READ_BYTES.max(self.frame_bytes))),
        }
    }

    /// Checks the bytes of [`Cursor::next_range`], and advances behind their last complete frame.
    fn check(&mut self, mut bytes: Bytes, writer: &Writer) -> Result<(), String> {
        if bytes.len() as u64 != self.next_range().1 {
            return Err("the file is truncated".to_owned());
        }
        if self.offset == 0 {
            let header = match decode_segment_header(&bytes, writer.identity(), self.segment) {
                Ok(header) => header,
                Err(HeaderError::Unreadable) => return Err("the segment's header is unreadable".to_owned()),
                Err(HeaderError::Foreign { .. }) => return Err("another file has replaced it".to_owned()),
            };
            (self.sequence, self.file_bytes) = (header.first_sequence, header.len);
            self.offset = SEGMENT_HEADER_BYTES as u64;
            bytes.advance(SEGMENT_HEADER_BYTES);
        }
        while self.offset < self.end {
            match parse_frame(&bytes, &writer.place(self.segment, self.offset)) {
                // A mark is left where the disk has lost the write of the next frame.
                Parsed::Frame(frame) if frame.sequence == self.sequence && frame.kind != FrameKind::Mark => {
                    let len = frame_len(frame.body.len());
                    bytes.advance(len);
                    self.offset += len as u64;
                    self.sequence += 1;
                }
                Parsed::Short(needed) if needed as u64 <= self.end - self.offset => {
                    self.frame_bytes = needed as u64;
                    break;
                }
                Parsed::Frame(_) => return Err("a frame is out of sequence".to_owned()),
                Parsed::Short(_) => return Err("a frame has a wrong length".to_owned()),
                Parsed::Bad(why) => return Err(why.to_owned()),
            }
        }
        Ok(())
    }
}
