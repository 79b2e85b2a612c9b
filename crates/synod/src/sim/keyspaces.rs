//! `synod sim keyspaces`: reads beside transactions and sagas, on two clusters under faults.

use super::{names, verdict};
use clap::Args;
use synod_client::failure::{Done, Failure};
use synod_sim::bank::Log;
use synod_sim::keyspaces::{CAMPAIGN_SEEDS_MIN, FAULTS, SITUATIONS, Scenario, run as play};
use synod_sim::{Faults, Lines, NoTrace, Situations};

pub const EXAMPLE: &str = "\
Examples:
  synod sim keyspaces --seeds 4
  synod sim keyspaces --log zab --faults partition --seed 7 --story";

/// Options of `synod sim keyspaces`.
#[derive(Args, Debug)]
pub struct Keyspaces {
    /// Replicated log: raft, multi-paxos, zab or viewstamped [default: another one for each seed]
    #[arg(long, value_name = "NAME")]
    pub log: Option<Log>,
    /// Seed of all random choices
    #[arg(long, value_name = "NUMBER", default_value_t = 1)]
    pub seed: u64,
    /// Number of runs, with the seeds from --seed on
    #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(u64).range(1..))]
    pub seeds: Option<u64>,
    #[arg(long, value_name = "NAME", default_value = "all", help = names(&FAULTS),
          value_parser = |text: &str| Faults::parse(text, &FAULTS))]
    pub faults: Faults,
    /// Print every message, fault and request
    #[arg(long, conflicts_with = "seeds")]
    pub story: bool,
}

pub fn run(options: &Keyspaces) -> Done {
    if let Some(count) = options.seeds {
        return campaign(options, count);
    }
    let (scenario, mut lines) = (scenario(options, options.seed), Lines::default());
    let outcome = if options.story { play(&scenario, &mut lines) } else { play(&scenario, &mut NoTrace) };
    println!("{}{outcome}", lines.0);
    verdict(outcome.violations.is_empty())
}

fn scenario(options: &Keyspaces, seed: u64) -> Scenario {
    let usual = Scenario::new(seed);
    Scenario { log: options.log.unwrap_or(usual.log), faults: options.faults, ..usual }
}

/// Runs seeds up to the first violation.
fn campaign(options: &Keyspaces, count: u64) -> Done {
    let (mut reads, mut commits, mut situations) = (0, 0, Situations::default());
    for seed in options.seed..options.seed.saturating_add(count) {
        let outcome = play(&scenario(options, seed), &mut NoTrace);
        if !outcome.violations.is_empty() {
            println!("{outcome}");
            return verdict(false);
        }
        reads += outcome.reads;
        commits += outcome.commits;
        situations.add(&outcome.situations);
    }
    println!("keyspaces, faults: {}, {count} seeds", options.faults);
    print!("  requests   {reads} reads, {commits} commits\n{situations}");
    let must_reach_all = options.faults == Faults::All && count >= CAMPAIGN_SEEDS_MIN;
    let missing = situations.missing(if must_reach_all { SITUATIONS } else { &[] });
    if let Some(situation) = missing.first() {
        let why = format!("No run has reached the situation `{situation}`. Use more seeds.");
        return Err(Failure::No(why));
    }
    println!("  verdict    all guarantees held");
    Ok(())
}
