//! Data directory of a new cluster's first member, with the state from a backup.

use super::draft::{Draft, Persisted, close_state};
use crate::config::Config;
use std::path::{Path, PathBuf};
use synod_keyspaces::Keyspace;
use synod_protocols::weak::Contents;
use synod_replica::ClusterId;
use synod_replica::identity::{Admission, Identity, MemberRecord};
use synod_runtime::config::MemberAddress;
use synod_runtime::runtime::weak;
use synod_runtime::{Error, keys};
use synod_service::Machine;
use synod_service::backup::{FIRST_MEMBER, NewCluster};
use synod_storage::create_private;

/// A new cluster's data directory, until it is complete. Dropping it removes the directory.
pub(super) struct NewDirectory {
    draft: Draft,
    id: ClusterId,
    /// Name and addresses of the first member.
    record: MemberRecord,
    state: PathBuf,
}

impl NewDirectory {
    /// Begins the data directory `to`, which must not exist. `cluster` is the name of the cluster, if it is
    /// known already.
    pub(super) fn begin(
        to: &Path,
        member: &MemberAddress,
        cluster: Option<&str>,
    ) -> Result<NewDirectory, Error> {
        let config = Config {
            cluster: cluster.unwrap_or("synod").to_owned(),
            name: member.name.clone(),
            members: vec![member.clone()],
            ..Config::default()
        };
        config.validate().map_err(Error::Config)?;
        let draft = Draft::begin(to)?;
        create_private(draft.path()).map_err(draft.failed("cannot be created"))?;
        let record = MemberRecord {
            name: member.name.clone(),
            peers: member.peers.clone(),
            clients: member.clients.clone(),
            admission: Admission::Key(draft.create_key()?.public()),
        };
        let id = keys::random().map_err(|error| Error::System { what: "random numbers", error })?;
        Ok(NewDirectory { state: draft.path().join("state"), draft, id: ClusterId::from_random(id), record })
    }

    /// Stores the contents of a causal or eventual keyspace.
    pub(super) fn add_keyspace(&self, space: &Keyspace, contents: Contents) -> Result<(), Error> {
        weak::create_log(self.draft.path(), (self.id, FIRST_MEMBER), space, contents)
    }

    /// Directory for the state.
    pub(super) fn state(&self) -> &Path {
        &self.state
    }

    /// Returns an error of the state.
    pub(super) fn failed(&self, why: String) -> Error {
        Error::State {
            path: self.state.clone(),
            why,
            remedy: "Check the free space and the permissions of this directory",
        }
    }

    /// Returns the description of the cluster, which gets this name.
    pub(super) fn cluster(&self, name: &str) -> NewCluster {
        NewCluster { id: self.id, name: name.to_owned(), member: self.record.clone() }
    }

    /// Completes the directory, durably. The state is that of a founded cluster.
    pub(super) fn finish(
        self,
        machine: Machine,
        persisted: &Persisted,
        identity: &Identity,
    ) -> Result<(), Error> {
        close_state(machine, persisted).map_err(|why| self.failed(why))?;
        self.draft.finish(identity)
    }
}
