//! `synod bench`: the load generator on the command line.

mod keyspace;
mod kubernetes;
mod leases;
mod processes;
mod watchers;
mod zookeeper;

use crate::common::api::client_of;
use crate::common::arguments::{Endpoints, Login, PasswordError, size};
use crate::common::failure::{Done, Failure};
use crate::common::grpc::{self, CallError, Connection, NoAnswer, Status};
use crate::common::http::is_secure;
use crate::common::progress::Progress;
use crate::common::runtime::{asked_to_stop, block_on};
use crate::common::{delete, tls};
use crate::tools::prefix::random_prefix;
use bytes::Bytes;
use clap::{Args, Subcommand};
use http::HeaderValue;
use prost::Message;
use std::num::NonZeroU32;
use std::time::Duration;
use synod_bench::{
    Api, Credential, Error, Limit, Mix, Options, Phase, Report, Row, Table, Tls, standard_rows,
};
use synod_etcd::prefix_end;
use synod_etcd::proto::etcdserverpb::DeleteRangeRequest;
use synod_server::parse_duration;
use synod_server::tls::Protocol;
use tokio::time::timeout;

pub const EXAMPLE: &str = "\
Examples:
  synod bench
  synod bench --endpoints 127.0.0.1:2379 --clients 64 --outstanding 16 --for 10s
  # With the CPU time of the members
  synod bench --server-pid $(pgrep -d, -x synod) --json
  synod bench --api zookeeper --endpoints 127.0.0.1:2181 --reads 90
  synod bench --api consul --endpoints localhost:8500
  synod bench --consistency causal --reads 60
  synod bench watchers
  synod bench leases

--user logs in to Synod with any API, and to etcd. The user needs permission to
read and write the keys, and the role `root` for --consistency.

All keys begin with `sb-`, a random number and `/`. They are deleted at the end,
unless --keep-keys is given.";

/// Beginning of all keys. [`random_prefix`] adds 9 bytes.
const KEY_BEGINNING: &str = "sb-";

/// Minimum length of a key: a prefix of 12 bytes, and 5 digits for 100,000 keys.
const KEY_BYTES_MIN: usize = 17;

/// Number of keys if there are reads, and number of puts to random ones of them before the measurement. The
/// puts reach 99 % of the keys, so nearly all reads find a value.
const READ_KEYS: u64 = 1_000;
const READ_KEYS_PUTS: u64 = 5_000;

/// Timeout for the deletion of the keys.
const DELETE_TIMEOUT: Duration = Duration::from_secs(30);
/// Size of the keys and values that are deleted at a time, in bytes, counted as for `delete-buffer`.
const DELETE_BATCH_BYTES: usize = 32 << 20;

/// Timeout of a call on a connection that stays open.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// Exit code after an interruption, as shells report it for SIGINT.
const INTERRUPTED: i32 = 130;

/// Options of `synod bench`.
#[derive(Args, Debug)]
#[command(args_conflicts_with_subcommands = true)]
pub struct Bench {
    #[command(subcommand)]
    pub command: Option<BenchCommand>,
    #[command(flatten)]
    pub at: Endpoints,
    #[command(flatten)]
    pub login: Login,
    /// API of the endpoints: etcd, zookeeper or consul
    #[arg(long, value_name = "NAME", default_value = "etcd", value_parser = api)]
    pub api: Api,
    /// Measure a temporary keyspace with this consistency level, over Synod's HTTP API
    #[arg(long, value_name = "LEVEL", conflicts_with = "api",
          value_parser = ["linearizable", "sequential", "causal", "eventual"])]
    pub consistency: Option<String>,
    /// Number of connections [default: four rows with 1, 64, 256, and 64 with 16 concurrent requests each]
    #[arg(long, value_name = "NUMBER")]
    pub clients: Option<usize>,
    /// Concurrent requests on each connection. With --api consul or --consistency, they take turns on it
    #[arg(long, value_name = "NUMBER", default_value_t = 1)]
    pub outstanding: usize,
    /// Duration of each row
    #[arg(long = "for", value_name = "TIME", default_value = "5s", value_parser = parse_duration)]
    pub span: Duration,
    /// Warm-up time before each row
    #[arg(long, value_name = "TIME", default_value = "1s", value_parser = parse_duration)]
    pub warmup: Duration,
    /// Size of a key, including its prefix of 12 bytes
    #[arg(long, value_name = "SIZE", default_value_t = KEY_BYTES_MIN, value_parser = size)]
    pub key_size: usize,
    /// Size of a value, such as 256 or 4KiB
    #[arg(long, value_name = "SIZE", default_value_t = 256, value_parser = size)]
    pub value_size: usize,
    /// Number of different keys [default: 100000]
    #[arg(long, value_name = "NUMBER", conflicts_with = "reads",
          value_parser = clap::value_parser!(u64).range(1..))]
    pub keys: Option<u64>,
    /// Keep the keys at the end, to fill a cluster with data
    #[arg(long)]
    pub keep_keys: bool,
    /// Percentage of requests that read one of 1,000 existing keys. The rest are puts. Reads are linearizable
    /// unless --consistency or --allow-stale is set
    #[arg(long, value_name = "PERCENT", default_value_t = 0,
          value_parser = clap::value_parser!(u8).range(..=100))]
    pub reads: u8,
    /// Read from the state of the contacted member, which may be stale
    #[arg(long, requires = "reads")]
    pub allow_stale: bool,
    /// Process ids of the servers, whose CPU time per request is reported
    #[arg(long = "server-pid", value_name = "PID", value_delimiter = ',')]
    pub server_pids: Vec<u32>,
    /// Print the result as JSON
    #[arg(long)]
    pub json: bool,
}

/// Other benchmarks.
#[derive(Subcommand, Debug)]
pub enum BenchCommand {
    /// Measure conditional updates and paginated lists, as Kubernetes sends them
    #[command(after_help = kubernetes::EXAMPLE)]
    Kubernetes(kubernetes::BenchKubernetes),
    /// Measure how changes reach many watchers of one prefix, and how that affects writes
    #[command(after_help = watchers::EXAMPLE)]
    Watchers(watchers::BenchWatchers),
    /// Measure the cost of many leases that clients keep alive
    #[command(after_help = leases::EXAMPLE)]
    Leases(leases::BenchLeases),
}

/// # Errors
/// Fails if an option is invalid, the endpoints are unreachable, or a measurement has no successful request.
pub fn run(options: &Bench) -> Done {
    match &options.command {
        Some(BenchCommand::Kubernetes(options)) => kubernetes::run(options),
        Some(BenchCommand::Watchers(options)) => watchers::run(options),
        Some(BenchCommand::Leases(options)) => leases::run(options),
        None => measure(options),
    }
}

fn api(name: &str) -> Result<Api, &'static str> {
    match name {
        "etcd" => Ok(Api::Etcd),
        "consul" => Ok(Api::Consul),
        "zookeeper" => Ok(Api::ZooKeeper),
        _ => Err("use etcd, zookeeper or consul"),
    }
}

fn measure(options: &Bench) -> Done {
    let login = &options.login;
    let reads = u32::from(options.reads);
    let (get, serializable_get) = if options.allow_stale { (0, reads) } else { (reads, 0) };
    let api = if options.consistency.is_some() { Api::Keyspace } else { options.api };
    let mut base = Options {
        api,
        endpoints: options.at.endpoints.clone(),
        tls: tls_of(api, &options.at.endpoints)?,
        key_bytes: options.key_size,
        key_prefix: random_prefix(KEY_BEGINNING),
        value_bytes: options.value_size,
        key_space: match options.reads {
            0 => options.keys.unwrap_or(Options::default().key_space),
            _ => READ_KEYS,
        },
        mix: Mix { put: 100 - reads, get, serializable_get },
        limit: Limit::Time(options.span),
        warmup: options.warmup,
        server_pids: options.server_pids.clone(),
        ..Options::default()
    };
    let rows = match options.clients {
        Some(clients) => vec![Row { clients, outstanding_per_connection: options.outstanding }],
        None => standard_rows().to_vec(),
    };
    name_keys_if_interrupted(&base);
    base.with_row(rows[0]).check().map_err(not_run)?;
    if let Some(level) = &options.consistency {
        keyspace::create(&base, login, level)?;
    }
    if api == Api::ZooKeeper {
        zookeeper::create_nodes(&base, login)?;
    } else if options.reads > 0 {
        write_keys(&base, login)?;
    }
    if base.mix.put == 0 {
        // Every member serves reads, even of a keyspace whose writes need the leader.
        base.endpoints.clone_from(&options.at.endpoints);
    }

    let mut reports = Vec::new();
    for row in rows {
        match measure_row(base.with_row(row), login) {
            Ok(report) => reports.push(report),
            Err(failure) if reports.is_empty() => return Err(failure),
            Err(failure) => {
                if !options.keep_keys {
                    delete_keys(&base, login);
                }
                return Err(failure);
            }
        }
        if let (true, Some(report)) = (options.json, reports.last()) {
            println!("{}", serde_json::to_string(report).expect("a report is plain data"));
        }
    }
    if !options.keep_keys {
        delete_keys(&base, login);
    }
    if !options.json {
        print!("{}", Table(&reports));
    }
    match reports.iter().any(|report| report.operations == 0) {
        true => Err(Failure::Unreachable("No request of a row succeeded.".into())),
        false => Ok(()),
    }
}

/// Writes the keys for the reads, as fast as possible.
fn write_keys(options: &Options, login: &Login) -> Result<(), Failure> {
    let [.., row] = standard_rows();
    let puts = Options {
        mix: Mix::default(),
        limit: Limit::Operations(READ_KEYS_PUTS),
        warmup: Duration::ZERO,
        server_pids: Vec::new(),
        ..options.with_row(row)
    };
    measure_row(puts, login).map(drop)
}

/// Returns the user's credential in the form that the API needs. For etcd's API, this logs in.
fn credential(options: &Options, login: &Login) -> Result<Option<Credential>, Failure> {
    let user = login.name_and_password().map_err(invalid_login)?;
    let text = match options.api {
        Api::Etcd => block_on(log_in(login, &options.endpoints))?
            .map(|token| String::from_utf8_lossy(token.as_bytes()).into_owned()),
        Api::Consul | Api::Keyspace => login.basic().map_err(invalid_login)?,
        Api::ZooKeeper => user.map(|(name, password)| format!("{name}:{password}")),
    };
    Ok(text.map(Credential))
}

fn invalid_login(error: PasswordError) -> Failure {
    Failure::Usage(error.to_string())
}

/// Returns a token for etcd's API, unless there is no user or authentication is disabled.
async fn log_in(login: &Login, endpoints: &[String]) -> Result<Option<HeaderValue>, Failure> {
    Ok(grpc::authenticate(login, endpoints, CALL_TIMEOUT).await?)
}

/// Opens a connection whose calls carry the token.
async fn connect(endpoint: &str, token: Option<HeaderValue>) -> Result<Connection, NoAnswer> {
    let mut connection = grpc::connect(endpoint).await?;
    connection.token = token;
    Ok(connection)
}

/// Returns the load generator's TLS configuration, if an endpoint needs one.
fn tls_of(api: Api, endpoints: &[String]) -> Result<Option<Tls>, Failure> {
    if !endpoints.iter().any(|endpoint| is_secure(endpoint)) {
        return Ok(None);
    }
    let client = tls::client().map_err(|error| Failure::Usage(error.to_string()))?;
    Ok(Some(Tls(client.config(if api == Api::Etcd { Protocol::Http2 } else { Protocol::Http1 }))))
}

/// Deletes the keys of the benchmark. Prints a warning if that fails.
fn delete_keys(options: &Options, login: &Login) {
    let deleted = match options.api {
        Api::Etcd => delete_prefix(options, login),
        Api::Consul => delete_consul_prefix(options, login),
        Api::Keyspace => keyspace::delete(options, login),
        Api::ZooKeeper => zookeeper::delete_nodes(options, login),
    };
    if let Err(failure) = deleted {
        eprintln!("{}\n{}", failure.text(), remaining_keys(options));
    }
}

fn delete_consul_prefix(options: &Options, login: &Login) -> Done {
    let mut client = client_of(&options.endpoints[0]);
    let basic = login.basic().map_err(invalid_login)?;
    let header = basic.as_deref().map(|value| ("authorization", value));
    let path = format!("/v1/kv/{}?recurse", options.key_prefix);
    let deletion = client.ask(&http::Method::DELETE, &path, header.as_slice(), String::new());
    let why = match block_on(async { tokio::time::timeout(DELETE_TIMEOUT, deletion).await }) {
        Ok(Ok(answer)) if answer.status.is_success() => return Ok(()),
        Ok(Ok(answer)) => String::from_utf8_lossy(&answer.body).into_owned(),
        Ok(Err(error)) => error.to_string(),
        Err(_) => "no answer in time".to_owned(),
    };
    Err(Failure::Usage(format!("Cannot delete the keys: {why}.")))
}

fn delete_prefix(options: &Options, login: &Login) -> Done {
    let prefix = Bytes::from(options.key_prefix.clone());
    let request =
        DeleteRangeRequest { range_end: prefix_end(&prefix), key: prefix, ..DeleteRangeRequest::default() };
    let keys = DELETE_BATCH_BYTES / (1024 + 10 * options.key_bytes + options.value_bytes);
    let batch = NonZeroU32::new(keys as u32).unwrap_or(NonZeroU32::MIN);
    block_on(delete::in_batches(login, &options.endpoints, DELETE_TIMEOUT, request, batch)).map(drop)
}

/// Ends the program after SIGINT or SIGTERM, and prints how to delete the keys.
fn name_keys_if_interrupted(options: &Options) {
    let advice = remaining_keys(options);
    std::thread::spawn(move || {
        block_on(asked_to_stop());
        eprintln!("\nThe benchmark was interrupted. {advice}");
        std::process::exit(INTERRUPTED);
    });
}

fn remaining_keys(options: &Options) -> String {
    let command = match options.api {
        Api::Etcd => format!("synod delete --etcd --prefix {} --batch 20000", options.key_prefix),
        Api::Consul => format!("consul kv delete -recurse {}", options.key_prefix),
        Api::Keyspace => format!("synod keyspace delete {} --force", keyspace::name(options)),
        Api::ZooKeeper => format!("zkCli.sh deleteall {}", zookeeper::parent(options)),
    };
    format!("The benchmark's keys may remain. Delete them with `{command}`.")
}

/// Measures one row, and shows the progress.
fn measure_row(mut options: Options, login: &Login) -> Result<Report, Failure> {
    // A token of an earlier row may have expired at the members that it did not use.
    options.credential = credential(&options, login)?;

    let bar = Progress::new(100, "%");
    let row = format!("{} clients, {} requests each", options.clients, options.outstanding_per_connection);
    let report = synod_bench::run(&options, &mut |progress| {
        bar.set_position((progress.share * 100.0) as u64);
        let phase = if matches!(progress.phase, Phase::Warmup) { "warm-up" } else { "measurement" };
        bar.set_message(format!(
            "{row}, {phase}: {} done, {} failed",
            progress.operations, progress.failures
        ));
    });
    drop(bar);
    report.map_err(not_run)
}

/// Converts the error of a load that did not start.
fn not_run(error: Error) -> Failure {
    match error {
        Error::NoEndpoint { .. } => Failure::Unreachable(error.to_string()),
        other => Failure::Usage(other.to_string()),
    }
}

/// Makes a unary call with a timeout.
async fn call<Request: Message, Answer: Message + Default>(
    connection: &mut Connection,
    method: &str,
    request: &Request,
) -> Result<Result<Answer, Status>, NoAnswer> {
    match timeout(CALL_TIMEOUT, connection.call(method, request)).await {
        Ok(answer) => answer,
        Err(_) => Err(format!("no answer within {} s", CALL_TIMEOUT.as_secs()).into()),
    }
}

/// Converts the status of a refused call, for benchmarks that end with the first refusal.
fn refused((code, message): Status) -> NoAnswer {
    CallError::refused(code, message).to_string().into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_shortest_keys_have_room_for_the_prefix_and_all_digits() {
        let options = Options {
            endpoints: vec!["127.0.0.1:2379".into()],
            key_bytes: KEY_BYTES_MIN,
            key_prefix: random_prefix(KEY_BEGINNING),
            ..Options::default()
        };
        options.check().expect("the options are valid");
    }
}
