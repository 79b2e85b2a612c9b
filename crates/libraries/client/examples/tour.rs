//! The examples of the README. Start a cluster with `synod` first.

use futures_util::{StreamExt, TryStreamExt};
use std::time::Duration;
use synod_client::plan::Operations;
use synod_client::{Client, Config, Consistency, Error, LockOptions, Order, Result};
use synod_client::{Saga, SagaState, Transaction};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), BankError> {
    tour(&Client::new(Config::from_env()?)?).await
}

pub(crate) async fn tour(client: &Client) -> Result<(), BankError> {
    keys(client).await?;
    transactions(client).await?;
    orders(client).await?;
    sagas(client).await?;
    locks(client).await?;
    Ok(sessions(client).await?)
}

pub(crate) async fn keys(client: &Client) -> Result<()> {
    let mut keys = client.default_keyspace();
    keys.put("tour/mode", "slow").await?;
    keys.put_with_ttl("tour/workers/1", "alive", Duration::from_secs(10)).await?;

    let mut modes = keys.watch("tour/mode");
    assert_eq!(modes.try_next().await?, Some(Some("slow".into())));
    assert!(keys.put_if("tour/mode", Some("slow".into()), "fast", None).await?);
    assert_eq!(modes.try_next().await?, Some(Some("fast".into())));
    Ok(())
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum BankError {
    #[error("the balance is too low")]
    Overdraft,
    #[error(transparent)]
    Synod(#[from] Error),
}

async fn transfer(tx: Transaction, amount: u64) -> Result<u64, BankError> {
    let (ann, bob) = tokio::try_join!(tx.get_as::<u64>("tour/ann"), tx.get_as::<u64>("tour/bob"))?;
    let left = ann.unwrap_or(0).checked_sub(amount).ok_or(BankError::Overdraft)?;
    tx.put("tour/ann", left.to_string());
    tx.put("tour/bob", (bob.unwrap_or(0) + amount).to_string());
    Ok(left)
}

pub(crate) async fn transactions(client: &Client) -> Result<(), BankError> {
    client.default_keyspace().put("tour/ann", "500").await?;
    assert_eq!(client.transact(|tx| transfer(tx, 100)).await?, 400);
    assert!(matches!(client.transact(|tx| transfer(tx, 900)).await, Err(BankError::Overdraft)));
    Ok(())
}

async fn take_job(tx: Transaction) -> Result<Option<String>> {
    let Some((key, job)) = tx.scan("tour/jobs/").try_next().await? else { return Ok(None) };
    tx.delete(&key);
    Ok(Some(job.to_string()))
}

pub(crate) async fn orders(client: &Client) -> Result<(), BankError> {
    client.default_keyspace().put("tour/ann", "500").await?;
    let order = Order::new("tour/transfer/17").fingerprint("ann to bob: 100");
    assert_eq!(client.transact_once(order.clone(), |tx| transfer(tx, 100)).await?, 400);
    // The first result again. No money moves.
    assert_eq!(client.transact_once(order, |tx| transfer(tx, 100)).await?, 400);
    Ok(())
}

pub(crate) async fn sagas(client: &Client) -> Result<()> {
    client.default_keyspace().put("tour/cleo", "500").await?;
    let mut saga = Saga::new("transfer");
    saga.step("debit", "default", Operations::new().add_at_least("tour/cleo", -100, 0))
        .compensation(Operations::new().add("tour/cleo", 100));
    saga.step("credit", "default", Operations::new().add("tour/nobody", 100)).pivot();

    let id = client.start_saga_once("tour/transfer/18", &saga).await?;
    assert_eq!(client.wait_for_saga(&id).await?.state, SagaState::Compensated);
    Ok(())
}

pub(crate) async fn locks(client: &Client) -> Result<()> {
    let options = LockOptions { value: Some("host1:8080".into()), ..LockOptions::default() };
    let lock = client.lock("tour/scheduler", options).await?;
    // Any client can follow who leads.
    let holders = client.watch_holders("tour/scheduler").next().await.expect("it never ends")?;
    assert_eq!(holders[0].value, Some("host1:8080".into()));

    // Its writes take effect only while the lock is held.
    let leader = client.with_sequencer(lock.sequencer());
    leader.default_keyspace().put("tour/jobs/1", "send the mail").await?;
    tokio::select! {
        job = leader.transact(take_job) => assert!(job?.is_some()),
        () = lock.lost() => return Err(Error::LockLost),
    }
    lock.release().await
}

async fn sessions(client: &Client) -> Result<()> {
    let mut feed = client.create_keyspace("tour-feed", Consistency::Causal).await?;
    feed.put("post/1", "Is anybody there?").await?;
    feed.increment("likes/1", 1).await?;

    // Another client continues the session, and sees these writes at any member.
    let mut reader = client.keyspace("tour-feed");
    reader.session = feed.session;
    assert!(reader.counter("likes/1").await? > 0);
    let mut posts = reader.scan("post/");
    while let Some((key, text)) = posts.try_next().await? {
        println!("{key}: {text}");
    }
    Ok(())
}
