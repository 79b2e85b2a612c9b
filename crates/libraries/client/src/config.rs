//! Configuration of a client.

use crate::{Error, Result};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use std::path::PathBuf;
use std::time::Duration;
use std::{env, fmt};
use synod_tls::ClientFiles;

/// Configuration of a [`Client`](crate::Client). Create it with a function, and then change its fields.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Config {
    /// Client addresses of the members, as `HOST:PORT` or `https://HOST:PORT`. They are tried in order.
    pub endpoints: Vec<String>,
    /// User, if the cluster checks permissions. Default none.
    pub login: Option<Login>,
    /// Certificates for `https` endpoints. By default, the client trusts the CAs of the operating system.
    pub tls: ClientFiles,
    /// Time limit of each call with all of its retries. Default 30 s.
    pub timeout: Duration,
}

impl Config {
    /// Endpoints of the cluster that `synod` starts without arguments, separated by commas.
    pub const DEMO_ENDPOINTS: &str = "127.0.0.1:23791,127.0.0.1:23792,127.0.0.1:23793";

    /// Creates the default configuration for these endpoints.
    pub fn new(endpoints: impl IntoIterator<Item = impl Into<String>>) -> Config {
        let endpoints = endpoints.into_iter().map(Into::into).collect();
        Config { endpoints, login: None, tls: ClientFiles::default(), timeout: Duration::from_secs(30) }
    }

    /// Reads the variables of the command line: `SYNOD_ENDPOINTS` (by default the demo's), `SYNOD_USER`,
    /// `SYNOD_CACERT`, `SYNOD_CERT` and `SYNOD_KEY`.
    ///
    /// # Errors
    /// [`Error::Invalid`] for a user without a password, or a certificate without its key.
    pub fn from_env() -> Result<Config> {
        let invalid = |why: &str| Error::Invalid(why.to_owned());
        let path = |name| env::var_os(name).map(PathBuf::from);
        let endpoints = env::var("SYNOD_ENDPOINTS");
        let mut config = Config::new(endpoints.as_deref().unwrap_or(Config::DEMO_ENDPOINTS).split(','));
        if let Ok(user) = env::var("SYNOD_USER") {
            let (name, password) = user
                .split_once(':')
                .ok_or_else(|| invalid("SYNOD_USER has no password: write NAME:PASSWORD"))?;
            config.login = Some(Login::new(name, password));
        }
        if path("SYNOD_CERT").is_some() != path("SYNOD_KEY").is_some() {
            return Err(invalid("only one of SYNOD_CERT and SYNOD_KEY is set: set both"));
        }
        config.tls.trusted_ca = path("SYNOD_CACERT");
        config.tls.identity = path("SYNOD_CERT").zip(path("SYNOD_KEY"));
        Ok(config)
    }
}

/// Name and password of a user. `Debug` shows neither.
#[derive(Clone)]
pub struct Login {
    pub(crate) authorization: String,
}

impl Login {
    /// Creates a login.
    pub fn new(name: &str, password: &str) -> Login {
        Login { authorization: format!("Basic {}", STANDARD.encode(format!("{name}:{password}"))) }
    }
}

impl fmt::Debug for Login {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Login").finish_non_exhaustive()
    }
}
