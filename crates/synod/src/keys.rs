//! Code that `synod put`, `get` and `delete` share: the options for keyspaces, and requests in a session.

use crate::common::api::{self, Client, Error, new_key, segment};
use crate::common::arguments::Cluster;
use crate::common::failure::Failure;
use crate::session_file::{self, Place};
use clap::{Args, ValueEnum};
use http::Method;
use serde::Serialize;
use serde::de::DeserializeOwned;
use synod_api::header;
use synod_api::keyspaces::{KeyPage, KeyRead, Written};
use synod_locks::Sequencer;

/// Keyspace of a key, and consistency of the request.
#[derive(Args, Debug)]
pub struct InKeyspace {
    /// Keyspace of the key [default: the etcd store]
    #[arg(long, value_name = "NAME")]
    pub keyspace: Option<String>,
    /// Consistency level of a read, if weaker than the keyspace's own
    #[arg(long, value_enum, requires = "keyspace", value_name = "LEVEL")]
    pub consistency: Option<Level>,
    /// Session that provides read-your-writes and monotonic reads: a name, a file such as ./me, or a token
    #[arg(long, requires = "keyspace", value_name = "NAME|FILE|TOKEN")]
    pub session: Option<String>,
    /// Data type of the key, in causal and eventual keyspaces [default: register]
    #[arg(long, value_enum, requires = "keyspace")]
    pub kind: Option<Kind>,
    /// Causal context from `get --json`. The write replaces exactly the siblings that the read returned
    #[arg(long, requires = "keyspace", value_name = "TEXT")]
    pub context: Option<String>,
}

/// The lock on which a write depends.
#[derive(Args, Debug)]
pub struct Fencing {
    /// Fence the write: apply it only if this sequencer from `synod lock run` is still valid
    #[arg(long)]
    sequencer: Option<Sequencer>,
}

impl Fencing {
    pub fn sequencer(&self) -> Option<String> {
        self.sequencer.as_ref().map(Sequencer::to_string)
    }

    /// Posts a request with the sequencer, under an idempotency key. The default is a random one.
    pub fn post<T: DeserializeOwned>(
        &self,
        cluster: &Cluster,
        path: &str,
        body: &impl Serialize,
        key: Option<&str>,
    ) -> Result<T, Error> {
        let client = self.apply(api::client(cluster)?);
        let key = key.map_or_else(new_key, str::to_owned);
        crate::common::runtime::block_on(api::call_once(
            &client,
            api::request(Method::POST, path, body),
            &key,
        ))
    }

    /// Makes the writes of a client depend on the sequencer, if there is one.
    fn apply(&self, client: Client) -> Client {
        match self.sequencer() {
            Some(sequencer) => client.with_sequencer(&sequencer),
            None => client,
        }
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

/// Requests of one command, with its session if it has one.
pub struct KeyspaceClient {
    client: Client,
    token: Option<String>,
    place: Option<Place>,
    consistency: Option<String>,
}

impl KeyspaceClient {
    pub fn of(place: &InKeyspace, cluster: &Cluster) -> Result<KeyspaceClient, Failure> {
        let opened = place.session.as_deref().map(session_file::open).transpose()?;
        let (kept, token) = opened.map_or((None, None), |(kept, token)| (Some(kept), token));
        let consistency = place.consistency.as_ref().map(api_name);
        Ok(KeyspaceClient { client: api::client(cluster)?, token, place: kept, consistency })
    }

    pub fn fenced(self, fencing: &Fencing) -> KeyspaceClient {
        KeyspaceClient { client: fencing.apply(self.client), ..self }
    }

    pub async fn ask<T: InSession>(
        &mut self,
        method: Method,
        path: &str,
        query: &[(&str, String)],
        body: &impl Serialize,
    ) -> Result<T, Failure> {
        let level = self.consistency.clone().map(|level| ("consistency", level));
        let pairs: Vec<String> =
            query.iter().chain(&level).map(|(name, value)| format!("{name}={}", segment(value))).collect();
        let target = if pairs.is_empty() { path.to_owned() } else { format!("{path}?{}", pairs.join("&")) };
        let request =
            api::request(method.clone(), &target, body).header(header::SESSION, self.token.as_deref());
        let answer: T = match method {
            Method::GET => self.client.call(&request).await,
            _ => match api::call_once(&self.client, request.clone(), &new_key()).await {
                // The keyspace is causal or eventual.
                Err(error) if error.code() == Some("idempotency-not-here") => {
                    self.client.call(&request).await
                }
                answer => answer,
            },
        }?;
        if let (Some(place), Some(token)) = (&self.place, answer.session()) {
            session_file::keep(place, token)?;
            self.token = Some(token.to_owned());
        }
        Ok(answer)
    }
}

/// A response that continues a session.
pub trait InSession: DeserializeOwned {
    fn session(&self) -> Option<&str>;
}

impl InSession for KeyRead {
    fn session(&self) -> Option<&str> {
        self.session.as_deref()
    }
}

impl InSession for KeyPage {
    fn session(&self) -> Option<&str> {
        self.session.as_deref()
    }
}

impl InSession for Written {
    fn session(&self) -> Option<&str> {
        self.session.as_deref()
    }
}
