//! TLS for clients, peers and outgoing connections, with certificates from files.
//!
//! `rustls` implements the protocol, with the cryptography of `ring`. This module decides whom to trust:
//!
//! | file | content |
//! |---|---|
//! | `options.rs` | TLS options of a port |
//! | `files.rs` | certificates, keys and revocation lists from PEM files |
//! | `reload.rs` | configurations that follow changes of their files |
//! | `port.rs` | the accepting side, with allowed names |
//! | `peers.rs`, `secret.rs` | connections between members, with certificates or with a shared secret |
//! | `client.rs`, `outgoing.rs` | the dialling side, for this program's clients and for members |
//! | `stream.rs` | a connection, with or without TLS |

mod client;
mod files;
#[cfg(test)]
mod in_memory;
mod options;
#[doc(hidden)]
pub mod outgoing;
mod peers;
mod port;
mod reload;
mod secret;
mod stream;

pub(crate) use client::server_name;
pub use client::{Client, ClientFiles, Protocol, dial};
pub use options::Security;
pub use peers::PeerTls;
pub use port::{PortTls, accept, client_port};
pub use stream::Stream;
pub use synod_http::client::refusal;

use rustls::CipherSuite;
use rustls::crypto::CryptoProvider;
use std::sync::Arc;

/// Returns the cryptography for all connections.
fn provider() -> Arc<CryptoProvider> {
    #[expect(deprecated, reason = "the provider with post-quantum key exchange compiles C code for minutes")]
    let mut provider = rustls::crypto::ring::default_provider();
    // Faster than the 256-bit cipher that comes first by default. Go's clients and servers prefer it too.
    provider.cipher_suites.sort_by_key(|suite| suite.suite() != CipherSuite::TLS13_AES_128_GCM_SHA256);
    Arc::new(provider)
}
