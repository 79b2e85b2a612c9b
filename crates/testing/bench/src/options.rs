//! Options of a run, with validation.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use rustls::ClientConfig;
use serde::Serialize;

use crate::Error;

/// Maximum number of connections. Each uses a file descriptor.
pub const CLIENTS_MAX: usize = 10_000;
/// Maximum number of concurrent calls over all connections.
pub const OUTSTANDING_MAX: usize = 1_000_000;
/// Maximum length of a key in bytes.
pub const KEY_BYTES_MAX: usize = 4096;
/// Maximum length of a value in bytes. By default etcd rejects requests above 1.5 MiB.
pub const VALUE_BYTES_MAX: usize = 16 << 20;

/// The API of the endpoints.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Api {
    /// etcd's gRPC API.
    Etcd,
    /// ZooKeeper's protocol. A put is `setData` of the node `/KEY`, which must exist. A serializable get is
    /// `getData`, and a get is `sync` and `getData`.
    ZooKeeper,
    /// Consul's keys. A get has `?consistent`, and a serializable get `?stale`.
    Consul,
    /// Synod's keyspaces. The prefix of the keys is the name of an existing keyspace, followed by `/`. A get
    /// has the keyspace's consistency, and a serializable get is eventual.
    Keyspace,
}

/// Relative frequency of each operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub struct Mix {
    /// Puts.
    pub put: u32,
    /// Linearizable gets.
    pub get: u32,
    /// Serializable gets: answered from the member's local state.
    pub serializable_get: u32,
}

impl Default for Mix {
    /// Only puts.
    fn default() -> Self {
        Self { put: 1, get: 0, serializable_get: 0 }
    }
}

/// End of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Limit {
    /// Duration, without the warm-up.
    Time(Duration),
    /// Number of finished calls, successful or not, without the warm-up.
    Operations(u64),
}

/// Proof of a user's identity: the value of the header `Authorization`, or `NAME:PASSWORD` for Synod's login
/// scheme in ZooKeeper's protocol. `Debug` does not show it.
#[derive(Clone, PartialEq, Eq)]
pub struct Credential(pub String);

impl fmt::Debug for Credential {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credential").finish_non_exhaustive()
    }
}

/// TLS configuration for `https` endpoints. For etcd's API, it has to offer the protocol `h2`.
#[derive(Clone, Debug)]
pub struct Tls(pub Arc<ClientConfig>);

impl PartialEq for Tls {
    /// True if both are the same configuration.
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Eq for Tls {}

/// Options of a run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub struct Options {
    /// API of the endpoints.
    pub api: Api,
    /// `host:port` of each member's client port, with or without `http://`; with `https://` for TLS.
    /// Connections are distributed round-robin.
    pub endpoints: Vec<String>,
    /// TLS configuration for `https` endpoints.
    #[serde(skip)]
    pub tls: Option<Tls>,
    /// Credential of all requests, if the servers require a login. Reports omit it.
    #[serde(skip)]
    pub credential: Option<Credential>,
    /// Number of connections, from 1 to [`CLIENTS_MAX`].
    pub clients: usize,
    /// Number of concurrent calls per connection, at least 1. The total is at most [`OUTSTANDING_MAX`].
    /// With HTTP/1.1, which Consul and keyspaces use, they take turns on the connection.
    pub outstanding_per_connection: usize,
    /// Length of a key in bytes, from 1 to [`KEY_BYTES_MAX`]. A key is the prefix and a decimal number with
    /// leading zeros.
    pub key_bytes: usize,
    /// Beginning of all keys.
    pub key_prefix: String,
    /// Length of a value in bytes, from 0 to [`VALUE_BYTES_MAX`]. Values are incompressible.
    pub value_bytes: usize,
    /// Number of different keys. Each call selects one with uniform probability.
    pub key_space: u64,
    /// Relative frequency of each operation.
    pub mix: Mix,
    /// End of the run.
    pub limit: Limit,
    /// Duration of the warm-up, which is not measured.
    pub warmup: Duration,
    /// Timeout of a call, at least 1 ms. A client moves to the next endpoint if a call times out, or if all
    /// its calls fail for this long.
    pub timeout: Duration,
    /// Seed for keys, values and the mix.
    pub seed: u64,
    /// Server processes on this machine whose resource usage is measured.
    pub server_pids: Vec<u32>,
}

impl Default for Options {
    /// One client that puts values of 256 bytes under 100,000 keys of 8 bytes, for ten seconds after one
    /// second of warm-up. There is no default for the endpoints.
    fn default() -> Self {
        Self {
            api: Api::Etcd,
            endpoints: Vec::new(),
            tls: None,
            credential: None,
            clients: 1,
            outstanding_per_connection: 1,
            key_bytes: 8,
            key_prefix: String::new(),
            value_bytes: 256,
            key_space: 100_000,
            mix: Mix::default(),
            limit: Limit::Time(Duration::from_secs(10)),
            warmup: Duration::from_secs(1),
            timeout: Duration::from_secs(5),
            seed: 1,
            server_pids: Vec::new(),
        }
    }
}

/// A load level: connections and concurrent calls.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub struct Row {
    /// Number of connections.
    pub clients: usize,
    /// Number of concurrent calls per connection.
    pub outstanding_per_connection: usize,
}

/// Load levels of Synod's published benchmarks: a single client, which shows latency; 64 and 256 clients with
/// one call each; and 1,024 calls over 64 connections, which show throughput.
#[must_use]
pub fn standard_rows() -> [Row; 4] {
    let row = |clients, outstanding_per_connection| Row { clients, outstanding_per_connection };
    [row(1, 1), row(64, 1), row(256, 1), row(64, 16)]
}

impl Options {
    /// Returns the same options with another load level.
    #[must_use]
    pub fn with_row(&self, row: Row) -> Self {
        Self {
            clients: row.clients,
            outstanding_per_connection: row.outstanding_per_connection,
            ..self.clone()
        }
    }

    /// Validates all options without network access.
    ///
    /// # Errors
    /// [`Error::BadOption`] with the option and its valid range.
    pub fn check(&self) -> Result<(), Error> {
        let bad = |option, problem: String| Err(Error::BadOption { option, problem });
        if self.endpoints.is_empty() {
            return bad(
                "endpoints",
                "no endpoint is given: name at least one, such as 127.0.0.1:2379".into(),
            );
        }
        let secure = self.endpoints.iter().find(|endpoint| endpoint.starts_with("https://"));
        if let (Some(endpoint), None) = (secure, &self.tls) {
            return bad(
                "endpoints",
                format!("{endpoint} uses TLS, but there is no configuration: set `tls`"),
            );
        }
        if !(1..=CLIENTS_MAX).contains(&self.clients) {
            return bad("clients", format!("{} is out of range: use 1 to {CLIENTS_MAX}", self.clients));
        }
        let outstanding = self.clients.saturating_mul(self.outstanding_per_connection);
        if !(1..=OUTSTANDING_MAX).contains(&outstanding) {
            let each = self.outstanding_per_connection;
            return bad(
                "outstanding_per_connection",
                format!(
                    "{each} on each of {} connections is out of range: use 1 to {OUTSTANDING_MAX} in total",
                    self.clients
                ),
            );
        }
        if !(1..=KEY_BYTES_MAX).contains(&self.key_bytes) {
            return bad("key_bytes", format!("{} is out of range: use 1 to {KEY_BYTES_MAX}", self.key_bytes));
        }
        if self.value_bytes > VALUE_BYTES_MAX {
            return bad(
                "value_bytes",
                format!("{} is too large: use at most {VALUE_BYTES_MAX}", self.value_bytes),
            );
        }
        if self.key_space == 0 {
            return bad("key_space", "there are no keys: use at least 1".into());
        }
        let digits = (self.key_space - 1).checked_ilog10().unwrap_or(0) as usize + 1;
        if self.key_prefix.len() + digits > self.key_bytes {
            return bad(
                "key_space",
                format!(
                    "{} keys need {digits} digits, but key_bytes is {}{}: use longer or fewer keys",
                    self.key_space,
                    self.key_bytes,
                    if self.key_prefix.is_empty() { "" } else { " with the prefix" }
                ),
            );
        }
        if self.mix == (Mix { put: 0, get: 0, serializable_get: 0 }) {
            return bad("mix", "every operation has weight 0: raise the weight of at least one".into());
        }
        if matches!(self.limit, Limit::Time(Duration::ZERO) | Limit::Operations(0)) {
            return bad("limit", "nothing to measure: set a duration or a number of operations".into());
        }
        if self.timeout < Duration::from_millis(1) {
            return bad("timeout", "the timeout is too short: use at least 1 ms".into());
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn problem(change: impl FnOnce(&mut Options)) -> String {
        let mut options = Options { endpoints: vec!["127.0.0.1:2379".into()], ..Options::default() };
        options.check().expect("the defaults are good");
        change(&mut options);
        options.check().expect_err("this option is bad").to_string()
    }

    #[test]
    fn each_bad_option_is_named_with_its_remedy() {
        let cases = [
            (problem(|options| options.endpoints.clear()), "endpoints: no endpoint is given"),
            (problem(|options| options.endpoints = vec!["https://a:1".into()]), "there is no configuration"),
            (problem(|options| options.clients = 0), "clients: 0 is out of range: use 1 to"),
            (
                problem(|options| options.outstanding_per_connection = 0),
                "outstanding_per_connection: 0 on each",
            ),
            (problem(|options| options.outstanding_per_connection = usize::MAX), "use 1 to 1000000"),
            (problem(|options| options.key_bytes = 0), "key_bytes: 0"),
            (problem(|options| options.value_bytes = VALUE_BYTES_MAX + 1), "value_bytes"),
            (problem(|options| options.key_space = 0), "key_space: there are no keys"),
            (problem(|options| options.key_bytes = 4), "100000 keys need 5 digits, but key_bytes is 4"),
            (problem(|options| options.key_prefix = "long".into()), "but key_bytes is 8 with the prefix"),
            (problem(|options| options.mix.put = 0), "mix: every operation has weight 0"),
            (problem(|options| options.limit = Limit::Operations(0)), "limit: nothing to measure"),
            (problem(|options| options.timeout = Duration::ZERO), "timeout: the timeout is too short"),
        ];
        for (message, expected) in cases {
            assert!(message.contains(expected), "{message:?} does not say {expected:?}");
        }
    }

    #[test]
    fn as_many_keys_as_digits_allow_are_accepted() {
        let options =
            Options { endpoints: vec!["a:1".into()], key_bytes: 2, key_space: 100, ..Options::default() };
        options.check().expect("00 to 99 are a hundred keys");
    }

    #[test]
    fn the_last_standard_row_has_1024_concurrent_calls() {
        let rows = standard_rows();
        assert_eq!(rows[3].clients * rows[3].outstanding_per_connection, 1024);
    }
}
