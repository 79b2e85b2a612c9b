//! `synod sim weak`: four consistency levels under the same faults.

use super::matrix::{conclude, grid, with_progress};
use super::{names, save, threads, verdict};
use crate::common::failure::{Done, Failure};
use clap::Args;
use std::io::Write;
use std::path::PathBuf;
use synod_protocols::weak::Kind;
use synod_sim::weak::{Cell, FAULTS, Level, MEMBERS_MAX, Matrix, Outcome, Scenario, run as play, separate};
use synod_sim::{Faults, Lines, NoTrace, Trace};

pub const EXAMPLE: &str = "\
Examples:
  synod sim weak --consistency causal --seeds 100
  synod sim weak --consistency eventual --kind set --faults partition --story
  synod sim weak --matrix";

/// Default number of seeds per cell.
const SEEDS: u64 = 40;

/// Options of `synod sim weak`.
#[derive(Args, Debug)]
pub struct Weak {
    /// Consistency level: linearizable, sequential, causal or eventual
    #[arg(long = "consistency", value_name = "LEVEL", default_value = "causal")]
    pub level: Level,
    /// Number of nodes, from 2 to 9
    #[arg(long, value_name = "NUMBER", default_value_t = 3,
          value_parser = clap::value_parser!(u64).range(2..=MEMBERS_MAX))]
    pub nodes: u64,
    /// Seed of all random choices
    #[arg(long, value_name = "NUMBER", default_value_t = 1)]
    pub seed: u64,
    /// Number of runs, with the seeds from --seed on
    #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(u64).range(1..))]
    pub seeds: Option<u64>,
    #[arg(long, value_name = "NAME", default_value = "all", help = names(&FAULTS),
          value_parser = |text: &str| Faults::parse(text, &FAULTS))]
    pub faults: Faults,
    /// Data type of the keys, for causal and eventual: register, siblings, counter or set
    #[arg(long, default_value = "register")]
    pub kind: Kind,
    /// File for the trace, as JSON lines
    #[arg(long, value_name = "FILE", conflicts_with_all = ["seeds", "separate", "story"])]
    pub trace: Option<PathBuf>,
    /// Print every message, fault and operation
    #[arg(long, conflicts_with_all = ["seeds", "separate"])]
    pub story: bool,
    /// File for the clients' history, which `synod check` reads; with --separate, a directory
    #[arg(long, value_name = "FILE")]
    pub history: Option<PathBuf>,
    /// For each level, find a small history that satisfies it but violates the next stronger level
    #[arg(long)]
    pub separate: bool,
    /// Run every level under every fault, with --seeds runs each [default: 40]
    #[arg(long, conflicts_with_all = ["separate", "trace", "story", "history"])]
    pub matrix: bool,
    /// File for the matrix, in Markdown
    #[arg(long, value_name = "FILE", requires = "matrix")]
    pub out: Option<PathBuf>,
    /// Print the matrix as JSON
    #[arg(long, requires = "matrix")]
    pub json: bool,
}

pub fn run(options: &Weak) -> Done {
    if options.separate {
        return separations(options);
    }
    if options.matrix {
        return matrix(options);
    }
    match options.seeds {
        Some(count) => campaign(options, count),
        None => one(options),
    }
}

fn scenario(options: &Weak, seed: u64) -> Scenario {
    let scenario = Scenario::new(options.level, options.nodes, seed, options.faults);
    Scenario { kind: options.kind, ..scenario }
}

fn one(options: &Weak) -> Done {
    let scenario = scenario(options, options.seed);
    let outcome = match &options.trace {
        Some(path) => {
            let mut trace = Trace::new();
            let outcome = play(&scenario, &mut trace);
            let header = outcome.header(&trace);
            save(path, |file| write!(file, "{header}\n{}", trace.lines()))?;
            outcome
        }
        None if options.story => {
            let mut lines = Lines::default();
            let outcome = play(&scenario, &mut lines);
            print!("{}", lines.0);
            outcome
        }
        None => play(&scenario, &mut NoTrace),
    };
    println!("{outcome}");
    if let Some(path) = &options.history {
        save(path, |file| outcome.history.write(file).map_err(std::io::Error::other))?;
    }
    verdict(outcome.passed())
}

fn campaign(options: &Weak, count: u64) -> Done {
    let mut answered = 0;
    let mut refused = 0;
    let mut unanswered = 0;
    let mut slowest = 0;
    let mut broken: Vec<(u64, String)> = Vec::new();
    for seed in options.seed..options.seed.saturating_add(count) {
        let outcome: Outcome = play(&scenario(options, seed), &mut NoTrace);
        answered += outcome.answered;
        refused += outcome.refused;
        unanswered += outcome.unanswered;
        slowest = slowest.max(outcome.convergence.map_or(0, |span| span.as_millis()));
        broken.extend(outcome.violations.first().map(|violation| (seed, violation.clone())));
    }
    let Weak { level, nodes, faults, kind, .. } = options;
    println!("{level}, {kind}, {nodes} nodes, faults: {faults}, {count} seeds");
    println!("  requests   {answered} answered, {refused} refused, {unanswered} not answered");
    println!("  converged  at most {slowest} ms after the last fault");
    match broken.first() {
        None => println!("  verdict    all guarantees held"),
        Some((seed, violation)) => {
            println!("  verdict    VIOLATED in {} runs, first with seed {seed}: {violation}", broken.len());
            println!("  replay     {}", scenario(options, *seed).command());
        }
    }
    verdict(broken.is_empty())
}

fn matrix(options: &Weak) -> Done {
    let matrix = Matrix {
        levels: Level::ALL.to_vec(),
        faults: Faults::rows(&FAULTS),
        seeds: options.seeds.unwrap_or(SEEDS),
        threads: threads(None),
    };
    let cells = with_progress(|watch| matrix.run(watch));
    match options.json {
        true => println!("{}", serde_json::to_string(&cells).map_err(|e| Failure::No(e.to_string()))?),
        false => print_matrix(&matrix, &cells),
    }
    let unexpected = cells.iter().filter(|cell| !cell.as_expected).count();
    conclude(options.out.as_deref(), &matrix.markdown(&cells), unexpected, "levels")
}

fn print_matrix(matrix: &Matrix, cells: &[Cell]) {
    println!(
        "{} runs each: result; injected faults; unanswered requests; longest time until the nodes \
         converged\n",
        matrix.seeds
    );
    print!("{}", grid(&matrix.levels, &matrix.faults, cells));
    let sum = |of: fn(&Cell) -> u64| cells.iter().map(of).sum::<u64>();
    println!(
        "\n{} runs, {} faults; {} requests answered, {} refused, {} not answered",
        sum(|cell| cell.runs),
        sum(|cell| cell.faults),
        sum(|cell| cell.answered),
        sum(|cell| cell.refused),
        sum(|cell| cell.unanswered)
    );
    let pairs =
        matrix.faults.iter().flat_map(|fault| matrix.levels.iter().map(move |level| (*level, *fault)));
    for (cell, (level, fault)) in cells.iter().zip(pairs) {
        if let Some((seed, why)) = &cell.example {
            println!("{level} under {fault}: {why}\n    {}", Matrix::scenario(level, fault, *seed).command());
        }
    }
}

/// Finds, for each level, a history that satisfies it but not the next stronger level.
fn separations(options: &Weak) -> Done {
    let seeds = options.seed..options.seed.saturating_add(options.seeds.unwrap_or(1_000));
    for level in [Level::Sequential, Level::Causal, Level::Eventual] {
        let Some(found) = separate(level, seeds.clone()) else {
            return Err(Failure::No(format!(
                "No run with these seeds has a history that is only {level}. Use more seeds."
            )));
        };
        let count = found.tried;
        let all = found.operations;
        let left = found.history.operations.len();
        let stronger = found.stronger;
        println!("{level} and not {stronger}: found after {count} seeds, {left} of {all} operations left");
        for operation in &found.history.operations {
            println!("    {:<8} {}", operation.client, operation.call);
        }
        if let Some(directory) = &options.history {
            let path = directory.join(format!("{level}-and-not-{stronger}.jsonl"));
            let mut history = found.history.clone();
            history.header.about = Some(format!("{level} and not {stronger}: reduced from a simulated run"));
            save(&path, |file| history.write(file).map_err(std::io::Error::other))?;
        }
    }
    Ok(())
}
