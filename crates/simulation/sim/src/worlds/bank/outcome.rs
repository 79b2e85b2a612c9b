//! The outcome of a run in the bank world.

use super::Scenario;
use std::fmt;
use synod_check::history::History;
use synod_check::judge::{Finding, Object, judge_excerpt};
use synod_check::linearizable::Limits;

/// Maximum number of configurations in the search for a valid order of a history.
const CONFIGURATIONS_MAX: u64 = 300_000;
/// Maximum number of configurations for protocols that do not guarantee isolation. This lower limit finds
/// only obvious violations.
const CONFIGURATIONS_FEW: u64 = 5_000;

/// Outcome of a scenario.
#[derive(Clone, Debug)]
pub struct Outcome {
    /// Settings of the run.
    pub scenario: Scenario,
    /// Number of transfers reported to the client as committed.
    pub committed: u64,
    /// Number of transfers reported to the client as aborted.
    pub aborted: u64,
    /// Number of transfers without a result, or without an available coordinator.
    pub unknown: u64,
    /// Number of successful reads of all accounts.
    pub reads: u64,
    /// Number of successful reads whose sum differed from the initial one.
    pub wrong_reads: u64,
    /// Number of messages, including those of a replicated coordinator's log.
    pub messages: u64,
    /// Sum of all accounts at the end, and at the start.
    pub money: (u64, u64),
    /// Number of times that a saga needed manual intervention.
    pub waits: u64,
    /// Violations, in order of time.
    pub violations: Vec<String>,
    /// Transactions and locks that had not finished long after the last fault.
    pub stalls: Vec<String>,
    /// History of the clients' operations.
    pub history: History,
    /// Results of the checker: name of each consistency model, and the answer.
    pub verdicts: Vec<(String, String)>,
}

impl Outcome {
    /// True if there are no violations and everything has finished.
    pub fn passed(&self) -> bool {
        self.violations.is_empty() && self.stalls.is_empty()
    }

    /// Returns the first violation, or else the first unfinished item.
    pub fn first_failure(&self) -> Option<&str> {
        self.violations.first().or(self.stalls.first()).map(String::as_str)
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Scenario { protocol, participants, fault, seed, .. } = self.scenario;
        writeln!(f, "{protocol} between {participants} banks, faults: {fault}, seed {seed}")?;
        writeln!(
            f,
            "  transfers  {} committed, {} aborted, {} of unknown outcome",
            self.committed, self.aborted, self.unknown
        )?;
        writeln!(
            f,
            "  reads      {}, of which {} did not find all of the money",
            self.reads, self.wrong_reads
        )?;
        writeln!(f, "  money      {} of {}", self.money.0, self.money.1)?;
        if self.waits > 0 {
            writeln!(f, "  sagas      waited for a person {} times", self.waits)?;
        }
        writeln!(f, "  messages   {}", self.messages)?;
        for (model, answer) in &self.verdicts {
            writeln!(f, "  {model:<10} {answer}")?;
        }
        let broken = self.violations.iter().map(|what| ("VIOLATED", what));
        let all: Vec<(&str, &String)> =
            broken.chain(self.stalls.iter().map(|what| ("STALLED", what))).collect();
        match all.as_slice() {
            [] => write!(f, "  verdict    all guarantees held"),
            [(word, first), rest @ ..] => {
                write!(f, "  verdict    {word}: {first}")?;
                rest.iter().take(4).try_for_each(|(word, what)| write!(f, "\n             {word}: {what}"))
            }
        }
    }
}

/// Checks a history, and returns the name of each consistency model with the answer.
/// `isolates` is true if the protocol guarantees that a read sees all accounts at one moment.
pub(super) fn verdicts(history: &History, isolates: bool) -> Vec<(String, String)> {
    let configurations_max = if isolates { CONFIGURATIONS_MAX } else { CONFIGURATIONS_FEW };
    let limits = Limits { configurations_max, threads_max: 1, ..Limits::default() };
    let judgement = judge_excerpt(history, Some(Object::Bank), None, &limits, &mut || false);
    let verdict = |finding: &Finding| {
        let answer = match (finding.answer.is_yes(), finding.answer.is_no()) {
            (true, _) => "yes",
            (_, true) => "no",
            _ => "undecided",
        };
        (finding.model.name().to_owned(), answer.to_owned())
    };
    judgement.map(|judgement| judgement.findings.iter().map(verdict).collect()).unwrap_or_default()
}
