//! The end of open connections whose certificate is revoked, or whose authority is no longer trusted.

use super::{PortTls, Stream};
use rustls::CertificateError::{InvalidPurpose, InvalidPurposeContext};
use rustls::Error;
use rustls::pki_types::{CertificateDer, UnixTime};
use std::future::pending;

/// The certificates that the other side of a connection has presented.
#[derive(Clone, Debug)]
pub struct Presented {
    chain: Vec<CertificateDer<'static>>,
    /// Time of the handshake. Like any TLS connection, this one may outlast the validity of its certificate.
    at: UnixTime,
}

impl Presented {
    /// Returns those of a connection that has just finished its handshake.
    pub fn by(stream: &Stream) -> Presented {
        Presented { chain: stream.certificates().to_vec(), at: UnixTime::now() }
    }
}

impl PortTls {
    /// Waits until the port no longer accepts the certificates of a connection, and returns the reason.
    /// Another task must call [`current`](PortTls::current) regularly, so that changed files are noticed.
    pub async fn revoked(&self, Presented { chain, at }: &Presented) -> Error {
        let Some((own, intermediates)) = chain.split_first() else { return pending().await };
        let mut reloads = self.reloads();
        let mut verified = 0;
        // The handshake may have begun before the latest reload, so a new connection is verified again.
        while let Ok(count) = reloads.wait_for(|count| *count > verified).await.map(|count| *count) {
            verified = count;
            let Some(verifier) = self.current().verifier.clone() else { break };
            match verifier.verify_client_cert(own, intermediates, *at) {
                // A peer that this member has dialled has presented the certificate of a server.
                Ok(_) | Err(Error::InvalidCertificate(InvalidPurpose | InvalidPurposeContext { .. })) => {}
                Err(why) => return why,
            }
        }
        pending().await
    }
}
