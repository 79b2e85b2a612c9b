//! `synod demo bank`: transfers between two banks on real processes, while members are killed.
//!
//! For transactions, each bank has a cluster of three members, and the first one coordinates two-phase
//! commit. For sagas, both banks are keyspaces of one cluster.
//!
//! The demo succeeds if every read of all accounts found the correct total, no transaction is left open, and
//! the recorded history is linearizable. Sagas guarantee only the final total. Until then readers may find
//! money missing, and the demo shows for how long.

mod banks;
mod summary;
mod tasks;

use crate::common::api::{self, Client, Error, Request};
use crate::common::arguments::protocol;
use crate::common::failure::{Done, Failure};
use crate::common::progress::Progress;
use crate::common::runtime::{asked_to_stop, block_on};
use crate::tools::log::Log;
use crate::tools::supervisor::{Ports, Supervisor};
use banks::{BANKS, Banks};
use clap::{Args, ValueEnum};
use http::Method;
use serde_json::{Value, json};
use std::cell::RefCell;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::{Duration, Instant, SystemTime};
use summary::{Summary, thousands};
use synod_api::sagas::SagaPage;
use synod_api::to_json;
use synod_check::answer::Answer;
use synod_check::history::History;
use synod_check::judge::{Consistency, judge};
use synod_check::linearizable::Limits;
use synod_lab::LiveVerb;
use synod_protocols::rng::Rng;
use synod_server::parse_duration;
use tasks::{Context, open};
use tokio::sync::watch;
use tokio::task::{JoinHandle, LocalSet};

pub const EXAMPLE: &str = "\
Examples:
  synod demo bank
  synod demo bank --kill coordinator --for 2m --history history.jsonl
  # With sagas: reads may find money missing until a transfer ends
  synod demo bank --saga
  synod demo bank --protocol zab --json";

/// Time limit for creating the accounts.
const BEGIN_TIMEOUT: Duration = Duration::from_secs(30);

/// Time limit for the end: reading all accounts, and waiting until no transaction is open.
const END_TIMEOUT: Duration = Duration::from_secs(30);

/// Pause between attempts at the end.
const AGAIN: Duration = Duration::from_millis(50);

/// Timeout of the checker.
const JUDGE_TIMEOUT: Duration = Duration::from_secs(60);

/// Interval between updates of the progress.
const UPDATE_EVERY: Duration = Duration::from_millis(200);

/// Options of `synod demo bank`.
#[derive(Args, Debug, Clone)]
pub struct DemoBank {
    /// Consensus protocol: raft, multi-paxos, zab or viewstamped
    #[arg(long, value_name = "NAME", default_value = "raft", value_parser = protocol)]
    pub protocol: String,
    /// Duration of the load
    #[arg(long = "for", value_name = "TIME", default_value = "30s", value_parser = parse_duration)]
    pub span: Duration,
    /// Transfers per second of all clients together
    #[arg(long = "rate", value_name = "NUMBER", default_value_t = 40,
          value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub transfers_per_second: u32,
    /// Number of clients, each with one transfer in progress
    #[arg(long, value_name = "NUMBER", default_value_t = 6,
          value_parser = clap::value_parser!(u16).range(1..=200))]
    pub clients: u16,
    /// Number of accounts of each bank
    #[arg(long, value_name = "NUMBER", default_value_t = 8,
          value_parser = clap::value_parser!(u16).range(1..=100))]
    pub accounts: u16,
    /// Members to kill with `kill -9`
    #[arg(long, value_enum, default_value_t = Kill::Any)]
    pub kill: Kill,
    /// Interval between two kills
    #[arg(long, value_name = "TIME", default_value = "3s", value_parser = parse_duration)]
    pub kill_interval: Duration,
    /// Use sagas instead of transactions, so that readers see unfinished transfers
    #[arg(long)]
    pub saga: bool,
    /// Seed of the transfers and the kills [default: from the clock]
    #[arg(long, value_name = "NUMBER")]
    pub seed: Option<u64>,
    /// File for the clients' history, which `synod check` reads
    #[arg(long, value_name = "FILE")]
    pub history: Option<PathBuf>,
    /// Directory for the cluster's data [default: a temporary directory]
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    /// Print the result as JSON
    #[arg(long)]
    pub json: bool,
}

/// Members that `synod demo bank` kills.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Kill {
    /// The coordinator (the first cluster's leader) and random members in turn
    Any,
    /// Random members
    Members,
    /// Always the coordinator
    Coordinator,
    /// No member
    Nobody,
}

pub fn run(options: &DemoBank) -> Done {
    block_on(async { LocalSet::new().run_until(play(options)).await })
}

/// Results of a run, for its summary.
struct Finished {
    context: Context,
    end: End,
    span: Duration,
}

/// State of the banks after all clients have stopped.
struct End {
    /// Transactions and sagas that are still open.
    open: Vec<Value>,
    /// Sum of all accounts, or the reason why it could not be read.
    total: Result<i64, String>,
}

async fn play(options: &DemoBank) -> Done {
    let seed = options.seed.unwrap_or_else(|| {
        SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_nanos() as u64
    });
    let temporary = std::env::temp_dir().join(format!("synod-bank-{}", std::process::id()));
    let directory = options.data_dir.clone().unwrap_or_else(|| temporary.clone());
    let mut clusters = Vec::new();
    let outcome = async {
        for bank in &BANKS[..if options.saga { 1 } else { 2 }] {
            let directory = directory.join(bank);
            let started = Supervisor::start_unwatched(bank, &directory, &options.protocol, 3, Ports::Any);
            clusters.push(started.await.map_err(Failure::Storage)?);
        }
        context(options, seed, &clusters).await
    }
    .await;
    for cluster in clusters {
        cluster.stop().await;
    }
    if options.data_dir.is_none() {
        let _ = std::fs::remove_dir_all(&temporary);
    }
    let Finished { context, end, span } = outcome?;
    let history = context.log.borrow().history().map_err(Failure::No)?;
    print_summary(options, seed, &context.summary.borrow(), &end, &history, span)
}

/// Runs the demo, from creating the accounts to the final read of the total.
async fn context(options: &DemoBank, seed: u64, clusters: &[Supervisor]) -> Result<Finished, Failure> {
    let banks = Banks::new(options.accounts);
    let mut header = banks.header();
    header.source = Some("synod demo bank".into());
    header.about = Some(format!("{}, {:?}, seed {seed}", options.protocol, options.span));
    let (tell_stop, stop) = watch::channel(false);
    let context = Context {
        clusters: clusters.to_vec(),
        summary: Rc::new(RefCell::new(Summary::new(banks.total()))),
        banks,
        log: Rc::new(RefCell::new(Log::new(header, options.history.as_deref()).map_err(Failure::Usage)?)),
        started: Instant::now(),
        stop,
    };
    clusters[0].create_keyspace(BANKS[0]).await?;
    match clusters {
        [first, second] => first.add_keyspace_of(second, BANKS[1]).await?,
        _ => clusters[0].create_keyspace(BANKS[1]).await?,
    }
    let client = context.client(0);
    context.banks.open(&client, BEGIN_TIMEOUT).await?;
    let context = Context { started: Instant::now(), ..context };
    if !options.json {
        println!(
            "{} at {} and {}, {} each, on {} of three processes with {} (seed {seed})",
            thousands(context.banks.total()),
            BANKS[0],
            BANKS[1],
            thousands(context.banks.total() / BANKS.len() as i64),
            if options.saga { "one cluster" } else { "two clusters" },
            options.protocol
        );
    }
    let spawn_tasks = spawn_tasks(options, seed, &context);
    tokio::select! {
        () = progress(options, &context) => {}
        () = asked_to_stop() => {}
    }
    let span = context.started.elapsed();
    tell_stop.send_replace(true);
    for person in spawn_tasks {
        person.await.map_err(|error| Failure::No(format!("A task of the demo failed: {error}.")))?;
    }
    for cluster in clusters {
        // Members that are running return an error, which does not matter.
        cluster.names().iter().for_each(|name| drop(cluster.act_on(name, LiveVerb::Start)));
    }
    let end = end(options, &context, &client).await;
    Ok(Finished { context, end, span })
}

/// Starts all tasks of the demo.
fn spawn_tasks(options: &DemoBank, seed: u64, context: &Context) -> Vec<JoinHandle<()>> {
    let mut seeds = Rng::new(seed);
    let pause = Duration::from_secs_f64(f64::from(options.clients) / f64::from(options.transfers_per_second));
    let killer = Rng::new(seeds.next());
    let mut spawn_tasks = vec![
        tokio::task::spawn_local(tasks::count(context.clone())),
        tokio::task::spawn_local(tasks::monitor(context.clone())),
    ];
    if options.kill != Kill::Nobody {
        let kill = tasks::kill(context.clone(), killer, options.kill, options.kill_interval);
        spawn_tasks.push(tokio::task::spawn_local(kill));
    }
    spawn_tasks.extend((0..usize::from(options.clients)).map(|number| {
        let rng = Rng::new(seeds.next());
        tokio::task::spawn_local(tasks::pay(context.clone(), number, rng, pause, options.saga))
    }));
    spawn_tasks
}

/// Shows the progress until the time is up.
async fn progress(options: &DemoBank, context: &Context) {
    let bar = Progress::new(100, "%");
    loop {
        let now = context.started.elapsed();
        if now >= options.span {
            return;
        }
        bar.set_position((now.as_secs_f64() / options.span.as_secs_f64() * 100.0) as u64);
        bar.set_message(context.summary.borrow().line(now));
        tokio::time::sleep(UPDATE_EVERY.min(options.span - now)).await;
    }
}

/// Reads the total a last time, then waits until no transaction is open. The order matters: a successful read
/// has reached every account, so earlier transactions there are finished or known to the leader.
async fn end(options: &DemoBank, context: &Context, client: &Client) -> End {
    let until = Instant::now() + END_TIMEOUT;
    if options.saga {
        // Money may be missing while sagas are in progress.
        nothing_open(context, client, until).await;
    }
    let total = loop {
        match tasks::count_once(context, client).await {
            Ok(sum) => break Ok(sum),
            Err(why) if Instant::now() >= until => break Err(why),
            Err(_) => tokio::time::sleep(AGAIN).await,
        }
    };
    End { open: nothing_open(context, client, until).await, total }
}

/// Waits until no transaction is open. Returns those that are open when the time is up.
async fn nothing_open(context: &Context, client: &Client, until: Instant) -> Vec<Value> {
    loop {
        let open = match still_open(context, client).await {
            Ok(open) if open.is_empty() => return open,
            Ok(open) => open,
            Err(error) => vec![json!({"unreachable": api::describe(&error)})],
        };
        if Instant::now() >= until {
            return open;
        }
        tokio::time::sleep(AGAIN).await;
    }
}

/// Returns the transactions and sagas that are not finished.
async fn still_open(context: &Context, client: &Client) -> Result<Vec<Value>, Error> {
    let transactions = open(&context.monitors()).await?;
    let page: SagaPage = client.call(&Request::new(Method::GET, "/v1/sagas?state=open")).await?;
    Ok(transactions.iter().map(to_json).chain(page.sagas.iter().map(to_json)).collect())
}

/// Checks the history against a model. Returns `None` if it is undecided, and the reason unless the model
/// holds.
fn verdict(history: &History, model: Consistency) -> (Option<bool>, String) {
    let deadline = Instant::now() + JUDGE_TIMEOUT;
    let judged = judge(history, None, Some(model), &Limits::default(), &mut || Instant::now() >= deadline);
    match judged.map(|judgement| judgement.findings.into_iter().next()) {
        Ok(Some(finding)) => match finding.answer {
            Answer::Yes(_) => (Some(true), String::new()),
            Answer::No(reason) => (Some(false), format!("{}\n{}", reason.words, finding.explanation)),
            Answer::Unknown(why) => (None, why),
        },
        Ok(None) => (None, "the checker found nothing to judge".into()),
        Err(error) => (None, error.to_string()),
    }
}

/// Prints the results. Fails if a guarantee was violated.
fn print_summary(
    options: &DemoBank,
    seed: u64,
    summary: &Summary,
    end: &End,
    history: &History,
    span: Duration,
) -> Done {
    let model = Consistency::Linearizable;
    let (holds, why) = verdict(history, model);
    let wrong = complaints(options, summary, end, holds, &why);
    if options.json {
        let mut output = summary.json(span);
        output["protocol"] = options.protocol.as_str().into();
        output["by"] = if options.saga { "saga" } else { "transaction" }.into();
        output["seed"] = seed.into();
        output["left-open"] = end.open.clone().into();
        output["total"] = end.total.clone().ok().into();
        output[model.name()] = holds.into();
        output["wrong"] = wrong.clone().into();
        println!("{output}");
    } else {
        print_end(options, summary, end, holds, span);
    }
    match wrong.is_empty() {
        true => Ok(()),
        false => Err(Failure::No(wrong.join("\n       "))),
    }
}

/// Returns the violated guarantees. Sagas guarantee nothing about reads before their end.
fn complaints(
    options: &DemoBank,
    summary: &Summary,
    end: &End,
    holds: Option<bool>,
    why: &str,
) -> Vec<String> {
    let mut wrong = Vec::new();
    let money = &summary.money;
    match &end.total {
        Ok(sum) if *sum != money.expected => wrong.push(format!(
            "The total is {} at the end, instead of {}.",
            thousands(*sum),
            thousands(money.expected)
        )),
        Ok(_) => {}
        Err(why) => wrong.push(format!("The accounts could not be read at the end: {why}.")),
    }
    if !end.open.is_empty() {
        let first = &end.open[0];
        wrong.push(format!("{} transactions did not end. The first: {first}", end.open.len()));
    }
    if summary.committed == 0 {
        wrong.push("No transfer was committed.".into());
    }
    if !options.saga {
        if money.wrong > 0 {
            wrong.push(format!("{} of {} reads did not find all of the money.", money.wrong, money.reads));
        }
        match holds {
            Some(true) => {}
            Some(false) => wrong.push(format!("The clients' history is not linearizable: {why}")),
            None => wrong.push(format!("The check of the clients' history was not finished: {why}")),
        }
    }
    wrong
}

fn print_end(options: &DemoBank, summary: &Summary, end: &End, holds: Option<bool>, span: Duration) {
    let ms = |percent| summary.percentile_ms(percent).map_or("-".into(), |ms| format!("{ms:.1} ms"));
    let money = &summary.money;
    println!(
        "transfers  {} committed in {:.0} s ({:.0}/s), p50 {}, p99 {}",
        summary.committed,
        span.as_secs_f64(),
        summary.committed as f64 / span.as_secs_f64().max(0.001),
        ms(50),
        ms(99)
    );
    println!(
        "           {} aborted by a conflict, {} refused, {} timed out, {} of unknown outcome",
        summary.in_the_way, summary.refused, summary.unserved, summary.unknown
    );
    println!("kills      {}, {} of them of the coordinator", summary.kills, summary.coordinators_killed);
    println!("in doubt   at most {} transactions at a time", summary.in_doubt_max);
    let all = match money.wrong {
        0 => format!("in all {} reads", money.reads),
        wrong => format!("except in {wrong} of {} reads", money.reads),
    };
    println!(
        "total      {} {all}; at the end {}",
        thousands(money.expected),
        end.total.as_ref().map_or("unreadable".into(), |sum| thousands(*sum))
    );
    if options.saga {
        println!(
            "readers    found totals from {} to {}; a wrong total for {:.1} s, at most {:.0} ms at a time",
            thousands(money.least),
            thousands(money.most),
            money.wrong_time.as_secs_f64(),
            money.wrong_longest.as_secs_f64() * 1e3
        );
    }
    println!("left open  {}", end.open.len());
    println!(
        "checker    the clients' history is {}linearizable{}",
        match holds {
            Some(true) => "",
            Some(false) => "not ",
            None => "perhaps not ",
        },
        if options.saga { ", which sagas do not guarantee" } else { "" }
    );
    if let Some(path) = &options.history {
        let path: &Path = path;
        println!("history    {}", path.display());
    }
}
