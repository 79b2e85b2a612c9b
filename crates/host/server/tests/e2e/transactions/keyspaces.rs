//! Transactions between keyspaces of one cluster.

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
