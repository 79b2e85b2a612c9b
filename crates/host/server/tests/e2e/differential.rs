//! Random calls to Synod and to a real etcd. Their answers must be the same.
//!
//! To compare another call, add a line to [`CALLS`].

use crate::common::*;
use crate::requests::{Random, crashes_etcd, each_seed};
use prost::Message;
use std::fmt::Debug;
use synod_etcd::proto::etcdserverpb as pb;
use synod_testkit::etcd::Etcd;

/// Id that no member has.
const UNKNOWN: u64 = 77;

/// The only lease, see [`Random::put`].
const LEASE: i64 = 7;

/// Makes one random call to both servers.
type RandomCall = fn(&mut Both, &mut Random);

/// The compared calls, each with its frequency.
const CALLS: [(u64, RandomCall); 16] = [
    (30, |both, random| both.same::<_, pb::PutResponse>("KV/Put", &random.put())),
    (12, |both, random| both.same::<_, pb::DeleteRangeResponse>("KV/DeleteRange", &random.delete())),
    (50, |both, random| both.same::<_, pb::RangeResponse>("KV/Range", &random.range(both.revision))),
    (30, |both, random| match random.txn(both.revision, 0) {
        txn if crashes_etcd(&txn) => {}
        txn => both.same::<_, pb::TxnResponse>("KV/Txn", &txn),
    }),
    (4, |both, random| {
        let compaction = pb::CompactionRequest { revision: random.revision(both.revision), physical: false };
        both.same::<_, pb::CompactionResponse>("KV/Compact", &compaction);
    }),
    // Some of the random puts name this lease.
    (3, |both, _| {
        let grant = pb::LeaseGrantRequest { id: LEASE, ttl: 3_600 };
        both.same::<_, pb::LeaseGrantResponse>("Lease/LeaseGrant", &grant);
    }),
    (1, |both, _| {
        let revoke = pb::LeaseRevokeRequest { id: LEASE };
        both.same::<_, pb::LeaseRevokeResponse>("Lease/LeaseRevoke", &revoke);
    }),
    // The hash covers the format of the storage. Its revision is from etcd 3.6. After a compaction at
    // revision 0, etcd 3.5 keeps answering with the compacted revision of that moment.
    (2, |both, _| {
        both.same_except(
            "Maintenance/HashKV",
            &pb::HashKvRequest { revision: 0 },
            |hash: &mut pb::HashKvResponse| {
                (hash.hash, hash.hash_revision, hash.compact_revision) = (0, 0, 0);
            },
        );
    }),
    (1, |both, _| {
        both.same::<_, pb::DefragmentResponse>("Maintenance/Defragment", &pb::DefragmentRequest {});
    }),
    (1, |both, _| {
        both.same_except("Maintenance/Status", &pb::StatusRequest {}, |status: &mut pb::StatusResponse| {
            // These fields describe the server and its log.
            *status = pb::StatusResponse {
                header: status.header.take(),
                is_learner: status.is_learner,
                errors: std::mem::take(&mut status.errors),
                ..Default::default()
            };
        });
    }),
    (1, |both, _| {
        both.same_except(
            "Cluster/MemberList",
            &pb::MemberListRequest { linearizable: true },
            |list: &mut pb::MemberListResponse| {
                for member in &mut list.members {
                    *member = pb::Member { is_learner: member.is_learner, ..Default::default() };
                }
            },
        );
    }),
    // No member has this id.
    (1, |both, _| {
        let unknown = pb::MemberRemoveRequest { id: UNKNOWN, force: false };
        both.same::<_, pb::MemberRemoveResponse>("Cluster/MemberRemove", &unknown);
    }),
    (1, |both, _| {
        let unknown = pb::MemberPromoteRequest { id: UNKNOWN };
        both.same::<_, pb::MemberPromoteResponse>("Cluster/MemberPromote", &unknown);
    }),
    (1, |both, _| {
        let peer_urls = vec!["http://127.0.0.1:1".to_owned()];
        let unknown = pb::MemberUpdateRequest { id: UNKNOWN, peer_urls };
        both.same::<_, pb::MemberUpdateResponse>("Cluster/MemberUpdate", &unknown);
    }),
    (1, |both, _| {
        let unknown = pb::MoveLeaderRequest { target_id: UNKNOWN, ..Default::default() };
        both.same::<_, pb::MoveLeaderResponse>("Maintenance/MoveLeader", &unknown);
    }),
    (1, |both, _| both.same::<_, pb::PutResponse>("KV/Put", &pb::PutRequest::default())),
];

/// An etcd and a Synod that get the same requests. Both have one member.
pub(crate) struct Both {
    pub(crate) etcd: Etcd,
    pub(crate) synod: Cluster,
    /// Last revision that an answer had.
    pub(crate) revision: i64,
    calls: u64,
}

impl Both {
    pub(crate) fn start() -> Both {
        let both = Both { etcd: Etcd::start("http", &[]), synod: Cluster::start(1), revision: 1, calls: 0 };
        for endpoint in [both.etcd.endpoint.clone(), both.synod.endpoint(0)] {
            until("the server has a leader", || get(&endpoint, "a").ok());
        }
        both
    }

    /// Makes random calls, and compares the answers.
    pub(crate) fn compare(&mut self, random: &mut Random, calls: u64) {
        let all: u64 = CALLS.iter().map(|(frequency, _)| frequency).sum();
        for _ in 0..calls {
            let mut drawn = random.below(all);
            for (frequency, call) in CALLS {
                if drawn < frequency {
                    call(self, random);
                    break;
                }
                drawn -= frequency;
            }
        }
    }

    /// Makes a call whose answers must be equal, except for cluster, member and term.
    fn same<Request, Response>(&mut self, method: &str, request: &Request)
    where
        Request: Message + Debug,
        Response: Message + Debug + Default,
    {
        self.same_except(method, request, |_: &mut Response| {});
    }

    /// Same as [`Both::same`], for answers that differ in more. `clear` removes the differences.
    fn same_except<Request, Response>(&mut self, method: &str, request: &Request, clear: fn(&mut Response))
    where
        Request: Message + Debug,
        Response: Message + Debug + Default,
    {
        self.calls += 1;
        let path = format!("/etcdserverpb.{method}");
        let [expected, found] = [self.etcd.endpoint.clone(), self.synod.endpoint(0)].map(|endpoint| {
            let mut answer: Answer<Response> = call(&endpoint, &path, request, CALL);
            if let Ok(response) = &mut answer {
                clear(response);
            }
            comparable(&answer)
        });
        assert_eq!(found, expected, "call {}: {method} {request:?}", self.calls);
        // The header is the first field of each response.
        let revision = found.lines().find_map(|line| line.trim_start().strip_prefix("revision: "));
        let revision = revision.and_then(|text| text.trim_end_matches(',').parse().ok());
        self.revision = self.revision.max(revision.unwrap_or_default());
    }
}

/// Formats an answer with one field a line, without those that always differ between clusters.
fn comparable(answer: &impl Debug) -> String {
    let differs = |line: &str| {
        let line = line.trim_start();
        ["cluster_id: ", "member_id: ", "raft_term: "].iter().any(|field| line.starts_with(field))
    };
    format!("{answer:#?}").lines().filter(|line| !differs(line)).collect::<Vec<_>>().join("\n")
}

#[test]
fn synod_answers_random_calls_like_etcd() {
    each_seed(1, |seed| {
        let mut both = Both::start();
        both.compare(&mut Random(seed), 1_000);
        assert!(both.revision > 100, "there are few changes");
    });
}
