//! `synod sim`: runs one simulation, or a campaign of many.

mod bank;
mod cap;
mod costs;
mod failover;
mod matrix;
mod weak;

use crate::common::arguments::protocol;
use crate::common::failure::{Done, Failure};
use crate::common::progress::Progress;
use clap::{Args, Subcommand};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::json;
use std::fs::File;
use std::io::{BufWriter, Write};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use synod_server::parse_duration;
use synod_sim::script::{Mix, Progress as Expected, Workload};
use synod_sim::{
    Api, Campaign, CampaignReport, Counts, Fault, Faults, NoTrace, Outcome, PROTOCOLS, Script, Shard, Sink,
    Situation, Span, Swarm, Trace, Unmet,
};

pub const EXAMPLE: &str = "\
Examples:
  # One run without faults
  synod sim --protocol raft --nodes 5 --seed 7 --for 60s
  # One run under random faults, and 10,000 of them
  synod sim --protocol raft --nodes 5 --seed 7 --swarm
  synod sim --protocol raft --nodes 5 --seeds 10000
  # Transactions across groups in every run, beside other clients at random
  synod sim --api ranges --seeds 4

  # The script of a run, which you can change: see docs/reference/scripts.md
  synod sim --nodes 5 --seed 7 --swarm --print-script > run.synod
  synod sim --script run.synod --json";

/// Default address of the laboratory page, used in printed links.
const PAGE: &str = "http://127.0.0.1:8411/";

/// Default duration of a run without faults, in virtual time.
const ALONE: Duration = Duration::from_secs(60);

/// Default duration of a run under random faults, in virtual time.
const UNDER_FAULTS: Duration = Duration::from_secs(10);

/// Number of clients in a run without faults.
const CLIENTS: u16 = 5;

/// Interval between the requests of one client. With five clients, this is 100 requests per second.
const EVERY: Span = Span::millis(50);

/// Number of keys that the clients read and write.
const KEYS: u32 = 8;

/// Number of election timeouts within which a run without faults must complete a write.
const PROGRESS_ELECTIONS: u32 = 20;

/// Options of `synod sim`.
#[derive(Args, Debug)]
#[command(args_conflicts_with_subcommands = true)]
pub struct Sim {
    #[command(subcommand)]
    pub command: Option<SimCommand>,
    #[command(flatten)]
    pub run: Run,
    /// Number of runs under random faults, with the seeds from --seed on
    #[arg(long, value_name = "NUMBER")]
    pub seeds: Option<u64>,
    /// Part of the seeds to run, so that several machines can share them
    #[arg(long, value_name = "I/N", default_value = "1/1")]
    pub shard: Shard,
    /// Continue after a failed run
    #[arg(long)]
    pub keep_going: bool,
    /// Fail if the runs never reach a situation that their faults should cause; needs hundreds of seeds
    #[arg(long, requires = "seeds")]
    pub all_situations: bool,
    /// Number of threads [default: the number of cores]
    #[arg(long, value_name = "NUMBER")]
    pub threads: Option<usize>,
    /// Print the script instead of running it
    #[arg(long)]
    pub print_script: bool,
    /// File for the trace, as JSON lines
    #[arg(long, value_name = "FILE")]
    pub trace: Option<PathBuf>,
    /// File for the clients' history, which `synod check` reads
    #[arg(long, value_name = "FILE")]
    pub history: Option<PathBuf>,
    /// Print the result as JSON
    #[arg(long)]
    pub json: bool,
}

/// Other simulations.
#[derive(Subcommand, Debug)]
pub enum SimCommand {
    /// Run every protocol under every fault
    #[command(after_help = matrix::EXAMPLE)]
    Matrix(matrix::MatrixOptions),
    /// Transfer money between banks with several commit protocols
    #[command(after_help = bank::EXAMPLE)]
    Bank(bank::Bank),
    /// Count messages, bytes, delays and syncs per command of each protocol
    #[command(after_help = costs::EXAMPLE)]
    Costs(costs::CostsOptions),
    /// Measure the time that each protocol needs to replace its leader
    #[command(after_help = failover::EXAMPLE)]
    Failover(failover::Failover),
    /// Find a small history for each consistency level that violates the next stronger one
    #[command(after_help = weak::EXAMPLE)]
    Weak(weak::Weak),
    /// Measure what each consistency level costs in one partition (CAP)
    #[command(after_help = cap::EXAMPLE)]
    Cap(cap::CapOptions),
}

/// Settings of a run.
#[derive(Args, Debug)]
pub struct Run {
    /// Consensus protocol: raft, multi-paxos, zab or viewstamped
    #[arg(long, value_name = "NAME", default_value = "raft", value_parser = protocol)]
    pub protocol: String,
    /// Number of nodes, from 1 to 15 [default: 5, or a random number under all kinds of faults]
    #[arg(long, value_name = "NUMBER",
          value_parser = clap::value_parser!(u64).range(1..=15))]
    pub nodes: Option<u64>,
    /// Seed of all random choices
    #[arg(long, value_name = "NUMBER", default_value_t = 1)]
    pub seed: u64,
    /// Virtual time, such as 60s or 1500ms [default: 60s, or 10s under faults]
    #[arg(long = "for", value_name = "TIME", value_parser = parse_duration)]
    pub span: Option<Duration>,
    /// Inject random faults of all kinds, or of one kind only, as in --swarm=crash-leader
    #[arg(long, value_name = "FAULT", num_args = 0..=1, require_equals = true)]
    pub swarm: Option<Option<Fault>>,
    /// APIs that every run uses, separated by commas: zookeeper, consul, locks, keyspaces, weak, ranges,
    /// adversary or upgrades
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    pub api: Vec<Api>,
    /// Script to run instead of the options above: see docs/reference/scripts.md
    #[arg(long, value_name = "FILE")]
    pub script: Option<PathBuf>,
}

pub fn run(options: &Sim) -> Done {
    match &options.command {
        Some(SimCommand::Matrix(matrix)) => return matrix::run(matrix),
        Some(SimCommand::Bank(bank)) => return bank::run(bank),
        Some(SimCommand::Costs(costs)) => return costs::run(costs),
        Some(SimCommand::Failover(options)) => return failover::run(options),
        Some(SimCommand::Weak(weak)) => return weak::run(weak),
        Some(SimCommand::Cap(cap)) => return cap::run(cap),
        None => {}
    }
    match options.seeds {
        Some(count) => campaign(options, count),
        None => one(options),
    }
}

/// Returns the named protocols, or all if none is named.
pub fn named_or_all(named: &[String]) -> Vec<String> {
    match named {
        [] => PROTOCOLS.iter().map(|name| name.to_string()).collect(),
        some => some.to_vec(),
    }
}

/// Returns the number of threads to use: the given one, or the number of cores.
pub fn threads(given: Option<usize>) -> usize {
    given.unwrap_or_else(|| std::thread::available_parallelism().map_or(1, usize::from))
}

fn span(options: &Run, usual: Duration) -> Span {
    Span(u64::try_from(options.span.unwrap_or(usual).as_nanos()).unwrap_or(u64::MAX))
}

fn campaign_of(options: &Run, seeds: u64) -> Campaign {
    let only = options.swarm.flatten();
    let swarm = Swarm {
        protocol: options.protocol.clone(),
        nodes: nodes(options),
        until: span(options, UNDER_FAULTS),
        only,
    };
    Campaign {
        apis: options.api.clone(),
        draws_nodes: options.nodes.is_none() && only.is_none(),
        ..Campaign::new(swarm, options.seed..options.seed.saturating_add(seeds))
    }
}

fn nodes(options: &Run) -> u8 {
    u8::try_from(options.nodes.unwrap_or(5)).expect("the command line allows no more than the simulator does")
}

/// Returns the script that the options describe.
pub fn script(options: &Run) -> Result<Script, Failure> {
    if let Some(path) = &options.script {
        let text = synod_text_file::read(path)
            .map_err(|e| Failure::Usage(format!("Cannot read {}: {e}.", path.display())))?;
        return text.parse().map_err(|e| Failure::Usage(format!("{}: {e}", path.display())));
    }
    if options.swarm.is_some() {
        return Ok(campaign_of(options, 1).draw(options.seed).script);
    }
    let mut quiet = Script {
        protocol: options.protocol.clone(),
        nodes: nodes(options),
        seed: options.seed,
        until: span(options, ALONE),
        clients: Some(Workload { clients: CLIENTS, every: EVERY, keys: KEYS, mix: Mix::default() }),
        apis: options.api.iter().copied().collect(),
        groups: if options.api.contains(&Api::Ranges) { 3 } else { 1 },
        has_remote_cluster: options.api.contains(&Api::Keyspaces),
        settle: (!options.api.is_empty()).then_some(Span::secs(180)),
        progress: Some(Expected { elections: PROGRESS_ELECTIONS }),
        ..Script::default()
    };
    if options.api.contains(&Api::Recovery) {
        quiet = quiet.for_recovery();
    }
    // A short run may end before the first election.
    if quiet.progress_window().is_some_and(|(_, due)| due > quiet.until) {
        quiet.progress = None;
    }
    // Parsing the text applies the same limits as for a script in a file.
    quiet.to_string().parse().map_err(|e| Failure::Usage(format!("{e}")))
}

fn one(options: &Sim) -> Done {
    let script = script(&options.run)?;
    if options.print_script {
        print!("{script}");
        return Ok(());
    }
    let start = Instant::now();
    let outcome = match &options.trace {
        None => simulate(&script, &mut NoTrace)?,
        Some(path) => {
            let mut trace = Trace::new();
            let outcome = simulate(&script, &mut trace)?;
            save(path, |file| {
                writeln!(file, "{}", trace.header(&outcome))?;
                file.write_all(trace.lines().as_bytes())
            })?;
            outcome
        }
    };
    let took = start.elapsed();
    if let Some(path) = &options.history {
        save(path, |file| outcome.history.write(file).map_err(std::io::Error::other))?;
    }
    if options.json {
        println!(
            "{}",
            json!({"outcome": outcome, "seconds": took.as_secs_f64(), "address": address(&outcome)})
        );
    } else {
        println!("{outcome}");
        let speed = outcome.script.until.0 as f64 / 1e9 / took.as_secs_f64();
        let steps = outcome.counts.steps as f64 / took.as_secs_f64();
        println!(
            "  took       {:.2} s: {speed:.0} times real time, {steps:.0} steps per second",
            took.as_secs_f64()
        );
        println!("  {}", page_line(&address(&outcome)));
    }
    verdict(outcome.passed())
}

/// Lists the available faults, for `--help`.
fn names(offered: &[Fault]) -> String {
    let names: Vec<&str> = Faults::rows(offered).into_iter().map(Faults::name).collect();
    format!("Faults to inject: {}", names.join(", "))
}

fn verdict(passed: bool) -> Done {
    match passed {
        true => Ok(()),
        false => Err(Failure::No("A guarantee was violated.".into())),
    }
}

pub fn simulate(script: &Script, sink: &mut dyn Sink) -> Result<Outcome, Failure> {
    synod_lab::lessons::run(script, sink).map_err(|e| Failure::Usage(e.to_string()))
}

pub fn save(path: &Path, write: impl FnOnce(&mut BufWriter<File>) -> std::io::Result<()>) -> Done {
    let saved = File::create(path).and_then(|file| {
        let mut file = BufWriter::new(file);
        write(&mut file)?;
        file.flush()
    });
    saved.map_err(|e| Failure::Usage(format!("Cannot write {}: {e}.", path.display())))
}

fn campaign(options: &Sim, count: u64) -> Done {
    let campaign = Campaign {
        shard: options.shard,
        threads: threads(options.threads),
        stop_at_first: !options.keep_going,
        ..campaign_of(&options.run, count)
    };
    let bar = Progress::new(count, "seeds");
    let start = Instant::now();
    let report = campaign.run(&|progress| {
        bar.set_length(progress.total);
        bar.set_position(progress.done);
        let rate = progress.steps as f64 / start.elapsed().as_secs_f64() / 1e6;
        let latest =
            progress.last_failed_seed.map_or(String::new(), |seed| format!(" (latest: seed {seed})"));
        bar.set_message(format!(
            "{rate:.2} million steps per second, {} failures{latest}",
            progress.failures
        ));
        true
    });
    drop(bar);
    let report = report.map_err(|e| Failure::Usage(e.to_string()))?;
    let seconds = start.elapsed().as_secs_f64();
    let missing = report.situations.missing(&campaign.situations());
    let unmet = report.pairs.unmet(campaign.swarm.only);
    if options.json {
        println!(
            "{}",
            json!({
                "report": report, "missing": missing, "unmet": unmet,
                "seconds": seconds, "threads": campaign.threads,
            })
        );
    } else {
        print_campaign(&report, &missing, &unmet);
        let runs = report.runs as f64 / seconds;
        let steps = report.counts.steps as f64 / seconds;
        println!(
            "  took       {seconds:.1} s on {} threads: {runs:.1} seeds and {steps:.0} steps per second",
            campaign.threads
        );
        for failure in &report.failures {
            println!("  {}", page_line(&page_address(&failure.script, &failure.hash)));
        }
    }
    match (report.failures.len(), missing.first()) {
        (0, Some(situation)) if options.all_situations => Err(Failure::No(format!(
            "No run reached the situation \"{situation}\". Use more seeds, or adapt the clients or faults."
        ))),
        (0, _) => Ok(()),
        (n, _) => Err(Failure::No(format!("{n} of {} runs violated a guarantee.", report.runs))),
    }
}

fn print_campaign(report: &CampaignReport, missing: &[Situation], unmet: &[Unmet]) {
    let Counts { elections, commits, crashes, faults, operations, steps, .. } = report.counts;
    println!("{} seeds, {:.0} s of virtual time", report.runs, report.virtual_nanos as f64 / 1e9);
    println!(
        "  happened   {faults} faults, {crashes} crashes, {elections} elections, {commits} commits, \
         {operations} operations, {steps} steps"
    );
    print!("{}", report.situations);
    missing.iter().for_each(|situation| println!("  never      {situation}"));
    unmet.iter().for_each(|pairs| println!("  never met  {pairs}"));
    match report.failures.as_slice() {
        [] => println!("  verdict    all guarantees held"),
        failures => failures.iter().for_each(|failure| println!("  {failure}")),
    }
}

/// Returns the line that offers an address of the page. An address contains the whole script, so one with
/// thousands of faults would push the verdict off the screen.
pub fn page_line(address: &str) -> String {
    const SHOWN_BYTES_MAX: usize = 4000;
    match address.len() {
        ..=SHOWN_BYTES_MAX => format!("on the page (`synod lab`)  {address}"),
        len => format!(
            "on the page (`synod lab`)  the address has {} kB: `synod sim` prints it for one run with --json",
            len / 1000
        ),
    }
}

pub fn address(outcome: &Outcome) -> String {
    page_address(&outcome.script.to_string(), &outcome.hash_text())
}

/// Returns the address that opens a run on the laboratory page. `crates/page/lab/web/data/script.js` parses
/// it.
pub fn page_address(script: &str, hash: &str) -> String {
    const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC
        .remove(b' ')
        .remove(b'\n')
        .remove(b'-')
        .remove(b'_')
        .remove(b'.')
        .remove(b':')
        .remove(b',')
        .remove(b'>');
    let packed = utf8_percent_encode(script.trim(), ESCAPED).to_string();
    let packed = packed.replace(' ', "+").replace('\n', "~");
    format!("{PAGE}#sim&v=1&s={packed}&h={hash}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_carries_the_script_readably() {
        let address = page_address("seed 7\nloss 5%\nat 1s cut n1 -> n2\n", "00ff");
        assert_eq!(address, "http://127.0.0.1:8411/#sim&v=1&s=seed+7~loss+5%25~at+1s+cut+n1+->+n2&h=00ff");
    }
}
