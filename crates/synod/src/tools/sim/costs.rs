//! `synod sim costs`: messages, delays and syncs per command of each protocol, without faults.

use super::named_or_all;
use crate::common::arguments::protocol;
use crate::common::failure::{Done, Failure};
use crate::common::progress::Progress;
use crate::table;
use clap::Args;
use serde_json::json;
use synod_sim::costs::{COMMANDS_MAX, Cost, Costs, VALUE_BYTES, costs};

pub const EXAMPLE: &str = "\
Examples:
  # The tables of docs/reference/measurements.md
  synod sim costs
  synod sim costs --protocol raft,zab --nodes 7 --json";

/// Options of `synod sim costs`.
#[derive(Args, Debug)]
pub struct CostsOptions {
    /// Protocols to measure [default: all]
    #[arg(long, value_name = "NAME", value_delimiter = ',', value_parser = protocol)]
    pub protocol: Vec<String>,
    /// Numbers of nodes, from 1 to 15, one table each
    #[arg(long, value_name = "NUMBER", value_delimiter = ',', default_value = "3,5",
          value_parser = clap::value_parser!(u8).range(1..=15))]
    pub nodes: Vec<u8>,
    /// Number of commands, from 1 to 5000
    #[arg(long, value_name = "NUMBER", default_value_t = 2000,
          value_parser = clap::value_parser!(u32).range(1..=i64::from(COMMANDS_MAX)))]
    pub commands: u32,
    /// Print the result as JSON
    #[arg(long)]
    pub json: bool,
}

pub fn run(options: &CostsOptions) -> Done {
    let protocols = named_or_all(&options.protocol);
    if !options.json {
        println!("without faults, for each of {} commands with {VALUE_BYTES} bytes:", options.commands);
    }

    let mut rows = Vec::new();
    for &nodes in &options.nodes {
        let measurements = protocols.iter().map(|protocol| {
            costs(protocol, nodes, options.commands).map_err(|e| Failure::Usage(e.to_string()))
        });
        if options.json {
            rows.extend(measurements.collect::<Result<Vec<_>, _>>()?);
        } else {
            print_table(nodes, measurements)?;
        }
    }

    if options.json {
        println!("{}", json!({"commands": options.commands, "value-bytes": VALUE_BYTES, "costs": rows}));
    }
    Ok(())
}

fn print_table(nodes: u8, measurements: impl Iterator<Item = Result<Costs, Failure>>) -> Done {
    let progress = Progress::spinner();
    let mut rows = vec![
        row![format!("{nodes} members"), "", "one at a time", "many outstanding"],
        row!["", "delays, syncs in seq.", "messages, bytes, syncs", "messages, bytes, syncs"],
    ];
    let mut details = Vec::new();
    for measured in measurements {
        let Costs { protocol, delays, syncs_in_sequence, alone, together, .. } = measured?;
        rows.push(row![
            protocol,
            format!("{delays}, {syncs_in_sequence}"),
            counts(&alone),
            counts(&together)
        ]);
        let kinds = Vec::from_iter(alone.kinds.iter().map(|(name, each)| format!("{} {name}", short(*each))));
        details.push(row![protocol, kinds.join(", ")]);
    }
    drop(progress);
    print!("\n{}of which, one at a time\n{}", table::format(rows), table::format(details));
    Ok(())
}

fn counts(cost: &Cost) -> String {
    format!("{}, {:.0}, {}", short(cost.messages), cost.bytes, short(cost.syncs))
}

/// Formats a number with up to two decimals.
fn short(figure: f64) -> String {
    let text = format!("{figure:.2}");
    text.trim_end_matches('0').trim_end_matches('.').to_owned()
}

#[cfg(test)]
mod tests {
    #[test]
    fn figures_are_short() {
        assert_eq!([6.0, 0.25, 0.1, 10.0, 0.004].map(super::short), ["6", "0.25", "0.1", "10", "0"]);
    }
}
