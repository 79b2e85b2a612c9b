//! Importer for Jepsen's operation maps, in EDN or JSON: `{:process 0, :type :invoke, :f :write, :value 3}`.
//!
//! Maelstrom uses the same format. Porcupine's key-value logs do too, with an additional `:key`.

use std::io::BufRead;

use super::edn::{Edn, Forms, parse_either};
use super::operations::{BareFailure, Event, Operations, Reading, Unnamed};
use crate::history::format::{Lines, ReadLimits};
use crate::history::{History, Nanos};
use crate::{Error, parallel};

/// Length of the lines whose forms are parsed together, in bytes.
const BATCH_BYTES: usize = 4 << 20;

/// Reads a Jepsen history in EDN or JSON: an array of maps, or a sequence of maps. Comments and blank lines
/// are skipped.
///
/// - Supported functions: `:read`, `:write`, `:cas`, `:add`, `:remove`, `:increment`, `:decrement`,
///   `:broadcast`, `:enqueue`, `:dequeue`, `:drain`, `:push`, `:pop`, `:acquire`, `:release`, `:transfer`,
///   `:txn`, `:echo`, `:generate`, `:send`, `:poll`, `:assign` and `:subscribe`; with a `:key` also `:get`,
///   `:put`, `:append` and `:delete`.
/// - The events must be in the order in which they happened. It is an error if `:index` or `:time` shows that
///   they are not.
/// - `:final? true` marks a final read.
/// - If the value is a transaction and `:f` is missing, `:read` or `:write`, the function is `:txn`.
/// - An operation without `:process` counts as a client of its own. Its return must follow its invocation.
/// - If transactions have no invocations at all, as in Elle's examples, their real-time order is unknown.
/// - If reads have values of the form `[key value]`, each key is a separate object.
/// - `:fail` means that the operation had no effect; `:info` means that the outcome is unknown.
/// - A `:cas` that failed with `:precondition-failed` gets the answer `false`.
/// - A `:read` or `:cas` of a register that failed with `:key-does-not-exist`, `:key-not-found` or
///   `:not-found` is a read of nil. A `:dequeue` that failed with `:empty` gets the answer nil.
/// - Events of the process `:nemesis` become notes.
///
/// # Errors
///
/// If a line is invalid or a limit is exceeded. The error has the line number and what was expected.
///
/// ```
/// # use synod_check::{import, ReadLimits};
/// let log = "[{:process 3, :type :invoke, :f :write, :value [1 2], :time 5}\n{:process 3 :type :ok :f :write
/// :value [1 2]}]"; let history = import::jepsen_edn(log.as_bytes(), ReadLimits::default())?;
/// assert_eq!(history.operations[0].call.to_string(), "write 1 = 2");
/// # Ok::<(), synod_check::Error>(())
/// ```
pub fn jepsen_edn(input: impl BufRead, limits: ReadLimits) -> Result<History, Error> {
    read(input, limits, Reading::Interpreted)
}

pub(super) fn read(input: impl BufRead, limits: ReadLimits, reading: Reading) -> Result<History, Error> {
    let mut operations = Operations::new(BareFailure::OfAnything, reading);
    let mut lines = Lines::new(input, limits);
    let mut forms = Forms::default();
    let mut found = Vec::new();
    let mut unnamed = Unnamed::default();
    let mut bytes = 0;
    loop {
        let length = next_line(&mut lines, &mut forms, &mut found, limits);
        bytes += length.as_ref().map_or(0, |length| length.unwrap_or(0));
        // Earlier forms are read before an error is returned, because they may have an error of their own.
        if bytes >= BATCH_BYTES || !matches!(length, Ok(Some(_))) {
            read_all(&mut operations, &mut unnamed, &mut found, limits)?;
            bytes = 0;
        }
        if length?.is_none() {
            break;
        }
    }
    let line = forms.line.min(lines.number);
    forms.end().map_err(|problem| Error::Malformed { line, problem })?;
    operations.finish()
}

/// Reads a line and adds the forms that it completes to `found`. Returns its length, or `None` at the end.
fn next_line(
    lines: &mut Lines<impl BufRead>,
    forms: &mut Forms,
    found: &mut Vec<(u64, String)>,
    limits: ReadLimits,
) -> Result<Option<usize>, Error> {
    let number = lines.number + 1;
    let Some((text, _)) = lines.next()? else { return Ok(None) };
    let length = text.len() + 1;
    let outcome = forms.line(number, text, found);
    outcome.map_err(|problem| lines.malformed(problem))?;
    if forms.pending_bytes() as u64 > limits.line_bytes_max {
        let value = limits.line_bytes_max;
        return Err(Error::TooLarge { line: forms.line, limit: "line_bytes_max", value });
    }
    Ok(Some(length))
}

/// Reads all forms that were found, each with its first line.
fn read_all(
    operations: &mut Operations,
    unnamed: &mut Unnamed,
    found: &mut Vec<(u64, String)>,
    limits: ReadLimits,
) -> Result<(), Error> {
    let parsed = parallel::map(found, |_, (_, text)| parse_either(text));
    for ((line, text), form) in found.drain(..).zip(parsed) {
        // `#_` comments out one form. If the text can be parsed, another form follows that one.
        if text.starts_with("#_") && form.is_err() {
            continue;
        }
        match form.and_then(|form| event(line, form, Some(&mut *unnamed))) {
            Ok(event) => operations.event(event)?,
            // Nemesis events may contain Clojure objects that cannot be parsed. They only become notes.
            Err(_) if text.contains(":process :nemesis") => operations.note(None, text.trim().to_owned()),
            Err(problem) => return Err(Error::Malformed { line, problem }),
        }
        limits.check(line, operations.len(), operations.bytes())?;
    }
    Ok(())
}

/// Parses the map of an event. `unnamed` names the processes of events without `:process`; if it is `None`,
/// such an event is an error.
pub(super) fn event(line: u64, mut form: Edn, unnamed: Option<&mut Unnamed>) -> Result<Event, String> {
    if !matches!(form, Edn::Map(_)) {
        return Err("expected a map such as {:process 0, :type :invoke, :f :read, :value nil}".into());
    }
    let time = match form.take("time") {
        Some(Edn::Integer(time)) => u64::try_from(time).ok().map(Nanos),
        _ => None,
    };
    let kind = word(&mut form, "type")?.ok_or("expected a keyword under :type, found none")?;
    let index = match form.take("index") {
        Some(Edn::Integer(index)) => u64::try_from(index).ok(),
        _ => None,
    };
    let process = match (form.take("process"), unnamed) {
        (Some(process), _) => process.name(),
        (None, Some(unnamed)) => unnamed.process(line, &kind)?,
        (None, None) => return Err("expected a process under :process, found none".into()),
    };
    Ok(Event {
        line,
        index,
        time,
        process,
        kind,
        function: word(&mut form, "f")?,
        key: form.take("key").map(|key| key.name()),
        value: form.take("value").unwrap_or(Edn::Nil),
        error: form.take("error").map(|error| error.name()),
        is_final: form.take("final?").or_else(|| form.take("final")) == Some(Edn::Bool(true)),
        seeks_to_beginning: form.take("seek-to-beginning?") == Some(Edn::Bool(true)),
    })
}

/// Removes a keyword from a map. `None` if it is missing or nil.
fn word(form: &mut Edn, name: &str) -> Result<Option<String>, String> {
    match form.take(name) {
        Some(Edn::Keyword(word) | Edn::Text(word)) => Ok(Some(word)),
        Some(other) => Err(format!("expected a keyword under :{name}, found {}", other.json())),
        None => Ok(None),
    }
}
