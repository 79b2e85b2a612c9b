//! Groups and ranges.

use super::keyspaces;
use super::prelude::*;
use crate::member::groups::{self, GroupSecret};
use crate::member::standing;
use crate::member::transactions::{Base, ENDPOINTS_MAX};
use std::time::Duration;
use synod_api::groups::{
    self as api, AddGroup, ChangeRange, GroupAdded, GroupProblem, RangeAction, SetBalancer,
};
use synod_keyspaces::transactions::groups::{LastReport, Report, can_drain};
use synod_keyspaces::transactions::participant_name;
use synod_keyspaces::{
    CLOCK_ERROR_MAX, Change, Group, GroupCommand, GroupId, GroupState, Layout, Model, Range, Registry, Span,
};
use synod_protocols::NodeId;

/// Age of its last report from which on a group is shown as unreachable.
pub const REPORT_AGE_MAX: Duration = Duration::from_secs(3);
const ADD_EXAMPLE: &str = concat!(
    r#"{"members":["http://127.0.0.1:1"],"clock-error-max-us":5000,"#,
    r#""secret":"the text in the group-secret-file"}"#
);

const GROUP: Parameter = Parameter::path("group", "Number of the group.", "2");

routes!(
    /// Show groups, ranges and the current move
    #[route("GET /v1/groups", Access::Admin, leader_only, linearizable, after_removal)]
    fn show(cx: &mut Context<'_, '_>) -> Handled<api::Layout> {
        // A removed group shows its last layout, so that its own clients learn of the removal.
        if standing::is_further(cx) {
            return done(describe(cx, &[]));
        }
        cx.coordinate(requests::reports()).map(|cx, reports| Ok(describe(cx, &reports?)))
    }

    /// Add a waiting cluster as a group
    ///
    /// Sending the request again updates the group's endpoints.
    #[route("POST /v1/groups", Access::Admin, without_space, example(ADD_EXAMPLE), example_status(409))]
    fn add(cx: &mut Context<'_, '_>, body: &AddGroup) -> Handled<GroupAdded> {
        let secret = body.secret.as_deref().map(GroupSecret::parse).transpose();
        let secret = secret.map_err(|why| ApiError::malformed(why.to_string()))?;
        check_members(cx, &body.members)?;
        let clock_error = clock_error(cx, body.clock_error_max_us)?;

        let mut addition = groups::AddGroup::new(body.members.clone(), clock_error, secret);
        Ok(Wait::new(move |cx| {
            let group =
                ready!(addition.poll(cx))?.map_err(|why| conflict(ErrorCode::Layout, why.to_string()))?;
            Poll::Ready(Ok(GroupAdded { group: group.0 }))
        }))
    }

    /// Begin to remove a group
    ///
    /// Its ranges move to other groups. Its members may stop when it is no longer listed.
    #[route("DELETE /v1/groups/{group}", Access::Admin, parameters(&[GROUP]), example_status(409))]
    fn remove(cx: &mut Context<'_, '_>) -> Handled<api::Layout> {
        change(cx, Change::Drain { group: group_in_path(cx)? })
    }

    /// Cancel the removal of a group
    ///
    /// Ranges that have already moved stay where they are.
    #[route(
        "POST /v1/groups/{group}/keep",
        Access::Admin,
        without_space,
        parameters(&[GROUP]),
        example_status(409)
    )]
    fn keep(cx: &mut Context<'_, '_>) -> Handled<api::Layout> {
        change(cx, Change::Keep { group: group_in_path(cx)? })
    }

    /// Split, merge or move a range
    #[route(
        "POST /v1/ranges",
        Access::Admin,
        without_space,
        example(r#"{"action":"move","keyspace":"accounts","key":"m","to":2}"#),
        example_status(404)
    )]
    fn change_range(cx: &mut Context<'_, '_>, body: &ChangeRange) -> Handled<api::Layout> {
        let space = keyspaces::find(cx, &body.keyspace)?.id;
        let key = body.key.clone();
        match (body.action, body.to.map(GroupId)) {
            (RangeAction::Split, None) => change(cx, Change::Split { space, key }),
            (RangeAction::Merge, None) => change(cx, Change::Merge { space, key }),
            (RangeAction::Move, Some(to)) => change(cx, Change::Move { space, key, to }),
            _ => Err(ApiError::malformed("the action is invalid: use `split`, `merge`, or `move` with `to`")
                .into()),
        }
    }

    /// Turn the balancer on or off
    #[route(
        "PUT /v1/balancer",
        Access::Admin,
        without_space,
        example(r#"{"on":false}"#),
        example_status(409)
    )]
    fn set_balancer(cx: &mut Context<'_, '_>, body: &SetBalancer) -> Handled<api::Layout> {
        change(cx, Change::Balance { is_on: body.on })
    }
);

fn check_members(cx: &Context<'_, '_>, members: &[String]) -> Result<(), ApiError> {
    let scheme = cx.config.client_scheme;
    let is_valid =
        |url: &String| Base::parse(url).is_ok() && url.starts_with("https:") == (scheme == "https");
    if (1..=ENDPOINTS_MAX).contains(&members.len()) && members.iter().all(is_valid) {
        return Ok(());
    }
    Err(ApiError::malformed(format!(
        "the members are invalid: use 1 to {ENDPOINTS_MAX} of the form {scheme}://HOST:PORT"
    )))
}

fn clock_error(cx: &Context<'_, '_>, requested_us: Option<u64>) -> Result<Duration, ApiError> {
    let declared_us = cx.state().keyspaces().division().map(|it| it.layout.clock_error_us);
    match [declared_us, requested_us].map(|it| it.map(Duration::from_micros)) {
        [Some(old), Some(new)] if old != new => Err(conflict(
            ErrorCode::Layout,
            format!("clock-error-max is {old:?}, and fixed while there are groups: omit it"),
        )),
        [Some(error), _] | [_, Some(error)] if !error.is_zero() && error <= CLOCK_ERROR_MAX => Ok(error),
        _ => Err(ApiError::malformed(format!(
            "a second group needs clock-error-max, above 0 and up to {CLOCK_ERROR_MAX:?}: set the most that \
             any member's clock differs from true time"
        ))),
    }
}

fn group_in_path(cx: &Context<'_, '_>) -> Result<GroupId, ApiError> {
    let group = cx.segment(&GROUP).parse().map(GroupId);
    group.map_err(|_| ApiError::malformed("the group is invalid: use its number"))
}

fn change(cx: &mut Context<'_, '_>, change: Change) -> Handled<api::Layout> {
    let mut change = cx.ask_replica(requests::groups(GroupCommand::Change { change }));
    let mut reports = None;
    Ok(Wait::new(move |cx| {
        ready!(change.result(cx))?.map_err(|why| conflict(ErrorCode::Layout, why.to_string()))?;
        // The change has succeeded, even if this member is no longer the leader.
        let reports = ready!(reports.get_or_insert_with(|| cx.coordinate(requests::reports())).poll(cx))?;
        Poll::Ready(Ok(describe(cx, &reports.unwrap_or_default())))
    }))
}

fn describe(cx: &Context<'_, '_>, reports: &[LastReport]) -> api::Layout {
    let registry = cx.state().registry();
    if let Some(membership) = cx.state().keyspaces().division() {
        return describe_divided(&membership.layout, registry, reports);
    }

    let id = GroupId::FIRST.0;
    let spaces = registry.keyspaces().filter(|space| space.model == Model::Linearizable);
    let spans =
        spaces.map(|space| api::Span { keyspace: space.name.clone(), start: String::new(), end: None });
    let ranges = Vec::from_iter(spans.map(|span| api::Range { span, group: id, bytes: None, load: None }));
    let only =
        api::Group { id, endpoints: groups::endpoints(cx), ranges: ranges.len(), ..api::Group::default() };
    api::Layout { groups: vec![only], ranges, ..api::Layout::default() }
}

fn describe_divided(layout: &Layout, registry: &Registry, reports: &[LastReport]) -> api::Layout {
    let report =
        |id| reports.iter().find(|it| it.group == id && it.age < REPORT_AGE_MAX).map(|it| &it.report);
    let span = |span: &Span| api::Span {
        keyspace: participant_name(registry, NodeId(span.space.0)),
        start: span.start.clone(),
        end: span.end.clone(),
    };

    let range = |range: &Range| {
        let usage =
            report(range.group).and_then(|report| report.usage.iter().find(|it| it.span == range.span));
        api::Range {
            span: span(&range.span),
            group: range.group.0,
            bytes: usage.map(|it| it.bytes),
            load: usage.map(|it| it.load),
        }
    };
    let ranges = Vec::from_iter(layout.ranges.iter().map(range));

    let group = |Group { id, endpoints, state, .. }: &Group| {
        let own = || ranges.iter().filter(|range| range.group == id.0);
        api::Group {
            id: id.0,
            state: if *state == GroupState::Active {
                api::GroupState::Active
            } else {
                api::GroupState::Draining
            },
            endpoints: endpoints.clone(),
            ranges: own().count(),
            bytes: own().map(|range| range.bytes).sum(),
            load: own().map(|range| range.load).sum(),
            problem: match report(*id) {
                None => Some(GroupProblem::Unreachable),
                Some(report) if report.clock.status.is_wrong() => Some(GroupProblem::WrongClock),
                Some(report) if report.is_full => Some(GroupProblem::Full),
                Some(report) => report.is_slow.then_some(GroupProblem::Slow),
            },
            waits_for: obstacle(layout, *id, report).filter(|_| *state == GroupState::Draining),
        }
    };
    let groups = layout.live_groups().map(group).collect();

    let moving = layout.moving.as_ref().map(|it| {
        let current = |id| report(id).filter(|report| report.layout >= it.id);
        let silent = [it.from, it.to].into_iter().find(|id| report(*id).is_none());
        let waits_for = silent.map(unreachable).or_else(|| Some(current(it.from)?.waits_for?.to_string()));
        let copied_bytes = current(it.to).map_or(0, |report| report.moved_bytes);
        api::Move { span: span(&it.span), from: it.from.0, to: it.to.0, copied_bytes, waits_for }
    });
    api::Layout {
        groups,
        ranges,
        moving,
        balancer: Some(layout.is_balancing),
        clock_error_max_us: Some(layout.clock_error_us),
    }
}

/// Describes what the removal of a group waits for, apart from copying.
fn obstacle<'a>(
    layout: &'a Layout,
    id: GroupId,
    report: impl Fn(GroupId) -> Option<&'a Report>,
) -> Option<String> {
    if !can_drain(layout, id, &report) {
        return Some(format!(
            "space, because its data does not fit into the healthy other groups: free some space there, \
             raise their quotas, add a group, or run `synod group keep {}`",
            id.0
        ));
    }
    if layout.owners().any(|owner| owner == id) {
        let why = "its members, which have the only copy of its ranges: start them. If they are lost for \
                   good, run `synod recover` on a survivor, or restore a backup";
        return report(id).is_none().then(|| why.to_owned());
    }
    let waiting = layout.owners().find_map(|owner| match report(owner) {
        None => Some(unreachable(owner)),
        Some(it) if it.awaited.contains(&id) => Some(format!(
            "its transactions in doubt at {owner}: start its members. If they are lost for good, see `synod \
             txn list` at {owner}"
        )),
        Some(_) => None,
    });
    waiting.or_else(|| layout.holds_groups().then(|| "the end of a backup".to_owned()))
}

fn unreachable(group: GroupId) -> String {
    format!("{group}, which is unreachable: start its members")
}
