//! `synod group`: adds, lists and removes the groups of a cluster.

mod recovery;

use crate::common::api::{self, print_json};
use crate::common::arguments::Cluster;
use crate::common::failure::{Done, Failure};
use crate::common::http::{endpoint, is_secure};
use crate::common::progress::Progress;
use crate::common::runtime::block_on;
use crate::table;
use clap::{Args, Subcommand};
use http::Method;
use serde::Serialize;
use std::path::PathBuf;
use std::time::Duration;
use synod_api::groups::{AddGroup, Group, GroupAdded, GroupState, Layout, Move, SetBalancer};
use synod_api::to_json;
use synod_server::{GroupSecret, parse_duration};

pub const EXAMPLE: &str = "\
Examples:
  synod group list
  synod group recovery

One group holds gigabytes, so most clusters need no other. Several groups are
experimental, because scaling across machines has never been measured. Try them
with `synod demo --groups 3`, and see docs/how-to/groups.md.";

/// Interval at which a command asks for the progress of moves.
const POLL: Duration = Duration::from_millis(100);

/// Subcommands of `synod group`.
#[derive(Subcommand, Debug)]
pub enum GroupCommand {
    /// Add a group whose members were started with --group-secret-file. It is safe to retry
    Add(GroupAdd),
    /// List the groups, with their sizes and loads
    List(Cluster),
    /// Remove a group after moving its ranges to the other groups
    Remove(GroupRemove),
    /// Cancel the removal of a group
    Keep(GroupRemove),
    /// Turn automatic splitting and moving of ranges on or off
    Balance(GroupBalance),
    /// Show the recovery progress and possible data loss of the group at --endpoints
    Recovery(Cluster),
    /// Resolve a transaction whose outcome was lost in a recovery
    Resolve(recovery::GroupResolve),
}

/// Options of `synod group add`.
#[derive(Args, Debug)]
pub struct GroupAdd {
    /// Client addresses of the new members, separated by commas
    #[arg(value_name = "HOST:PORT", value_delimiter = ',', required = true)]
    pub members: Vec<String>,
    /// Copy of the new members' --group-secret-file. Required unless the group was added before
    #[arg(long, value_name = "FILE")]
    pub secret_file: Option<PathBuf>,
    /// Maximum difference between any member's clock and true time. Each write takes at least twice this
    /// long. Required when you add the second group
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    pub clock_error_max: Option<Duration>,
    #[command(flatten)]
    pub cluster: Cluster,
}

/// Options of `synod group remove` and `keep`.
#[derive(Args, Debug)]
pub struct GroupRemove {
    /// Number of the group
    pub group: u64,
    #[command(flatten)]
    pub cluster: Cluster,
}

/// Options of `synod group balance`.
#[derive(Args, Debug)]
pub struct GroupBalance {
    /// New state of the balancer
    #[arg(value_parser = ["on", "off"])]
    pub state: String,
    #[command(flatten)]
    pub cluster: Cluster,
}

pub fn run(command: &GroupCommand) -> Done {
    match command {
        GroupCommand::Add(options) => add(options),
        GroupCommand::List(cluster) => {
            let layout: Layout = api::call(cluster, Method::GET, "/v1/groups")?;
            report(cluster, &layout, &table(&layout))
        }
        GroupCommand::Recovery(cluster) => recovery::show(cluster),
        GroupCommand::Resolve(options) => recovery::resolve(options),
        GroupCommand::Remove(options) => remove(options),
        GroupCommand::Keep(GroupRemove { group, cluster }) => {
            let layout: Layout = api::call(cluster, Method::POST, &format!("/v1/groups/{group}/keep"))?;
            report(cluster, &layout, &format!("Kept group {group}. It accepts ranges again."))
        }
        GroupCommand::Balance(GroupBalance { state, cluster }) => {
            let layout: Layout =
                api::send(cluster, Method::PUT, "/v1/balancer", &SetBalancer { on: state == "on" })?;
            report(cluster, &layout, &format!("Turned the balancer {state}."))
        }
    }
}

/// Shows the progress until `pending` has no message for the layout. Returns that layout.
pub fn follow(
    cluster: &Cluster,
    mut layout: Layout,
    pending: impl Fn(&Layout) -> Option<String>,
) -> Result<Layout, Failure> {
    let progress = Progress::spinner();
    let client = api::client(cluster)?;
    let request = api::request(Method::GET, "/v1/groups", &());
    block_on(async {
        while let Some(message) = pending(&layout) {
            let problem = |group: &Group| Some(format!(" (group {}: {})", group.id, group.problem?));
            progress.set_message(message + &layout.groups.iter().filter_map(problem).collect::<String>());
            tokio::time::sleep(POLL).await;
            let lost =
                |error| Failure::from(error).with("The cluster continues by itself: see `synod group list`.");
            layout = client.call(&request).await.map_err(lost)?;
        }
        Ok(layout)
    })
}

/// Describes a move.
pub fn moving(Move { span, from, to, copied_bytes, waits_for }: &Move) -> String {
    let start = to_json(&span.start);
    let copied = size(Some(*copied_bytes));
    let delay = waits_for.as_ref().map(|what| format!(". The move waits for {what}")).unwrap_or_default();
    format!("moving {} {start} from group {from} to group {to}: {copied} copied{delay}", span.keyspace)
}

pub fn report(cluster: &Cluster, answer: &impl Serialize, text: &str) -> Done {
    match cluster.json {
        true => print_json(answer),
        false => println!("{text}"),
    }
    Ok(())
}

/// Formats the requests per second of a group or a range.
pub fn load(rate: Option<u64>) -> String {
    rate.map_or("-".to_owned(), |rate| format!("{rate}/s"))
}

/// Formats the size of a group or a range.
pub fn size(bytes: Option<u64>) -> String {
    match bytes {
        None => "-".to_owned(),
        Some(bytes @ ..100_000) => format!("{bytes} B"),
        Some(bytes) => format!("{:.1} MiB", bytes as f64 / f64::from(1 << 20)),
    }
}

fn add(GroupAdd { members, secret_file, clock_error_max, cluster }: &GroupAdd) -> Done {
    let secret = secret_file.as_deref().map(synod_server::read_group_secret).transpose();
    let secret = secret.map_err(|why| Failure::Usage(format!("--secret-file: {why}.")))?;
    let secret = secret.as_ref().map(GroupSecret::reveal);
    let url = |address: String| if is_secure(&address) { address } else { format!("http://{address}") };
    let members: Vec<String> = members.iter().map(|member| url(endpoint(member))).collect();
    let error = clock_error_max.map(|error| u64::try_from(error.as_micros()).unwrap_or(u64::MAX));
    let form = AddGroup { members, clock_error_max_us: error, secret: secret.map(str::to_owned) };
    let request = api::request(Method::POST, "/v1/groups", &form);
    let answer: GroupAdded = block_on(api::call_once(&api::client(cluster)?, request))?;
    report(cluster, &answer, &format!("Added group {}. `synod group list` shows its ranges.", answer.group))
}

fn remove(GroupRemove { group, cluster }: &GroupRemove) -> Done {
    let find = |layout: &Layout| layout.groups.iter().find(|it| it.id == *group).cloned();
    let begun = api::call(cluster, Method::DELETE, &format!("/v1/groups/{group}"))?;
    let layout = follow(cluster, begun, |layout| {
        let it = find(layout).filter(|it| it.state == GroupState::Draining)?;
        Some(format!(
            "{} ranges left. {}",
            it.ranges,
            obstacle(&it).or(layout.moving.as_ref().map(moving)).unwrap_or_default()
        ))
    })?;
    if find(&layout).is_some() {
        return Err(Failure::No(format!("The removal was cancelled. Keep group {group} running.")));
    }
    report(cluster, &layout, &format!("Removed group {group}. Stop its members and delete their data."))
}

fn obstacle(group: &Group) -> Option<String> {
    Some(format!("the removal of group {} waits for {}", group.id, group.waits_for.as_ref()?))
}

fn table(layout: &Layout) -> String {
    let mut rows = vec![row!["group", "state", "ranges", "size", "load", "endpoints"]];
    for group in &layout.groups {
        let Group { id, ranges, endpoints, .. } = group;
        let state = group.problem.map_or(group.state.name(), |problem| problem.name());
        rows.push(row![id, state, ranges, size(group.bytes), load(group.load), endpoints.join(",")]);
    }
    let mut lines = vec![table::format_with_numbers(rows, 2..5).trim_end().to_owned()];
    let error = layout.clock_error_max_us;
    let balancer = if layout.balancer == Some(true) { "on" } else { "off" };
    lines.extend(
        error.map(|us| format!("clock-error-max {:?}, balancer {balancer}", Duration::from_micros(us))),
    );
    lines.extend(layout.moving.as_ref().map(moving));
    lines.extend(layout.groups.iter().filter_map(obstacle));
    lines.join("\n")
}
