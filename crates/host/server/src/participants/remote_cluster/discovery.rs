//! Identification of another cluster and its keyspace, for registration.

use crate::participants::client::Client;
use crate::participants::{Base, Credentials, ENDPOINTS_MAX, RemoteKeyspace};
use http::StatusCode;
use serde_json::Value;
use std::time::Duration;
use synod_keyspaces::processes::coordinator_of;
use synod_protocols::NodeId;
use synod_protocols::commit::one_line;
use synod_replica::ClusterId;

/// Maximum size of a response, in bytes.
const ANSWER_BYTES_MAX: usize = 1 << 20;

/// Finds a keyspace and the id of its cluster. Endpoints that do not answer are skipped, as long as one does.
/// Adds the endpoints of the other members, so that messages still arrive when the given ones are down.
///
/// # Errors
/// A message with the problem, and what to do.
pub(crate) async fn find_keyspace(
    endpoints: &mut Vec<String>,
    name: &str,
    credentials: Credentials,
    timeout: Duration,
) -> Result<RemoteKeyspace, String> {
    let hides_certificate = !credentials.shows_certificate;
    let client = Client::new(credentials);
    let mut advertised = Vec::new();
    let mut cluster: Option<(NodeId, Base)> = None;
    let mut why = "it has no endpoint".to_owned();
    let mut there = Err("no endpoint answered".to_owned());
    for endpoint in endpoints.iter() {
        let base = Base::parse(endpoint).map_err(|why| why.to_string())?;
        let status = match get(&client, &base, "/status", timeout).await {
            Ok((StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN, _)) => {
                return Err(format!("{base} refuses the login: register it with a user of that cluster"));
            }
            Ok((_, status)) => status,
            Err(silent) => {
                why = silent;
                if base.is_secure && hides_certificate {
                    why.push_str(". The member shows its own certificate only with --member-certificate");
                }
                continue;
            }
        };
        let id = status["cluster-id"].as_str().and_then(|id| u64::from_str_radix(id, 16).ok());
        let Some(id) = id else {
            return Err(format!(
                "{base} is not a member of a Synod cluster: use the client addresses of its members"
            ));
        };
        let found = coordinator_of(ClusterId(id));
        match &cluster {
            Some((known, first)) if *known != found => {
                return Err(format!(
                    "{first} and {base} belong to different clusters: use the endpoints of one cluster"
                ));
            }
            Some(_) => {}
            None => cluster = Some((found, base.clone())),
        }
        let urls = status["endpoints"].as_array().into_iter().flatten().filter_map(Value::as_str);
        advertised = urls.filter_map(|url| Base::parse(url).ok()).map(|base| base.origin()).collect();
        if there.is_err() {
            there = keyspace_at(&client, &base, name, timeout).await;
        }
    }
    let (cluster, _) = cluster.ok_or_else(|| format!("the other cluster does not answer: {why}"))?;
    complete(endpoints, &advertised);
    Ok(RemoteKeyspace { cluster, id: there?, name: name.to_owned() })
}

/// Adds the advertised endpoints that are missing. Adds none unless all given ones are advertised: a cluster
/// that is reached through a proxy may advertise addresses that mean something else here. Never adds an
/// endpoint without TLS to one with TLS.
fn complete(endpoints: &mut Vec<String>, advertised: &[Base]) {
    let given: Vec<Base> = endpoints.iter().filter_map(|url| Base::parse(url).ok()).collect();
    if given.iter().all(|base| advertised.contains(base)) {
        let is_missing =
            |base: &&Base| !given.contains(base) && given.iter().all(|one| one.is_secure == base.is_secure);
        endpoints.extend(advertised.iter().filter(is_missing).map(Base::to_string));
        endpoints.truncate(ENDPOINTS_MAX);
    }
}

/// Returns the id of a keyspace, which must be on the log.
async fn keyspace_at(client: &Client, base: &Base, name: &str, timeout: Duration) -> Result<NodeId, String> {
    let (status, answer) = get(client, base, &format!("/v1/keyspaces/{name}"), timeout).await?;
    let reason = || one_line(answer["error"]["message"].as_str().unwrap_or("no reason was given"));
    if status == StatusCode::NOT_FOUND {
        return Err(format!("{base} has no keyspace `{name}`: create it there first"));
    }
    if !status.is_success() {
        return Err(format!("{base} did not describe its keyspace `{name}`: {}", reason()));
    }
    match (answer["model"].as_str(), answer["id"].as_u64()) {
        (Some("linearizable" | "sequential"), Some(id)) if id > 0 => Ok(NodeId(id)),
        (Some(model), Some(_)) => Err(format!(
            "the keyspace `{name}` of that cluster is {} and cannot take part in transactions: use a \
             linearizable or sequential keyspace",
            one_line(model)
        )),
        _ => Err(format!(
            "{base} returned an unknown description of its keyspace `{name}`: the clusters may \
            run different versions of Synod"
        )),
    }
}

async fn get(
    client: &Client,
    base: &Base,
    path: &str,
    timeout: Duration,
) -> Result<(StatusCode, Value), String> {
    let answer = client.get(base, path, (timeout, ANSWER_BYTES_MAX)).await?;
    // A response that is not JSON lacks all expected fields, and is refused for that reason.
    Ok((answer.status, answer.json()))
}
