//! Descriptions of external participants, as stored in the registry.

use super::client::{Base, Credentials};
use super::database;
use super::remote_cluster::{ENDPOINTS_MAX, RemoteKeyspace};
use crate::etcd::basic_authorization;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use synod_keyspaces::NAME_BYTES_MAX;
use synod_protocols::NodeId;

/// Description of an external participant. Contains passwords: use [`Description::shown`] for output.
#[derive(Clone, Deserialize, Serialize)]
#[serde(tag = "kind", rename_all = "kebab-case", rename_all_fields = "kebab-case", deny_unknown_fields)]
pub(crate) enum Description {
    /// A PostgreSQL database, for transactions.
    Postgres {
        /// Connection URL with user and password.
        url: String,
        /// True if the participant gets the member's certificate when it asks for one.
        #[serde(default)]
        member_certificate: bool,
    },
    /// An HTTP service, for sagas.
    Http {
        /// Base URL.
        url: String,
        #[serde(default)]
        member_certificate: bool,
    },
    /// A keyspace of another Synod cluster, for transactions.
    Cluster {
        /// Client URLs of the cluster's members.
        endpoints: Vec<String>,
        /// Name of the keyspace in its cluster.
        keyspace: String,
        /// Ids of the cluster and the keyspace, determined at registration.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        found: Option<Found>,
        /// User of the other cluster, with `password`.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        user: Option<String>,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        password: Option<String>,
        /// Value of the header `Authorization` with which the keyspace reaches this cluster's coordinator.
        /// It is drawn at registration, and does not expire: a transaction may be in doubt for any time.
        #[serde(default)]
        reply_token: String,
        #[serde(default)]
        member_certificate: bool,
    },
}

/// Ids of a keyspace and its cluster. They are strings, because many JSON parsers store numbers as floating
/// point.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Found {
    cluster: String,
    id: String,
}

impl Found {
    pub(crate) fn of(there: &RemoteKeyspace) -> Found {
        Found { cluster: there.cluster.0.to_string(), id: there.id.0.to_string() }
    }
}

impl Description {
    /// JSON syntax of a participant's description, in requests and in the registry.
    pub(crate) const FORM: &str = r#"{"kind":"postgres","url":"postgres://USER:PASSWORD@HOST:PORT/DATABASE"} or {"kind":"cluster","endpoints":["http://HOST:PORT"],"keyspace":"NAME"} or {"kind":"http","url":"http://HOST:PORT"}"#;

    pub(crate) fn parse(json: &[u8]) -> Result<Description, String> {
        // Do not include the parser's message: it could contain a part of the input, and so a password.
        serde_json::from_slice(json).map_err(|_| format!("the body is invalid: send {}", Self::FORM))
    }

    pub(crate) fn written(&self) -> Vec<u8> {
        // Cannot fail: it contains only text.
        serde_json::to_vec(self).unwrap_or_default()
    }

    /// True if both descriptions are of the same system. Its credentials may differ, and so may the endpoints
    /// of a cluster.
    pub(crate) fn is_same_place(&self, other: &Description) -> bool {
        match (self, other) {
            (Description::Postgres { url, .. }, Description::Postgres { url: other, .. }) => {
                around_password(url) == around_password(other)
            }
            (Description::Http { url, .. }, Description::Http { url: other, .. }) => url == other,
            (Description::Cluster { found, .. }, Description::Cluster { found: other, .. }) => found == other,
            _ => false,
        }
    }

    /// Returns the reply token of another cluster's keyspace.
    pub(crate) fn reply_token(&self) -> Option<&str> {
        let Description::Cluster { reply_token, .. } = self else { return None };
        Some(reply_token)
    }

    /// Returns the credentials for HTTP requests and for TLS.
    pub(crate) fn credentials(&self) -> Credentials {
        match self {
            Description::Postgres { member_certificate, .. }
            | Description::Http { member_certificate, .. } => Credentials::certificate(*member_certificate),
            Description::Cluster { user, password, member_certificate, .. } => {
                let login = user.as_ref().zip(password.as_ref());
                let authorization = login.map(|(user, password)| basic_authorization(user, password));
                Credentials { authorization, shows_certificate: *member_certificate }
            }
        }
    }

    /// Validates the description without contacting the participant.
    pub(crate) fn check(&self) -> Result<(), String> {
        match self {
            Description::Postgres { url, .. } => {
                database(url, NodeId(0), false).map(drop).map_err(|why| why.to_string())
            }
            Description::Http { url, .. } => Base::parse(url).map(drop).map_err(|why| why.to_string()),
            Description::Cluster { endpoints, keyspace, user, password, .. } => {
                if user.is_some() != password.is_some()
                    || user.as_ref().is_some_and(|user| user.contains(':'))
                {
                    return Err(
                        "`user` and `password` belong together: send both, and a name without `:`".into()
                    );
                }
                if endpoints.is_empty() || endpoints.len() > ENDPOINTS_MAX {
                    return Err(format!(
                        "wrong number of endpoints: use 1 to {ENDPOINTS_MAX} for the other cluster"
                    ));
                }
                endpoints.iter().try_for_each(|endpoint| {
                    Base::parse(endpoint).map(drop).map_err(|why| format!("the endpoint {endpoint:?}: {why}"))
                })?;
                let fits =
                    |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || b"-_".contains(&byte);
                match keyspace.bytes().all(fits) && (1..=NAME_BYTES_MAX).contains(&keyspace.len()) {
                    true => Ok(()),
                    false => Err("`keyspace` is not a valid name of a keyspace".into()),
                }
            }
        }
    }

    /// Returns the keyspace and the endpoints, if this describes a keyspace of another cluster.
    pub(crate) fn remote_keyspace(&self) -> Option<(RemoteKeyspace, &[String])> {
        let Description::Cluster { endpoints, keyspace, found: Some(found), .. } = self else { return None };
        let (cluster, id) = (NodeId(found.cluster.parse().ok()?), NodeId(found.id.parse().ok()?));
        Some((RemoteKeyspace { cluster, id, name: keyspace.clone() }, endpoints))
    }

    /// Returns the description as JSON without passwords and tokens.
    pub(crate) fn shown(&self) -> Value {
        let mut shown = match self {
            Description::Postgres { url, .. } => {
                let adapter = database(url, NodeId(0), false);
                let url = adapter.map_or_else(|_| String::new(), |adapter| adapter.url().to_owned());
                json!({"kind": "postgres", "url": url})
            }
            // HTTP URLs cannot contain a password.
            Description::Http { url, .. } => json!({"kind": "http", "url": url}),
            Description::Cluster { endpoints, keyspace, found, user, .. } => {
                let mut shown = json!({"kind": "cluster", "endpoints": endpoints, "keyspace": keyspace});
                if let Some(Found { cluster, id }) = found {
                    shown["found"] = json!({"cluster": cluster, "id": id});
                }
                if let Some(user) = user {
                    shown["user"] = user.as_str().into();
                }
                shown
            }
        };
        if self.credentials().shows_certificate {
            shown["member-certificate"] = true.into();
        }
        shown
    }
}

/// Returns the parts of a database's URL without its password. It splits as `tokio-postgres` does.
fn around_password(url: &str) -> Vec<&str> {
    let rest = url.split_once("://").map_or(url, |(_, rest)| rest);
    let (credentials, rest) = rest.split_once('@').unwrap_or(("", rest));
    let (user, _) = credentials.split_once(':').unwrap_or((credentials, ""));
    let (place, query) = rest.split_once('?').unwrap_or((rest, ""));
    let options = query.split_terminator('&').filter(|option| !option.starts_with("password="));
    [user, place].into_iter().chain(options).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_password_does_not_belong_to_a_place() {
        let is_same = |url| around_password(url) == around_password("postgres://ann:old@host/bank");
        assert!(is_same("postgres://ann:new@host/bank") && is_same("postgres://ann@host/bank?password=new"));
        assert!(!is_same("postgres://bob:old@host/bank") && !is_same("postgres://ann:old@host/bank?port=1"));
    }
}
