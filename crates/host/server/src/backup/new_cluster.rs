//! Data directories of a new cluster's initial members, with the state from a backup.

use super::draft::close_state;
use super::weak_logs::create_log;
use crate::config::Config;
use sha2::{Digest, Sha256};
use std::path::{Path, PathBuf};
use synod_keyspaces::{Keyspace, Secret};
use synod_protocols::weak::Contents;
use synod_replica::identity::{Admission, Charter, Identity, MemberRecord, Origin};
use synod_replica::{ClusterId, LogProtocol};
use synod_runtime::config::MemberAddress;
use synod_runtime::draft::{Draft, UNFINISHED, copy};
use synod_runtime::runtime::record_protections;
use synod_runtime::{Error, keys};
use synod_service::Machine;
use synod_service::backup::NewCluster;
use synod_storage::create_private;
use synod_storage::key::DirectoryKey;

/// Initial members of a restored cluster.
#[derive(Clone, Copy, Debug)]
pub enum Founders<'a> {
    /// One member. The new directory is its data directory.
    One(&'a MemberAddress),
    /// All members. The new directory contains a data directory with the name of each.
    All(&'a [MemberAddress]),
}

/// A new cluster's directory, until it is complete. Dropping it removes the directory.
pub(super) struct NewDirectory {
    /// Data directories, in the order of the cluster's members.
    drafts: Vec<Draft>,
    /// The directory around them, with [`Founders::All`]. It makes all of them appear at once.
    outer: Option<Draft>,
    cluster: NewCluster,
    /// Position of the first draft's member among the founders.
    position: usize,
    origin: Option<Origin>,
    /// State of the first member.
    state: PathBuf,
}

impl NewDirectory {
    /// Begins the directory `to`, which must not exist. `name` is the name of the cluster.
    pub(super) fn begin(
        to: &Path,
        founders: Founders<'_>,
        name: &str,
        protocol: LogProtocol,
    ) -> Result<NewDirectory, Error> {
        let members = match founders {
            Founders::One(member) => std::slice::from_ref(member),
            Founders::All(members) => members,
        };
        let config = Config {
            cluster: name.to_owned(),
            name: members.first().map(|member| member.name.clone()).unwrap_or_default(),
            members: members.to_vec(),
            protocol: protocol.name().to_owned(),
            ..Config::default()
        };
        config.validate().map_err(Error::Config)?;
        let outer = matches!(founders, Founders::All(_)).then(|| Draft::begin(to)).transpose()?;
        let mut drafts = Vec::new();
        let mut records = Vec::new();
        for MemberAddress { name, peers, clients } in config.members {
            let draft = match &outer {
                Some(outer) => Draft::begin(&outer.path().join(directory_name(&name)?))?,
                None => Draft::begin(to)?,
            };
            create_private(draft.path()).map_err(draft.failed("cannot be created"))?;
            let admission = Admission::Key(draft.create_key()?.public());
            records.push(MemberRecord { name, peers, clients, other_urls: Vec::new(), admission });
            drafts.push(draft);
        }
        let id = keys::random().map_err(|error| Error::System { what: "random numbers", error })?;
        let cluster = NewCluster { id: ClusterId::from_random(id), name: config.cluster, members: records };
        Ok(NewDirectory {
            state: drafts[0].path().join("state"),
            drafts,
            outer,
            cluster,
            position: 0,
            origin: None,
        })
    }

    /// Begins the directory of one founder, which has agreed on its identity with the others.
    pub(super) fn begin_as(to: &Path, identity: Identity, key: &DirectoryKey) -> Result<NewDirectory, Error> {
        let draft = Draft::begin(to)?;
        let created = create_private(draft.path()).and_then(|()| key.write(&draft.path().join("KEY")));
        created.map_err(draft.failed("cannot be created"))?;

        let Charter { cluster: id, name, founders, origin, .. } = identity.charter;
        let position = founders.partition_point(|(founder, _)| *founder < identity.member);
        let cluster =
            NewCluster { id, name, members: founders.into_iter().map(|(_, record)| record).collect() };
        let state = draft.path().join("state");
        Ok(NewDirectory { state, drafts: vec![draft], outer: None, cluster, position, origin })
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

    /// Returns the description of the cluster.
    pub(super) fn cluster(&self) -> NewCluster {
        self.cluster.clone()
    }

    /// Returns a number that is the same for all founders, and is not in their backup. Founders that restore
    /// it separately share nothing else but the public keys that they have drawn.
    pub(super) fn salt(&self) -> Result<Secret, Error> {
        if self.origin.is_none() {
            return Ok(Secret([keys::random_number()?, keys::random_number()?]));
        }
        let keys = self.cluster.members.iter().map(|member| member.to_context());
        let hash = keys.fold(Sha256::new(), Sha256::chain_update).finalize();
        let (words, _) = hash.as_chunks();
        Ok(Secret([words[0], words[1]].map(u64::from_le_bytes)))
    }

    /// Makes the first start of each member require the TLS options of the old cluster.
    pub(super) fn require(&self, protections: &[String]) -> Result<(), Error> {
        self.drafts.iter().filter(|_| !protections.is_empty()).try_for_each(|draft| {
            record_protections(draft.path(), protections).map_err(draft.failed("cannot be written"))
        })
    }

    /// Completes the directory, durably. The state is that of a bootstrapped cluster. `keyspaces` are the
    /// causal and eventual ones.
    pub(super) fn finish(
        self,
        machine: Machine,
        keyspaces: &[(Keyspace, Contents)],
        first: &Identity,
    ) -> Result<(), Error> {
        close_state(machine).map_err(|why| self.failed(why))?;
        for draft in &self.drafts[1..] {
            copy(&self.state, &draft.path().join("state"))
                .map_err(draft.failed("the state cannot be copied"))?;
        }
        let members = first.charter.founders();
        for (draft, &member) in self.drafts.into_iter().zip(&members[self.position..]) {
            for (space, contents) in keyspaces {
                create_log(draft.path(), (self.cluster.id, member), &members, space, contents.clone())?;
            }
            let charter = Charter { origin: self.origin, ..first.charter.clone() };
            draft.finish(&Identity { member, charter, ..first.clone() })?;
        }
        self.outer.map_or(Ok(()), Draft::rename)
    }
}

/// Checks that a member's name can be the name of its directory.
fn directory_name(name: &str) -> Result<&str, Error> {
    if Path::new(name).file_name().is_some_and(|last| last == name) && !name.ends_with(UNFINISHED) {
        return Ok(name);
    }
    Err(Error::Config(vec![format!("{name:?} cannot be the name of a directory: rename this member")]))
}
