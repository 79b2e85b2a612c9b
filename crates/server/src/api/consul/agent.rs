//! The heartbeats that keep a member healthy in the catalog.

use super::Host;
use crate::host::Member;
use std::time::Duration;
use synod_consul::api::Reply;
use synod_consul::{Agent, Heartbeat, Refusal};
use tokio::time::sleep;

/// Pause between two heartbeats.
const INTERVAL: Duration = Duration::from_secs(1);
/// Time without a heartbeat after which a member is critical. It lasts beyond a quick restart.
const TTL: Duration = Duration::from_secs(10);

pub(super) fn of(member: &Member) -> Agent {
    let config = &member.config;
    let peers = config.me().map_or(config.peer_address(), |me| &me.peers);
    let (host, port) = peers.rsplit_once(':').unwrap_or_default();
    Agent {
        member: member.id,
        node: config.consul_node.clone().unwrap_or_else(|| config.name.clone()),
        address: host.trim_matches(['[', ']']).to_owned(),
        port: port.parse().unwrap_or_default(),
        ttl: TTL,
    }
}

pub(super) async fn run(host: Host) {
    while !host.member.is_stopping() {
        // The next heartbeat repeats a failed one.
        let _ = heartbeat(&host).await;
        sleep(INTERVAL).await;
    }
}

pub(super) async fn heartbeat(host: &Host) -> Result<(), Reply> {
    if let Heartbeat::Renew(lease) = maybe_join(host).await? {
        host.renew(lease).await?;
    }
    Ok(())
}

/// Registers the member if its state does not show it as healthy. Returns the heartbeat that was due.
pub(super) async fn maybe_join(host: &Host) -> Result<Heartbeat, Reply> {
    let agent = &host.site().agent;
    let due = host.with_state(|consul| agent.heartbeat(consul))?;
    if due == Heartbeat::Join
        && let Err(why) = host.propose(agent.join()).await?
        && why != Refusal::UsersChanged
    {
        let why = format!("cannot register the member {} in Consul's catalog: {why}", agent.node);
        host.member.log_once(host.member.id, why.clone());
        return Err(Reply::text(500, why));
    }
    Ok(due)
}
