//! The [`Ledger`] of connections and memory, for all threads. The ledger decides, and this module counts,
//! waits and closes.
//!
//! A gRPC connection counts on a [`Tab`] of its own, and settles that after each poll of its task. So its
//! small requests do not take the ledger's lock.

use super::Counter;
use super::limit_counts::LimitCounts;
use bytes::Bytes;
use std::collections::HashMap;
use std::mem;
use std::sync::{Arc, Mutex};
use std::task::{Context, Waker};
use std::time::Duration;
use synod_etcd::{Code, Refusal};
use synod_runtime::os::clock;
use synod_runtime::task::lock;
use synod_service::member::sharing::{Change, Host, LOGIN_TIMEOUT, Ledger, Resource, Tab};
use synod_service::member::{ConnectionId, Limit};
use tokio::sync::Notify;
use tokio::time::sleep;

/// Estimated memory of a call in the front end and the member, without its headers and its message, in bytes.
pub(crate) const CALL_BYTES: usize = 2 << 10;
/// Estimated memory of a watcher of etcd, in bytes.
pub(crate) const WATCHER_BYTES: usize = 512;
/// Interval at which a task that waits for memory checks again.
pub(crate) const ROOM_PAUSE: Duration = Duration::from_millis(10);
/// Size of the pieces in which a large response is sent, in bytes. Each shows that the client has read the
/// previous one.
pub(crate) const PIECE_BYTES: usize = 64 << 10;
/// Estimated memory of a queued response besides its content, in bytes.
const RESPONSE_BYTES: usize = 512;

/// The connections and the memory of all clients.
pub(crate) struct Budget {
    state: Mutex<State>,
    /// Number of connections that were closed for newer ones.
    pub closed: Counter,
    limits: Arc<LimitCounts>,
}

struct State {
    ledger: Ledger,
    last: u64,
    /// The signals that close the open connections.
    signals: HashMap<ConnectionId, Arc<Notify>>,
}

/// One connection's entry in the ledger.
#[derive(Clone)]
pub(crate) struct Account(Arc<Entry>);

struct Entry {
    budget: Arc<Budget>,
    id: ConnectionId,
    /// Only the connection's own thread takes this lock often. It is taken before the ledger's.
    local: Mutex<Option<Local>>,
}

/// The state of a connection with a tab.
#[derive(Default)]
struct Local {
    tab: Tab,
    /// The task that drives the connection, and settles the tab.
    driver: Option<Waker>,
    /// True if that task runs or was woken.
    will_settle: bool,
    /// The connection's user, once it was looked up in the current poll.
    user: Option<Option<Arc<str>>>,
}

/// Settles and closes a tab when it is dropped.
pub(super) struct OpenTab<'a>(&'a Account);

/// Bytes that count until this value is dropped.
pub(crate) struct Charge {
    account: Account,
    resource: Resource,
    bytes: usize,
    /// True while the client has yet to send or to read them.
    is_in_transfer: bool,
}

/// A response that counts until all of its parts are dropped.
struct Unread {
    response: Bytes,
    charge: Charge,
}

/// Returns the refusal for a client that holds too much in these things.
pub(crate) fn out_of_memory(things: &str) -> Refusal {
    let why = format!("this client's {things} exceed its share of the member's memory: use fewer at a time");
    Limit::Memory.refusal(Code::ResourceExhausted, format!("{}\n{why}", Refusal::BUSY))
}

impl Budget {
    pub(super) fn new(ledger: Ledger, limits: Arc<LimitCounts>) -> Arc<Budget> {
        let state = Mutex::new(State { ledger, last: 0, signals: HashMap::new() });
        Arc::new(Budget { state, closed: Counter::default(), limits })
    }

    /// Adds a connection. `signal` is notified when it must close.
    pub(super) fn open(self: &Arc<Self>, host: Host, signal: &Arc<Notify>) -> Account {
        let id = {
            let state = &mut *lock(&self.state);
            state.last += 1;
            let id = ConnectionId(state.last);
            state.signals.insert(id, Arc::clone(signal));
            state.ledger.open(clock::now(), id, host);
            id
        };
        self.with(|_| self.account(id))
    }

    pub(crate) fn account(self: &Arc<Self>, id: ConnectionId) -> Account {
        Account(Arc::new(Entry { budget: Arc::clone(self), id, local: Mutex::default() }))
    }

    /// Uses the ledger, and closes the connections that it has given up.
    pub(crate) fn with<T>(&self, action: impl FnOnce(&mut Ledger) -> T) -> T {
        let state = &mut *lock(&self.state);
        let result = action(&mut state.ledger);
        for (id, resource) in state.ledger.take_closed() {
            state.signals.remove(&id).inspect(|signal| signal.notify_one());
            if resource == Resource::Connections {
                self.closed.add(1);
                self.limits.count(Limit::Connections.name(), "a connection was closed for a new one");
            } else {
                self.limits.count(Limit::Memory.name(), "a stalled connection was closed for a waiting one");
            }
        }
        result
    }
}

impl Account {
    pub(crate) fn id(&self) -> ConnectionId {
        self.0.id
    }

    /// Charges a user from now on.
    pub(crate) fn log_in(&self, user: &Arc<str>) {
        self.with(|ledger, id| ledger.log_in(id, user));
    }

    /// Records that the member has admitted the connection without a user, although it requires logins.
    pub(crate) fn trust(&self) {
        self.with(Ledger::trust);
    }

    pub(crate) fn user(&self) -> Option<Arc<str>> {
        let look_up = || self.with(|ledger, id| ledger.user(id));
        match &mut *lock(&self.0.local) {
            Some(local) => local.user.get_or_insert_with(look_up).clone(),
            None => look_up(),
        }
    }

    /// True if the connection needs a login, and has none.
    pub(crate) fn is_stranger(&self) -> bool {
        self.with(|ledger, id| ledger.is_stranger(id))
    }

    /// Returns the time within which the rest of a request must arrive.
    pub(super) fn upload_timeout(&self, response_timeout: Duration) -> Duration {
        if self.is_stranger() { response_timeout.min(LOGIN_TIMEOUT) } else { response_timeout }
    }

    /// True if the connection may take `bytes` more. Otherwise it should wait.
    pub(crate) fn has_room(&self, resource: Resource, bytes: usize) -> bool {
        self.has_borrowed(resource, bytes)
            || self.with(|ledger, id| ledger.has_room(clock::now(), id, resource, bytes as u64))
    }

    /// True if the connection is within its share of each of these resources.
    pub(super) fn has_room_in_all(&self, resources: [Resource; 3]) -> bool {
        let now = clock::now();
        self.with(|ledger, id| resources.into_iter().all(|resource| ledger.has_room(now, id, resource, 0)))
    }

    /// True if the connection is far beyond its share. Then the member drops what cannot wait.
    pub(crate) fn is_exhausted(&self, resource: Resource, bytes: usize) -> bool {
        !self.has_borrowed(resource, bytes)
            && self.with(|ledger, id| ledger.is_exhausted(id, resource, bytes as u64))
    }

    /// Counts bytes if the connection [has room](Account::has_room) for them.
    pub(crate) fn try_reserve(&self, resource: Resource, bytes: usize) -> Option<Charge> {
        let has_room = self.with(|ledger, id| {
            let has_room = ledger.has_room(clock::now(), id, resource, bytes as u64);
            ledger.add(id, resource, if has_room { bytes as u64 } else { 0 });
            has_room
        });
        has_room.then(|| Charge { account: self.clone(), resource, bytes, is_in_transfer: false })
    }

    /// Waits until the connection has room for some bytes, and counts them.
    pub(crate) async fn reserve(&self, resource: Resource, bytes: usize) -> Charge {
        loop {
            match self.try_reserve(resource, bytes) {
                Some(charge) => return charge,
                None => sleep(ROOM_PAUSE).await,
            }
        }
    }

    /// Counts bytes, whatever the limits.
    pub(crate) fn charge(&self, resource: Resource, bytes: usize) -> Charge {
        let mut charge = Charge { account: self.clone(), resource, bytes: 0, is_in_transfer: false };
        charge.set(bytes);
        charge
    }

    /// Counts a response until the connection has sent all of it, whatever the limits.
    pub(crate) fn unread(&self, resource: Resource, response: Bytes) -> Bytes {
        let charge = self.charge(resource, RESPONSE_BYTES + response.len()).in_transfer();
        Bytes::from_owner(Unread { charge, response })
    }

    /// Records that the client has sent or read this many bytes.
    pub(crate) fn advance(&self, bytes: usize) {
        self.record(Change::Advance(bytes as u64));
    }

    pub(super) fn close(&self) {
        let state = &mut *lock(&self.0.budget.state);
        state.signals.remove(&self.0.id);
        state.ledger.close(self.0.id);
    }

    pub(super) fn with<T>(&self, action: impl FnOnce(&mut Ledger, ConnectionId) -> T) -> T {
        self.0.budget.with(|ledger| action(ledger, self.0.id))
    }
}

/// The tab.
impl Account {
    /// Lets the connection count locally. Its task must then report each poll.
    pub(super) fn open_tab(&self) -> OpenTab<'_> {
        *lock(&self.0.local) = Some(Local::default());
        OpenTab(self)
    }

    pub(super) fn begin_poll(&self, cx: &Context<'_>) {
        if let Some(local) = &mut *lock(&self.0.local) {
            local.driver.get_or_insert_with(|| cx.waker().clone()).clone_from(cx.waker());
            local.will_settle = true;
            local.user = None;
        }
    }

    pub(super) fn end_poll(&self) {
        if let Some(local) = &mut *lock(&self.0.local) {
            local.will_settle = false;
            self.settle(&mut local.tab);
        }
    }

    /// Wakes the connection's task, so that it measures how long the client reads nothing.
    pub(super) fn wake_driver(&self) {
        lock(&self.0.local).iter_mut().for_each(Local::wake_driver);
    }

    /// Counts a change on the tab if there is one, and otherwise in the ledger.
    pub(super) fn record(&self, change: Change) {
        let mut local = lock(&self.0.local);
        let Some(local) = &mut *local else {
            return self.with(|ledger, id| ledger.record(clock::now(), id, change));
        };
        if !local.tab.try_record(change) {
            self.with(|ledger, id| ledger.record_on(clock::now(), id, &mut local.tab, change));
        }
        local.wake_driver();
    }

    fn has_borrowed(&self, resource: Resource, bytes: usize) -> bool {
        lock(&self.0.local).as_ref().is_some_and(|local| local.tab.covers(resource, bytes as u64))
    }

    fn settle(&self, tab: &mut Tab) {
        if !tab.is_empty() {
            self.with(|ledger, id| ledger.settle(clock::now(), id, tab));
        }
    }
}

impl Local {
    fn wake_driver(&mut self) {
        if !mem::replace(&mut self.will_settle, true) {
            self.driver.iter().for_each(Waker::wake_by_ref);
        }
    }
}

impl Drop for OpenTab<'_> {
    fn drop(&mut self) {
        let mut local = lock(&self.0.0.local);
        local.take().iter_mut().for_each(|local| self.0.settle(&mut local.tab));
    }
}

impl Charge {
    pub(crate) fn account(&self) -> &Account {
        &self.account
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Changes the size, whatever the limits.
    pub(crate) fn set(&mut self, bytes: usize) {
        let before = mem::replace(&mut self.bytes, bytes);
        if bytes > before {
            self.account.record(Change::Add(self.resource, (bytes - before) as u64));
        } else if bytes < before {
            self.account.record(Change::Subtract(self.resource, (before - bytes) as u64));
        }
    }

    /// Records that the client has yet to send or to read these bytes. It stalls unless it
    /// [advances](Account::advance).
    pub(crate) fn in_transfer(mut self) -> Charge {
        self.is_in_transfer = true;
        self.account.record(Change::BeginTransfer);
        self
    }

    /// Records that the bytes have arrived.
    pub(crate) fn end_transfer(&mut self) {
        if mem::take(&mut self.is_in_transfer) {
            self.account.record(Change::EndTransfer);
        }
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.end_transfer();
        self.set(0);
    }
}

impl AsRef<[u8]> for Unread {
    fn as_ref(&self) -> &[u8] {
        &self.response
    }
}

impl Drop for Unread {
    fn drop(&mut self) {
        // The other pieces of a large response have counted already.
        self.charge.account.advance(self.charge.bytes.min(PIECE_BYTES));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Config;
    use crate::net::Clients;

    #[test]
    fn a_response_counts_until_its_last_part_is_sent() {
        let clients = Clients::new(&Config::default());
        let open = clients.admit([192, 0, 2, 1].into());
        let account = &open.client().memory;
        let state = || account.with(|ledger, id| (ledger.total(Resource::Responses), ledger.waits_since(id)));

        let rest = account.unread(Resource::Responses, vec![0; 1_000].into()).slice(900..);
        assert!(matches!(state(), (1_000.., Some(_))));
        drop(rest);
        assert_eq!(state(), (0, None));
    }
}
