//! Health checks `/livez`, `/readyz` and `/health`, with the same parameters and responses as in etcd.

#[cfg(test)]
use super::openapi::{answer, operation, page, query_parameter};
use super::{Answer, Call};
use crate::etcd::Member;
use crate::transport::http1::{Content, json_response, text};
use http::{HeaderName, HeaderValue, Response, StatusCode};
use serde_json::json;
use synod_replica::Readiness;

/// Header with the reason of a failure.
const REASON: HeaderName = HeaderName::from_static("synod-reason");

/// Name of a check, and a function that returns true if the member passes it.
type Check = (&'static str, fn(Readiness) -> bool);

/// Checks of `/readyz`, without those of the state and the keyspaces. The names are etcd's if etcd has the
/// same check.
const CHECKS: [Check; 4] = [
    ("data_corruption", reads_locally),
    ("disk_space", |found| found != Readiness::DiskFull),
    ("serializable_read", reads_locally),
    ("linearizable_read", |found| matches!(found, Readiness::Ready | Readiness::DiskFull)),
];

fn reads_locally(found: Readiness) -> bool {
    !matches!(
        found,
        Readiness::Abstaining | Readiness::LogBlocked | Readiness::Repairing { .. } | Readiness::Corrupt
    )
}

/// Handles `/livez`, which succeeds whenever the process responds. Failures found by the other checks cannot
/// be fixed by a restart.
pub(super) async fn livez(call: &Call) -> Answer {
    Ok(report(call, &[("process", None)]))
}

/// Handles `/readyz`: checks if the member can serve clients. An alarm about disk space does not count: it is
/// the same on all members, and a load balancer would block the deletions that free space.
pub(super) async fn readyz(call: &Call) -> Answer {
    let member = call.member();
    let found = member.readiness();
    let mut checks =
        Vec::from(CHECKS.map(|(name, succeeds)| (name, (!succeeds(found)).then(|| found.to_string()))));
    checks.push(("state_storage", crate::etcd::stall::stall(member)));
    checks.push(("keyspaces", member.weak().missing_data()));
    Ok(report(call, &checks))
}

/// Reports one line per check, with the reason of a failure. If all succeed, the lines are included only with
/// `?verbose`.
fn report(call: &Call, checks: &[(&str, Option<String>)]) -> Response<Content> {
    let line = |(name, failure): &(&str, Option<String>)| match failure {
        None => format!("[+]{name} ok\n"),
        Some(why) => format!("[-]{name} failed: {why}\n"),
    };
    let lines: String = checks.iter().map(line).collect();
    if checks.iter().any(|(_, failure)| failure.is_some()) {
        return text(StatusCode::SERVICE_UNAVAILABLE, lines.trim_end());
    }
    let is_verbose = call.query.iter().any(|(name, _)| name == "verbose");
    text(StatusCode::OK, &if is_verbose { format!("{lines}ok") } else { "ok".to_owned() })
}

/// Handles `/health`: the result of `/readyz` in JSON, which also includes alarms about disk space. With
/// `serializable=true`, checks only if the member can read its own state. The body is that of etcd 3.4, so
/// the reason is in a header.
pub(super) fn health(member: &Member, call: &Call) -> Response<Content> {
    let found = crate::etcd::disk_alarm::health(member);
    let is_local = call.query("serializable") == Some("true");
    let is_ready = crate::etcd::disk_alarm::problem(member).is_none();
    if is_ready || is_local && reads_locally(found) {
        return json_response(StatusCode::OK, &json!({"health": "true"}));
    }
    let mut response = json_response(StatusCode::SERVICE_UNAVAILABLE, &json!({"health": "false"}));
    if let Some(reason) =
        crate::etcd::disk_alarm::problem(member).and_then(|reason| HeaderValue::from_str(&reason).ok())
    {
        response.headers_mut().insert(REASON, reason);
    }
    response
}

/// OpenAPI description of these paths.
#[cfg(test)]
pub(super) fn paths() -> serde_json::Value {
    let verbose = || {
        let description = "Lists the checks even if all of them succeed.";
        query_parameter("verbose", description, json!({"type": "string"}), json!(""))
    };
    let serializable = query_parameter(
        "serializable",
        "With `true`, checks only if this member can read its own state.",
        json!({"type": "string"}),
        json!("true"),
    );
    let health = || {
        json!({
            "type": "object", "required": ["health"],
            "properties": {"health": {"type": "string", "enum": ["true", "false"]}}
        })
    };
    json!({
        "/livez": {"get": operation("Check if the process is running", "", [verbose()], [
            page(200, "The process is running.", "text/plain"),
        ])},
        "/readyz": {"get": operation(
            "Check if the member can serve clients",
            "Fails if data is damaged, the disk is full, the state cannot be stored, no leader is known, \
             the member is still catching up after its start, or it lacks the data of a keyspace.",
            [verbose()],
            [
                page(200, "The member can serve clients.", "text/plain"),
                page(503, "The member cannot serve clients. One line per check.", "text/plain"),
            ],
        )},
        "/health": {"get": operation("Check if the member can serve clients, as JSON", "", [serializable], [
            answer(200, "The member can serve clients.", health()),
            answer(503, "The member cannot serve clients. The reason is in `synod-reason`.", health()),
        ])},
    })
}
