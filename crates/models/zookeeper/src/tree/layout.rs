//! Keys and values in the tree's [`Table`](synod_replica::model::Table).
//!
//! | key | value |
//! |---|---|
//! | `m` | [`Meta`] |
//! | `i` | the latest [`Import`](super::import::Import) |
//! | `s`, session | [`Session`] |
//! | `e`, session, path | empty: the session owns this ephemeral node |
//! | `x`, timer | path of the timer's node |
//! | `n`, parent's path, 0, name | [`Record`] |
//! | `v`, path | data that is too large for the record |
//!
//! So the children of a node are neighbours, and each node follows its parent.

use crate::acl::StoredAcl;
use crate::path;
use crate::protocol::{SessionId, Stat, Zxid};
use bytes::Bytes;
use std::time::Duration;
use synod_protocols::{Wire, wire_format};
use synod_replica::model::ModelError;

/// First byte of the tree's map keys.
pub const PREFIX: u8 = b'Z';
/// Time for which a container stays after its last child. A busy lock thus keeps its container.
pub const CONTAINER_DELAY: Duration = Duration::from_secs(10);
/// Maximum time of a timer. An election restarts all timers, so a longer TTL is counted in several parts.
pub(super) const TIMER_MAX: Duration = Duration::from_secs(600);
/// Maximum size of data in a record, in bytes. Each new child writes its parent's record again.
pub(super) const INLINE_BYTES_MAX: usize = 512;

pub(super) const META: &[u8] = b"m";
pub(super) const IMPORT: &[u8] = b"i";
pub(super) const SESSIONS: u8 = b's';
pub(super) const EPHEMERALS: u8 = b'e';
pub(super) const TIMERS: u8 = b'x';

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Meta {
    pub(super) zxid: Zxid,
    pub(super) node_count: u64,
    /// Size of all paths and data, in bytes.
    pub(super) data_bytes: u64,
    pub(super) last_session: SessionId,
    pub(super) last_timer: i64,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Session {
    pub(super) password_hash: Bytes,
    /// Number of its latest connection.
    pub(super) attachment: u64,
    pub(super) ephemerals: u64,
    /// Sum of [`ephemeral_bytes`].
    pub(super) ephemeral_bytes: u64,
    /// True if the cluster has lost history since the session began, so that it cannot be continued.
    pub(super) is_lost: bool,
    /// True if the session needed a login, and none of its connections has had one.
    pub(super) is_unclaimed: bool,
}

/// A stored node. Clients see the low 32 bits of its counters.
#[derive(Clone, Debug, Default)]
pub(crate) struct Record {
    pub(super) czxid: Zxid,
    pub(crate) mzxid: Zxid,
    pub(crate) pzxid: Zxid,
    /// Zxid of the tree when the node was imported, or 0. Its other zxids are older, as they are the
    /// source's.
    pub(crate) imported: Zxid,
    pub(super) ctime: i64,
    pub(super) mtime: i64,
    pub(super) version: i64,
    pub(super) aversion: i64,
    /// Number of children ever created, and so the next sequence number.
    pub(super) created: u64,
    pub(crate) children: u64,
    pub(super) kind: Kind,
    pub(super) timer: Option<i64>,
    pub(crate) acl: StoredAcl,
    pub(super) data: Data,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Kind {
    #[default]
    Persistent,
    Ephemeral {
        owner: SessionId,
    },
    Container,
    Ttl {
        ttl_ms: u64,
        /// Sum of the timers that have run out since the last write.
        elapsed_ms: u64,
    },
}

#[derive(Clone, Debug, Default)]
pub(super) enum Data {
    #[default]
    Null,
    Inline {
        bytes: Bytes,
    },
    Separate {
        length: u64,
    },
}

wire_format!(struct Meta { zxid, node_count, data_bytes, last_session, last_timer });
wire_format!(struct Session { password_hash, attachment, ephemerals, ephemeral_bytes, is_lost, is_unclaimed });
wire_format!(struct Record {
    czxid, mzxid, pzxid, imported, ctime, mtime, version, aversion, created, children, kind, timer, acl, data,
});
wire_format!(enum Kind {
    0 => Persistent, 1 => Ephemeral { owner }, 2 => Container, 3 => Ttl { ttl_ms, elapsed_ms },
});
wire_format!(enum Data { 0 => Null, 1 => Inline { bytes }, 2 => Separate { length } });

impl From<Option<Bytes>> for Data {
    fn from(data: Option<Bytes>) -> Data {
        data.map_or(Data::Null, |bytes| Data::Inline { bytes })
    }
}

impl Record {
    pub(crate) fn stat(&self) -> Stat {
        Stat {
            czxid: self.czxid,
            mzxid: self.mzxid,
            ctime: self.ctime,
            mtime: self.mtime,
            version: self.version as i32,
            cversion: self.created.wrapping_mul(2).wrapping_sub(self.children) as i32,
            aversion: self.aversion as i32,
            ephemeral_owner: self.owner().unwrap_or_default(),
            data_length: match &self.data {
                Data::Null => 0,
                Data::Inline { bytes } => bytes.len() as i32,
                Data::Separate { length } => *length as i32,
            },
            num_children: self.children as i32,
            pzxid: self.pzxid,
        }
    }

    pub(super) fn owner(&self) -> Option<SessionId> {
        if let Kind::Ephemeral { owner } = self.kind { Some(owner) } else { None }
    }

    /// Returns the time until a container or a node with a TTL ends, unless it is changed.
    pub(super) fn time_left(&self) -> Option<Duration> {
        match self.kind {
            _ if self.children > 0 => None,
            Kind::Container if self.created > 0 => Some(CONTAINER_DELAY),
            Kind::Ttl { ttl_ms, elapsed_ms } => {
                Some(Duration::from_millis(ttl_ms.saturating_sub(elapsed_ms)))
            }
            _ => None,
        }
    }
}

pub(super) fn node_key(path: &str) -> Vec<u8> {
    let (parent, name) = path::split(path).unwrap_or_default();
    child_key(parent, name)
}

pub(super) fn child_key(parent: &str, name: &str) -> Vec<u8> {
    ["n", parent, "\0", name].concat().into_bytes()
}

/// Returns the common prefix of the nodes whose parent's path begins with `text`.
pub(super) fn nodes_prefix(text: &str) -> Vec<u8> {
    ["n", text].concat().into_bytes()
}

pub(super) fn data_key(path: &str) -> Vec<u8> {
    ["v", path].concat().into_bytes()
}

/// Returns the path for the part of a node's key after `n`.
pub(super) fn path_of(key: &str) -> String {
    let (parent, name) = key.split_once('\0').unwrap_or_default();
    [parent.trim_end_matches('/'), "/", name].concat()
}

/// Returns a key of [`SESSIONS`], [`EPHEMERALS`] or [`TIMERS`].
pub(super) fn numbered_key(kind: u8, id: i64, path: &str) -> Vec<u8> {
    [&[kind][..], &id.to_be_bytes(), path.as_bytes()].concat()
}

/// Returns the size that an ephemeral node adds to the end of its session, in bytes.
pub(super) fn ephemeral_bytes(path: &str) -> u64 {
    128 + path.len() as u64
}

pub(super) fn decode<T: Wire>(bytes: Bytes) -> Result<T, ModelError> {
    T::from_bytes(bytes).map_err(|_| corrupt("a record cannot be read"))
}

pub(super) fn text(bytes: &[u8]) -> Result<&str, ModelError> {
    str::from_utf8(bytes).map_err(|_| corrupt("a path cannot be read"))
}

pub(super) fn corrupt(what: &'static str) -> ModelError {
    ModelError::Corrupt { table: "ZooKeeper's nodes", what }
}
