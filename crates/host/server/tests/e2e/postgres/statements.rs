//! Statements as applications write them, and changes of the schema.

use super::*;
use serde_json::json;

/// Commits work in one phase, and returns its answer.
async fn commit(banks: &Banks, number: u64, work: &Bytes) -> Bytes {
    match say(banks.one(), SAYS.one_phase(number, work)).await {
        Some(Message::Finished { outcome: Outcome::Committed { answer }, .. }) => answer,
        other => panic!("{work:?} has not committed: {other:?}"),
    }
}

#[test]
fn comments_and_a_with_that_changes_rows_are_accepted() {
    run(async {
        let banks = Banks::start().await;
        let cases = [
            "-- name: Balance\nselect 0 as balance",
            "/* shop */ select balance from accounts where name = 'b'; -- one row",
            "(select 0 as balance) union (select 0)",
            "with paid as (update accounts set balance = 0 where name = 'a' returning balance) table paid",
            "with gone as (delete from accounts where name = 'b' returning balance) -- moved\n\
             insert into accounts select 'c', balance from gone returning balance;",
        ];
        for (number, sql) in (1..).zip(cases) {
            let answer = commit(&banks, number, &statements(&[sql])).await;
            assert_eq!(answer, r#"[{"rows":1,"values":[{"balance":0}]}]"#, "{sql}");
        }
        assert_eq!((banks.balance(ONE, "a").await, banks.balance(ONE, "c").await), (0, 0));

        let hidden = statements(&["/* select */ commit"]);
        assert_eq!(no(say(banks.one(), SAYS.prepare(9, &hidden)).await).name(), "failed");
    });
}

#[test]
fn a_parameter_is_stored_exactly_after_its_column_was_widened() {
    run(async {
        let banks = Banks::start().await;
        let client = &banks.clients[&ONE];
        client.batch_execute("CREATE TABLE prices AS SELECT 0::real AS amount").await.expect("created");
        let set = |amount| {
            Bytes::from(json!([{"sql": "update prices set amount = $1", "parameters": [amount]}]).to_string())
        };
        // Several times, so that each session has seen the statement.
        for number in 1..=3 {
            commit(&banks, number, &set("1.5")).await;
        }

        client.batch_execute("ALTER TABLE prices ALTER amount TYPE numeric(20, 2)").await.expect("widened");
        commit(&banks, 4, &set("1234567.89")).await;
        let stored = client.query_one("SELECT amount::text FROM prices", &[]).await.expect("a row");
        assert_eq!(stored.get::<_, &str>(0), "1234567.89");
    });
}

#[test]
fn a_table_that_is_rewritten_during_the_work_is_a_conflict_and_not_empty() {
    run(async {
        let banks = Banks::start().await;
        let timing = Timing { lock: TIMEOUT, statement: TIMEOUT, answer: TIMEOUT, open: TIMEOUT };
        let one = Postgres::new(&banks.server.url("bank1"), ONE, timing).expect("an address");
        let migration = banks.server.connect("bank1").await;
        let unchecked = statements(&["update accounts set balance = balance - 100 where name = 'a'"]);

        for (number, work, to) in [(1, add("a", -100), "numeric"), (2, unchecked, "bigint")] {
            let alter = format!("BEGIN; ALTER TABLE accounts ALTER balance TYPE {to}");
            migration.batch_execute(&alter).await.expect("rewritten");
            let migrate = async {
                banks.until_locks_are_awaited(1).await;
                migration.batch_execute("COMMIT").await.expect("committed");
            };
            let (answer, ()) = tokio::join!(say(&one, SAYS.prepare(number, &work)), migrate);
            assert_eq!(no(answer).name(), "conflict");
        }
        assert!(is_yes(&say(&one, SAYS.prepare(3, &add("a", -100))).await));
    });
}
