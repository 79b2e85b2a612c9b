//! Client commands find the demo that runs, and never mix two clusters. Benchmarks leave no keys behind.

use crate::support::{Demo, Etcdctl};
use rustix::process::{Pid, Signal, kill_process};
use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};

/// Runs `synod` without endpoints, but with a state folder. Returns its exit code, standard output and
/// standard error.
fn synod(demo: &Demo, arguments: &[&str], endpoints: Option<&str>) -> (i32, String, String) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_synod"));
    command.args(arguments).env("XDG_STATE_HOME", demo.state_folder()).env_remove("SYNOD_ENDPOINTS");
    command.stdin(Stdio::null()).envs(endpoints.map(|endpoints| ("SYNOD_ENDPOINTS", endpoints)));
    let output = command.output().expect("synod runs");
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    (output.status.code().expect("an exit code"), text(&output.stdout), text(&output.stderr))
}

#[test]
fn the_demo_names_the_page_and_a_command_that_shows_the_other_addresses() {
    let folder = tempfile::tempdir().expect("a folder");
    let demo = Command::new(env!("CARGO_BIN_EXE_synod"))
        .args(["demo", "--nodes", "1", "--any-ports", "--listen-page", "127.0.0.1:0"])
        .current_dir(folder.path())
        .env("XDG_STATE_HOME", folder.path())
        .stdout(Stdio::piped())
        .spawn();
    let mut demo = demo.expect("it starts");
    let mut lines = BufReader::new(demo.stdout.take().expect("a pipe")).lines().map_while(Result::ok);
    let [open, suggestion, stop] = [(); 3].map(|()| lines.next().unwrap_or_default());

    let status = Command::new("sh")
        .args(["-c", suggestion.split_once(": ").unwrap_or_default().1])
        .env("XDG_STATE_HOME", folder.path())
        .env_remove("SYNOD_ENDPOINTS")
        .output();
    kill_process(Pid::from_child(&demo), Signal::INT).expect("it runs");
    assert!(demo.wait().expect("it ends").success());

    assert!(open.starts_with("Open http://127.0.0.1:"), "{open}");
    assert!(stop.contains("Ctrl-C"), "{stop}");
    assert_eq!(lines.next(), None);
    let status = String::from_utf8(status.expect("a shell").stdout).expect("text");
    for name in ["page", "console", "etcd", "zookeeper", "consul", "dns", "data"] {
        assert!(status.lines().any(|line| line.starts_with(name)), "{name}: {status}");
    }
}

#[test]
fn clients_find_the_demo_and_two_clusters_have_two_tables() {
    let one = Demo::start("found");
    let other = Demo::start("not-found");
    assert_eq!(synod(&one, &["put", "greeting", "hello"], None).0, 0);
    assert_eq!(one.synod(&["get", "greeting"]), (0, "hello\n".into()));
    assert_eq!(other.synod(&["get", "greeting"]).0, 1, "the other demo has a state folder of its own");
    let (code, out, _) = synod(&one, &["health", "--timeout", "60s"], None);
    assert!(code == 0 && one.endpoints.split(',').all(|endpoint| out.contains(endpoint)), "{out}");
    assert_eq!(synod(&one, &["health"], Some("127.0.0.1:1")).0, 1, "the variable comes before the demo");

    let both = format!("{},{}", one.endpoints, other.endpoints);
    let (code, out, err) = synod(&one, &["status"], Some(&both));
    assert!(code == 2 && err.contains("belong to 2 clusters"), "{err}");
    let tables: Vec<&str> = out.split("cluster demo (").skip(1).collect();
    assert_eq!(tables.len(), 2, "{out}");
    for (table, demo) in tables.into_iter().zip([&one, &other]) {
        let expected: Vec<&str> = demo.endpoints.split(',').collect();
        let found: Vec<&str> = table.lines().skip(2).filter_map(|line| line.split(' ').next()).collect();
        assert_eq!(found, expected, "{out}");
    }
}

#[test]
fn a_benchmark_deletes_its_keys_and_no_others() {
    let demo = Demo::start("bench-keys");
    for key in ["00000001", "sb-00001", "sb/00001"] {
        demo.surely(&["put", "--etcd", key, "mine"]);
    }
    let out = demo.surely(&["bench", "--clients", "4", "--for", "300ms", "--warmup", "100ms", "--json"]);
    let report: serde_json::Value = serde_json::from_str(&out).expect("JSON");
    assert!(report["operations"].as_u64().is_some_and(|operations| operations > 0), "{report}");
    let kept = "00000001 = mine\nsb-00001 = mine\nsb/00001 = mine\n";
    assert_eq!(demo.synod(&["get", "--etcd", "--prefix", ""]), (0, kept.into()));
}

#[test]
fn a_benchmark_can_leave_its_keys() {
    let demo = Demo::start("bench-keep");
    let load = ["bench", "--keys", "1", "--keep-keys", "--clients", "4", "--for", "300ms", "--warmup", "0s"];
    demo.eventually("a measurement", || {
        // A run without an answer in its time fails, and may leave a key too.
        demo.surely(&["delete", "--etcd", "--prefix", "sb-"]);
        (demo.synod(&load).0 == 0).then_some(())
    });
    let (code, out) = demo.synod(&["get", "--etcd", "--prefix", "sb-", "--json"]);
    let found: serde_json::Value = serde_json::from_str(&out).expect("JSON");
    assert_eq!((code, found["count"].as_u64()), (0, Some(1)), "{found}");
}

#[test]
fn reads_of_a_benchmark_find_values() {
    let demo = Demo::start("bench-reads");
    let load = ["bench", "--reads", "100", "--clients", "2", "--for", "200ms", "--warmup", "0s"];
    demo.surely(&load);
    let etcdctl = Etcdctl::new(&demo.endpoints);
    let keys_at = |revision: i64| -> serde_json::Value {
        let out =
            etcdctl.ok(&["get", "--prefix", "sb-", &format!("--rev={revision}"), "--limit=1", "-w", "json"]);
        serde_json::from_str(&out).expect("JSON")
    };
    let now = keys_at(0);
    assert!(now["kvs"].is_null(), "{now}");
    let before_the_deletion = keys_at(now["header"]["revision"].as_i64().expect("a revision") - 1);
    assert!(before_the_deletion["count"].as_u64() > Some(900), "{before_the_deletion}");
    assert_eq!(before_the_deletion["kvs"][0]["value"].as_str().map(|value| !value.is_empty()), Some(true));
}

#[test]
fn a_demo_runs_on_without_a_member_that_lost_its_data() {
    let folder = tempfile::tempdir().expect("a folder");
    let run = || {
        let demo = Command::new(env!("CARGO_BIN_EXE_synod"))
            .args(["demo", "--json", "--any-ports", "--listen-page", "127.0.0.1:0", "--data-dir"])
            .arg(folder.path().join("data"))
            .env("XDG_STATE_HOME", folder.path().join("state"))
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn();
        let mut demo = demo.expect("it starts");
        let mut line = String::new();
        let mut stdout = BufReader::new(demo.stdout.take().expect("a pipe"));
        stdout.read_line(&mut line).expect("it says where it is");
        let killed = Command::new("kill").args(["-TERM", &demo.id().to_string()]).status();
        assert!(killed.expect("kill runs").success());
        let output = demo.wait_with_output().expect("it ends");
        (line, String::from_utf8_lossy(&output.stderr).into_owned())
    };
    let (line, printed) = run();
    assert!(line.contains("endpoints"), "{printed}");
    // The members get new ports, and still dial the old ones. The port before them keeps other demos away.
    let port = line.split("127.0.0.1:").nth(1).and_then(|rest| rest.split(',').next()?.parse::<u16>().ok());
    let _reserved = std::net::TcpListener::bind(("127.0.0.1", port.expect("the first endpoint") - 1));
    std::fs::remove_dir_all(folder.path().join("data/n1")).expect("the data of a member");
    let (line, printed) = run();
    assert!(line.contains("endpoints"), "{printed}");
    assert!(
        printed.contains("n1 did not start") && printed.contains("The others run without it"),
        "{printed}"
    );
}
