//! The messages between an agent and a member, and the member's reads for them.

use crate::blocking::Topic;
use crate::command::Report;
use crate::draft::decode;
use crate::identity::Agent;
use crate::layout::{CHECK, named};
use crate::model::{Consul, required};
use crate::records::{Check, Index, Indexed, Key, MEMBER_CHECK, MEMBER_SERVICE, Polling, Probe, Status};
use std::ops::ControlFlow;
use synod_protocols::wire_format;
use synod_replica::model::ModelError;

/// An agent's request. It registers the node or renews its lease, and stores results of checks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Heartbeat {
    /// The sender.
    pub agent: Agent,
    /// Index of its last [`Assignment`], or 0.
    pub seen: Index,
    /// Results that differ from those in that assignment.
    pub reports: Vec<Report>,
}

wire_format!(struct Heartbeat { agent, seen, reports });

/// The response to a [`Heartbeat`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Acknowledgement {
    /// The key of a remote agent, unless it has lost its node meanwhile.
    pub key: Option<Key>,
    /// The node's checks, if they have changed.
    pub assignment: Option<Assignment>,
}

wire_format!(struct Acknowledgement { key, assignment });

/// All checks that the agent of a node must run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Assignment {
    /// Index of their last change.
    pub index: Index,
    /// The checks.
    pub checks: Vec<Assigned>,
}

wire_format!(struct Assignment { index, checks });

/// A check with its stored result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Assigned {
    /// Id of the check.
    pub id: String,
    /// Index of its creation.
    pub create_index: Index,
    /// Index of its last change.
    pub modify_index: Index,
    /// Its definition.
    pub polling: Polling,
    /// Its status.
    pub status: Status,
    /// Checksum of its output. The outputs of all checks may not fit into memory.
    pub output_checksum: u64,
}

wire_format!(struct Assigned { id, create_index, modify_index, polling, status, output_checksum });

impl Consul {
    /// Returns the lease that keeps an agent healthy. Without one it must [join](crate::Command::Join), which
    /// also repairs its records if a client has changed them.
    ///
    /// # Errors
    /// The state cannot be read, or is damaged.
    pub fn lease_of(&self, agent: &Agent) -> Result<Option<i64>, ModelError> {
        let draft = self.draft();
        let node = &agent.node;
        let service = required(draft.service(node, MEMBER_SERVICE))?;
        let is_registered = required(draft.node(node))?.as_deref() == Some(&agent.record())
            && agent.service().is_none_or(|own| service.as_deref() == Some(&own))
            && self.check(node, MEMBER_CHECK)?.is_some_and(|it| it.record == agent.check(Some(&it.record)));
        Ok(required(draft.timer(node, MEMBER_CHECK))?.filter(|_| is_registered))
    }

    /// Returns the index of a node's [`Assignment`], without reading its checks.
    ///
    /// # Errors
    /// The state cannot be read, or is damaged.
    pub fn assignment_index(&self, node: &str) -> Result<Index, ModelError> {
        required(self.draft().marked(&Topic::NodeChecks(node).encode(), false))
    }

    /// Returns the response to a heartbeat.
    ///
    /// # Errors
    /// The state cannot be read, or is damaged.
    pub fn acknowledge(&self, agent: &Agent, seen: Index) -> Result<Acknowledgement, ModelError> {
        let Some(own) = self.check(&agent.node, MEMBER_CHECK)?.filter(|check| agent.owns(check)) else {
            return Ok(Acknowledgement::default());
        };
        let index = self.assignment_index(&agent.node)?;
        let checks = (index != seen).then(|| self.assigned(&agent.node)).transpose()?;
        Ok(Acknowledgement { key: own.key(), assignment: checks.map(|checks| Assignment { index, checks }) })
    }

    fn assigned(&self, node: &str) -> Result<Vec<Assigned>, ModelError> {
        let mut checks = Vec::new();
        let mut result = Ok(());
        self.table().scan(&named(CHECK, node, &[]), &mut |_, value| {
            result = decode(value.clone()).map(|check| checks.extend(Assigned::of(check)));
            if result.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })?;
        result.map(|()| checks)
    }
}

impl Assigned {
    fn of(Indexed { record, create_index, modify_index }: Indexed<Check>) -> Option<Assigned> {
        let Check { id, status, output, probe: Probe::Connect { polling }, .. } = record else { return None };
        Some(Assigned { id, create_index, modify_index, polling, status, output_checksum: checksum(&output) })
    }
}

pub(super) fn checksum(output: &str) -> u64 {
    crc32fast::hash(output.as_bytes()).into()
}
