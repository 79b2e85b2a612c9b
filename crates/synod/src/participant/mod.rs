//! `synod participant`: external systems that take part in transactions and sagas.

mod test;

use clap::{Args, Subcommand};
use http::Method;
use serde_json::{Value, json};
use std::path::{Path, PathBuf};
use synod_cli::api::{self, segment};
use synod_cli::arguments::{Cluster, PasswordSource};
use synod_cli::failure::{Done, Failure};
use synod_cli::http::authority;

pub const EXAMPLE: &str = "\
Examples:
  # A PostgreSQL database, with the password in a variable
  synod participant add ledger --password-env LEDGER_PASSWORD \\
      --postgres postgres://synod@127.0.0.1:5432/ledger
  # A keyspace of another cluster
  synod participant add bank3 --cluster 127.0.0.1:2679 --keyspace bank3
  # An HTTP service for sagas. With --two-phase, it takes part in transactions too
  synod participant add shop --http http://127.0.0.1:8080/saga
  synod participant list
  synod participant remove shop

Other users of the machine can see the command line, so keep passwords out of
it: use --password-env, --password-file or --header-env. The cluster never shows
them. To change an address or credentials, add the participant again, with all
of its options.";

/// Subcommands of `synod participant`.
#[derive(Subcommand, Debug)]
pub enum ParticipantCommand {
    /// Register an external system under a name
    Add(Box<ParticipantAdd>),
    /// List the external participants
    List(Cluster),
    /// Remove an external participant that no open transaction needs
    Remove(ParticipantRemove),
    /// Check that an HTTP service tolerates repeated, late and concurrent requests; needs no cluster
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
    /// Client addresses of another Synod cluster
    #[arg(
        long = "cluster",
        group = "kind",
        value_name = "ENDPOINTS",
        value_delimiter = ',',
        requires = "keyspace"
    )]
    pub other: Vec<String>,
    /// Keyspace of the other cluster
    #[arg(long, requires = "other")]
    pub keyspace: Option<String>,
    /// HTTP service that recognises a repeated request by its Idempotency-Key
    #[arg(long, group = "kind", value_name = "URL")]
    pub http: Option<String>,
    /// Let the service take part in two-phase commit too
    #[arg(long, requires = "http")]
    pub two_phase: bool,
    #[command(flatten)]
    pub service: ServiceCredentials,
    /// User of the other cluster, if it checks permissions
    #[arg(long, value_name = "NAME", requires = "other")]
    pub cluster_user: Option<String>,
    #[command(flatten)]
    pub password: PasswordSource,
    /// Show the member's certificate to this participant if it asks for one
    #[arg(long)]
    pub member_certificate: bool,
    #[command(flatten)]
    pub cluster: Cluster,
}

/// Credentials for an HTTP service.
#[derive(Args, Debug)]
pub struct ServiceCredentials {
    /// Header of every request to the service, with its value in a variable; may be repeated
    #[arg(long, value_name = "HEADER=VARIABLE")]
    pub header_env: Vec<String>,
    /// Client certificate for the service, in PEM format
    #[arg(long, value_name = "FILE", requires = "service_key")]
    pub service_cert: Option<PathBuf>,
    /// Private key of that certificate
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
            std::fs::read_to_string(path).map_err(|why| format!("Cannot read {}: {why}.", path.display()))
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
    /// Also remove an unreachable database or service. Aborted transactions may stay prepared in it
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
        ParticipantCommand::Test(options) => test::run(options),
    }
}

fn add(options: &ParticipantAdd) -> Done {
    let form = form(options).map_err(Failure::Usage)?;
    let path = format!("/v1/participants/{}", segment(&options.name));
    let answer = api::call(&options.cluster, Method::PUT, &path, Some(&form))?;
    match options.cluster.json {
        true => println!("{answer}"),
        false => println!("{} is registered: {}", options.name, described(&answer)),
    }
    Ok(())
}

fn list(cluster: &Cluster) -> Done {
    let answer = api::call(cluster, Method::GET, "/v1/participants", None)?;
    if cluster.json {
        println!("{answer}");
        return Ok(());
    }
    let all = answer["participants"].as_array().map(Vec::as_slice).unwrap_or_default();
    if all.is_empty() {
        println!("There are no external participants. `synod participant add` registers one.");
    }
    for one in all {
        println!("{:<16} {}", one["name"].as_str().unwrap_or("?"), described(one));
    }
    Ok(())
}

fn remove(options: &ParticipantRemove) -> Done {
    let path = format!("/v1/participants/{}?force={}", segment(&options.name), options.force);
    let answer = api::call(&options.cluster, Method::DELETE, &path, None)?;
    match options.cluster.json {
        true => println!("{answer}"),
        false => println!("{} is removed", options.name),
    }
    Ok(())
}

/// Returns the API request for the options. The error is one line for the user.
fn form(options: &ParticipantAdd) -> Result<Value, String> {
    let password = options.password.read().map_err(|error| error.to_string())?;
    let mut form = if let Some(url) = &options.postgres {
        json!({"kind": "postgres", "url": with_password(url, password.as_deref())?})
    } else if let Some(url) = &options.http {
        json!({"kind": "http", "url": with_password(url, password.as_deref())?})
    } else if password.is_some() != options.cluster_user.is_some() {
        return Err(
            "A login at another cluster needs --cluster-user, and --password-env or --password-file.".into(),
        );
    } else {
        let endpoints = options.other.iter().map(|endpoint| match endpoint.contains("://") {
            true => endpoint.clone(),
            false => format!("http://{endpoint}"),
        });
        json!({"kind": "cluster", "endpoints": endpoints.collect::<Vec<_>>(), "keyspace": options.keyspace})
    };
    if let Some(user) = &options.cluster_user {
        (form["user"], form["password"]) = (json!(user), json!(password));
    }
    if options.member_certificate {
        form["member-certificate"] = true.into();
    }
    let headers = options.service.headers()?;
    let identity = options.service.identity()?;
    if options.http.is_none() && (!headers.is_empty() || identity.is_some()) {
        return Err("--header-env and --service-cert need --http.".into());
    }
    headers.into_iter().for_each(|(name, value)| form["headers"][name] = value.into());
    if let Some((certificate, key)) = identity {
        (form["certificate"], form["private-key"]) = (certificate.into(), key.into());
    }
    if options.two_phase {
        form["two-phase"] = true.into();
    }
    Ok(form)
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
fn described(one: &Value) -> String {
    let text = |field: &str| one[field].as_str().unwrap_or_default();
    match text("kind") {
        "cluster" => {
            let endpoints = one["endpoints"].as_array().into_iter().flatten().filter_map(Value::as_str);
            let endpoints: Vec<_> = endpoints.map(authority).collect();
            format!("keyspace {} of the cluster at {}", text("keyspace"), endpoints.join(", "))
        }
        "postgres" => format!("PostgreSQL at {}", without_password(text("url"))),
        "http" => {
            let more = if one["two-phase"] == true { " and transactions" } else { "" };
            format!("a service at {}, for sagas{more}", without_password(text("url")))
        }
        other => format!("unknown kind {other}"),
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
        let shown = described(
            &json!({"kind": "postgres", "url": "postgres://synod:secret@h:5432/d?password=secret"}),
        );
        assert_eq!(shown, "PostgreSQL at postgres://synod@h:5432/d");
        let shown = described(
            &json!({"kind": "cluster", "endpoints": ["http://h:1", "http://h:2"], "keyspace": "b"}),
        );
        assert_eq!(shown, "keyspace b of the cluster at h:1, h:2");
    }
}
