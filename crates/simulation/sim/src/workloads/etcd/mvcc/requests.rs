//! Random requests of the clients of the multi-version store.

use crate::invariants::mvcc::{Call, Lease, MvccChecker};
use bytes::Bytes;
use synod_etcd::proto::etcdserverpb::compare::{CompareTarget, TargetUnion};
use synod_etcd::proto::etcdserverpb::request_op::Request;
use synod_etcd::proto::etcdserverpb::{
    CompactionRequest, Compare, DeleteRangeRequest, LeaseGrantRequest, LeaseRevokeRequest, PutRequest,
    RangeRequest, RequestOp, TxnRequest,
};
use synod_etcd::{Command, LARGE_VALUE_BYTES_MIN};
use synod_protocols::Rng;

/// Number of keys. No other clients use them.
const KEYS: u64 = 6;
/// Lengths of values in bytes, on both sides of the limit from which the store keeps a value apart.
const VALUE_BYTES: [usize; 6] = [0, 0, 0, LARGE_VALUE_BYTES_MIN - 1, LARGE_VALUE_BYTES_MIN, 300];
/// First id of a lease, above those of other clients.
const LEASES_FROM: i64 = 1 << 50;
/// Time to live of the leases, in seconds. It is longer than any run.
const TTL: i64 = 30 * 24 * 3600;

/// Returns a read of all keys at a revision.
pub(crate) fn all_keys(revision: i64) -> RangeRequest {
    RangeRequest { key: key(0), range_end: key(KEYS), revision, ..RangeRequest::default() }
}

/// Draws the next request. Clients use only the revisions and leases that responses have named.
pub(super) fn draw(rng: Rng, known: &MvccChecker) -> Call {
    let mut draft = Draft { rng, known };
    Call::Write(match draft.rng.below(24) {
        0..5 => return Call::Read(draft.read()),
        5..8 => return Call::LocalRead(draft.read()),
        8..14 => {
            let key = draft.rng.below(KEYS);
            let lease = draft.recent_lease();
            Command::Put(PutRequest { lease, ..draft.put(key) })
        }
        14..19 => Command::Txn(draft.txn()),
        19 => Command::DeleteRange(draft.delete(0)),
        20 | 21 => Command::Compact(CompactionRequest { revision: draft.recent_revision(), physical: false }),
        _ => draft.grant_or_revoke(),
    })
}

fn key(number: u64) -> Bytes {
    format!("mvcc/{number}").into()
}

struct Draft<'a> {
    rng: Rng,
    known: &'a MvccChecker,
}

impl Draft<'_> {
    /// Returns one key or a range of keys, from the key with this number on.
    fn span(&mut self, from: u64) -> (Bytes, Bytes) {
        let first = self.rng.between(from, KEYS - 1);
        let end = if self.rng.chance(1, 4) { Bytes::new() } else { key(self.rng.between(first + 1, KEYS)) };
        (key(first), end)
    }

    fn recent_revision(&mut self) -> i64 {
        (self.known.acknowledged.current - self.rng.below(12) as i64).max(1)
    }

    /// Returns one of the last two leases, or 0 for none.
    fn recent_lease(&mut self) -> i64 {
        let skipped = self.rng.below(4) as usize;
        self.known.leases.keys().rev().take(2).nth(skipped).copied().unwrap_or(0)
    }

    fn read(&mut self) -> RangeRequest {
        let revision = match self.rng.below(6) {
            0 => (self.known.acknowledged.compacted + self.rng.below(3) as i64 - 1).max(1),
            1 | 2 => self.recent_revision() + 2,
            _ => 0,
        };
        RangeRequest { revision, ..self.range() }
    }

    fn range(&mut self) -> RangeRequest {
        let (key, range_end) = if self.rng.chance(1, 2) { (key(0), key(KEYS)) } else { self.span(0) };
        let is_sorted = self.rng.chance(1, 4);
        RangeRequest {
            key,
            range_end,
            limit: if self.rng.chance(1, 3) { self.rng.between(1, 3) as i64 } else { 0 },
            sort_order: if is_sorted { self.rng.between(1, 2) as i32 } else { 0 },
            sort_target: if is_sorted { self.rng.below(5) as i32 } else { 0 },
            keys_only: self.rng.chance(1, 8),
            count_only: self.rng.chance(1, 8),
            min_mod_revision: if self.rng.chance(1, 8) { self.recent_revision() } else { 0 },
            ..RangeRequest::default()
        }
    }

    /// Returns a put whose value no other request has.
    fn put(&mut self, number: u64) -> PutRequest {
        let width = VALUE_BYTES[self.rng.below(VALUE_BYTES.len() as u64) as usize];
        let value = format!("{:.<width$}", self.known.next_number()).into();
        PutRequest { key: key(number), value, prev_kv: self.rng.chance(1, 3), ..PutRequest::default() }
    }

    fn delete(&mut self, from: u64) -> DeleteRangeRequest {
        let (key, range_end) = self.span(from);
        DeleteRangeRequest { key, range_end, prev_kv: self.rng.chance(1, 2) }
    }

    fn txn(&mut self) -> TxnRequest {
        let compare = (0..self.rng.below(3)).map(|_| self.compare()).collect();
        TxnRequest { compare, success: self.operations(), failure: self.operations() }
    }

    fn compare(&mut self) -> Compare {
        let (key, range_end) = self.span(0);
        let seen = self.known.keys_at(self.known.acknowledged.current).get(&key).cloned().unwrap_or_default();
        let (target, operand) = match self.rng.below(5) {
            0 => (CompareTarget::Version, TargetUnion::Version(seen.version)),
            1 => (CompareTarget::Create, TargetUnion::CreateRevision(seen.create_revision)),
            2 => (CompareTarget::Mod, TargetUnion::ModRevision(seen.mod_revision)),
            3 => (CompareTarget::Lease, TargetUnion::Lease(seen.lease)),
            _ => (CompareTarget::Value, TargetUnion::Value(seen.value)),
        };
        // Most comparisons are for equality.
        let result = self.rng.below(8).saturating_sub(4) as i32;
        Compare { result, target: target.into(), key, range_end, target_union: Some(operand) }
    }

    /// Returns a branch of a transaction. It changes no key twice, because etcd refuses that.
    fn operations(&mut self) -> Vec<RequestOp> {
        let mut requests = Vec::new();
        let deleted_from = self.rng.between(1, KEYS);
        for number in 0..deleted_from {
            if self.rng.chance(1, 3) {
                requests.push(Request::RequestPut(self.put(number)));
            }
        }
        if deleted_from < KEYS && self.rng.chance(1, 3) {
            requests.push(Request::RequestDeleteRange(self.delete(deleted_from)));
        }
        let place = self.rng.between(0, requests.len() as u64) as usize;
        requests.insert(place, Request::RequestRange(self.range()));
        requests.into_iter().map(|request| RequestOp { request: Some(request) }).collect()
    }

    fn grant_or_revoke(&mut self) -> Command {
        match self.known.leases.iter().find(|(_, lease)| **lease == Lease::Granted) {
            Some((id, _)) => Command::LeaseRevoke(LeaseRevokeRequest { id: *id }),
            None => {
                let id = LEASES_FROM + self.known.next_number() as i64;
                Command::LeaseGrant(LeaseGrantRequest { id, ttl: TTL })
            }
        }
    }
}
