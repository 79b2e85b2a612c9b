//! The fault matrix for bank transfers: runs many seeds for each combination of protocol and fault.

use super::{Expected, Log, Protocol, Scenario, expected, run};
use crate::engine::seeds::each_seed;
use crate::report::event::NoTrace;
use crate::report::fault_table;
use crate::script::swarm::{Fault, Faults};
use serde::Serialize;
use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};

/// Settings of a fault matrix.
#[derive(Clone, Debug)]
pub struct Matrix {
    /// Protocols, one per column.
    pub protocols: Vec<Protocol>,
    /// Faults, one per row.
    pub faults: Vec<Faults>,
    /// Replicated log, for protocols that use one.
    pub log: Log,
    /// Number of seeds per cell, counted from 0. The seed determines the number of banks, see [`banks`].
    pub seeds: u64,
    /// Number of threads.
    pub threads: usize,
}

/// Result of one cell.
#[derive(Clone, Debug, Serialize)]
pub struct Cell {
    /// Name of the protocol.
    pub protocol: String,
    /// Name of the fault.
    pub fault: String,
    /// Number of completed runs.
    pub runs: u64,
    /// Number of runs that violated atomicity, or showed a partial result to a committed read.
    pub broken: u64,
    /// Number of runs in which a transaction or saga was still unfinished long after the last fault.
    pub stalled: u64,
    /// Number of completed transfers in all runs.
    pub transfers: u64,
    /// Number of times that a saga needed manual intervention.
    pub waits: u64,
    /// True if the result matches [`expected`].
    pub as_expected: bool,
    /// First seed that failed, with the failure.
    pub example: Option<(u64, String)>,
}

impl Matrix {
    /// Runs all cells, row by row. `watch` is called after each run with the number of completed runs and the
    /// total.
    pub fn run(&self, watch: &(dyn Fn(u64, u64) + Sync)) -> Vec<Cell> {
        let done = AtomicU64::new(0);
        let total = self.seeds * (self.protocols.len() * self.faults.len()) as u64;
        let cells = self.faults.iter().flat_map(|fault| self.protocols.iter().map(|p| (*p, *fault)));
        let watch = &|| watch(done.fetch_add(1, Ordering::Relaxed) + 1, total);
        cells.map(|(protocol, fault)| self.cell(protocol, fault, watch)).collect()
    }

    fn cell(&self, protocol: Protocol, fault: Faults, watch: &(dyn Fn() + Sync)) -> Cell {
        let mut cell = Cell {
            protocol: protocol.to_string(),
            fault: fault.to_string(),
            runs: self.seeds,
            broken: 0,
            stalled: 0,
            transfers: 0,
            waits: 0,
            as_expected: true,
            example: None,
        };
        let played = each_seed(self.seeds, self.threads, |seed| {
            let outcome = run(&scenario(protocol, fault, self.log, seed), &mut NoTrace);
            watch();
            let failure = outcome.first_failure().map(|why| (seed, why.to_owned()));
            let is_broken = !outcome.violations.is_empty();
            let is_stalled = !outcome.stalls.is_empty();
            (is_broken, is_stalled, outcome.committed, outcome.waits, failure)
        });
        for (is_broken, is_stalled, committed, waits, failure) in played {
            cell.broken += u64::from(is_broken);
            cell.stalled += u64::from(is_stalled);
            cell.transfers += committed;
            cell.waits += waits;
            cell.example = cell.example.or(failure);
        }
        cell.as_expected = match expected(fault, protocol) {
            // If a machine abstains, only what can still finish counts as stalled.
            Expected::Kept | Expected::Safe => cell.broken == 0 && cell.stalled == 0,
            Expected::Nothing => true,
            Expected::Broken => cell.broken > 0,
        };
        cell
    }

    /// Formats the cells as a Markdown table.
    pub fn markdown(&self, cells: &[Cell]) -> String {
        let names: Vec<String> = self.protocols.iter().map(Protocol::to_string).collect();
        fault_table(&names, &self.faults, &cells.iter().map(Cell::to_string).collect::<Vec<_>>())
    }
}

/// Returns the scenario of a seed in a cell.
fn scenario(protocol: Protocol, fault: Faults, log: Log, seed: u64) -> Scenario {
    Scenario { fault, log, ..Scenario::new(protocol, banks(seed), seed) }
}

/// Returns the number of banks for a seed: 2, 3 or 4.
pub fn banks(seed: u64) -> u64 {
    2 + seed % 3
}

/// Formats the result for the table.
impl fmt::Display for Cell {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Cell { runs, broken, stalled, .. } = self;
        let text = match (broken, stalled) {
            (0, 0) if self.fault == Fault::Rot.name() => "safe".to_owned(),
            (0, 0) => "kept".to_owned(),
            (0, stalled) => format!("{stalled} of {runs} stall"),
            (broken, _) => format!("{broken} of {runs} broken"),
        };
        f.pad(&if self.as_expected { text } else { format!("{text} (!)") })
    }
}
