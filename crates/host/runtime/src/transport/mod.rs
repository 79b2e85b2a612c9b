//! Connections between members: handshake, frames and queues.
//!
//! This layer does not interpret messages.

mod arriving;
mod frame;
mod handshake;
mod link;
mod queue;
mod secure;

pub(crate) use arriving::PartialFrame;
pub use frame::{CHALLENGE_BYTES, FrameBuffer, Hello, Kind, Verdict, put_frame};
pub(crate) use frame::{FRAME_BYTES_MAX, FrameError, MAGIC};
pub(crate) use handshake::{
    Handshake, PendingHandshakes, Purpose, Refused, Transcript, accept, answer_as, apply, connect,
    connection_key, expect, first_frame, printable, refuse, send, within,
};
pub use link::{Connection, FaultChange, Link, LinkFault};
pub(crate) use link::{LinkSender, tune};
pub(crate) use secure::ReadHalf;
