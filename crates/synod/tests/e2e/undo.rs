//! `synod undo` with the commands of its guide: a prefix is deleted beside running writers and brought back,
//! although the command and the leader are killed in between. `SYNOD_UNDO_KEYS` sets the number of keys.

use crate::documents::root;
use crate::support::{Demo, NO_ANSWER, exchange};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use futures_util::TryStreamExt;
use http::Method;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Write};
use std::process::{Command, Stdio};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use synod::common::api::local_client;
use synod::common::runtime::block_on;
use synod::common::zookeeper::{Reply, Session};
use synod_launcher::{Process, Signal};
use synod_zookeeper::protocol::{Create, Request, Response};

const SYNOD: &str = env!("CARGO_BIN_EXE_synod");
/// Total size of the values at least, in bytes, so that few keys need many steps too.
const DATA_BYTES: usize = 1 << 20;
const BATCH_KEYS: usize = 100;
const TIMEOUT: Duration = Duration::from_secs(60);

type Keys = BTreeMap<String, String>;

#[derive(Clone, Copy)]
enum Api {
    Etcd,
    Keyspace(&'static str),
    ZooKeeper,
    Consul,
}

#[test]
fn etcds_keys_return_from_the_history() {
    delete_and_undo(Api::Etcd, "--etcd");
}

#[test]
fn the_keys_of_a_keyspace_return_from_the_history() {
    delete_and_undo(Api::Keyspace("default"), "--keyspace default");
}

#[test]
fn the_keys_of_a_causal_keyspace_return_from_a_backup() {
    delete_and_undo(Api::Keyspace("feed"), "--keyspace feed");
}

#[test]
fn zookeepers_nodes_return_from_a_backup() {
    delete_and_undo(Api::ZooKeeper, "--zookeeper");
}

#[test]
fn consuls_keys_return_from_a_backup() {
    delete_and_undo(Api::Consul, "--consul");
}

#[test]
fn deleting_many_keys_and_undoing_that_ask_on_a_terminal() {
    synod_testkit::require("python3");
    let demo = Demo::with_options("undo-terminal", &["--nodes", "1"]);
    let answer = |answer: &str, arguments: &[&str]| {
        let mut command = Command::new("python3");
        command.args(["-c", "import pty, sys; pty.spawn(sys.argv[1:])", SYNOD]).args(arguments);
        command.env("SYNOD_ENDPOINTS", &demo.endpoints).env("XDG_STATE_HOME", demo.state_folder());
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("python3 runs");
        writeln!(child.stdin.take().expect("a pipe"), "{answer}").expect("it reads");
        String::from_utf8(child.wait_with_output().expect("it ends").stdout).expect("it is text")
    };
    let keys = Keys::from_iter((0..101).map(|number| (key(number), "old".to_owned())));
    for (api, option) in [(Api::Etcd, "--etcd"), (Api::Keyspace("default"), "--keyspace=default")] {
        api.put(&demo, &keys);
        let before = now();
        assert!(answer("n", &["delete", "--prefix", "app/", option]).contains("Delete 101 keys"));
        assert!(answer("y", &["delete", "--prefix", "app/", option]).contains("Deleted 101 keys"));
        let undo = ["undo", "app/", option, "--before", &before];
        assert!(answer("n", &undo).contains("To create: 101"));
        assert_eq!(demo.synod_said(&undo).0, 2);
        assert_eq!(api.read(&demo, "app/"), Some(Keys::new()));
        assert!(answer("y", &undo).contains("Brought back: 101"));

        api.put(&demo, &Keys::from([(key(7), "wrong".to_owned())]));
        assert!(answer("y", &[&undo[..], &["--overwrite"]].concat()).contains("Brought back: 1\r"));
        assert_eq!(api.read(&demo, "app/").as_ref(), Some(&keys));
    }
}

#[test]
fn later_deletions_stay_unless_the_operator_overwrites_them() {
    synod_testkit::require("python3");
    let demo = Demo::with_options("undo-deleted-again", &["--nodes", "1"]);
    let keys = Keys::from_iter((0..4).map(|number| (key(number), "old".to_owned())));
    for (api, option) in [(Api::Etcd, "--etcd"), (Api::Keyspace("default"), "--keyspace=default")] {
        api.put(&demo, &keys);
        let before = now();
        api.delete(&demo, "app/");
        let recreate = |number| {
            api.put(&demo, &Keys::from([(key(number), "later".to_owned())]));
            api.delete(&demo, &key(number));
        };
        recreate(1);

        // The second key is created and deleted while the command waits for its confirmation.
        let undo = ["undo", "app/", option, "--before", &before];
        let mut command = Command::new("python3");
        command.args(["-c", "import pty, sys; pty.spawn(sys.argv[1:])", SYNOD]).args(undo);
        command.env("SYNOD_ENDPOINTS", &demo.endpoints).env("XDG_STATE_HOME", demo.state_folder());
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("python3 runs");
        let mut lines = BufReader::new(child.stdout.take().expect("a pipe")).lines().map_while(Result::ok);
        assert!(lines.any(|line| line.contains("deleted again (see --overwrite): 1")));
        recreate(2);
        writeln!(child.stdin.as_mut().expect("a pipe"), "y").expect("it reads");
        assert!(lines.any(|line| line.contains("Brought back: 2")));
        child.wait().expect("it ends");
        assert_eq!(Vec::from_iter(api.read(&demo, "app/").expect("keys").into_keys()), [key(0), key(3)]);

        demo.surely(&[&undo[..], &["--overwrite", "--yes"]].concat());
        assert_eq!(api.read(&demo, "app/").as_ref(), Some(&keys));
    }
}

#[test]
fn a_killed_command_leaves_no_copy_of_a_backup() {
    let temporary = tempfile::tempdir().expect("a directory");
    let has_files = || temporary.path().read_dir().expect("it exists").count() > 0;
    let has_copy = || {
        let mut directories = temporary.path().read_dir().expect("it exists").flatten();
        directories.any(|directory| directory.path().join("stream.snapshot").exists())
    };
    let wait_until = |is_met: &dyn Fn() -> bool| {
        let began = Instant::now();
        while !is_met() {
            assert!(began.elapsed() < TIMEOUT);
            std::thread::sleep(Duration::from_millis(5));
        }
    };
    for signal in [Signal::INT, Signal::TERM, Signal::HUP, Signal::KILL] {
        let mut command = Command::new(SYNOD);
        command.args(["snapshot", "status", "-"]).env("TMPDIR", temporary.path());
        let process = Process::start_group(&mut command, None).expect("synod runs");
        wait_until(&has_copy);
        process.signal(signal).expect("it waits for its input");
        // This kills it, in case the tests have inherited an ignored signal.
        drop(process);
        wait_until(&|| !has_files());
    }
}

fn delete_and_undo(api: Api, option: &str) {
    let count = std::env::var("SYNOD_UNDO_KEYS").map_or(1_000, |keys| keys.parse().expect("a number"));
    let demo = Demo::steady(&format!("undo{}", option.replace(' ', "-")));
    demo.surely(&["keyspace", "create", "feed", "--consistency", "causal"]);
    let old = |number| (key(number), format!("old{number:0width$}", width = DATA_BYTES / count));
    let expected = Mutex::new(Keys::from_iter((0..count).map(old)));
    api.put(&demo, &expected.lock().expect("no panic"));
    demo.eventually("the keys are there", || api.read(&demo, "app/").filter(|keys| keys.len() == count));
    let backup = demo.data_dir("backup.snapshot").display().to_string();
    demo.surely(&["snapshot", "save", &backup, "--timeout", "60s"]);

    let is_deleted = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let operator = scope.spawn(|| {
            let before = now();
            api.delete(&demo, "app/");
            is_deleted.store(true, Ordering::SeqCst);
            undo_with_kills(&demo, api, &command_of_guide(option, &before, &backup), count)
        });
        // This thread writes other keys all the time, and deleted ones as soon as the deletion has ended.
        for round in (0..).take_while(|_| !operator.is_finished()) {
            let mut later = Keys::from([(format!("other/{round}"), "later".to_owned())]);
            if is_deleted.load(Ordering::SeqCst) {
                later.insert(key(round * 7_919 % (count / 50) * 50 + 1), format!("later{round}"));
            }
            api.put(&demo, &later);
            expected.lock().expect("no panic").extend(later);
        }
        if operator.join().expect("no panic") {
            expected.lock().expect("no panic").remove(&key(0));
        }
    });

    let expected = expected.into_inner().expect("no panic");
    demo.eventually("all keys have their last values", || {
        let found = Keys::from_iter(api.read(&demo, "app/")?.into_iter().chain(api.read(&demo, "other/")?));
        let wrong = expected.iter().find(|(key, value)| found.get(*key) != Some(value));
        eprintln!("{} of {} keys, first wrong one: {:?}", found.len(), expected.len(), wrong.map(|it| it.0));
        (found == expected).then_some(())
    });
}

/// Kills the first run, and the leader during the second one. Returns true if it has deleted the first key in
/// between, which it does unless the first run was complete.
fn undo_with_kills(demo: &Demo, api: Api, arguments: &[String], count: usize) -> bool {
    let start = || {
        let mut command = Command::new(SYNOD);
        command.args(arguments).arg("--yes").env("SYNOD_ENDPOINTS", &demo.endpoints);
        command.env("XDG_STATE_HOME", demo.state_folder()).spawn().expect("synod runs")
    };
    let is_back = |number| api.read(demo, &key(number)).filter(|found| !found.is_empty());
    let plans = demo.state_folder().join("synod/undo");
    let leader = demo.leader();
    let began = Instant::now();
    let mut first = start();
    while !plans.exists() || is_back(0).is_none() {
        assert!(first.try_wait().expect("a status").is_none_or(|status| status.success()));
        std::thread::sleep(Duration::from_millis(5));
    }
    first.kill().and_then(|()| first.wait()).expect("it ends");
    let is_interrupted = plans.read_dir().expect("the folder exists").count() > 0;
    if is_interrupted {
        api.delete(demo, &key(0));
    }

    let mut second = start();
    demo.eventually("a part is back", || is_back(count / 50 * 10));
    demo.act("kill", &leader);
    while second.wait().expect("it ends").code() == Some(NO_ANSWER) {
        demo.act("start", &leader);
        second = start();
    }
    assert!(second.wait().expect("it has ended").success());
    demo.act("start", &leader);
    eprintln!("{count} keys in {:?}; the first run was interrupted: {is_interrupted}", began.elapsed());
    is_interrupted
}

/// Returns the arguments of the guide's command with this option.
fn command_of_guide(option: &str, before: &str, backup: &str) -> Vec<String> {
    let guide = std::fs::read_to_string(root().join("docs/how-to/undo.md")).expect("the guide");
    let line =
        guide.lines().filter_map(|line| line.strip_prefix("$ synod ")).find(|line| line.contains(option));
    let words = line.expect("the guide has the command").split(' ').map(|word| match word {
        "2026-12-20T10:20:13.118Z" => before,
        "backup.snapshot" => backup,
        other => other,
    });
    words.map(str::to_owned).collect()
}

/// Returns a time that separates all earlier writes from later ones. The history counts milliseconds.
fn now() -> String {
    let now = humantime::format_rfc3339_nanos(std::time::SystemTime::now()).to_string();
    std::thread::sleep(Duration::from_millis(3));
    now
}

fn key(number: usize) -> String {
    format!("app/{number:06}")
}

impl Api {
    /// Writes keys, and retries until they are acknowledged.
    fn put(self, demo: &Demo, keys: &Keys) {
        for batch in Vec::from_iter(keys).chunks(BATCH_KEYS) {
            let list =
                |write: fn(&str, &str) -> Value| Value::from_iter(batch.iter().map(|(k, v)| write(k, v)));
            demo.eventually("a write", || match self {
                Api::Etcd => {
                    let puts = list(|k, v| json!({"request_put": {"key": encode(k), "value": encode(v)}}));
                    http(&demo.endpoints, Method::POST, "/v3/kv/txn", &json!({"success": puts})).map(drop)
                }
                Api::Keyspace(name) => {
                    let body = json!({"writes": list(|key, value| json!({"key": key, "value": value}))});
                    http(&demo.endpoints, Method::POST, &format!("/v1/keyspaces/{name}/batch"), &body)
                        .map(drop)
                }
                Api::Consul => {
                    let sets =
                        list(|key, value| json!({"KV": {"Verb": "set", "Key": key, "Value": encode(value)}}));
                    http(&demo.consul, Method::PUT, "/v1/txn", &sets).map(drop)
                }
                Api::ZooKeeper => {
                    let create =
                        |path: &str| Request::Create(Create::new(path, "".into(), Create::PERSISTENT));
                    let requests = batch.iter().flat_map(|(key, value)| {
                        let path = format!("/{key}");
                        let parent = create(path.rsplit_once('/').expect("a parent").0);
                        let data = Some(value.to_string().into());
                        [parent, create(&path), Request::SetData { path, data, version: -1 }]
                    });
                    zookeeper(demo, &Vec::from_iter(requests))?.last()?.is_ok().then_some(())
                }
            });
        }
    }

    /// Deletes a key or a folder, as the API's own tools do.
    fn delete(self, demo: &Demo, prefix: &str) {
        let delete = |option: &str| demo.surely(&["delete", "--prefix", prefix, option, "--timeout", "60s"]);
        match self {
            Api::Etcd => drop(delete("--etcd")),
            Api::Keyspace(name) => drop(delete(&format!("--keyspace={name}"))),
            Api::Consul => drop(demo.eventually("a deletion", || {
                http(&demo.consul, Method::DELETE, &format!("/v1/kv/{prefix}?recurse"), &Value::Null)
            })),
            Api::ZooKeeper => {
                let keys = demo.eventually("a list", || self.read(demo, prefix)).into_keys();
                let paths = keys.chain(prefix.strip_suffix('/').map(str::to_owned));
                let requests = paths.map(|key| Request::Delete { path: format!("/{key}"), version: -1 });
                let requests = Vec::from_iter(requests);
                demo.eventually("a deletion", || zookeeper(demo, &requests));
            }
        }
    }

    /// Reads a key or a folder. Returns `None` if no member responds.
    fn read(self, demo: &Demo, prefix: &str) -> Option<Keys> {
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let decode = |value: &Value| text(&STANDARD.decode(value.as_str().expect("text")).expect("base64"));
        let list = |value: &Value| value.as_array().cloned().unwrap_or_default().into_iter();
        Some(match self {
            Api::Etcd => {
                let range = json!({"key": encode(prefix), "range_end": encode(&format!("{prefix}~"))});
                let pairs = list(&http(&demo.endpoints, Method::POST, "/v3/kv/range", &range)?["kvs"]);
                pairs.map(|pair| (decode(&pair["key"]), decode(&pair["value"]))).collect()
            }
            Api::Keyspace(name) => {
                let endpoints = Vec::from_iter(demo.endpoints.split(',').map(str::to_owned));
                let mut keyspace = local_client(&endpoints, TIMEOUT).keyspace(name);
                block_on(
                    keyspace.scan(prefix).map_ok(|(key, value)| (text(&key.0), text(&value.0))).try_collect(),
                )
                .ok()?
            }
            Api::Consul => {
                let entries = list(&http(
                    &demo.consul,
                    Method::GET,
                    &format!("/v1/kv/{prefix}?recurse"),
                    &Value::Null,
                )?);
                entries
                    .map(|entry| (entry["Key"].as_str().expect("a key").to_owned(), decode(&entry["Value"])))
                    .collect()
            }
            Api::ZooKeeper => {
                let path = format!("/{}", prefix.trim_end_matches('/'));
                let keys =
                    match zookeeper(demo, &[Request::GetChildren { path, watch: false, with_stat: false }])?
                        .pop()?
                    {
                        Ok(Response::Children(names, _)) if prefix.ends_with('/') => names,
                        _ => vec![String::new()],
                    };
                let keys = Vec::from_iter(keys.into_iter().map(|name| format!("{prefix}{name}")));
                let reads = keys.iter().map(|key| Request::GetData { path: format!("/{key}"), watch: false });
                let replies = zookeeper(demo, &Vec::from_iter(reads))?;
                let pair = |(key, reply)| {
                    if let Ok(Response::Data(data, _)) = reply { Some((key, text(&data?))) } else { None }
                };
                keys.into_iter().zip(replies).filter_map(pair).collect()
            }
        })
    }
}

fn encode(text: &str) -> String {
    STANDARD.encode(text)
}

/// Returns the body of the first member that serves a request. Consul reports an empty list with 404.
fn http(hosts: &str, method: Method, path: &str, body: &Value) -> Option<Value> {
    let body = if body.is_null() { String::new() } else { body.to_string() };
    let answers = hosts.split(',').filter_map(|host| exchange(host, &method, path, &[], &body));
    let mut served = answers.filter(|answer| answer.status.is_success() || answer.status == 404);
    Some(serde_json::from_slice(&served.next()?.body).unwrap_or_default())
}

/// Returns the replies of the first member that serves all requests.
fn zookeeper(demo: &Demo, requests: &[Request]) -> Option<Vec<Reply>> {
    demo.zookeeper.split(',').find_map(|host| {
        block_on(async {
            let mut session = Session::open(host, TIMEOUT).await.ok()?;
            let replies = session.pipeline(requests).await.ok();
            let _ = session.call(Request::Close).await;
            replies
        })
    })
}
