//! Identity of a client.

use super::limits::ClientConnection;
use crate::config::Config;
use bytes::Bytes;
use std::cell::Cell;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Instant;
use synod_runtime::tls::Stream;
use tokio::sync::Mutex;

/// A client, as identified by its connection.
#[derive(Clone)]
pub(crate) struct Caller {
    pub(crate) connection: Rc<ClientConnection>,
    pub(crate) address: Option<SocketAddr>,
    /// Common name of its verified certificate.
    pub(crate) common_name: Option<Rc<str>>,
    /// True if a member of another group speaks for it.
    pub(crate) is_relayed: bool,
    pub(crate) tunnels: Rc<Tunnels>,
}

/// The connections to the first group that carry one client's identity. They close with its connection.
#[derive(Default)]
pub(crate) struct Tunnels {
    pub(crate) grpc: Mutex<Option<h2::client::SendRequest<Bytes>>>,
    /// With its endpoint, and the time of its last use.
    pub(crate) http: Cell<Option<(synod_http::client::Connection, String, Instant)>>,
}

impl Caller {
    pub(crate) fn new(stream: &Stream, connection: &Rc<ClientConnection>, config: &Config) -> Caller {
        Caller {
            common_name: stream.common_name().filter(|_| config.certificate_login).map(Rc::from),
            ..Caller::at(stream.socket().peer_addr().ok(), connection)
        }
    }

    /// Creates a client without a certificate.
    pub(crate) fn at(address: Option<SocketAddr>, connection: &Rc<ClientConnection>) -> Caller {
        let connection = Rc::clone(connection);
        Caller { connection, address, common_name: None, is_relayed: false, tunnels: Rc::default() }
    }

    /// Returns the same client without its certificate. Both share their tunnels, so either all gRPC calls
    /// of a connection must use this, or none.
    pub(crate) fn without_certificate(&self) -> Caller {
        Caller { common_name: None, ..self.clone() }
    }
}
