//! Descriptions of external participants, as stored in the registry.

use super::client::{Base, Credentials};
use super::remote_cluster::{ENDPOINTS_MAX, RemoteKeyspace};
use super::{HttpService, database};
use crate::host::basic_authorization;
use http::{HeaderName, HeaderValue};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use synod_keyspaces::NAME_BYTES_MAX;
use synod_protocols::NodeId;
use synod_runtime::tls::Identity;

/// Headers that the adapter or its client sets.
const OWN_HEADERS: [&str; 9] = [
    "connection",
    "content-length",
    "content-type",
    "host",
    "idempotency-key",
    "synod-floor",
    "synod-refusal",
    "traceparent",
    "transfer-encoding",
];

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
        /// Identifies the database at any address. It is determined at registration.
        #[serde(default)]
        identity: String,
    },
    /// An HTTP service.
    Http {
        /// Base URL.
        url: String,
        /// True if it takes part in transactions too, and not only in sagas.
        #[serde(default)]
        two_phase: bool,
        /// Headers of every request.
        #[serde(default)]
        headers: BTreeMap<String, String>,
        /// Client certificate in PEM format, with `private_key`.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        certificate: Option<String>,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        private_key: Option<String>,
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

    /// True if `other` can continue the unfinished work of this participant. Addresses and credentials may
    /// differ. A service has no identity that could be checked.
    pub(crate) fn is_same_place(&self, other: &Description) -> bool {
        match (self, other) {
            (Description::Postgres { identity, .. }, Description::Postgres { identity: other, .. }) => {
                identity == other
            }
            (Description::Http { two_phase, .. }, Description::Http { two_phase: other, .. }) => {
                two_phase <= other
            }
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
            Description::Http { .. } => self.service("").map(drop),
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

    /// Creates the adapter of an HTTP service. Errors contain no secrets.
    pub(crate) fn service(&self, cluster: &str) -> Result<HttpService, String> {
        let Description::Http { url, headers, certificate, private_key, member_certificate, .. } = self
        else {
            return Err("the participant is not an HTTP service".into());
        };
        let service = HttpService::new(url, cluster).map_err(|why| why.to_string())?;
        for (name, value) in headers {
            let name =
                HeaderName::try_from(name).map_err(|_| "the name of a header is invalid".to_owned())?;
            if OWN_HEADERS.contains(&name.as_str()) {
                return Err(format!("Synod sets the header `{name}` itself: remove it"));
            }
            HeaderValue::try_from(value)
                .map_err(|_| format!("the value of `{name}` is not one line of text"))?;
        }
        let identity = match (certificate, private_key) {
            (None, None) => None,
            _ if *member_certificate || !url.starts_with("https://") => {
                return Err(
                    "a client certificate needs an https:// URL, and excludes `member-certificate`".into()
                );
            }
            (Some(certificate), Some(key)) => {
                Some(Identity::from_pem(certificate, key).map_err(|why| why.to_string())?)
            }
            _ => return Err("`certificate` and `private-key` belong together: send both".into()),
        };
        Ok(service.with_credentials(self.credentials(), headers.clone(), identity))
    }

    /// Returns the keyspace and the endpoints, if this describes a keyspace of another cluster.
    pub(crate) fn remote_keyspace(&self) -> Option<(RemoteKeyspace, &[String])> {
        let Description::Cluster { endpoints, keyspace, found: Some(found), .. } = self else { return None };
        let cluster = NodeId(found.cluster.parse().ok()?);
        let id = NodeId(found.id.parse().ok()?);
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
            Description::Http { url, two_phase, headers, certificate, .. } => {
                let mut shown = json!({"kind": "http", "url": url});
                if !headers.is_empty() {
                    shown["header-names"] = headers.keys().map(String::as_str).collect();
                }
                for (flag, is_set) in [("two-phase", *two_phase), ("has-certificate", certificate.is_some())]
                {
                    if is_set {
                        shown[flag] = true.into();
                    }
                }
                shown
            }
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
