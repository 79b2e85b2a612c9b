//! Times the features of this client, for `benches/features`. It needs a cluster in `SYNOD_ENDPOINTS`, and
//! prints a line of JSON for each feature, with its median time in milliseconds.

use futures_util::TryStreamExt;
use serde_json::json;
use std::time::{Duration, Instant};
use synod_client::plan::Operations;
use synod_client::{Client, Config, LockOptions, Result, Saga, SagaState, Transaction};

/// Time for which a call is repeated.
const SPAN: Duration = Duration::from_secs(1);
const SAMPLES_MIN: usize = 3;
/// Number of keys that one transaction writes to fill a prefix.
const BATCH_KEYS: usize = 100;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    if std::env::var_os("SYNOD_ENDPOINTS").is_none() {
        eprintln!("This benchmark needs a cluster. Run `python3 benches/features --only rust`.");
        return Ok(());
    }
    let client = &Client::new(Config::from_env()?)?;
    one_key(client, "256 B", 256).await?;
    one_key(client, "100 kB", 100_000).await?;
    many_keys(client, "100", 100).await?;
    many_keys(client, "10,000", 10_000).await?;
    time("lock and release", async |_| client.lock("lock", LockOptions::default()).await?.release().await)
        .await?;
    saga(client, 3).await?;
    saga(client, 30).await
}

async fn one_key(client: &Client, size: &str, bytes: usize) -> Result<()> {
    let mut keys = client.default_keyspace();
    let filler = "v".repeat(bytes);
    time(&format!("write {size}"), async |round| keys.put("key", format!("{round}{filler}")).await).await?;
    time(&format!("read {size}"), async |_| keys.get("key").await.map(drop)).await?;

    let mut changes = keys.watch("key");
    changes.try_next().await?;
    time(&format!("write {size} and see it in a watch"), async |round| {
        keys.put("key", format!("{filler}{round}")).await?;
        changes.try_next().await.map(drop)
    })
    .await
}

async fn many_keys(client: &Client, name: &str, count: usize) -> Result<()> {
    let prefix = format!("{count}/");
    let all = Vec::from_iter((0..count).map(|number| format!("{prefix}{number:08}")));
    for batch in all.chunks(BATCH_KEYS) {
        client.transact(|tx| rewrite(tx, batch, 0)).await?;
    }

    let mut keys = client.default_keyspace();
    time(&format!("list {name} keys"), async |_| {
        assert_eq!(keys.scan(&prefix).try_collect::<Vec<_>>().await?.len(), count);
        Ok(())
    })
    .await?;
    let some = &all[..count / 50];
    let feature = format!("transaction on {} keys", some.len());
    time(&feature, async |round| client.transact(|tx| rewrite(tx, some, round + 1)).await).await
}

async fn rewrite(tx: Transaction, keys: &[String], round: usize) -> Result<()> {
    tx.get_many(keys).await?;
    keys.iter().for_each(|key| tx.put(key, format!("{round:0256}")));
    Ok(())
}

async fn saga(client: &Client, steps: usize) -> Result<()> {
    let mut saga = Saga::new("steps");
    for step in 0..steps {
        saga.step(&format!("step{step}"), "default", Operations::new().put("saga", step.to_string()))
            .compensation(Operations::new().put("saga", ""));
    }
    time(&format!("saga of {steps} steps"), async |_| {
        let id = client.start_saga(&saga).await?;
        assert_eq!(client.wait_for_saga(&id).await?.state, SagaState::Done);
        Ok(())
    })
    .await
}

/// Repeats a call, which gets the number of its round, and prints its median time.
async fn time(feature: &str, mut call: impl AsyncFnMut(usize) -> Result<()>) -> Result<()> {
    let end = Instant::now() + SPAN;
    let mut samples = Vec::new();
    while samples.len() < SAMPLES_MIN || Instant::now() < end {
        let began = Instant::now();
        call(samples.len()).await?;
        samples.push(began.elapsed());
    }
    samples.sort();
    println!("{}", json!({"feature": feature, "value": samples[samples.len() / 2].as_secs_f64() * 1e3}));
    Ok(())
}
