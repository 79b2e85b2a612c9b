//! HTTP client of one server, over a persistent connection.

use bytes::Bytes;
use http::Method;
use std::io;
use synod_http_client::http1::{Connection, Lines, Request};
use synod_tls::{Client, Protocol, TlsError, dial};

pub use synod_http_client::http1::{Answer, NoAnswer};

/// Maximum size in bytes of an answer, or of one line of a streaming answer.
const ANSWER_BYTES_MAX: usize = 64 << 20;

/// A client of one server.
#[derive(Debug)]
pub struct HttpClient {
    address: String,
    /// TLS client, or the reason why it could not be loaded.
    tls: Option<Result<Client, TlsError>>,
    connection: Option<Connection>,
}

impl HttpClient {
    /// Creates a client of the server at `address`, an [`endpoint`]. The first request connects.
    pub fn new(address: &str) -> HttpClient {
        HttpClient { address: address.to_owned(), tls: None, connection: None }
    }

    /// Sets the TLS client for an address with `https://`. An error is reported by the first request.
    pub fn with_tls(self, tls: Result<Client, TlsError>) -> HttpClient {
        HttpClient { tls: Some(tls), ..self }
    }

    /// Address of the server, as given to [`HttpClient::new`].
    pub fn address(&self) -> &str {
        &self.address
    }

    /// Connects unless there is a connection.
    ///
    /// # Errors
    /// The endpoint cannot be reached, or the handshake has failed.
    pub async fn connect(&mut self) -> io::Result<()> {
        if self.connection.is_none() {
            let tls = match &self.tls {
                _ if !is_secure(&self.address) => None,
                Some(Ok(client)) => Some(client),
                Some(Err(error)) => return Err(io::Error::other(error.clone())),
                None => return Err(io::Error::other("TLS is not set up")),
            };
            let host = authority(&self.address);
            let stream = dial(host, tls, Protocol::Http1).await?;
            let connection = Connection::new(stream, host).await.map_err(io::Error::other)?;
            self.connection = Some(connection);
        }
        Ok(())
    }

    /// Sends a request with a JSON body or an empty one, and reads the whole answer. Dropping the future
    /// closes the connection.
    ///
    /// # Errors
    /// The connection has failed, or the response is malformed or too large.
    pub async fn ask(
        &mut self,
        method: &Method,
        path: &str,
        headers: &[(&str, &str)],
        body: String,
    ) -> Result<Answer, NoAnswer> {
        let request = Request { method, path, headers, body: &Bytes::from(body) };
        let (answer, connection) = self.connected().await?.ask(&request, ANSWER_BYTES_MAX).await?;
        self.connection = Some(connection);
        Ok(answer)
    }

    /// Requests a streaming answer and returns its lines.
    ///
    /// # Errors
    /// The connection has failed, or the response is malformed or too large.
    pub async fn lines(mut self, path: &str) -> Result<Lines, NoAnswer> {
        let request = Request { method: &Method::GET, path, headers: &[], body: &Bytes::new() };
        self.connected().await?.lines(&request, ANSWER_BYTES_MAX).await
    }

    async fn connected(&mut self) -> Result<Connection, NoAnswer> {
        self.connect().await.map_err(|error| NoAnswer::NotSent(error.to_string()))?;
        Ok(self.connection.take().expect("it has just connected"))
    }
}

/// Returns `host:port` of an address with or without a scheme and a path, after `https://` if it uses TLS.
pub fn endpoint(address: &str) -> String {
    format!("{}{}", if is_secure(address) { "https://" } else { "" }, authority(address))
}

/// True if an address uses TLS.
pub fn is_secure(address: &str) -> bool {
    address.starts_with("https://")
}

/// Returns `host:port` of an address with or without a scheme and a path.
pub fn authority(address: &str) -> &str {
    let rest = address.split_once("://").map_or(address, |(_, rest)| rest);
    rest.split('/').next().unwrap_or_default()
}
