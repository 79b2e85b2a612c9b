//! Importer for dbcop's JSON: sessions of transactions of events such as
//! `{"Write": {"variable": 0, "version": 1}}`.

use std::io::{BufRead, Read};

use serde_json::Value;

use super::sessions::Sessions;
use crate::Error;
use crate::history::History;
use crate::history::format::{BYTE_ORDER_MARK, ReadLimits};

/// Maximum file size in bytes. The file is one JSON value and is held in memory.
const FILE_BYTES_MAX: u64 = 1 << 30;
/// Estimated memory of the JSON value, as a multiple of the file size.
const MEMORY_FACTOR: usize = 12;

/// Reads a dbcop history: an object with the sessions under `data`, or the array of sessions itself. The
/// notation of 2019 is also read. Unsuccessful events are skipped; uncommitted transactions are recorded as
/// aborted.
///
/// # Errors
///
/// If the input is invalid or too large. The error has the line number, or the session and transaction.
///
/// ```
/// # use synod_check::{import, ReadLimits};
/// let text = r#"[[{"events":[{"Write":{"variable":1,"version":5}}],"committed":true}]]"#;
/// assert_eq!(import::dbcop(text.as_bytes(), ReadLimits::default())?.operations.len(), 1);
/// # Ok::<(), synod_check::Error>(())
/// ```
pub fn dbcop(input: impl BufRead, limits: ReadLimits) -> Result<History, Error> {
    let mut bytes = Vec::new();
    input.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > FILE_BYTES_MAX {
        return Err(Error::TooLarge { line: 1, limit: "bytes of the file", value: FILE_BYTES_MAX });
    }
    limits.check(1, 0, bytes.len().saturating_mul(MEMORY_FACTOR))?;
    let text = bytes.strip_prefix(BYTE_ORDER_MARK.to_string().as_bytes()).unwrap_or(&bytes);
    let document: Value = serde_json::from_slice(text).map_err(|error| Error::Malformed {
        line: error.line().max(1) as u64,
        problem: format!("this is not JSON: {error}"),
    })?;
    let mut sessions = Sessions::default();
    read(&document, &mut sessions, limits.operations_max)?;
    // Newer files number the versions from zero.
    Ok(sessions.finish("dbcop"))
}

fn read(document: &Value, sessions: &mut Sessions, transactions_max: u64) -> Result<(), Error> {
    let bad = |problem: String| Error::Malformed { line: 1, problem };
    let data = document.get("data").unwrap_or(document).as_array();
    let data = data.ok_or_else(|| bad("expected an array of sessions under `data`".into()))?;
    for (number, session) in data.iter().enumerate() {
        let transactions = session.as_array();
        let transactions = transactions
            .ok_or_else(|| bad(format!("session {number}: expected an array of transactions")))?;
        for (place, transaction) in transactions.iter().enumerate() {
            let wrong = |what: &str| bad(format!("session {number}, transaction {place}: expected {what}"));
            if sessions.len() as u64 >= transactions_max {
                return Err(Error::TooLarge { line: 1, limit: "operations_max", value: transactions_max });
            }
            let session = number.to_string();
            let name = place.to_string();
            let at = sessions.transaction(&session, &name);
            if ["committed", "success"].iter().any(|field| transaction[*field] == false) {
                sessions.abort(at);
            }
            let events = transaction.get("events").unwrap_or(transaction).as_array();
            for event in events.ok_or_else(|| wrong("an array of `events`"))? {
                if event["success"] == false {
                    continue;
                }
                let Event { writes, variable, version } = Event::of(event).map_err(wrong)?;
                let key =
                    variable.as_u64().ok_or_else(|| wrong("`variable`, a whole number, in an event"))?;
                if !(version.is_u64() || !writes && version.is_null()) {
                    return Err(wrong("`version`, a whole number, in an event"));
                }
                sessions.add(&session, &name, writes, &key.to_string(), version.clone());
            }
        }
    }
    Ok(())
}

/// A read or write.
struct Event<'a> {
    writes: bool,
    variable: &'a Value,
    /// Null if a read found the initial value.
    version: &'a Value,
}

impl<'a> Event<'a> {
    /// Parses the three notations: `{"Write": {"variable": 0, "version": 1}}`, `["w", 0, 1]`, and that of
    /// 2019, `{"write": true, "variable": 0, "version": 1}`. The error says what was expected.
    fn of(event: &'a Value) -> Result<Event<'a>, &'static str> {
        let (writes, fields) = match (event.get("Write"), event.get("Read"), event.get("write")) {
            (Some(fields), _, _) => (true, fields),
            (_, Some(fields), _) => (false, fields),
            (_, _, Some(Value::Bool(writes))) => (*writes, event),
            (_, _, Some(_)) => return Err("`write`, true or false, in an event"),
            _ => {
                return match event.as_array().map(Vec::as_slice) {
                    Some([kind, variable, version]) if kind == "w" || kind == "r" => {
                        Ok(Event { writes: kind == "w", variable, version })
                    }
                    _ => Err("`Read`, `Write` or `write` in an event"),
                };
            }
        };
        let version = fields.get("version").ok_or("`version`, a whole number, in an event")?;
        Ok(Event { writes, variable: &fields["variable"], version })
    }
}
