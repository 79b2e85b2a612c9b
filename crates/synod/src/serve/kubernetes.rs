//! The start of a member as a pod of a StatefulSet, where no operator is at hand to pass it a join token.
//!
//! A pod with an empty volume does what `synod member add` or `synod member replace` would do, and starts
//! with the token. Both are changes of the membership, so they need a quorum and an administrator's login.
//!
//! Without a quorum, the pod can only wait for a bootstrap. The members cannot tell a new installation from
//! the loss of all volumes, so that knowledge is kept in Kubernetes. Only the first member ever bootstraps
//! (see [`synod_replica::bootstrap`]), and it first *claims* that right by writing the public key of its data
//! directory to an immutable ConfigMap. A new volume has a new key, so its claim fails.

use crate::common::arguments::Cluster;
use crate::common::failure::{Done, Failure};
use crate::common::http::HttpClient;
use crate::common::runtime::block_on;
use crate::member::{self, New};
use clap::{Args, Command, FromArgMatches};
use http::{Method, StatusCode};
use serde_json::json;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::time::Duration;
use std::{env, fs, thread};
use synod_replica::bootstrap::bootstrap_order;
use synod_replica::identity::Digits;
use synod_server::tls::{Client, ClientFiles};
use synod_server::{Config, MemberAddress};

/// Directory in which Kubernetes provides the pod's credentials.
const SERVICE_ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";

/// Timeout of a request to the API server.
const API_TIMEOUT: Duration = Duration::from_secs(10);

/// Pause before a running member retries its claim.
const RETRY_AFTER: Duration = Duration::from_secs(60);

/// Outcome of a claim on the right to bootstrap.
enum Claim {
    Granted,
    /// Another data directory has the right.
    Taken,
}

/// Gets a join token for an empty data directory, or else checks that it may take part in a bootstrap.
/// Kubernetes restarts the container after an error, which retries both.
pub(super) fn prepare(config: &mut Config, config_map: &str) -> Done {
    let directory = synod_server::prepare_directory(config).map_err(super::failure)?;
    if !directory.is_blank {
        // After a restore, the ConfigMap may be missing, and the first pod may have no data.
        claim_in_background(config_map.to_owned(), directory.public_key);
        return Ok(());
    }

    match enrol(config) {
        Ok(token) => {
            config.token = Some(token);
            return Ok(());
        }
        Err(why) => tracing::info!("cannot join an existing cluster: {}", why.text()),
    }
    if !is_first(config) {
        return Ok(());
    }
    match claim(config_map, directory.public_key)? {
        Claim::Granted => Ok(()),
        Claim::Taken => Err(Failure::Storage(format!(
            "The volume of {} is empty, but the ConfigMap {config_map} shows that this cluster was \
             bootstrapped before. The pod joins as soon as the others have a quorum and admit it. If their \
             volumes are lost too, see \"Lost volumes\" in deploy/README.md.",
            config.name
        ))),
    }
}

fn is_first(config: &Config) -> bool {
    let mut names: Vec<String> = config.members.iter().map(|member| member.name.clone()).collect();
    bootstrap_order(&mut names);
    names.first() == Some(&config.name)
}

/// Adds this pod to the cluster of the other pods, in place of any member with its name. Returns the token.
fn enrol(config: &Config) -> Result<String, Failure> {
    let (own, others): (Vec<_>, Vec<_>) = config.known().partition(|member| member.name == config.name);
    let own = own.first().expect("the configuration is valid");
    if others.is_empty() {
        return Err(Failure::No("there are no other pods".to_owned()));
    }

    let cluster = connect(config.client_scheme(), &others)?;
    let present = member::listed(&cluster)?;
    // Kubernetes reuses the addresses of pods, so a stale DNS record can lead to another group.
    if !present.iter().any(|member| others.iter().any(|other| other.name == member.known_as)) {
        return Err(Failure::No("the response came from a cluster with other members".to_owned()));
    }

    let old = present.iter().find(|member| member.known_as == own.name);
    let new = New {
        name: own.name.clone(),
        peers: own.peers.clone(),
        clients: own.clients.clone(),
        learner: false,
        replaces: old.is_some(),
    };
    let added = match old {
        Some(old) => {
            tracing::warn!("replaces member {}, because its volume is empty", old.id);
            member::replace_one(&cluster, old.id, &new, false)?
        }
        None => member::add_one(&cluster, &new)?,
    };
    Ok(added.token)
}

/// Returns a client of these members. Like any command, it takes its login and its TLS files from variables.
fn connect(scheme: &str, members: &[&MemberAddress]) -> Result<Cluster, Failure> {
    let addresses = members.iter().filter_map(|member| member.clients.as_deref());
    let endpoints: Vec<String> = addresses.map(|address| format!("{scheme}://{address}")).collect();
    let invalid = |error: clap::Error| Failure::Usage(error.to_string());
    let matches = Cluster::augment_args(Command::new("synod"))
        .try_get_matches_from(["synod", "--endpoints", &endpoints.join(",")])
        .map_err(invalid)?;

    crate::common::tls::configure(&matches).map_err(|error| Failure::Usage(error.to_string()))?;
    Cluster::from_arg_matches(&matches).map_err(invalid)
}

/// Protects a cluster that was restored from a backup, and so has made no claim. A member with data must
/// start even while the API server is down.
fn claim_in_background(config_map: String, key: Digits) {
    thread::spawn(move || {
        while let Err(why) = claim(&config_map, key) {
            tracing::warn!("{}", why.text());
            thread::sleep(RETRY_AFTER);
        }
    });
}

fn claim(config_map: &str, key: Digits) -> Result<Claim, Failure> {
    let outcome = block_on(async { tokio::time::timeout(API_TIMEOUT, apply(config_map, key)).await });
    outcome.unwrap_or_else(|elapsed| Err(elapsed.into())).map_err(|why| {
        Failure::Unreachable(format!(
            "Cannot write the ConfigMap {config_map} ({why}). Check that the pod can reach the API server of \
             Kubernetes, and that its service account may create and patch this ConfigMap."
        ))
    })
}

/// Makes a server-side apply, which creates the ConfigMap, finds it equal, or fails because it is immutable.
async fn apply(config_map: &str, key: Digits) -> Result<Claim, Box<dyn std::error::Error>> {
    let account = Path::new(SERVICE_ACCOUNT);
    let namespace = fs::read_to_string(account.join("namespace"))?;
    let bearer = format!("Bearer {}", fs::read_to_string(account.join("token"))?.trim());
    let trusted_ca = Some(account.join("ca.crt"));
    let tls = Client::new(&ClientFiles { trusted_ca, identity: None, skip_verification: false });

    let host = env::var("KUBERNETES_SERVICE_HOST")?;
    let port: u16 = env::var("KUBERNETES_SERVICE_PORT")?.parse()?;
    let server = match host.parse::<IpAddr>() {
        Ok(ip) => format!("https://{}", SocketAddr::new(ip, port)),
        Err(_) => format!("https://{host}:{port}"),
    };

    let path = format!("/api/v1/namespaces/{}/configmaps/{config_map}?fieldManager=synod", namespace.trim());
    let headers = [("authorization", bearer.as_str()), ("content-type", "application/apply-patch+yaml")];
    let body = json!({
        "apiVersion": "v1",
        "kind": "ConfigMap",
        "metadata": {"name": config_map},
        "immutable": true,
        "data": {"directory": key.to_string()},
    });
    let mut client = HttpClient::new(&server).with_tls(tls);
    let response =
        client.ask(&Method::PATCH, &path, &headers, body.to_string()).await.map_err(|why| why.to_string())?;
    match response.status {
        StatusCode::OK | StatusCode::CREATED => Ok(Claim::Granted),
        StatusCode::CONFLICT | StatusCode::UNPROCESSABLE_ENTITY => Ok(Claim::Taken),
        status => Err(format!("{status}: {}", response.json()["message"]).into()),
    }
}
