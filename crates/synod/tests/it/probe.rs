//! `synod probe` against a real etcd and against a Synod cluster: it records a history and judges it.

use crate::etcd_process::Etcd;
use crate::support::{Demo, TIMEOUT};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use std::path::PathBuf;
use std::process::{Command, Stdio};

/// Temporary folder, deleted when dropped.
struct Folder(PathBuf);

impl Folder {
    fn new(name: &str) -> Folder {
        let path = std::env::temp_dir().join(format!("synod-probe-{name}-{}", std::process::id()));
        std::fs::create_dir_all(&path).expect("a temporary folder");
        Folder(path)
    }

    fn file(&self, name: &str) -> String {
        self.0.join(name).display().to_string()
    }
}

impl Drop for Folder {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.0);
    }
}

/// Runs a probe. Returns its exit code and its judgement.
fn probe(endpoints: &str, arguments: &[&str]) -> (i32, Value) {
    let output = Command::new(env!("CARGO_BIN_EXE_synod"))
        .args(["probe", "--endpoints", endpoints, "--json"])
        .args(arguments)
        .output()
        .expect("synod runs");
    let said = String::from_utf8_lossy(&output.stdout);
    let judgement = serde_json::from_str(&said)
        .unwrap_or_else(|error| panic!("{error}: {said}{}", String::from_utf8_lossy(&output.stderr)));
    (output.status.code().expect("an exit code"), judgement)
}

/// Returns the reason of the verdict on the strongest model.
fn words(judgement: &Value) -> &str {
    judgement["models"][0]["words"].as_str().expect("a reason")
}

/// Maximum time of a run in [`probe_until`], in milliseconds.
const RUN_MS_MAX: u64 = 60_000;

/// Repeats a probe until its history has `enough`. Each run takes twice as long as the one before, because a
/// busy machine does less in the same time. Every verdict must be good, unless no write succeeded.
/// Returns the last judgement.
fn probe_until(
    endpoints: &str,
    arguments: &[&str],
    history: &str,
    enough: impl Fn(&[Value]) -> bool,
) -> Value {
    let mut run_ms = 1_000;
    loop {
        let time = format!("{run_ms}ms");
        let options = ["--for", &time, "--history", history];
        let (code, judgement) = probe(endpoints, &[arguments, &options].concat());
        let is_idle = code == 2 && words(&judgement).contains("use a longer --for");
        assert!(code == 0 || is_idle, "{arguments:?}: {judgement}");
        if !is_idle && enough(&lines(history)) {
            return judgement;
        }
        run_ms *= 2;
        assert!(run_ms <= RUN_MS_MAX, "{arguments:?}: too little happened in {time}: {judgement}");
    }
}

/// Returns the lines of a history.
fn lines(path: &str) -> Vec<Value> {
    let text = std::fs::read_to_string(path).expect("the history was written");
    text.lines().map(|line| serde_json::from_str(line).expect("JSON")).collect()
}

fn count(lines: &[Value], field: &str, value: &str) -> usize {
    lines.iter().filter(|line| line[field] == value).count()
}

#[test]
fn every_workload_finds_an_etcd_correct() {
    if !synod_skip::has("etcd") {
        return;
    }
    let folder = Folder::new("etcd");
    let Some(etcd) = Etcd::start("http", &[]) else { return };
    for (workload, model) in [
        ("register", "linearizable"),
        ("kv", "linearizable"),
        ("append", "strict-serializable"),
        ("bank", "linearizable"),
        ("lock", "linearizable"),
        ("watch", "coordination"),
        ("lease", "coordination"),
    ] {
        let out = folder.file(workload);
        let arguments = ["--workload", workload, "--seed", "7"];
        let judgement =
            probe_until(&etcd.endpoint, &arguments, &out, |lines| count(lines, "event", "ok") > 20);
        assert_eq!(judgement["required"], model, "{workload}: {judgement}");
        // The written history must get the same verdict.
        let again =
            Command::new(env!("CARGO_BIN_EXE_synod")).args(["check", &out]).output().expect("it runs");
        assert_eq!(again.status.code(), Some(0), "{}", String::from_utf8_lossy(&again.stdout));
    }
    let out = folder.file("revisions");
    let arguments = ["--workload", "kv", "--exclusive"];
    let judgement = probe_until(&etcd.endpoint, &arguments, &out, |lines| {
        count(lines, "op", "range") > 0 && count(lines, "op", "txn") > 0
    });
    assert_eq!(judgement["object"], "etcd", "{judgement}");
}

#[test]
fn unanswered_requests_to_a_paused_etcd_are_unknown_and_the_fault_is_recorded() {
    if !synod_skip::has("etcd") {
        return;
    }
    let folder = Folder::new("paused");
    let Some(etcd) = Etcd::start("http", &[]) else { return };
    let (out, page) = (folder.file("history"), folder.file("page.html"));
    let pid = etcd.process.id();
    let nemesis = format!("echo pause; kill -STOP {pid}; sleep 1; kill -CONT {pid}; echo resume");
    // The pause catches one request of each client, and an unanswered read counts as failed. About half of
    // the requests are reads, so it takes many clients to be sure of an unanswered write.
    let (code, judgement) = probe(
        &etcd.endpoint,
        &["--workload", "kv", "--exclusive", "--for", "5s", "--timeout", "400ms", "--clients", "40"]
            .into_iter()
            .chain(["--nemesis", &nemesis, "--history", &out, "--html", &page])
            .collect::<Vec<&str>>(),
    );
    assert_eq!(code, 0, "{judgement}");
    let lines = lines(&out);
    assert!(count(&lines, "event", "unknown") > 0, "no write has an unknown outcome");
    let notes: Vec<&str> = lines.iter().filter_map(|line| line["text"].as_str()).collect();
    assert!(notes[0].starts_with("nemesis begins: echo pause"), "{notes:?}");
    assert_eq!(notes[1..], ["pause", "resume", "nemesis ends"]);
    assert!(std::fs::read_to_string(&page).expect("a page").starts_with("<!doctype html>"));
}

#[test]
fn a_cluster_of_ours_stays_linearizable_while_its_leadership_moves() {
    let demo = Demo::start("probe");
    let folder = Folder::new("ours");
    let synod = env!("CARGO_BIN_EXE_synod");
    let nemesis = format!("while true; do {synod} move-leader && echo transferred; sleep 0.2; done");
    for workload in ["register", "append", "bank", "lock", "watch", "lease"] {
        let out = folder.file(workload);
        let arguments = ["--workload", workload, "--nemesis", &nemesis];
        probe_until(&demo.endpoints, &arguments, &out, |lines| {
            count(lines, "event", "ok") > 20 && count(lines, "text", "transferred") > 0
        });
    }
    // The leader is killed during a run that records revisions.
    let (leader, out) = (demo.leader(), folder.file("killed"));
    let started = std::thread::scope(|scope| {
        scope.spawn(|| {
            std::thread::sleep(std::time::Duration::from_millis(700));
            demo.act("kill", &leader);
        });
        probe(&demo.endpoints, &["--workload", "kv", "--exclusive", "--for", "4s", "--history", &out])
    });
    assert_eq!(started.0, 0, "{}", started.1);
    assert!(count(&lines(&out), "event", "ok") > 20);
}

#[test]
fn unreachable_members_and_invalid_options_exit_with_3() {
    let endpoint = synod_server::local_addresses(1).expect("a free port")[0].to_string();
    let ends = |arguments: &[&str]| {
        let output = Command::new(env!("CARGO_BIN_EXE_synod")).arg("probe").args(arguments).output();
        let output = output.expect("synod runs");
        (output.status.code().expect("a code"), String::from_utf8_lossy(&output.stderr).into_owned())
    };
    let (code, words) = ends(&["--endpoints", &endpoint, "--for", "100ms"]);
    assert_eq!(code, 3, "{words}");
    assert!(words.contains("No member answered") && words.contains(&endpoint), "{words}");
    let (code, words) = ends(&["--workload", "chess"]);
    assert_eq!(code, 3, "{words}");
    assert!(words.contains("register, kv, append, bank, lock"), "{words}");
    assert_eq!(ends(&["--clients", "0"]).0, 3);
}

#[test]
fn a_nemesis_that_cannot_run_is_an_error() {
    let demo = Demo::start("nemesis");
    let begun = std::time::Instant::now();
    let (code, _, words) = demo.synod_said(&["probe", "--for", "60s", "--nemesis", "./no-such-script"]);
    assert!(code == 3 && words.contains("The nemesis `./no-such-script` could not run"), "{words}");
    assert!(begun.elapsed().as_secs() < 45, "the probe ends with its nemesis");
    let (code, keys) = demo.synod(&["get", "--prefix", "synod-probe/"]);
    assert_eq!((code, keys.as_str()), (0, ""), "no key is left");
}

#[test]
fn a_nemesis_that_fails_makes_the_run_inconclusive() {
    let demo = Demo::steady("failing-nemesis");
    let (code, judgement) =
        probe(&demo.endpoints, &["--workload", "watch", "--for", "1s", "--nemesis", "false"]);
    assert!(code == 2 && words(&judgement).contains("the faults may be missing"), "{judgement}");
}

#[test]
fn no_workload_finds_a_cluster_valid_that_stays_down() {
    if !synod_skip::has("etcd") {
        return;
    }
    let folder = Folder::new("dead");
    let Some(etcd) = Etcd::start("http", &[]) else { return };
    let workloads = ["register", "kv", "append", "bank", "lock", "watch", "lease"];
    let runs = workloads.map(|workload| {
        let history = folder.file(workload);
        let process = Command::new(env!("CARGO_BIN_EXE_synod"))
            .args(["probe", "--json", "--for", "120s", "--rate", "50", "--endpoints", &etcd.endpoint])
            .args(["--workload", workload, "--history", &history])
            .stdout(Stdio::piped())
            .spawn();
        (workload, history, process.expect("synod runs"))
    });
    let begun = std::time::Instant::now();
    for (workload, history, _) in &runs {
        let successes = || std::fs::read_to_string(history).unwrap_or_default().matches(r#""ok""#).count();
        while successes() <= 20 {
            assert!(begun.elapsed() < TIMEOUT, "{workload} makes no progress");
            std::thread::sleep(std::time::Duration::from_millis(50));
        }
    }
    drop(etcd);
    for (.., process) in &runs {
        kill_process(Pid::from_child(process), Signal::TERM).expect("it runs");
    }
    for (workload, _, process) in runs {
        let output = process.wait_with_output().expect("it ends");
        let judgement: Value = serde_json::from_slice(&output.stdout).expect("JSON");
        assert_eq!(output.status.code(), Some(2), "{workload}: {judgement}");
        assert_eq!(judgement["strongest"], json!([]), "{workload}");
        // The checker may have a reason of its own: a client has not received its last write.
        let reasons = ["the final reads of 5 of 5 clients failed", "received revision"];
        assert!(reasons.iter().any(|why| words(&judgement).contains(why)), "{workload}: {judgement}");
    }
}
