//! Transactions between keyspaces of one cluster, and invalid requests.

use super::*;

#[test]
fn a_committed_transfer_between_keyspaces_is_visible_to_later_reads() {
    let (_cluster, endpoints) = cluster();
    bank(&endpoints[0], "bank1", &["a"]);
    bank(&endpoints[1], "bank2", &["b"]);
    for (round, endpoint) in (1..).zip(&endpoints) {
        let mut request = transfer("a", "b", 10);
        let route = if round == 2 { "two-phase" } else { "one-entry" };
        request["route"] = route.into();
        let ended = run(endpoint, &request);
        let found = ended.json();
        assert_eq!((ended.status, &found["decision"]), (200, &json!("commit")), "{ended:?}");
        assert_eq!(found["route"], route);
        for reader in &endpoints {
            assert_eq!(value(reader, "bank1", "a"), json!((100 - 10 * round).to_string()));
            assert_eq!(value(reader, "bank2", "b"), json!((100 + 10 * round).to_string()));
        }
    }
    let read = json!({"branches": [
        {"participant": "bank1", "work": [{"get": {"key": "a"}}, {"get": {"key": "nobody"}}]},
        {"participant": "bank2", "work": [{"get": {"key": "b"}}]},
    ]});
    let read = run(&endpoints[0], &read).json();
    assert_eq!(read["answers"], json!({"bank1": ["70", null], "bank2": ["130"]}), "{read}");
    let open = surely(&endpoints[0], "GET", "/v1/transactions", &Value::Null).json();
    assert_eq!(open, json!({"transactions": []}));
}

#[test]
fn a_transaction_reads_its_own_writes() {
    let (_cluster, endpoints) = cluster();
    bank(&endpoints[0], "bank1", &["a", "c"]);
    let within = json!({"branches": [{"participant": "bank1", "work": [add("a", -30), add("c", 30), {"get": {"key": "a"}}]}]});
    let ended = run(&endpoints[0], &within).json();
    assert_eq!((&ended["decision"], &ended["route"]), (&json!("commit"), &json!("one-entry")), "{ended}");
    assert_eq!(ended["answers"]["bank1"], json!(["70"]));
    assert_eq!(value(&endpoints[0], "bank1", "a"), "70");
}

#[test]
fn a_refusal_of_one_participant_aborts_the_transaction() {
    let (_cluster, endpoints) = cluster();
    bank(&endpoints[0], "bank1", &["a"]);
    bank(&endpoints[0], "bank2", &["b"]);
    surely(&endpoints[0], "PUT", "/v1/keyspaces/bank2/keys/word", &json!({"value": "word"}));
    for (body, why) in [
        (transfer("a", "b", 101), "bank1: a has only 100"),
        (transfer("nobody", "b", 1), "bank1: nobody does not exist"),
        (transfer("a", "nobody", 1), "bank2: nobody does not exist"),
        (transfer("a", "word", 1), "bank2: the value of word is not a whole number"),
        (
            json!({"branches": [
                {"participant": "bank1", "work": [add("a", -1)]},
                {"participant": "bank2", "work": [{"expect": {"key": "b", "value": "99"}}]},
            ]}),
            "bank2: b does not have the expected value",
        ),
    ] {
        let ended = run(&endpoints[0], &body).json();
        assert_eq!((&ended["decision"], &ended["why"]), (&json!("abort"), &json!(why)), "{ended}");
    }
    assert_eq!(
        (value(&endpoints[0], "bank1", "a"), value(&endpoints[0], "bank2", "b")),
        (json!("100"), json!("100"))
    );
    let open = surely(&endpoints[0], "GET", "/v1/transactions?state=open", &Value::Null).json();
    assert_eq!(open, json!({"transactions": []}), "nothing is locked");
}

#[test]
fn invalid_transactions_are_refused_with_a_reason() {
    let (_cluster, endpoints) = cluster();
    bank(&endpoints[0], "bank1", &["a"]);
    surely(&endpoints[0], "PUT", "/v1/keyspaces/feed", &json!({"model": "causal"}));
    let branch =
        |participant: &str, work: Value| json!({"branches": [{"participant": participant, "work": work}]});
    let get = json!([{"get": {"key": "a"}}]);
    let many: Vec<Value> = (0..10_001).map(|_| json!({"get": {"key": "a"}})).collect();
    let mut slow = branch("bank1", get.clone());
    slow["timeout-ms"] = 61_000.into();
    for (body, status, code, why) in [
        (branch("nobody", get.clone()), 404, "participant-unknown", "`nobody` is neither a keyspace"),
        (branch("feed", get.clone()), 400, "not-on-the-log", "the keyspace `feed` is causal"),
        (branch("bank1", json!([])), 400, "empty", "the transaction is empty"),
        (json!({"branches": []}), 400, "empty", "the transaction is empty"),
        (branch("bank1", json!([{"take": {}}])), 400, "operation", "`take` does not exist"),
        (branch("bank1", json!([{"get": {"key": ""}}])), 400, "key", "a key is empty"),
        (branch("bank1", json!([{"get": {"key": "\u{0}x"}}])), 400, "key", "such keys are reserved"),
        (branch("bank1", json!(many)), 413, "too-large", "10001 operations"),
        (
            branch("bank1", json!([{"put": {"key": "k", "value": "v".repeat(1600 << 10)}}])),
            413,
            "too-large",
            "bytes",
        ),
        (slow, 400, "timeout", "use more than 0 and at most 60s"),
        (json!({"branch": []}), 400, "malformed", "unknown field `branch`"),
    ] {
        let refused = run(&endpoints[0], &body);
        assert_eq!((refused.status, refused.code().as_str()), (status, code), "{refused:?}");
        assert!(refused.text.contains(why), "{refused:?}");
    }
    let unknown = surely(&endpoints[0], "GET", "/v1/transactions/n1.2.3", &Value::Null);
    assert_eq!((unknown.status, unknown.code().as_str()), (404, "transaction-unknown"));
    let malformed = surely(&endpoints[0], "GET", "/v1/transactions/seven", &Value::Null);
    assert_eq!((malformed.status, malformed.code().as_str()), (400, "malformed"));
}

#[test]
fn concurrent_transactions_do_not_lose_updates() {
    let (_cluster, endpoints) = cluster();
    bank(&endpoints[0], "bank1", &["a", "c"]);
    bank(&endpoints[0], "bank2", &["b", "d"]);
    let committed: i64 = std::thread::scope(|scope| {
        let clients: Vec<_> = (0..6)
            .map(|i| {
                let endpoint = &endpoints[i % 3];
                scope.spawn(move || {
                    let (from, to) = if i % 2 == 0 { ("a", "b") } else { ("c", "d") };
                    let commits =
                        |_: &u32| run(endpoint, &transfer(from, to, 1)).json()["decision"] == "commit";
                    (0..15).filter(commits).count() as i64
                })
            })
            .collect();
        clients.into_iter().map(|client| client.join().expect("no client panics")).sum()
    });
    let amount = |bank: &str, key: &str| {
        let value = value(&endpoints[0], bank, key);
        value.as_str().expect("a number").parse::<i64>().expect("a number")
    };
    assert_eq!(amount("bank1", "a") + amount("bank1", "c"), 200 - committed);
    assert_eq!(amount("bank2", "b") + amount("bank2", "d"), 200 + committed);
    assert!(committed >= 6, "a conflict is a no, and yet {committed} of 90 got through");
}

/// Transfers 1 from a to b after `moved` such transfers. Because of its condition, the transfer can be
/// repeated if its outcome is unknown.
fn transfer_once(endpoint: &str, moved: i64) {
    let expected = json!({"expect": {"key": "a", "value": (100 - moved).to_string()}});
    let body = json!({"branches": [
        {"participant": "bank1", "work": [expected, add("a", -1)]},
        {"participant": "bank2", "work": [add("b", 1)]},
    ]});
    let left = (99 - moved).to_string();
    until("the transfer is committed", || {
        let is_committed = run(endpoint, &body).json()["decision"] == "commit";
        (is_committed || value(endpoint, "bank1", "a") == left).then_some(())
    });
}

#[test]
fn transactions_continue_after_a_leader_change_and_a_restart() {
    let (mut cluster, endpoints) = Cluster::start(3).with_endpoints();
    bank(&endpoints[0], "bank1", &["a"]);
    bank(&endpoints[0], "bank2", &["b"]);
    let mut moved = 0;
    for _ in 0..3 {
        transfer_once(&endpoints[0], moved);
        let leader = cluster.leader();
        cluster.down(leader);
        transfer_once(&endpoints[(leader + 1) % 3], moved + 1);
        moved += 2;
        cluster.up(leader);
        assert_eq!(value(&endpoints[leader], "bank2", "b"), json!((100 + moved).to_string()));
    }
    (0..3).for_each(|i| cluster.down(i));
    (0..3).for_each(|i| cluster.up(i));
    cluster.leader();
    transfer_once(&endpoints[0], moved);
    assert_eq!(value(&endpoints[1], "bank1", "a"), json!((99 - moved).to_string()));
}

#[test]
fn followers_redirect_to_the_leader() {
    let (cluster, endpoints) = cluster();
    let follower = (cluster.leader() + 1) % 3;
    let answer = exchange(&endpoints[follower], "POST", "/v1/transactions", &[], "{}").expect("an answer");
    assert_eq!((answer.status, answer.code().as_str()), (307, "not-leader"), "{answer:?}");
}

#[test]
fn a_leader_with_a_slow_disk_finds_a_new_keyspace() {
    const ROUNDS: usize = 60;
    let (cluster, endpoints) = Cluster::start(3).with_endpoints();
    let leader = cluster.leader();
    // These writes compete with the leader's syncs, so that the leader sometimes syncs last.
    let is_over = std::sync::atomic::AtomicBool::new(false);
    let (refused, asked) = std::thread::scope(|scope| {
        scope.spawn(|| {
            let mut other = tempfile::tempfile().expect("a file");
            while !is_over.load(std::sync::atomic::Ordering::Relaxed) {
                std::io::Seek::rewind(&mut other).expect("a file");
                std::io::Write::write_all(&mut other, &[7; 2 << 20]).expect("written");
                other.sync_all().expect("synced");
            }
        });
        let mut refused = Vec::new();
        let mut asked = 0;
        for round in 0..ROUNDS {
            let follower = (leader + 1 + round % 2) % 3;
            let name = format!("k{round}");
            let target = format!("/v1/keyspaces/{name}");
            let made = exchange(
                &endpoints[follower],
                "PUT",
                &target,
                &[],
                &json!({"model": "linearizable"}).to_string(),
            );
            if made.is_none_or(|made| made.status != 201) {
                continue;
            }
            let put = json!({"put": {"key": "a", "value": "1"}});
            let (target, body) = match round % 4 {
                0 | 1 => ("/v1/transactions", json!({"branches": [{"participant": name, "work": [put]}]})),
                _ => {
                    let ops = json!({"ops": [put]});
                    let step = json!({"name": "one", "service": name, "action": ops, "compensation": ops});
                    ("/v1/sagas", json!({"name": "one", "steps": [step]}))
                }
            };
            asked += 1;
            let answer = exchange(&endpoints[leader], "POST", target, &[], &body.to_string());
            refused.extend(answer.filter(|answer| answer.status == 404));
        }
        is_over.store(true, std::sync::atomic::Ordering::Relaxed);
        (refused, asked)
    });
    assert!(asked > ROUNDS / 2, "the leader was asked {asked} times only");
    assert!(refused.is_empty(), "refused {} of {asked} times: {:?}", refused.len(), refused[0]);
}
