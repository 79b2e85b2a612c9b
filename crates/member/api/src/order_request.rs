//! The order in a request, which transactions and sagas share.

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
    /// For a saga, the default is a digest of what its steps do.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub fingerprint: String,
    /// Result to store if the transaction commits, at most 64 KiB. Not for sagas.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub result: Option<Value>,
    /// Time for which the order is kept after its end. The default is 30 days, and the minimum one minute.
    /// A later retry runs the work again.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub retention_ms: Option<u64>,
}
