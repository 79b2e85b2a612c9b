//! A running member: its replica and everything around it.
//!
//! A member runs on one thread. Tasks read sockets and put messages into the inbox. One task, the *turn*,
//! handles everything in the inbox at once:
//!
//! 1. It steps the replica through all messages and flushes it once.
//! 2. It sends disk commands to the disk thread.
//! 3. It sends frames to peers, with one write per peer.
//! 4. It queues responses on client connections, whose own tasks send them.
//!
//! Under load a turn finds more messages, so batches grow by themselves. There is no other batching.
//!
//! | file | content |
//! |---|---|
//! | `running.rs`, `admission.rs` | a member's thread from start to end; admission of a blank data directory |
//! | `protection.rs` | refusal of a start with weaker TLS options than before, or than the cluster has |
//! | `event_loop.rs`, `watchdog.rs` | the event loop; the thread that announces its long steps |
//! | `peers.rs`, `introduction.rs` | connections to other members, and their handshake |
//! | `members.rs` | membership, as the log has it |
//! | `weak.rs` | the messages of causal and eventual keyspaces |
//! | `integrity.rs`, `scrub.rs` | repairs and comparisons of the state; scrubbing of all other files |
//! | `events.rs` | event stream for watchers |
//! | `elections.rs`, `request_times.rs` | record of the recent elections; durations of requests |
//! | `wall_clock.rs` | the wall clock, and its comparison with the peers |
//! | `peer_calls.rs` | small requests between the front ends of members |
//! | `tunnels.rs` | byte streams between them |
//! | `service.rs` | interface to the layers above: [`Service`], [`Listener`] |

mod admission;
mod applied;
mod dispute;
mod elections;
mod event_loop;
mod events;
mod handle;
mod integrity;
mod introduction;
mod members;
mod peer_calls;
mod peers;
mod protection;
mod request_times;
mod running;
mod scrub;
mod service;
mod tunnels;
mod wall_clock;
mod watchdog;
mod weak;

pub use admission::Waits;
pub use applied::NotReached;
pub use elections::{Election, ElectionEvent, ElectionResult};
pub use events::role_name;
pub use handle::RequestError;
pub use members::Peers;
pub use peer_calls::{PeerCall, PeerCallError};
pub use protection::record_protections;
pub use running::{Running, Stop, bootstrap_restored, is_public, listen};
pub use service::{Listener, Service};
pub use synod_replica::address::MemberInfo;

use crate::config::Settings;
use crate::metrics::Histogram;
use crate::transport::{Connection, FaultChange, Hello, Link};
use crate::warnings::Warnings;
use crate::{Error, keys};
use applied::Applied;
use bytes::Bytes;
use elections::Elections;
use events::Events;
use handle::Requests;
use introduction::WAS_REMOVED;
use litemap::LiteMap;
use members::Members;
use peer_calls::PeerCalls;
use request_times::RequestTimes;
use scrub::Scrubbing;
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use synod_keyspaces::KeyspaceId;
use synod_protocols::log::{MembershipChange, Ticket};
use synod_protocols::weak::Message as WeakMessage;
use synod_protocols::{NodeId, Time};
use synod_replica::bootstrap::{self, AdmissionDecision, Answer, Applicant};
use synod_replica::{Change, Input, Outbox, PersistError, Replica, Request, StateMachine};
use synod_storage::key::SIGNATURE_BYTES;
use synod_storage::{Directory, DiskThread};
use tokio::sync::{Notify, watch};
use tunnels::Tunnels;
use wall_clock::WallClock;
use watchdog::Watchdog;

/// A read-only request of a service's clients.
type QueryOf<S> = <<S as Service>::Machine as StateMachine>::Query;

/// Size of the messages and commands after which a turn takes no more, in bytes. The rest waits for the next
/// turn, so that heartbeats and answers leave in between.
const TURN_BYTES_MAX: usize = 4 << 20;

/// An event for the next turn.
pub(crate) enum Event<S: Service> {
    /// A message from a peer.
    Peer {
        peer: NodeId,
        /// Number of the connection. Messages from replaced connections are dropped.
        connection: u64,
        /// True if the sender has shown the message to its watchers.
        shown: bool,
        /// The encoded message.
        message: Bytes,
    },
    /// A new connection has completed its handshake.
    LinkUp { peer: NodeId, connection: Connection },
    /// A connection has closed, with a reason if it should be logged.
    LinkDown { peer: NodeId, connection: u64, why: Option<String> },
    /// The socket of a peer is writable again.
    Writable { peer: NodeId, connection: u64 },
    /// A request from a client.
    Client { ticket: Ticket, request: Request<QueryOf<S>> },
    /// The answer to [`StateMachine::persist`]: the state is durable, or could not be stored.
    Persisted { ticket: Ticket, result: Result<(), PersistError> },
    /// A fault is injected into a link, or removed.
    Fault { peer: NodeId, change: FaultChange },
    /// A message from a peer for a weak keyspace.
    WeakPeer {
        peer: NodeId,
        connection: u64,
        shown: bool,
        bytes: usize,
        space: KeyspaceId,
        message: WeakMessage,
    },
}

impl<S: Service> Event<S> {
    /// Size of the message or command, in bytes. Other events count nothing.
    fn bytes(&self) -> usize {
        match self {
            Event::Peer { message, .. } => message.len(),
            Event::WeakPeer { bytes, .. } => *bytes,
            Event::Client { request, .. } => request.command().map_or(0, |command| command.len()),
            _ => 0,
        }
    }
}

/// Result of making the state durable, sent by the storing thread.
pub type Persisted = (Ticket, Result<(), PersistError>);

/// Counters since the member started.
#[derive(Debug, Default)]
pub struct Counters {
    /// Number of turns of the event loop.
    pub turns: Cell<u64>,
    /// Number of events and disk replies.
    pub inputs: Cell<u64>,
    /// Duration of the longest turn.
    pub turn_micros_max: Cell<u64>,
    /// Total duration of all synced log writes, in microseconds.
    pub disk_micros: Cell<u64>,
    /// Duration of the slowest synced log write, in microseconds.
    pub disk_micros_max: Cell<u64>,
    /// Durations of synced log writes.
    pub disk_times: Histogram,
    /// Start of the log write that is in progress.
    pub writing_since: Cell<Option<Time>>,
    /// Durations of commands, until they are applied.
    pub command_times: Histogram,
    /// Durations of linearizable reads.
    pub read_times: Histogram,
    /// Durations of turns.
    pub turn_times: Histogram,
    /// Delays of a timer of the event loop.
    pub lags: Histogram,
    /// Number of times that this member has become a candidate.
    pub elections: Cell<u64>,
    /// Number of times that this member has learnt of a leader.
    pub leader_changes: Cell<u64>,
}

/// Increases a counter.
pub fn add(counter: &Cell<u64>, more: u64) {
    counter.set(counter.get() + more);
}

fn raise(most: &Cell<u64>, value: u64) {
    most.set(most.get().max(value));
}

/// A member, shared by all of its tasks.
pub struct Runtime<S: Service> {
    /// Configuration of the service.
    pub config: Settings<S::Config>,
    /// Configuration of the runtime.
    settings: Settings,
    /// Id of this member.
    pub id: NodeId,
    /// Name of the consensus protocol.
    pub protocol: &'static str,
    inbox: RefCell<Vec<Event<S>>>,
    wake: Notify,
    watchdog: Watchdog,
    core: RefCell<Core<S>>,
    /// The service, with its pending client calls.
    calls: RefCell<S>,
    /// Counters since the start.
    pub counters: Counters,
    /// Tasks that wait until the log is applied up to an index.
    applied: Applied,
    /// Tasks that wait for the outcome of a request.
    requests: Requests<S::Machine>,
    peer_calls: PeerCalls,
    tunnels: Tunnels,
    wall_clock: WallClock,
    connections: Cell<u64>,
    /// Notified once, when the record of this start is synced.
    begun: Notify,
    /// True once the record of this start is synced.
    has_begun: Cell<bool>,
    /// True once this member has contacted all reachable members, and takes part in the protocol.
    takes_part: watch::Sender<bool>,
    /// Notified whenever the state stops being trusted.
    distrust: Notify,
    /// Error found between two turns. The next turn stops the member with it.
    failure: RefCell<Option<Error>>,
    warnings: Warnings,
    stopping: Cell<bool>,
    /// Dropped last, so that the directory stays locked while the state and the log are closed.
    directory: Rc<RefCell<Directory>>,
}

/// State that only a turn changes.
pub struct Core<S: Service> {
    replica: Replica<S::Machine>,
    /// Effects of the replica in this turn.
    outbox: Outbox<S::Machine>,
    links: LiteMap<NodeId, Link>,
    members: Members,
    events: Events,
    elections: Elections,
    request_times: RequestTimes,
    disk: DiskThread,
    sessions: u64,
    scrubbing: Scrubbing,
}

impl<S: Service> Core<S> {
    fn step(&mut self, now: Time, input: Input<S::Machine>) {
        self.replica.step(now, input, &mut self.outbox);
    }
}

impl<S: Service> Runtime<S> {
    pub(crate) fn new(
        (settings, directory): (Settings, Rc<RefCell<Directory>>),
        (config, calls): (Settings<S::Config>, S),
        (replica, outbox): (Replica<S::Machine>, Outbox<S::Machine>),
        (disk, watchdog): (DiskThread, Watchdog),
    ) -> Rc<Self> {
        let id = config.id();
        let protocol = replica.protocol().name();
        let events = Events::new(id);
        let members = Members::new(&settings);
        let core = Core {
            replica,
            outbox,
            links: LiteMap::new(),
            members,
            events,
            elections: Elections::new(id, protocol, settings.election_timeout),
            request_times: RequestTimes::new(),
            disk,
            sessions: 0,
            scrubbing: Scrubbing::default(),
        };
        Rc::new(Runtime {
            calls: RefCell::new(calls),
            config,
            settings,
            id,
            protocol,
            directory,
            inbox: RefCell::default(),
            wake: Notify::new(),
            watchdog,
            core: RefCell::new(core),
            counters: Counters::default(),
            applied: Applied::default(),
            requests: Requests::default(),
            peer_calls: PeerCalls::default(),
            tunnels: Tunnels::default(),
            wall_clock: WallClock::default(),
            connections: Cell::new(0),
            begun: Notify::new(),
            has_begun: Cell::new(false),
            takes_part: watch::Sender::new(false),
            distrust: Notify::new(),
            failure: RefCell::default(),
            warnings: Warnings::default(),
            stopping: Cell::new(false),
        })
    }

    /// Adds an event for the next turn.
    pub(crate) fn tell(&self, event: Event<S>) {
        let mut inbox = self.inbox.borrow_mut();
        if inbox.is_empty() {
            self.wake.notify_one();
        }
        inbox.push(event);
    }

    /// Takes the events for a turn, up to [`TURN_BYTES_MAX`].
    fn take_events(&self) -> Vec<Event<S>> {
        let mut inbox = self.inbox.borrow_mut();
        let count = fitting(inbox.iter().map(Event::bytes));
        if count == inbox.len() {
            return std::mem::take(&mut *inbox);
        }
        self.wake.notify_one();
        let rest = inbox.split_off(count);
        std::mem::replace(&mut *inbox, rest)
    }

    /// Requests a turn without adding an event.
    pub fn wake(&self) {
        self.wake.notify_one();
    }

    /// Writes a line about a problem with a peer to the log, unless the same line was written within
    /// a minute.
    pub fn log_once(&self, peer: NodeId, line: String) {
        self.warnings.warn(peer, line);
    }

    pub(crate) fn next_connection(&self) -> u64 {
        add(&self.connections, 1);
        self.connections.get()
    }

    /// Signs with the data directory's key.
    pub(crate) fn sign(&self, parts: &[&[u8]]) -> [u8; SIGNATURE_BYTES] {
        self.directory.borrow().key().sign(parts)
    }

    /// Stores the client address and the member records from an authenticated peer's hello.
    pub(crate) fn meet(&self, theirs: &Hello) {
        let mut core = self.core.borrow_mut();
        if let Some(link) = core.links.get_mut(&theirs.from) {
            link.clients = Some(theirs.clients.clone()).filter(|address| !address.is_empty());
        }
        core.members.hear(&theirs.members);
    }

    /// Records in the data directory that this member was removed. Returns the error to stop with.
    fn removed(&self) -> Error {
        if let Err(error) = self.directory.borrow_mut().mark_removed() {
            tracing::warn!("{error}");
        }
        Error::Removed { name: self.settings.name.clone(), path: self.settings.data_dir.clone() }
    }

    /// Stops this member, because a peer proved that it was removed or that its data directory lost data.
    pub(crate) fn stop_as_rejected(&self, peer: &str, why: &str) {
        if why == WAS_REMOVED {
            return self.fail(self.removed());
        }
        let name = self.settings.name.clone();
        let path = self.settings.data_dir.clone();
        if let Err(error) = self.directory.borrow_mut().mark_refused() {
            tracing::warn!("{error}");
        }
        self.fail(Error::Distrusted { name, path, peer: peer.to_owned(), why: why.to_owned() });
    }

    /// Stops the member in its next turn.
    pub fn fail(&self, error: Error) {
        self.failure.borrow_mut().get_or_insert(error);
        self.wake();
    }

    /// Waits until the record of this start is synced. Then marks the data directory as started.
    pub(crate) async fn begin(&self) {
        self.begun.notified().await;
        if let Err(error) = self.directory.borrow_mut().mark_started() {
            self.fail(error.into());
        }
    }

    /// Answers the application of a blank data directory. If it is admitted, records its key in the log
    /// first.
    pub(crate) async fn answer_applicant(&self, mut applicant: Applicant) -> Answer {
        applicant.token = applicant.token.map(|token| keys::digest(&token));
        let members = self.core.borrow().replica.process().members();
        match bootstrap::decide_admission(&self.settings.identity().charter, &members, &applicant) {
            AdmissionDecision::Answer(answer) => answer,
            AdmissionDecision::Record { id, before, record } => {
                let change = MembershipChange::Update { id, before, context: record.to_context() };
                self.submit(Request::Change(Change::Members(change)));
                Answer::Later(format!("{} stores its key in the membership", self.settings.name))
            }
        }
    }

    /// True if `peer` is another member, as far as this member knows.
    pub(crate) fn knows(&self, peer: NodeId) -> bool {
        let core = self.core.borrow();
        core.links.contains_key(&peer) || self.peers(&core).contains(&peer)
    }

    /// Waits until this member takes part, see [`Runtime::take_part`].
    pub(crate) async fn wait_to_take_part(&self) {
        // Cannot fail: the sender belongs to the member.
        let _ = self.takes_part.subscribe().wait_for(|takes_part| *takes_part).await;
    }

    /// Begins to take part: connects to the other members.
    pub(crate) fn take_part(self: &Rc<Self>) {
        self.takes_part.send_replace(true);
        let mut core = self.core.borrow_mut();
        for peer in self.peers(&core) {
            self.keep_link(&mut core, peer);
        }
    }

    /// Returns the other members that this one needs connections with.
    pub(crate) fn peers(&self, core: &Core<S>) -> Vec<NodeId> {
        core.members.present().filter(|peer| *peer != self.id).collect()
    }

    pub(crate) fn is_blocked(&self, peer: NodeId) -> bool {
        self.core
            .borrow()
            .links
            .get(&peer)
            .is_some_and(|link| link.fault().block_in || link.fault().block_out)
    }

    /// True once the member has begun to stop. Tasks then end.
    pub fn is_stopping(&self) -> bool {
        self.stopping.get()
    }

    /// Tells all waiting clients that the member stops.
    pub(crate) fn wind_up(&self) {
        self.stopping.set(true);
        self.requests.stop();
        self.calls.borrow_mut().stop();
    }
}

/// Returns the number of events for one turn, given the sizes of those that wait. The first always fits.
fn fitting(sizes: impl Iterator<Item = usize>) -> usize {
    let mut bytes = 0;
    let fits = |size: &usize| {
        let has_room = bytes < TURN_BYTES_MAX;
        bytes += size;
        has_room
    };
    sizes.take_while(fits).count()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_turn_takes_any_number_of_small_events_and_few_large_ones() {
        assert_eq!(fitting(std::iter::repeat_n(0, 100_000)), 100_000);
        assert_eq!(fitting(std::iter::repeat_n(TURN_BYTES_MAX / 4, 100)), 4);
        assert_eq!(fitting([2 * TURN_BYTES_MAX, 1].into_iter()), 1);
    }
}
