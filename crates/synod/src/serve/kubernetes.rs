//! The start of a member as a pod of a StatefulSet, where no operator is at hand to pass it a join token.
//!
//! A pod with an empty volume does what `synod member add` or `synod member replace` would do, and starts
//! with the token. Both are changes of the membership, so they need a quorum and an administrator's login.
//!
//! Without a quorum, the pod can only wait for a bootstrap. The members cannot tell a new installation from
//! the loss of all volumes, so that knowledge is kept in Kubernetes. Only the first member ever bootstraps
//! (see [`synod_replica::bootstrap`]), and it first *claims* that right by writing the public key of its data
//! directory to an immutable ConfigMap. A new volume has a new key, so its claim fails. It then
//! waits until it can join, or until an operator has restored a backup on its volume.

use crate::common::arguments::Cluster;
use crate::common::failure::{Done, Failure};
use crate::common::kubernetes::{holds_up_later_pod, refusal, with_api};
use crate::common::runtime::{asked_to_stop, block_on};
use crate::member::{self, New};
use clap::{Args, Command, FromArgMatches};
use http::StatusCode;
use serde_json::json;
use std::future::pending;
use std::path::Path;
use std::time::Duration;
use std::{fs, io, process, thread};
use synod_replica::bootstrap::bootstrap_order;
use synod_replica::identity::Digits;
use synod_server::{Config, MemberAddress};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio::sync::oneshot;
use tokio::time::timeout;

/// Name of the directory, beside the data directory, into which an operator restores a backup.
const RESTORED: &str = "restored";

/// Pause between two attempts of a pod that waits.
const WAIT_PAUSE: Duration = Duration::from_secs(2);

/// Pause before a running member retries its claim.
const RETRY_AFTER: Duration = Duration::from_secs(60);

/// Outcome of a claim on the right to bootstrap.
enum Claim {
    Granted,
    /// Another data directory has the right.
    Taken,
}

/// Gets a join token for an empty data directory, or else waits until it may take part in a bootstrap.
/// Kubernetes restarts the container after an error, which retries both.
pub(super) fn prepare(config: &mut Config, config_map: &str) -> Done {
    let mut logged = String::new();
    while_alive(&config.clone(), || {
        while !try_to_prepare(config, config_map, &mut logged)? {
            thread::sleep(WAIT_PAUSE);
        }
        Ok(())
    })
}

/// Delays the exit of a member that has failed until all later pods exist. They are created only while this
/// container runs, and may have a quorum without it.
pub(super) fn linger(config: &Config, why: &Failure) {
    let is_needed = || holds_up_later_pod(&config.name).unwrap_or(false);
    if is_needed() {
        eprintln!("{}\nThe pod exits once Kubernetes has created the later ones.", why.text());
        while_alive(config, || {
            while is_needed() {
                thread::sleep(WAIT_PAUSE);
            }
        });
    }
}

/// Returns false if the pod must wait. `logged` is the last reason for that.
fn try_to_prepare(config: &mut Config, config_map: &str, logged: &mut String) -> Result<bool, Failure> {
    let mut directory = synod_server::prepare_directory(config).map_err(super::failure)?;
    let restored = config.data_dir.with_file_name(RESTORED);
    if directory.is_blank && restored.exists() {
        let failed = |error| Failure::Storage(format!("Cannot move {}: {error}.", restored.display()));
        adopt(&restored, &config.data_dir).map_err(failed)?;
        tracing::info!("starts from the restored backup");
        directory = synod_server::prepare_directory(config).map_err(super::failure)?;
    }
    if !directory.is_blank {
        if restored.exists() {
            tracing::warn!("ignores {}, because this volume already has a member's data", restored.display());
        }
        // After a restore, the ConfigMap may be missing, and the first pod may have no data.
        claim_in_background(config_map.to_owned(), directory.public_key);
        return Ok(true);
    }

    let mut reason = match enrol(config) {
        Ok(token) => {
            config.token = Some(token);
            return Ok(true);
        }
        Err(why) => format!("cannot join an existing cluster: {}", why.text()),
    };
    let must_wait = is_first(config) && matches!(claim(config_map, directory.public_key)?, Claim::Taken);
    if must_wait {
        reason += &format!(
            "\nThe volume of {} is empty, but the ConfigMap {config_map} shows that this cluster was \
             bootstrapped before. The pod joins as soon as the others have a quorum and admit it. If their \
             volumes are lost too, see \"Backups\" in deploy/README.md.",
            config.name
        );
    }
    if *logged != reason {
        tracing::info!("{reason}");
        *logged = reason;
    }
    Ok(!must_wait)
}

/// Replaces a blank data directory. After a crash, the next start repeats that.
fn adopt(restored: &Path, data_dir: &Path) -> io::Result<()> {
    fs::remove_dir_all(data_dir)?;
    fs::rename(restored, data_dir)?;
    fs::File::open(data_dir.join(".."))?.sync_all()
}

/// Answers the probes of Kubernetes during `work`, while no member runs. A signal ends the process at once.
fn while_alive<T>(config: &Config, work: impl FnOnce() -> T) -> T {
    let (running, finished) = oneshot::channel::<()>();
    let address = config.listen_metrics_urls.first().map(|url| url.address.as_str());
    thread::scope(|scope| {
        scope.spawn(|| {
            block_on(async {
                tokio::select! {
                    _ = finished => {}
                    () = answer_probes(address) => {}
                    () = asked_to_stop() => process::exit(0),
                }
            });
        });
        let _running = running;
        work()
    })
}

/// Reports that the process is alive and not ready, for ever.
async fn answer_probes(address: Option<&str>) {
    // The member reports a port that it cannot open.
    let Ok(listener) = TcpListener::bind(address.unwrap_or_default()).await else { return pending().await };
    loop {
        let Ok((mut socket, _)) = listener.accept().await else {
            tokio::time::sleep(WAIT_PAUSE).await;
            continue;
        };
        tokio::spawn(timeout(WAIT_PAUSE, async move {
            let mut head = Vec::with_capacity(4_096);
            socket.read_buf(&mut head).await?;
            let status = if head.starts_with(b"GET /livez ") { "200 OK" } else { "503 Service Unavailable" };
            socket.write_all(format!("HTTP/1.1 {status}\r\ncontent-length: 0\r\n\r\n").as_bytes()).await
        }));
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
    // Kubernetes reuses the addresses of pods, so a stale DNS record can lead to another cluster.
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
    let body = json!({
        "apiVersion": "v1",
        "kind": "ConfigMap",
        "metadata": {"name": config_map},
        "immutable": true,
        "data": {"directory": key.to_string()},
    });
    // This creates the ConfigMap, finds it equal, or fails because it is immutable.
    let outcome = with_api(async |api| {
        let answer = api.apply(&format!("configmaps/{config_map}"), &body).await?;
        match answer.status {
            StatusCode::OK | StatusCode::CREATED => Ok(Claim::Granted),
            StatusCode::CONFLICT | StatusCode::UNPROCESSABLE_ENTITY => Ok(Claim::Taken),
            _ => Err(refusal(&answer)),
        }
    });
    outcome.map_err(|why| {
        Failure::Unreachable(format!(
            "Cannot write the ConfigMap {config_map} ({why}). Check that the pod can reach the API server of \
             Kubernetes, and that its service account may create and patch this ConfigMap."
        ))
    })
}
