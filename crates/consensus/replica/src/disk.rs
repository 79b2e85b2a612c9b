//! Disk interface of the log, and the disk commands of a replica.
//!
//! The server implements [`Disk`] on files. The simulator's implementation injects faults: lost unsynced
//! writes, torn writes, bit rot, stalls, a full disk and false success. Calls are synchronous. The server
//! makes them on a separate thread, the simulator at a time of its choice.

use bytes::Bytes;
use std::fmt;
use synod_protocols::log::Ticket;

/// Number of a segment: one file of the log. Numbers ascend without gaps. The oldest segments are removed
/// once the state machine's durable state covers them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SegmentId(pub u64);

/// A disk error.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DiskFault {
    /// The disk is full. Nothing was written; the operation may be retried.
    Full,
    /// A read has failed for lack of memory or file descriptors. That says nothing about the file.
    Exhausted(String),
    /// Any other error. It is unknown what a failed write or sync left on disk, so the member must stop.
    Failed(String),
}

impl fmt::Display for DiskFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            DiskFault::Full => write!(f, "the disk is full"),
            DiskFault::Exhausted(why) => write!(f, "the log cannot be read now: {why}"),
            DiskFault::Failed(why) => write!(f, "the disk failed: {why}"),
        }
    }
}

impl std::error::Error for DiskFault {}

/// The segment files of one member's log.
pub trait Disk {
    /// Returns the existing segments in ascending order, with their lengths in bytes.
    ///
    /// # Errors
    /// Fails if the segments cannot be listed.
    fn segments(&mut self) -> Result<Vec<(SegmentId, u64)>, DiskFault>;

    /// Reads `len` bytes from `offset`, or fewer at the end of the segment.
    ///
    /// # Errors
    /// Fails if the segment is missing or unreadable.
    fn read(&mut self, segment: SegmentId, offset: u64, len: usize) -> Result<Bytes, DiskFault>;

    /// Creates a segment of `bytes` bytes. Its [header](crate::frame::SEGMENT_HEADER_BYTES) is zeros. The
    /// rest is zeros or old frames of removed segments. The space is preallocated, so that later writes
    /// inside it cannot fail for lack of space. No crash and no error may leave a shorter segment, because
    /// recovery takes that for damage.
    ///
    /// The segment is durable after the next [`Disk::sync`] of it. An existing segment with this number is
    /// replaced: its creation was interrupted, or failed on a full disk.
    ///
    /// # Errors
    /// Fails if the disk is full or reports an I/O error.
    fn create(&mut self, segment: SegmentId, bytes: u64) -> Result<(), DiskFault>;

    /// Overwrites bytes inside a segment. They are durable after the next [`Disk::sync`]. A crash before that
    /// may leave all, part or none of them.
    ///
    /// # Errors
    /// Fails on an I/O error, after which any part of the bytes may have been written.
    fn write(&mut self, segment: SegmentId, offset: u64, bytes: &[u8]) -> Result<(), DiskFault>;

    /// Like [`Disk::write`], at the end of the log. It may also overwrite later bytes of the segment with
    /// zeros.
    ///
    /// # Errors
    /// Fails on an I/O error, after which any part of the bytes may have been written.
    fn append(&mut self, segment: SegmentId, offset: u64, bytes: &[u8]) -> Result<(), DiskFault> {
        self.write(segment, offset, bytes)
    }

    /// Makes everything written to the segment durable.
    ///
    /// # Errors
    /// Fails on an I/O error. The unsynced writes may then be lost, even if a later sync succeeds.
    fn sync(&mut self, segment: SegmentId) -> Result<(), DiskFault>;

    /// Removes a segment if it exists. The removal becomes durable later; a crash before that may restore the
    /// segment.
    ///
    /// # Errors
    /// Fails if an existing segment cannot be removed.
    fn remove(&mut self, segment: SegmentId) -> Result<(), DiskFault>;
}

/// A disk operation requested by a replica. Each is answered by one [`DiskReply`] with the same ticket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DiskCommand {
    /// Writes to a segment and syncs it. At most one append is in flight.
    Append {
        /// Returned with the reply.
        ticket: Ticket,
        /// Segment to write to.
        segment: SegmentId,
        /// Size in bytes of the segment to create first; `None` if it exists.
        create: Option<u64>,
        /// Offset in the segment, in bytes.
        offset: u64,
        /// Bytes to write.
        bytes: Bytes,
        /// True if the write must be synced. A [`Mark`](crate::frame::FrameKind::Mark) frame needs no sync.
        sync: bool,
        /// Last write to the previous segment, if this append begins another one. It follows the sync.
        closing: Option<Box<Closing>>,
    },
    /// Reads from a segment.
    Read {
        /// Returned with the reply.
        ticket: Ticket,
        /// Segment to read from.
        segment: SegmentId,
        /// Offset in the segment, in bytes.
        offset: u64,
        /// Number of bytes to read.
        len: usize,
    },
    /// Removes a segment that the log no longer needs. Reads of it that were requested earlier still succeed.
    Remove {
        /// Returned with the reply.
        ticket: Ticket,
        /// Segment to remove.
        segment: SegmentId,
    },
}

/// Write of a [`Closed`](crate::frame::FrameKind::Closed) frame. Without it, a log that has lost its last
/// segment would look complete.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Closing {
    /// Segment to close.
    pub segment: SegmentId,
    /// End of its frames, in bytes.
    pub offset: u64,
    /// The frame.
    pub frame: Bytes,
}

impl Closing {
    /// Writes and syncs the frame. The header of the next segment must be durable.
    ///
    /// # Errors
    /// Returns the fault of the first write or sync that fails.
    pub fn execute(&self, disk: &mut dyn Disk) -> Result<(), DiskFault> {
        disk.write(self.segment, self.offset, &self.frame)?;
        disk.sync(self.segment)
    }
}

/// Syncs a segment after the write of a [`DiskCommand::Append`], and then closes the previous one.
///
/// # Errors
/// Returns the fault of the first write or sync that fails.
pub fn sync_append(
    disk: &mut dyn Disk,
    segment: SegmentId,
    closing: Option<&Closing>,
) -> Result<(), DiskFault> {
    disk.sync(segment)?;
    closing.map_or(Ok(()), |closing| closing.execute(disk))
}

/// Result of a [`DiskCommand`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DiskReply {
    /// Result of [`DiskCommand::Append`].
    Appended {
        /// Ticket of the command.
        ticket: Ticket,
        /// `Ok` if the write is done, and durable if a sync was requested.
        result: Result<(), DiskFault>,
    },
    /// Result of [`DiskCommand::Read`].
    Read {
        /// Ticket of the command.
        ticket: Ticket,
        /// The bytes read.
        result: Result<Bytes, DiskFault>,
    },
    /// Result of [`DiskCommand::Remove`].
    Removed {
        /// Ticket of the command.
        ticket: Ticket,
        /// `Ok` if the segment is removed.
        result: Result<(), DiskFault>,
    },
}

impl DiskCommand {
    /// Executes the command. Every host must create, write, sync and close in this order.
    pub fn execute(self, disk: &mut impl Disk) -> DiskReply {
        match self {
            DiskCommand::Append { ticket, segment, create, offset, bytes, sync, closing } => {
                let result = match create {
                    Some(size) => disk.create(segment, size),
                    None => Ok(()),
                }
                .and_then(|()| disk.append(segment, offset, &bytes))
                .and_then(|()| if sync { sync_append(disk, segment, closing.as_deref()) } else { Ok(()) });
                DiskReply::Appended { ticket, result }
            }
            DiskCommand::Read { ticket, segment, offset, len } => {
                DiskReply::Read { ticket, result: disk.read(segment, offset, len) }
            }
            DiskCommand::Remove { ticket, segment } => {
                DiskReply::Removed { ticket, result: disk.remove(segment) }
            }
        }
    }
}
