//! Requests of `synod undo`, below `/v1/undo`.

use crate::Text;
use serde::{Deserialize, Serialize};

/// The earlier states that a cluster still has. Times are in milliseconds since 1970.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct HistoryReach {
    /// Random id of the cluster, in hexadecimal.
    pub cluster: String,
    /// Time of the member's clock.
    pub now_ms: u64,
    /// Earliest time at which linearizable and sequential keyspaces can be read. 0 if nothing has expired.
    pub keyspaces_ms: u64,
    /// Earliest time at which etcd's keys can be read. Absent if no revision has a time.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub store_ms: Option<u64>,
    /// Last revision of etcd's keys before `at`. Absent if the history does not reach that far.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub revision: Option<String>,
}

/// Request to compare saved keys or nodes with the current ones.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct UndoComparison {
    /// Name of the causal or eventual keyspace, if the keys are from one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub keyspace: Option<String>,
    /// The keys or nodes in this release's binary format, as base64.
    pub items: String,
}

/// Result of a comparison.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct UndoCompared {
    /// The result for each item in this release's binary format, as base64.
    pub found: String,
}

/// Request to find the keys of a linearizable or sequential keyspace that were created after a version.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct UndoCreations {
    /// Name of the keyspace.
    pub keyspace: String,
    /// The version.
    pub since: String,
    /// The keys to look for, at most 512.
    pub keys: Vec<Text>,
}

/// The keys that were created.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct UndoCreated {
    /// For each key of the request, true if it was created after the version.
    pub created: Vec<bool>,
}

/// Request to write saved keys or nodes.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct UndoStep {
    /// Name of the causal or eventual keyspace, if the keys are from one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub keyspace: Option<String>,
    /// Random id of the run.
    pub run: u64,
    /// Number of the step within its run.
    pub number: u64,
    /// Time before the first comparison of the run, in milliseconds since 1970.
    pub compared_ms: u64,
    /// The items with the results of their comparisons, in this release's binary format, as base64.
    pub changes: String,
}

/// Result of a step.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct UndoWritten {
    /// Number of the items that were written. The others have changed since their comparison.
    pub written: u64,
}
