//! Reads that may visit many keys, in parts.
//!
//! A store may contain millions of keys, and a member has only one thread. So ranges and hashes are read in
//! parts, and the event loop runs between them. The read first waits for the replica, as any read does. All
//! parts are then read at one revision. A large range is also sent in parts, as fast as its client reads.

use super::errors::StoreError;
use super::{Context, Freshness, Response, ServiceConfig};
use crate::proto::etcdserverpb::range_request::SortTarget;
use crate::proto::etcdserverpb::{HashKvResponse, RangeRequest, RangeResponse, RangeStreamResponse};
use crate::range::sort_of;
use crate::{HashReader, RangeProgress, RangeReader, Refusal, Revision, message_len};

/// Number of entries up to which a range does not wait for other long reads.
const SHORT_ENTRIES: usize = 100;

/// A read that may visit many keys.
#[derive(Clone, Debug)]
pub enum LongRead {
    /// A range with an end.
    Range(RangeRequest, Framing),
    /// Hash of the store at a revision; 0 for the current one.
    Hash(Revision),
}

/// Form in which the parts of a range are sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Framing {
    /// As pieces of one message, for Range.
    OneMessage,
    /// Each as a message, for RangeStream.
    Stream,
}

/// Progress of a long read.
#[derive(Default)]
pub struct Reading {
    reader: Option<Box<Reader>>,
    /// True once a part of the response was returned.
    pub has_responded: bool,
}

#[expect(clippy::large_enum_variant, reason = "a member has few long reads, and most are ranges")]
enum Reader {
    Range(RangeReader, Framing),
    Hash(HashReader),
}

/// A part of a response, and true if it is the last one.
type Part = (Response, bool);

impl LongRead {
    /// Returns the consistency of the read.
    pub fn freshness(&self) -> Freshness {
        match self {
            LongRead::Range(range, _) if !range.serializable => Freshness::Linearizable,
            LongRead::Range(..) | LongRead::Hash(_) => Freshness::Local,
        }
    }

    /// True if the read may keep much more than one part in memory, in order to sort it.
    pub fn sorts_much(&self) -> bool {
        let LongRead::Range(range, _) = self else { return false };
        let is_short = (1..=SHORT_ENTRIES as i64).contains(&range.limit);
        sort_of(range).is_some_and(|(target, _)| !is_short || target == SortTarget::Value)
    }

    /// Returns the response to a range that has few entries. Keeps nothing of a longer one, which may have to
    /// wait for other reads.
    ///
    /// # Errors
    /// The store refuses the read, or cannot be read.
    pub fn read_if_short(&self, cx: &mut Context<'_>) -> Result<Option<Response>, StoreError> {
        let LongRead::Range(..) = self else { return Ok(None) };
        let part = self.read(cx, &mut Reading::default(), SHORT_ENTRIES.min(cx.state.config.part_entries))?;
        Ok(part.and_then(|(response, is_last)| is_last.then_some(response)))
    }

    /// Makes the next step. Returns a part of the response if one is ready, and true for the last.
    ///
    /// # Errors
    /// The store refuses the read, or cannot be read.
    pub fn read_part(&self, cx: &mut Context<'_>, reading: &mut Reading) -> Result<Option<Part>, StoreError> {
        self.read(cx, reading, cx.state.config.part_entries)
    }

    fn read(
        &self,
        cx: &mut Context<'_>,
        reading: &mut Reading,
        entries_max: usize,
    ) -> Result<Option<Part>, StoreError> {
        let reader = match (reading.reader.take(), self) {
            (Some(reader), _) => reader,
            (None, LongRead::Range(range, framing)) => {
                let ServiceConfig { command_limits, limits, .. } = &cx.state.config;
                let reader = cx.store.begin_range(
                    range,
                    command_limits.result_bytes_max,
                    limits.response_compactions_max,
                )?;
                Box::new(Reader::Range(reader, *framing))
            }
            (None, LongRead::Hash(revision)) => Box::new(Reader::Hash(cx.store.begin_hash(*revision)?)),
        };
        match &mut **reading.reader.insert(reader) {
            Reader::Range(reader, framing) => {
                let (part, is_last) = match cx.store.read_part(reader, entries_max)? {
                    RangeProgress::Pending => return Ok(None),
                    RangeProgress::Pairs(kvs) => (RangeResponse { kvs, ..RangeResponse::default() }, false),
                    RangeProgress::Last(response) => (with_complete_header(cx, response), true),
                };
                let response = match (framing, std::mem::replace(&mut reading.has_responded, true)) {
                    (Framing::Stream, _) => {
                        Response::RangeStream(RangeStreamResponse { range_response: Some(part) })
                    }
                    (Framing::OneMessage, false) if is_last => Response::Range(part),
                    (Framing::OneMessage, false) => first_piece(cx, reader, part)?,
                    (Framing::OneMessage, true) => Response::RangePiece {
                        piece: RangeResponse { header: None, ..part },
                        whole_len: None,
                    },
                };
                Ok(Some((response, is_last)))
            }
            Reader::Hash(reader) => {
                Ok(cx.store.hash_part(reader, entries_max)?.then(|| (self.hashed(cx, reader), true)))
            }
        }
    }

    fn hashed(&self, cx: &Context<'_>, reader: &HashReader) -> Response {
        let (Revision(hash_revision), Revision(compact_revision)) = reader.revisions();
        let hash = reader.finish();
        // Clients of etcd 3.5 compare members at the revision of the header.
        let is_current = matches!(self, LongRead::Hash(Revision(..=0)));
        let header = if is_current { cx.header_at(hash_revision) } else { cx.header() };
        // Combines both halves, so that a difference in either changes the result.
        let hash = (hash ^ (hash >> 32)) as u32;
        Response::Hash(HashKvResponse { header: Some(header), hash, compact_revision, hash_revision })
    }
}

/// Adds the header and the length of the whole message to the first pairs of a range.
fn first_piece(cx: &Context<'_>, reader: &RangeReader, part: RangeResponse) -> Result<Response, Refusal> {
    let (summary, pairs_len) = reader.summary();
    let summary = with_complete_header(cx, summary);
    let whole_len = pairs_len + message_len(&summary) as u64;
    if whole_len > cx.state.config.limits.answer_bytes_max as u64 {
        return Err(Refusal::MESSAGE_TOO_LARGE);
    }
    let piece = RangeResponse { header: summary.header, ..part };
    Ok(Response::RangePiece { piece, whole_len: Some(whole_len as u32) })
}

fn with_complete_header(cx: &Context<'_>, response: RangeResponse) -> RangeResponse {
    RangeResponse { header: response.header.map(|header| cx.header_at(header.revision)), ..response }
}
