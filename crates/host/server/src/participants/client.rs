//! HTTP client for other clusters and services, with limits on size and time. Reuses connections.

use super::{Base, Credentials};
use bytes::Bytes;
use http::Method;
use litemap::LiteMap;
use std::fmt;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;
use synod_http_client::http1::{Answer, Connection, Request};
use synod_protocols::commit::one_line;
use synod_runtime::tls::{Identity, Protocol, dial, outgoing};

/// Maximum number of idle connections kept per address.
const IDLE_MAX: usize = 64;

/// An HTTP client with a pool of idle connections, for the addresses of one participant. It follows no
/// redirects.
#[derive(Debug, Default)]
pub(crate) struct Client {
    credentials: Credentials,
    /// The participant's own client certificate, instead of the member's.
    pub(super) identity: Option<Identity>,
    /// By authority. The flag is true for TLS.
    idle: Mutex<LiteMap<(bool, String), Vec<Connection>>>,
}

impl Client {
    pub(crate) fn new(credentials: Credentials) -> Client {
        Client { credentials, ..Client::default() }
    }

    /// Sends a POST request with a JSON body. `bounds` are the timeout for the whole response, and the
    /// maximum size of its body in bytes. The request may be sent twice if a pooled connection closes: it
    /// must be idempotent.
    ///
    /// # Errors
    /// If there is no response. The request may have been carried out.
    pub(crate) async fn post(
        &self,
        base: &Base,
        path: &str,
        headers: &[(&str, &str)],
        body: &Bytes,
        bounds: (Duration, usize),
    ) -> Result<Answer, String> {
        self.ask(base, &Request { method: &Method::POST, path, headers, body }, bounds).await
    }

    /// Sends a GET request. `bounds` are the same as for [`Client::post`].
    pub(crate) async fn get(
        &self,
        base: &Base,
        path: &str,
        bounds: (Duration, usize),
    ) -> Result<Answer, String> {
        self.ask(base, &Request { method: &Method::GET, path, headers: &[], body: &Bytes::new() }, bounds)
            .await
    }

    async fn ask(
        &self,
        base: &Base,
        request: &Request<'_>,
        (timeout, bytes_max): (Duration, usize),
    ) -> Result<Answer, String> {
        let answer = tokio::time::timeout(timeout, self.exchange(base, request, bytes_max)).await;
        match answer.map_err(|_| format!("{base} did not answer within {timeout:?}"))?? {
            (answer, true) => Ok(answer),
            (_, false) => Err(format!("{base}: the answer is larger than {bytes_max} bytes")),
        }
    }

    /// Sends a request to a path below the base, without a timeout. Also returns false if the answer lacks
    /// its body, because that has more than `bytes_max` bytes.
    pub(super) async fn exchange(
        &self,
        base: &Base,
        request: &Request<'_>,
        bytes_max: usize,
    ) -> Result<(Answer, bool), String> {
        let authorization = self.credentials.authorization.as_deref().map(|value| ("authorization", value));
        let headers = &[request.headers, authorization.as_slice()].concat();
        let request = &Request { headers, path: &format!("{}{}", base.prefix, request.path), ..*request };
        let reused = match self.kept(base) {
            Some(kept) => kept.ask_for_any_size(request, bytes_max).await.ok(),
            None => None,
        };
        let (answer, connection) = match reused {
            Some(answered) => answered,
            None => {
                let answered = self.connect(base).await?.ask_for_any_size(request, bytes_max).await;
                answered.map_err(|why| one_line(&format!("{base}: {why}")))?
            }
        };
        let is_whole = connection.is_some();
        let mut idle = self.idle.lock().unwrap_or_else(PoisonError::into_inner);
        let kept = idle.entry((base.is_secure, base.authority.clone())).or_default();
        kept.extend(connection.filter(|_| kept.len() < IDLE_MAX));
        Ok((answer, is_whole))
    }

    async fn connect(&self, base: &Base) -> Result<Connection, String> {
        let unreachable = |error: &dyn fmt::Display| one_line(&format!("cannot connect to {base}: {error}"));
        let client = base.is_secure.then(|| outgoing::client(self.credentials.shows_certificate));
        let client = client.transpose().map_err(|why| unreachable(&why))?;
        let own = client.as_ref().zip(self.identity.as_ref()).map(|(client, own)| client.with_identity(own));
        let stream = dial(&base.address, own.as_ref().or(client.as_deref()), Protocol::Http1).await;
        let stream = stream.map_err(|error| unreachable(&error))?;
        Connection::new(stream, &base.authority).await.map_err(|error| unreachable(&error))
    }

    fn kept(&self, base: &Base) -> Option<Connection> {
        let mut idle = self.idle.lock().unwrap_or_else(PoisonError::into_inner);
        let kept = idle.get_mut(&(base.is_secure, base.authority.clone()))?;
        kept.retain(|connection| !connection.is_closed());
        kept.pop_if(|connection| connection.is_ready())
    }
}
