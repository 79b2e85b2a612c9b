//! Causal and eventual keyspaces of running members.

mod members;

use crate::client::page;
use crate::common::keyspaces::{Api, Session, value};
use crate::common::*;
use serde_json::{Value, json};
use std::fs;
use std::path::PathBuf;
use std::time::{Duration, Instant};
use synod_etcd::proto::etcdserverpb as pb;

impl Cluster {
    fn api(&self, i: usize) -> Api {
        Api::to(&self.endpoint(i))
    }

    fn running(&self) -> Vec<usize> {
        (0..self.servers.len()).filter(|i| self.servers[*i].is_some()).collect()
    }

    /// Creates a keyspace, and waits until it has started at every running member.
    fn create(&self, name: &str, model: &str) {
        let first = self.running()[0];
        let path = format!("/v1/keyspaces/{name}");
        until("the keyspace is made", || {
            let made =
                self.api(first).ask("PUT", &path, &Session::default(), Some(&json!({ "model": model })));
            (made.0 < 300).then_some(())
        });
        for i in self.running() {
            until("it has begun", || (self.api(i).figures(name)["status"] == "member").then_some(()));
        }
    }

    fn drop_keyspace(&self, name: &str) {
        let path = format!("/v1/keyspaces/{name}?force=true");
        until("it is dropped", || {
            let dropped = self.api(0).ask("DELETE", &path, &Session::default(), None);
            (dropped.0 == 200).then_some(())
        });
    }

    fn directory(&self, i: usize, name: &str) -> PathBuf {
        let id = self.api(i).figures(name)["id"].as_u64().expect("it runs there");
        self.configs[i].data_dir.join("keyspaces").join(id.to_string())
    }

    /// Waits until all running members have the same content and no more updates to exchange.
    fn converge(&self, name: &str) -> Duration {
        let begun = Instant::now();
        until("all show the same", || self.is_same(name).then_some(()));
        begun.elapsed()
    }

    fn is_same(&self, name: &str) -> bool {
        let all: Vec<Value> = self.running().into_iter().map(|i| self.api(i).figures(name)).collect();
        let same = |what: &str| all.iter().all(|one| !one[what].is_null() && one[what] == all[0][what]);
        same("digest") && same("updates") && all.iter().all(|one| one["behind"] == 0)
    }

    /// Partitions a member from all others, or heals that partition.
    fn part(&self, i: usize, cut: bool) {
        let what = if cut { "block" } else { "unblock" };
        for (from, to) in (0..self.configs.len()).filter(|j| *j != i).flat_map(|j| [(i, j), (j, i)]) {
            if self.servers[from].is_some() {
                let body = json!({what: [self.configs[to].name]}).to_string();
                assert_eq!(post_fault(&self.endpoint(from), &body).0, 200);
            }
        }
    }
}

#[test]
fn both_sides_of_a_partition_accept_writes_and_converge() {
    let cluster = Cluster::start(3);
    cluster.leader();
    cluster.create("feed", "causal");
    cluster.create("cache", "eventual");
    cluster.part(2, true);
    let mut majority = cluster.api(0);
    let mut minority = cluster.api(2);
    for space in ["feed", "cache"] {
        for i in 0..50 {
            let one = format!("a{i}");
            let other = format!("b{i}");
            majority.put(space, &one, "from the majority", &mut Session::default()).expect("taken");
            minority.put(space, &other, "from the minority", &mut Session::default()).expect("taken");
            let add = json!({"kind": "counter", "add": 1});
            majority.write(space, "visits", &add, &mut Session::default()).expect("taken");
            minority.write(space, "visits", &add, &mut Session::default()).expect("taken");
            majority.put(space, "both", "early", &mut Session::default()).expect("taken");
        }
        minority.put(space, "both", "late", &mut Session::default()).expect("taken");
        assert_eq!(majority.get(space, "b0", &mut Session::default()), Ok(Value::Null));
        assert_eq!(minority.get(space, "both", &mut Session::default()), value("late"));
    }
    cluster.part(2, false);
    for space in ["feed", "cache"] {
        cluster.converge(space);
        for i in 0..3 {
            let mut api = cluster.api(i);
            let mut get = |key: &str| api.get(space, key, &mut Session::default());
            assert_eq!(get("b49"), value("from the minority"));
            assert_eq!((get("a0"), get("both")), (value("from the majority"), value("late")));
            let path = format!("/v1/keyspaces/{space}/keys/visits?kind=counter");
            let (_, answer) = cluster.api(i).ask("GET", &path, &Session::default(), None);
            assert_eq!(answer["value"], 100, "every addition counts once: {answer}");
        }
    }
}

#[test]
fn a_keyspace_at_its_quota_refuses_new_keys_until_one_is_deleted() {
    let mut cluster = Cluster::stopped(1);
    cluster.configs[0].weak_keyspace_quota = 1 << 20;
    cluster.up(0);
    cluster.create("cache", "eventual");
    let mut api = cluster.api(0);
    let large = json!({"value": "x".repeat(600_000)});
    let mut ask = |method, key, body| {
        api.ask(method, &format!("/v1/keyspaces/cache/keys/{key}"), &Session::default(), body)
    };
    assert_eq!(ask("PUT", "a", Some(&large)).0, 200);
    let (status, refused) = ask("PUT", "b", Some(&large));
    assert_eq!((status, &refused["error"]["code"]), (507, &json!("keyspace-full")));
    let figures = cluster.api(0).figures("cache");
    assert!(figures["memory-bytes"] == 600_321 && figures["memory-bytes-limit"] == 1 << 20, "{figures}");
    assert_eq!(ask("DELETE", "a", None).0, 200);
    assert_eq!(ask("PUT", "b", Some(&large)).0, 200);
    let elements = json!({"kind": "set", "insert": ["small", large["value"]]});
    assert_eq!(ask("PUT", "s", Some(&elements)).1["error"]["code"], "unknown-outcome", "one was inserted");
}

#[test]
fn a_session_waits_for_a_member_that_is_behind_or_is_refused() {
    let cluster = Cluster::start(3);
    cluster.leader();
    cluster.create("feed", "causal");
    let session = &mut Session::default();
    for i in 0..20 {
        // The next member already has the last write, or waits for it.
        cluster.api(i % 3).put("feed", "count", &i.to_string(), session).expect("taken");
        let found = cluster.api((i + 1) % 3).get_surely("feed", "count", session);
        assert_eq!(found, i.to_string());
    }
    cluster.part(2, true);
    cluster.api(0).put("feed", "count", "more", session).expect("taken");
    let begun = Instant::now();
    let refused = cluster.api(2).get("feed", "count", session).expect_err("it cannot have it");
    assert!(refused.contains("this member lacks at least 1 updates that the session has seen"), "{refused}");
    assert!(begun.elapsed() >= Duration::from_secs(2), "it waited for it");
    assert_eq!(cluster.api(2).get("feed", "count", &mut Session::default()), value("19"));
    assert_eq!(cluster.api(1).get_surely("feed", "count", session), "more", "the others have it");
    cluster.part(2, false);
    until("the session is served again", || cluster.api(2).get("feed", "count", session).ok());
}

#[test]
fn a_reply_is_never_visible_before_its_cause() {
    let cluster = Cluster::start(3);
    cluster.leader();
    cluster.create("feed", "causal");
    // Messages from the first member to the third are delayed. Those from the second arrive at once.
    let delay = json!({"delay": {"n3": "300ms"}}).to_string();
    assert_eq!(post_fault(&cluster.endpoint(0), &delay).0, 200);
    let mut early = 0;
    // On a busy machine, the test may look only after the answer has arrived. Then there are more rounds.
    for round in 0..50 {
        if round >= 5 && early > 0 {
            break;
        }
        let question = format!("question{round}");
        let answer = format!("answer{round}");
        let session = &mut Session::default();
        cluster.api(0).put("feed", &question, "why?", session).expect("taken");
        assert_eq!(cluster.api(1).get_surely("feed", &question, session), "why?");
        cluster.api(1).put("feed", &answer, "therefore", session).expect("taken");
        let mut third = cluster.api(2);
        until("the answer is there", || {
            let found = third.get("feed", &answer, &mut Session::default()).expect("answered");
            early += u64::from(found.is_null());
            (!found.is_null()).then_some(())
        });
        let found = third.get("feed", &question, &mut Session::default());
        assert_eq!(found, value("why?"), "an effect without its cause");
    }
    assert!(early > 0, "the answer never had to wait: nothing was tested");
}

#[test]
fn forged_and_foreign_session_tokens_are_refused() {
    let cluster = Cluster::start(1);
    cluster.leader();
    cluster.create("feed", "causal");
    cluster.create("other", "causal");
    cluster.create("cache", "eventual");
    let mut api = cluster.api(0);
    let mut session = Session::default();
    api.put("feed", "k", "v", &mut session).expect("taken");
    let token = session.0.clone().expect("a causal keyspace has sessions");
    let mut refused = |space: &str, token: &str| {
        api.get(space, "k", &mut Session(Some(token.to_owned()))).expect_err("it is not fine")
    };
    assert!(refused("other", &token).contains("the session token belongs to keyspace"));
    assert!(refused("cache", &token).contains("eventual keyspaces do not support sessions"));
    for at in [0, token.len() / 2, token.len() - 2] {
        let other = if token.as_bytes()[at] == b'1' { "2" } else { "1" };
        let mut altered = token.clone();
        altered.replace_range(at..=at, other);
        let why = refused("feed", &altered);
        assert!(why.contains("token"), "{at}: {why}");
    }
    assert!(refused("feed", "00").contains("not a session token"));
    let elsewhere = Cluster::start(1);
    elsewhere.leader();
    elsewhere.create("feed", "causal");
    let why = elsewhere.api(0).get("feed", "k", &mut Session(Some(token))).expect_err("another cluster's");
    assert!(why.contains("token"), "{why}");
}

#[test]
fn a_clock_that_jumps_by_years_is_logged_and_holds_up_no_write() {
    const YEAR_MS: i64 = 365 * 86_400_000;
    let cluster = Cluster::start(2);
    cluster.leader();
    cluster.create("feed", "causal");
    for millis in [YEAR_MS, -YEAR_MS, 0] {
        assert_eq!(post_fault(&cluster.endpoint(0), &json!({"clock-ahead-ms": millis}).to_string()).0, 200);
        cluster.api(0).put("feed", "k", &millis.to_string(), &mut Session::default()).expect("taken");
        cluster.converge("feed");
    }
    for line in ["clock has jumped by +", "clock is in use again"] {
        until(line, || cluster.has_logged(line).then_some(()));
    }
    assert!(!cluster.has_logged("the timestamps of"), "the wrong time has reached a timestamp");
}

#[test]
fn a_restarted_member_keeps_its_updates_and_catches_up() {
    for (model, many) in [("causal", 200), ("eventual", 200)] {
        let mut cluster = Cluster::start(3);
        cluster.leader();
        cluster.create("feed", model);
        let mut third = cluster.api(2);
        (0..20).for_each(|i| {
            third.put("feed", &format!("own{i}"), "v", &mut Session::default()).expect("taken")
        });
        cluster.down(2);
        let mut first = cluster.api(0);
        for i in 0..many {
            first.put("feed", &format!("k{i}"), "v", &mut Session::default()).expect("taken");
        }
        cluster.up(2);
        until("it runs", || (cluster.api(2).figures("feed")["status"] == "member").then_some(()));
        let own = cluster.api(2).get("feed", "own19", &mut Session::default());
        assert_eq!(own, value("v"), "its own are there at once");
        cluster.converge("feed");
        let last = format!("k{}", many - 1);
        assert_eq!(cluster.api(2).get("feed", &last, &mut Session::default()), value("v"));
    }
}

#[test]
fn a_replica_with_a_damaged_or_lost_log_fetches_the_keyspace_again() {
    for corrupt in [true, false] {
        let mut cluster = Cluster::start(3);
        cluster.leader();
        cluster.create("feed", "causal");
        let mut third = cluster.api(2);
        (0..20)
            .for_each(|i| third.put("feed", &format!("k{i}"), "v", &mut Session::default()).expect("taken"));
        cluster.converge("feed");
        let directory = cluster.directory(2, "feed");
        cluster.down(2);
        match corrupt {
            true => {
                let path = directory.join("00000001.log");
                let mut bytes = fs::read(&path).expect("the log");
                // The damage is after the header and the first frame.
                bytes[64 + 60] ^= 0x10;
                fs::write(&path, bytes).expect("written");
            }
            false => fs::remove_dir_all(&directory).expect("removed"),
        }
        cluster.up(2);
        until("it is repaired", || {
            cluster.has_logged("repaired the log of the keyspace `feed`").then_some(())
        });
        assert_eq!(cluster.api(2).get("feed", "k19", &mut Session::default()), value("v"));
        cluster.api(2).put("feed", "k0", "w", &mut Session::default()).expect("it takes writes");
        cluster.converge("feed");
        assert_eq!(cluster.api(0).get("feed", "k0", &mut Session::default()), value("w"));
        cluster.down(2);
        let verified = synod_runtime::verify_logs(&cluster.configs[2].data_dir).expect("verified");
        assert_eq!(verified.problems, [""; 0]);
    }
}

#[test]
fn a_deleted_keyspace_disappears_on_returning_members_too() {
    let mut cluster = Cluster::start(3);
    cluster.leader();
    cluster.create("feed", "causal");
    cluster.create("cache", "eventual");
    cluster.api(0).put("feed", "k", "v", &mut Session::default()).expect("taken");
    cluster.converge("feed");
    let directories: Vec<PathBuf> = (0..3).map(|i| cluster.directory(i, "feed")).collect();
    assert!(directories.iter().all(|directory| directory.exists()));
    cluster.down(2);
    cluster.drop_keyspace("feed");
    assert!(directories[2].exists(), "who is away does not know");
    cluster.up(2);
    for (i, directory) in directories.iter().enumerate() {
        until("it is gone", || (!directory.exists()).then_some(()));
        until("only the other one is noted", || {
            let noted = fs::read_to_string(cluster.configs[i].data_dir.join("KEYSPACES")).expect("a file");
            (noted.lines().count() == 3).then_some(())
        });
        until("the other runs", || (cluster.api(i).figures("cache")["status"] == "member").then_some(()));
    }
    // A new keyspace with the same name is empty.
    cluster.create("feed", "causal");
    assert_eq!(cluster.api(2).get("feed", "k", &mut Session::default()), Ok(Value::Null));
}

#[test]
fn an_added_member_catches_up_and_a_removed_one_never_returns() {
    let mut cluster = Cluster::start(3);
    cluster.leader();
    cluster.create("feed", "causal");
    cluster.create("cache", "eventual");
    for space in ["feed", "cache"] {
        let mut api = cluster.api(0);
        (0..100).for_each(|i| api.put(space, &format!("k{i}"), "v", &mut Session::default()).expect("taken"));
    }
    assert_eq!(add(&mut cluster), 4);
    for space in ["feed", "cache"] {
        until("it is a member", || (cluster.api(3).figures(space)["status"] == "member").then_some(()));
        cluster.converge(space);
        assert_eq!(cluster.api(3).get(space, "k99", &mut Session::default()), value("v"));
        cluster.api(3).put(space, "newcomer", "v", &mut Session::default()).expect("it takes writes");
        cluster.converge(space);
    }
    remove_surely(&cluster.endpoint(1), 1);
    let first = cluster.servers[0].take().expect("it runs");
    until("it stops", || (!first.is_running()).then_some(()));
    for (i, space) in (1..4).flat_map(|i| [(i, "feed"), (i, "cache")]) {
        until("all know", || (cluster.api(i).figures(space)["roster"] == "n2 n3 n4 -n1").then_some(()));
        assert_eq!(cluster.api(i).get(space, "k0", &mut Session::default()), value("v"));
    }
    // After the removal, tombstones can be deleted again.
    let delete = "/v1/keyspaces/feed/keys/k0";
    cluster.api(2).answered("DELETE", delete, &mut Session::default(), Some(&json!({}))).expect("taken");
    for i in 1..4 {
        until("the tombstone is gone", || (cluster.api(i).figures("feed")["tombstones"] == 0).then_some(()));
    }
}

/// Adds a member called n4 and starts it. Returns its id.
fn add(cluster: &mut Cluster) -> u64 {
    let id = add_stopped(cluster);
    cluster.up(cluster.configs.len() - 1);
    id
}

/// Adds the member `n4` without starting it, and returns its id.
pub(crate) fn add_stopped(cluster: &mut Cluster) -> u64 {
    let more = configs(cluster.directory.path(), 4);
    let address = more[3].members[3].clone();
    let clients = address.clients.clone().expect("one");
    let peer_urls = vec![format!("http://{}", address.peers)];
    let request =
        pb::MemberAddRequest { peer_urls, client_address: clients, name: "n4".into(), ..Default::default() };
    let added = until("it is added", || {
        let method = "/etcdserverpb.Cluster/MemberAdd";
        call::<_, pb::MemberAddResponse>(&cluster.endpoint(0), method, &request, CALL).ok()
    });
    cluster.configs.push(synod_server::Config {
        name: "n4".into(),
        members: cluster.configs[0].members.clone(),
        join: vec![address],
        data_dir: cluster.directory.path().join("n4"),
        ..cluster.configs[0].clone()
    });
    cluster.servers.push(None);
    added.member.expect("the new member").id
}

#[test]
fn a_member_recovers_messages_sent_before_it_knew_the_keyspace() {
    let cluster = Cluster::start(3);
    let leader = cluster.leader();
    let lagging = (leader + 1) % 3;
    let other = (leader + 2) % 3;
    // This member receives no log entries, but still the messages of the third member.
    let cut = json!({"block": [cluster.configs[leader].name]}).to_string();
    assert_eq!(post_fault(&cluster.endpoint(lagging), &cut).0, 200);
    let path = "/v1/keyspaces/feed";
    until("it is made", || {
        let made =
            cluster.api(other).ask("PUT", path, &Session::default(), Some(&json!({"model": "eventual"})));
        (made.0 < 300).then_some(())
    });
    until("it runs there", || (cluster.api(other).figures("feed")["status"] == "member").then_some(()));
    for i in 0..20 {
        cluster.api(other).put("feed", &format!("k{i}"), "v", &mut Session::default()).expect("taken");
    }
    until("messages are dropped, or another leads and has told of the keyspace", || {
        let known = !cluster.api(lagging).figures("feed").is_null();
        let (_, metrics) = page(&cluster.endpoint(lagging), "/metrics")?;
        let line = metrics.lines().find(|line| line.starts_with("synod_keyspace_messages_unknown_total "))?;
        (known || !line.ends_with(" 0")).then_some(())
    });
    let heal = json!({"unblock": [cluster.configs[leader].name]}).to_string();
    assert_eq!(post_fault(&cluster.endpoint(lagging), &heal).0, 200);
    cluster.converge("feed");
    assert_eq!(cluster.api(lagging).get("feed", "k0", &mut Session::default()), value("v"));
}

/// Writes `updates` updates over `keys` keys, through several connections to these members.
fn write_many(cluster: &Cluster, members: &[usize], space: &str, updates: usize, keys: usize) {
    const CONNECTIONS: usize = 24;
    std::thread::scope(|scope| {
        for connection in 0..CONNECTIONS {
            let endpoint = cluster.endpoint(members[connection % members.len()]);
            scope.spawn(move || {
                let mut api = Api::to(&endpoint);
                for i in (connection..updates).step_by(CONNECTIONS) {
                    let key = format!("k{}", i % keys);
                    let value = format!("value {i}");
                    api.put(space, &key, &value, &mut Session::default()).expect("taken");
                }
            });
        }
    });
}

#[test]
fn causal_logs_stay_short_while_a_member_is_away_and_it_converges_later() {
    write_while_a_member_is_away("causal");
}

#[test]
fn eventual_logs_stay_short_while_a_member_is_away_and_it_converges_later() {
    write_while_a_member_is_away("eventual");
}

fn write_while_a_member_is_away(model: &str) {
    const UPDATES: usize = 100_000;
    const KEYS: usize = 5_000;
    let mut cluster = Cluster::start(3);
    cluster.leader();
    cluster.create("feed", model);
    cluster.api(2).put("feed", "k0", "before", &mut Session::default()).expect("taken");
    cluster.converge("feed");
    cluster.down(2);
    let begun = Instant::now();
    write_many(&cluster, &[0, 1], "feed", UPDATES, KEYS);
    let took = begun.elapsed();
    cluster.converge("feed");
    // The log holds the objects and, at the causal level, the latest 65,536 updates for the member that
    // is down.
    let figures = until("the log is short", || {
        Some(cluster.api(0).figures("feed"))
            .filter(|figures| figures["log-bytes"].as_u64().is_some_and(|bytes| bytes < 48 << 20))
    });
    let number = |name: &str| figures[name].as_u64().expect("a number");
    assert_eq!((number("updates"), number("keys")), (UPDATES as u64 + 1, KEYS as u64));
    let before = number("messages-sent");
    cluster.up(2);
    until("it runs", || (cluster.api(2).figures("feed")["status"] == "member").then_some(()));
    let begun = Instant::now();
    while !cluster.is_same("feed") {
        assert!(begun.elapsed() < 5 * TIMEOUT, "{}", cluster.api(2).figures("feed"));
        std::thread::sleep(Duration::from_millis(50));
    }
    let back = begun.elapsed();
    let after = cluster.api(0).figures("feed")["messages-sent"].as_u64().expect("a number");
    eprintln!(
        "{model}: {UPDATES} updates in {took:?}; the same {back:?} after the return, {} messages of n1 later",
        after - before
    );
    eprintln!("{figures}");
    assert_eq!(cluster.api(2).figures("feed")["updates"], UPDATES as u64 + 1);
    let last = format!("k{}", (UPDATES - 1) % KEYS);
    let both = [0, 2].map(|i| cluster.api(i).get("feed", &last, &mut Session::default()));
    assert_eq!(both[0], both[1]);
}
