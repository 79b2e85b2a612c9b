//! Consul's HTTP API: from a request to an [`Action`], and from its result to a [`Reply`].
//!
//! A front end finds the [`Endpoint`], lets the member execute the action's [`Operation`], and adds the
//! headers.

mod definitions;
mod documents;
mod encoder;
mod endpoints;
mod fields;
mod filter;
mod limits;
mod permissions;
pub mod relayed;
mod request;
mod view;

pub use documents::{Cluster, Description};
pub use encoder::ListEncoder;
pub use endpoints::{ENDPOINTS, Endpoint};
pub use limits::RequestLimits;
pub use permissions::Readable;
pub use request::{Request, Site};
pub use view::View;

use crate::agent::Heartbeat;
use crate::command::{Command, Item, Limit, Query};
use crate::records::{Index, SessionId};
use bytes::Bytes;
use serde_json::Value;
use std::time::Duration;

/// A parsed request.
#[derive(Debug)]
pub enum Action {
    /// Answers a query.
    Read(Read, View),
    /// Proposes a command.
    Write(Command, View),
    /// Reads a session, and renews its lease if it has one. If that has ended, the result is empty.
    Renew(SessionId, View),
    /// Deletes the node with this name, if its agent is [gone](crate::Consul::forced_leave).
    ForceLeave(String, View),
    /// Serves the heartbeat of a remote agent.
    Heartbeat(Heartbeat),
    /// Tells a remote agent the permissions of its client.
    Authorize,
    /// Answers a DNS query that a remote agent has received.
    Resolve(DnsPacket),
    /// Describes the cluster.
    Describe(Description),
    /// Stops the member, or lets a remote agent leave.
    Leave,
}

/// An encoded DNS query.
#[derive(Debug)]
pub struct DnsPacket {
    /// The message.
    pub bytes: Bytes,
    /// True if the response must fit into a datagram.
    pub is_udp: bool,
}

/// A query with its options.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Read {
    /// The query.
    pub query: Query,
    /// True if the member's own state suffices. Otherwise the read is linearizable.
    pub is_stale: bool,
    /// The options of a blocking query.
    pub blocking: Option<Blocking>,
}

/// The options of a blocking query.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Blocking {
    /// The index that the client has seen.
    pub seen: Index,
    /// Maximum time to wait for a newer one.
    pub wait: Duration,
}

/// A command with its options.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Write {
    /// The command.
    pub command: Command,
    /// True if the client sees the records that the command reads, and so needs the permission for that. A
    /// deregistration first reads its record, but does not return it.
    pub returns_reads: bool,
}

/// The member's part of an [`Action`] of the same name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Operation {
    /// Answers a query.
    Read(Read),
    /// Proposes a command.
    Write(Write),
    /// Renews a session.
    Renew(SessionId),
    /// Deletes the node of an agent that is gone.
    ForceLeave(String),
    /// Serves the heartbeat of a remote agent.
    Heartbeat(Heartbeat),
    /// Returns the caller's [`Permissions`](crate::Permissions).
    Authorize,
    /// Returns the [`Cluster`].
    Describe,
    /// Stops the member.
    Leave,
}

/// The front end's part of an [`Action`].
#[derive(Debug)]
pub enum Rendering {
    /// The response shows the result of the operation.
    View(View),
    /// The response describes the cluster.
    Description(Description),
    /// The front end answers this query, once the operation has shown that the client is admitted.
    Dns(DnsPacket),
    /// The response depends only on the result.
    Empty,
}

impl Action {
    /// Divides the action between the member and the front end.
    pub fn split(self) -> (Operation, Rendering) {
        match self {
            Action::Read(read, view) => (Operation::Read(read), Rendering::View(view)),
            Action::Write(command, view) => {
                let write = Write { command, returns_reads: view.form == view::Form::Txn };
                (Operation::Write(write), Rendering::View(view))
            }
            Action::Renew(session, view) => (Operation::Renew(session), Rendering::View(view)),
            Action::ForceLeave(node, view) => (Operation::ForceLeave(node), Rendering::View(view)),
            Action::Describe(description) => (Operation::Describe, Rendering::Description(description)),
            Action::Heartbeat(heartbeat) => (Operation::Heartbeat(heartbeat), Rendering::Empty),
            Action::Authorize => (Operation::Authorize, Rendering::Empty),
            Action::Resolve(packet) => (Operation::Describe, Rendering::Dns(packet)),
            Action::Leave => (Operation::Leave, Rendering::Empty),
        }
    }
}

/// Checks the name of a namespace or a partition. Ignoring it would mix the data of two.
///
/// # Errors
/// The response to any but the default one.
pub fn check_namespace(name: &[u8]) -> Result<(), Reply> {
    if matches!(name, b"" | b"default") { Ok(()) } else { Err(unsupported("namespaces and partitions")) }
}

/// True if encoding a result takes so long that it would hold up other connections.
pub fn is_large(items: &[Item]) -> bool {
    const SMALL_BYTES_MAX: usize = 64 << 10;
    items.iter().map(Item::bytes).sum::<usize>() > SMALL_BYTES_MAX
}

/// A response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reply {
    /// HTTP status.
    pub status: u16,
    /// True for JSON, false for plain text.
    pub is_json: bool,
    /// The body.
    pub body: Bytes,
    /// Option of the limit that has refused the request. The host logs and counts it.
    pub limit: Option<&'static str>,
}

impl Reply {
    /// Creates a response with plain text, as all errors have.
    pub fn text(status: u16, text: impl Into<Bytes>) -> Reply {
        Reply { status, is_json: false, body: text.into(), limit: None }
    }

    /// Names the option whose limit has refused the request. The text is logged, so it must have no secrets.
    pub fn at(mut self, option: &'static str) -> Reply {
        let text = String::from_utf8_lossy(&self.body);
        if option != Limit::Fixed.name() && !text.contains(option) {
            self.body = format!("{text} (the member's limit {option})").into();
        }
        Reply { limit: Some(option), ..self }
    }

    fn json(value: &Value) -> Reply {
        Reply { status: 200, is_json: true, body: value.to_string().into(), limit: None }
    }
}

/// Result of parsing. An error is the response.
type Parsed<T> = Result<T, Reply>;

fn bad<T>(why: impl Into<Bytes>) -> Parsed<T> {
    Err(Reply::text(400, why))
}

/// Refuses a part of Consul that Synod leaves out. Clients would repeat a request after a status 5xx.
fn unsupported(what: &str) -> Reply {
    Reply::text(400, format!("Synod does not support {what}: see docs/reference/consul.md"))
}
