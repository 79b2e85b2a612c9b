//! ZooKeeper's tree and clients for operators, below `/v1/zookeeper`.

use crate::Text;
use serde::{Deserialize, Serialize};

/// A node with a page of its children.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct NodePage {
    /// Id of the tree's last change.
    pub zxid: String,
    /// Number of nodes in the tree.
    pub nodes: u64,
    /// True while the whole tree is being imported.
    pub importing: bool,
    /// The node, if it exists.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node: Option<Node>,
    /// Its children, sorted by name.
    pub children: Vec<Child>,
    /// True if it has more children.
    pub more: bool,
    /// Value of `after` for the next page.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
}

/// A node of ZooKeeper's tree.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct Node {
    /// Its data.
    pub data: Text,
    /// Its access control list.
    pub acl: Vec<AclEntry>,
    /// Its metadata.
    pub stat: Stat,
}

/// A child of a node.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct Child {
    /// Last segment of its path.
    pub name: String,
    /// Its metadata.
    pub stat: Stat,
}

/// An entry of an access control list.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct AclEntry {
    /// Authentication scheme.
    pub scheme: String,
    /// Identity, without the hash of a password.
    pub id: String,
    /// ZooKeeper's permission bits.
    pub permissions: i32,
}

/// Metadata of a node.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct Stat {
    /// Change that created it.
    pub czxid: String,
    /// Last change of its data.
    pub mzxid: String,
    /// Last change of its children.
    pub pzxid: String,
    /// Time of its creation since 1970.
    pub created_ms: i64,
    /// Time of the last change of its data since 1970.
    pub changed_ms: i64,
    /// Owner of an ephemeral node, otherwise empty.
    pub session: String,
    /// Number of changes of its data.
    pub version: i32,
    /// Number of changes of its children.
    pub cversion: i32,
    /// Number of changes of its access control list.
    pub aversion: i32,
    /// Size of its data.
    pub data_bytes: i32,
    /// Number of its children.
    pub children: i32,
}

/// A page of ZooKeeper's sessions.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct SessionPage {
    /// The sessions, sorted by id.
    pub sessions: Vec<Session>,
    /// True if there are more.
    pub more: bool,
    /// Value of `after` for the next page.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
}

/// The session of a ZooKeeper client.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct Session {
    /// Hexadecimal id.
    pub id: String,
    /// Negotiated timeout.
    pub timeout_ms: u64,
    /// Number of its ephemeral nodes.
    pub ephemerals: u64,
    /// The first of them. To find the others, list the nodes: each names its session.
    pub paths: Vec<String>,
}

/// Confirmation that a session has ended.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct SessionEnded {
    /// Id of the session.
    pub ended: String,
}

/// A page of the connections of ZooKeeper's clients to one member.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct ConnectionPage {
    /// The connections, oldest first.
    pub connections: Vec<Connection>,
    /// True if there are more.
    pub more: bool,
    /// Value of `after` for the next page.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
}

/// The connection of a ZooKeeper client.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct Connection {
    /// Address of the client.
    pub address: String,
    /// Id of its session. Empty before the handshake.
    pub session: String,
    /// Number of its watches.
    pub watches: usize,
    /// Number of its requests in progress.
    pub queued: usize,
    /// Number of its requests so far.
    pub received: u64,
}

/// A step of `synod import zookeeper`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct ImportRequest {
    /// Id of the import.
    pub id: u64,
    /// The step in this release's binary format, as base64.
    pub step: String,
}

/// Confirmation that a step of an import was applied.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct Imported {
    /// True if the step must be repeated, because it has more nodes to remove.
    pub more: bool,
}

/// Request for a page of an unfinished import's nodes.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct ExportRequest {
    /// Last path of the previous page.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub after: Option<String>,
}

/// A page of an unfinished import's nodes.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct ExportPage {
    /// The nodes in this release's binary format, as base64.
    pub nodes: String,
}
