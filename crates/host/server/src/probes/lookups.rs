//! Name lookups of health checks.
//!
//! A lookup blocks a thread, and continues after the timeout of its check. So lookups have threads of their
//! own: in the blocking pool they would delay logins, backups and the member's stop. All checks of a name
//! share its running lookup, so a slow name takes one thread.

use std::cell::RefCell;
use std::collections::HashMap;
use std::net::{SocketAddr, ToSocketAddrs};
use std::{io, thread};
use tokio::sync::watch;

/// Maximum number of running lookups. A check of a further name is critical, with that reason.
const LOOKUPS_MAX: usize = 256;
/// Number of additional lookups for healthy checks, so that names without an answer do not make them fail.
const RESERVED_LOOKUPS: usize = 256;

type Found = Result<Vec<SocketAddr>, String>;

pub(crate) struct Lookups {
    running: RefCell<HashMap<String, watch::Receiver<Option<Found>>>>,
    resolver: fn(&str) -> io::Result<Vec<SocketAddr>>,
}

impl Default for Lookups {
    fn default() -> Lookups {
        Lookups { running: RefCell::default(), resolver: |name| Ok((name, 0).to_socket_addrs()?.collect()) }
    }
}

impl Lookups {
    /// Returns the addresses of `host:port`.
    pub(super) async fn addresses(&self, target: &str, was_healthy: bool) -> Found {
        if let Ok(address) = target.parse() {
            return Ok(vec![address]);
        }
        let parts = target.rsplit_once(':').and_then(|(name, port)| Some((name, port.parse().ok()?)));
        let (name, port) = parts.ok_or("the address has no valid port: use HOST:PORT")?;
        // As in Go, an empty host is this machine.
        let mut lookup = self.join(if name.is_empty() { "localhost" } else { name }, was_healthy)?;
        let found = lookup.wait_for(Option::is_some).await.ok().and_then(|found| found.clone());
        let mut addresses = found.ok_or("the lookup has failed")??;
        addresses.iter_mut().for_each(|address| address.set_port(port));
        Ok(addresses)
    }

    /// Returns the running lookup of a name, or begins one.
    fn join(&self, name: &str, was_healthy: bool) -> Result<watch::Receiver<Option<Found>>, String> {
        let mut running = self.running.borrow_mut();
        // A channel is closed when its thread ends.
        running.retain(|_, lookup| lookup.has_changed().is_ok());
        if let Some(lookup) = running.get(name) {
            return Ok(lookup.clone());
        } else if running.len() >= LOOKUPS_MAX + usize::from(was_healthy) * RESERVED_LOOKUPS {
            return Err(format!("{LOOKUPS_MAX} other lookups have no answer yet: check the name servers"));
        }
        let (result, lookup) = watch::channel(None);
        let resolver = self.resolver;
        let own = name.to_owned();
        let resolve = move || _ = result.send(Some(resolver(&own).map_err(|error| error.to_string())));
        thread::Builder::new()
            .name("synod-lookup".into())
            .spawn(resolve)
            .map_err(|error| error.to_string())?;
        running.insert(name.to_owned(), lookup.clone());
        Ok(lookup)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;
    use std::sync::OnceLock;

    #[tokio::test]
    async fn a_slow_name_takes_one_thread_and_all_names_have_a_limit() {
        static ANSWER: OnceLock<SocketAddr> = OnceLock::new();
        let lookups = Lookups { resolver: |_| Ok(vec![*ANSWER.wait()]), ..Lookups::default() };
        let abandon = |target: &str| lookups.addresses(target, false).now_or_never();
        (0..1_000).for_each(|port| assert_eq!(abandon(&format!("slow:{port}")), None));
        (1..LOOKUPS_MAX).for_each(|name| assert_eq!(abandon(&format!("n{name}:1")), None));
        assert!(matches!(abandon("further:1"), Some(Err(why)) if why.contains("other lookups")));
        assert!(matches!(abandon("[::1]:1"), Some(Ok(_))), "an address needs no lookup");
        assert_eq!(lookups.addresses("healthy:1", true).now_or_never(), None);

        ANSWER.set(([10, 0, 0, 1], 0).into()).expect("the first answer");
        while lookups.addresses("further:1", false).await.is_err() {
            thread::yield_now();
        }
        assert_eq!(lookups.addresses("slow:80", false).await, Ok(vec![([10, 0, 0, 1], 80).into()]));
    }
}
