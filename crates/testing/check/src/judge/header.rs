//! Validates the settings in a history's header, so that none is ignored in silence.

use serde_json::Value;

use super::Object;
use crate::history::Header;

/// Returns an error for a field that is misspelt, or whose value the checks would ignore.
pub(super) fn check(header: &Header, object: Object) -> Result<(), String> {
    for field in ignored(header, object) {
        if let Some(setting) = settings(object).find(|setting| resembles(field, setting)) {
            return Err(format!(
                "the header has `{field}`, but the setting is called `{setting}`; rename it"
            ));
        }
    }
    for (field, value) in header.more.iter().filter(|(_, value)| !value.is_null()) {
        let expected = match field.as_str() {
            "real-time" | "expires" | "overdraft" if !value.is_boolean() => "true or false",
            "total" if object == Object::Bank && !value.is_i64() => "an integer",
            "revision" | "grace" | "drift-ppm" if value.as_i64().is_none_or(|number| number < 0) => {
                "a whole number"
            }
            _ => continue,
        };
        return Err(format!("`{field}` in the header must be {expected}, found {value}"));
    }
    check_initial(&header.initial, object)
}

/// Returns the fields that have no meaning for the object.
pub(super) fn ignored(header: &Header, object: Object) -> impl Iterator<Item = &String> {
    header.more.keys().filter(move |field| settings(object).all(|setting| setting != *field))
}

fn settings(object: Object) -> impl Iterator<Item = &'static str> {
    let own: &[&str] = match object {
        Object::Bank => &["overdraft", "total"],
        Object::Lock => &["expires"],
        Object::Etcd => &["revision"],
        Object::Watch => &["revision", "grace", "drift-ppm"],
        _ => &[],
    };
    ["initial", "real-time"].into_iter().chain(own.iter().copied())
}

/// True if two names differ only in case, in separators, and in one letter or two swapped ones.
fn resembles(one: &str, other: &str) -> bool {
    let letters = |name: &str| -> Vec<char> {
        name.chars().filter(|letter| letter.is_alphanumeric()).flat_map(char::to_lowercase).collect()
    };
    let [one, other] = [one, other].map(letters);
    let start = one.iter().zip(&other).take_while(|(one, other)| one == other).count();
    let [one, other] = [&one[start..], &other[start..]];
    let end = one.iter().rev().zip(other.iter().rev()).take_while(|(one, other)| one == other).count();
    match (&one[..one.len() - end], &other[..other.len() - end]) {
        ([] | [_], [] | [_]) => true,
        ([first, second], swapped) => swapped == [*second, *first],
        _ => false,
    }
}

fn check_initial(initial: &Value, object: Object) -> Result<(), String> {
    let expected = match object {
        _ if initial.is_null() => return Ok(()),
        // A bank checks its balances itself.
        Object::Register | Object::Kv | Object::RwRegister | Object::Bank | Object::Custom => return Ok(()),
        Object::Counter if initial.is_i64() => return Ok(()),
        Object::Set if initial.is_array() => return Ok(()),
        Object::Counter => "an integer",
        Object::Set => "an array",
        _ if initial.as_array().is_some_and(Vec::is_empty) => return Ok(()),
        _ => "absent, because it starts empty",
    };
    Err(format!("`initial` in the header of this {} must be {expected}; found {initial}", object.name()))
}
