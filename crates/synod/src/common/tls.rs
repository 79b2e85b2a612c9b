//! TLS of a command's connections. A command uses one cluster, so its options apply to the whole process.

use super::http::{authority, is_secure};
use crate::common::arguments::TlsOptions;
use clap::{ArgMatches, FromArgMatches};
use std::io;
use std::sync::OnceLock;
use synod_tls::{Client, ClientFiles, Protocol, Stream, TlsError, dial};

static OPTIONS: OnceLock<TlsOptions> = OnceLock::new();
static CLIENT: OnceLock<Result<Client, TlsError>> = OnceLock::new();

/// Id of an option, by which a command that has them is recognized.
const CACERT: &str = "tls-cacert";

/// Remembers the TLS options of the command, if it has them.
///
/// # Errors
/// The reason why a file cannot be used.
pub fn configure(matches: &ArgMatches) -> Result<(), TlsError> {
    let mut command = matches;
    while let Some((_, inner)) = command.subcommand() {
        command = inner;
    }
    if command.try_contains_id(CACERT).is_err() {
        return Ok(());
    }
    // Fails only for commands without these options.
    let Ok(options) = TlsOptions::from_arg_matches(command) else { return Ok(()) };
    let names_files = options.cacert.is_some() || options.cert.is_some();
    let _ = OPTIONS.set(options);
    if names_files { client().map(drop) } else { Ok(()) }
}

/// Returns the TLS client of this command.
///
/// # Errors
/// The reason why a file cannot be used.
pub fn client() -> Result<Client, TlsError> {
    CLIENT.get_or_init(|| Client::new(&files())).clone()
}

pub(crate) fn files() -> ClientFiles {
    OPTIONS.get().cloned().unwrap_or_default().into()
}

impl From<TlsOptions> for ClientFiles {
    fn from(TlsOptions { cacert, cert, key, insecure_skip_tls_verify }: TlsOptions) -> ClientFiles {
        ClientFiles {
            trusted_ca: cacert,
            identity: cert.zip(key),
            skip_verification: insecure_skip_tls_verify,
        }
    }
}

/// Connects to an endpoint: `host:port`, with or without `http://`, or `https://host:port`.
///
/// # Errors
/// The endpoint cannot be reached, or the handshake has failed.
pub async fn connect(endpoint: &str, protocol: Protocol) -> io::Result<Stream> {
    let tls = is_secure(endpoint).then(client).transpose().map_err(io::Error::other)?;
    dial(authority(endpoint), tls.as_ref(), protocol).await
}
