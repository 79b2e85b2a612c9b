//! Certificates, keys and revocation lists from files. Errors name the file, and never its content.

use super::TlsError;
use rustls::RootCertStore;
use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer};
use std::fs::File;
use std::ops::Range;
use std::path::Path;
use std::time::Duration;
use x509_cert::crl::CertificateList;
use x509_cert::der::Decode;
use x509_cert::{Certificate, TbsCertificate};

/// Reads a whole file. Secrets and revocation lists may be binary, so a file that is not text stays as it is.
pub(crate) fn read(path: &Path) -> Result<Vec<u8>, TlsError> {
    let bytes =
        File::open(path).and_then(|file| synod_text_file::read_bytes(file, synod_text_file::BYTES_MAX));
    let bytes = bytes.map_err(|error| TlsError(format!("cannot read {}: {error}", path.display())))?;
    // Random bytes can begin like UTF-16, but then hardly any character is ASCII.
    let is_text = |text: &String| 2 * text.bytes().filter(u8::is_ascii).count() >= text.chars().count();
    Ok(synod_text_file::decode(&bytes).ok().filter(is_text).map_or(bytes, String::into_bytes))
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

/// Returns the times since 1970 between which the certificate of a chain that expires first is valid, if the
/// file can be read.
pub fn chain_validity(chain: &Path) -> Option<Range<Duration>> {
    parse(chain).iter().map(validity).min_by_key(|it| it.end)
}

/// Same as [`chain_validity`] for a list of CAs, without the retired ones. A CA is retired if one with the
/// same subject lasts longer, or if it has expired at `now`, unless it is an issuer of `chain` or the last
/// one to expire.
pub fn authority_validity(
    authorities: &Path,
    chain: Option<&Path>,
    now: Duration,
) -> Option<Range<Duration>> {
    let chain = chain.map(parse).unwrap_or_default();
    let mut authorities = parse(authorities);
    authorities.sort_by_key(|it| validity(it).end);

    let is_needed = |(at, authority): &(usize, &TbsCertificate)| {
        let is_issuer = chain.iter().any(|it| it.issuer() == authority.subject());
        (is_issuer || validity(authority).end > now)
            && authorities[at + 1..].iter().all(|later| later.subject() != authority.subject())
    };
    let first = authorities.iter().enumerate().find(is_needed).map(|(_, authority)| authority);
    first.or(authorities.last()).map(validity)
}

/// Returns the readable certificates of a file.
fn parse(path: &Path) -> Vec<TbsCertificate> {
    let certificates = certificates(path).unwrap_or_default();
    let parsed = certificates.iter().filter_map(|it| Certificate::from_der(it).ok());
    parsed.map(|it| it.tbs_certificate().clone()).collect()
}

fn validity(certificate: &TbsCertificate) -> Range<Duration> {
    certificate.validity().not_before.to_unix_duration()..certificate.validity().not_after.to_unix_duration()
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
    if !str::from_utf8(&bytes).is_ok_and(|text| text.contains("-----BEGIN") || text.trim().is_empty()) {
        return Ok(vec![bytes.into()]);
    }
    let found: Result<Vec<CertificateRevocationListDer<'static>>, pem::Error> =
        CertificateRevocationListDer::pem_slice_iter(&bytes).collect();
    match found {
        Ok(mut lists) if !lists.is_empty() => {
            // Only the first list of each issuer is used, so it must be the newest. On a tie, the last.
            lists.sort_by_cached_key(|list| {
                <CertificateList>::from_der(list)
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
    use rcgen::{CertificateParams, DnType, KeyPair, date_time_ymd};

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

    #[test]
    fn a_list_of_authorities_expires_with_the_first_that_is_not_retired() {
        let directory = tempfile::tempdir().expect("a directory");
        let file = |name: &str, certificates: &[(&str, i32)]| {
            let signed = |(subject, year): &(&str, i32)| {
                let mut params = CertificateParams::default();
                params.distinguished_name.push(DnType::CommonName, *subject);
                params.not_after = date_time_ymd(*year, 1, 1);
                params.self_signed(&KeyPair::generate().expect("a key")).expect("a certificate").pem()
            };
            let path = directory.path().join(name);
            std::fs::write(&path, String::from_iter(certificates.iter().map(signed))).expect("written");
            path
        };
        let list = file("list", &[("retired", 2001), ("used", 2002), ("used", 2040), ("clients", 2030)]);
        let end = |validity: Option<Range<Duration>>| validity.expect("readable").end;
        let year = |year| Duration::from_secs(date_time_ymd(year, 1, 1).unix_timestamp() as u64);

        let own = file("own", &[("used", 2030)]);
        let ends = [2000, 2029, 2031, 2041].map(|now| end(authority_validity(&list, Some(&own), year(now))));
        assert_eq!(ends, [2001, 2030, 2040, 2040].map(year));

        let outdated = file("outdated", &[("retired", 2030)]);
        assert_eq!(end(authority_validity(&list, Some(&outdated), year(2029))), year(2001));
        assert_eq!(end(authority_validity(&list, None, year(2041))), year(2040));
        assert_eq!(end(chain_validity(&list)), year(2001));
    }

    #[test]
    fn an_empty_revocation_list_is_refused_with_its_name() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let TlsError(message) = super::revocation_lists(file.path()).unwrap_err();
        assert!(message.starts_with(&format!("{} has no revocation list", file.path().display())));
    }
}
