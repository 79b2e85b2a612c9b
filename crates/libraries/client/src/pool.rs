//! The choice of a member, and the connections to it.

use crate::{Config, Error, Result};
use http::Uri;
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};
use std::{fmt, io};
use synod_http_client::http1::Connection;
use synod_tls::{ClientFiles, Protocol, TlsError, dial};

/// Maximum number of idle connections. Additional ones are closed after their request.
const IDLE_MAX: usize = 64;

/// Address of a member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Endpoint {
    authority: String,
    pub(crate) is_secure: bool,
}

impl Endpoint {
    /// Parses `HOST:PORT`, or a URL, whose path is ignored.
    pub(crate) fn parse(address: &str) -> Option<Endpoint> {
        let (scheme, rest) = address.trim().split_once("://").unwrap_or(("http", address.trim()));
        let uri: Uri = rest.split('/').next().filter(|authority| !authority.contains('@'))?.parse().ok()?;
        let authority = format!("{}:{}", uri.host()?, uri.port_u16()?);
        matches!(scheme, "http" | "https").then(|| Endpoint { authority, is_secure: scheme == "https" })
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", if self.is_secure { "https://" } else { "" }, self.authority)
    }
}

#[derive(Debug)]
pub(crate) struct Pool {
    endpoints: Vec<Endpoint>,
    files: ClientFiles,
    /// Loaded for the first use, because most systems have hundreds of CAs.
    tls: OnceLock<std::result::Result<synod_tls::Client, TlsError>>,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    /// Position of the configured endpoint that was chosen last.
    turn: usize,
    /// That endpoint, or the member to which it has redirected.
    target: Endpoint,
    /// Connections to the target.
    idle: Vec<Connection>,
}

impl Pool {
    pub(crate) fn new(config: &Config) -> Result<Pool> {
        // The message omits the address, which might contain a password.
        let invalid = || {
            Error::Invalid("an endpoint is missing or invalid: write HOST:PORT or https://HOST:PORT".into())
        };
        let endpoints: Option<Vec<Endpoint>> =
            config.endpoints.iter().map(|address| Endpoint::parse(address)).collect();
        let endpoints = endpoints.filter(|endpoints| !endpoints.is_empty()).ok_or_else(invalid)?;
        let state = Mutex::new(State { turn: 0, target: endpoints[0].clone(), idle: Vec::new() });
        let pool = Pool { endpoints, files: config.tls.clone(), tls: OnceLock::new(), state };

        if pool.files != ClientFiles::default() {
            if let Some(plain) = pool.endpoints.iter().find(|endpoint| !endpoint.is_secure) {
                return Err(Error::Invalid(format!(
                    "TLS is configured, but {plain} would not use it: write https://{plain}"
                )));
            }
            pool.tls().map_err(|why| Error::Invalid(why.to_string()))?;
        }
        Ok(pool)
    }

    pub(crate) fn target(&self) -> Endpoint {
        self.state().target.clone()
    }

    pub(crate) fn redirect(&self, to: &Endpoint) {
        let mut state = self.state();
        if state.target != *to {
            state.target = to.clone();
            state.idle.clear();
        }
    }

    /// Returns the next member to try. Tasks that fail at the same one advance only once.
    pub(crate) fn after(&self, failed: &Endpoint) -> Endpoint {
        let mut state = self.state();
        for _ in &self.endpoints {
            if state.target == *failed {
                state.turn = (state.turn + 1) % self.endpoints.len();
                state.target = self.endpoints[state.turn].clone();
                state.idle.clear();
            }
        }
        state.target.clone()
    }

    pub(crate) async fn connect(&self, to: &Endpoint) -> io::Result<Connection> {
        if let Some(idle) = self.take_idle(to) {
            return Ok(idle);
        }
        let tls = to.is_secure.then(|| self.tls()).transpose()?;
        let stream = dial(&to.authority, tls, Protocol::Http1).await?;
        Connection::new(stream, &to.authority).await.map_err(io::Error::other)
    }

    pub(crate) fn keep(&self, to: &Endpoint, connection: Connection) {
        let mut state = self.state();
        if state.target == *to && state.idle.len() < IDLE_MAX {
            state.idle.push(connection);
        }
    }

    fn take_idle(&self, to: &Endpoint) -> Option<Connection> {
        let mut state = self.state();
        state.idle.retain(|connection| !connection.is_closed());
        if state.target == *to { state.idle.pop() } else { None }
    }

    fn tls(&self) -> io::Result<&synod_tls::Client> {
        let loaded = self.tls.get_or_init(|| synod_tls::Client::new(&self.files));
        loaded.as_ref().map_err(|why| io::Error::other(why.clone()))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
