//! The ends of a step's wait: approvals, refusals and skips.

use super::super::prelude::*;
use super::{ID, STEP, failure, find, is_visible, output_of, parse_id, unknown};
use crate::member::transactions::service_work::{DEPTH_MAX, OUTPUT_BYTES_MAX};
use bytes::Bytes;
use synod_api::sagas::{ApproveStep, RefuseStep, SagaAccepted};
use synod_auth::PermissionType;
use synod_keyspaces::Limit;
use synod_keyspaces::transactions::{HostError, SagaRequest, SagaStatus};
use synod_protocols::commit::one_line;
use synod_protocols::saga::{Intervention, Refusal, Saga, SagaId};

routes!(
    /// Approve a step
    ///
    /// Needs the permission `approval` for the step's name. A step with an action can also be approved by a
    /// user who may cancel the saga. An approval is kept if the step does not wait yet, and is safe to
    /// repeat.
    #[route(
        "POST /v1/sagas/{id}/steps/{step}/approve",
        Access::User,
        audited,
        without_space,
        parameters(&[ID, STEP]),
        example(r#"{"value":{"discount":10}}"#),
        example_status(404)
    )]
    fn approve(cx: &mut Context<'_, '_>, body: &ApproveStep) -> Handled<SagaAccepted> {
        let step = cx.segment(&STEP).into_owned();
        let (id, saga) = find_for_approver(cx, &step)?;
        let has_action = saga.place(&step).is_some_and(|place| saga.plan.steps[place].has_action());
        let value = if !has_action {
            let why =
                format!("the value has more than {OUTPUT_BYTES_MAX} bytes or {DEPTH_MAX} levels: send less");
            output_of(&body.value).ok_or(HostError::TooLarge(Limit::Fixed, why))?
        } else if body.value.is_null() {
            Bytes::new()
        } else {
            let why = "the output of this step is that of its action, so it was not approved: omit the value";
            return Err(ApiError::malformed(why).into());
        };
        decide(cx, id, &saga, Intervention::Approve { step, value })
    }

    /// Refuse a step
    ///
    /// Compensates the saga at once, unless its pivot has started. It needs the same permission as an
    /// approval, and is safe to repeat.
    #[route(
        "POST /v1/sagas/{id}/steps/{step}/refuse",
        Access::User,
        audited,
        without_space,
        parameters(&[ID, STEP]),
        example(r#"{"why":"the card was reported stolen"}"#),
        example_status(404)
    )]
    fn refuse(cx: &mut Context<'_, '_>, body: &RefuseStep) -> Handled<SagaAccepted> {
        let step = cx.segment(&STEP).into_owned();
        let (id, saga) = find_for_approver(cx, &step)?;
        let why = one_line(&body.why.replace(char::is_control, " "));
        decide(cx, id, &saga, Intervention::Refuse { step, why })
    }

    /// Skip the wait of a step
    ///
    /// Lets its time run out: a timer ends, and an approval misses its deadline. It never approves. A skip is
    /// kept if the step does not wait yet, and is safe to repeat.
    #[route(
        "POST /v1/sagas/{id}/steps/{step}/skip-wait",
        Access::Admin,
        without_space,
        parameters(&[ID, STEP]),
        example_status(404)
    )]
    fn skip_wait(cx: &mut Context<'_, '_>) -> Handled<SagaAccepted> {
        cx.require_fresh_state()?;
        let id = parse_id(&cx.segment(&ID))?;
        find(cx, id)?;
        let saga = replay(cx, id)?;
        decide(cx, id, &saga, Intervention::SkipWait { step: cx.segment(&STEP).into_owned() })
    }
);

/// Checks the permission to approve or refuse a step.
pub(super) fn permit_decision(cx: &Context<'_, '_>, saga: &SagaStatus, step: &str) -> Result<(), Halt> {
    let has_action = saga.steps.iter().any(|it| it.name == step && !it.service.is_empty());
    if has_action && may_start_sagas(cx) && is_visible(cx, saga) {
        return Ok(());
    }
    cx.permit_named(Scope::Approval, step)
}

pub(super) fn may_start_sagas(cx: &Context<'_, '_>) -> bool {
    cx.check(|auth, user| auth.check_scope(user, Scope::Sagas, Some(PermissionType::Write))).is_ok()
}

fn find_for_approver(cx: &Context<'_, '_>, step: &str) -> Result<(SagaId, Saga), Halt> {
    cx.require_fresh_state()?;
    let id = parse_id(&cx.segment(&ID))?;
    let found = find(cx, id);
    match &found {
        Ok(saga) => permit_decision(cx, saga, step)?,
        Err(_) if may_start_sagas(cx) => {}
        Err(_) => cx.permit_named(Scope::Approval, step)?,
    }
    found?;
    Ok((id, replay(cx, id)?))
}

fn replay(cx: &Context<'_, '_>, id: SagaId) -> Result<Saga, ApiError> {
    let history = cx.state().keyspaces().saga_history(id)?;
    Saga::replay(history.into_iter().map(|(_, record)| record)).ok_or_else(|| unknown(id))
}

/// The history answers a repetition, because the orchestrator forgets a saga when it ends.
fn decide(cx: &mut Context<'_, '_>, id: SagaId, saga: &Saga, what: Intervention) -> Handled<SagaAccepted> {
    let accepted = SagaAccepted { saga: id.to_string() };
    if saga.has_applied(&what) {
        return done(accepted);
    }
    let place = saga.check(&what).map_err(|refusal| explain(refusal, saga, &what))?;

    let request = match (cx.require_upgrade("this request"), what.clone()) {
        (Ok(()), what) => what,
        // The first release has one record for approvals and retries, which also ends a suspension.
        (_, Intervention::Approve { step, .. }) if saga.steps[place].is_waiting() && !saga.is_suspended => {
            Intervention::Resume { step }
        }
        (Err(error), _) => return Err(error.into()),
    };
    let request = SagaRequest::Intervene { saga: id, by: cx.user().to_owned(), what: request };
    cx.coordinate(requests::saga(request)).map(move |cx, response| {
        let Err(refusal) = response? else { return Ok(accepted) };
        let saga = replay(cx, id)?;
        if saga.has_applied(&what) {
            return Ok(accepted);
        }
        Err(explain(saga.check(&what).err().unwrap_or(refusal), &saga, &what).into())
    })
}

fn explain(refusal: Refusal, saga: &Saga, what: &Intervention) -> ApiError {
    let step = one_line(what.step().unwrap_or_default());
    let (code, why) = match (refusal, what) {
        (Refusal::NotPaused, Intervention::SkipWait { .. }) => {
            (ErrorCode::NotPaused, format!("{step} is neither a timer nor an open approval with a deadline"))
        }
        (Refusal::NotPaused, _) => (ErrorCode::NotPaused, format!("{step} does not wait for a person")),
        (Refusal::Unknown, _) if saga.place(what.step().unwrap_or_default()).is_none() => {
            let why = format!("the saga has no step {step}: show the saga");
            return ApiError::new(StatusCode::NOT_FOUND, ErrorCode::SagaUnknown, why);
        }
        (Refusal::TooLate, _) if saga.backward.is_some() => {
            (ErrorCode::TooLate, "the compensation of the saga has already begun".to_owned())
        }
        (Refusal::TooLate, Intervention::Refuse { .. }) => {
            let why = format!("{step} was already approved, or the saga's pivot may have started");
            (ErrorCode::TooLate, why)
        }
        (Refusal::TooLate, _) => {
            (ErrorCode::TooLate, format!("{step} was already approved with another value"))
        }
        (refusal, _) => return failure(refusal),
    };
    conflict(code, format!("{why}, so nothing was changed: show the saga"))
}
