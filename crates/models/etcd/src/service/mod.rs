//! The rules of etcd's v3 API, without I/O: decoding, permissions, log entries and responses.
//!
//! The member of `synod_service` owns one [`ServiceState`], and does all the waiting. It
//! [decodes](Rpc::decode) a request to a [`Body`], [authorises](Body::authorize) that, and executes it with
//! the methods of [`Context`]. A lock or an election is a sequence of such operations, which a [`Candidate`]
//! or an [`Observer`] creates. A [`WatchStream`] has any number of watchers.
//!
//! After each batch of applied commands, the host calls [`ServiceState::on_applied`], and wakes the streams
//! that [`ServiceState::next_woken`] returns. Sockets, password hashes, timeouts of clients and back-pressure
//! belong to the host.
//!
//! # Authorisation
//! A member checks a request against its own users and roles, which may be stale. So:
//!
//! - A denial is final only after a linearizable read, because another member may have granted the
//!   permission.
//! - A command carries the revision of users and roles into the log, which refuses it if they have changed.
//! - A read is refused in the same way if they have changed when its result is ready.
//! - After such a refusal nothing was done, and the call begins again.
//!
//! Serializable reads and renewals of leases use the member's last known users and roles.
//!
//! Watchers, observers, waiting candidates and ranges in parts outlast their first check. They are checked
//! again before they read from a state with other users or roles. Those share the log with the keys, so even
//! a lagging member sends no change that follows a revocation.

mod audit;
mod errors;
mod execution;
mod lease;
mod long_read;
mod maintenance;
mod permissions;
mod recipes;
mod request;
mod response;
mod rpc;
mod txn_size;
mod users;
mod watch_sets;
mod watch_stream;

pub use errors::StoreError;
pub use execution::Reservation;
pub use lease::ttl_min;
pub use long_read::{Framing, LongRead, Reading};
pub use maintenance::{AutoCompaction, SweepStep, Sweeper};
pub use permissions::{PERMISSIONS, find_route};
pub use recipes::{Candidate, Changes, Observer, Place};
pub use request::{Body, Conversion, Decoded, HostCall, MembersCall, Prepared, UsersQuery};
pub use response::Response;
pub use rpc::{Rpc, RpcKind, decode};
pub use synod_auth::{Access, Login, Route, Verified};
pub use users::Password;
pub use watch_sets::StreamId;
pub use watch_stream::{LargeResponse, WatchStep, WatchStream};

use crate::auth::AuthLimits;
use crate::proto::etcdserverpb::ResponseHeader;
use crate::{CommandLimits, Limits, Revision, Store};
use std::time::Duration;
use synod_protocols::log::Epoch;
use synod_protocols::{NodeId, Time};
use synod_replica::ClusterId;
use synod_replica::model::SharedMap;
use watch_sets::WatchSets;

/// Default of [`ServiceConfig::part_entries`].
pub const PART_ENTRIES: usize = 2_000;

/// Maximum size of a message that is cheap to decode whatever it contains, in bytes. A host passes a larger
/// one on only after it has checked the client's [`Access`].
pub const SMALL_MESSAGE_BYTES_MAX: usize = 4 << 10;

/// Settings of a member's service.
#[derive(Clone, Debug)]
pub struct ServiceConfig {
    /// The cluster, for the headers of responses.
    pub cluster: ClusterId,
    /// This member, for the headers of responses.
    pub member: NodeId,
    /// Limits of a request.
    pub limits: Limits,
    /// Limits of the commands that this member proposes, and of its reads that are executed at once.
    pub command_limits: CommandLimits,
    /// Maximum number of watchers. Further ones are cancelled at once, with the reason.
    pub watchers_max: usize,
    /// Interval of progress notifications for watchers without changes.
    pub progress_interval: Duration,
    /// Maximum number of leases. Further grants are refused.
    pub leases_max: usize,
    /// Limits of users and roles.
    pub auth_limits: AuthLimits,
    /// Minimum time to live of a lease in seconds, see [`ttl_min`]. Shorter ones are raised to it.
    pub ttl_min: i64,
    /// Size in bytes above which a response is sent in fragments, to a watcher that accepts them.
    pub fragment_bytes_max: usize,
    /// Number of entries that a long read, or a watcher that reads the history, visits in one step.
    pub part_entries: usize,
}

impl ServiceConfig {
    /// Returns the default settings for a member.
    pub fn new(cluster: ClusterId, member: NodeId) -> ServiceConfig {
        ServiceConfig {
            cluster,
            member,
            limits: Limits::default(),
            command_limits: CommandLimits::default(),
            watchers_max: 100_000,
            progress_interval: Duration::from_secs(600),
            leases_max: 100_000,
            auth_limits: AuthLimits::default(),
            ttl_min: ttl_min(Duration::ZERO),
            fragment_bytes_max: Limits::default().request_bytes_max,
            part_entries: PART_ENTRIES,
        }
    }
}

/// The state that all calls and streams of a member share. A crash loses it.
#[derive(Debug)]
pub struct ServiceState {
    config: ServiceConfig,
    /// Estimated memory that the proposed changes of users and roles add, in bytes.
    auth_bytes_proposed: u64,
    watches: WatchSets,
}

/// A member, as a call or a stream sees it during one poll.
pub struct Context<'a> {
    /// The member's service.
    pub state: &'a mut ServiceState,
    /// The applied state. The service changes only its recording of events.
    pub store: &'a mut Store<SharedMap>,
    /// The member's clock.
    pub now: Time,
    /// Current epoch of the log, for the headers of responses.
    pub epoch: Epoch,
    /// Source of the ids of leases, which clients must not be able to predict.
    pub random: &'a mut dyn FnMut() -> u64,
}

/// Consistency of a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Freshness {
    /// The read sees every write that was acknowledged before it began.
    Linearizable,
    /// The read sees this member's state, which may be stale. etcd calls it serializable.
    Local,
}

impl ServiceState {
    /// Creates the service of a member that starts.
    pub fn new(config: ServiceConfig) -> ServiceState {
        let watches = WatchSets::default();
        ServiceState { config, auth_bytes_proposed: 0, watches }
    }

    /// Returns the header of a response at this revision.
    pub fn header(&self, epoch: Epoch, Revision(revision): Revision) -> ResponseHeader {
        let ServiceConfig { cluster, member, .. } = self.config;
        ResponseHeader { cluster_id: cluster.0, member_id: member.0, revision, raft_term: epoch.0 }
    }
}

impl Context<'_> {
    /// Returns the header of a response at the current revision.
    pub fn header(&self) -> ResponseHeader {
        self.header_at(self.store.revision().0)
    }

    fn header_at(&self, revision: i64) -> ResponseHeader {
        self.state.header(self.epoch, Revision(revision))
    }
}
