//! Commands, queries and their results.

use crate::author::Author;
use crate::identity::Agent;
use crate::records::{Check, Content, Entry, Index, Indexed, Node, Row, Service};
use crate::records::{Session, SessionId, Status};
use bytes::Bytes;
use synod_protocols::{NodeId, Wire, wire_format};
use synod_replica::disk_space::Growth;
use synod_replica::leases::LeaseTerm;

/// First byte of all commands.
pub(crate) const TAG: u8 = 0x70;

/// Room for each record that [`Limits::count_max`] permits, in bytes.
const AVERAGE_RECORD_BYTES: u64 = 1 << 10;
/// Lowest [`Limits::count_max`] from which the total size follows. It is part of the replicated semantics.
const SIZED_COUNT_MIN: u64 = 65_536;

/// A command with the inputs of the member that proposes it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Proposal {
    /// The command.
    pub command: Command,
    /// Revision of the users with which permissions were checked. The log refuses any but the current one.
    pub users_revision: Option<u64>,
    /// The user, with its permissions at that revision.
    pub author: Author,
    /// Limits of the proposer.
    pub limits: Limits,
}

wire_format!(struct Proposal { users_revision, author, limits, command });

impl Proposal {
    /// Encodes the proposal for the log.
    pub fn to_log(&self) -> Bytes {
        let mut out = Vec::with_capacity(128);
        out.push(TAG);
        self.encode(&mut out);
        out.into()
    }

    /// Decodes a command of the log. Returns `None` if it is invalid, or belongs to another model.
    pub fn from_log(command: &Bytes) -> Option<Proposal> {
        command.starts_with(&[TAG]).then(|| Proposal::from_bytes(command.slice(1..)).ok())?
    }
}

synod_replica::limits! {
    DeleteBuffer = "delete-buffer",
    Fixed = "fixed",
    KeySize = "consul-key-size-max",
    Keys = "txn-keys-max",
    Ops = "txn-ops-max",
    RecordSize = "consul-record-size-max",
    Records = "consul-records-max",
    ResultSize = "result-size-max",
    ValueSize = "consul-value-size-max",
}

/// Limits of a command or a query.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Maximum number of records that it lists. With more, it is refused.
    pub records_max: u64,
    /// Maximum decoded size of the records that it reads, in bytes. With more, it is refused.
    pub bytes_max: u64,
    /// Number of [marks](crate::blocking) after which older ones are forgotten.
    pub marks_max: u64,
    /// Maximum to which a command may raise each of the [`Counts`](crate::Counts). The total size of these
    /// records is limited in proportion. This bounds the work when a node fails.
    pub count_max: u64,
}

wire_format!(struct Limits { records_max, bytes_max, marks_max, count_max });

impl Default for Limits {
    fn default() -> Limits {
        Limits { records_max: 100_000, bytes_max: 64 << 20, marks_max: 4_096, count_max: 65_536 }
    }
}

impl Limits {
    /// Returns the maximum footprint of each kind of counted record. A low count leaves room for large ones.
    pub(crate) fn footprint_max(self) -> u64 {
        self.count_max.max(SIZED_COUNT_MIN).saturating_mul(AVERAGE_RECORD_BYTES)
    }

    /// Returns the part of [`Limits::count_max`] that a record with this footprint uses up.
    pub(crate) fn count_of(self, footprint: u64) -> u64 {
        footprint.div_ceil(self.footprint_max() / self.count_max.max(1))
    }
}

/// A change of the model.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// Executes all operations or none. Each sees the earlier ones, and all have the same index.
    Txn {
        /// The operations.
        ops: Vec<Op>,
    },
    /// Creates a session.
    CreateSession {
        /// The session.
        session: Session,
    },
    /// Ends a session, if it exists.
    DestroySession {
        /// The session.
        id: SessionId,
    },
    /// Reports a result of a TTL check.
    UpdateCheck {
        /// Node of the check.
        node: String,
        /// Id of the check.
        id: String,
        /// The result.
        status: Status,
        /// Text of the result.
        output: String,
    },
    /// Registers an [agent](crate::agent), unless another healthy one has its node.
    Join {
        /// The agent.
        agent: Agent,
    },
    /// Same as [`Command::Join`], for an agent that owns its registrations.
    JoinRemote {
        /// The agent.
        agent: Agent,
        /// Index of an inventory that has the right records, or 0. With any other, a failed node stays so.
        reconciled: Index,
    },
    /// Deletes the node of an agent, with its services and sessions.
    Leave {
        /// The agent. Nothing happens unless it has the node.
        agent: Agent,
    },
    /// Stores registrations of a remote agent.
    Publish {
        /// The agent, which must have its node.
        agent: Agent,
        /// The records.
        publication: Publication,
    },
    /// Stores the results of checks that an agent has run, and deletes records that it does not have.
    Report {
        /// The agent. Nothing happens unless it has its node.
        agent: Agent,
        /// The results.
        reports: Vec<Report>,
        /// The records to delete.
        strays: Vec<Stray>,
    },
    /// Stores the address at which remote agents reach a member.
    Advertise {
        /// The member.
        member: NodeId,
        /// Host and port of its HTTP API, or empty if other machines cannot reach it.
        address: String,
        /// All members. The addresses of others are dropped.
        members: Vec<NodeId>,
    },
    /// See [`LeaseOwner::begin_command`](synod_replica::leases::LeaseOwner::begin_command).
    Begin {
        /// The new term.
        term: LeaseTerm,
    },
    /// See [`LeaseOwner::expire_command`](synod_replica::leases::LeaseOwner::expire_command).
    Expire {
        /// Term of the decision.
        term: LeaseTerm,
        /// Leases, with the numbers of their grants.
        due: Vec<(i64, u64)>,
    },
}

wire_format!(enum Command {
    1 => Txn { ops },
    2 => CreateSession { session },
    3 => DestroySession { id },
    4 => UpdateCheck { node, id, status, output },
    5 => Join { agent },
    6 => Begin { term },
    7 => Expire { term, due },
    8 => Report { agent, reports, strays },
    9 => JoinRemote { agent, reconciled },
    10 => Leave { agent },
    11 => Publish { agent, publication },
    12 => Advertise { member, address, members },
});

impl Command {
    /// Describes the command in a few words.
    pub fn name(&self) -> &'static str {
        match self {
            Command::Txn { .. } => "write",
            Command::CreateSession { .. } => "create session",
            Command::DestroySession { .. } => "destroy session",
            Command::UpdateCheck { .. } | Command::Report { .. } => "check result",
            Command::Join { .. } | Command::JoinRemote { .. } => "agent is healthy",
            Command::Leave { .. } => "agent leaves",
            Command::Publish { .. } => "publish",
            Command::Advertise { .. } => "member's address",
            Command::Begin { .. } => "lease term",
            Command::Expire { .. } => "expire",
        }
    }

    /// Returns the space that the command needs.
    pub fn growth(&self) -> Growth {
        let growth = |op: &Op| match op {
            Op::Key { key, verb } => verb.growth(key),
            Op::Node { verb, .. } | Op::Service { verb, .. } | Op::Check { verb, .. } if verb.sets() => {
                Growth::Data
            }
            _ => Growth::None,
        };
        match self {
            Command::Txn { ops } => ops.iter().map(growth).sum(),
            Command::Publish { .. } => Growth::Data,
            Command::CreateSession { session } => Growth::of_record(session.to_bytes().len()),
            _ => Growth::None,
        }
    }
}

/// The result of a check that an agent has run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Report {
    /// Id of the check.
    pub id: String,
    /// The modify index that the check must have. So a delayed result never replaces a newer one, and never
    /// counts for another definition.
    pub index: Index,
    /// The result.
    pub status: Status,
    /// Text of the result.
    pub output: String,
}

wire_format!(struct Report { id, index, status, output });

/// A record on a remote agent's node that the agent does not have. `index` is the modify index that it must
/// have to be deleted.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the enum describes the fields")]
pub enum Stray {
    /// A service, with its checks.
    Service { id: String, index: Index },
    /// A check.
    Check { id: String, index: Index },
}

wire_format!(enum Stray { 1 => Service { id, index }, 2 => Check { id, index } });

/// Records that a remote agent adds to the catalog, or replaces there.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Publication {
    /// The index that the node's inventory must have. So a delayed publication never replaces newer records.
    pub seen: Index,
    /// Services.
    pub services: Vec<Service>,
    /// Checks. An existing one keeps its result.
    pub checks: Vec<Check>,
}

wire_format!(struct Publication { seen, services, checks });

/// An operation of a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Op {
    /// An operation on a key or a prefix.
    Key {
        /// The key or prefix.
        key: Bytes,
        /// The action.
        verb: Verb,
    },
    /// An operation on a node. A deletion includes its services, checks and sessions.
    Node {
        /// The action.
        verb: CatalogVerb,
        /// The node.
        node: Node,
    },
    /// An operation on a service. A deletion includes its checks.
    Service {
        /// The action.
        verb: CatalogVerb,
        /// Name of the node.
        node: String,
        /// The service.
        service: Service,
    },
    /// An operation on a check.
    Check {
        /// The action.
        verb: CatalogVerb,
        /// Name of the node.
        node: String,
        /// The check.
        check: Check,
    },
    /// Deletes the other checks of a service.
    KeepChecks {
        /// Name of the node.
        node: String,
        /// Id of the service.
        service: String,
        /// Ids of the checks that stay.
        checks: Vec<String>,
    },
}

wire_format!(enum Op {
    1 => Key { key, verb },
    2 => Node { verb, node },
    3 => Service { verb, node, service },
    4 => Check { verb, node, check },
    5 => KeepChecks { node, service, checks },
});

impl Op {
    /// True if the operation can change something.
    pub fn writes(&self) -> bool {
        match self {
            Op::Key { verb: Verb::Delete | Verb::DeleteTree | Verb::DeleteCas { .. }, .. } => true,
            Op::Key { verb, .. } => verb.content().is_some(),
            Op::Node { verb, .. } | Op::Service { verb, .. } | Op::Check { verb, .. } => {
                *verb != CatalogVerb::Get
            }
            Op::KeepChecks { .. } => true,
        }
    }
}

/// An action on a key. `index` is the modify index that the key must have.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the variants describe their fields")]
pub enum Verb {
    /// Writes the key. An equal content changes nothing.
    Set { content: Content },
    /// Writes the key if it has the index. With 0, it must not exist.
    Cas { content: Content, index: Index },
    /// Writes the key if the session can acquire its lock.
    Lock { content: Content, session: SessionId },
    /// Writes the key and releases its lock, if the session holds it.
    Unlock { content: Content, session: SessionId },
    /// Reads the key, which must exist.
    Get,
    /// Reads the key, or returns an empty entry.
    GetOrEmpty,
    /// Reads all keys with the prefix.
    GetTree,
    /// Fails unless the key has the index.
    CheckIndex { index: Index },
    /// Fails unless the session holds the key.
    CheckSession { session: SessionId },
    /// Fails if the key exists.
    CheckNotExists,
    /// Deletes the key.
    Delete,
    /// Deletes all keys with the prefix.
    DeleteTree,
    /// Deletes the key. Fails if it exists with another index.
    DeleteCas { index: Index },
}

wire_format!(enum Verb {
    1 => Set { content },
    2 => Cas { content, index },
    3 => Lock { content, session },
    4 => Unlock { content, session },
    5 => Get,
    6 => GetOrEmpty,
    7 => GetTree,
    8 => CheckIndex { index },
    9 => CheckSession { session },
    10 => CheckNotExists,
    11 => Delete,
    12 => DeleteTree,
    13 => DeleteCas { index },
});

impl Verb {
    /// True if the action concerns a prefix.
    pub fn is_tree(&self) -> bool {
        matches!(self, Verb::GetTree | Verb::DeleteTree)
    }

    fn growth(&self, key: &[u8]) -> Growth {
        let Some(content) = self.content() else { return Growth::None };
        match (self, Growth::of_record(key.len() + content.value.len())) {
            (Verb::Unlock { .. }, Growth::Small(_)) => Growth::None,
            // A semaphore lists its holders in a key that exists.
            (Verb::Lock { .. } | Verb::Cas { index: Index(1..), .. }, growth) => growth,
            _ => Growth::Data,
        }
    }

    /// Returns the content that the action writes.
    pub fn content(&self) -> Option<&Content> {
        match self {
            Verb::Set { content }
            | Verb::Cas { content, .. }
            | Verb::Lock { content, .. }
            | Verb::Unlock { content, .. } => Some(content),
            _ => None,
        }
    }
}

/// An action on a record of the catalog. Reads and deletions use only its name or id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the variants describe their fields")]
pub enum CatalogVerb {
    /// Writes the record. An equal one changes nothing.
    Set,
    /// Same as `Set`, but an existing node stays as it is, and a check of the same type keeps its result.
    Ensure,
    /// Writes the record if it has this modify index. With 0, it must not exist.
    Cas { index: Index },
    /// Reads the record, which must exist.
    Get,
    /// Deletes the record.
    Delete,
    /// Deletes the record if it has this modify index.
    DeleteCas { index: Index },
}

wire_format!(enum CatalogVerb {
    1 => Set, 2 => Ensure, 3 => Cas { index }, 4 => Get, 5 => Delete, 6 => DeleteCas { index },
});

impl CatalogVerb {
    pub(crate) fn sets(self) -> bool {
        matches!(self, CatalogVerb::Set | CatalogVerb::Ensure | CatalogVerb::Cas { .. })
    }
}

/// A read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Query {
    /// One entry.
    Key(Bytes),
    /// The entries with a prefix.
    Tree(Bytes),
    /// The entries with a prefix, without values.
    Keys {
        /// The prefix.
        prefix: Bytes,
        /// Unless this is empty, a key that has it behind the prefix is cut after it, and returned once.
        separator: String,
    },
    /// The entries that have a holder, without values.
    Locks,
    /// A transaction whose writes are dropped.
    Txn(Vec<Op>),
    /// One session.
    Session(SessionId),
    /// All sessions.
    Sessions,
    /// The sessions of a node.
    NodeSessions(String),
    /// All nodes.
    Nodes,
    /// All nodes, each with the check and the service of its agent. It cannot be a blocking query.
    Agents,
    /// One node.
    Node(String),
    /// One node, and then its services.
    NodeServices(String),
    /// The checks of a node, each with its service.
    NodeChecks(String),
    /// All instances of all services.
    Services,
    /// The instances of a service.
    Service(String),
    /// The instances of a service, each with its own checks and those of its node.
    Health(String),
    /// All checks, each with its service.
    Checks,
}

/// A record in a result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Item {
    /// A key.
    Entry(Entry),
    /// A session.
    Session(Box<Indexed<Session>>),
    /// Records of the catalog.
    Row(Box<Row>),
    /// Number of the keys in a deleted tree. It is for the audit log, and clients do not get it.
    Deleted(u64),
}

impl From<Row> for Item {
    fn from(row: Row) -> Item {
        Item::Row(Box::new(row))
    }
}

impl Item {
    /// Returns the records of the catalog, if the item has any.
    pub fn row(&self) -> Option<&Row> {
        if let Item::Row(row) = self { Some(row) } else { None }
    }

    /// Returns the approximate size in bytes.
    pub fn bytes(&self) -> usize {
        match self {
            Item::Entry(entry) => size_of::<Entry>() + entry.key.len() + entry.value.len(),
            Item::Session(_) => size_of::<Session>(),
            Item::Deleted(_) => 0,
            Item::Row(row) => size_of::<Row>() * (1 + row.checks.len()) + row.tags_bytes(),
        }
    }
}

/// Result of a query.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Answer {
    /// Index of this result, at least 1. It grows whenever the result changes, and seldom otherwise.
    pub index: Index,
    /// The records.
    pub items: Vec<Item>,
}

/// Result of a command. After a refusal, nothing has changed.
pub type Response = Result<Vec<Item>, Refusal>;

/// Reason why a request or an operation has failed. Clients parse the beginnings of some texts.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// Operations of a transaction have failed. Each has its position.
    #[error("the transaction was rolled back")]
    Failed(Vec<(usize, Refusal)>),
    /// The condition of an operation is false.
    #[error("{0}")]
    Condition(String),
    /// A record that the request needs does not exist.
    #[error("{0}")]
    Missing(String),
    /// The request cannot be executed.
    #[error("{0}")]
    Invalid(String),
    /// The [`Author`] may not change this record.
    #[error("Permission denied: the user may not change {0}. See `synod role grant --help`")]
    Denied(&'static str),
    /// The request exceeds its [`Limits`].
    #[error("The request reads or deletes too much: use longer prefixes, or raise {}", .0.name())]
    TooMuch(Limit),
    /// The cluster has the maximum number or total size of these records.
    #[error("The cluster has the maximum number or total size of {0}: remove some")]
    TooMany(&'static str),
    /// Users or roles have changed since the permissions were checked.
    #[error("Permissions have changed, and nothing was done: try again")]
    UsersChanged,
}
