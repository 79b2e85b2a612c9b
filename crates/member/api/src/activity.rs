//! The busiest clients and keys, and recent slow requests.

use crate::monitoring::Sample;
use serde::{Deserialize, Serialize};

/// The load on the members of one group, over the last 10 to 20 seconds.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(!default))]
#[serde(rename_all = "kebab-case", default)]
pub struct Top {
    /// The members that have responded.
    pub members: Vec<MemberLoad>,
    /// Names of the other members, whose clients are not included.
    pub missing: Vec<String>,
    /// Work per second for all clients, including those that are not listed.
    pub work: f64,
    /// The clients that cause the most work, busiest first.
    pub clients: Vec<ClientLoad>,
    /// The key prefixes that cause the most work, busiest first.
    pub prefixes: Vec<PrefixLoad>,
    /// A sample of the slow requests of the last five minutes, newest first.
    pub slow: Vec<SlowRequest>,
}

/// The load on a member.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(!default))]
#[serde(rename_all = "kebab-case", default)]
pub struct MemberLoad {
    /// Name of the member.
    pub name: String,
    /// Its latest figures. Null in the first seconds after its start.
    pub sample: Option<Sample>,
}

/// A client, with all of its connections to one API.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(!default))]
#[serde(rename_all = "kebab-case", default)]
pub struct Client {
    /// Name of the user, or empty.
    pub user: String,
    /// IP address, or empty if it is unknown.
    pub address: String,
    /// The API that it uses.
    pub api: Api,
}

names!(
    /// An API for clients.
    #[derive(Default, PartialOrd, Ord)]
    pub enum Api {
        /// etcd's API, as gRPC or JSON.
        Etcd = "etcd",
        /// ZooKeeper's API.
        ZooKeeper = "zookeeper",
        /// Consul's HTTP API.
        Consul = "consul",
        /// Consul's DNS.
        Dns = "dns",
        /// Synod's own HTTP API.
        #[default]
        Http = "http",
    }
);

/// The load from a client.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(!default))]
#[serde(rename_all = "kebab-case", default)]
pub struct ClientLoad {
    /// The client.
    #[serde(flatten)]
    pub client: Client,
    /// Names of the members that serve it.
    pub members: Vec<String>,
    /// Its typical operation.
    pub operation: String,
    /// Key prefix of that operation, or empty.
    pub prefix: String,
    /// Its requests.
    #[serde(flatten)]
    pub rates: Rates,
}

/// The load on the keys with a common prefix.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(!default))]
#[serde(rename_all = "kebab-case", default)]
pub struct PrefixLoad {
    /// The API to which the keys belong.
    pub api: Api,
    /// The prefix. Unprintable bytes are escaped.
    pub prefix: String,
    /// The requests whose first key has the prefix.
    #[serde(flatten)]
    pub rates: Rates,
}

/// Amounts per second.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(!default))]
#[serde(rename_all = "kebab-case", default)]
pub struct Rates {
    /// Reads.
    pub reads: f64,
    /// Writes.
    pub writes: f64,
    /// Requests that were rejected, or could not be served.
    pub failures: f64,
    /// Approximate size of the requests and responses.
    pub bytes: f64,
    /// Estimated time that the members spend on them, in seconds.
    pub work: f64,
}

/// A slow request, with the parts of its duration.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(!default))]
#[serde(rename_all = "kebab-case", default)]
pub struct SlowRequest {
    /// Time since its end.
    pub age_ms: u64,
    /// Name of the member that has served it.
    pub member: String,
    /// Its client.
    #[serde(flatten)]
    pub client: Client,
    /// Its operation.
    pub operation: String,
    /// Beginning of its first key, or empty. Unprintable bytes are escaped.
    pub key: String,
    /// True if it was rejected, could not be served, or was abandoned by its client.
    pub failed: bool,
    /// Its duration.
    pub total_ms: u64,
    /// Time in which it waited for its turns at the member, or for its client.
    pub queue_ms: u64,
    /// Time in which it waited for the member's own disk.
    pub disk_ms: u64,
    /// Time in which it waited for other members or participants.
    pub quorum_ms: u64,
    /// Time in which the member executed it, or processed and applied log entries.
    pub apply_ms: u64,
}
