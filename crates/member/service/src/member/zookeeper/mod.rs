//! ZooKeeper's API. Each connection is a call, which runs its requests and sends its events.
//! [`synod_zookeeper::service`] has the rules of their order.

mod connection;
mod logins;
mod summary;

pub use summary::Summary;

use super::quotas::Quota;
use super::tasks::Tasks;
use super::{Call, Progress, TaskId};
use crate::Machine;
use bytes::Bytes;
use synod_protocols::Time;
use synod_replica::Replica;
use synod_zookeeper::service::{Answered, Service};

/// Maximum [weight](frame_weight) of the frames without a reply. The front end then stops reading.
pub const WINDOW_BYTES: usize = 1 << 20;

/// The sessions of all clients.
pub(super) const SESSIONS: Quota = Quota {
    id: 2,
    resource: "ZooKeeper's sessions (`leases-max`)",
    capacity: |config| config.zookeeper.limits.leases_max,
    records: |models| (models.zookeeper.leases().ledger(), models.zookeeper.sessions().len() as u64),
};

/// The nodes that have a timer.
pub(super) const TIMED_NODES: Quota = Quota {
    id: 3,
    resource: "ZooKeeper's containers and TTL nodes (`leases-max`)",
    capacity: |config| config.zookeeper.limits.leases_max,
    records: |models| {
        let leases = models.zookeeper.leases();
        (leases.ledger(), leases.len().saturating_sub(models.zookeeper.sessions().len()) as u64)
    },
};

/// A request on ZooKeeper's port.
#[derive(Clone, Debug)]
pub enum Request {
    /// Opens a connection, whose requests follow as [frames](super::Message::Frames).
    Connect {
        /// Subject of the client's verified certificate.
        subject: Option<String>,
    },
    /// Asks for the data of a four-letter command.
    Summary {
        /// True if it shows clients or settings, which needs a user.
        is_detailed: bool,
    },
}

/// A problem that the front end has found. It closes the connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Violation {
    /// A frame exceeds the limit.
    LongFrame,
    /// The client has stopped reading.
    Stalled,
}

/// An output for a client of ZooKeeper's port.
#[derive(Clone, Debug)]
pub enum Response {
    /// Replies and events.
    Frames {
        /// Whole frames, with their lengths.
        bytes: Bytes,
        /// [Weight](frame_weight) of the client's frames that the member still holds.
        held: usize,
        /// Weight of the frames that it has received since its last output.
        received: usize,
        /// True if the connection has a session, and may use the tree.
        is_admitted: bool,
    },
    /// The connection ends for this reason.
    Closed(&'static str),
    /// The data of a four-letter command. `None` if the member does not serve requests.
    Summary(Option<Box<Summary>>),
}

/// State of all connections.
pub struct ZooKeeper {
    service: Service,
    started: Option<Time>,
    leaderless_since: Option<Time>,
    /// Time since which the member has no leader, or makes no progress.
    stalled_since: Option<Time>,
    /// The requests that a connection has answered in the current poll, for the statistics.
    pub(super) answered: Vec<Answered>,
}

/// Returns the memory that a waiting frame needs, in bytes.
pub fn frame_weight(frame: &Bytes) -> usize {
    frame.len() + size_of::<Bytes>()
}

impl ZooKeeper {
    /// Returns the service, for its connections and counters.
    pub fn service(&self) -> &Service {
        &self.service
    }

    pub(super) fn new(config: &super::Config) -> ZooKeeper {
        ZooKeeper {
            service: Service::new(config.zookeeper.clone()),
            started: None,
            leaderless_since: None,
            stalled_since: None,
            answered: Vec::new(),
        }
    }

    /// Passes the applied changes to the connections that watch them, and wakes their calls.
    pub(super) fn follow(
        &mut self,
        now: Time,
        replica: &mut Replica<Machine>,
        progress: &Progress,
        tasks: &mut Tasks,
    ) {
        self.started.get_or_insert(now);
        let has_leader = replica.log_status().leader.is_some();
        self.leaderless_since = (!has_leader).then(|| self.leaderless_since.unwrap_or(now));
        let stalled_since = self.leaderless_since.into_iter().chain(progress.delayed_since()).min();
        if stalled_since != self.stalled_since {
            self.stalled_since = stalled_since;
            self.service.connections().for_each(|connection| tasks.defer(TaskId(connection.id.0)));
        }

        let tree = &mut replica.machine_mut().models_mut().zookeeper;
        self.service.follow(tree, |connection| tasks.wake(TaskId(connection.0)));
    }
}

pub(super) fn call_for(config: &super::Config, request: Request) -> Box<dyn Call> {
    match request {
        Request::Connect { subject } => Box::new(connection::Connection::new(subject)),
        Request::Summary { is_detailed } => Box::new(summary::Summarize {
            is_detailed,
            needs_user: is_detailed && !config.zookeeper.allows_anonymous,
        }),
    }
}
