//! The names in a certificate, which its renewal keeps.

use crate::TlsError;
use crate::files::certificates;
use crate::port::common_names;
use std::net::IpAddr;
use std::path::Path;
use x509_cert::Certificate;
use x509_cert::der::Decode;
use x509_cert::ext::pkix::SubjectAltName;
use x509_cert::ext::pkix::name::GeneralName;

/// The names that a certificate proves.
#[derive(Debug)]
pub struct CertificateNames {
    /// Its common name, which is the user of a client.
    pub common_name: String,
    /// Its host names and IP addresses.
    pub hosts: Vec<String>,
    /// Its serial number in hexadecimal, by which a revocation list names it.
    pub serial: String,
}

/// Reads the names of the first certificate in a file.
///
/// # Errors
/// The file cannot be read, or has no certificate with a common name and only hosts as its other names.
pub fn certificate_names(path: &Path) -> Result<CertificateNames, TlsError> {
    let der = certificates(path)?.swap_remove(0);
    let read = || {
        let common_name = String::from_utf8(common_names(&der).pop()?).ok()?;
        let parsed = Certificate::from_der(&der).ok()?;
        let others = parsed.tbs_certificate().get_extension::<SubjectAltName>().ok()?;
        let hosts = others.iter().flat_map(|(_, names)| &names.0).map(host).collect::<Option<_>>()?;
        let serial = parsed.tbs_certificate().serial_number().to_string();
        Some(CertificateNames { common_name, hosts, serial })
    };
    read().ok_or_else(|| {
        TlsError(format!("{} has no common name, or names that are not hosts", path.display()))
    })
}

fn host(name: &GeneralName) -> Option<String> {
    match name {
        GeneralName::DnsName(name) => Some(name.to_string()),
        GeneralName::IpAddress(octets) => {
            let v4 = <[u8; 4]>::try_from(octets.as_bytes()).map(IpAddr::from);
            let v6 = <[u8; 16]>::try_from(octets.as_bytes()).map(IpAddr::from);
            Some(v4.or(v6).ok()?.to_string())
        }
        _ => None,
    }
}
