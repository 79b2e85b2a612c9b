//! Orders, below `/v1/orders`.
//!
//! An order is a transaction or a saga that takes effect at most once, however often it is requested and
//! whatever work those requests contain. The cluster finds it by its user and its id.

pub use crate::transactions::OrderRequest;

use crate::transactions::TransactionOutcome;
use serde::{Deserialize, Serialize};

/// An order that has committed, was refused by a participant, or has started its saga.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct Order {
    /// Id of the order.
    pub id: String,
    /// Fingerprint of its first request. Empty for a transaction without one.
    pub fingerprint: String,
    /// Outcome and result, if it is a transaction.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub transaction: Option<TransactionOutcome>,
    /// Id of its saga, if it is one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub saga: Option<String>,
}
