//! Consul's service: reads and blocking queries, writes, DNS lookups, and the member's agent with its checks.
//!
//! [`synod_consul`] has the data model, the permissions, and the translation of HTTP requests.

mod agent;
mod dns;
mod heartbeat;
mod lists;
mod reads;
pub mod rejections;
mod retry;
mod stream;
mod writes;

pub use synod_consul::agent::{ProbeRequest, ProbeResult};

pub(super) use retry::{LOCKS, SESSIONS};

use super::sharing::Host;
use super::tasks::Tasks;
use super::{Call, Client, Context, Job, Rejection, TaskId};
use std::any::Any;
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::task::Poll;
use std::time::Duration;
use synod_auth::Route;
use synod_consul::agent::{Acknowledgement, Token};
use synod_consul::api::{Cluster, Operation, Readable, is_large};
use synod_consul::dns::Records;
use synod_consul::{
    Agent, Answer, Changes, Index, Item, Limit, Limits, Permissions, Query, Refusal, Waiters,
};
use synod_protocols::Time;
use synod_replica::model::ModelError;

/// Estimated memory for the deletion of a small key, in bytes.
const DELETED_KEY_BYTES: u64 = 1 << 10;

/// Settings of Consul's service.
#[derive(Clone, Debug)]
pub struct Config {
    /// This member as a node of the catalog. With `None`, it does not register, and runs no checks.
    pub agent: Option<Agent>,
    /// Host and port at which remote agents reach this member's HTTP API. Empty if they cannot.
    pub address: String,
    /// Pause between two heartbeats of the agent.
    pub heartbeat_interval: Duration,
    /// Name of the only datacenter.
    pub datacenter: String,
    /// The user whose permissions apply to DNS, which has no logins.
    pub dns_user: Option<String>,
    /// Limits of commands and queries.
    pub limits: Limits,
    /// Maximum size of the records in a list that is held whole, in bytes. A larger one is sent in parts. The
    /// limits above do not apply to lists.
    pub list_bytes_max: u64,
    /// Maximum memory for the deletion of trees, in bytes. It applies where it permits more than the limits
    /// above.
    pub deletion_bytes_max: u64,
    /// Number of records that a long list reads in one step.
    pub part_records: u64,
    /// Maximum number of blocking queries that wait. Additional ones get [`Response::TooManyQueries`],
    /// unless their client has few.
    pub blocking_max: usize,
    /// Time for which a request waits for a leader. Clients know only one member, which must hide elections.
    pub election_wait: Duration,
}

impl Default for Config {
    fn default() -> Config {
        Config {
            agent: None,
            address: String::new(),
            heartbeat_interval: Duration::from_secs(1),
            datacenter: "dc1".to_owned(),
            dns_user: None,
            limits: Limits::default(),
            list_bytes_max: 256 << 20,
            deletion_bytes_max: 512 << 20,
            part_records: 512,
            blocking_max: 10_000,
            election_wait: Duration::from_secs(7),
        }
    }
}

impl Config {
    /// Returns the limits for the parts of a list, whose size follows from [`Config::part_records`].
    fn part_limits(&self) -> Limits {
        Limits { records_max: u64::MAX, bytes_max: u64::MAX, ..self.limits }
    }

    fn deletion_limits(&self) -> Limits {
        Limits {
            records_max: self.limits.records_max.max(self.deletion_bytes_max / DELETED_KEY_BYTES),
            bytes_max: self.limits.bytes_max.max(self.deletion_bytes_max / 2),
            ..self.limits
        }
    }
}

/// A request of a client of Consul.
#[derive(Clone, Debug)]
pub enum Request {
    /// A request to the HTTP API. A list beyond [`Config::list_bytes_max`] has several responses, each a
    /// [`Response::Read`] with its next records. All but the last are an
    /// [`Output::Part`](super::Output::Part).
    Http {
        /// The [route](synod_consul::api::Endpoint::route) of its endpoint.
        route: Route,
        /// The end of its path, for the audit log.
        target: String,
        /// The work.
        operation: Operation,
    },
    /// A [name in the catalog](synod_consul::dns::Lookup::Catalog). It needs no quorum.
    Dns {
        /// The node, or the instances of the service.
        query: Query,
        /// A tag that the instances must have.
        tag: Option<String>,
    },
}

/// The response to a [`Request`].
#[derive(Clone, Debug)]
pub enum Response {
    /// The result of a read, and the part of it that the client may see.
    Read(Arc<SharedAnswer>, Freshness, Readable),
    /// The result of a command or of a renewal.
    Written(synod_consul::Response),
    /// The result of a remote agent's heartbeat.
    Heartbeat(Result<Acknowledgement, Refusal>),
    /// The client's permissions for its agent, and its ticket if it has logged in.
    Permissions(Permissions, Option<Token>),
    /// The member's view of its cluster.
    Cluster(Cluster),
    /// The DNS records of a name.
    Records(Result<Arc<Records>, Refusal>),
    /// There is nothing more to return.
    Done,
    /// The user for DNS may not read the catalog.
    DnsDenied,
    /// The query would have to wait, and [`Config::blocking_max`] others already do.
    TooManyQueries,
    /// The command needs the member's node, which cannot be registered. Nothing was done.
    Unregistered(Refusal),
}

/// The result of a query, for all calls that have asked it at the same time.
#[derive(Debug)]
pub struct SharedAnswer {
    /// The records.
    pub result: synod_consul::Response,
    /// Their approximate size, in bytes.
    pub bytes: usize,
    /// See [`is_large`].
    pub is_large: bool,
    /// A place for the front end's encodings, so that these calls share them too.
    pub encodings: OnceLock<Box<dyn Any + Send + Sync>>,
    /// `None` after a refusal, unless the list is only too large to hold.
    index: Option<Index>,
}

impl SharedAnswer {
    fn new(result: Result<Answer, Refusal>) -> Arc<SharedAnswer> {
        let index = result.as_ref().ok().map(|answer| answer.index);
        SharedAnswer::of(result.map(|answer| answer.items), index)
    }

    /// Returns the answer for a list that is too large to hold. Its index serves blocking queries.
    fn too_large(index: Index) -> Arc<SharedAnswer> {
        SharedAnswer::of(Err(Refusal::TooMuch(Limit::ResultSize)), Some(index))
    }

    fn of(result: synod_consul::Response, index: Option<Index>) -> Arc<SharedAnswer> {
        let bytes = result.iter().flatten().map(Item::bytes).sum();
        let is_large = result.as_deref().is_ok_and(is_large);
        Arc::new(SharedAnswer { result, bytes, is_large, encodings: OnceLock::new(), index })
    }

    /// Returns the index of a list that is too large to hold, and `None` for any other answer.
    fn index_if_too_large(&self) -> Option<Index> {
        self.index.filter(|_| self.result.is_err())
    }
}

/// The position of a read's result in time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Freshness {
    /// Index of the result, for the next blocking query.
    pub index: Index,
    /// Time since the last contact with a leader, or `None` if the member knows one.
    pub leaderless: Option<Duration>,
}

/// State that the tasks of this service share.
pub struct Consul {
    waiters: Waiters<TaskId>,
    /// Number of each holder's open queries that have blocked.
    blocked: BTreeMap<Holder, u64>,
    lists: lists::Lists,
    names: dns::Cache,
    name_updater: TaskId,
    leader_lost_at: Option<Time>,
    /// The job of the member's own agent.
    agent: Option<TaskId>,
    /// True if a client has changed checks since that job last ran.
    has_new_checks: bool,
    probes_finished: u64,
    /// Ids of that agent's checks whose credentials a restore has not brought back.
    pub(super) incomplete_checks: Vec<String>,
}

/// A client, or one host of a user.
type Holder = (Client, Option<Host>);

impl Consul {
    pub(super) fn start(config: &super::Config, tasks: &mut Tasks) -> Consul {
        tasks.spawn(Notifier);
        let agent = config.consul.agent.as_ref().filter(|_| !config.groups.is_further_group);
        Consul {
            waiters: Waiters::default(),
            blocked: BTreeMap::new(),
            lists: lists::Lists::default(),
            names: dns::Cache::default(),
            name_updater: tasks.spawn(dns::Updater),
            leader_lost_at: None,
            agent: agent.map(|agent| tasks.spawn(agent::OwnAgent::new(agent, &config.consul))),
            has_new_checks: false,
            probes_finished: 0,
            incomplete_checks: Vec::new(),
        }
    }

    /// Returns the number of waiting queries.
    pub fn blocking_queries(&self) -> usize {
        self.waiters.len()
    }

    /// Returns the number of runs of HTTP, TCP and gRPC checks.
    pub fn probes_finished(&self) -> u64 {
        self.probes_finished
    }
}

pub(super) fn call_for(request: Request) -> Box<dyn Call> {
    match request {
        Request::Dns { query, tag } => Box::new(dns::Lookup::new(query, tag)),
        Request::Http { route, target, operation } => match operation {
            Operation::Read(read) => Box::new(reads::ReadCall::new(route, target, read)),
            Operation::Write(write) => Box::new(writes::WriteCall::new(route, target, write)),
            Operation::Renew(session) => Box::new(writes::RenewCall::new(route, target, session)),
            Operation::ForceLeave(node) => Box::new(agent::ForceLeave::new(route, node)),
            Operation::Heartbeat(sent) => {
                Box::new(heartbeat::HeartbeatCall { route, exchange: heartbeat::Exchange::new(sent) })
            }
            Operation::Authorize => {
                Box::new(heartbeat::AuthorizeCall { route, retry: Default::default(), sealing: None })
            }
            Operation::Describe => Box::new(agent::Describe(route)),
            Operation::Leave => Box::new(agent::Leave(route)),
        },
    }
}

/// The job that wakes blocking queries. It runs before all calls, so none of them misses a change.
struct Notifier;

impl Job for Notifier {
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let follows_leader = super::progress::follows_leader(cx);
        let consul = &mut cx.services.consul;
        let mut changes = cx.replica.machine_mut().models_mut().consul.take_changes();
        if follows_leader {
            consul.leader_lost_at = None;
        } else if consul.leader_lost_at.is_none() {
            // Unless they allow stale results, all queries now need a new leader.
            consul.leader_lost_at = Some(cx.now);
            changes = Changes::everything();
        }

        consul.lists.on_changes(&changes);
        if consul.names.on_changes(&changes) {
            cx.tasks.defer(consul.name_updater);
        }
        if !consul.waiters.is_empty() {
            consul.waiters.wake(&changes).into_iter().for_each(|id| cx.tasks.defer(id));
        }
        cx.wake_on_next_run();
        Poll::Pending
    }

    fn runs_in_quarantine(&self) -> bool {
        true
    }
}

/// Reads the state, and reports any damage.
fn read_state<T>(
    cx: &mut Context<'_>,
    read: impl FnOnce(&synod_consul::Consul) -> Result<T, ModelError>,
) -> Result<T, Rejection> {
    // An abstaining member receives no more entries.
    if cx.conditions.is_abstaining {
        return Err(Rejection::Damaged);
    }
    read(cx.state().consul()).map_err(|error| cx.on_state_error("a read of Consul's data", error))
}

/// Same as [`read_state`], [without waiting for the disk](Context::without_waiting).
fn fetch_state<T>(
    cx: &mut Context<'_>,
    read: impl Fn(&synod_consul::Consul) -> Result<T, ModelError>,
) -> Poll<Result<T, Rejection>> {
    cx.without_waiting(|cx| read_state(cx, &read))
}

fn respond(response: Response) -> Poll<Result<super::Response, Rejection>> {
    Poll::Ready(Ok(super::Response::Consul(response)))
}
