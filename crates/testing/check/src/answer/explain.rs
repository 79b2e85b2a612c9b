//! Explanations as text: operations, reasons and a text diagram.

use std::fmt::Write;

use serde_json::Value;

use super::{Dependency, Link, Reason};
use crate::history::{History, Operation, OperationIndex, Outcome, exact};

/// Maximum number of operations in a diagram. The earlier ones are listed below it.
const BARS_MAX: usize = 24;
/// Maximum width of the time axis in columns.
const COLUMNS_MAX: usize = 64;
/// Maximum length of a call or an answer in characters; longer ones are repeated below a diagram.
const TEXT_CHARS_MAX: usize = 44;
/// Maximum length of a transaction in characters.
const TRANSACTION_CHARS_MAX: usize = 72;
/// Maximum number of operations, and of ordering constraints, that are listed. The JSON report has all.
pub(crate) const LISTED_MAX: usize = 200;

/// Explains the violation of a model: the sentence, the operations, and the constraints between them if the
/// sentence has not told them.
pub(crate) fn reason(history: &History, reason: &Reason) -> String {
    let mut text = format!("{}\n\n", reason.words);
    if !reason.operations.is_empty() {
        picture(&mut text, history, &reason.operations, None);
        text.push('\n');
    }
    if !reason.is_told() {
        because(&mut text, history, &reason.links);
    }
    text
}

/// Names an operation's client for people: `alice`, or `client 3`.
pub(crate) fn client(operation: &Operation) -> String {
    client_name(&operation.client)
}

/// Formats the name of a client for people: `alice`, or `client 3`.
pub(crate) fn client_name(name: &str) -> String {
    match !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_digit()) {
        true => format!("client {name}"),
        false => cut(name),
    }
}

/// Formats a number with a noun, which gets an "s" unless the number is 1.
///
/// ```
/// # use synod_check::report::counted;
/// assert_eq!((counted(1, "event"), counted(2, "event")), ("1 event".to_owned(), "2 events".to_owned()));
/// ```
pub fn counted(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

/// Names an operation by its client and its line, or its id if it has no line.
pub(crate) fn numbered(operation: &Operation) -> String {
    match operation.invoked.line {
        Some(line) => format!("{} in line {line}", client(operation)),
        None => format!("operation {} of {}", operation.id, client(operation)),
    }
}

/// Formats the lines of an operation's invocation and return. `None` if it was not read from lines.
pub(crate) fn lines(operation: &Operation) -> Option<String> {
    let first = operation.invoked.line?;
    Some(match operation.returned.and_then(|returned| returned.line).filter(|last| *last != first) {
        Some(last) => format!("lines {first}-{last}"),
        None => format!("line {first}"),
    })
}

/// Describes an operation with its place, and with all of its request and its answer.
pub(crate) fn in_full(operation: &Operation) -> String {
    let place = lines(operation).unwrap_or_else(|| format!("operation {}", operation.id));
    let text =
        format!("{place}, {}: {} {}", client(operation), whole_request(operation), whole_answer(operation));
    shortened(text.trim_end(), usize::MAX)
}

/// True if [`request`] or [`answer`] omits something.
fn is_shortened(operation: &Operation) -> bool {
    request(operation) != exact::plain(&whole_request(operation))
        || answer(operation) != exact::plain(&whole_answer(operation))
}

fn whole_answer(operation: &Operation) -> String {
    let Outcome::Ok(reply) = &operation.outcome else { return answer(operation) };
    let mut text = match &reply.value {
        _ if read_values(operation).is_some() => String::new(),
        Some(value) => format!("-> {value}"),
        None => "ok".to_owned(),
    };
    text.extend(reply.more.get("revision").map(|revision| format!(" at revision {revision}")));
    let others = reply.more.iter().filter(|(field, _)| *field != "revision");
    others.for_each(|(field, value)| text += &format!(", {field} {value}"));
    text
}

/// Formats the value of a key: `x = 3`, or `3` for an object without keys.
pub(crate) fn at(key: &str, value: &Value) -> String {
    let value = cut(&value.to_string());
    if key.is_empty() { value } else { format!("{} = {value}", key_name(key)) }
}

/// Formats a key: `x`, `key 7`, or `it` for an object without keys.
pub(crate) fn key_name(key: &str) -> String {
    match key {
        "" => "it".to_owned(),
        key if key.bytes().all(|byte| byte.is_ascii_digit()) => format!("key {key}"),
        key => cut(key),
    }
}

/// Describes an operation: its number, client, call and answer.
fn named(operation: &Operation) -> String {
    let answer = match answer(operation) {
        answer if answer.is_empty() || answer == "ok" => String::new(),
        answer => format!(" {answer}"),
    };
    format!("{} ({}{answer})", numbered(operation), request(operation))
}

/// Describes what an operation requested. For a transaction that succeeded, this includes what it read.
pub(crate) fn request(operation: &Operation) -> String {
    let is_transaction = operation.call.more.contains_key("ops");
    shortened(&whole_request(operation), if is_transaction { TRANSACTION_CHARS_MAX } else { TEXT_CHARS_MAX })
}

fn whole_request(operation: &Operation) -> String {
    let Some(requested) = transaction(operation) else { return operation.call.to_string() };
    let read = read_values(operation);
    let micro = |op: &Value| {
        let key = op[1].as_str().unwrap_or_default();
        let key = if key.len() > TEXT_CHARS_MAX { key.to_owned() } else { key_name(key) };
        match op[0].as_str().unwrap_or_default() {
            "r" if read.is_some() => format!("read {key} = {}", op[2]),
            "r" => format!("read {key}"),
            "w" => format!("write {key} = {}", op[2]),
            "append" => format!("append {} to {key}", op[2]),
            _ => op.to_string(),
        }
    };
    let all: Vec<String> = read.unwrap_or(requested).as_array().into_iter().flatten().map(micro).collect();
    all.join(", ")
}

/// Returns the requested operations of a transaction.
fn transaction(operation: &Operation) -> Option<&Value> {
    operation.call.more.get("ops").filter(|_| &*operation.call.op == "txn")
}

/// Returns the operations of a transaction with the values that it read. An answer without a value means that
/// the call has them.
fn read_values(operation: &Operation) -> Option<&Value> {
    let requested = transaction(operation)?;
    match &operation.outcome {
        Outcome::Ok(reply) => Some(reply.value.as_ref().unwrap_or(requested)),
        Outcome::Fail { .. } | Outcome::Unknown { .. } => None,
    }
}

fn because(text: &mut String, history: &History, links: &[Link]) {
    for (number, link) in links.iter().take(LISTED_MAX).enumerate() {
        let [from, to] = [link.from, link.to].map(|index| named(&history.operations[index.0]));
        writeln!(text, "  {}. {from} before {to}: {}.", number + 1, link.why)
            .expect("a String takes all text");
    }
    if links.len() > LISTED_MAX {
        writeln!(text, "  … and {} more.", links.len() - LISTED_MAX).expect("a String takes all text");
    }
    if !links.is_empty() {
        text.push('\n');
    }
}

/// Real-time order among a few operations: links each one to the latest one that returned before its
/// invocation.
pub(crate) fn precedence(history: &History, operations: &[OperationIndex]) -> Vec<Link> {
    let mut links = Vec::new();
    for to in operations.iter().take(BARS_MAX) {
        let invoked = history.operations[to.0].invoked.order;
        let returned_before = |from: &&OperationIndex| {
            returned(&history.operations[from.0]).is_some_and(|returned| returned < invoked)
        };
        let latest = operations
            .iter()
            .filter(returned_before)
            .max_by_key(|from| history.operations[from.0].invoked.order);
        links.extend(latest.map(|from| Link {
            from: *from,
            to: *to,
            dependency: Dependency::RealTime,
            why: "it returned before the other was invoked".into(),
        }));
    }
    links
}

/// Draws operations, one per line. Only the order of events is to scale. `blocked` is marked.
pub(crate) fn picture(
    text: &mut String,
    history: &History,
    contradiction: &[OperationIndex],
    blocked: Option<OperationIndex>,
) {
    let operations = &history.operations;
    let mut drawn: Vec<OperationIndex> = contradiction.to_vec();
    drawn.sort_unstable();
    let omitted = drawn.len().saturating_sub(BARS_MAX);
    let mut listed: Vec<OperationIndex> = drawn.drain(..omitted).collect();
    listed.extend(drawn.iter().filter(|index| is_shortened(&operations[index.0])));

    // Only the order of events matters, so each drawn event gets its own column.
    let mut events: Vec<u64> = drawn.iter().map(|index| operations[index.0].invoked.order).collect();
    events.extend(drawn.iter().filter_map(|index| returned(&operations[index.0])));
    events.sort_unstable();
    let spacing = (COLUMNS_MAX / events.len().max(1)).clamp(1, 4);
    let column = |event: u64| events.partition_point(|other| *other < event) * spacing;
    let width = events.len() * spacing;

    let place =
        |index: &OperationIndex| lines(&operations[index.0]).map_or(String::new(), |lines| lines + "  ");
    let place_width = drawn.iter().map(|index| place(index).len()).max().unwrap_or(0);
    let rows: Vec<(String, String, String)> = drawn
        .iter()
        .map(|index| {
            let operation = &operations[index.0];
            let mut bar = " ".repeat(column(operation.invoked.order));
            match returned(operation) {
                Some(at) => {
                    bar.push('├');
                    bar.push_str(
                        &"─".repeat((column(at) - column(operation.invoked.order)).saturating_sub(1)),
                    );
                    bar.push('┤');
                }
                None => {
                    bar.push('├');
                    bar.push_str(&"┄".repeat(width - column(operation.invoked.order)));
                }
            }
            let call = format!("{:place_width$}{}: {}", place(index), client(operation), request(operation));
            (call, answer(operation), bar)
        })
        .collect();
    let call_width = rows.iter().map(|row| row.0.chars().count()).max().unwrap_or(0);
    let answer_width = rows.iter().map(|row| row.1.chars().count()).max().unwrap_or(0);
    if omitted > 0 {
        writeln!(text, "    ({omitted} earlier ones are not drawn)").expect("a String takes all text");
    }
    for (index, (call, answer, bar)) in drawn.iter().zip(&rows) {
        let remark = if Some(*index) == blocked { "  <- fits nowhere" } else { "" };
        let line = format!("    {call:call_width$}  {answer:answer_width$}  {bar}{remark}");
        writeln!(text, "{}", line.trim_end()).expect("a String takes all text");
    }
    list(text, history, &listed);
}

/// Lists the operations that a diagram has shortened or omitted.
fn list(text: &mut String, history: &History, operations: &[OperationIndex]) {
    let omitted = operations.len().saturating_sub(LISTED_MAX);
    if omitted > 0 {
        *text += &format!("\n  The last {LISTED_MAX} in full (the JSON report names all):\n");
    } else if !operations.is_empty() {
        *text += "\n  In full:\n";
    }
    for index in &operations[omitted..] {
        *text += &format!("    {}\n", in_full(&history.operations[index.0]));
    }
}

/// Position of the return event. `None` if the outcome is unknown: the operation may take effect later.
pub(crate) fn returned(operation: &Operation) -> Option<u64> {
    match operation.outcome {
        Outcome::Unknown { .. } => None,
        Outcome::Ok(_) | Outcome::Fail { .. } => operation.returned.map(|returned| returned.order),
    }
}

/// Describes the answer of an operation. Empty if [`request`] has told it.
pub(crate) fn answer(operation: &Operation) -> String {
    match &operation.outcome {
        Outcome::Ok(_) if read_values(operation).is_some() => String::new(),
        Outcome::Ok(reply) => {
            let value = reply.value.as_ref().map_or("ok".into(), |value| cut(&format!("-> {value}")));
            match reply.more.get("revision") {
                Some(revision) => format!("{value} at revision {}", cut(&revision.to_string())),
                None => value,
            }
        }
        Outcome::Fail { .. } => "failed".into(),
        Outcome::Unknown { .. } => "?".into(),
    }
}

/// Shortens a text to `TEXT_CHARS_MAX` characters and puts it on one line.
pub(crate) fn cut(text: &str) -> String {
    shortened(text, TEXT_CHARS_MAX)
}

/// Shortens a text, and puts it on one line. The middle is cut out only if it lies within one value or flat
/// list. Otherwise the end is cut off, because it would seem to belong to the key before the gap.
fn shortened(text: &str, characters_max: usize) -> String {
    let text = exact::plain(text);
    let characters: Vec<char> = text.chars().map(|c| if c.is_control() { ' ' } else { c }).collect();
    if characters.len() <= characters_max {
        return characters.into_iter().collect();
    }
    let half = (characters_max - 1) / 2;
    let gap = &characters[half..characters.len() - half];
    if gap.iter().any(|c| "[]{}\": ".contains(*c)) {
        let start: String = characters[..characters_max - 1].iter().collect();
        return format!("{start}…");
    }
    let start: String = characters[..half].iter().collect();
    let end: String = characters[characters.len() - half..].iter().collect();
    if gap.contains(&',') {
        // The halves of two numbers would look like elements.
        let is_digit = |c: char| c.is_ascii_digit();
        return format!("{}…{}", start.trim_end_matches(is_digit), end.trim_start_matches(is_digit));
    }
    format!("{start}…{end}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shortened_text_joins_no_parts_of_different_values() {
        assert_eq!(shortened("x = [100,101,102], y = [900,901,902]", 21), "x = [100,101,102], y…");
        assert_eq!(shortened(r#"{"a":100,"b":200,"c":300}"#, 10), r#"{"a":100,…"#);
        assert_eq!(shortened("[100,101,102,103,104]", 15), "[100,…,104]");
    }
}
