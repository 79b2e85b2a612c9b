//! Orders, below `/v1/orders`.
//!
//! An order is a transaction or a saga that takes effect at most once, however often it is requested and
//! whatever work those requests contain. The cluster finds it by its user and its id.

use crate::transactions::TransactionOutcome;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The order that a transaction or a saga executes. If it exists, the response is that of its first request.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct OrderRequest {
    /// Id of the order, 1 to 255 bytes long. Each user has their own ids.
    pub id: String,
    /// The order's arguments or their digest, at most 255 bytes. An existing order must have the same ones.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub fingerprint: String,
    /// Result to store if the transaction commits, at most 64 KiB. Not for sagas.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub result: Option<Value>,
    /// Time for which the order is kept after its end. The default and the minimum is 30 days.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub retention_ms: Option<u64>,
}

/// An order that has committed, was refused by a participant, or has started its saga.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct Order {
    /// Id of the order.
    pub id: String,
    /// Fingerprint of its first request. Empty if that had none.
    pub fingerprint: String,
    /// Outcome and result, if it is a transaction.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub transaction: Option<TransactionOutcome>,
    /// Id of its saga, if it is one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub saga: Option<String>,
}
