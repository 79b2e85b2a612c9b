//! Reads that may visit many keys, in parts.
//!
//! A store may contain millions of keys. So ranges and hashes are read in parts, which take turns on the
//! host's threads for reads. The read first waits for the replica, as any read does. The member then prepares
//! each part, so that all are read at one revision. A large range is also sent in parts, as fast as its
//! client reads.

use super::errors::StoreError;
use super::{Context, Freshness, Response, ServiceConfig};
use crate::proto::etcdserverpb::range_request::SortTarget;
use crate::proto::etcdserverpb::{HashKvResponse, RangeRequest, RangeResponse, RangeStreamResponse};
use crate::range::sort_of;
use crate::{HashReader, RangeProgress, RangeReader, Refusal, Revision, Store, message_len};
use synod_replica::map::View;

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
pub struct Reading(Option<Box<Reader>>);

#[expect(clippy::large_enum_variant, reason = "a member has few long reads, and most are ranges")]
enum Reader {
    Range(RangeReader, RangeProgress),
    /// With true after the last part.
    Hash(HashReader, bool),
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
        let LongRead::Range(range, framing) = self else { return Ok(None) };
        let ServiceConfig { command_limits, part_entries, .. } = cx.state.config;
        let response = cx.store.range_if_short(
            range,
            command_limits.result_bytes_max,
            SHORT_ENTRIES.min(part_entries),
        )?;
        Ok(response.map(|response| framing.whole(with_complete_header(cx, response))))
    }

    /// Prepares the next part. Returns its read, which any thread can make.
    ///
    /// # Errors
    /// The store refuses the read.
    pub fn prepare_part(
        &self,
        cx: &mut Context<'_>,
        Reading(reading): &mut Reading,
    ) -> Result<impl FnOnce(&mut Reading) -> Result<(), StoreError> + use<>, Refusal> {
        let ServiceConfig { command_limits, ref limits, part_entries, .. } = cx.state.config;
        let reader = match (reading.take(), self) {
            (Some(reader), _) => reader,
            (None, LongRead::Range(range, _)) => {
                let compactions_max = limits.response_compactions_max;
                let reader = cx.store.begin_range(range, command_limits.result_bytes_max, compactions_max)?;
                Box::new(Reader::Range(reader, RangeProgress::Pending))
            }
            (None, LongRead::Hash(revision)) => {
                Box::new(Reader::Hash(cx.store.begin_hash(*revision)?, false))
            }
        };
        if let Reader::Range(reader, _) = &mut **reading.insert(reader) {
            cx.store.prepare_part(reader, part_entries)?;
        }
        let view = cx.store.view();
        Ok(move |reading: &mut Reading| reading.read_part(&view, part_entries))
    }

    /// Ends a part that was read. Returns a part of the response if one is ready, and true for the last.
    /// `has_responded` is true if an earlier call has returned one.
    ///
    /// # Errors
    /// The response is too large.
    pub fn end_part(
        &self,
        cx: &mut Context<'_>,
        reading: &mut Reading,
        has_responded: bool,
    ) -> Result<Option<Part>, Refusal> {
        let (reader, progress, framing) = match (reading.0.as_deref_mut(), self) {
            (Some(Reader::Range(reader, progress)), LongRead::Range(_, framing)) => {
                (reader, progress, framing)
            }
            (Some(Reader::Hash(reader, true)), _) => return Ok(Some((self.hashed(cx, reader), true))),
            _ => return Ok(None),
        };
        cx.store.end_part(reader);
        let (part, is_last) = match std::mem::replace(progress, RangeProgress::Pending) {
            RangeProgress::Pending => return Ok(None),
            RangeProgress::Pairs(kvs) => (RangeResponse { kvs, ..RangeResponse::default() }, false),
            RangeProgress::Last(response) => (with_complete_header(cx, response), true),
        };
        let response = match framing {
            Framing::OneMessage if has_responded => {
                Response::RangePiece { piece: RangeResponse { header: None, ..part }, whole_len: None }
            }
            Framing::OneMessage if !is_last => first_piece(cx, reader, part)?,
            _ => framing.whole(part),
        };
        Ok(Some((response, is_last)))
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

impl Framing {
    fn whole(self, message: RangeResponse) -> Response {
        match self {
            Framing::OneMessage => Response::Range(message),
            Framing::Stream => Response::RangeStream(RangeStreamResponse { range_response: Some(message) }),
        }
    }
}

impl Reading {
    fn read_part(&mut self, view: &Store<View>, entries_max: usize) -> Result<(), StoreError> {
        match self.0.as_deref_mut().expect("the part was prepared") {
            Reader::Range(reader, progress) => *progress = view.read_prepared_part(reader)?,
            Reader::Hash(reader, is_complete) => *is_complete = view.hash_part(reader, entries_max)?,
        }
        Ok(())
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
