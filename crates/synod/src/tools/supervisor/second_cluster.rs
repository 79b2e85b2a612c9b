//! Keyspaces of other clusters as participants, for two-phase commit between two clusters.

use super::{Ports, Supervisor};
use crate::common::api::{self, Error, local_client};
use http::Method;
use serde::de::IgnoredAny;
use serde_json::json;
use std::path::PathBuf;
use std::time::Duration;
use synod_api::keyspaces::Consistency;
use synod_api::participants::Registration;

/// Name of the cluster that the page can add, of its directory and of its keyspace.
const BANK: &str = "bank3";
/// Time limit of a request, with its repetitions.
const TIMEOUT: Duration = Duration::from_secs(30);

impl Supervisor {
    /// Creates a linearizable keyspace, unless it exists.
    pub async fn create_keyspace(&self, name: &str) -> Result<(), Error> {
        let client = local_client(&self.endpoints(), TIMEOUT);
        client.create_keyspace(name, Consistency::Linearizable).await.map(drop)
    }

    /// Registers an external participant, or changes its description.
    async fn register(&self, name: &str, registration: &Registration) -> Result<(), Error> {
        let client = local_client(&self.endpoints(), TIMEOUT);
        let request = api::request(Method::PUT, &format!("/v1/participants/{name}"), registration);
        // With a key, the client retries after an unknown outcome too.
        api::call_once::<IgnoredAny>(&client, request).await.map(drop)
    }

    /// Creates a keyspace in another cluster, and registers it here under the same name.
    pub async fn add_keyspace_of(&self, other: &Supervisor, name: &str) -> Result<(), Error> {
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
        self.add_keyspace_of(bank, BANK).await.map_err(|error| api::describe(&error))
    }

    fn bank_directory(&self) -> PathBuf {
        self.shared.directory.join(BANK)
    }
}
