//! The HTTP protocol between `synod agent` and a member.

use super::{Action, Parsed, Reply, Request, RequestLimits, bad};
use crate::agent::{Acknowledgement, Heartbeat, HeartbeatResult, PublicationResult, Timing};
use crate::agent::{PUBLICATION_BYTES_MAX, REPORTS_BYTES_MAX};
use crate::author::Permissions;
use crate::command::{Command, Limit, Publication, Refusal, Response};
use crate::dns::is_host_name;
use crate::identity::{Agent, Role};
use crate::records::{Check, Key, MEMBER_CHECK, Probe};
use bytes::Bytes;
use core::net::IpAddr;
use synod_protocols::Wire;

/// Beginning of the path of a relayed request. The connection's certificate is the agent's, so it does not
/// count for such a request. No other port knows this path, even if an agent is pointed there by mistake.
pub const PREFIX: &str = "/relay";
/// The header that names the agent of a relayed request.
pub const HEADER: &str = "synod-agent";
/// Path of heartbeats.
pub const HEARTBEAT: &str = "/v1/synod/agent/heartbeat";
/// Path of publications, behind the [`PREFIX`]. The response is `false` if the inventory has changed.
pub const PUBLISH: &str = "/v1/synod/agent/publish";
/// Path at which an agent asks for the permissions of a token, behind the [`PREFIX`].
pub const PERMISSIONS: &str = "/v1/synod/agent/permissions";
/// The header of that response with the [ticket](crate::agent::Token::TICKET_SCHEME) for the token.
pub const TICKET_HEADER: &str = "synod-ticket";
/// Path of DNS queries. With `?udp`, the response fits into the client's datagram.
pub const DNS: &str = "/v1/synod/agent/dns";
/// Status of a relayed request that this member has not executed, but another one may.
pub const UNAVAILABLE: u16 = 503;
/// Status of a heartbeat whose agent cannot have its node, and of a publication that cannot be stored.
pub const CONFLICT: u16 = 409;

/// Returns a remote agent, or `None` if its name or address cannot be used in DNS.
pub fn agent(node: &str, address: &str, key: Key) -> Option<Agent> {
    let is_valid = is_host_name(node) && (is_host_name(address) || address.parse::<IpAddr>().is_ok());
    is_valid.then(|| Agent {
        node: node.to_owned(),
        address: address.to_owned(),
        ttl_ms: Timing::REMOTE_TTL_MS,
        role: Role::Remote { key, retention_ms: Timing::REMOTE_RETENTION_MS },
    })
}

/// Returns the value of [`HEADER`].
pub fn header(agent: &Agent) -> String {
    format!("{} {} {}", agent.node, agent.address, key_of(agent).0)
}

/// Parses the value of [`HEADER`]. Anybody can send one, so only the log checks its key.
///
/// # Errors
/// The response to an invalid header.
pub fn parse_header(value: &[u8]) -> Result<Agent, Reply> {
    let parse = || {
        let mut words = str::from_utf8(value).ok()?.splitn(3, ' ');
        agent(words.next()?, words.next()?, Key(words.next()?.parse().ok()?))
    };
    parse().map_or_else(invalid, Ok)
}

/// Creates the response to a heartbeat.
pub fn acknowledgement(result: &Result<Acknowledgement, Refusal>) -> Reply {
    match result {
        Ok(acknowledgement) => Reply::text(200, acknowledgement.to_bytes()),
        Err(why @ Refusal::UsersChanged) => Reply::text(UNAVAILABLE, why.to_string()),
        Err(why) => Reply::text(CONFLICT, why.to_string()),
    }
}

/// Interprets the response to a heartbeat.
pub fn heartbeat_result(status: u16, body: Bytes) -> HeartbeatResult {
    match status {
        200 => {
            Acknowledgement::from_bytes(body).map_or(HeartbeatResult::Failed, HeartbeatResult::Acknowledged)
        }
        403 | CONFLICT => HeartbeatResult::Refused,
        _ => HeartbeatResult::Failed,
    }
}

/// Creates the response to a publication.
pub fn published(result: &Response) -> Reply {
    let Err(why) = result else { return Reply::json(&true.into()) };
    let text = |status| Reply::text(status, why.to_string());
    match why {
        Refusal::Condition(_) => Reply::json(&false.into()),
        Refusal::Denied(_) => text(403),
        Refusal::UsersChanged => text(UNAVAILABLE),
        Refusal::TooMany(_) => text(CONFLICT).at(Limit::Records.name()),
        Refusal::TooMuch(limit) => text(CONFLICT).at(limit.name()),
        Refusal::Failed(_) | Refusal::Missing(_) | Refusal::Invalid(_) => text(CONFLICT),
    }
}

/// Interprets the response to a publication. Refusals withdraw a service, so only a verdict counts as one.
pub fn publication_result(status: u16, body: &[u8]) -> PublicationResult {
    match status {
        200 if body == b"true" => PublicationResult::Stored,
        200 => PublicationResult::Outdated,
        403 => PublicationResult::Denied,
        400 | CONFLICT | 413 => PublicationResult::Refused,
        UNAVAILABLE => PublicationResult::Failed,
        _ => PublicationResult::Deferred,
    }
}

/// Creates the response with a caller's permissions. It has the member's limits too, because the agent
/// parses the caller's request.
pub fn permissions(permissions: Permissions, limits: RequestLimits) -> Reply {
    Reply::text(200, (permissions, limits).to_bytes())
}

pub(super) fn heartbeat(request: &Request<'_>) -> Parsed<Action> {
    if request.body.len() > 2 * REPORTS_BYTES_MAX {
        return invalid();
    }
    let Ok(sent) = Heartbeat::from_bytes(request.body.clone()) else { return invalid() };
    // The sender chooses neither its role nor its times.
    let Some(agent) = agent(&sent.agent.node, &sent.agent.address, key_of(&sent.agent)) else {
        return invalid();
    };
    Ok(Action::Heartbeat(Heartbeat { agent, ..sent }))
}

pub(super) fn publication(request: &Request<'_>) -> Parsed<Command> {
    let agent = request.site.agent.clone();
    // The lengths of the lists and the index add a few bytes.
    if request.body.len() > PUBLICATION_BYTES_MAX + 64 || !agent.is_remote() {
        return invalid();
    }
    let Ok(publication) = Publication::from_bytes(request.body.clone()) else { return invalid() };
    // Any other check would make a member send requests, or would belong to an agent itself.
    let is_valid = |check: &Check| matches!(check.probe, Probe::Remote { .. }) && check.id != MEMBER_CHECK;
    if publication.checks.iter().all(is_valid) {
        Ok(Command::Publish { agent, publication })
    } else {
        invalid()
    }
}

fn key_of(agent: &Agent) -> Key {
    if let Role::Remote { key, .. } = agent.role { key } else { Key::default() }
}

/// Refuses a request that no agent of this release sends.
///
/// # Errors
/// Always.
pub fn invalid<T>() -> Result<T, Reply> {
    bad("The request of the agent is invalid: use `synod agent` from the same release as the members")
}
