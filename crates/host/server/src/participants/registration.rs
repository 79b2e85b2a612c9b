//! Validation of registrations, and the creation of adapters from them.

use super::{Base, ENDPOINTS_MAX, HttpService, database};
use http::{HeaderName, HeaderValue};
use synod_api::participants::Registration;
use synod_keyspaces::NAME_BYTES_MAX;
use synod_protocols::NodeId;
use synod_runtime::tls::Identity;
use synod_service::member::transactions::registration::credentials;

/// Headers that the adapter or its client sets.
const OWN_HEADERS: [&str; 10] = [
    "connection",
    "content-length",
    "content-type",
    "host",
    "idempotency-key",
    "synod-floor",
    "synod-refusal",
    "synod-service-floor",
    "traceparent",
    "transfer-encoding",
];

/// Validates a registration without contacting the participant.
pub(crate) fn check(registration: &Registration) -> Result<(), String> {
    match registration {
        Registration::Postgres { url, .. } => {
            database(url, NodeId(0), false).map(drop).map_err(|why| why.to_string())
        }
        Registration::Http { .. } => service(registration, "").map(drop),
        Registration::Cluster { endpoints, keyspace, user, password, .. } => {
            if user.is_some() != password.is_some() || user.as_ref().is_some_and(|user| user.contains(':')) {
                return Err("`user` and `password` belong together: send both, and a name without `:`".into());
            }
            if endpoints.is_empty() || endpoints.len() > ENDPOINTS_MAX {
                return Err(format!(
                    "wrong number of endpoints: use 1 to {ENDPOINTS_MAX} for the other cluster"
                ));
            }
            endpoints.iter().try_for_each(|endpoint| {
                Base::parse(endpoint).map(drop).map_err(|why| format!("the endpoint {endpoint:?}: {why}"))
            })?;
            let fits = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || b"-_".contains(&byte);
            match keyspace.bytes().all(fits) && (1..=NAME_BYTES_MAX).contains(&keyspace.len()) {
                true => Ok(()),
                false => Err("`keyspace` is not a valid name of a keyspace".into()),
            }
        }
    }
}

/// Creates the adapter of an HTTP service. Errors contain no secrets.
pub(crate) fn service(registration: &Registration, cluster: &str) -> Result<HttpService, String> {
    let Registration::Http { url, headers, certificate, private_key, member_certificate, .. } = registration
    else {
        return Err("the participant is not an HTTP service".into());
    };
    let service = HttpService::new(url, cluster).map_err(|why| why.to_string())?;
    for (name, value) in headers {
        let name = HeaderName::try_from(name).map_err(|_| "the name of a header is invalid".to_owned())?;
        if OWN_HEADERS.contains(&name.as_str()) {
            return Err(format!("Synod sets the header `{name}` itself: remove it"));
        }
        HeaderValue::try_from(value).map_err(|_| format!("the value of `{name}` is not one line of text"))?;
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
    Ok(service.with_credentials(credentials(registration), headers.clone(), identity))
}
