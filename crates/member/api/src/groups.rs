//! Groups and ranges, below `/v1/groups`, `/v1/ranges` and `/v1/balancer`.

use serde::{Deserialize, Serialize};

/// Request to add a waiting cluster as a group.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct AddGroup {
    /// Client URLs of its members.
    pub members: Vec<String>,
    /// Most that any member's clock differs from true time. Required for the second group.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub clock_error_max_us: Option<u64>,
    /// Content of the members' `group-secret-file`. Required unless the group was added before.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub secret: Option<String>,
}

/// Omits the secret.
impl std::fmt::Debug for AddGroup {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("AddGroup").field("members", &self.members).finish_non_exhaustive()
    }
}

/// Confirmation that a group was added.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct GroupAdded {
    /// Number of the group.
    pub group: u64,
}

names!(
    /// A change of a range.
    pub enum RangeAction {
        /// Lets a range begin at the key.
        Split = "split",
        /// Joins the range that begins at the key with the one before it.
        Merge = "merge",
        /// Moves the range that contains the key to another group, in the background.
        Move = "move",
    }
);

/// Request to split, merge or move a range.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct ChangeRange {
    /// The change.
    pub action: RangeAction,
    /// Name of a linearizable keyspace.
    pub keyspace: String,
    /// Key that selects the range. It need not exist.
    pub key: String,
    /// Target group of a move.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub to: Option<u64>,
}

/// Request to turn automatic splits and moves on or off.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct SetBalancer {
    /// True to turn them on.
    pub on: bool,
}

/// Groups and ranges of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct Layout {
    /// The groups.
    pub groups: Vec<Group>,
    /// Ranges of all linearizable keyspaces.
    pub ranges: Vec<Range>,
    /// The move in progress.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub moving: Option<Move>,
    /// True if ranges are split and moved automatically. Only with several groups.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub balancer: Option<bool>,
    /// Most that any member's clock differs from true time. Only with several groups.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub clock_error_max_us: Option<u64>,
}

names!(
    /// State of a group.
    #[derive(Default)]
    pub enum GroupState {
        /// It accepts ranges.
        #[default]
        Active = "active",
        /// It is removed when its ranges have moved away.
        Draining = "draining",
    }
);

names!(
    /// Reason why a group cannot serve all requests.
    pub enum GroupProblem {
        /// It has not reported recently.
        Unreachable = "unreachable",
        /// Its leader's clock is not confirmed.
        WrongClock = "wrong-clock",
        /// It is out of space.
        Full = "full",
        /// Its log needs more than a second for an entry.
        Slow = "slow",
    }
);

/// Members with one log.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct Group {
    /// Number of the group.
    pub id: u64,
    /// State of the group.
    pub state: GroupState,
    /// Client URLs of its members.
    pub endpoints: Vec<String>,
    /// Number of its ranges.
    pub ranges: usize,
    /// Size of its keys and values, once it is measured.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bytes: Option<u64>,
    /// Operations per second, once they are measured.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub load: Option<u64>,
    /// Its problem, if it has one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub problem: Option<GroupProblem>,
    /// Obstacle to its removal, with advice.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub waits_for: Option<String>,
}

/// Consecutive keys of a keyspace.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct Span {
    /// Name of the keyspace.
    pub keyspace: String,
    /// First key.
    pub start: String,
    /// First key after the range, unless it is the last range.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub end: Option<String>,
}

impl Span {
    /// True if the span contains this key.
    pub fn contains(&self, keyspace: &str, key: &str) -> bool {
        self.keyspace == keyspace
            && self.start.as_str() <= key
            && self.end.as_deref().is_none_or(|end| key < end)
    }
}

/// Keys that one group owns.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct Range {
    /// The keys.
    #[serde(flatten)]
    pub span: Span,
    /// The owner.
    pub group: u64,
    /// Size of its keys and values, once it is measured.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bytes: Option<u64>,
    /// Operations per second, once they are measured.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub load: Option<u64>,
}

/// A range on its way to another group.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct Move {
    /// The keys.
    #[serde(flatten)]
    pub span: Span,
    /// Source group.
    pub from: u64,
    /// Target group.
    pub to: u64,
    /// Size of the data that has arrived.
    pub copied_bytes: u64,
    /// The thing that the move waits for, with advice.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub waits_for: Option<String>,
}
