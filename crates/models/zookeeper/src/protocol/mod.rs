//! The wire format between ZooKeeper's clients and servers, in both directions.
//!
//! Encoders append a whole frame, with its length. Decoders take a frame without its length, from
//! [`split_frame`]. Like ZooKeeper, they ignore bytes after the last field.

mod jute;
mod records;
mod request;
mod response;

pub use jute::{Malformed, split_frame};
pub use records::{
    Acl, ConnectRequest, ConnectResponse, ErrorCode, Event, EventKind, Id, ReplyHeader, SessionId, Stat, Zxid,
};
pub use request::{Create, CreateForm, Request, SetWatches, opcode};
pub use response::Response;

/// ZooKeeper's default for the maximum length of a request's frame, `jute.maxbuffer`, in bytes.
pub const FRAME_BYTES_MAX: usize = 0xf_ffff;
/// Xid of an [`Event`].
pub const EVENT_XID: i32 = -1;
/// Xid of [`Request::Ping`].
pub const PING_XID: i32 = -2;
/// Xid of [`Request::Auth`].
pub const AUTH_XID: i32 = -4;
/// Xid of [`Request::SetWatches`].
pub const SET_WATCHES_XID: i32 = -8;
/// Version in a request that matches every version of a node.
pub const ANY_VERSION: i32 = -1;
