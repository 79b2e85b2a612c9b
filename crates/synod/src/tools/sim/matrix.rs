//! `synod sim matrix`: runs every protocol under every fault.

use super::{named_or_all, save, threads};
use crate::common::arguments::protocol;
use crate::common::failure::{Done, Failure};
use crate::common::progress::Progress;
use crate::table;
use clap::Args;
use serde_json::json;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::Duration;
use synod_server::parse_duration;
use synod_sim::{Cell, Fault, Matrix, Span};

pub const EXAMPLE: &str = "\
Examples:
  synod sim matrix
  synod sim matrix --seeds 1000 --out matrix.md
  synod sim matrix --protocol raft,zab --faults crash-leader --json

The last faults of the table exceed what the protocols tolerate. There the
simulator must find violations.";

/// Options of `synod sim matrix`.
#[derive(Args, Debug)]
pub struct MatrixOptions {
    /// Protocols, one column each [default: all]
    #[arg(long, value_name = "NAME", value_delimiter = ',', value_parser = protocol)]
    pub protocol: Vec<String>,
    /// Faults, one row each [default: all]
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    pub faults: Vec<Fault>,
    /// Number of nodes, from 3 to 15
    #[arg(long, value_name = "NUMBER", default_value_t = 5,
          value_parser = clap::value_parser!(u64).range(3..=15))]
    pub nodes: u64,
    /// Number of runs in each cell
    #[arg(long, value_name = "NUMBER", default_value_t = 100,
          value_parser = clap::value_parser!(u64).range(1..))]
    pub seeds: u64,
    /// Virtual time of each run
    #[arg(long = "for", value_name = "TIME", value_parser = parse_duration, default_value = "6s")]
    pub span: Duration,
    /// Number of threads [default: the number of cores]
    #[arg(long, value_name = "NUMBER")]
    pub threads: Option<usize>,
    /// File for the table, in Markdown
    #[arg(long, value_name = "FILE")]
    pub out: Option<PathBuf>,
    /// Print the result as JSON
    #[arg(long)]
    pub json: bool,
}

pub fn run(options: &MatrixOptions) -> Done {
    let matrix = Matrix {
        protocols: named_or_all(&options.protocol),
        faults: if options.faults.is_empty() { Fault::ALL.to_vec() } else { options.faults.clone() },
        nodes: u8::try_from(options.nodes).expect("the command line allows no more than the simulator does"),
        seeds: options.seeds,
        until: Span(u64::try_from(options.span.as_nanos()).unwrap_or(u64::MAX)),
        threads: threads(options.threads),
    };
    let cells = with_progress(|watch| {
        matrix.run(&|done, total| {
            watch(done, total);
            true
        })
    });
    let cells = cells.map_err(|e| Failure::Usage(e.to_string()))?;
    if options.json {
        println!(
            "{}",
            json!({"nodes": matrix.nodes, "seeds": matrix.seeds, "until": matrix.until.0, "cells": cells})
        );
    } else {
        print(&matrix, &cells);
    }
    let unexpected = cells.iter().filter(|cell| !cell.as_expected).count();
    conclude(options.out.as_deref(), &matrix.markdown(&cells), unexpected, "protocols")
}

/// Shows the progress of a matrix. `run` calls its argument with the numbers of completed and of all runs.
pub(super) fn with_progress<Cells>(run: impl FnOnce(&(dyn Fn(u64, u64) + Sync)) -> Cells) -> Cells {
    let bar = Progress::new(0, "runs");
    run(&|done, total| {
        bar.set_length(total);
        bar.set_position(done);
    })
}

/// Writes the Markdown table of a matrix to `out`. Fails if some cells differ from what `guarantors`, such as
/// "protocols", guarantee.
pub(super) fn conclude(out: Option<&Path>, markdown: &str, unexpected: usize, guarantors: &str) -> Done {
    if let Some(path) = out {
        save(path, |file| file.write_all(markdown.as_bytes()))?;
    }
    match unexpected {
        0 => Ok(()),
        1 => Err(Failure::No(format!("One cell differs from what the {guarantors} guarantee."))),
        n => Err(Failure::No(format!("{n} cells differ from what the {guarantors} guarantee."))),
    }
}

/// Formats a matrix with a row for each fault.
pub(super) fn grid(columns: &[impl ToString], faults: &[impl ToString], cells: &[impl ToString]) -> String {
    fn row(name: String, cells: &[impl ToString]) -> Vec<String> {
        std::iter::once(name).chain(cells.iter().map(ToString::to_string)).collect()
    }
    let mut rows = vec![row(String::new(), columns)];
    let cells = cells.chunks(columns.len());
    rows.extend(faults.iter().zip(cells).map(|(fault, cells)| row(fault.to_string(), cells)));
    table::format(rows)
}

fn print(matrix: &Matrix, cells: &[Cell]) {
    print!("{}", grid(&matrix.protocols, &matrix.faults, cells));
    let steps: u64 = cells.iter().map(|cell| cell.steps).sum();
    let runs: u64 = cells.iter().map(|cell| cell.runs).sum();
    let faults: u64 = cells.iter().map(|cell| cell.faults).sum();
    let seconds: f64 = cells.iter().map(|cell| cell.seconds).sum();
    println!("{runs} runs, {faults} faults, {steps} steps in {seconds:.1} s");
    for cell in cells.iter().filter(|cell| !cell.as_expected) {
        match &cell.example {
            Some(failure) => println!("{} under {}: {failure}", cell.protocol, cell.fault),
            None => println!(
                "{} under {}: no violation was found, although the fault exceeds what the protocol \
                 tolerates. Use more seeds.",
                cell.protocol, cell.fault
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_long_cell_widens_its_column() {
        let grid = super::grid(&["raft", "zab"], &["cut", "pause"], &["ok; 12 ms", "ok", "ok", "ok"]);
        assert_eq!(grid, "       raft       zab\ncut    ok; 12 ms  ok\npause  ok         ok\n");
    }
}
