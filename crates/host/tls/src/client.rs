//! The dialling side of TLS, for clients of members and of other servers.

use super::TlsError;
use super::files::{authorities, certificates, key};
use super::port::unusable;
use super::stream::Stream;
use super::unsupported::key_of_version_1;
use super::{provider, server_name};
use rustls::client::Resumption;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, Error, InvalidMessage, RootCertStore,
    SignatureScheme,
};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use synod_http_client::http1::refusal;
use synod_http_client::tcp;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

/// Files of a TLS client, in PEM format.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClientFiles {
    /// Authorities to trust. Default: those of the operating system.
    pub trusted_ca: Option<PathBuf>,
    /// Certificate and private key, for servers that require them. Default none.
    pub identity: Option<(PathBuf, PathBuf)>,
    /// Accepts any certificate of a server. This protects from listeners, but not from impostors. Default
    /// off.
    pub skip_verification: bool,
}

/// A client's certificate with its private key. `Debug` does not show the key.
#[derive(Clone, Debug)]
pub struct Identity(Arc<SingleCertAndKey>);

impl Identity {
    /// Parses a certificate with its intermediate certificates, and its key, both in PEM format.
    ///
    /// # Errors
    /// The reason why they cannot be used. It contains no part of them.
    pub fn from_pem(certificate: &str, key: &str) -> Result<Identity, TlsError> {
        let invalid =
            |what: &str| TlsError(format!("the {what} is invalid: use the PEM format, without a password"));
        let chain = CertificateDer::pem_slice_iter(certificate.as_bytes()).collect::<Result<Vec<_>, _>>();
        let chain = chain.ok().filter(|chain| !chain.is_empty()).ok_or_else(|| invalid("certificate"))?;
        let key = PrivateKeyDer::from_pem_slice(key.as_bytes()).map_err(|_| invalid("private key"))?;
        let certified = CertifiedKey::from_der(chain, key, &provider()).map_err(|error| {
            TlsError(format!("the private key cannot be used with the certificate: {error}"))
        })?;
        Ok(Identity(Arc::new(certified.into())))
    }
}

/// Protocol on top of TLS.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    /// HTTP/1.1.
    Http1,
    /// HTTP/2, as gRPC needs it.
    Http2,
}

impl Protocol {
    fn name(self) -> Vec<u8> {
        match self {
            Protocol::Http1 => b"http/1.1".to_vec(),
            Protocol::Http2 => b"h2".to_vec(),
        }
    }
}

/// A TLS client. Clones share its configuration.
#[derive(Clone, Debug)]
pub struct Client(Arc<ClientConfig>);

impl Client {
    /// Loads the files of a client.
    ///
    /// # Errors
    /// The reason why a file cannot be used.
    pub fn new(files: &ClientFiles) -> Result<Client, TlsError> {
        let roots = match &files.trusted_ca {
            _ if files.skip_verification => RootCertStore::empty(),
            Some(path) => authorities(path)?,
            None => system_authorities()?,
        };
        Client::trusting(roots, files)
    }

    /// Creates a client that trusts `roots`, whatever authorities `files` names.
    pub(crate) fn trusting(roots: RootCertStore, files: &ClientFiles) -> Result<Client, TlsError> {
        let builder = ClientConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()
            .map_err(|error| TlsError(error.to_string()))?;
        let builder = match files.skip_verification {
            true => builder.dangerous().with_custom_certificate_verifier(Arc::new(AnyServer(
                provider().signature_verification_algorithms,
            ))),
            false => builder.with_root_certificates(roots),
        };
        let config = match &files.identity {
            Some((cert_file, key_file)) => builder
                .with_client_auth_cert(certificates(cert_file)?, key(key_file)?)
                .map_err(|error| unusable(cert_file, key_file, &error))?,
            None => builder.with_no_client_auth(),
        };
        Ok(Client(Arc::new(config)))
    }

    /// Returns a client that trusts the same servers, and shows them this certificate.
    pub fn with_identity(&self, identity: &Identity) -> Client {
        let mut config = ClientConfig::clone(&self.0);
        config.client_auth_cert_resolver = Arc::clone(&identity.0) as _;
        // A resumed session would keep the certificate of the client that began it.
        config.resumption = Resumption::disabled();
        Client(Arc::new(config))
    }

    /// Returns the configuration for another implementation of connections.
    pub fn config(&self, protocol: Protocol) -> Arc<ClientConfig> {
        let mut config = ClientConfig::clone(&self.0);
        config.alpn_protocols = vec![protocol.name()];
        Arc::new(config)
    }

    /// Returns the configuration for a protocol that TLS does not negotiate.
    #[doc(hidden)]
    pub fn without_protocol(&self) -> ClientConfig {
        ClientConfig::clone(&self.0)
    }

    /// Performs the handshake with the server `host`, a name or an IP address. Has no timeout.
    ///
    /// # Errors
    /// The reason why there is no connection. With TLS 1.3, a server's refusal of this client's certificate
    /// arrives later, see [`refusal`].
    pub async fn connect(&self, host: &str, socket: TcpStream, protocol: Protocol) -> io::Result<Stream> {
        let connector = TlsConnector::from(Arc::clone(&self.0));
        let connecting = connector.with_alpn(vec![protocol.name()]).connect(server_name(host)?, socket);
        match connecting.await {
            Ok(stream) => Ok(Stream::Tls(Box::new(stream.into()))),
            Err(error) => Err(explained(error)),
        }
    }
}

/// Returns the authorities that the operating system trusts.
pub(crate) fn system_authorities() -> Result<RootCertStore, TlsError> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    match roots.is_empty() {
        true => Err(TlsError(
            "this system has no list of trusted authorities: name the file of your authority, such \
                     as --cacert ca.pem"
                .to_owned(),
        )),
        false => Ok(roots),
    }
}

/// Replaces the text of frequent handshake errors by a problem and its remedy.
fn explained(error: io::Error) -> io::Error {
    let why = match error.get_ref().and_then(|inner| inner.downcast_ref::<Error>()) {
        Some(Error::InvalidMessage(InvalidMessage::InvalidContentType)) => {
            "the server does not use TLS on this port: use http:// in its address".to_owned()
        }
        Some(Error::InvalidCertificate(CertificateError::UnknownIssuer)) => {
            "the server's certificate is from an authority that is not trusted: name the file of its \
             authority, such as --cacert ca.pem"
                .to_owned()
        }
        Some(Error::AlertReceived(_)) => return refusal(&error).map_or(error, io::Error::other),
        Some(other) => format!("the TLS handshake failed: {}", crate::unsupported::explain(other)),
        None => return error,
    };
    io::Error::new(error.kind(), why)
}

/// Connects to `address`, a host and a port. Uses TLS if there is a `client` for it. Has no timeout.
///
/// # Errors
/// If there is no connection, see [`Client::connect`].
pub async fn dial(address: &str, client: Option<&Client>, protocol: Protocol) -> io::Result<Stream> {
    open(tcp::connect(address).await?, address, client, protocol).await
}

/// Same as [`dial`], on a socket that is already connected to `address`.
///
/// # Errors
/// See [`Client::connect`].
pub async fn open(
    socket: TcpStream,
    address: &str,
    client: Option<&Client>,
    protocol: Protocol,
) -> io::Result<Stream> {
    // Disable Nagle's algorithm: requests are small, and the caller waits for the answer. It works without.
    let _ = socket.set_nodelay(true);
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    match client {
        Some(client) => client.connect(host, socket, protocol).await,
        None => Ok(Stream::Plain(socket)),
    }
}

/// Accepts any server that has the key of its certificate.
#[derive(Debug)]
struct AnyServer(WebPkiSupportedAlgorithms);

impl AnyServer {
    /// Verifies a signature for a certificate that `rustls` does not parse.
    fn verify_with_key(
        &self,
        message: &[u8],
        key: &[u8],
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let of_scheme = self.0.mapping.iter().filter(|(scheme, _)| *scheme == dss.scheme);
        let mut algorithms = of_scheme.flat_map(|(_, algorithms)| *algorithms);
        match algorithms.any(|algorithm| algorithm.verify_signature(key, message, dss.signature()).is_ok()) {
            true => Ok(HandshakeSignatureValid::assertion()),
            false => Err(CertificateError::BadSignature.into()),
        }
    }
}

impl ServerCertVerifier for AnyServer {
    fn verify_server_cert(
        &self,
        _end_entity: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        match key_of_version_1(cert) {
            Some(key) => self.verify_with_key(message, &key, dss),
            None => verify_tls12_signature(message, cert, dss, &self.0),
        }
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        match key_of_version_1(cert) {
            Some(key) => self.verify_with_key(message, &key, dss),
            None => verify_tls13_signature(message, cert, dss, &self.0),
        }
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_schemes()
    }
}
