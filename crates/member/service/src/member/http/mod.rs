//! Synod's own HTTP API: keyspaces, transactions, sagas, locks, groups and monitoring.
//!
//! A front end turns bytes into a [`Request`], and a [`Response`] into bytes. Everything in between is
//! decided here. Each route is one handler in `routes/`, whose declaration has its method, path, permission
//! and documentation. `call.rs` makes the checks that all routes share, and then runs the handler.
//!
//! A handler first checks its request, and then returns a `Wait` for its result. If a check needs a newer
//! state, the member catches up and runs the handler again from its beginning. If it needs the leader, the
//! request is forwarded (`forwarding.rs`). So a handler must make all checks before it changes anything.

#[macro_use]
mod route;

mod call;
mod context;
mod error;
mod forwarding;
mod host;
mod lock_waiters;
#[cfg(feature = "openapi")]
pub mod openapi;
mod permissions;
mod request;
mod response;
mod routes;
mod wait;

pub(super) use call::HttpCall;
pub use error::ApiError;
pub use forwarding::{Destination, ForwardError, Forwarded};
pub use host::{HealthFacts, HostCall, HostRoute, KeyOperation, KeyRequest};
pub use request::{Headers, Request, check_json};
pub use response::{Encoded, Response, Success};
pub use route::Route;
pub use routes::{Change, KeyWrite, REPORT_AGE_MAX};

use super::TaskId;
use super::quotas::Quota;
use std::collections::BTreeSet;

/// Settings of the HTTP API.
#[derive(Clone, Debug)]
pub struct Config {
    /// Maximum number of keyspaces. Additional ones are refused.
    pub keyspaces_max: usize,
    /// Maximum number of external participants, and of other clusters that use one keyspace.
    pub participants_max: usize,
    /// Maximum size of a request of ZooKeeper's clients, in bytes. An import refuses nodes that need more.
    pub zookeeper_request_bytes_max: u64,
}

impl Default for Config {
    fn default() -> Config {
        Config { keyspaces_max: 64, participants_max: 64, zookeeper_request_bytes_max: 1 << 20 }
    }
}

/// State that the requests of the HTTP API share.
#[derive(Default)]
pub struct Http {
    /// Calls that stream `/events`.
    observers: BTreeSet<TaskId>,
    pub(super) lock_waiters: lock_waiters::LockWaiters,
    /// Calls that wait for another member to make a change.
    forwarded_changes: BTreeSet<TaskId>,
}

impl Http {
    /// True while this member waits for a forwarded change, whose outcome would be unknown after a stop.
    pub fn has_forwarded_changes(&self) -> bool {
        !self.forwarded_changes.is_empty()
    }
}

/// The claims of all locks.
pub(super) const CLAIMS: Quota = Quota {
    id: 1,
    resource: "lock claims (`leases-max`)",
    capacity: |config| config.etcd.leases_max as u64,
    records: |models| (models.locks.table().leases().ledger(), models.locks.table().leases().len() as u64),
};
