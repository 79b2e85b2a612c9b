//! `synod sim failover`: time without a leader after each protocol loses its leader.

use super::{named_or_all, page_address, simulate, threads};
use crate::common::arguments::protocol;
use crate::common::failure::{Done, Failure};
use crate::common::progress::Progress;
use crate::table;
use clap::Args;
use serde_json::{Value, json};
use synod_sim::NoTrace;
use synod_sim::failover::{Failovers, Loss, failovers, script};

pub const EXAMPLE: &str = "\
Examples:
  # The table of docs/reference/measurements.md
  synod sim failover
  synod sim failover --protocol raft --nodes 3 --seeds 100";

/// Percentiles to report.
const PERCENTILES: [(usize, &str); 5] = [(0, "min"), (50, "median"), (90, "p90"), (99, "p99"), (100, "max")];

/// Options of `synod sim failover`.
#[derive(Args, Debug)]
pub struct Failover {
    /// Protocols to measure [default: all]
    #[arg(long, value_name = "NAME", value_delimiter = ',', value_parser = protocol)]
    pub protocol: Vec<String>,
    /// Number of nodes, from 3 to 15
    #[arg(long, value_name = "NUMBER", default_value_t = 5,
          value_parser = clap::value_parser!(u64).range(3..=15))]
    pub nodes: u64,
    /// Number of runs, with the seeds from --seed on
    #[arg(long, value_name = "NUMBER", default_value_t = 1000,
          value_parser = clap::value_parser!(u64).range(1..))]
    pub seeds: u64,
    /// First seed
    #[arg(long, value_name = "NUMBER", default_value_t = 0)]
    pub seed: u64,
    /// Number of threads [default: the number of cores]
    #[arg(long, value_name = "NUMBER")]
    pub threads: Option<usize>,
    /// Print the result as JSON
    #[arg(long)]
    pub json: bool,
}

/// Results of one protocol and one kind of leader loss.
struct Row {
    protocol: String,
    loss: Loss,
    found: Failovers,
    /// Election timeout in nanoseconds.
    election: u64,
    /// Address of the slowest run on the laboratory page.
    slowest: Option<String>,
}

pub fn run(options: &Failover) -> Done {
    let protocols = named_or_all(&options.protocol);
    let bar = Progress::new(options.seeds * (protocols.len() * Loss::ALL.len()) as u64, "runs");
    let mut rows = Vec::new();
    for loss in Loss::ALL {
        for protocol in &protocols {
            rows.push(measure(options, protocol, loss, &bar)?);
        }
    }
    drop(bar);
    if options.json {
        let rows: Vec<Value> = rows.iter().map(Row::json).collect();
        println!(
            "{}",
            json!({"nodes": options.nodes, "seeds": options.seeds, "first-seed": options.seed, "failovers": rows})
        );
    } else {
        print(options, &rows);
    }
    match rows.iter().map(|row| row.found.failed.len()).sum() {
        0 => Ok(()),
        failed => Err(Failure::No(format!("{failed} runs violated a guarantee, or elected no new leader."))),
    }
}

fn measure(options: &Failover, protocol: &str, loss: Loss, bar: &Progress) -> Result<Row, Failure> {
    let nodes = u8::try_from(options.nodes).expect("the command line allows no more than the simulator does");
    let seeds = options.seed..options.seed.saturating_add(options.seeds);
    let found = failovers(protocol, nodes, loss, seeds, threads(options.threads), &|| bar.inc(1));
    let found = found.map_err(|e| Failure::Usage(e.to_string()))?;
    let address = |seed: u64| {
        let outcome = simulate(&script(protocol, nodes, loss, seed), &mut NoTrace)?;
        Ok::<_, Failure>(page_address(&outcome.script.to_string(), &outcome.hash_text()))
    };
    let slowest = found.times.last().map(|(_, seed)| address(*seed)).transpose()?;
    let election = script(protocol, nodes, loss, options.seed).election.0;
    Ok(Row { protocol: protocol.into(), loss, found, election, slowest })
}

impl Row {
    /// Returns a percentile of the failover times, in milliseconds and in election timeouts.
    fn percentile(&self, percent: usize) -> Option<(f64, f64)> {
        let took = self.found.percentile(percent)? as f64;
        Some((took / 1e6, took / self.election as f64))
    }

    fn json(&self) -> Value {
        let in_ms: serde_json::Map<String, Value> = PERCENTILES
            .iter()
            .map(|(percent, name)| ((*name).into(), json!(self.percentile(*percent).map(|(ms, _)| ms))))
            .collect();
        json!({
            "protocol": self.protocol, "loss": self.loss, "runs": self.found.times.len(), "failed": self.found.failed,
            "election-ms": self.election as f64 / 1e6, "ms": in_ms, "slowest": self.slowest,
        })
    }
}

fn print(options: &Failover, rows: &[Row]) {
    let Some(election) = rows.first().map(|row| row.election / 1_000_000) else { return };
    println!(
        "{} nodes, {} seeds; time from the loss of the leader to the next one, in ms and in election \
         timeouts of {election} ms",
        options.nodes, options.seeds
    );
    let mut times = vec![row!["", ""]];
    times[0].extend(PERCENTILES.iter().map(|(_, name)| name.to_string()));
    let mut slowest = Vec::new();
    for row in rows {
        let time = |(percent, _)| {
            row.percentile(percent).map_or("–".into(), |(ms, timeouts)| format!("{ms:.0}, {timeouts:.2}"))
        };
        times.push(row![row.loss, row.protocol].into_iter().chain(PERCENTILES.map(time)).collect());
        slowest.push(row![row.loss, row.protocol, row.slowest.as_deref().unwrap_or("–")]);
        if !row.found.failed.is_empty() {
            slowest.push(row!["", "", format!("failed seeds: {:?}", row.found.failed)]);
        }
    }
    print!(
        "{}the slowest of each on the page (`synod lab`)\n{}",
        table::format(times),
        table::format(slowest)
    );
}
