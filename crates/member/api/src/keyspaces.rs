//! Keyspaces and their keys, below `/v1/keyspaces`.

use crate::Text;
use serde::{Deserialize, Serialize};

/// Name of the linearizable keyspace that every cluster has.
pub const DEFAULT: &str = "default";

names!(
    /// Consistency model of a keyspace, or the level of a request.
    #[derive(Default)]
    pub enum Consistency {
        /// Once a write has completed, every later read sees it.
        #[default]
        Linearizable = "linearizable",
        /// All clients see one order of writes, but reads may be stale.
        Sequential = "sequential",
        /// No client sees an effect before its cause.
        Causal = "causal",
        /// Without new writes, all members converge.
        Eventual = "eventual",
    }
);

names!(
    /// Data type of a key in a causal or eventual keyspace.
    #[derive(Default)]
    pub enum Kind {
        /// One value. The latest write wins.
        #[default]
        Register = "register",
        /// All concurrent values, until a write replaces them.
        Siblings = "siblings",
        /// Sum of the numbers that were added.
        Counter = "counter",
        /// Elements. An insertion wins against a concurrent removal.
        Set = "set",
    }
);

/// Request to create a keyspace.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct CreateKeyspace {
    /// Name of the consistency model, which cannot be changed later.
    #[cfg_attr(feature = "schema", schemars(with = "Consistency"))]
    pub model: String,
}

impl From<Consistency> for CreateKeyspace {
    fn from(model: Consistency) -> CreateKeyspace {
        CreateKeyspace { model: model.to_string() }
    }
}

/// Named keys with one consistency model.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct Keyspace {
    /// Name of the keyspace.
    pub name: String,
    /// Id, which is never reused for another keyspace.
    pub id: u64,
    /// Consistency model.
    pub model: Consistency,
    /// Levels that requests may ask for: the model and all weaker ones.
    pub levels: Vec<Consistency>,
    /// Members that replicate the keyspace. Only in the response about one keyspace.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub members: Vec<String>,
}

/// All keyspaces.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct KeyspaceList {
    /// The keyspaces, sorted by name.
    pub keyspaces: Vec<Keyspace>,
}

/// A write to one key.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct Write {
    /// The key. Required in a batch, and not allowed elsewhere.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<Text>,
    /// Name of the key's data type. The default is `register`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "schema", schemars(with = "Option<Kind>"))]
    pub kind: Option<String>,
    /// New value of a register or sibling. Null deletes it.
    #[serde(default, deserialize_with = "crate::present", skip_serializing_if = "Option::is_none")]
    pub value: Option<Option<Text>>,
    /// Siblings to replace: the field `context` of an earlier read.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub context: Option<String>,
    /// Condition on the old value. Only for linearizable and sequential keyspaces.
    #[serde(rename = "if", skip_serializing_if = "Option::is_none")]
    pub condition: Option<Condition>,
    /// Field `version` of an earlier read. The key is written only if nobody has written it since then. Only
    /// for linearizable and sequential keyspaces.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unchanged_since: Option<String>,
    /// Time after which the key is deleted, unless it is written again. Without it, the key stays. Only for
    /// linearizable and sequential keyspaces.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ttl_ms: Option<u64>,
    /// Number to add to a counter.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub add: Option<i64>,
    /// Elements to insert into a set.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub insert: Option<Vec<Text>>,
    /// Elements to remove from a set.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub remove: Option<Vec<Text>>,
}

impl Write {
    /// Creates a write that sets a register.
    pub fn put(value: impl Into<Text>) -> Write {
        Write { value: Some(Some(value.into())), ..Write::default() }
    }

    /// Creates a write that deletes a register.
    pub fn delete() -> Write {
        Write { value: Some(None), ..Write::default() }
    }

    /// Creates a write for a data type. The caller sets the fields of that type.
    pub fn of_kind(kind: Kind) -> Write {
        Write { kind: Some(kind.to_string()), ..Write::default() }
    }
}

/// Condition of a write.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct Condition {
    /// Expected value, or null if the key must not exist.
    #[serde(deserialize_with = "Option::deserialize")]
    pub value: Option<Text>,
}

/// Writes that take effect together.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct Batch {
    /// At least one write, and at most `txn-ops-max`.
    pub writes: Vec<Write>,
}

/// Confirmation that writes are as durable as the keyspace's model requires.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct Written {
    /// Number of written keys.
    pub written: usize,
    /// Version of all linearizable and sequential keyspaces.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub version: Option<String>,
    /// Session token for the next request.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub session: Option<String>,
}

/// A key with its content.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct Entry {
    /// The key.
    pub key: Text,
    /// Data type. Only in causal and eventual keyspaces.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub kind: Option<Kind>,
    /// Value of a register or a counter. Null if the register does not exist.
    #[serde(default, deserialize_with = "crate::present", skip_serializing_if = "Option::is_none")]
    pub value: Option<Option<Scalar>>,
    /// Time to live that the last write has set, if any. It counts from that write.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ttl_ms: Option<u64>,
    /// Concurrent values that no later write has replaced.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub values: Option<Vec<Text>>,
    /// Identifies the siblings. Send it with the write that replaces them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub context: Option<String>,
    /// Elements of a set.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub elements: Option<Vec<Text>>,
}

impl Entry {
    /// Returns the value of a register, if it exists.
    pub fn text(&self) -> Option<&Text> {
        if let Some(Some(Scalar::Text(text))) = &self.value { Some(text) } else { None }
    }
}

/// Content of a register or a counter.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(untagged)]
pub enum Scalar {
    /// Value of a register.
    Text(Text),
    /// Sum of a counter.
    Number(i64),
}

/// Result of reading one key.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct KeyRead {
    /// The key and its content.
    #[serde(flatten)]
    pub entry: Entry,
    /// Consistency level of the response.
    pub consistency: Consistency,
    /// Version of all linearizable and sequential keyspaces.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub version: Option<String>,
    /// Session token for the next request.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub session: Option<String>,
}

/// A page of keys with their content.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct KeyPage {
    /// The keys in byte order, grouped by kind.
    pub keys: Vec<Entry>,
    /// True if there are more keys.
    pub more: bool,
    /// Value of `after` for the next page.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
    /// Consistency level of the response.
    pub consistency: Consistency,
    /// Version of all linearizable and sequential keyspaces.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub version: Option<String>,
    /// Session token for the next request.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub session: Option<String>,
}

/// A page of the changes to the keys with a prefix.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct KeyChanges {
    /// True if the client must first forget all keys, because a complete list begins.
    pub reset: bool,
    /// Keys that may have changed, in byte order. A deleted one has the value null.
    pub keys: Vec<Entry>,
    /// True if more pages follow. Otherwise the client's copy is now a snapshot of the keys.
    pub more: bool,
    /// Value of `after` for the next request.
    pub next: String,
    /// Session token for the next request.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub session: Option<String>,
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{from_value, json};

    #[test]
    fn a_missing_value_is_not_taken_for_null() {
        assert_eq!(from_value::<Write>(json!({"value": null})).ok(), Some(Write::delete()));
        assert_eq!(from_value::<Write>(json!({})).ok(), Some(Write::default()));
        assert!(from_value::<Write>(json!({"value": "a", "if": {}})).is_err());
    }

    #[test]
    fn escapes_never_make_a_large_value_more_than_twice_as_long() {
        assert_eq!(crate::to_json(&Text::from("\0\0")), json!("\0\0"));
        assert!(crate::to_json(&Text::from("я\n".repeat(9_000))).is_string());
        assert!(crate::to_json(&Text::from(vec![0; 9_000])).get("base64").is_some());
    }

    #[test]
    fn binary_values_are_base64() {
        let encoded = json!({"value": {"base64": "/w=="}});
        assert_eq!(crate::to_json(&Write::put(vec![0xff])), encoded);
        assert_eq!(from_value::<Write>(encoded).ok(), Some(Write::put(vec![0xff])));
        for wrong in [json!(1), json!({"base64": "?"}), json!({"base64": "", "more": 1}), json!([""])] {
            assert!(from_value::<Text>(wrong.clone()).is_err(), "{wrong}");
        }
    }
}
