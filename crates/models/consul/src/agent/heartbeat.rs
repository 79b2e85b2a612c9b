//! The messages between an agent and a member, and the member's reads for them.

use crate::command::{Report, Stray};
use crate::draft::decode;
use crate::identity::Agent;
use crate::layout::{CHECK, SERVICE, named};
use crate::model::{Consul, required};
use crate::records::{Check, Index, Indexed, MEMBER_CHECK, MEMBER_SERVICE, Polling, Probe, Service, Status};
use std::ops::ControlFlow;
use synod_protocols::{NodeId, Wire, wire_format};
use synod_replica::model::ModelError;

/// An agent's request. It registers the node or renews its lease, and corrects its records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Heartbeat {
    /// The sender.
    pub agent: Agent,
    /// Index of its last [`Inventory`], or 0.
    pub seen: Index,
    /// True if that inventory has the agent's registrations and no others, so a failed node may return.
    pub is_reconciled: bool,
    /// True if the node is to be deleted instead.
    pub is_leaving: bool,
    /// Results that differ from those in the inventory.
    pub reports: Vec<Report>,
    /// Records of the inventory that the agent does not have.
    pub strays: Vec<Stray>,
}

wire_format!(struct Heartbeat { agent, seen, is_reconciled, is_leaving, reports, strays });

impl Heartbeat {
    /// Returns a heartbeat that only asks for the lease and the inventory.
    pub fn of(agent: Agent) -> Heartbeat {
        Heartbeat {
            agent,
            seen: Index::default(),
            is_reconciled: false,
            is_leaving: false,
            reports: Vec::new(),
            strays: Vec::new(),
        }
    }
}

/// The response to a [`Heartbeat`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Acknowledgement {
    /// The state of the agent's node.
    pub standing: Standing,
    /// The node's records, if they have changed.
    pub inventory: Option<Inventory>,
    /// The cluster. Empty for a member's agent.
    pub directory: Directory,
}

wire_format!(struct Acknowledgement { standing, inventory, directory });

/// The state of an agent's node in the catalog.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Standing {
    /// The agent has no node.
    #[default]
    Absent,
    /// Its lease has expired.
    Failed,
    /// It has its lease.
    Healthy,
}

wire_format!(enum Standing { 0 => Absent, 1 => Failed, 2 => Healthy });

/// The facts about a cluster that a remote agent needs even while it reaches no member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Directory {
    /// Addresses of the members' ports for Consul's HTTP API.
    pub members: Vec<String>,
    /// Name of the only datacenter.
    pub datacenter: String,
    /// True if authentication is enabled.
    pub needs_tokens: bool,
}

wire_format!(struct Directory { members, datacenter, needs_tokens });

/// The records of a node in the catalog, apart from the agent's own.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Inventory {
    /// Index of their last change.
    pub index: Index,
    /// The services. Empty for a member's agent.
    pub services: Vec<ListedService>,
    /// The checks. For a member's agent, only those that it must run.
    pub checks: Vec<ListedCheck>,
}

wire_format!(struct Inventory { index, services, checks });

/// A service in an [`Inventory`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListedService {
    /// Id of the service.
    pub id: String,
    /// Index of its last change.
    pub modify_index: Index,
    /// Checksum of its definition.
    pub checksum: u64,
}

wire_format!(struct ListedService { id, modify_index, checksum });

/// A check in an [`Inventory`], with its stored result.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ListedCheck {
    /// Id of the check.
    pub id: String,
    /// Id of its service, or empty.
    pub service: String,
    /// Index of its creation.
    pub create_index: Index,
    /// Index of its last change.
    pub modify_index: Index,
    /// Checksum of its definition.
    pub checksum: u64,
    /// The definition for a member's agent.
    pub polling: Option<Polling>,
    /// Its status.
    pub status: Status,
    /// Checksum of its output. The outputs of all checks may not fit into memory.
    pub output_checksum: u64,
}

wire_format!(struct ListedCheck {
    id, service, create_index, modify_index, checksum, polling, status, output_checksum,
});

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
            && self.check(node, MEMBER_CHECK)?.as_deref() == Some(&agent.check());
        Ok(required(draft.timer(node, MEMBER_CHECK))?.filter(|_| is_registered))
    }

    /// Returns the index of a node's [`Inventory`], without reading its records.
    ///
    /// # Errors
    /// The state cannot be read, or is damaged.
    pub fn inventory_index(&self, node: &str) -> Result<Index, ModelError> {
        required(self.draft().inventory_index(node))
    }

    /// Returns the addresses that members have [advertised](crate::Command::Advertise).
    ///
    /// # Errors
    /// The state cannot be read, or is damaged.
    pub fn member_addresses(&self) -> Result<Vec<(NodeId, String)>, ModelError> {
        required(self.draft().member_addresses())
    }

    /// Returns the response to a heartbeat, with an empty directory.
    ///
    /// # Errors
    /// The state cannot be read, or is damaged.
    pub fn acknowledge(&self, agent: &Agent, seen: Index) -> Result<Acknowledgement, ModelError> {
        let Some(own) = self.check(&agent.node, MEMBER_CHECK)?.filter(|check| agent.owns(check)) else {
            return Ok(Acknowledgement::default());
        };
        let index = self.inventory_index(&agent.node)?;
        Ok(Acknowledgement {
            standing: if own.status == Status::Critical { Standing::Failed } else { Standing::Healthy },
            inventory: (index != seen).then(|| self.inventory(agent, index)).transpose()?,
            directory: Directory::default(),
        })
    }

    fn inventory(&self, agent: &Agent, index: Index) -> Result<Inventory, ModelError> {
        let mut inventory = Inventory { index, ..Inventory::default() };
        if agent.is_remote() {
            self.visit(&named(SERVICE, &agent.node, &[]), |service: Indexed<Service>| {
                let checksum = service.checksum();
                let modify_index = service.modify_index;
                inventory.services.push(ListedService { id: service.record.id, modify_index, checksum });
            })?;
        }
        self.visit(&named(CHECK, &agent.node, &[]), |check: Indexed<Check>| {
            let polling = match &check.probe {
                _ if agent.is_remote() && check.id != MEMBER_CHECK => None,
                Probe::Connect { polling } => Some(polling.clone()),
                _ => return,
            };
            inventory.checks.push(ListedCheck::of(check, polling));
        })?;
        Ok(inventory)
    }

    pub(crate) fn visit<T: Wire>(&self, prefix: &[u8], mut visit: impl FnMut(T)) -> Result<(), ModelError> {
        let mut result = Ok(());
        self.table().scan(prefix, &mut |_, value| {
            result = decode(value.clone()).map(&mut visit);
            if result.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })?;
        result
    }
}

impl ListedCheck {
    fn of(check: Indexed<Check>, polling: Option<Polling>) -> ListedCheck {
        ListedCheck {
            create_index: check.create_index,
            modify_index: check.modify_index,
            checksum: check.checksum(),
            polling,
            status: check.status,
            output_checksum: checksum(check.output.as_bytes()),
            id: check.record.id,
            service: check.record.service,
        }
    }
}

impl Service {
    /// Returns the checksum of the fields that belong to the agent.
    pub(super) fn checksum(&self) -> u64 {
        match self.enable_tag_override {
            true => checksum(&Service { tags: Vec::new(), ..self.clone() }.to_bytes()),
            false => checksum(&self.to_bytes()),
        }
    }
}

impl Check {
    /// Returns the checksum of all fields but the result.
    pub(super) fn checksum(&self) -> u64 {
        checksum(&Check { status: Status::Critical, output: String::new(), ..self.clone() }.to_bytes())
    }
}

pub(super) fn checksum(bytes: &[u8]) -> u64 {
    crc32fast::hash(bytes).into()
}
