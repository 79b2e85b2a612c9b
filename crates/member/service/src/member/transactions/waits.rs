//! The waits of a saga's steps, between the fields of the API and the protocol.

use std::ops::Range;
use std::time::Duration;
use synod_api::sagas as api;
use synod_protocols::saga::{Step, Wait};

/// Times that a step can wait for, in milliseconds since 1970: from 2001 to 2286. Others are most likely in
/// another unit, and would end the wait at once or never.
const TIMES_MS: Range<u64> = 1_000_000_000_000..10_000_000_000_000;

/// The reason why a plan of nothing but waits is refused. A saga counts against the limits of its services.
pub const NO_ACTION: &str = "no step has an action: add one with a `service` and an `action`";

/// Returns the wait of a step.
///
/// # Errors
/// The step's fields contradict each other. The text names the step, and says what to do.
pub fn of(step: &api::Step) -> Result<Wait, String> {
    let wait =
        if step.service.is_empty() && step.action.is_null() { alone(step) } else { before_action(step) };
    wait.map_err(|why| format!("the step {} {why}", step.name))
}

/// Reverses [`of`]. Returns a step that has only the fields of the wait.
pub fn requested(step: &Step) -> api::Step {
    let none = api::Step { waits_for_person: step.wait.needs_person(), ..api::Step::default() };
    match step.wait {
        Wait::None | Wait::Person => none,
        Wait::PersonInTime | Wait::Approval => {
            api::Step { deadline_ms: Some(step.retry.deadline.as_millis() as u64), ..none }
        }
        Wait::For { duration } => api::Step { wait_ms: Some(duration.as_millis() as u64), ..none },
        Wait::Until { time_ms } => api::Step { wait_until_ms: Some(time_ms), ..none },
    }
}

fn before_action(step: &api::Step) -> Result<Wait, &'static str> {
    if step.service.is_empty() || step.action.is_null() {
        return Err("has only one of `service` and `action`: give both, or neither if it only waits");
    }
    if step.wait_ms.is_some() || step.wait_until_ms.is_some() {
        return Err("has an action and waits for a time: move the wait to a step of its own");
    }
    Ok(match (step.waits_for_person, step.deadline_ms) {
        (false, _) => Wait::None,
        (true, None) => Wait::Person,
        (true, Some(_)) => Wait::PersonInTime,
    })
}

fn alone(step: &api::Step) -> Result<Wait, &'static str> {
    let wait = match (step.wait_ms, step.wait_until_ms, step.waits_for_person) {
        (Some(millis), None, false) => Wait::For { duration: Duration::from_millis(millis) },
        (None, Some(time_ms), false) if TIMES_MS.contains(&time_ms) => Wait::Until { time_ms },
        (None, Some(_), false) => {
            return Err(
                "waits for a time outside the years 2001 to 2286: check the unit, which is milliseconds",
            );
        }
        (None, None, true) => Wait::Approval,
        (None, None, false) => return Err("does nothing: give it a `service` and an `action`, or a wait"),
        _ => return Err("has several waits: give each a step of its own"),
    };
    let has_attempts = step.timeout_ms.or(step.backoff_ms).or(step.backoff_max_ms).is_some();
    match (wait, step.deadline_ms) {
        _ if step.compensation.is_some() || has_attempts => {
            Err("has no action: remove its compensation, timeout and backoff")
        }
        (Wait::Approval, None) => Err("is an approval without a deadline: add one, of at most a year"),
        (Wait::For { .. } | Wait::Until { .. }, Some(_)) => Err("is a timer: remove its deadline"),
        _ => Ok(wait),
    }
}
