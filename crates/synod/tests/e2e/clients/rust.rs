//! The Rust client. With `--lossy`, the first response to every idempotency key is lost.

#[path = "../../../../libraries/client/examples/tour.rs"]
#[allow(dead_code, reason = "the test replaces `main`")]
mod tour;

use super::{Cluster, TIMEOUT};
use std::cell::Cell;
use std::collections::BTreeMap;
use std::time::Duration;
use synod_client::api::locks;
use synod_client::api::transactions::Operation;
use synod_client::{
    Client, Consistency, Error, Keyspace, LockOptions, Login, Method, Request, Result, Text, Transaction,
};

async fn increment(mut tx: Transaction) -> Result<u64> {
    let count = tx.get_as("bank", "count").await?.unwrap_or(0) + 1_u64;
    tx.put("bank", "count", count.to_string());
    Ok(count)
}

async fn keys(keyspace: &mut Keyspace) -> Result<Vec<String>> {
    let mut keys = Vec::new();
    let mut scan = keyspace.scan("");
    while let Some((key, _)) = scan.next().await? {
        keys.push(key.to_string());
    }
    Ok(keys)
}

fn code<T>(result: &Result<T>) -> Option<&str> {
    result.as_ref().err()?.code()
}

fn lasting(ttl: Duration) -> LockOptions {
    LockOptions { ttl, ..LockOptions::default() }
}

async fn show(client: &Client) -> Result<locks::Lock> {
    client.call(&Request::new(Method::GET, "/v1/locks/job")).await
}

#[tokio::test]
async fn the_examples_of_the_readme_take_effect_once_although_responses_are_lost() -> Result<()> {
    for block in include_str!("../../../../libraries/client/README.md").split("```").skip(1).step_by(2) {
        let (_, example) = block.split_once('\n').expect("a language");
        assert!(include_str!("../../../../libraries/client/examples/tour.rs").contains(example), "{example}");
    }
    let cluster = Cluster::start(&["--lossy"]);
    let client = cluster.client();
    tour::tour(&client).await?;
    let balances = client.transact(async |mut tx| tx.scan("bank", "").await).await?;
    assert_eq!(balances, BTreeMap::from([("ann".into(), "300".into()), ("bob".into(), "200".into())]));
    Ok(())
}

#[tokio::test]
async fn absent_keys_and_phantoms_are_conflicts() -> Result<()> {
    let cluster = Cluster::start(&["--lossy"]);
    let client = cluster.client();
    for (key, expected) in [("absent", 2), ("seat/1", 2), ("unrelated", 1)] {
        let attempts = Cell::new(0);
        let function = async |mut tx: Transaction| {
            attempts.set(attempts.get() + 1);
            let absent = tx.get("bank", "absent").await?;
            client.keyspace("bank").put(key, "1").await?;
            assert_eq!(tx.get("bank", "absent").await?, absent);
            tx.scan("bank", "seat/").await?;
            increment(tx).await
        };
        client.transact(function).await?;
        assert_eq!(attempts.get(), expected, "{key}");
    }
    assert_eq!(client.transact(increment).await?, 4);
    Ok(())
}

#[tokio::test]
async fn scans_span_pages_and_see_own_writes_which_an_error_discards() -> Result<()> {
    let cluster = Cluster::start(&[]);
    let client = cluster.client();
    let all: Vec<String> = (1_000..2_100).map(|number| number.to_string()).collect();
    let fill = async |mut tx: Transaction| {
        all.iter().for_each(|key| tx.put("bank", key, "x".repeat(1_100)));
        Ok(())
    };
    client.transact(fill).await?;
    let function = async |mut tx: Transaction| {
        tx.delete("bank", "1000");
        tx.put("bank", "2100", "");
        assert_eq!(tx.get("bank", "1000").await?, None);
        assert!(tx.scan("bank", "").await?.into_keys().eq((1_001..=2_100).map(|number| number.to_string())));
        Err::<(), _>(Error::Application("no".into()))
    };
    assert!(matches!(client.transact(function).await, Err(Error::Application(_))));
    assert_eq!(keys(&mut client.keyspace("bank")).await?, all);
    Ok(())
}

#[tokio::test]
async fn an_order_has_one_outcome_even_if_it_races_with_itself_or_is_refused() -> Result<()> {
    let cluster = Cluster::start(&["--lossy"]);
    let client = cluster.client();
    let mut bank = client.keyspace("bank");
    let withdraw = async |mut tx: Transaction| {
        tx.enlist("bank", Operation::Add { key: "ann".into(), by: (-1).into(), at_least: Some(0) });
        Ok(1)
    };
    let overtaken = async |tx| {
        client.transact_once("raced", withdraw).await?;
        withdraw(tx).await.map(|_| 2)
    };
    bank.put("ann", "1").await?;
    assert_eq!(client.transact_once("raced", overtaken).await?, 1);

    assert_eq!(code(&client.transact_once("refused", withdraw).await), Some("overdraft"));
    bank.put("ann", "1").await?;
    assert_eq!(code(&client.transact_once("refused", withdraw).await), Some("overdraft"));
    assert_eq!(bank.get("ann").await?, Some("1".into()));
    Ok(())
}

#[tokio::test]
async fn keys_and_data_types_work_at_every_level() -> Result<()> {
    let cluster = Cluster::start(&["--lossy"]);
    let client = cluster.client();
    let names = ["..", "a b+c&d=e?#%41", "a/../ü"];
    for model in Consistency::NAMES {
        let mut space = client.create_keyspace(model, model.parse().expect("a model")).await?;
        for key in names {
            space.put(key, vec![0xFF, 0]).await?;
            assert_eq!(space.get(key).await?, Some(Text::from(vec![0xFF, 0])));
        }
        space.delete(names[0]).await?;
        assert_eq!(space.session.is_some(), *model != "eventual");
        space.consistency = Some(Consistency::Eventual);
        assert_eq!(keys(&mut space).await?, names[1..]);
    }

    let mut space = client.keyspace("causal");
    let nothing = space.siblings("key").await?;
    for value in ["a", "b"] {
        space.replace("key", &nothing, value).await?;
        space.insert("key", value).await?;
    }
    let both = space.siblings("key").await?;
    assert_eq!(both.values.len(), 2);
    space.replace("key", &both, "c").await?;
    space.remove("key", "a").await?;
    assert_eq!(space.siblings("key").await?.values, [Text::from("c")]);
    assert_eq!(space.elements("key").await?, [Text::from("b")]);
    space.session = Some("forged".into());
    assert_eq!(code(&space.get("key").await), Some("session-malformed"));
    Ok(())
}

#[tokio::test]
async fn a_lock_excludes_others_until_it_is_dropped() -> Result<()> {
    let cluster = Cluster::start(&["--lossy"]);
    let client = cluster.client();
    let first = client.lock("job", lasting(TIMEOUT * 10)).await?;
    for wait in [Duration::ZERO, Duration::from_millis(200)] {
        assert_eq!(
            code(&client.lock("job", LockOptions { wait, ..lasting(TIMEOUT) }).await),
            Some("lock-held")
        );
    }
    assert_eq!(show(&client).await?.waiting, []);
    let token = first.fencing_token();
    drop(first);
    let second = client.lock("job", LockOptions { wait: TIMEOUT, ..lasting(TIMEOUT) }).await?;
    assert!(second.fencing_token() > token);
    second.release().await
}

#[tokio::test]
async fn renewals_keep_a_lock_until_it_is_broken() -> Result<()> {
    let cluster = Cluster::start(&[]);
    let client = cluster.client();
    // A busy machine can lose any lease.
    for _ in 0..20 {
        let lock = client.lock("job", lasting(Duration::from_secs(2))).await?;
        tokio::time::sleep(Duration::from_secs(3)).await;
        if let Some(holder) = show(&client).await?.holders.pop().filter(|_| lock.is_held()) {
            let request = Request::new(Method::DELETE, format!("/v1/locks/job/claims/{}", holder.id));
            let _ = client.call::<locks::Released>(&request).await;
            tokio::time::timeout(TIMEOUT, lock.lost()).await.expect("the holder is told");
            return Ok(());
        }
    }
    panic!("no lock has outlasted its lease");
}

#[tokio::test]
async fn a_paused_holder_knows_at_once_and_is_fenced() -> Result<()> {
    let cluster = Cluster::start(&[]);
    let client = cluster.client();
    let old = client.lock("job", lasting(Duration::from_secs(2))).await?;
    // This blocks the only thread, and so the renewals.
    std::thread::sleep(Duration::from_secs(2));
    assert!(!old.is_held());
    let _next = client.lock("job", lasting(TIMEOUT)).await?;
    let stale = client.with_sequencer(old.sequencer());
    assert_eq!(code(&stale.transact(increment).await), Some("sequencer-stale"));
    assert_eq!(code(&stale.keyspace("bank").put("a", "1").await), Some("sequencer-stale"));
    assert!(matches!(old.release().await, Err(Error::LockLost)));
    Ok(())
}

#[tokio::test]
async fn the_login_and_the_certificate_follow_the_redirect_to_the_leader() -> Result<()> {
    let mut cluster = Cluster::start(&["--size", "3", "--secure"]);
    for (count, endpoint) in (1..).zip(cluster.config.endpoints.clone()) {
        cluster.config.endpoints = vec![endpoint];
        assert_eq!(cluster.client().transact(increment).await?, count);
    }
    cluster.config.login = Some(Login::new("root", "wrong"));
    assert_eq!(code(&cluster.client().transact(increment).await), Some("unauthenticated"));
    Ok(())
}
