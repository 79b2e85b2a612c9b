//! The connections of one member: order, watches, renewals and logins.
//!
//! The host passes inputs to a [`Service`], calls [`Service::turn`], and carries out the [`Output`]s.
//! A turn only sends events and results. Requests run in [`Service::serve`], one bounded step of one
//! connection at a time, so that the host can schedule its clients fairly.
//!
//! # Order on a connection
//!
//! - Requests wait in a queue, and only its head runs. So a read sees the connection's earlier writes, and
//!   none of its later ones.
//! - Writes at the head become one command, with the small reads between them. A connection has one command
//!   in flight, so the replica cannot refuse a write and apply the next. An unknown outcome closes it.
//! - A turn first sends the events of all applied changes, merged with the replies to writes by their zxids.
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

pub use interface::{
    Access, Answered, Client, Conditions, Config, ConnectionId, ConnectionInfo, Login, Output, Progress,
    ReplicaRequest, Reply, Stats, Token,
};

use crate::command::{Applied, Attachment, Command};
use crate::limits::Limit;
use crate::protocol::{SessionId, Zxid};
pub use crate::tree::ListPart;
use crate::tree::{Changes, DETACHED, IMPORTING, Tree};
use bytes::Bytes;
use connection::Connection;
use interface::Purpose;
use std::collections::{BTreeMap, BTreeSet};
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

/// The connections of one incarnation of a member. Inputs for a closed connection are ignored.
#[derive(Debug, Default)]
pub struct Service {
    connections: Connections,
    last_connection: u64,
    /// Outputs of the inputs since the last turn.
    outputs: Vec<Output>,
    shared: Shared,
}

#[derive(Debug, Default)]
struct Connections {
    all: BTreeMap<ConnectionId, Box<Connection>>,
    by_session: BTreeSet<(SessionId, ConnectionId)>,
    /// Connections that the next turn visits.
    ready: BTreeSet<ConnectionId>,
    /// The deadline of each connection.
    deadlines: BTreeSet<(Time, ConnectionId)>,
    /// The next result of each connection whose command was applied.
    results: BTreeSet<(Zxid, ConnectionId)>,
}

/// The part of the service that a [`Turn`] lends to its connections.
#[derive(Debug, Default)]
struct Shared {
    config: Config,
    watches: Watches,
    stalled_since: Option<Time>,
    users_revision: Option<u64>,
    version: u8,
    stats: Stats,
}

/// The surroundings of a connection during a turn or a step.
struct Turn<'a> {
    now: Time,
    tree: &'a Tree,
    users_revision: Option<u64>,
    version: u8,
    config: &'a Config,
    watches: &'a mut Watches,
    stats: &'a mut Stats,
    stalled_since: Option<Time>,
    /// Work of the step so far, in bytes.
    work_bytes: usize,
    out: &'a mut Vec<Output>,
}

/// Inputs. They take effect in the next turn, or in the next step of their connection.
impl Service {
    /// Creates a service without connections.
    pub fn new(config: Config) -> Service {
        Service { shared: Shared { config, ..Shared::default() }, ..Service::default() }
    }

    /// Adds a connection. The host limits their number.
    pub fn open(&mut self, now: Time, client: Client) -> ConnectionId {
        self.last_connection += 1;
        let id = ConnectionId(self.last_connection);
        self.connections.all.insert(id, Box::new(Connection::new(now, id, client)));
        self.connections.ready.insert(id);
        id
    }

    /// Handles a frame without its length. The host passes it only if [`Service::wants_frames`].
    pub fn on_frame(&mut self, now: Time, id: ConnectionId, frame: Bytes) {
        self.shared.stats.received += 1;
        if let Some(connection) = self.wake(id) {
            connection.on_frame(now, frame);
        }
    }

    /// Renews the session of a client whose frames have to wait.
    pub fn on_heard(&mut self, id: ConnectionId) {
        if let Some(connection) = self.wake(id) {
            connection.on_heard();
        }
    }

    /// Records that the client has taken this many bytes of [`Output::Send`].
    pub fn on_sent(&mut self, id: ConnectionId, bytes: usize) {
        if let Some(connection) = self.wake(id) {
            connection.on_sent(bytes);
        }
    }

    /// Handles a client that has closed its side. The connection ends after the replies to its requests.
    pub fn on_input_ended(&mut self, id: ConnectionId) {
        if let Some(connection) = self.wake(id) {
            connection.has_input_ended = true;
        }
    }

    /// Handles the end of a connection. Its session continues.
    pub fn on_closed(&mut self, id: ConnectionId) {
        self.close(id, DISCONNECTED);
    }

    /// Closes a connection for a reason of the host.
    pub fn close(&mut self, id: ConnectionId, why: &'static str) {
        if let Some(connection) = self.wake(id) {
            connection.close(why);
        }
    }

    /// Closes a connection that has reached a limit of the host.
    pub fn close_at(&mut self, id: ConnectionId, limit: Limit) {
        if let Some(connection) = self.wake(id) {
            connection.close_at(limit);
        }
    }

    /// Handles the outcome of an [`Output::Submit`]. The host passes all that it has before the next turn.
    pub fn on_reply(&mut self, Token(id, purpose): Token, reply: Reply) {
        if let Reply::Applied(Applied::Connected(attachment)) = reply {
            if self.connections.all.contains_key(&id) {
                self.connections.by_session.insert((attachment.session, id));
            } else if attachment.number == 1 {
                // Nobody knows the password of this session.
                self.outputs.push(rejection(id, attachment));
            }
        }
        match (self.wake(id), purpose) {
            (Some(connection), Purpose::Request) => {
                connection.on_reply(reply);
                let next = connection.next_result();
                self.connections.results.extend(next.map(|zxid| (zxid, id)));
            }
            (Some(connection), Purpose::Renewal) => connection.on_renewed(&reply),
            (None, _) => {}
        }
    }

    /// Accepts a [`Login::Sasl`] of this user.
    pub fn on_proved(&mut self, id: ConnectionId, user: &str, confirmation: Bytes) {
        if let Some(connection) = self.connections.all.get_mut(&id) {
            connection.admission.on_proved(user, confirmation);
        }
    }

    /// Handles the result of an [`Output::Verify`], according to the users at `users_revision`.
    pub fn on_verified(&mut self, id: ConnectionId, access: Access, users_revision: Option<u64>) {
        if let Some(connection) = self.wake(id) {
            connection.admission.on_verified(access, users_revision);
        }
    }

    /// Names the client of a connection. All connections of a client have one share of the watches.
    pub fn set_client(&mut self, id: ConnectionId, client: &str) {
        if self.connections.all.contains_key(&id) {
            self.shared.watches.set_client(id, client);
        }
    }

    fn wake(&mut self, id: ConnectionId) -> Option<&mut Connection> {
        let connection = self.connections.all.get_mut(&id)?;
        self.connections.ready.insert(id);
        Some(connection)
    }
}

/// Turns and steps.
impl Service {
    /// Sends events and results. The host calls this after replies, for new and closed connections, after
    /// each flush of the replica, and at [`Service::deadline`].
    ///
    /// # Errors
    /// The state cannot be read. The host tells the replica, and carries out the outputs.
    pub fn turn(
        &mut self,
        now: Time,
        tree: &mut Tree,
        conditions: Conditions,
        out: &mut Vec<Output>,
    ) -> Result<(), ModelError> {
        let Service { connections, shared, .. } = self;
        out.append(&mut self.outputs);
        let changes = tree.take_changes(!connections.all.is_empty());
        shared.version = conditions.version;
        if shared.users_revision != conditions.users_revision
            || shared.stalled_since != conditions.stalled_since
        {
            shared.users_revision = conditions.users_revision;
            shared.stalled_since = conditions.stalled_since;
            connections.ready.extend(connections.all.keys());
        }

        let turn = &mut shared.turn(now, tree, out);
        if let Some(why) = obstacle(tree, conditions, &changes) {
            connections.close_all(why);
        }
        let result = connections.deliver(&changes, turn).inspect_err(|_| connections.close_all(UNTRUSTED));
        connections
            .ready
            .extend(connections.deadlines.iter().take_while(|(at, _)| *at <= now).map(|(_, id)| id));
        while let Some(id) = connections.ready.pop_first() {
            let connection = connections.all.get_mut(&id).expect("only open connections are ready");
            connection.refresh(turn);
            if connection.is_runnable(turn) {
                turn.out.push(Output::Runnable(id));
            }
            connections.flush(id, turn);
        }
        result
    }

    /// Runs some requests of a connection. A turn must have followed the last change of the state. Unless the
    /// member `has_room` for unread replies, the step ends before a large one.
    ///
    /// # Errors
    /// As [`Service::turn`]. If a read has only
    /// [missed the caches](synod_replica::model::SharedMap::has_missed), the next step repeats its request.
    pub fn serve(
        &mut self,
        now: Time,
        tree: &Tree,
        id: ConnectionId,
        has_room: bool,
        out: &mut Vec<Output>,
    ) -> Result<Progress, ModelError> {
        // Without connections there are no turns, so the service may not know the users before the first one.
        let Some(connection) = self.connections.all.get_mut(&id).filter(|it| it.deadline > Time::ZERO) else {
            return Ok(Progress::Idle);
        };
        let first = out.len();
        let turn = &mut self.shared.turn(now, tree, out);
        connection.refresh(turn);
        let progress = connection.run(has_room, turn);
        if progress.is_err() && !tree.map().has_missed() {
            connection.close(UNTRUSTED);
        }
        self.connections.ready.remove(&id);
        self.connections.flush(id, turn);
        if !self.connections.all.contains_key(&id) {
            // The host may drop the requests of a client that has left, so the next turn submits the last
            // ones.
            self.outputs.extend(out.extract_if(first.., |output| matches!(output, Output::Submit { .. })));
        }
        progress
    }

    /// Returns the read of the next part of a connection's [long list](Service::long_read_bytes), for another
    /// thread. The connection must make no step until [`Service::on_list_part`].
    pub fn list_part(
        &mut self,
        id: ConnectionId,
        tree: &Tree,
    ) -> Option<impl FnOnce() -> Result<ListPart, ModelError> + use<>> {
        let (path, list) = self.connections.all.get_mut(&id)?.long_list()?;
        Some(tree.next_children(path.to_owned(), list))
    }

    /// Keeps that part for the connection's next step.
    pub fn on_list_part(&mut self, id: ConnectionId, part: ListPart) {
        if let Some((_, list)) = self.connections.all.get_mut(&id).and_then(|it| it.long_list()) {
            list.part = Some(part);
        }
    }

    /// Returns the time of the next turn, unless something else causes one before.
    pub fn deadline(&self) -> Option<Time> {
        self.connections.deadlines.first().map(|(first, _)| *first)
    }
}

impl Shared {
    fn turn<'a>(&'a mut self, now: Time, tree: &'a Tree, out: &'a mut Vec<Output>) -> Turn<'a> {
        let Shared { users_revision, version, stalled_since, .. } = *self;
        let Shared { config, watches, stats, .. } = self;
        Turn { now, tree, users_revision, version, config, watches, stats, stalled_since, work_bytes: 0, out }
    }
}

impl Connections {
    fn close_all(&mut self, why: &'static str) {
        self.all.values_mut().for_each(|connection| connection.close(why));
        self.ready.extend(self.all.keys());
    }

    /// Sends events and results in the order of their zxids.
    fn deliver(&mut self, changes: &Changes, turn: &mut Turn<'_>) -> Result<(), ModelError> {
        for root in &changes.imported {
            // The watches of lookups in a command are not set yet.
            let unknown = self.all.iter().filter(|(_, it)| it.has_lookup_results()).map(|(id, _)| *id);
            for id in Vec::from_iter(unknown.chain(turn.watches.of_subtree(root))) {
                self.all.entry(id).and_modify(|connection| connection.close(IMPORTED));
                self.ready.insert(id);
            }
        }

        let mut bytes = 0;
        let bytes_max = turn.config.event_bytes_max;
        let share = bytes_max / self.all.len().max(1);
        for change in &changes.nodes {
            self.send_results_before(change.zxid, turn)?;
            for id in turn.watches.trigger(&change.event) {
                let connection = self.all.get_mut(&id).expect("watches end with their connection");
                if bytes > bytes_max && connection.event_bytes > share
                    || connection.unsent_bytes() > turn.config.unsent_bytes_max
                {
                    connection.close_at(Limit::Events);
                }
                let before = connection.event_bytes;
                connection.on_change(change, turn.stats);
                bytes += connection.event_bytes - before;
                if connection.is_closing() {
                    turn.watches.remove_all(id);
                }
                self.ready.insert(id);
            }
        }
        for session in &changes.sessions {
            let connections = (*session, ConnectionId(0))..=(*session, ConnectionId(u64::MAX));
            self.ready.extend(self.by_session.range(connections).map(|(_, id)| id));
        }
        self.send_results_before(Zxid(i64::MAX), turn)
    }

    fn send_results_before(&mut self, end: Zxid, turn: &mut Turn<'_>) -> Result<(), ModelError> {
        let is_due = |zxid: Zxid| zxid < end;
        while let Some(&(_, id)) = self.results.first().filter(|(zxid, _)| is_due(*zxid)) {
            self.results.pop_first();
            let Some(connection) = self.all.get_mut(&id) else { continue };
            while connection.next_result().is_some_and(is_due) {
                connection.send_result(turn)?;
            }
            self.results.extend(connection.next_result().map(|zxid| (zxid, id)));
        }
        Ok(())
    }

    fn flush(&mut self, id: ConnectionId, turn: &mut Turn<'_>) {
        let connection = self.all.get_mut(&id).expect("it is open");
        let deadline = connection.flush(turn);
        if deadline != Some(connection.deadline) {
            self.deadlines.remove(&(connection.deadline, id));
            self.deadlines.extend(deadline.map(|deadline| (deadline, id)));
        }
        if let Some(deadline) = deadline {
            connection.deadline = deadline;
        } else {
            self.by_session.remove(&(connection.session().unwrap_or_default(), id));
            turn.watches.remove_all(id);
            self.all.remove(&id);
        }
    }
}

/// Observation.
impl Service {
    /// True if the connection's queue has room. Otherwise the host stops reading until the next output.
    pub fn wants_frames(&self, id: ConnectionId) -> bool {
        self.connections.all.get(&id).is_some_and(|connection| connection.wants_frames())
    }

    /// Returns the size of a connection's requests without a reply, in bytes.
    pub fn queued_bytes(&self, id: ConnectionId) -> usize {
        self.connections.all.get(&id).map_or(0, |connection| connection.queued_bytes)
    }

    /// Returns the memory that a connection needs for the next step of a long read, in bytes, if it has one.
    pub fn long_read_bytes(&self, id: ConnectionId) -> Option<usize> {
        self.connections.all.get(&id)?.long_read_bytes()
    }

    /// True if the connection has a session, and may use the tree.
    pub fn is_admitted(&self, id: ConnectionId) -> bool {
        self.connections.all.get(&id).is_some_and(|one| one.session().is_some() && !one.admission.is_denied())
    }

    /// Returns a connection's answered requests since the last call, which follows each [`Output::Send`].
    pub fn take_answered(&mut self, id: ConnectionId) -> Vec<Answered> {
        self.connections.all.get_mut(&id).map(|one| std::mem::take(&mut one.answered)).unwrap_or_default()
    }

    /// Returns all connections, oldest first.
    pub fn connections(&self) -> impl ExactSizeIterator<Item = ConnectionInfo> {
        self.connections.all.iter().map(|(id, connection)| connection.info(self.shared.watches.count_of(*id)))
    }

    /// Returns the number of watched paths. A path counts once for each kind of watch.
    pub fn watched_paths(&self) -> usize {
        self.shared.watches.paths()
    }

    /// Returns the counters.
    pub fn stats(&self) -> Stats {
        self.shared.stats
    }
}

/// Returns the reason why no connection may continue.
fn obstacle(tree: &Tree, conditions: Conditions, changes: &Changes) -> Option<&'static str> {
    if !conditions.is_trusted {
        Some(UNTRUSTED)
    } else if tree.is_importing() {
        Some(IMPORTING)
    } else if changes.are_lost {
        Some("this member has lagged behind, and cannot send all events")
    } else {
        None
    }
}

/// Returns the request that ends the session of a closed connection.
fn rejection(id: ConnectionId, attachment: Attachment) -> Output {
    let request = ReplicaRequest::Propose(Command::Reject { attachment }.to_log());
    Output::Submit { token: Token(id, Purpose::Request), request }
}
