//! Network connections: frames between members, gRPC and HTTP/1.1 servers.
//!
//! This layer does not interpret messages or requests.

mod arriving;
mod authority;
mod call_counts;
mod caller;
mod frame;
pub mod grpc;
mod handshake;
pub mod http1;
mod limits;
mod link;
mod origin;
mod queue;
mod secure;

pub(crate) use arriving::Arriving;
pub use caller::Caller;
pub use frame::{CHALLENGE_BYTES, FrameBuffer, Hello, Kind, Verdict, put_frame};
pub(crate) use frame::{FRAME_BYTES_MAX, FrameError, MAGIC};
pub(crate) use handshake::{
    HELLO_TIMEOUT, Met, Purpose, Refused, Strangers, Transcript, accept, answer_as, apply, connect,
    connection_key, expect, first_frame, printable, refuse, send,
};
pub(crate) use limits::Charge;
pub use limits::{ClientConnection, Clients};
pub use link::{Connection, FaultChange, Link, LinkFault};
pub(crate) use link::{LinkSender, tune};
pub use origin::policy;
pub(crate) use secure::ReadHalf;
