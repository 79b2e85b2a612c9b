//! The outcome of a run of one consistency level.

use super::Scenario;
use crate::report::situations::Situations;
use crate::report::trace::{TRACE_VERSION, Trace};
use serde_json::{Value, json};
use std::fmt;
use std::time::Duration;
use synod_check::history::History;
use synod_check::judge::{Consistency, Object, judge};
use synod_check::linearizable::Limits;
use synod_protocols::NodeId;

/// Limit of the search for a valid order of a history.
const CONFIGURATIONS_MAX: u64 = 300_000;

/// Outcome of a scenario.
#[derive(Clone, Debug)]
pub struct Outcome {
    /// Settings of the run.
    pub scenario: Scenario,
    /// Number of successful requests.
    pub answered: u64,
    /// Number of refused requests.
    pub refused: u64,
    /// Number of requests without a response.
    pub unanswered: u64,
    /// Number of messages.
    pub messages: u64,
    /// Number of injected faults.
    pub faults: u64,
    /// Time from the last fault until the members converged; `None` if they did not.
    pub convergence: Option<Duration>,
    /// Situations that the run has reached.
    pub situations: Situations,
    /// Violations of the consistency level.
    pub violations: Vec<String>,
    /// History of the sessions' operations.
    pub history: History,
}

impl Outcome {
    /// True if there are no violations.
    pub fn passed(&self) -> bool {
        self.violations.is_empty()
    }

    /// Returns the header of the run's trace as JSON.
    pub fn header(&self, trace: &Trace) -> Value {
        let Scenario { level, kind, members, seed, fault, span, sessions, .. } = self.scenario;
        json!({
            "synod-trace": TRACE_VERSION,
            "protocol": level.to_string(),
            "holds": kind.to_string(),
            "nodes": (1..=members).map(|id| NodeId(id).to_string()).collect::<Vec<_>>(),
            "clients": sessions,
            "seed": seed,
            "faults": fault.to_string(),
            "until": span.as_nanos() as u64,
            "events": trace.len(),
            "leftOut": trace.left_out(),
            "verdict": { "safe": self.passed(), "violations": self.violations },
        })
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Scenario { level, kind, members, seed, fault, .. } = self.scenario;
        writeln!(f, "{level}, {kind}, {members} members, faults: {fault}, seed {seed}")?;
        let answered = self.answered;
        let refused = self.refused;
        let unanswered = self.unanswered;
        writeln!(f, "  requests   {answered} answered, {refused} refused, {unanswered} not answered")?;
        writeln!(f, "  messages   {}; injected faults: {}", self.messages, self.faults)?;
        match self.convergence {
            Some(span) => writeln!(f, "  converged  {} ms after the last fault", span.as_millis())?,
            None => writeln!(f, "  converged  never")?,
        }
        match self.violations.as_slice() {
            [] => write!(f, "  verdict    all guarantees held"),
            [first, rest @ ..] => {
                write!(f, "  verdict    VIOLATED: {first}")?;
                rest.iter().take(4).try_for_each(|violation| write!(f, "\n             {violation}"))
            }
        }
    }
}

/// Explains why a history of registers violates a model. Returns `None` if it satisfies the model, or if the
/// check exceeded its limits.
pub(super) fn broken(history: &History, model: Consistency) -> Option<String> {
    let limits = Limits { configurations_max: CONFIGURATIONS_MAX, threads_max: 1, ..Limits::default() };
    let judgement = judge(history, Some(Object::Kv), Some(model), &limits, &mut || false);
    let finding = judgement.ok()?.findings.into_iter().next()?;
    finding.answer.is_no().then_some(finding.explanation)
}
