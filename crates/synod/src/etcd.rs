//! `synod etcd`: runs a member with the options of etcd 3.4 to 3.6.
//!
//! `sources` reads them, `options` has the rule for each, and `addresses` converts the URLs.

mod addresses;
mod options;
mod sources;
#[cfg(test)]
mod tests;

pub use addresses::InitialCluster;

use crate::common::failure::{Done, Failure};
use crate::serve::{self, Serve};
use clap::{Args, FromArgMatches};
use sources::Given;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use synod_replica::identity::shell_word;
use synod_server::{Config, DataDirectory, ETCD_VERSION, prepare_as_etcd};

pub const EXAMPLE: &str = "\
Example:
  synod etcd --name n1 --listen-client-urls http://127.0.0.1:2379

The binary runs this command when it is called `etcd`, so a link with that name
replaces etcd in a systemd unit or a kubeadm manifest. It reads etcd's flags and
ETCD_* variables, or else only the file that --config-file names.

Options that do not apply to Synod cause a warning, but an unsupported security
option is an error. So is a data directory that etcd has used: import its data
first. A directory that is fresh from `etcdutl snapshot restore` is adopted.
docs/how-to/migrating-from-etcd.md has the steps, and lists the options.

Set Synod's own options with the variables of `synod serve`, such as
SYNOD_BACKUP_DIR or SYNOD_CONFIG.";

/// Options of `synod etcd`.
#[derive(Args, Debug)]
pub struct Etcd {
    /// Flags in etcd's syntax
    #[arg(allow_hyphen_values = true, trailing_var_arg = true)]
    pub flags: Vec<String>,
}

/// Turns the arguments of a program with the name `etcd` into those of `synod etcd`. Also finds a request for
/// help among etcd's flags.
pub fn expand(mut arguments: Vec<OsString>) -> Vec<OsString> {
    if arguments.first().is_some_and(|program| Path::new(program).ends_with("etcd")) {
        arguments.splice(..1, ["synod".into(), "etcd".into()]);
    }
    let is_help = |word: &OsString| word == "--help" || word == "-help" || word == "-h";
    if arguments.get(1).is_some_and(|command| command == "etcd") && arguments.iter().any(is_help) {
        arguments.splice(2.., ["--help".into()]);
    }
    arguments
}

pub fn run(options: &Etcd, program: &clap::Command) -> Done {
    if options.flags.iter().any(|flag| flag == "--version" || flag == "-version") {
        println!("etcd Version: {ETCD_VERSION}\nSynod Version: {}", env!("CARGO_PKG_VERSION"));
        return Ok(());
    }
    let text = |text: OsString| text.to_string_lossy().into_owned();
    let variables = std::env::vars_os().map(|(name, value)| (text(name), text(value)));
    let mut given = Given::read(&options.flags, variables).map_err(Failure::Usage)?;
    // Without arguments, this reads the variables of `synod serve`.
    let own = Serve::augment_args(clap::Command::new("synod")).try_get_matches_from(["synod"]);
    let own = own.and_then(|matches| Serve::from_arg_matches(&matches));
    let own = own.map_err(|error| Failure::Usage(error.to_string()))?;
    let config = configuration(&mut given, &own)?;
    if DataDirectory::at(&config.data_dir) == DataDirectory::Etcd {
        return Err(Failure::Storage(import_advice(&config)));
    }
    serve::start(&own, config, &given.warnings, program, |config| {
        prepare_as_etcd(config, given.is_on("force-new-cluster")).map_err(serve::failure)?;
        maybe_create_certificate(config)
    })
}

/// Returns the file with the certificate and the key for `--auto-tls`.
fn automatic_certificate(config: &Config) -> PathBuf {
    config.data_dir.join("auto-tls.pem")
}

fn maybe_create_certificate(config: &Config) -> Done {
    let file = automatic_certificate(config);
    if config.client_transport_security.cert_file.as_ref() != Some(&file) {
        return Ok(());
    }
    let address = config.advertised_client_address().unwrap_or_default();
    let (host, _port) = address.rsplit_once(':').unwrap_or_default();
    crate::cert::ensure_self_signed(&file, &[host.trim_matches(['[', ']']).to_owned()])
}

/// Converts etcd's options. They override those of Synod in `own`.
fn configuration(given: &mut Given, own: &Serve) -> Result<Config, Failure> {
    let mut config = serve::configuration(own)?;
    options::convert(given).map_err(Failure::Usage)?.apply(&mut config)?;
    config.allow_unauthenticated = true;
    config.is_quota_lasting = true;
    config.finalizes_upgrades = true;
    config.name = given.get("name").unwrap_or("default").to_owned();
    if let Some(directory) = given.get("data-dir") {
        config.data_dir = directory.into();
    } else if !own.member.contains("data-dir") {
        config.data_dir = format!("{}.etcd", config.name).into();
    }
    if given.get("election-timeout").is_some() {
        // As in etcd, a request outlasts an election.
        config.request_timeout = config.request_timeout.max(config.election_timeout.saturating_mul(2));
    }
    addresses::apply(given, &mut config).map_err(Failure::Usage)?;
    // With only `trusted-ca-file`, etcd requires certificates, but takes no user from them.
    config.certificate_login &= config.client_transport_security.client_cert_auth;
    Ok(config)
}

fn import_advice(config: &Config) -> String {
    let scheme = if config.allows_plain_peers { "http" } else { "https" };
    let members: Vec<_> =
        config.known().map(|member| format!("{}={scheme}://{}", member.name, member.peers)).collect();
    let directory = config.data_dir.display();
    let name = &config.name;
    format!(
        "{directory} contains data of etcd, and was not changed. Stop all clients, and import them once for \
         the whole cluster, while etcd runs:\n  etcdctl snapshot save etcd.snapshot\n  synod snapshot \
         restore --from-etcd etcd.snapshot --data-dir imported --initial-cluster {}\nThe list must name \
         all members that `etcdctl member list` shows. Then stop etcd everywhere, move {directory} away, \
         and put imported/{name} in its place. See docs/how-to/migrating-from-etcd.md.",
        shell_word(&members.join(","))
    )
}
