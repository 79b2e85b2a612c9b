//! `synod bench transfers`: cost of atomic transfers between keyspaces, clusters and databases, and recovery
//! time after a coordinator crash.
//!
//! Every transfer withdraws from an account in one place and deposits into an account in another. With a
//! protocol, it is one transaction. The baseline without a protocol is two independent updates, and it
//! updates databases directly instead of through Synod.

mod places;
mod recovery;

use crate::common::api::{CallError, Session, insist};
use crate::common::arguments::protocol;
use crate::common::failure::{Done, Failure};
use crate::common::progress::Progress;
use crate::common::runtime::block_on;
use crate::tools::supervisor::{Ports, Supervisor};
use clap::Args;
use http::Method;
use litemap::LiteMap;
use places::{Database, Direct, Place, describe_error, unusable};
use serde_json::{Value, json};
use std::cell::RefCell;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::{Duration, Instant, SystemTime};
use synod_api::participants::Registration;
use synod_api::transactions::{Branch, Decision, TransactionOutcome, TransactionRequest};
use synod_bench::Histogram;
use synod_protocols::rng::Rng;
use synod_server::parse_duration;
use tokio::task::LocalSet;

pub const EXAMPLE: &str = "\
Examples:
  synod bench transfers
  synod bench transfers --protocol zab --for 10s --json
  synod bench transfers \\
      --postgres postgres://USER@HOST/ONE,postgres://USER@HOST/TWO

The variable SYNOD_BENCH_POSTGRES can hold URLs with passwords. The databases
must allow prepared transactions. The benchmark creates the table
synod_bench_accounts in each, and deletes it at the end.";

/// Accounts filled by one transaction.
const FILL: u32 = 100;

/// Timeout of a call.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Warm-up time of each row.
const WARMUP: Duration = Duration::from_secs(1);

/// Options of `synod bench transfers`.
#[derive(Args, Debug)]
pub struct BenchTransfers {
    /// Consensus protocol: raft, multi-paxos, zab or viewstamped
    #[arg(long, value_name = "NAME", default_value = "raft", value_parser = protocol)]
    pub protocol: String,
    /// Duration of each row
    #[arg(long = "for", value_name = "TIME", default_value = "5s", value_parser = parse_duration)]
    pub span: Duration,
    /// Number of clients, each with one transfer in progress
    #[arg(long, value_name = "NUMBER", default_value_t = 8,
          value_parser = clap::value_parser!(u16).range(1..=1_000))]
    pub clients: u16,
    /// Number of accounts at each participant; the fewer, the more transfers conflict
    #[arg(long, value_name = "NUMBER", default_value_t = 1_000,
          value_parser = clap::value_parser!(u32).range(1..=4_000))]
    pub accounts: u32,
    /// Number of coordinator crashes, to measure the recovery time; 0 for none
    #[arg(long, value_name = "NUMBER", default_value_t = 10,
          value_parser = clap::value_parser!(u64).range(0..=1_000))]
    pub runs: u64,
    /// One or two PostgreSQL databases, separated by a comma
    #[arg(
        long,
        value_name = "URL",
        env = "SYNOD_BENCH_POSTGRES",
        hide_env_values = true,
        value_delimiter = ','
    )]
    pub postgres: Vec<String>,
    /// Directory for the clusters' data, on the disk to measure [default: a temporary directory]
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    /// Print the result as JSON
    #[arg(long)]
    pub json: bool,
}

/// A row of the table: transfers between two places, with or without a protocol.
struct Row {
    name: &'static str,
    from: Place,
    to: Place,
    /// True if both updates are one transaction.
    is_atomic: bool,
}

/// One step of a transfer.
#[derive(Clone, Debug)]
enum Step {
    /// A transaction through Synod.
    Transaction(TransactionRequest),
    /// A statement sent directly to a database.
    Update { database: Database, account: u32, by: i64 },
}

/// Results of a row.
struct Stats {
    /// Time in which transfers were counted.
    span: Duration,
    failed: u64,
    /// Latencies of successful transfers.
    latencies: Histogram,
    last_error: Option<String>,
}

pub fn run(options: &BenchTransfers) -> Done {
    if options.postgres.len() > 2 {
        return Err(Failure::Usage("--postgres takes one or two databases.".into()));
    }
    block_on(async { LocalSet::new().run_until(measure(options)).await })
}

async fn measure(options: &BenchTransfers) -> Done {
    let temporary = std::env::temp_dir().join(format!("synod-transfers-{}", std::process::id()));
    let directory = options.data_dir.clone().unwrap_or_else(|| temporary.clone());
    let outcome = clusters(options, &directory).await;
    if options.data_dir.is_none() {
        let _ = std::fs::remove_dir_all(&temporary);
    }
    outcome
}

/// Starts two clusters and measures. Stops the clusters after errors, too.
async fn clusters(options: &BenchTransfers, directory: &Path) -> Done {
    // Databases identify a coordinator by the name of its cluster. A new name per run keeps it apart from
    // earlier ones.
    let since_1970 = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_millis();
    let start = |name: &'static str| {
        let directory = directory.join(name);
        let name = format!("{name}-{since_1970:x}");
        let protocol = &options.protocol;
        async move { Supervisor::start_unwatched(&name, &directory, protocol, 3, Ports::Any).await }
    };
    let here = start("bench-1").await.map_err(Failure::Storage)?;
    let outcome = match start("bench-2").await {
        Ok(there) => {
            let outcome = rows(options, &here, &there).await;
            there.stop().await;
            outcome
        }
        Err(why) => Err(Failure::Storage(why)),
    };
    let outcome = match outcome {
        Ok(()) if options.runs > 0 => recovery::measure(options, &here).await,
        other => other,
    };
    here.stop().await;
    outcome
}

async fn rows(options: &BenchTransfers, here: &Supervisor, there: &Supervisor) -> Done {
    let mut session = Session::new(&here.endpoints(), 0, TIMEOUT);
    for name in ["bank1", "bank2"] {
        here.create_keyspace(name).await?;
    }
    here.add_keyspace_of(there, "bank3").await?;
    let mut databases = Vec::new();
    for (name, url) in ["db1", "db2"].into_iter().zip(&options.postgres) {
        here.register(
            name,
            &Registration::Postgres { url: url.clone(), member_certificate: false, identity: String::new() },
        )
        .await?;
        databases.push(Database { name: name.into(), url: url.clone() });
    }
    let outcome = table(options, here, &mut session, &planned(&databases)).await;
    for Database { name, url } in &databases {
        let dropped = async { Direct::connect(url).await?.drop_table().await }.await;
        dropped.map_err(|error| unusable(name, &error))?;
    }
    outcome
}

/// Measures the rows, one after the other.
async fn table(options: &BenchTransfers, here: &Supervisor, session: &mut Session, rows: &[Row]) -> Done {
    if !options.json {
        println!("{:<52} {:>12} {:>9} {:>9} {:>7}", "transfers", "each second", "p50 ms", "p99 ms", "failed");
    }
    let mut filled: Vec<String> = Vec::new();
    for row in rows {
        for place in [&row.from, &row.to] {
            if !filled.iter().any(|name| name == place.name()) {
                fill(session, place, options.accounts).await?;
                filled.push(place.name().to_owned());
            }
        }
        let figures = load(options, here, row).await;
        print_row(options, row, &figures);
        if figures.latencies.count() == 0 {
            let why = figures.last_error.unwrap_or_else(|| "no request was answered".into());
            return Err(Failure::No(format!("{}: no transfer succeeded: {why}.", row.name)));
        }
    }
    if !options.json && options.postgres.is_empty() {
        println!("(With --postgres, databases are measured too.)");
    }
    Ok(())
}

/// Returns the rows to measure.
fn planned(databases: &[Database]) -> Vec<Row> {
    let keyspace = |name: &str| Place::Keyspace(name.into());
    let mut pairs = vec![
        ["two keyspaces: one log entry", "two keyspaces: two updates, no protocol"],
        ["two clusters: two-phase commit", "two clusters: two updates, no protocol"],
    ];
    let mut places = vec![(keyspace("bank1"), keyspace("bank2")), (keyspace("bank1"), keyspace("bank3"))];
    if let Some(database) = databases.first() {
        pairs.push([
            "Synod and PostgreSQL: two-phase commit",
            "Synod and PostgreSQL: two updates, no protocol",
        ]);
        places.push((keyspace("bank1"), Place::Database(database.clone())));
    }
    if let [one, other, ..] = databases {
        pairs.push(["two PostgreSQL: two-phase commit", "two PostgreSQL: two updates, no protocol"]);
        places.push((Place::Database(one.clone()), Place::Database(other.clone())));
    }
    let mut rows = vec![Row {
        name: "one keyspace: one log entry",
        from: keyspace("bank1"),
        to: keyspace("bank1"),
        is_atomic: true,
    }];
    for ([atomic, plain], (from, to)) in pairs.into_iter().zip(places) {
        rows.push(Row { name: atomic, from: from.clone(), to: to.clone(), is_atomic: true });
        rows.push(Row { name: plain, from, to, is_atomic: false });
    }
    rows
}

async fn fill(session: &mut Session, place: &Place, accounts: u32) -> Result<(), Failure> {
    if let Place::Database(Database { name, url }) = place {
        let filled = async { Direct::connect(url).await?.fill(accounts).await }.await;
        return filled.map_err(|error| unusable(name, &error));
    }
    for first in (0..accounts).step_by(FILL as usize) {
        let work = Place::first_balances(first..accounts.min(first + FILL));
        let request =
            TransactionRequest { branches: vec![Branch::new(place.name(), work)], ..Default::default() };
        let filled = insist(Instant::now() + TIMEOUT, async || commit(session, &request).await).await;
        filled.map_err(|error| {
            Failure::No(format!("Cannot create the accounts of {}: {error}", place.name()))
        })?;
    }
    Ok(())
}

/// Runs a transaction. An abort is an error.
async fn commit(session: &mut Session, request: &TransactionRequest) -> Result<(), CallError> {
    let outcome: TransactionOutcome = session.send(Method::POST, "/v1/transactions", request).await?;
    match outcome.decision {
        Decision::Commit => Ok(()),
        Decision::Abort => {
            let message = outcome.why.unwrap_or_default();
            Err(CallError::Refused { status: 503, code: "aborted".into(), message })
        }
    }
}

/// Runs closed-loop clients until the time is up. If no transfer has succeeded by then, waits up to
/// [`TIMEOUT`] for the first one.
async fn load(options: &BenchTransfers, cluster: &Supervisor, row: &Row) -> Stats {
    let figures = Stats { span: options.span, failed: 0, latencies: Histogram::default(), last_error: None };
    let figures = Rc::new(RefCell::new(figures));
    let counted_from = Instant::now() + WARMUP;
    let until = counted_from + options.span;
    let bar = Progress::spinner();
    bar.set_message(row.name);
    let clients = (0..usize::from(options.clients)).map(|number| {
        let mut client = Client::new(cluster, number);
        let figures = Rc::clone(&figures);
        let mut rng = Rng::new(number as u64 + 1);
        let from = row.from.clone();
        let to = row.to.clone();
        let is_atomic = row.is_atomic;
        let accounts = options.accounts;
        tokio::task::spawn_local(async move {
            let is_over = || {
                let is_empty = figures.borrow().latencies.count() == 0;
                Instant::now() > if is_empty { until + TIMEOUT } else { until }
            };
            while !is_over() {
                let steps = steps(&from, &to, is_atomic, &mut rng, accounts);
                let begun = Instant::now();
                let mut done = Ok(());
                for step in &steps {
                    done = done.and(client.take(step).await);
                }
                if begun < counted_from || is_over() {
                    continue;
                }
                let mut figures = figures.borrow_mut();
                figures.span = figures.span.max(counted_from.elapsed());
                match done {
                    Ok(()) => figures.latencies.record(begun.elapsed()),
                    Err(why) => {
                        figures.failed += 1;
                        figures.last_error = Some(why);
                    }
                }
            }
        })
    });
    for client in clients.collect::<Vec<_>>() {
        // A client that panicked stops counting, which shows as a lower rate.
        let _ = client.await;
    }
    drop(bar);
    Rc::into_inner(figures).expect("the clients have ended").into_inner()
}

/// A client: a session with the cluster, and a connection to each database that it updates directly.
struct Client {
    session: Session,
    databases: LiteMap<String, Direct>,
}

impl Client {
    /// Creates the client with this number. Clients begin at different members.
    fn new(cluster: &Supervisor, number: usize) -> Client {
        Client { session: Session::new(&cluster.endpoints(), number, TIMEOUT), databases: LiteMap::new() }
    }

    async fn take(&mut self, step: &Step) -> Result<(), String> {
        let (Database { name, url }, account, by) = match step {
            Step::Transaction(request) => {
                let committed = commit(&mut self.session, request).await;
                return committed.map_err(|error| error.to_string());
            }
            Step::Update { database, account, by } => (database, *account, *by),
        };
        if !self.databases.contains_key(name) {
            let direct = Direct::connect(url).await.map_err(|error| describe_error(&error))?;
            self.databases.insert(name.clone(), direct);
        }
        let direct = self.databases.get_mut(name).expect("it is there now");
        let done = direct.add(account, by).await;
        if done.is_err() {
            // The connection itself may be broken.
            self.databases.remove(name);
        }
        done
    }
}

/// Returns the steps of one transfer, in order.
fn steps(from: &Place, to: &Place, is_atomic: bool, rng: &mut Rng, accounts: u32) -> Vec<Step> {
    let mut account = || rng.below(u64::from(accounts)) as u32;
    let source = account();
    let target = account();
    let amount = 1 + i64::from(source % 100);
    let branch = |place: &Place, work: Vec<Value>| Branch::new(place.name(), work);
    let transaction = |branches| Step::Transaction(TransactionRequest { branches, ..Default::default() });
    if is_atomic {
        let take = from.add(source, -amount);
        let give = to.add(target, amount);
        return vec![match from.name() == to.name() {
            true => transaction(vec![branch(from, vec![take, give])]),
            false => transaction(vec![branch(from, vec![take]), branch(to, vec![give])]),
        }];
    }
    let alone = |place: &Place, account, by| match place {
        Place::Keyspace(_) => transaction(vec![branch(place, vec![place.add(account, by)])]),
        Place::Database(database) => Step::Update { database: database.clone(), account, by },
    };
    vec![alone(from, source, -amount), alone(to, target, amount)]
}

fn print_row(options: &BenchTransfers, row: &Row, figures: &Stats) {
    let rate = figures.latencies.count() as f64 / figures.span.as_secs_f64();
    let [p50, p99] = [0.5, 0.99].map(|quantile| figures.latencies.quantile(quantile).as_secs_f64() * 1e3);
    if options.json {
        println!(
            "{}",
            json!({"row": row.name, "protocol": options.protocol, "clients": options.clients,
                "transfers-per-second": rate, "p50-ms": p50, "p99-ms": p99, "failed": figures.failed})
        );
    } else {
        println!("{:<52} {rate:>12.0} {p50:>9.1} {p99:>9.1} {:>7}", row.name, figures.failed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn database() -> Database {
        Database { name: "db1".into(), url: "postgres://localhost/bench".into() }
    }

    fn branches(step: &Step) -> usize {
        let Step::Transaction(request) = step else { return 0 };
        request.branches.len()
    }

    #[test]
    fn a_transfer_with_a_protocol_is_one_transaction_and_without_two_steps() {
        let mut rng = Rng::new(1);
        let one = Place::Keyspace("bank1".into());
        let other = Place::Database(database());
        let atomic = steps(&one, &other, true, &mut rng, 10);
        assert_eq!(atomic.iter().map(branches).collect::<Vec<_>>(), [2]);
        let plain = steps(&one, &other, false, &mut rng, 10);
        assert_eq!(plain.iter().map(branches).collect::<Vec<_>>(), [1, 0]);
        assert!(matches!(plain[1], Step::Update { by: 1.., .. }), "{plain:?}");
        let single = steps(&one, &one, true, &mut rng, 10);
        assert_eq!(single.iter().map(branches).collect::<Vec<_>>(), [1]);
        let Step::Transaction(request) = &single[0] else { unreachable!("it has a branch") };
        let amount = |op: &Value| op["add"]["by"].as_i64().expect("an amount");
        let work = &request.branches[0].work;
        assert_eq!(amount(&work[0]) + amount(&work[1]), 0);
    }

    #[test]
    fn databases_are_measured_where_they_are_named() {
        let databases = [database(), database()];
        assert_eq!([0, 1, 2].map(|count| planned(&databases[..count]).len()), [5, 7, 9]);
    }
}
