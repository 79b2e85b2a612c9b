//! TLS of the connections between members, in both directions.

use super::files::{authorities, certificates, key, revocation_lists};
use super::options::Security;
use super::port::{PortTls, accepting, files, unusable};
use super::provider;
use super::reload::Reloading;
use super::secret::SharedKey;
use crate::base::LogMessage;
use rustls::client::WebPkiServerVerifier;
use rustls::{ClientConfig, ServerConfig};
use std::path::Path;
use std::sync::Arc;

/// Protection of the connections between members: by certificates, by a shared secret, or none.
#[derive(Debug)]
pub(crate) struct PeerTls(Option<Both>);

#[derive(Debug)]
struct Both {
    accepting: PortTls,
    dialling: Reloading<ClientConfig>,
}

impl PeerTls {
    /// Loads the certificates, or else the secret.
    ///
    /// # Errors
    /// The reason why a file cannot be used.
    pub(crate) fn load(security: &Security, secret: Option<&Path>) -> Result<PeerTls, String> {
        if security.cert_file.is_some() {
            let (ours, theirs) = (security.clone(), security.clone());
            return Ok(PeerTls(Some(Both {
                accepting: Reloading::new(files(security), move || accepting(&ours))?,
                dialling: Reloading::new(files(security), move || dialling(&theirs))?,
            })));
        }
        let Some(secret) = secret else { return Ok(PeerTls(None)) };
        let (ours, theirs) = (secret.to_owned(), secret.to_owned());
        Ok(PeerTls(Some(Both {
            accepting: Reloading::new(vec![secret.to_owned()], move || SharedKey::read(&ours)?.accepting())?,
            dialling: Reloading::new(vec![secret.to_owned()], move || SharedKey::read(&theirs)?.dialling())?,
        })))
    }

    /// True if members authenticate each other before anything else. Otherwise anybody who can connect could
    /// take part in the founding of a cluster.
    pub(crate) fn is_on(&self) -> bool {
        self.0.is_some()
    }

    /// Returns the configuration for an incoming connection. Returns `None` without TLS.
    pub(crate) fn accepting(&self, log: impl FnOnce(&LogMessage<'_>)) -> Option<Arc<ServerConfig>> {
        self.0.as_ref().map(|both| both.accepting.current(log))
    }

    /// Returns the configuration for an outgoing connection. Returns `None` without TLS.
    pub(crate) fn dialling(&self, log: impl FnOnce(&LogMessage<'_>)) -> Option<Arc<ClientConfig>> {
        self.0.as_ref().map(|both| both.dialling.current(log))
    }
}

/// Loads the configuration of the dialling side. It presents the same certificate as the accepting side.
fn dialling(security: &Security) -> Result<ClientConfig, String> {
    let (Some(cert_file), Some(key_file), Some(trusted)) =
        (&security.cert_file, &security.key_file, &security.trusted_ca_file)
    else {
        return Err("cert-file, key-file and trusted-ca-file are not all set".to_owned());
    };
    let roots = Arc::new(authorities(trusted)?);
    let mut verifier = WebPkiServerVerifier::builder_with_provider(roots, provider());
    if let Some(path) = &security.crl_file {
        verifier = verifier.with_crls(revocation_lists(path)?).allow_unknown_revocation_status();
    }
    ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .map_err(|error| error.to_string())?
        .with_webpki_verifier(verifier.build().map_err(|error| error.to_string())?)
        .with_client_auth_cert(certificates(cert_file)?, key(key_file)?)
        .map_err(|error| unusable(cert_file, key_file, &error))
}
