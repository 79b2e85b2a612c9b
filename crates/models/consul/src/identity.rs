//! The identity of an [agent](crate::agent), and its records in the catalog.

use crate::records::{Check, Key, MEMBER_CHECK, MEMBER_SERVICE, Node, Probe, Service, Status, Weights};
use synod_protocols::{NodeId, wire_format};

/// Time after which the node of a failed member is deleted, in milliseconds, unless it has registrations. It
/// is as long as in Consul.
const MEMBER_RETENTION_MS: u64 = 72 * 3_600_000;

/// The process that represents a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Agent {
    /// Name of its node.
    pub node: String,
    /// Its host.
    pub address: String,
    /// Time without a heartbeat after which its check becomes critical, in milliseconds.
    pub ttl_ms: u64,
    /// Its kind.
    pub role: Role,
}

wire_format!(struct Agent { node, address, ttl_ms, role });

/// The kind of an [`Agent`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// A member's own agent.
    Member {
        /// The member.
        id: NodeId,
        /// Its port for peers.
        port: u64,
    },
    /// `synod agent`.
    Remote {
        /// Its key.
        key: Key,
        /// Time for which its node stays in the catalog after a failure, in milliseconds.
        retention_ms: u64,
    },
}

wire_format!(enum Role { 1 => Member { id, port }, 2 => Remote { key, retention_ms } });

impl Agent {
    /// True unless this is a member's own agent.
    pub fn is_remote(&self) -> bool {
        matches!(self.role, Role::Remote { .. })
    }

    pub(crate) fn record(&self) -> Node {
        let id = match self.role {
            Role::Member { id, .. } => format!("00000000-0000-0000-0000-{:012x}", id.0),
            Role::Remote { .. } => {
                let [name, address] = [&self.node, &self.address].map(|it| crc32fast::hash(it.as_bytes()));
                format!("{name:08x}-0000-0000-0001-{address:012x}")
            }
        };
        Node {
            name: self.node.clone(),
            id,
            address: self.address.clone(),
            tagged_addresses: ["lan", "wan"].map(|tag| (tag.to_owned(), self.address.clone())).into(),
            meta: Vec::new(),
        }
    }

    /// Returns the service that a member provides.
    pub(crate) fn service(&self) -> Option<Service> {
        let Role::Member { port, .. } = self.role else { return None };
        let name = MEMBER_SERVICE.to_owned();
        Some(Service { id: name.clone(), name, port, weights: Weights::EQUAL, ..Service::default() })
    }

    /// Returns the check of a healthy agent.
    pub(crate) fn check(&self) -> Check {
        let ttl_ms = self.ttl_ms;
        let (probe, deregister_after_ms) = match self.role {
            Role::Member { id, .. } => (Probe::Member { member: id, ttl_ms }, MEMBER_RETENTION_MS),
            Role::Remote { key, retention_ms } => {
                (Probe::Agent { address: self.address.clone(), key, ttl_ms }, retention_ms)
            }
        };
        Check {
            id: MEMBER_CHECK.to_owned(),
            name: "Serf Health Status".to_owned(),
            status: Status::Passing,
            output: "Agent alive and reachable".to_owned(),
            probe,
            deregister_after_ms,
            ..Check::default()
        }
    }

    /// True if this agent's heartbeats renew a check.
    pub(crate) fn owns(&self, check: &Check) -> bool {
        match (&check.probe, self.role) {
            (Probe::Member { member, .. }, Role::Member { id, .. }) => *member == id,
            (Probe::Agent { address, key, .. }, Role::Remote { key: own, .. }) => {
                *address == self.address && *key == own
            }
            _ => false,
        }
    }
}
