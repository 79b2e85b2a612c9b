//! Identity of a client.

use super::limits::ClientConnection;
use crate::config::Config;
use std::net::SocketAddr;
use std::rc::Rc;
use synod_runtime::tls::Stream;

/// A client, as identified by its connection.
pub(crate) struct Caller {
    pub(crate) connection: Rc<ClientConnection>,
    pub(crate) address: Option<SocketAddr>,
    /// Common name of its verified certificate.
    pub(crate) common_name: Option<Rc<str>>,
}

impl Caller {
    pub(crate) fn new(stream: &Stream, connection: &Rc<ClientConnection>, config: &Config) -> Caller {
        Caller {
            connection: Rc::clone(connection),
            address: stream.socket().peer_addr().ok(),
            common_name: stream.common_name().filter(|_| config.certificate_login).map(Rc::from),
        }
    }

    /// Returns the same client without its certificate.
    pub(crate) fn without_certificate(&self) -> Caller {
        Caller { connection: Rc::clone(&self.connection), address: self.address, common_name: None }
    }
}
