//! `synod sim weak`: histories that separate the consistency levels.

use crate::common::failure::{Done, Failure};
use crate::table;
use clap::Args;
use synod_sim::weak::{Level, separate};

pub const EXAMPLE: &str = "\
Examples:
  synod sim weak
  synod sim weak --seed 7";

/// Options of `synod sim weak`.
#[derive(Args, Debug)]
pub struct Weak {
    /// First seed
    #[arg(long, value_name = "NUMBER", default_value_t = 1)]
    pub seed: u64,
    /// Maximum number of runs for each level
    #[arg(long, value_name = "NUMBER", default_value_t = 1_000)]
    pub seeds: u64,
}

pub fn run(options: &Weak) -> Done {
    let seeds = options.seed..options.seed.saturating_add(options.seeds);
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
        let rows = found.history.operations.iter().map(|it| row!["  ", it.client, it.call]);
        print!("{}", table::format(rows));
    }
    Ok(())
}
