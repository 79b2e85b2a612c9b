//! First reading of a replicated log, without the protocol: finds the log's start and judges its damage.
//!
//! # The start of the log
//!
//! The log records its own [`LogStart`], so a member that has lost its state keeps its entries and its vote.
//! A start is recorded only when the state that covers it is durable. A state that ends before the recorded
//! start has therefore lost data.
//!
//! # Damage that the state covers
//!
//! A record replaces all entries from its first one on, and a `Summary` names the last entry. So the first
//! of them behind the damage limits the entries that earlier frames can contribute. If the state has applied
//! these entries, and the vote is repeated behind the damage, no earlier frame is needed. The damage then
//! equals a compaction.

use crate::any_log::{AnyRecord, LogProtocol};
use crate::disk::{Disk, SegmentId};
use crate::frame::{Frame, FrameKind, LogIdentity};
use crate::interface::StartError;
use crate::metadata::LogStart;
use crate::recovery::{Scanned, Scanner};
use bytes::Bytes;
use synod_protocols::log::{Epoch, Index, LogStatus};
use synod_protocols::wire::put_varint;
use synod_protocols::{DecodeError, Reader};

/// Redundant state of the protocol, as of all earlier frames. It ends each batch, and is in each mark.
#[derive(Clone)]
pub(crate) struct Summary {
    /// Last entry of the log.
    pub(crate) last: Index,
    /// Last entry of the log that was delivered as committed. Zero while the member abstains.
    pub(crate) committed: Index,
    /// Result of [`prefix_of`].
    pub(crate) prefix_of: Option<Epoch>,
    /// The state that belongs to no log position, such as term and vote.
    pub(crate) vote: AnyRecord,
}

impl Summary {
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        put_varint(out, self.last.0);
        put_varint(out, self.committed.0);
        put_varint(out, self.prefix_of.map_or(0, |epoch| epoch.0));
        self.vote.encode(out);
    }

    pub(crate) fn decode(protocol: LogProtocol, input: &mut Reader) -> Result<Summary, DecodeError> {
        Ok(Summary {
            last: Index(input.varint("the last entry")?),
            committed: Index(input.varint("the commit index")?),
            prefix_of: Some(Epoch(input.varint("the log's epoch")?)).filter(|epoch| epoch.0 > 0),
            vote: protocol.decode_record(input)?,
        })
    }
}

/// Returns the member's epoch if the last entry is of that epoch. The log is then a prefix of the leader's.
pub(crate) fn prefix_of(status: &LogStatus) -> Option<Epoch> {
    (status.last_epoch == status.epoch).then_some(status.epoch)
}

/// Findings of a first reading of a log.
#[derive(Debug, Default)]
pub struct Survey {
    /// Descriptions of all damage, for people.
    pub damage: Vec<String>,
    /// Number of intact frames.
    pub frames: u64,
    /// Last start that the log records.
    pub start: Option<LogStart>,
    /// Number of places where frames are lost.
    pub(crate) losses: usize,
    /// Commit index of the last summary.
    pub(crate) committed: Index,
    pub(crate) behind_loss: BehindLoss,
}

/// Contents of the frames behind a loss.
#[derive(Debug, Default)]
pub(crate) struct BehindLoss {
    has_vote: bool,
    /// Last entry that these frames do not define, and last entry of the log.
    entries: Option<(Index, Index)>,
}

impl Survey {
    /// Reads a log from its recorded start, without a write. `first` is the segment at which the log probably
    /// begins. A wrong guess costs a second reading.
    ///
    /// # Errors
    /// As [`Scanner::open`].
    pub fn of(
        protocol: LogProtocol,
        disk: &mut dyn Disk,
        identity: LogIdentity,
        first: SegmentId,
    ) -> Result<Survey, StartError> {
        let survey = Survey::read(protocol, Scanner::open(disk, identity, first)?)?;
        match survey.start.as_ref().filter(|start| start.first != first) {
            Some(start) => Survey::read(protocol, Scanner::open(disk, identity, start.first)?),
            None => Ok(survey),
        }
    }

    /// Returns the start of the log, given the one that is `stored` with the state.
    ///
    /// A compaction counts only when the log has recorded it. An installed snapshot counts at once.
    pub(crate) fn log_start(&self, stored: &LogStart) -> LogStart {
        let mut start = stored.clone();
        let Some(recorded) = &self.start else { return start };
        start.first = recorded.first;
        if stored.installed <= recorded.base_index() {
            (start.base, start.installed) = (recorded.base.clone(), recorded.installed);
        }
        start
    }

    fn read(protocol: LogProtocol, mut scanner: Scanner<'_>) -> Result<Survey, StartError> {
        let mut survey = Survey::default();
        while let Some(scanned) = scanner.next_frame()? {
            match scanned {
                Scanned::Frame(found) => {
                    survey.frames += 1;
                    survey.take(protocol, &found.frame).map_err(|why| undecodable(&found.frame, &why))?;
                }
                Scanned::Mark(mark) => {
                    survey.take(protocol, &mark).map_err(|why| undecodable(&mark, &why))?
                }
                Scanned::BadHeader(what) => survey.damage.push(what),
                Scanned::Lost(loss) => {
                    survey.damage.push(loss.what);
                    survey.losses += 1;
                    survey.behind_loss = BehindLoss::default();
                }
            }
        }
        Ok(survey)
    }

    fn take(&mut self, protocol: LogProtocol, frame: &Frame) -> Result<(), DecodeError> {
        if matches!(frame.kind, FrameKind::Summary | FrameKind::Mark) {
            self.committed = Summary::decode(protocol, &mut Reader::new(frame.body.clone()))?.committed;
        }
        if frame.kind == FrameKind::LogStart {
            // A copy, because the start must not keep the scanner's buffer alive.
            self.start = Some(LogStart::decode(Bytes::copy_from_slice(&frame.body))?);
        } else if self.losses > 0 {
            self.behind_loss.take(protocol, frame)?;
        }
        Ok(())
    }
}

impl BehindLoss {
    /// True if a state that ends with `applied` makes up for all earlier frames. `installed` is the point of
    /// its last snapshot from a peer.
    pub(crate) fn is_reached(&self, applied: Index, installed: Index) -> bool {
        // Only a snapshot takes a state beyond the last entry. Otherwise the log has lost its end.
        let reaches = |(undefined, last)| (undefined..=installed.max(last)).contains(&applied);
        self.has_vote && self.entries.is_some_and(reaches)
    }

    /// Returns the last entry that these frames do not define. `None` if they lack a vote.
    pub(crate) fn undefined(&self) -> Option<Index> {
        self.entries.filter(|_| self.has_vote).map(|(undefined, _)| undefined)
    }

    pub(crate) fn take(&mut self, protocol: LogProtocol, frame: &Frame) -> Result<(), DecodeError> {
        let mut body = Reader::new(frame.body.clone());
        match frame.kind {
            FrameKind::Records => {
                while body.remaining() > 0 {
                    if let Some((first, last)) = protocol.decode_record(&mut body)?.span() {
                        self.note_entries(first.previous(), last);
                    }
                }
            }
            FrameKind::Summary | FrameKind::Mark => {
                let Summary { last, .. } = Summary::decode(protocol, &mut body)?;
                self.has_vote = true;
                self.note_entries(last, last);
            }
            _ => {}
        }
        Ok(())
    }

    fn note_entries(&mut self, after: Index, last: Index) {
        self.entries = Some((self.entries.map_or(after, |(undefined, _)| undefined), last));
    }
}

pub(crate) fn undecodable(frame: &Frame, why: &DecodeError) -> StartError {
    StartError::Foreign {
        what: format!(
            "frame {} of the log is intact but cannot be decoded: {why}. If a newer version of Synod wrote \
             it, use that version",
            frame.sequence
        ),
    }
}
