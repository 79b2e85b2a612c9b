//! Operation histories: calls, answers and the order of events, and a recorder for them.
//!
//! The order of events is authoritative; times are informational. Events with equal times are in the order in
//! which they were recorded. A log merged from coarse clocks must put invocations before returns at equal
//! times: that claims the fewest ordering constraints.

use std::fmt;
use std::num::NonZeroU64;
use std::sync::Arc;

use serde_json::{Map, Value};

use rustc_hash::FxHashSet;

mod blocks;
mod canonical;
pub(crate) mod exact;
mod fields;
pub(crate) mod format;
mod memory;

/// A time in nanoseconds since an epoch that the recorder chooses. Range: all of `u64` (584 years).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Nanos(pub u64);

/// Position of an event in the history, and its time if known.
#[derive(Clone, Copy, Debug, Eq)]
pub struct Moment {
    /// Position among all events, counted from 0. Determines the real-time order.
    pub order: u64,
    /// Time by the recorder's clock. `None` if the source has no times.
    pub time: Option<Nanos>,
    /// Line of the event in its file, counted from 1. Comparisons ignore it: it depends on the format.
    pub line: Option<NonZeroU64>,
}

impl PartialEq for Moment {
    fn eq(&self, other: &Moment) -> bool {
        (self.order, self.time) == (other.order, other.time)
    }
}

/// First line of a history.
#[derive(Clone, Debug, PartialEq)]
pub struct Header {
    /// Type of the recorded object, such as `register`, `kv` or `queue`; see
    /// `docs/reference/history-format.md`.
    pub object: String,
    /// Initial value of every key. Null if keys do not exist at first.
    pub initial: Value,
    /// Program that recorded the history.
    pub source: Option<String>,
    /// Free-text description.
    pub about: Option<String>,
    /// Fields unknown to this version; kept and written back.
    pub more: Map<String, Value>,
}

impl Header {
    /// Creates a header for an object, with all other fields empty.
    ///
    /// ```
    /// let header = synod_check::history::Header::new("kv");
    /// assert!(header.initial.is_null());
    /// ```
    pub fn new(object: &str) -> Header {
        Header {
            object: object.to_owned(),
            initial: Value::Null,
            source: None,
            about: None,
            more: Map::new(),
        }
    }

    /// True if the history was imported from one of Jepsen's formats.
    pub(crate) fn is_of_jepsen(&self) -> bool {
        self.source.as_deref() == Some("jepsen")
    }
}

/// The request of an operation.
#[derive(Clone, Debug, PartialEq)]
pub struct Call {
    /// Name of the operation, such as `get`, `put`, `cas` or `enqueue`.
    pub op: Arc<str>,
    /// The key, if the object has keys.
    pub key: Option<Arc<str>>,
    /// The argument: the value to write, append or enqueue.
    pub value: Option<Value>,
    /// Expected value of a compare-and-set. Null: the key must not exist.
    pub expect: Option<Value>,
    /// All other fields. Their meaning depends on the object.
    pub more: Map<String, Value>,
}

impl Call {
    /// Creates a call without arguments.
    pub fn new(op: &str) -> Call {
        Call { op: op.into(), key: None, value: None, expect: None, more: Map::new() }
    }

    fn on(op: &str, key: &str) -> Call {
        Call { key: Some(key.into()), ..Call::new(op) }
    }

    /// Marks a read as final: the replicas have had time to converge, so it must not be stale.
    pub fn into_final(mut self) -> Call {
        self.mark_final();
        self
    }

    pub(crate) fn mark_final(&mut self) {
        self.more.insert("final".to_owned(), true.into());
    }

    /// True if the call is marked as a final read.
    pub(crate) fn is_final(&self) -> bool {
        self.more.get("final") == Some(&Value::Bool(true))
    }

    /// Reads the value of a key. The answer is null if the key does not exist.
    pub fn get(key: &str) -> Call {
        Call::on("get", key)
    }

    /// Sets a key to a value, which must not be null. To remove a key, use [`Call::delete`].
    pub fn put(key: &str, value: impl Into<Value>) -> Call {
        Call { value: Some(value.into()), ..Call::on("put", key) }
    }

    /// Removes a key. The answer may be a boolean: true if the key existed.
    pub fn delete(key: &str) -> Call {
        Call::on("delete", key)
    }

    /// Compare-and-set: sets a key to `value` if its current value is `expect` (null: if it does not exist).
    /// The answer is true if the key was set.
    pub fn cas(key: &str, expect: impl Into<Value>, value: impl Into<Value>) -> Call {
        Call { expect: Some(expect.into()), value: Some(value.into()), ..Call::on("cas", key) }
    }

    /// Appends to the string under a key. A missing key counts as the empty string.
    pub fn append(key: &str, value: &str) -> Call {
        Call { value: Some(value.into()), ..Call::on("append", key) }
    }
}

/// Formats a call for people: `put x = 1`, `cas x: 1 -> 2`, `get x`.
impl fmt::Display for Call {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.op)?;
        if let Some(key) = &self.key {
            write!(f, " {key}")?;
        }
        match (&self.expect, &self.value) {
            (Some(expect), Some(value)) => write!(f, ": {expect} -> {value}"),
            (Some(expect), None) => write!(f, ": {expect}"),
            (None, Some(value)) => write!(f, " = {value}"),
            (None, None) => {
                for (field, word) in [("ops", ""), ("compare", "if "), ("then", "then "), ("else", "else ")] {
                    if let Some(operations) = self.more.get(field) {
                        write!(f, " {word}{operations}")?;
                    }
                }
                Ok(())
            }
        }?;
        for field in ["amount", "from", "to", "end", "token", "lease"] {
            match self.more.get(field) {
                Some(value) if field == "amount" => write!(f, " {value}")?,
                Some(Value::String(name)) => write!(f, " {field} {name}")?,
                Some(value) => write!(f, " {field} {value}")?,
                None => {}
            }
        }
        Ok(())
    }
}

/// The answer to a successful call.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Reply {
    /// The returned value: what was read, or the result of a compare-and-set. `None` if the answer has no
    /// value; null means that the key does not exist.
    pub value: Option<Value>,
    /// All other fields, such as `revision`. Their meaning depends on the object.
    pub more: Map<String, Value>,
}

impl Reply {
    /// Creates an answer without a value.
    pub fn none() -> Reply {
        Reply::default()
    }

    /// Creates an answer with a value.
    ///
    /// ```
    /// # use synod_check::history::Reply;
    /// assert_eq!(Reply::value("1").value, Some("1".into()));
    /// ```
    pub fn value(value: impl Into<Value>) -> Reply {
        Reply { value: Some(value.into()), more: Map::new() }
    }
}

/// Outcome of an operation.
#[derive(Clone, Debug, PartialEq)]
pub enum Outcome {
    /// The operation took effect, with this answer. A compare-and-set whose comparison failed is `Ok` with
    /// the value `false`, because it reveals something about the current value.
    Ok(Reply),
    /// The operation did not take effect and never will, for instance because it was rejected. When in doubt,
    /// use [`Outcome::Unknown`].
    Fail {
        /// The error, if known.
        error: Option<String>,
    },
    /// The outcome is unknown, for instance after a timeout, a lost connection or a crash. The operation may
    /// take effect once at any time after its invocation, or never.
    Unknown {
        /// The error, if known.
        error: Option<String>,
    },
}

impl Outcome {
    /// Creates an [`Outcome::Fail`] with an error text.
    pub fn fail(error: &str) -> Outcome {
        Outcome::Fail { error: Some(error.to_owned()) }
    }

    /// Creates an [`Outcome::Unknown`] with an error text.
    pub fn unknown(error: &str) -> Outcome {
        Outcome::Unknown { error: Some(error.to_owned()) }
    }
}

/// An operation of a client.
#[derive(Clone, Debug, PartialEq)]
pub struct Operation {
    /// Operation id, unique in the history.
    pub id: u64,
    /// Client that invoked the operation. Overlapping operations of one client are concurrent.
    pub client: Arc<str>,
    /// Node that received the request, if known.
    pub node: Option<Arc<str>>,
    /// Session of the client, if it has several.
    pub session: Option<Arc<str>>,
    /// The request.
    pub call: Call,
    /// Invocation event.
    pub invoked: Moment,
    /// Return event. `None` if the operation had not returned when the history ended.
    pub returned: Option<Moment>,
    /// The outcome.
    pub outcome: Outcome,
}

impl Operation {
    /// Returns the value of the answer if the operation succeeded with one.
    pub(crate) fn answer(&self) -> Option<&Value> {
        match &self.outcome {
            Outcome::Ok(reply) => reply.value.as_ref(),
            Outcome::Fail { .. } | Outcome::Unknown { .. } => None,
        }
    }
}

/// Index of an operation in [`History::operations`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct OperationIndex(pub usize);

/// An event that is not an operation, such as a fault or a phase of the workload.
#[derive(Clone, Debug, PartialEq)]
pub struct Note {
    /// Position and time.
    pub moment: Moment,
    /// Description, as free text.
    pub text: String,
    /// The affected node, if any.
    pub node: Option<Arc<str>>,
    /// Fields unknown to this version; kept and written back.
    pub more: Map<String, Value>,
}

/// A recorded history.
#[derive(Clone, Debug, PartialEq)]
pub struct History {
    /// The header.
    pub header: Header,
    /// All operations, ordered by invocation.
    pub operations: Vec<Operation>,
    /// All notes, in order.
    pub notes: Vec<Note>,
}

impl History {
    /// Number of events: invocations, returns and notes.
    pub fn events(&self) -> usize {
        let returns = self.operations.iter().filter(|operation| operation.returned.is_some()).count();
        self.operations.len() + returns + self.notes.len()
    }

    /// Gives the operations of a [`Recorder`] the lines that they have in the output of [`History::write`].
    /// Explanations then show these lines.
    pub fn number_lines(&mut self) {
        for Operation { invoked, returned, .. } in &mut self.operations {
            // The header is line 1.
            returned.iter_mut().chain([invoked]).for_each(|at| at.line = NonZeroU64::new(at.order + 2));
        }
    }

    /// Estimated memory of the history in bytes.
    pub fn bytes(&self) -> usize {
        let operations = self.operations.iter().map(|operation| {
            let values = memory::of_call(&operation.call) + memory::of_outcome(&operation.outcome);
            size_of::<Operation>() + values
        });
        let notes =
            self.notes.iter().map(|note| size_of::<Note>() + note.text.len() + memory::of_map(&note.more));
        operations.sum::<usize>() + notes.sum::<usize>()
    }
}

/// Identifies a pending operation of a [`Recorder`]. [`Recorder::complete`] consumes it. If it is dropped,
/// the outcome of the operation stays unknown, which is always sound.
#[derive(Debug)]
#[must_use = "complete the operation, or its outcome stays unknown"]
pub struct Handle(usize);

/// Records a history.
///
/// Call [`Recorder::invoke`] *before* the request can reach the system, and [`Recorder::complete`] *after*
/// the answer has arrived. Then the recorded order is consistent with the real one. To share a recorder
/// between threads, put it behind a mutex. A time earlier than the latest one is raised to it, because the
/// order of the calls is authoritative. Whole numbers are recorded as integers, so 1.0 equals 1.
///
/// ```
/// use synod_check::history::{Call, Header, Nanos, Outcome, Recorder, Reply};
/// let mut recorder = Recorder::new(Header::new("kv"));
/// let get = recorder.invoke(Nanos(5), "c1", Call::get("x"));
/// recorder.complete(Nanos(9), get, Outcome::Ok(Reply::value("v")));
/// let lost = recorder.invoke(Nanos(10), "c1", Call::put("x", 2));
/// drop(lost);
/// let history = recorder.finish();
/// assert!(matches!(history.operations[1].outcome, Outcome::Unknown { .. }));
/// ```
#[derive(Clone, Debug)]
pub struct Recorder {
    history: History,
    names: FxHashSet<Arc<str>>,
    events: u64,
    /// Estimated memory of the history.
    bytes: usize,
    latest: Option<Nanos>,
    /// Line of the input that the next events are from; 0 if there is none.
    pub(crate) line: u64,
}

impl Recorder {
    /// Creates a recorder with an empty history.
    pub fn new(mut header: Header) -> Recorder {
        header.more.values_mut().chain([&mut header.initial]).for_each(exact::normalise);
        let history = History { header, operations: Vec::new(), notes: Vec::new() };
        Recorder { history, names: FxHashSet::default(), events: 0, bytes: 0, latest: None, line: 0 }
    }

    /// Records an invocation. Call this before sending the request.
    pub fn invoke(&mut self, time: Nanos, client: &str, call: Call) -> Handle {
        self.invoke_at(Some(time), client, None, call)
    }

    /// Records an invocation that is sent to a certain node.
    pub fn invoke_on(&mut self, time: Nanos, client: &str, node: &str, call: Call) -> Handle {
        self.invoke_at(Some(time), client, Some(node), call)
    }

    /// Records an invocation whose time or node may be unknown.
    pub fn invoke_at(
        &mut self,
        time: Option<Nanos>,
        client: &str,
        node: Option<&str>,
        mut call: Call,
    ) -> Handle {
        call.more.values_mut().chain(&mut call.value).chain(&mut call.expect).for_each(exact::normalise);
        let invoked = self.moment(time);
        let index = self.history.operations.len();
        self.bytes += size_of::<Operation>() + memory::of_call(&call);
        let operation = Operation {
            id: index as u64,
            client: self.name(client),
            node: node.map(|node| self.name(node)),
            session: None,
            call,
            invoked,
            returned: None,
            outcome: Outcome::Unknown { error: None },
        };
        self.history.operations.push(operation);
        Handle(index)
    }

    /// Records the outcome of an operation.
    ///
    /// # Panics
    ///
    /// May panic if the handle comes from another recorder.
    pub fn complete(&mut self, time: Nanos, handle: Handle, outcome: Outcome) {
        self.complete_at(Some(time), handle, outcome);
    }

    /// Records an outcome whose time may be unknown.
    pub fn complete_at(&mut self, time: Option<Nanos>, handle: Handle, mut outcome: Outcome) {
        if let Outcome::Ok(Reply { value, more }) = &mut outcome {
            more.values_mut().chain(value).for_each(exact::normalise);
        }
        let moment = self.moment(time);
        self.bytes += memory::of_outcome(&outcome);
        let operation = &mut self.history.operations[handle.0];
        operation.returned = Some(moment);
        operation.outcome = outcome;
    }

    /// Records a note, such as a fault.
    pub fn note(&mut self, time: Nanos, text: &str) {
        let moment = self.moment(Some(time));
        self.history.notes.push(Note { moment, text: text.to_owned(), node: None, more: Map::new() });
    }

    /// Returns the history recorded so far.
    pub fn history(&self) -> &History {
        &self.history
    }

    /// Returns the history. Pending operations have an unknown outcome.
    pub fn finish(self) -> History {
        self.history
    }

    pub(crate) fn operation_mut(&mut self, handle: &Handle) -> &mut Operation {
        &mut self.history.operations[handle.0]
    }

    pub(crate) fn header_mut(&mut self) -> &mut Header {
        &mut self.history.header
    }

    pub(crate) fn latest(&self) -> Option<Nanos> {
        self.latest
    }

    /// Estimated memory of the history so far, as [`History::bytes`].
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn note_at(&mut self, time: Option<Nanos>, text: String) -> &mut Note {
        let moment = self.moment(time);
        self.bytes += size_of::<Note>() + text.len();
        self.history.notes.push(Note { moment, text, node: None, more: Map::new() });
        self.history.notes.last_mut().expect("pushed above")
    }

    /// Interns a name: long histories repeat few names.
    pub(crate) fn name(&mut self, name: &str) -> Arc<str> {
        if let Some(known) = self.names.get(name) {
            return known.clone();
        }
        let new: Arc<str> = name.into();
        self.names.insert(new.clone());
        new
    }

    fn moment(&mut self, time: Option<Nanos>) -> Moment {
        let order = self.events;
        self.events += 1;
        let time = time.map(|time| self.latest.map_or(time, |latest| latest.max(time)));
        self.latest = time.or(self.latest);
        Moment { order, time, line: NonZeroU64::new(self.line) }
    }
}
