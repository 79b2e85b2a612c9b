//! Identity of a client.

use super::ClientConnection;
use crate::config::Config;
use std::net::SocketAddr;
use std::sync::Arc;
use synod_auth::Proof;
use synod_runtime::tls::Stream;
use synod_service::member;

/// A client, as identified by its connection.
#[derive(Clone)]
pub(crate) struct Caller {
    pub(crate) connection: Arc<ClientConnection>,
    pub(crate) address: Option<SocketAddr>,
    /// Common name of its verified certificate.
    pub(crate) common_name: Option<Arc<str>>,
    /// See [`member::Caller::needs_authentication`].
    pub(crate) needs_authentication: bool,
    /// Number of additional copies that its front end makes of a response.
    pub(crate) copies: usize,
}

impl Caller {
    pub(crate) fn new(stream: &Stream, connection: &Arc<ClientConnection>, config: &Config) -> Caller {
        let common_name = stream.common_name().filter(|_| config.certificate_login).map(Arc::from);
        common_name.iter().for_each(|user| connection.memory.log_in(user));
        let address = stream.socket().peer_addr().ok();
        Caller {
            connection: Arc::clone(connection),
            address,
            common_name,
            needs_authentication: stream.certificates().is_empty() && config.needs_authentication(address),
            copies: 0,
        }
    }

    /// Returns this client for a call to the member, with the request's token or password.
    pub(crate) fn with(&self, proof: Option<Proof>) -> member::Caller {
        member::Caller {
            connection: self.connection.id(),
            address: self.address,
            certificate: self.common_name.clone(),
            needs_authentication: self.needs_authentication,
            last_user: self.connection.memory.user(),
            proof,
            deadline: None,
            copies: self.copies,
        }
    }

    /// Returns the same client without its certificate.
    pub(crate) fn without_certificate(&self) -> Caller {
        Caller { common_name: None, ..self.clone() }
    }
}
