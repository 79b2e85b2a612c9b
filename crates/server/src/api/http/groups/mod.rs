//! Groups and ranges, and the redirection of requests that only the first group serves.

#[cfg(test)]
mod document;

#[cfg(test)]
pub(super) use document::paths;

use super::{Answer, Call, keyspaces, leader, relay};
use crate::host::groups::{
    first_group, is_first_unreachable, is_outside_first, lacks_users, referral, unreachable_first,
};
use crate::host::joining::{self, GroupSecret};
use crate::net::http1::{ApiError, json_response};
use crate::participants::{Base, ENDPOINTS_MAX};
use crate::transactions::endpoints;
use http::StatusCode;
use http::header::{HeaderValue, LOCATION};
use serde::Deserialize;
use serde_json::{Value, json};
use std::time::Duration;
use synod_keyspaces::transactions::groups::Report;
use synod_keyspaces::transactions::participant_name;
use synod_keyspaces::{
    CLOCK_ERROR_MAX, Change, Group, GroupId, GroupState, Layout, Model, Range, Registry, Span,
};
use synod_protocols::NodeId;

const ADD_FORM: &str = concat!(
    r#"{"members":["http://127.0.0.1:1"],"clock-error-max-us":5000,"#,
    r#""secret":"the text in the group-secret-file"}"#
);

const RANGE_FORM: &str = r#"{"action":"move","keyspace":"accounts","key":"m","to":2}"#;

const BALANCER_FORM: &str = r#"{"on":false}"#;

/// Age of its last report from which on a group is shown as unreachable.
pub(super) const REPORT_AGE_MAX: Duration = Duration::from_secs(3);

#[derive(Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
struct Add {
    members: Vec<String>,
    clock_error_max_us: Option<u64>,
    secret: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RangeChange {
    action: String,
    keyspace: String,
    key: String,
    to: Option<u64>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Balancer {
    on: bool,
}

/// The names in a transaction. They are read before the login is checked, so the rest is skipped: as a tree,
/// it can take a hundred times its size.
#[derive(Default, Deserialize)]
struct Participants {
    branches: Vec<NamedBranch>,
}

#[derive(Deserialize)]
struct NamedBranch {
    participant: String,
}

/// Refuses all but monitoring until this member's group is added.
pub(super) fn require_added(call: &Call) -> Result<(), ApiError> {
    joining::admit(call.member(), call.route).map_err(|refusal| {
        ApiError::new(StatusCode::SERVICE_UNAVAILABLE, "not-started", refusal.message.to_string())
    })
}

/// True if this member belongs to another group, and the first one must serve the request.
pub(super) async fn is_foreign(call: &Call) -> Result<bool, ApiError> {
    let member = call.member();
    if !is_outside_first(member) {
        return Ok(false);
    }
    let is_known = |name: &str| keyspaces::known(member, name).is_ok();
    let is_served = match call.route.name {
        name if !name.contains("/v1/") => return Ok(false),
        _ if call.headers.contains_key("synod-sequencer") || lacks_users(member) || !is_live(call) => false,
        "POST /v1/transactions" => {
            super::access::permit_route(call).await?;
            let body: Participants = serde_json::from_slice(&call.body).unwrap_or_default();
            body.branches.iter().all(|branch| is_known(&branch.participant))
        }
        name if name.contains("{keyspace}/") => is_known(call.parameter("keyspace")),
        name => name.contains(" /v1/transactions"),
    };
    Ok(!is_served)
}

fn is_live(call: &Call) -> bool {
    call.member().state().keyspaces().membership().is_some_and(|it| it.is_live())
}

/// Redirects a request to the first group. A client that sends [`relay::HEADER`] cannot follow redirects, so
/// it gets a refusal with that group's endpoints.
pub(super) fn redirect(call: &Call) -> Answer {
    let member = call.member();
    if call.header(relay::HEADER).is_some() {
        let why = referral(member).message.into_owned();
        return Err(ApiError::new(StatusCode::MISDIRECTED_REQUEST, "other-group", why));
    }
    if is_live(call) && is_first_unreachable(member) {
        let why = unreachable_first("none of its members answers. Try again later");
        return Err(ApiError::new(StatusCode::SERVICE_UNAVAILABLE, "group-unavailable", why));
    }
    let endpoint = first_group(member).and_then(|(endpoints, _)| endpoints.into_iter().next());
    let why = "the first group serves this request: send it there (curl --location does)";
    let error = ApiError::new(StatusCode::TEMPORARY_REDIRECT, "other-group", why);
    Err(match endpoint.and_then(|it| HeaderValue::from_str(&format!("{it}{}", call.target)).ok()) {
        Some(location) => error.with_header(LOCATION, location),
        None => error,
    })
}

/// Shows the groups, the ranges and the move in progress.
pub(super) async fn show(call: &Call) -> Answer {
    leader::redirect(call.member(), call)?;
    Ok(json_response(StatusCode::OK, &layout(call, &call.transactions.reports().await?)))
}

/// Adds a waiting cluster as a group.
pub(super) async fn add(call: &Call) -> Answer {
    let Add { members, clock_error_max_us, secret } = call.json(ADD_FORM)?;
    let secret = secret.as_deref().map(GroupSecret::parse).transpose().map_err(ApiError::malformed)?;
    let is_secure = call.member().config.client_scheme() == "https";
    let is_valid = |url: &String| Base::parse(url).is_ok() && url.starts_with("https:") == is_secure;
    if !(1..=ENDPOINTS_MAX).contains(&members.len()) || !members.iter().all(is_valid) {
        let scheme = call.member().config.client_scheme();
        return Err(ApiError::malformed(format!(
            "the members are invalid: use 1 to {ENDPOINTS_MAX} of the form {scheme}://HOST:PORT"
        )));
    }
    let declared = call.member().state().keyspaces().division().map(|it| it.layout.clock_error_us);
    let clock_error = match [declared, clock_error_max_us].map(|it| it.map(Duration::from_micros)) {
        [Some(old), Some(new)] if old != new => {
            return Err(refused(format!(
                "clock-error-max is {old:?}, and fixed while there are groups: omit it"
            )));
        }
        [Some(error), _] | [_, Some(error)] if !error.is_zero() && error <= CLOCK_ERROR_MAX => error,
        _ => {
            return Err(ApiError::malformed(format!(
                "a second group needs clock-error-max, above 0 and up to {CLOCK_ERROR_MAX:?}: set the most \
                 that any member's clock differs from true time"
            )));
        }
    };
    let coordinator =
        call.transactions.add_group(&members, clock_error, secret.as_ref()).await?.map_err(refused)?;
    let state = call.member().state();
    let group = state.keyspaces().membership().and_then(|it| it.layout.group_of(coordinator));
    Ok(json_response(StatusCode::OK, &json!({"group": group.map(|group| group.id.0)})))
}

/// Begins to drain a group. It is removed when it is empty.
pub(super) async fn remove(call: &Call) -> Answer {
    change(call, Change::Drain { group: group_in_path(call)? }).await
}

/// Cancels the removal of a group.
pub(super) async fn keep(call: &Call) -> Answer {
    change(call, Change::Keep { group: group_in_path(call)? }).await
}

fn group_in_path(call: &Call) -> Result<GroupId, ApiError> {
    let group = call.parameter("group").parse().map(GroupId);
    group.map_err(|_| ApiError::malformed("the group is invalid: use its number"))
}

/// Splits or merges ranges, or begins a move.
pub(super) async fn change_range(call: &Call) -> Answer {
    let RangeChange { action, keyspace, key, to } = call.json(RANGE_FORM)?;
    let space = keyspaces::known(call.member(), &keyspace)?.id;
    match (action.as_str(), to.map(GroupId)) {
        ("split", None) => change(call, Change::Split { space, key }).await,
        ("merge", None) => change(call, Change::Merge { space, key }).await,
        ("move", Some(to)) => change(call, Change::Move { space, key, to }).await,
        _ => Err(ApiError::malformed("the action is invalid: use `split`, `merge`, or `move` with `to`")),
    }
}

/// Turns the balancer on or off.
pub(super) async fn set_balancer(call: &Call) -> Answer {
    change(call, Change::Balance { is_on: call.json::<Balancer>(BALANCER_FORM)?.on }).await
}

async fn change(call: &Call, change: Change) -> Answer {
    call.transactions.change_layout(change).await?.map_err(refused)?;
    Ok(json_response(StatusCode::OK, &layout(call, &call.transactions.reports().await.unwrap_or_default())))
}

fn refused(why: String) -> ApiError {
    ApiError::new(StatusCode::CONFLICT, "layout", why)
}

fn layout(call: &Call, reports: &[(GroupId, Duration, Report)]) -> Value {
    let own = endpoints(call.member());
    let state = call.member().state();
    if let Some(membership) = state.keyspaces().division() {
        return divided(&membership.layout, state.registry(), reports);
    }
    let spaces = state.registry().keyspaces().filter(|space| space.model == Model::Linearizable);
    let ranges: Vec<Value> =
        spaces.map(|space| json!({"keyspace": space.name, "start": "", "group": 1})).collect();
    let only = json!({"id": 1, "state": "active", "endpoints": own, "ranges": ranges.len()});
    json!({"groups": [only], "ranges": ranges})
}

fn divided(layout: &Layout, registry: &Registry, reports: &[(GroupId, Duration, Report)]) -> Value {
    let report =
        |id| reports.iter().find(|(it, age, _)| *it == id && *age < REPORT_AGE_MAX).map(|(.., it)| it);
    let usage = |range: &Range| report(range.group)?.usage.iter().find(|it| it.span == range.span);
    let with_span = |span: &Span, mut shown: Value| {
        shown["keyspace"] = participant_name(registry, NodeId(span.space.0)).into();
        (shown["start"], shown["end"]) = (json!(span.start), json!(span.end));
        without_nulls(shown)
    };
    let group = |Group { id, endpoints, state, .. }: &Group| {
        let own = || layout.ranges.iter().filter(|range| range.group == *id).map(usage);
        let problem = match report(*id) {
            None => Some("unreachable"),
            Some(report) if report.clock.status.is_wrong() => Some("wrong-clock"),
            Some(report) => report.is_full.then_some("full"),
        };
        without_nulls(json!({
            "id": id.0, "endpoints": endpoints, "problem": problem, "ranges": own().count(),
            "state": if *state == GroupState::Active { "active" } else { "draining" },
            "waits-for": obstacle(layout, *id, report).filter(|_| *state == GroupState::Draining),
            "bytes": own().map(|it| Some(it?.bytes)).sum::<Option<u64>>(),
            "load": own().map(|it| Some(it?.load)).sum::<Option<u64>>(),
        }))
    };
    let range = |range: &Range| {
        let (bytes, load) = usage(range).map(|it| (it.bytes, it.load)).unzip();
        with_span(&range.span, json!({"group": range.group.0, "bytes": bytes, "load": load}))
    };
    let moving = layout.moving.as_ref().map(|it| {
        let copied =
            report(it.to).filter(|report| report.layout >= it.id).map_or(0, |report| report.moved_bytes);
        with_span(&it.span, json!({"from": it.from.0, "to": it.to.0, "copied-bytes": copied}))
    });
    without_nulls(json!({
        "clock-error-max-us": layout.clock_error_us, "balancer": layout.is_balancing, "moving": moving,
        "groups": layout.live_groups().map(group).collect::<Value>(),
        "ranges": layout.ranges.iter().map(range).collect::<Value>(),
    }))
}

/// Describes what the removal of a group waits for, apart from moves.
fn obstacle<'a>(
    layout: &Layout,
    id: GroupId,
    report: impl Fn(GroupId) -> Option<&'a Report>,
) -> Option<String> {
    if layout.owners().any(|owner| owner == id) {
        let why = "its members, which have the only copy of its ranges: start them. If they are lost for \
                   good, restore a backup";
        return report(id).is_none().then(|| why.to_owned());
    }
    let waiting = layout.owners().find_map(|owner| match report(owner) {
        None => Some(format!("{owner}, which is unreachable: start its members")),
        Some(it) if it.awaited.contains(&id) => Some(format!(
            "its transactions in doubt at {owner}: start its members. If they are lost for good, see `synod \
             txn list` at {owner}"
        )),
        Some(_) => None,
    });
    waiting.or_else(|| layout.holds_groups().then(|| "the end of a backup".to_owned()))
}

fn without_nulls(mut object: Value) -> Value {
    object.as_object_mut().into_iter().for_each(|fields| fields.retain(|_, value| !value.is_null()));
    object
}
