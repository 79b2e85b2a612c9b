//! JSON numbers without loss of precision.
//!
//! `serde_json` reads a number that does not fit into 64 bits as the nearest float, so two different numbers
//! may become equal. This module keeps the digits in an object: `{"number":"36893488147419103233"}`.

use std::borrow::Cow;

use serde_json::{Value, json};

/// Maximum length in characters of a number that is always exact as a float: sign, point and 15 digits.
const SHORT_CHARS: usize = 17;
/// Maximum number of significant digits of a fraction that is read as a float. 17 digits identify every
/// `f64`.
const FLOAT_DIGITS_MAX: usize = 17;

/// Parses a number: a JSON number if it fits without loss, otherwise an object with its digits. `None` if it
/// is not a number.
pub(crate) fn number(digits: &str) -> Option<Value> {
    let digits = digits.strip_prefix('+').unwrap_or(digits);
    if let Ok(number) = digits.parse::<i64>() {
        return Some(number.into());
    }
    if let Ok(number) = digits.parse::<u64>() {
        return Some(number.into());
    }
    let float = digits.parse::<f64>().ok()?;
    Some(if loses_digits(digits) { kept(digits) } else { float.into() })
}

/// Replaces whole numbers that are written as fractions by integers, so that 1.0 equals 1. Many drivers
/// return all numbers as floats.
pub(crate) fn normalise(value: &mut Value) {
    match value {
        Value::Number(number) if number.is_f64() => {
            let is_whole = |float: &f64| float.fract() == 0.0 && float.abs() < i64::MAX as f64;
            if let Some(float) = number.as_f64().filter(is_whole) {
                *number = (float as i64).into();
            }
        }
        Value::Array(items) => items.iter_mut().for_each(normalise),
        Value::Object(fields) => fields.values_mut().for_each(normalise),
        _ => {}
    }
}

/// Builds the object that represents a number by its digits.
pub(crate) fn kept(digits: &str) -> Value {
    json!({ "number": digits })
}

/// True if the value is an object built by [`kept`].
pub(crate) fn is_kept(value: &Value) -> bool {
    value.as_object().is_some_and(|fields| fields.len() == 1 && fields.contains_key("number"))
}

/// Replaces objects built by [`kept`] by their digits in a text for people.
pub(crate) fn plain(text: &str) -> Cow<'_, str> {
    const START: &str = "{\"number\":\"";
    if !text.contains(START) {
        return Cow::Borrowed(text);
    }
    let mut parts = text.split(START);
    let mut plain = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        match part.split_once("\"}") {
            Some((digits, rest)) if digits.bytes().all(is_of_number) => {
                plain.push_str(digits);
                plain.push_str(rest);
            }
            _ => {
                plain.push_str(START);
                plain.push_str(part);
            }
        }
    }
    Cow::Owned(plain)
}

fn is_of_number(byte: u8) -> bool {
    byte.is_ascii_digit() || matches!(byte, b'.' | b'-' | b'+' | b'e' | b'E')
}

/// Replaces numbers that would lose precision in a JSON text by objects with their digits.
pub(crate) fn json_text(text: &str) -> Cow<'_, str> {
    let bytes = text.as_bytes();
    if !has_long_number(bytes) {
        return Cow::Borrowed(text);
    }
    let mut whole = String::new();
    let mut copied = 0;
    let mut at = 0;
    while at < bytes.len() {
        match bytes[at] {
            b'"' => at = end_of_string(bytes, at),
            b'-' | b'0'..=b'9' => {
                let length = bytes[at..].iter().take_while(|byte| is_of_number(**byte)).count();
                let digits = &text[at..at + length];
                if length > SHORT_CHARS && loses_digits(digits) {
                    whole.push_str(&text[copied..at]);
                    whole.push_str(&kept(digits).to_string());
                    copied = at + length;
                }
                at += length;
            }
            _ => at += 1,
        }
    }
    if copied == 0 {
        return Cow::Borrowed(text);
    }
    whole.push_str(&text[copied..]);
    Cow::Owned(whole)
}

/// True if there are more than [`SHORT_CHARS`] consecutive characters of a number.
///
/// Most lines have none, so only one byte of each 18 is looked at.
fn has_long_number(bytes: &[u8]) -> bool {
    let span = SHORT_CHARS + 1;
    (SHORT_CHARS..bytes.len()).step_by(span).any(|at| {
        let is_number = |byte: &&u8| is_of_number(**byte);
        let before = bytes[..at].iter().rev().take(span).take_while(is_number).count();
        let after = bytes[at..].iter().take(span).take_while(is_number).count();
        after > 0 && before + after > SHORT_CHARS
    })
}

/// Position after the string that starts at `start`.
pub(crate) fn end_of_string(bytes: &[u8], start: usize) -> usize {
    let mut at = start + 1;
    while at < bytes.len() && bytes[at] != b'"' {
        at += if bytes[at] == b'\\' { 2 } else { 1 };
    }
    at + 1
}

/// True if the number cannot be represented exactly enough as a 64-bit integer or a float.
fn loses_digits(number: &str) -> bool {
    if number.parse::<i64>().is_ok() || number.parse::<u64>().is_ok() {
        return false;
    }
    let Some(float) = number.parse::<f64>().ok() else { return false };
    if !number.contains(['.', 'e', 'E']) || !float.is_finite() {
        return true;
    }
    let mantissa = number.split(['e', 'E']).next().unwrap_or_default();
    let digits: String = mantissa.chars().filter(char::is_ascii_digit).collect();
    digits.trim_matches('0').len() > FLOAT_DIGITS_MAX
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Value {
        serde_json::from_str(&json_text(text)).expect("JSON")
    }

    #[test]
    fn numbers_that_64_bits_hold_stay_numbers() {
        for text in [
            "18446744073709551615",
            "-9223372036854775808",
            "0.30000000000000004",
            "[1.5e300,0]",
            "0.5000000000000000000000",
        ] {
            assert_eq!(Some(read(text)), serde_json::from_str(text).ok(), "{text}");
            assert!(matches!(json_text(text), Cow::Borrowed(_)), "{text}");
        }
    }

    #[test]
    fn longer_numbers_keep_their_digits_and_strings_stay_strings() {
        assert_ne!(read("36893488147419103233"), read("36893488147419103234"));
        assert_ne!(read("0.12345678901234567891"), read("0.12345678901234567892"));
        assert_eq!(read("[18446744073709551616]"), json!([{"number": "18446744073709551616"}]));
        let mixed = r#"{"a\"36893488147419103233":["36893488147419103233",-36893488147419103233,1]}"#;
        let kept = kept("-36893488147419103233");
        let expected = json!({"a\"36893488147419103233": ["36893488147419103233", kept, 1]});
        assert_eq!(read(mixed), expected);
    }

    #[test]
    fn people_see_plain_numbers() {
        let text = json!([kept("-36893488147419103233"), {"number": "seven"}, 1]).to_string();
        assert_eq!(plain(&text), "[-36893488147419103233,{\"number\":\"seven\"},1]");
    }

    #[test]
    fn numbers_of_other_notations_are_the_same_as_in_json() {
        for text in ["7", "-3", "18446744073709551615", "36893488147419103233", "0.25", "1e9"] {
            assert_eq!(number(text), Some(read(text)), "{text}");
        }
        assert_eq!(number("+7"), Some(json!(7)));
        assert_eq!(number("7x"), None);
    }
}
