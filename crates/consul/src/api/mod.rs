//! Consul's HTTP API: from a request to an [`Action`], and from its result to a [`Reply`].
//!
//! The host finds the [`Endpoint`], checks permissions, carries out the action, and adds the headers.

mod definitions;
mod documents;
mod endpoints;
mod fields;
mod filter;
mod limits;
mod request;
mod view;

pub use documents::{Cluster, Description};
pub use endpoints::{ENDPOINTS, Endpoint};
pub use limits::RequestLimits;
pub use request::{Request, Site};
pub use view::View;

use crate::command::{Command, Limit, Op, Query};
use crate::records::{Index, SessionId};
use bytes::Bytes;
use serde_json::Value;
use std::time::Duration;

/// Work for the host.
#[derive(Debug)]
pub enum Action {
    /// Answers a query.
    Read(Read, View),
    /// Proposes a command.
    Write(Command, View),
    /// Reads a session, and renews its lease if it has one. If that has ended, the result is empty.
    Renew(SessionId, View),
    /// Describes the cluster.
    Describe(Description),
    /// Stops the member.
    Leave,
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

/// Data that a request names, and for which it needs a permission besides that of its endpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Subject<'a> {
    /// One key.
    Key(&'a [u8]),
    /// All keys with a prefix.
    Prefix(&'a [u8]),
    /// Nodes, services and checks.
    Catalog,
}

impl Action {
    /// Returns the subjects of the action, each with true if it is written.
    pub fn subjects(&self) -> Vec<(Subject<'_>, bool)> {
        let ops = match self {
            Action::Write(Command::Txn { ops }, _) => ops,
            Action::Read(read, _) => match &read.query {
                Query::Txn(ops) => ops,
                Query::Key(key) => return vec![(Subject::Key(key), false)],
                Query::Tree(prefix) | Query::Keys(prefix) => return vec![(Subject::Prefix(prefix), false)],
                Query::Locks => return vec![(Subject::Prefix(b""), false)],
                _ => return Vec::new(),
            },
            _ => return Vec::new(),
        };
        let subjects = ops.iter().map(|op| match op {
            Op::Key { key, verb } if verb.is_tree() => Subject::Prefix(key),
            Op::Key { key, .. } => Subject::Key(key),
            _ => Subject::Catalog,
        });
        // A deregistration first reads its record, but does not return it.
        let only_writes = matches!(self, Action::Write(_, view) if view.form != view::Form::Txn);
        subjects.zip(ops.iter().map(|op| only_writes || op.writes())).collect()
    }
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
    Reply::text(400, format!("Synod does not support {what}: see docs/consul.md"))
}
