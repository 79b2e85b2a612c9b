//! Recovery scan: reads a log from disk, finds its end, and detects damage.
//!
//! Frames are read in order. At the first place without a valid frame, the scan searches the rest of the log
//! for evidence that the expected frame may have been synced. There are four kinds of evidence:
//!
//! - a later frame whose `synced` field says so
//! - a later segment, because a segment is only created when everything before it is synced
//! - a frame that closes the segment, because it is only written when the next segment is durable
//! - a file that is shorter than its header says, because a segment has its full length before it is used
//!
//! With evidence the log is *damaged*. Reading continues at the next valid frame, and the protocol is told
//! that something is missing there. If no valid frame follows, the log has *lost its end*. It cannot be
//! continued, because nothing limits the number of lost frames, starts and votes.
//!
//! Without evidence, the bytes are a write that a crash interrupted and that nobody was told of. The log ends
//! there, and the garbage behind it is overwritten with zeros so that it can never be taken for a later
//! frame.
//!
//! One case is ambiguous: the very last synced frames, if neither a later frame nor a mark reached the disk
//! after them. They look the same whether they were torn or corrupted later. Marks limit that window to some
//! milliseconds of an idle log.
//!
//! The file of another segment or member is damage if a segment of this log follows it. Otherwise the log is
//! refused as foreign, because its end is unknown.
//!
//! The first valid frame gives the log's salt. Usually it directly follows a segment's header, where a value
//! of a client is never written.
//!
//! A frame that can be read is not always durable. A killed process leaves its last batch in the page cache.
//! So does a failed sync, and Linux then marks the pages as clean. Recovery therefore writes the last batch
//! again and syncs it, before the member tells anyone of it.

use crate::disk::{Closing, Disk, DiskFault, SegmentId};
use crate::frame::{
    FRAME_ALIGNMENT, FRAME_HEADER_BYTES, Frame, FrameHeader, FrameKind, HeaderError, LogIdentity, Parsed,
    Place, SEGMENT_HEADER_BYTES, SegmentHeader, closing_frame, decode_segment_header, parse_frame,
    peek_frame_header,
};
use crate::interface::StartError;
use bytes::Bytes;

/// Bytes of a segment that are read at once. Records share this memory, so the constant also bounds how much
/// one record keeps alive.
const CHUNK_BYTES: usize = 64 << 10;
/// Bytes that are written at once when garbage is cleared.
const ZEROS: &[u8] = &[0; 4096];

/// A frame and its place on disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScannedFrame {
    /// The frame.
    pub frame: Frame,
    /// The segment.
    pub segment: SegmentId,
    /// Offset from the segment's start, in bytes.
    pub offset: u64,
    /// Size with padding, in bytes.
    pub len: usize,
}

/// Frames that were synced and are now missing or corrupt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Loss {
    /// Location and evidence, for people.
    pub what: String,
    /// Maximum number of lost frames. Zero at the end of the log, where it is unknown.
    pub frames: u64,
}

/// Result of one step of a scan.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Scanned {
    /// A valid frame.
    Frame(ScannedFrame),
    /// Lost frames.
    Lost(Loss),
    /// A valid mark.
    Mark(Frame),
    /// Description of a damaged segment header. No frame is lost with it.
    BadHeader(String),
}

/// End of a log, where new frames are appended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogEnd {
    /// Last segment, if there is one.
    pub open: Option<OpenSegment>,
    /// Sequence number of the next frame.
    pub next_sequence: u64,
    /// Salt of the log.
    pub salt: u64,
}

/// The segment to which the log appends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OpenSegment {
    /// Its number.
    pub segment: SegmentId,
    /// First free offset.
    pub offset: u64,
    /// Length in bytes.
    pub len: u64,
}

/// Result of the scanner's last read.
#[derive(Debug)]
struct Chunk {
    bytes: Bytes,
    segment: SegmentId,
    offset: u64,
}

/// Position of a closing frame that is missing.
#[derive(Clone, Copy, Debug)]
struct Unclosed {
    segment: SegmentId,
    offset: u64,
    /// First sequence number of the next segment.
    first_sequence: u64,
}

/// Reads a log from disk in order.
pub struct Scanner<'d> {
    disk: &'d mut dyn Disk,
    identity: LogIdentity,
    /// Salt of the log; `None` before the first valid frame.
    salt: Option<u64>,
    segments: Vec<(SegmentId, u64)>,
    /// Segment at which the log begins.
    first: SegmentId,
    oldest: Option<SegmentId>,
    /// Index in `segments` of the segment being read.
    at: usize,
    offset: u64,
    next_sequence: u64,
    /// Bytes directly before `offset` whose sync is not known to have succeeded. They are kept, because the
    /// page cache may drop them after a failed sync.
    last_batch: Vec<Bytes>,
    chunk: Chunk,
    /// End of a valid mark at `offset`, if there is one. The mark must stay on disk, because it covers the
    /// last frame until the next frame does.
    mark_end: Option<u64>,
    /// Damage that was found but not returned yet.
    damage: Option<Scanned>,
    /// Description of the damage, if the log has lost its end.
    lost_end: Option<String>,
    /// End of the previous segment and first frame of this one, until a later batch proves that the previous
    /// segment is closed durably.
    unclosed: Option<Unclosed>,
    ended: bool,
}

impl<'d> Scanner<'d> {
    /// Opens a log at the segment `first`. Earlier segments are left over from an interrupted removal.
    ///
    /// # Errors
    /// - [`StartError::Disk`] if the disk fails
    /// - [`StartError::Foreign`] if the log belongs to another cluster or member
    pub fn open(disk: &'d mut dyn Disk, identity: LogIdentity, first: SegmentId) -> Result<Self, StartError> {
        let mut segments = disk.segments().map_err(StartError::Disk)?;
        let oldest = segments.first().map(|(segment, _)| *segment);
        segments.retain(|(segment, _)| *segment >= first);
        let mut scanner = Scanner {
            disk,
            identity,
            salt: None,
            first,
            oldest,
            segments,
            at: 0,
            offset: 0,
            next_sequence: 1,
            last_batch: Vec::new(),
            chunk: Chunk { bytes: Bytes::new(), segment: SegmentId(0), offset: 0 },
            mark_end: None,
            damage: None,
            lost_end: None,
            unclosed: None,
            ended: false,
        };
        let Some((there, _)) = scanner.segments.first().copied() else {
            scanner.ended = true;
            if first > SegmentId(1) {
                scanner.lose_end(format!("segment {} of the log and all later ones are missing", first.0));
            }
            return Ok(scanner);
        };
        let sequence = scanner.first_sequence_of(0)?;
        if there > first {
            let why = format!("segment {} of the log is missing, but segment {} exists", first.0, there.0);
            scanner.lose(why)?;
        } else if let Some(sequence) = sequence {
            if first > SegmentId(1) {
                // Everything before this segment was synced and has been removed.
                scanner.next_sequence = sequence;
            }
            scanner.leave_to(0, sequence, "the log begins in another segment")?;
        } else {
            scanner.end("the segment's header is unreadable")?;
        }
        Ok(scanner)
    }

    /// Oldest segment on the disk. It may come before the first one to read.
    pub fn oldest(&self) -> Option<SegmentId> {
        self.oldest
    }

    /// Returns the next frame or damage; `None` at the end of the log.
    ///
    /// # Errors
    /// As [`Scanner::open`].
    pub fn next_frame(&mut self) -> Result<Option<Scanned>, StartError> {
        loop {
            if let Some(damage) = self.damage.take() {
                return Ok(Some(damage));
            }
            if self.ended {
                return Ok(None);
            }
            let (segment, len) = self.segments[self.at];
            match self.frame_at(self.at, self.offset)? {
                Parsed::Frame(frame) if frame.sequence == self.next_sequence => {
                    let begins_batch = frame.synced.wrapping_add(1) == frame.sequence;
                    // A segment's header is written with its first batch.
                    if begins_batch && self.offset > SEGMENT_HEADER_BYTES as u64 {
                        self.last_batch.clear();
                        self.unclosed = None;
                    }
                    if frame.kind == FrameKind::Closed {
                        self.leave_closed()?;
                        continue;
                    }
                    if frame.kind == FrameKind::Mark {
                        // Nothing follows a mark, because the next frame overwrites it.
                        self.mark_end = Some(self.offset + crate::frame::frame_len(frame.body.len()) as u64);
                        self.leave("a mark ends the segment")?;
                        return Ok(Some(Scanned::Mark(frame)));
                    }
                    let found = ScannedFrame {
                        segment,
                        offset: self.offset,
                        len: crate::frame::frame_len(frame.body.len()),
                        frame,
                    };
                    self.add_to_batch(self.offset, found.len)?;
                    self.offset += found.len as u64;
                    assert!(self.offset <= len, "a frame was read beyond its segment");
                    self.next_sequence += 1;
                    return Ok(Some(Scanned::Frame(found)));
                }
                Parsed::Frame(_) => self.leave("a frame is out of sequence")?,
                Parsed::Short(_) => self.leave("a frame is cut off by the end of the segment")?,
                Parsed::Bad(why) => self.leave(why)?,
            }
        }
    }

    /// Makes the frames that were read durable, and clears the bytes behind them. Call this after
    /// [`Scanner::next_frame`] has returned `None`. A log without frames gets `new_salt`.
    ///
    /// # Errors
    /// - [`StartError::Disk`] if the disk fails
    /// - [`StartError::Damaged`] if the log has lost its end. Nothing is written then.
    pub fn finish(self, new_salt: u64) -> Result<LogEnd, StartError> {
        assert!(self.ended, "a log was cut before it had been read to its end");
        if let Some(what) = self.lost_end {
            return Err(StartError::Damaged { what });
        }
        let Scanner { disk, salt, segments, at, offset, last_batch, next_sequence, mark_end, .. } = self;
        let salt = salt.unwrap_or(new_salt);
        // The next write creates a segment again whose header was never complete. The segment is cleared
        // before it is removed, because a crash may undo the removal.
        let mut open = None;
        for (i, (segment, len)) in segments.into_iter().enumerate().skip(at) {
            let keep = i == at && offset > 0;
            let from = if keep { mark_end.unwrap_or(offset) } else { 0 };
            clear(disk, segment, from, len).map_err(StartError::Disk)?;
            if keep && !last_batch.is_empty() {
                let bytes = last_batch.concat();
                disk.write(segment, offset - bytes.len() as u64, &bytes).map_err(StartError::Disk)?;
            }
            // Also without a write: a killed process may have cleared the segment.
            disk.sync(segment).map_err(StartError::Disk)?;
            if keep {
                open = Some(OpenSegment { segment, offset, len });
            } else {
                disk.remove(segment).map_err(StartError::Disk)?;
            }
        }
        if let Some(Unclosed { segment, offset, first_sequence }) = self.unclosed {
            let LogIdentity { cluster, node, .. } = self.identity;
            let frame = closing_frame(&Place { cluster, node, salt, segment, offset }, first_sequence);
            Closing { segment, offset, frame }.execute(disk).map_err(StartError::Disk)?;
        }
        Ok(LogEnd { open, next_sequence, salt })
    }

    /// Ends the scan without a write, also if the log has lost its end. The log cannot be continued.
    pub(crate) fn abandon(self) -> LogEnd {
        LogEnd { open: None, next_sequence: self.next_sequence, salt: self.salt.unwrap_or_default() }
    }

    /// Continues with the next segment if it starts with the expected frame. Otherwise ends the log or skips
    /// damage.
    fn leave(&mut self, why: &'static str) -> Result<(), StartError> {
        if self.maybe_enter_next()? { Ok(()) } else { self.end(why) }
    }

    /// Continues with the segment after a closed one, or skips damage.
    fn leave_closed(&mut self) -> Result<(), StartError> {
        if self.maybe_enter_next()? {
            return Ok(());
        }
        self.mark_end = Some(self.offset + FRAME_HEADER_BYTES as u64);
        let next = self.segments[self.at].0.0 + 1;
        let why = format!("the log continues in segment {next}, which is missing or has no readable header");
        self.lose(self.place_of_damage(self.offset, &why))
    }

    /// Continues with the next segment and returns true, if it starts with the expected frame.
    fn maybe_enter_next(&mut self) -> Result<bool, StartError> {
        let is_next = self.at + 1 < self.segments.len()
            && self.first_sequence_of(self.at + 1)? == Some(self.next_sequence);
        if is_next {
            let (segment, len) = self.segments[self.at];
            let end = self.offset;
            self.move_to(self.at + 1, SEGMENT_HEADER_BYTES as u64)?;
            // The segment may be truncated behind its last frame, which loses nothing.
            let has_room = end + FRAME_HEADER_BYTES as u64 <= len;
            self.unclosed =
                has_room.then_some(Unclosed { segment, offset: end, first_sequence: self.next_sequence });
        }
        Ok(is_next)
    }

    /// Continues with a segment whose header gives `first` as its first frame.
    fn leave_to(&mut self, at: usize, first: u64, why: &'static str) -> Result<(), StartError> {
        self.move_to(at, SEGMENT_HEADER_BYTES as u64)?;
        if first == self.next_sequence {
            return Ok(());
        }
        let why = self.place_of_damage(0, &format!("{why}: it starts with frame {first}"));
        self.lose(why)
    }

    /// Continues with the frame at `offset` of another segment, or behind damage.
    fn move_to(&mut self, at: usize, offset: u64) -> Result<(), StartError> {
        (self.at, self.offset, self.mark_end, self.unclosed) = (at, offset, None, None);
        self.last_batch.clear();
        if offset == SEGMENT_HEADER_BYTES as u64 {
            self.add_to_batch(0, SEGMENT_HEADER_BYTES)?;
        }
        Ok(())
    }

    /// Adds bytes that were just checked to the last batch.
    fn add_to_batch(&mut self, offset: u64, len: usize) -> Result<(), StartError> {
        let mut bytes = self.bytes_at(self.at, offset, len)?;
        bytes.truncate(len);
        self.last_batch.push(bytes);
        Ok(())
    }

    /// Ends the log at the current place, unless later bytes prove that more was synced.
    fn end(&mut self, why: &'static str) -> Result<(), StartError> {
        for at in self.at..self.segments.len() {
            let number = self.segments[at].0.0;
            if at > self.at
                && let Some(first) = self.first_sequence_of(at)?
            {
                let witness = format!("{why}, and segment {number} begins with frame {first}");
                return self.lose(self.place_of_damage(self.offset, &witness));
            }
            let expected = self.next_sequence;
            let from = if at == self.at { self.offset } else { 0 };
            let knows = |header: &FrameHeader| header.synced >= expected;
            if let Some((offset, header)) = self.find_frame(at, from, knows)? {
                let witness = format!(
                    "{why}, and frame {} at offset {offset} of segment {number} proves that frames up to {} \
                     were synced",
                    header.sequence, header.synced
                );
                return self.lose(self.place_of_damage(self.offset, &witness));
            }
        }
        if let Some(why) = self.truncation()? {
            return self.lose(self.place_of_damage(self.offset, &why));
        }
        self.ended = true;
        Ok(())
    }

    /// Describes the truncation of the current segment, if it is truncated.
    fn truncation(&mut self) -> Result<Option<String>, StartError> {
        let (_, len) = self.segments[self.at];
        // Every segment has room for its header, and for a mark behind its last frame.
        let len_min = self.offset.max(SEGMENT_HEADER_BYTES as u64) + FRAME_HEADER_BYTES as u64;
        Ok(match self.header_of(self.at)? {
            Some(header) if len < header.len => {
                Some(format!("the file is truncated to {len} of its {} bytes", header.len))
            }
            _ => (len < len_min).then(|| format!("the file is truncated to {len} bytes")),
        })
    }

    /// Reports lost frames, and continues at the next valid frame. The damaged bytes stay unchanged, so that
    /// the next start finds the same damage.
    fn lose(&mut self, what: String) -> Result<(), StartError> {
        let expected = self.next_sequence;
        // A mark has the number of the frame that comes after it, and is not that frame.
        let mut offset = self.mark_end.unwrap_or(self.offset);
        for at in self.at..self.segments.len() {
            if at > self.at {
                offset = 0;
            }
            let found = match self.first_sequence_of(at)?.filter(|_| offset == 0) {
                Some(first) if first >= expected => Some((SEGMENT_HEADER_BYTES as u64, first)),
                _ => self
                    .find_frame(at, offset, |header| header.sequence >= expected)?
                    .map(|(offset, header)| (offset, header.sequence)),
            };
            if let Some((offset, sequence)) = found {
                self.move_to(at, offset)?;
                self.next_sequence = sequence;
                let is_complete = offset == SEGMENT_HEADER_BYTES as u64
                    && (sequence == expected || self.segments[at].0 == self.first)
                    && self.header_of(at)?.is_none();
                self.damage = Some(match is_complete {
                    true => Scanned::BadHeader(what),
                    false => Scanned::Lost(Loss { what, frames: (sequence - expected).max(1) }),
                });
                return Ok(());
            }
        }
        self.lose_end(what);
        Ok(())
    }

    /// Reports lost frames that no valid frame follows.
    fn lose_end(&mut self, what: String) {
        self.damage = Some(Scanned::Lost(Loss { what: what.clone(), frames: 0 }));
        (self.lost_end, self.ended) = (Some(what), true);
    }

    /// Finds the first valid frame at or after `from` whose header satisfies `accept`.
    fn find_frame(
        &mut self,
        at: usize,
        from: u64,
        accept: impl Fn(&FrameHeader) -> bool,
    ) -> Result<Option<(u64, FrameHeader)>, StartError> {
        let mut offset = from.next_multiple_of(FRAME_ALIGNMENT as u64);
        loop {
            let chunk = self.bytes_at(at, offset, FRAME_HEADER_BYTES)?;
            // The next chunk begins with the first header that is incomplete in this one.
            let Some(last) = chunk.len().checked_sub(FRAME_HEADER_BYTES) else { return Ok(None) };
            let searched = (last + 1).next_multiple_of(FRAME_ALIGNMENT);
            if !is_zero(&chunk[..searched]) {
                for start in (0..searched).step_by(FRAME_ALIGNMENT) {
                    let place = offset + start as u64;
                    if let Ok(header) = peek_frame_header(&chunk[start..])
                        && accept(&header)
                        && let Parsed::Frame(_) = self.frame_at(at, place)?
                    {
                        return Ok(Some((place, header)));
                    }
                }
            }
            offset += searched as u64;
        }
    }

    /// Parses the frame at `offset`. The first valid frame sets the salt.
    fn frame_at(&mut self, at: usize, offset: u64) -> Result<Parsed, StartError> {
        let (segment, len) = self.segments[at];
        let bytes = self.bytes_at(at, offset, FRAME_HEADER_BYTES)?;
        let own_salt = || peek_frame_header(&bytes).map_or(0, |header| header.salt);
        // No client can write the first frame of a segment, so its salt is compared only if it is valid.
        let salt = self.salt.filter(|_| offset != SEGMENT_HEADER_BYTES as u64).unwrap_or_else(own_salt);
        let place = Place { cluster: self.identity.cluster, node: self.identity.node, salt, segment, offset };
        let parsed = match parse_frame(&bytes, &place) {
            Parsed::Short(needed) if needed as u64 <= len.saturating_sub(offset) => {
                parse_frame(&self.bytes_at(at, offset, needed)?, &place)
            }
            parsed => parsed,
        };
        if matches!(parsed, Parsed::Frame(_)) && *self.salt.get_or_insert(salt) != salt {
            let what = format!("segment {} and the segments before it are from different logs", segment.0);
            return Err(StartError::Foreign { what });
        }
        Ok(parsed)
    }

    /// Returns at least `len_min` bytes from `offset`, or the rest of the segment. Reads only if the last
    /// chunk lacks them.
    fn bytes_at(&mut self, at: usize, offset: u64, len_min: usize) -> Result<Bytes, StartError> {
        let (segment, _) = self.segments[at];
        if self.chunk.segment == segment
            && let Some(start) = offset.checked_sub(self.chunk.offset)
            && start + len_min as u64 <= self.chunk.bytes.len() as u64
        {
            return Ok(self.chunk.bytes.slice(start as usize..));
        }
        let chunk = self.disk.read(segment, offset, len_min.max(CHUNK_BYTES)).map_err(StartError::Disk)?;
        self.chunk = Chunk { bytes: chunk.clone(), segment, offset };
        Ok(chunk)
    }

    fn first_sequence_of(&mut self, at: usize) -> Result<Option<u64>, StartError> {
        Ok(self.header_of(at)?.map(|header| header.first_sequence))
    }

    fn header_of(&mut self, at: usize) -> Result<Option<SegmentHeader>, StartError> {
        let (segment, _) = self.segments[at];
        let bytes = self.bytes_at(at, 0, SEGMENT_HEADER_BYTES)?;
        match decode_segment_header(&bytes, &self.identity, segment) {
            Ok(header) => Ok(Some(header)),
            Err(HeaderError::Unreadable) => Ok(None),
            Err(HeaderError::Foreign { .. }) if self.has_own_segment_after(at)? => Ok(None),
            Err(HeaderError::Foreign { what }) => Err(StartError::Foreign {
                what: format!("segment {} of the log does not belong to this member: {what}", segment.0),
            }),
        }
    }

    fn has_own_segment_after(&mut self, at: usize) -> Result<bool, StartError> {
        for later in at + 1..self.segments.len() {
            let bytes = self.bytes_at(later, 0, SEGMENT_HEADER_BYTES)?;
            if decode_segment_header(&bytes, &self.identity, self.segments[later].0).is_ok() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn place_of_damage(&self, offset: u64, why: &str) -> String {
        format!(
            "the log is damaged in segment {} at offset {offset}, where frame {} should be: {why}",
            self.segments[self.at].0.0, self.next_sequence
        )
    }
}

/// Overwrites a segment with zeros, from `from` to its last non-zero byte. The caller must sync it.
///
/// After a failed sync, the page cache may have zeros where the disk has none. So the last byte is made
/// durable first and cleared last. While it is there, each start writes the whole range again.
fn clear(disk: &mut dyn Disk, segment: SegmentId, from: u64, len: u64) -> Result<(), DiskFault> {
    let Some((last, byte)) = last_non_zero(disk, segment, from, len)? else { return Ok(()) };
    disk.write(segment, last, &[byte])?;
    disk.sync(segment)?;
    for offset in (from..last).step_by(ZEROS.len()) {
        disk.write(segment, offset, &ZEROS[..(last - offset).min(ZEROS.len() as u64) as usize])?;
    }
    disk.sync(segment)?;
    disk.write(segment, last, &[0])
}

/// Returns the offset and the value of the last non-zero byte in `from..len`.
fn last_non_zero(
    disk: &mut dyn Disk,
    segment: SegmentId,
    from: u64,
    len: u64,
) -> Result<Option<(u64, u8)>, DiskFault> {
    let mut offset = from;
    let mut last = None;
    while offset < len {
        let chunk = disk.read(segment, offset, CHUNK_BYTES)?;
        if chunk.is_empty() {
            break;
        }
        if !is_zero(&chunk) {
            last = chunk.iter().rposition(|byte| *byte != 0).map(|i| (offset + i as u64, chunk[i]));
        }
        offset += chunk.len() as u64;
    }
    Ok(last)
}

fn is_zero(bytes: &[u8]) -> bool {
    let (chunks, rest) = bytes.as_chunks::<64>();
    chunks.iter().all(|chunk| chunk.iter().fold(0, |or, byte| or | byte) == 0)
        && rest.iter().all(|byte| *byte == 0)
}
