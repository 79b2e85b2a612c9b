//! Refusals of a client in the TLS handshake.

/// Alerts with which a server ends a handshake. It never sends them after a request.
const REFUSALS: [&str; 12] = [
    "AccessDenied",
    "BadCertificate",
    "CertificateExpired",
    "CertificateRequired",
    "CertificateRevoked",
    "CertificateUnknown",
    "DecryptError",
    "HandshakeFailure",
    "NoApplicationProtocol",
    "ProtocolVersion",
    "UnknownCA",
    "UnsupportedCertificate",
];

/// Returns an explanation if `error` means that the server refused this client in the TLS handshake. Then it
/// has not received a request. With TLS 1.3, clients learn this only when they wait for their first answer.
pub fn refusal(error: &(dyn std::error::Error + 'static)) -> Option<String> {
    let mut cause = Some(error);
    while let Some(error) = cause {
        // The libraries for HTTP keep only the text of some errors.
        if let Some((_, alert)) = error.to_string().split_once("received fatal alert: ") {
            let end = alert.find(|c: char| !c.is_alphanumeric()).unwrap_or(alert.len());
            let alert = REFUSALS.iter().find(|refusal| **refusal == &alert[..end])?;
            return Some(match *alert {
                "CertificateRequired" => "the server requires a client certificate: use --cert client.pem \
                                          --key client.key"
                    .to_owned(),
                _ => format!(
                    "the server refused the TLS connection ({alert}): check that the client's certificate is \
                     valid, and from an authority that the server trusts"
                ),
            });
        }
        cause = error.source();
    }
    None
}
