//! TLS of a member's connections to other clusters, HTTP services and databases.
//!
//! A member is one thread, so its configuration is a thread-local. The adapters for external participants
//! need not pass it on.

use super::TlsError;
use super::client::{Client, ClientFiles, system_authorities};
use super::files::authorities;
use super::options::Security;
use super::port::files;
use super::reload::Reloading;
use rustls::RootCertStore;
use std::cell::RefCell;
use std::sync::Arc;

thread_local! {
    static OPTIONS: RefCell<Security> = RefCell::default();
    /// Clients without and with the member's certificate. Each is loaded for its first connection, because
    /// most members need none.
    static LOADED: RefCell<[Option<Reloading<Client>>; 2]> = const { RefCell::new([None, None]) };
}

/// Sets the options of the member on this thread, which are those of its client port. Servers are verified
/// with its trusted authorities and those of the operating system.
pub fn configure(security: &Security) {
    OPTIONS.set(security.clone());
    LOADED.set([None, None]);
}

/// Returns the TLS client for a new connection. A server that asks for a certificate gets the member's only
/// if `shows_certificate` is true.
///
/// # Errors
/// The reason why a file cannot be used.
pub fn client(shows_certificate: bool) -> Result<Arc<Client>, TlsError> {
    LOADED.with_borrow_mut(|loaded| {
        let loaded = &mut loaded[usize::from(shows_certificate)];
        if loaded.is_none() {
            let security = OPTIONS.with_borrow(Security::clone);
            *loaded = Some(Reloading::new(files(&security), move || load(&security, shows_certificate))?);
        }
        let reloading = loaded.as_ref().expect("just loaded");
        Ok(reloading.current())
    })
}

fn load(security: &Security, shows_certificate: bool) -> Result<Client, TlsError> {
    let own = match &security.trusted_ca_file {
        Some(path) => authorities(path)?,
        None => RootCertStore::empty(),
    };
    let mut roots = match system_authorities() {
        Ok(roots) => roots,
        Err(_) if !own.is_empty() => RootCertStore::empty(),
        Err(why) => return Err(why),
    };
    roots.roots.extend(own.roots);
    let identity = security.cert_file.clone().zip(security.key_file.clone()).filter(|_| shows_certificate);
    Client::trusting(roots, &ClientFiles { identity, ..ClientFiles::default() })
}
