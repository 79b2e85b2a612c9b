//! Identity of a client.

use super::limits::ClientConnection;
use crate::config::Config;
use std::net::SocketAddr;
use std::rc::Rc;
use synod_runtime::tls::Stream;

/// A client, as identified by its connection.
#[derive(Clone)]
pub(crate) struct Caller {
    pub(crate) connection: Rc<ClientConnection>,
    pub(crate) address: Option<SocketAddr>,
    /// Common name of its verified certificate.
    pub(crate) common_name: Option<Rc<str>>,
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
        Caller { connection, address, common_name: None }
    }

    /// Returns the same client without its certificate.
    pub(crate) fn without_certificate(&self) -> Caller {
        Caller { common_name: None, ..self.clone() }
    }
}
