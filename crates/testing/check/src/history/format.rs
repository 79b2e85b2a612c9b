//! The JSON-lines history format, version 1: a header, then one line per event. See
//! `docs/reference/history-format.md`.
//!
//! There is one line per *event*, not per operation. If a recorder crashes, the file still has the
//! invocations of pending operations, which may have taken effect. Without them, a read of such a write would
//! look like a violation.

use std::borrow::Cow;
use std::collections::HashMap;
use std::io::{BufRead, Read, Write};
use std::sync::Arc;

use serde_json::{Map, Value};

use super::fields::{Fields, Name, number_to_name};
use super::{Call, Handle, Header, History, Nanos, Outcome, Recorder, Reply};
use super::{blocks, canonical, exact};
use crate::Error;

/// Version that is written, and the only one that is read.
const VERSION: u64 = 1;

/// May precede a UTF-8 text.
pub(crate) const BYTE_ORDER_MARK: char = '\u{feff}';

/// Limits on the input.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadLimits {
    /// Maximum length of a line in bytes, without the line end. Default: 16 MiB.
    pub line_bytes_max: u64,
    /// Maximum number of operations in a history; at most 2^31 - 1. Default: 10 million.
    pub operations_max: u64,
    /// Maximum memory of the history in bytes, estimated as by [`History::bytes`]. Default: no limit.
    pub bytes_max: usize,
}

/// Name of [`ReadLimits::bytes_max`] in [`Error::TooLarge`].
pub const BYTES_MAX: &str = "bytes_max";

impl Default for ReadLimits {
    fn default() -> ReadLimits {
        ReadLimits { line_bytes_max: 16 << 20, operations_max: 10_000_000, bytes_max: usize::MAX }
    }
}

impl ReadLimits {
    /// Returns an error if a history has too many operations or uses too much memory after a line.
    pub(crate) fn check(&self, line: u64, operations: usize, bytes: usize) -> Result<(), Error> {
        if operations as u64 > self.operations_max {
            return Err(Error::TooLarge { line, limit: "operations_max", value: self.operations_max });
        }
        if bytes > self.bytes_max {
            return Err(Error::TooLarge { line, limit: BYTES_MAX, value: self.bytes_max as u64 });
        }
        Ok(())
    }
}

/// Reader of numbered lines of bounded length.
pub(crate) struct Lines<R> {
    input: R,
    limits: ReadLimits,
    buffer: Vec<u8>,
    pub(crate) number: u64,
}

impl<R: BufRead> Lines<R> {
    pub(crate) fn new(input: R, limits: ReadLimits) -> Lines<R> {
        Lines { input, limits, buffer: Vec::new(), number: 0 }
    }

    /// Returns the next line without its line end, and true if it had one. `None` at the end of the input.
    pub(crate) fn next(&mut self) -> Result<Option<(&str, bool)>, Error> {
        self.buffer.clear();
        let bound = self.limits.line_bytes_max.saturating_add(2);
        let read = self.input.by_ref().take(bound).read_until(b'\n', &mut self.buffer)?;
        if read == 0 {
            return Ok(None);
        }
        self.number += 1;
        let ended = self.buffer.last() == Some(&b'\n');
        if ended {
            self.buffer.pop();
        }
        if self.buffer.last() == Some(&b'\r') {
            self.buffer.pop();
        }
        if self.buffer.len() as u64 > self.limits.line_bytes_max {
            let value = self.limits.line_bytes_max;
            return Err(Error::TooLarge { line: self.number, limit: "line_bytes_max", value });
        }
        let number = self.number;
        let text = std::str::from_utf8(&self.buffer).map_err(|error| Error::Malformed {
            line: number,
            problem: format!("this is not UTF-8 text: {error}"),
        })?;
        let text = if number == 1 { text.trim_start_matches(BYTE_ORDER_MARK) } else { text };
        Ok(Some((text, ended)))
    }

    pub(crate) fn malformed(&self, problem: impl Into<String>) -> Error {
        Error::Malformed { line: self.number, problem: problem.into() }
    }
}

/// Describes a line that is not a JSON object. `ended` is true if the line has a line end.
fn not_json(error: &serde_json::Error, ended: bool) -> String {
    match ended {
        true => format!("this is not a JSON object: {error}"),
        false => "the file ends in the middle of this line; if its recorder was interrupted, delete the line"
            .to_owned(),
    }
}

impl History {
    /// Reads a history.
    ///
    /// Blank lines are skipped. Unknown fields of calls, answers, notes and the header are kept. Operations
    /// that never return have an unknown outcome.
    ///
    /// # Errors
    ///
    /// If a line is invalid or a limit is exceeded. The error has the line number, what was found and what
    /// was expected.
    ///
    /// ```
    /// # use synod_check::{history::History, ReadLimits};
    /// let text = r#"{"synod-history":1,"object":"kv"}
    /// {"event":"invoke","id":0,"client":"a","time":0,"op":"put","key":"x","value":"1"}
    /// {"event":"ok","id":0,"time":10}
    /// "#;
    /// let history = History::read(text.as_bytes(), ReadLimits::default())?;
    /// assert_eq!(history.operations[0].call.to_string(), "put x = \"1\"");
    /// let error = History::read("{}\n".as_bytes(), ReadLimits::default()).unwrap_err();
    /// assert!(error.to_string().starts_with("line 1: "));
    /// # Ok::<(), synod_check::Error>(())
    /// ```
    pub fn read(input: impl BufRead, limits: ReadLimits) -> Result<History, Error> {
        let mut lines = Lines::new(input, limits);
        let header = loop {
            let Some((text, ended)) = lines.next()? else {
                let problem =
                    "the history is empty; expected a header such as {\"synod-history\":1,\"object\":\"kv\"}";
                return Err(Error::Malformed { line: 1, problem: problem.into() });
            };
            if !text.trim().is_empty() {
                let fields = serde_json::from_str(&exact::json_text(text));
                let header = fields.map_err(|error| not_json(&error, ended)).and_then(read_header);
                break header.map_err(|problem| lines.malformed(problem))?;
            }
        };
        let mut reader = Reader { recorder: Recorder::new(header), elsewhere: HashMap::new() };
        let number = lines.number;
        let input = lines.input;
        blocks::each_event(input, number, limits, &mut |line, parsed| {
            reader.recorder.line = line;
            let outcome = parsed.and_then(|(time, event)| reader.event(time, event));
            limits.check(line, reader.recorder.history().operations.len(), reader.recorder.bytes())?;
            outcome.map_err(|problem| Error::Malformed { line, problem })
        })?;
        Ok(reader.recorder.finish())
    }

    /// Writes the history in the format that [`History::read`] reads.
    ///
    /// ```
    /// # use synod_check::{history::*, ReadLimits};
    /// let mut recorder = Recorder::new(Header::new("kv"));
    /// let get = recorder.invoke(Nanos(1), "b", Call::get("x"));
    /// recorder.complete(Nanos(2), get, Outcome::Ok(Reply::value(1)));
    /// let history = recorder.finish();
    /// let mut bytes = Vec::new();
    /// history.write(&mut bytes)?;
    /// assert_eq!(History::read(&bytes[..], ReadLimits::default())?, history);
    /// # Ok::<(), synod_check::Error>(())
    /// ```
    ///
    /// # Errors
    /// Fails if the output cannot be written.
    pub fn write(&self, output: impl Write) -> Result<(), Error> {
        enum Event {
            Invoke(usize),
            Return(usize),
            Note(usize),
        }
        let mut events = Vec::with_capacity(self.operations.len() * 2 + self.notes.len());
        for (index, operation) in self.operations.iter().enumerate() {
            events.push((operation.invoked.order, Event::Invoke(index)));
            events.extend(operation.returned.map(|at| (at.order, Event::Return(index))));
        }
        events.extend(
            self.notes.iter().enumerate().map(|(index, note)| (note.moment.order, Event::Note(index))),
        );
        events.sort_by_key(|(order, _)| *order);
        let mut writer = HistoryWriter::new(output, &self.header)?;
        for (_, event) in events {
            match event {
                Event::Invoke(index) => {
                    let operation = &self.operations[index];
                    let asked = InvocationMetadata {
                        id: operation.id,
                        client: &operation.client,
                        node: operation.node.as_deref(),
                        session: operation.session.as_deref(),
                        time: operation.invoked.time,
                    };
                    writer.invoke(&asked, &operation.call)?;
                }
                Event::Return(index) => {
                    let operation = &self.operations[index];
                    let time = operation.returned.and_then(|at| at.time);
                    writer.complete(operation.id, time, &operation.outcome)?;
                }
                Event::Note(index) => {
                    let note = &self.notes[index];
                    writer.note(note.moment.time, &note.text, note.node.as_deref(), &note.more)?;
                }
            }
        }
        writer.finish()?;
        Ok(())
    }
}

/// Metadata of an invocation: all fields of an `invoke` line except the call.
#[derive(Clone, Copy, Debug)]
pub struct InvocationMetadata<'a> {
    /// Operation id, unique in the history.
    pub id: u64,
    /// Client that invokes the operation.
    pub client: &'a str,
    /// Node that receives the request, if known.
    pub node: Option<&'a str>,
    /// Session of the client, if it has several.
    pub session: Option<&'a str>,
    /// Time of the invocation. Must not be earlier than the time of a previous line.
    pub time: Option<Nanos>,
}

/// Writes a history line by line while it is being recorded. Write the lines in the order of the events.
///
/// ```
/// # use synod_check::{history::*, InvocationMetadata, HistoryWriter};
/// let mut writer = HistoryWriter::new(Vec::new(), &Header::new("kv"))?;
/// let asked = InvocationMetadata { id: 0, client: "a", node: None, session: None, time: Some(Nanos(3)) };
/// writer.invoke(&asked, &Call::get("x"))?;
/// writer.complete(0, Some(Nanos(5)), &Outcome::unknown("timeout"))?;
/// assert_eq!(writer.finish()?.split(|byte| *byte == b'\n').count(), 4); // three lines and their ends
/// # Ok::<(), synod_check::Error>(())
/// ```
#[derive(Debug)]
pub struct HistoryWriter<W: Write> {
    output: W,
}

impl<W: Write> HistoryWriter<W> {
    /// Creates a writer and writes the header.
    ///
    /// # Errors
    /// Fails if the output cannot be written.
    pub fn new(output: W, header: &Header) -> Result<HistoryWriter<W>, Error> {
        let mut writer = HistoryWriter { output };
        let mut line = Line::new("synod-history", VERSION.into());
        line.add("object", Some(header.object.as_str().into()));
        line.add("initial", Some(header.initial.clone()).filter(|value| !value.is_null()));
        line.add("source", header.source.as_deref().map(Value::from));
        line.add("about", header.about.as_deref().map(Value::from));
        writer.line(line, &header.more)?;
        Ok(writer)
    }

    /// Writes the invocation of an operation.
    ///
    /// # Errors
    /// Fails if the output cannot be written.
    pub fn invoke(&mut self, asked: &InvocationMetadata<'_>, call: &Call) -> Result<(), Error> {
        let mut line = Line::new("event", "invoke".into());
        line.add("id", Some(asked.id.into()));
        line.add("client", Some(asked.client.into()));
        line.add("node", asked.node.map(Value::from));
        line.add("session", asked.session.map(Value::from));
        line.add("time", asked.time.map(|time| time.0.into()));
        line.add("op", Some((*call.op).into()));
        line.add("key", call.key.as_deref().map(Value::from));
        line.add("expect", call.expect.clone());
        line.add("value", call.value.clone());
        self.line(line, &call.more)
    }

    /// Writes the outcome of an operation.
    ///
    /// # Errors
    /// Fails if the output cannot be written.
    pub fn complete(&mut self, id: u64, time: Option<Nanos>, outcome: &Outcome) -> Result<(), Error> {
        let none = Map::new();
        let (event, value, error, more) = match outcome {
            Outcome::Ok(reply) => ("ok", reply.value.clone(), None, &reply.more),
            Outcome::Fail { error } => ("fail", None, error.as_deref(), &none),
            Outcome::Unknown { error } => ("unknown", None, error.as_deref(), &none),
        };
        let mut line = Line::new("event", event.into());
        line.add("id", Some(id.into()));
        line.add("time", time.map(|time| time.0.into()));
        line.add("value", value);
        line.add("error", error.map(Value::from));
        self.line(line, more)
    }

    /// Writes a note.
    ///
    /// # Errors
    /// Fails if the output cannot be written.
    pub fn note(
        &mut self,
        time: Option<Nanos>,
        text: &str,
        node: Option<&str>,
        more: &Map<String, Value>,
    ) -> Result<(), Error> {
        let mut line = Line::new("event", "note".into());
        line.add("time", time.map(|time| time.0.into()));
        line.add("text", Some(text.into()));
        line.add("node", node.map(Value::from));
        self.line(line, more)
    }

    /// Flushes and returns the output.
    ///
    /// # Errors
    /// Fails if the output cannot be written.
    pub fn finish(mut self) -> Result<W, Error> {
        self.output.flush()?;
        Ok(self.output)
    }

    fn line(&mut self, mut line: Line, more: &Map<String, Value>) -> Result<(), Error> {
        for (name, value) in more {
            line.add(name, Some(value.clone()));
        }
        line.text.push_str("}\n");
        self.output.write_all(line.text.as_bytes())?;
        Ok(())
    }
}

/// A JSON object that keeps the order of its fields, for readability.
struct Line {
    text: String,
}

impl Line {
    fn new(name: &str, value: Value) -> Line {
        Line { text: format!("{{{}:{value}", Value::from(name)) }
    }

    fn add(&mut self, name: &str, value: Option<Value>) {
        if let Some(value) = value {
            self.text.push_str(&format!(",{}:{value}", Value::from(name)));
        }
    }
}

/// State of [`History::read`].
struct Reader {
    recorder: Recorder,
    /// Index of each operation whose id is not its index.
    elsewhere: HashMap<u64, usize>,
}

fn read_header(mut fields: Map<String, Value>) -> Result<Header, String> {
    let expected = "expected a header such as {\"synod-history\":1,\"object\":\"kv\"}";
    match fields.remove("synod-history") {
        Some(version) if version.as_u64() == Some(VERSION) => {}
        Some(version) => {
            return Err(format!(
                "this history has format version {version}, but this program reads version {VERSION}"
            ));
        }
        None => return Err(format!("this is not a header; {expected}")),
    }
    let object =
        text(&mut fields, "object")?.ok_or_else(|| format!("the header names no `object`; {expected}"))?;
    Ok(Header {
        object,
        initial: fields.remove("initial").unwrap_or(Value::Null),
        source: text(&mut fields, "source")?,
        about: text(&mut fields, "about")?,
        more: fields,
    })
}

/// An event line of a history.
#[derive(Debug, PartialEq)]
pub(crate) enum Event<'a> {
    Invoke {
        id: u64,
        client: Cow<'a, str>,
        node: Option<Cow<'a, str>>,
        session: Option<Cow<'a, str>>,
        request: Request<'a>,
    },
    Complete {
        id: u64,
        outcome: Outcome,
        /// True if the line marks its operation as a final read.
        is_final: bool,
    },
    Note {
        text: String,
        node: Option<Cow<'a, str>>,
        more: Map<String, Value>,
    },
}

/// A call whose names are not shared yet.
#[derive(Debug, PartialEq)]
pub(crate) struct Request<'a> {
    pub(super) op: Cow<'a, str>,
    pub(super) key: Option<Cow<'a, str>>,
    pub(super) value: Option<Value>,
    pub(super) expect: Option<Value>,
    pub(super) more: Map<String, Value>,
}

impl Request<'_> {
    /// Converts to a call. `name` returns the shared text of a name.
    pub(crate) fn call(self, mut name: impl FnMut(&str) -> Arc<str>) -> Call {
        let Request { op, key, value, expect, more } = self;
        Call { op: name(&op), key: key.map(|key| name(&key)), value, expect, more }
    }
}

impl<'a> Event<'a> {
    /// Parses a line; returns its time and the event. `ended` is true if the line has a line end.
    pub(crate) fn parse(text: &'a str, ended: bool) -> Result<(Option<Nanos>, Event<'a>), String> {
        match canonical::parse(text) {
            Some(parsed) => Ok(parsed),
            None => Event::parse_any(text, ended),
        }
    }

    /// Parses a line of any form.
    pub(super) fn parse_any(text: &'a str, ended: bool) -> Result<(Option<Nanos>, Event<'a>), String> {
        match exact::json_text(text) {
            Cow::Borrowed(text) => Event::of(text, ended),
            Cow::Owned(text) => Event::of(&text, ended).map(|(time, event)| (time, event.into_owned())),
        }
    }

    /// Parses a line in which every number is exact.
    fn of(text: &'a str, ended: bool) -> Result<(Option<Nanos>, Event<'a>), String> {
        let mut fields = Fields::default();
        fields.read(text).map_err(|error| not_json(&error, ended))?;
        let time = fields.number(Name::Time, "a whole number of nanoseconds")?.map(Nanos);
        let expected = "expected \"invoke\", \"ok\", \"fail\", \"unknown\" or \"note\"";
        let event = match fields.text(Name::Event)?.as_deref() {
            Some("invoke") => Event::invoke(&mut fields)?,
            Some(kind @ ("ok" | "fail" | "unknown")) => Event::complete(kind, &mut fields)?,
            Some("note") => {
                let text = fields.text(Name::Text)?.ok_or("a note needs a `text`")?.into_owned();
                Event::Note { text, node: fields.name(Name::Node)?, more: fields.rest() }
            }
            Some(other) => return Err(format!("`event` is {other:?}; {expected}")),
            None => return Err(format!("`event` is missing; {expected}")),
        };
        Ok((time, event))
    }

    fn invoke(fields: &mut Fields<'a>) -> Result<Event<'a>, String> {
        let id = id(fields)?;
        let client = fields
            .name(Name::Client)?
            .ok_or("`client` is missing: the name of the client that invokes the operation")?;
        let node = fields.name(Name::Node)?;
        let session = fields.name(Name::Session)?;
        let op =
            fields.text(Name::Op)?.ok_or("`op` is missing: the name of the operation, such as \"get\"")?;
        let key = fields.name(Name::Key)?;
        let value = fields.value(Name::Value);
        let expect = fields.value(Name::Expect);
        let is_final = fields.is_final()?;
        let mut request = Request { op, key, value, expect, more: fields.rest() };
        request.more.extend(is_final.then(|| ("final".to_owned(), true.into())));
        Ok(Event::Invoke { id, client, node, session, request })
    }

    fn complete(kind: &str, fields: &mut Fields<'a>) -> Result<Event<'a>, String> {
        let id = id(fields)?;
        let is_final = fields.is_final()?;
        let outcome = match kind {
            "ok" => Outcome::Ok(Reply { value: fields.value(Name::Value), more: fields.rest() }),
            "fail" => Outcome::Fail { error: fields.text(Name::Error)?.map(Cow::into_owned) },
            _ => Outcome::Unknown { error: fields.text(Name::Error)?.map(Cow::into_owned) },
        };
        Ok(Event::Complete { id, outcome, is_final })
    }

    fn into_owned(self) -> Event<'static> {
        let owned = |text: Cow<'_, str>| -> Cow<'static, str> { Cow::Owned(text.into_owned()) };
        match self {
            Event::Invoke { id, client, node, session, request } => {
                let Request { op, key, value, expect, more } = request;
                Event::Invoke {
                    id,
                    client: owned(client),
                    node: node.map(owned),
                    session: session.map(owned),
                    request: Request { op: owned(op), key: key.map(owned), value, expect, more },
                }
            }
            Event::Complete { id, outcome, is_final } => Event::Complete { id, outcome, is_final },
            Event::Note { text, node, more } => Event::Note { text, node: node.map(owned), more },
        }
    }
}

fn id(fields: &mut Fields<'_>) -> Result<u64, String> {
    fields
        .number(Name::Id, "the operation's number")?
        .ok_or_else(|| "`id` is missing: the operation's number".into())
}

impl Reader {
    fn event(&mut self, time: Option<Nanos>, event: Event<'_>) -> Result<(), String> {
        if let (Some(time), Some(latest)) = (time, self.recorder.latest())
            && time < latest
        {
            return Err(format!(
                "`time` is {}, before the {} of an earlier line; sort the lines by time, with invocations \
                 before returns of the same time",
                time.0, latest.0
            ));
        }
        match event {
            Event::Invoke { id, client, node, session, request } => {
                if self.place(id).is_some() {
                    return Err(format!(
                        "operation {id} was already invoked; every operation needs a different `id`"
                    ));
                }
                let index = self.recorder.history().operations.len();
                if id != index as u64 {
                    self.elsewhere.insert(id, index);
                }
                let mut call = request.call(|name| self.recorder.name(name));
                self.name_keys(call.more.get_mut("ops"));
                let session = session.map(|session| self.recorder.name(&session));
                let handle = self.recorder.invoke_at(time, &client, node.as_deref(), call);
                let operation = self.recorder.operation_mut(&handle);
                (operation.id, operation.session) = (id, session);
                Ok(())
            }
            Event::Complete { id, outcome, is_final } => self.complete(time, id, outcome, is_final),
            Event::Note { text, node, more } => {
                let node = node.map(|node| self.recorder.name(&node));
                let note = self.recorder.note_at(time, text);
                (note.node, note.more) = (node, more);
                Ok(())
            }
        }
    }

    /// Returns the index of an operation. Most recorders number them from 0, so that the id is the index.
    fn place(&self, id: u64) -> Option<usize> {
        let operations = &self.recorder.history().operations;
        let own =
            usize::try_from(id).ok().filter(|at| operations.get(*at).is_some_and(|found| found.id == id));
        own.or_else(|| self.elsewhere.get(&id).copied())
    }

    fn complete(
        &mut self,
        time: Option<Nanos>,
        id: u64,
        mut outcome: Outcome,
        is_final: bool,
    ) -> Result<(), String> {
        let Some(place) = self.place(id) else {
            return Err(format!("operation {id} returns, but no earlier line invokes it"));
        };
        if self.recorder.history().operations[place].returned.is_some() {
            return Err(format!("operation {id} has already returned; an operation has one outcome"));
        }
        if is_final {
            self.recorder.operation_mut(&Handle(place)).call.mark_final();
        }
        if let Outcome::Ok(reply) = &mut outcome {
            self.name_keys(reply.value.as_mut());
        }
        self.recorder.complete_at(time, Handle(place), outcome);
        Ok(())
    }

    /// Replaces the keys of a transaction's operations by their digits if they are numbers.
    fn name_keys(&self, ops: Option<&mut Value>) {
        if let Some(Value::Array(ops)) = ops
            && matches!(&*self.recorder.history().header.object, "list-append" | "rw-register")
        {
            ops.iter_mut().filter_map(|op| op.get_mut(1)).for_each(number_to_name);
        }
    }
}

/// Removes a string field of a header. `None` if it is missing or null.
fn text(fields: &mut Map<String, Value>, name: &str) -> Result<Option<String>, String> {
    match fields.remove(name) {
        None | Some(Value::Null) => Ok(None),
        Some(Value::String(text)) => Ok(Some(text)),
        Some(other) => Err(format!("`{name}` is {other}; expected a string")),
    }
}
