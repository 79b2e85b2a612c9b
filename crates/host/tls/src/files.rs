//! Certificates, keys and revocation lists from files. Errors name the file, and never its content.

use super::TlsError;
use rustls::RootCertStore;
use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer};
use std::fs::File;
use std::io::{self, Read};
use std::path::Path;
use x509_cert::crl::CertificateList;
use x509_cert::der::Decode;

/// Maximum size of a file, in bytes. Larger ones are refused.
const FILE_BYTES_MAX: u64 = 16 << 20;

/// Reads a whole file.
pub(crate) fn read(path: &Path) -> Result<Vec<u8>, TlsError> {
    let cannot = |error: io::Error| TlsError(format!("cannot read {}: {error}", path.display()));
    let mut bytes = Vec::new();
    File::open(path).map_err(cannot)?.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes).map_err(cannot)?;
    match bytes.len() as u64 > FILE_BYTES_MAX {
        true => Err(TlsError(format!(
            "{} has more than {FILE_BYTES_MAX} bytes: it is the wrong file",
            path.display()
        ))),
        false => Ok(bytes),
    }
}

/// Reads a certificate with its intermediate certificates, or a list of authorities.
pub(crate) fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let bytes = read(path)?;
    let found: Result<Vec<CertificateDer<'static>>, pem::Error> =
        CertificateDer::pem_slice_iter(&bytes).collect();
    match found {
        Ok(certificates) if !certificates.is_empty() => Ok(certificates),
        Ok(_) => Err(TlsError(format!(
            "{} has no certificate: use a PEM file with a line -----BEGIN CERTIFICATE-----",
            path.display()
        ))),
        Err(_) => Err(TlsError(format!("{} is not a valid PEM file", path.display()))),
    }
}

/// Returns the time since 1970 at which the first of a file's certificates expires, if it can be read.
pub fn expiry(path: &Path) -> Option<std::time::Duration> {
    let certificates = certificates(path).ok()?;
    let parsed =
        certificates.iter().filter_map(|certificate| x509_cert::Certificate::from_der(certificate).ok());
    parsed.map(|certificate| certificate.tbs_certificate.validity.not_after.to_unix_duration()).min()
}

/// Reads a private key.
pub(crate) fn key(path: &Path) -> Result<PrivateKeyDer<'static>, TlsError> {
    // The parser's message is not shown, because it can contain a line of the file.
    PrivateKeyDer::from_pem_slice(&read(path)?).map_err(|_| {
        TlsError(format!(
            "{} has no private key: use a PEM file with a line -----BEGIN PRIVATE KEY-----, without a \
             password",
            path.display()
        ))
    })
}

/// Reads the authorities to trust.
pub(crate) fn authorities(path: &Path) -> Result<RootCertStore, TlsError> {
    let mut roots = RootCertStore::empty();
    for certificate in certificates(path)? {
        roots
            .add(certificate)
            .map_err(|error| TlsError(format!("{} has an unusable certificate: {error}", path.display())))?;
    }
    Ok(roots)
}

/// Reads revocation lists: any number in PEM format, or one in DER format.
pub(crate) fn revocation_lists(path: &Path) -> Result<Vec<CertificateRevocationListDer<'static>>, TlsError> {
    let bytes = read(path)?;
    if !bytes.starts_with(b"-----BEGIN") {
        return Ok(vec![bytes.into()]);
    }
    let found: Result<Vec<CertificateRevocationListDer<'static>>, pem::Error> =
        CertificateRevocationListDer::pem_slice_iter(&bytes).collect();
    match found {
        Ok(mut lists) if !lists.is_empty() => {
            // Only the first list of each issuer is used, so it must be the newest. On a tie, the last.
            lists.sort_by_cached_key(|list| {
                CertificateList::from_der(list)
                    .ok()
                    .map(|list| list.tbs_cert_list.this_update.to_unix_duration())
            });
            lists.reverse();
            Ok(lists)
        }
        _ => Err(TlsError(format!(
            "{} has no revocation list: use a PEM file that begins with -----BEGIN X509 CRL-----",
            path.display()
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unusable_file_is_named_and_its_content_is_not_shown() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("some.pem");
        assert!(certificates(&path).expect_err("there is no file").0.contains("some.pem"));
        for content in ["", "hunter2", "-----BEGIN hunter2", "-----BEGIN CERTIFICATE-----\nhunter2!\n"] {
            std::fs::write(&path, content).expect("written");
            let errors = [
                certificates(&path).expect_err("no certificate"),
                key(&path).expect_err("no key"),
                authorities(&path).map(drop).expect_err("no authority"),
            ];
            for TlsError(error) in errors {
                assert!(error.contains("some.pem") && !error.contains("hunter2"), "{error}");
            }
        }
    }
}
