//! Replays a flight recording of a real member, and shows it like a simulated one.
//!
//! The recording contains all inputs of the member's protocol. Replaying them reproduces exactly what the
//! member did. Of its peers, only the messages from and to this member are known.

use crate::cluster::show;
use crate::report::event::{Event, Mark, NodeState, Sink};
use crate::script::Member;
use bytes::Bytes;
use serde_json::{Value, json};
use std::hash::Hasher;
use synod_protocols::contract::Describe;
use synod_protocols::log::{LogEvent, Role};
use synod_protocols::{Fingerprint, NodeId, Release, Time};
use synod_replica::recording::{self, RecordingError};
use synod_replica::{AnyLog, AnyMessage, LogEffects, LogInput, LogProtocol};

/// Error of [`replay`].
#[derive(Debug)]
pub enum ReplayError {
    /// The recording cannot be read.
    Tape(RecordingError),
    /// The recording uses an unknown protocol.
    Protocol(String),
    /// The id of a member is too large to display.
    Member(NodeId),
}

impl std::fmt::Display for ReplayError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            ReplayError::Tape(error) => write!(f, "the recording cannot be read: {error}"),
            ReplayError::Protocol(name) => {
                write!(f, "it was recorded with the protocol `{name}`, which is unknown")
            }
            ReplayError::Member(id) => {
                write!(f, "it has a member {id}, but the page supports members only up to n{}", u8::MAX)
            }
        }
    }
}

impl std::error::Error for ReplayError {}

impl From<RecordingError> for ReplayError {
    fn from(error: RecordingError) -> Self {
        ReplayError::Tape(error)
    }
}

/// Summary of a replayed recording.
#[derive(Clone, Debug)]
pub struct Replayed {
    /// Member that was recorded.
    pub member: Member,
    /// Number of inputs.
    pub inputs: u64,
    /// Header of the trace.
    pub header: Value,
}

/// Replays a recording and writes events to `sink`.
///
/// # Errors
/// If the recording is invalid, uses an unknown protocol, or has a member id above 255.
pub fn replay(recording: Bytes, sink: &mut dyn Sink) -> Result<Replayed, ReplayError> {
    let start = recording::Reader::open(recording.clone())?.header().clone();
    let unknown = || ReplayError::Protocol(start.protocol.clone());
    let protocol = LogProtocol::named(&start.protocol).ok_or_else(unknown)?;
    let number = |id: NodeId| u8::try_from(id.0).map(Member).map_err(|_| ReplayError::Member(id));
    let members = start.config.members.iter().map(|id| number(*id)).collect::<Result<Vec<Member>, _>>()?;
    let member = number(start.config.id)?;
    let mut player = Player {
        protocol,
        origin: start.now,
        member,
        sink,
        shown: NodeState::default(),
        deadline: (None, 0),
        messages: 0,
        last: 0,
        digest: Fingerprint::new(),
        marks: Vec::new(),
    };
    let inputs = recording::replay(protocol, recording, &mut |now, input, effects, process| {
        player.show(now, input, effects, process)
    })?;
    let header = json!({
        "synod-trace": crate::report::trace::TRACE_VERSION,
        "protocol": start.protocol,
        "nodes": members,
        "clients": [],
        "seed": start.config.seed,
        "until": player.last + 1,
        "election": u64::try_from(start.config.timing.election.as_nanos()).unwrap_or(u64::MAX),
        "heartbeat": u64::try_from(start.config.timing.heartbeat.as_nanos()).unwrap_or(u64::MAX),
        "events": null,
        "hash": format!("{:016x}", player.digest.finish()),
        "script": null,
        "recorded": member,
        "marks": player.marks,
        "verdict": null,
        "counts": {"messages": player.messages, "steps": inputs},
    });
    Ok(Replayed { member, inputs, header })
}

struct Player<'a> {
    protocol: LogProtocol,
    origin: Time,
    member: Member,
    sink: &'a mut dyn Sink,
    shown: NodeState,
    /// Deadline of the timer, and the time at which it was set.
    deadline: (Option<Time>, u64),
    messages: u64,
    /// Time of the last input, in nanoseconds.
    last: u64,
    digest: Fingerprint,
    marks: Vec<Mark>,
}

impl Player<'_> {
    fn show(&mut self, now: Time, input: Option<&LogInput>, effects: &LogEffects, process: &dyn AnyLog) {
        let t = now.0.saturating_sub(self.origin.0);
        self.last = t;
        let n = self.member;
        match input {
            Some(LogInput::Message { from, message }) if from.0 != u64::from(n.0) => {
                self.message(t, Member(from.0 as u8), n, message, false);
            }
            Some(LogInput::Timeout) => self.sink.event(t, &Event::Timeout { n }),
            Some(LogInput::LinkUp { peer, .. }) => {
                self.sink.event(t, &Event::Link { n, to: Member(peer.0 as u8), up: true })
            }
            Some(LogInput::LinkDown { peer }) => {
                self.sink.event(t, &Event::Link { n, to: Member(peer.0 as u8), up: false })
            }
            _ => {}
        }
        for record in &effects.records {
            let name = record.name();
            let detail = record.detail();
            self.sink.event(t, &Event::Record { n, name, detail });
        }
        // A recording does not contain the durability of each record. The message was sent early if a part of
        // the log was not durable yet.
        let status = process.status();
        let overtakes = status.durable < status.last;
        for send in effects.sends.iter().filter(|send| send.to.0 != u64::from(n.0)) {
            self.message(
                t,
                n,
                Member(send.to.0 as u8),
                &send.message,
                overtakes && send.release != Release::Held,
            );
        }
        for emit in &effects.events {
            self.event(t, &emit.event);
        }
        process.fingerprint(now, &mut self.digest);
        self.state(t, now, process);
    }

    /// Shows a message with zero latency, because a recording contains only one end of its way.
    fn message(&mut self, t: u64, from: Member, to: Member, message: &AnyMessage, early: bool) {
        self.messages += 1;
        let m = self.messages;
        let name = message.name();
        let detail = message.detail();
        let mut encoded = Vec::new();
        message.encode(&mut encoded);
        let bytes = encoded.len() as u64;
        let copy_of = None;
        let at = Some(t);
        let lost = None;
        let event = Event::Send { m, copy_of, from, to, name, detail, bytes, early, at, lost };
        self.sink.event(t, &event);
        self.sink.event(t, &Event::Recv { m });
    }

    fn event(&mut self, t: u64, event: &LogEvent) {
        match event {
            LogEvent::Committed(committed) => {
                let from = committed.first.0;
                let to = committed.last().0;
                self.sink.event(t, &Event::Commit { n: self.member, from, to });
            }
            LogEvent::Role { role: Role::Leader, epoch, .. } => {
                let label =
                    format!("{} leads {}", self.member, show::epoch_words(self.protocol.name(), epoch.0));
                self.marks.push(Mark { t, label, kind: "leader" });
            }
            _ => {}
        }
    }

    fn state(&mut self, t: u64, now: Time, process: &dyn AnyLog) {
        let deadline = process.deadline();
        if self.deadline.0 != deadline {
            self.deadline = (deadline, t);
        }
        let status = process.status();
        let state = NodeState {
            up: true,
            applied: status.committed.0,
            deadline: deadline.map(|deadline| deadline.0.saturating_sub(self.origin.0)),
            deadline_from: self.deadline.1,
            fields: process.describe(now),
            ..show::log_state(process, &status)
        };
        if state != self.shown {
            self.sink.event(t, &Event::State { n: self.member, s: &state });
            self.shown = state;
        }
    }
}
