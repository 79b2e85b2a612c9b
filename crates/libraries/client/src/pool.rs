//! The choice of a member, and the connections to it.

use crate::{Config, Error, Result};
use http::Uri;
use std::net::SocketAddr;
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};
use std::{fmt, io};
use synod_http_client::http1::{self, Connection};
use synod_http_client::tcp;
use synod_tls::{ClientFiles, Protocol, TlsError, open};

/// Address of a member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Endpoint {
    authority: String,
    is_secure: bool,
}

impl Endpoint {
    /// Parses `HOST:PORT`, or a URL, whose path is ignored.
    fn parse(address: &str) -> Option<Endpoint> {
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
    /// Connections to the endpoint whose turn it is.
    idle: http1::Pool<Endpoint>,
}

#[derive(Debug)]
struct State {
    /// Position of the endpoint that gets the next request.
    turn: usize,
    /// The address of its name that is in use, so that all connections lead to one member.
    address: Option<SocketAddr>,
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
        let state = Mutex::new(State { turn: 0, address: None });
        let idle = http1::Pool::default();
        let pool = Pool { endpoints, files: config.tls.clone(), tls: OnceLock::new(), state, idle };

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

    pub(crate) fn target(&self) -> &Endpoint {
        &self.endpoints[self.state().turn]
    }

    pub(crate) async fn can_fail_over(&self) -> bool {
        self.endpoints.len() > 1 || tcp::servers_of(&self.endpoints[0].authority).await > 1
    }

    /// Returns the next member to try. Tasks that fail at the same one advance only once.
    pub(crate) fn after(&self, failed: &Endpoint) -> &Endpoint {
        let mut state = self.state();
        for _ in &self.endpoints {
            if self.endpoints[state.turn] == *failed {
                state.turn = (state.turn + 1) % self.endpoints.len();
                state.address = None;
                self.idle.close(|_| true);
            }
        }
        &self.endpoints[state.turn]
    }

    pub(crate) async fn connect(&self, to: &Endpoint) -> io::Result<Connection> {
        if let Some(idle) = self.idle.take(to) {
            return Ok(idle);
        }
        let tls = to.is_secure.then(|| self.tls()).transpose()?;
        let address = self.state_of(to).and_then(|state| state.address);
        let socket = match address {
            Some(address) => tcp::connect_any(&[address]).await?,
            None => tcp::connect(&to.authority).await?,
        };
        if let Some(mut state) = self.state_of(to) {
            state.address = socket.peer_addr().ok();
        }
        let stream = open(socket, &to.authority, tls, Protocol::Http1).await?;
        Connection::new(stream, &to.authority).await.map_err(io::Error::other)
    }

    pub(crate) fn keep(&self, to: &Endpoint, connection: Connection) {
        if let Some(_turn) = self.state_of(to) {
            self.idle.keep(to.clone(), connection);
        }
    }

    /// Returns the state if it is the turn of this endpoint.
    fn state_of(&self, endpoint: &Endpoint) -> Option<MutexGuard<'_, State>> {
        Some(self.state()).filter(|state| self.endpoints[state.turn] == *endpoint)
    }

    fn tls(&self) -> io::Result<&synod_tls::Client> {
        let loaded = self.tls.get_or_init(|| synod_tls::Client::new(&self.files));
        loaded.as_ref().map_err(|why| io::Error::other(why.clone()))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
