//! TLS options. The client port and the peer port have the same keys, each in a table of its own.

use super::Config;
use super::declaration::{Builder, Declaration};
use synod_runtime::tls::Security;

impl Config {
    /// Returns the flags of the options in use that keep strangers from the data. Members exchange and store
    /// these names, so they must not change.
    pub(crate) fn protections(&self) -> Vec<String> {
        let has_names = |it: &Security| !it.allowed_cn.is_empty() || !it.allowed_hostname.is_empty();
        let clients = &self.client_transport_security;
        let peers = &self.peer_transport_security;
        // The files alone may be there only for connections to other systems.
        let has_tls = self.client_urls().iter().any(|url| url.has_tls);
        let has_mtls = has_tls && clients.trusted_ca_file.is_some();
        let all = [
            ("cert-file", has_tls),
            ("trusted-ca-file", has_mtls),
            ("client-crl-file", has_mtls && clients.crl_file.is_some()),
            ("client-cert-allowed-cn or --client-cert-allowed-hostname", has_mtls && has_names(clients)),
            ("peer-crl-file", peers.crl_file.is_some()),
            ("peer-cert-allowed-cn or --peer-cert-allowed-hostname", has_names(peers)),
        ];
        all.into_iter().filter(|(_, is_used)| *is_used).map(|(name, _)| name.to_owned()).collect()
    }
}

/// Declares fields of the runtime's `Security` for both ports. The flags follow etcd's irregular names.
macro_rules! for_both_ports {
    ($(
        $(#[doc = $help:literal])+
        $field:ident: $client_flag:literal, $peer_flag:literal $(, $method:ident)?;
    )*) => {
        pub(super) fn declarations() -> Vec<Declaration> {
            vec![
                $(Builder::new(
                    concat!("client-transport-security.", stringify!($field)),
                    "TLS for clients",
                    concat!($($help),+),
                )
                .flag($client_flag)
                $(.$method())?
                .bind(|config| &mut config.client_transport_security.$field),)*
                $(Builder::new(
                    concat!("peer-transport-security.", stringify!($field)),
                    "TLS between members",
                    concat!($($help),+),
                )
                .flag($peer_flag)
                $(.$method())?
                .bind(|config| &mut config.peer_transport_security.$field),)*
            ]
        }
    };
}

for_both_ports! {
    /// This member's certificate, followed by any intermediate certificates. It enables TLS.
    cert_file: "cert-file", "peer-cert-file", common;
    /// Private key of the certificate.
    key_file: "key-file", "peer-key-file", common;
    /// CAs that sign the other side's certificates. It enables mTLS.
    trusted_ca_file: "trusted-ca-file", "peer-trusted-ca-file", common;
    /// Require a certificate from the other side. This needs the trusted CAs, which already imply it.
    client_cert_auth: "client-cert-auth", "peer-client-cert-auth";
    /// Certificate revocation lists, in PEM or DER format.
    crl_file: "client-crl-file", "peer-crl-file";
    /// Accept only certificates with one of these common names.
    allowed_cn: "client-cert-allowed-cn", "peer-cert-allowed-cn";
    /// Accept only certificates for one of these host names or IP addresses.
    allowed_hostname: "client-cert-allowed-hostname", "peer-cert-allowed-hostname";
    /// Accept only these TLS 1.2 cipher suites, by their IANA names.
    cipher_suites: "client-cipher-suites", "peer-cipher-suites";
    /// Oldest accepted version: `TLS1.2`, which is the default, or `TLS1.3`.
    tls_min_version: "client-tls-min-version", "peer-tls-min-version";
    /// Newest accepted version: `TLS1.2`, or `TLS1.3`, which is the default.
    tls_max_version: "client-tls-max-version", "peer-tls-max-version";
}
