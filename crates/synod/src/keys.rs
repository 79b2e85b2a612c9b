//! Options that the commands for keys, transactions and sagas share, and sessions across commands.

use crate::common::api::{self, Client, Error};
use crate::common::arguments::Cluster;
use crate::common::failure::Failure;
use crate::common::runtime::block_on;
use crate::session_file;
use bytes::Bytes;
use clap::{Args, ValueEnum};
use synod_api::keyspaces::{self, DEFAULT};
use synod_client::Keyspace;
use synod_etcd::prefix_end;
use synod_locks::Sequencer;

/// Keyspace of a key, and consistency of the request.
#[derive(Args, Debug)]
pub struct InKeyspace {
    /// Keyspace of the key
    #[arg(long, value_name = "NAME", default_value = DEFAULT)]
    pub keyspace: String,
    /// Consistency level of a read, if weaker than the keyspace's own
    #[arg(long, value_enum, value_name = "LEVEL")]
    pub consistency: Option<Level>,
    /// Session that provides read-your-writes and monotonic reads: a name, a file such as ./me, or a token
    #[arg(long, value_name = "NAME|FILE|TOKEN")]
    pub session: Option<String>,
    /// Data type of the key, in causal and eventual keyspaces [default: register]
    #[arg(long, value_enum, requires = "keyspace")]
    pub kind: Option<Kind>,
    /// Causal context from `get --json`. The write replaces exactly the siblings that the read returned
    #[arg(long, requires = "keyspace", value_name = "TEXT")]
    pub context: Option<String>,
    /// Use the keys of etcd's clients instead of a keyspace
    #[arg(long, conflicts_with_all = ["keyspace", "session", "kind", "context"])]
    pub etcd: bool,
}

impl InKeyspace {
    /// Runs requests in the session of the command, and saves it for the next command.
    pub fn in_session<T>(
        &self,
        client: &Client,
        requests: impl AsyncFnOnce(&mut Keyspace) -> Result<T, Error>,
    ) -> Result<T, Failure> {
        let (place, token) = self.session.as_deref().map(session_file::open).transpose()?.unzip();
        let mut keyspace = client.keyspace(&self.keyspace);
        keyspace.session = token.flatten();
        keyspace.consistency =
            self.consistency.map(|level| api_name(&level).parse().expect("the names are the API's"));

        let result = block_on(requests(&mut keyspace))?;
        if let Some((place, token)) = place.zip(keyspace.session) {
            session_file::keep(&place, &token)?;
        }
        Ok(result)
    }

    /// Returns the data type, if the command names one.
    pub fn api_kind(&self) -> Option<keyspaces::Kind> {
        self.kind.map(|kind| api_name(&kind).parse().expect("the names are the API's"))
    }

    /// Returns a key for messages, with its keyspace unless that is the default.
    pub fn qualified(&self, key: &str) -> String {
        if self.keyspace == DEFAULT { key.to_owned() } else { format!("{}/{key}", self.keyspace) }
    }
}

/// Returns etcd's `key` and `range_end` for a key or a prefix.
pub fn etcd_range(key: &str, is_prefix: bool) -> (Bytes, Bytes) {
    let key = Bytes::from(key.to_owned());
    let end = if is_prefix { prefix_end(&key) } else { Bytes::new() };
    // etcd has no empty key, so the range of all keys begins at the smallest key.
    if is_prefix && key.is_empty() { (Bytes::from_static(b"\0"), end) } else { (key, end) }
}

/// The lock on which a write depends.
#[derive(Args, Debug)]
pub struct Fencing {
    /// Fence the write: apply it only if this sequencer from `synod lock run` is still valid
    #[arg(long)]
    sequencer: Option<Sequencer>,
}

impl Fencing {
    /// Creates the client of a command, whose writes depend on the sequencer if there is one.
    pub fn client(&self, cluster: &Cluster) -> Result<Client, Error> {
        let client = api::client(cluster)?;
        Ok(match &self.sequencer {
            Some(sequencer) => client.with_sequencer(&sequencer.to_string()),
            None => client,
        })
    }
}

/// Consistency level of a keyspace or a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Level {
    /// Once a write has completed, every later read sees it
    Linearizable,
    /// All clients see one order of writes, but reads may be stale
    Sequential,
    /// No client sees an effect before its cause
    Causal,
    /// Without new writes, all members converge
    Eventual,
}

/// Data type of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Kind {
    /// One value; the latest write wins
    Register,
    /// All concurrent values, until a write replaces them
    Siblings,
    /// Sum of the numbers that were added
    Counter,
    /// Elements; an insertion wins against a concurrent removal
    Set,
}

/// Returns the name of a level or data type in the API. It is the same on the command line.
pub fn api_name(value: &impl ValueEnum) -> String {
    value.to_possible_value().expect("no value is hidden").get_name().to_owned()
}
