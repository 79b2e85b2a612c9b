//! The stored records.

use crate::footprint;
use bytes::Bytes;
use std::fmt;
use std::ops::Deref;
use synod_protocols::wire::{DecodeError, Reader};
use synod_protocols::{NodeId, Wire, wire_format};
use synod_replica::model::locks::Owner;

/// Id of an agent's own check. Clients know it by Consul's name.
pub const MEMBER_CHECK: &str = "serfHealth";
/// Id of the critical check that a node has during its maintenance.
pub(crate) const MAINTENANCE_CHECK: &str = "_node_maintenance";
/// The service that all members provide.
pub const MEMBER_SERVICE: &str = "consul";

/// Lowest lease id of a session. The timers of checks have the positive ids below it.
pub(crate) const SESSION_LEASES: i64 = 1 << 62;

/// Count of the commands that have changed the model. A log index would not do: commands share log entries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Index(pub u64);

wire_format!(struct Index(_));

/// Id of a session. The proposer draws it at random, so it does not repeat after a restore.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct SessionId(pub u128);

impl SessionId {
    /// Parses a UUID. Any other text becomes the id 0, which no session has.
    pub fn parse(text: &str) -> SessionId {
        let id = u128::from_str_radix(&text.replace('-', ""), 16).ok().map(SessionId);
        id.filter(|id| id.to_string().eq_ignore_ascii_case(text)).unwrap_or_default()
    }

    /// Returns the id of the session's lease. No two existing sessions have the same.
    pub fn lease(self) -> i64 {
        (self.0 as i64 & i64::MAX) | SESSION_LEASES
    }

    /// Returns the session as an owner of locks.
    pub fn owner(self) -> Owner {
        Owner(self.lease())
    }
}

impl fmt::Display for SessionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let hex = format!("{:032x}", self.0);
        f.write_str(&[&hex[..8], &hex[8..12], &hex[12..16], &hex[16..20], &hex[20..]].join("-"))
    }
}

impl Wire for SessionId {
    fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.0.to_be_bytes());
    }

    fn decode(input: &mut Reader) -> Result<SessionId, DecodeError> {
        input.array("session").map(u128::from_be_bytes).map(SessionId)
    }
}

/// A record with the indexes of its creation and its last change.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Indexed<T> {
    /// The record.
    pub record: T,
    /// Index of the creation.
    pub create_index: Index,
    /// Index of the last change.
    pub modify_index: Index,
}

impl<T> Deref for Indexed<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.record
    }
}

impl<T: Wire> Wire for Indexed<T> {
    fn encode(&self, out: &mut Vec<u8>) {
        (self.create_index, self.modify_index).encode(out);
        self.record.encode(out);
    }

    fn decode(input: &mut Reader) -> Result<Self, DecodeError> {
        let (create_index, modify_index, record) = Wire::decode(input)?;
        Ok(Indexed { record, create_index, modify_index })
    }
}

/// The part of an entry that a client writes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Content {
    /// The value.
    pub value: Bytes,
    /// A number without a meaning for the server.
    pub flags: u64,
}

wire_format!(struct Content { value, flags });

/// A key with its value.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Entry {
    /// The key.
    pub key: Bytes,
    /// The value. Empty in the results of writes, and in lists of keys or locks.
    pub value: Bytes,
    /// See [`Content::flags`].
    pub flags: u64,
    /// Index of the creation.
    pub create_index: Index,
    /// Index of the last change.
    pub modify_index: Index,
    /// Number of acquisitions since the creation.
    pub lock_index: u64,
    /// Holder of the key's lock.
    pub session: Option<SessionId>,
}

/// Effect of a session's end on the keys that it holds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Behavior {
    /// They stay, without a holder.
    #[default]
    Release,
    /// They are deleted.
    Delete,
}

wire_format!(enum Behavior { 0 => Release, 1 => Delete });

/// A holder of locks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Session {
    /// The id.
    pub id: SessionId,
    /// Name for people.
    pub name: String,
    /// Node with which the session ends.
    pub node: String,
    /// Checks of that node. The session ends when one becomes critical or is removed.
    pub checks: Vec<String>,
    /// Effect of the end.
    pub behavior: Behavior,
    /// Time to live as the client has written it.
    pub ttl: String,
    /// Time to live in milliseconds, or 0 for none. The session lasts twice as long: clients rely on that.
    pub ttl_ms: u64,
    /// Time after the end in which nobody can acquire the session's locks, in nanoseconds.
    pub lock_delay_ns: u64,
    /// The user who has created it. Empty if authentication was disabled.
    pub user: String,
}

wire_format!(struct Session { id, name, node, checks, behavior, ttl, ttl_ms, lock_delay_ns, user });

/// Names with their values, in the order of the names.
pub type Pairs = Vec<(String, String)>;

/// A machine in the catalog.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Node {
    /// Name. Case is ignored.
    pub name: String,
    /// Optional UUID.
    pub id: String,
    /// IP address or host name.
    pub address: String,
    /// Addresses for other networks.
    pub tagged_addresses: Pairs,
    /// Metadata.
    pub meta: Pairs,
}

wire_format!(struct Node { name, id, address, tagged_addresses, meta });

/// An instance of a service on a node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Service {
    /// Id, unique on the node.
    pub id: String,
    /// Name of the service. Case is ignored.
    pub name: String,
    /// Tags.
    pub tags: Vec<String>,
    /// IP address or host name. Empty for that of the node.
    pub address: String,
    /// Port.
    pub port: u64,
    /// Addresses for other networks.
    pub tagged_addresses: Vec<TaggedAddress>,
    /// Metadata.
    pub meta: Pairs,
    /// Weights in SRV records.
    pub weights: Weights,
    /// True if an agent leaves the tags in the catalog as clients change them there.
    pub enable_tag_override: bool,
}

wire_format!(struct Service {
    id, name, tags, address, port, tagged_addresses, meta, weights, enable_tag_override,
});

impl Service {
    /// True if the instance has this tag, in any case.
    pub fn has_tag(&self, tag: &str) -> bool {
        self.tags.iter().any(|own| own.eq_ignore_ascii_case(tag))
    }
}

/// The address of a service in another network.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct TaggedAddress {
    /// Name of the network.
    pub tag: String,
    /// IP address or host name.
    pub address: String,
    /// Port.
    pub port: u64,
}

wire_format!(struct TaggedAddress { tag, address, port });

/// The weights of an instance in SRV records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Weights {
    /// Weight while all checks pass.
    pub passing: u64,
    /// Weight while a check warns.
    pub warning: u64,
}

wire_format!(struct Weights { passing, warning });

impl Weights {
    /// The weights of an instance that was registered without any.
    pub const EQUAL: Weights = Weights { passing: 1, warning: 1 };
}

/// Numbers of consecutive results that change the status of a check. 0 counts as 1.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Thresholds {
    /// Successes before it passes.
    pub successes: u64,
    /// Failures before it is critical.
    pub failures: u64,
}

wire_format!(struct Thresholds { successes, failures });

/// Result of a check, from best to worst.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Status {
    /// Healthy.
    Passing,
    /// Still in DNS, but not `passing`.
    Warning,
    /// Failed.
    #[default]
    Critical,
}

wire_format!(enum Status { 0 => Passing, 1 => Warning, 2 => Critical });

impl Status {
    /// Returns the name in the API.
    pub fn name(self) -> &'static str {
        ["passing", "warning", "critical"][self as usize]
    }
}

/// A health check of a node or of a service.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Check {
    /// Id, unique on the node.
    pub id: String,
    /// Name for people.
    pub name: String,
    /// Id of the service. Empty if the check concerns all services of the node.
    pub service: String,
    /// Notes for people.
    pub notes: String,
    /// Last result.
    pub status: Status,
    /// Text of the last result.
    pub output: String,
    /// Source of results.
    pub probe: Probe,
    /// Time for which the check may be critical before its service is removed, in milliseconds. 0: for ever.
    /// An agent's own check removes its node.
    pub deregister_after_ms: u64,
}

wire_format!(struct Check { id, name, service, notes, status, output, probe, deregister_after_ms });

/// A random number that tells a remote [agent](crate::agent) from others with the same node name.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Key(pub u64);

wire_format!(struct Key(_));

/// Source of a check's results.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Probe {
    /// Clients write them into the catalog.
    #[default]
    None,
    /// A client reports them, or else the check becomes critical.
    Ttl {
        /// Maximum time between two reports, in milliseconds.
        ttl_ms: u64,
    },
    /// Same as [`Probe::Ttl`], with the heartbeats of a member.
    Member {
        /// The member.
        member: NodeId,
        /// Maximum time between two heartbeats, in milliseconds.
        ttl_ms: u64,
    },
    /// Same as [`Probe::Ttl`], with the heartbeats of a remote agent.
    Agent {
        /// Its host.
        address: String,
        /// Its key, which no response to a client shows.
        key: Key,
        /// Maximum time between two heartbeats, in milliseconds.
        ttl_ms: u64,
    },
    /// The node's agent connects to an address. Only a member's agent has such checks in the catalog.
    Connect {
        /// The definition.
        polling: Polling,
    },
    /// A command, which never runs.
    Script,
    /// A remote agent has the definition, and reports the results.
    Remote {
        /// The type of that definition.
        kind: CheckKind,
    },
}

wire_format!(enum Probe {
    0 => None,
    1 => Ttl { ttl_ms },
    2 => Member { member, ttl_ms },
    3 => Connect { polling },
    4 => Script,
    5 => Agent { address, key, ttl_ms },
    6 => Remote { kind },
});

impl Probe {
    /// Returns the type that clients see.
    pub fn kind(&self) -> CheckKind {
        match self {
            Probe::None | Probe::Member { .. } | Probe::Agent { .. } => CheckKind::None,
            Probe::Ttl { .. } => CheckKind::Ttl,
            Probe::Connect { polling } => match polling.transport {
                Transport::Tcp => CheckKind::Tcp,
                Transport::Http { .. } => CheckKind::Http,
                Transport::Grpc { .. } => CheckKind::Grpc,
            },
            Probe::Script => CheckKind::Script,
            Probe::Remote { kind } => *kind,
        }
    }

    /// True if this is an agent's own check.
    pub(crate) fn is_agent(&self) -> bool {
        matches!(self, Probe::Member { .. } | Probe::Agent { .. })
    }

    /// True if the node's agent reports the results.
    pub(crate) fn is_reported(&self) -> bool {
        matches!(self, Probe::Connect { .. } | Probe::Remote { .. })
    }
}

/// The type of a check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the names are Consul's")]
pub enum CheckKind {
    None,
    Ttl,
    Tcp,
    Http,
    Grpc,
    Script,
}

wire_format!(enum CheckKind { 0 => None, 1 => Ttl, 2 => Tcp, 3 => Http, 4 => Grpc, 5 => Script });

impl CheckKind {
    /// Returns the name in the API.
    pub fn name(self) -> &'static str {
        ["", "ttl", "tcp", "http", "grpc", "script"][self as usize]
    }
}

/// Definition of a check that an agent runs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Polling {
    /// URL for HTTP, otherwise host and port. For gRPC, a slash and the name of a service may follow.
    pub target: String,
    /// The protocol.
    pub transport: Transport,
    /// Pause between two attempts, in milliseconds.
    pub interval_ms: u64,
    /// Timeout of an attempt, in milliseconds.
    pub timeout_ms: u64,
    /// Number of results in a row before the status changes.
    pub thresholds: Thresholds,
}

wire_format!(struct Polling { target, transport, interval_ms, timeout_ms, thresholds });

/// The protocol of a check.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Transport {
    /// Only a connection.
    #[default]
    Tcp,
    /// An HTTP request.
    Http {
        /// The request.
        request: HttpProbe,
    },
    /// A call of `grpc.health.v1.Health/Check`.
    Grpc {
        /// `None` for a connection without TLS.
        tls: Option<TlsProbe>,
    },
}

wire_format!(enum Transport { 0 => Tcp, 1 => Http { request }, 2 => Grpc { tls } });

/// TLS options of a check.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TlsProbe {
    /// Name that the server's certificate must have. Empty for the host of the target.
    pub server_name: String,
    /// True if any certificate is accepted.
    pub skips_verification: bool,
}

wire_format!(struct TlsProbe { server_name, skips_verification });

/// Request of an HTTP check.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HttpProbe {
    /// Method.
    pub method: String,
    /// Headers. They may contain secrets, so no response shows them.
    pub headers: Pairs,
    /// Body.
    pub body: String,
    /// Options for HTTPS.
    pub tls: TlsProbe,
    /// True if redirects are followed.
    pub follows_redirects: bool,
}

wire_format!(struct HttpProbe { method, headers, body, tls, follows_redirects });

/// A result from the catalog: a node, with one of its services or some of its checks if the query asks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Row {
    /// The node.
    pub node: Indexed<Node>,
    /// The service.
    pub service: Option<Indexed<Service>>,
    /// Checks of the node or of that service.
    pub checks: Vec<Indexed<Check>>,
}

impl Row {
    /// Returns the worst status of the checks.
    pub fn status(&self) -> Status {
        self.checks.iter().map(|check| check.status).max().unwrap_or(Status::Passing)
    }

    /// Returns the memory for the tags in a response, in bytes. Each check of the service repeats them.
    pub(crate) fn tags_bytes(&self) -> usize {
        let tags = self.service.iter().flat_map(|service| &service.record.tags);
        let copies = 1 + self.checks.iter().filter(|check| !check.service.is_empty()).count();
        tags.map(|tag| size_of::<String>() + footprint::of_encoded(tag.as_bytes()) as usize)
            .sum::<usize>()
            .saturating_mul(copies)
    }
}
