//! Weak consistency: every member accepts reads and writes during any partition, and all converge afterwards.
//!
//! There are two levels. Both are a [`Process`] with the same requests and events, so that a host supports
//! both with the same code:
//!
//! | | [`causal`] | [`eventual`] |
//! |---|---|---|
//! | an update is applied | after all its dependencies | when it arrives |
//! | a session, with a token | reads its own writes and never older states | has no guarantees |
//! | updates that a member missed | are sent again from a log of updates | are sent when the connection is back |
//! | updates that are in no log any more | are repaired by anti-entropy | are repaired by anti-entropy |
//!
//! Shared modules:
//!
//! - [`dots`]: ids of updates, and sets of them
//! - [`clock`]: timestamps, by which the last writer wins
//! - [`object`], [`store`]: data types, and merging of versions
//! - [`roster`]: membership without consensus, and causal stability
//! - [`replica`]: recovery, writes, gossip; [`anti_entropy`]: repair
//! - [`token`]: session tokens
//!
//! # Durability
//!
//! An update is recorded in the step that accepts it. By the durability rule, neither its client nor another
//! member hears of it before it is on this member's disk. It is only on *this* disk: if a member's disk is
//! lost, so are the updates that it had not sent. This is the price of accepting writes alone. The stronger
//! levels do not have this limitation.
//!
//! A disk may also lose updates that were durable. Each incarnation of a replica therefore numbers its
//! updates from 1 under its own origin, so that dots are unique.
//!
//! # Limitations
//!
//! - There is no partial replication: every member holds all keys.
//! - There are no isolated transactions. An update is atomic, and a read of several keys sees one state.
//! - A replica with lost records abstains. Its host may let it join again, with the records before the loss.
//! - Counters cannot be deleted.

pub mod anti_entropy;
pub mod causal;
mod cells;
pub mod clock;
pub mod dots;
pub mod eventual;
pub mod object;
pub mod replica;
pub mod roster;
pub mod store;
pub mod token;
pub mod update;

pub use causal::Causal;
pub use clock::{Stamp, WallTime};
pub use dots::{CausalContext, Dot, Origin};
pub use eventual::Eventual;
pub use object::{Content, Kind, Name, UnknownKind, Write};
pub use replica::{Replica, ReplicaStatus};
pub use roster::Roster;
pub use token::{Secret, TokenError};
pub use update::{Contents, Message, Record, Update};

use crate::contract::Process;
use crate::log::Ticket;
use crate::types::{Incarnation, NodeId};
use alloc::vec::Vec;
use bytes::Bytes;
use core::fmt;
use core::time::Duration;

/// A process of either consistency level.
pub trait WeakReplica:
    Process<
        Config = Config,
        Message = Message,
        Record = Record,
        Request = Request,
        Event = Event,
        Ask = (),
        Answer = (),
        Base = (),
    >
{
    /// Name of the consistency level.
    const NAME: &'static str;

    /// The replica, for inspection.
    fn replica(&self) -> &Replica;

    /// Estimated memory of the updates that wait for other members or for their dependencies, in bytes.
    /// It includes the replaced cells of missing updates.
    fn buffered_bytes(&self) -> usize;
}

/// Id of a cluster, so that tokens of other clusters are recognised.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Default)]
pub struct ClusterId(pub u64);

/// Id of a keyspace. Every member runs one process for each.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Default)]
pub struct KeyspaceId(pub u64);

/// Configuration of a replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// This member.
    pub id: NodeId,
    /// The cluster.
    pub cluster: ClusterId,
    /// The keyspace.
    pub keyspace: KeyspaceId,
    /// Initial members. For a joining member: the members that it may contact.
    pub members: Vec<NodeId>,
    /// Number of this incarnation, counted durably by the host. It is part of the ids of all updates.
    pub incarnation: Incarnation,
    /// Wall time at which the host's monotonic clock was zero. [`Request::SetClock`] changes it.
    pub wall_at_zero: WallTime,
    /// Key that seals session tokens; equal on all members.
    pub secret: Secret,
    /// Timeouts.
    pub timing: Timing,
    /// Limits.
    pub limits: Limits,
}

impl Config {
    /// Creates a configuration with defaults for everything else.
    pub fn new(id: NodeId, members: Vec<NodeId>) -> Config {
        Config {
            id,
            cluster: ClusterId(0),
            keyspace: KeyspaceId(0),
            members,
            incarnation: Incarnation(1),
            wall_at_zero: WallTime(0),
            secret: Secret([0; 2]),
            timing: Timing::default(),
            limits: Limits::default(),
        }
    }
}

/// Timeouts of a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timing {
    /// Interval between rounds of gossip. Default 100 ms.
    pub gossip: Duration,
    /// Maximum time that a request waits until this member has its session's context. It is then refused.
    /// Default 2 s.
    pub wait_max: Duration,
    /// Maximum clock skew. A replica counts on from a timestamp that is further ahead. Default 10 s.
    pub skew_max: Duration,
    /// Time without a part of the answer after which a pull is abandoned. Default 1 s.
    pub pull_max: Duration,
}

impl Default for Timing {
    fn default() -> Timing {
        Timing {
            gossip: Duration::from_millis(100),
            wait_max: Duration::from_secs(2),
            skew_max: Duration::from_secs(10),
            pull_max: Duration::from_secs(1),
        }
    }
}

/// Limits of a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Bytes of keys and values in one write; a larger one is refused. Default 1 MiB.
    pub write_bytes_max: usize,
    /// Quota: estimated memory of all objects, in bytes. A write that adds memory beyond it is refused.
    /// Updates of other members are always applied, so concurrent writes can exceed it. Default 128 MiB.
    pub store_bytes_max: usize,
    /// Memory that the host has for the objects, in bytes. It has the same effect as the quota. By default
    /// there is no such limit.
    pub room_bytes: usize,
    /// Requests that wait for their sessions' contexts; further ones are refused. Default 4,096.
    pub waiting_max: usize,
    /// Updates that are kept for members that lack them. At the limit the oldest is dropped, and members
    /// without it are repaired by anti-entropy. Default 65,536. At the eventual level the limit applies to
    /// each connection that is down.
    pub log_max: usize,
    /// Updates that are buffered until their dependencies arrive; further ones are dropped and sent again.
    /// At the eventual level, the gaps in the received updates of one origin. Default 4,096.
    pub early_max: usize,
    /// Origins in a session token whose member has a later one. Above it, a read first writes an empty update
    /// that replaces them. Default 1,500, which keeps a token below [`token::TOKEN_BYTES_MAX`].
    pub old_origins_max: usize,
    /// Estimated memory, in bytes, of the updates under `log_max`, and again of those under `early_max`. It
    /// has the same effect as these limits. At the eventual level, it also limits the replaced cells of
    /// missing updates. Default 32 MiB.
    pub buffer_bytes_max: usize,
    /// Bytes of updates or cells in one message, unless a single one is larger. Default 256 KiB.
    pub batch_bytes_max: usize,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits {
            write_bytes_max: 1 << 20,
            store_bytes_max: 128 << 20,
            room_bytes: usize::MAX,
            waiting_max: 4_096,
            log_max: 65_536,
            early_max: 4_096,
            old_origins_max: 1_500,
            buffer_bytes_max: 32 << 20,
            batch_bytes_max: 256 << 10,
        }
    }
}

/// Requests of a host to a replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Request {
    /// Writes several objects as one update. Others see all of the writes or none.
    Write {
        /// Returned with the answer.
        ticket: Ticket,
        /// Latest token of the session, if it has one.
        token: Option<Bytes>,
        /// The writes; at most one for each object.
        writes: Vec<Write>,
    },
    /// Reads several objects from one state.
    Read {
        /// Returned with the answer.
        ticket: Ticket,
        /// Latest token of the session, if it has one.
        token: Option<Bytes>,
        /// Names of the objects.
        names: Vec<Name>,
    },
    /// Adds a member. It must be started as a joining member, with an id that was never used.
    AddMember {
        /// Returned with the answer.
        ticket: Ticket,
        /// The member.
        member: NodeId,
    },
    /// Removes a member permanently. Updates that it accepted and had not sent are lost.
    RemoveMember {
        /// Returned with the answer.
        ticket: Ticket,
        /// The member.
        member: NodeId,
    },
    /// Writes a checkpoint: one record that replaces all earlier ones.
    Compact,
    /// Sets the wall clock.
    SetClock {
        /// Wall time at which the host's monotonic clock was zero.
        wall_at_zero: WallTime,
    },
    /// Changes the replica's part of the memory that it shares with other keyspaces.
    SetMemory {
        /// See [`Limits::room_bytes`].
        room_bytes: usize,
        /// See [`Limits::buffer_bytes_max`].
        buffer_bytes_max: usize,
    },
}

/// Events of a replica for its host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// The update is durable on this member, and is being sent to the others.
    Written {
        /// Ticket of the request.
        ticket: Ticket,
        /// New token of the session; `None` at the eventual level.
        token: Option<Bytes>,
    },
    /// Answer to a read.
    Read {
        /// Ticket of the request.
        ticket: Ticket,
        /// Contents of the objects, in the order of the request.
        contents: Vec<Content>,
        /// New token of the session; `None` at the eventual level.
        token: Option<Bytes>,
    },
    /// The membership change is in effect on this member, and is being sent to the others.
    Changed {
        /// Ticket of the request.
        ticket: Ticket,
    },
    /// The request was refused and changed nothing.
    Refused {
        /// Ticket of the request.
        ticket: Ticket,
        /// Reason.
        why: Refusal,
    },
    /// The membership has changed.
    Members {
        /// Current and former members.
        roster: Roster,
    },
    /// A timestamp was beyond the maximum clock skew, and this replica now counts on from it.
    ClockAhead {
        /// Origin of the updates.
        origin: Origin,
        /// Time by which the updates are ahead of the local clock.
        ahead: Duration,
    },
    /// The checkpoint is written. All records before the latest [`Record::Everything`] may be deleted.
    Compacted,
}

/// Reason for a refused request.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Refusal {
    /// The session token is invalid here.
    Token(TokenError),
    /// The request has a token, but the eventual level has no sessions.
    NoSessions,
    /// The session has seen updates on another member that did not arrive here in time.
    Behind {
        /// Minimum number of missing updates.
        missing: u64,
    },
    /// Too many requests are waiting.
    Busy,
    /// The disk is full.
    Full,
    /// The write would exceed [`Replica::quota_bytes`].
    OverQuota {
        /// The quota.
        bytes_max: usize,
    },
    /// The write would exceed [`Limits::room_bytes`].
    NoRoom,
    /// The request names no object.
    Empty,
    /// A write names an object twice.
    Twice {
        /// The object.
        name: Name,
    },
    /// The write is too large.
    TooLarge {
        /// Bytes of the keys and values in the write.
        bytes: usize,
        /// Maximum.
        bytes_max: usize,
    },
    /// The member is new and has not caught up yet. It serves neither reads nor writes.
    Joining,
    /// The member was removed.
    Removed,
    /// The disk is damaged.
    Damaged,
    /// The member to add is or was a member.
    WasMember,
    /// The member to remove does not exist.
    NoMember,
    /// The last member cannot be removed.
    LastMember,
    /// The maximum number of current and former members is reached.
    RosterFull,
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Refusal::Token(error) => write!(f, "{error}"),
            Refusal::NoSessions => {
                write!(
                    f,
                    "eventual keyspaces do not support sessions: omit the token, or use a causal keyspace"
                )
            }
            Refusal::Behind { missing } => write!(
                f,
                "this member lacks at least {missing} updates that the session has seen at another member: \
                 try again, or use that member. If its data are lost, begin a new session"
            ),
            Refusal::Busy => write!(f, "too many requests are waiting for updates or the disk: try again"),
            Refusal::Full => write!(f, "the disk is full: free some space on it, or use another member"),
            Refusal::OverQuota { bytes_max } => write!(
                f,
                "the write would exceed the keyspace's quota of {bytes_max} bytes of memory: raise \
                 weak-keyspace-quota (at most 3 GiB for all members together), or delete existing keys \
                 while all members are reachable"
            ),
            Refusal::NoRoom => write!(
                f,
                "the write would exceed the memory that this member has for all causal and eventual \
                 keyspaces together, which is less while it catches up or is cut off from the majority: \
                 raise the option `memory` on all members, or delete existing keys while all members are \
                 reachable"
            ),
            Refusal::Empty => write!(f, "the request is empty: name at least one key"),
            Refusal::Twice { name } => {
                let key = alloc::string::String::from_utf8_lossy(&name.key);
                write!(f, "the {} `{key}` is written twice: write each key once", name.kind)
            }
            Refusal::TooLarge { bytes, bytes_max } => {
                write!(f, "the write has {bytes} bytes: use at most {bytes_max}")
            }
            Refusal::Joining => write!(f, "this member is still catching up: try again, or use another one"),
            Refusal::Removed => write!(f, "this member was removed from the cluster: use another one"),
            Refusal::Damaged => {
                write!(
                    f,
                    "the data on this member's disk are damaged: use another member, and replace this one"
                )
            }
            Refusal::WasMember => {
                write!(f, "this id belongs to a current or former member: choose a new one")
            }
            Refusal::NoMember => write!(f, "there is no such member"),
            Refusal::LastMember => write!(f, "the last member cannot be removed"),
            Refusal::RosterFull => {
                write!(f, "the keyspace has had {} members, which is the maximum", roster::ROSTER_MAX)
            }
        }
    }
}
