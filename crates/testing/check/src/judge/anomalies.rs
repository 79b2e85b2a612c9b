//! Counts the anomalies of a history by their kind.
//!
//! The answers that show an anomaly are forgotten: their operations get an unknown outcome. That only allows
//! more, so a violation of the rest is a further violation of the history. This is repeated until the rest
//! satisfies the model, or a limit is reached.

use std::fmt;

use serde_json::Value;

use super::{Consistency, Judgement, Object, judge_excerpt};
use crate::answer::{Answer, Reason};
use crate::history::{History, Operation, Outcome};
use crate::search::limits::Limits;

/// Maximum number of anomalies that are counted.
const ANOMALIES_MAX: usize = 1_000;
/// Maximum number of operations in all repeated checks together. Counting ends there.
const OPERATIONS_MAX: usize = 5_000_000;

/// Numbers of the violations of one model. No answer counts for two of them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Anomalies {
    /// The violated model.
    pub model: Consistency,
    /// Name of each kind with its number, in the order of discovery.
    pub kinds: Vec<(&'static str, usize)>,
    /// True if the history satisfies the model without these anomalies. Otherwise there may be more.
    pub is_complete: bool,
}

impl fmt::Display for Anomalies {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kinds: Vec<String> = self.kinds.iter().map(|(name, count)| format!("{count} × {name}")).collect();
        let rest = if self.is_complete { "" } else { " There may be more." };
        write!(f, "Anomalies that violate {}: {}.{rest}", self.model, kinds.join(", "))
    }
}

impl Judgement {
    /// Sets [`Judgement::anomalies`] if the required model is violated. Each anomaly costs one more
    /// check of the history. Counting ends early if `stop` returns true.
    pub fn count_anomalies(&mut self, history: &History, limits: &Limits, stop: &mut dyn FnMut() -> bool) {
        let Some(finding) = self.verdict().filter(|finding| finding.answer.is_no()) else { return };
        let model = finding.follows_from.unwrap_or(finding.model);
        // Without the answer of a drain or a poll, its messages would seem lost. The evidence for a user's
        // model is not the whole contradiction.
        if model.delivery().is_some() || self.object == Object::Custom {
            return;
        }
        let mut answer = finding.answer.clone();
        let limits = Limits { bytes_max: limits.bytes_max.saturating_sub(history.bytes()), ..*limits };
        let mut left = (OPERATIONS_MAX / history.operations.len().max(1)).min(ANOMALIES_MAX - 1);
        let mut kinds: Vec<(&str, usize)> = Vec::new();
        let mut rest = None;
        while let Answer::No(reason) = &answer {
            let name = reason.anomaly.unwrap_or("unnamed contradiction");
            match kinds.iter_mut().find(|(other, _)| *other == name) {
                Some((_, count)) => *count += 1,
                None => kinds.push((name, 1)),
            }
            if left == 0 || limits.bytes_max == 0 || stop() {
                break;
            }
            left -= 1;
            let rest = rest.get_or_insert_with(|| history.clone());
            if !forget(rest, self.object, reason) {
                break;
            }
            let Ok(mut next) = judge_excerpt(rest, Some(self.object), Some(model), &limits, stop) else {
                break;
            };
            answer = if next.succeeded == 0 { Answer::yes("") } else { next.findings.swap_remove(0).answer };
        }
        let is_complete = answer.is_yes() && model == finding.model && self.object != Object::Watch;
        self.anomalies = Some(Anomalies { model: finding.model, kinds, is_complete });
    }
}

/// Forgets the answers that show a violation. False if there are none.
fn forget(history: &mut History, object: Object, reason: &Reason) -> bool {
    let operations = &mut history.operations;
    let mut chosen: Vec<usize> = reason.operations.iter().map(|index| index.0).collect();
    chosen.retain(|index| operations[*index].returned.is_some());
    if object == Object::Watch {
        // Each answer of a watch continues the previous one, so all of a client's answers go together.
        let watcher = |index: &usize| {
            Some(&operations[*index]).filter(|found| &*found.call.op == "watch").map(|found| &found.client)
        };
        let clients: Vec<_> = chosen.iter().filter_map(watcher).collect();
        let is_involved = |index: &usize| watcher(index).is_some_and(|client| clients.contains(&client));
        chosen = (0..operations.len()).filter(is_involved).collect();
    } else if chosen.iter().any(|index| has_read(&operations[*index])) {
        // Writes stay, because other reads may have missed them too.
        chosen.retain(|index| has_read(&operations[*index]));
    }
    for index in &chosen {
        (operations[*index].outcome, operations[*index].returned) = (Outcome::Unknown { error: None }, None);
    }
    !chosen.is_empty()
}

fn has_read(operation: &Operation) -> bool {
    match operation.call.more.get("ops").and_then(Value::as_array) {
        Some(ops) => matches!(operation.outcome, Outcome::Ok(_)) && ops.iter().any(|op| op[0] == "r"),
        None => operation.answer().is_some_and(|value| *value != true || &*operation.call.op != "transfer"),
    }
}
