//! `synod group`: adds, lists and removes the groups of a cluster.

use clap::{Args, Subcommand};
use http::Method;
use serde_json::{Value, json};
use std::path::PathBuf;
use std::time::Duration;
use synod_cli::api::{self, Session};
use synod_cli::arguments::Cluster;
use synod_cli::failure::{Done, Failure};
use synod_cli::http::{endpoint, is_secure};
use synod_cli::progress::Progress;
use synod_cli::runtime::block_on;
use synod_server::{GroupSecret, parse_duration};

pub const EXAMPLE: &str = "\
Examples:
  synod group list

`synod demo --groups 3` starts a cluster with three groups. Adding and removing
groups, clocks, and the limits: docs/groups.md.";

/// Interval at which a command asks for the progress of moves.
const POLL: Duration = Duration::from_millis(100);

/// Subcommands of `synod group`.
#[derive(Subcommand, Debug)]
pub enum GroupCommand {
    /// Add members that run with --group-secret-file as a group; can be repeated
    Add(GroupAdd),
    /// List the groups, with their sizes and loads
    List(Cluster),
    /// Move all ranges of a group to the others, and then remove it
    Remove(GroupRemove),
    /// Cancel the removal of a group
    Keep(GroupRemove),
    /// Turn the automatic splits and moves on or off
    Balance(GroupBalance),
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
    /// Most that any member's clock differs from true time. Each request takes at least twice this time.
    /// Required for the second group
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
            let layout = api::call(cluster, Method::GET, "/v1/groups", None)?;
            report(cluster, &layout, &table(&layout))
        }
        GroupCommand::Remove(options) => remove(options),
        GroupCommand::Keep(GroupRemove { group, cluster }) => {
            let layout = api::call(cluster, Method::POST, &format!("/v1/groups/{group}/keep"), None)?;
            report(cluster, &layout, &format!("group {group} stays, and accepts ranges"))
        }
        GroupCommand::Balance(GroupBalance { state, cluster }) => {
            let layout =
                api::call(cluster, Method::PUT, "/v1/balancer", Some(&json!({"on": state == "on"})))?;
            report(cluster, &layout, &format!("the balancer is {state}"))
        }
    }
}

/// Shows the progress until `pending` has no message for the layout. Returns that layout.
pub fn follow(
    cluster: &Cluster,
    mut layout: Value,
    pending: impl Fn(&Value) -> Option<String>,
) -> Result<Value, Failure> {
    let progress = Progress::spinner();
    let mut session = Session::of(cluster)?;
    block_on(async {
        while let Some(message) = pending(&layout) {
            let problem =
                |group: &Value| Some(format!(" (group {}: {})", group["id"], group["problem"].as_str()?));
            progress.set_message(
                message + &items(&layout, "groups").iter().filter_map(problem).collect::<String>(),
            );
            tokio::time::sleep(POLL).await;
            let lost =
                |error| Failure::from(error).with("The cluster continues by itself: see `synod group list`.");
            layout = session.read("/v1/groups").await.map_err(lost)?;
        }
        Ok(layout)
    })
}

/// Describes the move in progress.
pub fn moving(layout: &Value) -> Option<String> {
    let it = layout.get("moving")?;
    let keyspace = it["keyspace"].as_str()?;
    let copied = size(&it["copied-bytes"]);
    Some(format!(
        "moving {keyspace} {} from group {} to group {}: {copied} copied",
        it["start"], it["from"], it["to"]
    ))
}

pub fn report(cluster: &Cluster, answer: &Value, text: &str) -> Done {
    match cluster.json {
        true => println!("{answer}"),
        false => println!("{text}"),
    }
    Ok(())
}

pub fn items<'a>(object: &'a Value, field: &str) -> &'a [Value] {
    object[field].as_array().map(Vec::as_slice).unwrap_or_default()
}

/// Returns the columns for the size and the load of a group or a range.
pub fn usage(item: &Value) -> String {
    let load = item["load"].as_u64().map_or("-".to_owned(), |load| format!("{load}/s"));
    format!("{:>10} {load:>8}", size(&item["bytes"]))
}

fn size(bytes: &Value) -> String {
    match bytes.as_u64() {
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
    let answer = api::post_once(
        cluster,
        "/v1/groups",
        &json!({"members": members, "clock-error-max-us": error, "secret": secret}),
        None,
    )?;
    report(
        cluster,
        &answer,
        &format!("added group {}: `synod group list` shows how it fills", answer["group"]),
    )
}

fn remove(GroupRemove { group, cluster }: &GroupRemove) -> Done {
    let find = |layout: &Value| items(layout, "groups").iter().find(|it| it["id"] == *group).cloned();
    let begun = api::call(cluster, Method::DELETE, &format!("/v1/groups/{group}"), None)?;
    let layout = follow(cluster, begun, |layout| {
        let it = find(layout).filter(|it| it["state"] == "draining")?;
        Some(format!(
            "{} ranges left. {}",
            it["ranges"],
            obstacle(&it).or(moving(layout)).unwrap_or_default()
        ))
    })?;
    if find(&layout).is_some() {
        return Err(Failure::No(format!("The removal was cancelled. Keep group {group} running.")));
    }
    report(cluster, &layout, &format!("removed group {group}: stop its members, and delete their data"))
}

fn obstacle(group: &Value) -> Option<String> {
    Some(format!("the removal of group {} waits for {}", group["id"], group["waits-for"].as_str()?))
}

fn table(layout: &Value) -> String {
    let mut lines = vec!["group  state        ranges       size     load  endpoints".to_owned()];
    for group in items(layout, "groups") {
        let endpoints: Vec<&str> = items(group, "endpoints").iter().filter_map(Value::as_str).collect();
        let state = group["problem"].as_str().or(group["state"].as_str()).unwrap_or("?");
        let [id, ranges] = ["id", "ranges"].map(|field| group[field].to_string());
        lines.push(format!("{id:<6} {state:<12} {ranges:>6} {}  {}", usage(group), endpoints.join(",")));
    }
    let error = layout["clock-error-max-us"].as_u64();
    let balancer = if layout["balancer"] == true { "on" } else { "off" };
    lines.extend(
        error.map(|us| format!("clock-error-max {:?}, balancer {balancer}", Duration::from_micros(us))),
    );
    lines.extend(moving(layout));
    lines.extend(items(layout, "groups").iter().filter_map(obstacle));
    lines.join("\n")
}
