//! References to the outputs of a saga's steps, in the work of later steps at keyspaces.
//!
//! References are allowed in the keys and values of operations, and in the amount of `add`. `${STEP}` is
//! replaced by the output of the step with that name. `${STEP/a/0}` is replaced by a part of it: the rest of
//! the path is a JSON Pointer (RFC 6901) into the output. In a step's name, write `/` as `~1` and `~` as
//! `~0`. Write `$${` for a literal `${`.
//!
//! | service of the step | output |
//! |---|---|
//! | a keyspace | values that its `get`s read, in order: a string, `null` for a missing key, or `{"base64": …}` |
//! | an HTTP service | body of its response: as JSON if possible, else as a string or as `{"base64": …}` |
//!
//! Strings and bytes are inserted unchanged, and all other values as JSON.
//!
//! # Available outputs
//!
//! A step can use the outputs of the steps listed in its `after`. Its compensation can also use the step's
//! own output. Other references are refused when the saga is submitted ([`check`]). If the output does not
//! contain the referenced part, the step is refused permanently, as if a condition had failed.
//!
//! A keyspace stores a step's output with its mark, so the output is available whenever there is something to
//! compensate. HTTP services cannot use references. They receive the outputs in the field `given`, but not
//! the output of a step that was given up without a response: only the service knows it. They should rely on
//! idempotency keys instead.

use crate::text;
use bytes::Bytes;
use litemap::LiteMap;
use serde_json::Value;
use synod_protocols::saga::Given;

/// Maximum size of the outputs that are inserted into a piece of work, in bytes. With more, the step fails.
pub const FILLED_BYTES_MAX: usize = 1 << 20;
/// Largest number up to which every integer has an exact floating-point representation: 2 to the 53rd. Larger
/// ones may have lost digits when they were parsed.
const EXACT_MAX: f64 = 9_007_199_254_740_992.0;

/// A step's work and order, as needed to validate references.
#[derive(Clone, Debug)]
pub struct Planned<'a> {
    /// Name of the step.
    pub name: &'a str,
    /// Names of the steps that must finish before it.
    pub after: Vec<&'a str>,
    /// The action, in the API's JSON.
    pub action: &'a Value,
    /// The compensation, in the API's JSON.
    pub compensation: Option<&'a Value>,
}

/// An invalid reference to an output.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Misuse {
    /// Index of the step, from 0.
    pub step: usize,
    /// True if the reference is in the compensation, false if it is in the action.
    pub is_compensation: bool,
    /// The problem and what to do, in one line.
    pub why: String,
}

/// Validates all references in a saga's work.
///
/// # Errors
/// The first invalid reference.
pub fn check(steps: &[Planned<'_>]) -> Result<(), Misuse> {
    let yields = steps.iter().map(|step| (step.name, OutputShape::of(step.action))).collect();
    for (place, step) in steps.iter().enumerate() {
        let scope = |own| Scope { yields: &yields, step, own };
        let misuse = |is_compensation| move |why| Misuse { step: place, is_compensation, why };
        scope(None).check(step.action).map_err(misuse(false))?;
        if let Some(compensation) = step.compensation {
            scope(Some(step.name)).check(compensation).map_err(misuse(true))?;
        }
    }
    Ok(())
}

/// Shape of a step's output, as far as its work determines it.
#[derive(Clone, Copy)]
enum OutputShape {
    /// A list with this number of values.
    Values(usize),
    Anything,
}

impl OutputShape {
    fn of(action: &Value) -> OutputShape {
        match action["ops"].as_array() {
            Some(ops) if ops.iter().any(|op| op.get("scan").is_some()) => OutputShape::Anything,
            Some(ops) => OutputShape::Values(ops.iter().filter(|op| op.get("get").is_some()).count()),
            None => OutputShape::Anything,
        }
    }
}

/// Outputs that a piece of work can reference.
struct Scope<'a> {
    yields: &'a LiteMap<&'a str, OutputShape>,
    step: &'a Planned<'a>,
    /// The step's own name, for its compensation.
    own: Option<&'a str>,
}

impl Scope<'_> {
    fn check(&self, work: &Value) -> Result<(), String> {
        match work["ops"].as_array() {
            Some(ops) => ops.iter().flat_map(texts).try_for_each(|text| self.check_text(text)),
            None => self.check_request(work),
        }
    }

    fn check_text(&self, text: &str) -> Result<(), String> {
        for piece in pieces(text)? {
            let Piece::Output { shown, step, pointer } = piece else { continue };
            let Some(found) = self.yields.get(step.as_str()) else {
                return Err(format!("`{shown}`: there is no step {step}"));
            };
            if step == self.step.name && self.own.is_none() {
                return Err(format!(
                    "`{shown}`: the output of a step exists only after the step: only its compensation can \
                     use it"
                ));
            }
            if step != self.step.name && !self.step.after.contains(&step.as_str()) {
                return Err(format!(
                    "`{shown}`: {} does not run after {step}: add {step} to its `after`",
                    self.step.name
                ));
            }
            if let OutputShape::Values(count) = found {
                let last = count.checked_sub(1).ok_or_else(|| {
                    format!(
                        "`{shown}`: {step} has no output, because it reads nothing: add a `get` to its \
                        operations"
                    )
                })?;
                let place: Option<usize> = pointer.strip_prefix('/').and_then(|place| place.parse().ok());
                if !pointer.is_empty() && place.is_none_or(|place| place > last) {
                    return Err(format!(
                        "`{shown}`: {step} has only the outputs ${{{step}/0}} to ${{{step}/{last}}}"
                    ));
                }
            }
        }
        Ok(())
    }

    /// Refuses references in the work of an HTTP service, where they would not be replaced.
    fn check_request(&self, work: &Value) -> Result<(), String> {
        match work {
            Value::String(text) => {
                let named = pieces(text).unwrap_or_default().into_iter().find_map(|piece| match piece {
                    Piece::Output { shown, step, .. } if self.yields.contains_key(step.as_str()) => {
                        Some(shown)
                    }
                    _ => None,
                });
                named.map_or(Ok(()), |shown| {
                    Err(format!(
                        "`{shown}` can be used in keyspaces only: an HTTP service receives the outputs in \
                         the field `given` of the body"
                    ))
                })
            }
            Value::Array(all) => all.iter().try_for_each(|one| self.check_request(one)),
            Value::Object(fields) => fields.values().try_for_each(|one| self.check_request(one)),
            Value::Null | Value::Bool(_) | Value::Number(_) => Ok(()),
        }
    }
}

/// Returns the strings of an operation that can contain references.
fn texts(op: &Value) -> impl Iterator<Item = &str> {
    let fields = op.as_object().into_iter().flat_map(|op| op.values()).filter_map(Value::as_object);
    fields
        .flatten()
        .filter(|(field, _)| FIELDS.contains(&field.as_str()))
        .filter_map(|(_, text)| text.as_str())
}

const FIELDS: [&str; 3] = ["key", "value", "by"];

/// Replaces referenced amounts with zero, so that the operations can be validated before the outputs are
/// known.
pub fn stand_in(ops: &[Value]) -> Vec<Value> {
    let mut ops = ops.to_vec();
    for by in ops.iter_mut().filter_map(|op| op.get_mut("add")?.get_mut("by")) {
        let names_output = |piece: &Piece<'_>| matches!(piece, Piece::Output { .. });
        if by.as_str().is_some_and(|text| pieces(text).is_ok_and(|all| all.iter().any(names_output))) {
            *by = 0.into();
        }
    }
    ops
}

/// Returns the part of a key before its first reference, and true if that is the whole key. Nothing is known
/// of a malformed key.
pub fn known_prefix(key: &str) -> (String, bool) {
    let Ok(pieces) = pieces(key) else { return (String::new(), false) };
    let mut prefix = String::new();
    for piece in pieces {
        let Piece::Text(text) = piece else { return (prefix, false) };
        prefix.push_str(text);
    }
    (prefix, true)
}

/// Inserts the referenced outputs into operations.
///
/// # Errors
/// The reason why this is permanently impossible.
pub(super) fn fill(ops: &[Value], given: &[Given]) -> Result<Vec<Value>, String> {
    let outputs: LiteMap<&str, Value> =
        given.iter().map(|given| (given.step.as_str(), readable(&given.output))).collect();
    let mut filling = Filling { outputs, room: FILLED_BYTES_MAX };
    ops.iter().map(|op| filling.operation(op)).collect()
}

struct Filling<'a> {
    outputs: LiteMap<&'a str, Value>,
    /// Remaining number of bytes that can be inserted.
    room: usize,
}

impl Filling<'_> {
    fn operation(&mut self, op: &Value) -> Result<Value, String> {
        let mut op = op.clone();
        let fields =
            op.as_object_mut().into_iter().flat_map(|op| op.values_mut()).filter_map(Value::as_object_mut);
        for (field, value) in fields.flatten() {
            let Some(text) = value.as_str().filter(|_| FIELDS.contains(&field.as_str())) else { continue };
            let filled = self.text(text)?;
            *value = match (field.as_str(), std::str::from_utf8(&filled)) {
                ("by", number) => {
                    let number = number.ok().and_then(|number| number.parse::<i64>().ok());
                    let found =
                        || String::from_utf8_lossy(&filled).chars().take(SHOWN_MAX).collect::<String>();
                    number
                        .ok_or_else(|| format!("`{text}` is `{}`, which is not an integer", found()))?
                        .into()
                }
                ("key", Err(_)) => {
                    return Err(format!("`{text}` is not UTF-8, and a key must be"));
                }
                _ => text::shown(&filled),
            };
        }
        Ok(op)
    }

    fn text(&mut self, text: &str) -> Result<Vec<u8>, String> {
        let mut filled = Vec::new();
        for piece in pieces(text)? {
            let bytes = match piece {
                Piece::Text(text) => {
                    filled.extend_from_slice(text.as_bytes());
                    continue;
                }
                Piece::Output { shown, step, pointer } => {
                    let output = self.outputs.get(step.as_str()).and_then(|output| output.pointer(pointer));
                    plain(output.unwrap_or(&Value::Null)).map_err(|why| format!("`{shown}`: {why}"))?
                }
            };
            self.room = self
                .room
                .checked_sub(bytes.len())
                .ok_or_else(|| format!("the inserted outputs are larger than {FILLED_BYTES_MAX} bytes"))?;
            filled.extend_from_slice(&bytes);
        }
        Ok(filled)
    }
}

/// Maximum number of an output's characters in an error message.
const SHOWN_MAX: usize = 40;

/// Returns the bytes that replace a reference.
fn plain(output: &Value) -> Result<Bytes, String> {
    match output {
        Value::Null => Err("the output of that step does not have this part".into()),
        Value::Number(number) if number.is_f64() && number.as_f64().is_none_or(|it| it.abs() > EXACT_MAX) => {
            Err(format!("{number} may have lost digits: let the service return such numbers as strings"))
        }
        other => Ok(text::bytes(other, "the output").unwrap_or_else(|_| Bytes::from(other.to_string()))),
    }
}

/// Converts an output to JSON: parsed if it is JSON, otherwise a string or base64.
pub fn readable(output: &Bytes) -> Value {
    serde_json::from_slice(output).unwrap_or_else(|_| text::shown(output))
}

#[derive(Debug, PartialEq, Eq)]
enum Piece<'a> {
    Text(&'a str),
    Output {
        /// The reference as written.
        shown: &'a str,
        step: String,
        pointer: &'a str,
    },
}

/// Splits a string into literal text and references.
fn pieces(text: &str) -> Result<Vec<Piece<'_>>, String> {
    let mut pieces = Vec::new();
    let mut rest = text;
    while let Some(at) = rest.find("${") {
        let (before, found) = rest.split_at(at);
        if let Some(before) = before.strip_suffix('$') {
            pieces.extend([Piece::Text(before), Piece::Text("${")]);
            rest = &found[2..];
            continue;
        }
        let end = found.find('}').ok_or_else(|| {
            format!(
                "`{found}` has no closing brace: write ${{STEP}} or ${{STEP/PART}}, or $${{ for a \
                literal ${{"
            )
        })?;
        let (shown, after) = found.split_at(end + 1);
        let inside = &shown[2..end];
        let (name, pointer) = inside.split_at(inside.find('/').unwrap_or(inside.len()));
        if name.is_empty() {
            return Err(format!("`{shown}` does not name a step: write ${{STEP}} or ${{STEP/PART}}"));
        }
        let step = name.replace("~1", "/").replace("~0", "~");
        pieces.extend([Piece::Text(before), Piece::Output { shown, step, pointer }]);
        rest = after;
    }
    pieces.push(Piece::Text(rest));
    pieces.retain(|piece| *piece != Piece::Text(""));
    Ok(pieces)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn given(outputs: &[(&str, &str)]) -> Vec<Given> {
        let given = |(step, output): &(&str, &str)| Given {
            step: (*step).to_owned(),
            output: Bytes::from((*output).to_owned()),
        };
        outputs.iter().map(given).collect()
    }

    fn filled(value: &str, outputs: &[(&str, &str)]) -> Result<Value, String> {
        let ops = fill(&[json!({"put": {"key": "k", "value": value}})], &given(outputs))?;
        Ok(ops[0]["put"]["value"].clone())
    }

    #[test]
    fn outputs_are_inserted_by_their_json_type() {
        let outputs = [
            ("book", r#"{"booking": "b7", "seats": [12, 13], "paid": true, "note": null, "price": 12.5}"#),
            ("read", r#"["70", null, {"base64": "/wA="}]"#),
            ("text", "no JSON"),
            ("a/b~c", r#"{"d/e": 1}"#),
        ];
        for (written, expected) in [
            ("${book/booking}", json!("b7")),
            ("seat ${book/seats/1} of ${book/booking}!", json!("seat 13 of b7!")),
            ("${book/seats}", json!("[12,13]")),
            ("${book/paid} ${book/price}", json!("true 12.5")),
            ("${read/0}", json!("70")),
            ("${read/2}", json!({"base64": "/wA="})),
            ("x${read/2}", json!({"base64": "eP8A"})),
            ("${text}", json!("no JSON")),
            ("${a~1b~0c/d~1e}", json!("1")),
            ("$${book} costs $5, ${read/0}", json!("${book} costs $5, 70")),
            ("plain $ {}", json!("plain $ {}")),
        ] {
            assert_eq!(filled(written, &outputs), Ok(expected), "{written}");
        }
        for (written, why) in [
            ("${book/nothing}", "does not have this part"),
            ("${book/note}", "does not have this part"),
            ("${read/1}", "does not have this part"),
            ("${gone}", "does not have this part"),
            ("${book", "has no closing brace"),
            ("${/x}", "does not name a step"),
        ] {
            let error = filled(written, &outputs).expect_err(written);
            assert!(error.contains(why) && error.contains(written), "{written}: {error}");
        }
    }

    #[test]
    fn inserted_keys_must_be_text_and_amounts_integers() {
        let outputs = given(&[("read", r#"["70", "many", {"base64": "/w=="}]"#)]);
        let ops = [
            json!({"add": {"key": "a/${read/0}", "by": "-${read/0}", "at-least": 0}}),
            json!({"expect": {"key": "b", "value": null}}),
            json!({"add": {"key": "b", "by": 7}}),
        ];
        let filled = fill(&ops, &outputs).expect("filled");
        assert_eq!(filled[0], json!({"add": {"key": "a/70", "by": -70, "at-least": 0}}));
        assert_eq!(filled[1..], ops[1..]);
        assert_eq!(stand_in(&ops)[0]["add"]["by"], 0);
        let refused = |op: Value| fill(&[op], &outputs).expect_err("it cannot be");
        let many = refused(json!({"add": {"key": "a", "by": "${read/1}"}}));
        assert!(many.contains("`many`, which is not an integer"), "{many}");
        assert!(refused(json!({"get": {"key": "${read/2}"}})).contains("is not UTF-8"));
    }

    #[test]
    fn inserted_outputs_are_bounded_and_keep_their_digits() {
        let output = "x".repeat(FILLED_BYTES_MAX / 2);
        assert!(filled("${a}${a}!", &[("a", &output)]).is_ok());
        let error = filled("${a}${a}${b}", &[("a", &output), ("b", "x")]).expect_err("too large");
        assert!(error.contains("larger than 1048576 bytes"), "{error}");
        assert_eq!(filled("${a}", &[("a", "18446744073709551615")]), Ok(json!("18446744073709551615")));
        let error = filled("${a}", &[("a", "123456789012345678901234567890")]).expect_err("digits are lost");
        assert!(error.contains("may have lost digits"), "{error}");
    }

    #[test]
    fn references_to_unavailable_outputs_are_refused_at_submission() {
        let reads = json!({"ops": [{"get": {"key": "a"}}, {"get": {"key": "b"}}]});
        let post = json!({"post": {"path": "/x", "body": {"deep": ["$5", "${odd"]}}});
        let check_one = |action: Value, compensation: Value| {
            let steps = [
                Planned { name: "read", after: vec![], action: &reads, compensation: Some(&reads) },
                Planned { name: "post", after: vec!["read"], action: &post, compensation: Some(&post) },
                Planned { name: "aside", after: vec![], action: &reads, compensation: Some(&reads) },
                Planned {
                    name: "last",
                    after: vec!["read", "post"],
                    action: &action,
                    compensation: Some(&compensation),
                },
            ];
            check(&steps)
        };
        let put =
            |value: &str| json!({"ops": [{"put": {"key": "k", "value": value}}, {"get": {"key": "k"}}]});
        for (action, compensation) in
            [("${read/0}${read/1}${read}", "${last/0}${read/1}"), ("${post/any/where}", "$${nobody}")]
        {
            assert_eq!(check_one(put(action), put(compensation)), Ok(()), "{action}");
        }
        let request = |text: &str| json!({"post": {"path": "/x", "body": {"deep": [{"er": text}]}}});
        for (action, compensation, why) in [
            (put("${nobody}"), put(""), "there is no step nobody"),
            (put("${aside/0}"), put(""), "last does not run after aside: add aside to its `after`"),
            (put("${last/0}"), put(""), "only its compensation can use it"),
            (put("${read/2}"), put(""), "read has only the outputs ${read/0} to ${read/1}"),
            (put("${read/first}"), put(""), "read has only the outputs"),
            (put("${read"), put(""), "has no closing brace"),
            (put(""), put("${last/1}"), "last has only the outputs ${last/0} to ${last/0}"),
            (put(""), json!({"ops": [{"delete": {"key": "${aside/0}"}}]}), "does not run after aside"),
            (json!({"ops": [{"put": {"key": "k", "value": "x"}}]}), put("${last/0}"), "last has no output"),
            (json!({"ops": [{"add": {"key": "k", "by": "${nobody}"}}]}), put(""), "there is no step nobody"),
            (request("a ${read/0}"), put(""), "an HTTP service receives the outputs in the field `given`"),
        ] {
            let misuse = check_one(action, compensation).expect_err(why);
            assert!(misuse.why.contains(why), "{misuse:?}");
            assert_eq!(misuse.step, 3, "{misuse:?}");
        }
    }
}
