//! A bank on the Rust client under kills, partitions and pauses, judged by the checker. `SYNOD_FAULTS` sets
//! the number of faults.

use super::{Cluster, SYNOD};
use futures_util::TryStreamExt;
use futures_util::future::try_join_all;
use serde_json::{Value, json};
use std::fs::File;
use std::hash::{BuildHasher, RandomState};
use std::io::Write;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;
use synod_client::{Client, Result, Transaction};
use tokio::task::JoinSet;

const ACCOUNTS: [&str; 6] = ["a0", "a1", "a2", "a3", "a4", "a5"];
const CLIENTS: usize = 4;

#[tokio::test]
async fn one_group_is_strictly_serializable_under_faults() {
    check("1").await;
}

#[tokio::test]
#[ignore = "starts nine processes"]
async fn three_groups_are_strictly_serializable_under_faults() {
    check("3").await;
}

async fn check(groups: &str) {
    let (history, path) =
        tempfile::Builder::new().append(true).tempfile().expect("a file").keep().expect("kept");
    let shown = path.to_str().expect("UTF-8");
    let initial: Value = ACCOUNTS.into_iter().map(|account| (account, 100)).collect();
    record(&history, &json!({"synod-history": 1, "object": "bank", "initial": initial, "overdraft": false}));
    let faults = std::env::var("SYNOD_FAULTS").unwrap_or_else(|_| "3".to_owned());
    let options = ["--size", "3", "--groups", groups, "--faults", &faults, "--history", shown];
    let mut cluster = Cluster::start(&options);
    let mut bank = cluster.client().keyspace("bank");
    for account in ACCOUNTS {
        bank.put(account, "100").await.expect("written");
    }

    let history = Arc::new(history);
    let mut clients = JoinSet::new();
    for number in 0..CLIENTS {
        cluster.config.endpoints.rotate_left(2);
        // The deadline is shorter than most faults, so the checker also judges what the errors claim.
        clients.spawn(work(
            number,
            cluster.client().with_timeout(Duration::from_secs(3)),
            Arc::clone(&history),
        ));
    }
    let done =
        tokio::task::spawn_blocking(move || cluster.output.next().map(|_| cluster)).await.expect("no panic");
    assert!(done.is_some() && clients.try_join_next().is_none(), "the clients made no progress: see {shown}");
    clients.shutdown().await;

    // Each operation is a transaction on the whole bank, so linearizable means strictly serializable.
    let output = Command::new(SYNOD)
        .args(["check", shown, "--model", "linearizable", "--time-max", "10m"])
        .output()
        .expect("it runs");
    print!("{}", String::from_utf8_lossy(&output.stdout));
    assert!(output.status.success(), "Repeat with: synod check {shown}");
    std::fs::remove_file(&path).expect("removed");
}

async fn work(number: usize, client: Client, history: Arc<File>) {
    for id in (number..).step_by(CLIENTS) {
        tokio::time::sleep(Duration::from_millis(20)).await;
        let first = draw(ACCOUNTS.len());
        let from = ACCOUNTS[first];
        let to = ACCOUNTS[(first + 1 + draw(ACCOUNTS.len() - 1)) % ACCOUNTS.len()];
        let amount: u64 = 25 << draw(3);
        let is_read = draw(10) < 3;

        let mut call = match is_read {
            true => json!({"op": "read"}),
            false => json!({"op": "transfer", "from": from, "to": to, "amount": amount}),
        };
        call["event"] = "invoke".into();
        call["id"] = id.into();
        call["client"] = format!("c{number}").into();
        record(&history, &call);

        let function = async |tx: Transaction| {
            let tx = tx.keyspace("bank");
            if is_read { read(tx).await } else { transfer(tx, from, to, amount).await }
        };
        let result = if number == 0 && !is_read {
            // Calls again after every error, as a client does after a crash.
            loop {
                match client.transact_once(id.to_string(), function).await {
                    Err(error) => assert_eq!(error.code(), None, "{error}"),
                    outcome => break outcome,
                }
            }
        } else {
            client.transact(function).await
        };
        let outcome = match result {
            Ok(value) => json!({"event": "ok", "id": id, "value": value}),
            Err(error) if error.is_not_applied() => {
                json!({"event": "fail", "id": id, "error": error.to_string()})
            }
            Err(error) => json!({"event": "unknown", "id": id, "error": error.to_string()}),
        };
        record(&history, &outcome);
    }
}

/// Empty accounts are deleted, so that absent keys matter too.
async fn transfer(tx: Transaction, from: &str, to: &str, amount: u64) -> Result<Value> {
    // These first reads race for the snapshot. The scan stops at its first key, if there is one.
    let mut scan = tx.scan(to);
    let (source, target) = tokio::try_join!(tx.get_as::<u64>(from), scan.try_next())?;
    match source.unwrap_or(0).checked_sub(amount) {
        None => return Ok(false.into()),
        Some(0) => tx.delete(from),
        Some(left) => tx.put(from, left.to_string()),
    }
    let balance: u64 = target.map_or(0, |(_, text)| text.to_string().parse().expect("a number"));
    tx.put(to, (balance + amount).to_string());
    Ok(Value::Null)
}

async fn read(tx: Transaction) -> Result<Value> {
    let balances = try_join_all(ACCOUNTS.map(|account| tx.get_as::<u64>(account))).await?;
    Ok(ACCOUNTS.into_iter().zip(balances).map(|(account, balance)| (account, balance.unwrap_or(0))).collect())
}

fn draw(choices: usize) -> usize {
    RandomState::new().hash_one(0) as usize % choices
}

fn record(mut history: &File, event: &Value) {
    history.write_all(format!("{event}\n").as_bytes()).expect("written");
}
