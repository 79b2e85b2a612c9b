//! The [versions](crate::versions) of the cluster and of its members.

use super::Replica;
use super::requests::Proposal;
use crate::interface::{Bootstrap, ClientError, Outbox};
use crate::machine::StateMachine;
use crate::versions::raise;
use bytes::Bytes;
use synod_protocols::log::{ChangeRefusal, Index, Role};
use synod_protocols::{NodeId, Time};

impl<S: StateMachine> Replica<S> {
    /// Returns the cluster's version, as of the last applied entry.
    pub fn version(&self) -> u8 {
        self.state.metadata.version
    }

    /// Returns the newest version that this member supports.
    pub fn newest_version(&self) -> u8 {
        self.config.limits.versions.newest
    }

    /// Returns the newest version that a member supports. It is unknown without a connection, because the
    /// member may have been rolled back since.
    pub fn newest_version_of(&self, member: NodeId) -> Option<u8> {
        if member == self.config.id {
            return Some(self.newest_version());
        }
        self.introductions.newest_version(member).filter(|_| self.links.contains(&member))
    }

    /// Returns a voter or learner that is not known to support a version.
    pub fn member_without(&self, version: u8) -> Option<NodeId> {
        self.process
            .members()
            .into_iter()
            .map(|it| it.id)
            .find(|id| self.newest_version_of(*id) < Some(version))
    }

    /// True if this process has bootstrapped an empty cluster, and has only met peers in their first start
    /// with the same release. There is then no earlier release to roll back to.
    pub fn is_new_cluster(&self) -> bool {
        self.config.bootstrap == Bootstrap::Found
            && self.state.log_start.installed == Index::ZERO
            && !self.introductions.may_be_upgrade
    }

    /// True if every release that supports the cluster's version understands a command.
    pub(super) fn may_propose(&self, command: &Bytes) -> bool {
        self.state.machine.required_version(command).is_some_and(|required| required <= self.version())
    }

    /// Checks that this member leads, and that a version would stop none of the connected members.
    pub(super) fn check_raise(&self, version: u8) -> Result<(), ClientError> {
        if self.log_status.role != Role::Leader {
            return Err(ClientError::NoLeader);
        }
        let mut members = self.process.members().into_iter().map(|it| it.id).chain([self.config.id]);
        match members.find(|id| self.newest_version_of(*id).is_some_and(|newest| newest < version)) {
            Some(outdated) => Err(ClientError::Change(ChangeRefusal::NotCaughtUp(outdated))),
            None => Ok(()),
        }
    }

    pub(super) fn propose_raise(&mut self, now: Time, version: u8, out: &mut Outbox<S>) {
        self.propose_now(now, Proposal::default(), vec![raise(version)], out);
    }
}
