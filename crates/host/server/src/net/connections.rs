//! The open connections of clients.

use super::Counter;
use super::call_counts::{CallCounts, CountedCall};
use super::memory::{Account, Budget, Charge, out_of_memory};
use crate::config::Config;
use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;
use synod_etcd::Refusal;
use synod_protocols::Time;
use synod_runtime::os::clock;
use synod_runtime::task::lock;
use synod_runtime::warnings::Warnings;
use synod_service::member::sharing::{Change, Host, Ledger, Resource};
use synod_service::member::{ConnectionId, Limit};
use synod_storage::files::file_limit;
use tokio::sync::{Notify, Semaphore};
use tokio::time::sleep;

/// Time for each step of a client's handshake, unless the election timeout indicates a slower network.
const HANDSHAKE_TIMEOUT_MIN: Duration = Duration::from_secs(10);
/// Estimated memory of an open stream, in bytes.
const STREAM_BYTES: usize = 4 << 10;

/// All client connections of a member.
pub(crate) struct Clients {
    pub connections_max: usize,
    streams_max: usize,
    gateway_calls: Mutex<HashMap<Host, Weak<Semaphore>>>,
    handshake_timeout: Duration,
    pub memory: Arc<Budget>,
    /// gRPC calls since the start.
    pub calls: CallCounts,
    pub warnings: Warnings,
    pub consul: ConsulCounts,
}

/// Numbers of the requests to Consul's ports since the start.
#[derive(Default)]
pub(crate) struct ConsulCounts {
    pub requests: Counter,
    /// Responses with the status 429 or 500.
    pub failures: Counter,
    pub dns_queries: Counter,
}

/// A client connection.
pub(crate) struct ClientConnection {
    pub memory: Account,
    /// Held while a large message is admitted and waits for the memory to be decompressed.
    pub decompression: tokio::sync::Mutex<()>,
    /// Number of its large requests that wait for memory.
    pub(super) waiting_requests: Counter,
    all: Arc<Clients>,
    close: Arc<Notify>,
}

/// An admitted connection. It counts until this value is dropped.
pub(crate) struct Admitted(Arc<ClientConnection>);

/// A request in progress, or an open stream. Its connection is not idle.
pub(crate) struct InProgress {
    client: Arc<ClientConnection>,
    pub memory: Charge,
    /// The memory of a large message.
    pub reserved: Option<Charge>,
}

impl Clients {
    pub(crate) fn new(config: &Config) -> Arc<Clients> {
        let connections_max = Clients::connections_max(config);
        let calls = CallCounts::default();
        let ledger = Ledger::new(config.memory_bytes(), connections_max as u64);
        Arc::new(Clients {
            connections_max,
            streams_max: config.client_streams_max as usize,
            gateway_calls: Mutex::default(),
            handshake_timeout: HANDSHAKE_TIMEOUT_MIN.max(2 * config.election_timeout),
            memory: Budget::new(ledger, Arc::clone(&calls.limits)),
            calls,
            warnings: Warnings::default(),
            consul: ConsulCounts::default(),
        })
    }

    /// Returns the limit on connections that the open files allow.
    pub(crate) fn connections_max(config: &Config) -> usize {
        // The rest is for the log, the state, and connections with members and participants.
        let files = usize::try_from(file_limit()).unwrap_or(usize::MAX);
        config.client_connections_max.min(files - files / 4).max(1)
    }

    /// Number of open connections.
    pub(crate) fn connections(&self) -> usize {
        self.memory.with(|ledger| ledger.total(Resource::Connections)) as usize
    }

    /// Admits a new connection, and closes others if there are too many.
    pub(crate) fn admit(self: &Arc<Self>, address: IpAddr) -> Admitted {
        let close = Arc::default();
        Admitted(Arc::new(ClientConnection {
            memory: self.memory.open(Host::of(address), &close),
            decompression: Default::default(),
            waiting_requests: Counter::default(),
            all: Arc::clone(self),
            close,
        }))
    }
}

impl Admitted {
    pub(crate) fn client(&self) -> &Arc<ClientConnection> {
        &self.0
    }

    /// Waits until this connection must make room for another one.
    pub(crate) async fn must_close(&self) {
        self.0.close.notified().await;
    }
}

impl Drop for Admitted {
    fn drop(&mut self) {
        self.0.memory.close();
    }
}

impl ClientConnection {
    pub(crate) fn id(&self) -> ConnectionId {
        self.memory.id()
    }

    /// Returns the time for each step before the first request: the first bytes, TLS, and HTTP/2's preface.
    pub(crate) fn handshake_timeout(&self) -> Duration {
        self.all.handshake_timeout
    }

    /// Returns the permits for the host's calls of the JSON API. As in etcd, `client-streams-max` limits
    /// them.
    pub(crate) fn gateway_calls(&self) -> Arc<Semaphore> {
        let host = self.memory.with(|ledger, id| ledger.account(id).host);
        let mut hosts = lock(&self.all.gateway_calls);
        hosts.get(&host).and_then(Weak::upgrade).unwrap_or_else(|| {
            if hosts.len() == hosts.capacity() {
                hosts.retain(|_, permits| permits.strong_count() > 0);
            }
            let permits = Arc::new(Semaphore::new(self.all.streams_max));
            hosts.insert(host, Arc::downgrade(&permits));
            permits
        })
    }

    /// Counts a gRPC call of a known method for the metrics, until the result is dropped.
    pub(super) fn count_call(&self, path: &str) -> CountedCall {
        self.all.calls.start(path)
    }

    /// Counts and logs a refusal outside of a gRPC call's status, if a limit has caused it.
    pub(crate) fn note(&self, refusal: &Refusal) {
        self.all.calls.limits.note(refusal);
    }

    /// Counts and logs a refusal by the limit that `option` sets.
    pub(crate) fn note_limit(&self, option: &'static str, message: &str) {
        self.all.calls.limits.count(option, message);
    }

    /// Counts and logs that this connection is closed at `response-timeout`.
    pub(super) fn note_stall(&self) {
        self.note_limit(Limit::AnswerTimeout.name(), "a client has stopped reading");
    }

    /// Counts a request with its memory, until the result is dropped.
    pub(crate) fn begin(self: &Arc<Self>, memory: Charge) -> InProgress {
        self.memory.record(Change::BeginRequest);
        InProgress { client: Arc::clone(self), memory, reserved: None }
    }

    /// Counts a stream until the result is dropped. Streams may stay open forever, so none waits for memory.
    pub(crate) fn begin_stream(self: &Arc<Self>) -> Result<InProgress, Refusal> {
        let memory = self.memory.try_reserve(Resource::Streams, STREAM_BYTES);
        Ok(self.begin(memory.ok_or_else(|| out_of_memory("open streams and watchers"))?))
    }

    /// Waits until the client has read none of its unread responses for this time.
    pub(crate) async fn stalls(&self, time: Duration) {
        loop {
            let waited = self.waits_since().map_or(Duration::ZERO, |since| clock::now().since(since));
            if waited >= time {
                return self.note_stall();
            }
            sleep(time - waited).await;
        }
    }

    /// Returns the time since which the member waits for the client to send or to read, if it does.
    pub(super) fn waits_since(&self) -> Option<Time> {
        self.memory.with(|ledger, id| ledger.waits_since(id))
    }

    /// True if the socket need not be read, because it has only more of the requests that wait for memory.
    pub(super) fn can_hold_back(&self) -> bool {
        self.waiting_requests.get() > 0 && self.waits_since().is_none()
    }
}

impl InProgress {
    pub(crate) fn account(&self) -> &Account {
        &self.client.memory
    }

    pub(crate) fn connection(&self) -> &Arc<ClientConnection> {
        &self.client
    }
}

impl Drop for InProgress {
    fn drop(&mut self) {
        self.client.memory.record(Change::EndRequest);
    }
}
