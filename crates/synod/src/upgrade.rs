//! `synod upgrade`: the end of a rolling upgrade.

use crate::common::api;
use crate::common::arguments::Cluster;
use crate::common::failure::Done;
use clap::Subcommand;
use http::Method;
use synod_api::monitoring::UpgradeFinalized;

pub const EXAMPLE: &str = "\
Example:
  synod upgrade finalize

First restart each member with the new release, one at a time. You can roll back
in the same way until you finalize. `synod status` shows a pending upgrade.
See docs/how-to/upgrades.md.";

/// Subcommands of `synod upgrade`.
#[derive(Subcommand, Debug)]
pub enum UpgradeCommand {
    /// Switch all groups to the new release's formats. This cannot be undone
    Finalize(Cluster),
}

pub fn run(command: &UpgradeCommand) -> Done {
    let UpgradeCommand::Finalize(cluster) = command;
    let result: UpgradeFinalized = api::call(cluster, Method::POST, "/v1/upgrade/finalize")?;
    let version = result.format_version;
    if cluster.json {
        api::print_json(&result);
    } else if version == result.previous_format_version {
        println!("No upgrade is pending. The cluster uses format version {version}.");
    } else {
        println!("Finalized the upgrade. The cluster uses format version {version}.");
    }
    Ok(())
}
