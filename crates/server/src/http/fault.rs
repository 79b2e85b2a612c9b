//! Fault injection with `POST /fault`: cuts and delays links, if the configuration allows it.

#[cfg(test)]
use super::openapi::{answer, body, operation, page};
use crate::config::parse_duration;
use crate::etcd::Member;
use crate::transport::http1::{Content, json_response, text};
use http::{Response, StatusCode};
use litemap::LiteMap;
use serde::Deserialize;
use serde_json::json;
use std::collections::HashMap;
use std::time::Duration;
use synod_protocols::NodeId;
use synod_runtime::transport::FaultChange;

/// Maximum delay of a link.
const DELAY_MAX: Duration = Duration::from_secs(60);

/// Body of `POST /fault`. Lists contain names of peers. `block` cuts both directions.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields, default)]
struct FaultRequest {
    block: Vec<String>,
    block_in: Vec<String>,
    block_out: Vec<String>,
    unblock: Vec<String>,
    delay: HashMap<String, String>,
    /// Sets the wall clock ahead by this many milliseconds, or behind if negative.
    clock_ahead_ms: Option<i64>,
}

pub(super) fn fault(member: &Member, body: &[u8]) -> Response<Content> {
    if !member.config.fault_injection {
        return text(
            StatusCode::NOT_FOUND,
            "fault injection is disabled on this member. Start it with --fault-injection, for tests only",
        );
    }
    let request: FaultRequest = match serde_json::from_slice(body) {
        Ok(request) => request,
        Err(error) => {
            let form = r#"{"block":["n2"],"block-in":[],"block-out":[],"unblock":["n3"],"delay":{"n2":"50ms"},"clock-ahead-ms":0}"#;
            return text(StatusCode::BAD_REQUEST, &format!("the body is invalid ({error}): send {form}"));
        }
    };
    match changes(member, &request) {
        Ok(changes) => {
            for (peer, change) in changes {
                member.inject_fault(peer, change);
            }
            request.clock_ahead_ms.into_iter().for_each(|millis| member.set_clock_ahead(millis));
            json_response(StatusCode::OK, &json!({"ok": true}))
        }
        Err(why) => text(StatusCode::BAD_REQUEST, &why),
    }
}

/// Returns the requested changes for each peer.
fn changes(member: &Member, request: &FaultRequest) -> Result<LiteMap<NodeId, FaultChange>, String> {
    let mut changes: LiteMap<NodeId, FaultChange> = LiteMap::new();
    let mut at = |name: &String, change: &dyn Fn(&mut FaultChange)| {
        let peer = member.peer_named(name);
        let peer = peer.ok_or_else(|| format!("{name:?} is not a peer of {}", member.config.name))?;
        change(changes.entry(peer).or_default());
        Ok::<(), String>(())
    };
    for name in &request.unblock {
        at(name, &|fault| (fault.block_in, fault.block_out) = (Some(false), Some(false)))?;
    }
    for name in &request.block {
        at(name, &|fault| (fault.block_in, fault.block_out) = (Some(true), Some(true)))?;
    }
    for name in &request.block_in {
        at(name, &|fault| fault.block_in = Some(true))?;
    }
    for name in &request.block_out {
        at(name, &|fault| fault.block_out = Some(true))?;
    }
    for (name, delay) in &request.delay {
        let delay = parse_duration(delay).map_err(|error| error.to_string())?;
        if delay > DELAY_MAX {
            return Err(format!("a delay of {delay:?} is too long: use at most {DELAY_MAX:?}"));
        }
        at(name, &|fault| fault.delay = Some(delay))?;
    }
    Ok(changes)
}

/// OpenAPI description of this path.
#[cfg(test)]
pub(super) fn paths() -> serde_json::Value {
    let names =
        |description: &str| json!({"type": "array", "items": {"type": "string"}, "description": description});
    let schema = json!({
        "type": "object", "additionalProperties": false,
        "properties": {
            "block": names("Peers whose links are cut in both directions."),
            "block-in": names("Peers whose messages to this member are dropped."),
            "block-out": names("Peers that receive no messages from this member."),
            "unblock": names("Peers whose links are restored in both directions."),
            "delay": {
                "type": "object", "additionalProperties": {"type": "string"},
                "description": "Delay of the messages to each peer, such as 50ms. The maximum is 60s."
            },
            "clock-ahead-ms": {
                "type": "integer",
                "description": "Sets the wall clock of causal and eventual keyspaces ahead by this many \
                    milliseconds, or behind if negative."
            }
        }
    });
    let operation = operation(
        "Inject faults: cut or delay links, and change the clock",
        "For tests. The member must have been started with --fault-injection.",
        [],
        [
            answer(200, "The faults are active.", json!({"type": "object"})),
            page(400, "Invalid request.", "text/plain"),
            page(404, "Fault injection is disabled on this member.", "text/plain"),
        ],
    );
    let example = json!({"block": [], "delay": {}, "clock-ahead-ms": 0});
    json!({"/fault": {"post": body(operation, schema, example)}})
}
