//! `synod bench kubernetes`: conditional updates and lists in pages, in the forms that an API server sends.

use super::processes::{Meter, Processes, check};
use super::{KEY_BEGINNING, call, connect, delete_keys, log_in, name_keys_if_interrupted, refused};
use crate::common::arguments::{Endpoints, Login, size};
use crate::common::failure::{Done, Failure};
use crate::common::grpc::{Connection, NoAnswer};
use crate::common::progress::Progress;
use crate::common::runtime::block_on;
use crate::table;
use crate::tools::prefix::random_prefix;
use bytes::Bytes;
use clap::Args;
use futures_util::future::try_join_all;
use http::HeaderValue;
use serde::Serialize;
use std::cell::RefCell;
use std::time::{Duration, Instant};
use synod_bench::{Histogram, Latency, Options, VALUE_BYTES_MAX};
use synod_etcd::prefix_end;
use synod_etcd::proto::etcdserverpb::compare::{CompareTarget, TargetUnion};
use synod_etcd::proto::etcdserverpb::request_op::Request;
use synod_etcd::proto::etcdserverpb::{
    Compare, PutRequest, RangeRequest, RangeResponse, RequestOp, TxnRequest, TxnResponse,
};
use synod_protocols::Rng;
use synod_server::parse_duration;

pub const EXAMPLE: &str = "\
Examples:
  synod bench kubernetes
  synod bench kubernetes --keys 10000 --limit 100 --json

It creates the keys, updates random ones if their revision is unchanged, and then
lists all of them, with each page at the next member. It checks every answer, and
deletes the keys at the end.";

/// Number of digits after the prefix of a key.
const KEY_DIGITS: usize = 8;

/// Options of `synod bench kubernetes`.
#[derive(Args, Debug)]
pub struct BenchKubernetes {
    #[command(flatten)]
    pub at: Endpoints,
    #[command(flatten)]
    pub login: Login,
    /// Number of keys
    #[arg(long, value_name = "NUMBER", default_value_t = 100_000,
          value_parser = clap::value_parser!(u32).range(1..=10_000_000))]
    pub keys: u32,
    /// Size of a value, such as 256 or 4KiB
    #[arg(long, value_name = "SIZE", default_value_t = 1_500, value_parser = size)]
    pub value_size: usize,
    /// Maximum number of keys in each page of the list, or 0 for all
    #[arg(long, value_name = "NUMBER", default_value_t = 500)]
    pub limit: u32,
    /// Number of connections that write, each with one request in progress
    #[arg(long, value_name = "NUMBER", default_value_t = 64,
          value_parser = clap::value_parser!(u32).range(1..=1_000))]
    pub clients: u32,
    /// Duration of the updates
    #[arg(long = "for", value_name = "TIME", default_value = "5s", value_parser = parse_duration)]
    pub span: Duration,
    /// Keep the keys at the end
    #[arg(long)]
    pub keep_keys: bool,
    /// Process ids of the servers, whose CPU time is reported
    #[arg(long = "server-pid", value_name = "PID", value_delimiter = ',')]
    pub server_pids: Vec<u32>,
    /// Print the result as JSON
    #[arg(long)]
    pub json: bool,
}

/// Results of one phase.
#[derive(Debug, Serialize)]
struct Report {
    phase: &'static str,
    requests: u64,
    seconds: f64,
    latency: Latency,
    #[serde(flatten)]
    processes: Processes,
}

struct Run<'a> {
    options: &'a BenchKubernetes,
    prefix: &'a str,
    /// Latencies of the current phase.
    latencies: RefCell<Histogram>,
    bar: Progress,
}

/// A client with keys of its own, so that every comparison must hold.
struct Writer {
    connection: Connection,
    /// Number and revision of each key; 0 until it exists.
    keys: Vec<(u32, i64)>,
    rng: Rng,
}

pub fn run(options: &BenchKubernetes) -> Done {
    check(&options.server_pids)?;
    if options.value_size > VALUE_BYTES_MAX {
        return Err(Failure::Usage(format!("--value-size is too large: use at most {VALUE_BYTES_MAX}.")));
    }
    let token = block_on(log_in(&options.login, &options.at.endpoints))?;
    let prefix = random_prefix(KEY_BEGINNING);
    let keys = Options {
        endpoints: options.at.endpoints.clone(),
        key_bytes: prefix.len() + KEY_DIGITS,
        key_prefix: prefix.clone(),
        value_bytes: options.value_size,
        ..Options::default()
    };
    name_keys_if_interrupted(&keys);

    let bar = Progress::new(options.keys.into(), "keys");
    let reports =
        block_on(Run { options, prefix: &prefix, latencies: RefCell::default(), bar }.measure(token));
    if !options.keep_keys {
        delete_keys(&keys, &options.login);
    }
    let reports = reports.map_err(|why| Failure::Unreachable(format!("The benchmark has failed: {why}")))?;
    match options.json {
        true => println!("{}", serde_json::to_string(&reports).expect("a report is plain data")),
        false => print(&reports),
    }
    Ok(())
}

impl Run<'_> {
    async fn measure(self, token: Option<HeaderValue>) -> Result<[Report; 3], NoAnswer> {
        let BenchKubernetes { at, keys, clients, .. } = self.options;
        let mut writers = Vec::new();
        for (first, endpoint) in (0..*clients.min(keys)).zip(at.endpoints.iter().cycle()) {
            let connection =
                connect(endpoint, token.clone()).await.map_err(|why| format!("{endpoint}: {why}"))?;
            let keys = (first..*keys).step_by(*clients as usize).map(|number| (number, 0)).collect();
            writers.push(Writer { connection, keys, rng: Rng::new(first.into()) });
        }
        Ok([
            self.phase("create", try_join_all(writers.iter_mut().map(|writer| self.create(writer)))).await?,
            self.phase("update", try_join_all(writers.iter_mut().map(|writer| self.update(writer)))).await?,
            self.phase("list", self.list(&mut writers)).await?,
        ])
    }

    async fn phase<T>(
        &self,
        phase: &'static str,
        work: impl Future<Output = Result<T, NoAnswer>>,
    ) -> Result<Report, NoAnswer> {
        self.bar.set_message(phase);
        let meter = Meter::start(&self.options.server_pids);
        let began = Instant::now();
        work.await?;
        let seconds = began.elapsed().as_secs_f64();
        let latencies = self.latencies.take();
        Ok(Report {
            phase,
            requests: latencies.count(),
            seconds,
            latency: Latency::from(&latencies),
            processes: meter.read(),
        })
    }

    async fn create(&self, writer: &mut Writer) -> Result<(), NoAnswer> {
        for place in 0..writer.keys.len() {
            self.write(writer, place).await?;
            self.bar.set_position(self.latencies.borrow().count());
        }
        Ok(())
    }

    async fn update(&self, writer: &mut Writer) -> Result<(), NoAnswer> {
        let began = Instant::now();
        while began.elapsed() < self.options.span {
            let place = writer.rng.below(writer.keys.len() as u64) as usize;
            self.write(writer, place).await?;
        }
        Ok(())
    }

    /// Writes a random value if the key has its known revision, and otherwise reads the key.
    async fn write(
        &self,
        Writer { connection, keys, rng }: &mut Writer,
        place: usize,
    ) -> Result<(), NoAnswer> {
        let (number, revision) = &mut keys[place];
        let key = self.key(*number);
        let mut value = vec![0; self.options.value_size];
        value.as_chunks_mut().0.fill_with(|| rng.next().to_le_bytes());
        let only = |request| vec![RequestOp { request: Some(request) }];
        let txn = TxnRequest {
            compare: vec![Compare {
                key: key.clone(),
                target: CompareTarget::Mod.into(),
                target_union: Some(TargetUnion::ModRevision(*revision)),
                ..Compare::default()
            }],
            success: only(Request::RequestPut(PutRequest {
                key: key.clone(),
                value: value.into(),
                ..Default::default()
            })),
            failure: only(Request::RequestRange(RangeRequest { key, ..Default::default() })),
        };
        let sent = Instant::now();
        let answer: TxnResponse = call(connection, "/etcdserverpb.KV/Txn", &txn).await?.map_err(refused)?;
        self.latencies.borrow_mut().record(sent.elapsed());
        *revision =
            answer.header.filter(|_| answer.succeeded).ok_or("a key has an unexpected revision")?.revision;
        Ok(())
    }

    /// Reads all keys at the revision of the first page.
    async fn list(&self, writers: &mut [Writer]) -> Result<(), NoAnswer> {
        let range_end = prefix_end(self.prefix.as_bytes());
        let limit = self.options.limit.into();
        let mut request = RangeRequest { key: self.key(0), range_end, limit, ..RangeRequest::default() };
        let mut listed = 0;
        let members = self.options.at.endpoints.len().min(writers.len());
        for member in (0..members).cycle() {
            let connection = &mut writers[member].connection;
            let sent = Instant::now();
            let page: RangeResponse =
                call(connection, "/etcdserverpb.KV/Range", &request).await?.map_err(refused)?;
            self.latencies.borrow_mut().record(sent.elapsed());
            let left = i64::from(self.options.keys) - i64::from(listed);
            listed += page.kvs.len() as u32;
            let last = page.kvs.last().filter(|last| last.key == self.key(listed - 1) && page.count == left);
            request.key =
                [&last.ok_or("a page has wrong keys, or a wrong count")?.key[..], &[0]].concat().into();
            self.bar.set_position(listed.into());
            if listed == self.options.keys {
                break;
            }
            if request.revision == 0 {
                request.revision = page.header.unwrap_or_default().revision;
            }
        }
        Ok(())
    }

    fn key(&self, number: u32) -> Bytes {
        format!("{}{number:0KEY_DIGITS$}", self.prefix).into()
    }
}

fn print(reports: &[Report]) {
    let mut rows = vec![row![
        "phase",
        "requests",
        "seconds",
        "requests/s",
        "p50 ms",
        "p99.9 ms",
        "max ms",
        "server seconds"
    ]];
    for Report { phase, requests, seconds, latency, processes } in reports {
        let [p50, p999, max] =
            [latency.p50_us, latency.p999_us, latency.max_us].map(|us| format!("{:.2}", us / 1e3));
        let share = processes.servers.iter().filter_map(|server| server.processor_share).reduce(|a, b| a + b);
        let rate = *requests as f64 / seconds;
        let used = share.map_or("-".into(), |all| format!("{:.2}", all * seconds));
        rows.push(row![phase, requests, format!("{seconds:.2}"), format!("{rate:.0}"), p50, p999, max, used]);
    }
    print!("{}", table::format_with_numbers(rows, 1..8));
}
