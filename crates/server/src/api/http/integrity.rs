//! Integrity of the member's data: its report in `/status`, `POST /verify`, and requests during a repair.

#[cfg(test)]
use super::openapi::{answer, operation};
use super::{Answer, Call};
use crate::engine::InFiles;
use crate::host::{AskError, Member, integrity};
use crate::net::http1::{ApiError, json_response};
use http::{Method, StatusCode};
use serde_json::{Value, json};
use synod_replica::{ClientError, Readiness};

/// Executes a request. One that needs the state ends as soon as that is not trusted.
pub(super) async fn guard(call: &Call, execution: impl Future<Output = Answer>) -> Answer {
    let member = call.member();
    let needs_state = call.route.name.contains(" /v1/");
    let damaged = || AskError::Replica(ClientError::Damaged).into();
    // An abstaining member receives no more entries.
    if needs_state && (!member.is_state_trusted() || member.readiness() == Readiness::Abstaining) {
        return Err(damaged());
    }
    tokio::select! {
        biased;
        () = member.distrusted(), if needs_state => Err(match call.method {
            Method::GET => damaged(),
            _ => ApiError::new(
                StatusCode::GATEWAY_TIMEOUT,
                "unknown-outcome",
                "this member has found damage in its data before it responded: a change may or may not take \
                 effect. Read from another member before you repeat it",
            ),
        }),
        answer = execution => answer,
    }
}

/// Handles `POST /verify`. The response has the values that [`status`] reaches when all checks have ended.
pub(super) async fn verify(call: &Call) -> Answer {
    let member = call.member();
    let state_passes = member.state().files().scrub_now();
    member.request_comparison();
    let targets = json!({
        "state-passes": state_passes,
        "log-passes": member.scrub_now(),
        "compared": member.comparison().index.next().0,
    });
    Ok(json_response(StatusCode::ACCEPTED, &targets))
}

/// Returns the field `integrity` of `/status`.
pub(super) fn status(member: &Member) -> Value {
    let state = member.state().files().scrub_status();
    let log = member.log_scrub();
    let repair = member.repair_status();
    let comparison = member.comparison();
    let (state_repairs, log_repairs) = integrity::repairs(member);
    // The replica notices damage only in its next turn.
    let is_damaged = member.state().files().is_damaged();
    let readiness = member.readiness();
    json!({
        "repairing": repair.is_running || log.is_repairing || is_damaged,
        "blocked": readiness.is_repair_blocked() || readiness == Readiness::Abstaining,
        "repairs": state_repairs + log_repairs,
        "cause": repair.cause,
        "state-passes": state.passes,
        "log-passes": log.passes,
        "pass-bytes": state.pass_bytes + log.pass_bytes,
        "pass-bytes-done": state.pass_bytes_done + log.pass_bytes_done,
        "compared": comparison.index.0,
        "has-digest": comparison.digest_of(member.id).is_some(),
        "agrees": comparison.majority().is_some_and(|digest| comparison.digest_of(member.id) == Some(digest)),
        "corrupt": comparison.is_corrupt,
    })
}

/// OpenAPI description of this path.
#[cfg(test)]
pub(super) fn paths() -> Value {
    let number = |description: &str| json!({"type": "integer", "description": description});
    let targets = json!({
        "type": "object", "required": ["state-passes", "log-passes", "compared"],
        "properties": {
            "state-passes": number("Number of scrubbing passes over the state."),
            "log-passes": number("Number of scrubbing passes over all other files."),
            "compared": number("Log index of the comparison."),
        }
    });
    json!({"/verify": {"post": operation(
        "Check all files of this member, and compare the members' states",
        "The checks run in the background, and damage is repaired. They have ended when the fields of \
         `integrity` in `/status` have reached the values of the response, and `agrees` is true.",
        [],
        [answer(202, "The checks have begun.", targets)],
    )}})
}
