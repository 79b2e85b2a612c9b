//! TLS for clients, peers and outgoing connections, with certificates from files.
//!
//! `rustls` implements the protocol, with the cryptography of `ring`. This crate decides whom to trust:
//!
//! | file | content |
//! |---|---|
//! | `options.rs` | TLS options of a port |
//! | `files.rs` | certificates, keys and revocation lists from PEM files |
//! | `reload.rs` | configurations that follow changes of their files |
//! | `port.rs` | the accepting side, with allowed names |
//! | `revocation.rs` | the end of connections that a port would no longer accept |
//! | `peers.rs`, `secret.rs` | connections between members, with certificates or with a shared secret |
//! | `client.rs`, `outgoing.rs` | the dialling side, for this program's clients and for members |
//! | `stream.rs` | a connection, with or without TLS |
//! | `subject.rs` | the subject of a certificate as text |
//! | `unsupported.rs` | messages about certificates that `rustls` cannot use |

#[cfg(feature = "client")]
mod client;
mod files;
#[cfg(test)]
mod in_memory;
mod names;
mod options;
#[cfg(feature = "client")]
pub mod outgoing;
mod peers;
mod port;
mod reload;
mod revocation;
mod secret;
mod stream;
mod subject;
mod unsupported;

#[cfg(feature = "client")]
pub use client::{Client, ClientFiles, Identity, Protocol, dial, open};
pub use files::{authority_validity, chain_validity};
pub use names::{CertificateNames, certificate_names};
pub use options::{Security, TlsVersion};
pub use peers::PeerTls;
pub use port::{Accepting, PortTls, accept, client_port};
pub use revocation::Presented;
pub use secret::{KeyPair, SECRET_BYTES_MIN, read_secret};
pub use stream::Stream;
#[cfg(feature = "client")]
pub use synod_http_client::http1::refusal;
pub use unsupported::explain;

use rustls::CipherSuite;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::ServerName;
use std::io;
use std::sync::Arc;

/// Reason why a certificate, a key or a secret cannot be used. It names the file, and never its content.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct TlsError(String);

/// Parses the host of an address. IPv6 addresses may be in brackets.
///
/// # Errors
/// It is neither a host name nor an IP address.
pub fn server_name(host: &str) -> io::Result<ServerName<'static>> {
    let bare = host.trim_matches(['[', ']']).to_owned();
    ServerName::try_from(bare).map_err(|_| {
        let why = format!("{host:?} is neither a host name nor an IP address, so no certificate can name it");
        io::Error::new(io::ErrorKind::InvalidInput, why)
    })
}

/// Returns the cryptography for all connections.
fn provider() -> Arc<CryptoProvider> {
    #[expect(deprecated, reason = "the provider with post-quantum key exchange compiles C code for minutes")]
    let mut provider = rustls::crypto::ring::default_provider();
    // Faster than the 256-bit cipher that comes first by default. Go's clients and servers prefer it too.
    provider.cipher_suites.sort_by_key(|suite| suite.suite() != CipherSuite::TLS13_AES_128_GCM_SHA256);
    Arc::new(provider)
}
