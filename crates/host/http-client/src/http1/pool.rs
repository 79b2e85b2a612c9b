//! Idle connections, for the clients of participants, the agent and the Rust client.

use super::Connection;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use std::{mem, process};
use tokio::runtime::{self, Handle};
use tokio::time::Instant;

/// Maximum number of idle connections. With more, the oldest is closed.
const IDLE_MAX: usize = 64;
/// Time after which an idle connection is not used again. A firewall or a NAT gateway may have forgotten it,
/// and would then drop the next request without a word.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// Idle connections by a key, such as their server. The pool never sends a request again, because only its user
/// knows what a lost attempt means. Its functions require a tokio runtime.
#[derive(Debug)]
pub struct Pool<K>(Mutex<State<K>>);

#[derive(Debug)]
struct State<K> {
    /// Oldest first.
    idle: Vec<Idle<K>>,
    /// Id of the process that has opened them.
    process: u32,
}

#[derive(Debug)]
struct Idle<K> {
    key: K,
    connection: Connection,
    since: Instant,
    /// A connection is used only in the runtime that drives it, because another may be blocked.
    runtime: runtime::Id,
}

impl<K> Default for Pool<K> {
    fn default() -> Self {
        Pool(Mutex::new(State { idle: Vec::new(), process: process::id() }))
    }
}

impl<K: PartialEq> Pool<K> {
    /// Returns the connection with this key that was used last.
    pub fn take(&self, key: &K) -> Option<Connection> {
        self.close_expired();
        let runtime = Handle::current().id();
        let idle = &mut self.state().idle;
        let newest = idle.iter().rposition(|it| it.key == *key && it.runtime == runtime)?;
        Some(idle.remove(newest).connection)
    }

    /// Keeps a connection whose request has ended.
    pub fn keep(&self, key: K, connection: Connection) {
        let idle = &mut self.state().idle;
        if idle.len() == IDLE_MAX {
            idle.remove(0);
        }
        idle.push(Idle { key, connection, since: Instant::now(), runtime: Handle::current().id() });
    }

    /// Closes the connections with the selected keys. If one has failed, so would the others to its server.
    pub fn close(&self, is_selected: impl Fn(&K) -> bool) {
        self.state().idle.retain(|it| !is_selected(&it.key));
    }

    /// Closes the connections that would not be used again.
    pub fn close_expired(&self) {
        let now = Instant::now();
        self.state().idle.retain(|it| now < it.since + IDLE_TIMEOUT && !it.connection.is_closed());
    }

    fn state(&self) -> MutexGuard<'_, State<K>> {
        let mut state = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if state.process != process::id() {
            // After a fork, the parent still uses the sockets, so they must not even be shut down.
            mem::forget(mem::take(&mut state.idle));
            state.process = process::id();
        }
        state
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{DuplexStream, duplex};

    async fn keep(pool: &Pool<u8>, key: u8) -> DuplexStream {
        let (near, far) = duplex(64);
        pool.keep(key, Connection::new(near, "server:80").await.expect("connected"));
        far
    }

    #[tokio::test]
    async fn a_connection_is_used_once_and_only_for_its_key() {
        let pool = Pool::default();
        let _server = keep(&pool, 1).await;
        assert_eq!([2, 1, 1].map(|key| pool.take(&key).is_some()), [false, true, false]);
    }

    #[tokio::test]
    async fn a_connection_that_a_firewall_may_have_forgotten_is_not_used() {
        let pool = Pool::default();
        let _server = keep(&pool, 1).await;
        pool.state().idle[0].since -= IDLE_TIMEOUT;
        assert!(pool.take(&1).is_none());
    }
}
