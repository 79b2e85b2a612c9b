//! Keyspaces of other clusters as participants, for two-phase commit between two clusters.

use super::{Ports, Supervisor};
use crate::common::api::{CallError, Session, new_key};
use http::Method;
use serde_json::{Value, json};
use std::path::PathBuf;
use std::time::Duration;
use synod_api::keyspaces::{Consistency, CreateKeyspace};
use synod_api::participants::Registration;
use synod_api::to_json;

/// Name of the cluster that the page can add, of its directory and of its keyspace.
const BANK: &str = "bank3";
/// Time limit of a request, with its repetitions.
const TIMEOUT: Duration = Duration::from_secs(30);

impl Supervisor {
    /// Creates a linearizable keyspace, unless it exists.
    pub async fn create_keyspace(&self, name: &str) -> Result<(), CallError> {
        self.put(&format!("/v1/keyspaces/{name}"), &to_json(&CreateKeyspace::from(Consistency::Linearizable)))
            .await
    }

    /// Registers an external participant, or changes its description.
    async fn register(&self, name: &str, registration: &Registration) -> Result<(), CallError> {
        self.put(&format!("/v1/participants/{name}"), &to_json(registration)).await
    }

    /// Creates a keyspace in another cluster, and registers it here under the same name.
    pub async fn add_keyspace_of(&self, other: &Supervisor, name: &str) -> Result<(), CallError> {
        other.create_keyspace(name).await?;
        let endpoints: Vec<_> =
            other.endpoints().iter().map(|endpoint| format!("http://{endpoint}")).collect();
        let registration = Registration::Cluster {
            endpoints,
            keyspace: name.to_owned(),
            found: None,
            user: None,
            password: None,
            reply_token: String::new(),
            member_certificate: false,
        };
        self.register(name, &registration).await
    }

    /// Starts the bank that the page has added in an earlier run, if there is one.
    pub fn resume_bank(&self) {
        if self.bank_directory().exists() {
            self.add_bank();
        }
    }

    /// Starts a second cluster of one member with a bank, in the background. A note reports the result.
    pub(super) fn add_bank(&self) {
        let supervisor = self.clone();
        tokio::spawn(async move {
            let text = match supervisor.start_bank().await {
                Ok(()) => format!("{BANK} runs in a second cluster"),
                Err(why) => format!("{BANK} was not added: {why}"),
            };
            supervisor.emit(json!({"k": "note", "text": text}));
        });
    }

    async fn start_bank(&self) -> Result<(), String> {
        let directory = self.bank_directory();
        let protocol = &self.shared.protocol;
        let start = || Supervisor::start_unwatched(BANK, &directory, protocol, 1, Ports::Any);
        let bank = self.shared.bank.get_or_try_init(start).await?;
        self.add_keyspace_of(bank, BANK).await.map_err(|error| error.to_string())
    }

    fn bank_directory(&self) -> PathBuf {
        self.shared.directory.join(BANK)
    }

    async fn put(&self, path: &str, body: &Value) -> Result<(), CallError> {
        let mut session = Session::new(&self.endpoints(), 0, TIMEOUT);
        // With a key, the session repeats the request after an unknown outcome too.
        session.call_once(Method::PUT, path, Some(body), &new_key()).await.map(drop)
    }
}
