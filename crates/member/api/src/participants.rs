//! External participants of transactions and sagas, below `/v1/participants`.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Address and credentials of an external participant.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(tag = "kind", rename_all = "kebab-case", rename_all_fields = "kebab-case", deny_unknown_fields)]
pub enum Registration {
    /// A PostgreSQL database, for transactions.
    Postgres {
        /// Address of the service, or connection URL of the database with user and password.
        url: String,
        /// True if the participant gets the member's certificate when it asks for one.
        #[serde(default)]
        member_certificate: bool,
        /// Identifies the database at any address. Leave it empty, because the server sets it.
        #[serde(default)]
        #[cfg_attr(feature = "schema", schemars(skip))]
        identity: String,
        /// URL of the previous registration, whose user may own prepared transactions. The server sets it.
        #[serde(skip_serializing_if = "Option::is_none")]
        #[cfg_attr(feature = "schema", schemars(skip))]
        former_url: Option<String>,
    },
    /// An HTTP service.
    Http {
        /// Base URL.
        url: String,
        /// True if the service has POST /prepare, /commit and /abort, and GET /prepared.
        #[serde(default)]
        two_phase: bool,
        /// Headers of every request to the service.
        #[serde(default)]
        headers: BTreeMap<String, String>,
        /// Client certificate for the service, in PEM format.
        #[serde(skip_serializing_if = "Option::is_none")]
        certificate: Option<String>,
        /// Private key of that certificate.
        #[serde(skip_serializing_if = "Option::is_none")]
        private_key: Option<String>,
        /// True if the participant gets the member's certificate when it asks for one.
        #[serde(default)]
        member_certificate: bool,
    },
    /// A keyspace of another Synod cluster, for transactions.
    Cluster {
        /// Client URLs of the cluster. Registration adds those of its other members, and messages are sent to
        /// no other address.
        endpoints: Vec<String>,
        /// Name of a linearizable or sequential keyspace of the cluster.
        keyspace: String,
        /// Expected ids. If they are given, the registration fails unless they match.
        #[serde(skip_serializing_if = "Option::is_none")]
        found: Option<RemoteIds>,
        /// User of the other cluster.
        #[serde(skip_serializing_if = "Option::is_none")]
        user: Option<String>,
        /// Password of that user.
        #[serde(skip_serializing_if = "Option::is_none")]
        password: Option<String>,
        /// Value of the header `Authorization` with which the keyspace reaches this cluster's coordinator. It
        /// never expires, because a transaction may be in doubt for any time. Leave it empty, because the
        /// server sets it.
        #[serde(default)]
        #[cfg_attr(feature = "schema", schemars(skip))]
        reply_token: String,
        /// True if the participant gets the member's certificate when it asks for one.
        #[serde(default)]
        member_certificate: bool,
    },
}

/// Omits all fields, because most of them can contain secrets.
impl std::fmt::Debug for Registration {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Registration").finish_non_exhaustive()
    }
}

/// Ids of a keyspace in another cluster, as found at its registration.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct RemoteIds {
    /// Id of the cluster's coordinator.
    pub cluster: String,
    /// Id of the keyspace in its cluster.
    pub id: String,
}

names!(
    /// Kind of an external participant.
    #[derive(Default)]
    pub enum ParticipantKind {
        /// This member cannot read the registration.
        #[default]
        Unknown = "unknown",
        /// A PostgreSQL database.
        Postgres = "postgres",
        /// A keyspace of another Synod cluster.
        Cluster = "cluster",
        /// An HTTP service.
        Http = "http",
    }
);

/// An external participant, without its secrets.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct Participant {
    /// Name in transactions and sagas.
    pub name: String,
    /// Id, which is never reused for another participant or keyspace.
    pub id: u64,
    /// Kind of the participant.
    pub kind: ParticipantKind,
    /// Address of a database or service, without the password.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub url: Option<String>,
    /// Client URLs of a cluster.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub endpoints: Vec<String>,
    /// Name of the keyspace in that cluster.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub keyspace: Option<String>,
    /// Ids of that cluster and keyspace.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub found: Option<RemoteIds>,
    /// User of that cluster.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    /// True if the participant gets the member's certificate when it asks for one.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub member_certificate: bool,
    /// True if a service takes part in transactions too.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub two_phase: bool,
    /// Headers of every request to a service.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub header_names: Vec<String>,
    /// True if there is a client certificate for a service.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub has_certificate: bool,
}

/// All external participants.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct ParticipantList {
    /// The participants, sorted by name.
    pub participants: Vec<Participant>,
}

/// Messages of two-phase commit between clusters.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct CommitMessages {
    /// Id of the coordinator.
    pub coordinator: String,
    /// Id of the participant in the coordinator's cluster.
    pub participant: String,
    /// Participant that receives the messages. Without it, the coordinator receives them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub keyspace: Option<ReceivingKeyspace>,
    /// Client URLs of the sender's cluster. A keyspace stores them with its promises.
    #[serde(default)]
    pub reply: Vec<String>,
    /// Value of the header Authorization for messages to the sender's coordinator.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub reply_token: String,
    /// Messages in Synod's binary format, as base64.
    pub messages: Vec<String>,
}

/// The keyspace to which a coordinator sends its messages.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct ReceivingKeyspace {
    /// Id of the coordinator of the keyspace's cluster.
    pub cluster: String,
    /// Id of the keyspace in its cluster.
    pub id: String,
    /// Name of the keyspace in its cluster.
    pub name: String,
}
