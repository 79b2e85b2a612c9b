//! `synod bench watchers`: delivery of changes to many watchers of one prefix, and its effect on other puts.
//!
//! There are three loads, one after the other: puts without watchers, changes of the watched keys, and both
//! together. Nobody watches the keys of the puts. So their rate shows how much the watchers slow down others.

mod delivery;

use super::processes::{Meter, Processes, check};
use super::{
    KEY_BEGINNING, KEY_BYTES_MIN, credential, delete_keys, name_keys_if_interrupted, not_run, tls_of,
};
use crate::common::arguments::{Endpoints, Login, size};
use crate::common::failure::{Done, Failure};
use crate::common::progress::Progress;
use crate::common::runtime::block_on;
use crate::table;
use crate::tools::prefix::random_prefix;
use clap::Args;
use delivery::{Delivery, Plan, STAMP_BYTES};
use serde::Serialize;
use serde_json::json;
use std::rc::Rc;
use std::time::Duration;
use synod_bench::{Latency, Limit, Options, Report};
use synod_server::parse_duration;
use tokio::task::{JoinSet, LocalSet, spawn_blocking};
use tokio::time::{Instant, sleep, sleep_until, timeout};

pub const EXAMPLE: &str = "\
Examples:
  # As many events as 10,000 watchers can receive
  synod bench watchers
  # Latency of the events, and rate of other puts, at 10 changes a second
  synod bench watchers --rate 10
  synod bench watchers --watchers 500 --for 10s --json

The exit code is 1 if a watcher misses an event or receives one twice. All keys
begin with `sb-`, a random number and `/`. They are deleted at the end.";

/// Timeout for the creation of all watchers.
const CREATION_MAX: Duration = Duration::from_secs(60);
/// Timeout for the last events of a load. Those that arrive later count as missing.
const DELIVERY_MAX: Duration = Duration::from_secs(30);
/// Time at the end in which repeated events may still arrive.
const SETTLING: Duration = Duration::from_millis(200);

/// Options of `synod bench watchers`.
#[derive(Args, Debug)]
pub struct BenchWatchers {
    #[command(flatten)]
    pub at: Endpoints,
    #[command(flatten)]
    pub login: Login,
    /// Number of watchers, all of the same prefix
    #[arg(long, value_name = "NUMBER", default_value_t = 10_000,
          value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    pub watchers: u32,
    /// Number of connections that the watchers share, each with one stream
    #[arg(long, value_name = "NUMBER", default_value_t = 8,
          value_parser = clap::value_parser!(u32).range(1..=1_000))]
    pub connections: u32,
    /// Maximum number of changes of watched keys per second [default: as many as all watchers can receive]
    #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    pub rate: Option<u32>,
    /// Number of clients that change watched keys. The next change waits if this many have not reached all
    /// watchers
    #[arg(long, value_name = "NUMBER", default_value_t = 8,
          value_parser = clap::value_parser!(u32).range(1..=1_000))]
    pub writers: u32,
    /// Number of clients that put other keys, each with one request in progress
    #[arg(long, value_name = "NUMBER", default_value_t = 64)]
    pub clients: usize,
    /// Duration of each of the three loads
    #[arg(long = "for", value_name = "TIME", default_value = "5s", value_parser = parse_duration)]
    pub span: Duration,
    /// Warm-up time before each load
    #[arg(long, value_name = "TIME", default_value = "1s", value_parser = parse_duration)]
    pub warmup: Duration,
    /// Size of a value, at least 8 bytes
    #[arg(long, value_name = "SIZE", default_value_t = 256, value_parser = size)]
    pub value_size: usize,
    /// Process ids of the servers, whose CPU time is reported
    #[arg(long = "server-pid", value_name = "PID", value_delimiter = ',')]
    pub server_pids: Vec<u32>,
    /// Print the result as JSON
    #[arg(long)]
    pub json: bool,
}

/// Results of one load.
#[derive(Debug, Serialize)]
struct Row {
    load: &'static str,
    /// Events received by all watchers. `None` if there were no changes.
    events: Option<Events>,
    /// Puts to other keys. `None` if there were none.
    puts: Option<Report>,
    #[serde(flatten)]
    processes: Processes,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
struct Events {
    events_per_second: f64,
    /// From the start of the put until a watcher has received the event.
    latency: Latency,
}

/// Kind of a load.
#[derive(Clone, Copy, Debug)]
struct Load {
    name: &'static str,
    has_changes: bool,
    has_puts: bool,
}

const PUTS: Load = Load { name: "puts, no watchers", has_changes: false, has_puts: true };
const WATCHED: [Load; 2] = [
    Load { name: "changes", has_changes: true, has_puts: false },
    Load { name: "changes and puts", has_changes: true, has_puts: true },
];

/// State of one run of the command.
struct Run<'a> {
    options: &'a BenchWatchers,
    /// Puts to keys that nobody watches.
    puts: Options,
    delivery: Rc<Delivery>,
    bar: Progress,
}

pub fn run(options: &BenchWatchers) -> Done {
    check(&options.server_pids)?;
    if options.value_size < STAMP_BYTES {
        let text = format!("--value-size {} is too short: use at least {STAMP_BYTES}.", options.value_size);
        return Err(Failure::Usage(text));
    }
    let mut puts = Options {
        endpoints: options.at.endpoints.clone(),
        tls: tls_of(synod_bench::Api::Etcd, &options.at.endpoints)?,
        clients: options.clients,
        key_bytes: KEY_BYTES_MIN,
        key_prefix: random_prefix(KEY_BEGINNING),
        value_bytes: options.value_size,
        limit: Limit::Time(options.span),
        warmup: options.warmup,
        ..Options::default()
    };
    puts.check().map_err(not_run)?;
    puts.credential = credential(&puts, &options.login)?;
    name_keys_if_interrupted(&puts);
    let delivery = Rc::new(Delivery::new(Plan {
        endpoints: options.at.endpoints.clone(),
        token: puts.credential.as_ref().and_then(|token| token.0.parse().ok()),
        // The other keys have a digit after their prefix.
        prefix: format!("{}w/", puts.key_prefix).into(),
        watchers: options.watchers.into(),
        writers: options.writers,
        interval: options.rate.map_or(Duration::ZERO, |rate| Duration::from_secs(1) / rate),
        value_bytes: options.value_size,
    }));
    let bar = Progress::new(1 + WATCHED.len() as u64, "loads");
    let run = Run { options, puts, delivery, bar };
    // Without an endpoint, there is nothing to delete.
    let first = block_on(run.measure(PUTS))?;
    let watched = block_on(async { LocalSet::new().run_until(run.measure_watched()).await });
    let Run { puts, delivery, bar, .. } = run;
    drop(bar);
    delete_keys(&puts, &options.login);
    let mut rows = vec![first];
    rows.extend(watched?);
    print(options, &delivery, &rows);
    match (delivery.missing(), delivery.repeated()) {
        (0, 0) => Ok(()),
        (missing, repeated) => {
            Err(Failure::No(format!("The watchers missed {missing} events, and received {repeated} twice.")))
        }
    }
}

impl Run<'_> {
    /// Creates the watchers, and measures the loads with changes of their keys.
    async fn measure_watched(&self) -> Result<Vec<Row>, Failure> {
        let total = self.options.watchers;
        let connections = self.options.connections;
        let mut watchers = JoinSet::new();
        for number in 0..connections.min(total) {
            let share = total / connections + u32::from(number < total % connections);
            let delivery = Rc::clone(&self.delivery);
            let endpoint = self.endpoint(number);
            watchers.spawn_local(async move {
                let Err(why) = delivery.watch(&endpoint, share as usize).await;
                Failure::Unreachable(format!("The watchers at {endpoint} have failed: {why}"))
            });
        }
        tokio::select! {
            rows = self.measure_changes() => rows,
            Some(failed) = watchers.join_next() => Err(failed.expect("a watcher does not panic")),
        }
    }

    async fn measure_changes(&self) -> Result<Vec<Row>, Failure> {
        self.bar.set_message("creation of the watchers");
        if timeout(CREATION_MAX, self.delivery.wait(Delivery::is_watched)).await.is_err() {
            let text = format!("The watchers were not created within {} s.", CREATION_MAX.as_secs());
            return Err(Failure::Unreachable(text));
        }
        let mut rows = Vec::new();
        for load in WATCHED {
            rows.push(self.measure(load).await?);
        }
        sleep(SETTLING).await;
        Ok(rows)
    }

    /// Measures one load. One with changes ends when all watchers have received them.
    async fn measure(&self, load: Load) -> Result<Row, Failure> {
        self.bar.set_message(load.name);
        let until = Instant::now() + self.options.warmup + self.options.span;
        let puts = load.has_puts.then(|| {
            let puts = self.puts.clone();
            spawn_blocking(move || synod_bench::run(&puts, &mut |_| {}))
        });
        let mut writers = JoinSet::new();
        let writers_count = if load.has_changes { self.options.writers } else { 0 };
        for number in 0..writers_count {
            let delivery = Rc::clone(&self.delivery);
            let endpoint = self.endpoint(number);
            writers.spawn_local(async move {
                let written = delivery.write(number, until).await;
                written.map_err(|why| Failure::Unreachable(format!("A put at {endpoint} has failed: {why}")))
            });
        }
        sleep(self.options.warmup).await;
        self.delivery.take_latencies();
        let began = Instant::now();
        let meter = Meter::start(&self.options.server_pids);
        sleep_until(until).await;
        let seconds = began.elapsed().as_secs_f64();
        let processes = meter.read();
        let latencies = self.delivery.take_latencies();
        while let Some(written) = writers.join_next().await {
            written.expect("a writer does not panic")?;
        }
        let puts = match puts {
            Some(puts) => Some(puts.await.expect("the load generator does not panic").map_err(not_run)?),
            None => None,
        };
        // Events that do not arrive are reported as missing.
        let _ = timeout(DELIVERY_MAX, self.delivery.wait(|delivery| delivery.missing() == 0)).await;
        self.bar.inc(1);
        let events = load.has_changes.then(|| Events {
            events_per_second: latencies.count() as f64 / seconds.max(f64::MIN_POSITIVE),
            latency: Latency::from(&latencies),
        });
        Ok(Row { load: load.name, events, puts, processes })
    }

    fn endpoint(&self, number: u32) -> String {
        let endpoints = &self.options.at.endpoints;
        endpoints[number as usize % endpoints.len()].clone()
    }
}

fn print(options: &BenchWatchers, delivery: &Delivery, rows: &[Row]) {
    let changes = delivery.changes();
    let received = delivery.received();
    let missing = delivery.missing();
    let repeated = delivery.repeated();
    if options.json {
        let json = json!({
            "watchers": options.watchers, "connections": options.connections, "rate": options.rate,
            "value-bytes": options.value_size, "changes": changes, "events": received, "missing": missing,
            "repeated": repeated, "loads": rows,
        });
        println!("{json}");
        return;
    }
    print!("{} watchers received {received} events of {changes} changes: ", options.watchers);
    println!("{missing} missing, {repeated} repeated\n");
    let mut lines =
        vec![row!["load", "events/s", "p50 ms", "p99 ms", "p99.9 ms", "puts/s", "p50 ms", "p99 ms"]];
    let ms = |us: f64| format!("{:.2}", us / 1e3);
    let unmeasured = || "-".to_owned();
    for Row { load, events, puts, .. } in rows {
        let events = events.as_ref().map(|Events { events_per_second, latency }| {
            let Latency { p50_us, p99_us, p999_us, .. } = latency;
            [format!("{events_per_second:.0}"), ms(*p50_us), ms(*p99_us), ms(*p999_us)]
        });
        let puts = puts.as_ref().map(|puts| {
            [format!("{:.0}", puts.operations_per_second), ms(puts.latency.p50_us), ms(puts.latency.p99_us)]
        });
        let [rate, p50, p99, p999] = events.unwrap_or_else(|| [(); 4].map(|()| unmeasured()));
        let [puts, put_p50, put_p99] = puts.unwrap_or_else(|| [(); 3].map(|()| unmeasured()));
        lines.push(row![load, rate, p50, p99, p999, puts, put_p50, put_p99]);
    }
    print!("{}", table::format_with_numbers(lines, 1..8));
    for Row { load, processes, .. } in rows {
        print!("\n{load}:\n{processes}");
    }
}
