//! `synod sim bank`: simulated transfers between banks, with several commit protocols.

use super::matrix::{conclude, grid, with_progress};
use super::{names, save, threads, verdict};
use crate::common::failure::{Done, Failure};
use crate::table;
use clap::Args;
use std::path::PathBuf;
use std::time::Duration;
use synod_sim::bank::{
    Blocking, Cell, FAULTS, Log, Matrix, PARTICIPANTS_MAX, Protocol, Scenario, banks, blocking, cost,
    run as play,
};
use synod_sim::{Faults, Lines, NoTrace};

pub const EXAMPLE: &str = "\
Examples:
  synod sim bank --protocol 2pc --participants 3 --seed 7 --story
  synod sim bank --protocol 2pc-replicated --log zab --faults pause --seeds 50
  synod sim bank --matrix";

/// Numbers of participants for which costs are measured.
const PARTICIPANTS: [u64; 3] = [2, 3, 5];

/// Number of runs that measure how long participants block when the coordinator crashes.
const DEATHS: u64 = 500;

/// Downtime of the coordinator in these runs.
const DOWN: Duration = Duration::from_secs(10);

/// Default number of seeds per cell.
const SEEDS: u64 = 40;

/// Options of `synod sim bank`.
#[derive(Args, Debug)]
pub struct Bank {
    /// Commit protocol: none, avoid, 2pc, 3pc, 2pc-replicated or saga
    #[arg(long, value_name = "NAME", default_value = "2pc")]
    pub protocol: Protocol,
    /// Number of banks, from 2 to 16
    #[arg(long, value_name = "NUMBER", default_value_t = 2,
          value_parser = clap::value_parser!(u64).range(2..=PARTICIPANTS_MAX))]
    pub participants: u64,
    /// Seed of all random choices
    #[arg(long, value_name = "NUMBER", default_value_t = 1)]
    pub seed: u64,
    /// Number of runs, with the seeds from --seed on
    #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(u64).range(1..))]
    pub seeds: Option<u64>,
    #[arg(long, value_name = "NAME", default_value = "all", help = names(&FAULTS),
          value_parser = |text: &str| Faults::parse(text, &FAULTS))]
    pub faults: Faults,
    /// Replicated log of the protocols that use one: raft, multi-paxos, zab or viewstamped
    #[arg(long, value_name = "NAME", default_value_t = Log::default())]
    pub log: Log,
    /// Print every message, fault and decision
    #[arg(long)]
    pub story: bool,
    /// File for the clients' history, which `synod check` reads
    #[arg(long, value_name = "FILE")]
    pub history: Option<PathBuf>,
    /// Measure the cost of every protocol, and blocking after a coordinator crash
    #[arg(long)]
    pub figures: bool,
    /// Run every protocol under every fault, with --seeds runs each [default: 40]
    #[arg(long, conflicts_with_all = ["figures", "story", "history"])]
    pub matrix: bool,
    /// File for the matrix, in Markdown
    #[arg(long, value_name = "FILE", requires = "matrix")]
    pub out: Option<PathBuf>,
    /// Print the matrix as JSON
    #[arg(long, requires = "matrix")]
    pub json: bool,
}

pub fn run(options: &Bank) -> Done {
    if options.figures {
        figures(options.log);
        return Ok(());
    }
    if options.matrix {
        return matrix(options);
    }
    match options.seeds {
        Some(count) => campaign(options, count),
        None => one(options),
    }
}

fn scenario(options: &Bank, seed: u64) -> Scenario {
    let Bank { protocol, participants, faults: fault, log, .. } = *options;
    Scenario { fault, log, ..Scenario::new(protocol, participants, seed) }
}

fn one(options: &Bank) -> Done {
    let scenario = scenario(options, options.seed);
    let outcome = match options.story {
        true => {
            let mut lines = Lines::default();
            let outcome = play(&scenario, &mut lines);
            print!("{}", lines.0);
            outcome
        }
        false => play(&scenario, &mut NoTrace),
    };
    println!("{outcome}");
    if let Some(path) = &options.history {
        save(path, |file| outcome.history.write(file).map_err(std::io::Error::other))?;
    }
    verdict(outcome.passed())
}

fn campaign(options: &Bank, count: u64) -> Done {
    let mut done = 0;
    let mut not = 0;
    let mut unknown = 0;
    let mut wrong = 0;
    let mut reads = 0;
    let mut broken = Vec::new();
    for seed in options.seed..options.seed.saturating_add(count) {
        let outcome = play(&scenario(options, seed), &mut NoTrace);
        done += outcome.committed;
        not += outcome.aborted;
        unknown += outcome.unknown;
        reads += outcome.reads;
        wrong += outcome.wrong_reads;
        broken.extend(outcome.first_failure().map(|failure| (seed, failure.to_owned())));
    }
    println!("{} between {} banks, {count} seeds", options.protocol, options.participants);
    println!("  transfers  {done} committed, {not} aborted, {unknown} of unknown outcome");
    println!("  reads      {reads}, of which {wrong} did not find all of the money");
    match broken.first() {
        None => {
            println!("  verdict    all guarantees held");
            Ok(())
        }
        Some((seed, violation)) => {
            println!("  verdict    VIOLATED in {} runs, first with seed {seed}: {violation}", broken.len());
            println!("  replay     {}", again(&scenario(options, *seed)));
            Err(Failure::No(format!("{} of {count} runs violated a guarantee.", broken.len())))
        }
    }
}

/// Returns the command that repeats the run.
fn again(scenario: &Scenario) -> String {
    let Scenario { protocol, participants, log, fault, seed, .. } = scenario;
    let log = if protocol.is_on_log() { format!(" --log {log}") } else { String::new() };
    format!(
        "synod sim bank --protocol {protocol}{log} --participants {participants} --faults {fault} --seed \
         {seed} --story"
    )
}

fn matrix(options: &Bank) -> Done {
    let matrix = Matrix {
        protocols: Protocol::ALL.to_vec(),
        faults: Faults::rows(&FAULTS),
        log: options.log,
        seeds: options.seeds.unwrap_or(SEEDS),
        threads: threads(None),
    };
    let cells = with_progress(|watch| matrix.run(watch));
    match options.json {
        true => println!("{}", serde_json::to_string(&cells).map_err(|e| Failure::No(e.to_string()))?),
        false => print_matrix(&matrix, &cells),
    }
    let unexpected = cells.iter().filter(|cell| !cell.as_expected).count();
    conclude(options.out.as_deref(), &matrix.markdown(&cells), unexpected, "protocols")
}

fn print_matrix(matrix: &Matrix, cells: &[Cell]) {
    let columns = matrix.protocols.len();
    print!("{}", grid(&matrix.protocols, &matrix.faults, cells));
    let waits: u64 = cells.iter().map(|cell| cell.waits).sum();
    let (runs, done): (u64, u64) =
        cells.iter().fold((0, 0), |sum, cell| (sum.0 + cell.runs, sum.1 + cell.transfers));
    println!("{runs} runs, {done} transfers committed; sagas waited for a person {waits} times");
    for (cell, (fault, place)) in
        cells.iter().zip(matrix.faults.iter().flat_map(|fault| (0..columns).map(move |i| (*fault, i))))
    {
        let protocol = matrix.protocols[place];
        let show = |seed| {
            let participants = banks(seed);
            let log = matrix.log;
            again(&Scenario { fault, log, ..Scenario::new(protocol, participants, seed) })
        };
        match &cell.example {
            Some((seed, why)) => println!("{protocol} under {fault}: {why}\n    {}", show(*seed)),
            None if !cell.as_expected => {
                println!(
                    "{protocol} under {fault}: no violation was found, although the protocol does not \
                     tolerate it. Use more seeds."
                );
            }
            None => {}
        }
    }
}

/// Prints the tables of docs/reference/trade-offs.md#commit-protocols.
fn figures(log: Log) {
    println!(
        "without faults, until the client knows the outcome: messages of the banks, message delays, \
         consecutive syncs"
    );
    let mut rows =
        vec![[String::new()].into_iter().chain(PARTICIPANTS.map(|n| format!("{n} participants"))).collect()];
    for protocol in Protocol::ALL {
        let costs = PARTICIPANTS.map(|n| cost(protocol, n));
        let cells = costs.map(|cost| format!("{}, {}, {}", cost.messages, cost.delays, cost.syncs));
        rows.push([protocol.to_string()].into_iter().chain(cells).collect());
    }
    print!("{}", table::format(rows));
    println!(
        "\nafter a coordinator crash for {DOWN:?}, {DEATHS} runs: median, p90 and longest time until no lock \
         is held and until the balances add up; runs with locks until the restart; runs that lost money"
    );
    let rows = Protocol::ALL.map(|protocol| {
        let Blocking { locks, money, lost } = blocking(protocol, log, DEATHS, DOWN);
        let three = |times: &[Duration]| {
            [50, 90, 100]
                .map(|percent| format!("{} ms", Blocking::percentile(times, percent).as_millis()))
                .join(", ")
        };
        let held = locks.iter().filter(|held| **held >= DOWN).count();
        let (locks, money) = (three(&locks), three(&money));
        row![
            protocol,
            format!("locks {locks}"),
            format!("money {money}"),
            format!("{held} held, {lost} lost")
        ]
    });
    print!("{}", table::format(rows));
}
