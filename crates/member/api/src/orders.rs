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

/// Request to remove finished orders before the end of their retention.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct PruneOrders {
    /// Minimum time since the end of an order. Only time in which the cluster was running counts.
    pub older_than_ms: u64,
    /// The only user whose orders are removed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    /// Value of `next` in the previous response.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub after: Option<String>,
    /// Must be true.
    #[serde(default)]
    pub i_know_that_retries_run_again: bool,
}

/// Result of one request to prune orders.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct OrdersPruned {
    /// Number of removed orders.
    pub pruned: u64,
    /// Value of `after` for the next request, unless all orders have been examined.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
}
