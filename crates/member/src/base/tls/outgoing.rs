//! TLS of a member's connections to other clusters, HTTP services and databases.
//!
//! A member is one thread, so its configuration is a thread-local. The adapters for external participants
//! need not pass it on.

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
    /// Loaded for the first connection, because most members need none.
    static LOADED: RefCell<Option<Reloading<Client>>> = const { RefCell::new(None) };
}

/// Sets the options of the member on this thread, which are those of its client port. Servers are verified
/// with its trusted authorities and those of the operating system. Servers that ask for a certificate get the
/// member's.
pub(crate) fn configure(security: &Security) {
    OPTIONS.set(security.clone());
    LOADED.set(None);
}

/// Returns the TLS client for a new connection.
///
/// # Errors
/// The reason why a file cannot be used.
pub fn client() -> Result<Arc<Client>, String> {
    LOADED.with_borrow_mut(|loaded| {
        if loaded.is_none() {
            let security = OPTIONS.with_borrow(Security::clone);
            *loaded = Some(Reloading::new(files(&security), move || load(&security))?);
        }
        let reloading = loaded.as_ref().expect("just loaded");
        // The client port reports the same changes.
        Ok(reloading.current(|_| ()))
    })
}

fn load(security: &Security) -> Result<Client, String> {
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
    let identity = security.cert_file.clone().zip(security.key_file.clone());
    Client::trusting(roots, &ClientFiles { identity, ..ClientFiles::default() })
}
