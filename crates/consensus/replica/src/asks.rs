//! Reads older log entries back from disk for the protocol, and checks them.

use crate::any_log::{AnyRecord, LogProtocol};
use crate::disk::{DiskCommand, DiskFault, SegmentId};
use crate::frame::{FrameKind, Parsed, parse_frame};
use crate::positions::Run;
use crate::writer::Writer;
use bytes::Bytes;
use synod_protocols::Reader;
use synod_protocols::log::{Index, Ticket};

/// Maximum size of one disk read in bytes. Adjacent runs are merged up to this size.
const EXTENT_BYTES_MAX: usize = 1 << 20;

/// A protocol's request for older log entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Ask {
    /// First position requested.
    pub(crate) from: Index,
    /// Last position requested, inclusive.
    pub(crate) to: Index,
    /// Size in bytes after which the answer may end early.
    pub(crate) bytes_max: usize,
}

/// A contiguous part of a segment, read with one disk command.
#[derive(Clone, Copy, Debug)]
struct Extent {
    segment: SegmentId,
    offset: u64,
    len: usize,
    first_sequence: u64,
    last_sequence: u64,
}

type ReadResult = Result<Bytes, DiskFault>;

/// A request whose disk reads are in flight.
#[derive(Debug)]
struct Reading {
    ask: Ask,
    /// Value of [`Writer::replaced`] when the reads were issued. If it has changed, the reads may be stale.
    replaced: u64,
    extents: Vec<ExtentRead>,
}

#[derive(Debug)]
struct ExtentRead {
    ticket: Ticket,
    extent: Extent,
    /// `None` while the read is in flight.
    result: Option<ReadResult>,
}

/// A record that was read back, with the positions of its entries.
struct Decoded<R> {
    first: Index,
    last: Index,
    /// Encoded size in bytes.
    len: usize,
    record: R,
}

/// All unanswered requests. The protocol bounds their number.
#[derive(Debug, Default)]
pub(crate) struct Asks {
    /// Requests for records that are not synced yet.
    waiting: Vec<Ask>,
    reading: Vec<Reading>,
}

/// Result of a completed disk read.
pub(crate) enum Answer {
    /// The records for this request.
    Records(Ask, Vec<AnyRecord>),
    /// The disk returned other bytes than were written and synced.
    Corrupt(Ask, Damage),
    /// The request was restarted, or needs more reads.
    NotYet,
}

/// Damage that a read has met.
pub(crate) struct Damage {
    pub(crate) segment: SegmentId,
    /// Location and kind, for people.
    pub(crate) what: String,
}

impl Asks {
    /// Issues the disk reads for a request. Returns the request if the log holds nothing for it.
    pub(crate) fn begin(
        &mut self,
        ask: Ask,
        writer: &Writer,
        mut ticket: impl FnMut() -> Ticket,
        disk: &mut Vec<DiskCommand>,
    ) -> Option<Ask> {
        let Some(runs) = writer.select(ask.from, ask.to, ask.bytes_max) else {
            if writer.is_idle() {
                return Some(ask);
            }
            self.waiting.push(ask);
            return None;
        };
        let extents = extents(&runs)
            .into_iter()
            .map(|extent| ExtentRead { ticket: ticket(), extent, result: None })
            .collect::<Vec<_>>();
        disk.extend(extents.iter().map(|ExtentRead { ticket, extent, .. }| DiskCommand::Read {
            ticket: *ticket,
            segment: extent.segment,
            offset: extent.offset,
            len: extent.len,
        }));
        self.reading.push(Reading { ask, replaced: writer.replaced(), extents });
        None
    }

    /// Returns the requests that waited for a sync, so that the caller can restart them.
    pub(crate) fn take_waiting(&mut self) -> Vec<Ask> {
        std::mem::take(&mut self.waiting)
    }

    /// Handles a completed disk read.
    pub(crate) fn on_read(
        &mut self,
        protocol: LogProtocol,
        ticket: Ticket,
        result: Result<Bytes, DiskFault>,
        writer: &Writer,
    ) -> Answer {
        let holds = |reading: &Reading| reading.extents.iter().any(|read| read.ticket == ticket);
        let Some(at) = self.reading.iter().position(holds) else { return Answer::NotYet };
        let reading = &mut self.reading[at];
        for read in &mut reading.extents {
            if read.ticket == ticket {
                read.result = Some(result.clone());
            }
        }
        if reading.extents.iter().any(|read| read.result.is_none()) {
            return Answer::NotYet;
        }
        let reading = self.reading.remove(at);
        if reading.replaced != writer.replaced() {
            // Records that were replaced in the meantime must not be returned.
            self.waiting.push(reading.ask);
            return Answer::NotYet;
        }
        match decode(protocol, &reading, writer) {
            Ok(records) => Answer::Records(reading.ask, records),
            Err(damage) => Answer::Corrupt(reading.ask, damage),
        }
    }
}

fn extents(runs: &[Run]) -> Vec<Extent> {
    let mut extents: Vec<Extent> = Vec::new();
    for run in runs {
        match extents.last_mut() {
            Some(extent)
                if extent.segment == run.segment
                    && extent.offset + extent.len as u64 == run.offset
                    && extent.len + run.len <= EXTENT_BYTES_MAX =>
            {
                extent.len += run.len;
                extent.last_sequence = run.last_sequence;
            }
            _ => extents.push(Extent {
                segment: run.segment,
                offset: run.offset,
                len: run.len,
                first_sequence: run.first_sequence,
                last_sequence: run.last_sequence,
            }),
        }
    }
    extents
}

/// Decodes the requested records, and drops those that later records replaced.
fn decode(protocol: LogProtocol, reading: &Reading, writer: &Writer) -> Result<Vec<AnyRecord>, Damage> {
    let mut found: Vec<Decoded<AnyRecord>> = Vec::new();
    for ExtentRead { extent, result, .. } in &reading.extents {
        let segment = extent.segment;
        let mut rest = result.clone().expect("the reading is complete").map_err(|fault| Damage {
            segment,
            what: format!("segment {} of the log cannot be read back: {fault}", segment.0),
        })?;
        let mut offset = extent.offset;
        for sequence in extent.first_sequence..=extent.last_sequence {
            let damaged = |why: &str| Damage {
                segment,
                what: format!(
                    "segment {} of the log is corrupt at offset {offset}, where frame {sequence} was written \
                     and synced: {why}",
                    segment.0
                ),
            };
            let frame = match parse_frame(&rest, &writer.place(extent.segment, offset)) {
                Parsed::Frame(frame) if frame.sequence == sequence => frame,
                Parsed::Frame(_) => return Err(damaged("another frame is there")),
                Parsed::Short(_) => return Err(damaged("it is cut off")),
                Parsed::Bad(why) => return Err(damaged(why)),
            };
            let len = crate::frame::frame_len(frame.body.len());
            if frame.kind == FrameKind::Records {
                let mut reader = Reader::new(frame.body);
                while reader.remaining() > 0 {
                    let before = reader.remaining();
                    let record =
                        protocol.decode_record(&mut reader).map_err(|why| damaged(&why.to_string()))?;
                    if let Some((first, last)) = record.span() {
                        while found.last().is_some_and(|earlier| earlier.first >= first) {
                            found.pop();
                        }
                        found.push(Decoded { first, last, len: before - reader.remaining(), record });
                    }
                }
            }
            rest = rest.slice(len..);
            offset += len as u64;
        }
    }
    Ok(select(found, reading.ask))
}

/// Returns the records that answer a request.
///
/// Only the first positions ascend: a record whose end was replaced can reach beyond several later ones.
fn select<R>(mut found: Vec<Decoded<R>>, Ask { from, to, bytes_max }: Ask) -> Vec<R> {
    let newest = found.partition_point(|record| record.first <= from).checked_sub(1);
    let Some(start) = newest.filter(|at| from <= found[*at].last) else { return Vec::new() };
    let mut end = start;
    let mut bytes = 0;
    while let Some(Decoded { first, last, len, .. }) = found.get(end) {
        // A record that the next one partly replaces is returned only together with the next one.
        let whole = end == start || found[end - 1].last < *first;
        if whole && end > start && (bytes >= bytes_max || *first > to) {
            break;
        }
        debug_assert!(first <= last, "a record's span is backwards");
        bytes += len;
        end += 1;
    }
    found.drain(start..end).map(|decoded| decoded.record).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_begins_with_the_newest_record_of_its_first_position() {
        let spans = [(1, 1), (2, 2), (3, 20), (5, 6), (7, 8)];
        let answer = |from| {
            let found = spans.map(|(first, last)| Decoded {
                first: Index(first),
                last: Index(last),
                len: 100,
                record: first,
            });
            select(found.into(), Ask { from: Index(from), to: Index(20), bytes_max: 1 })
        };
        assert_eq!(answer(7), [7]);
        assert_eq!(answer(4), [3, 5], "a record comes with the one that replaces its end");
        assert!(answer(9).is_empty());
    }
}
