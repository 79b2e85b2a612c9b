//! Explanations for certificates that Go accepts, and `rustls` with `ring` does not.
//!
//! Nothing here accepts or refuses a certificate.

use rustls::Error;
use rustls::pki_types::CertificateDer;
use x509_cert::der::Decode;
use x509_cert::der::oid::ObjectIdentifier;
use x509_cert::{Certificate, Version};

const SECP521R1: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.3.132.0.35");

pub(crate) const VERSION_1: &str = "the certificate has X.509 version 1, which is not supported: \
    issue it again with an extension, such as extendedKeyUsage. \
    See \"Unsupported certificates\" in docs/how-to/security.md";
pub(crate) const P521: &str = "the curve P-521 is not supported: use a key with P-256, P-384, Ed25519 \
    or RSA. See \"Unsupported certificates\" in docs/how-to/security.md";
pub(crate) const AUTHORITY: &str = "the certificate is that of an authority (CA:TRUE): issue another \
    one with it, and use that. See \"Unsupported certificates\" in docs/how-to/security.md";

/// Describes the error of a handshake.
pub fn explain(error: &Error) -> String {
    // `rustls` passes on some errors of its verifier only as text.
    let details = format!("{error:?}");
    match error {
        _ if details.contains("UnsupportedCertVersion") => VERSION_1.to_owned(),
        _ if details.contains("CaUsedAsEndEntity") => AUTHORITY.to_owned(),
        _ if details.contains("UnsupportedSignatureAlgorithm") => {
            format!("the signature of the certificate has an unsupported algorithm. Note that {P521}")
        }
        // Clients leave out a certificate whose kind the server does not offer.
        Error::NoCertificatesPresented => {
            format!("{error}. If it has one, check its authority and its key, because {P521}")
        }
        _ => error.to_string(),
    }
}

pub(crate) fn is_version_1(certificate: &CertificateDer<'_>) -> bool {
    key_of_version_1(certificate).is_some()
}

/// Returns the public key of a certificate, if that has X.509 version 1.
pub(crate) fn key_of_version_1(certificate: &CertificateDer<'_>) -> Option<Vec<u8>> {
    let parsed = Certificate::from_der(certificate).ok()?;
    let content = parsed.tbs_certificate();
    let key = content.subject_public_key_info().subject_public_key.raw_bytes();
    (content.version() == Version::V1).then(|| key.to_vec())
}

pub(crate) fn has_p521_key(certificate: &CertificateDer<'_>) -> bool {
    let Ok(parsed) = Certificate::from_der(certificate) else { return false };
    let curve = parsed.tbs_certificate().subject_public_key_info().algorithm.parameters.as_ref();
    curve.is_some_and(|curve| curve.decode_as() == Ok(SECP521R1))
}
