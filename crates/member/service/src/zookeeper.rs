//! The ZooKeeper service's requests and replies, in the types of the [`Machine`].

use crate::{Answer, Machine, Query, Response};
use synod_replica::model::DataModel;
use synod_replica::{Outcome, Request};
use synod_zookeeper::Tree;
use synod_zookeeper::service::{ReplicaRequest, Reply};

/// Converts a request of the ZooKeeper service for the replica.
pub fn zookeeper_request(request: ReplicaRequest) -> Request<Query> {
    match request {
        ReplicaRequest::Propose(command) => Request::UntimedCommand(command),
        ReplicaRequest::Barrier => Request::Read(Query::Reached),
        ReplicaRequest::Renew(session) => Request::Lease { model: Tree::ID, lease: session.0, renews: true },
    }
}

/// Converts the outcome of a [`zookeeper_request`] for the service.
///
/// # Panics
/// If it is the outcome of another request.
pub fn zookeeper_reply(outcome: Outcome<Machine>) -> Reply {
    match outcome {
        Outcome::Applied { response: Response::ZooKeeper(applied), .. } => Reply::Applied(applied),
        Outcome::Answered { answer: Answer::Reached, .. } => Reply::Reached,
        Outcome::Lease(time) => Reply::Renewed(time.is_some()),
        Outcome::Failed(error) => Reply::Failed(error),
        other => unreachable!("a request of the ZooKeeper service is answered in kind: {other:?}"),
    }
}
