//! Importer for Jepsen's text log and `history.txt`:
//! `INFO jepsen.util - 2 <tab> :invoke <tab> :cas <tab> [3 0]`.

use std::io::BufRead;

use super::edn::{Edn, parse, parse_first};
use super::jepsen;
use super::operations::{BareFailure, Event, Operations, Reading};
use crate::Error;
use crate::history::History;
use crate::history::format::{Lines, ReadLimits};

/// Name of the logger that prints operations. The separator after it depends on the version of Jepsen.
const LOGGER: &str = "jepsen.util";
const KINDS: [&str; 4] = [":invoke", ":ok", ":fail", ":info"];

/// Reads a Jepsen log of any version, or only its columns, as in `history.txt`: process, type, function and
/// value, separated by tabs or spaces.
///
/// - Lines without these columns are skipped. Events of `:nemesis` become notes.
/// - `:info` means that the outcome is unknown.
/// - A `:cas` that failed without a reason, or because of the comparison, gets the answer `false`.
/// - A failure because of a missing key or an empty queue is an answer, as in [`super::jepsen_edn`].
/// - Any other `:fail` means that the operation had no effect.
///
/// # Errors
///
/// If a line is invalid or a limit is exceeded. The error has the line number and what was expected.
///
/// ```
/// # use synod_check::{import, ReadLimits};
/// let log = "INFO  jepsen.util - 0\t:invoke\t:cas\t[1 2]\nINFO  jepsen.util - 0\t:fail\t:cas\t[1 2]\n";
/// let history = import::jepsen_log(log.as_bytes(), ReadLimits::default())?;
/// assert_eq!(history.operations[0].call.to_string(), "cas: 1 -> 2");
/// # Ok::<(), synod_check::Error>(())
/// ```
pub fn jepsen_log(input: impl BufRead, limits: ReadLimits) -> Result<History, Error> {
    read(input, limits, Reading::Interpreted)
}

pub(super) fn read(input: impl BufRead, limits: ReadLimits, reading: Reading) -> Result<History, Error> {
    let mut operations = Operations::new(BareFailure::OfComparison, reading);
    let mut lines = Lines::new(input, limits);
    loop {
        let number = lines.number + 1;
        let Some((text, _)) = lines.next()? else { break };
        match event(number, text) {
            Ok(Some(event)) => operations.event(event)?,
            Ok(None) => {}
            Err(problem) => return Err(lines.malformed(problem)),
        }
        limits.check(number, operations.len(), operations.bytes())?;
    }
    operations.finish()
}

/// True if the line logs an operation.
pub(super) fn is_operation(text: &str) -> bool {
    !matches!(event(0, text), Ok(None))
}

fn event(line: u64, text: &str) -> Result<Option<Event>, String> {
    // After the type of an event, the logger's name is part of a value or of an error.
    let logged =
        text.split_once(LOGGER).filter(|(before, _)| !KINDS.iter().any(|kind| before.contains(kind)));
    let message = logged.map(|(_, rest)| rest.trim_start_matches([' ', '-', ':']));
    // Some versions log the operation as a map.
    if let Some(map) = message.filter(|message| message.starts_with('{') && message.contains(":type ")) {
        return jepsen::event(line, parse(map)?, None).map(Some);
    }
    let Some(columns) = Columns::of(message.unwrap_or(text))? else { return Ok(None) };
    let value = match (parse(columns.value), columns.kind) {
        (Ok(value), _) => value,
        (Err(problem), "invoke" | "ok") => return Err(problem),
        // Other events may have an error text in place of the value.
        (Err(_), _) => Edn::Text(columns.value.to_owned()),
    };
    Ok(Some(Event {
        line,
        index: None,
        time: None,
        process: columns.process.to_owned(),
        kind: columns.kind.to_owned(),
        function: columns.function.map(str::to_owned),
        key: None,
        is_final: false,
        seeks_to_beginning: false,
        value,
        error: columns.error.map(str::to_owned),
    }))
}

/// Columns of a log line.
struct Columns<'a> {
    process: &'a str,
    kind: &'a str,
    function: Option<&'a str>,
    value: &'a str,
    error: Option<&'a str>,
}

impl<'a> Columns<'a> {
    /// Finds the columns by the event type. `None` if the line does not log an operation.
    ///
    /// Errors: a column is missing.
    fn of(message: &'a str) -> Result<Option<Columns<'a>>, String> {
        let fields: Vec<&str> = message.split('\t').map(str::trim).collect();
        let kind_at = fields.iter().skip(1).position(|field| KINDS.contains(field));
        // Two keywords after a process also count, so that an unknown event type is reported as an error.
        let looks_so = |pair: &[&str]| pair.iter().all(|field| field.starts_with(':'));
        let Some(at) = kind_at.or_else(|| fields[1..].windows(2).position(looks_so)) else {
            return Columns::between_spaces(message);
        };
        let expected =
            || format!("expected process, type, function and value between tabs, found {message:?}");
        let word = |text: &'a str| text.strip_prefix(':').ok_or_else(expected);
        let [kind, function, value, rest @ ..] = &fields[at + 1..] else { return Err(expected()) };
        Ok(Some(Columns {
            process: process(fields[at])?,
            kind: word(kind)?,
            function: if *function == "nil" { None } else { Some(word(function)?) },
            value,
            error: rest.iter().copied().find(|field| !field.is_empty()),
        }))
    }

    fn between_spaces(message: &'a str) -> Result<Option<Columns<'a>>, String> {
        let kind_at = |kind: &str| {
            let ends =
                |at: &usize| message[at + kind.len()..].starts_with(' ') && message[..*at].ends_with(' ');
            message.find(kind).filter(ends).map(|at| (at, at + kind.len()))
        };
        let Some((start, end)) = KINDS.iter().filter_map(|kind| kind_at(kind)).min() else {
            return match message.split_whitespace().take(4).collect::<Vec<_>>()[..] {
                [process, kind, function, _]
                    if process.parse::<u64>().is_ok()
                        && kind.starts_with(':')
                        && function.starts_with(':') =>
                {
                    Err(format!("expected :invoke, :ok, :fail or :info, found {kind}"))
                }
                _ => Ok(None),
            };
        };
        let Some(function) = message[end..].trim_start().strip_prefix(':') else { return Ok(None) };
        let before = message[..start].trim();
        // A map inside a sentence.
        if before.ends_with(":type") {
            return Ok(None);
        }
        let (function, rest) = function.split_once(' ').unwrap_or((function, ""));
        let rest = rest.trim();
        if rest.is_empty() {
            return Err(format!("expected process, type, function and value, found {message:?}"));
        }
        // The value is one EDN form; the rest is the error.
        let after = parse_first(rest).map_or("", |(_, after)| after);
        let value = rest[..rest.len() - after.len()].trim();
        let error = Some(after.trim()).filter(|error| !error.is_empty());
        let process = process(before)?;
        // Several words are a sentence, not a process.
        let is_name = !process.contains(' ');
        Ok(is_name.then(|| Columns {
            process,
            kind: &message[start + 1..end],
            function: Some(function),
            value,
            error,
        }))
    }
}

/// Extracts the process from the text before the event type, which may start with a logger's prefix.
fn process(before: &str) -> Result<&str, String> {
    let ends =
        [" - ", ": ", "] "].iter().filter_map(|mark| before.rfind(mark).map(|at| at + mark.len())).max();
    match before[ends.unwrap_or(0)..].trim() {
        "" => Err(format!("expected the number or name of a process, found {before:?}")),
        process => Ok(process.trim_start_matches(':')),
    }
}
