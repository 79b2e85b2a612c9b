//! The ranges of a transaction that read an earlier revision.
//!
//! Their work depends on the old versions in the map, which differ between members, so no limit in an entry
//! could bound it. But they affect neither the outcome nor the state. So the transaction only checks their
//! revisions and leaves their responses empty, and the member that answers then reads them in parts.

use std::sync::Arc;

use crate::budget::Budget;
use crate::command::message_len;
use crate::proto::etcdserverpb::request_op::Request;
use crate::proto::etcdserverpb::response_op::Response;
use crate::proto::etcdserverpb::{RangeRequest, RangeResponse, TxnRequest, TxnResponse};
use crate::proto::mvccpb::KeyValue;
use crate::range::{RangeProgress, RangeReader};
use crate::refusal::{Error, Refusal};
use crate::store::Store;
use crate::txn::{is_past_range, ops};
use synod_replica::map::OrderedMap;

/// The reads that complete the response to a transaction.
pub struct PastReads {
    txn: TxnRequest,
    /// The oldest revision that they may need. It is pinned before the transaction checks it.
    oldest: Arc<i64>,
    compactions_max: u32,
    result_bytes_max: u64,
    budget: Budget,
    /// The ranges in the executed branches. Empty before the first part.
    requests: Vec<RangeRequest>,
    responses: Vec<RangeResponse>,
    /// The range in progress, with its pairs so far.
    reader: Option<(RangeReader, Vec<KeyValue>)>,
}

/// True if a transaction may read ranges at earlier revisions.
pub fn has_past_reads(txn: &TxnRequest) -> bool {
    oldest_revision(txn).is_some()
}

impl<M: OrderedMap> Store<M> {
    /// Prepares the past reads of a transaction that is about to be proposed or read, if it has any. The
    /// limits are those of [`Store::begin_range`].
    pub fn begin_past_reads(
        &mut self,
        txn: &TxnRequest,
        result_bytes_max: u64,
        compactions_max: u32,
    ) -> Option<Box<PastReads>> {
        // A compacted revision is refused, and must not hold back the sweep.
        let oldest = self.pins.pin(oldest_revision(txn)?.max(self.meta.compacted), compactions_max);
        Some(Box::new(PastReads {
            txn: txn.clone(),
            oldest,
            compactions_max,
            result_bytes_max,
            budget: Budget::new(result_bytes_max),
            requests: Vec::new(),
            responses: Vec::new(),
            reader: None,
        }))
    }

    /// [Prepares](Store::prepare_part) the next part. Returns false if there is none, and has then completed
    /// `response`.
    ///
    /// # Errors
    /// The response is too large, or its revision was lost. The transaction has had its effect in all cases.
    pub fn prepare_past_part(
        &mut self,
        reads: &mut PastReads,
        response: &mut TxnResponse,
        entries_max: usize,
    ) -> Result<bool, Refusal> {
        if reads.requests.is_empty() {
            for_each_past_range(&reads.txn, response, &mut |range, _| reads.requests.push(range.clone()));
            if !reads.requests.is_empty() {
                reads.budget.spend(0, message_len(response))?;
            }
        }
        if let Some(request) = reads.requests.get(reads.responses.len()) {
            if !self.pins.has(&reads.oldest) {
                self.revision_to_read(request.revision, self.meta.revision)?;
            }
            let (reader, _) = reads.reader.get_or_insert_with(|| {
                let limits = (reads.result_bytes_max, reads.compactions_max);
                (self.range_reader(request, request.revision, limits), Vec::new())
            });
            return self.prepare_part(reader, entries_max).map(|()| true);
        }

        let mut responses = reads.responses.drain(..);
        for_each_past_range(&reads.txn, response, &mut |_, empty| {
            *empty = RangeResponse { header: empty.header, ..responses.next().expect("all were read") };
        });
        Ok(false)
    }

    /// [Reads](Store::read_prepared_part) that part.
    ///
    /// # Errors
    /// The response is too large. Also errors of the map.
    pub fn read_past_part(&self, reads: &mut PastReads) -> Result<(), Error<M::Error>> {
        let Some((reader, kvs)) = &mut reads.reader else { return Ok(()) };
        let (pairs, last) = match self.read_prepared_part(reader)? {
            RangeProgress::Pending => (Vec::new(), None),
            RangeProgress::Pairs(pairs) => (pairs, None),
            RangeProgress::Last(mut last) => (std::mem::take(&mut last.kvs), Some(last)),
        };
        pairs.iter().try_for_each(|pair| reads.budget.spend(pair.key.len(), pair.value.len()))?;
        kvs.extend(pairs);
        if let Some(last) = last {
            reads.responses.extend(reads.reader.take().map(|(_, kvs)| RangeResponse { kvs, ..last }));
        }
        Ok(())
    }
}

fn oldest_revision(txn: &TxnRequest) -> Option<i64> {
    let revisions = txn.success.iter().chain(&txn.failure).filter_map(|op| match op.request.as_ref()? {
        Request::RequestRange(range) if is_past_range(range) => Some(range.revision),
        Request::RequestTxn(nested) => oldest_revision(nested),
        _ => None,
    });
    revisions.min()
}

fn for_each_past_range(
    txn: &TxnRequest,
    response: &mut TxnResponse,
    visit: &mut dyn FnMut(&RangeRequest, &mut RangeResponse),
) {
    for (op, result) in ops(txn, response.succeeded).iter().zip(&mut response.responses) {
        match (&op.request, &mut result.response) {
            (Some(Request::RequestRange(range)), Some(Response::ResponseRange(result)))
                if is_past_range(range) =>
            {
                visit(range, result);
            }
            (Some(Request::RequestTxn(nested)), Some(Response::ResponseTxn(result))) => {
                for_each_past_range(nested, result, visit);
            }
            _ => {}
        }
    }
}
