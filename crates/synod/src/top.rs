//! `synod top`: shows the busiest clients and keys, and recent slow requests.

use crate::common::api;
use crate::common::arguments::Cluster;
use crate::common::failure::Done;
use crate::table;
use clap::{Args, value_parser};
use http::Method;
use std::time::Duration;
use synod_api::activity::{self, Client, MemberLoad, Rates, SlowRequest};
use synod_api::to_json;
use synod_api::units::{duration, size};

pub const EXAMPLE: &str = "\
Examples:
  synod top
  synod top --limit 3
  synod top --json

The rates cover the last 10 to 20 seconds, for all APIs and all members of the
endpoints' group. `work` is the share of the time that the members have spent
on requests. The command needs the role `root`, but no quorum.";

const RATES: [&str; 5] = ["work", "reads/s", "writes/s", "failed/s", "traffic/s"];

/// Options of `synod top`.
#[derive(Args, Debug)]
pub struct Top {
    /// Number of clients, prefixes and slow requests to show
    #[arg(long, value_name = "NUMBER", default_value_t = 10, value_parser = value_parser!(u8).range(1..=50))]
    pub limit: u8,
    #[command(flatten)]
    pub cluster: Cluster,
}

pub fn run(options: &Top) -> Done {
    let mut top: activity::Top = api::call(&options.cluster, Method::GET, "/top")?;
    top.clients.truncate(options.limit.into());
    top.prefixes.truncate(options.limit.into());
    top.slow.truncate(options.limit.into());
    if options.cluster.json {
        println!("{}", to_json(&top));
        return Ok(());
    }

    let headings =
        ["member", "CPU", "memory", "reads/s", "writes/s", "failed/s", "write latency", "disk sync"];
    print_table(&headings, top.members.iter().map(member_row));
    for name in &top.missing {
        println!("{name} has not responded, so its clients are not included.");
    }

    println!("\nBusiest clients");
    let clients = top.clients.iter().map(|it| {
        let names = [name(&it.client), it.client.api.to_string(), it.members.join(",")];
        [&names[..], &rates(it.rates, top.work), &[format!("{} {}", it.operation, it.prefix)]].concat()
    });
    print_table(&[&["client", "API", "at"][..], &RATES, &["typical request"]].concat(), clients);

    println!("\nBusiest keys");
    let prefixes = top
        .prefixes
        .iter()
        .map(|it| [&[it.prefix.clone(), it.api.to_string()][..], &rates(it.rates, top.work)].concat());
    print_table(&[&["prefix", "API"][..], &RATES].concat(), prefixes);

    println!("\nSlow requests");
    let headings = ["ago", "at", "client", "total", "queue", "disk", "quorum", "apply", "request"];
    print_table(&headings, top.slow.iter().map(slow_row));
    Ok(())
}

fn member_row(member: &MemberLoad) -> Vec<String> {
    let Some(sample) = &member.sample else { return vec![member.name.clone(), "-".to_owned()] };
    let mean = |micros: Option<[u64; 2]>| {
        micros.map_or("-".to_owned(), |[it, _]| duration(Duration::from_micros(it)))
    };
    vec![
        member.name.clone(),
        percent(sample.cpu),
        sample.memory_bytes.map_or("-".to_owned(), size),
        rate(sample.reads),
        rate(sample.writes),
        rate(sample.failures),
        mean(sample.write_us),
        mean(sample.sync_us),
    ]
}

fn slow_row(slow: &SlowRequest) -> Vec<String> {
    let mut row = vec![format!("{} s", slow.age_ms / 1_000), slow.member.clone(), name(&slow.client)];
    let times = [slow.total_ms, slow.queue_ms, slow.disk_ms, slow.quorum_ms, slow.apply_ms];
    row.extend(times.map(|ms| format!("{ms} ms")));
    let result = if slow.failed { " (failed)" } else { "" };
    row.push(format!("{} {} {}{result}", slow.client.api, slow.operation, slow.key));
    row
}

fn name(Client { user, address, .. }: &Client) -> String {
    if user.is_empty() { address.clone() } else { format!("{user}@{address}") }
}

fn rates(Rates { reads, writes, failures, bytes, work }: Rates, all_work: f64) -> [String; 5] {
    [
        percent(work / all_work.max(f64::MIN_POSITIVE)),
        rate(reads),
        rate(writes),
        rate(failures),
        size(bytes as u64),
    ]
}

fn rate(value: f64) -> String {
    format!("{value:.*}", usize::from(value > 0.0 && value < 10.0))
}

fn percent(share: f64) -> String {
    format!("{:.0} %", share * 100.0)
}

fn print_table(headings: &[&str], rows: impl Iterator<Item = Vec<String>>) {
    let headings = Vec::from_iter(headings.iter().map(ToString::to_string));
    let rows = Vec::from_iter([headings].into_iter().chain(rows));
    if rows.len() == 1 {
        return println!("none");
    }
    print!("{}", table::format(rows));
}
