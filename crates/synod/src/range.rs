//! `synod range`: lists, splits, merges and moves the ranges of linearizable keyspaces.

use crate::group::{follow, items, moving, report, usage};
use clap::{Args, Subcommand};
use http::Method;
use serde_json::{Value, json};
use synod_cli::api;
use synod_cli::arguments::Cluster;
use synod_cli::failure::{Done, Failure};

pub const EXAMPLE: &str = "\
Examples:
  synod range list

The other commands need several groups. docs/groups.md has an example of each.";

/// Subcommands of `synod range`.
#[derive(Subcommand, Debug)]
pub enum RangeCommand {
    /// List the ranges, with their groups, sizes and loads
    List(Cluster),
    /// Let a range begin at a key
    Split(RangeKey),
    /// Join the range that begins at a key with the one before it, in the same group
    Merge(RangeKey),
    /// Move the range that contains a key to another group, and wait for that
    Move {
        /// Number of the target group
        #[arg(long, value_name = "GROUP")]
        to: u64,
        #[command(flatten)]
        range: RangeKey,
    },
}

/// A key that selects a range.
#[derive(Args, Debug)]
pub struct RangeKey {
    /// Name of a linearizable keyspace
    pub keyspace: String,
    /// The key; it need not exist
    pub key: String,
    #[command(flatten)]
    pub cluster: Cluster,
}

pub fn run(command: &RangeCommand) -> Done {
    let (cluster, layout) = match command {
        RangeCommand::List(cluster) => (cluster, api::call(cluster, Method::GET, "/v1/groups", None)?),
        RangeCommand::Split(range) => (&range.cluster, change(range, "split", None)?),
        RangeCommand::Merge(range) => (&range.cluster, change(range, "merge", None)?),
        RangeCommand::Move { to, range } => (&range.cluster, move_range(range, *to)?),
    };
    report(cluster, &layout, &table(&layout))
}

fn change(
    RangeKey { keyspace, key, cluster }: &RangeKey,
    action: &str,
    to: Option<u64>,
) -> Result<Value, Failure> {
    let form = json!({"action": action, "keyspace": keyspace, "key": key, "to": to});
    Ok(api::call(cluster, Method::POST, "/v1/ranges", Some(&form))?)
}

fn move_range(range: &RangeKey, to: u64) -> Result<Value, Failure> {
    let has_key = |it: &Value| {
        it["keyspace"] == range.keyspace
            && it["start"].as_str() <= Some(&range.key)
            && it["end"].as_str().is_none_or(|end| range.key.as_str() < end)
    };
    let pending = |layout: &Value| {
        moving(layout).filter(|_| has_key(&layout["moving"]) && layout["moving"]["to"] == to)
    };
    let layout = follow(&range.cluster, change(range, "move", Some(to))?, pending)?;
    let why = "The move was undone. See `synod group list` for a group that is down or full, and `synod txn \
               list` at the source for a transaction in doubt.";
    match items(&layout, "ranges").iter().any(|it| has_key(it) && it["group"] == to) {
        true => Ok(layout),
        false => Err(Failure::No(why.into())),
    }
}

fn table(layout: &Value) -> String {
    let mut lines =
        vec![format!("{:<20} {:<16} {:<16} group       size     load", "keyspace", "from", "before")];
    for range in items(layout, "ranges") {
        let [start, end, group] =
            ["start", "end", "group"].map(|field| range.get(field).map_or("-".to_owned(), Value::to_string));
        let keyspace = range["keyspace"].as_str().unwrap_or("?");
        lines.push(format!("{keyspace:<20} {start:<16} {end:<16} {group:>5} {}", usage(range)));
    }
    lines.extend(moving(layout));
    lines.join("\n")
}
