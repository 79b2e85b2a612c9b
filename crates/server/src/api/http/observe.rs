//! Monitoring: status and the event stream. The [metrics](super::metrics) have their own module.

use super::Call;
#[cfg(test)]
use super::openapi::{answer, operation, page};
use crate::host::{Member, revoked};
use crate::net::http1::{Content, text};
use crate::transactions::endpoints;
use http::header::{CACHE_CONTROL, CONTENT_TYPE, HeaderValue};
use http::{Response, StatusCode};
use serde_json::json;
use synod_etcd::{Limit, Refusal};
use synod_replica::Readiness;
use synod_runtime::os::clock;
use synod_runtime::runtime::role_name;
use synod_runtime::task::spawn_local;
use tokio::sync::mpsc;

pub(super) fn status(member: &Member) -> serde_json::Value {
    let state = member.state();
    let status = member.status();
    let problem = crate::host::health::problem(member);
    let store = state.store();
    let peers: serde_json::Map<_, _> = member
        .links()
        .iter()
        .map(|(peer, link)| {
            let fault = link.fault();
            let value = json!({
                "connected": link.connection.is_some(),
                "incarnation": link.connection.as_ref().map_or(0, |c| c.introduction.start.incarnation.0),
                "format-version-max": link.connection.as_ref().map(|c| c.introduction.versions.newest),
                "messages-sent": link.messages_sent,
                "bytes-sent": link.bytes_sent(),
                "bytes-received": link.bytes_received,
                "block-in": fault.block_in,
                "block-out": fault.block_out,
                "delay-ms": fault.delay.as_millis() as u64,
            });
            (member.name_of(*peer), value)
        })
        .collect();
    json!({
        "cluster": member.config.cluster,
        "cluster-id": format!("{:x}", member.config.cluster_id().0),
        "endpoints": endpoints(member),
        "name": member.config.name,
        "id": member.id.0,
        "protocol": member.protocol,
        "incarnation": status.incarnation.0,
        "format-version": status.version,
        "role": role_name(status.log.role),
        "ready": problem.is_none(),
        "readiness": problem.unwrap_or_else(|| Readiness::Ready.to_string()),
        "term": status.log.epoch.0,
        "leader": status.log.leader.map(|leader| member.name_of(leader)),
        "last": status.log.last.0,
        "durable": status.log.durable.0,
        "committed": status.log.committed.0,
        "applied": status.applied.0,
        "revision": store.revision().0,
        "compacted-revision": store.compacted_revision().0,
        "keys": store.key_count(),
        "requests-waiting": member.service().waiting(),
        "log-syncs": status.syncs,
        "log-bytes-written": status.bytes_written,
        "steps": status.steps,
        "turns": member.counters.turns.get(),
        "inputs": member.counters.inputs.get(),
        "turn-us-max": member.counters.turn_micros_max.get(),
        "disk-us": member.counters.disk_micros.get(),
        "disk-us-max": member.counters.disk_micros_max.get(),
        "elections-started": member.counters.elections.get(),
        "leader-changes": member.counters.leader_changes.get(),
        "client-connections": member.service().clients.connections(),
        "fault-injection": member.config.fault_injection,
        "integrity": super::integrity::status(member),
        "peers": peers,
        "keyspaces": member.weak().status(),
    })
}

/// Streams the events, for as long as the user may read them.
pub(super) fn events(call: &Call) -> Response<Content> {
    let member = &call.client.member;
    let limits = (crate::config::EVENT_STREAMS_MAX, crate::config::EVENT_BACKLOG_MAX);
    let clients = member.service().clients.clone();
    let watcher = member.events().watch(clock::now(), member.protocol, limits, move || {
        clients.calls.limits.count(Limit::EventBacklog.name(), "a client of /events reads too slowly");
    });
    let Some(mut events) = watcher else {
        let why = "event-streams-max clients already watch the events: close one of them";
        member.service().clients.calls.limits.note(&Refusal::exhausted(Limit::EventStreams, why));
        return text(StatusCode::SERVICE_UNAVAILABLE, why);
    };
    member.wake();
    let client = call.client.clone();
    let access = call.route.access;
    let (permitted, receiver) = mpsc::channel(1);
    spawn_local(async move {
        let permit = async || client.permit_locally(&|auth, user| access.check(auth, user)).await;
        let forward = async {
            while let Some(event) = events.recv().await
                && permit().await.is_ok()
                && permitted.send(event).await.is_ok()
            {}
        };
        tokio::select! {
            () = permitted.closed() => {}
            _ = revoked(&client.member, &permit) => {}
            () = forward => {}
        }
    });
    let mut response = Response::new(Content::stream(receiver));
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("text/event-stream"));
    response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}

/// OpenAPI description of these paths.
#[cfg(test)]
pub(super) fn paths() -> serde_json::Value {
    let object = || json!({"type": "object"});
    json!({
        "/version": {"get": operation(
            "Show the versions of the etcd API and of Synod", "", [],
            [answer(200, "The versions.", object())],
        )},
        "/status": {"get": operation(
            "Show the member's status", "", [], [answer(200, "The status.", object())],
        )},
        "/metrics": {"get": operation(
            "Show metrics in the Prometheus text format", "", [], [page(200, "The metrics.", "text/plain")],
        )},
        "/events": {"get": operation(
            "Watch events of this member", "Server-Sent Events in the format of the simulator's traces.", [],
            [
                page(200, "An endless stream of events.", "text/event-stream"),
                page(503, "Too many clients watch the events.", "text/plain"),
            ],
        )},
        "/openapi.json": {"get": operation(
            "Show this document", "", [], [answer(200, "The OpenAPI document.", object())],
        )},
    })
}
