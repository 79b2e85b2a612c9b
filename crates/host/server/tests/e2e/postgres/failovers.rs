//! A primary whose synchronous standby is missing. Nothing that a failover would undo may be reported.

use super::*;

/// Makes the server wait for a standby that does not exist, or for none.
async fn require_standby(banks: &Banks, name: &str) {
    let client = &banks.clients[&ONE];
    client
        .batch_execute(&format!("ALTER SYSTEM SET synchronous_standby_names = '{name}'"))
        .await
        .expect("set");
    client.batch_execute("SELECT pg_reload_conf()").await.expect("reloaded");

    // The checkpointer applies the setting a moment later.
    let probe = banks.server.connect("bank2").await;
    let sql = "UPDATE accounts SET balance = balance";
    loop {
        let mut write = std::pin::pin!(probe.batch_execute(sql));
        let waits = tokio::select! {
            _ = &mut write => false,
            () = end_a_wait(client, "pg_cancel_backend") => write.await.is_ok(),
        };
        if waits != name.is_empty() {
            return;
        }
    }
}

/// Waits until a session waits for the standby, and calls a function that cancels or terminates it.
async fn end_a_wait(client: &Client, function: &str) {
    let sql = format!("SELECT {function}(pid) FROM pg_stat_activity WHERE wait_event = 'SyncRep'");
    while client.query(&sql, &[]).await.expect("the sessions").is_empty() {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// Sends a message while all waits for the standby are ended in this way.
async fn say_impatiently(banks: &Banks, function: &str, message: Message) -> Option<Message> {
    let client = banks.server.connect("postgres").await;
    let end_all_waits = async {
        loop {
            end_a_wait(&client, function).await;
        }
    };
    tokio::select! {
        answer = say(banks.one(), message) => answer,
        answer = end_all_waits => answer,
    }
}

#[test]
fn a_commit_is_acknowledged_only_when_the_standby_has_it() {
    run(async {
        let banks = Banks::start().await;
        let hide_warnings = "ALTER DATABASE bank1 SET client_min_messages = error";
        banks.clients[&ONE].batch_execute(hide_warnings).await.expect("set");
        let one = adapter(&banks.server.url("bank1"), ONE);
        assert!(is_yes(&say(&one, SAYS.prepare(1, &add("a", -100))).await));
        require_standby(&banks, "missing").await;

        // The statement timeout ends the first wait. The repetition finds only the mark.
        for _ in 0..2 {
            assert_eq!(say(&one, SAYS.decide(1, Decision::Commit)).await, None);
            assert_eq!(banks.balance(ONE, "a").await, 900, "only the primary has committed");
        }
        let waiting = "SELECT FROM pg_stat_activity WHERE wait_event = 'SyncRep'";
        while !banks.clients[&ONE].query(waiting, &[]).await.expect("the sessions").is_empty() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }

        require_standby(&banks, "").await;
        assert_eq!(
            say(&one, SAYS.decide(1, Decision::Commit)).await,
            Some(Message::Ack { txn: SAYS.txn(1) })
        );
        let marks =
            banks.clients[&ONE].query("SELECT FROM synod_transactions", &[]).await.expect("the marks");
        assert_eq!((marks.len(), one.take_news()), (1, Vec::new()));
    });
}

#[test]
fn a_cancelled_or_terminated_wait_yields_no_vote_and_no_outcome() {
    run(async {
        let banks = Banks::start().await;
        // Raises the fence.
        say(banks.one(), SAYS.one_phase(1, &add("b", 0))).await.expect("it commits");
        let careless = statements(&[
            "update accounts set balance = balance + 1 where name = 'b'",
            "select set_config('synchronous_commit', 'off', true)",
            "select set_config('client_min_messages', 'error', false)",
        ]);

        for (first, function) in [(10, "pg_cancel_backend"), (20, "pg_terminate_backend")] {
            let messages = [
                SAYS.prepare(first, &add("a", -100)),
                SAYS.one_phase(first + 1, &careless),
                SAYS.one_phase(first + 2, &add("nobody", 1)),
                Message::Ask { txn: SAYS.txn(first + 3), incarnation: 0 },
            ];
            require_standby(&banks, "missing").await;
            for message in messages.iter().flat_map(|message| [message, message]) {
                assert_eq!(say_impatiently(&banks, function, message.clone()).await, None, "{message:?}");
            }

            require_standby(&banks, "").await;
            let mut answers = Vec::new();
            for message in messages {
                answers.push(say(banks.one(), message).await.map(|answer| answer.name()));
            }
            assert_eq!(answers, ["Yes", "Finished", "Finished", "Tell"].map(Some));
            say(banks.one(), SAYS.decide(first, Decision::Commit)).await.expect("acknowledged");
        }
        assert_eq!((banks.balance(ONE, "a").await, banks.balance(ONE, "b").await), (800, 2));
    });
}

#[test]
fn a_host_that_is_down_is_skipped() {
    run(async {
        let banks = Banks::start().await;
        let down = synod_server::local_addresses(1).expect("a free port")[0];
        let url = banks.server.url("bank1").replace('@', &format!("@{down},"));
        assert!(is_yes(&say(&adapter(&url, ONE), SAYS.prepare(1, &add("a", -100))).await));
    });
}
