//! The connections of a member, and the memory that each of them holds.
//!
//! The host counts here, because it has the sockets and the bytes. The ledger decides who must wait, and
//! which connections the host must close. Each amount counts on four levels: for all strangers or all others,
//! for the [`Client`], for the client's [`Host`], and for the connection.
//!
//! Memory is reserved before it is used, by the [rule](super::has_room) of all shared amounts. That leaves
//! room for a modest client, but less with each greedy one. So while somebody waits, larger holders lose
//! their stalled connections.

use super::{Account, Client, Host, Share, has_room};
use crate::member::ConnectionId;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::mem;
use std::sync::Arc;
use std::time::Duration;
use synod_protocols::Time;

/// Memory of each kind up to which a connection ignores the share of its host, in bytes, so that logins and
/// renewals do not wait for large messages.
const ALLOWANCE_BYTES: u64 = 32 << 10;
/// Fraction of a budget that a client may always use for such connections.
const MODEST_FRACTION: u64 = 64;
/// Memory for strangers, as a fraction of that for the others.
const STRANGER_FRACTION: u64 = 8;
/// Fraction of the connections that newcomers keep, however many the others want.
const NEWCOMER_FRACTION: u64 = 16;
/// Fraction of the connections that are closed at once to make room. It bounds the cost of a new connection,
/// because each search visits all of them.
const CLOSED_FRACTION: u64 = 64;
/// Time for which a client may lag before its connection counts as stalled.
pub const PATIENCE: Duration = Duration::from_secs(2);
/// A client lags if it would need more than this time to transfer all that its connection holds.
const TRANSFER_TIME: Duration = Duration::from_secs(10);
/// Minimum time between two searches for stalled connections.
const SEARCH_INTERVAL: Duration = Duration::from_millis(20);

/// Something that connections hold. Each kind of memory has its own budget, because the first can be freed
/// only with the help of the second, the second with that of the third, and the last never.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Resource {
    /// Bytes that have arrived without a reservation: small requests, and the beginnings of large ones.
    Backlog,
    /// Bytes of large requests, until their response.
    Requests,
    /// Bytes of responses and watch events, from before they are built until their client has read them.
    Responses,
    /// Bytes of open streams and their watchers.
    Streams,
    /// Open connections.
    Connections,
}

/// A resource for which connections were closed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Shortage {
    /// The resource.
    pub resource: Resource,
    /// The holder that has lost a connection.
    pub client: Client,
    /// Its amount before.
    pub held: u64,
    /// Amount that all clients share.
    pub capacity: u64,
    /// Time of the decision.
    pub at: Time,
}

/// All connections of one member. Calls for an unknown connection do nothing, and it always has room.
pub struct Ledger {
    memory: u64,
    connections_max: u64,
    needs_logins: bool,
    connections: BTreeMap<ConnectionId, Connection>,
    holders: Holders,
    /// For each resource, the smallest holder that has waited since the last search.
    waiters: [Option<Waiter>; RESOURCES],
    search_at: Time,
    closed: Vec<(ConnectionId, Resource)>,
    shortage: Option<Shortage>,
}

const RESOURCES: usize = 5;
const MEMORY: [Resource; 4] = [Resource::Backlog, Resource::Requests, Resource::Responses, Resource::Streams];

type Amounts = [u64; RESOURCES];

struct Connection {
    host: Host,
    user: Option<Arc<str>>,
    /// True if it was admitted without a user.
    is_trusted: bool,
    has_made_request: bool,
    /// Positions of its holders, from the widest.
    path: [usize; 3],
    /// True while these are still the holders from before its last login, because the new ones have no room.
    awaits_move: bool,
    held: Amounts,
    /// Number of requests in progress and open streams.
    requests: u32,
    /// Number of messages that its client has yet to send or to read.
    transfers: u32,
    /// Time of the last progress of a transfer, or else of the last request's end.
    active_at: Time,
    /// Time by which the transfers were behind then.
    lag: Duration,
    /// Number of its front end's tasks that wait for a turn.
    queued: u32,
    queued_since: Time,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Waiter {
    is_stranger: bool,
    /// The amounts of its client, its host and its connection.
    levels: [u64; 3],
    wanted: u64,
    id: ConnectionId,
}

impl Resource {
    /// Returns this resource's part of a member's memory, in bytes.
    pub fn budget(self, memory: u64) -> u64 {
        match self {
            Resource::Backlog | Resource::Requests => memory / 16,
            Resource::Responses => memory / 4,
            Resource::Streams => memory / 16 * 3,
            Resource::Connections => 0,
        }
    }
}

/// Connections and their clients.
impl Ledger {
    /// Creates the ledger of a member with this much memory in all, in bytes.
    pub fn new(memory: u64, connections_max: u64) -> Ledger {
        Ledger {
            memory,
            connections_max,
            needs_logins: false,
            connections: BTreeMap::new(),
            holders: Holders::new(),
            waiters: [None; RESOURCES],
            search_at: Time::ZERO,
            closed: Vec::new(),
            shortage: None,
        }
    }

    /// Adds a connection, whose id is higher than all before. At the limit, others are closed.
    pub fn open(&mut self, now: Time, id: ConnectionId, host: Host) {
        if self.total(Resource::Connections) >= self.connections_max {
            self.close_surplus(now);
        }
        let connection = Connection {
            host,
            user: None,
            is_trusted: false,
            has_made_request: false,
            path: self.holders.enter(self.needs_logins, Client::Address(host), host),
            awaits_move: false,
            held: Amounts::default(),
            requests: 0,
            transfers: 0,
            active_at: now,
            lag: Duration::ZERO,
            queued: 0,
            queued_since: now,
        };
        self.connections.insert(id, connection);
        self.add(id, Resource::Connections, 1);
    }

    /// Records the end of a connection. Its memory counts until it is freed.
    pub fn close(&mut self, id: ConnectionId) {
        if self.connections.get(&id).is_some_and(Connection::is_open) {
            self.subtract(id, Resource::Connections, 1);
        }
    }

    /// Takes the connections that the host must close, each with the resource that others need.
    pub fn take_closed(&mut self) -> Vec<(ConnectionId, Resource)> {
        mem::take(&mut self.closed)
    }

    /// Returns the last reason to close connections.
    pub fn shortage(&self) -> Option<&Shortage> {
        self.shortage.as_ref()
    }

    /// Makes strangers of the connections without a login, or stops doing so.
    pub fn require_logins(&mut self, are_needed: bool) {
        if mem::replace(&mut self.needs_logins, are_needed) != are_needed {
            for id in Vec::from_iter(self.connections.keys().copied()) {
                self.identify(id, |_| {});
            }
        }
    }

    /// Moves a connection, with all that it holds, to a user whose login was verified. That waits until the
    /// user has room, because new connections could otherwise bring it any amount of the strangers' memory.
    pub fn log_in(&mut self, id: ConnectionId, user: &Arc<str>) {
        self.identify(id, |connection| connection.user = Some(Arc::clone(user)));
    }

    /// Records that the member has admitted a connection without a user, although it requires logins.
    pub fn trust(&mut self, id: ConnectionId) {
        if self.is_stranger(id) {
            self.identify(id, |connection| connection.is_trusted = true);
        }
    }

    /// Returns the user who last logged in on a connection.
    pub fn user(&self, id: ConnectionId) -> Option<Arc<str>> {
        self.connections.get(&id)?.user.clone()
    }

    /// True if a connection needs a login, and has none.
    pub fn is_stranger(&self, id: ConnectionId) -> bool {
        self.connections.get(&id).is_some_and(|it| self.needs_logins && !it.is_admitted())
    }

    /// Returns the account that pays for the work of a connection's front end.
    pub fn account(&self, id: ConnectionId) -> Account {
        self.connections.get(&id).map_or_else(Account::default, |connection| Account {
            share: if connection.is_stranger() { Share::Stranger } else { Share::Ordinary },
            client: connection.client(),
            host: connection.host,
            connection: id,
        })
    }
}

/// Memory.
impl Ledger {
    /// Returns the amount that all connections hold.
    pub fn total(&self, resource: Resource) -> u64 {
        [KNOWN, STRANGERS].map(|at| self.holders.nodes[at].held[resource as usize]).iter().sum()
    }

    /// True if a connection may take `bytes` more. Otherwise it should ask again soon, because that may have
    /// [closed](Ledger::take_closed) others.
    pub fn has_room(&mut self, now: Time, id: ConnectionId, resource: Resource, bytes: u64) -> bool {
        self.retry_move(id);
        let Some(waiter) = self.waiter(id, resource, bytes, 4) else { return true };
        let smallest = &mut self.waiters[resource as usize];
        *smallest = Some(smallest.map_or(waiter, |other| other.min(waiter)));

        if now >= self.search_at {
            // After a pause of the whole member, the connections first get the time to catch up.
            if now.since(mem::replace(&mut self.search_at, now + SEARCH_INTERVAL)) > PATIENCE / 4 {
                return false;
            }
            for resource in MEMORY {
                if let Some(waiter) = self.waiters[resource as usize].take() {
                    self.close_stalled(now, resource, waiter);
                }
            }
        }
        false
    }

    /// True if a connection is far beyond its share. Then the host drops what cannot wait.
    pub fn is_exhausted(&self, id: ConnectionId, resource: Resource, bytes: u64) -> bool {
        // Others wait for the memory of responses, so no client may get all of it.
        self.waiter(id, resource, bytes, if resource == Resource::Responses { 5 } else { 8 }).is_some()
    }

    /// Counts an amount, whatever the limits.
    pub fn add(&mut self, id: ConnectionId, resource: Resource, amount: u64) {
        self.update(id, resource, |held| *held += amount);
    }

    /// Stops counting an amount that was added.
    pub fn subtract(&mut self, id: ConnectionId, resource: Resource, amount: u64) {
        self.update(id, resource, |held| *held -= amount);
        self.retry_move(id);
    }
}

/// Activity.
impl Ledger {
    /// Records the beginning of a request or a stream. Its connection is not idle until it ends.
    pub fn begin_request(&mut self, id: ConnectionId) {
        let Some(connection) = self.connections.get_mut(&id) else { return };
        connection.requests += 1;
        connection.has_made_request = true;
    }

    /// Records the end of a request or a stream.
    pub fn end_request(&mut self, now: Time, id: ConnectionId) {
        let Some(connection) = self.connections.get_mut(&id) else { return };
        connection.requests -= 1;
        if connection.transfers == 0 {
            connection.active_at = now;
        }
    }

    /// Records that the client must read a response, or send a request that has a reservation.
    pub fn begin_transfer(&mut self, now: Time, id: ConnectionId) {
        let Some(connection) = self.connections.get_mut(&id) else { return };
        if connection.transfers == 0 {
            connection.active_at = now;
            connection.lag = Duration::ZERO;
        }
        connection.transfers += 1;
    }

    /// Records that the client has sent or read this many bytes of its transfers.
    pub fn advance(&mut self, now: Time, id: ConnectionId, bytes: u64) {
        let Some(connection) = self.connections.get_mut(&id) else { return };
        let held = connection.held.iter().sum::<u64>() - connection.held[Resource::Streams as usize];
        let earned = TRANSFER_TIME.as_micros() as u64 * bytes.min(held) / held.max(1);
        connection.lag = connection.lag_at(now).min(PATIENCE).saturating_sub(Duration::from_micros(earned));
        connection.active_at = now;
    }

    /// Records the end of a transfer.
    pub fn end_transfer(&mut self, id: ConnectionId) {
        self.connections.entry(id).and_modify(|connection| connection.transfers -= 1);
    }

    /// Records that a task of a connection waits for its turn. Its client does not lag meanwhile.
    pub fn begin_delay(&mut self, now: Time, id: ConnectionId) {
        let Some(connection) = self.connections.get_mut(&id) else { return };
        if connection.queued == 0 {
            connection.queued_since = now;
        }
        connection.queued += 1;
    }

    /// Records that such a task has got its turn.
    pub fn end_delay(&mut self, now: Time, id: ConnectionId) {
        let Some(connection) = self.connections.get_mut(&id) else { return };
        if connection.queued == 1 && connection.transfers > 0 {
            connection.active_at =
                connection.active_at + now.since(connection.queued_since.max(connection.active_at));
        }
        connection.queued -= 1;
    }

    /// Returns the time since which a connection's transfers have made no progress, or `None` if it has none.
    pub fn waits_since(&self, id: ConnectionId) -> Option<Time> {
        self.connections.get(&id).filter(|it| it.transfers > 0).map(|it| it.active_at)
    }
}

impl Ledger {
    /// Returns `None` if the connection may take `bytes` more of so many quarters of the budget.
    fn waiter(&self, id: ConnectionId, resource: Resource, bytes: u64, quarters: u64) -> Option<Waiter> {
        // The responses for a closed connection are dropped, so they need no room.
        let connection = self.connections.get(&id).filter(|it| it.is_open())?;
        let is_stranger = connection.is_stranger();
        let capacity =
            quarters * resource.budget(self.memory) / 4 / if is_stranger { STRANGER_FRACTION } else { 1 };
        // A third always fits into an empty budget, so the size of a message never makes it wait forever.
        let wanted = bytes.min(capacity / 3);

        let all @ [total, levels @ ..] = self.levels(connection, resource);
        let is_small = resource != Resource::Requests && levels[2].saturating_add(bytes) <= ALLOWANCE_BYTES;
        // Even thousands of small connections leave an eighth to other users. Strangers need nothing else.
        let is_modest = levels[0] <= (capacity / MODEST_FRACTION).max(7 * capacity.saturating_sub(total));
        let fits = is_small && (is_modest || is_stranger) || has_room(capacity, &all, wanted);
        (!fits).then_some(Waiter { is_stranger, levels, wanted, id })
    }

    /// Closes stalled connections of holders that are larger than the waiter's.
    ///
    /// The connections of one host share its link. So they give way to each other only if they do not move at
    /// all, and a heavy client on a slow link does not close its own.
    fn close_stalled(&mut self, now: Time, resource: Resource, waiter: Waiter) {
        let Some(own) = self.connections.get(&waiter.id) else { return };
        let mut stalled = Vec::from_iter(self.connections.iter().filter_map(|(&id, other)| {
            let is_rival = id != waiter.id && other.is_open() && other.path[0] == own.path[0];
            if !is_rival || other.transfers == 0 || other.held[resource as usize] == 0 {
                return None;
            }
            let [_, levels @ ..] = self.levels(other, resource);
            let fork = (0..2).find(|at| own.path[at + 1] != other.path[at + 1]);
            let lag = if fork.is_some() { other.lag_at(now) } else { other.silence(now) };
            let fork = fork.unwrap_or(2);
            let gives_way = lag >= PATIENCE && (fork == 2 || levels[fork] > waiter.levels[fork]);
            gives_way.then_some((Reverse(levels), id))
        }));
        stalled.sort_unstable();

        let mut freed = 0;
        for (Reverse(levels), id) in stalled {
            self.evict(now, id, resource);
            freed += levels[2];
            if freed >= waiter.wanted {
                break;
            }
        }
    }

    /// Closes some connections for new ones.
    ///
    /// Newcomers, which have no login or have made no request, give way first: those that have stayed
    /// silent, and then those of the largest host, of which a login in progress is the last. Otherwise the
    /// largest client and host lose their idle connections, and then their newest ones, so that a lasting
    /// overload disturbs only a few clients.
    fn close_surplus(&mut self, now: Time) {
        let open = || self.connections.iter().filter(|(_, it)| it.is_open());
        let newcomers = open().filter(|(_, it)| it.is_newcomer()).count() as u64;
        let of_newcomers = newcomers > self.connections_max / NEWCOMER_FRACTION;

        let candidates = open().filter(|(_, it)| it.is_newcomer() == of_newcomers).map(|(&id, it)| {
            let [_, client, host, _] = self.levels(it, Resource::Connections);
            let is_silent = !it.has_made_request;
            let has_had_time = is_silent && now.since(it.active_at) >= PATIENCE;
            let is_idle = of_newcomers || it.requests + it.transfers == 0;
            (has_had_time, [client, host], is_silent, is_idle.then_some(Reverse((it.active_at, id))), id)
        });
        let mut candidates = Vec::from_iter(candidates.map(Reverse));
        let count = ((self.connections_max / CLOSED_FRACTION).max(1) as usize).min(candidates.len());
        if count < candidates.len() {
            candidates.select_nth_unstable(count);
            candidates.truncate(count);
        }
        candidates.sort_unstable();

        for Reverse((_, [_, at_host], _, _, id)) in candidates {
            // A host that has lost half of its connections may no longer be the largest.
            if 2 * self.levels(&self.connections[&id], Resource::Connections)[2] > at_host {
                self.evict(now, id, Resource::Connections);
            }
        }
    }

    fn evict(&mut self, now: Time, id: ConnectionId, resource: Resource) {
        let connection = &self.connections[&id];
        if self.closed.is_empty() {
            let held = self.levels(connection, resource)[1];
            let is_count = resource == Resource::Connections;
            let capacity = if is_count { self.connections_max } else { resource.budget(self.memory) };
            self.shortage = Some(Shortage { resource, client: connection.client(), held, capacity, at: now });
        }
        self.closed.push((id, resource));
        self.close(id);
    }

    fn levels(&self, connection: &Connection, resource: Resource) -> [u64; 4] {
        let [all, client, host] = connection.path.map(|at| self.holders.nodes[at].held[resource as usize]);
        [all, client, host, connection.held[resource as usize]]
    }

    fn update(&mut self, id: ConnectionId, resource: Resource, change: impl Fn(&mut u64)) {
        let Some(connection) = self.connections.get_mut(&id) else { return };
        change(&mut connection.held[resource as usize]);
        for at in connection.path {
            change(&mut self.holders.nodes[at].held[resource as usize]);
        }
        if connection.held == Amounts::default() {
            self.holders.leave(connection.path);
            self.connections.remove(&id);
        }
    }

    fn retry_move(&mut self, id: ConnectionId) {
        if self.connections.get(&id).is_some_and(|connection| connection.awaits_move) {
            self.identify(id, |_| {});
        }
    }

    fn identify(&mut self, id: ConnectionId, change: impl FnOnce(&mut Connection)) {
        let Some(connection) = self.connections.get_mut(&id) else { return };
        change(connection);
        let is_stranger = self.needs_logins && !connection.is_admitted();
        let path = self.holders.enter(is_stranger, connection.client(), connection.host);
        let fits = |resource: Resource| {
            let capacity = resource.budget(self.memory);
            let own = connection.held[resource as usize];
            let levels = path.map(|at| self.holders.nodes[at].held[resource as usize]);
            own <= ALLOWANCE_BYTES || has_room(capacity, &levels, own.min(capacity / 3))
        };
        connection.awaits_move = !is_stranger && path != connection.path && !MEMORY.into_iter().all(fits);
        if connection.awaits_move {
            return self.holders.leave(path);
        }

        let before = mem::replace(&mut connection.path, path);
        for (from, to) in before.into_iter().zip(path) {
            for (resource, amount) in connection.held.into_iter().enumerate() {
                self.holders.nodes[from].held[resource] -= amount;
                self.holders.nodes[to].held[resource] += amount;
            }
        }
        self.holders.leave(before);
    }
}

impl Connection {
    fn client(&self) -> Client {
        self.user.clone().map_or(Client::Address(self.host), Client::User)
    }

    fn is_open(&self) -> bool {
        self.held[Resource::Connections as usize] > 0
    }

    fn is_admitted(&self) -> bool {
        self.user.is_some() || self.is_trusted
    }

    /// True if it uses the strangers' share.
    fn is_stranger(&self) -> bool {
        self.path[0] == STRANGERS
    }

    fn is_newcomer(&self) -> bool {
        self.is_stranger() && !self.is_admitted() || !self.has_made_request
    }

    fn lag_at(&self, now: Time) -> Duration {
        self.lag + self.silence(now)
    }

    /// Returns the time without progress for which the client is to blame.
    fn silence(&self, now: Time) -> Duration {
        if self.queued > 0 { self.queued_since } else { now }.since(self.active_at)
    }
}

const KNOWN: usize = 0;
const STRANGERS: usize = 1;

/// The holders above the connections. A connection refers to them by position, because each request changes
/// their amounts several times.
struct Holders {
    nodes: Vec<Holder>,
    unused: Vec<usize>,
    positions: BTreeMap<HolderName, usize>,
}

/// The position of a holder's parent, and its name there.
type HolderName = (usize, Client);

#[derive(Default)]
struct Holder {
    name: HolderName,
    connections: usize,
    held: Amounts,
}

impl Holders {
    fn new() -> Holders {
        let nodes = vec![Holder::default(), Holder::default()];
        Holders { nodes, unused: Vec::new(), positions: BTreeMap::new() }
    }

    /// Returns the path for a connection, which must leave it later.
    fn enter(&mut self, is_stranger: bool, client: Client, host: Host) -> [usize; 3] {
        let all = if is_stranger { STRANGERS } else { KNOWN };
        let client = self.child((all, client));
        [all, client, self.child((client, Client::Address(host)))]
    }

    fn leave(&mut self, [_, path @ ..]: [usize; 3]) {
        for at in path {
            self.nodes[at].connections -= 1;
            if self.nodes[at].connections == 0 {
                self.positions.remove(&mem::take(&mut self.nodes[at]).name);
                self.unused.push(at);
            }
        }
    }

    fn child(&mut self, name: HolderName) -> usize {
        let at = *self.positions.entry(name).or_insert_with_key(|name| {
            let at = self.unused.pop().unwrap_or(self.nodes.len());
            self.nodes.resize_with(self.nodes.len().max(at + 1), Holder::default);
            self.nodes[at].name = name.clone();
            at
        });
        self.nodes[at].connections += 1;
        at
    }
}

#[cfg(test)]
mod tests;
