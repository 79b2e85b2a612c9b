//! The intact parts of a damaged log, and the entries in them that are known to be committed.
//!
//! A *fragment* has the frames between two losses. For a state that reaches it, a fragment equals a log that
//! was compacted before it and interrupted by a crash after it. So the protocol can recover from it.
//!
//! A lost frame may have replaced the last entries of a fragment. A commit index from another fragment
//! therefore counts only if both logs were prefixes of the same leader's log, see [`prefix_of`].

use crate::any_log::{AnyRecord, LogProtocol};
use crate::frame::{Frame, FrameKind};
use crate::interface::StartError;
use crate::recovery::{Scanned, Scanner};
use crate::survey::{BehindLoss, Summary, prefix_of, undecodable};
use std::collections::BTreeMap;
use synod_protocols::log::{Epoch, Index, LogStatus, Role};
use synod_protocols::{DecodeError, Reader};

/// Maximum size of the frames that are kept in memory. With more, only a leader can repair the log.
const BYTES_MAX: usize = 1 << 30;

/// The frames between two losses.
#[derive(Default)]
pub(crate) struct Fragment {
    /// The records that a state may still need, and the votes of the summaries.
    pub(crate) records: Vec<AnyRecord>,
    pub(crate) extent: BehindLoss,
    /// Commit index of the last summary.
    pub(crate) committed: Index,
    /// Last summary, unless a record follows it.
    pub(crate) summary: Option<Summary>,
    bytes: usize,
}

/// All fragments of a log.
#[derive(Default)]
pub(crate) struct Fragments {
    /// The fragments before the last loss, oldest first.
    pub(crate) earlier: Vec<Fragment>,
    pub(crate) last: Fragment,
    /// Known commit index in the log of each epoch's leader.
    committed: BTreeMap<Epoch, Index>,
}

impl Fragments {
    /// Reads a log for a state that ends with `applied`. Returns `None` above [`BYTES_MAX`].
    pub(crate) fn read(
        protocol: LogProtocol,
        mut scanner: Scanner<'_>,
        applied: Index,
    ) -> Result<Option<Fragments>, StartError> {
        let mut all = Fragments::default();
        let mut earlier_bytes = 0;
        while let Some(scanned) = scanner.next_frame()? {
            let frame = match scanned {
                Scanned::Frame(found) => found.frame,
                Scanned::Mark(mark) => mark,
                Scanned::BadHeader(_) => continue,
                Scanned::Lost(_) => {
                    earlier_bytes += all.last.bytes;
                    all.earlier.push(std::mem::take(&mut all.last));
                    continue;
                }
            };
            all.take(protocol, &frame, applied).map_err(|why| undecodable(&frame, &why))?;
            if earlier_bytes + all.last.bytes > BYTES_MAX {
                return Ok(None);
            }
        }
        Ok(Some(all))
    }

    /// Returns the first entry after `applied` with which a state reaches another fragment.
    pub(crate) fn needed_after(&self, applied: Index) -> Option<Index> {
        let all = self.earlier.iter().chain([&self.last]);
        all.filter_map(|fragment| fragment.extent.undefined()).filter(|index| *index > applied).min()
    }

    /// Returns the commit index of a log with this status, which was recovered from `fragment`.
    pub(crate) fn committed_in(&self, fragment: &Fragment, status: &LogStatus) -> Index {
        if status.role == Role::Abstaining {
            return Index::ZERO;
        }
        let of_leader = prefix_of(status).and_then(|epoch| self.committed.get(&epoch).copied());
        fragment.committed.max(of_leader.unwrap_or_default())
    }

    fn take(&mut self, protocol: LogProtocol, frame: &Frame, applied: Index) -> Result<(), DecodeError> {
        let fragment = &mut self.last;
        let mut body = Reader::new(frame.body.clone());
        fragment.extent.take(protocol, frame)?;
        fragment.bytes += frame.body.len();
        match frame.kind {
            FrameKind::Records => {
                fragment.summary = None;
                while body.remaining() > 0 {
                    fragment.records.push(protocol.decode_record(&mut body)?);
                }
            }
            FrameKind::Summary | FrameKind::Mark => {
                let summary = Summary::decode(protocol, &mut body)?;
                if summary.last < applied {
                    (fragment.records, fragment.bytes) = (Vec::new(), 0);
                }
                self.committed.extend(summary.prefix_of.map(|epoch| (epoch, summary.committed)));
                fragment.records.push(summary.vote.clone());
                (fragment.committed, fragment.summary) = (summary.committed, Some(summary));
            }
            _ => {}
        }
        Ok(())
    }
}
