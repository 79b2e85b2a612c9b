//! Transactions and sagas as clients see them: validation, hosting, steps at keyspaces, and listings.
//!
//! [`TransactionHost`] takes the requests of clients, and runs the [processes on the log](crate::processes)
//! for them. It performs no I/O. The server connects it to HTTP clients, databases and services, and the
//! simulator to simulated ones.
//!
//! # Costs
//!
//! A transaction on keyspaces of this cluster takes a single log entry, and none if it only reads. With
//! two-phase commit, each keyspace takes one entry to prepare and one to commit, and the coordinator takes
//! two. The client is answered after all keyspaces of this cluster have applied the commit.
//!
//! # Other clusters
//!
//! Keyspaces of other clusters take part with the same code. [`admitted`] validates their messages.

pub mod groups;
mod host;
mod interface;
pub(crate) mod limits;
mod listing;
pub mod ops;
pub mod outputs;
mod plan;
mod queue;
mod remote_cluster;
mod sagas;
mod steps;
mod trials;

pub use host::{TransactionConfig, TransactionHost};
pub use interface::{
    Abort, BadRequest, Ended, HostError, Input, Notice, Outbox, Problem, Proposal, ProposalId, Reply,
    Request, Response, SagaRequest, ServiceCall, Stats, StepCall,
};
pub use listing::{
    BranchState, BranchStatus, DatabaseState, HeldLock, Listing, PartialListing, PreparedBranch, STATES,
    TransactionStatus, UnreachableDatabase,
};
pub use plan::{Branch, RouteChoice, Transaction, Work, adds_data, check_op, takes_keys};
pub use remote_cluster::admitted;
pub use sagas::{SAGA_EVENTS, SAGA_FILTERS, SagaEvent, SagaFilter, SagaStatus, StepStatus};
pub use trials::{COSTLY_MIN, Trial, TrialError, TrialId, TrialRequest};

use crate::{GroupId, Registry};
use std::time::Duration;
use synod_protocols::NodeId;
use synod_replica::ClusterId;

/// Highest limit for the timeout of a transaction.
pub const TIMEOUT_MAX: Duration = Duration::from_secs(600);
/// Maximum number of participants in a transaction. More are refused. All that they read in one group is one
/// message.
pub const PARTICIPANTS_MAX: usize = 64;

/// Returns the name of a cluster in the idempotency keys that it sends to services.
///
/// It includes the cluster's id. A new cluster may have the name of an old one, and also numbers its sagas
/// from 1. A service would mistake its requests for repetitions.
pub fn cluster_in_keys(name: &str, id: ClusterId) -> String {
    format!("{name}-{:x}", id.0)
}

/// Returns the names of all keyspaces and external participants, with their ids in messages.
pub fn participant_names(registry: &Registry) -> impl Iterator<Item = (NodeId, &str)> {
    let spaces = registry.keyspaces().map(|space| (NodeId(space.id.0), space.name.as_str()));
    spaces.chain(
        registry.external_participants().map(|external| (NodeId(external.id.0), external.name.as_str())),
    )
}

/// Returns the name of a participant, or its id if it is no longer registered.
pub fn participant_name(registry: &Registry, id: NodeId) -> String {
    if let Some((group, space)) = GroupId::of_participant(id) {
        return format!("{} in {group}", participant_name(registry, NodeId(space.0)));
    }
    if id == crate::state::LOCKS {
        return "the locks".into();
    }
    if id == crate::SagaStart::PARTICIPANT {
        return "the saga orchestrator".into();
    }
    let found = participant_names(registry).find(|(other, _)| *other == id);
    found.map_or_else(|| id.to_string(), |(_, name)| name.to_owned())
}
