//! Records that requests and responses share, the handshake, and events.

use super::EVENT_XID;
use super::jute::{Jute, Malformed, put, put_frame, record, take};
use bytes::Bytes;
use std::fmt;
use synod_protocols::{DecodeError, Reader, Wire};

/// Version of the protocol in a handshake.
const VERSION: i32 = 0;
/// State of the session in an event: connected.
const CONNECTED: i32 = 3;

/// Position of a change in the order of all changes of the tree.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Zxid(pub i64);

/// Id of a session. The default, 0, stands for none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SessionId(pub i64);

/// Result of a request. `Display` gives its name.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct ErrorCode(pub i32);

macro_rules! error_codes {
    ($($name:ident = $code:literal, $text:literal;)*) => {
        impl ErrorCode {
            $(#[doc = $text] pub const $name: ErrorCode = ErrorCode($code);)*
        }

        impl fmt::Display for ErrorCode {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                match self.0 {
                    $($code => f.write_str($text),)*
                    code => write!(f, "error {code}"),
                }
            }
        }
    };
}

error_codes! {
    OK = 0, "ok";
    RUNTIME_INCONSISTENCY = -2, "an earlier operation has failed";
    MARSHALLING = -5, "marshalling error";
    UNIMPLEMENTED = -6, "unimplemented";
    BAD_ARGUMENTS = -8, "bad arguments";
    NO_NODE = -101, "no node";
    NO_AUTH = -102, "not authorised";
    BAD_VERSION = -103, "bad version";
    NO_CHILDREN_FOR_EPHEMERALS = -108, "ephemeral nodes have no children";
    NODE_EXISTS = -110, "node exists";
    NOT_EMPTY = -111, "node has children";
    SESSION_EXPIRED = -112, "session expired";
    INVALID_ACL = -114, "invalid ACL";
    AUTH_FAILED = -115, "authentication failed";
    SESSION_MOVED = -118, "session moved";
    NO_WATCHER = -121, "no watcher";
    RECONFIG_DISABLED = -123, "reconfiguration is disabled";
    QUOTA_EXCEEDED = -125, "quota exceeded";
}

/// Metadata of a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stat {
    /// The change that created the node.
    pub czxid: Zxid,
    /// The last change of its data.
    pub mzxid: Zxid,
    /// Time of the creation, in milliseconds since 1970.
    pub ctime: i64,
    /// Time of the last change of its data, in milliseconds since 1970.
    pub mtime: i64,
    /// Number of changes of its data.
    pub version: i32,
    /// Number of creations and deletions of children.
    pub cversion: i32,
    /// Number of changes of its ACL.
    pub aversion: i32,
    /// Session of an ephemeral node, otherwise 0.
    pub ephemeral_owner: SessionId,
    /// Size of its data, in bytes.
    pub data_length: i32,
    /// Number of children.
    pub num_children: i32,
    /// The last creation or deletion of a child.
    pub pzxid: Zxid,
}

/// An identity of a client.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Id {
    /// `world`, `auth`, `digest`, `ip` or `x509`.
    pub scheme: String,
    /// Name within the scheme.
    pub name: String,
}

impl Id {
    /// Creates an identity.
    pub fn new(scheme: &str, name: &str) -> Id {
        Id { scheme: scheme.to_owned(), name: name.to_owned() }
    }
}

/// An entry of an access control list.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Acl {
    /// Sum of permissions, such as [`Acl::READ`].
    pub permissions: i32,
    /// The clients that have them.
    pub id: Id,
}

impl Acl {
    /// Permission to read data and children, and to receive events.
    pub const READ: i32 = 1;
    /// Permission to set the data.
    pub const WRITE: i32 = 2;
    /// Permission to create children.
    pub const CREATE: i32 = 4;
    /// Permission to delete children.
    pub const DELETE: i32 = 8;
    /// Permission to set the ACL.
    pub const ADMIN: i32 = 16;
    /// All permissions.
    pub const ALL: i32 = 31;

    /// Returns the list that gives all permissions to everybody.
    pub fn open() -> Vec<Acl> {
        vec![Acl { permissions: Acl::ALL, id: Id::new("world", "anyone") }]
    }
}

/// First frame of a client.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConnectRequest {
    /// Highest zxid that the client has seen.
    pub last_zxid: Zxid,
    /// Wanted timeout of the session.
    pub timeout_ms: i32,
    /// The session to continue, or 0 for a new one.
    pub session: SessionId,
    /// Password of that session.
    pub password: Bytes,
    /// True if the client accepts a read-only server. Old clients omit it.
    pub read_only: Option<bool>,
}

/// First frame of a server.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConnectResponse {
    /// Granted timeout. 0 if the session has ended, or if the password is wrong.
    pub timeout_ms: i32,
    /// The session.
    pub session: SessionId,
    /// Password of the session, 16 bytes.
    pub password: Bytes,
    /// True if the server is read-only. Omitted for old clients.
    pub read_only: Option<bool>,
}

macro_rules! handshake {
    ($($name:ident),*) => {$(
        impl $name {
            /// Appends the frame.
            pub fn encode(&self, out: &mut Vec<u8>) {
                put_frame(out, |out| put!(out, VERSION, self));
            }

            /// Decodes a frame.
            ///
            /// # Errors
            /// The bytes end early, or have an invalid field.
            pub fn decode(mut frame: Bytes) -> Result<$name, Malformed> {
                take::<i32>(&mut frame).and_then(|_version| take(&mut frame))
            }
        }
    )*};
}

handshake!(ConnectRequest, ConnectResponse);

/// Beginning of each frame of a server after the handshake.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplyHeader {
    /// Xid of the request, or [`EVENT_XID`].
    pub xid: i32,
    /// The change of a write or an event. Otherwise the last change that the request has seen.
    pub zxid: Zxid,
    /// The result. A body follows only [`ErrorCode::OK`].
    pub error: ErrorCode,
}

impl ReplyHeader {
    /// Splits a frame into its header and its body.
    ///
    /// # Errors
    /// The bytes end early, or have an invalid field.
    pub fn decode(mut frame: Bytes) -> Result<(ReplyHeader, Bytes), Malformed> {
        Ok((take(&mut frame)?, frame))
    }
}

/// Kind of a change of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum EventKind {
    /// The node was created.
    Created = 1,
    /// The node was deleted.
    Deleted = 2,
    /// Its data was set.
    Data = 3,
    /// A child was created or deleted.
    Children = 4,
}

/// Notification of a watch.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Event {
    /// Kind of the change.
    pub kind: EventKind,
    /// The changed node.
    pub path: String,
}

impl Event {
    /// Appends the frame. `zxid` is that of the change, or -1 if it is unknown.
    pub fn encode(&self, zxid: Zxid, out: &mut Vec<u8>) {
        let header = ReplyHeader { xid: EVENT_XID, zxid, error: ErrorCode::OK };
        put_frame(out, |out| put!(out, header, self.kind as i32, CONNECTED, self.path));
    }

    /// Decodes the body after a [`ReplyHeader`] with [`EVENT_XID`].
    ///
    /// # Errors
    /// The bytes end early, or have an invalid field.
    pub fn decode(mut body: Bytes) -> Result<Event, Malformed> {
        let kind: i32 = take(&mut body)?;
        let _state: i32 = take(&mut body)?;
        let kinds = [EventKind::Created, EventKind::Deleted, EventKind::Data, EventKind::Children];
        let kind = kinds.into_iter().find(|known| *known as i32 == kind);
        Ok(Event { kind: kind.ok_or(Malformed("unknown kind of event"))?, path: take(&mut body)? })
    }
}

/// Beginning of an operation of a multi, or of its result.
pub(super) struct MultiHeader {
    pub(super) opcode: i32,
    is_end: bool,
    error: ErrorCode,
}

impl MultiHeader {
    pub(super) const END: MultiHeader = MultiHeader { opcode: -1, is_end: true, error: ErrorCode(-1) };

    pub(super) fn new(opcode: i32, error: ErrorCode) -> MultiHeader {
        MultiHeader { opcode, is_end: false, error }
    }

    /// Returns the opcode of the next item, or `None` at the end.
    pub(super) fn take_opcode(input: &mut Bytes) -> Result<Option<i32>, Malformed> {
        take(input).map(|MultiHeader { opcode, is_end, .. }| (!is_end).then_some(opcode))
    }
}

record!(Zxid { 0 });
record!(SessionId { 0 });
record!(ErrorCode { 0 });
record!(Stat {
    czxid,
    mzxid,
    ctime,
    mtime,
    version,
    cversion,
    aversion,
    ephemeral_owner,
    data_length,
    num_children,
    pzxid
});
record!(Id { scheme, name });
record!(Acl { permissions, id });
record!(ConnectRequest { last_zxid, timeout_ms, session, password, read_only });
record!(ConnectResponse { timeout_ms, session, password, read_only });
record!(ReplyHeader { xid, zxid, error });
record!(MultiHeader { opcode, is_end, error });

/// Implements `Display` in ZooKeeper's notation, and the encoding in the log and the state.
macro_rules! numbers {
    ($($name:ident),*) => {$(
        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{:#x}", self.0)
            }
        }

        impl Wire for $name {
            fn encode(&self, out: &mut Vec<u8>) {
                self.0.encode(out);
            }

            fn decode(input: &mut Reader) -> Result<Self, DecodeError> {
                Wire::decode(input).map($name)
            }
        }
    )*};
}

numbers!(Zxid, SessionId);
synod_protocols::wire_format!(struct Id { scheme, name });

impl Wire for Acl {
    fn encode(&self, out: &mut Vec<u8>) {
        self.permissions.put(out);
        self.id.encode(out);
    }

    fn decode(input: &mut Reader) -> Result<Acl, DecodeError> {
        Ok(Acl { permissions: i32::from_be_bytes(input.array("permissions")?), id: Wire::decode(input)? })
    }
}

impl Wire for Stat {
    fn encode(&self, out: &mut Vec<u8>) {
        self.put(out);
    }

    fn decode(input: &mut Reader) -> Result<Stat, DecodeError> {
        let what = "a node's stat";
        take(&mut Bytes::copy_from_slice(&input.array::<68>(what)?)).map_err(|_| DecodeError::Short { what })
    }
}
