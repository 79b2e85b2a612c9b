//! Limits on client connections, on their requests, and on the answers that they have not read.
//!
//! If there are too many connections, those that have been idle for the longest time are closed. So
//! connections without requests never keep other clients out. One client address gets at most half of the
//! connections and of the requests, except loopback.

use super::Counter;
use super::call_counts::{CallCounts, CountedCall};
use super::gateway_permits::GatewayPermits;
use super::read_slots::{ReadSlot, ReadSlots};
use crate::config::Config;
use bytes::Bytes;
use futures_util::task::AtomicWaker;
use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::task::{Context, Waker};
use std::time::Duration;
use synod_etcd::{Limit, Refusal};
use synod_protocols::Time;
use synod_runtime::os::clock;
use synod_runtime::task::lock;
use synod_runtime::warnings::Warnings;
use synod_service::member::ConnectionId;
use synod_storage::files::file_limit;
use tokio::sync::Notify;
use tokio::time::sleep;

/// Number of connections from loopback beyond the limit. They keep health checks working while all other
/// connections have requests in progress.
const LOOPBACK_RESERVE: usize = 16;
/// Fraction of the connections that are closed at once to make room. It bounds the cost of a new connection,
/// because each search visits all connections.
const CLOSED_FRACTION: usize = 64;
/// Pause after a search that found no idle connection.
const SEARCH_PAUSE: Duration = Duration::from_millis(10);
/// Minimum size of an answer that is counted, in bytes. The number of concurrent calls bounds smaller ones.
/// Streams have any number of answers, so all of theirs are counted.
const COUNTED_BYTES: usize = 256;
/// Room for all incomplete requests in bytes, unless twice `request-buffer` is more. One connection may have
/// half of it, and so may one client address, except loopback.
const INCOMING_BYTES_MIN: usize = 128 << 20;
/// Fraction of all unread answers that one connection may have.
const CONNECTION_SHARE: usize = 4;
/// Fraction of each limit on unread answers that watchers leave to other calls.
const RESERVED_FRACTION: usize = 4;

/// All client connections of a member.
pub(crate) struct Clients {
    pub connections_max: usize,
    requests_max: usize,
    streams_max: usize,
    incoming_bytes_max: usize,
    read_slots: ReadSlots,
    unread_bytes_max: usize,
    /// Size of all answers that clients have not read, in bytes.
    unread_bytes: Arc<Total>,
    /// Size of all incomplete requests, in bytes.
    incoming_bytes: Counter,
    open: Mutex<Open>,
    /// Number of idle connections that were closed for newer ones.
    pub closed: Counter,
    /// Number of connections that were refused.
    pub refused: Counter,
    /// gRPC calls since the start.
    pub calls: CallCounts,
    pub warnings: Warnings,
    pub gateway: GatewayPermits,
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
    /// Time before which no connection is idle.
    busy_until: Time,
}

/// Connections of one client address.
#[derive(Default)]
struct Address {
    connections: usize,
    load: Arc<Load>,
    busy_until: Time,
}

/// Requests and unread answers of all connections of one client address.
#[derive(Default)]
struct Load {
    /// Number of requests in progress, without streams.
    requests: Counter,
    /// Number of open streams.
    streams: Counter,
    /// Size of the incomplete requests, in bytes.
    incoming_bytes: Counter,
    /// Size of the unread answers, in bytes.
    unread_bytes: Arc<Total>,
    read_slots: OnceLock<ReadSlots>,
}

impl Load {
    fn number_of(&self, is_stream: bool) -> &Counter {
        if is_stream { &self.streams } else { &self.requests }
    }
}

impl Clients {
    pub(crate) fn new(config: &Config) -> Arc<Clients> {
        let bytes = |size: u64| usize::try_from(size).unwrap_or(usize::MAX);
        Arc::new(Clients {
            connections_max: Clients::connections_max(config),
            requests_max: config.requests_max,
            streams_max: config.open_streams_max,
            incoming_bytes_max: bytes(config.request_buffer).saturating_mul(2).max(INCOMING_BYTES_MIN),
            read_slots: ReadSlots::new(bytes(config.answer_buffer)),
            unread_bytes_max: bytes(config.answer_buffer),
            unread_bytes: Arc::default(),
            incoming_bytes: Counter::default(),
            open: Mutex::default(),
            closed: Counter::default(),
            refused: Counter::default(),
            calls: CallCounts::default(),
            warnings: Warnings::default(),
            gateway: GatewayPermits::new(config.client_streams_max as usize),
            consul: ConsulCounts::default(),
        })
    }

    /// Returns the limit on connections that the open files allow.
    pub(crate) fn connections_max(config: &Config) -> usize {
        // The rest is for the log, the state, and connections with members and participants.
        let files = usize::try_from(file_limit()).unwrap_or(usize::MAX);
        config.client_connections_max.min(files - files / 4).max(1)
    }

    /// Returns a connection, if it is still open.
    pub(crate) fn find(&self, id: ConnectionId) -> Option<Arc<ClientConnection>> {
        lock(&self.open).connections.get(&id.0).cloned()
    }

    /// Number of open connections.
    pub(crate) fn connections(&self) -> usize {
        lock(&self.open).connections.len()
    }

    /// Size of all answers that clients have not read, in bytes.
    pub(crate) fn unread_bytes(&self) -> usize {
        self.unread_bytes.get()
    }

    /// Returns the size of all incomplete requests and its limit, in bytes.
    pub(crate) fn incoming_bytes(&self) -> (usize, usize) {
        (self.incoming_bytes.get(), self.incoming_bytes_max)
    }

    /// Admits a new connection. Closes idle ones if there are too many. Returns `None` if none is idle.
    pub(crate) fn admit(self: &Arc<Self>, address: IpAddr) -> Option<Admitted> {
        let address = address.to_canonical();
        let now = clock::now();
        let mut open = lock(&self.open);
        let is_local = address.is_loopback();
        let at_address = open.addresses.get(&address).map_or(0, |address| address.connections);
        let is_reserved =
            is_local && open.connections.len() < self.connections_max.saturating_add(LOOPBACK_RESERVE);
        let has_room = if at_address >= half(self.connections_max) && !is_local {
            open.close_idle(now, Some(address), self)
        } else {
            open.connections.len() < self.connections_max || open.close_idle(now, None, self)
        };
        if !has_room && !is_reserved {
            self.refused.add(1);
            self.calls.limits.note(&Refusal::exhausted(Limit::Connections, "all connections are in use"));
            return None;
        }
        open.last += 1;
        let number = open.last;
        let at_address = open.addresses.entry(address).or_default();
        at_address.connections += 1;
        let client = Arc::new(ClientConnection {
            number,
            address,
            all: Arc::clone(self),
            is_local,
            requests: Counter::default(),
            incoming_bytes: Counter::default(),
            load: Arc::clone(&at_address.load),
            active_at: Mutex::new(now),
            close: Notify::new(),
            read_slots: ReadSlots::new(self.unread_bytes_max / CONNECTION_SHARE),
            driver: Mutex::default(),
            unread: Arc::new(Unread {
                at_address: Arc::clone(&at_address.load.unread_bytes),
                all: Arc::clone(&self.unread_bytes),
                ..Unread::default()
            }),
        });
        open.connections.insert(number, Arc::clone(&client));
        Some(Admitted(client))
    }
}

/// Returns the refusal of a request for which [`ClientConnection::hold`] has no room.
pub(super) fn too_many_incomplete() -> Refusal {
    let text = "too many incomplete requests are waiting for their rest: send fewer at a time";
    Refusal::exhausted(Limit::RequestBuffer, text)
}

/// Returns half of a limit, at least 1.
fn half(limit: usize) -> usize {
    limit.div_ceil(2)
}

impl Open {
    /// Closes the connections that have been idle for the longest time, of one address or of all. Returns
    /// false if none is idle.
    fn close_idle(&mut self, now: Time, address: Option<IpAddr>, clients: &Clients) -> bool {
        let busy_until = match address.and_then(|address| self.addresses.get_mut(&address)) {
            Some(address) => &mut address.busy_until,
            None => &mut self.busy_until,
        };
        if now < *busy_until {
            return false;
        }
        let candidates = self
            .connections
            .values()
            .filter(|client| !client.is_busy() && address.is_none_or(|address| client.address == address));
        let mut idle: Vec<(Time, u64)> =
            candidates.map(|client| (*lock(&client.active_at), client.number)).collect();
        if idle.is_empty() {
            *busy_until = now + SEARCH_PAUSE;
            return false;
        }
        let count = (clients.connections_max / CLOSED_FRACTION).clamp(1, idle.len());
        idle.select_nth_unstable(count - 1);
        for (_, number) in &idle[..count] {
            if let Some(client) = self.remove(*number) {
                client.close.notify_one();
            }
        }
        clients.closed.add(count);
        true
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

/// An admitted connection. It counts until this value is dropped.
pub(crate) struct Admitted(Arc<ClientConnection>);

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
        self.0.hold(0);
        // Does nothing if the connection has made room for a newer one.
        lock(&self.0.all.open).remove(self.0.number);
    }
}

/// A client connection.
pub(crate) struct ClientConnection {
    number: u64,
    address: IpAddr,
    all: Arc<Clients>,
    /// True if the client is on the same machine.
    is_local: bool,
    /// Number of requests in progress and open streams on this connection.
    requests: Counter,
    /// Size of the incomplete requests on this connection, in bytes.
    incoming_bytes: Counter,
    load: Arc<Load>,
    /// Time at which the last request ended, or at which the connection was accepted.
    active_at: Mutex<Time>,
    close: Notify,
    read_slots: ReadSlots,
    unread: Arc<Unread>,
    /// Task that drives the connection, if it needs to know of waiting answers.
    driver: Mutex<Option<Waker>>,
}

impl ClientConnection {
    pub(crate) fn id(&self) -> ConnectionId {
        ConnectionId(self.number)
    }

    /// Sets the task that drives the connection. It is woken when an answer begins to wait for the client.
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

    /// Counts and logs that this connection is closed at `answer-timeout`.
    pub(super) fn note_stall(&self) {
        self.note(&Refusal::exhausted(Limit::AnswerTimeout, "a client has stopped reading or sending"));
    }

    /// Waits for a slot. It `is_large` if the read's result is built or sorted as a whole.
    pub(crate) async fn read_slot(&self, is_large: bool) -> ReadSlot {
        let at_address =
            self.load.read_slots.get_or_init(|| ReadSlots::new(self.share(self.all.unread_bytes_max)));
        ReadSlot::acquire([&self.read_slots, at_address, &self.all.read_slots], is_large).await
    }

    /// Counts a request until the result is dropped.
    ///
    /// # Errors
    /// A refusal if this client address has too many requests in progress.
    pub(crate) fn begin(self: &Arc<Self>) -> Result<InProgress, Refusal> {
        if !self.load.requests.increment_below(self.share(self.all.requests_max)) {
            return Err(Refusal::BUSY);
        }
        Ok(self.begin_as(false))
    }

    /// Counts a stream until the result is dropped. Streams may be open for any time, so they have a limit of
    /// their own.
    ///
    /// # Errors
    /// A refusal if this client address has too many open streams.
    pub(crate) fn begin_stream(self: &Arc<Self>) -> Result<InProgress, Refusal> {
        if !self.load.streams.increment_below(self.share(self.all.streams_max)) {
            let text = "too many streams are open: use one stream for several watches or leases";
            return Err(Refusal::exhausted(Limit::OpenStreams, text));
        }
        Ok(self.begin_as(true))
    }

    fn begin_as(self: &Arc<Self>, is_stream: bool) -> InProgress {
        self.requests.add(1);
        InProgress { client: Arc::clone(self), is_stream }
    }

    /// Records the size of the incomplete requests on this connection, in bytes, without streams. Returns
    /// false if they, those of this client address, or those of all clients, are too large.
    pub(crate) fn hold(&self, bytes: usize) -> bool {
        let before = self.incoming_bytes.replace(bytes);
        self.hold_instead(before, bytes) && bytes <= half(self.all.incoming_bytes_max)
    }

    fn hold_instead(&self, before: usize, bytes: usize) -> bool {
        // Most calls change nothing, and other threads share these numbers.
        if bytes != before {
            for total in [&self.load.incoming_bytes, &self.all.incoming_bytes] {
                total.subtract(before);
                total.add(bytes);
            }
        }
        self.load.incoming_bytes.get() <= self.share(self.all.incoming_bytes_max)
            && self.all.incoming_bytes.get() <= self.all.incoming_bytes_max
    }

    /// Returns the part of a limit for this client address.
    fn share(&self, limit: usize) -> usize {
        if self.is_local { limit } else { half(limit) }
    }

    fn is_busy(&self) -> bool {
        self.requests.get() > 0 || self.unread.bytes.get() > 0
    }

    /// Returns the answers that the client has not read.
    pub(crate) fn unread(&self) -> &Arc<Unread> {
        &self.unread
    }

    /// Waits until the client has read none of its unread answers for this time, or for up to twice as long.
    pub(crate) async fn stalls(&self, time: Duration) {
        let mut before = None;
        loop {
            sleep(time).await;
            let progress = self.unread.progress();
            if progress.is_some() && progress == before {
                return self.note_stall();
            }
            before = progress;
        }
    }

    /// True if the client should read answers before it sends more requests. The task in `cx` is woken when
    /// this changes.
    pub(crate) fn is_congested(&self, cx: &Context<'_>) -> bool {
        let limit = self.unread_bytes_max();
        let changes = self.unread.bytes.changes.load(Ordering::Relaxed);
        let left = limit - changes.min(share_of_changes(limit));
        // Watchers fill their share again and again, so it must not keep requests waiting.
        if self.unread.bytes.get().saturating_sub(changes) <= left / 2 {
            return false;
        }
        self.unread.waker.register(cx.waker());
        true
    }

    fn unread_bytes_max(&self) -> usize {
        self.all.unread_bytes_max / CONNECTION_SHARE
    }

    /// Counts an answer until the connection has sent it.
    ///
    /// # Errors
    /// A refusal if there are too many unread answers on this connection, of this client address, or in all.
    fn count(&self, answer: Bytes) -> Result<Bytes, Refusal> {
        if !self.has_room(answer.len()) {
            return Err(Refusal::exhausted(
                Limit::AnswerBuffer,
                "too many answers are waiting for slow clients: read them, or ask for less at a time",
            ));
        }
        Ok(self.unread.charge(answer.len(), 0).attach(answer))
    }

    /// True if an answer of this size, in bytes, can be counted.
    pub(crate) fn has_room(&self, bytes: usize) -> bool {
        // The first answer may have any size.
        self.unread_limits().into_iter().all(|(total, limit)| {
            // A large revision can exceed the watchers' share. That must not stop the renewal of leases.
            let excess = total.changes.load(Ordering::Relaxed).saturating_sub(share_of_changes(limit));
            total.get() == 0 || total.get().saturating_sub(excess) + bytes <= limit
        })
    }

    /// True if a watcher may read its next changes. Until then, it needs no memory for them.
    pub(crate) fn has_room_for_changes(&self) -> bool {
        self.unread_limits().into_iter().all(|(total, limit)| total.get() < share_of_changes(limit))
    }

    /// Counts this many bytes as unread, whatever the limits.
    pub(crate) fn charge(&self, bytes: usize) -> Charge {
        self.unread.charge(bytes, 0)
    }

    /// Counts changes for a watcher as unread, whatever the limits. Their size is in bytes.
    pub(crate) fn charge_changes(&self, bytes: usize) -> Charge {
        self.unread.charge(bytes, bytes)
    }

    /// Counts a part of a response as unread, whatever the limits: its read has waited for room. It counts
    /// like changes for a watcher, so it does not keep further requests waiting.
    pub(crate) fn count_streamed(&self, part: Bytes) -> Bytes {
        self.charge_changes(part.len()).attach(part)
    }

    /// Returns the unread answers and their limit: of this connection, of its address, and in all.
    fn unread_limits(&self) -> [(&Total, usize); 3] {
        let [own, at_address, all] = self.unread.totals();
        let limit = self.all.unread_bytes_max;
        [(own, self.unread_bytes_max()), (at_address, self.share(limit)), (all, limit)]
    }
}

fn share_of_changes(limit: usize) -> usize {
    limit - limit / RESERVED_FRACTION
}

/// A request in progress, or an open stream.
pub(crate) struct InProgress {
    client: Arc<ClientConnection>,
    is_stream: bool,
}

impl InProgress {
    /// See [`ClientConnection::count`]. Small answers count only in streams.
    pub(crate) fn count(&self, answer: Bytes) -> Result<Bytes, Refusal> {
        if answer.len() < COUNTED_BYTES && !self.is_stream { Ok(answer) } else { self.client.count(answer) }
    }

    /// Same as [`InProgress::count`], whatever the limits.
    pub(crate) fn count_reserved(&self, answer: Bytes) -> Bytes {
        if answer.len() < COUNTED_BYTES { answer } else { self.client.charge(answer.len()).attach(answer) }
    }

    /// Like [`InProgress::count`], but creates the answer only if there is room for its `bytes`.
    pub(crate) fn count_if_room(&self, bytes: usize, answer: impl FnOnce() -> Bytes) -> Option<Bytes> {
        self.has_room(bytes).then(|| self.count(answer()).ok())?
    }

    /// True if an answer of this size, in bytes, can be counted.
    pub(crate) fn has_room(&self, bytes: usize) -> bool {
        bytes < COUNTED_BYTES && !self.is_stream || self.client.has_room(bytes)
    }

    pub(crate) fn connection(&self) -> &Arc<ClientConnection> {
        &self.client
    }

    /// Returns the answers that the client has not read.
    pub(crate) fn unread(&self) -> &Arc<Unread> {
        self.client.unread()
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
        let InProgress { client, is_stream } = self;
        client.requests.subtract(1);
        client.load.number_of(*is_stream).subtract(1);
        *lock(&client.active_at) = clock::now();
    }
}

/// Size of the incomplete request of a stream, counted until this value is dropped.
pub(crate) struct Held {
    client: Arc<ClientConnection>,
    bytes: usize,
}

impl Held {
    pub(crate) fn new(client: &Arc<ClientConnection>) -> Held {
        Held { client: Arc::clone(client), bytes: 0 }
    }

    /// Sets the size in bytes. Returns false if it has grown, and all incomplete requests together are too
    /// large, see [`ClientConnection::hold`].
    pub(crate) fn set(&mut self, bytes: usize) -> bool {
        let before = std::mem::replace(&mut self.bytes, bytes);
        self.client.hold_instead(before, bytes) || bytes <= before
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        self.set(0);
    }
}

/// Answers that the client of a connection has not read.
#[derive(Default)]
pub(crate) struct Unread {
    bytes: Total,
    /// Size of the unread answers on all connections of the client address, in bytes.
    at_address: Arc<Total>,
    /// Size of the unread answers on all connections, in bytes.
    all: Arc<Total>,
    /// Number that grows when the client reads answers.
    progress: AtomicUsize,
    /// Task that waits until there are fewer unread answers.
    waker: AtomicWaker,
}

/// Size of unread answers, in bytes.
#[derive(Default)]
struct Total {
    all: AtomicUsize,
    /// Part of `all` that is changes for watchers.
    changes: AtomicUsize,
}

impl Total {
    fn get(&self) -> usize {
        self.all.load(Ordering::Relaxed)
    }
}

impl Unread {
    fn totals(&self) -> [&Total; 3] {
        [&self.bytes, &self.at_address, &self.all]
    }

    fn charge(self: &Arc<Self>, bytes: usize, change_bytes: usize) -> Charge {
        for total in self.totals() {
            total.all.fetch_add(bytes, Ordering::Relaxed);
            total.changes.fetch_add(change_bytes, Ordering::Relaxed);
        }
        Charge { unread: Arc::clone(self), bytes, change_bytes }
    }

    /// Records that the client has made room for a part of a large answer.
    pub(crate) fn advance(&self, bytes: usize) {
        self.progress.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Returns a number that stays the same as long as the client reads nothing. `None` if there are no
    /// unread answers.
    pub(crate) fn progress(&self) -> Option<usize> {
        (self.bytes.get() > 0).then(|| self.progress.load(Ordering::Relaxed))
    }
}

/// An answer that is counted until it is dropped.
struct Counted {
    answer: Bytes,
    _charge: Charge,
}

impl AsRef<[u8]> for Counted {
    fn as_ref(&self) -> &[u8] {
        &self.answer
    }
}

/// Bytes that count as unread until this value is dropped.
pub(crate) struct Charge {
    unread: Arc<Unread>,
    bytes: usize,
    /// Part of `bytes` that is changes for watchers.
    change_bytes: usize,
}

impl Charge {
    /// Keeps the charge until all parts of the answer are dropped.
    pub(super) fn attach(self, answer: Bytes) -> Bytes {
        Bytes::from_owner(Counted { answer, _charge: self })
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.unread.advance(self.bytes);
        for total in self.unread.totals() {
            total.all.fetch_sub(self.bytes, Ordering::Relaxed);
            total.changes.fetch_sub(self.change_bytes, Ordering::Relaxed);
        }
        self.unread.waker.wake();
    }
}

// Only the tests make this file longer than 700 lines. They stay beside the code that they cover.
#[cfg(test)]
mod tests {
    use super::*;

    fn clients(connections_max: usize) -> Arc<Clients> {
        Clients::new(&Config {
            client_connections_max: connections_max,
            requests_max: 4,
            answer_buffer: 4_000,
            ..Config::default()
        })
    }

    fn address(last: u8) -> IpAddr {
        [192, 0, 2, last].into()
    }

    fn is_closed(admitted: &Admitted) -> bool {
        !lock(&admitted.0.all.open).connections.contains_key(&admitted.0.number)
    }

    #[test]
    fn a_new_connection_replaces_the_one_that_was_idle_for_the_longest_time() {
        let clients = clients(4);
        let open: Vec<Admitted> = (0..4).filter_map(|i| clients.admit(address(i))).collect();
        assert_eq!(open.len(), 4);
        // The first one is active, and the second one is busy.
        std::thread::sleep(Duration::from_millis(2));
        drop(open[0].client().begin());
        let request = open[1].client().begin();
        let newer = clients.admit(address(9));
        assert!(newer.is_some() && request.is_ok());
        assert_eq!(open.iter().map(is_closed).collect::<Vec<_>>(), [false, false, true, false]);
        assert_eq!((clients.connections(), clients.closed.get(), clients.refused.get()), (4, 1, 0));
        drop((open, newer));
        assert_eq!(clients.connections(), 0);
    }

    #[test]
    fn connections_are_refused_while_all_others_are_busy_but_not_from_loopback() {
        let clients = clients(2);
        let open: Vec<Admitted> = (0..2).filter_map(|i| clients.admit(address(i))).collect();
        let requests: Vec<_> = open.iter().map(|open| open.client().begin()).collect();
        assert!(clients.admit(address(9)).is_none());
        assert!(clients.admit([127, 0, 0, 1].into()).is_some());
        assert_eq!(clients.refused.get(), 1);
        drop(requests);
        std::thread::sleep(SEARCH_PAUSE);
        assert!(clients.admit(address(9)).is_some());
    }

    #[test]
    fn one_address_gets_half_of_the_connections_and_requests() {
        let clients = clients(6);
        let other = clients.admit(address(1)).expect("there is room");
        let greedy: Vec<Admitted> = (0..5).filter_map(|_| clients.admit(address(2))).collect();
        assert_eq!(greedy.iter().filter(|open| !is_closed(open)).count(), 3);
        assert!(!is_closed(&other), "only its own connections are closed");
        let last = greedy.last().expect("the newest is open").client();
        let requests = [last.begin(), last.begin()];
        assert!(requests.iter().all(Result::is_ok));
        let Err(refused) = last.begin() else { panic!("these are too many") };
        assert_eq!(
            (refused.code, &refused.message[..]),
            (synod_etcd::Code::ResourceExhausted, "etcdserver: too many requests")
        );
        assert!(other.client().begin().is_ok());
    }

    #[test]
    fn open_streams_keep_their_connection_and_have_a_limit_of_their_own() {
        let mut clients = clients(2);
        Arc::get_mut(&mut clients).expect("no connection has it").streams_max = 6;
        let open: Vec<Admitted> = (0..2).filter_map(|i| clients.admit(address(i))).collect();
        let streams: Vec<InProgress> = (0..5).filter_map(|_| open[0].client().begin_stream().ok()).collect();
        assert_eq!(streams.len(), 3, "one address gets half of the streams");
        assert!(open[0].client().begin().is_ok(), "streams are not requests in progress");
        assert!(open[1].client().begin_stream().is_ok());
        // The connection with streams has been idle for longer.
        std::thread::sleep(Duration::from_millis(2));
        drop(open[1].client().begin());
        assert!(clients.admit(address(9)).is_some());
        assert_eq!(open.iter().map(is_closed).collect::<Vec<_>>(), [false, true]);
        assert!(clients.unread_bytes() == 0 && open[0].client().unread().progress().is_none());
        let small = streams[0].count(Bytes::from_static(b"event"));
        assert!(small.is_ok() && clients.unread_bytes() == 5, "all answers of a stream count");
    }

    #[test]
    fn incomplete_requests_are_limited_for_each_address_and_in_all() {
        let clients = clients(9);
        let open: Vec<Admitted> = (0..3).filter_map(|i| clients.admit(address(i))).collect();
        let hold = |i: usize, bytes| open[i].client().hold(bytes);
        let most = INCOMING_BYTES_MIN / 2;
        assert!(hold(0, most) && !hold(0, most + 1) && hold(0, most));
        assert!(hold(1, most) && !hold(2, 1), "together they have the limit for all");
        assert!(hold(2, 0) && hold(1, 5) && hold(2, most - 5));
        let mut held = Held::new(open[0].client());
        assert!(!held.set(9) && held.set(0), "requests in streams count too");
        drop((held, open));
        assert_eq!(clients.incoming_bytes.get(), 0);
    }

    #[test]
    fn unread_answers_are_limited_and_counted_until_they_are_dropped() {
        let clients = clients(9);
        let open: Vec<Admitted> = (0..4).filter_map(|i| clients.admit(address(i))).collect();
        let requests: Vec<_> = open.iter().map(|open| open.client().begin().expect("one request")).collect();
        let answer = |i: usize, len: usize| requests[i].count(Bytes::from(vec![7; len]));
        let first = answer(0, 1_500).expect("a first answer may be larger than the share of a connection");
        assert!(answer(0, 300).is_err());
        assert!(answer(0, COUNTED_BYTES - 1).is_ok());
        let others = [answer(1, 900), answer(2, 900)];
        assert!(answer(3, 900).is_err(), "together they would exceed the limit for all");
        assert_eq!((clients.unread_bytes(), &first[..3]), (3_300, &[7, 7, 7][..]));
        let rest = first.slice(1_000..);
        drop((first, others));
        assert_eq!(clients.unread_bytes(), 1_500, "a part is still unread");
        let unread = open[0].client().unread();
        let before = unread.progress();
        drop(rest);
        assert!(before.is_some() && unread.progress().is_none());
        assert_eq!(clients.unread_bytes(), 0);
        assert!(answer(3, 900).is_ok());
    }

    #[test]
    fn changes_of_any_size_leave_room_for_other_answers() {
        let admitted = clients(9).admit(address(1)).expect("there is room");
        let client = admitted.client();
        let changes = client.charge_changes(1 << 30);
        assert!(!client.has_room_for_changes() && client.has_room(250) && !client.has_room(251));
        assert!(!client.is_congested(&Context::from_waker(Waker::noop())));
        let answer = client.count(Bytes::from(vec![7; 126])).expect("there is room");
        assert!(client.is_congested(&Context::from_waker(Waker::noop())), "requests wait before they fail");
        drop((changes, answer));
        assert!(client.has_room_for_changes());
    }

    #[test]
    fn one_address_gets_half_of_the_unread_answers() {
        let clients = clients(9);
        let greedy: Vec<Admitted> = (0..3).filter_map(|_| clients.admit(address(1))).collect();
        let other = clients.admit(address(2)).expect("there is room");
        let count = |admitted: &Admitted| admitted.client().count(Bytes::from(vec![7; 900]));
        let unread = [count(&greedy[0]), count(&greedy[1])];
        assert!(unread.iter().all(Result::is_ok) && count(&greedy[2]).is_err());
        assert!(count(&other).is_ok());
        drop(unread);
        assert!(count(&greedy[2]).is_ok());
    }
}
