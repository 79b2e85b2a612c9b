//! Importer for the text format of Plume, PolySI and IsoVista: one `w(key,value,session,txn)` or
//! `r(key,value,session,txn)` per line.

use std::borrow::Cow;
use std::io::BufRead;

use serde_json::Value;

use super::sessions::Sessions;
use crate::Error;
use crate::history::History;
use crate::history::format::{Lines, ReadLimits};

/// Name of all aborted transactions.
const ABORTED: &str = "-1";

/// Reads sessions of transactions in Plume's text format.
///
/// The lines of a transaction need not be adjacent. The transactions of a session are in the order of their
/// first lines. Blank lines and lines that start with `#` are skipped. Transaction -1 marks the operations of
/// aborted transactions. A read of 0 has read from the transaction that writes 0 to that key. If there is
/// none, 0 is the initial value, unless the file both writes 0 and reads null.
///
/// # Errors
///
/// If a line is invalid or a limit is exceeded. The error has the line number and what was expected.
///
/// ```
/// # use synod_check::{import, ReadLimits};
/// let history = import::plume("w(7,1,0,0)\nw(8,1,0,0)\nr(7,1,1,1)\n".as_bytes(), ReadLimits::default())?;
/// assert_eq!(history.operations.len(), 2);
/// # Ok::<(), synod_check::Error>(())
/// ```
pub fn plume(input: impl BufRead, limits: ReadLimits) -> Result<History, Error> {
    let mut sessions = Sessions::default();
    let mut lines = Lines::new(input, limits);
    while let Some((text, _)) = lines.next()? {
        sessions.line += 1;
        let text = text.trim();
        if !text.is_empty() && !text.starts_with('#') {
            let outcome = line(&mut sessions, text);
            outcome.map_err(|problem| lines.malformed(problem))?;
            limits.check(lines.number, sessions.len(), sessions.bytes())?;
        }
    }
    sessions.start_other_keys_at_zero();
    Ok(sessions.finish("plume"))
}

fn line(sessions: &mut Sessions, text: &str) -> Result<(), String> {
    let expected =
        || format!("expected r(key,value,session,txn) or w(key,value,session,txn), found {text:?}");
    let (writes, rest) = match (text.strip_prefix("w("), text.strip_prefix("r(")) {
        (Some(rest), _) => (true, rest),
        (_, Some(rest)) => (false, rest),
        _ => return Err(expected()),
    };
    let inside = rest.trim_end_matches([',', ';']).strip_suffix(')').ok_or_else(expected)?;
    let fields: Vec<&str> = inside.split(',').map(str::trim).collect();
    let [key, value, session, transaction] = fields[..] else { return Err(expected()) };
    if [key, value, session, transaction].contains(&"") {
        return Err(expected());
    }
    let value = match value {
        "null" | "nil" if writes => return Err(format!("a write needs a value, found {text:?}")),
        "null" | "nil" => Value::Null,
        _ => whole_number(value).map_or_else(|| Value::from(value), Value::from),
    };
    let names = [key, session, transaction]
        .map(|name| whole_number(name).map_or(Cow::Borrowed(name), |number| number.to_string().into()));
    let [key, session, transaction] = names.each_ref().map(|name| &**name);
    if transaction != ABORTED {
        sessions.add(session, transaction, writes, key, value);
    } else if writes {
        // It is unknown which of these writes belong together. No name in the file has a comma.
        let name = format!(",{}", sessions.len());
        let at = sessions.transaction(session, &name);
        sessions.abort(at);
        sessions.add(session, &name, writes, key, value);
    }
    Ok(())
}

/// Reads an integer, also if it is written as `1.0` or `1E+00`. A float so large that it may have been
/// rounded does not count, because two different values would become equal.
fn whole_number(text: &str) -> Option<i64> {
    let is_exact = |float: &f64| float.fract() == 0.0 && float.abs() < (1u64 << f64::MANTISSA_DIGITS) as f64;
    text.parse().ok().or_else(|| text.parse().ok().filter(is_exact).map(|float| float as i64))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read_of(value: &str) -> History {
        plume(format!("w(1,1,1,1)\nr(1,{value},2,2)\n").as_bytes(), ReadLimits::default()).unwrap()
    }

    #[test]
    fn a_whole_number_is_the_same_value_in_every_notation() {
        assert_eq!(read_of("1.0").operations, read_of("1").operations);
        assert_eq!(read_of("1E+00").operations, read_of("1").operations);
        assert_ne!(read_of("1.5").operations, read_of("1").operations);
    }

    #[test]
    fn a_whole_number_is_the_same_name_in_every_notation() {
        let history = plume("w(1,1,1,1)\nr(1.0,1,2.0,2.0)\n".as_bytes(), ReadLimits::default()).unwrap();
        assert_eq!(history.operations, read_of("1").operations);
    }

    #[test]
    fn large_numbers_stay_distinct() {
        assert_ne!(read_of("9007199254740993.0").operations, read_of("9007199254740992.0").operations);
    }
}
