//! Recovery time after a coordinator crash.
//!
//! Clients transfer without a pause until the leader is killed with `kill -9`, and then stop. The recovery
//! time ends when a transaction that reads every account at both banks commits. It includes the leader
//! election. All transactions use two-phase commit, so that read waits for the locks of those in doubt.

use super::places::Place;
use super::{BenchTransfers, Client, Step, TIMEOUT, commit, steps};
use crate::common::api::Session;
use crate::common::failure::{Done, Failure};
use crate::tools::supervisor::Supervisor;
use serde_json::json;
use std::time::{Duration, Instant};
use synod_api::transactions::{Branch, Operation, RouteChoice, TransactionRequest};
use synod_lab::LiveVerb;
use synod_protocols::rng::Rng;
use tokio::sync::watch;

/// Duration of the load before the kill.
const BEFORE: Duration = Duration::from_secs(1);
/// Timeout of the recovery.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(30);
/// Interval between attempts to read, which limits the resolution of the result.
const READ_EVERY: Duration = Duration::from_millis(2);
/// Pause between runs, in which the killed member restarts and catches up.
const REST: Duration = Duration::from_secs(2);

/// Measures the recovery time in several runs and prints the distribution.
pub async fn measure(options: &BenchTransfers, cluster: &Supervisor) -> Done {
    let mut runs = Vec::new();
    for run in 0..options.runs {
        runs.push(once(options, cluster, run).await?);
        tokio::time::sleep(REST).await;
    }
    let mut took: Vec<f64> = runs.iter().map(|run| run.as_secs_f64() * 1e3).collect();
    took.sort_by(f64::total_cmp);
    let least = took[0];
    let median = took[took.len() / 2];
    let most = took[took.len() - 1];
    if options.json {
        println!(
            "{}",
            json!({"row": "recovery after kill -9 of the coordinator", "protocol": options.protocol,
                "runs": took.len(), "ms": took})
        );
    } else {
        println!(
            "\ntime from kill -9 of the coordinator until no account is locked: median {median:.0} ms, \
             {least:.0} to {most:.0} ({} runs)",
            took.len()
        );
    }
    Ok(())
}

async fn once(options: &BenchTransfers, cluster: &Supervisor, run: u64) -> Result<Duration, Failure> {
    let (tell_stop, stop) = watch::channel(false);
    let clients = (0..usize::from(options.clients)).map(|number| {
        let mut client = Client::new(cluster, number);
        let mut rng = Rng::new(run * 1_000 + number as u64);
        let mut stop = stop.clone();
        let accounts = options.accounts;
        tokio::task::spawn_local(async move {
            let from = Place::Keyspace("bank1".into());
            let to = Place::Keyspace("bank2".into());
            while !*stop.borrow() {
                let mut steps = steps(&from, &to, true, &mut rng, accounts);
                if let Step::Transaction(request) = &mut steps[0] {
                    request.route = RouteChoice::TwoPhase;
                }
                tokio::select! {
                    _ = client.take(&steps[0]) => {}
                    _ = stop.wait_for(|stop| *stop) => {}
                }
            }
        })
    });
    let clients: Vec<_> = clients.collect();
    tokio::time::sleep(BEFORE).await;
    let leader = cluster.leader().await?;
    cluster.act_on(&leader, LiveVerb::Kill).map_err(Failure::No)?;
    let killed = Instant::now();
    tell_stop.send_replace(true);
    for client in clients {
        client.await.map_err(|error| Failure::No(error.to_string()))?;
    }
    let read = read(options.accounts);
    let mut session = Session::new(&cluster.endpoints(), 0, TIMEOUT);
    while commit(&mut session, &read).await.is_err() {
        if killed.elapsed() > RECOVERY_TIMEOUT {
            return Err(Failure::No(format!(
                "The accounts could not be read within {RECOVERY_TIMEOUT:?} after the crash."
            )));
        }
        tokio::time::sleep(READ_EVERY).await;
    }
    let took = killed.elapsed();
    cluster.act_on(&leader, LiveVerb::Start).map_err(Failure::No)?;
    Ok(took)
}

/// Returns a transaction that reads every account at both banks.
fn read(accounts: u32) -> TransactionRequest {
    let gets = || (0..accounts).map(|account| Operation::Get { key: format!("a{account}") });
    let branches = vec![Branch::new("bank1", gets()), Branch::new("bank2", gets())];
    TransactionRequest { branches, route: RouteChoice::TwoPhase, timeout_ms: Some(1_000), at: None }
}
