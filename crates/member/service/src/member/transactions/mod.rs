//! Transactions and sagas of a member. The leader runs them.
//!
//! [`synod_keyspaces::transactions`] has the protocols. One job steps them with the requests of calls, the
//! replica's replies and the [`ParticipantEvent`]s of the host, and routes their messages. The host owns the
//! connections to databases, HTTP services and other clusters.

mod clearance;
mod driver;
mod envelope;
mod exchanges;
mod interface;
pub(super) mod order_room;
pub mod registration;
mod reports;
pub mod reservations;
mod routing;
pub mod service_response;
pub mod service_work;
mod url;
pub mod waits;

pub use envelope::{
    BadEnvelope, ENDPOINTS_MAX, ENVELOPE_BYTES_MAX, Envelope, MESSAGES_MAX, MESSAGES_PATH, RemoteKeyspace, To,
};
pub use interface::{
    Credentials, ParticipantEffect, ParticipantEvent, ParticipantQuery, PeerError, QueryError, Remote,
};
pub use url::{BadUrl, Base};

pub(super) use clearance::Clearance;

use super::{Context, TaskId, Tasks};
use bytes::Bytes;
use driver::Driver;
use exchanges::Exchanges;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::task::Poll;
use std::time::Duration;
use synod_keyspaces::processes::ProcessMessage;
use synod_keyspaces::transactions::{HostError, Input, Reply, Request, Response, SagaRequest};
use synod_keyspaces::{Label, Limits, Retention};
use synod_protocols::commit::Message;
use synod_protocols::log::Ticket;
use synod_protocols::saga::SagaId;
use synod_protocols::{NodeId, Time};

/// Beginning of the token with which a keyspace of another cluster replies to this cluster's coordinator.
pub(crate) const REPLY_SCHEME: &str = "Synod-Reply ";

/// Settings of transactions and sagas.
#[derive(Clone, Debug)]
pub struct Config {
    /// Name of the cluster, which is a part of the idempotency keys for services.
    pub cluster_name: String,
    /// Maximum size of the keys, values and other work in a request, in bytes.
    pub work_bytes_max: usize,
    /// All other limits.
    pub limits: Limits,
    /// Times for which old versions and outcomes are kept.
    pub retention: Retention,
    /// Interval at which databases and services are checked for transactions in doubt.
    pub sweep_interval: Duration,
}

impl Default for Config {
    fn default() -> Config {
        Config {
            cluster_name: "synod".to_owned(),
            work_bytes_max: 1536 << 10,
            limits: Limits::default(),
            retention: Retention {
                versions: Duration::from_secs(300),
                outcomes: Duration::from_secs(86_400),
            },
            sweep_interval: Duration::from_secs(2),
        }
    }
}

/// The queues between the job and its clients. Each entry belongs to a call or an effect in progress, which
/// limits their number.
#[derive(Default)]
pub struct Transactions {
    /// Number of branches whose outcome contradicts the coordinator's decision.
    pub heuristic_damage: u64,
    /// Number of moves that this member has completed as the leader of the first group.
    pub moves_completed: u64,
    /// Number of moves that it has undone.
    pub moves_undone: u64,
    job: TaskId,
    inputs: VecDeque<Input>,
    events: VecDeque<ParticipantEvent>,
    /// The request of each call. A call has one at a time.
    clients: BTreeMap<TaskId, Client>,
    tickets: BTreeMap<Ticket, TaskId>,
    tickets_issued: u64,
    /// Ids of the idempotency keys of the requests in progress, even if their calls have ended.
    keys: BTreeMap<Ticket, Bytes>,
    by_key: BTreeSet<(Bytes, Ticket)>,
    exchanges: Exchanges,
    /// The saga for whose end a call waits, and the reverse.
    awaited: BTreeMap<TaskId, SagaId>,
    saga_waiters: BTreeSet<(SagaId, TaskId)>,
}

struct Client {
    ticket: Ticket,
    is_change: bool,
    result: Option<Result<Response, HostError>>,
}

impl Transactions {
    /// True while a change runs whose outcome would be unknown after a change of the leader.
    pub fn has_changes(&self) -> bool {
        self.clients.values().any(|client| client.is_change)
    }

    pub(super) fn start(tasks: &mut Tasks) -> Transactions {
        Transactions { job: tasks.spawn(Driver::default()), ..Transactions::default() }
    }

    /// True if a call has a request in progress.
    pub(super) fn serves(&self, call: TaskId) -> bool {
        self.clients.contains_key(&call)
    }

    /// True if a request is in progress whose idempotency key or order has this id.
    pub(super) fn runs(&self, id: &Bytes) -> bool {
        self.by_key.range((id.clone(), Ticket(0))..).next().is_some_and(|(other, _)| other == id)
    }

    /// Passes an input to the protocols.
    pub(super) fn tell(&mut self, tasks: &mut Tasks, input: Input) {
        self.inputs.push_back(input);
        tasks.wake(self.job);
    }

    pub(super) fn on_event(&mut self, tasks: &mut Tasks, event: ParticipantEvent) {
        self.events.push_back(event);
        tasks.wake(self.job);
    }

    /// Forgets a call. Its transaction continues.
    pub(super) fn leave(&mut self, call: TaskId) {
        self.exchanges.end(call);
        self.stop_waiting(call);
        if let Some(client) = self.clients.remove(&call) {
            self.tickets.remove(&client.ticket);
        }
    }

    /// Wakes a call when a saga ends, if this member leads then.
    pub(super) fn wake_at_end(&mut self, call: TaskId, saga: SagaId) {
        self.stop_waiting(call);
        self.awaited.insert(call, saga);
        self.saga_waiters.insert((saga, call));
    }

    fn stop_waiting(&mut self, call: TaskId) {
        if let Some(saga) = self.awaited.remove(&call) {
            self.saga_waiters.remove(&(saga, call));
        }
    }

    fn on_saga_ended(&self, tasks: &mut Tasks, saga: SagaId) {
        let waiters = self.saga_waiters.range((saga, TaskId(0))..=(saga, TaskId(u64::MAX)));
        waiters.for_each(|(_, call)| tasks.wake(*call));
    }

    fn on_reply(&mut self, tasks: &mut Tasks, Reply { ticket, result }: Reply) {
        if let Some(id) = self.keys.remove(&ticket) {
            self.by_key.remove(&(id, ticket));
        }
        if let Some(call) = self.tickets.remove(&ticket) {
            self.clients.get_mut(&call).expect("a ticket has a client").result = Some(result);
            tasks.wake(call);
        }
    }
}

/// Begins the request of a call. A leader that is about to stop begins no changes.
pub(super) fn submit(cx: &mut Context<'_>, request: Request) {
    let call = cx.id();
    let shared = &mut cx.services.transactions;
    shared.leave(call);
    shared.tickets_issued += 1;
    let ticket = Ticket(shared.tickets_issued);
    let is_change = matches!(request, Request::Run(_) | Request::Saga(_) | Request::Forget { .. });
    shared.clients.insert(call, Client { ticket, is_change, result: None });
    shared.tickets.insert(ticket, call);
    let key = match &request {
        Request::Run(transaction) => transaction.key.as_ref().map(|key| key.id.clone()),
        Request::Saga(SagaRequest::Begin(plan)) => Label::of(plan).key.map(|key| key.id),
        _ => None,
    };
    if let Some(id) = key {
        shared.keys.insert(ticket, id.clone());
        shared.by_key.insert((id, ticket));
    }

    if is_change && cx.conditions.is_draining {
        shared.on_reply(cx.tasks, Reply { ticket, result: Err(HostError::NotLeader) });
    } else {
        shared.tell(cx.tasks, Input::Client { ticket, request });
    }
}

/// Waits for the response to [`submit`].
pub(super) fn poll_response(cx: &mut Context<'_>) -> Poll<Result<Response, HostError>> {
    let call = cx.id();
    let shared = &mut cx.services.transactions;
    let Some(result) = shared.clients.get_mut(&call).and_then(|client| client.result.take()) else {
        return Poll::Pending;
    };
    shared.leave(call);
    Poll::Ready(result)
}

/// Delivers the messages of a process in another cluster. A follower drops them, and the sender retries.
pub(super) fn deliver(cx: &mut Context<'_>, from: NodeId, to: NodeId, messages: Vec<Message>) {
    if !cx.conditions.is_leader {
        return;
    }
    let call = cx.id();
    let shared = &mut cx.services.transactions;
    shared.exchanges.begin(call, from, to, &messages);
    for message in messages {
        shared.tell(cx.tasks, Input::Message(ProcessMessage { from, to, message }));
    }
}

/// Waits for the responses to [`deliver`]. Those that miss the deadline are sent as new requests.
pub(super) fn poll_messages(cx: &mut Context<'_>, deadline: Time) -> Poll<Vec<Message>> {
    let call = cx.id();
    if cx.conditions.is_leader
        && cx.services.transactions.exchanges.is_waiting(call)
        && cx.until(deadline).is_pending()
    {
        cx.wake_on_leader_change();
        return Poll::Pending;
    }
    Poll::Ready(cx.services.transactions.exchanges.end(call))
}
