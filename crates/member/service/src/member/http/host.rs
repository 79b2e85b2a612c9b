//! Work of admitted requests that needs the host's files, links or counters.

use super::{Destination, ForwardError, Forwarded, KeyWrite, Response};
use crate::member::TaskId;
use bytes::Bytes;
use synod_api::monitoring::{self, Faults, KeyspaceName};
use synod_keyspaces::transactions::Stats;
use synod_keyspaces::transactions::groups::LastReport;
use synod_keyspaces::weak::WeakError;
use synod_keyspaces::{Keyspace, KeyspaceId, Model};
use synod_protocols::weak::{Content, Kind, Name, Write};
use synod_replica::Readiness;

/// A request to the host. It yields [`HostResult::Response`] unless its variant says otherwise.
#[derive(Debug)]
pub enum HostCall {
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
    /// Yields [`HostResult::Health`].
    Health,
    /// Begins to check all files, and to compare the members' states.
    Verify,
    /// Injects faults, if that is enabled.
    Inject(Faults),
    /// Lets another member execute a request. Yields [`HostResult::Forwarded`].
    Forward(Destination, Box<Forwarded>),
    /// Uses the replica of a causal or eventual keyspace. Yields [`HostResult::Weak`].
    Weak(Keyspace, WeakRequest),
    /// Subscribes a call to the member's events. Yields empty [`HostResult::Events`], or a refusal.
    Subscribe(TaskId),
    /// Waits for the next [`HostResult::Events`] of a subscription.
    NextEvents(TaskId),
    /// Ends a subscription. Has no result.
    Unsubscribe(TaskId),
    /// Shows the start of a call to subscribers. Has no result.
    OperationBegins(TaskId, KeyRequest),
    /// Shows its end. Without a response, its outcome stays unknown. Has no result.
    OperationEnds(TaskId, Option<Response>),
    /// Tells subscribers that a transaction or saga changes a keyspace unobserved. Has no result.
    HistoryGap(KeyspaceId),
}

/// Result of a [`HostCall`].
#[derive(Debug)]
pub enum HostResult {
    /// The response for the client.
    Response(Response),
    /// The response of another member.
    Forwarded(Result<Response, ForwardError>),
    /// The facts for health checks.
    Health(HealthFacts),
    /// The response of a weak keyspace.
    Weak(Result<WeakResponse, WeakError>),
    /// Server-Sent Events, or `None` at the end of the subscription.
    Events(Option<Bytes>),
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
    /// Explanation if a weak keyspace lacks data.
    pub missing_data: Option<String>,
}

/// A request to this member's replica of a causal or eventual keyspace.
#[derive(Debug)]
pub enum WeakRequest {
    /// Reads an object.
    Read {
        /// Session token whose updates must have arrived.
        token: Option<Bytes>,
        /// The object.
        name: Name,
    },
    /// Makes one update.
    Write {
        /// Session token whose updates must have arrived.
        token: Option<Bytes>,
        /// The writes of the update.
        writes: Vec<Write>,
    },
    /// Lists objects, without a session.
    List {
        /// Beginning of their keys.
        prefix: Bytes,
        /// Last object of the previous page.
        after: Option<Name>,
        /// Maximum number of objects.
        max: usize,
    },
}

/// Response to a [`WeakRequest`].
#[derive(Debug)]
pub struct WeakResponse {
    /// The objects that were read.
    pub objects: Vec<(Name, Content)>,
    /// The session's next token, if the keyspace has sessions.
    pub token: Option<Bytes>,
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
