//! Users that are no superusers, and may end only their own prepared transactions.

use super::*;

/// Starts banks with the users blue and green, which may both take the role tenant.
async fn start() -> (Banks, Postgres, Postgres) {
    let banks = Banks::start().await;
    let sql = format!(
        "CREATE ROLE tenant; GRANT ALL ON accounts TO tenant;
         CREATE USER blue PASSWORD '{PASSWORD}' IN ROLE tenant;
         CREATE USER green PASSWORD '{PASSWORD}' IN ROLE tenant;
         GRANT ALL ON synod_transactions, synod_coordinators, synod_heuristics TO blue, green"
    );
    banks.clients[&ONE].batch_execute(&sql).await.expect("created");
    let [blue, green] =
        ["blue", "green"].map(|user| adapter(&banks.server.url("bank1").replace("keeper", user), ONE));
    (banks, blue, green)
}

fn ack(number: u64) -> Option<Message> {
    Some(Message::Ack { txn: SAYS.txn(number) })
}

#[test]
fn work_that_takes_another_role_commits() {
    run(async {
        let (banks, blue, _) = start().await;
        let work = statements(&[
            "select set_config('role', 'tenant', true)",
            "update accounts set balance = balance - 100 where name = 'a' and current_user = 'tenant'",
            "select set_config('search_path', '', true)",
        ]);
        assert!(is_yes(&say(&blue, SAYS.prepare(1, &work)).await));
        let owner = banks.clients[&ONE].query_one("SELECT owner::text FROM pg_prepared_xacts", &[]).await;
        assert_eq!(owner.expect("it is prepared").get::<_, &str>(0), "blue");
        assert_eq!(say(&blue, SAYS.decide(1, Decision::Commit)).await, ack(1));

        say(&blue, SAYS.one_phase(2, &work)).await.expect("it ends");
        assert_eq!(banks.balance(ONE, "a").await, 800);
    });
}

#[test]
fn a_user_that_could_not_end_a_prepared_transaction_is_registered_only_after_the_advice() {
    run(async {
        let (banks, blue, green) = start().await;
        green.register().await.expect("nothing is prepared");
        assert!(is_yes(&say(&blue, SAYS.prepare(1, &add("a", -100))).await));
        let refusal = green.register().await.expect_err("it belongs to blue").to_string();
        assert_eq!(say(&green, SAYS.decide(1, Decision::Commit)).await, None);
        assert!(green.trouble().is_some_and(|why| why.contains("belongs to the role blue")));

        let (_, advice) = refusal.split_once("or run ").expect(&refusal);
        banks.clients[&ONE].batch_execute(advice).await.expect("granted");
        green.register().await.expect("it may take the role");
        assert_eq!(say(&green, SAYS.decide(1, Decision::Commit)).await, ack(1));
        assert_eq!(banks.balance(ONE, "a").await, 900);
    });
}

#[test]
fn the_former_login_ends_what_it_has_prepared_during_the_rotation() {
    run(async {
        let (banks, blue, mut green) = start().await;
        green.register().await.expect("nothing is prepared");
        assert!(is_yes(&say(&blue, SAYS.prepare(1, &add("a", -100))).await));
        assert!(is_yes(&say(&blue, SAYS.prepare(2, &add("b", 100))).await));

        green.continue_from(&blue);
        assert_eq!(say(&green, SAYS.decide(1, Decision::Commit)).await, ack(1));
        say(&green, SAYS.decide(2, Decision::Abort)).await;
        assert_eq!((banks.in_doubt().await, banks.balance(ONE, "a").await), (0, 900));
        assert_eq!(no(say(&blue, SAYS.prepare(4, &add("a", -100))).await).name(), "unavailable");
        let answer = say(&green, SAYS.prepare(3, &statements(&["select current_user"]))).await;
        assert!(format!("{answer:?}").contains("green"), "{answer:?}");
    });
}
