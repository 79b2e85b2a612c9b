//! The default fingerprint of a saga's order, which is the same for all clients.
//!
//! It covers what the steps do and in which order. The saga's name, the times of its steps and the spelling
//! of the JSON do not count, so a retry may compute a wait anew.

use super::super::prelude::*;
use super::status::planned;
use crate::member::http::request::digest;
use serde::Deserialize;
use serde_json::{Value, json};
use synod_api::sagas::{Operand as KeyOrValue, Piece, Step, StepOperation, Work};
use synod_api::to_json;
use synod_keyspaces::transactions::participant_names;
use synod_protocols::saga::{self, SagaId, SagaRecord};

/// Returns the fingerprint of a plan, as hexadecimal digits.
pub(super) fn of(steps: &[Step]) -> String {
    let mut sorted = Vec::from_iter(steps);
    sorted.sort_by_key(|step| &step.name);
    let mut plan = Value::from_iter(sorted.into_iter().map(normal_step));
    plan.sort_all_objects();
    digest([plan.to_string().as_bytes()]).iter().map(|byte| format!("{byte:02x}")).collect()
}

/// True if a stored saga has these steps, whichever fingerprint its client has sent.
pub(super) fn is_plan_of(cx: &Context<'_, '_>, saga: SagaId, steps: &[Step]) -> Result<bool, ApiError> {
    let history = cx.state().keyspaces().saga_history(saga)?;
    let Some((_, SagaRecord::Began { plan, .. })) = history.first() else { return Ok(false) };
    let restore = |stored: &saga::Step| {
        let registered = participant_names(cx.state().registry()).find(|(id, _)| *id == stored.service);
        // The name of a service is forgotten when it is removed.
        let requested = || steps.iter().find(|step| step.name == stored.name).map(|step| &*step.service);
        planned(stored, registered.map(|(_, name)| name).or_else(requested).unwrap_or_default())
    };
    Ok(of(&Vec::from_iter(plan.steps.iter().map(restore))) == of(steps))
}

fn normal_step(step: &Step) -> Value {
    let mut after = Vec::from_iter(&step.after);
    after.sort();
    let compensation = step.compensation.as_ref().map(normal_work);
    let action = normal_work(&step.action);
    json!([step.name, step.service, action, compensation, after, step.pivot, step.waits_for_person])
}

/// The API's types give each default and each value one spelling. Other work counts as it is written.
fn normal_work(work: &Value) -> Value {
    let Ok(mut typed) = Work::deserialize(work) else { return work.clone() };
    if let Work::Ops(ops) = &mut typed {
        ops.iter_mut().flat_map(operands).for_each(merge_pieces);
    }
    to_json(&typed)
}

fn operands(op: &mut StepOperation) -> Vec<&mut KeyOrValue> {
    match op {
        StepOperation::Put { key, value, .. } | StepOperation::Expect { key, value: Some(value) } => {
            vec![key, value]
        }
        StepOperation::Get { key }
        | StepOperation::Delete { key }
        | StepOperation::Expect { key, value: None }
        | StepOperation::Add { key, .. } => vec![key],
        StepOperation::Scan { .. } => Vec::new(),
    }
}

/// Rewrites an operand as a join, in which data and outputs alternate.
fn merge_pieces(operand: &mut KeyOrValue) {
    let pieces = match operand {
        KeyOrValue::Piece(piece) => vec![piece.clone()],
        KeyOrValue::Join { join } => std::mem::take(join),
    };
    let mut join = Vec::new();
    let mut data = Vec::new();
    for piece in pieces {
        match piece {
            Piece::Data(text) => data.extend_from_slice(&text.0),
            output @ Piece::Output(_) => join.extend([std::mem::take(&mut data).into(), output]),
        }
    }
    join.push(data.into());
    *operand = KeyOrValue::Join { join };
}
