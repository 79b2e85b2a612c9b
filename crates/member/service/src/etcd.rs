//! The etcd service's requests and replies, in the types of the [`Machine`].

use crate::{Answer, Machine, Query, Response};
use synod_etcd::service::{self, Freshness, Reply};
use synod_etcd::{Code, Refusal, kv};
use synod_replica::{Outcome, Request};

/// Converts a request of the etcd service for the replica.
pub fn etcd_request(request: service::Request) -> Request<Query> {
    let read = |query, freshness| match freshness {
        Freshness::Linearizable => Request::Read(query),
        Freshness::Local => Request::LocalRead(query),
    };
    match request {
        service::Request::Propose(entry) => Request::Command(entry),
        service::Request::Query(query, freshness) => read(Query::Store(query), freshness),
        service::Request::Barrier(freshness) => read(Query::Reached, freshness),
        service::Request::Lease { id, renews } => Request::Lease { model: kv::MODEL, lease: id, renews },
    }
}

/// Converts the outcome of an [`etcd_request`] for the service.
///
/// # Panics
/// If it is the outcome of another request.
pub fn etcd_reply(outcome: Outcome<Machine>) -> Reply {
    match outcome {
        Outcome::Applied { response: Response::Store(outcome), .. } => Reply::Applied(outcome),
        Outcome::Answered { answer: Answer::Store(answer), .. } => Reply::Answered(answer),
        Outcome::Answered { answer: Answer::Reached, .. } => Reply::Reached,
        Outcome::Applied { response: Response::Locks(Err(stale)), .. } => {
            Reply::Applied(Err(Refusal::new(Code::FailedPrecondition, stale.to_string())))
        }
        Outcome::Lease(time) => Reply::Lease(time),
        Outcome::Failed(error) => Reply::Failed(error.into()),
        other => unreachable!("a request of the etcd service is answered in kind: {other:?}"),
    }
}
