//! Registrations of external participants. The registry stores them as JSON, including their secrets.

use super::{Credentials, RemoteKeyspace};
use bytes::Bytes;
use serde_json::{Map, Value};
use synod_api::participants::Registration;
use synod_auth::basic_authorization;
use synod_keyspaces::{ExternalParticipant, Registry};
use synod_protocols::NodeId;

/// Additional field of a registration whose credentials a backup has left out. It makes [`of`] fail, so that
/// no request goes out without them, which a service might take for a reason to refuse its work.
const MARK: &str = "lacks-credentials";
/// Beginning of each description in a restored cluster, until the operator says that the old cluster is gone.
/// This field makes [`of`] fail too, also in the first release, so it needs no new cluster version.
const INACTIVE_MARK: &[u8] = br#"{"inactive":true,"#;

/// Reason why a request cannot use an inactive participant.
pub const INACTIVE: &str = "this cluster was restored, and calls no participant yet. If the old cluster \
                            is gone for good, run `synod participant activate`";

/// Returns the registration of a participant, unless it is inactive, it lacks its credentials, or this
/// release cannot read it.
pub fn of(participant: &ExternalParticipant) -> Option<Registration> {
    serde_json::from_slice(&participant.description).ok()
}

/// True if the cluster must not call any participant, because it was restored.
pub fn are_inactive(registry: &Registry) -> bool {
    registry.external_participants().any(is_inactive)
}

/// True if a participant has the mark of a restore.
pub fn is_inactive(participant: &ExternalParticipant) -> bool {
    participant.description.starts_with(INACTIVE_MARK)
}

/// Returns a description with the mark of a restore.
pub fn deactivated(description: &Bytes) -> Bytes {
    let plain = activated(description);
    plain.strip_prefix(b"{").map_or_else(|| plain.clone(), |fields| [INACTIVE_MARK, fields].concat().into())
}

/// Returns a description without the mark of a restore.
pub fn activated(description: &Bytes) -> Bytes {
    let fields = description.strip_prefix(INACTIVE_MARK);
    fields.map_or_else(|| description.clone(), |fields| [b"{", fields].concat().into())
}

/// Returns the rest of a registration, if a backup has left out its credentials.
pub fn lacks_credentials(description: &[u8]) -> Option<Registration> {
    let mut fields: Map<String, Value> = serde_json::from_slice(description).ok()?;
    fields.remove(MARK)?;
    serde_json::from_value(fields.into()).ok()
}

/// Returns the names of the participants that must be registered again, because they lack their credentials.
pub fn incomplete(registry: &Registry) -> Vec<String> {
    let all = registry.external_participants();
    all.filter(|it| lacks_credentials(&activated(&it.description)).is_some())
        .map(|it| it.name.clone())
        .collect()
}

/// Returns the description of a participant.
pub fn encode(registration: &Registration, lacks_credentials: bool) -> Bytes {
    let mut fields = serde_json::to_value(registration).expect("all keys are strings");
    if lacks_credentials {
        fields[MARK] = true.into();
    }
    fields.to_string().into()
}

/// Returns the external participant with this id.
pub fn find(registry: &Registry, id: NodeId) -> Option<&ExternalParticipant> {
    registry.external_participants().find(|external| external.id.0 == id.0)
}

/// Returns the external participant with this name.
pub fn named<'a>(registry: &'a Registry, name: &str) -> Option<&'a ExternalParticipant> {
    registry.external_participants().find(|external| external.name == name)
}

/// True if `other` can continue the unfinished work of `old`. Addresses and credentials may
/// differ. A service has no identity that could be checked.
pub fn is_same_system(old: &Registration, other: &Registration) -> bool {
    match (old, other) {
        (Registration::Postgres { identity, .. }, Registration::Postgres { identity: other, .. }) => {
            identity == other
        }
        (Registration::Http { two_phase, .. }, Registration::Http { two_phase: other, .. }) => {
            two_phase <= other
        }
        (Registration::Cluster { found, .. }, Registration::Cluster { found: other, .. }) => found == other,
        _ => false,
    }
}

/// Returns the reply token of another cluster's keyspace.
pub fn reply_token(registration: &Registration) -> Option<&str> {
    let Registration::Cluster { reply_token, .. } = registration else { return None };
    Some(reply_token)
}

/// Returns the credentials for HTTP requests and for TLS.
pub fn credentials(registration: &Registration) -> Credentials {
    match registration {
        Registration::Postgres { member_certificate, .. } | Registration::Http { member_certificate, .. } => {
            Credentials { authorization: None, shows_certificate: *member_certificate }
        }
        Registration::Cluster { user, password, member_certificate, .. } => {
            let login = user.as_ref().zip(password.as_ref());
            let authorization = login.map(|(user, password)| basic_authorization(user, password));
            Credentials { authorization, shows_certificate: *member_certificate }
        }
    }
}

/// Returns the keyspace and the endpoints, if this describes a keyspace of another cluster.
pub fn remote_keyspace(registration: &Registration) -> Option<(RemoteKeyspace, &[String])> {
    let Registration::Cluster { endpoints, keyspace, found: Some(found), .. } = registration else {
        return None;
    };
    let cluster = NodeId(found.cluster.parse().ok()?);
    let id = NodeId(found.id.parse().ok()?);
    Some((RemoteKeyspace { cluster, id, name: keyspace.clone() }, endpoints))
}
