//! ZooKeeper's API. [`synod_zookeeper::service`] orders the requests and events of all connections.
//!
//! One job runs the turns of that service, which send events and results. Each connection is a call, which
//! runs its own requests, so that they count as its client's work.

mod connection;
mod logins;
mod summary;

pub use summary::Summary;

use super::quotas::{Holder, Quota};
use super::sharing::work_of_keys;
use super::space::Records;
use super::tasks::Tasks;
use super::{Call, Context, Job, Notice, SpaceLimit, TaskId, Ticket, requests};
use bytes::Bytes;
use core::net::IpAddr;
use std::collections::{BTreeMap, VecDeque};
use std::task::Poll;
use synod_protocols::{Time, log};
use synod_replica::ClientError;
use synod_zookeeper::Limit;
use synod_zookeeper::protocol::SessionId;
use synod_zookeeper::service::{
    Answered, Conditions, ConnectionId, Output, ReplicaRequest, Reply, Service, Token, is_ordinary,
};
use synod_zookeeper::space::{self, Limited};

/// Maximum [weight](frame_weight) of the frames without a reply. The front end then stops reading.
pub const WINDOW_BYTES: usize = 1 << 20;
/// Size of requests or of unread output from which a full buffer of the member closes a connection, in bytes.
pub const LARGE_BYTES: usize = 16 << 10;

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
    mailboxes: BTreeMap<ConnectionId, Mailbox>,
    job: TaskId,
    started: Option<Time>,
    /// Requests to the replica. The job gets all replies, because it must merge them with the events.
    tokens: BTreeMap<log::Ticket, (Ticket<Reply>, Token)>,
    /// The requests that a connection has answered in the current poll, for the statistics.
    pub(super) answered: Vec<Answered>,
}

/// The outputs that a connection's call has not taken yet. The service limits their size.
struct Mailbox {
    /// `None` once the call has ended.
    task: Option<TaskId>,
    address: IpAddr,
    /// Holder of what the connection creates. The job submits some of its requests.
    holder: Holder,
    outputs: VecDeque<Output>,
    is_closed: bool,
}

/// The job that runs the service.
#[derive(Default)]
struct Turns {
    leaderless_since: Option<Time>,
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

    pub(super) fn start(config: &super::Config, tasks: &mut Tasks) -> ZooKeeper {
        ZooKeeper {
            service: Service::new(config.zookeeper.clone()),
            mailboxes: BTreeMap::new(),
            started: None,
            job: tasks.spawn(Turns::default()),
            tokens: BTreeMap::new(),
            answered: Vec::new(),
        }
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

impl Job for Turns {
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        while let Some(reply) = cx.next_reply() {
            let (ticket, token) =
                cx.services.zookeeper.tokens.remove(&reply.ticket).expect("a request has one reply");
            let reply = ticket.result(reply.outcome).unwrap_or_else(Reply::Failed);
            cx.services.zookeeper.service.on_reply(token, reply);
        }
        // The first turn without connections stops the recording of changes.
        if cx.services.zookeeper.service.connections().len() > 0 {
            cx.wake_on_next_run();
        }
        cx.wake_on_leader_change();
        cx.services.zookeeper.started.get_or_insert(cx.now);

        self.leaderless_since =
            cx.conditions.leader.is_none().then(|| self.leaderless_since.unwrap_or(cx.now));
        let conditions = Conditions {
            is_trusted: cx.is_trusted(),
            stalled_since: self.leaderless_since.into_iter().chain(cx.kernel.progress.delayed_since()).min(),
            users_revision: cx.state().users().checked(),
            version: cx.replica.version(),
        };
        let tree = &mut cx.replica.machine_mut().models_mut().zookeeper;
        let mut outputs = Vec::new();
        if let Err(error) = cx.services.zookeeper.service.turn(cx.now, tree, conditions, &mut outputs) {
            cx.on_state_error("ZooKeeper's nodes cannot be read", error);
        }
        outputs.into_iter().for_each(|output| execute(cx, output));

        if let Some(deadline) = cx.services.zookeeper.service.deadline() {
            cx.wake_at(deadline);
        }
        Poll::Pending
    }

    fn runs_in_quarantine(&self) -> bool {
        true
    }
}

fn execute(cx: &mut Context<'_>, output: Output) {
    match output {
        Output::Submit { token, request } => {
            let holder = cx.services.zookeeper.mailboxes.get(&token.0).map(|it| it.holder.clone());
            let holder = holder.unwrap_or_else(|| cx.holder());
            let Some(request) = within_space(cx, &holder, request) else {
                cx.services.zookeeper.service.on_reply(token, Reply::Failed(ClientError::DiskFull));
                return cx.tasks.wake(cx.services.zookeeper.job);
            };
            let tree = &cx.state().models().zookeeper;
            let (cost, limited) = match &request {
                ReplicaRequest::Propose(command) => (tree.cost(command), space::creates(command)),
                _ => (0, None),
            };
            let request = requests::zookeeper_service(request);
            let request = match limited {
                Some(Limited::Session) => cx.allot(&SESSIONS, &holder, request),
                Some(Limited::TimedNode) => cx.allot(&TIMED_NODES, &holder, request),
                None => request,
            };
            let ticket = cx.submit_as(cx.services.zookeeper.job, request, work_of_keys(cost));
            cx.services.zookeeper.tokens.insert(ticket.id, (ticket, token));
        }
        Output::Refused(limit) => {
            let cause = (limit == Limit::Disk).then(|| cx.space_limit()).flatten();
            let name = cause.map_or(limit.name(), SpaceLimit::name);
            cx.notify(Notice::Limit { name, message: format!("ZooKeeper's API: {}", limit.reason()) });
        }
        Output::Send { connection, .. }
        | Output::Close { connection, .. }
        | Output::Deleted { connection, .. }
        | Output::Verify { connection, .. } => deliver(cx, connection, output),
        Output::Runnable(connection) => {
            if let Some(task) = cx.services.zookeeper.mailboxes.get(&connection).and_then(|it| it.task) {
                cx.tasks.wake(task);
            }
        }
    }
}

/// Returns the part of a request for which the cluster has space, if any.
fn within_space(cx: &Context<'_>, holder: &Holder, request: ReplicaRequest) -> Option<ReplicaRequest> {
    match request {
        ReplicaRequest::Propose(command) if cx.space_limit().is_some() => {
            let has_space =
                |growth, owner: Option<_>| cx.check_space_for(holder, growth, owner.map(ephemerals)).is_ok();
            space::admit(command, has_space).map(ReplicaRequest::Propose)
        }
        request => Some(request),
    }
}

fn ephemerals(session: SessionId) -> Records {
    Records::Owned {
        owner: session.0,
        count: |models, owner| models.zookeeper.ephemeral_count(SessionId(owner)),
    }
}

fn deliver(cx: &mut Context<'_>, connection: ConnectionId, output: Output) {
    let mailboxes = &mut cx.services.zookeeper.mailboxes;
    let Some(mailbox) = mailboxes.get_mut(&connection) else { return };
    if let Output::Close { why, .. } = output {
        mailbox.is_closed = true;
        if !is_ordinary(why) {
            let line = format!("closed a ZooKeeper connection from {}: {why}", mailbox.address);
            cx.out.notices.push(Notice::RepeatedWarning(line));
        }
    }

    if let Some(task) = mailbox.task {
        mailbox.outputs.push_back(output);
        if task != cx.task.id {
            cx.tasks.wake(task);
        }
    } else if mailbox.is_closed {
        mailboxes.remove(&connection);
    }
}
