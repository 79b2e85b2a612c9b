//! Locks, claims and sequencers, below `/v1/locks` and `/v1/sequencers`.

use crate::Text;
use serde::{Deserialize, Serialize};

names!(
    /// Mode in which a lock is held.
    #[derive(Default)]
    pub enum LockMode {
        /// One holder.
        #[default]
        Exclusive = "exclusive",
        /// Any number of holders.
        Shared = "shared",
    }
);

/// Request for a lock.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct ClaimRequest {
    /// Requested mode.
    #[serde(default)]
    pub mode: LockMode,
    /// Time after which the claim expires unless it is renewed. The default is 10 s.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ttl_ms: Option<u64>,
    /// Time for which nobody gets the lock after this holder has failed, at most 60 s.
    #[serde(default)]
    pub lock_delay_ms: u64,
    /// Description of the client, for operators.
    #[serde(default)]
    pub label: String,
    /// Data for those who read the lock, such as the address of an elected leader. At most 4 KiB.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub value: Option<Text>,
    /// True to wait in the queue if the lock is not available.
    #[serde(default)]
    pub queue: bool,
}

/// A client's claim on a lock.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct Claim {
    /// Id of the claim.
    #[serde(rename = "claim")]
    pub id: String,
    /// Requested mode.
    pub mode: LockMode,
    /// Description of the client.
    pub label: String,
    /// Data for those who read the lock.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub value: Option<Text>,
    /// Time to live.
    pub ttl_ms: u64,
    /// Time for which nobody gets the lock after this holder has failed.
    pub lock_delay_ms: u64,
}

names!(
    /// State of a claim.
    pub enum ClaimState {
        /// It holds the lock.
        Held = "held",
        /// It waits in the queue.
        Waiting = "waiting",
    }
);

/// A claim with its state and its remaining time.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct ClaimStatus {
    /// The claim.
    #[serde(flatten)]
    pub claim: Claim,
    /// State of the claim.
    pub state: ClaimState,
    /// Time until it expires, counted from the moment at which the request was sent.
    pub remaining_ms: u64,
    /// Proof that it holds the lock.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sequencer: Option<String>,
    /// Fencing token of a holder.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub generation: Option<String>,
}

/// Confirmation that a claim has ended.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct Released {
    /// Id of the claim.
    pub released: String,
}

names!(
    /// State of a lock.
    pub enum LockState {
        /// Nobody holds it.
        Free = "free",
        /// It has holders.
        Held = "held",
        /// A holder has failed, and its lock-delay has not ended.
        LockDelay = "lock-delay",
    }
);

/// A lock with its holders and a page of its queue.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct Lock {
    /// Name of the lock.
    pub lock: String,
    /// State of the lock.
    pub state: LockState,
    /// Opaque text that changes with the state and the holders. Send it as `since` to wait for that.
    pub version: String,
    /// Mode, unless the lock is free.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mode: Option<LockMode>,
    /// Fencing token, unless the lock is free.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub generation: Option<String>,
    /// Claims that hold the lock.
    pub holders: Vec<Claim>,
    /// Claims in the queue, in order.
    pub waiting: Vec<Claim>,
    /// True if more claims wait.
    pub more: bool,
    /// Value of `after` that shows them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
}

/// A page of the locks that are not free.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct LockPage {
    /// The locks, sorted by name.
    pub locks: Vec<Lock>,
    /// True if more may follow.
    pub more: bool,
    /// Value of `after` for the next page.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
}

/// A sequencer whose claim still holds its lock.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct ValidSequencer {
    /// Name of the lock.
    pub lock: String,
    /// Mode in which it is held.
    pub mode: LockMode,
    /// Fencing token.
    pub generation: String,
}
