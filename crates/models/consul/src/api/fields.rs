//! JSON and durations as Consul's clients write them.

use super::{Parsed, bad};
use crate::records::Pairs;
use serde_json::Value;
use std::time::Duration;

/// A JSON object whose field names ignore case and underscores. Missing and null fields are empty or zero.
#[derive(Clone, Copy)]
pub(super) struct Fields<'a>(&'a Value);

impl<'a> Fields<'a> {
    pub(super) fn of(value: &'a Value) -> Parsed<Fields<'a>> {
        let is_valid = value.is_object() || value.is_null();
        if is_valid { Ok(Fields(value)) } else { bad("Request decode failed: expected an object") }
    }

    pub(super) fn entries(self) -> impl Iterator<Item = (&'a String, &'a Value)> {
        self.0.as_object().into_iter().flatten()
    }

    pub(super) fn get(self, name: &str) -> &'a Value {
        fn letters(text: &str) -> impl Iterator<Item = u8> {
            text.bytes().filter(|byte| *byte != b'_').map(|byte| byte.to_ascii_lowercase())
        }
        let found = self.entries().find(|(own, value)| letters(own).eq(letters(name)) && !value.is_null());
        found.map_or(&Value::Null, |(_, value)| value)
    }

    /// True if a field has anything but empty values. Some clients send all fields that they know.
    pub(super) fn has(self, name: &str) -> bool {
        !is_blank(self.get(name))
    }

    pub(super) fn object(self, name: &str) -> Parsed<Fields<'a>> {
        Fields::of(self.get(name))
    }

    pub(super) fn text(self, name: &str) -> Parsed<String> {
        self.typed(name, "a string", string)
    }

    /// Returns the first of these fields that is not empty.
    pub(super) fn first_text(self, names: &[&str]) -> Parsed<String> {
        names.iter().find(|name| self.has(name)).map_or(Ok(String::new()), |name| self.text(name))
    }

    pub(super) fn flag(self, name: &str) -> Parsed<bool> {
        self.typed(name, "true or false", Value::as_bool)
    }

    pub(super) fn number(self, name: &str) -> Parsed<u64> {
        self.typed(name, "an unsigned integer", Value::as_u64)
    }

    pub(super) fn short(self, name: &str) -> Parsed<u64> {
        self.typed(name, "a number from 0 to 65535", |value| {
            value.as_u64().filter(|number| *number < 1 << 16)
        })
    }

    pub(super) fn list(self, name: &str) -> Parsed<&'a [Value]> {
        self.typed(name, "a list", |value| value.as_array().map(Vec::as_slice))
    }

    pub(super) fn texts(self, name: &str) -> Parsed<Vec<String>> {
        self.typed(name, "a list of strings", |value| value.as_array()?.iter().map(string).collect())
    }

    pub(super) fn pairs(self, name: &str) -> Parsed<Pairs> {
        let pair = |(key, value): (&String, &Value)| Some((key.clone(), string(value)?));
        let mut pairs: Pairs =
            self.typed(name, "an object of strings", |value| value.as_object()?.iter().map(pair).collect())?;
        pairs.sort();
        Ok(pairs)
    }

    /// Returns a duration. A number counts nanoseconds.
    pub(super) fn duration(self, name: &str) -> Parsed<Duration> {
        self.typed(name, "a duration such as \"10s\"", |value| match value.as_str() {
            Some("") => Some(Duration::ZERO),
            Some(text) => duration(text),
            None => value.as_u64().map(Duration::from_nanos),
        })
    }

    /// Returns a duration in milliseconds, rounded up.
    pub(super) fn millis(self, name: &str) -> Parsed<u64> {
        Ok(self.duration(name)?.as_nanos().div_ceil(1_000_000) as u64)
    }

    fn typed<T: Default>(self, name: &str, kind: &str, read: impl Fn(&'a Value) -> Option<T>) -> Parsed<T> {
        match self.get(name) {
            Value::Null => Ok(T::default()),
            value => {
                read(value).map_or_else(|| bad(format!("Request decode failed: {name} must be {kind}")), Ok)
            }
        }
    }
}

/// Parses a duration in Go's form, such as `1m30s` or `1.5s`. Negative ones are invalid.
pub(super) fn duration(mut text: &str) -> Option<Duration> {
    if text.len() < 2 {
        return (text == "0").then_some(Duration::ZERO);
    }
    let is_numeric = |c: char| c.is_ascii_digit() || c == '.';
    let mut nanos = 0.0;
    while !text.is_empty() {
        let (number, rest) = text.split_at(text.find(|c| !is_numeric(c))?);
        let (unit, rest) = rest.split_at(rest.find(is_numeric).unwrap_or(rest.len()));
        let factor = match unit {
            "ns" => 1.0,
            "us" | "\u{b5}s" | "\u{3bc}s" => 1e3,
            "ms" => 1e6,
            "s" => 1e9,
            "m" => 60e9,
            "h" => 3600e9,
            _ => return None,
        };
        (nanos, text) = (nanos + number.parse::<f64>().ok()? * factor, rest);
    }
    (nanos < i64::MAX as f64).then(|| Duration::from_nanos(f64::round(nanos) as u64))
}

fn string(value: &Value) -> Option<String> {
    value.as_str().map(str::to_owned)
}

pub(super) fn is_blank(value: &Value) -> bool {
    match value {
        Value::Array(items) => items.is_empty(),
        Value::Object(fields) => fields.values().all(is_blank),
        other => {
            other.is_null() || other.as_bool() == Some(false) || *other == 0 || other.as_str() == Some("")
        }
    }
}
