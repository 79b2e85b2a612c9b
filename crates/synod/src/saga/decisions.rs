//! `synod saga approve`, `refuse` and `skip-wait`: the ends of a step's wait.

use super::{RESUME_ADVICE, SagaStep, confirm_restored, fetch};
use crate::common::api::{self, print_json, segment};
use crate::common::arguments::Cluster;
use crate::common::failure::{Done, Failure};
use crate::out::inline;
use clap::Args;
use http::Method;
use serde_json::Value;
use synod_api::sagas::{ApproveStep, RefuseStep, Saga, SagaAccepted, StepState, StepStatus};

/// Options of `synod saga approve`.
#[derive(Args, Debug)]
pub struct SagaApprove {
    #[command(flatten)]
    pub target: SagaStep,
    /// Output of a step without an action, for later steps
    #[arg(long, value_name = "JSON", value_parser = str::parse::<Value>)]
    pub output: Option<Value>,
}

/// Options of `synod saga refuse`.
#[derive(Args, Debug)]
pub struct SagaRefuse {
    /// Id of the saga, such as s1
    pub id: String,
    /// Name of the step [default: the only one that waits for approval]
    #[arg(long)]
    pub step: Option<String>,
    /// Reason, for the saga's history
    #[arg(long, value_name = "TEXT")]
    pub why: String,
    #[command(flatten)]
    pub cluster: Cluster,
}

/// Options of `synod saga skip-wait`.
#[derive(Args, Debug)]
pub struct SagaSkipWait {
    /// Id of the saga, such as s1
    pub id: String,
    /// Name of the step
    #[arg(long)]
    pub step: String,
    #[command(flatten)]
    pub cluster: Cluster,
}

pub(super) fn approve(SagaApprove { target, output }: &SagaApprove) -> Done {
    let SagaStep { id, step, yes, cluster } = target;
    // An approver who names the step need not have the permission to read the saga.
    let (step, saga) = match step {
        Some(step) => (step.clone(), fetch(cluster, id).ok()),
        None => fetch(cluster, id).and_then(|saga| Ok((only_waiting(&saga)?, Some(saga))))?,
    };
    if let Some(saga) = saga.filter(|saga| saga.restored && waiting(saga).contains(&step.as_str())) {
        confirm_restored(&saga, RESUME_ADVICE, *yes)?;
        api::call::<SagaAccepted>(cluster, Method::POST, &format!("/v1/sagas/{}/resume", segment(id)))?;
    }

    let request = ApproveStep { value: output.clone().into() };
    let answer = api::send(cluster, Method::POST, &path(id, &step, "approve"), &request)?;
    report(cluster, &answer, &format!("Approved step {step} of saga {id}."))
}

pub(super) fn refuse(SagaRefuse { id, step, why, cluster }: &SagaRefuse) -> Done {
    let step = step.clone().map_or_else(|| only_waiting(&fetch(cluster, id)?), Ok)?;
    let answer =
        api::send(cluster, Method::POST, &path(id, &step, "refuse"), &RefuseStep { why: why.clone() })?;
    report(cluster, &answer, &format!("Refused step {step}. `synod saga show {id}` shows the compensation."))
}

pub(super) fn skip_wait(SagaSkipWait { id, step, cluster }: &SagaSkipWait) -> Done {
    let answer = api::call(cluster, Method::POST, &path(id, step, "skip-wait"))?;
    report(
        cluster,
        &answer,
        &format!("Skipped the wait of step {step}. `synod saga show {id}` shows the result."),
    )
}

/// Returns the names of the steps that wait for approval. Other paused steps were refused by their service.
pub(super) fn waiting(saga: &Saga) -> Vec<&str> {
    let waits = |step: &&StepStatus| step.state == StepState::Paused && step.attempts == 0;
    saga.steps.iter().filter(waits).map(|step| step.name.as_str()).collect()
}

fn only_waiting(saga: &Saga) -> Result<String, Failure> {
    let id = &saga.saga;
    let why = match &waiting(saga)[..] {
        [one] => return Ok((*one).to_owned()),
        [] => format!(
            "No step of {id} waits for approval now: see `synod saga show {id}`. To decide in advance, or to \
             repeat a decision, name its step with --step."
        ),
        names => {
            format!("Several steps of {id} wait for approval. Choose one with --step: {}.", names.join(", "))
        }
    };
    Err(Failure::No(why))
}

fn path(id: &str, step: &str, action: &str) -> String {
    format!("/v1/sagas/{}/steps/{}/{action}", segment(id), segment(step))
}

fn report(cluster: &Cluster, answer: &SagaAccepted, text: &str) -> Done {
    match cluster.json {
        true => print_json(answer),
        false => println!("{}", inline(text)),
    }
    Ok(())
}
