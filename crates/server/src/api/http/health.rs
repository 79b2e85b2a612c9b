//! Health checks `/livez`, `/readyz` and `/health`, with the same parameters and responses as in etcd.

#[cfg(test)]
use super::openapi::{answer, operation, page, path_parameter, query_parameter};
use super::{Answer, Call};
use crate::host::health::is_learning;
use crate::host::{Member, health};
use crate::net::http1::{Content, json_response, text};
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
    // etcd's only check of liveness has this name.
    let name = if call.parameter("check") == "serializable_read" { "serializable_read" } else { "process" };
    Ok(report(call, vec![(name, None)]))
}

/// Handles `/readyz`: checks if the member can serve clients. An alarm about disk space does not count: it is
/// the same on all members, and a load balancer would block the deletions that free space.
pub(super) async fn readyz(call: &Call) -> Answer {
    let member = call.member();
    let found = member.readiness();
    let mut checks =
        Vec::from(CHECKS.map(|(name, succeeds)| (name, (!succeeds(found)).then(|| found.to_string()))));
    checks.push(("state_storage", health::stall(member)));
    checks.push(("keyspaces", member.weak().missing_data()));
    // Only on request, because a learner serves clients.
    if !call.parameter("check").is_empty() {
        checks.push(("non_learner", is_learning(member).then(|| "this member does not vote".to_owned())));
    }
    Ok(report(call, checks))
}

/// Reports one line per check, with the reason of a failure. If all succeed, the lines are included only with
/// `?verbose`. The path may select one check, and `?exclude` omits some.
fn report(call: &Call, mut checks: Vec<(&str, Option<String>)>) -> Response<Content> {
    let only = call.parameter("check");
    let names = Vec::from_iter(checks.iter().map(|(name, _)| *name));
    if !only.is_empty() && !names.contains(&only) {
        return text(StatusCode::NOT_FOUND, &format!("there is no such check: use {}", names.join(", ")));
    }
    checks.retain(|(name, _)| (only.is_empty() || only == *name) && !excludes(call, name));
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

fn excludes(call: &Call, name: &str) -> bool {
    call.query.iter().any(|(parameter, value)| parameter == "exclude" && value == name)
}

/// Handles `/health`: the result of `/readyz` in JSON, which also includes alarms about disk space. With
/// `serializable=true`, checks only if the member can read its own state. `exclude` names alarms that do not
/// count. The body is that of etcd 3.4, so the reason is in a header.
pub(super) fn health(member: &Member, call: &Call) -> Response<Content> {
    let is_local = call.query("serializable") == Some("true");
    let found = health::health(member);
    let is_excluded = match found {
        Readiness::DiskFull => excludes(call, "NOSPACE"),
        Readiness::Corrupt => excludes(call, "CORRUPT"),
        _ => false,
    };
    let problem = match is_excluded {
        _ if is_local && (is_excluded || reads_locally(found)) => None,
        // An alarm hides these problems.
        true if member.log_status().leader.is_none() => Some(Readiness::NoLeader.to_string()),
        true => health::stall(member).or_else(|| member.weak().missing_data()),
        false => health::problem(member),
    };
    let Some(problem) = problem else { return json_response(StatusCode::OK, &json!({"health": "true"})) };
    let mut response = json_response(StatusCode::SERVICE_UNAVAILABLE, &json!({"health": "false"}));
    if let Ok(reason) = HeaderValue::from_str(&problem) {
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
    let exclude = |example: &str| {
        let description = "Name of a check or an alarm that does not count. It can be repeated.";
        query_parameter("exclude", description, json!({"type": "string"}), json!(example))
    };
    let single = |summary: &str| {
        let check = path_parameter("check", "Name of the check.", "serializable_read");
        json!({"get": operation(summary, "", [check, verbose()], [
            page(200, "The check succeeds.", "text/plain"),
            page(404, "There is no such check.", "text/plain"),
            page(503, "The check fails.", "text/plain"),
        ])})
    };
    let serializable = query_parameter(
        "serializable",
        "With `true`, checks only if this member can read its own state.",
        json!({"type": "string"}),
        json!("true"),
    );
    let of_health = [serializable, exclude("NOSPACE")];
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
            [verbose(), exclude("linearizable_read")],
            [
                page(200, "The member can serve clients.", "text/plain"),
                page(503, "The member cannot serve clients. One line per check.", "text/plain"),
            ],
        )},
        "/livez/{check}": single("Run one check of liveness"),
        "/readyz/{check}": single("Run one check of readiness"),
        "/health": {"get": operation("Check if the member can serve clients, as JSON", "", of_health, [
            answer(200, "The member can serve clients.", health()),
            answer(503, "The member cannot serve clients. The reason is in `synod-reason`.", health()),
        ])},
    })
}
