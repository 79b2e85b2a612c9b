//! The fault matrix: runs a campaign for each combination of protocol and fault.
//!
//! A protocol must keep all its guarantees under faults that it is designed to tolerate. The last faults go
//! beyond that. Under those, the simulator must detect violations, which shows that its checks work.

use crate::campaign::{Campaign, CampaignReport, Failure};
use crate::report::fault_table;
use crate::report::outcome::Counts;
use crate::script::swarm::{Expected, Fault, Swarm};
use crate::script::units::Span;
use crate::worlds::UnknownProtocol;
use serde::Serialize;
use std::fmt;
use std::time::{Duration, Instant};

/// Settings of a fault matrix.
#[derive(Clone, Debug)]
pub struct Matrix {
    /// Protocols, one per column.
    pub protocols: Vec<String>,
    /// Faults, one per row.
    pub faults: Vec<Fault>,
    /// Number of initial members.
    pub nodes: u8,
    /// Number of seeds per cell, counted from 0.
    pub seeds: u64,
    /// Length of each run.
    pub until: Span,
    /// Number of threads.
    pub threads: usize,
}

/// Result of one cell.
#[derive(Clone, Debug, Serialize)]
pub struct Cell {
    /// Name of the protocol.
    pub protocol: String,
    /// Fault of the row.
    #[serde(serialize_with = "crate::report::as_text")]
    pub fault: Fault,
    /// Number of completed runs.
    pub runs: u64,
    /// Number of runs that violated a safety property.
    pub unsafe_runs: u64,
    /// Number of safe runs without the required progress.
    pub stalled_runs: u64,
    /// True if the protocol supports the tested feature: membership changes or lease reads.
    pub served: bool,
    /// Number of injected faults.
    pub faults: u64,
    /// Number of protocol steps.
    pub steps: u64,
    /// Duration in seconds of real time.
    pub seconds: f64,
    /// True if the result matches [`Fault::expected`].
    pub as_expected: bool,
    /// First failed run, if any.
    pub example: Option<Failure>,
}

impl Cell {
    fn new(protocol: &str, fault: Fault, report: CampaignReport, took: Duration) -> Cell {
        let CampaignReport { runs, counts, unsafe_runs, stalled_runs, .. } = report;
        let served = was_served(fault, &counts);
        Cell {
            protocol: protocol.to_owned(),
            fault,
            runs,
            unsafe_runs,
            stalled_runs,
            served,
            faults: counts.faults,
            steps: counts.steps,
            seconds: took.as_secs_f64(),
            as_expected: match fault.expected() {
                _ if !served => unsafe_runs == 0 && stalled_runs == 0,
                Expected::Kept => unsafe_runs == 0 && stalled_runs == 0,
                Expected::Stalled => unsafe_runs == 0 && stalled_runs > 0,
                Expected::Broken => unsafe_runs > 0,
            },
            example: report.failures.into_iter().next(),
        }
    }
}

/// Formats the result for the table.
impl fmt::Display for Cell {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Cell { runs, unsafe_runs, stalled_runs, .. } = self;
        let text = match (unsafe_runs, stalled_runs) {
            (0, 0) if !self.served => "not served".to_owned(),
            (0, 0) => "kept".to_owned(),
            (0, stalled) => format!("safe, {stalled} of {runs} stall"),
            (broken, _) => format!("{broken} of {runs} broken"),
        };
        f.pad(&if self.as_expected { text } else { format!("{text} (!)") })
    }
}

impl Matrix {
    /// Runs all cells. `watch` is called after each run with the number of completed runs and the total. If
    /// it returns false, the matrix stops.
    ///
    /// # Errors
    /// [`UnknownProtocol`].
    pub fn run(&self, watch: &(dyn Fn(u64, u64) -> bool + Sync)) -> Result<Vec<Cell>, UnknownProtocol> {
        let total = self.seeds * (self.protocols.len() * self.faults.len()) as u64;
        let mut cells = Vec::new();
        let mut done = 0;
        for fault in &self.faults {
            for protocol in &self.protocols {
                let swarm = Swarm {
                    protocol: protocol.clone(),
                    nodes: self.nodes,
                    until: self.until,
                    only: Some(*fault),
                };
                let campaign = Campaign { threads: self.threads, ..Campaign::new(swarm, 0..self.seeds) };
                let began = Instant::now();
                let report = campaign.run(&|progress| watch(done + progress.done, total))?;
                if report.runs < self.seeds {
                    return Ok(cells);
                }
                done += report.runs;
                cells.push(Cell::new(protocol, *fault, report, began.elapsed()));
            }
        }
        Ok(cells)
    }

    /// Formats the cells as a Markdown table.
    pub fn markdown(&self, cells: &[Cell]) -> String {
        let shown = cells.iter().map(|cell| format!("{cell}; {} faults, {:.1} s", cell.faults, cell.seconds));
        fault_table(&self.protocols, &self.faults, &shown.collect::<Vec<_>>())
    }
}

/// True if the runs used the tested feature. Protocols need not support membership changes or lease reads.
fn was_served(fault: Fault, counts: &Counts) -> bool {
    match fault {
        Fault::Churn | Fault::Replaced => counts.unserved == 0,
        Fault::LeaseDrift | Fault::LeaseBroken => counts.leased_reads > 0,
        _ => true,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_matrix_finds_violations_beyond_the_fault_budget() {
        let matrix = Matrix {
            protocols: vec!["raft".into()],
            faults: vec![Fault::CrashLeader, Fault::MajorityDown, Fault::MajorityLies],
            nodes: 3,
            seeds: 12,
            until: Span::secs(4),
            threads: 1,
        };
        let cells = matrix.run(&|_, _| true).expect("the protocol is known");
        assert!(cells.iter().all(|cell| cell.as_expected), "{}", matrix.markdown(&cells));
        assert!(cells[1].stalled_runs > 0 && cells[2].unsafe_runs > 0, "{}", matrix.markdown(&cells));
    }
}
