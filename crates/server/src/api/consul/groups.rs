//! Consul's API in other groups than the first, which has the data.
//!
//! Such a member is a node of the first group's catalog: a *guest*. Its clients' services and sessions belong
//! to that node, and it runs their checks itself. So they never get another member's address or network.

use super::checks::{self, CheckResult};
use super::{Host, agent, dns, requests};
use crate::host::Member;
use crate::host::groups::is_outside_first;
use crate::host::session::{from_text, to_text};
use crate::host::tunnel::{self, Carried};
use crate::net::Caller;
use crate::net::http1::{self, Content};
use crate::transactions::groups::link::{Question, Reply, ask_first};
use axum::body::Body;
use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Request, Response, StatusCode};
use std::rc::Rc;
use std::time::Duration;
use synod_consul::Agent;
use synod_consul::api::{self, Site};
use synod_protocols::{NodeId, Wire, wire_format};

/// Header with the guest of a request. It counts only in a tunnel, where the guest has set it.
const GUEST: &str = "synod-consul-node";
/// Time in which a member of the first group must answer. Then the next one is asked.
const WAIT: Duration = Duration::from_secs(2);

/// A member's own request to the first group.
#[allow(clippy::large_enum_variant, reason = "each value is encoded at once")]
pub(crate) enum GroupRequest {
    Heartbeat { guest: Guest },
    Probes { guest: Guest },
    Record { guest: Guest, result: CheckResult },
    Dns { packet: Bytes, is_udp: bool },
}

wire_format!(enum GroupRequest {
    1 => Heartbeat { guest },
    2 => Probes { guest },
    3 => Record { guest, result },
    4 => Dns { packet, is_udp },
});

/// The node of a member of another group.
pub(crate) struct Guest {
    member: NodeId,
    node: String,
    address: String,
    port: u64,
}

wire_format!(struct Guest { member, node, address, port });

impl Guest {
    /// Returns a member's node, once its group has a number. Names and ids of members repeat among groups.
    pub(super) fn of(member: &Member) -> Option<Guest> {
        let group = member.state().keyspaces().membership().map(|it| it.own.0).filter(|group| *group > 1)?;
        let Agent { node, address, port, .. } = agent::of(member);
        let node = member.config.consul_node.clone().unwrap_or(format!("{node}-g{group}"));
        Some(Guest { member: NodeId(member.id.0 ^ (group << 40)), node, address, port: port.into() })
    }
}

impl Host {
    /// Returns the host of a client's request.
    pub(super) fn for_client(member: &Rc<Member>, caller: &Caller, headers: &HeaderMap) -> Host {
        let header = headers.get(GUEST).filter(|_| caller.is_relayed);
        let guest = header.and_then(|text| Guest::from_bytes(from_text(text.to_str().ok()?).ok()?).ok());
        guest.into_iter().fold(Host::of(member), Host::acting_for)
    }

    fn acting_for(self, Guest { member, node, address, port }: Guest) -> Host {
        let own = self.site();
        let agent = Agent { member, node, address, port: port as u16, ttl: own.agent.ttl };
        let site = Site { agent, datacenter: own.datacenter.clone(), limits: own.limits };
        Host { guest: Some(Rc::new(site)), ..self }
    }
}

/// Sends a request to the first group. A failure is logged.
pub(super) async fn ask<T: Wire>(member: &Member, request: GroupRequest) -> Option<T> {
    let reply = Box::pin(ask_first(member, &Question::Consul { request: request.to_bytes() }, WAIT)).await;
    match reply.inspect_err(|why| member.log_once(member.id, format!("Consul's catalog: {why}"))) {
        Ok(Reply::Consul { response }) => T::from_bytes(response).ok(),
        _ => None,
    }
}

/// Answers a member of another group.
pub(crate) async fn answer_group(member: &Rc<Member>, request: Bytes) -> Result<Bytes, String> {
    let host = Host::of(member);
    let text = |reply: api::Reply| String::from_utf8_lossy(&reply.body).into_owned();
    let request = GroupRequest::from_bytes(request).ok().filter(|_| !is_outside_first(member));
    Ok(match request.ok_or("the request is invalid: run the same release of Synod in all groups")? {
        GroupRequest::Heartbeat { guest } => {
            agent::heartbeat(&host.acting_for(guest)).await.map(|()| Bytes::new()).map_err(text)?
        }
        GroupRequest::Probes { guest } => {
            Vec::from_iter(host.with_state(|consul| consul.probes(&guest.node)).map_err(text)?).to_bytes()
        }
        GroupRequest::Record { guest, result } => {
            checks::record(&host.acting_for(guest), result).await.to_bytes()
        }
        GroupRequest::Dns { packet, is_udp } => {
            Bytes::from(dns::respond(&host, &packet, is_udp).await.ok_or("the query is invalid")?).to_bytes()
        }
    })
}

/// Lets the first group answer a client. As in Consul, a failure has the status 500.
pub(super) async fn pass_on(
    member: &Member,
    caller: &Caller,
    mount: &str,
    request: Request<Body>,
) -> Response<Content> {
    let (mut head, body) = request.into_parts();
    let failure = |why: &str| http1::text(StatusCode::INTERNAL_SERVER_ERROR, why);
    let body = match requests::read_body(member, body).await {
        Ok(body) => body,
        Err(reply) => return requests::response(reply),
    };
    let Some(guest) = Guest::of(member) else {
        return failure("This member's group is being added: try again");
    };
    head.headers.insert(GUEST, HeaderValue::try_from(to_text(&guest.to_bytes())).expect("base64 is valid"));
    let protocol = if mount.is_empty() { Carried::Consul } else { Carried::Http };
    let target = head.uri.path_and_query().map_or("/", |target| target.as_str());
    let passed = tunnel::pass_http(member, caller, protocol, (&head.method, target, &head.headers, &body));
    passed.await.unwrap_or_else(|error| failure(error.message()))
}
