//! The fields of one line of a history, as JSON. Texts are borrowed from the line if they have no escapes.

use std::borrow::Cow;
use std::fmt;

use serde_core::de::value::{MapAccessDeserializer, SeqAccessDeserializer};
use serde_core::de::{Deserialize, Deserializer, Error, MapAccess, SeqAccess, Visitor};
use serde_json::{Map, Value};

use super::exact;

/// Names of the fields that events have, in the order of [`Name`].
const NAMES: [&str; 12] =
    ["event", "id", "client", "node", "session", "time", "op", "key", "value", "expect", "error", "text"];

/// A field that events of some kind have.
#[derive(Clone, Copy)]
pub(crate) enum Name {
    Event,
    Id,
    Client,
    Node,
    Session,
    Time,
    Op,
    Key,
    Value,
    Expect,
    Error,
    Text,
}

impl Name {
    pub(crate) fn text(self) -> &'static str {
        NAMES[self as usize]
    }

    /// Returns the field with this name. The compiler makes this faster than a search in [`NAMES`].
    pub(super) fn of(text: &str) -> Option<Name> {
        Some(match text {
            "event" => Name::Event,
            "id" => Name::Id,
            "client" => Name::Client,
            "node" => Name::Node,
            "session" => Name::Session,
            "time" => Name::Time,
            "op" => Name::Op,
            "key" => Name::Key,
            "value" => Name::Value,
            "expect" => Name::Expect,
            "error" => Name::Error,
            "text" => Name::Text,
            _ => return None,
        })
    }
}

/// The value of a field.
enum Field<'a> {
    Text(Cow<'a, str>),
    Other(Value),
}

impl Field<'_> {
    fn json(self) -> Value {
        match self {
            Field::Text(text) => Value::String(text.into_owned()),
            Field::Other(value) => value,
        }
    }
}

/// The fields of a JSON object. They take several hundred bytes, so functions get a reference.
#[derive(Default)]
pub(crate) struct Fields<'a> {
    known: [Option<Field<'a>>; NAMES.len()],
    more: Map<String, Value>,
}

impl<'a> Fields<'a> {
    /// Adds the fields of a JSON object.
    pub(crate) fn read(&mut self, text: &'a str) -> Result<(), serde_json::Error> {
        let mut deserializer = serde_json::Deserializer::from_str(text);
        deserializer.deserialize_map(FieldsVisitor(self))?;
        deserializer.end()
    }

    /// Removes a string field. `None` if it is missing or null.
    pub(crate) fn text(&mut self, name: Name) -> Result<Option<Cow<'a, str>>, String> {
        match self.known[name as usize].take() {
            None | Some(Field::Other(Value::Null)) => Ok(None),
            Some(Field::Text(text)) => Ok(Some(text)),
            Some(Field::Other(Value::String(text))) => Ok(Some(text.into())),
            Some(Field::Other(other)) => Err(format!("`{}` is {other}; expected a string", name.text())),
        }
    }

    /// Removes the name of a client, a node, a session or a key. A number stands for its digits.
    pub(crate) fn name(&mut self, name: Name) -> Result<Option<Cow<'a, str>>, String> {
        if let Some(Field::Other(value)) = &mut self.known[name as usize] {
            number_to_name(value);
        }
        self.text(name)
    }

    /// Removes the mark of a final read, and returns true if it is set.
    pub(crate) fn is_final(&mut self) -> Result<bool, String> {
        match self.more.remove("final").or_else(|| self.more.remove("final?")) {
            None | Some(Value::Null) => Ok(false),
            Some(mark) => mark.as_bool().ok_or_else(|| format!("`final` is {mark}; expected true or false")),
        }
    }

    /// Removes a field with an integer from 0 to 2^64 - 1. `None` if it is missing or null.
    pub(crate) fn number(&mut self, name: Name, meaning: &str) -> Result<Option<u64>, String> {
        match self.value(name) {
            None | Some(Value::Null) => Ok(None),
            Some(value) => match value.as_u64() {
                Some(number) => Ok(Some(number)),
                None => Err(format!(
                    "`{}` is {value}; expected {meaning}, from 0 to 18446744073709551615",
                    name.text()
                )),
            },
        }
    }

    /// Removes a field. `None` if it is missing.
    pub(crate) fn value(&mut self, name: Name) -> Option<Value> {
        self.known[name as usize].take().map(Field::json)
    }

    /// Removes all fields that are left.
    pub(crate) fn rest(&mut self) -> Map<String, Value> {
        let mut more = std::mem::take(&mut self.more);
        for (name, field) in NAMES.iter().zip(&mut self.known) {
            if let Some(field) = field.take() {
                more.insert((*name).to_owned(), field.json());
            }
        }
        more
    }
}

/// Replaces a number by its digits, for use as a name.
pub(super) fn number_to_name(value: &mut Value) {
    if value.is_number() {
        exact::normalise(value);
        *value = value.to_string().into();
    }
}

/// Adds fields to existing ones.
struct FieldsVisitor<'f, 'a>(&'f mut Fields<'a>);

impl<'de: 'a, 'a> Visitor<'de> for FieldsVisitor<'_, 'a> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a map")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<(), A::Error> {
        while let Some(TextOf(name)) = map.next_key()? {
            match Name::of(&name) {
                Some(known) => self.0.known[known as usize] = Some(map.next_value()?),
                None => drop(self.0.more.insert(name.into_owned(), map.next_value()?)),
            }
        }
        Ok(())
    }
}

/// A string that is borrowed if possible.
struct TextOf<'a>(Cow<'a, str>);

impl<'de: 'a, 'a> Deserialize<'de> for TextOf<'a> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<TextOf<'a>, D::Error> {
        struct TextVisitor;
        impl<'de> Visitor<'de> for TextVisitor {
            type Value = TextOf<'de>;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a string")
            }

            fn visit_borrowed_str<E: Error>(self, text: &'de str) -> Result<TextOf<'de>, E> {
                Ok(TextOf(Cow::Borrowed(text)))
            }

            fn visit_str<E: Error>(self, text: &str) -> Result<TextOf<'de>, E> {
                Ok(TextOf(Cow::Owned(text.to_owned())))
            }
        }
        deserializer.deserialize_str(TextVisitor)
    }
}

impl<'de: 'a, 'a> Deserialize<'de> for Field<'a> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Field<'a>, D::Error> {
        struct FieldVisitor;
        impl<'de> Visitor<'de> for FieldVisitor {
            type Value = Field<'de>;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("any valid JSON value")
            }

            fn visit_bool<E: Error>(self, value: bool) -> Result<Field<'de>, E> {
                Ok(Field::Other(value.into()))
            }

            fn visit_i64<E: Error>(self, value: i64) -> Result<Field<'de>, E> {
                Ok(Field::Other(value.into()))
            }

            fn visit_u64<E: Error>(self, value: u64) -> Result<Field<'de>, E> {
                Ok(Field::Other(value.into()))
            }

            fn visit_f64<E: Error>(self, value: f64) -> Result<Field<'de>, E> {
                Ok(Field::Other(value.into()))
            }

            fn visit_unit<E: Error>(self) -> Result<Field<'de>, E> {
                Ok(Field::Other(Value::Null))
            }

            fn visit_borrowed_str<E: Error>(self, text: &'de str) -> Result<Field<'de>, E> {
                Ok(Field::Text(Cow::Borrowed(text)))
            }

            fn visit_str<E: Error>(self, text: &str) -> Result<Field<'de>, E> {
                Ok(Field::Text(Cow::Owned(text.to_owned())))
            }

            fn visit_seq<A: SeqAccess<'de>>(self, items: A) -> Result<Field<'de>, A::Error> {
                Value::deserialize(SeqAccessDeserializer::new(items)).map(Field::Other)
            }

            fn visit_map<A: MapAccess<'de>>(self, fields: A) -> Result<Field<'de>, A::Error> {
                Value::deserialize(MapAccessDeserializer::new(fields)).map(Field::Other)
            }
        }
        deserializer.deserialize_any(FieldVisitor)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_known_field_is_found_by_its_name() {
        for text in NAMES {
            assert_eq!(Name::of(text).map(Name::text), Some(text));
        }
        assert!(Name::of("values").is_none());
    }
}
