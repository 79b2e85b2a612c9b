//! The connections of a member, and the memory that each of them holds.
//!
//! The host counts here, because it has the sockets and the bytes. The ledger decides who must wait, and
//! which connections the host must close. Each amount counts on four levels: for all strangers or all others,
//! for the [`Client`], for the client's [`Host`], and for the connection.
//!
//! Memory is reserved before it is used, by the [rule](super::has_room) of all shared amounts. That leaves
//! room for a modest client, but less with each greedy one. So while somebody waits, larger holders lose
//! their stalled connections.

mod holders;
mod stalls;
mod surplus;
mod tab;
#[cfg(test)]
mod tests;

pub use stalls::PATIENCE;
pub use tab::{Change, Tab};

use super::{Account, Client, Host, RecentHosts, Share, has_room};
use crate::member::ConnectionId;
use holders::{Holders, KNOWN, STRANGERS};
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
    /// The user who has last logged in from each host.
    returning: RecentHosts<Arc<str>>,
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
            returning: RecentHosts::default(),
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
        let Some(connection) = self.connections.get(&id) else { return };
        self.returning.insert(connection.host, Arc::clone(user));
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
    ///
    /// Many clients open a connection for each request. So before its login, a connection counts for the last
    /// user of its host, in a share that other strangers cannot use up.
    pub fn account(&self, id: ConnectionId) -> Account {
        let Some(connection) = self.connections.get(&id) else { return Account::default() };
        let (share, client) = if !connection.is_stranger() {
            (Share::Ordinary, connection.client())
        } else if let Some(user) = self.returning.get(connection.host).filter(|_| connection.user.is_none()) {
            (Share::Returning, Client::User(Arc::clone(user)))
        } else {
            (Share::Stranger, connection.client())
        };
        Account { share, client, host: connection.host, connection: id }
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
        if !self.connections[&id].is_open() {
            return false;
        }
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

impl Ledger {
    /// Returns `None` if the connection may take `bytes` more of so many quarters of the budget.
    fn waiter(&self, id: ConnectionId, resource: Resource, bytes: u64, quarters: u64) -> Option<Waiter> {
        // A closed connection waits too, because its calls run until they learn of that.
        let connection = self.connections.get(&id)?;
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
}
