//! Listings of the etcd store, below `/v1/store`.

use crate::Text;
use serde::{Deserialize, Serialize};

/// A page of the keys and folders below a prefix.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct StoreKeyPage {
    /// Keys that are in no folder.
    pub keys: Vec<StoreKey>,
    /// Longer prefixes, up to the next slash.
    pub folders: Vec<Text>,
    /// True if more may follow, even after an empty page.
    pub more: bool,
    /// Value of `after` for the next page.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
}

/// A key of the etcd store, without its value.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct StoreKey {
    /// The key.
    pub key: Text,
    /// Size of its value.
    pub value_bytes: usize,
    /// Number of writes since its creation.
    pub version: i64,
    /// Revision of its last change.
    pub mod_revision: String,
    /// Id of its lease, or 0.
    pub lease: String,
}

/// A page of the sizes below a prefix. A folder can continue on the next page.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct SizePage {
    /// Size of each folder.
    pub folders: Vec<FolderSize>,
    /// Size of the keys that are in no folder.
    pub direct: Size,
    /// True if more may follow, even after an empty page.
    pub more: bool,
    /// Value of `after` for the next page.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
}

/// Size of a folder.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct FolderSize {
    /// Prefix of its keys.
    pub prefix: Text,
    /// The size.
    #[serde(flatten)]
    pub size: Size,
}

/// Size of several keys.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct Size {
    /// Number of keys.
    pub keys: usize,
    /// Size of the keys and their current values.
    pub bytes: usize,
}

/// A page of leases.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct LeasePage {
    /// The leases.
    pub leases: Vec<Lease>,
    /// True if more may follow, even after an empty page.
    pub more: bool,
    /// Value of `after` for the next page.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
}

/// A lease of the etcd store.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct Lease {
    /// Id of the lease.
    pub id: String,
    /// Granted time to live, in seconds.
    pub ttl: u64,
    /// Its first keys.
    pub keys: Vec<Text>,
    /// True if it has more keys.
    pub more_keys: bool,
}

/// Locks and elections in the etcd store.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct StoreLockList {
    /// The locks and elections.
    pub locks: Vec<StoreLock>,
    /// True if all keys were examined.
    pub complete: bool,
    /// Advice if the list is incomplete.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
}

/// A lock or an election in the etcd store.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct StoreLock {
    /// Prefix of its keys, without the slash.
    pub name: Text,
    /// Its clients. The first one is the holder, if the list is complete.
    pub queue: Vec<QueueEntry>,
}

/// A client that holds a lock or waits for it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct QueueEntry {
    /// The client's key.
    pub key: Text,
    /// Id of its lease.
    pub lease: String,
    /// Revision that determines its position.
    pub create_revision: String,
}
