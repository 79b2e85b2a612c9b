//! Transactions, below `/v1/transactions`.

use crate::Text;
use crate::error::ErrorCode;
use crate::sagas::SagaRequest;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::BTreeMap;

pub use crate::order_request::OrderRequest;

/// Work that takes effect at all of its participants, or at none.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct TransactionRequest {
    /// Work of each participant.
    pub branches: Vec<Branch>,
    /// Commit protocol.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub route: RouteChoice,
    /// Time after which it aborts. The default is 5 s. It is shortened to `http-api.timeout-max`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub timeout_ms: Option<u64>,
    /// Version to read, for a transaction that only reads keyspaces of this cluster.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub at: Option<String>,
    /// The order that this transaction executes. `branches` may then be empty.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub order: Option<OrderRequest>,
    /// A saga that starts if and only if the transaction commits. It has no `order` of its own. `branches`
    /// may then be empty.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub saga: Option<SagaRequest>,
}

/// The work of one participant.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct Branch {
    /// A linearizable or sequential keyspace, or a registered participant.
    pub participant: String,
    /// An `Operation` for a keyspace, a `Statement` for a database, or any JSON for a service.
    pub work: Vec<Value>,
}

impl Branch {
    /// Creates a branch from operations, statements or JSON.
    pub fn new(participant: impl Into<String>, work: impl IntoIterator<Item = impl Into<Value>>) -> Branch {
        Branch { participant: participant.into(), work: work.into_iter().map(Into::into).collect() }
    }
}

/// An operation on one key of a keyspace, or on the keys with a prefix.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case", rename_all_fields = "kebab-case", deny_unknown_fields)]
pub enum Operation {
    /// Reads a key.
    Get {
        /// The key.
        key: String,
    },
    /// Writes a key.
    Put {
        /// The key.
        key: String,
        /// New value.
        value: Text,
        /// Time after which the key is deleted, unless it is written again. Without it, the key stays.
        #[serde(skip_serializing_if = "Option::is_none")]
        ttl_ms: Option<u64>,
    },
    /// Deletes a key.
    Delete {
        /// The key.
        key: String,
    },
    /// Aborts unless a key has a value.
    Expect {
        /// The key.
        key: String,
        /// Expected value, or null if the key must not exist.
        value: Option<Text>,
    },
    /// Adds to a value, which must be a decimal integer.
    Add {
        /// The key.
        key: String,
        /// Number to add.
        by: i64,
        /// Minimum result. If it would be less, the transaction aborts.
        #[serde(skip_serializing_if = "Option::is_none")]
        at_least: Option<u64>,
    },
    /// Reads the keys with a prefix.
    Scan {
        /// Beginning of the keys.
        #[serde(default)]
        prefix: String,
        /// Last key of the previous page.
        #[serde(skip_serializing_if = "Option::is_none")]
        after: Option<String>,
        /// Maximum number of keys: 1,000 by default, and at most 10,000.
        #[serde(skip_serializing_if = "Option::is_none")]
        limit: Option<u64>,
    },
    /// Aborts if a key, or any key with a prefix, has changed since an earlier read.
    Unchanged {
        /// The key, unless there is a prefix.
        #[serde(skip_serializing_if = "Option::is_none")]
        key: Option<String>,
        /// Beginning of the keys, unless there is a key.
        #[serde(skip_serializing_if = "Option::is_none")]
        prefix: Option<String>,
        /// With a prefix: only the keys after this one count.
        #[serde(skip_serializing_if = "Option::is_none")]
        after: Option<String>,
        /// With a prefix: only the keys up to this one count. It is the last key that a scan has read.
        #[serde(skip_serializing_if = "Option::is_none")]
        last: Option<String>,
        /// Field `version` of the earlier response.
        since: String,
    },
}

impl From<Operation> for Value {
    fn from(operation: Operation) -> Value {
        crate::to_json(&operation)
    }
}

/// An SQL statement for a database.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct Statement {
    /// The statement, with `$1`, `$2` and so on for its parameters.
    pub sql: String,
    /// Values of the parameters.
    #[serde(default)]
    pub parameters: Vec<Value>,
    /// Number of rows that it must change. Otherwise the transaction aborts.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rows: Option<u64>,
}

impl From<Statement> for Value {
    fn from(statement: Statement) -> Value {
        crate::to_json(&statement)
    }
}

names!(
    /// Commit protocol that a client asks for.
    #[derive(Default)]
    pub enum RouteChoice {
        /// One log entry if possible, otherwise two-phase commit.
        #[default]
        Auto = "auto",
        /// One log entry, or a refusal.
        OneEntry = "one-entry",
        /// Two-phase commit.
        TwoPhase = "two-phase",
    }
);

names!(
    /// Commit protocol that a transaction has used.
    pub enum Route {
        /// One log entry.
        OneEntry = "one-entry",
        /// Two-phase commit.
        TwoPhase = "two-phase",
        /// None, because it only read a snapshot.
        Snapshot = "snapshot",
    }
);

names!(
    /// Decision on a transaction.
    pub enum Decision {
        /// All operations take effect.
        Commit = "commit",
        /// No operation takes effect.
        Abort = "abort",
    }
);

/// A transaction that has committed or aborted.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct TransactionOutcome {
    /// Id of the transaction.
    pub transaction: String,
    /// The decision.
    pub decision: Decision,
    /// Commit protocol that was used.
    pub route: Route,
    /// Data read at each participant, in the order of the operations. Null for a missing key.
    #[serde(default)]
    pub answers: BTreeMap<String, Vec<Option<Found>>>,
    /// Result of each database and service: the rows of each statement, or the response to its prepare.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub results: BTreeMap<String, Value>,
    /// Id of the saga that has started with the commit.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub saga: Option<String>,
    /// Version that was read or written. Two-phase commit has one only with several groups.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub version: Option<String>,
    /// Reason for the abort, for people.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub why: Option<String>,
    /// Reason for the abort, for programs.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub code: Option<ErrorCode>,
    /// True if a new attempt can succeed after this abort. Repeat the reads on which the request was based,
    /// and use a new Idempotency-Key.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub retry: Option<bool>,
    /// Participants that had not acknowledged the commit after a short wait. They will apply it, but their
    /// readers may not see it yet.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub unacknowledged: Vec<String>,
    /// After the commit of an order: the stored result, which may be that of an earlier request.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub result: Option<Value>,
}

/// Result of an operation that reads.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(untagged)]
pub enum Found {
    /// Value of a key.
    Value(Text),
    /// Result of a scan.
    Scan(ScanPage),
}

/// Keys that a scan has read.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct ScanPage {
    /// The keys, in order.
    pub keys: Vec<Pair>,
    /// True if the scan's limit has left keys out.
    pub more: bool,
    /// Value of `after` for the scan that continues.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
}

/// A key with its value.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct Pair {
    /// The key.
    pub key: String,
    /// Its value.
    pub value: Text,
}

/// Transactions that are open or were resolved manually.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct TransactionList {
    /// The transactions, sorted by id.
    pub transactions: Vec<Transaction>,
    /// Databases whose transactions in doubt could not be queried.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub not_asked: Vec<UnreachableParticipant>,
}

/// A database that could not be queried.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct UnreachableParticipant {
    /// Name of the database.
    pub participant: String,
    /// The reason.
    pub why: String,
}

/// A transaction that is open or was resolved manually.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct Transaction {
    /// Id of the transaction.
    pub id: String,
    /// Phase of the coordinator if it is in this cluster, otherwise the state of the branches.
    pub state: TransactionState,
    /// Role of this cluster.
    pub role: TransactionRole,
    /// Participants, as far as they are known here.
    pub participants: Vec<String>,
    /// Processes whose responses are missing.
    pub waits_for: Vec<String>,
    /// Endpoints of the coordinator, if it is in another cluster and they are known.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub coordinator_at: Vec<String>,
    /// Locks that it holds.
    pub locks: Vec<KeyLock>,
    /// Time since this member learned of the transaction, or since a database prepared it.
    pub age_ms: u64,
    /// True if a participant is prepared and the decision is not known here.
    pub in_doubt: bool,
    /// True if the outcome at a participant contradicts the coordinator's decision.
    pub damage: bool,
    /// State at each participant, as far as it is known.
    pub branches: Vec<BranchStatus>,
}

names!(
    /// State of a listed transaction.
    pub enum TransactionState {
        /// The participants execute their work.
        Open = "open",
        /// The coordinator waits for votes.
        Preparing = "preparing",
        /// The only participant decides, in one phase.
        Alone = "alone",
        /// The coordinator waits for acknowledgements of the commit.
        Committing = "committing",
        /// A participant has voted yes, and waits for the decision.
        Prepared = "prepared",
        /// Resolved manually, and not yet confirmed by the coordinator.
        Heuristic = "heuristic",
        /// The outcome at a participant contradicts the coordinator's decision.
        Damaged = "damaged",
    }
);

names!(
    /// Role of a cluster in a transaction.
    pub enum TransactionRole {
        /// It decides.
        Coordinator = "coordinator",
        /// Another cluster decides.
        Participant = "participant",
    }
);

/// A lock of a transaction.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct KeyLock {
    /// Participant that has the key.
    pub participant: String,
    /// The key. For a database it is the table, because a database does not list its locked rows.
    pub key: String,
}

/// State of a transaction at one participant.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct BranchStatus {
    /// Name of the participant.
    pub participant: String,
    /// State of the branch.
    pub state: BranchState,
    /// Time since the branch was prepared, as far as this member knows.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub age_ms: Option<u64>,
    /// Outcome at this participant.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub here: Option<BranchOutcome>,
    /// The coordinator's decision, if the outcome contradicts it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub decided: Option<Decision>,
}

names!(
    /// State of a branch.
    pub enum BranchState {
        /// It waits for the decision.
        Prepared = "prepared",
        /// Resolved manually, and not yet confirmed by the coordinator.
        Heuristic = "heuristic",
        /// Its outcome contradicts the coordinator's decision.
        Damaged = "damaged",
    }
);

names!(
    /// Outcome of a branch.
    pub enum BranchOutcome {
        /// It has committed.
        Commit = "commit",
        /// It has aborted.
        Abort = "abort",
        /// The database has neither the prepared transaction nor a mark of its commit.
        Lost = "lost",
    }
);

names!(
    /// Heuristic decision of an operator.
    pub enum Resolution {
        /// Commits the branch.
        Commit = "commit",
        /// Aborts the branch.
        Abort = "abort",
        /// Ends the wait for a lost participant's acknowledgement of a commit.
        Forget = "forget",
    }
);

/// Request to resolve a transaction in doubt manually.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct ResolveTransaction {
    /// Participant at which it is resolved.
    pub participant: String,
    /// The heuristic decision.
    pub decision: Resolution,
    /// Confirmation, which must be true.
    #[serde(default)]
    pub i_know_that_this_can_break_atomicity: bool,
}

/// Confirmation of a manual resolution.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct ResolvedTransaction {
    /// Id of the transaction.
    pub transaction: String,
    /// Participant at which it was resolved.
    pub participant: String,
    /// The heuristic decision.
    pub decision: Resolution,
    /// Consequences for the operator.
    pub warning: String,
}
