//! The examples of the README. Start a cluster with `synod` first.

use synod_client::api::sagas::{SagaState, Work};
use synod_client::api::transactions::Operation;
use synod_client::{Client, Config, Consistency, Error, LockOptions, Result, Saga, Transaction};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    tour(&Client::new(Config::from_env()?)?).await
}

pub(crate) async fn tour(client: &Client) -> Result<()> {
    transactions(client).await?;
    sessions(client).await?;
    sagas(client).await?;
    locks(client).await
}

async fn transfer(mut tx: Transaction) -> Result<bool> {
    let ann: u64 = tx.get_as("bank", "ann").await?.unwrap_or(0);
    let bob: u64 = tx.get_as("bank", "bob").await?.unwrap_or(0);
    if ann < 100 {
        return Ok(false);
    }
    tx.put("bank", "ann", (ann - 100).to_string());
    tx.put("bank", "bob", (bob + 100).to_string());
    Ok(true)
}

async fn transactions(client: &Client) -> Result<()> {
    let mut bank = client.create_keyspace("bank", Consistency::Linearizable).await?;
    bank.put("ann", "500").await?;
    assert!(client.transact_once("transfer/17", transfer).await?);
    // The first result again. No money moves.
    assert!(client.transact_once("transfer/17", transfer).await?);
    Ok(())
}

async fn sessions(client: &Client) -> Result<()> {
    let mut feed = client.create_keyspace("feed", Consistency::Causal).await?;
    feed.put("post/1", "Is anybody there?").await?;
    feed.increment("likes/1", 1).await?;

    // Another client continues the session, and sees these writes at any member.
    let mut reader = client.keyspace("feed");
    reader.session = feed.session;
    assert!(reader.counter("likes/1").await? > 0);
    let mut posts = reader.scan("post/");
    while let Some((key, text)) = posts.next().await? {
        println!("{key}: {text}");
    }
    Ok(())
}

async fn sagas(client: &Client) -> Result<()> {
    let add = |key: &str, by: i64| {
        Work::Ops(vec![Operation::Add { key: key.into(), by: by.into(), at_least: Some(0) }])
    };
    let mut saga = Saga::new("transfer");
    saga.step("debit", "bank", add("ann", -100), Some(add("ann", 100)));
    saga.pivot("credit", "bank", add("nobody", 100));

    let id = client.start_saga(&saga, Some("transfer/18")).await?;
    assert_eq!(client.wait_for_saga(&id).await?.state, SagaState::Compensated);
    Ok(())
}

async fn locks(client: &Client) -> Result<()> {
    let lock = client.lock("interest", LockOptions::default()).await?;
    // Its transactions commit only while the lock is held.
    let holder = client.with_sequencer(lock.sequencer());
    tokio::select! {
        done = holder.transact(transfer) => done?,
        () = lock.lost() => return Err(Error::LockLost),
    };
    lock.release().await
}
