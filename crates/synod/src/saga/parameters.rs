//! Parameters of saga files: `{{NAME}}` in the strings of actions, compensations and waits.
//!
//! Values are inserted after the work was parsed. So a value cannot add an operation, a reference to an
//! output or a segment of a path.

use crate::common::api::segment;
use serde_json::Value;
use std::collections::BTreeMap;

/// Fields of operations whose values are numbers.
const NUMBERS: [&str; 4] = ["by", "at-least", "limit", "ttl-ms"];

/// The values of all parameters of a file.
pub struct Parameters(BTreeMap<String, Value>);

impl Parameters {
    /// Combines the defaults in a file with values of the form `NAME=VALUE`. A value has the type of its
    /// default.
    pub fn new(defaults: &BTreeMap<String, toml::Value>, given: &[String]) -> Result<Parameters, String> {
        let mut values = BTreeMap::new();
        for (name, default) in defaults {
            let value = match default {
                toml::Value::String(text) => Value::from(text.as_str()),
                toml::Value::Integer(number) => Value::from(*number),
                toml::Value::Boolean(flag) => Value::from(*flag),
                _ => {
                    return Err(format!(
                        "the parameter {name} must be a string, a whole number or a boolean"
                    ));
                }
            };
            values.insert(name.clone(), value);
        }
        for pair in given {
            let (name, text) =
                pair.split_once('=').ok_or_else(|| format!("--set {pair}: write NAME=VALUE"))?;
            let names = || defaults.keys().map(String::as_str).collect::<Vec<_>>().join(", ");
            let value = values
                .get_mut(name)
                .ok_or_else(|| format!("--set {name}: the parameters are [{}]", names()))?;
            *value = match value {
                Value::Number(_) => {
                    text.parse::<i64>().map_err(|_| format!("--set {name}: use a whole number"))?.into()
                }
                Value::Bool(_) => {
                    text.parse::<bool>().map_err(|_| format!("--set {name}: use true or false"))?.into()
                }
                _ => text.into(),
            };
        }
        Ok(Parameters(values))
    }

    /// Inserts the values into work in the API's JSON.
    pub fn fill(&self, work: &mut Value) -> Result<(), String> {
        let ops = work.get_mut("ops").and_then(Value::as_array_mut).into_iter().flatten();
        let fields = ops.filter_map(Value::as_object_mut).flat_map(|op| op.values_mut());
        for (field, value) in fields.filter_map(Value::as_object_mut).flatten() {
            match value.get_mut("join").and_then(Value::as_array_mut) {
                Some(pieces) => pieces.iter_mut().try_for_each(|piece| self.fill_text(piece))?,
                None if NUMBERS.contains(&field.as_str()) => self.fill_number(field, value)?,
                None => self.fill_text(value)?,
            }
        }
        let Some(post) = work.get_mut("post") else { return Ok(()) };
        post["path"] = self.text(post["path"].as_str().unwrap_or_default(), segment)?.into();
        post.get_mut("body").map_or(Ok(()), |body| self.fill_body(body))
    }

    /// Inserts the values into the text of a duration or a time.
    pub fn fill_time(&self, text: &str) -> Result<String, String> {
        self.text(text, str::to_owned)
    }

    fn fill_text(&self, value: &mut Value) -> Result<(), String> {
        if let Value::String(text) = value {
            *text = self.text(text, str::to_owned)?;
        }
        Ok(())
    }

    fn fill_number(&self, field: &str, value: &mut Value) -> Result<(), String> {
        if let Value::String(text) = value {
            let filled = self.text(text, str::to_owned)?;
            let wrong = |_| format!("`{field}` is {filled:?}: use a whole number");
            *value = filled.parse::<i64>().map_err(wrong)?.into();
        }
        Ok(())
    }

    /// A string that is only a parameter gets that parameter's type. A number may have a minus sign.
    fn fill_body(&self, value: &mut Value) -> Result<(), String> {
        match value {
            Value::String(text) => {
                let whole = |text: &str| self.0.get(text.strip_prefix("{{")?.strip_suffix("}}")?).cloned();
                let negated = || Some(whole(text.strip_prefix('-')?)?.as_i64()?.checked_neg()?.into());
                *value = whole(text)
                    .or_else(negated)
                    .map_or_else(|| self.text(text, str::to_owned).map(Value::from), Ok)?;
                Ok(())
            }
            Value::Array(all) => all.iter_mut().try_for_each(|one| self.fill_body(one)),
            Value::Object(fields) => fields.values_mut().try_for_each(|one| self.fill_body(one)),
            _ => Ok(()),
        }
    }

    fn text(&self, mut rest: &str, escape: impl Fn(&str) -> String) -> Result<String, String> {
        let mut filled = String::new();
        while let Some((before, after)) = rest.split_once("{{")
            && let Some((name, after)) = after.split_once("}}")
        {
            let value =
                self.0.get(name).ok_or_else(|| format!("`{{{{{name}}}}}` is not in [parameters]: add it"))?;
            filled.push_str(before);
            filled.push_str(&escape(&value.as_str().map_or_else(|| value.to_string(), str::to_owned)));
            rest = after;
        }
        Ok(filled + rest)
    }
}
