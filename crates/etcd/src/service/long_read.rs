//! Reads that may visit many keys, in parts.
//!
//! A store may contain millions of keys, and a member has only one thread. So ranges and hashes are read in
//! parts, and the event loop runs between them. The read first waits for the replica, as any read does. All
//! parts are then read at one revision.

use super::errors::StoreError;
use super::{Context, Freshness, Response};
use crate::proto::etcdserverpb::{HashKvResponse, RangeRequest};
use crate::{HashReader, RangeReader, Revision};

/// Number of entries up to which a range does not wait for other long reads.
const SHORT_ENTRIES: usize = 100;

/// A read that may visit many keys.
#[derive(Debug)]
pub(super) enum LongRead {
    Range(RangeRequest),
    /// Hash of the store at a revision; 0 for the current one.
    Hash(Revision),
}

/// Progress of a long read.
#[expect(clippy::large_enum_variant, reason = "a member has few long reads, and most are ranges")]
pub(super) enum Reader {
    Range(RangeReader),
    Hash(HashReader),
}

impl LongRead {
    pub(super) fn freshness(&self) -> Freshness {
        match self {
            LongRead::Range(range) if !range.serializable => Freshness::Linearizable,
            LongRead::Range(_) | LongRead::Hash(_) => Freshness::Local,
        }
    }

    /// Returns the response to a range that has few entries. Keeps nothing of a longer one, which may have to
    /// wait for other reads.
    pub(super) fn read_if_short(&self, cx: &Context<'_>) -> Result<Option<Response>, StoreError> {
        match self {
            LongRead::Range(_) => self.read(cx, &mut None, SHORT_ENTRIES.min(cx.state.config.part_entries)),
            LongRead::Hash(_) => Ok(None),
        }
    }

    /// Reads the next part. Returns the response after the last one. `reader` is `None` at the beginning.
    pub(super) fn read_part(
        &self,
        cx: &Context<'_>,
        reader: &mut Option<Box<Reader>>,
    ) -> Result<Option<Response>, StoreError> {
        self.read(cx, reader, cx.state.config.part_entries)
    }

    fn read(
        &self,
        cx: &Context<'_>,
        progress: &mut Option<Box<Reader>>,
        entries_max: usize,
    ) -> Result<Option<Response>, StoreError> {
        let mut reader = match (progress.take(), self) {
            (Some(reader), _) => reader,
            (None, LongRead::Range(range)) => Box::new(Reader::Range(cx.store.begin_range(range)?)),
            (None, LongRead::Hash(revision)) => Box::new(Reader::Hash(cx.store.begin_hash(*revision)?)),
        };
        let is_done = match &mut *reader {
            Reader::Range(reader) => cx.store.read_part(reader, entries_max)?,
            Reader::Hash(reader) => cx.store.hash_part(reader, entries_max)?,
        };
        if !is_done {
            *progress = Some(reader);
            return Ok(None);
        }
        Ok(Some(self.response(cx, *reader)))
    }

    fn response(&self, cx: &Context<'_>, reader: Reader) -> Response {
        match reader {
            Reader::Range(reader) => {
                let mut response = reader.finish();
                response.header = Some(cx.header_at(response.header.unwrap_or_default().revision));
                Response::Range(response)
            }
            Reader::Hash(reader) => {
                let (Revision(hashed), Revision(compact_revision)) = reader.revisions();
                let hash = reader.finish();
                // Clients compare members at the revision of the header.
                let is_current = matches!(self, LongRead::Hash(Revision(..=0)));
                let header = if is_current { cx.header_at(hashed) } else { cx.header() };
                // Combines both halves, so that a difference in either changes the result.
                let hash = (hash ^ (hash >> 32)) as u32;
                Response::Hash(HashKvResponse { header: Some(header), hash, compact_revision })
            }
        }
    }
}

impl std::fmt::Debug for Reader {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Reader").finish_non_exhaustive()
    }
}
