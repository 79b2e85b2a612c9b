//! Numbers that JSON parsers would round.

use serde_json::Value;

/// A number that parsing would change.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the number {0:.40} would be rounded: send it as a string")]
pub struct RoundedNumber(String);

/// Refuses JSON with a number that parsing would change.
///
/// # Errors
/// The first such number.
pub fn check_numbers(json: &str) -> Result<(), RoundedNumber> {
    let digits = |number: &str| {
        let mantissa = number.split(['e', 'E']).next().unwrap_or_default();
        mantissa.replace(['-', '.'], "").trim_matches('0').to_owned()
    };
    let is_changed = |word: &&str| {
        (word.len() > 15 || word.contains(['e', 'E']))
            && word.parse::<Value>().is_ok_and(|parsed| digits(&parsed.to_string()) != digits(word))
    };
    let syntax = outside_strings(json);
    match syntax.split(|sign: char| !sign.is_ascii_digit() && !"+-.eE".contains(sign)).find(is_changed) {
        Some(number) => Err(RoundedNumber(number.to_owned())),
        None => Ok(()),
    }
}

/// Returns JSON without the contents of its strings.
fn outside_strings(json: &str) -> String {
    let mut outside = String::new();
    let mut is_inside = false;
    let mut signs = json.chars();
    while let Some(sign) = signs.next() {
        match sign {
            '"' => is_inside = !is_inside,
            '\\' if is_inside => _ = signs.next(),
            _ if is_inside => {}
            _ => outside.push(sign),
        }
    }
    outside
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_numbers_that_would_change_are_refused() {
        let exact = r#"[1.10, 18446744073709551615, 0.30000000000000004, 1e300, "\" 12345678901234567.89"]"#;
        assert_eq!(check_numbers(exact), Ok(()));
        for number in
            ["12345678901234567.89", "-123456789012345678901234567890", "0.10000000000000000001", "1e-400"]
        {
            assert!(check_numbers(&format!(r#"{{"a":{number}}}"#)).is_err_and(|why| why.0 == number));
        }
    }
}
