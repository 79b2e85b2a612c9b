//! The open connections of clients, and the limit on their number.
//!
//! At the limit, the address with the most connections loses those that have been idle for the longest time.
//! So a lone client may use all connections, but cannot keep another one out.

use super::Counter;
use super::call_counts::{CallCounts, CountedCall};
use super::memory::{Account, Budget, Charge, Holder, out_of_memory};
use crate::config::Config;
use std::cmp::Reverse;
use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex};
use std::task::{Context, Waker};
use std::time::Duration;
use synod_etcd::Refusal;
use synod_protocols::Time;
use synod_runtime::os::clock;
use synod_runtime::task::lock;
use synod_runtime::warnings::Warnings;
use synod_service::member::sharing::{self, Client, Pool, Share};
use synod_service::member::{ConnectionId, Limit};
use synod_storage::files::file_limit;
use tokio::sync::{Notify, Semaphore};
use tokio::time::sleep;

/// Number of connections from loopback beyond the limit. They keep health checks working while all other
/// connections have requests in progress.
const LOOPBACK_RESERVE: usize = 16;
/// Fraction of the connections that are closed at once to make room. It bounds the cost of a new connection,
/// because each search visits all connections.
const CLOSED_FRACTION: usize = 64;
/// Pause after a search that found no connection to close.
const SEARCH_PAUSE: Duration = Duration::from_millis(10);
/// Time for each step of a client's handshake, unless the election timeout indicates a slower network.
const HANDSHAKE_TIMEOUT_MIN: Duration = Duration::from_secs(10);
/// Estimated memory of an open stream, in bytes.
const STREAM_BYTES: usize = 4 << 10;

/// All client connections of a member.
pub(crate) struct Clients {
    pub connections_max: usize,
    streams_max: usize,
    handshake_timeout: Duration,
    pub memory: Arc<Budget>,
    open: Mutex<Open>,
    /// Number of connections that were closed for newer ones.
    pub closed: Counter,
    /// Number of connections that were refused.
    pub refused: Counter,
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

#[derive(Default)]
struct Open {
    last: u64,
    connections: HashMap<u64, Arc<ClientConnection>>,
    addresses: HashMap<IpAddr, Address>,
    /// Time before which an address without connections finds none to close.
    busy_until: Time,
}

/// Connections of one client address.
struct Address {
    connections: usize,
    memory: Arc<Holder>,
    gateway_calls: Arc<Semaphore>,
    busy_until: Time,
}

/// A client connection.
pub(crate) struct ClientConnection {
    pub memory: Arc<Account>,
    /// Held while a large message is admitted and decompressed, so that connections take turns at that work.
    pub decompression: tokio::sync::Mutex<()>,
    /// As in etcd, `client-streams-max` also limits the calls of the JSON API. Each address has its own
    /// limit.
    pub gateway_calls: Arc<Semaphore>,
    number: u64,
    address: IpAddr,
    all: Arc<Clients>,
    /// Number of requests in progress and open streams.
    requests: Counter,
    /// Time at which the last request ended, or at which the connection was accepted.
    active_at: Mutex<Time>,
    close: Notify,
    /// Task that drives the connection, if it needs to know of waiting responses.
    driver: Mutex<Option<Waker>>,
}

/// An admitted connection. It counts until this value is dropped.
pub(crate) struct Admitted(Arc<ClientConnection>);

/// A request in progress, or an open stream. Its connection is not idle.
pub(crate) struct InProgress {
    client: Arc<ClientConnection>,
    pub memory: Charge,
}

impl Clients {
    pub(crate) fn new(config: &Config) -> Arc<Clients> {
        Arc::new(Clients {
            connections_max: Clients::connections_max(config),
            streams_max: config.client_streams_max as usize,
            handshake_timeout: HANDSHAKE_TIMEOUT_MIN.max(2 * config.election_timeout),
            memory: Budget::new(config.memory_bytes() as usize),
            open: Mutex::default(),
            closed: Counter::default(),
            refused: Counter::default(),
            calls: CallCounts::default(),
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

    /// Returns a connection's memory, if it is still open.
    pub(crate) fn account(&self, id: ConnectionId) -> Option<Arc<Account>> {
        lock(&self.open).connections.get(&id.0).map(|connection| Arc::clone(&connection.memory))
    }

    /// Number of open connections.
    pub(crate) fn connections(&self) -> usize {
        lock(&self.open).connections.len()
    }

    /// Admits a new connection, and closes others if there are too many. Returns `None` if none may be
    /// closed.
    pub(crate) fn admit(self: &Arc<Self>, address: IpAddr) -> Option<Admitted> {
        let address = address.to_canonical();
        let now = clock::now();
        let mut open = lock(&self.open);
        let has_room = open.connections.len() < self.connections_max
            || open.make_room(now, address, self)
            || address.is_loopback() && open.connections.len() < self.connections_max + LOOPBACK_RESERVE;
        if !has_room {
            self.refused.add(1);
            self.calls.limits.count(Limit::Connections.name(), "all connections are in use");
            return None;
        }

        open.last += 1;
        let number = open.last;
        let at_address = open.addresses.entry(address).or_insert_with(|| Address {
            connections: 0,
            memory: Arc::default(),
            gateway_calls: Arc::new(Semaphore::new(self.streams_max)),
            busy_until: Time::ZERO,
        });
        at_address.connections += 1;
        let client = Arc::new(ClientConnection {
            memory: Account::new(&self.memory, &at_address.memory),
            decompression: Default::default(),
            gateway_calls: Arc::clone(&at_address.gateway_calls),
            number,
            address,
            all: Arc::clone(self),
            requests: Counter::default(),
            active_at: Mutex::new(now),
            close: Notify::new(),
            driver: Mutex::default(),
        });
        open.connections.insert(number, Arc::clone(&client));
        Some(Admitted(client))
    }
}

impl Open {
    /// Closes connections for a new one from `address`. Returns false if there are none to close.
    ///
    /// An idle connection gives way to an address that has no more than its own, and a busy one to an address
    /// with less than half as many. Connections without a login count as idle.
    fn make_room(&mut self, now: Time, address: IpAddr, clients: &Clients) -> bool {
        if now < *self.busy_until(address) {
            return false;
        }
        let count_at = |address| self.addresses.get(&address).map_or(0, |it| it.connections);
        let own = count_at(address);
        let mut candidates = Vec::from_iter(self.connections.values().filter_map(|client| {
            let siblings = count_at(client.address);
            let is_known = !client.memory.is_stranger();
            let is_busy = is_known && client.is_busy();
            let gives_way = if is_busy { siblings > 2 * (own + 1) } else { siblings >= own };
            gives_way
                .then(|| ((Reverse(siblings), is_busy, is_known, *lock(&client.active_at)), client.number))
        }));
        if candidates.is_empty() {
            *self.busy_until(address) = now + SEARCH_PAUSE;
            return false;
        }

        let count = (clients.connections_max / CLOSED_FRACTION).clamp(1, candidates.len());
        candidates.select_nth_unstable(count - 1);
        for (_, number) in &candidates[..count] {
            if let Some(client) = self.remove(*number) {
                client.close.notify_one();
            }
        }
        clients.closed.add(count);
        true
    }

    fn busy_until(&mut self, address: IpAddr) -> &mut Time {
        self.addresses.get_mut(&address).map_or(&mut self.busy_until, |it| &mut it.busy_until)
    }

    fn remove(&mut self, number: u64) -> Option<Arc<ClientConnection>> {
        let client = self.connections.remove(&number)?;
        if let Some(address) = self.addresses.get_mut(&client.address) {
            address.connections -= 1;
            if address.connections == 0 {
                self.addresses.remove(&client.address);
            }
        }
        Some(client)
    }
}

impl Admitted {
    pub(crate) fn client(&self) -> &Arc<ClientConnection> {
        &self.0
    }

    /// Waits until this connection must make room for a newer one.
    pub(crate) async fn must_close(&self) {
        self.0.close.notified().await;
    }
}

impl Drop for Admitted {
    fn drop(&mut self) {
        // Does nothing if the connection has made room for a newer one.
        lock(&self.0.all.open).remove(self.0.number);
    }
}

impl ClientConnection {
    pub(crate) fn id(&self) -> ConnectionId {
        ConnectionId(self.number)
    }

    /// Returns the time for each step before the first request: the first bytes, TLS, and HTTP/2's preface.
    pub(crate) fn handshake_timeout(&self) -> Duration {
        self.all.handshake_timeout
    }

    /// Returns the account that pays for the work of this connection's front end.
    pub(super) fn work_account(&self) -> sharing::Account {
        sharing::Account {
            share: if self.memory.is_stranger() { Share::Stranger } else { Share::Ordinary },
            client: self.memory.user().map_or(Client::Address(self.address), Client::User),
            connection: self.id(),
        }
    }

    /// Sets the task that drives the connection. It is woken when a response begins to wait for the client.
    pub(crate) fn driven_by(&self, cx: &Context<'_>) {
        match &mut *lock(&self.driver) {
            Some(driver) => driver.clone_from(cx.waker()),
            none => *none = Some(cx.waker().clone()),
        }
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
        self.requests.add(1);
        InProgress { client: Arc::clone(self), memory }
    }

    /// Counts a stream until the result is dropped. Streams may stay open forever, so none waits for memory.
    pub(crate) fn begin_stream(self: &Arc<Self>) -> Result<InProgress, Refusal> {
        if !self.memory.has_room(Pool::Streams, STREAM_BYTES) {
            return Err(out_of_memory("open streams and watchers"));
        }
        Ok(self.begin(self.memory.charge(Pool::Streams, STREAM_BYTES)))
    }

    /// Waits until the client has read none of its unread responses for this time, or for up to twice as
    /// long.
    pub(crate) async fn stalls(&self, time: Duration) {
        let mut before = None;
        loop {
            sleep(time).await;
            let progress = self.memory.progress();
            if progress.is_some() && progress == before {
                return self.note_stall();
            }
            before = progress;
        }
    }

    fn is_busy(&self) -> bool {
        self.requests.get() > 0 || self.memory.progress().is_some()
    }
}

impl InProgress {
    pub(crate) fn account(&self) -> &Arc<Account> {
        &self.client.memory
    }

    pub(crate) fn connection(&self) -> &Arc<ClientConnection> {
        &self.client
    }

    /// Wakes the task that drives the connection, so that it measures how long the client reads nothing.
    pub(crate) fn wait_for_client(&self) {
        if let Some(driver) = &*lock(&self.client.driver) {
            driver.wake_by_ref();
        }
    }
}

impl Drop for InProgress {
    fn drop(&mut self) {
        self.client.requests.subtract(1);
        *lock(&self.client.active_at) = clock::now();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fills a member with one connection for each address.
    fn full(addresses: &[u8]) -> (Arc<Clients>, Vec<Admitted>) {
        let clients = Clients::new(&Config { client_connections_max: addresses.len(), ..Config::default() });
        let open = addresses.iter().map(|last| clients.admit(address(*last)).unwrap()).collect();
        (clients, open)
    }

    fn address(last: u8) -> IpAddr {
        [192, 0, 2, last].into()
    }

    fn keep_busy(open: &[Admitted]) -> Vec<InProgress> {
        open.iter().map(|open| open.client().begin_stream().unwrap()).collect()
    }

    fn closed(open: &[Admitted]) -> Vec<usize> {
        (0..open.len()).filter(|at| open[*at].0.all.account(open[*at].0.id()).is_none()).collect()
    }

    #[test]
    fn a_new_connection_replaces_the_one_that_was_idle_for_the_longest_time() {
        let (clients, open) = full(&[0, 1, 2, 3]);
        std::thread::sleep(Duration::from_millis(2));
        drop(keep_busy(&open[..1]));
        let _busy = keep_busy(&open[1..2]);
        assert!(clients.admit(address(9)).is_some());
        assert_eq!(closed(&open), [2]);
        drop(open);
        assert_eq!(clients.connections(), 0);
    }

    #[test]
    fn connections_are_refused_while_all_others_are_busy_but_not_from_loopback() {
        let (clients, open) = full(&[0, 1]);
        let _busy = keep_busy(&open);
        assert!(clients.admit(address(9)).is_none());
        assert!(clients.admit([127, 0, 0, 1].into()).is_some());
        assert_eq!(clients.refused.get(), 1);
    }

    #[test]
    fn an_address_with_most_connections_displaces_nobody_and_keeps_nobody_out() {
        let (clients, open) = full(&[1, 2, 2, 2, 2, 2]);
        let _greedy = keep_busy(&open[1..]);
        assert!(clients.admit(address(2)).is_none());
        assert!(clients.admit(address(3)).is_some());
        assert_eq!(closed(&open), [1]);
    }

    #[test]
    fn a_busy_connection_without_a_login_gives_way() {
        let (clients, open) = full(&[1, 1]);
        let _busy = keep_busy(&open);
        clients.memory.require_logins(true);
        open[0].client().memory.log_in(&"ann".into());
        assert!(clients.admit(address(1)).is_some());
        assert_eq!(closed(&open), [1]);
    }
}
