//! The interventions that a saga offers. The orchestrator's own rules decide, so that no client repeats them.

use super::super::prelude::*;
use super::decisions::{may_start_sagas, permit_decision};
use bytes::Bytes;
use synod_api::sagas as api;
use synod_keyspaces::transactions::SagaStatus;
use synod_protocols::saga::{Intervention, Saga};

/// Returns the interventions that can succeed now, and that the user may make.
pub(super) fn possible(cx: &Context<'_, '_>, status: &SagaStatus) -> Vec<api::Intervention> {
    let Some(saga) = status.replayed.as_ref().filter(|saga| !saga.is_over) else { return Vec::new() };
    let of_saga = [("resume", Intervention::Continue), ("cancel", Intervention::Cancel)];
    let of_steps = saga.plan.steps.iter().flat_map(|step| of_step(&step.name));

    let applies = |what: &Intervention| {
        saga.check(what).is_ok_and(|place| is_offered(cx, saga, place, what))
            && !saga.has_applied(what)
            && is_permitted(cx, status, what)
    };
    let describe = |(command, what): (&str, Intervention)| api::Intervention {
        command: command.to_owned(),
        step: what.step().map(str::to_owned),
    };
    of_saga.into_iter().chain(of_steps).filter(|(_, what)| applies(what)).map(describe).collect()
}

fn of_step(name: &str) -> [(&'static str, Intervention); 6] {
    let step = || name.to_owned();
    [
        ("approve", Intervention::Approve { step: step(), value: Bytes::new() }),
        ("refuse", Intervention::Refuse { step: step(), why: String::new() }),
        ("skip-wait", Intervention::SkipWait { step: step() }),
        ("retry", Intervention::Resume { step: step() }),
        ("resolve --done", Intervention::Done { step: step(), output: Bytes::new() }),
        ("resolve --undone", Intervention::Undone { step: step() }),
    ]
}

/// False if an intervention that the orchestrator accepts would not do what its name says.
fn is_offered(cx: &Context<'_, '_>, saga: &Saga, place: usize, what: &Intervention) -> bool {
    let is_waiting = saga.steps[place].is_waiting();
    match what {
        // It would approve the step.
        Intervention::Resume { .. } => !is_waiting,
        // A restored saga would not continue.
        Intervention::Approve { .. } => !saga.is_suspended && (is_waiting || cx.is_upgraded()),
        Intervention::Refuse { .. } | Intervention::SkipWait { .. } => !saga.is_suspended && cx.is_upgraded(),
        _ => true,
    }
}

fn is_permitted(cx: &Context<'_, '_>, status: &SagaStatus, what: &Intervention) -> bool {
    match what {
        Intervention::Cancel | Intervention::Continue | Intervention::Resume { .. } => may_start_sagas(cx),
        Intervention::Approve { step, .. } | Intervention::Refuse { step, .. } => {
            permit_decision(cx, status, step).is_ok()
        }
        Intervention::Done { .. } | Intervention::Undone { .. } | Intervention::SkipWait { .. } => {
            cx.check(|auth, user| auth.check_admin(user)).is_ok()
        }
    }
}
