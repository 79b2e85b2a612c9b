//! Transactions and sagas as clients see them: validation, hosting, steps at keyspaces, and listings.
//!
//! [`TransactionHost`] takes the requests of clients, and runs the [processes on the log](crate::processes)
//! for them. It performs no I/O. The server connects it to HTTP clients, databases and services, and the
//! simulator to simulated ones.
//!
//! # Costs
//!
//! A transaction on one keyspace takes a single log entry. A transaction on several keyspaces takes one entry
//! for each to prepare, one for the decision, and one for each to commit. The client is answered after all
//! keyspaces of this cluster have applied the commit, so later reads see it.
//!
//! # Other clusters
//!
//! Keyspaces of other clusters take part with the same code. [`admitted`] validates their messages.

mod host;
mod interface;
mod listing;
pub mod ops;
pub mod outputs;
mod plan;
mod remote_cluster;
mod sagas;
mod steps;

pub use host::{TransactionConfig, TransactionHost};
pub use interface::{
    BadRequest, Ended, HostError, Input, Notice, Outbox, Reply, Request, Response, SagaRequest, StepCall,
};
pub use listing::{
    BranchState, BranchStatus, DatabaseState, Listing, PartialListing, PreparedBranch, STATES,
    TransactionStatus,
};
pub use plan::{Branch, Route, RouteChoice, Work, check_key, takes_keys};
pub use remote_cluster::admitted;
pub use sagas::{SagaStatus, StepStatus, saga_work};

use crate::Registry;
use std::time::Duration;
use synod_protocols::NodeId;

/// Maximum timeout of a transaction. It is aborted if it is not decided by then.
pub const TIMEOUT_MAX: Duration = Duration::from_secs(60);
/// Maximum number of participants in a transaction.
pub const PARTICIPANTS_MAX: usize = 64;
/// Maximum number of operations in a transaction.
pub const OPS_MAX: usize = 10_000;

/// Returns the names of all keyspaces and external participants, with their ids in messages.
pub fn participant_names(registry: &Registry) -> impl Iterator<Item = (NodeId, &str)> {
    let spaces = registry.keyspaces().map(|space| (NodeId(space.id.0), space.name.as_str()));
    spaces.chain(
        registry.external_participants().map(|external| (NodeId(external.id.0), external.name.as_str())),
    )
}

/// Returns the name of a participant, or its id if it is no longer registered.
pub fn participant_name(registry: &Registry, id: NodeId) -> String {
    let found = participant_names(registry).find(|(other, _)| *other == id);
    found.map_or_else(|| id.to_string(), |(_, name)| name.to_owned())
}
