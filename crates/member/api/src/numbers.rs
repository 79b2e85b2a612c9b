//! Checks of JSON before it is parsed: the number of its values, and numbers that parsers would round.

use memchr::{memchr, memchr2};
use serde_json::Value;

/// A number that parsing would change.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the number {0:.40} would be rounded: send it as a string")]
pub struct RoundedNumber(String);

/// Refuses JSON with a number that parsing would change.
///
/// # Errors
/// The first such number.
pub fn check_numbers(json: impl AsRef<[u8]>) -> Result<(), RoundedNumber> {
    let digits = |number: &str| {
        let mantissa = number.split(['e', 'E']).next().unwrap_or_default();
        mantissa.replace(['-', '.'], "").trim_matches('0').to_owned()
    };
    let is_changed = |word: &&str| {
        (word.len() > 15 || word.contains(['e', 'E']))
            && word.parse::<Value>().is_ok_and(|parsed| digits(&parsed.to_string()) != digits(word))
    };
    let is_separator = |sign: &u8| !sign.is_ascii_digit() && !b"+-.eE".contains(sign);
    let words = outside_strings(json.as_ref()).flat_map(|syntax| syntax.split(is_separator));
    match words.filter_map(|word| str::from_utf8(word).ok()).find(is_changed) {
        Some(number) => Err(RoundedNumber(number.to_owned())),
        None => Ok(()),
    }
}

/// Returns an upper bound of the number of values in the arrays and objects of JSON.
pub fn count_json_values(json: &[u8]) -> usize {
    outside_strings(json).flatten().filter(|sign| matches!(sign, b'{' | b'[' | b',')).count()
}

/// Returns the pieces of JSON between its strings. It skips those in blocks, because they may be large.
fn outside_strings(json: &[u8]) -> impl Iterator<Item = &[u8]> {
    let mut rest = Some(json);
    std::iter::from_fn(move || {
        let text = rest?;
        let quote = memchr(b'"', text);
        rest = quote.and_then(|quote| after_string(&text[quote + 1..]));
        Some(&text[..quote.unwrap_or(text.len())])
    })
}

/// Returns the text after the end of a string, if it has one.
fn after_string(mut inside: &[u8]) -> Option<&[u8]> {
    loop {
        let at = memchr2(b'"', b'\\', inside)?;
        if inside[at] == b'"' {
            return Some(&inside[at + 1..]);
        }
        inside = inside.get(at + 2..)?;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn signs_inside_strings_are_no_values() {
        for (json, count) in [(r#"{"a,\\":[1,"\",[{"],"b":{}}"#, 5), (r#"[",\"#, 1), (r#"",,"#, 0), ("", 0)] {
            assert_eq!(count_json_values(json.as_bytes()), count, "{json}");
        }
    }

    #[test]
    fn only_numbers_that_would_change_are_refused() {
        let exact = r#"[1.10, 18446744073709551615, 0.30000000000000004, 1e300, "\" 12345678901234567.89"]"#;
        assert_eq!(check_numbers(exact), Ok(()));
        for number in
            ["12345678901234567.89", "-123456789012345678901234567890", "0.10000000000000000001", "1e-400"]
        {
            assert!(check_numbers(format!(r#"{{"a":{number}}}"#)).is_err_and(|why| why.0 == number));
        }
    }
}
