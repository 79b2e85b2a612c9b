//! HTTP client for other clusters and services, with limits on size and time. Reuses connections.

use super::{Base, Credentials};
use bytes::Bytes;
use http::Method;
use std::fmt;
use std::time::Duration;
use synod_http_client::http1::{Answer, Connection, NoAnswer, Pool, Request};
use synod_protocols::commit::one_line;
use synod_runtime::tls::{Identity, Protocol, dial, outgoing};

/// An HTTP client with a pool of idle connections, for the addresses of one participant. It follows no
/// redirects.
#[derive(Debug, Default)]
pub(crate) struct Client {
    credentials: Credentials,
    /// The participant's own client certificate, instead of the member's.
    pub(super) identity: Option<Identity>,
    /// By authority. The flag is true for TLS.
    idle: Pool<(bool, String)>,
}

impl Client {
    pub(crate) fn new(credentials: Credentials) -> Client {
        Client { credentials, ..Client::default() }
    }

    /// Sends a POST request with a JSON body. `bounds` are the timeout for the whole response, and the
    /// maximum size of its body in bytes.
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
        let answer = answer.map_err(|_| format!("{base} did not answer within {timeout:?}"))?;
        match answer.map_err(|why| why.to_string())? {
            (answer, true) => Ok(answer),
            (_, false) => Err(format!("{base}: the answer is larger than {bytes_max} bytes")),
        }
    }

    /// Sends a request at most once to a path below the base, without a timeout. Also returns false if the
    /// answer lacks its body, because that has more than `bytes_max` bytes.
    pub(super) async fn exchange(
        &self,
        base: &Base,
        request: &Request<'_>,
        bytes_max: usize,
    ) -> Result<(Answer, bool), NoAnswer> {
        let authorization = self.credentials.authorization.as_deref().map(|value| ("authorization", value));
        let headers = &[request.headers, authorization.as_slice()].concat();
        let request = &Request { headers, path: &format!("{}{}", base.prefix, request.path), ..*request };
        let server = (base.is_secure, base.authority.clone());
        let reused = match self.idle.take(&server) {
            Some(idle) => Some(idle.ask_for_any_size(request, bytes_max).await),
            None => None,
        };
        let answered = match reused {
            None | Some(Err(NoAnswer::NotSent(_))) => {
                let connection = self.connect(base).await.map_err(NoAnswer::NotSent)?;
                connection.ask_for_any_size(request, bytes_max).await
            }
            Some(answered) => answered,
        };

        let (answer, connection) = answered.map_err(|error| {
            self.idle.close(|other| *other == server);
            let why = one_line(&format!("{base}: {error}"));
            match error {
                NoAnswer::NotSent(_) => NoAnswer::NotSent(why),
                NoAnswer::Lost(_) => NoAnswer::Lost(why),
            }
        })?;
        let is_whole = connection.is_some();
        connection.into_iter().for_each(|connection| self.idle.keep(server.clone(), connection));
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
}
