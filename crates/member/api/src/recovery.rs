//! The recovery of a group that has lost its majority, below `/v1/recovery`.

use crate::groups::Span;
use crate::transactions::Decision;
use serde::{Deserialize, Serialize};

names!(
    /// Progress of a group's recovery.
    pub enum RecoveryState {
        /// The group was never recovered.
        None = "none",
        /// It serves no clients until all other groups have responded.
        Reconciling = "reconciling",
        /// It serves again.
        Recovered = "recovered",
        /// The group was recovered without this member, which serves no clients any more.
        Fenced = "fenced",
    }
);

/// The last recovery of a member's group.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct Recovery {
    /// Number of the group.
    pub group: u64,
    /// Progress of the recovery.
    pub state: RecoveryState,
    /// Obstacles while the group is reconciling.
    pub waits_for: Vec<String>,
    /// The possible losses, once one of several groups is recovered.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub report: Option<RecoveryReport>,
    /// Transactions with databases, services or other clusters that wait for an operator's decision.
    pub orphans: Vec<OrphanedTransaction>,
}

/// A transaction with another system, whose outcome a recovery may have lost.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct OrphanedTransaction {
    /// Id of the transaction.
    pub transaction: String,
    /// Names of the participants that have asked for its outcome.
    pub participants: Vec<String>,
    /// Some of the keys that it would write in this group.
    pub keys: Vec<AffectedKey>,
}

/// The possible losses of a recovery.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct RecoveryReport {
    /// Version after which writes to `ranges` may be lost.
    pub intact_until: String,
    /// Version at which the group has continued.
    pub resumed_at: String,
    /// Ranges of the group at that version.
    pub ranges: Vec<Span>,
    /// Ranges that have moved to the group in its lost history. Any of their keys may be missing or outdated.
    pub incomplete_ranges: Vec<Span>,
    /// Transactions that were open, or may be half applied.
    pub transactions: Vec<AffectedTransaction>,
    /// False if other transactions may be half applied too.
    pub exhaustive: bool,
}

/// A transaction that a recovery affects.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct AffectedTransaction {
    /// Id of the transaction.
    pub transaction: String,
    /// Its outcome. Without one, it keeps its locks until an operator decides.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub decision: Option<Decision>,
    /// True if all participants have their work. Otherwise a commit is, or may be, half applied.
    pub whole: bool,
    /// Some of the keys in the work that was not lost.
    pub keys: Vec<AffectedKey>,
}

/// A key that an affected transaction writes.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct AffectedKey {
    /// Name of the keyspace.
    pub keyspace: String,
    /// The key, cut off after 96 bytes.
    pub key: String,
}

/// Request to decide a transaction whose outcome a recovery has lost.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct DecideTransaction {
    /// Id of the transaction.
    pub transaction: String,
    /// The decision, which is final.
    pub decision: Decision,
}
