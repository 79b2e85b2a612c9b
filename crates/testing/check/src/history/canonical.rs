//! Fast parser for event lines in the form that [`HistoryWriter`](super::format::HistoryWriter) writes.
//!
//! Most lines of a long history have it: known fields in the usual order, no white space, texts without
//! escapes, and no fractions. For every other line, valid or not, [`parse`] returns `None`, and the general
//! parser decides. Both return the same for the same line.

use std::borrow::Cow;

use serde_json::{Map, Value};

use super::fields::Name;
use super::format::{Event, Request};
use super::{Nanos, Outcome, Reply};

/// Maximum number of arrays and objects inside each other. The operations of a transaction need two.
const DEPTH_MAX: u32 = 4;

/// An event with its time. `None` if the line has another form.
type Parsed<'a> = Option<(Option<Nanos>, Event<'a>)>;

/// Parses a line without its line end.
pub(super) fn parse(line: &str) -> Parsed<'_> {
    let line = line.strip_prefix(r#"{"event":""#)?.strip_suffix('}')?;
    if let Some(rest) = line.strip_prefix(r#"invoke","id":"#) {
        Rest(rest).invoke()
    } else if let Some(rest) = line.strip_prefix(r#"ok","id":"#) {
        Rest(rest).ok()
    } else if let Some(rest) = line.strip_prefix(r#"fail","id":"#) {
        Rest(rest).not_ok(|error| Outcome::Fail { error })
    } else if let Some(rest) = line.strip_prefix(r#"unknown","id":"#) {
        Rest(rest).not_ok(|error| Outcome::Unknown { error })
    } else {
        Rest(line.strip_prefix(r#"note""#)?).note()
    }
}

/// The part of a line that is not parsed yet, without the `}` at its end.
struct Rest<'a>(&'a str);

impl<'a> Rest<'a> {
    fn invoke(mut self) -> Parsed<'a> {
        let id = self.number()?;
        let client = self.field(r#","client":"#, Rest::text)??;
        let node = self.field(r#","node":"#, Rest::text)?;
        let session = self.field(r#","session":"#, Rest::text)?;
        let time = self.field(r#","time":"#, Rest::number)?;
        let op = self.field(r#","op":"#, Rest::text)??;
        let key = self.field(r#","key":"#, Rest::text)?;
        let expect = self.field(r#","expect":"#, Rest::value)?;
        let value = self.field(r#","value":"#, Rest::value)?;
        let more = self.more()?;
        let request = Request { op: Cow::Borrowed(op), key: key.map(Cow::Borrowed), value, expect, more };
        let event = Event::Invoke {
            id,
            client: Cow::Borrowed(client),
            node: node.map(Cow::Borrowed),
            session: session.map(Cow::Borrowed),
            request,
        };
        Some((time.map(Nanos), event))
    }

    fn ok(mut self) -> Parsed<'a> {
        let id = self.number()?;
        let time = self.field(r#","time":"#, Rest::number)?;
        let value = self.field(r#","value":"#, Rest::value)?;
        let outcome = Outcome::Ok(Reply { value, more: self.more()? });
        Some((time.map(Nanos), Event::Complete { id, outcome, is_final: false }))
    }

    fn not_ok(mut self, outcome: fn(Option<String>) -> Outcome) -> Parsed<'a> {
        let id = self.number()?;
        let time = self.field(r#","time":"#, Rest::number)?;
        let error = self.field(r#","error":"#, Rest::text)?;
        let outcome = outcome(error.map(str::to_owned));
        self.0.is_empty().then_some((time.map(Nanos), Event::Complete { id, outcome, is_final: false }))
    }

    fn note(mut self) -> Parsed<'a> {
        let time = self.field(r#","time":"#, Rest::number)?;
        let text = self.field(r#","text":"#, Rest::text)??.to_owned();
        let node = self.field(r#","node":"#, Rest::text)?.map(Cow::Borrowed);
        Some((time.map(Nanos), Event::Note { text, node, more: self.more()? }))
    }

    /// Removes a field if it comes next: `Some(None)` if it does not, and `None` if its value has another
    /// form.
    #[inline]
    fn field<T>(&mut self, name: &str, value: impl FnOnce(&mut Rest<'a>) -> Option<T>) -> Option<Option<T>> {
        let Some(rest) = self.0.strip_prefix(name) else { return Some(None) };
        self.0 = rest;
        value(self).map(Some)
    }

    /// Removes all fields that are left. They must not be known ones, which have their own places, or the
    /// mark of a final read.
    fn more(&mut self) -> Option<Map<String, Value>> {
        let mut more = Map::new();
        while !self.0.is_empty() {
            self.skip(",")?;
            let name = self.text().filter(|name| Name::of(name).is_none() && !name.starts_with("final"))?;
            self.skip(":")?;
            more.insert(name.to_owned(), self.value()?);
        }
        Some(more)
    }

    fn skip(&mut self, text: &str) -> Option<()> {
        self.0 = self.0.strip_prefix(text)?;
        Some(())
    }

    fn text(&mut self) -> Option<&'a str> {
        let rest = self.0.strip_prefix('"')?;
        // Control characters are not allowed in JSON. An escape is left to the general parser.
        let end = rest.bytes().position(|byte| matches!(byte, b'"' | b'\\' | 0..=0x1f))?;
        let (text, rest) = rest.split_at(end);
        self.0 = rest.strip_prefix('"')?;
        Some(text)
    }

    /// Removes an integer from 0 to 2^64 - 1.
    fn number(&mut self) -> Option<u64> {
        let (digits, rest) = self.0.split_at(self.0.bytes().take_while(u8::is_ascii_digit).count());
        if digits.len() > 1 && digits.starts_with('0') {
            return None;
        }
        self.0 = rest;
        digits.parse().ok()
    }

    fn value(&mut self) -> Option<Value> {
        self.value_within(DEPTH_MAX)
    }

    /// Removes a value with at most `depth_max` arrays and objects inside each other.
    fn value_within(&mut self, depth_max: u32) -> Option<Value> {
        match self.0.as_bytes().first()? {
            b'"' => self.text().map(Value::from),
            b'0'..=b'9' => self.number().map(Value::from),
            b'-' => {
                self.skip("-")?;
                let number = i64::try_from(self.number()?).ok()?;
                // To JSON, -0 is a fraction.
                (number > 0).then(|| Value::from(-number))
            }
            b'[' => self.array(depth_max.checked_sub(1)?).map(Value::Array),
            b'{' => self.object(depth_max.checked_sub(1)?).map(Value::Object),
            b'n' => self.skip("null").map(|()| Value::Null),
            b't' => self.skip("true").map(|()| Value::Bool(true)),
            b'f' => self.skip("false").map(|()| Value::Bool(false)),
            _ => None,
        }
    }

    fn array(&mut self, depth_max: u32) -> Option<Vec<Value>> {
        self.skip("[")?;
        let mut items = Vec::new();
        while self.skip("]").is_none() {
            if !items.is_empty() {
                self.skip(",")?;
            }
            items.push(self.value_within(depth_max)?);
        }
        Some(items)
    }

    fn object(&mut self, depth_max: u32) -> Option<Map<String, Value>> {
        self.skip("{")?;
        let mut fields = Map::new();
        while self.skip("}").is_none() {
            if !fields.is_empty() {
                self.skip(",")?;
            }
            let name = self.text()?;
            self.skip(":")?;
            fields.insert(name.to_owned(), self.value_within(depth_max)?);
        }
        Some(fields)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::history::{Call, Header, Recorder};

    /// Returns lines with every known field and some others.
    fn written() -> Vec<String> {
        let mut recorder = Recorder::new(Header::new("kv"));
        let cas = recorder.invoke_on(Nanos(0), "\u{e9}", "n1", Call::cas("k", Value::Null, "v"));
        recorder.operation_mut(&cas).session = Some("".into());
        let get = recorder.invoke_at(None, "b", None, Call::get("k"));
        let mut txn = Call::new("txn");
        txn.more.insert("ops".into(), json!([["append", 1, 2], ["r", 1, null]]));
        let txn = recorder.invoke(Nanos(u64::MAX - 1), "b", txn);
        let mut reply = Reply::value(false);
        reply.more.insert("revision".into(), json!(12));
        recorder.complete(Nanos(u64::MAX), cas, Outcome::Ok(reply));
        recorder.complete_at(None, get, Outcome::fail("refused"));
        recorder.complete_at(None, txn, Outcome::unknown("timeout"));
        let note = recorder.note_at(Some(Nanos(u64::MAX)), "kill".into());
        note.node = Some("n1".into());
        note.more.insert("signal".into(), json!({"number": 9}));
        let mut bytes = Vec::new();
        recorder.finish().write(&mut bytes).expect("memory takes all");
        let text = String::from_utf8(bytes).expect("JSON");
        text.lines().skip(1).map(str::to_owned).collect()
    }

    /// Compares the result with that of the general parser. True if the line is in canonical form.
    fn is_canonical(line: &str) -> bool {
        let parsed = parse(line);
        if let Some(parsed) = &parsed {
            assert_eq!(Event::parse_any(line, true).as_ref(), Ok(parsed), "{line}");
        }
        parsed.is_some()
    }

    #[test]
    fn written_lines_are_canonical() {
        let lines = written();
        assert_eq!(lines.len(), 7);
        for line in lines {
            assert!(is_canonical(&line), "{line}");
        }
    }

    #[test]
    fn changed_characters_give_the_result_of_the_general_parser() {
        const NEW: [&str; 13] = ["", "\"", "\\", "}", ",", "0", "9", "-", ".", "e", " ", "\t", "["];
        let mut canonical = 0;
        for line in written() {
            for (at, old) in line.char_indices() {
                for new in NEW {
                    let (before, after) = line.split_at(at);
                    canonical += u32::from(is_canonical(&format!("{before}{new}{after}")));
                    let after = &after[old.len_utf8()..];
                    canonical += u32::from(is_canonical(&format!("{before}{new}{after}")));
                }
            }
        }
        assert!(canonical > 100, "only {canonical} lines were compared");
    }

    #[test]
    fn repeated_and_moved_fields_give_the_result_of_the_general_parser() {
        for line in written() {
            // This also divides arrays, so some changes are no longer JSON.
            let fields: Vec<&str> = line[1..line.len() - 1].split(',').collect();
            for (from, field) in fields.iter().enumerate() {
                for to in 0..=fields.len() {
                    let mut changed = fields.clone();
                    changed.insert(to, field);
                    is_canonical(&format!("{{{}}}", changed.join(",")));
                    changed.remove(if to <= from { from + 1 } else { from });
                    is_canonical(&format!("{{{}}}", changed.join(",")));
                }
            }
        }
    }

    #[test]
    fn long_and_unusual_values_give_the_result_of_the_general_parser() {
        for (value, expected) in [
            ("18446744073709551615", true),
            ("18446744073709551616", false),
            ("1.0", false),
            ("-0", false),
            ("-9223372036854775807", true),
            ("-9223372036854775808", false),
            ("00", false),
            ("0.12345678901234567891", false),
            ("\"\u{7f}\u{2028}\"", true),
            ("\"\\u00e9\"", false),
            ("nullnull", false),
            ("[]", true),
            ("[[\"a\",[1]],true]", true),
            ("[[[{\"a\":1}]]]", true),
            ("[[[[{\"a\":1}]]]]", false),
            ("[1,]", false),
            ("[,1]", false),
            ("[1", false),
            ("{}", true),
            ("{\"a\":2,\"b\":{},\"a\":3}", true),
            ("{\"a\":2,}", false),
            ("{\"a\"}", false),
            ("{\"a\":1", false),
            ("1,\"revision\":7", true),
            ("1,\"error\":\"e\"", false),
            ("1,\"value\":2", false),
            ("1,", false),
            ("", false),
        ] {
            let line = format!(r#"{{"event":"ok","id":1,"value":{value}}}"#);
            assert_eq!(is_canonical(&line), expected, "{line}");
        }
    }
}
