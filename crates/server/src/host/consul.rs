//! The part of Consul's front end that the hooks of the runtime reach.

use std::cell::{Cell, OnceCell, RefCell};
use std::sync::{Arc, OnceLock};
use std::time::Instant;
use synod_consul::api::Site;
use synod_consul::{Changes, Waiters};
use synod_runtime::runtime::Stop;
use tokio::sync::{Mutex, Notify, RwLock, oneshot};

/// State that all of a member's requests to Consul's API share.
#[derive(Default)]
pub(crate) struct ConsulState {
    pub(crate) site: OnceCell<Site>,
    /// Blocking queries. Dropping a sender wakes its query.
    pub(crate) waiters: RefCell<Waiters<oneshot::Sender<()>>>,
    /// Queue of the reads that may be long, so that the event loop runs between two of them.
    pub(crate) long_reads: Mutex<()>,
    /// Shared by the large results that other threads encode. Long reads wait for them, which bounds memory.
    pub(crate) large_results: RwLock<()>,
    /// Time since which no leader is known.
    pub(crate) leader_lost_at: Cell<Option<Instant>>,
    /// Notified when a leader becomes known.
    pub(crate) elected: Notify,
    pub(crate) stop: Arc<OnceLock<Stop>>,
    pub(crate) requests: Cell<u64>,
    pub(crate) failures: Cell<u64>,
    pub(crate) dns_queries: Cell<u64>,
    pub(crate) probes: Cell<u64>,
}

impl ConsulState {
    /// Wakes all queries when the leader is lost. Unless they allow stale results, they then need a new one.
    pub(super) fn on_leader(&self, is_known: bool) {
        if is_known {
            self.leader_lost_at.set(None);
            self.elected.notify_waiters();
        } else if self.leader_lost_at.get().is_none() {
            self.leader_lost_at.set(Some(Instant::now()));
            self.wake(Changes::everything());
        }
    }

    pub(crate) fn wake(&self, changes: Changes) {
        self.waiters.borrow_mut().wake(changes);
    }
}
