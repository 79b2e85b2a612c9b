//! Status, history, verification and fault injection of members.

use crate::Text;
use crate::diagnosis::Diagnosis;
use crate::keyspaces::Consistency;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Versions of the etcd API and of Synod.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct Versions {
    /// Release of etcd that the member is compatible with.
    pub etcdserver: String,
    /// The same without its patch level.
    pub etcdcluster: String,
    /// Same as `etcdcluster`.
    pub storage: String,
    /// Release of Synod.
    pub synod: String,
}

/// Result of a logout.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct LoggedOut {
    /// True if a token has ended. A password or a certificate stays valid.
    pub had_token: bool,
}

/// Result of finalizing an upgrade.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct UpgradeFinalized {
    /// Version of the members' shared formats that all groups use now.
    pub format_version: u64,
    /// The first group's version before the request.
    pub previous_format_version: u64,
}

/// Result of a health check, as in etcd 3.4.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct Health {
    /// `true` or `false`.
    pub health: String,
}

/// Status of a member. Counters begin at its start.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(!default))]
#[serde(rename_all = "kebab-case", default)]
pub struct Status {
    /// Name of the cluster.
    pub cluster: String,
    /// Hexadecimal id of the cluster.
    pub cluster_id: String,
    /// Client URLs of all members.
    pub endpoints: Vec<String>,
    /// Name of the member.
    pub name: String,
    /// Id of the member.
    pub id: u64,
    /// Consensus protocol.
    pub protocol: String,
    /// Number of this run of the member.
    pub incarnation: u64,
    /// Version of the members' shared formats that the cluster uses.
    pub format_version: u64,
    /// Role in the protocol, such as `leader` or `follower`.
    pub role: String,
    /// True if it can serve clients.
    pub ready: bool,
    /// The same in words, with the reason if it cannot.
    pub readiness: String,
    /// Current term, or its equivalent in the protocol.
    pub term: u64,
    /// Name of the leader, if one is known.
    pub leader: Option<String>,
    /// Index of the last log entry.
    pub last: u64,
    /// Index of the last synced log entry.
    pub durable: u64,
    /// Index of the last log entry known to be committed.
    pub committed: u64,
    /// Index of the last applied log entry.
    pub applied: u64,
    /// Revision of the etcd store.
    pub revision: i64,
    /// Revision up to which the etcd store is compacted.
    pub compacted_revision: i64,
    /// Number of keys in the etcd store.
    pub keys: u64,
    /// Requests in progress.
    pub requests_waiting: usize,
    /// Syncs of the log.
    pub log_syncs: u64,
    /// Bytes written to the log.
    pub log_bytes_written: u64,
    /// Steps of the protocol.
    pub steps: u64,
    /// Iterations of the event loop.
    pub turns: u64,
    /// Inputs of the event loop.
    pub inputs: u64,
    /// Duration of the longest iteration.
    pub turn_us_max: u64,
    /// Total time of the log's writes and syncs.
    pub disk_us: u64,
    /// Duration of the longest one.
    pub disk_us_max: u64,
    /// Elections that it has started.
    pub elections_started: u64,
    /// Leaders that it has seen.
    pub leader_changes: u64,
    /// Open client connections.
    pub client_connections: usize,
    /// True if it accepts `POST /fault`.
    pub fault_injection: bool,
    /// Checks and repairs of its data.
    pub integrity: Integrity,
    /// Links to the other members, by name.
    pub peers: BTreeMap<String, Peer>,
    /// Its replicas of causal and eventual keyspaces, by name.
    pub keyspaces: BTreeMap<String, WeakReplica>,
}

/// The link to another member.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(!default))]
#[serde(rename_all = "kebab-case", default)]
pub struct Peer {
    /// True if there is a connection.
    pub connected: bool,
    /// Incarnation of the peer, or 0 without a connection.
    pub incarnation: u64,
    /// Newest version of the shared formats that the peer supports.
    pub format_version_max: Option<u64>,
    /// Messages sent to it.
    pub messages_sent: u64,
    /// Bytes sent to it.
    pub bytes_sent: u64,
    /// Bytes received from it.
    pub bytes_received: u64,
    /// True if an injected fault drops its messages.
    pub block_in: bool,
    /// True if an injected fault drops messages to it.
    pub block_out: bool,
    /// Injected delay of messages to it.
    pub delay_ms: u64,
}

/// A member's replica of a causal or eventual keyspace.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(!default))]
#[serde(rename_all = "kebab-case", default)]
pub struct WeakReplica {
    /// Id of the keyspace.
    pub id: u64,
    /// Consistency model.
    pub model: Consistency,
    /// `member`, `joining`, `removed` or `damaged`.
    pub status: String,
    /// Members of the keyspace, as this one knows them.
    pub roster: String,
    /// Digest of the content. It is equal on members that have converged.
    pub digest: String,
    /// Values of the metrics `synod_keyspace_*`.
    #[serde(flatten, deserialize_with = "crate::numeric_fields")]
    pub metrics: BTreeMap<String, u64>,
}

/// Checks and repairs of a member's data.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(!default))]
#[serde(rename_all = "kebab-case", default)]
pub struct Integrity {
    /// Completed checks.
    #[serde(flatten)]
    pub checks: Checks,
    /// True while a repair is in progress.
    pub repairing: bool,
    /// True if the member cannot repair itself.
    pub blocked: bool,
    /// Completed repairs.
    pub repairs: u64,
    /// Cause of the state's last repair.
    pub cause: Option<String>,
    /// Size of the files in the current scrubbing pass.
    pub pass_bytes: u64,
    /// Size of the part that is checked.
    pub pass_bytes_done: u64,
    /// True if the last comparison has this member's digest.
    pub has_digest: bool,
    /// True if that digest is the majority's.
    pub agrees: bool,
    /// True if the states differ, and it is unknown which one is right.
    pub corrupt: bool,
}

/// Counters of a member's integrity checks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(!default))]
#[serde(rename_all = "kebab-case", default)]
pub struct Checks {
    /// Scrubbing passes over the state.
    pub state_passes: u64,
    /// Scrubbing passes over all other files.
    pub log_passes: u64,
    /// Log index of the comparison of the members' states.
    pub compared: u64,
}

/// The cluster, as one member sees it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct Cluster {
    /// Name of the cluster.
    pub cluster: String,
    /// Consensus protocol.
    pub protocol: String,
    /// The member's time since 1970.
    pub time_ms: i64,
    /// The member that has responded.
    pub view_of: MemberName,
    /// The client's user and permissions.
    pub login: Login,
    /// All keyspaces.
    pub keyspaces: Vec<KeyspaceName>,
    /// All members.
    pub members: Vec<ClusterMember>,
    /// Health of all groups.
    pub diagnosis: Diagnosis,
}

/// Id and name of a member.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct MemberName {
    /// Id of the member.
    pub id: u64,
    /// Name of the member.
    pub name: String,
}

/// Name and model of a keyspace.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct KeyspaceName {
    /// Name of the keyspace.
    pub name: String,
    /// Consistency model.
    pub model: Consistency,
}

/// A client's user and permissions.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct Login {
    /// True if authentication is enabled.
    pub required: bool,
    /// Name of the user, or empty.
    pub user: String,
    /// True if the client may do everything.
    pub administrator: bool,
    /// Permissions of all of the user's roles.
    pub permissions: Vec<Permission>,
}

/// A permission of a role.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct Permission {
    /// Kind of data that it covers.
    pub scope: String,
    /// Name of the keyspace or participant.
    pub name: String,
    /// First key.
    pub key: Text,
    /// First key after the range. Empty for one key.
    pub range_end: Text,
    /// `read`, `write` or `readwrite`.
    #[serde(rename = "type")]
    pub access: String,
}

/// A member of the cluster, with its status if it has responded.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct ClusterMember {
    /// Id of the member.
    pub id: u64,
    /// Name of the member.
    pub name: String,
    /// Part in the membership, such as `voter` or `learner`.
    pub part: String,
    /// True if it has ever started.
    pub started: bool,
    /// Its address for peers.
    pub peers: String,
    /// Its address for clients.
    pub clients: String,
    /// Its status.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub status: Option<MemberReport>,
    /// Reason why the status is missing.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub missing: Option<MissingReport>,
}

names!(
    /// Reason why a member's status is missing.
    pub enum MissingReport {
        /// There is no connection to it.
        NoConnection = "no-connection",
        /// It has not responded in time.
        NoResponse = "no-response",
        /// Too many requests wait for it.
        Busy = "busy",
    }
);

/// Status of a member, with its resources.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(!default))]
#[serde(rename_all = "kebab-case", default)]
pub struct MemberReport {
    /// The fields of `/status`.
    #[serde(flatten)]
    pub status: Status,
    /// Release of Synod.
    pub version: String,
    /// Id of the leader, if one is known.
    pub leader_id: Option<u64>,
    /// Alarms that concern it.
    #[serde(deserialize_with = "crate::known_items")]
    pub alarms: Vec<Alarm>,
    /// Its certificates.
    pub certificates: Vec<Certificate>,
    /// Its backups.
    pub backup: BackupStatus,
    /// Its disk space.
    pub disk: DiskStatus,
}

names!(
    /// An alarm of a member.
    pub enum Alarm {
        /// Its disk has too little free space.
        Disk = "disk",
        /// The state exceeds its quota.
        Quota = "quota",
        /// Its state is damaged, and is not being repaired.
        Corrupt = "corrupt",
    }
);

/// A certificate of a member.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(!default))]
#[serde(rename_all = "kebab-case", default)]
pub struct Certificate {
    /// Option that names its file.
    pub option: String,
    /// Time of its expiry since 1970. Null if the file cannot be read.
    pub expires_ms: Option<u64>,
}

/// Backups of a member.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(!default))]
#[serde(rename_all = "kebab-case", default)]
pub struct BackupStatus {
    /// Time of the newest backup since 1970.
    pub last_ms: Option<u64>,
    /// True if the last scheduled backup has failed.
    pub failing: bool,
}

/// Disk space of a member.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(!default))]
#[serde(rename_all = "kebab-case", default)]
pub struct DiskStatus {
    /// Size of the state.
    pub state_bytes: u64,
    /// Quota of the state.
    pub quota_bytes: u64,
    /// Free space on the file system.
    pub free_bytes: u64,
    /// Free space below which the member raises an alarm.
    pub reserve_bytes: u64,
}

/// Recent elections.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct ElectionList {
    /// The elections, newest first.
    pub elections: Vec<Election>,
}

/// An election. Times are microseconds since 1970.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(!default))]
#[serde(rename_all = "kebab-case", default)]
pub struct Election {
    /// Term of the new leader. Null while the election is in progress.
    pub term: Option<u64>,
    /// The new leader.
    pub leader: Option<String>,
    /// The previous leader.
    pub previous: Option<String>,
    /// `transfer`, `disconnected`, `silent`, `stepped-down`, `start` or `unknown`.
    pub cause: String,
    /// Time of the previous leader's last message.
    pub last_heard_us: Option<i64>,
    /// Time at which the first member knew the result.
    pub ended_us: Option<i64>,
    /// Members whose records are included.
    pub reported_by: Vec<String>,
    /// Its events, in order.
    pub events: Vec<ElectionEvent>,
    /// Number of events that were not recorded.
    pub omitted: usize,
}

/// An event of an election.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(!default))]
#[serde(rename_all = "kebab-case", default)]
pub struct ElectionEvent {
    /// Time since 1970.
    pub time_us: i64,
    /// Member that has recorded it.
    pub member: String,
    /// `send`, `receive`, `role` or `disconnect`.
    pub kind: String,
    /// The other member.
    pub peer: Option<String>,
    /// Name of the message or role.
    pub name: String,
    /// Content of the message.
    pub detail: String,
}

/// A member's main figures for the last hour.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct History {
    /// One sample every five seconds, oldest first.
    pub samples: Vec<Sample>,
}

/// Figures of one interval. Each latency is the mean and the 99th percentile, which is rounded up to 1, 2, 4,
/// … ms.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(!default))]
#[serde(rename_all = "kebab-case", default)]
pub struct Sample {
    /// End of the interval since 1970.
    pub time_ms: i64,
    /// Reads per second, in all APIs.
    pub reads: f64,
    /// Writes per second, in all APIs.
    pub writes: f64,
    /// Failed requests per second.
    pub failures: f64,
    /// Syncs of the log per second.
    pub syncs: f64,
    /// Latency of reads, if there were any.
    pub read_us: Option<[u64; 2]>,
    /// Latency of writes, if there were any.
    pub write_us: Option<[u64; 2]>,
    /// Latency of syncs, if there were any.
    pub sync_us: Option<[u64; 2]>,
    /// CPU use, in cores.
    pub cpu: f64,
    /// Resident memory. Null on macOS.
    pub memory_bytes: Option<u64>,
    /// Size of the state.
    pub state_bytes: u64,
    /// Number of keys in the etcd store.
    pub keys: u64,
    /// Raised alarms.
    #[serde(deserialize_with = "crate::known_items")]
    pub alarms: Vec<Alarm>,
}

/// Faults to inject into a member.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct Faults {
    /// Peers whose links are cut in both directions.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub block: Vec<String>,
    /// Peers whose messages to this member are dropped.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub block_in: Vec<String>,
    /// Peers that receive no messages from this member.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub block_out: Vec<String>,
    /// Peers whose links are restored in both directions.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub unblock: Vec<String>,
    /// Delay of the messages to each peer, such as 50ms. The maximum is 60s.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub delay: BTreeMap<String, String>,
    /// Sets the wall clock ahead by this many milliseconds, or behind if negative.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub clock_ahead_ms: Option<i64>,
    /// Cuts or heals the links to all other groups.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cut_groups: Option<bool>,
    /// While true, the member sends no data of causal and eventual keyspaces.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub withhold_weak_data: Option<bool>,
    /// Flips a random bit in a file of the state. Scrubbing begins a second later.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub flip_bit: bool,
}

/// Confirmation that faults are active.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct FaultsInjected {
    /// Always true.
    pub ok: bool,
    /// File with the flipped bit.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub file: Option<String>,
    /// Offset of the byte with the flipped bit.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub offset: Option<u64>,
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn the_report_of_another_release_may_add_and_omit_fields() {
        let other = json!({ "added": [true] });
        let report = json!({
            "name": "n2", "added": "text", "alarms": ["added", "disk"],
            "keyspaces": { "feed": { "keys": 7, "added": "text" } },
            "peers": { "n1": other }, "integrity": other, "certificates": [other],
            "backup": other, "disk": other,
        });
        let report: MemberReport = serde_json::from_value(report).expect("all fields are optional");
        assert_eq!(report.status.name, "n2");
        assert_eq!(report.alarms, [Alarm::Disk]);
        assert_eq!(report.status.keyspaces["feed"].metrics, BTreeMap::from([("keys".to_owned(), 7)]));
    }
}
