//! The connections of one member: order, watches, renewals and logins.
//!
//! After each batch of applied commands, the host lets the [`Service`] [follow](Service::follow) the tree.
//! Everything else happens in the steps of one [`Connection`], so that the host can schedule its clients
//! fairly: it passes the inputs, calls [`Service::deliver`] and [`Service::serve`], and carries out the
//! [`Output`]s.
//!
//! # Order on a connection
//!
//! - Requests wait in a queue, and only its head runs. So a read sees the connection's earlier writes, and
//!   none of its later ones.
//! - Writes at the head become one command, with the small reads between them. A connection has one command
//!   in flight, so the replica cannot refuse a write and apply the next. An unknown outcome closes it.
//! - A step first sends the events of all applied changes, merged with the replies to writes by their zxids.
//!   Only then do reads run. So an event precedes every reply that shows its change, and a watch fires only
//!   for changes after its read.
//! - If changes are unknown, as after a snapshot, all connections are closed. Clients then set their watches
//!   again, and learn what they have missed.
//! - The handshake is a command. So the member has applied all that the client has seen at another one.

mod admission;
mod connection;
mod interface;
mod reads;
mod renewal;
mod watches;

pub use connection::Connection;
pub use interface::{
    Access, Answered, Client, Conditions, Config, ConnectionId, ConnectionInfo, Login, Output, Progress,
    ReplicaRequest, Reply, Stats,
};

use crate::command::{Applied, Attachment, Command};
use crate::limits::Limit;
use crate::protocol::SessionId;
pub use crate::tree::ListPart;
use crate::tree::{Changes, DETACHED, IMPORTING, Tree};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use synod_protocols::Time;
use synod_replica::model::ModelError;
use watches::Watches;

const DISCONNECTED: &str = "the client has disconnected";
const IMPORTED: &str = "the client watches nodes that were imported, and must read them again";
const UNTRUSTED: &str = "this member's state is damaged";

/// True if the reason of an [`Output::Close`] is part of normal operation.
pub fn is_ordinary(why: &str) -> bool {
    [DISCONNECTED, DETACHED].contains(&why)
}

/// The connections of one incarnation of a member. Its methods panic for one that is not open.
#[derive(Debug, Default)]
pub struct Service {
    config: Config,
    connections: BTreeMap<ConnectionId, Box<Connection>>,
    by_session: BTreeSet<(SessionId, ConnectionId)>,
    watches: Watches,
    /// The paths on which the commands in flight may set watches.
    followed: Watches,
    /// Number of calls of [`Service::follow`] that have had changes.
    rounds: u64,
    stats: Stats,
}

/// The surroundings of a connection during a step.
struct Turn<'a> {
    now: Time,
    tree: &'a Tree,
    users_revision: Option<u64>,
    version: u8,
    config: &'a Config,
    watches: &'a mut Watches,
    followed: &'a mut Watches,
    stats: &'a mut Stats,
    stalled_since: Option<Time>,
    /// Work of the step so far, in bytes.
    work_bytes: usize,
    out: &'a mut Vec<Output>,
}

/// Inputs.
impl Service {
    /// Creates a service without connections.
    pub fn new(config: Config) -> Service {
        Service { config, ..Service::default() }
    }

    /// Adds a connection. The host limits their number.
    pub fn open(&mut self, now: Time, id: ConnectionId, client: Client) {
        self.connections.insert(id, Box::new(Connection::new(now, id, client)));
    }

    /// Returns a connection, for the inputs that concern only itself.
    #[expect(clippy::missing_panics_doc, reason = "the type documents it")]
    pub fn connection(&mut self, id: ConnectionId) -> &mut Connection {
        self.connections.get_mut(&id).expect("the connection is open")
    }

    /// Handles a frame without its length. The host passes it only if [`Connection::wants_frames`].
    pub fn on_frame(&mut self, now: Time, id: ConnectionId, frame: Bytes) {
        self.stats.received += 1;
        self.connection(id).on_frame(now, frame);
    }

    /// Handles the outcome of a command or a barrier. The host passes it before the connection's first step
    /// after the command was applied.
    pub fn on_reply(&mut self, id: ConnectionId, reply: Reply) {
        if let Reply::Applied(Applied::Connected(attachment)) = reply {
            self.by_session.insert((attachment.session, id));
        }
        self.connection(id).on_reply(reply);
    }

    /// Names the client of a connection. All connections of a client have one share of the watches.
    pub fn set_client(&mut self, id: ConnectionId, client: &str) {
        self.watches.set_client(id, client);
    }

    /// Passes the changes since the last call to the connections that they concern, and calls `wake` for
    /// those. The host calls this after each flush of the replica, before any step.
    pub fn follow(&mut self, tree: &mut Tree, mut wake: impl FnMut(ConnectionId)) {
        let changes = tree.take_changes(!self.connections.is_empty());
        if let Some(why) = obstacle(tree, &changes) {
            for (id, connection) in &mut self.connections {
                connection.close(why);
                wake(*id);
            }
            return;
        }

        let mut woken = BTreeSet::new();
        for root in &changes.imported {
            for id in [&self.watches, &self.followed].map(|it| it.of_subtree(root)).into_iter().flatten() {
                self.connection(id).close(IMPORTED);
                woken.insert(id);
            }
        }
        for session in &changes.sessions {
            let connections = (*session, ConnectionId(0))..=(*session, ConnectionId(u64::MAX));
            woken.extend(self.by_session.range(connections).map(|(_, id)| id));
        }
        self.trigger(changes, &mut woken);
        woken.into_iter().for_each(wake);
    }

    fn trigger(&mut self, changes: Changes, woken: &mut BTreeSet<ConnectionId>) {
        self.rounds += u64::from(!changes.nodes.is_empty());
        let mut bytes = 0;
        let share = self.config.event_bytes_max / self.connections.len().max(1);
        for change in changes.nodes {
            let fired = self.watches.trigger(&change.event);
            let mut followers = self.followed.trigger(&change.event);
            followers.retain(|id| fired.binary_search(id).is_err());
            if fired.is_empty() && followers.is_empty() {
                continue;
            }

            let event = Rc::new(change.event.clone());
            for (at, id) in fired.iter().chain(&followers).copied().enumerate() {
                let connection = self.connections.get_mut(&id).expect("watches end with their connection");
                let before = connection.event_bytes(self.rounds);
                if bytes > self.config.event_bytes_max && before > share
                    || connection.unsent_bytes() > self.config.unsent_bytes_max
                {
                    connection.close_at(Limit::Events);
                }
                connection.on_change(&change, &event, at < fired.len());
                bytes += connection.event_bytes(self.rounds) - before;
                if connection.is_closing() {
                    self.watches.remove_all(id);
                    self.followed.remove_all(id);
                }
                woken.insert(id);
            }
        }
    }
}

/// Steps.
impl Service {
    /// Sends a connection's events and results, and handles its timeouts.
    ///
    /// # Errors
    /// The state cannot be read. The host tells the replica, and closes the connection.
    pub fn deliver(
        &mut self,
        id: ConnectionId,
        tree: &Tree,
        conditions: Conditions,
        out: &mut Vec<Output>,
    ) -> Result<(), ModelError> {
        self.step(id, tree, conditions, out, |connection, turn| {
            connection.send_arrived(turn)?;
            connection.refresh(turn);
            connection.flush(turn);
            Ok(())
        })
    }

    /// Runs some requests of a connection, after [`Service::deliver`] in the same state. Unless the member
    /// `has_room` for unread replies, the step ends before a large one.
    ///
    /// # Errors
    /// As [`Service::deliver`]. If a read has only
    /// [missed the caches](synod_replica::model::SharedMap::has_missed), the next step repeats its request.
    pub fn serve(
        &mut self,
        id: ConnectionId,
        tree: &Tree,
        conditions: Conditions,
        has_room: bool,
        out: &mut Vec<Output>,
    ) -> Result<Progress, ModelError> {
        self.step(id, tree, conditions, out, |connection, turn| {
            let progress = connection.run(has_room, turn);
            if progress.is_err() && !tree.map().has_missed() {
                connection.close(UNTRUSTED);
            }
            connection.flush(turn);
            progress
        })
    }

    /// Returns the time of a connection's next step, unless something else causes one before.
    pub fn deadline(&mut self, id: ConnectionId, tree: &Tree, conditions: Conditions) -> Time {
        self.step(id, tree, conditions, &mut Vec::new(), |connection, turn| connection.deadline(turn))
    }

    /// Forgets a connection that has ended. Its session continues, unless the request that this returns ends
    /// it. The outcome of that request does not matter.
    pub fn remove(
        &mut self,
        id: ConnectionId,
        tree: &Tree,
        conditions: Conditions,
    ) -> Option<ReplicaRequest> {
        let last =
            self.step(id, tree, conditions, &mut Vec::new(), |connection, turn| connection.finish(turn));
        let session = self.connections.remove(&id).and_then(|connection| connection.session());
        self.by_session.remove(&(session.unwrap_or_default(), id));
        self.watches.remove_all(id);
        self.followed.remove_all(id);
        last
    }

    fn step<T>(
        &mut self,
        id: ConnectionId,
        tree: &Tree,
        Conditions { now, stalled_since, users_revision, version }: Conditions,
        out: &mut Vec<Output>,
        step: impl FnOnce(&mut Connection, &mut Turn<'_>) -> T,
    ) -> T {
        let Service { config, connections, watches, followed, stats, .. } = self;
        let work_bytes = 0;
        let mut turn = Turn {
            now,
            tree,
            users_revision,
            version,
            config,
            watches,
            followed,
            stats,
            stalled_since,
            work_bytes,
            out,
        };
        step(connections.get_mut(&id).expect("the connection is open"), &mut turn)
    }
}

/// Observation.
impl Service {
    /// Returns all connections, in the order of their ids.
    pub fn connections(&self) -> impl ExactSizeIterator<Item = ConnectionInfo> {
        self.connections.iter().map(|(id, connection)| connection.info(self.watches.count_of(*id)))
    }

    /// Returns the number of watched paths. A path counts once for each kind of watch.
    pub fn watched_paths(&self) -> usize {
        self.watches.paths()
    }

    /// Returns the counters.
    pub fn stats(&self) -> Stats {
        self.stats
    }
}

/// Handles the outcome of a request whose connection was removed. If that has created a session, nobody knows
/// its password, so this returns the request that ends it.
pub fn on_late_reply(reply: &Reply) -> Option<ReplicaRequest> {
    let Reply::Applied(Applied::Connected(attachment @ Attachment { number: 1, .. })) = reply else {
        return None;
    };
    Some(rejection(*attachment))
}

/// Returns the reason why no connection may continue.
fn obstacle(tree: &Tree, changes: &Changes) -> Option<&'static str> {
    if tree.is_importing() {
        Some(IMPORTING)
    } else if changes.are_lost {
        Some("this member has lagged behind, and cannot send all events")
    } else {
        None
    }
}

/// Returns the request that ends the session of a closed connection.
fn rejection(attachment: Attachment) -> ReplicaRequest {
    ReplicaRequest::Propose(Command::Reject { attachment }.to_log())
}
