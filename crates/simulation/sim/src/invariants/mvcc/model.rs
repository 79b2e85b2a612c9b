//! A model of etcd's key-value requests, on a plain map. It shares no code with the store.
//!
//! It has only the options that the simulated clients use. Its responses have no headers.

use bytes::Bytes;
use std::cmp::Ordering;
use std::collections::BTreeMap;
use synod_etcd::proto::etcdserverpb::compare::{CompareResult, TargetUnion};
use synod_etcd::proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use synod_etcd::proto::etcdserverpb::request_op::Request;
use synod_etcd::proto::etcdserverpb::response_op::Response as Part;
use synod_etcd::proto::etcdserverpb::{
    Compare, DeleteRangeRequest, DeleteRangeResponse, PutRequest, PutResponse, RangeRequest, RangeResponse,
    ResponseOp, TxnRequest, TxnResponse,
};
use synod_etcd::proto::mvccpb::KeyValue;
use synod_etcd::{Command, Response};

/// The keys at one revision.
pub(crate) type Keys = BTreeMap<Bytes, KeyValue>;

/// Executes a command. Its changes get this revision. Returns `None` if the response has only a header.
pub(super) fn execute(keys: &mut Keys, command: &Command, revision: i64) -> Option<Response> {
    match command {
        Command::Put(request) => Some(Response::Put(put(keys, request, revision))),
        Command::DeleteRange(request) => Some(Response::DeleteRange(delete(keys, request))),
        Command::Txn(request) => Some(Response::Txn(txn(keys, request, revision))),
        Command::LeaseRevoke(request) => {
            keys.retain(|_, pair| pair.lease != request.id);
            None
        }
        _ => None,
    }
}

/// Returns a response of the store as [`execute`] would return it.
pub(super) fn without_headers(mut response: Response) -> Option<Response> {
    match &mut response {
        Response::Put(PutResponse { header, .. })
        | Response::DeleteRange(DeleteRangeResponse { header, .. }) => {
            *header = None;
        }
        Response::Txn(txn) => {
            txn.header = None;
            for part in txn.responses.iter_mut().filter_map(|part| part.response.as_mut()) {
                match part {
                    Part::ResponseRange(range) => range.header = None,
                    Part::ResponsePut(put) => put.header = None,
                    Part::ResponseDeleteRange(delete) => delete.header = None,
                    Part::ResponseTxn(nested) => nested.header = None,
                }
            }
        }
        _ => return None,
    }
    Some(response)
}

pub(super) fn range(keys: &Keys, request: &RangeRequest) -> RangeResponse {
    let mut kvs = within(keys, &request.key, &request.range_end);
    let count = kvs.len() as i64;
    kvs.retain(|pair| !request.count_only && pair.mod_revision >= request.min_mod_revision);
    kvs.sort_by(|a, b| {
        let ascending = match request.sort_target() {
            SortTarget::Key => a.key.cmp(&b.key),
            SortTarget::Version => a.version.cmp(&b.version),
            SortTarget::Create => a.create_revision.cmp(&b.create_revision),
            SortTarget::Mod => a.mod_revision.cmp(&b.mod_revision),
            SortTarget::Value => a.value.cmp(&b.value),
        };
        if request.sort_order() == SortOrder::Descend { ascending.reverse() } else { ascending }
    });
    let more = request.limit > 0 && kvs.len() as i64 > request.limit;
    if more {
        kvs.truncate(request.limit as usize);
    }
    if request.keys_only {
        kvs.iter_mut().for_each(|pair| pair.value.clear());
    }
    RangeResponse { header: None, kvs, more, count }
}

fn put(keys: &mut Keys, request: &PutRequest, revision: i64) -> PutResponse {
    let old = keys.get(&request.key);
    let new = KeyValue {
        key: request.key.clone(),
        value: request.value.clone(),
        create_revision: old.map_or(revision, |old| old.create_revision),
        mod_revision: revision,
        version: old.map_or(1, |old| old.version + 1),
        lease: request.lease,
    };
    PutResponse { header: None, prev_kv: keys.insert(request.key.clone(), new).filter(|_| request.prev_kv) }
}

fn delete(keys: &mut Keys, request: &DeleteRangeRequest) -> DeleteRangeResponse {
    let old = within(keys, &request.key, &request.range_end);
    keys.retain(|_, pair| !old.contains(pair));
    let deleted = old.len() as i64;
    DeleteRangeResponse { header: None, deleted, prev_kvs: if request.prev_kv { old } else { Vec::new() } }
}

fn txn(keys: &mut Keys, request: &TxnRequest, revision: i64) -> TxnResponse {
    let succeeded = request.compare.iter().all(|compare| holds(keys, compare));
    let operations = if succeeded { &request.success } else { &request.failure };
    let responses = operations.iter().map(|operation| {
        let response = match &operation.request {
            Some(Request::RequestRange(request)) => Part::ResponseRange(range(keys, request)),
            Some(Request::RequestPut(request)) => Part::ResponsePut(put(keys, request, revision)),
            Some(Request::RequestDeleteRange(request)) => Part::ResponseDeleteRange(delete(keys, request)),
            Some(Request::RequestTxn(_)) | None => unreachable!("the clients send no such operation"),
        };
        ResponseOp { response: Some(response) }
    });
    TxnResponse { header: None, succeeded, responses: responses.collect() }
}

fn holds(keys: &Keys, compare: &Compare) -> bool {
    let operand = compare.target_union.as_ref().expect("the clients compare with an operand");
    let mut pairs = within(keys, &compare.key, &compare.range_end);
    if pairs.is_empty() {
        // A missing key has no value, and its numbers are 0.
        if matches!(operand, TargetUnion::Value(_)) {
            return false;
        }
        pairs.push(KeyValue::default());
    }
    pairs.iter().all(|pair| {
        let ordering = match operand {
            TargetUnion::Version(version) => pair.version.cmp(version),
            TargetUnion::CreateRevision(revision) => pair.create_revision.cmp(revision),
            TargetUnion::ModRevision(revision) => pair.mod_revision.cmp(revision),
            TargetUnion::Value(value) => pair.value.cmp(value),
            TargetUnion::Lease(lease) => pair.lease.cmp(lease),
        };
        match compare.result() {
            CompareResult::Equal => ordering == Ordering::Equal,
            CompareResult::NotEqual => ordering != Ordering::Equal,
            CompareResult::Greater => ordering == Ordering::Greater,
            CompareResult::Less => ordering == Ordering::Less,
        }
    })
}

/// Returns the pairs from `first` up to `end`. An empty end selects only `first`.
fn within(keys: &Keys, first: &Bytes, end: &Bytes) -> Vec<KeyValue> {
    let is_within = |key: &Bytes| if end.is_empty() { key == first } else { first <= key && key < end };
    keys.values().filter(|pair| is_within(&pair.key)).cloned().collect()
}
