//! A trace in memory, with one line of JSON per event. `synod-lab` splits it into windows.

use crate::report::event::{Event, Sink};
use crate::report::outcome::Outcome;
use crate::script::Member;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// Maximum number of events in a trace. Later events are dropped and counted.
pub const TRACE_EVENTS_MAX: usize = 2_000_000;
/// Size in bytes at which a trace stops keeping events.
pub const TRACE_BYTES_MAX: usize = 1 << 30;
/// Version of the trace format.
pub const TRACE_VERSION: u32 = 1;

/// All events of a run, each as a line of JSON.
#[derive(Clone, Debug, Default)]
pub struct Trace {
    text: String,
    len: usize,
    left_out: u64,
}

/// The fields of an event's line that determine the state after it. `docs/reference/scripts.md` describes all
/// fields.
#[derive(Debug, Deserialize)]
pub struct Facts {
    /// Virtual time, in nanoseconds.
    pub t: u64,
    /// Kind of the event.
    pub k: String,
    /// Name of the node.
    pub n: Option<String>,
    /// Number of the message.
    pub m: Option<u64>,
    /// Name of the client.
    pub c: Option<String>,
    /// Number of the client's operation.
    pub o: Option<u64>,
    /// Phase of the operation.
    pub phase: Option<String>,
    /// Reason why a message is lost when it is sent.
    pub lost: Option<String>,
    /// All links that are cut after a fault.
    pub cuts: Option<Vec<(String, String)>>,
}

impl Facts {
    /// Reads a line of a trace.
    ///
    /// # Errors
    /// The line is not a JSON object with a time and a kind.
    pub fn parse(line: &str) -> serde_json::Result<Facts> {
        serde_json::from_str(line)
    }
}

#[derive(Serialize)]
struct Line<'a> {
    i: usize,
    t: u64,
    #[serde(flatten)]
    event: &'a Event<'a>,
}

/// Adapts a string to [`std::io::Write`].
struct Text<'a>(&'a mut String);

impl std::io::Write for Text<'_> {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        self.0.push_str(std::str::from_utf8(bytes).map_err(std::io::Error::other)?);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

impl Sink for Trace {
    fn wants_events(&self) -> bool {
        true
    }

    fn event(&mut self, t: u64, event: &Event<'_>) {
        if self.len >= TRACE_EVENTS_MAX || self.text.len() >= TRACE_BYTES_MAX {
            self.left_out += 1;
            return;
        }
        let line = Line { i: self.len, t, event };
        serde_json::to_writer(Text(&mut self.text), &line)
            .expect("events have string keys and the text is in memory");
        self.text.push('\n');
        self.len += 1;
    }
}

impl Trace {
    /// Creates an empty trace.
    pub fn new() -> Trace {
        Trace::default()
    }

    /// Returns the number of events.
    pub fn len(&self) -> usize {
        self.len
    }

    /// True if there are no events.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Returns the number of events dropped because of [`TRACE_EVENTS_MAX`] or [`TRACE_BYTES_MAX`].
    pub fn left_out(&self) -> u64 {
        self.left_out
    }

    /// Returns all events, one JSON object per line.
    pub fn lines(&self) -> &str {
        &self.text
    }

    /// Returns the trace's header as JSON.
    pub fn header(&self, outcome: &Outcome) -> Value {
        let script = &outcome.script;
        json!({
            "synod-trace": TRACE_VERSION,
            "protocol": script.protocol,
            "nodes": script.members().collect::<Vec<Member>>(),
            "clients": outcome.clients,
            "seed": script.seed,
            "until": script.until.0,
            "election": script.election.0,
            "heartbeat": script.heartbeat.0,
            "events": self.len(),
            "leftOut": self.left_out,
            "hash": outcome.hash_text(),
            "script": script.to_string(),
            "marks": outcome.marks,
            "verdict": outcome.verdict,
            "counts": outcome.counts,
        })
    }
}
