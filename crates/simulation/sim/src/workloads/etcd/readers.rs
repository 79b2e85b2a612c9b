//! Clients with long reads, while others write and compact. A range must be the state of one revision,
//! however many parts it has. All members must have the same hash for a revision.

use super::Etcd;
use super::ledger::{Ledger, any_range, shown};
use super::revisions_of;
use super::{Caller, Output, ensure, root, situations};
use crate::cluster::Cluster;
use crate::script::Script;
use std::collections::BTreeMap;
use synod_etcd::Refusal;
use synod_etcd::proto::etcdserverpb::{HashKvRequest, HashKvResponse, RangeRequest, RangeResponse};
use synod_etcd::proto::mvccpb::KeyValue;
use synod_etcd::service::Response;
use synod_protocols::Rng;

/// Distance between the revisions whose hashes are requested. So several members are asked for the same one.
const HASHED_EVERY: i64 = 32;

#[derive(Debug)]
pub(super) struct Readers {
    /// Last request of each client, with the revision that it must see. A hash uses only its revision.
    asked: Vec<(RangeRequest, i64)>,
    /// Request for the next page of each client that reads a list.
    pages: BTreeMap<u16, RangeRequest>,
    /// Hashes by their revision and compaction, each with the first member that has returned it.
    hashes: BTreeMap<(i64, i64), (u32, u8)>,
}

impl Readers {
    pub(super) fn new(script: &Script) -> Readers {
        Readers {
            asked: vec![Default::default(); script.readers.into()],
            pages: BTreeMap::new(),
            hashes: BTreeMap::new(),
        }
    }
}

impl Etcd {
    pub(super) fn act_as_reader(&mut self, cluster: &mut Cluster<'_>, client: u16, rng: &mut Rng) {
        let caller = Caller::Reader(client);
        let Some(index) = cluster.any_member(0, rng).filter(|_| !self.is_busy(caller)) else {
            return;
        };
        let ledger = self.ledger();
        let acknowledged = self.acknowledged;
        if rng.chance(1, 8) && acknowledged >= HASHED_EVERY {
            let revision = acknowledged / HASHED_EVERY * HASHED_EVERY;
            self.readers.asked[usize::from(client)] = (RangeRequest { revision, ..Default::default() }, 0);
            return self.call(
                cluster,
                (index, caller),
                "/etcdserverpb.Maintenance/HashKV",
                &HashKvRequest { revision },
                root(),
            );
        }
        let (key, range_end) = any_range(ledger, rng);
        let range = RangeRequest {
            key,
            range_end,
            revision: match rng.below(4) {
                0 => (ledger.revision() - rng.below(60) as i64).max(1),
                // The next compaction passes this one.
                1 => revisions_of(cluster, index).1.max(1),
                _ => 0,
            },
            limit: if rng.chance(1, 4) { rng.between(1, 4) as i64 } else { 0 },
            serializable: rng.chance(1, 4),
            keys_only: rng.chance(1, 8),
            ..RangeRequest::default()
        };
        let page = self.readers.pages.remove(&client);
        let range = page.inspect(|_| cluster.run.reach(situations::LIST_CONTINUED)).unwrap_or(range);
        let seen = if range.serializable { 0 } else { acknowledged };
        self.readers.asked[usize::from(client)] = (range.clone(), seen);
        let path = if rng.chance(1, 4) { "/etcdserverpb.KV/RangeStream" } else { "/etcdserverpb.KV/Range" };
        self.call(cluster, (index, caller), path, &range, root());
    }

    pub(super) fn on_reader_output(
        &mut self,
        cluster: &mut Cluster<'_>,
        index: u8,
        client: u16,
        output: Output,
    ) {
        let Output::Done(result) = output else { return };
        let (range, seen) = self.readers.asked[usize::from(client)].clone();
        let (now, compacted) = revisions_of(cluster, index);
        let checked = match result {
            Ok(Response::Range(response)) => {
                let revision = response.header.unwrap_or_default().revision;
                if revision < now && !range.range_end.is_empty() {
                    cluster.run.reach(situations::READ_BESIDE_WRITES);
                }
                let read = if range.revision > 0 { range.revision } else { revision };
                if read < compacted && !range.range_end.is_empty() {
                    cluster.run.reach(situations::READ_BESIDE_COMPACTION);
                }
                if let Some(last) = response.kvs.last().filter(|_| response.more) {
                    let key = [&last.key[..], &[0]].concat().into();
                    self.readers.pages.insert(client, RangeRequest { key, revision: read, ..range.clone() });
                }
                ensure(revision >= seen, || {
                    format!("has revision {revision}, but {seen} was acknowledged before")
                })
                .and_then(|()| check_range(self.ledger(), &range, &response))
            }
            Ok(Response::Hash(hash)) => self.check_hash(cluster, index, range.revision, hash),
            Err(refusal) if refusal == Refusal::COMPACTED => {
                let is_justified = (1..=compacted).contains(&range.revision);
                ensure(is_justified, || {
                    format!("was refused, but revision {} is not compacted", range.revision)
                })
            }
            Err(refusal) if refusal == Refusal::FUTURE_REVISION => ensure(range.revision > seen, || {
                format!("was refused, but revision {} exists", range.revision)
            }),
            _ => Ok(()),
        };
        cluster.require("long reads", checked.map_err(|why| format!("a read at n{} {why}", index + 1)));
    }

    fn check_hash(
        &mut self,
        cluster: &mut Cluster<'_>,
        index: u8,
        revision: i64,
        response: HashKvResponse,
    ) -> Result<(), String> {
        let hashes = &mut self.readers.hashes;
        let (hash, first) =
            *hashes.entry((revision, response.compact_revision)).or_insert((response.hash, index));
        if first != index {
            cluster.run.reach(situations::HASHES_COMPARED);
        }
        ensure(hash == response.hash, || {
            format!("has another hash of revision {revision} than n{}", first + 1)
        })
    }
}

fn check_range(ledger: &Ledger, range: &RangeRequest, response: &RangeResponse) -> Result<(), String> {
    let revision =
        if range.revision > 0 { range.revision } else { response.header.unwrap_or_default().revision };
    let all = ledger.range(&range.key, &range.range_end, revision);
    let limit = if range.limit > 0 { range.limit as usize } else { usize::MAX };
    let as_requested = |kv: &KeyValue| match range.keys_only {
        true => KeyValue { value: Default::default(), ..kv.clone() },
        false => kv.clone(),
    };
    let expected: Vec<KeyValue> = all.iter().take(limit).map(|kv| as_requested(kv)).collect();
    for at in 0..expected.len().max(response.kvs.len()) {
        let found = response.kvs.get(at);
        let expected = expected.get(at);
        ensure(found == expected, || {
            format!("of revision {revision} has {} instead of {}", shown(found), shown(expected))
        })?;
    }
    ensure((response.count, response.more) == (all.len() as i64, all.len() > limit), || {
        format!("of revision {revision} counts {} keys instead of {}", response.count, all.len())
    })
}
