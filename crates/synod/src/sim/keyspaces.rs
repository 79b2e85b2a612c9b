//! `synod sim keyspaces`: reads beside transactions and sagas, on two clusters under faults.
//! `synod sim groups`: the same options for one cluster of three groups.

use super::{names, verdict};
use clap::Args;
use synod_cli::failure::{Done, Failure};
use synod_sim::bank::Log;
use synod_sim::keyspaces::{self, FAULTS, Outcome, Scenario};
use synod_sim::{Faults, Lines, NoTrace, Sink, Situation, Situations, groups};

pub const EXAMPLE: &str = "\
Examples:
  synod sim keyspaces --seeds 4
  synod sim keyspaces --log zab --faults partition --seed 7 --story";

pub const GROUPS_EXAMPLE: &str = "\
Examples:
  synod sim groups --seeds 4
  synod sim groups --log zab --faults partition --seed 7";

/// A simulated world with these options.
pub struct World {
    name: &'static str,
    play: fn(&Scenario, &mut dyn Sink) -> Outcome,
    /// A campaign of `seeds_min` seeds with all faults must reach these.
    situations: &'static [Situation],
    seeds_min: u64,
}

pub const CLUSTERS: World = World {
    name: "keyspaces",
    play: keyspaces::run,
    situations: keyspaces::SITUATIONS,
    seeds_min: keyspaces::CAMPAIGN_SEEDS_MIN,
};

pub const GROUPS: World = World {
    name: "groups",
    play: groups::run,
    situations: groups::SITUATIONS,
    seeds_min: groups::CAMPAIGN_SEEDS_MIN,
};

/// Options of `synod sim keyspaces` and `synod sim groups`.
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

/// Lets `--faults` accept the further faults of `synod sim groups`.
pub fn faults_of_groups(option: clap::Arg) -> clap::Arg {
    option.help(names(&groups::FAULTS)).value_parser(|text: &str| Faults::parse(text, &groups::FAULTS))
}

pub fn run(world @ World { play, .. }: &World, options: &Keyspaces) -> Done {
    if let Some(count) = options.seeds {
        return campaign(world, options, count);
    }
    let scenario = scenario(options, options.seed);
    let mut lines = Lines::default();
    let outcome = if options.story { play(&scenario, &mut lines) } else { play(&scenario, &mut NoTrace) };
    println!("{}{outcome}", lines.0);
    verdict(outcome.violations.is_empty())
}

fn scenario(options: &Keyspaces, seed: u64) -> Scenario {
    let usual = Scenario::new(seed);
    Scenario { log: options.log.unwrap_or(usual.log), faults: options.faults, ..usual }
}

/// Runs seeds up to the first violation.
fn campaign(world: &World, options: &Keyspaces, count: u64) -> Done {
    let mut reads = 0;
    let mut commits = 0;
    let mut situations = Situations::default();
    for seed in options.seed..options.seed.saturating_add(count) {
        let outcome = (world.play)(&scenario(options, seed), &mut NoTrace);
        if !outcome.violations.is_empty() {
            println!("{outcome}");
            return verdict(false);
        }
        reads += outcome.reads;
        commits += outcome.commits;
        situations.add(&outcome.situations);
    }
    println!("{}, faults: {}, {count} seeds", world.name, options.faults);
    print!("  requests   {reads} reads, {commits} commits\n{situations}");
    let must_reach_all = options.faults == Faults::All && count >= world.seeds_min;
    let missing = situations.missing(if must_reach_all { world.situations } else { &[] });
    if let Some(situation) = missing.first() {
        let why = format!("No run has reached the situation `{situation}`. Use more seeds.");
        return Err(Failure::No(why));
    }
    println!("  verdict    all guarantees held");
    Ok(())
}
