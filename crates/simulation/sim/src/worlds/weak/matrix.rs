//! The fault matrix for consistency levels: runs many seeds for each combination of level and fault.

use super::faults::{applies, is_borne};
use super::{Level, Scenario, run};
use crate::engine::seeds::each_seed;
use crate::report::event::NoTrace;
use crate::report::fault_table;
use crate::report::situations::Situations;
use crate::script::swarm::Faults;
use serde::Serialize;
use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use synod_protocols::weak::Kind;

/// Settings of a fault matrix.
#[derive(Clone, Debug)]
pub struct Matrix {
    /// Levels, one per column.
    pub levels: Vec<Level>,
    /// Faults, one per row.
    pub faults: Vec<Faults>,
    /// Number of seeds per cell, counted from 0. [`Matrix::scenario`] defines the run of a seed.
    pub seeds: u64,
    /// Number of threads.
    pub threads: usize,
}

/// Result of one cell.
#[derive(Clone, Debug, Serialize)]
pub struct Cell {
    /// Name of the level.
    pub level: String,
    /// Name of the fault.
    pub fault: String,
    /// Number of completed runs; 0 if the fault does not apply to this level.
    pub runs: u64,
    /// Number of injected faults in all runs.
    pub faults: u64,
    /// Number of successful requests in all runs.
    pub answered: u64,
    /// Number of refused requests.
    pub refused: u64,
    /// Number of requests without a response.
    pub unanswered: u64,
    /// Number of runs in which the members did not converge, or the history violated the level.
    pub broken: u64,
    /// Median time from the last fault to convergence, in milliseconds.
    pub same_ms_p50: u64,
    /// Maximum time from the last fault to convergence, in milliseconds.
    pub same_ms_max: u64,
    /// True if the result is as expected: no violations, or at least one under a fault that no member can
    /// tolerate.
    pub as_expected: bool,
    /// Situations that the runs have reached.
    #[serde(skip)]
    pub situations: Situations,
    /// First seed with a violation, and its description.
    pub example: Option<(u64, String)>,
}

/// Results of a run that a cell needs.
struct Run {
    faults: u64,
    requests: [u64; 3],
    same_ms: Option<u64>,
    situations: Situations,
    violation: Option<String>,
}

impl Matrix {
    /// Returns the scenario of a seed in a cell.
    /// Linearizable and sequential clusters have three or five members. Causal and eventual ones have two,
    /// three or four, and the seed also selects the data type.
    pub fn scenario(level: Level, fault: Faults, seed: u64) -> Scenario {
        let (members, kind) = match level.is_on_log() {
            true => (3 + 2 * (seed % 2), Kind::Register),
            false => (2 + seed % 3, Kind::ALL[(seed % Kind::ALL.len() as u64) as usize]),
        };
        Scenario { kind, ..Scenario::new(level, members, seed, fault) }
    }

    /// Runs all cells, row by row. `watch` is called after each run with the number of completed runs and the
    /// total.
    pub fn run(&self, watch: &(dyn Fn(u64, u64) + Sync)) -> Vec<Cell> {
        let done = AtomicU64::new(0);
        let total = self.seeds * (self.levels.len() * self.faults.len()) as u64;
        let watch = &|runs| watch(done.fetch_add(runs, Ordering::Relaxed) + runs, total);
        let pairs = self.faults.iter().flat_map(|fault| self.levels.iter().map(|level| (*level, *fault)));
        pairs.map(|(level, fault)| self.cell(level, fault, watch)).collect()
    }

    fn cell(&self, level: Level, fault: Faults, watch: &(dyn Fn(u64) + Sync)) -> Cell {
        let is_there = applies(fault, level, Matrix::scenario(level, fault, 0).members);
        let runs = match is_there {
            true => each_seed(self.seeds, self.threads, |seed| {
                let outcome = run(&Matrix::scenario(level, fault, seed), &mut NoTrace);
                watch(1);
                Run {
                    faults: outcome.faults,
                    requests: [outcome.answered, outcome.refused, outcome.unanswered],
                    same_ms: outcome.convergence.map(|span| span.as_millis() as u64),
                    situations: outcome.situations,
                    violation: outcome.violations.into_iter().next(),
                }
            }),
            false => {
                watch(self.seeds);
                Vec::new()
            }
        };
        let sum = |of: fn(&Run) -> u64| runs.iter().map(of).sum();
        let mut spans: Vec<u64> = runs.iter().filter_map(|run| run.same_ms).collect();
        spans.sort_unstable();
        let mut situations = Situations::default();
        runs.iter().for_each(|run| situations.add(&run.situations));
        Cell {
            situations,
            level: level.to_string(),
            fault: fault.to_string(),
            runs: runs.len() as u64,
            faults: sum(|run| run.faults),
            answered: sum(|run| run.requests[0]),
            refused: sum(|run| run.requests[1]),
            unanswered: sum(|run| run.requests[2]),
            broken: sum(|run| run.violation.is_some().into()),
            same_ms_p50: spans.get(spans.len() / 2).copied().unwrap_or_default(),
            same_ms_max: spans.last().copied().unwrap_or_default(),
            as_expected: !is_there || is_borne(fault) != runs.iter().any(|run| run.violation.is_some()),
            example: (0..).zip(&runs).find_map(|(seed, run)| Some((seed, run.violation.clone()?))),
        }
    }

    /// Formats the cells as a Markdown table.
    pub fn markdown(&self, cells: &[Cell]) -> String {
        let names: Vec<String> = self.levels.iter().map(Level::to_string).collect();
        fault_table(&names, &self.faults, &cells.iter().map(Cell::to_string).collect::<Vec<_>>())
    }
}

/// Formats the result for the table: verdict, number of faults, share of requests without success, and
/// maximum time until convergence.
impl fmt::Display for Cell {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Cell { runs, broken, faults, answered, refused, unanswered, same_ms_max, .. } = self;
        let asked = answered + refused + unanswered;
        let share = 100.0 * (refused + unanswered) as f64 / asked.max(1) as f64;
        let verdict = if *broken == 0 { "kept".to_owned() } else { format!("{broken} of {runs} broken") };
        let verdict = if self.as_expected { verdict } else { verdict + " (!)" };
        f.pad(&match runs {
            0 => "none".to_owned(),
            _ => format!("{verdict}; {faults}; {share:.1} %; {same_ms_max} ms"),
        })
    }
}
