//! Traces that the page loads in windows.
//!
//! A window starts with a keyframe: the state of every node, the messages in flight, the cut links, and the
//! pending client operations at that time. So the page can display any moment of a long run without loading
//! earlier events. Keyframes are computed on demand from checkpoints, which are stored every
//! [`CHECKPOINT_EVERY`] events and only contain event indices.

use litemap::LiteMap;
use serde_json::{Value, json};
use std::fmt::Write as _;
use synod_check::history::History;
use synod_sim::Facts;

/// Number of events between two checkpoints.
const CHECKPOINT_EVERY: usize = 512;

/// Maximum number of events in a window. The page requests the rest with the next one.
pub const WINDOW_EVENTS_MAX: usize = 20_000;

/// Maximum size of the events of a trace in bytes.
pub const TRACE_BYTES_MAX: usize = 1 << 30;

/// Supported version of the trace format.
pub const TRACE_VERSION: u64 = 1;

/// Reason why a trace is rejected.
#[derive(Debug)]
pub enum TraceError {
    /// The header is invalid.
    NotATrace(String),
    /// The format version is not supported.
    Version(u64),
    /// An event is invalid.
    Event {
        /// Line number in the trace: index of the event plus 2.
        line: usize,
        /// The problem.
        why: String,
    },
    /// The events exceed [`TRACE_BYTES_MAX`].
    TooLarge,
}

impl std::fmt::Display for TraceError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            TraceError::NotATrace(why) => write!(f, "this is not a trace: {why}"),
            TraceError::Version(version) => write!(
                f,
                "the trace has format version {version}, but this program reads {TRACE_VERSION}: use the \
                 version of Synod that wrote it"
            ),
            TraceError::Event { line, why } => write!(f, "line {line} of the trace is not an event ({why})"),
            TraceError::TooLarge => {
                write!(f, "the trace is larger than {TRACE_BYTES_MAX} bytes: record a shorter run")
            }
        }
    }
}

impl std::error::Error for TraceError {}

/// State at one point in time, as indices of the events that define it.
#[derive(Clone, Default)]
struct Moment {
    states: LiteMap<String, usize>,
    flying: LiteMap<u64, usize>,
    operations: LiteMap<(String, u64), usize>,
    cuts: Vec<(String, String)>,
}

impl Moment {
    fn advance(&mut self, position: usize, facts: &Facts) {
        match (facts.k.as_str(), facts.m) {
            // A message lost when it was sent is never in flight.
            ("send", Some(message)) if facts.lost.is_none() => {
                self.flying.insert(message, position);
            }
            ("recv" | "drop", Some(message)) => {
                self.flying.remove(&message);
            }
            ("state", _) => {
                if let Some(node) = &facts.n {
                    self.states.insert(node.clone(), position);
                }
            }
            ("op", _) => self.advance_operation(position, facts),
            ("fault", _) => {
                if let Some(cuts) = &facts.cuts {
                    self.cuts.clone_from(cuts);
                }
            }
            _ => {}
        }
    }

    fn advance_operation(&mut self, position: usize, facts: &Facts) {
        let (Some(client), Some(operation)) = (&facts.c, facts.o) else { return };
        let key = (client.clone(), operation);
        match facts.phase.as_deref() {
            Some("invoke") => {
                self.operations.insert(key, position);
            }
            // An operation of unknown outcome stays pending, because it may still take effect.
            Some("unknown") => {}
            _ => {
                self.operations.remove(&key);
            }
        }
    }
}

/// A run whose events can be requested in windows.
pub struct Trace {
    header: Value,
    hash: String,
    until: u64,
    times: Vec<u64>,
    events: Vec<Box<str>>,
    checkpoints: Vec<Moment>,
    bytes: usize,
    history: Option<History>,
}

impl Trace {
    /// Creates a trace from a header and its events: JSON objects in order of time.
    ///
    /// # Errors
    /// [`TraceError`] if the header or an event is invalid.
    pub fn new(header: Value, events: impl IntoIterator<Item = Box<str>>) -> Result<Trace, TraceError> {
        let (hash, until) = read_header(&header)?;
        let mut trace = Trace {
            header,
            hash,
            until,
            times: Vec::new(),
            events: Vec::new(),
            checkpoints: Vec::new(),
            bytes: 0,
            history: None,
        };
        let mut moment = Moment::default();
        for event in events {
            trace.push(&mut moment, event)?;
        }
        Ok(trace)
    }

    fn push(&mut self, moment: &mut Moment, event: Box<str>) -> Result<(), TraceError> {
        let position = self.events.len();
        let bad = |why: String| TraceError::Event { line: position + 2, why };
        let facts = Facts::parse(&event).map_err(|error| bad(error.to_string()))?;
        if self.times.last().is_some_and(|last| *last > facts.t) {
            return Err(bad(format!("its time {} is before that of the previous event", facts.t)));
        }
        if position.is_multiple_of(CHECKPOINT_EVERY) {
            self.checkpoints.push(moment.clone());
        }
        self.bytes += event.len();
        if self.bytes > TRACE_BYTES_MAX {
            return Err(TraceError::TooLarge);
        }
        moment.advance(position, &facts);
        self.times.push(facts.t);
        self.events.push(event);
        Ok(())
    }

    /// Returns the header.
    pub fn header(&self) -> &Value {
        &self.header
    }

    /// Returns the hash that identifies the run.
    pub fn hash(&self) -> &str {
        &self.hash
    }

    /// Returns the size of all events in bytes.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Adds the operation history of the run's clients.
    #[must_use]
    pub(crate) fn with_history(mut self, history: History) -> Trace {
        self.history = Some(history);
        self
    }

    /// Returns the operation history of the run's clients, if it was added.
    pub(crate) fn history(&self) -> Option<&History> {
        self.history.as_ref()
    }

    /// Returns the header and all events as one JSON object.
    pub fn to_json(&self) -> String {
        format!("{{\"header\":{},\"events\":[{}]}}", self.header, self.events.join(","))
    }

    /// Returns the events with `from <= t < to` (nanoseconds) and the keyframe before them, as JSON.
    ///
    /// There are at most [`WINDOW_EVENTS_MAX`] events, but events with the same time are never split, even if
    /// there are more of them. `to` in the answer is the actual end of the window.
    pub fn window(&self, from: u64, to: u64) -> String {
        let first = self.times.partition_point(|t| *t < from);
        let (last, reach) = self.window_end(first, to);
        let mut answer = String::with_capacity(256 + (last - first) * 160);
        answer.push_str("{\"keyframe\":");
        self.write_keyframe(&mut answer, first, from);
        let _ = write!(answer, ",\"from\":{from},\"to\":{reach},\"events\":[");
        for (place, event) in self.events[first..last].iter().enumerate() {
            if place > 0 {
                answer.push(',');
            }
            answer.push_str(event);
        }
        answer.push_str("]}");
        answer
    }

    fn window_end(&self, first: usize, to: u64) -> (usize, u64) {
        let to = to.min(self.until.saturating_add(1));
        let wanted = first.max(self.times.partition_point(|t| *t < to));
        if wanted - first <= WINDOW_EVENTS_MAX {
            return (wanted, to);
        }
        let cut = self.times[first + WINDOW_EVENTS_MAX];
        let last = self.times.partition_point(|t| *t < cut);
        if last > first {
            return (last, cut);
        }
        // More events share one time than a window may have. They are sent together; otherwise the page could
        // never get past them.
        (self.times.partition_point(|t| *t <= cut), cut + 1)
    }

    fn write_keyframe(&self, answer: &mut String, position: usize, t: u64) {
        let moment = self.moment_before(position);
        let _ = write!(answer, "{{\"t\":{t},\"states\":{{");
        for (place, (node, event)) in moment.states.iter().enumerate() {
            let event: Value = serde_json::from_str(&self.events[*event]).unwrap_or(Value::Null);
            let comma = if place > 0 { "," } else { "" };
            let _ = write!(answer, "{comma}{}:{}", json!(node), event["s"]);
        }
        answer.push_str("},\"flying\":[");
        self.write_events(answer, moment.flying.values());
        answer.push_str("],\"ops\":[");
        self.write_events(answer, moment.operations.values());
        let _ = write!(answer, "],\"cuts\":{}}}", json!(moment.cuts));
    }

    fn write_events<'a>(&self, answer: &mut String, positions: impl Iterator<Item = &'a usize>) {
        for (place, position) in positions.enumerate() {
            if place > 0 {
                answer.push(',');
            }
            answer.push_str(&self.events[*position]);
        }
    }

    fn moment_before(&self, position: usize) -> Moment {
        let checkpoint = (position / CHECKPOINT_EVERY).min(self.checkpoints.len().saturating_sub(1));
        let mut moment = self.checkpoints.get(checkpoint).cloned().unwrap_or_default();
        for (place, event) in self.events[..position].iter().enumerate().skip(checkpoint * CHECKPOINT_EVERY) {
            // Every event was successfully parsed when it was added.
            if let Ok(facts) = Facts::parse(event) {
                moment.advance(place, &facts);
            }
        }
        moment
    }
}

fn read_header(header: &Value) -> Result<(String, u64), TraceError> {
    let missing = |what: &str| TraceError::NotATrace(format!("its header lacks \"{what}\""));
    let version = header["synod-trace"].as_u64().ok_or_else(|| missing("synod-trace"))?;
    if version != TRACE_VERSION {
        return Err(TraceError::Version(version));
    }
    let hash = header["hash"].as_str().ok_or_else(|| missing("hash"))?;
    let until = header["until"].as_u64().ok_or_else(|| missing("until"))?;
    header["nodes"].as_array().ok_or_else(|| missing("nodes"))?;
    Ok((hash.to_owned(), until))
}
