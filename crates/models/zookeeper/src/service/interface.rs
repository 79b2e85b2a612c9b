//! Types that the service and its host exchange.

use crate::command::Applied;
use crate::limits::{Limit, Limits};
use crate::protocol::{Id, SessionId};
use crate::sasl;
use bytes::Bytes;
use core::net::SocketAddr;
use std::fmt;
use std::time::Duration;
use synod_protocols::Time;
use synod_replica::ClientError;

/// Settings of a member's service.
#[derive(Clone, Debug)]
pub struct Config {
    /// Minimum timeout of a session. A shorter one is raised. Default 4 s.
    pub session_timeout_min: Duration,
    /// Maximum timeout of a session. A longer one is lowered. Default 40 s.
    pub session_timeout_max: Duration,
    /// Duration of a [stall](Conditions::stalled_since) that closes no connection. Default 2 s.
    pub stall_grace: Duration,
    /// Maximum memory of all watches, in bytes. One connection may have a quarter. Further watches exceed the
    /// quota. Default 512 MiB.
    pub watch_bytes_max: usize,
    /// Size of one turn's events in bytes, with their ACLs. Beyond it, each connection that has had more than
    /// an equal share is closed. So a turn has at most about twice as much. Default 128 MiB.
    pub event_bytes_max: usize,
    /// Size of a connection's unsent output at which a further event closes it, in bytes. Default 64 MiB.
    pub unsent_bytes_max: usize,
    /// Maximum number of identities and logins of a connection. A further one fails. Default 64.
    pub credentials_max: usize,
    /// Limits of nodes, sessions and replies.
    pub limits: Limits,
    /// True if clients need no user, although the cluster checks permissions. Default false.
    pub allows_anonymous: bool,
    /// Identity to which no ACL applies. Default none.
    pub super_user: Option<Id>,
}

impl Default for Config {
    fn default() -> Config {
        Config {
            session_timeout_min: Duration::from_secs(4),
            session_timeout_max: Duration::from_secs(40),
            stall_grace: Duration::from_secs(2),
            watch_bytes_max: 512 << 20,
            event_bytes_max: 128 << 20,
            unsent_bytes_max: 64 << 20,
            credentials_max: 64,
            limits: Limits::default(),
            allows_anonymous: false,
            super_user: None,
        }
    }
}

/// Id of a connection. The host never repeats one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ConnectionId(pub u64);

/// A new connection.
#[derive(Clone, Debug)]
pub struct Client {
    /// The client's address.
    pub address: SocketAddr,
    /// Subject of its verified certificate.
    pub certificate: Option<String>,
    /// Random bytes: the password of a new session.
    pub password: [u8; 16],
}

/// State of the member during a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Conditions {
    /// The member's clock.
    pub now: Time,
    /// Time since which the member makes no progress, for example without a leader. A connection is closed
    /// after a third of its session's timeout, which leaves its client time to find another member.
    pub stalled_since: Option<Time>,
    /// Revision of users and roles, if the cluster checks permissions.
    pub users_revision: Option<u64>,
    /// The cluster's [version](synod_replica::Versions).
    pub version: u8,
}

/// An effect of a connection. The host must carry them out in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Output {
    /// Sends whole frames, with their lengths. The host then calls [`on_sent`](super::Connection::on_sent).
    Send(Bytes),
    /// Closes the connection after its earlier frames, for this reason. The host then
    /// [removes](super::Service::remove) it.
    Close(&'static str),
    /// Tells the audit log that a request has deleted nodes.
    Deleted {
        /// Paths of the nodes.
        paths: Vec<String>,
        /// Time of the request's arrival.
        arrived: Time,
    },
    /// Counts and logs a refusal. It precedes the reply, or the end of the connection.
    Refused(Limit),
    /// Passes a request to the replica. The host then calls [`on_renewed`](super::Connection::on_renewed) for
    /// a renewal, and otherwise [`on_reply`](super::Service::on_reply). One of each kind may be in flight.
    Submit(ReplicaRequest),
    /// Finds the highest access of the connection's certificate and of all its logins so far, including this
    /// one. The host then calls [`on_verified`](super::Connection::on_verified).
    Verify(Option<Login>),
}

/// State of a connection after a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Progress {
    /// It waits for an input, or for its [deadline](super::Service::deadline).
    Idle,
    /// It has more requests to run.
    Runnable,
    /// Its next reply is large, and the member has no room for it.
    NeedsRoom,
}

/// A request that has got its reply, for the member's statistics.
#[derive(Clone, Debug)]
pub struct Answered {
    /// Its operation.
    pub opcode: i32,
    /// The request, without its length.
    pub frame: Bytes,
    /// Time of its arrival.
    pub arrived: Time,
    /// Size of the reply, in bytes.
    pub reply_bytes: usize,
}

/// A request to the replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReplicaRequest {
    /// Applies an encoded [`Command`](crate::Command).
    Propose(Bytes),
    /// Waits until the member has applied all acknowledged writes: a linearizable read.
    Barrier,
    /// Renews the lease of a session.
    Renew(SessionId),
}

/// Outcome of a [`ReplicaRequest`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// The command was applied.
    Applied(Applied),
    /// The barrier was reached.
    Reached,
    /// True if the lease was renewed, false if it has ended.
    Renewed(bool),
    /// The request has failed, or its outcome is unknown.
    Failed(ClientError),
}

/// A client's claim to be a user of the cluster. `Debug` omits it.
#[derive(Clone, PartialEq, Eq)]
pub enum Login {
    /// A name and a password.
    Password {
        /// The name.
        user: String,
        /// The password.
        password: String,
    },
    /// A proof of SASL. If it is right, the host first calls [`on_proved`](super::Connection::on_proved).
    Sasl(Box<sasl::Proof>),
}

impl fmt::Debug for Login {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Login(..)")
    }
}

/// Rights of a connection, according to the cluster's users.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Access {
    /// It may only log in.
    #[default]
    Denied,
    /// The ACLs decide.
    User,
    /// No ACL applies.
    Super,
}

/// A connection, for operators.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConnectionInfo {
    /// Its id.
    pub id: ConnectionId,
    /// The client's address.
    pub address: SocketAddr,
    /// Its session, after the handshake.
    pub session: Option<SessionId>,
    /// Timeout of the session.
    pub timeout: Duration,
    /// Number of requests without a reply.
    pub queued: usize,
    /// Number of `sync` requests among them.
    pub syncs: usize,
    /// Number of watched paths.
    pub watches: usize,
    /// Number of received requests.
    pub received: u64,
    /// Number of replies and events.
    pub sent: u64,
}

/// Counters of a service since its start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stats {
    /// Received frames.
    pub received: u64,
    /// Replies to all requests.
    pub replies: u64,
    /// Replies to writes.
    pub writes: u64,
    /// Sent events.
    pub events: u64,
    /// Connections that were closed for a reason that is not [ordinary](super::is_ordinary).
    pub dropped: u64,
    /// Sum of the times from a request to its reply.
    pub latency_total: Duration,
    /// Shortest such time.
    pub latency_min: Duration,
    /// Longest such time.
    pub latency_max: Duration,
}

impl Stats {
    pub(super) fn count_reply(&mut self, latency: Duration) {
        self.latency_min = if self.replies == 0 { latency } else { self.latency_min.min(latency) };
        self.latency_max = self.latency_max.max(latency);
        self.latency_total += latency;
        self.replies += 1;
    }
}
