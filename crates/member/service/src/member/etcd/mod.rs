//! etcd's v3 API. [`synod_etcd::service`] has its semantics, and these calls execute them.

mod administration;
mod batch;
mod batching;
mod membership;
mod metadata;
mod operation;
pub(super) mod passwords;
mod reads;
mod recipes;
mod streams;
mod watch;

pub use batch::{Batch, Reads, Results};
pub(super) use batch::{BatchCall, Served};
pub use batching::{Batches, Outcome, Waiting};
pub use metadata::ETCD_STORE;

use super::quotas::Quota;
use super::tasks::Tasks;
use super::{AuditResult, Call, CatchUp, Context, EffectTicket, Needs, Policy, Rejection, TaskId};
use crate::Machine;
use bytes::Bytes;
use membership::FindKeepers;
use std::collections::BTreeMap;
use std::task::Poll;
use std::time::Duration;
use synod_auth::{Access, Login, Route};
use synod_etcd::proto::etcdserverpb::{ResponseHeader, WatchResponse};
use synod_etcd::service::{
    self, Prepared, Rpc, RpcKind, SMALL_MESSAGE_BYTES_MAX, ServiceConfig, ServiceState, StreamId,
};
use synod_etcd::{Code, Limits, Refusal, Watchers};
use synod_replica::ClientError;

/// The leases of all clients.
pub(super) const LEASES: Quota = Quota {
    id: 0,
    resource: "etcd's leases (`leases-max`)",
    capacity: |config| config.etcd.leases_max as u64,
    records: |models| (models.store.leases().ledger(), models.store.leases().len() as u64),
};

/// Version of etcd whose API is supported. Clients split it into numbers, so it has no suffix.
pub const VERSION: &str = "3.6.14";
/// [`VERSION`] without its patch level, as etcd reports it for a cluster and for its files.
pub const MINOR_VERSION: &str = "3.6.0";
/// Working memory of a read of a range or of the history, in bytes: one part, and its encoding.
const PART_BYTES: usize = 4 << 20;

/// A gRPC call.
#[derive(Debug)]
pub struct Request {
    /// Its method.
    pub rpc: Rpc,
    /// Its encoded message.
    ///
    /// `None` opens a stream. Watch requests then arrive as [frames](super::Message::Frames), while each
    /// renewal of a lease is a call of its own.
    pub message: Option<Bytes>,
    /// The decoded message, after [`Request::prepared`].
    pub prepared: Option<Box<Prepared>>,
    /// The token of a session, or [`NEW`](super::session::NEW).
    pub session: Option<String>,
    /// The sequencer on which a write depends.
    pub sequencer: Option<Bytes>,
    /// True if the call ends when the member has no leader.
    pub needs_leader: bool,
}

/// An output of a gRPC call.
#[derive(Clone, Debug)]
pub enum Response {
    /// A message for the client, with the new token of its session if it has one.
    Message(service::Response, Option<String>),
    /// The call has failed.
    Refused(Refusal),
    /// The call has succeeded, and has no more messages.
    Ended,
    /// A stream is open for this client.
    Opened(Login),
    /// A watch stream has taken this number of requests.
    Taken(usize),
    /// A response of a watch stream without changes.
    Notice(WatchResponse),
    /// Responses of a watch stream with changes, or their fragments.
    Changes(Vec<WatchResponse>),
}

/// Work of the host for a gRPC call. A [`Response`] that it yields is the call's last.
#[derive(Clone, Debug)]
pub enum Effect {
    /// Reports the member's status, with this header.
    Status(ResponseHeader, EffectTicket<Response>),
    /// Merges the files of the state.
    Defragment(EffectTicket<Response>),
    /// Streams a backup to the client.
    Snapshot {
        /// True if the host must use the state as it is, because there is no quorum.
        is_stale: bool,
        /// The groups that a partial backup leaves out.
        without_groups: Vec<synod_keyspaces::GroupId>,
        /// Yields the end of the stream.
        ticket: EffectTicket<Response>,
    },
}

/// State that all gRPC calls share.
pub struct Etcd {
    /// Results of the calls since the start.
    pub stats: Stats,
    /// Time since 1970 at which a client last received a whole snapshot.
    pub last_snapshot_sent: Option<Duration>,
    /// The requests that a batch has ended in the current poll.
    pub(super) served: Vec<Served>,
    find_keepers: FindKeepers,
    state: ServiceState,
    streams: BTreeMap<StreamId, TaskId>,
}

/// Numbers of finished calls, by result.
#[derive(Clone, Copy, Debug, Default)]
pub struct Stats {
    /// Successful writes.
    pub commands: u64,
    /// Successful reads.
    pub reads: u64,
    /// Invalid or forbidden requests.
    pub refused: u64,
    /// Requests without a result in time.
    pub timed_out: u64,
    /// Requests that the member could not serve.
    pub failed: u64,
}

impl Request {
    /// Creates a call without metadata.
    pub fn new(rpc: Rpc, message: Option<Bytes>) -> Request {
        Request { rpc, message, prepared: None, session: None, sequencer: None, needs_leader: false }
    }

    /// Does the work that needs no state, on the calling thread. `limits` must be those of the member.
    pub fn prepared(self, limits: &Limits) -> Request {
        let prepared = self.message.as_ref().and_then(|message| self.rpc.prepare(message, limits));
        Request { prepared: prepared.map(Box::new), ..self }
    }
}

/// The member decodes the message of a copy itself.
impl Clone for Request {
    fn clone(&self) -> Request {
        let Request { rpc, ref message, ref session, ref sequencer, needs_leader, .. } = *self;
        let request = Request::new(rpc, message.clone());
        Request { session: session.clone(), sequencer: sequencer.clone(), needs_leader, ..request }
    }
}

/// Returns the policy that a client must pass before more than [`SMALL_MESSAGE_BYTES_MAX`] are decoded.
///
/// # Errors
/// The method needs no login, so it takes only small messages.
pub fn policy_for_large(route: Route) -> Result<Policy, Refusal> {
    if route.access == Access::Open {
        let text =
            format!("a login or health check is too large: send at most {SMALL_MESSAGE_BYTES_MAX} bytes");
        return Err(Refusal::new(Code::InvalidArgument, text));
    }
    Ok(policy_of(route))
}

impl Etcd {
    /// Returns all watchers, for their counters.
    pub fn watchers(&self) -> &Watchers {
        self.state.watchers()
    }

    pub(super) fn new(config: &super::Config, find_keepers: FindKeepers) -> Etcd {
        Etcd {
            stats: Stats::default(),
            last_snapshot_sent: None,
            served: Vec::new(),
            find_keepers,
            state: ServiceState::new(config.etcd.clone()),
            streams: BTreeMap::new(),
        }
    }

    pub(super) fn call_for(&mut self, config: &ServiceConfig, mut request: Request) -> Box<dyn Call> {
        match (request.rpc.kind, request.message.take()) {
            (RpcKind::Watch, _) => Box::new(watch::Watch::new(&request)),
            (_, None) => Box::new(streams::Stream::new(&request)),
            (RpcKind::Health { .. }, Some(message)) => Box::new(streams::Health::new(&request, message)),
            (_, Some(message)) => match request.rpc.route.name {
                recipes::LOCK | recipes::CAMPAIGN => {
                    Box::new(recipes::Candidacy::new(request, message, self.state.open()))
                }
                recipes::OBSERVE => Box::new(recipes::Observation::new(request, message, self.state.open())),
                _ => Box::new(operation::Operation::new(config, request, message)),
            },
        }
    }

    /// Passes the applied changes to the watchers. Their streams take turns, so writes do not wait for them.
    pub(super) fn follow(&mut self, state: &mut Machine, tasks: &mut Tasks) {
        self.state.on_applied(state.store_mut());
        while let Some(stream) = self.state.next_woken() {
            if let Some(task) = self.streams.get(&stream) {
                tasks.defer(*task);
            }
        }
    }
}

impl From<Rejection> for Refusal {
    fn from(rejection: Rejection) -> Refusal {
        match rejection {
            Rejection::Access(error) => error.into(),
            Rejection::TooManyLogins => Refusal::BUSY,
            Rejection::Damaged => ClientError::Damaged.into(),
            Rejection::Corrupt => Refusal::CORRUPT,
            Rejection::Group(rejection) => rejection.into(),
            Rejection::NoSpace(limit) => Refusal::NO_SPACE.at_option(limit.name()),
            Rejection::Behind(error) | Rejection::Replica(error) => error.into(),
            Rejection::NotStarted(_) => Refusal::new(Code::Unavailable, rejection.to_string()),
            // Clients know only these errors as unknown outcomes.
            Rejection::Interrupted => Refusal::TIMEOUT,
            Rejection::Deadline => Refusal::DEADLINE_EXCEEDED,
            Rejection::Stopped => Refusal::STOPPED,
        }
    }
}

impl From<Response> for super::Response {
    fn from(response: Response) -> Self {
        super::Response::Etcd(response)
    }
}

impl From<service::Response> for Response {
    fn from(message: service::Response) -> Self {
        Response::Message(message, None)
    }
}

/// Returns the policy of a method, as far as it does not depend on the message.
fn policy_of(route: Route) -> Policy {
    let needs = match route.name {
        "/etcdserverpb.Maintenance/Status" | "/etcdserverpb.Cluster/MemberList" => Needs::Monitoring,
        "/etcdserverpb.Maintenance/Snapshot" => Needs::FirstGroup,
        "/etcdserverpb.Auth/Authenticate" => Needs::State,
        name if name.starts_with("/grpc.health.") => Needs::Monitoring,
        name if name.starts_with("/etcdserverpb.Cluster/") => Needs::State,
        name if name.starts_with("/etcdserverpb.Maintenance/") => Needs::State,
        _ => Needs::FirstGroup,
    };
    Policy { needs, catch_up: CatchUp::BeforeDenial, ..Policy::read(route) }
}

/// Converts the progress of a call for the member.
fn conclude(
    cx: &mut Context<'_>,
    progress: Poll<Result<Response, Refusal>>,
) -> Poll<Result<super::Response, Rejection>> {
    progress.map(|result| {
        let response = result.unwrap_or_else(Response::Refused);
        if let Response::Refused(refusal) = &response {
            cx.release();
            on_refused(cx, refusal);
        }
        Ok(response.into())
    })
}

/// Counts and audits the end of a failed call.
fn on_refused(cx: &mut Context<'_>, refusal: &Refusal) {
    let stats = &mut cx.services.etcd.stats;
    if [Refusal::TIMEOUT, Refusal::DEADLINE_EXCEEDED].contains(refusal) {
        stats.timed_out += 1;
    } else if refusal.code == Code::Unavailable
        || refusal.is_busy()
        || refusal.message == Refusal::NO_SPACE.message
    {
        stats.failed += 1;
    } else {
        stats.refused += 1;
    }

    let error = refusal.message.to_string();
    cx.audit(if refusal.is_about_access() {
        AuditResult::Refused(error)
    } else {
        AuditResult::Failed(error)
    });
}

/// Lends the member to etcd's service.
fn with_service<T>(cx: &mut Context<'_>, step: impl FnOnce(&mut service::Context<'_>) -> T) -> T {
    step(&mut service::Context {
        state: &mut cx.services.etcd.state,
        store: cx.replica.machine_mut().store_mut(),
        now: cx.now,
        epoch: cx.conditions.epoch,
        random: &mut || cx.env.random(),
    })
}

/// Returns the header of a response at the current revision.
fn header(cx: &Context<'_>) -> ResponseHeader {
    cx.services.etcd.state.header(cx.conditions.epoch, cx.state().store().revision())
}

/// Removes the watchers of this task's stream.
fn close_stream(cx: &mut Context<'_>, stream: StreamId) {
    let etcd = &mut cx.services.etcd;
    etcd.state.close(stream);
    etcd.streams.remove(&stream);
}
