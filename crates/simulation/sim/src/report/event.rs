//! Trace events, and the sinks that receive them.

use crate::script::Member;
use serde::{Serialize, Serializer};
use std::fmt::{self, Write as _};
use synod_protocols::log::{self, Epoch, Index, LogStatus, Role};

impl Serialize for Member {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

/// An event of a run. `docs/reference/scripts.md` describes the JSON form.
#[derive(Clone, Debug, Serialize)]
#[serde(tag = "k", rename_all = "lowercase")]
pub enum Event<'a> {
    /// A member's state changed.
    State {
        /// Member.
        n: Member,
        /// New state.
        s: &'a NodeState,
    },
    /// A message was sent.
    Send {
        /// Number of the message.
        m: u64,
        /// Number of the original, if the network duplicated a message.
        #[serde(skip_serializing_if = "Option::is_none")]
        copy_of: Option<u64>,
        /// Sender.
        from: Member,
        /// Receiver.
        to: Member,
        /// Kind of the message.
        name: &'static str,
        /// Fields of the message.
        detail: String,
        /// Encoded size, in bytes.
        bytes: u64,
        /// True if the message was sent before all earlier records of the sender were synced.
        early: bool,
        /// Time of arrival in nanoseconds; `None` if it never arrives.
        at: Option<u64>,
        /// Reason why the message never arrives.
        lost: Option<&'static str>,
    },
    /// A message was delivered.
    Recv {
        /// Number of the message.
        m: u64,
    },
    /// A message was lost on its way.
    Drop {
        /// Number of the message.
        m: u64,
        /// Reason for the loss.
        why: &'static str,
    },
    /// An operation or fault of a member's disk.
    Disk {
        /// Member.
        n: Member,
        /// Kind: `write`, `sync-begin`, `sync-end`, `read`, `full`, `failed`, `lost`, `torn` or `rot`.
        op: &'static str,
        /// Number of bytes affected.
        bytes: u64,
    },
    /// A record was written to a member's disk. It is durable after the next `sync-end`.
    Record {
        /// Member.
        n: Member,
        /// Kind of the record.
        name: &'static str,
        /// Fields of the record.
        detail: String,
    },
    /// A member's timer fired.
    Timeout {
        /// Member.
        n: Member,
    },
    /// A connection to a peer was opened or lost.
    Link {
        /// Member that noticed the change.
        n: Member,
        /// Peer.
        to: Member,
        /// True if the connection is open.
        up: bool,
    },
    /// A member learned that entries are committed, and applied them.
    Commit {
        /// Member.
        n: Member,
        /// First log index.
        from: u64,
        /// Last log index.
        to: u64,
    },
    /// A client operation started or ended.
    Op {
        /// Name of the client.
        c: &'a str,
        /// Number of the operation.
        o: u32,
        /// `invoke`, `ok`, `fail` or `unknown`.
        phase: &'static str,
        /// `put`, `get`, `cas` or `delete`.
        f: &'static str,
        /// Key.
        key: &'a str,
        /// Value to write, or value of the response.
        value: Option<&'a str>,
        /// Member that receives the request.
        node: Option<Member>,
        /// Reason if the operation failed or its result is unknown.
        #[serde(skip_serializing_if = "Option::is_none")]
        error: Option<&'static str>,
    },
    /// A fault began or ended.
    Fault {
        /// First word of the action, such as `crash`.
        what: &'static str,
        /// Member that the fault affects, if there is exactly one.
        a: Option<Member>,
        /// Other member, for links.
        b: Option<Member>,
        /// Description for people.
        text: String,
        /// All cut directions after this event.
        cuts: Vec<(Member, Member)>,
    },
    /// An additional remark.
    Note {
        /// Description for people.
        text: String,
    },
    /// A safety or liveness property was violated.
    Violation {
        /// Name of the property.
        promise: &'static str,
        /// Description of the violation.
        detail: &'a str,
    },
}

/// State of a member in a trace.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct NodeState {
    /// True if the member is running, even if paused.
    pub up: bool,
    /// True if the member is paused.
    pub paused: bool,
    /// `leader`, `candidate`, `follower`, `learner`, `abstaining`, `replica` or `down`.
    pub role: &'static str,
    /// Term, ballot, epoch or view of the protocol.
    pub epoch: u64,
    /// Member that this member voted for in the epoch.
    pub voted: Option<String>,
    /// Member that this member believes to be the leader.
    pub leader: Option<String>,
    /// Last log index covered by the member's snapshot. The log begins after it.
    pub base: u64,
    /// Members that it knows, with their roles: `voter`, `leaving`, `entering` or `learner`.
    pub members: Vec<(String, &'static str)>,
    /// Last log index.
    pub last: u64,
    /// Epoch of the last log entry.
    pub last_epoch: u64,
    /// Last log index that the member knows to be on its disk.
    pub durable: u64,
    /// Last log index that the member knows to be committed.
    pub committed: u64,
    /// Last log index that the member has applied.
    pub applied: u64,
    /// Time at which the member's timer fires, in virtual nanoseconds.
    pub deadline: Option<u64>,
    /// Time at which the member's timer was set, in virtual nanoseconds.
    pub deadline_from: u64,
    /// Last log entries, at most [`LOG_SHOWN`]: index, epoch and label.
    pub log: Vec<(u64, u64, String)>,
    /// Protocol-specific fields.
    pub fields: Vec<(&'static str, String)>,
}

impl NodeState {
    /// Returns the parts of a member's state that a replicated log reports. `entry` returns an epoch and a
    /// label.
    pub(crate) fn of_log(
        status: &LogStatus,
        members: &[log::Member],
        entry: impl Fn(Index) -> Option<(Epoch, String)>,
    ) -> NodeState {
        let last = status.last.0;
        let log = (last.saturating_sub(LOG_SHOWN) + 1..=last).filter_map(|index| {
            let (epoch, label) = entry(Index(index))?;
            Some((index, epoch.0, label))
        });
        NodeState {
            role: match status.role {
                Role::Leader => "leader",
                Role::Candidate => "candidate",
                Role::Follower => "follower",
                Role::Learner => "learner",
                Role::Abstaining => "abstaining",
            },
            epoch: status.epoch.0,
            voted: status.voted_for.map(|id| id.to_string()),
            leader: status.leader.map(|id| id.to_string()),
            base: status.base.0,
            members: members.iter().map(|member| (member.id.to_string(), member.part.name())).collect(),
            last,
            last_epoch: status.last_epoch.0,
            durable: status.durable.0,
            committed: status.committed.0,
            log: log.collect(),
            ..NodeState::default()
        }
    }
}

/// Maximum number of log entries in a [`NodeState`].
pub const LOG_SHOWN: u64 = 12;

/// An important event for navigation in a trace.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Mark {
    /// Virtual time, in nanoseconds.
    pub t: u64,
    /// Description for people.
    pub label: String,
    /// `leader`, `crash`, `restart`, `partition`, `heal`, `fault`, `recover` or `violation`; in a
    /// schedule also `step`.
    pub kind: &'static str,
}

/// Receives the events of a run.
pub trait Sink {
    /// True if the sink needs events. Creating them takes more time than the run itself.
    fn wants_events(&self) -> bool;

    /// Receives an event and its virtual time in nanoseconds. Times never decrease.
    fn event(&mut self, t: u64, event: &Event<'_>);

    /// True if the run must end before the next step, for example because its user has left. The outcome then
    /// only covers the steps so far. Not called if the sink wants no events.
    fn is_closed(&self) -> bool {
        false
    }
}

/// Formats the event as one line for people.
impl fmt::Display for Event<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Event::State { n, s } => write!(f, "{n} is {}, epoch {}", s.role, s.epoch),
            Event::Send { m, from, to, name, detail, lost, .. } => {
                write!(f, "{from} -> {to} m{m} {name}: {detail}")?;
                lost.map_or(Ok(()), |why| write!(f, " (lost: {why})"))
            }
            Event::Recv { m } => write!(f, "m{m} arrives"),
            Event::Drop { m, why } => write!(f, "m{m} is lost: {why}"),
            Event::Disk { n, op, bytes } => write!(f, "{n}'s disk: {op}, {bytes} bytes"),
            Event::Record { n, name, detail } => write!(f, "{n} records {name}: {detail}"),
            Event::Timeout { n } => write!(f, "{n}: timeout"),
            Event::Link { n, to, up: true } => write!(f, "{n} is connected to {to}"),
            Event::Link { n, to, up: false } => write!(f, "{n} has lost {to}"),
            Event::Commit { n, from, to } => write!(f, "{n} applies entries {from} to {to}"),
            Event::Op { c, phase, f: what, key, value, node, error, .. } => {
                write!(f, "{c}: {phase} {what} {key}")?;
                value.map_or(Ok(()), |value| write!(f, " {value}"))?;
                node.map_or(Ok(()), |node| write!(f, " at {node}"))?;
                error.map_or(Ok(()), |error| write!(f, ": {error}"))
            }
            Event::Fault { text, .. } => write!(f, "FAULT: {text}"),
            Event::Note { text } => f.write_str(text),
            Event::Violation { promise, detail } => write!(f, "VIOLATED: {promise}: {detail}"),
        }
    }
}

/// Collects each event as a line of text: virtual time in seconds, and description.
#[derive(Clone, Debug, Default)]
pub struct Lines(pub String);

impl Sink for Lines {
    fn wants_events(&self) -> bool {
        true
    }

    fn event(&mut self, t: u64, event: &Event<'_>) {
        let _ = writeln!(self.0, "{:>5}.{:09} {event}", t / 1_000_000_000, t % 1_000_000_000);
    }
}

/// Ignores all events. For campaigns, which only need the outcome.
#[derive(Clone, Copy, Debug, Default)]
pub struct NoTrace;

impl Sink for NoTrace {
    fn wants_events(&self) -> bool {
        false
    }

    fn event(&mut self, _: u64, _: &Event<'_>) {}
}
