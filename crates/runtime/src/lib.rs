//! The event loop of a member, with its connections to other members.
//!
//! A [`Runtime`](runtime::Runtime) hosts one replica. Front ends use it only through its methods.

#![allow(missing_docs, reason = "most items are public only for synod-server, and have clear names")]

pub mod base;
pub mod disk;
pub mod runtime;
pub mod transport;
