//! `synod sim cap`: four consistency levels during one partition.

use super::verdict;
use crate::common::failure::{Done, Failure};
use crate::table;
use clap::Args;
use std::time::Duration;
use synod_server::parse_duration;
use synod_sim::weak::{Cap, CapScenario, Level, MEMBERS_MAX, Side, cap};

pub const EXAMPLE: &str = "\
Examples:
  synod sim cap
  synod sim cap --partition 20s --delay 50ms --json";

/// Options of `synod sim cap`.
#[derive(Args, Debug)]
pub struct CapOptions {
    /// Number of nodes, from 3 to 9; one of them is cut off
    #[arg(long, value_name = "NUMBER", default_value_t = 3,
          value_parser = clap::value_parser!(u64).range(3..=MEMBERS_MAX))]
    pub nodes: u64,
    /// Seed of all random choices
    #[arg(long, value_name = "NUMBER", default_value_t = 1)]
    pub seed: u64,
    /// Duration of the load before the partition
    #[arg(long, value_name = "TIME", default_value = "5s", value_parser = parse_duration)]
    pub calm: Duration,
    /// Duration of the partition
    #[arg(long, value_name = "TIME", default_value = "5s", value_parser = parse_duration)]
    pub partition: Duration,
    /// Latency of each message
    #[arg(long, value_name = "TIME", default_value = "10ms", value_parser = parse_duration)]
    pub delay: Duration,
    /// Print the result as JSON
    #[arg(long)]
    pub json: bool,
}

pub fn run(options: &CapOptions) -> Done {
    let what = CapScenario {
        members: options.nodes,
        seed: options.seed,
        calm: options.calm,
        partition: options.partition,
        delay: options.delay,
        ..CapScenario::default()
    };
    let all: Vec<Cap> = Level::ALL.into_iter().map(|level| cap(level, &what)).collect();
    match options.json {
        true => {
            let text = serde_json::to_string(&all).map_err(|e| Failure::No(e.to_string()))?;
            println!("{text}");
        }
        false => table(&all, &what),
    }
    verdict(all.iter().all(|cap| cap.violations.is_empty()))
}

fn table(all: &[Cap], what: &CapScenario) {
    println!(
        "{} nodes, messages take {:?}, syncs {:?}; after {:?} one node is cut off for {:?}; seed {}",
        what.members, what.delay, what.sync, what.calm, what.partition, what.seed
    );
    let timing = what.timing();
    println!(
        "the replicated log: heartbeats every {:?}, election timeout {:?}",
        timing.heartbeat, timing.election
    );
    let mut rows = vec![row![
        "level", "sessions", "asked", "refused", "reads", "stale", "put p50", "put p99", "get p50", "get p99"
    ]];
    for cap in all {
        for (who, side) in [("calm", &cap.calm), ("minority", &cap.minority), ("majority", &cap.majority)] {
            let Side { asked, refused, reads, stale, put_ms_p50, put_ms_p99, get_ms_p50, get_ms_p99 } = side;
            let mut row = row![cap.level, who, asked, refused, reads, stale];
            row.extend([put_ms_p50, put_ms_p99, get_ms_p50, get_ms_p99].map(|ms| format!("{ms:.1}")));
            rows.push(row);
        }
    }
    println!("{}", table::format_with_numbers(rows, 2..10));

    let mut rows = Vec::new();
    for cap in all {
        let convergence =
            cap.convergence_ms.map_or("never".into(), |ms| format!("{ms:.0} ms after the partition"));
        let messages = cap.messages_per_request;
        rows.push(row![
            cap.level,
            format!("converged {convergence}; {messages:.1} messages for each answered request")
        ]);
        rows.extend(cap.violations.iter().map(|violation| row!["", format!("VIOLATED: {violation}")]));
    }
    print!("{}", table::format(rows));
}
