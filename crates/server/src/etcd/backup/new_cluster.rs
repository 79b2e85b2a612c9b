//! Data directory of a new cluster's first member, with the state from a backup.

use crate::config::Config;
use crate::etcd::Machine;
use crate::etcd::draft::{Draft, Persisted, close_state};
use std::path::{Path, PathBuf};
use synod_keyspaces::Keyspace;
use synod_protocols::NodeId;
use synod_protocols::weak::Contents;
use synod_replica::identity::{Admission, Charter, Identity, LogState, MemberRecord};
use synod_replica::metadata::Metadata;
use synod_replica::{ClusterId, LogProtocol, found_alone};
use synod_runtime::config::MemberAddress;
use synod_runtime::runtime::weak;
use synod_runtime::{Error, keys};
use synod_storage::create_private;

/// Id of the new cluster's first member.
pub(super) const MEMBER: NodeId = NodeId(1);

/// A new cluster, until its data directory is complete. Dropping it removes the directory.
pub(super) struct NewCluster {
    draft: Draft,
    id: ClusterId,
    /// Name and addresses of the first member.
    record: MemberRecord,
    state: PathBuf,
}

impl NewCluster {
    /// Begins the data directory `to`, which must not exist. `cluster` is the name of the cluster, if it is
    /// known already.
    pub(super) fn begin(
        to: &Path,
        member: &MemberAddress,
        cluster: Option<&str>,
    ) -> Result<NewCluster, Error> {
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
        Ok(NewCluster { state: draft.path().join("state"), draft, id: ClusterId::from_random(id), record })
    }

    /// Stores the contents of a causal or eventual keyspace.
    pub(super) fn add_keyspace(&self, space: &Keyspace, contents: Contents) -> Result<(), Error> {
        weak::create_log(self.draft.path(), (self.id, MEMBER), space, contents)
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

    /// Completes the directory with this state, durably. `metadata` gives its log position, and `founders`
    /// the founding members of its old cluster. The new cluster gets a random id.
    ///
    /// # Panics
    /// If this version does not know the protocol.
    pub(super) fn finish(
        self,
        (mut machine, persisted): (Machine, Persisted),
        metadata: Metadata,
        founders: &[NodeId],
        (name, protocol): (&str, &str),
    ) -> Result<Charter, Error> {
        let context = self.record.to_context();
        let log = LogProtocol::named(protocol).expect("the protocol is known");
        found_alone(log, &mut machine, metadata, founders, (MEMBER, context))
            .map_err(|error| self.failed(error.to_string()))?;
        close_state(machine, &persisted).map_err(|why| self.failed(why))?;
        let charter = Charter {
            cluster: self.id,
            name: name.to_owned(),
            protocol: protocol.to_owned(),
            founders: vec![(MEMBER, self.record)],
        };
        let identity = Identity {
            charter: charter.clone(),
            member: MEMBER,
            members: Vec::new(),
            log: LogState::Salvaged,
        };
        self.draft.finish(&identity)?;
        Ok(charter)
    }
}
