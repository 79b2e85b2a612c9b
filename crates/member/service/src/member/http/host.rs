//! Work of admitted requests that needs the host's files, links or counters.

use super::{Destination, ForwardError, Forwarded, KeyWrite, Response};
use crate::member::{EffectTicket, TaskId};
use bytes::Bytes;
use synod_api::monitoring::{self, Faults, KeyspaceName};
use synod_keyspaces::transactions::Stats;
use synod_keyspaces::transactions::groups::LastReport;
use synod_keyspaces::{Keyspace, KeyspaceId, Model};
use synod_protocols::weak::Kind;
use synod_replica::Readiness;

/// A request to the host.
#[derive(Debug)]
pub enum HostCall {
    /// Creates the response for the client.
    Respond(HostRoute, EffectTicket<Response>),
    /// Collects the facts for health checks.
    Health(EffectTicket<HealthFacts>),
    /// Lets another member execute a request.
    Forward(Destination, Box<Forwarded>, EffectTicket<Result<Response, ForwardError>>),
    /// Subscribes a call to the member's events, or yields the response that refuses it.
    Subscribe(TaskId, EffectTicket<Result<(), Response>>),
    /// Waits for the next Server-Sent Events of a subscription. Yields `None` at its end.
    NextEvents(TaskId, EffectTicket<Option<Bytes>>),
    /// Ends a subscription.
    Unsubscribe(TaskId),
    /// Shows the start of a call to subscribers.
    OperationBegins(TaskId, KeyRequest),
    /// Shows its end. Without a response, its outcome stays unknown.
    OperationEnds(TaskId, Option<Response>),
    /// Tells subscribers that a transaction or saga changes a keyspace unobserved.
    HistoryGap(KeyspaceId),
}

/// A route whose response the host creates.
#[derive(Debug)]
pub enum HostRoute {
    /// Shows the versions.
    Version,
    /// Shows the OpenAPI document.
    Document,
    /// Shows this member's status.
    Status,
    /// Collects the status of all members.
    Cluster {
        /// The client's user and permissions.
        login: monitoring::Login,
        /// All keyspaces.
        keyspaces: Vec<KeyspaceName>,
    },
    /// Collects the elections of all members.
    Elections,
    /// Collects the busiest clients and keys of all members.
    Top,
    /// Shows the samples of this member's main figures.
    History {
        /// Time since 1970 up to which samples are omitted.
        since_ms: i64,
    },
    /// Shows the metrics.
    Metrics {
        /// Unfinished transactions and sagas.
        work: Stats,
        /// Last report of each group, with its age.
        reports: Vec<LastReport>,
    },
    /// Begins to check all files, and to compare the members' states.
    Verify,
    /// Injects faults, if that is enabled.
    Inject(Faults),
}

/// The host's knowledge about a member's health.
#[derive(Debug)]
pub struct HealthFacts {
    /// Readiness of the replica, including the alarms about disk space.
    pub readiness: Readiness,
    /// The most important reason why the member cannot serve clients.
    pub problem: Option<String>,
    /// Explanation if storing the state makes no progress.
    pub stall: Option<String>,
}

/// A request for keys, as subscribers see it.
#[derive(Debug)]
pub struct KeyRequest {
    /// The keyspace.
    pub keyspace: Keyspace,
    /// Requested consistency level.
    pub level: Model,
    /// Session token, which must not be shown.
    pub session: Option<String>,
    /// The read or the writes.
    pub operation: KeyOperation,
}

/// The operation of a [`KeyRequest`].
#[derive(Debug)]
pub enum KeyOperation {
    /// Reads a key.
    Read(Kind, Bytes),
    /// Writes keys.
    Write(Vec<KeyWrite>),
}
