//! Request and response bodies of Synod's HTTP API, shared by the server, the client and the command line.
//!
//! The doc comments here become the descriptions in the OpenAPI document at `/openapi.json`.
//!
//! Requests refuse unknown fields, because a misspelled condition must not be ignored. Responses accept them,
//! so that a newer server can add some. Ids and versions that need all 64 bits are strings, because many JSON
//! parsers store numbers as floating point.
//!
//! Members of two releases exchange reports during an upgrade, so those also accept missing fields. Their
//! schemas do not say so (`schemars(!default)`), because a member always sends all fields of its own release.

#[macro_use]
mod names;

pub mod activity;
pub mod diagnosis;
pub mod error;
pub mod groups;
pub mod keyspaces;
pub mod lease;
pub mod locks;
pub mod monitoring;
mod numbers;
mod order_request;
pub mod orders;
pub mod participants;
pub mod recovery;
pub mod sagas;
pub mod store;
mod text;
pub mod transactions;
pub mod undo;
pub mod units;
pub mod zookeeper;

pub use names::UnknownName;
pub use numbers::{RoundedNumber, check_numbers, count_json_values};
pub use text::Text;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::Value;
use std::collections::BTreeMap;

/// Names of the API's headers.
pub mod header {
    /// Consistency level of a request, as an alternative to the query parameter.
    pub const CONSISTENCY: &str = "synod-consistency";
    /// Key that makes a change safe to retry.
    pub const IDEMPOTENCY_KEY: &str = "idempotency-key";
    /// Name or id of the member that executes a request, or `leader`.
    pub const MEMBER: &str = "synod-member";
    /// Sequencer of the lock on which a change depends.
    pub const SEQUENCER: &str = "synod-sequencer";
    /// Session token, in requests and responses.
    pub const SESSION: &str = "synod-session";
    /// W3C Trace Context, which is forwarded to services.
    pub const TRACEPARENT: &str = "traceparent";
}

/// Converts a body to JSON.
///
/// # Panics
/// If `body` has a map whose keys are not strings. No type of this crate has one.
pub fn to_json(body: &impl Serialize) -> Value {
    serde_json::to_value(body).expect("all keys are strings")
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// Deserializes a list without the items that only a later release knows.
fn known_items<'de, T: DeserializeOwned, D: Deserializer<'de>>(list: D) -> Result<Vec<T>, D::Error> {
    Ok(Vec::<Value>::deserialize(list)?
        .into_iter()
        .filter_map(|it| serde_json::from_value(it).ok())
        .collect())
}

/// Deserializes the remaining fields of an object, as far as they are numbers.
fn numeric_fields<'de, D: Deserializer<'de>>(fields: D) -> Result<BTreeMap<String, u64>, D::Error> {
    let fields = BTreeMap::<String, Value>::deserialize(fields)?;
    Ok(fields.into_iter().filter_map(|(name, value)| Some((name, value.as_u64()?))).collect())
}

/// Deserializes a field in which `null` means something else than its absence.
fn present<'de, T: Deserialize<'de>, D: Deserializer<'de>>(field: D) -> Result<Option<T>, D::Error> {
    T::deserialize(field).map(Some)
}
