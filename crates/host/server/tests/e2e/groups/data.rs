//! Backups, drops, removals and large values in clusters with several groups.

use super::*;
use synod_protocols::Rng;

/// Runs work under an idempotency key. True if it has committed.
fn once(endpoint: &str, key: usize, work: &Value) -> bool {
    let key = format!("once {key}");
    let body = json!({"branches": [{"participant": "bank", "work": work}]});
    let ended = until("it is decided", || {
        let answer =
            ask(endpoint, "POST", "/v1/transactions", &[("idempotency-key", &key)], &body.to_string());
        (answer.status == 200).then(|| answer.json())
    });
    ended["decision"] == "commit"
}

fn read(endpoint: &str, path: &str) -> Value {
    succeed(endpoint, "GET", &format!("/v1/keyspaces/bank/keys{path}"), &Value::Null)
}

fn groups(first: &str) -> Vec<Value> {
    layout(first)["groups"].as_array().expect("groups").clone()
}

#[test]
fn backups_during_moves_have_each_transfer_with_its_idempotency_key() {
    let (clusters, [first, second, _]) =
        divided_with(|config| config.version_retention = Duration::from_secs(1));
    fill(&first, 8);
    move_range(&first, "a", 3);
    let mut committed = Vec::new();
    let mut files = Vec::new();
    std::thread::scope(|scope| {
        let moves = scope.spawn(|| {
            for (key, to) in [("m", 1), ("a", 2), ("m", 3), ("a", 1), ("m", 2), ("a", 3)] {
                move_range(&first, key, to);
            }
        });
        let first = &first;
        let files = &mut files;
        let directory = clusters[0].directory.path();
        let backups = scope.spawn(move || {
            while files.len() < 3 || !moves.is_finished() {
                files.push(directory.join(files.len().to_string()));
                save(first, &files[files.len() - 1]);
            }
        });
        for key in (0..).take_while(|_| !backups.is_finished()) {
            committed.extend(once(&second, key, &transfer()).then_some(key));
        }
    });
    assert!(!clusters[0].has_logged("old versions are gone"));
    for file in [&files[files.len() / 2], &files[files.len() - 1]] {
        let (cluster, left) = restored("raft", file);
        let new = cluster.endpoint(cluster.leader());
        let [a, z] = balances(&new);
        assert!(a + z == 0 && left.is_empty() && keys(&new).len() == 10, "{a}, {z}, {left:?}");
        let repeated = committed.iter().filter(|key| once(&new, **key, &transfer())).count();
        assert_eq!(
            balances(&new)[1],
            repeated as i64,
            "exactly the transfers in the backup are not executed again"
        );
    }
}

/// The steps of docs/how-to/groups.md.
#[test]
fn a_restored_cluster_above_its_quota_spreads_to_new_groups() {
    let (old, [first, _]) = divided();
    let mut rng = Rng::new(1);
    for number in 0..32 {
        let value: String = (0..64 << 10).map(|_| char::from(b'0' + rng.below(40) as u8)).collect();
        commit(
            &first,
            &json!([{"put": {"key": format!("{}{number:02}", ["b", "y"][number % 2]), "value": value}}]),
        );
    }
    let mut cluster = Cluster::stopped(1);
    let quota = 1_700 << 10;
    let file = cluster.directory.path().join("backup");
    let before = keys(&first);
    save(&first, &file);
    drop(old);
    let config = &mut cluster.configs[0];
    config.quota_backend_bytes = quota;
    restore_snapshot(&file, &config.data_dir, Founders::One(&config.members[0]), None, None)
        .expect("restored");
    cluster.up(0);
    let first = cluster.endpoint(cluster.leader());
    until("the alarm is raised", || put(&first, "k", "v").err().filter(|it| it.message.contains("space")));
    assert_eq!(keys(&first), before);

    let (_new, new) = waiting_group(|config| config.quota_backend_bytes = quota);
    add_group(&first, &[], &new);
    until("half of the keys have moved", || {
        (groups(&first)[1]["bytes"].as_u64() > Some(800 << 10)).then_some(())
    });
    until("the alarm ends", || put(&first, "k", "v").ok());
    assert_eq!((commit(&first, &transfer())["route"].as_str(), keys(&first)), (Some("two-phase"), before));
}

#[test]
fn a_restored_saga_is_compensated_or_finished_with_the_keys_of_all_groups() {
    let (clusters, [first, _]) = divided();
    let add = |key: &str, by: i64| json!({"ops": [{"add": {"key": key, "by": by}}]});
    let plan = json!({"name": "pay", "steps": [
        {"name": "take", "service": "bank", "action": add("z", -100), "compensation": add("z", 100)},
        {"name": "give", "service": "bank", "action": add("a", 100), "compensation": add("a", -100),
            "after": ["take"], "waits-for-person": true},
    ]});
    let wait_for = |endpoint: &str, path: &str, state: &str| {
        until(state, || Some(succeed(endpoint, "GET", path, &Value::Null)).filter(|it| it["state"] == state))
    };
    let [cancelled, resumed] = [(); 2].map(|()| {
        let begun = succeed(&first, "POST", "/v1/sagas", &plan);
        let path = format!("/v1/sagas/{}", begun["saga"].as_str().expect("an id"));
        wait_for(&first, &path, "paused");
        path
    });
    let file = clusters[0].directory.path().join("backup");
    save(&first, &file);

    let (cluster, _) = restored("raft", &file);
    let new = cluster.endpoint(cluster.leader());
    send(&new, "POST", &format!("{cancelled}/cancel"), &Value::Null);
    wait_for(&new, &cancelled, "compensated");
    send(&new, "POST", &format!("{resumed}/resume"), &Value::Null);
    assert_eq!(wait_for(&new, &resumed, "paused")["stuck"], false, "the step still needs its approval");
    send(&new, "POST", &format!("{resumed}/steps/give/resume"), &Value::Null);
    wait_for(&new, &resumed, "done");
    assert_eq!(balances(&new), [100, -100]);
}

#[test]
fn a_keyspace_is_dropped_in_all_groups() {
    let (mut clusters, [first, second]) = divided();
    let path = "/v1/keyspaces/bank";
    commit(&first, &json!([{"delete": {"key": "a"}}]));
    assert_eq!(send(&first, "DELETE", path, &Value::Null).code(), "keyspace-holds-keys");
    commit(&second, &json!([{"add": {"key": "z", "by": 1}}]));

    clusters[1].down(0);
    let forced = format!("{path}?force=true");
    until("the group is named", || {
        ask(&first, "DELETE", &forced, &[], "").text.contains("group 2").then_some(())
    });
    commit(&first, &json!([{"put": {"key": "a", "value": "open again"}}]));
    clusters[1].up(0);
    // An attempt that has timed out may have dropped it.
    assert!([200, 404].contains(&send(&first, "DELETE", &forced, &Value::Null).status));
    succeed(&first, "PUT", path, &json!({"model": "linearizable"}));
    move_range(&first, "", 2);
    assert_eq!(keys(&first).len(), 0);
    assert!([200, 404].contains(&send(&first, "DELETE", path, &Value::Null).status));
    let ranges = &layout(&first)["ranges"];
    assert_eq!((&ranges[0]["keyspace"], &ranges[1]), (&json!("default"), &Value::Null));
}

#[test]
fn a_retry_gets_the_first_outcome_whatever_has_happened_to_its_keyspaces() {
    let (_clusters, endpoints) = divided::<2>();
    let first = &endpoints[0];
    let replace = |name: &str, model: &str| {
        let path = format!("/v1/keyspaces/{name}");
        let dropped = send(first, "DELETE", &format!("{path}?force=true"), &Value::Null);
        assert!([200, 404].contains(&dropped.status), "{dropped:?}");
        succeed(first, "PUT", &path, &json!({"model": model}));
    };
    let work = json!([{"put": {"key": "z", "value": "paid"}}]);
    let branches = ["bank", "notes"].map(|name| json!({"participant": name, "work": work}));
    let body = json!({"branches": branches}).to_string();
    let mut outcomes = Vec::new();
    // Sends a new request and all earlier ones through each group.
    let mut pay = || {
        outcomes.push(None);
        for (number, outcome) in outcomes.iter_mut().enumerate() {
            let key = format!("order {number}");
            for endpoint in &endpoints {
                let id = until("it is decided", || {
                    let answer =
                        ask(endpoint, "POST", "/v1/transactions", &[("idempotency-key", &key)], &body);
                    (answer.status == 200).then(|| answer.json()["transaction"].take())
                });
                assert_eq!(outcome.get_or_insert(id.clone()), &id, "{key}");
            }
        }
    };

    replace("notes", "linearizable");
    pay();
    replace("bank", "linearizable");
    move_range(first, "", 2);
    pay();
    // The second group has a receipt that names this keyspace, but none of its ranges.
    replace("notes", "sequential");
    pay();
    replace("notes", "linearizable");
    replace("bank", "linearizable");
    move_range(first, "", 2);
    pay();
    replace("bank", "linearizable");
    pay();
}

#[test]
fn a_dead_group_is_removed_only_without_ranges() {
    let (mut clusters, [first, _, _]) = divided();
    for group in [2, 3] {
        clusters[group - 1].down(0);
        succeed(&first, "DELETE", &format!("/v1/groups/{group}"), &Value::Null);
    }
    let waits =
        |place: usize, words| groups(&first)[place]["waits-for"].as_str()?.contains(words).then_some(());
    until("the reason is shown", || waits(1, "restore a backup"));
    assert_eq!(succeed(&first, "POST", "/v1/groups/2/keep", &Value::Null)["groups"][1]["state"], "active");
    clusters[1].up(0);
    until("the empty group is removed", || (groups(&first).len() == 2).then_some(()));
    commit(&first, &transfer());
    assert_eq!((groups(&first)[1]["state"].as_str(), balances(&first)), (Some("active"), [-1, 1]));
}

#[test]
fn a_list_and_a_condition_outlast_a_move() {
    let (_clusters, [first, _]) = divided();
    let page = read(&first, "?limit=1");
    commit(&first, &json!([{"delete": {"key": "z"}}, {"put": {"key": "n", "value": "new"}}]));
    move_range(&first, "m", 1);
    let rest = read(&first, &format!("?after={}", page["next"].as_str().expect("there is more")));
    assert_eq!(rest["keys"], json!([{"key": "z", "value": "0"}]));
    let unchanged = |key| json!([{"unchanged": {"key": key, "since": page["version"]}}]);
    commit(&first, &unchanged("y"));
    assert!(!once(&first, 0, &unchanged("z")));
}

#[test]
#[ignore = "copies 400 MiB; `.ci/nightly` runs it"]
fn the_largest_values_are_routed_moved_and_backed_up() {
    let (clusters, [first, second]) = divided_with(|config| {
        (config.request_size_max, config.request_timeout) = (16 << 20, Duration::from_secs(60));
    });
    let value = |letter: &str| letter.repeat((16 << 20) - 100);
    let write = |work: Value| {
        let body = json!({"branches": [{"participant": "bank", "work": work}], "timeout-ms": 60_000});
        until("it commits", || {
            (succeed(&first, "POST", "/v1/transactions", &body)["decision"] == "commit").then_some(())
        });
    };
    write(json!([{"put": {"key": "x1", "value": value("1")}}]));
    write(json!([{"add": {"key": "a", "by": 0}}, {"put": {"key": "x2", "value": value("2")}}]));
    assert!(read(&first, "?prefix=x")["keys"][0]["value"] == value("1"));
    let file = clusters[0].directory.path().join("backup");
    save(&first, &file);
    let old = read(&first, "/z")["version"].as_str().expect("a version").to_owned();
    commit(&first, &json!([{"delete": {"key": "x2"}}]));
    move_range(&first, "m", 1);
    assert!(read(&second, &format!("/x2?at={old}"))["value"] == value("2"));
    let (cluster, _) = restored("raft", &file);
    assert!(read(&cluster.endpoint(cluster.leader()), "/x2")["value"] == value("2"));
}

#[test]
fn a_truncated_scan_says_where_to_continue() {
    let (_clusters, [first, _]) = divided();
    let put = json!({"put": {"key": "y", "value": "0"}});
    commit(&first, &json!([put]));
    for (after, limit, next) in [("", 2, Some("y")), ("a", 1, Some("y")), ("y", 1, None), ("", 3, None)] {
        let scan = json!({"scan": {"after": after, "limit": limit}});
        for work in [json!([scan]), json!([scan, put])] {
            let page = commit(&first, &work)["answers"]["bank"][0].take();
            assert_eq!(page["keys"].as_array().map(Vec::len), Some(limit), "{work}");
            assert_eq!(
                (page["more"].as_bool(), page["next"].as_str()),
                (Some(next.is_some()), next),
                "{work}"
            );
        }
    }
}

#[test]
fn a_keyspace_in_several_groups_refuses_the_transaction_of_another_cluster() {
    let (_groups, [first, _]) = divided();
    let (_cluster, [other]) = start();
    let far = json!({"kind": "cluster", "endpoints": [format!("http://{first}")], "keyspace": "bank"});
    until("it is registered", || {
        (send(&other, "PUT", "/v1/participants/far", &far).status < 300).then_some(())
    });

    let body = json!({"branches": [{"participant": "far", "work": transfer()}]}).to_string();
    until("it is refused", || {
        (ask(&other, "POST", "/v1/transactions", &[], &body).json()["code"] == "failed").then_some(())
    });
    assert_eq!(balances(&first), [0, 0]);
}
