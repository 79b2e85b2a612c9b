//! A member as a node of the catalog.
//!
//! Without gossip, a member's health check is a TTL check that the member renews. So it becomes critical
//! if the member fails or loses the quorum, and the sessions that depend on it end.

use crate::command::{CatalogVerb, Command, Op};
use crate::model::{Consul, required};
use crate::records::{Check, MEMBER_CHECK, MEMBER_SERVICE, Node, Probe, Service, Status, Weights};
use std::time::Duration;
use synod_protocols::NodeId;
use synod_replica::model::ModelError;

/// A member that serves Consul's API.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Agent {
    /// The member.
    pub member: NodeId,
    /// Name of its node.
    pub node: String,
    /// Its host.
    pub address: String,
    /// Its port for peers.
    pub port: u16,
    /// Time without a heartbeat after which its check becomes critical.
    pub ttl: Duration,
}

/// The request with which a member stays healthy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Heartbeat {
    /// Proposes [`Agent::join`].
    Join,
    /// Renews this lease.
    Renew(i64),
}

impl Agent {
    /// Returns the command that registers the member as healthy.
    pub fn join(&self) -> Command {
        let verb = CatalogVerb::Set;
        let node = || self.node.clone();
        let ops = vec![
            Op::Node { verb, node: self.record() },
            Op::Service { verb, node: node(), service: self.service() },
            Op::Check { verb, node: node(), check: self.check() },
        ];
        Command::Join { ops }
    }

    /// Returns the next heartbeat. It also repairs the member's records if a client has changed them.
    ///
    /// # Errors
    /// Those of the state.
    pub fn heartbeat(&self, consul: &Consul) -> Result<Heartbeat, ModelError> {
        let draft = consul.draft();
        let node = &self.node;
        let is_registered = required(draft.node(node))?.as_deref() == Some(&self.record())
            && required(draft.service(node, MEMBER_SERVICE))?.as_deref() == Some(&self.service())
            && required(draft.check(node, MEMBER_CHECK))?.as_deref() == Some(&self.check());
        let lease = required(draft.timer(node, MEMBER_CHECK))?.filter(|_| is_registered);
        Ok(lease.map_or(Heartbeat::Join, Heartbeat::Renew))
    }

    pub(crate) fn record(&self) -> Node {
        Node {
            name: self.node.clone(),
            id: format!("00000000-0000-0000-0000-{:012x}", self.member.0),
            address: self.address.clone(),
            tagged_addresses: ["lan", "wan"].map(|tag| (tag.to_owned(), self.address.clone())).into(),
            meta: Vec::new(),
        }
    }

    fn service(&self) -> Service {
        let name = MEMBER_SERVICE.to_owned();
        Service {
            id: name.clone(),
            name,
            port: self.port.into(),
            weights: Weights::EQUAL,
            ..Service::default()
        }
    }

    fn check(&self) -> Check {
        Check {
            id: MEMBER_CHECK.to_owned(),
            name: "Serf Health Status".to_owned(),
            status: Status::Passing,
            output: "Agent alive and reachable".to_owned(),
            probe: Probe::Member { member: self.member, ttl_ms: self.ttl.as_millis() as u64 },
            ..Check::default()
        }
    }
}
