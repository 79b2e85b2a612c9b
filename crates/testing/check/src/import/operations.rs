//! Converts Jepsen events, parsed from any notation, into operations.

use std::collections::HashMap;
use std::sync::Arc;

use serde_json::{Value, json};

use super::edn::Edn;
use super::kafka;
use super::order::{Order, Position};
use super::sessions::requested;
use crate::Error;
use crate::history::{Call, Handle, Header, History, Nanos, Operation, Outcome, Recorder, Reply};

/// The process that injects faults.
const NEMESIS: &str = "nemesis";
/// Functions whose invocation has no argument.
const WITHOUT_ARGUMENT: [&str; 6] = ["read", "dequeue", "drain", "pop", "acquire", "release"];
/// Supported functions of events without a separate `:key`.
const FUNCTIONS: [&str; 19] = [
    "read",
    "write",
    "cas",
    "add",
    "remove",
    "increment",
    "decrement",
    "broadcast",
    "enqueue",
    "dequeue",
    "drain",
    "push",
    "pop",
    "acquire",
    "release",
    "transfer",
    "txn",
    "echo",
    "generate",
];
/// Error texts of a compare-and-set whose comparison failed.
const COMPARISON_FAILED: [&str; 4] = ["precondition-failed", "did-not-match", "not-equal", "cas-failed"];
/// Errors of a read or a compare-and-set that found no value.
const KEY_MISSING: [&str; 3] = ["key-does-not-exist", "key-not-found", "not-found"];
/// Error of a dequeue that found no element.
const QUEUE_EMPTY: &str = "empty";

/// Estimated memory of a buffered event in bytes.
const WAITING_BYTES: usize = 512;

/// A Jepsen event.
pub(super) struct Event {
    pub(super) line: u64,
    pub(super) index: Option<u64>,
    pub(super) time: Option<Nanos>,
    pub(super) process: String,
    /// `invoke`, `ok`, `fail` or `info`.
    pub(super) kind: String,
    pub(super) function: Option<String>,
    /// The key, if it is a separate field.
    pub(super) key: Option<String>,
    pub(super) value: Edn,
    pub(super) error: Option<String>,
    /// True for a read after the system had time to converge.
    pub(super) is_final: bool,
    /// True for an `:assign` that moves its consumer to the beginning of the logs.
    pub(super) seeks_to_beginning: bool,
}

/// Treatment of the functions and values of events.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Reading {
    /// They are converted to the operations of the built-in objects.
    Interpreted,
    /// They are kept as they are, for a user's model.
    Verbatim,
}

/// Meaning of a failed compare-and-set that has no error text; it depends on the notation.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum BareFailure {
    /// The comparison failed.
    OfComparison,
    /// Any reason: the operation had no effect.
    OfAnything,
}

/// Tells if values have the form `[key value]`, each key being a separate object. Reads show it: `[key nil]`.
#[derive(Clone, Copy, PartialEq)]
enum Keys {
    /// It is not known yet, so events are buffered.
    Open,
    None,
    Each,
}

enum Waiting {
    Event(Event),
    Note(Option<Nanos>, String),
}

/// Names the processes of events without `:process`. Each operation gets a process of its own, because it is
/// unknown which operations belong to one client.
#[derive(Default)]
pub(super) struct Unnamed {
    count: u64,
    /// Line of the invocation that has not returned.
    open: Option<u64>,
}

impl Unnamed {
    pub(super) fn process(&mut self, line: u64, kind: &str) -> Result<String, String> {
        match (kind, self.open) {
            ("invoke", Some(open)) => {
                return Err(format!(
                    "this operation and that of line {open} overlap, and neither has a :process, so their \
                     returns cannot be told apart"
                ));
            }
            ("invoke", None) => (self.count, self.open) = (self.count + 1, Some(line)),
            (_, Some(_)) => self.open = None,
            (_, None) => self.count += 1,
        }
        Ok(format!("#{}", self.count))
    }
}

/// A pending operation. Each process has at most one.
struct Open {
    handle: Handle,
    function: String,
    key: Option<String>,
    value: Edn,
    line: u64,
    /// Latest time up to the invocation.
    time: Option<Nanos>,
}

/// Builder of a history from Jepsen events.
pub(super) struct Operations {
    recorder: Recorder,
    open: HashMap<String, Open>,
    /// Session of the current consumer of each process that has crashed.
    consumers: HashMap<String, Arc<str>>,
    bare_failure: BareFailure,
    reading: Reading,
    keys: Keys,
    order: Order,
    waiting: Vec<Waiting>,
    /// True if the history only has returns of transactions.
    lacks_invocations: bool,
}

impl Operations {
    pub(super) fn new(bare_failure: BareFailure, reading: Reading) -> Operations {
        let mut header = Header::new("");
        header.source = Some("jepsen".to_owned());
        Operations {
            recorder: Recorder::new(header),
            open: HashMap::new(),
            consumers: HashMap::new(),
            bare_failure,
            reading,
            keys: if reading == Reading::Verbatim { Keys::None } else { Keys::Open },
            order: Order::default(),
            waiting: Vec::new(),
            lacks_invocations: false,
        }
    }

    /// Number of operations so far; an estimate while events are buffered.
    pub(super) fn len(&self) -> usize {
        self.recorder.history().operations.len() + self.waiting.len() / 2
    }

    /// Estimated memory so far in bytes.
    pub(super) fn bytes(&self) -> usize {
        self.recorder.bytes() + self.waiting.len() * WAITING_BYTES
    }

    /// Processes the next event.
    pub(super) fn event(&mut self, mut event: Event) -> Result<(), Error> {
        if self.reading == Reading::Interpreted && event.process != NEMESIS {
            event.function.iter_mut().for_each(|function| function.make_ascii_lowercase());
        }
        if self.keys == Keys::Open {
            match keys(&event) {
                Keys::Open => {
                    self.waiting.push(Waiting::Event(event));
                    return Ok(());
                }
                known => self.release(known)?,
            }
        }
        self.take(event)
    }

    /// Records a note.
    pub(super) fn note(&mut self, time: Option<Nanos>, text: String) {
        match self.keys {
            Keys::Open => self.waiting.push(Waiting::Note(time, text)),
            _ => drop(self.recorder.note_at(time, text)),
        }
    }

    /// Returns the history. Pending operations have an unknown outcome.
    pub(super) fn finish(mut self) -> Result<History, Error> {
        if self.keys == Keys::Open {
            // No event decided it. If there are any invocations, every value is a pair.
            let asks = |waiting: &Waiting| match waiting {
                Waiting::Event(event) => event.kind == "invoke" && event.process != NEMESIS,
                Waiting::Note(..) => false,
            };
            let keys = if self.waiting.iter().any(asks) { Keys::Each } else { Keys::None };
            self.release(keys)?;
        }
        let mut history = self.recorder.finish();
        if self.reading == Reading::Interpreted {
            infer_initial(&mut history);
            keep_observed_absences(&mut history);
        }
        Ok(history)
    }

    fn release(&mut self, keys: Keys) -> Result<(), Error> {
        self.keys = keys;
        for waiting in std::mem::take(&mut self.waiting) {
            match waiting {
                Waiting::Event(event) => self.take(event)?,
                Waiting::Note(time, text) => drop(self.recorder.note_at(time, text)),
            }
        }
        Ok(())
    }

    fn take(&mut self, event: Event) -> Result<(), Error> {
        let line = event.line;
        self.recorder.line = line;
        self.record(event).map_err(|problem| Error::Malformed { line, problem })
    }

    fn record(&mut self, event: Event) -> Result<(), String> {
        let function = self.function(&event)?;
        let is_verbatim = self.reading == Reading::Verbatim;
        let is_note = event.process == NEMESIS
            || !is_verbatim && kafka::NOTES.contains(&&*function)
            || event.kind == "info"
                && !self.open.contains_key(&event.process)
                && !FUNCTIONS.contains(&&*function);
        if is_note {
            let value =
                if event.value == Edn::Nil { String::new() } else { format!(" {}", event.value.json()) };
            self.recorder.note_at(event.time, format!("{} {function}{value}", event.process));
            if function == kafka::CRASH && event.kind == "ok" {
                let session = format!("{} after line {}", event.process, event.line);
                self.consumers.insert(event.process, session.into());
            }
            return Ok(());
        }
        if !["invoke", "ok", "fail", "info"].contains(&&*event.kind) {
            return Err(format!("expected :invoke, :ok, :fail or :info, found :{}", event.kind));
        }
        // Without invocations, the order of the lines says nothing about real time.
        if event.kind == "invoke" || !self.open.is_empty() {
            let Event { index, time, .. } = event;
            let invoked = self.open.get(&event.process).and_then(|open| open.time);
            self.order.advance(Position { index, time, invoked, open: self.open.len() })?;
        }

        let beside = event.key.is_some();
        let (key, value) = match event.key {
            None if !is_verbatim => self.split(&function, &event.kind, event.value)?,
            key => (key, event.value),
        };
        if !is_verbatim && key.is_some() && (function == "txn" || function == "transfer") {
            return Err(format!("each :{function} has a key; split the history by key"));
        }
        if event.kind == "invoke" {
            if self.lacks_invocations {
                return Err(
                    "the operations before this one have no :invoke events; is the beginning of the \
                            history missing?"
                        .into(),
                );
            }
            let mut call = match self.reading {
                Reading::Interpreted => call(&function, beside, &value)?,
                Reading::Verbatim => Call {
                    value: Some(value.json()).filter(|value| !value.is_null()),
                    ..Call::new(&function)
                },
            };
            call.key = key.as_deref().map(Into::into).or(call.key);
            if event.seeks_to_beginning {
                call.more.insert("seek-to-beginning".to_owned(), true.into());
            }
            if let Some(Open { function: open, line, .. }) = self.open.get(&event.process) {
                let process = &event.process;
                return Err(format!(
                    "process {process} invokes {function}, but its {open} of line {line} has not returned"
                ));
            }
            let handle = self.recorder.invoke_at(event.time, &event.process, None, call);
            self.mark(&handle, &function, event.is_final);
            if kafka::FUNCTIONS.contains(&&*function) {
                self.recorder.operation_mut(&handle).session = self.consumers.get(&event.process).cloned();
            }
            let time = self.recorder.latest();
            self.open.insert(event.process, Open { handle, function, key, value, line: event.line, time });
            return Ok(());
        }
        let process = &event.process;
        let Some(open) = self.open.remove(process) else {
            self.lacks_invocations |= self.recorder.history().operations.is_empty();
            if self.lacks_invocations && function == "txn" && !is_verbatim {
                return self.returned_alone(&event.process, &event.kind, event.error, &value);
            }
            return Err(format!("process {process} returns from {function}, but did not invoke it"));
        };
        if open.function != function || key.is_some() && open.key != key {
            let named = |function: &str, key: &Option<String>| match key {
                Some(key) => format!("{function} {key}"),
                None => function.to_owned(),
            };
            let returns = named(&function, &key);
            let invoked = named(&open.function, &open.key);
            return Err(format!(
                "process {process} returns from {returns}, but it invoked {invoked} in line {}",
                open.line
            ));
        }
        let outcome = match event.kind.as_str() {
            "ok" if is_verbatim => Outcome::Ok(Reply::value(value.json())),
            "ok" => Outcome::Ok(reply(&function, &open.value, &value)?),
            kind => self.failure(&open, kind, event.error, &value),
        };
        self.mark(&open.handle, &function, event.is_final);
        self.recorder.complete_at(event.time, open.handle, outcome);
        Ok(())
    }

    /// Records what an event tells about its test: a final read, or that the object is a set.
    fn mark(&mut self, handle: &Handle, function: &str, is_final: bool) {
        if is_final {
            self.recorder.operation_mut(handle).call.mark_final();
        }
        if function == "broadcast" {
            "set".clone_into(&mut self.recorder.header_mut().object);
        }
    }

    /// Converts a return that is not `:ok`.
    fn failure(&self, open: &Open, kind: &str, error: Option<String>, value: &Edn) -> Outcome {
        let is_cas = open.function == "cas" && self.reading == Reading::Interpreted;
        let reason = error.or_else(|| {
            // The reason may be in place of the value.
            let is_word = matches!(value, Edn::Keyword(_) | Edn::Symbol(_) | Edn::Text(_)) || is_cas;
            (is_word && *value != Edn::Nil && *value != open.value).then(|| value.name())
        });
        let compared = match &reason {
            Some(reason) => COMPARISON_FAILED.iter().any(|words| reason.contains(words)),
            None => self.bare_failure == BareFailure::OfComparison,
        };
        let has_polled = self.reading == Reading::Interpreted && kafka::has_records(value);
        match kind {
            // The consumer has moved before a later step failed, such as the commit of its offsets.
            "fail" if has_polled => Outcome::Unknown { error: reason },
            "fail" if is_cas && compared => Outcome::Ok(Reply::value(false)),
            "fail" => Outcome::Fail { error: reason },
            _ => Outcome::Unknown { error: reason },
        }
    }

    /// Records a transaction of which the history only has the return. Its invocation is unknown, and with it
    /// the real-time order.
    fn returned_alone(
        &mut self,
        process: &str,
        kind: &str,
        error: Option<String>,
        value: &Edn,
    ) -> Result<(), String> {
        let operations = transaction(value)?;
        let outcome = match kind {
            "ok" => Outcome::Ok(Reply::value(operations.clone())),
            "fail" => Outcome::Fail { error },
            _ => Outcome::Unknown { error },
        };
        self.recorder.header_mut().more.insert("real-time".to_owned(), Value::Bool(false));
        let mut call = Call::new("txn");
        call.more.insert("ops".to_owned(), requested(&operations));
        let handle = self.recorder.invoke_at(None, process, None, call);
        self.recorder.complete_at(None, handle, outcome);
        Ok(())
    }

    /// Returns the function of an event. If the field is missing, it is inferred from the pending operation
    /// or the value.
    fn function(&self, event: &Event) -> Result<String, String> {
        let is_transaction = |value: &Edn| match value {
            Edn::Sequence(ops) => !ops.is_empty() && ops.iter().all(|op| micro(op).is_ok()),
            _ => false,
        };
        let open = self.open.get(&event.process);
        // The test `long-fork` calls its transactions reads and writes.
        let is_of_transaction = || match open {
            _ if self.reading == Reading::Verbatim => false,
            Some(open) if event.kind != "invoke" => open.function == "txn",
            _ => is_transaction(&event.value),
        };
        match (&event.function, open) {
            (Some(function), _) if matches!(&**function, "read" | "write") && is_of_transaction() => {
                Ok("txn".to_owned())
            }
            (Some(function), _) => Ok(function.clone()),
            (None, Some(open)) if event.kind != "invoke" => Ok(open.function.clone()),
            (None, _) if is_transaction(&event.value) => Ok("txn".to_owned()),
            (None, _) if event.process == NEMESIS => Ok(String::new()),
            _ => Err("expected a keyword under :f, found none".into()),
        }
    }

    /// Splits a value into key and value if each key is a separate object.
    fn split(&self, function: &str, kind: &str, value: Edn) -> Result<(Option<String>, Edn), String> {
        let wrong = |value: &Edn| match self.keys {
            Keys::Each => format!(
                "the values of this history are [key value], but the value of this :{function} is {}",
                value.json()
            ),
            _ => format!(
                "this :{function} has a key, {}, but earlier operations do not; split the history by key",
                value.json()
            ),
        };
        let reads = kind == "invoke" && WITHOUT_ARGUMENT.contains(&function);
        match pair(&value) {
            None if reads && matches!(&value, Edn::Sequence(items) if matches!(items[..], [_, Edn::Nil])) => {
                Err(format!("expected an integer, a string or a keyword as the key in {}", value.json()))
            }
            Some((key, inner)) if self.keys == Keys::Each => Ok((Some(key.name()), inner.clone())),
            // The value of a failed operation is not used.
            None if self.keys == Keys::Each && (kind == "fail" || kind == "info") => Ok((None, value)),
            None if self.keys == Keys::Each && kind == "ok" && !WITHOUT_ARGUMENT.contains(&function) => {
                Ok((None, value))
            }
            None if self.keys == Keys::Each => Err(wrong(&value)),
            Some((_, Edn::Nil)) if reads => Err(wrong(&value)),
            _ => Ok((None, value)),
        }
    }
}

/// Sets the initial value of Porcupine's logs, in which a missing key reads as the empty string. Other stores
/// with the same functions return nil.
fn infer_initial(History { header, operations, .. }: &mut History) {
    let is_of_porcupine = |operation: &Operation| {
        matches!(&*operation.call.op, "get" | "put" | "append")
            && operation.call.value.iter().chain(operation.answer()).all(Value::is_string)
    };
    if !operations.is_empty() && operations.iter().all(is_of_porcupine) {
        header.initial = "".into();
    }
}

/// Turns each failure that reports a missing value into a read with that answer. Jepsen ignores such
/// failures, so a store that loses every write would pass.
fn keep_observed_absences(history: &mut History) {
    // A set or a counter has no answer for a missing key.
    let is_of_register = |op: &str| ["read", "write", "cas", "get", "put", "append", "delete"].contains(&op);
    let has_registers = history.operations.iter().all(|operation| is_of_register(&operation.call.op));
    for Operation { call, outcome, .. } in &mut history.operations {
        let Outcome::Fail { error: Some(error) } = outcome else { continue };
        // The first word names the error. `node-not-found` is another one.
        let mut words = error.split(|letter: char| !(letter.is_alphanumeric() || letter == '-'));
        let name = words.find(|word| !word.is_empty()).unwrap_or_default();
        match &*call.op {
            "dequeue" | "pop" if name == QUEUE_EMPTY => {}
            "read" | "get" if has_registers && KEY_MISSING.contains(&name) => {}
            "cas" if has_registers && KEY_MISSING.contains(&name) => {
                *call = Call { key: call.key.take(), ..Call::new("read") };
            }
            _ => continue,
        }
        *outcome = Outcome::Ok(Reply::value(history.header.initial.clone()));
    }
}

/// Returns the two items of a value that may be `[key value]`.
fn pair(value: &Edn) -> Option<(&Edn, &Edn)> {
    match value {
        Edn::Sequence(pair) => match &pair[..] {
            [key @ (Edn::Integer(_) | Edn::Text(_) | Edn::Keyword(_)), inner] => Some((key, inner)),
            _ => None,
        },
        _ => None,
    }
}

/// Infers from one event if the values of the history have the form `[key value]`.
fn keys(event: &Event) -> Keys {
    if event.process == NEMESIS || event.kind != "invoke" {
        return Keys::Open;
    }
    let function = event.function.as_deref().unwrap_or("txn");
    match pair(&event.value) {
        _ if event.key.is_some() || function == "echo" || kafka::FUNCTIONS.contains(&function) => Keys::None,
        None => Keys::None,
        Some((_, Edn::Nil)) if WITHOUT_ARGUMENT.contains(&function) => Keys::Each,
        Some((_, inner)) if function == "cas" && !matches!(inner, Edn::Sequence(_)) => Keys::None,
        Some(_) => Keys::Open,
    }
}

/// Converts an invocation to a call. `has_key`: the key is a separate field, as in Porcupine's logs.
fn call(function: &str, has_key: bool, value: &Edn) -> Result<Call, String> {
    let argument = || match value {
        Edn::Nil => Err(format!("expected a value for :{function}, found nil")),
        value => Ok(value.json()),
    };
    let with_value = |op: &str| Ok(Call { value: Some(argument()?), ..Call::new(op) });
    match function {
        "get" | "delete" if has_key => Ok(Call::new(function)),
        "put" | "append" if has_key => with_value(function),
        "increment" | "decrement" | "inc" | "dec" => {
            Ok(Call { value: argument().ok(), ..Call::new(function) })
        }
        // No object uses the argument of a read, but it shows that a guessed object is wrong.
        "read" if *value != Edn::Nil => with_value(function),
        "read" | "dequeue" | "drain" | "pop" | "acquire" | "release" | "generate" => Ok(Call::new(function)),
        _ if kafka::FUNCTIONS.contains(&function) => kafka::call(function, value),
        "txn" if kafka::has_steps(value) => Err(kafka::NO_TRANSACTIONS.into()),
        "echo" => Ok(Call { value: Some(value.json()), ..Call::new(function) }),
        "write" | "add" | "remove" | "enqueue" | "push" => with_value(function),
        "broadcast" => with_value("add"),
        "cas" => match value {
            Edn::Sequence(pair) if pair.len() == 2 && pair[1] != Edn::Nil => {
                let expect = Some(pair[0].json());
                let value = Some(pair[1].json());
                Ok(Call { expect, value, ..Call::new("cas") })
            }
            other => Err(format!("expected [old new] for :cas, found {}", other.json())),
        },
        "transfer" => {
            let mut call = Call::new("transfer");
            for name in ["from", "to", "amount"] {
                call.more.insert(name.to_owned(), value.field(name).map(Edn::json).unwrap_or_default());
            }
            Ok(call)
        }
        "txn" => {
            let mut call = Call::new("txn");
            call.more.insert("ops".to_owned(), transaction(value)?);
            Ok(call)
        }
        other => Err(format!(
            "expected one of :{} under :f, or :get, :put, :append or :delete with a :key, found :{other}; \
             other operations need a model of your own",
            [&FUNCTIONS[..], &kafka::FUNCTIONS].concat().join(", :")
        )),
    }
}

/// Converts a successful return to a reply. `asked` is the value of the invocation.
fn reply(function: &str, asked: &Edn, value: &Edn) -> Result<Reply, String> {
    Ok(match function {
        "drain" if matches!(value, Edn::Set(_)) => Reply {
            value: Some(value.json()),
            more: [("ordered".to_owned(), false.into())].into_iter().collect(),
        },
        "read" | "get" | "dequeue" | "drain" | "pop" | "generate" => Reply::value(value.json()),
        _ if kafka::FUNCTIONS.contains(&function) => kafka::reply(function, asked, value)?,
        // Maelstrom records the whole body of the reply.
        "echo" => Reply::value(value.field("echo").unwrap_or(value).json()),
        "cas" => Reply::value(*value != Edn::Bool(false)),
        "enqueue" | "push" if *value == Edn::Bool(false) => Reply::value(false),
        "write" | "enqueue" if matches!((asked, value), (Edn::Integer(a), Edn::Integer(b)) if a != b) => {
            return Err(format!(
                "this :{function} returns {}, but it was invoked with {}",
                value.json(),
                asked.json()
            ));
        }
        // Most clients repeat the value of the invocation. That is not a fencing token.
        "acquire" if matches!(value, Edn::Integer(_)) && value != asked => Reply::value(value.json()),
        // The system may answer with anything in place of an operation. The checks report that.
        "txn" => match value {
            Edn::Sequence(ops) => {
                Reply::value(ops.iter().map(|op| micro(op).unwrap_or_else(|_| op.json())).collect::<Value>())
            }
            other => Reply::value(transaction(other)?),
        },
        _ => Reply::none(),
    })
}

/// Converts the micro-operations of a transaction to Synod's format.
fn transaction(value: &Edn) -> Result<Value, String> {
    let Edn::Sequence(operations) = value else {
        return Err(format!(
            "expected [[:append key value] [:r key nil] ...] for :txn, found {}",
            value.json()
        ));
    };
    operations.iter().map(micro).collect::<Result<Vec<Value>, String>>().map(Value::Array)
}

/// Converts a micro-operation to `["append", key, value]`, `["r", key, read]` or `["w", key, value]`.
fn micro(operation: &Edn) -> Result<Value, String> {
    let expected = || format!("expected [function key value] in :txn, found {}", operation.json());
    let Edn::Sequence(parts) = operation else { return Err(expected()) };
    let (Edn::Keyword(function) | Edn::Text(function), key, value) = (match &parts[..] {
        [function, key, value] => (function, key, value),
        [function, key] => (function, key, &Edn::Nil),
        _ => return Err(expected()),
    }) else {
        return Err(expected());
    };
    let function = match function.as_str() {
        "r" | "read" => "r",
        "w" | "write" => "w",
        "append" => "append",
        _ => return Err(expected()),
    };
    Ok(json!([function, key.name(), value.json()]))
}
