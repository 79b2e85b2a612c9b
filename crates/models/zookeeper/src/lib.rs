//! ZooKeeper's client protocol on a replicated log, without I/O.
//!
//! | part | contents |
//! |---|---|
//! | [`protocol`] | frames, requests and responses, for servers and for clients |
//! | [`Tree`] | the replicated state: nodes, ACLs and sessions. [`Command`]s change it |
//! | [`sasl`] | logins with DIGEST-MD5 |
//! | [`service`] | the connections of one member: order, watches, renewals and logins |
//!
//! The behaviour is that of ZooKeeper 3.9. `docs/reference/zookeeper.md` lists the differences.

mod acl;
mod command;
mod limits;
mod path;
pub mod protocol;
pub mod sasl;
pub mod service;
pub mod space;
mod tree;

pub use acl::{Caller, digest_id};
pub use command::{Applied, Attachment, Command, ImportError, ImportProgress, ImportStep, Node, Written};
pub use limits::{Limit, Limits};
pub use path::is_within;
pub use tree::{CONTAINER_DELAY, LostHistory, PREFIX, SavedNode, SessionInfo, Tree};
