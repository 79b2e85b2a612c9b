//! Addresses of the servers, and streams to them with or without TLS.

use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::Arc;

use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsConnector;

use crate::Tls;

pub(crate) trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Stream for S {}

pub(crate) struct Endpoint {
    /// `host:port`, as given by the user.
    pub(crate) authority: String,
    addresses: Vec<SocketAddr>,
    /// The connector, and the name in the server's certificate. `None` without TLS.
    tls: Option<(TlsConnector, ServerName<'static>)>,
}

impl Endpoint {
    /// Parses an endpoint, and resolves its name once for the whole run. Only `https://` uses `tls`.
    pub(crate) fn resolve(endpoint: &str, tls: Option<&Tls>) -> Result<Self, String> {
        let (authority, tls) = match endpoint.strip_prefix("https://") {
            Some(authority) => (authority, tls),
            None => (endpoint.trim_start_matches("http://"), None),
        };
        let authority = authority.trim_end_matches('/');
        let addresses = authority.to_socket_addrs().map_err(|error| {
            format!("cannot resolve {authority}: {error}. Write host:port, such as 127.0.0.1:2379")
        })?;
        let tls = match tls {
            Some(Tls(config)) => Some((Arc::clone(config).into(), server_name(authority)?)),
            None => None,
        };
        Ok(Self { authority: authority.to_owned(), addresses: addresses.collect(), tls })
    }

    pub(crate) fn url(&self) -> String {
        let scheme = if self.tls.is_some() { "https" } else { "http" };
        format!("{scheme}://{}", self.authority)
    }

    pub(crate) async fn connect(&self) -> io::Result<Box<dyn Stream>> {
        let socket = synod_http_client::tcp::connect_any(&self.addresses).await?;
        socket.set_nodelay(true)?;
        Ok(match &self.tls {
            Some((connector, name)) => Box::new(connector.connect(name.clone(), socket).await?),
            None => Box::new(socket),
        })
    }
}

fn server_name(authority: &str) -> Result<ServerName<'static>, String> {
    let host = authority.rsplit_once(':').map_or(authority, |(host, _)| host).trim_matches(['[', ']']);
    ServerName::try_from(host.to_owned())
        .map_err(|_| format!("{host:?} is neither a host name nor an IP address"))
}
