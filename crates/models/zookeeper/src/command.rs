//! Commands in the log, and their results.

use crate::acl::{Caller, entry_bytes};
use crate::limits::{Limit, Limits};
use crate::protocol::{Acl, ErrorCode, Id, Response, SessionId, Stat, Zxid};
use bytes::Bytes;
use synod_protocols::{DecodeError, Wire, wire_format};
use synod_replica::leases::LeaseTerm;

/// First byte of each command.
pub(crate) const TAG: u8 = 0x60;

/// A change of the [`Tree`](crate::Tree).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// Opens a session, or moves one to a new connection.
    Connect {
        /// The session, or 0 for a new one.
        session: SessionId,
        /// Hash of its password. Logs and backups do not contain the password.
        password_hash: Bytes,
        /// Its timeout from now on.
        timeout_ms: u64,
        /// Highest zxid that the client has seen.
        last_zxid: Zxid,
    },
    /// Moves a session to the user who has logged in on its connection. It began before the login, so until
    /// then it counts among the sessions of strangers, and lasts only as long as it has a connection.
    Claim {
        /// The connection.
        attachment: Attachment,
    },
    /// Applies consecutive writes of one connection, with the [lookups](crate::protocol::opcode::is_lookup)
    /// between them. Each succeeds or fails alone, and each change has its own zxid.
    Write {
        /// The connection.
        attachment: Attachment,
        /// Its identities, with only those digests that an ACL needs.
        caller: Caller,
        /// Revision of the users that admitted it.
        users_revision: Option<u64>,
        /// Limits of its member.
        limits: Limits,
        /// The requests as the client has sent them.
        frames: Vec<Bytes>,
    },
    /// Ends a session, unless it has moved. Its client was not admitted or has left, or an operator wants it.
    Reject {
        /// The client's connection.
        attachment: Attachment,
    },
    /// Begins a leader's count of time.
    BeginTerm {
        /// The leader's term.
        term: LeaseTerm,
    },
    /// Ends sessions, containers and nodes with a TTL.
    Expire {
        /// Term of the leader that has decided it.
        term: LeaseTerm,
        /// Ids of the leases, each with the number of its grant.
        due: Vec<(i64, u64)>,
    },
    /// Continues the copy of another tree.
    Import {
        /// Random id of the import.
        id: u64,
        /// Revision of the users that permitted it.
        users_revision: Option<u64>,
        /// The step.
        step: ImportStep,
    },
}

/// A session at one of its connections. Only the latest may write.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Attachment {
    /// The session.
    pub session: SessionId,
    /// Number of the session's connections so far.
    pub number: u64,
}

/// A step of an import. Each may be repeated if its outcome is unknown.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ImportStep {
    /// Reserves a subtree, after removing the nodes of an unfinished import.
    Begin {
        /// Path of its top node. With `/`, all clients are refused until the end.
        root: String,
    },
    /// Adds persistent nodes, parents first. Children that are never added count as deleted.
    Nodes {
        /// The nodes, as the source shows them.
        nodes: Vec<Node>,
    },
    /// Shows all nodes to clients at once.
    Finish {
        /// Last zxid of the source. Later changes have higher ones.
        zxid: Zxid,
    },
    /// Removes the imported nodes, and releases the subtree.
    Abort,
}

/// Result of a successful [`ImportStep`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ImportProgress {
    /// The step is complete.
    Done,
    /// The step has removed some nodes, and must be repeated.
    More,
}

/// A node with all that clients can read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Node {
    /// Its path.
    pub path: String,
    /// Its data.
    pub data: Option<Bytes>,
    /// Its ACL.
    pub acl: Vec<Acl>,
    /// Its metadata.
    pub stat: Stat,
}

/// Result of a [`Command`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Applied {
    /// The session belongs to the new connection.
    Connected(Attachment),
    /// Results of the requests, in order. A large lookup and the requests behind it were not executed, nor
    /// those behind a write that a withheld digest might have permitted.
    Written(Vec<Written>),
    /// Result of a step of an import.
    Import(Result<ImportProgress, ImportError>),
    /// A command without a result was applied.
    Done,
    /// The session has ended, or the password is wrong.
    Expired,
    /// Users or roles have changed since the client was admitted. Nothing was changed.
    UsersChanged,
    /// The command has changed nothing, for this reason.
    Refused(&'static str),
}

/// Result of one write, or of a lookup between writes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Written {
    /// Zxid of the write. If it has changed nothing, that of the last change before it.
    pub zxid: Zxid,
    /// The reply.
    pub result: Result<Response, ErrorCode>,
    /// The limit that has refused the write, if any.
    pub limit: Option<Limit>,
    /// If an ACL has denied the write, the digests to which it grants that permission.
    pub permitted_digests: Vec<Id>,
}

/// Reason why a step of an import has changed nothing.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ImportError {
    /// Clients have created nodes.
    #[error("the cluster has ZooKeeper nodes already. Import one subtree at a time, as in HOST:PORT/kafka")]
    NotEmpty,
    /// This import was aborted or replaced.
    #[error("this import has ended, or another one has begun. Run one import at a time")]
    NotRunning,
    /// The source's zxid is close to an overflow.
    #[error("the zxid {0} is too high")]
    ZxidTooHigh(Zxid),
    /// A path, and the reason why its node cannot be added.
    #[error("cannot import {0}: {1}")]
    Node(String, &'static str),
}

impl Node {
    /// Returns a limit that would keep clients from writing this node, and the node's size for it in bytes.
    pub fn excess(&self, limits: Limits, request_bytes_max: u64) -> Option<(Limit, u64)> {
        // A `setData` also has five numbers.
        let request_bytes = 5 * size_of::<i32>() + self.path.len() + self.data.as_ref().map_or(0, Bytes::len);
        let sizes = [
            (Limit::PathSize, self.path.len() as u64, limits.path_bytes_max),
            (Limit::AclSize, self.acl.iter().map(|entry| entry_bytes(&entry.id)).sum(), limits.acl_bytes_max),
            (Limit::RequestSize, request_bytes as u64, request_bytes_max),
        ];
        sizes.into_iter().find_map(|(limit, bytes, max)| (bytes > max).then_some((limit, bytes)))
    }
}

impl Command {
    /// Encodes the command for the log.
    pub fn to_log(&self) -> Bytes {
        let mut out = Vec::with_capacity(256);
        out.push(TAG);
        self.encode(&mut out);
        out.into()
    }

    /// Decodes a command of the log. Returns `None` if it belongs to another data model.
    pub fn from_log(command: &Bytes) -> Option<Result<Command, DecodeError>> {
        (command.first() == Some(&TAG)).then(|| Command::from_bytes(command.slice(1..)))
    }
}

wire_format!(enum Command {
    1 => Connect { session, password_hash, timeout_ms, last_zxid },
    2 => Write { attachment, caller, users_revision, limits, frames },
    3 => Reject { attachment },
    4 => BeginTerm { term },
    5 => Expire { term, due },
    6 => Import { id, users_revision, step },
    7 => Claim { attachment },
});
wire_format!(enum ImportStep { 1 => Begin { root }, 2 => Nodes { nodes }, 3 => Finish { zxid }, 4 => Abort });
wire_format!(struct Attachment { session, number });
wire_format!(struct Node { path, data, acl, stat });
