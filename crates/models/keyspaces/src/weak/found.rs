//! Reading a log at a start, in two passes.
//!
//! The first pass finds the last checkpoint, the incarnations and any damage, which the process must know
//! before its first record. The second one gives it the records. Neither keeps more than one frame, because
//! a decoded log is several times as large as the objects that result from it.

use super::Blank;
use bytes::Bytes;
use synod_protocols::weak::Record;
use synod_protocols::{Incarnation, Reader, Wire};
use synod_replica::frame::{Frame, FrameKind, LogIdentity};
use synod_replica::incarnations::{Incarnations, Start};
use synod_replica::recovery::{LogEnd, Loss, Scanned, ScannedFrame, Scanner};
use synod_replica::writer::LogIndex;
use synod_replica::{Disk, DiskFault, SegmentId, StartError};

/// Result of the first pass.
pub(super) struct Found {
    pub(super) contents: Contents,
    pub(super) incarnation: Incarnation,
    pub(super) index: LogIndex,
    pub(super) damage: Option<String>,
    /// Description of damage that has cost no record.
    pub(super) bad_header: Option<String>,
    /// End of the log; `None` if it is damaged.
    pub(super) end: Option<LogEnd>,
}

/// The place of the records since the last checkpoint.
#[derive(Clone, Copy)]
pub(super) struct Contents {
    identity: LogIdentity,
    first_segment: SegmentId,
    /// Sequence number of the last checkpoint; zero if there is none.
    checkpoint: u64,
    /// Number of frames from there on.
    frames: u64,
    /// True if records are missing before the first frame.
    lacks_beginning: bool,
    /// True if there are no records, and none were lost.
    pub(super) is_empty: bool,
}

/// The second pass. `None` stands for lost records.
struct Records<'d> {
    scanner: Scanner<'d>,
    checkpoint: u64,
    /// Sequence number of the last frame that was read.
    sequence: u64,
    frames: u64,
    rest: Reader,
    has_ended: bool,
    error: Option<StartError>,
}

impl Found {
    /// Reads a log. With a salt for a new log, also prepares an intact log for new frames.
    pub(super) fn read(
        disk: &mut dyn Disk,
        identity: LogIdentity,
        blank: Blank,
        new_salt: Option<u64>,
    ) -> Result<Found, StartError> {
        let first_segment =
            disk.segments().map_err(StartError::Disk)?.first().map_or(SegmentId(1), |(id, _)| *id);
        let mut scanner = Scanner::open(disk, identity, first_segment)?;
        let mut found = Found {
            contents: Contents {
                identity,
                first_segment,
                checkpoint: 0,
                frames: 0,
                lacks_beginning: false,
                is_empty: true,
            },
            incarnation: Incarnation(0),
            index: LogIndex::new(scanner.oldest()),
            damage: None,
            bad_header: None,
            end: None,
        };
        found.scan(&mut scanner)?;
        if found.contents.is_empty && blank == Blank::Lost {
            found.contents.lacks_beginning = true;
            found.lose(
                "the log is empty, although this member has taken part in this keyspace before".to_owned(),
            );
        }
        if let Some(new_salt) = new_salt.filter(|_| found.damage.is_none()) {
            found.end = Some(scanner.finish(new_salt)?);
        }
        Ok(found)
    }

    fn scan(&mut self, scanner: &mut Scanner<'_>) -> Result<(), StartError> {
        let first = self.contents.first_segment;
        while let Some(scanned) = scanner.next_frame()? {
            match scanned {
                Scanned::Mark(_) => {}
                Scanned::BadHeader(what) => self.bad_header = Some(what),
                Scanned::Frame(frame) => {
                    let is_cut = self.contents.frames == 0 && first > SegmentId(1);
                    if is_cut && frame.frame.kind != FrameKind::Restated {
                        self.contents.lacks_beginning = true;
                        self.lose(format!("the segments before {} are missing", first.0));
                    }
                    self.take(&frame)?;
                }
                Scanned::Lost(Loss { what, frames }) => {
                    self.lose(what);
                    // Each lost frame may have started an incarnation.
                    self.incarnation.0 += frames;
                }
            }
        }
        Ok(())
    }

    fn lose(&mut self, what: String) {
        self.contents.is_empty = false;
        self.damage.get_or_insert(what);
    }

    fn take(&mut self, found: &ScannedFrame) -> Result<(), StartError> {
        let frame = &found.frame;
        self.index.add_unpositioned(found);
        let (incarnation, mut rest) = open(frame)?;
        self.incarnation = self.incarnation.max(incarnation);
        if frame.kind == FrameKind::Restated {
            // The checkpoint replaces everything before it, damaged or not.
            self.contents =
                Contents { checkpoint: frame.sequence, frames: 0, lacks_beginning: false, ..self.contents };
            self.damage = None;
        }
        self.contents.frames += 1;
        // A log of a newer version must be refused before anything is written to it.
        while rest.remaining() > 0 {
            decode(&mut rest, frame.sequence)?;
            self.contents.is_empty = false;
        }
        Ok(())
    }
}

impl Contents {
    /// Reads the log again, and passes its records to `recover`. Fails unless they are the same as before.
    pub(super) fn replay<T>(
        self,
        disk: &mut dyn Disk,
        recover: impl FnOnce(&mut dyn Iterator<Item = Option<Record>>) -> T,
    ) -> Result<T, StartError> {
        if self.is_empty {
            return Ok(recover(&mut std::iter::empty()));
        }
        let mut records = Records {
            scanner: Scanner::open(disk, self.identity, self.first_segment)?,
            checkpoint: self.checkpoint,
            sequence: 0,
            frames: 0,
            rest: Reader::new(Bytes::new()),
            has_ended: false,
            error: None,
        };
        let recovered = recover(&mut self.lacks_beginning.then_some(None).into_iter().chain(&mut records));
        match records.error {
            Some(error) => Err(error),
            None if records.has_ended && records.frames != self.frames => Err(StartError::Disk(
                DiskFault::Failed("two reads of the log differ: check the disk".to_owned()),
            )),
            None => Ok(recovered),
        }
    }
}

impl Records<'_> {
    fn try_next(&mut self) -> Result<Option<Option<Record>>, StartError> {
        while self.rest.remaining() == 0 {
            match self.scanner.next_frame()? {
                None => return Ok(None),
                Some(Scanned::Lost(_)) if self.sequence >= self.checkpoint => return Ok(Some(None)),
                Some(Scanned::Frame(ScannedFrame { frame, .. })) if frame.sequence >= self.checkpoint => {
                    self.sequence = frame.sequence;
                    self.frames += 1;
                    (_, self.rest) = open(&frame)?;
                }
                Some(_) => {}
            }
        }
        Ok(Some(Some(decode(&mut self.rest, self.sequence)?)))
    }
}

impl Iterator for Records<'_> {
    type Item = Option<Record>;

    fn next(&mut self) -> Option<Option<Record>> {
        if self.has_ended {
            return None;
        }
        let next = self.try_next().unwrap_or_else(|error| {
            self.error = Some(error);
            None
        });
        self.has_ended = next.is_none();
        next
    }
}

/// Returns the incarnation that a frame names, or zero, and its records.
fn open(frame: &Frame) -> Result<(Incarnation, Reader), StartError> {
    let mut rest = Reader::new(frame.body.clone());
    let incarnation = match frame.kind {
        FrameKind::Started => Start::decode(&mut rest).map(|start| start.incarnation),
        FrameKind::Restated => Incarnations::decode(&mut rest).map(|starts| starts.incarnation()),
        _ => Ok(Incarnation(0)),
    };
    let incarnation = incarnation.map_err(|why| StartError::Foreign {
        what: format!("the starts in frame {} cannot be decoded: {why}", frame.sequence),
    })?;
    let has_records = matches!(frame.kind, FrameKind::Records | FrameKind::Restated);
    Ok((incarnation, if has_records { rest } else { Reader::new(Bytes::new()) }))
}

fn decode(rest: &mut Reader, sequence: u64) -> Result<Record, StartError> {
    Record::decode(rest).map_err(|why| StartError::Foreign {
        what: format!(
            "a record in frame {sequence} is intact but cannot be decoded: {why}. If a newer version of \
             Synod wrote it, use that version"
        ),
    })
}
