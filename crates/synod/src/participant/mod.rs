//! `synod participant`: external systems that take part in transactions and sagas.

mod test;

use crate::common::api::{self, print_json, segment};
use crate::common::arguments::{Cluster, PasswordSource};
use crate::common::failure::{Done, Failure};
use crate::common::http::authority;
use crate::table;
use clap::{Args, Subcommand};
use http::Method;
use std::path::{Path, PathBuf};
use synod_api::participants::{Participant, ParticipantKind, ParticipantList, Registration};

pub const EXAMPLE: &str = "\
Examples:
  # A PostgreSQL database, with the password in a variable
  synod participant add ledger --password-env LEDGER_PASSWORD \\
      --postgres postgres://synod@127.0.0.1:5432/ledger
  # A keyspace of another cluster
  synod participant add bank3 --remote-cluster 127.0.0.1:2679 --keyspace bank3
  # An HTTP service for sagas. With --two-phase, it takes part in transactions too
  synod participant add shop --http http://127.0.0.1:8080/saga
  synod participant list
  synod participant remove shop
  # After a restore, once the old cluster is gone
  synod participant activate

Other users of the machine can see the command line, so keep passwords out of
it: use --password-env, --password-file or --header-env. The cluster never shows
them. To change an address or credentials, add the participant again, with all
of its options.";

/// Subcommands of `synod participant`.
#[derive(Subcommand, Debug)]
pub enum ParticipantCommand {
    /// Add an external participant, or update its address and credentials
    Add(Box<ParticipantAdd>),
    /// List the external participants
    List(Cluster),
    /// Remove an external participant that no open transaction needs
    Remove(ParticipantRemove),
    /// Let a restored cluster call its participants. Run this only if the old cluster is gone for good
    Activate(Cluster),
    /// Test, without a cluster, that an HTTP service tolerates duplicate, late and concurrent requests
    #[command(after_help = test::HELP)]
    Test(test::ParticipantTest),
}

/// Options of `synod participant add`.
#[derive(Args, Debug)]
#[command(group(clap::ArgGroup::new("kind").required(true)))]
pub struct ParticipantAdd {
    /// Name of the participant in transactions and sagas
    pub name: String,
    /// PostgreSQL database that allows prepared transactions: postgres://USER@HOST/DATABASE
    #[arg(long, group = "kind", value_name = "URL")]
    pub postgres: Option<String>,
    /// Client addresses of a remote Synod cluster, separated by commas
    #[arg(long, group = "kind", value_name = "HOST:PORT", value_delimiter = ',', requires = "keyspace")]
    pub remote_cluster: Vec<String>,
    /// Keyspace in the remote cluster
    #[arg(long, value_name = "NAME", requires = "remote_cluster")]
    pub keyspace: Option<String>,
    /// HTTP service that deduplicates requests by their Idempotency-Key
    #[arg(long, group = "kind", value_name = "URL")]
    pub http: Option<String>,
    /// Use the service in two-phase commit as well as in sagas
    #[arg(long, requires = "http")]
    pub two_phase: bool,
    #[command(flatten)]
    pub service: ServiceCredentials,
    /// User in the remote cluster, if it has authentication enabled
    #[arg(long, value_name = "NAME", requires = "remote_cluster")]
    pub remote_user: Option<String>,
    #[command(flatten)]
    pub password: PasswordSource,
    /// Present the member's certificate if this participant requests mTLS
    #[arg(long)]
    pub member_certificate: bool,
    #[command(flatten)]
    pub cluster: Cluster,
}

/// Credentials for an HTTP service.
#[derive(Args, Debug)]
pub struct ServiceCredentials {
    /// Header to send with every request, and the environment variable with its value; can be repeated
    #[arg(long, value_name = "HEADER=VARIABLE")]
    pub header_env: Vec<String>,
    /// Client certificate for the service, in PEM format
    #[arg(long, value_name = "FILE", requires = "service_key")]
    pub service_cert: Option<PathBuf>,
    /// Private key of --service-cert
    #[arg(long, value_name = "FILE", requires = "service_cert")]
    pub service_key: Option<PathBuf>,
}

impl ServiceCredentials {
    fn headers(&self) -> Result<Vec<(String, String)>, String> {
        let header = |pair: &String| {
            // The text is not repeated: it may be a secret that was passed by mistake.
            let (name, variable) = pair.split_once('=').ok_or("--header-env needs HEADER=VARIABLE.")?;
            let value = std::env::var(variable)
                .map_err(|_| format!("The variable for the header {name} is not set."))?;
            Ok((name.to_owned(), value))
        };
        self.header_env.iter().map(header).collect()
    }

    /// Returns the certificate and its key, if there are any.
    fn identity(&self) -> Result<Option<(String, String)>, String> {
        let read = |path: &Path| {
            synod_text_file::read(path).map_err(|why| format!("Cannot read {}: {why}.", path.display()))
        };
        let files = self.service_cert.as_ref().zip(self.service_key.as_ref());
        files.map(|(certificate, key)| Ok((read(certificate)?, read(key)?))).transpose()
    }
}

/// Options of `synod participant remove`.
#[derive(Args, Debug)]
pub struct ParticipantRemove {
    /// Name of the participant
    pub name: String,
    /// Remove the participant even if it is unreachable. Aborted transactions may stay prepared there
    #[arg(long)]
    pub force: bool,
    #[command(flatten)]
    pub cluster: Cluster,
}

pub fn run(command: &ParticipantCommand) -> Done {
    match command {
        ParticipantCommand::Add(options) => add(options),
        ParticipantCommand::List(cluster) => list(cluster),
        ParticipantCommand::Remove(options) => remove(options),
        ParticipantCommand::Activate(cluster) => activate(cluster),
        ParticipantCommand::Test(options) => test::run(options),
    }
}

fn add(options: &ParticipantAdd) -> Done {
    let form = form(options).map_err(Failure::Usage)?;
    let path = format!("/v1/participants/{}", segment(&options.name));
    let answer = api::send(&options.cluster, Method::PUT, &path, &form)?;
    match options.cluster.json {
        true => print_json(&answer),
        false => println!("Added participant {}: {}.", options.name, described(&answer)),
    }
    Ok(())
}

fn list(cluster: &Cluster) -> Done {
    let answer: ParticipantList = api::call(cluster, Method::GET, "/v1/participants")?;
    if cluster.json {
        print_json(&answer);
        return Ok(());
    }
    let all = &answer.participants;
    if all.is_empty() {
        println!("There are no external participants. `synod participant add` registers one.");
    }
    table::print(["name", "system"], all.iter().map(|one| [one.name.clone(), described(one)]));
    Ok(())
}

fn remove(options: &ParticipantRemove) -> Done {
    let path = format!("/v1/participants/{}?force={}", segment(&options.name), options.force);
    let answer: Participant = api::call(&options.cluster, Method::DELETE, &path)?;
    match options.cluster.json {
        true => print_json(&answer),
        false => println!("Removed participant {}.", options.name),
    }
    Ok(())
}

fn activate(cluster: &Cluster) -> Done {
    let answer: ParticipantList = api::call(cluster, Method::POST, "/v1/activate-participants")?;
    match cluster.json {
        true => print_json(&answer),
        false => println!("All participants ({}) are active.", answer.participants.len()),
    }
    Ok(())
}

/// Returns the API request for the options. The error is one line for the user.
fn form(options: &ParticipantAdd) -> Result<Registration, String> {
    let password = options.password.read().map_err(|error| error.to_string())?;
    let headers = options.service.headers()?;
    let (certificate, private_key) = options.service.identity()?.unzip();
    let member_certificate = options.member_certificate;
    if let Some(url) = &options.http {
        return Ok(Registration::Http {
            url: with_password(url, password.as_deref())?,
            two_phase: options.two_phase,
            headers: headers.into_iter().collect(),
            certificate,
            private_key,
            member_certificate,
        });
    }
    if !headers.is_empty() || certificate.is_some() || options.two_phase {
        return Err("--two-phase, --header-env and --service-cert need --http.".into());
    }

    if let Some(url) = &options.postgres {
        let url = with_password(url, password.as_deref())?;
        return Ok(Registration::Postgres {
            url,
            member_certificate,
            identity: String::new(),
            former_url: None,
        });
    }

    if password.is_some() != options.remote_user.is_some() {
        return Err(
            "A login at another cluster needs --remote-user, and --password-env or --password-file.".into()
        );
    }
    let endpoints = options.remote_cluster.iter().map(|endpoint| match endpoint.contains("://") {
        true => endpoint.clone(),
        false => format!("http://{endpoint}"),
    });
    Ok(Registration::Cluster {
        endpoints: endpoints.collect(),
        keyspace: options.keyspace.clone().unwrap_or_default(),
        found: None,
        user: options.remote_user.clone(),
        password,
        reply_token: String::new(),
        member_certificate,
    })
}

/// Inserts the password after the user in `scheme://user@host/...`. Errors never repeat the URL, which may
/// contain a secret.
fn with_password(url: &str, password: Option<&str>) -> Result<String, String> {
    let Some((scheme, rest)) = url.split_once("://") else {
        return Err("The URL has no scheme. Example: postgres://USER@HOST/DATABASE".into());
    };
    let Some(password) = password else { return Ok(url.to_owned()) };
    let (authority, path) = rest.split_at(rest.find(['/', '?', '#']).unwrap_or(rest.len()));
    match authority.rsplit_once('@') {
        None => Err("A password needs a user in the URL. Example: postgres://USER@HOST/DATABASE".into()),
        Some((user, _)) if user.contains(':') => {
            Err("The URL has a password already: remove it, or --password-env and --password-file.".into())
        }
        Some((user, host)) => Ok(format!("{scheme}://{user}:{}@{host}{path}", segment(password))),
    }
}

/// Describes a participant in one line, without passwords. The cluster omits them, but this does not rely on
/// it.
fn described(one: &Participant) -> String {
    let url = without_password(one.url.as_deref().unwrap_or_default());
    match one.kind {
        ParticipantKind::Cluster => {
            let endpoints = Vec::from_iter(one.endpoints.iter().map(|endpoint| authority(endpoint)));
            let keyspace = one.keyspace.as_deref().unwrap_or_default();
            format!("keyspace {keyspace} of the cluster at {}", endpoints.join(", "))
        }
        ParticipantKind::Postgres => format!("PostgreSQL at {url}"),
        ParticipantKind::Http if one.two_phase => format!("a service at {url}, for sagas and transactions"),
        ParticipantKind::Http => format!("a service at {url}, for sagas"),
        ParticipantKind::Unknown => "unknown kind".to_owned(),
    }
}

fn without_password(url: &str) -> String {
    let Some((scheme, rest)) = url.split_once("://") else { return "an address".into() };
    // The query may contain a password, too.
    let rest = rest.split(['?', '#']).next().unwrap_or_default();
    let (authority, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
    match authority.rsplit_once('@') {
        Some((user, host)) => {
            format!("{scheme}://{}@{host}{path}", user.split(':').next().unwrap_or_default())
        }
        None => format!("{scheme}://{rest}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_goes_behind_its_user_and_is_encoded() {
        let url = with_password("postgres://synod@127.0.0.1:5432/ledger?x=1", Some("p@ss/:word"));
        assert_eq!(url.expect("well"), "postgres://synod:p%40ss%2F%3Aword@127.0.0.1:5432/ledger?x=1");
        assert_eq!(with_password("http://h/p", None).expect("well"), "http://h/p");
    }

    #[test]
    fn an_address_that_cannot_take_a_password_is_refused_without_being_repeated() {
        for url in ["postgres://u:secret@h/d", "secret-host/d", "postgres://host/d"] {
            let error = with_password(url, Some("hush")).expect_err(url);
            assert!(
                !error.contains("secret") && !error.contains("hush") && !error.contains("//host"),
                "{error}"
            );
        }
    }

    #[test]
    fn no_password_is_ever_shown() {
        let shown = described(&Participant {
            kind: ParticipantKind::Postgres,
            url: Some("postgres://synod:secret@h:5432/d?password=secret".into()),
            ..Participant::default()
        });
        assert_eq!(shown, "PostgreSQL at postgres://synod@h:5432/d");
        let shown = described(&Participant {
            kind: ParticipantKind::Cluster,
            endpoints: vec!["http://h:1".into(), "http://h:2".into()],
            keyspace: Some("b".into()),
            ..Participant::default()
        });
        assert_eq!(shown, "keyspace b of the cluster at h:1, h:2");
    }
}
