//! `synod range`: lists, splits, merges and moves the ranges of linearizable keyspaces.

use crate::common::api;
use crate::common::arguments::Cluster;
use crate::common::failure::{Done, Failure};
use crate::group::{follow, load, moving, report, size};
use crate::table;
use clap::{Args, Subcommand};
use http::Method;
use synod_api::groups::{ChangeRange, Layout, RangeAction, Span};
use synod_api::to_json;

pub const EXAMPLE: &str = "\
Examples:
  synod range list

The other commands need several groups. docs/how-to/groups.md has examples.";

/// Subcommands of `synod range`.
#[derive(Subcommand, Debug)]
pub enum RangeCommand {
    /// List the ranges, with their groups, sizes and loads
    List(Cluster),
    /// Split a range at a key
    Split(RangeKey),
    /// Merge the range that starts at a key into the previous one, which must be in the same group
    Merge(RangeKey),
    /// Move the range that contains a key to another group, and wait until it has moved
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
    /// Key that selects the range. It does not have to exist
    pub key: String,
    #[command(flatten)]
    pub cluster: Cluster,
}

pub fn run(command: &RangeCommand) -> Done {
    let (range, layout, done) = match command {
        RangeCommand::List(cluster) => {
            let layout: Layout = api::call(cluster, Method::GET, "/v1/groups")?;
            return report(cluster, &layout, &table(&layout));
        }
        RangeCommand::Split(range) => (range, change(range, RangeAction::Split, None)?, "Split the range"),
        RangeCommand::Merge(range) => (range, change(range, RangeAction::Merge, None)?, "Merged the ranges"),
        RangeCommand::Move { to, range } => (range, move_range(range, *to)?, "Moved the range"),
    };
    let RangeKey { keyspace, key, cluster } = range;
    report(cluster, &layout, &format!("{done} of {keyspace} at {key:?}.\n{}", table(&layout)))
}

fn change(
    RangeKey { keyspace, key, cluster }: &RangeKey,
    action: RangeAction,
    to: Option<u64>,
) -> Result<Layout, Failure> {
    let form = ChangeRange { action, keyspace: keyspace.clone(), key: key.clone(), to };
    Ok(api::send(cluster, Method::POST, "/v1/ranges", &form)?)
}

fn move_range(range: &RangeKey, to: u64) -> Result<Layout, Failure> {
    let has_key = |span: &Span| span.contains(&range.keyspace, &range.key);
    let pending =
        |layout: &Layout| layout.moving.as_ref().filter(|it| has_key(&it.span) && it.to == to).map(moving);
    let layout = follow(&range.cluster, change(range, RangeAction::Move, Some(to))?, pending)?;
    let why = "The move was undone. See `synod group list` for a group that is down or full, and `synod txn \
               list` at the source for a transaction in doubt.";
    match layout.ranges.iter().any(|it| has_key(&it.span) && it.group == to) {
        true => Ok(layout),
        false => Err(Failure::No(why.into())),
    }
}

fn table(layout: &Layout) -> String {
    let mut rows = vec![row!["keyspace", "from", "before", "group", "size", "load"]];
    for range in &layout.ranges {
        let Span { keyspace, start, end } = &range.span;
        let start = to_json(start).to_string();
        let end = end.as_ref().map_or("-".to_owned(), |end| to_json(end).to_string());
        rows.push(row![keyspace, start, end, range.group, size(range.bytes), load(range.load)]);
    }
    let mut lines = vec![table::format_with_numbers(rows, 3..6).trim_end().to_owned()];
    lines.extend(layout.moving.as_ref().map(moving));
    lines.join("\n")
}
