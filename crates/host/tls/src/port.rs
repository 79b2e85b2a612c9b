//! The accepting side of a port: its certificate, and the verification of the other side's.

use super::TlsError;
use super::files::{authorities, certificates, key, revocation_lists};
use super::options::Security;
use super::provider;
use super::reload::Reloading;
use super::unsupported::{P521, VERSION_1, has_p521_key, is_version_1};
use rustls::client::danger::HandshakeSignatureValid;
use rustls::client::verify_server_name;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{NoServerSessionStorage, ParsedCertificate, WebPkiClientVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, ServerConfig, SignatureScheme,
};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use x509_cert::crl::CertificateList;
use x509_cert::der::Decode;
use x509_cert::der::oid::ObjectIdentifier;

/// TLS of a port that accepts connections.
pub type PortTls = Reloading<Accepting>;

/// The configuration of a port, from one version of its files.
#[derive(Debug)]
pub struct Accepting {
    /// The configuration for handshakes.
    pub config: Arc<ServerConfig>,
    /// Its verifier, if it trusts the certificates of authorities.
    pub(crate) verifier: Option<Arc<dyn ClientCertVerifier>>,
}

impl From<ServerConfig> for Accepting {
    fn from(config: ServerConfig) -> Accepting {
        Accepting { config: Arc::new(config), verifier: None }
    }
}

/// Maximum time for which the other side can read why its handshake failed.
const FAREWELL: Duration = Duration::from_millis(500);
/// Object identifier of a certificate's common name.
const COMMON_NAME: ObjectIdentifier = ObjectIdentifier::new_unwrap("2.5.4.3");

/// Loads the TLS configuration of the client port. Returns `None` if it has no certificate.
///
/// # Errors
/// The reason why a file cannot be used.
pub fn client_port(security: &Security) -> Result<Option<PortTls>, TlsError> {
    if security.cert_file.is_none() {
        return Ok(None);
    }
    // Clients that offer both, such as browsers and `curl`, get HTTP/1.1, because only gRPC is served over
    // HTTP/2. gRPC clients offer only HTTP/2.
    let protocols = [b"http/1.1".to_vec(), b"h2".to_vec()];
    let options = security.clone();
    let load = move || {
        let mut loaded = accepting(&options)?;
        Arc::make_mut(&mut loaded.config).alpn_protocols = protocols.to_vec();
        Ok(loaded)
    };
    Reloading::new(files(security), load).map(Some)
}

/// Performs the handshake of an incoming connection. Has no timeout.
///
/// # Errors
/// The reason why there is no connection. An error of `rustls` was also sent to the other side.
pub async fn accept(config: Arc<ServerConfig>, socket: TcpStream) -> io::Result<TlsStream<TcpStream>> {
    match TlsAcceptor::from(config).accept(socket).into_fallible().await {
        Ok(stream) => Ok(stream),
        Err((error, mut socket)) => {
            // The other side could not read the reason if the socket were closed with unread data.
            let read_rest = async {
                socket.shutdown().await?;
                while socket.read(&mut [0; 1024]).await? > 0 {}
                Ok::<(), io::Error>(())
            };
            // Ignore the result: the connection has failed anyway.
            let _ = timeout(FAREWELL, read_rest).await;
            Err(error)
        }
    }
}

/// Returns the files that the options name.
pub(crate) fn files(security: &Security) -> Vec<PathBuf> {
    let Security { cert_file, key_file, trusted_ca_file, crl_file, .. } = security;
    [cert_file, key_file, trusted_ca_file, crl_file].into_iter().flatten().cloned().collect()
}

/// Loads the configuration of the accepting side.
pub(crate) fn accepting(security: &Security) -> Result<Accepting, TlsError> {
    let (Some(cert_file), Some(key_file)) = (&security.cert_file, &security.key_file) else {
        return Err(TlsError("cert-file and key-file are not set".to_owned()));
    };
    let builder = ServerConfig::builder_with_provider(security.provider())
        .with_protocol_versions(&security.versions())
        .map_err(|error| TlsError(error.to_string()))?;
    let verifier = verifier(security)?;
    let builder = match verifier.clone() {
        Some(verifier) => builder.with_client_cert_verifier(verifier),
        None => builder.with_no_client_auth(),
    };
    let mut config = builder
        .with_single_cert(certificates(cert_file)?, key(key_file)?)
        .map_err(|error| unusable(cert_file, key_file, &error))?;
    forbid_resumption(&mut config);
    Ok(Accepting { config: Arc::new(config), verifier })
}

/// Describes a certificate and a key that cannot be used together.
pub(crate) fn unusable(cert_file: &Path, key_file: &Path, error: &Error) -> TlsError {
    match certificates(cert_file).unwrap_or_default().first() {
        Some(own) if has_p521_key(own) => return TlsError(format!("{}: {P521}", cert_file.display())),
        Some(own) if is_version_1(own) => return TlsError(format!("{}: {VERSION_1}", cert_file.display())),
        _ => {}
    }
    TlsError(format!(
        "{} and {} cannot be used together: {error}. Use the key for which the certificate was issued",
        cert_file.display(),
        key_file.display()
    ))
}

/// Makes every connection verify the certificates: a resumed session would skip that, and revocation would
/// have no effect on it.
pub(crate) fn forbid_resumption(config: &mut ServerConfig) {
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
}

/// Creates the verifier of the other side's certificates. Returns `None` if none are required.
fn verifier(security: &Security) -> Result<Option<Arc<dyn ClientCertVerifier>>, TlsError> {
    let Some(trusted) = &security.trusted_ca_file else { return Ok(None) };
    let mut builder =
        WebPkiClientVerifier::builder_with_provider(Arc::new(authorities(trusted)?), provider());
    let mut authorities = certificates(trusted)?;
    if authorities.iter().any(has_p521_key) {
        tracing::warn!("an authority in {} cannot be used, because {P521}", trusted.display());
    }
    if let Some(path) = &security.crl_file {
        let lists = revocation_lists(path)?;
        authorities.retain(|authority| !is_revoked(authority, &lists));
        // As in etcd, a certificate that no list covers is not revoked.
        builder = builder.with_crls(lists).allow_unknown_revocation_status();
    }
    let inner = builder.build().map_err(|error| TlsError(error.to_string()))?;
    Ok(Some(Arc::new(Verifier { inner, authorities, names: AllowedNames::of(security)? })))
}

/// True if a list of the certificate's issuer has its serial number.
fn is_revoked(certificate: &CertificateDer<'_>, lists: &[CertificateRevocationListDer<'_>]) -> bool {
    let Ok(parsed) = x509_cert::Certificate::from_der(certificate) else { return false };
    let lists = lists.iter().filter_map(|list| Some(<CertificateList>::from_der(list).ok()?.tbs_cert_list));
    lists
        .filter(|list| list.issuer == *parsed.tbs_certificate().issuer())
        .flat_map(|list| list.revoked_certificates.unwrap_or_default())
        .any(|revoked| revoked.serial_number == *parsed.tbs_certificate().serial_number())
}

/// Accepts the certificates that `inner` accepts, and as in etcd, those of the authorities themselves: some
/// clients have a certificate that they have signed themselves. If there are allowed names, a certificate
/// needs one of them.
#[derive(Debug)]
struct Verifier {
    inner: Arc<dyn ClientCertVerifier>,
    authorities: Vec<CertificateDer<'static>>,
    names: AllowedNames,
}

impl Verifier {
    /// True if `error` is only that the certificate is one of the authorities. `inner` checks its period of
    /// validity before.
    fn is_authority(&self, certificate: &CertificateDer<'_>, error: &Error) -> bool {
        matches!(error, Error::InvalidCertificate(CertificateError::Other(why))
            if why.to_string() == "CaUsedAsEndEntity")
            && self.authorities.iter().any(|authority| authority.as_ref() == certificate.as_ref())
    }
}

/// The names of `allowed-cn` and `allowed-hostname`.
#[derive(Debug)]
pub(crate) struct AllowedNames {
    common_names: Vec<String>,
    hosts: Vec<ServerName<'static>>,
}

impl AllowedNames {
    pub(crate) fn of(security: &Security) -> Result<AllowedNames, TlsError> {
        let host = |name: &String| {
            ServerName::try_from(name.clone())
                .map_err(|_| TlsError(format!("allowed-hostname: {name:?} is not a host name")))
        };
        let hosts = security.allowed_hostname.iter().map(host).collect::<Result<_, _>>()?;
        let common_names = security.allowed_cn.clone();
        Ok(AllowedNames { common_names, hosts })
    }

    /// Checks that a certificate has one of the names, if there are any.
    pub(crate) fn check(&self, certificate: &CertificateDer<'_>) -> Result<(), Error> {
        match self.allow(certificate)? {
            true => Ok(()),
            false => Err(CertificateError::ApplicationVerificationFailure.into()),
        }
    }

    fn allow(&self, certificate: &CertificateDer<'_>) -> Result<bool, Error> {
        if self.common_names.is_empty() && self.hosts.is_empty() {
            return Ok(true);
        }
        let parsed = ParsedCertificate::try_from(certificate)?;
        Ok(self.hosts.iter().any(|host| verify_server_name(&parsed, host).is_ok())
            || common_names(certificate)
                .iter()
                .any(|name| self.common_names.iter().any(|allowed| allowed.as_bytes() == name.as_slice())))
    }
}

/// Returns the common names in a certificate's subject, of which there should be one.
pub(crate) fn common_names(certificate: &CertificateDer<'_>) -> Vec<Vec<u8>> {
    let Ok(parsed) = x509_cert::Certificate::from_der(certificate.as_ref()) else { return Vec::new() };
    let parts = parsed.tbs_certificate().subject().iter();
    parts.filter(|part| part.oid == COMMON_NAME).map(|part| part.value.value().to_vec()).collect()
}

impl ClientCertVerifier for Verifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.inner.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let verified = match self.inner.verify_client_cert(end_entity, intermediates, now) {
            Err(error) if self.is_authority(end_entity, &error) => ClientCertVerified::assertion(),
            verified => verified?,
        };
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
    use super::*;
    use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, KeyPair, date_time_ymd};

    #[test]
    fn names_are_compared_with_the_subject_and_the_hosts_of_a_certificate() {
        let key = KeyPair::generate().expect("a key");
        let mut params = CertificateParams::new(vec!["n1.example".to_owned()]).expect("names");
        params.distinguished_name.push(DnType::CommonName, "member");
        let certificate = params.self_signed(&key).expect("a certificate");
        let allows = |common_name: &str, host: &str| {
            let names = AllowedNames {
                common_names: vec![common_name.to_owned()],
                hosts: vec![ServerName::try_from(host.to_owned()).expect("a name")],
            };
            names.allow(certificate.der()).expect("a certificate")
        };
        assert!(allows("member", "other.example"));
        assert!(allows("other", "n1.example"));
        assert!(!allows("membe", "n1"));
        assert!(!allows("n1.example", "member"), "a host is no common name, and the reverse");
    }

    #[test]
    fn an_appended_list_revokes_clients_and_the_authority_itself() {
        let named = |name: &str, serial: u64| {
            let mut params = CertificateParams::new(vec!["localhost".to_owned()]).expect("names");
            params.distinguished_name.push(DnType::CommonName, name);
            params.serial_number = Some(serial.into());
            params
        };
        let mut params = named("authority", 1);
        let key = KeyPair::generate().expect("a key");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let authority = params.self_signed(&key).expect("a certificate");
        let issuer = rcgen::Issuer::new(params, key);
        let client =
            named("client", 2).signed_by(&KeyPair::generate().expect("a key"), &issuer).expect("signed");
        let list = |year, serials: &[u64]| {
            let revoked = serials.iter().map(|serial| rcgen::RevokedCertParams {
                serial_number: (*serial).into(),
                revocation_time: date_time_ymd(year, 1, 1),
                reason_code: None,
                invalidity_date: None,
            });
            let params = rcgen::CertificateRevocationListParams {
                this_update: date_time_ymd(year, 1, 1),
                next_update: date_time_ymd(4000, 1, 1),
                crl_number: 1u64.into(),
                issuing_distribution_point: None,
                revoked_certs: revoked.collect(),
                key_identifier_method: rcgen::KeyIdMethod::Sha256,
            };
            params.signed_by(&issuer).expect("a list").pem().expect("PEM")
        };
        let directory = tempfile::tempdir().expect("a directory");
        let trusted = directory.path().join("ca.pem");
        let lists = directory.path().join("crl.pem");
        std::fs::write(&trusted, authority.pem()).expect("written");
        let security =
            Security { trusted_ca_file: Some(trusted), crl_file: Some(lists.clone()), ..Security::default() };
        let old = list(2023, &[]);
        let new = list(2024, &[1, 2]);
        for (text, is_accepted) in [(old.clone(), true), (old.clone() + &new, false), (new + &old, false)] {
            std::fs::write(&lists, text).expect("written");
            let verifier = verifier(&security).expect("usable").expect("one");
            for certificate in [&authority, &client] {
                let verified = verifier.verify_client_cert(certificate.der(), &[], UnixTime::now());
                assert_eq!(verified.is_ok(), is_accepted);
            }
        }
    }

    #[test]
    fn an_authority_may_be_a_client_itself() {
        let directory = tempfile::tempdir().expect("a directory");
        let trusted = directory.path().join("ca.pem");
        let signed = |year| {
            let mut params = CertificateParams::new(vec!["localhost".to_owned()]).expect("names");
            params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
            params.not_after = date_time_ymd(year, 1, 1);
            params.self_signed(&KeyPair::generate().expect("a key")).expect("a certificate")
        };
        let valid = signed(4000);
        let expired = signed(2001);
        let other = signed(4000);
        std::fs::write(&trusted, valid.pem() + &expired.pem()).expect("written");
        let security = Security { trusted_ca_file: Some(trusted), ..Security::default() };
        let verifier = verifier(&security).expect("usable").expect("one");
        let accepts = |certificate: &rcgen::Certificate| {
            verifier.verify_client_cert(certificate.der(), &[], UnixTime::now()).is_ok()
        };
        assert_eq!([&valid, &expired, &other].map(accepts), [true, false, false]);
    }
}
