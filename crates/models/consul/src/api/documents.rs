//! Records as JSON.

use super::{Reply, Site};
use crate::records::{Behavior, Check, Entry, Indexed, Node, Pairs, Row, Service, Session, TaggedAddress};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::Serialize;
use serde_json::{Value, json};

/// Version of Consul that a member reports. Clients choose their requests by it.
const VERSION: &str = "1.14.0";

/// A description of the cluster that needs no state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Description {
    /// The leader's address.
    Leader,
    /// The addresses of all members.
    Peers,
    /// The names of all datacenters.
    Datacenters,
    /// This member.
    Agent,
    /// An empty response.
    Nothing,
}

/// The cluster as a member knows it. Addresses are those for peers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Cluster {
    /// Address of the leader, or empty.
    pub leader: String,
    /// True if this member leads.
    pub is_leader: bool,
    /// Addresses of all members.
    pub peers: Vec<String>,
}

impl Description {
    /// Creates the response.
    pub fn reply(self, Site { agent, datacenter, .. }: &Site, cluster: &Cluster) -> Reply {
        let node = agent.record();
        let port = agent.service().map(|service| service.port);
        let is_server = !agent.is_remote();
        let config = json!({
            "Datacenter": datacenter, "PrimaryDatacenter": datacenter, "NodeName": node.name,
            "NodeID": node.id, "Server": is_server, "Version": VERSION, "Revision": "synod",
        });
        let stats = json!({
            "server": is_server.to_string(), "leader": (is_server && cluster.is_leader).to_string(),
            "leader_addr": cluster.leader,
        });
        Reply::json(&match self {
            Description::Nothing => return Reply::text(200, ""),
            Description::Leader => json!(cluster.leader),
            Description::Peers => json!(cluster.peers),
            Description::Datacenters => json!([datacenter]),
            Description::Agent => json!({
                "Config": config, "DebugConfig": config, "Stats": {"consul": stats}, "Meta": {},
                "Member": member(&node, port, true, datacenter), "Coord": null, "xDS": null,
            }),
        })
    }
}

/// Appends the document of an entry. Lists have so many that building a [`Value`] for each would take most of
/// their time.
pub(super) fn write_entry(text: &mut Vec<u8>, entry: &Entry) {
    let number = |text: &mut Vec<u8>, name: &str, number: u64| {
        text.extend_from_slice(name.as_bytes());
        write(text, &number);
    };
    number(text, r#"{"CreateIndex":"#, entry.create_index.0);
    number(text, r#","Flags":"#, entry.flags);
    text.extend_from_slice(br#","Key":"#);
    write(text, &String::from_utf8_lossy(&entry.key));
    number(text, r#","LockIndex":"#, entry.lock_index);
    number(text, r#","ModifyIndex":"#, entry.modify_index.0);
    if let Some(session) = entry.session {
        text.extend_from_slice(br#","Session":"#);
        write(text, &session.to_string());
    }
    if entry.value.is_empty() {
        return text.extend_from_slice(br#","Value":null}"#);
    }

    // Base64 needs no escapes.
    text.extend_from_slice(br#","Value":""#);
    let start = text.len();
    text.resize(start + entry.value.len().div_ceil(3) * 4, 0);
    STANDARD.encode_slice(&entry.value, &mut text[start..]).expect("that is its length with padding");
    text.extend_from_slice(br#""}"#);
}

/// Appends the JSON of a value.
pub(super) fn write(text: &mut Vec<u8>, value: &impl Serialize) {
    serde_json::to_writer(text, value).expect("a value can be written to memory");
}

pub(super) fn session(session: &Indexed<Session>) -> Value {
    let behavior = if session.behavior == Behavior::Delete { "delete" } else { "release" };
    let document = json!({
        "ID": session.id.to_string(), "Name": session.name, "Node": session.node, "TTL": session.ttl,
        "LockDelay": session.lock_delay_ns, "Behavior": behavior, "NodeChecks": session.checks,
        "ServiceChecks": null,
    });
    indexed(document, session)
}

pub(super) fn node(node: &Indexed<Node>, datacenter: &str) -> Value {
    let document = json!({
        "ID": node.id, "Node": node.name, "Address": node.address, "Datacenter": datacenter,
        "TaggedAddresses": object(&node.tagged_addresses), "Meta": object(&node.meta),
    });
    indexed(document, node)
}

/// Returns an agent as gossip would show it. Only a member has a port.
pub(super) fn member(node: &Node, port: Option<u64>, is_alive: bool, datacenter: &str) -> Value {
    let role = if port.is_some() { "consul" } else { "node" };
    let port = port.unwrap_or_default();
    let tags = json!({
        "role": role, "dc": datacenter, "id": node.id, "port": port.to_string(), "vsn": "2",
        "build": format!("{VERSION}:synod"),
    });
    json!({
        "Name": node.name, "Addr": node.address, "Port": port, "Tags": tags,
        "Status": if is_alive { 1 } else { 4 },
        "ProtocolMin": 1, "ProtocolMax": 5, "ProtocolCur": 2,
        "DelegateMin": 2, "DelegateMax": 5, "DelegateCur": 4,
    })
}

/// Returns a service as an agent shows it.
pub(super) fn agent_service(service: &Service, datacenter: &str) -> Value {
    let mut document = json!({
        "ID": service.id, "Service": service.name, "Tags": service.tags, "Address": service.address,
        "Port": service.port, "Meta": object(&service.meta), "Datacenter": datacenter,
        "Weights": {"Passing": service.weights.passing, "Warning": service.weights.warning},
        "EnableTagOverride": service.enable_tag_override,
    });
    for TaggedAddress { tag, address, port } in &service.tagged_addresses {
        document["TaggedAddresses"][tag] = json!({"Address": address, "Port": port});
    }
    document
}

pub(super) fn service(service: &Indexed<Service>, datacenter: &str) -> Value {
    let mut document = indexed(agent_service(service, datacenter), service);
    document["Kind"] = "".into();
    document["Proxy"] = json!({});
    document["Connect"] = json!({});
    document
}

/// Returns a service with its node in one object, as the catalog shows it.
pub(super) fn flat(host: &Indexed<Node>, instance: &Indexed<Service>, datacenter: &str) -> Value {
    let mut document = node(host, datacenter);
    document["NodeMeta"] = document.as_object_mut().and_then(|all| all.remove("Meta")).unwrap_or_default();
    for (name, value) in service(instance, datacenter).as_object_mut().into_iter().flatten() {
        let name = match name.as_str() {
            "Service" => "ServiceName".to_owned(),
            "Datacenter" | "CreateIndex" | "ModifyIndex" => name.clone(),
            _ => format!("Service{name}"),
        };
        document[name] = value.take();
    }
    document
}

pub(super) fn nested(row: &Row, datacenter: &str) -> Value {
    let checks: Value = row.checks.iter().map(|one| check(row, one)).collect();
    let instance = row.service.as_ref().map(|one| service(one, datacenter)).into();
    Value::from_iter([("Node", node(&row.node, datacenter)), ("Service", instance), ("Checks", checks)])
}

pub(super) fn check(row: &Row, check: &Indexed<Check>) -> Value {
    let service = row.service.as_ref().filter(|service| service.id == check.service);
    let (name, tags) = service.map_or(("", &[][..]), |service| (&service.name, &service.tags));
    let document = json!({
        "Node": row.node.name, "CheckID": check.id, "Name": check.name, "Status": check.status.name(),
        "Notes": check.notes, "Output": check.output, "ServiceID": check.service, "ServiceName": name,
        "ServiceTags": tags, "Type": check.probe.kind().name(), "Definition": {},
    });
    indexed(document, check)
}

fn object(pairs: &Pairs) -> Value {
    pairs.iter().cloned().collect()
}

fn indexed<T>(mut document: Value, record: &Indexed<T>) -> Value {
    document["CreateIndex"] = record.create_index.0.into();
    document["ModifyIndex"] = record.modify_index.0.into();
    document
}
