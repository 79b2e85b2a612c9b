//! TLS of the connections between members, in both directions.

use super::TlsError;
use super::files::{authorities, certificates, key, revocation_lists};
use super::options::Security;
use super::port::{AllowedNames, PortTls, accepting, files, unusable};
use super::provider;
use super::reload::Reloading;
use super::revocation::Presented;
use super::secret::{KeyPair, SharedKey};
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{ClientConfig, DigitallySignedStruct, Error, ServerConfig, SignatureScheme};
use std::path::Path;
use std::sync::Arc;

/// Protection of the connections between members: by certificates, by a shared secret, or none.
#[derive(Debug)]
pub struct PeerTls(Option<Both>);

#[derive(Debug)]
struct Both {
    accepting: PortTls,
    dialling: Reloading<ClientConfig>,
    authenticates: bool,
}

impl PeerTls {
    /// Loads the certificates, or else the secret.
    ///
    /// # Errors
    /// The reason why a file cannot be used.
    pub fn load(security: &Security, secret: Option<&Path>) -> Result<PeerTls, TlsError> {
        if security.cert_file.is_some() {
            let ours = security.clone();
            let theirs = security.clone();
            return Ok(PeerTls(Some(Both {
                accepting: Reloading::new(files(security), move || accepting(&ours))?,
                dialling: Reloading::new(files(security), move || dialling(&theirs))?,
                authenticates: true,
            })));
        }
        let Some(secret) = secret else { return Ok(PeerTls(None)) };
        let ours = secret.to_owned();
        let theirs = secret.to_owned();
        Ok(PeerTls(Some(Both {
            accepting: Reloading::new(vec![secret.to_owned()], move || {
                Ok(SharedKey::read(&ours)?.accepting()?.into())
            })?,
            dialling: Reloading::new(vec![secret.to_owned()], move || SharedKey::read(&theirs)?.dialling())?,
            authenticates: true,
        })))
    }

    /// Encrypts connections without authenticating the other side. `seed` is a random private key.
    ///
    /// # Errors
    /// The cryptography provider does not support the key.
    pub fn anonymous(seed: [u8; 32]) -> Result<PeerTls, TlsError> {
        Ok(PeerTls(Some(Both {
            accepting: Reloading::new(Vec::new(), move || {
                Ok(KeyPair::from_seed(&seed)?.accepting(None)?.into())
            })?,
            dialling: Reloading::new(Vec::new(), move || KeyPair::from_seed(&seed)?.dialling(None))?,
            authenticates: false,
        })))
    }

    /// True if the connections use TLS.
    pub fn is_on(&self) -> bool {
        self.0.is_some()
    }

    /// True if a member that is dialled must have the secret, or a trusted certificate.
    pub fn authenticates(&self) -> bool {
        self.0.as_ref().is_some_and(|both| both.authenticates)
    }

    /// Returns the configuration for an incoming connection. Returns `None` without TLS.
    pub fn accepting(&self) -> Option<Arc<ServerConfig>> {
        self.0.as_ref().map(|both| Arc::clone(&both.accepting.current().config))
    }

    /// Waits until the certificate is revoked. Another task must call [`PeerTls::accepting`] regularly.
    pub async fn revoked(&self, presented: &Presented) -> Error {
        match &self.0 {
            Some(both) => both.accepting.revoked(presented).await,
            None => std::future::pending().await,
        }
    }

    /// Returns the configuration for an outgoing connection. Returns `None` without TLS.
    pub fn dialling(&self) -> Option<Arc<ClientConfig>> {
        self.0.as_ref().map(|both| both.dialling.current())
    }
}

/// Loads the configuration of the dialling side. It presents the same certificate as the accepting side.
fn dialling(security: &Security) -> Result<ClientConfig, TlsError> {
    let (Some(cert_file), Some(key_file), Some(trusted)) =
        (&security.cert_file, &security.key_file, &security.trusted_ca_file)
    else {
        return Err(TlsError("cert-file, key-file and trusted-ca-file are not all set".to_owned()));
    };
    let roots = Arc::new(authorities(trusted)?);
    let mut verifier = WebPkiServerVerifier::builder_with_provider(roots, provider());
    if let Some(path) = &security.crl_file {
        verifier = verifier.with_crls(revocation_lists(path)?).allow_unknown_revocation_status();
    }
    let inner = verifier.build().map_err(|error| TlsError(error.to_string()))?;
    ClientConfig::builder_with_provider(security.provider())
        .with_protocol_versions(&security.versions())
        .map_err(|error| TlsError(error.to_string()))?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(PeerVerifier {
            inner,
            names: AllowedNames::of(security)?,
        }))
        .with_client_auth_cert(certificates(cert_file)?, key(key_file)?)
        .map_err(|error| unusable(cert_file, key_file, &error))
}

/// Accepts the certificates that `inner` accepts, if they have an allowed name. A connection carries messages
/// in both directions, so it must not matter which member has dialled.
#[derive(Debug)]
struct PeerVerifier {
    inner: Arc<WebPkiServerVerifier>,
    names: AllowedNames,
}

impl ServerCertVerifier for PeerVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let verified = self.inner.verify_server_cert(end_entity, intermediates, name, ocsp_response, now)?;
        self.names.check(end_entity).map(|()| verified)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.inner.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.inner.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.inner.supported_verify_schemes()
    }
}

#[cfg(test)]
mod tests {
    use super::super::in_memory::handshake;
    use super::*;
    use crate::unsupported::{AUTHORITY, explain};
    use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, KeyPair};
    use rustls::CertificateError::ApplicationVerificationFailure;

    #[test]
    fn a_dialled_peer_needs_an_allowed_name_and_must_not_be_an_authority() {
        let directory = tempfile::tempdir().expect("a directory");
        let write = |name: &str, text: String| {
            std::fs::write(directory.path().join(name), text).expect("written");
            Some(directory.path().join(name))
        };
        let key = KeyPair::generate().expect("a key");
        let mut params = CertificateParams::new(vec!["n1.example".to_owned()]).expect("names");
        params.distinguished_name.push(DnType::CommonName, "member");
        let cert_file = write("cert", params.self_signed(&key).expect("a certificate").pem());
        let key_file = write("key", key.serialize_pem());
        let trusted_ca_file = cert_file.clone();
        let theirs = Security { cert_file, key_file, trusted_ca_file, ..Security::default() };
        let accepting = || Arc::unwrap_or_clone(accepting(&theirs).expect("usable").config);
        let dial = |ours| handshake(dialling(&ours).expect("usable"), accepting());
        let refused = Err(ApplicationVerificationFailure.into());
        assert_eq!(dial(Security { allowed_cn: vec!["member".into()], ..theirs.clone() }), Ok(()));
        assert_eq!(dial(Security { allowed_cn: vec!["other".into()], ..theirs.clone() }), refused);
        assert_eq!(dial(Security { allowed_hostname: vec!["n2.example".into()], ..theirs.clone() }), refused);

        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        write("cert", params.self_signed(&key).expect("a certificate").pem());
        assert_eq!(explain(&dial(theirs.clone()).expect_err("it is refused")), AUTHORITY);
    }
}
