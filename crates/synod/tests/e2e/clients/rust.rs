//! The Rust client. With `--lossy`, the first response to every idempotency key is lost.

use super::{Cluster, SYNOD, TIMEOUT};
use futures_util::{FutureExt, StreamExt, TryStreamExt};
use std::cell::Cell;
use std::time::Duration;
use synod_api::keyspaces::{Kind, Write};
use synod_api::locks;
use synod_client::plan::{Operations, Output};
use synod_client::{
    Client, Consistency, Error, ErrorCode, Keyspace, LockOptions, Login, Method, Operation, Order, Request,
    Result, Saga, SagaFilter, SagaState, Text, Transaction,
};

async fn increment(tx: Transaction) -> Result<u64> {
    let count = tx.get_as("count").await?.unwrap_or(0) + 1_u64;
    tx.put("count", count.to_string());
    Ok(count)
}

async fn keys(keyspace: &mut Keyspace) -> Result<Vec<String>> {
    keyspace.scan("").map_ok(|(key, _)| key.to_string()).try_collect().await
}

fn code<T>(result: &Result<T>) -> Option<ErrorCode> {
    result.as_ref().err()?.code()
}

fn add(key: &str, by: i64) -> Operation {
    Operation::Add { key: key.into(), by, at_least: Some(0) }
}

fn lasting(ttl: Duration) -> LockOptions {
    LockOptions { ttl, ..LockOptions::default() }
}

async fn show(client: &Client) -> Result<locks::Lock> {
    client.call(&Request::new(Method::GET, "/v1/locks/job")).await
}

#[tokio::test]
async fn absent_keys_and_phantoms_are_conflicts_but_keys_beyond_a_scan_are_not() -> Result<()> {
    let cluster = Cluster::start(&["--lossy"]);
    let client = cluster.client();
    client.default_keyspace().put("job/5", "").await?;
    for (key, expected) in [("absent", 2), ("seat/1", 2), ("job/6", 1), ("job/4", 2), ("unrelated", 1)] {
        let attempts = Cell::new(0);
        let function = async |tx: Transaction| {
            attempts.set(attempts.get() + 1);
            let absent = tx.get("absent").await?;
            client.default_keyspace().put(key, "1").await?;
            assert_eq!(tx.get("absent").await?, absent);
            tx.scan("seat/").try_collect::<Vec<_>>().await?;
            tx.scan("job/").try_next().await?;
            increment(tx).await
        };
        client.transact(function).await?;
        assert_eq!(attempts.get(), expected, "{key}");
    }
    assert_eq!(client.transact(increment).await?, 6);
    Ok(())
}

#[tokio::test]
async fn scans_span_pages_and_see_own_writes_which_an_error_discards() -> Result<()> {
    let cluster = Cluster::start(&[]);
    let client = cluster.client();
    let all: Vec<String> = (1_000..2_100).map(|number| number.to_string()).collect();
    let fill = async |tx: Transaction| -> Result<()> {
        all.iter().for_each(|key| tx.keyspace("bank").put(key, "x".repeat(1_100)));
        Ok(())
    };
    client.transact(fill).await?;
    let function = async |tx: Transaction| -> Result<(), Box<dyn std::error::Error>> {
        let tx = tx.keyspace("bank");
        tx.delete("1000");
        tx.put("1500", "");
        tx.put("2100", "");
        assert_eq!(tx.get("1000").await?, None);
        let keys: Vec<String> = tx.scan("").map_ok(|(key, _)| key).try_collect().await?;
        assert!(keys.into_iter().eq((1_001..=2_100).map(|number| number.to_string())));
        Err("no".into())
    };
    assert_eq!(client.transact(function).await.expect_err("its own error").to_string(), "no");

    let mut bank = client.keyspace("bank");
    assert_eq!(keys(&mut bank).await?, all);
    let mut states = bank.watch_prefix("").map_ok(|state| state.len());
    assert_eq!(states.try_next().await?, Some(1_100));
    assert_eq!(bank.delete_prefix("1").await?, 1_000);
    assert_eq!(states.try_next().await?, Some(100));
    Ok(())
}

#[tokio::test]
async fn an_order_has_one_outcome_even_if_it_races_with_itself_or_is_refused() -> Result<()> {
    let cluster = Cluster::start(&["--lossy"]);
    let client = cluster.client();
    let mut bank = client.keyspace("bank");
    let withdraw = async |tx: Transaction| -> Result<u8> {
        tx.enlist("bank", add("ann", -1));
        Ok(1)
    };
    let overtaken = async |tx| {
        client.transact_once("raced", withdraw).await?;
        withdraw(tx).await.map(|_| 2)
    };
    bank.put("ann", "1").await?;
    assert_eq!(client.transact_once("raced", overtaken).await?, 1);
    let other = client.transact_once(Order::new("raced").fingerprint("bob"), withdraw).await;
    assert!(matches!(other, Err(Error::OrderReused(_))), "{other:?}");

    assert_eq!(code(&client.transact_once("refused", withdraw).await), Some(ErrorCode::Overdraft));
    bank.put("ann", "1").await?;
    assert_eq!(code(&client.transact_once("refused", withdraw).await), Some(ErrorCode::Overdraft));
    assert_eq!(bank.get("ann").await?, Some("1".into()));
    Ok(())
}

#[tokio::test]
async fn many_keys_are_read_in_spite_of_their_size_and_with_own_additions() -> Result<()> {
    let cluster = synod_client::testing::Cluster::start_program(SYNOD).await?;
    let mut space = cluster.client.default_keyspace();
    let large = Text::from("x".repeat(600_000));
    for (key, value) in [("a", large.clone()), ("b", large.clone()), ("n", "10".into())] {
        space.put(key, value).await?;
    }
    let function = async |tx: Transaction| {
        tx.add("n", 1);
        tx.put("m", "1");
        tx.add("m", 2);
        let scanned: Vec<_> = tx.scan("n").try_collect().await?;
        assert_eq!(scanned, [("n".to_owned(), "11".into())]);
        tx.get_many(&["n", "a", "absent", "b", "m", "n"]).await
    };
    let [n, m] = [Some("11".into()), Some("3".into())];
    let expected = [n.clone(), Some(large.clone()), None, Some(large), m.clone(), n.clone()];
    assert_eq!(cluster.client.transact(function).await?, expected);
    assert_eq!([space.get("n").await?, space.get("m").await?], [n, m]);

    let overdraw = async |tx: Transaction| -> Result<()> {
        tx.add_at_least("n", -12, 0);
        tx.put("n", "0");
        Ok(())
    };
    assert_eq!(code(&cluster.client.transact(overdraw).await), Some(ErrorCode::Overdraft));
    Ok(())
}

#[tokio::test]
async fn an_order_gets_its_saga_and_the_result_of_its_participant_again() -> Result<()> {
    let cluster = Cluster::start(&["--lossy"]);
    let client = cluster.client();
    let mut saga = Saga::new("ship");
    saga.step("ship", "default", Operations::new().add("count", 10)).pivot();
    let buy = async |tx: Transaction| -> Result<_> {
        let read = tx.enlist("default", Operation::Get { key: "count".into() });
        assert!(read.result().is_err());
        let started = tx.start_saga(&saga);
        increment(tx).await?;
        Ok((read, started))
    };
    for (order, count) in [(Some("a"), "1"), (Some("a"), "1"), (None, "12")] {
        let (read, started) = match order {
            Some(order) => client.transact_once(order, buy).await?,
            None => client.transact(buy).await?,
        };
        assert_eq!(read.result()?, serde_json::json!([count]));
        assert_eq!(client.wait_for_saga(&started.result()?).await?.state, SagaState::Done);
    }
    assert_eq!(client.default_keyspace().get("count").await?, Some("22".into()));
    Ok(())
}

#[tokio::test]
async fn a_saga_waits_for_times_and_for_an_approval() -> Result<()> {
    let cluster = Cluster::start(&[]);
    let client = cluster.client();
    let day = Duration::from_hours(24);
    let mut saga = Saga::new("bonus");
    saga.wait("nap", day);
    saga.wait_until("soon", std::time::SystemTime::now() + Duration::from_millis(300));
    saga.approval("review", day);
    saga.step("pay", "bank", Operations::new().put("bonus", Output::new("review"))).pivot();
    let approved = client.start_saga(&saga).await?;
    let refused = client.start_saga(&saga).await?;

    client.approve_saga_with(&approved, "review", 7).await?;
    client.skip_saga_wait(&approved, "nap").await?;
    client.refuse_saga(&refused, "review", "too much").await?;
    assert_eq!(client.wait_for_saga(&approved).await?.steps[2].output, Some(7.into()));
    assert_eq!(client.wait_for_saga(&refused).await?.state, SagaState::Compensated);
    Ok(())
}

#[tokio::test]
async fn sagas_are_listed_approved_and_cancelled() -> Result<()> {
    let cluster = Cluster::start(&[]);
    let client = cluster.client();
    client.keyspace("bank").put("ann", "0").await?;
    let mut saga = Saga::new("bonus");
    saga.step("pay", "bank", Operations::new().add("ann", 1)).pivot().waits_for_person();
    let approved = client.start_saga_once("approved", &saga).await?;
    let cancelled = client.start_saga(&saga).await?;
    assert_eq!(client.start_saga_once("approved", &saga).await?, approved);

    let paused = SagaFilter { state: Some(SagaState::Paused), ..SagaFilter::default() };
    while client.sagas(&paused).try_collect::<Vec<_>>().await?.len() < 2 {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    let by_order = SagaFilter {
        order_id: Some("approved".into()),
        name_contains: Some("BON".into()),
        since: Some(std::time::UNIX_EPOCH),
        ..SagaFilter::default()
    };
    assert_eq!(
        client.sagas(&by_order).map_ok(|it| it.saga).try_collect::<Vec<_>>().await?,
        [approved.as_str()]
    );
    client.approve_saga(&approved, "pay").await?;
    client.cancel_saga(&cancelled).await?;
    assert_eq!(client.wait_for_saga(&approved).await?.state, SagaState::Done);
    assert_eq!(client.wait_for_saga(&cancelled).await?.state, SagaState::Compensated);
    Ok(())
}

#[tokio::test]
async fn a_claim_is_released_even_if_its_future_is_dropped_before_the_response() -> Result<()> {
    let cluster = Cluster::start(&[]);
    let client = cluster.client();
    let mut holders = client.watch_holders("job");
    let mut acquiring = Box::pin(client.lock("job", lasting(TIMEOUT * 10)));
    assert!(acquiring.as_mut().now_or_never().is_none());
    while holders.next().await.expect("it never ends")?.is_empty() {}

    drop(acquiring);
    client.lock("job", LockOptions { wait: TIMEOUT, ..lasting(TIMEOUT) }).await?.release().await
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
    assert_eq!(code(&space.get("key").await), Some(ErrorCode::SessionMalformed));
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
            Some(ErrorCode::LockHeld)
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
    assert_eq!(code(&stale.transact(increment).await), Some(ErrorCode::SequencerStale));
    assert_eq!(code(&stale.keyspace("bank").put("a", "1").await), Some(ErrorCode::SequencerStale));
    assert!(matches!(old.release().await, Err(Error::LockLost)));
    Ok(())
}

#[tokio::test]
async fn any_one_member_serves_a_client_with_a_login_and_a_certificate() -> Result<()> {
    let mut cluster = Cluster::start(&["--size", "3", "--secure"]);
    for (count, endpoint) in (1..).zip(cluster.config.endpoints.clone()) {
        cluster.config.endpoints = vec![endpoint];
        assert_eq!(cluster.client().transact(increment).await?, count);
    }
    cluster.config.login = Some(Login::new("root", "wrong"));
    assert_eq!(code(&cluster.client().transact(increment).await), Some(ErrorCode::Unauthenticated));
    Ok(())
}

#[test]
fn a_ttl_is_read_from_every_group_at_every_level() {
    let cluster = Cluster::start(&["--groups", "2"]);
    synod::common::runtime::block_on(async {
        let mut bank = cluster.client().keyspace("bank");
        let hour = Duration::from_secs(3_600);
        let keys = [("a1", Some(hour)), ("a2", None), ("a3", Some(2 * hour))];
        for (key, ttl) in keys {
            assert!(bank.put_if(key, None, "1", ttl).await.expect("written"));
        }
        for level in [Consistency::Linearizable, Consistency::Eventual] {
            bank.consistency = Some(level);
            for (key, ttl) in keys {
                assert_eq!(bank.ttl(key).await.expect("read"), ttl, "{key}, {level}");
            }
            let listed: Vec<_> =
                bank.entries("", None).map_ok(|it| it.ttl_ms).try_collect().await.expect("read");
            assert_eq!(listed, [Some(3_600_000), None, Some(7_200_000)], "{level}");
        }

        bank.consistency = None;
        let unchanged_since = bank.read("a3", Kind::Register).await.expect("read").version;
        let write = Write { unchanged_since, ..Write::put("2") };
        bank.write("a3", &write).await.expect("it is unchanged");
        assert_eq!(code(&bank.write("a3", &write).await), Some(ErrorCode::Precondition));
    });
}
