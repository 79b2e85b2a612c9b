//! Observation of a replica: its role, its applied commands and its metrics.

use crate::{RequestId, StateMachine, Version};
use bytes::Bytes;
use std::fmt;
use std::marker::PhantomData;
use std::time::Duration;
use synod_protocols::NodeId;
use synod_protocols::log::{Epoch, Index, Role};
use synod_state_machine::open_entry;
use tokio::sync::broadcast::error::RecvError;
use tokio::sync::{broadcast, watch};

/// Role of a replica, and its current leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Status {
    /// Role of the replica.
    pub role: Role,
    /// Term, or the protocol's equivalent.
    pub term: Epoch,
    /// The known leader, which may be this replica.
    pub leader: Option<NodeId>,
}

/// Receives changes of a replica's role and leader. If several changes follow quickly, only the last may be
/// seen.
#[derive(Clone, Debug)]
pub struct Watch(pub(crate) watch::Receiver<Status>);

impl Watch {
    /// Waits for the next change. Returns `None` once the replica has stopped.
    pub async fn changed(&mut self) -> Option<Status> {
        self.0.changed().await.ok()?;
        Some(*self.0.borrow_and_update())
    }

    /// Blocks this thread until `is` returns true, which may already be the case. Returns `None` after the
    /// time `at_most`, or if the replica has stopped.
    ///
    /// # Panics
    /// Panics inside an asynchronous runtime. Use [`Watch::changed`] there.
    pub fn wait(&mut self, at_most: Duration, is: impl FnMut(&Status) -> bool) -> Option<Status> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().ok()?;
        runtime.block_on(async {
            let reached = tokio::time::timeout(at_most, self.0.wait_for(is)).await;
            reached.ok()?.ok().map(|status| *status)
        })
    }
}

/// An event of a [`Subscription`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Event<C> {
    /// The replica has applied a command. Repetitions of a request id are not reported.
    Applied {
        /// Position in the log. It increases, with gaps for entries that are not commands.
        index: Index,
        /// Id of the request, if it has one.
        id: Option<RequestId>,
        /// The command.
        command: C,
    },
    /// The subscriber was too slow, and has missed events. Read the state to catch up.
    Lagged {
        /// Number of missed events.
        missed: u64,
    },
    /// A snapshot of another member has replaced the state, so the subscriber has missed commands. Read the
    /// state to catch up.
    Restored,
}

/// An event for all subscriptions, which decode it on their own threads.
#[derive(Clone, Debug)]
pub(crate) enum Published {
    Applied(Index, Bytes),
    Restored,
}

/// Receives the commands that a replica applies, in order. It never delays the replica: a subscriber that is
/// more than [`Config::subscription_capacity`](crate::Config::subscription_capacity) commands behind gets
/// [`Event::Lagged`].
///
/// After a restart, a replica applies the commands since its last snapshot again, with the same indexes.
pub struct Subscription<M> {
    /// `None` if the replica had already stopped.
    events: Option<broadcast::Receiver<Published>>,
    machine: PhantomData<fn() -> M>,
}

impl<M: StateMachine> Subscription<M> {
    pub(crate) fn new(events: Option<broadcast::Receiver<Published>>) -> Self {
        Subscription { events, machine: PhantomData }
    }

    /// Waits for the next event. Returns `None` after the last event of a stopped replica.
    pub async fn recv(&mut self) -> Option<Event<M::Command>> {
        Self::event(self.events.as_mut()?.recv().await)
    }

    /// Blocks this thread like [`Subscription::recv`].
    ///
    /// # Panics
    /// Panics inside an asynchronous runtime. Use [`Subscription::recv`] there.
    pub fn wait(&mut self) -> Option<Event<M::Command>> {
        Self::event(self.events.as_mut()?.blocking_recv())
    }

    fn event(received: Result<Published, RecvError>) -> Option<Event<M::Command>> {
        match received {
            Ok(Published::Applied(index, entry)) => {
                let (id, command) = open_entry(entry).expect("the replica has decoded the same bytes");
                Some(Event::Applied { index, id, command })
            }
            Ok(Published::Restored) => Some(Event::Restored),
            Err(RecvError::Lagged(missed)) => Some(Event::Lagged { missed }),
            Err(RecvError::Closed) => None,
        }
    }
}

impl<M> fmt::Debug for Subscription<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Subscription").finish_non_exhaustive()
    }
}

/// Positions and counters of a replica. Counters begin at zero with each start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Metrics {
    /// Role and leader.
    pub status: Status,
    /// Version of the program that all members understand. `None` until this replica has applied an entry.
    pub cluster_version: Option<Version>,
    /// Last entry at which a majority of the replicas had the same state as this one. `None` while the latest
    /// comparison has not shown that.
    pub verified_index: Option<Index>,
    /// Last entry in this replica's log.
    pub last_index: Index,
    /// Last entry that this replica knows to be committed.
    pub committed_index: Index,
    /// Last entry that this replica has applied.
    pub applied_index: Index,
    /// Last entry that a snapshot has replaced in the log.
    pub compacted_index: Index,
    /// Number of this replica's requests that wait for the cluster.
    pub requests_pending: usize,
    /// Number of request ids whose responses the cluster remembers.
    pub requests_remembered: usize,
    /// Number of times that this replica has learnt of a new leader.
    pub leader_changes: u64,
    /// Number of syncs of the log.
    pub log_syncs: u64,
    /// Bytes written to the log.
    pub log_bytes_written: u64,
    /// Duration of the slowest synced write to the log.
    pub log_sync_time_max: Duration,
    /// Duration of the longest step of the replica's thread, which includes the state machine's functions.
    pub step_time_max: Duration,
    /// Size of the latest snapshot on this replica's disk, in bytes. Zero if there is none.
    pub snapshot_bytes: u64,
}
