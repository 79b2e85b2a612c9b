//! Counts the memory that clients hold, on all threads. [`Usage`] decides who may take more.
//!
//! Only bytes that have arrived are charged. So a client's share can be full of incomplete requests that all
//! wait for memory. To break that deadlock, a few requests at a time get an *overdraft*, and may be
//! completed.

use super::Counter;
use bytes::Bytes;
use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;
use synod_etcd::{Code, Refusal};
use synod_protocols::Time;
use synod_runtime::task::lock;
use synod_service::member::Limit;
use synod_service::member::sharing::{LOGIN_TIMEOUT, Pool, Usage};
use tokio::time::sleep;

/// Estimated memory of a call in the front end and the member, without its headers and its message, in bytes.
pub(crate) const CALL_BYTES: usize = 2 << 10;
/// Interval at which a task that waits for memory checks again.
pub(super) const ROOM_PAUSE: Duration = Duration::from_millis(10);
/// Estimated memory of a queued response besides its content, in bytes.
const RESPONSE_BYTES: usize = 512;
/// Maximum number of overdrafts of all clients.
const OVERDRAFTS_MAX: usize = 16;
/// The same for one client, and for all strangers together.
const CLIENT_OVERDRAFTS_MAX: usize = 4;

/// The memory of all clients.
#[derive(Default)]
pub(crate) struct Budget {
    /// Memory of the whole member, in bytes.
    memory: usize,
    needs_logins: AtomicBool,
    known: Holder,
    strangers: Holder,
    users: Mutex<HashMap<Arc<str>, Weak<Holder>>>,
}

/// The memory of a connection, of a client, or of all clients.
#[derive(Default)]
pub(super) struct Holder {
    bytes: [Counter; Pool::COUNT],
    overdrafts: Counter,
    /// End of the latest pause of the client's connections.
    pub paused_until: Mutex<Time>,
    /// Held while a read that had no room is repeated.
    pub rereads: tokio::sync::Mutex<()>,
    /// Held during a long decompression, so that the client's share does not fill with unfinished ones.
    pub decompression: tokio::sync::Mutex<()>,
}

/// The memory of one connection.
pub(crate) struct Account {
    budget: Arc<Budget>,
    own: Holder,
    identity: Mutex<Identity>,
    /// Number of responses that the client has not read.
    unread: Counter,
    /// Grows when the client reads.
    progress: Counter,
}

struct Identity {
    user: Option<Arc<str>>,
    client: Arc<Holder>,
    is_known: bool,
}

/// Bytes that count until this value is dropped.
pub(crate) struct Charge {
    account: Arc<Account>,
    payer: Payer,
    pool: Pool,
    bytes: usize,
    overdraft: Option<Payer>,
}

/// A connection's client at the time of a charge.
struct Payer {
    client: Arc<Holder>,
    is_stranger: bool,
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
    pub(super) fn new(memory: usize) -> Arc<Budget> {
        Arc::new(Budget { memory, ..Budget::default() })
    }

    /// Returns the used and the available size of some pools, in bytes.
    pub(crate) fn usage(&self, pools: &[Pool]) -> (usize, usize) {
        let used = pools.iter().map(|pool| self.known.of(*pool).get() + self.strangers.of(*pool).get());
        (used.sum(), pools.iter().map(|pool| pool.budget(self.memory, false)).sum())
    }

    /// Makes strangers of the connections without a login, or stops doing so.
    pub(crate) fn require_logins(&self, are_needed: bool) {
        self.needs_logins.store(are_needed, Relaxed);
    }

    fn total(&self, payer: &Payer) -> &Holder {
        if payer.is_stranger { &self.strangers } else { &self.known }
    }
}

impl Holder {
    fn of(&self, pool: Pool) -> &Counter {
        &self.bytes[pool as usize]
    }
}

impl Account {
    pub(super) fn new(budget: &Arc<Budget>, address: &Arc<Holder>) -> Arc<Account> {
        Arc::new(Account {
            budget: Arc::clone(budget),
            own: Holder::default(),
            identity: Mutex::new(Identity { user: None, client: Arc::clone(address), is_known: false }),
            unread: Counter::default(),
            progress: Counter::default(),
        })
    }

    /// Charges a user from now on.
    pub(crate) fn log_in(&self, user: &Arc<str>) {
        let mut users = lock(&self.budget.users);
        let client = users.get(user).and_then(Weak::upgrade).unwrap_or_else(|| {
            let new = Arc::default();
            users.retain(|_, holder| holder.strong_count() > 0);
            users.insert(Arc::clone(user), Arc::downgrade(&new));
            new
        });
        *lock(&self.identity) = Identity { user: Some(Arc::clone(user)), client, is_known: true };
    }

    /// Records that the member has admitted the connection without a user, although it requires logins.
    pub(crate) fn trust(&self) {
        lock(&self.identity).is_known |= self.budget.needs_logins.load(Relaxed);
    }

    pub(super) fn client(&self) -> Arc<Holder> {
        self.payer().client
    }

    pub(crate) fn user(&self) -> Option<Arc<str>> {
        lock(&self.identity).user.clone()
    }

    /// True if the connection needs a login, and has none.
    pub(crate) fn is_stranger(&self) -> bool {
        self.budget.needs_logins.load(Relaxed) && !lock(&self.identity).is_known
    }

    /// Returns the time within which the rest of a request must arrive.
    pub(super) fn upload_timeout(&self, response_timeout: Duration) -> Duration {
        if self.is_stranger() { response_timeout.min(LOGIN_TIMEOUT) } else { response_timeout }
    }

    /// True if the connection may take `bytes` more. Otherwise it should wait.
    pub(crate) fn has_room(&self, pool: Pool, bytes: usize) -> bool {
        let (usage, budget) = self.usage(pool);
        usage.has_room(budget, bytes)
    }

    /// True if even twice the budget would not suffice. Then the member drops what cannot wait.
    pub(crate) fn is_exhausted(&self, pool: Pool, bytes: usize) -> bool {
        let (usage, budget) = self.usage(pool);
        !usage.has_room(budget.saturating_mul(2), bytes)
    }

    /// Waits until the connection [has room](Account::has_room).
    pub(crate) async fn room(&self, pool: Pool, bytes: usize) {
        while !self.has_room(pool, bytes) {
            sleep(ROOM_PAUSE).await;
        }
    }

    /// Counts bytes, whatever the limits.
    pub(crate) fn charge(self: &Arc<Self>, pool: Pool, bytes: usize) -> Charge {
        let charge = Charge { account: Arc::clone(self), payer: self.payer(), pool, bytes, overdraft: None };
        charge.count(Counter::add);
        charge
    }

    /// Counts a response until the connection has sent all of it, whatever the limits.
    pub(crate) fn unread(self: &Arc<Self>, pool: Pool, response: Bytes) -> Bytes {
        self.unread.add(1);
        Bytes::from_owner(Unread { charge: self.charge(pool, RESPONSE_BYTES + response.len()), response })
    }

    /// Records that the client has read something.
    pub(super) fn advance(&self) {
        self.progress.add(1);
    }

    /// Returns a number that stays the same while the client reads nothing, or `None` if nothing is unread.
    pub(super) fn progress(&self) -> Option<usize> {
        (self.unread.get() > 0).then(|| self.progress.get())
    }

    fn payer(&self) -> Payer {
        let identity = lock(&self.identity);
        let is_stranger = !identity.is_known && self.budget.needs_logins.load(Relaxed);
        Payer { client: Arc::clone(&identity.client), is_stranger }
    }

    fn usage(&self, pool: Pool) -> (Usage, usize) {
        let payer = self.payer();
        let [total, client, connection] = self.counters(&payer, pool).map(Counter::get);
        (Usage { total, client, connection }, pool.budget(self.budget.memory, payer.is_stranger))
    }

    fn counters<'a>(&'a self, payer: &'a Payer, pool: Pool) -> [&'a Counter; 3] {
        [self.budget.total(payer), &*payer.client, &self.own].map(|holder| holder.of(pool))
    }
}

impl Charge {
    pub(crate) fn account(&self) -> &Arc<Account> {
        &self.account
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Changes the size, and moves the charge to the connection's current client. Shrinking ends an
    /// overdraft.
    pub(crate) fn set(&mut self, bytes: usize) {
        if bytes < self.bytes {
            self.end_overdraft();
        }
        if bytes != self.bytes {
            self.count(Counter::subtract);
            self.payer = self.account.payer();
            self.bytes = bytes;
            self.count(Counter::add);
        }
    }

    /// True if a request may grow by `bytes`, because there is room or it has got an overdraft.
    pub(crate) fn may_grow(&mut self, bytes: usize) -> bool {
        self.overdraft.is_some() || self.account.has_room(self.pool, bytes) || self.begin_overdraft(0)
    }

    /// Waits until the request [may grow](Charge::may_grow).
    pub(crate) async fn room(&mut self, bytes: usize) {
        while !self.may_grow(bytes) {
            sleep(ROOM_PAUSE).await;
        }
    }

    /// Waits until a complete request may be decompressed. An overdraft is reserved for that, because the
    /// requests in the queue behind it may hold all others.
    pub(super) async fn room_to_decompress(&mut self, bytes: usize) {
        while !(self.may_grow(bytes) || self.begin_overdraft(1)) {
            sleep(ROOM_PAUSE).await;
        }
    }

    /// True if the request must be dropped, because its client has sent it without waiting.
    pub(super) fn is_excessive(&self) -> bool {
        self.overdraft.is_none() && self.account.is_exhausted(self.pool, 0)
    }

    fn count(&self, change: impl Fn(&Counter, usize)) {
        self.account.counters(&self.payer, self.pool).into_iter().for_each(|it| change(it, self.bytes));
    }

    /// `reserved` is the number of overdrafts that it may take beyond the limits.
    fn begin_overdraft(&mut self, reserved: usize) -> bool {
        let payer = self.account.payer();
        let total_max = if payer.is_stranger { CLIENT_OVERDRAFTS_MAX } else { OVERDRAFTS_MAX };
        if !payer.client.overdrafts.increment_below(CLIENT_OVERDRAFTS_MAX + reserved) {
            return false;
        }
        if !self.account.budget.total(&payer).overdrafts.increment_below(total_max + reserved) {
            payer.client.overdrafts.subtract(1);
            return false;
        }
        self.overdraft = Some(payer);
        true
    }

    fn end_overdraft(&mut self) {
        if let Some(payer) = self.overdraft.take() {
            payer.client.overdrafts.subtract(1);
            self.account.budget.total(&payer).overdrafts.subtract(1);
        }
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.count(Counter::subtract);
        self.end_overdraft();
    }
}

impl AsRef<[u8]> for Unread {
    fn as_ref(&self) -> &[u8] {
        &self.response
    }
}

impl Drop for Unread {
    fn drop(&mut self) {
        self.charge.account.unread.subtract(1);
        self.charge.account.advance();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;

    const MIB: usize = 1 << 20;

    /// Returns connections from different addresses, with 16 MiB for their requests.
    fn accounts<const N: usize>() -> [Arc<Account>; N] {
        let budget = Budget::new(256 * MIB);
        budget.require_logins(true);
        [(); N].map(|()| Account::new(&budget, &Arc::default()))
    }

    #[test]
    fn a_user_has_one_share_at_all_addresses_and_strangers_take_nothing_from_it() {
        let [ann, also_ann, bob, stranger, newcomer] = accounts();
        for (account, user) in [(&ann, "ann"), (&also_ann, "ann"), (&bob, "bob")] {
            account.log_in(&user.into());
        }
        let _held = [ann.charge(Pool::Requests, 12 * MIB), stranger.charge(Pool::Requests, 100 * MIB)];
        assert_eq!(
            [&also_ann, &bob, &newcomer].map(|it| it.has_room(Pool::Requests, MIB)),
            [false, true, false]
        );
        assert!(newcomer.has_room(Pool::Requests, CALL_BYTES), "it can still log in");
    }

    #[test]
    fn a_few_incomplete_requests_can_always_be_completed() {
        let [account] = accounts();
        let mut requests = Vec::from_iter((0..20).map(|_| account.charge(Pool::Requests, MIB)));
        for _ in 0..2 {
            assert_eq!(requests.extract_if(.., |it| it.may_grow(1)).collect::<Vec<_>>().len(), 4);
        }
        drop(requests);
        assert_eq!(account.budget.usage(&[Pool::Requests]).0, 0);
    }

    #[tokio::test]
    async fn a_decompression_does_not_wait_for_the_overdrafts_of_uploads() {
        let [account] = accounts();
        let mut requests = Vec::from_iter((0..20).map(|_| account.charge(Pool::Requests, MIB)));
        let _uploads = Vec::from_iter(requests.extract_if(.., |it| it.may_grow(1)));

        assert!(requests[0].room_to_decompress(MIB).now_or_never().is_some());
        assert!(requests[1].room_to_decompress(MIB).now_or_never().is_none());
    }

    #[test]
    fn a_response_counts_until_its_last_part_is_sent() {
        let [account] = accounts();
        let rest = account.unread(Pool::Responses, vec![0; 1_000].into()).slice(900..);
        assert!(account.progress().is_some() && account.budget.usage(&[Pool::Responses]).0 > 1_000);
        drop(rest);
        assert!(account.progress().is_none() && account.budget.usage(&[Pool::Responses]).0 == 0);
    }
}
