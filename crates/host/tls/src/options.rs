//! TLS options of a port, and their validation.

use super::provider;
use rustls::crypto::CryptoProvider;
use rustls::version::{TLS12, TLS13};
use rustls::{SupportedCipherSuite, SupportedProtocolVersion};
use std::path::PathBuf;
use std::sync::Arc;

/// TLS options of a port, with the names of etcd's configuration file. The files are in PEM format. A member
/// notices changes of their content.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Security {
    /// Certificate of this member, followed by its intermediate certificates. The port uses TLS if and only
    /// if it is set. Default none.
    pub cert_file: Option<PathBuf>,
    /// Private key of the certificate. Default none.
    pub key_file: Option<PathBuf>,
    /// Requires a certificate of the other side. Needs `trusted_ca_file`, which implies it, as in etcd.
    /// Default off.
    pub client_cert_auth: bool,
    /// Authorities that sign the certificates of the other side. Default none.
    pub trusted_ca_file: Option<PathBuf>,
    /// Revocation lists, in PEM or DER format. Default none.
    pub crl_file: Option<PathBuf>,
    /// Accepts only certificates with one of these common names. Default: all.
    pub allowed_cn: Vec<String>,
    /// Accepts only certificates for one of these host names or IP addresses. Default: all.
    pub allowed_hostname: Vec<String>,
    /// Accepts only these cipher suites with TLS 1.2, by their names at IANA. Default: all that are
    /// supported.
    pub cipher_suites: Vec<String>,
    /// Oldest accepted version. Default `TLS1.2`.
    pub tls_min_version: Option<TlsVersion>,
    /// Newest accepted version. Default `TLS1.3`.
    pub tls_max_version: Option<TlsVersion>,
}

/// A version of TLS.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TlsVersion {
    /// TLS 1.2.
    Tls12,
    /// TLS 1.3.
    Tls13,
}

impl Security {
    /// Adds a line for each contradiction. `option` is the name of these options in the configuration.
    pub fn check(&self, option: &str, problems: &mut Vec<String>) {
        let has_names = !self.allowed_cn.is_empty() || !self.allowed_hostname.is_empty();
        let checks_others = self.crl_file.is_some() || has_names;
        let has_authorities = self.trusted_ca_file.is_some();
        let found = [
            (self.cert_file.is_some() != self.key_file.is_some(), "set cert-file and key-file together"),
            (
                self.cert_file.is_none() && (has_authorities || self.client_cert_auth || checks_others),
                "cert-file is not set, so this port would not use TLS: set cert-file and key-file",
            ),
            (
                !has_authorities && (self.client_cert_auth || checks_others),
                "trusted-ca-file is not set, so no certificate of the other side could be verified: set it \
                 to the authorities that sign these certificates",
            ),
            (
                !self.allowed_cn.is_empty() && !self.allowed_hostname.is_empty(),
                "allowed-cn and allowed-hostname exclude each other: set only one of them",
            ),
            (self.versions().is_empty(), "tls-min-version is above tls-max-version: correct one of them"),
            (
                !provider().cipher_suites.iter().any(|suite| self.lists(suite)),
                "none of cipher-suites is supported: add one with ECDHE, and with GCM or CHACHA20",
            ),
        ];
        // One line is enough: the first problem often causes the others.
        problems
            .extend(found.iter().find(|(is_wrong, _)| *is_wrong).map(|(_, why)| format!("{option}: {why}")));
    }

    /// Returns the cryptography with the accepted cipher suites. As in Go, those of TLS 1.3 are fixed.
    pub(crate) fn provider(&self) -> Arc<CryptoProvider> {
        let mut provider = provider();
        Arc::make_mut(&mut provider)
            .cipher_suites
            .retain(|suite| suite.tls13().is_some() || self.lists(suite));
        provider
    }

    /// Returns the accepted versions.
    pub(crate) fn versions(&self) -> Vec<&'static SupportedProtocolVersion> {
        use TlsVersion::{Tls12, Tls13};
        let accepted = self.tls_min_version.unwrap_or(Tls12)..=self.tls_max_version.unwrap_or(Tls13);
        let all = [(Tls13, &TLS13), (Tls12, &TLS12)].into_iter();
        all.filter_map(|(version, known)| accepted.contains(&version).then_some(known)).collect()
    }

    fn lists(&self, suite: &SupportedCipherSuite) -> bool {
        let name = suite.suite().as_str().unwrap_or_default().replace("TLS13_", "TLS_");
        // Go also has names without the hash.
        let names = [name.replace("POLY1305_SHA256", "POLY1305"), name];
        self.cipher_suites.is_empty() || self.cipher_suites.iter().any(|listed| names.contains(listed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn contradictions_are_named_with_their_remedy() {
        let file = || Some(PathBuf::from("x.pem"));
        let full = Security {
            cert_file: file(),
            key_file: file(),
            trusted_ca_file: file(),
            crl_file: file(),
            allowed_cn: vec!["a".into()],
            ..Security::default()
        };
        let cases = [
            (Security::default(), None),
            (full.clone(), None),
            (Security { key_file: None, ..full.clone() }, Some("set cert-file and key-file together")),
            (Security { client_cert_auth: true, ..Security::default() }, Some("would not use TLS")),
            (Security { trusted_ca_file: None, ..full.clone() }, Some("trusted-ca-file is not set")),
            (Security { allowed_hostname: vec!["b".into()], ..full }, Some("exclude each other")),
        ];
        for (security, expected) in cases {
            let mut problems = Vec::new();
            security.check("peers", &mut problems);
            match expected {
                None => assert!(problems.is_empty(), "{problems:?}"),
                Some(expected) => assert!(
                    problems.len() == 1
                        && problems[0].starts_with("peers: ")
                        && problems[0].contains(expected),
                    "{problems:?} does not say {expected:?}"
                ),
            }
        }
    }
}
