//! References to the outputs of a saga's steps, in the work of later steps at keyspaces.
//!
//! A reference is a JSON object in place of a key, a value or an amount. Data there is a string, a number or
//! `{"base64": …}`, so it can never be mistaken for one, and neither can an output that was inserted.
//!
//! | reference | stands for |
//! |---|---|
//! | `{"output": "STEP"}` | the output of that step, in whose name `/` is `~1` and `~` is `~0` |
//! | `{"output": "STEP/a/0"}` | a part of it: the rest of the path is a JSON Pointer (RFC 6901) |
//! | `{"output": "STEP/a", "negated": true}` | as an amount: that number with the opposite sign |
//! | `{"join": ["ticket/", {"output": "STEP/a"}]}` | as a key or a value: the concatenation of the pieces |
//!
//! | service of the step | output |
//! |---|---|
//! | a keyspace | values that its `get`s read, in order: a string, `null` for a missing key, or `{"base64": …}` |
//! | an HTTP service | body of its response: as JSON if possible, else as a string or as `{"base64": …}` |
//!
//! Strings and bytes are inserted unchanged, and all other values as JSON. In the JSON of a service,
//! `{"base64": …}` is an ordinary object, because it may be a customer's data.
//!
//! # Available outputs
//!
//! A step can use the outputs of the steps listed in its `after`. Its compensation can also use the step's
//! own output. Other references are refused when the saga is submitted ([`check`]). If the output does not
//! contain the referenced part, the step is refused permanently, as if a condition had failed.
//!
//! A keyspace stores a step's output with its mark, so the output is available whenever there is something to
//! compensate. The work of an HTTP service is all data. Services receive the outputs in the field `given`,
//! but not the output of a step that was given up without a response: only the service knows it. They should
//! rely on idempotency keys instead.

use super::{BadRequest, Problem, ops};
use crate::text;
use bytes::Bytes;
use litemap::LiteMap;
use serde_json::Value;
use synod_protocols::commit::KeyOp;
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
    /// True if the step only lets time pass.
    pub is_timer: bool,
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
    let yields = steps.iter().map(|step| (step.name, OutputShape::of(step))).collect();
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
    Nothing,
}

impl OutputShape {
    fn of(step: &Planned<'_>) -> OutputShape {
        match step.action["ops"].as_array() {
            _ if step.is_timer => OutputShape::Nothing,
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
        for (field, value) in work["ops"].as_array().into_iter().flatten().flat_map(fields) {
            for piece in Template::parse(field, value)?.into_iter().flat_map(|it| it.pieces) {
                if let Piece::Output(reference) = piece {
                    self.check_reference(&reference).map_err(|why| format!("`{}`: {why}", reference.path))?;
                }
            }
        }
        Ok(())
    }

    fn check_reference(&self, Reference { step, pointer, .. }: &Reference<'_>) -> Result<(), String> {
        let found = self.yields.get(step.as_str()).ok_or_else(|| format!("there is no step {step}"))?;
        if step == self.step.name && self.own.is_none() {
            return Err(
                "the output of a step exists only after the step: only its compensation can use it".into()
            );
        }
        if step != self.step.name && !self.step.after.contains(&step.as_str()) {
            return Err(format!("{} does not run after {step}: add {step} to its `after`", self.step.name));
        }

        let count = match found {
            OutputShape::Values(count) => count,
            OutputShape::Anything => return Ok(()),
            OutputShape::Nothing => {
                return Err(format!("{step} is a timer, and has no output: use another step"));
            }
        };
        let last = count.checked_sub(1).ok_or_else(|| {
            format!("{step} has no output, because it reads nothing: add a `get` to its operations")
        })?;
        let place: Option<usize> = pointer.strip_prefix('/').and_then(|place| place.parse().ok());
        if !pointer.is_empty() && place.is_none_or(|place| place > last) {
            return Err(format!("{step} has only the outputs {step}/0 to {step}/{last}"));
        }
        Ok(())
    }
}

/// An operation as far as it is known before the outputs are.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outline {
    /// The operation, with zero in place of each output.
    pub op: KeyOp,
    /// If the key contains an output, the bytes before it. The key may then be any that begins with them.
    pub key_prefix: Option<Vec<u8>>,
}

/// Parses operations whose references cannot be replaced yet, for the checks of limits and permissions.
///
/// # Errors
/// The first invalid operation.
pub fn outline(ops: &[Value]) -> Result<Vec<Outline>, BadRequest> {
    let outline = |op: &Value| {
        let filled = fill_operation(op, &mut |_| Ok(Bytes::from("0"))).map_err(invalid)?;
        let key = fields(op).find(|(field, _)| *field == "key");
        let key = key.map(|(field, value)| Template::parse(field, value)).transpose().map_err(invalid)?;
        Ok(Outline {
            op: ops::read(&[filled])?.remove(0),
            key_prefix: key.flatten().and_then(|it| it.prefix()),
        })
    };
    ops.iter().map(outline).collect()
}

/// Inserts the referenced outputs into operations. `at_keyspaces` names the steps that ran at keyspaces.
///
/// # Errors
/// The reason why this is permanently impossible.
pub(super) fn fill(
    ops: &[Value],
    given: &[Given],
    at_keyspaces: &[String],
) -> Result<Vec<Value>, BadRequest> {
    let parse = |Given { step, output }: &Given| {
        (readable(output), at_keyspaces.contains(step) || str::from_utf8(output).is_err())
    };
    let outputs: LiteMap<&str, (Value, bool)> =
        given.iter().map(|given| (given.step.as_str(), parse(given))).collect();
    let mut room = FILLED_BYTES_MAX;
    let mut look_up = |Reference { path, step, pointer }: &Reference<'_>| {
        let (output, has_bytes) = outputs.get(step.as_str()).unwrap_or(&(Value::Null, false));
        let part = output.pointer(pointer).unwrap_or(&Value::Null);
        let bytes = plain(part, *has_bytes).map_err(|why| format!("`{path}`: {why}"))?;
        room = room
            .checked_sub(bytes.len())
            .ok_or_else(|| format!("the inserted outputs are larger than {FILLED_BYTES_MAX} bytes"))?;
        Ok(bytes)
    };
    ops.iter().map(|op| fill_operation(op, &mut look_up).map_err(invalid)).collect()
}

fn invalid(why: String) -> BadRequest {
    BadRequest { code: Problem::Operation, why }
}

/// Returns the bytes that replace a reference.
type LookUp<'a> = dyn FnMut(&Reference<'_>) -> Result<Bytes, String> + 'a;

/// Returns the fields of an operation, with their names.
fn fields(op: &Value) -> impl Iterator<Item = (&str, &Value)> {
    let kinds = op.as_object().into_iter().flat_map(|op| op.values());
    kinds.filter_map(Value::as_object).flatten().map(|(field, value)| (field.as_str(), value))
}

fn fill_operation(op: &Value, look_up: &mut LookUp<'_>) -> Result<Value, String> {
    let mut op = op.clone();
    let kinds = op.as_object_mut().into_iter().flat_map(|op| op.values_mut());
    for (field, value) in kinds.filter_map(Value::as_object_mut).flatten() {
        let Some(template) = Template::parse(field, value)? else { continue };
        let filled = template.fill(look_up)?;
        let is_negated = template.is_negated;
        *value = match field.as_str() {
            "by" => amount(&filled, is_negated).map_err(|why| format!("{value} {why}"))?.into(),
            "key" => String::from_utf8(filled)
                .map_err(|_| format!("{value} is not UTF-8, and a key must be"))?
                .into(),
            _ => text::shown(&filled),
        };
    }
    Ok(op)
}

fn amount(output: &[u8], is_negated: bool) -> Result<i64, String> {
    let text = String::from_utf8_lossy(output);
    let number = text.parse::<i64>().ok();
    number.and_then(|number| if is_negated { number.checked_neg() } else { Some(number) }).ok_or_else(|| {
        format!(
            "is `{}`, which is not an integer of 63 bits",
            String::from_iter(text.chars().take(SHOWN_MAX))
        )
    })
}

/// Maximum number of an output's characters in an error message.
const SHOWN_MAX: usize = 40;

/// Converts a part of an output to bytes. `has_bytes` is true if Synod has encoded that output.
fn plain(output: &Value, has_bytes: bool) -> Result<Bytes, String> {
    match output {
        Value::Null => Err("the output of that step does not have this part".into()),
        Value::Number(number) if number.is_f64() && number.as_f64().is_none_or(|it| it.abs() > EXACT_MAX) => {
            Err(format!("{number} may have lost digits: let the service return such numbers as strings"))
        }
        Value::Object(_) if !has_bytes => Ok(Bytes::from(output.to_string())),
        other => Ok(text::bytes(other, "the output").unwrap_or_else(|_| Bytes::from(other.to_string()))),
    }
}

/// Converts an output to JSON: parsed if it is JSON, otherwise a string or base64.
pub fn readable(output: &Bytes) -> Value {
    serde_json::from_slice(output).unwrap_or_else(|_| text::shown(output))
}

/// A key, a value or an amount that is not plain data.
struct Template<'a> {
    pieces: Vec<Piece<'a>>,
    is_negated: bool,
}

enum Piece<'a> {
    Data(Bytes),
    Output(Reference<'a>),
}

struct Reference<'a> {
    /// The reference as written.
    path: &'a str,
    step: String,
    pointer: &'a str,
}

impl<'a> Template<'a> {
    /// Parses a field of an operation. Returns `None` if it is data.
    fn parse(field: &str, value: &'a Value) -> Result<Option<Template<'a>>, String> {
        let Some(object) =
            value.as_object().filter(|it| it.contains_key("output") || it.contains_key("join"))
        else {
            return Ok(None);
        };
        let negated = value["negated"].as_bool();
        let pieces = match (field, object.len(), value["join"].as_array()) {
            ("key" | "value", 1, Some(pieces)) => pieces.iter().map(Piece::parse).collect(),
            ("key" | "value" | "by", 1, None) => Piece::parse(value).map(|piece| vec![piece]),
            ("by", 2, None) if negated.is_some() => Reference::parse(value).map(|it| vec![Piece::Output(it)]),
            _ => None,
        };
        let pieces = pieces.ok_or_else(|| format!("`{field}` has an invalid reference: {FORMS}"))?;
        Ok(Some(Template { pieces, is_negated: negated == Some(true) }))
    }

    /// Returns the data before the first output, if there is an output.
    fn prefix(&self) -> Option<Vec<u8>> {
        let mut prefix = Vec::new();
        for piece in &self.pieces {
            let Piece::Data(data) = piece else { return Some(prefix) };
            prefix.extend_from_slice(data);
        }
        None
    }

    fn fill(&self, look_up: &mut LookUp<'_>) -> Result<Vec<u8>, String> {
        let mut filled = Vec::new();
        for piece in &self.pieces {
            match piece {
                Piece::Data(data) => filled.extend_from_slice(data),
                Piece::Output(reference) => filled.extend_from_slice(&look_up(reference)?),
            }
        }
        Ok(filled)
    }
}

/// Syntax of all references, for error messages.
const FORMS: &str = r#"use {"output":"STEP/PART"} as `key`, `value` or `by`, {"join":["text",{"output":"STEP/PART"}]} as `key` or `value`, or {"output":"STEP/PART","negated":true} as `by`"#;

impl<'a> Piece<'a> {
    fn parse(value: &'a Value) -> Option<Piece<'a>> {
        if let Ok(data) = text::bytes(value, "a piece") {
            return Some(Piece::Data(data));
        }
        Reference::parse(value)
            .filter(|_| value.as_object().is_some_and(|it| it.len() == 1))
            .map(Piece::Output)
    }
}

impl<'a> Reference<'a> {
    fn parse(value: &'a Value) -> Option<Reference<'a>> {
        let path = value["output"].as_str()?;
        let (name, pointer) = path.split_at(path.find('/').unwrap_or(path.len()));
        let step = name.replace("~1", "/").replace("~0", "~");
        (!step.is_empty()).then_some(Reference { path, step, pointer })
    }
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

    fn output(path: &str) -> Value {
        json!({"output": path})
    }

    fn filled(value: &Value, outputs: &[(&str, &str)]) -> Result<Value, String> {
        let ops = fill(&[json!({"put": {"key": "k", "value": value}})], &given(outputs), &["read".into()]);
        Ok(ops.map_err(|error| error.why)?[0]["put"]["value"].clone())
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
            (output("book/booking"), json!("b7")),
            (json!({"join": ["seat ", output("book/seats/1"), "!"]}), json!("seat 13!")),
            (output("book/seats"), json!("[12,13]")),
            (json!({"join": [output("book/paid"), " ", output("book/price")]}), json!("true 12.5")),
            (output("read/0"), json!("70")),
            (output("read/2"), json!({"base64": "/wA="})),
            (json!({"join": ["x", output("read/2")]}), json!({"base64": "eP8A"})),
            (output("text"), json!("no JSON")),
            (output("a~1b~0c/d~1e"), json!("1")),
        ] {
            assert_eq!(filled(&written, &outputs), Ok(expected), "{written}");
        }
        for path in ["book/nothing", "book/note", "read/1", "gone"] {
            let error = filled(&output(path), &outputs).expect_err(path);
            assert!(error.contains("does not have this part") && error.contains(path), "{error}");
        }
    }

    #[test]
    fn data_and_outputs_that_look_like_references_stay_data() {
        let text = r#"{"output":"pay/card"}"#;
        let outputs = [("pay", r#"{"card": "4111"}"#), ("note", text)];
        for data in ["${pay/card}", "$${5}", text] {
            assert_eq!(filled(&json!(data), &outputs), Ok(json!(data)));
            assert_eq!(filled(&json!({"join": [data]}), &outputs), Ok(json!(data)));
        }
        assert_eq!(filled(&output("note"), &outputs), Ok(json!(text)));
    }

    #[test]
    fn an_object_of_a_service_is_never_taken_for_bytes() {
        for object in [r#"{"base64":"aGk="}"#, r#"{"base64":"/wA="}"#] {
            assert_eq!(filled(&output("pay"), &[("pay", object)]), Ok(json!(object)));
            assert_eq!(filled(&output("pay/0"), &[("pay", &format!("[{object}]"))]), Ok(json!(object)));
        }
        let binary = [Given { step: "pay".into(), output: Bytes::from_static(b"\xff\0") }];
        let ops = fill(&[json!({"put": {"key": "k", "value": output("pay")}})], &binary, &[]);
        assert_eq!(ops.expect("filled")[0]["put"]["value"], json!({"base64": "/wA="}));
    }

    #[test]
    fn malformed_references_are_refused() {
        for (field, value) in [
            ("key", output("/x")),
            ("key", json!({"output": 7})),
            ("key", json!({"output": "a", "negated": true})),
            ("key", json!({"output": "a", "join": []})),
            ("key", json!({"join": "a"})),
            ("key", json!({"join": [{"join": ["a"]}]})),
            ("by", json!({"join": ["-", output("a")]})),
            ("by", json!({"output": "a", "negate": true})),
            ("at-least", output("a")),
        ] {
            let mut op = json!({"add": {"key": "k", "by": 1}});
            op["add"][field] = value;
            let error = outline(&[op]).expect_err(field);
            assert!(error.why.contains("invalid reference"), "{error}");
        }
    }

    #[test]
    fn a_key_is_known_up_to_its_first_output() {
        for (key, prefix) in [
            (json!("a"), None),
            (json!({"join": ["a", "b"]}), None),
            (output("x"), Some("")),
            (json!({"join": ["a", {"base64": "Yg=="}, output("x"), "c"]}), Some("ab")),
        ] {
            let outlines = outline(&[json!({"delete": {"key": key}})]).expect("an operation");
            assert_eq!(outlines[0].key_prefix.as_deref(), prefix.map(str::as_bytes), "{key}");
        }
    }

    #[test]
    fn inserted_keys_must_be_text_and_amounts_integers() {
        let outputs = given(&[("read", r#"["70", "many", {"base64": "/w=="}, -5, -9223372036854775808]"#)]);
        let negated = |path: &str| json!({"add": {"key": "a", "by": {"output": path, "negated": true}}});
        let ops = [negated("read/0"), negated("read/3"), json!({"expect": {"key": "b", "value": null}})];
        let filled = fill(&ops, &outputs, &["read".into()]).expect("filled");
        assert_eq!([&filled[0]["add"]["by"], &filled[1]["add"]["by"]], [-70, 5]);
        assert_eq!(filled[2], ops[2]);

        let refused = |op: Value| fill(&[op], &outputs, &["read".into()]).expect_err("it cannot be").why;
        assert!(refused(negated("read/1")).contains("`many`, which is not an integer"));
        assert!(refused(negated("read/4")).contains("not an integer"));
        assert!(refused(json!({"get": {"key": output("read/2")}})).contains("is not UTF-8"));
    }

    #[test]
    fn inserted_outputs_are_bounded_and_keep_their_digits() {
        let half = "x".repeat(FILLED_BYTES_MAX / 2);
        let a = output("a");
        assert!(filled(&json!({"join": [a, a, "!"]}), &[("a", &half)]).is_ok());
        let error = filled(&json!({"join": [a, a, output("b")]}), &[("a", &half), ("b", "x")]);
        assert!(error.expect_err("too large").contains("larger than 1048576 bytes"));
        assert_eq!(filled(&a, &[("a", "18446744073709551615")]), Ok(json!("18446744073709551615")));
        let error = filled(&a, &[("a", "123456789012345678901234567890")]).expect_err("digits are lost");
        assert!(error.contains("may have lost digits"), "{error}");
    }

    #[test]
    fn references_to_unavailable_outputs_are_refused_at_submission() {
        let reads = json!({"ops": [{"get": {"key": "a"}}, {"get": {"key": "b"}}]});
        let post = json!({"post": {"path": "/x", "body": {"key": output("nobody"), "note": "${read/0}"}}});
        let check_one = |action: Value, compensation: Value| {
            let steps = [
                Planned {
                    is_timer: false,
                    name: "read",
                    after: vec![],
                    action: &reads,
                    compensation: Some(&reads),
                },
                Planned {
                    is_timer: false,
                    name: "post",
                    after: vec!["read"],
                    action: &post,
                    compensation: Some(&post),
                },
                Planned {
                    is_timer: false,
                    name: "aside",
                    after: vec![],
                    action: &reads,
                    compensation: Some(&reads),
                },
                Planned {
                    is_timer: false,
                    name: "last",
                    after: vec!["read", "post"],
                    action: &action,
                    compensation: Some(&compensation),
                },
            ];
            check(&steps)
        };
        let put =
            |path| json!({"ops": [{"put": {"key": "k", "value": output(path)}}, {"get": {"key": "k"}}]});
        for (action, compensation) in [("read/1", "last/0"), ("post/any/where", "read")] {
            assert_eq!(check_one(put(action), put(compensation)), Ok(()), "{action}");
        }

        let delete = json!({"ops": [{"delete": {"key": {"join": ["a", output("aside/0")]}}}]});
        let add = json!({"ops": [{"add": {"key": "k", "by": output("nobody")}}]});
        for (action, compensation, why) in [
            (put("nobody"), put("read"), "there is no step nobody"),
            (put("aside/0"), put("read"), "last does not run after aside: add aside to its `after`"),
            (put("last/0"), put("read"), "only its compensation can use it"),
            (put("read/2"), put("read"), "read has only the outputs read/0 to read/1"),
            (put("read/first"), put("read"), "read has only the outputs"),
            (put("read"), put("last/1"), "last has only the outputs last/0 to last/0"),
            (put("read"), delete, "does not run after aside"),
            (json!({"ops": [{"put": {"key": "k", "value": "x"}}]}), put("last/0"), "last has no output"),
            (add, put("read"), "there is no step nobody"),
        ] {
            let misuse = check_one(action, compensation).expect_err(why);
            assert!(misuse.why.contains(why), "{misuse:?}");
            assert_eq!(misuse.step, 3, "{misuse:?}");
        }
    }
}
