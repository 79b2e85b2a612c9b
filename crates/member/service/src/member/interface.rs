//! The data that a member and its host exchange.

use super::{
    Completion, EffectTicket, Policy, Rejection, Timings, consul, etcd, groups, health, http, maintenance,
    select, sharing, transactions, zookeeper,
};
use crate::{Machine, Query, selector};
use bytes::Bytes;
use core::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use synod_api::activity::SlowRequest;
use synod_api::diagnosis::Finding;
use synod_auth::{Login, Password, Proof};
use synod_keyspaces::weak::host::{WeakConfig, WeakFiles, WeakInput};
use synod_protocols::log::{Member as LogMember, Ticket};
use synod_protocols::{NodeId, Time};
use synod_replica::clock::Clock;
use synod_replica::disk_space::DiskSpace;
use synod_replica::identity::MemberRecord;
use synod_replica::model::ModelError;
use synod_replica::{ClusterId, Reply};

/// Settings of a member.
#[derive(Clone, Debug)]
pub struct Config {
    /// Id of the cluster.
    pub cluster: ClusterId,
    /// Id of this member.
    pub id: NodeId,
    /// Time after which the replica fails a request.
    pub request_timeout: Duration,
    /// Time without a leader's messages after which an election begins.
    pub election_timeout: Duration,
    /// Settings of the scheduler.
    pub sharing: sharing::Config,
    /// Maximum number of learners. Additional ones are refused.
    pub learners_max: usize,
    /// Name and client addresses that this member stores in the membership. `None` leaves them unchanged.
    pub advertised: Option<super::members::Advertised>,
    /// Scheme of the members' URLs for clients: `http` or `https`.
    pub client_scheme: &'static str,
    /// Scheme of their URLs for peers.
    pub peer_scheme: &'static str,
    /// Pause between two rounds of the diagnosis. With `None`, there are no rounds.
    pub diagnosis_interval: Option<Duration>,
    /// Upgrades that are finalized without an operator.
    pub auto_finalize: Option<super::upgrade::AutoFinalize>,
    /// Settings of etcd's API.
    pub etcd: synod_etcd::service::ServiceConfig,
    /// Settings of ZooKeeper's API.
    pub zookeeper: synod_zookeeper::service::Config,
    /// Settings of the background work.
    pub maintenance: maintenance::Config,
    /// Settings of Consul's service.
    pub consul: consul::Config,
    /// Settings for a cluster with several groups.
    pub groups: groups::Config,
    /// Settings of Synod's own HTTP API.
    pub http: http::Config,
    /// Settings of transactions and sagas.
    pub transactions: transactions::Config,
    /// Settings of causal and eventual keyspaces.
    pub weak: WeakConfig,
}

impl Config {
    /// Returns the default settings for a member.
    pub fn new(cluster: ClusterId, id: NodeId) -> Config {
        Config {
            cluster,
            id,
            request_timeout: Duration::from_secs(5),
            election_timeout: Duration::from_secs(1),
            sharing: sharing::Config::default(),
            learners_max: 1,
            advertised: None,
            client_scheme: "http",
            peer_scheme: "http",
            diagnosis_interval: None,
            auto_finalize: None,
            etcd: synod_etcd::service::ServiceConfig::new(cluster, id),
            zookeeper: Default::default(),
            maintenance: Default::default(),
            consul: Default::default(),
            groups: Default::default(),
            http: Default::default(),
            transactions: Default::default(),
            weak: Default::default(),
        }
    }
}

/// Id of a task. The host chooses those of calls: below 2<sup>63</sup>, and never the same one twice.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TaskId(pub u64);

/// Id of a client's connection, chosen by the host.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ConnectionId(pub u64);

/// The client of a call.
#[derive(Clone, Debug, Default)]
pub struct Caller {
    /// Its connection.
    pub connection: ConnectionId,
    /// Its address.
    pub address: Option<SocketAddr>,
    /// Common name of its verified certificate. It names the user unless there is a proof.
    pub certificate: Option<Arc<str>>,
    /// True if it is served only while authentication is enabled, because it is on another machine and has no
    /// certificate.
    pub needs_authentication: bool,
    /// The user who last [logged in](Environment::on_login) on its connection. It grants no permission.
    pub last_user: Option<Arc<str>>,
    /// Its token or password.
    pub proof: Option<Proof>,
    /// Time at which it stops waiting.
    pub deadline: Option<Time>,
    /// Number of additional copies that its front end makes of a response, to convert it.
    pub copies: usize,
}

impl Caller {
    /// Returns the machine of this client.
    pub fn host(&self) -> sharing::Host {
        self.address.map_or_else(sharing::Host::default, |address| sharing::Host::of(address.ip()))
    }
}

/// An event for a member.
#[derive(Debug)]
pub enum Input {
    /// A client begins a call. Unless it is cancelled, the call ends with exactly one [`Output::End`].
    Call {
        /// Id of the new call.
        id: TaskId,
        /// The client.
        caller: Caller,
        /// The request.
        request: Request,
    },
    /// A client sends more on an open call. The call's responses say when it may, which bounds the queue.
    Message(TaskId, Message),
    /// A client has taken one [`Output::Part`].
    Credit(TaskId),
    /// A client has left.
    Cancel(TaskId),
    /// The replica answers one of [`Outbox::requests`].
    Reply(Reply<Machine>),
    /// The host has executed one of [`Outbox::effects`].
    Completed(Completion),
    /// An external participant or another cluster has responded.
    Participant(Box<transactions::ParticipantEvent>),
    /// An event for the causal and eventual keyspaces.
    Weak(Box<WeakInput>),
    /// Fault injection: if true, this member sends no envelopes, and refuses all requests on links.
    CutGroups(bool),
    /// This member is about to stop, so it should begin no work whose outcome would then be unknown.
    Drain,
    /// The member stops. All calls end with [`Rejection::Stopped`].
    Stop,
}

/// A client's request.
#[derive(Debug)]
pub enum Request {
    /// A gRPC call of etcd's API.
    Etcd(etcd::Request),
    /// Small calls of that API.
    EtcdBatch(etcd::Batch),
    /// A connection or a command on ZooKeeper's port.
    ZooKeeper(zookeeper::Request),
    /// A request about the links between groups.
    Link(groups::Request),
    /// A request to Synod's own HTTP API.
    Http(Box<http::Request>),
    /// A request to Consul's API or DNS.
    Consul(consul::Request),
    /// Passes admission and does nothing else. A front end sends it before it decodes a large request.
    Admit(Policy),
}

/// Additional input of a streaming call.
#[derive(Debug)]
pub enum Message {
    /// Whole messages of the call's protocol, without their framing.
    Frames(Vec<Bytes>),
    /// The client sends no more, but still receives.
    End,
    /// The size of each response that a front end has read for a batch, in bytes.
    EtcdReads(Vec<Option<usize>>),
    /// The front end gives up a ZooKeeper connection.
    ZooKeeper(zookeeper::Violation),
}

/// A response to a [`Request`] of the same name.
#[derive(Debug)]
pub enum Response {
    /// An output of a gRPC call.
    Etcd(etcd::Response),
    /// The results of small calls.
    EtcdBatch(etcd::Results),
    /// An output for a client of ZooKeeper.
    ZooKeeper(zookeeper::Response),
    /// A response about the links between groups.
    Link(groups::Response),
    /// A response of Synod's own HTTP API.
    Http(http::Response),
    /// A response of Consul's service.
    Consul(consul::Response),
    /// The client's verified identity.
    Admitted(Login),
}

impl Response {
    /// Returns the approximate size in bytes, as far as it is known before a front end encodes it.
    pub(super) fn size(&self) -> usize {
        match self {
            Response::Etcd(etcd::Response::Message(message, _)) => message.message_len(),
            Response::Etcd(etcd::Response::Changes(parts)) => parts.iter().map(synod_etcd::message_len).sum(),
            Response::ZooKeeper(zookeeper::Response::Frames { bytes, .. }) => bytes.len(),
            Response::Consul(consul::Response::Read(answer, ..)) => answer.bytes,
            Response::Http(http::Response::Encoded(encoded)) => encoded.body.len(),
            _ => 0,
        }
    }
}

/// A front end takes the response of its own API. These functions panic for that of another one.
impl Response {
    /// Returns the response to a [`Request::Etcd`].
    pub fn into_etcd(self) -> etcd::Response {
        select(self, selector!(Response::Etcd(response) => response))
    }

    pub(super) fn into_etcd_batch(self) -> etcd::Results {
        select(self, selector!(Response::EtcdBatch(results) => results))
    }

    /// Returns the response to a [`Request::Link`].
    pub fn into_link(self) -> groups::Response {
        select(self, selector!(Response::Link(response) => response))
    }

    /// Returns the response to a [`Request::Http`].
    pub fn into_http(self) -> http::Response {
        select(self, selector!(Response::Http(response) => response))
    }

    /// Returns the response to a [`Request::Consul`].
    pub fn into_consul(self) -> consul::Response {
        select(self, selector!(Response::Consul(response) => response))
    }
}

/// An output of a call.
#[derive(Debug)]
pub enum Output {
    /// A response that is not the last. The host returns an [`Input::Credit`] when the client has taken it.
    Part(Response),
    /// The end of the call.
    End(Result<Response, Rejection>),
}

/// Work that needs the host's threads, files, sockets or counters. If it has a result, it carries the
/// ticket with which the host [completes](EffectTicket::complete) it.
#[derive(Debug)]
pub enum Effect {
    /// Work for a gRPC call.
    Etcd(etcd::Effect),
    /// Background work on files.
    Maintenance(maintenance::Effect),
    /// Work for the diagnosis.
    Health(health::Effect),
    /// Sends a request to a member of any group. An error is the reason for the log why the link has failed.
    Link(groups::LinkCall, EffectTicket<Result<groups::LinkResponse, String>>),
    /// Work for a request to the HTTP API.
    Http(Box<http::HostCall>),
    /// Work of a transaction or saga. Its results are [`Input::Participant`].
    Participant(Box<transactions::ParticipantEffect>),
    /// An operator's request to an external participant.
    QueryParticipant(Box<transactions::ParticipantQuery>),
    /// Runs a health check once.
    Probe(consul::ProbeRequest, EffectTicket<consul::ProbeResult>),
    /// Stops the member, after it has transferred any leadership.
    Leave,
    /// Reads from a view of the state, on another thread. The host completes it even if it is abandoned.
    Read(super::ReadStep),
    /// Hashes a new password. The host completes it even if it is abandoned.
    HashPassword(Password, EffectTicket<String>),
    /// Compares a password with a hash. The host completes it even if it is abandoned.
    VerifyPassword {
        /// The client's password.
        password: Password,
        /// The stored hash. Without one the comparison fails, but it must take as long.
        hash: Option<String>,
        /// Yields true if the password is right.
        ticket: EffectTicket<bool>,
    },
}

/// The results of a run. The host executes each list in order, and empties it.
#[derive(Debug, Default)]
pub struct Outbox {
    /// Events for the operator and the replica.
    pub notices: Vec<Notice>,
    /// Requests to the replica.
    pub requests: Vec<(Ticket, synod_replica::Request<Query>)>,
    /// Work for the host, with the task that wants it and the [id](EffectTicket::id) of its ticket.
    pub effects: Vec<(TaskId, Ticket, Effect)>,
    /// Effects whose task has ended. The host may cancel them, and must send nothing more to their clients.
    pub abandoned: Vec<Ticket>,
    /// Responses to clients.
    pub outputs: Vec<(TaskId, Output)>,
}

/// An event that the host reports.
#[derive(Debug)]
pub enum Notice {
    /// A line for the log.
    Info(String),
    /// A warning for the log.
    Warning(String),
    /// A warning that clients can cause at any rate, so the host omits repetitions.
    RepeatedWarning(String),
    /// A limit has refused a request, and no response tells the front end.
    Limit {
        /// Name of the limit.
        name: &'static str,
        /// Explanation, without secrets.
        message: String,
    },
    /// An entry for the audit log.
    Audit(Audit),
    /// A finding has entered or left the diagnosis.
    Finding {
        /// The finding.
        finding: Finding,
        /// False if it is resolved.
        is_raised: bool,
    },
    /// An entry for the log of slow requests.
    SlowRequest {
        /// The request.
        request: SlowRequest,
        /// Number of slow requests that the rate limit has omitted since the last entry.
        omitted: u64,
    },
    /// The state cannot be read. The host calls [`synod_replica::Replica::on_state_error`].
    StateError(&'static str, ModelError),
    /// A file has failed, for this reason. The host must stop the member.
    Fatal(String),
}

/// A request that was administrative, that deleted a range or a tree, or that lacked a permission.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Audit {
    /// Address of the client.
    pub address: Option<SocketAddr>,
    /// The user, if the client has proved one.
    pub user: Option<String>,
    /// Name of the route.
    pub route: &'static str,
    /// Subject of the request, which may be empty.
    pub target: String,
    /// Result of the request.
    pub result: AuditResult,
    /// Size and time of a deletion.
    pub deleted: Option<Deleted>,
}

/// The deletion of a range or a tree.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Deleted {
    /// Number of keys or nodes.
    pub keys: u64,
    /// Time since 1970 just before the first request, by this member's clock.
    pub began: Duration,
}

/// Result of an audited request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AuditResult {
    /// It has succeeded.
    Done,
    /// It was permitted, but has failed with this error.
    Failed(String),
    /// Access was refused with this error.
    Refused(String),
}

/// Facts that a member reads from its host during a run. Only the files of weak keyspaces may wait.
pub trait Environment {
    /// Returns a number that clients cannot predict.
    fn random(&mut self) -> u64;

    /// Returns the wall clock, as checked within this group.
    fn wall_clock(&self) -> Clock;

    /// Reads the monotonic clock and the uncorrected time since 1970, at the same moment.
    fn unchecked_clocks(&self) -> (Time, Duration);

    /// Returns the name and the addresses that the membership or the charter has for a member.
    fn record(&self, member: &LogMember) -> Option<MemberRecord>;

    /// Returns the address for clients that a member has announced since this one started.
    fn client_address(&self, member: NodeId) -> Option<String>;

    /// True if there is a link to another member of this group.
    fn is_connected(&self, member: NodeId) -> bool;

    /// Returns the host's work for the replica. The default suits a host whose work takes no time.
    fn timings(&self) -> Timings {
        Timings::default()
    }

    /// True if that member also responds. A frozen process keeps its link.
    fn is_responding(&self, member: NodeId) -> bool {
        self.is_connected(member)
    }

    /// Returns the URL of a database without its password. Only the database's driver can find that.
    fn redact_database_url(&self, url: &str) -> String;

    /// True if a connection may take this much [memory for responses](sharing::Resource::Responses).
    fn has_room(&self, connection: ConnectionId, bytes: usize) -> bool;

    /// True if a connection has the [memory](sharing::Resource::Streams) for another watcher of etcd.
    fn has_room_for_watcher(&self, _connection: ConnectionId) -> bool {
        true
    }

    /// Counts `bytes` as unread until the front end has taken the call's last output of this run.
    fn reserve(&mut self, connection: ConnectionId, call: TaskId, bytes: usize);

    /// Sets the working memory of a call, in bytes. The member sets it to 0 before the call ends.
    fn hold(&mut self, _connection: ConnectionId, _call: TaskId, _bytes: usize) {}

    /// Charges a connection's memory to a user from now on.
    fn on_login(&mut self, _connection: ConnectionId, _user: &Arc<str>) {}

    /// Reads a clock that advances during a run, to measure work. Without one, only estimates are charged.
    fn stopwatch(&self) -> Time {
        Time::ZERO
    }

    /// Returns the files of causal and eventual keyspaces. Without them, no such keyspace starts.
    fn weak_files(&mut self) -> Option<&mut dyn WeakFiles> {
        None
    }

    /// Returns the disk space now, given the last measurement. The member asks before each write while the
    /// disk is nearly full.
    fn disk_space(&self, _state: &Machine, measured: &super::space::Measurement) -> DiskSpace {
        measured.space
    }
}
