//! Options that several commands share.

use crate::common::running_demos;
use clap::Args;
use std::convert::Infallible;
use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;
use std::sync::OnceLock;
use std::time::Duration;
use synod_auth::basic_authorization;
use synod_protocols::catalogue::{REPLICATED_LOGS, replicated_log};
use synod_runtime::config::InvalidValue;
use synod_runtime::config::units::{parse_duration, parse_size};

/// Maximum length of a password in bytes.
const PASSWORD_BYTES_MAX: usize = 1024;

/// Cluster to send requests to.
#[derive(Args, Debug)]
pub struct Cluster {
    #[command(flatten)]
    pub at: Endpoints,
    /// Timeout for each member
    #[arg(long, value_name = "TIME", default_value = "5s", value_parser = parse_duration)]
    pub timeout: Duration,
    #[command(flatten)]
    pub login: Login,
    /// Print the result as JSON
    #[arg(long)]
    pub json: bool,
}

/// User who makes the requests.
#[derive(Args, Clone, Debug, Default)]
pub struct Login {
    /// User and password, if authentication is enabled. Prefer the variable, because other users of the
    /// machine can see command lines
    #[arg(long, env = "SYNOD_USER", value_name = "NAME:PASSWORD", hide_env_values = true)]
    pub user: Option<User>,
}

impl Login {
    /// Returns the header `Authorization` with the user's password, if there is a user. A member verifies it
    /// without a quorum.
    ///
    /// # Errors
    /// [`PasswordError::Missing`] if there is a user without a password.
    pub fn basic(&self) -> Result<Option<String>, PasswordError> {
        Ok(self.name_and_password()?.map(|(name, password)| basic_authorization(name, password)))
    }

    /// Returns the user's name and password, if there is a user.
    ///
    /// # Errors
    /// [`PasswordError::Missing`] if there is a user without a password.
    pub fn name_and_password(&self) -> Result<Option<(&str, &str)>, PasswordError> {
        let Some(User { name, password }) = &self.user else { return Ok(None) };
        let password = password.as_deref().ok_or(PasswordError::Missing)?;
        Ok(Some((name, password)))
    }
}

/// Source of a password. Other users of the machine could read one on the command line.
#[derive(Args, Debug)]
pub struct PasswordSource {
    /// Environment variable that contains the password
    #[arg(long, value_name = "NAME", conflicts_with = "password_file")]
    pub password_env: Option<String>,
    /// File whose first line is the password
    #[arg(long, value_name = "FILE")]
    pub password_file: Option<PathBuf>,
}

impl PasswordSource {
    /// Returns the password, or `None` without a source.
    ///
    /// # Errors
    /// The source cannot be read, or the password is empty or too long. In a file, it must not have
    /// white space at its ends, which nobody would see.
    pub fn read(&self) -> Result<Option<String>, PasswordError> {
        let (text, from) = match (&self.password_env, &self.password_file) {
            (Some(name), _) => {
                let text = std::env::var(name).map_err(|_| PasswordError::Variable(name.clone()))?;
                (text, name.clone())
            }
            (None, Some(path)) => {
                let from = path.display().to_string();
                let text =
                    synod_text_file::read(path).map_err(|error| PasswordError::File(from.clone(), error))?;
                let line = text.lines().next().unwrap_or_default();
                if line != line.trim() {
                    return Err(PasswordError::Spaces(from));
                }
                (line.to_owned(), from)
            }
            (None, None) => return Ok(None),
        };
        match text.len() {
            0 => Err(PasswordError::Empty(from)),
            1..=PASSWORD_BYTES_MAX => Ok(Some(text)),
            _ => Err(PasswordError::TooLong(from)),
        }
    }
}

/// Reason why a password cannot be used. It names the source, and never the password.
#[derive(Debug, thiserror::Error)]
pub enum PasswordError {
    #[error("--user and SYNOD_USER need a name, a colon and the password")]
    Missing,
    #[error("--password-env: the variable {0} is not set, or is not UTF-8.")]
    Variable(String),
    #[error("--password-file: cannot read {0}: {1}.")]
    File(String, std::io::Error),
    #[error("The password in {0} is empty.")]
    Empty(String),
    #[error(
        "The password in {0} begins or ends with white space. Remove it, or use --password-env to keep it."
    )]
    Spaces(String),
    #[error("The password in {0} is longer than {PASSWORD_BYTES_MAX} bytes.")]
    TooLong(String),
}

/// Name and password of a user. `Debug` shows neither.
#[derive(Clone)]
pub struct User {
    pub name: String,
    /// `None` if the colon is missing. That is not an error of the argument, whose message would show a
    /// password without a name.
    pub password: Option<String>,
}

impl FromStr for User {
    type Err = Infallible;

    fn from_str(text: &str) -> Result<User, Infallible> {
        let (name, password) = text.split_once(':').map_or((text, None), |(name, rest)| (name, Some(rest)));
        Ok(User { name: name.to_owned(), password: password.map(str::to_owned) })
    }
}

impl fmt::Debug for User {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("User").finish_non_exhaustive()
    }
}

impl Cluster {
    /// Client addresses of the members.
    pub fn endpoints(&self) -> &[String] {
        &self.at.endpoints
    }
}

/// Client addresses of a cluster.
#[derive(Args, Debug)]
pub struct Endpoints {
    /// Client addresses of the members, separated by commas. Prefix them with https:// for TLS [default: the
    /// running demo]
    #[arg(long, env = "SYNOD_ENDPOINTS", value_name = "HOST:PORT", value_delimiter = ',',
          default_value = demo_endpoints(), hide_default_value = true, hide_env_values = true)]
    pub endpoints: Vec<String>,
    #[command(flatten)]
    #[allow(dead_code, reason = "`tls::configure` reads them before the command starts")]
    pub tls: TlsOptions,
}

/// TLS options for `https` endpoints, with the names of `etcdctl`.
#[derive(Args, Clone, Debug, Default)]
pub struct TlsOptions {
    /// CA certificates that verify https:// endpoints [default: the system's trust store]
    #[arg(
        help_heading = "TLS",
        id = "tls-cacert",
        long = "cacert",
        env = "SYNOD_CACERT",
        value_name = "FILE"
    )]
    pub cacert: Option<PathBuf>,
    /// Client certificate for mTLS
    #[arg(
        help_heading = "TLS",
        id = "tls-cert",
        long = "cert",
        env = "SYNOD_CERT",
        value_name = "FILE",
        requires = "tls-key"
    )]
    pub cert: Option<PathBuf>,
    /// Private key of --cert
    #[arg(
        help_heading = "TLS",
        id = "tls-key",
        long = "key",
        env = "SYNOD_KEY",
        value_name = "FILE",
        requires = "tls-cert"
    )]
    pub key: Option<PathBuf>,
    /// Do not verify the members' certificates. Use this only for tests
    #[arg(
        help_heading = "TLS",
        id = "tls-skip",
        long = "insecure-skip-tls-verify",
        env = "SYNOD_INSECURE_SKIP_TLS_VERIFY"
    )]
    pub insecure_skip_tls_verify: bool,
}

/// Returns the endpoints of the latest demo that runs, or those that a demo would have.
fn demo_endpoints() -> &'static str {
    static ENDPOINTS: OnceLock<String> = OnceLock::new();
    ENDPOINTS.get_or_init(|| {
        running_demos::latest()
            .map_or_else(|| synod_client::Config::DEMO_ENDPOINTS.to_owned(), |demo| demo.endpoints)
    })
}

/// Parses a size, such as `256` or `2GiB`, into bytes.
///
/// # Errors
/// The text is not a size.
pub fn size(text: &str) -> Result<usize, InvalidValue> {
    parse_size(text).map(|bytes| usize::try_from(bytes).unwrap_or(usize::MAX))
}

/// Returns the full name of a replicated log, given any of its names.
///
/// # Errors
/// The name is unknown, or that of single-decree Paxos.
pub fn protocol(text: &str) -> Result<String, ProtocolError> {
    if text == "paxos" {
        return Err(ProtocolError::SingleDecree);
    }
    replicated_log(text).map(String::from).ok_or(ProtocolError::Unknown)
}

/// Reason why a name is not that of a replicated log.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProtocolError {
    #[error(
        "single-decree Paxos agrees on one value only. Use `multi-paxos` for a replicated log, or see \
         `synod flp`"
    )]
    SingleDecree,
    #[error("use one of {}", REPLICATED_LOGS.join(", "))]
    Unknown,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paxos_is_refused_with_what_to_write_instead() {
        assert_eq!(protocol("vr").as_deref(), Ok("viewstamped"));
        assert!(protocol("paxos").is_err_and(|why| why.to_string().contains("`multi-paxos`")));
        assert!(
            protocol("gossip")
                .is_err_and(|why| why.to_string().contains("raft, multi-paxos, zab, viewstamped"))
        );
    }
}
