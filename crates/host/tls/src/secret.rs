//! TLS with pinned keys instead of certificates: between members that share a secret, and between groups.
//!
//! The secret is the seed of an Ed25519 key pair. Every member presents its public key (RFC 7250), proves
//! with a signature that it has the private one, and accepts no other key. The secret itself is never sent,
//! and all traffic is encrypted as with certificates.
//!
//! Groups share no secret. Each has a [`KeyPair`] of its own, and knows the public keys of the others.

use super::files::read;
use super::port::{accept, forbid_resumption};
use super::provider;
use super::{Stream, TlsError};
use rustls::client::AlwaysResolvesClientRawPublicKeys;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{
    CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer, ServerName, SubjectPublicKeyInfoDer, UnixTime,
};
use rustls::server::AlwaysResolvesServerRawPublicKeys;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::sign::CertifiedKey;
use rustls::version::TLS13;
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, DistinguishedName, Error, ServerConfig,
    SignatureScheme,
};
use sha2::{Digest, Sha256};
use std::io;
use std::path::Path;
use std::sync::Arc;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

/// Minimum length of the secret, in bytes. Anybody who can connect can test guesses on a machine of their
/// own, so a short secret would not protect the cluster.
pub const SECRET_BYTES_MIN: usize = 32;
/// Prefix of the hashed secret (domain separation): its hash in another protocol is not the key.
const CONTEXT: &[u8] = b"synod peer secret 1\0";
/// Encoding of an Ed25519 private key before its 32 bytes (PKCS #8, RFC 8410).
const PKCS8_PREFIX: [u8; 16] =
    [0x30, 0x2e, 0x02, 0x01, 0x00, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x04, 0x22, 0x04, 0x20];
/// The same for a public key.
const SPKI_PREFIX: [u8; 12] = [0x30, 0x2a, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x03, 0x21, 0x00];

/// Reads a secret from a file. A byte-order mark, and white space at its ends, are ignored.
///
/// # Errors
/// The file cannot be read, or the secret is too short.
pub fn read_secret(path: &Path) -> Result<Vec<u8>, TlsError> {
    let bytes = read(path)?;
    let secret = bytes.trim_ascii();
    if secret.len() < SECRET_BYTES_MIN {
        return Err(TlsError(format!(
            "the secret in {} is too short: use at least {SECRET_BYTES_MIN} random characters, such as \
             the output of `openssl rand -hex 32`",
            path.display()
        )));
    }
    Ok(secret.to_vec())
}

/// An Ed25519 key pair that identifies one side of a connection.
pub struct KeyPair(Arc<CertifiedKey>);

impl KeyPair {
    /// Derives the pair from its private key.
    ///
    /// # Errors
    /// The cryptography provider does not support the key.
    pub fn from_seed(seed: &[u8; 32]) -> Result<KeyPair, TlsError> {
        let private = [&PKCS8_PREFIX[..], &seed[..]].concat();
        let private = PrivateKeyDer::Pkcs8(PrivatePkcs8KeyDer::from(private));
        let signer =
            provider().key_provider.load_private_key(private).map_err(|error| TlsError(error.to_string()))?;
        let public = signer.public_key().ok_or_else(|| TlsError("it has no public key".to_owned()))?.to_vec();
        Ok(KeyPair(Arc::new(CertifiedKey::new(vec![public.into()], signer))))
    }

    /// Accepts a connection, and returns it with the public key that the other side has proven. Anybody can
    /// create a key, so the caller must check it.
    ///
    /// # Errors
    /// The handshake has failed.
    pub async fn accept(&self, socket: TcpStream) -> io::Result<(Stream, [u8; 32])> {
        let config = self.accepting(None).map_err(io::Error::other)?;
        let stream = accept(Arc::new(config), socket).await?;
        let presented = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
        let key = presented.and_then(|key| key.strip_prefix(&SPKI_PREFIX)?.try_into().ok());
        Ok((Stream::Tls(Box::new(stream.into())), key.ok_or(io::ErrorKind::InvalidData)?))
    }

    /// Connects to the owner of a public key. With `None`, the other side is not authenticated.
    ///
    /// # Errors
    /// The handshake has failed. The kind is `InvalidData` if the other side has another key.
    pub async fn connect(&self, socket: TcpStream, pinned: Option<[u8; 32]>) -> io::Result<Stream> {
        let pinned = pinned.map(|key| [&SPKI_PREFIX[..], &key].concat().into());
        let config = self.dialling(pinned).map_err(io::Error::other)?;
        let name = ServerName::from(socket.peer_addr()?.ip());
        let stream = TlsConnector::from(Arc::new(config)).connect(name, socket).await?;
        Ok(Stream::Tls(Box::new(stream.into())))
    }

    fn public(&self) -> CertificateDer<'static> {
        self.0.cert[0].clone()
    }

    pub(crate) fn accepting(
        &self,
        pinned: Option<CertificateDer<'static>>,
    ) -> Result<ServerConfig, TlsError> {
        let mut config = ServerConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&TLS13])
            .map_err(|error| TlsError(error.to_string()))?
            .with_client_cert_verifier(KeyVerifier::new(pinned))
            .with_cert_resolver(Arc::new(AlwaysResolvesServerRawPublicKeys::new(Arc::clone(&self.0))));
        forbid_resumption(&mut config);
        Ok(config)
    }

    pub(crate) fn dialling(&self, pinned: Option<CertificateDer<'static>>) -> Result<ClientConfig, TlsError> {
        Ok(ClientConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&TLS13])
            .map_err(|error| TlsError(error.to_string()))?
            .dangerous()
            .with_custom_certificate_verifier(KeyVerifier::new(pinned))
            .with_client_cert_resolver(Arc::new(AlwaysResolvesClientRawPublicKeys::new(Arc::clone(&self.0)))))
    }
}

/// Key pair that all members derive from the secret.
pub(crate) struct SharedKey(KeyPair);

impl SharedKey {
    pub(crate) fn read(path: &Path) -> Result<SharedKey, TlsError> {
        SharedKey::derive(&read_secret(path)?)
            .map_err(|error| TlsError(format!("cannot use {}: {error}", path.display())))
    }

    fn derive(secret: &[u8]) -> Result<SharedKey, TlsError> {
        let seed: [u8; 32] = Sha256::new().chain_update(CONTEXT).chain_update(secret).finalize().into();
        KeyPair::from_seed(&seed).map(SharedKey)
    }

    /// Returns the configuration of the accepting side.
    pub(crate) fn accepting(self) -> Result<ServerConfig, TlsError> {
        self.0.accepting(Some(self.0.public()))
    }

    /// Returns the configuration of the dialling side.
    pub(crate) fn dialling(self) -> Result<ClientConfig, TlsError> {
        self.0.dialling(Some(self.0.public()))
    }
}

/// Verifies that the other side owns the key that it presents, and that this is the pinned one, if any.
#[derive(Debug)]
struct KeyVerifier {
    pinned: Option<CertificateDer<'static>>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl KeyVerifier {
    fn new(pinned: Option<CertificateDer<'static>>) -> Arc<KeyVerifier> {
        Arc::new(KeyVerifier { pinned, algorithms: provider().signature_verification_algorithms })
    }

    fn check(&self, presented: &CertificateDer<'_>) -> Result<(), Error> {
        // Both are public keys, so the comparison need not take constant time.
        match self.pinned.as_ref().is_none_or(|pinned| presented[..] == pinned[..]) {
            true => Ok(()),
            false => Err(CertificateError::ApplicationVerificationFailure.into()),
        }
    }

    fn check_signature(
        &self,
        message: &[u8],
        key: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let key = SubjectPublicKeyInfoDer::from(key.as_ref());
        verify_tls13_signature_with_raw_key(message, &key, signature, &self.algorithms)
    }
}

/// Error for signatures of TLS 1.2, which is disabled.
fn too_old() -> Error {
    Error::General("members with a shared secret use TLS 1.3".to_owned())
}

impl ServerCertVerifier for KeyVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.check(end_entity).map(|()| ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _cert: &CertificateDer<'_>,
        _dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(too_old())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.check_signature(message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ED25519]
    }

    fn requires_raw_public_keys(&self) -> bool {
        true
    }
}

impl ClientCertVerifier for KeyVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.check(end_entity).map(|()| ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _cert: &CertificateDer<'_>,
        _dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(too_old())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.check_signature(message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ED25519]
    }

    fn requires_raw_public_keys(&self) -> bool {
        true
    }
}

#[cfg(test)]
mod tests {
    use super::super::in_memory::handshake;
    use super::*;

    fn shake_hands(dialler: &str, acceptor: &str) -> Result<(), Error> {
        let key = |secret: &str| SharedKey::derive(secret.as_bytes()).expect("a key");
        let dialling = key(dialler).dialling();
        let accepting = key(acceptor).accepting();
        handshake(dialling.expect("a configuration"), accepting.expect("a configuration"))
    }

    #[test]
    fn only_members_with_the_same_secret_connect() {
        assert_eq!(shake_hands("the same secret", "the same secret"), Ok(()));
        assert!(shake_hands("the same secret", "another secret").is_err());
    }

    #[test]
    fn a_public_key_is_useless_without_its_private_key() {
        let [server, victim, thief] = [1, 2, 3].map(|byte| KeyPair::from_seed(&[byte; 32]).expect("a key"));
        let forged = KeyPair(Arc::new(CertifiedKey::new(vec![victim.public()], Arc::clone(&thief.0.key))));
        let connect = |from: &KeyPair| {
            handshake(from.dialling(None).expect("valid"), server.accepting(None).expect("valid"))
        };
        assert_eq!(connect(&victim), Ok(()));
        assert!(connect(&forged).is_err());
    }

    #[test]
    fn a_short_secret_is_refused_and_not_shown() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("secret");
        std::fs::write(&path, "  hunter2  \n").expect("written");
        let TlsError(error) = SharedKey::read(&path).map(drop).expect_err("too short");
        assert!(error.contains("at least 32") && !error.contains("hunter2"), "{error}");
        std::fs::write(&path, format!("{}\n", "ab".repeat(32))).expect("written");
        assert!(SharedKey::read(&path).is_ok());
    }
}
