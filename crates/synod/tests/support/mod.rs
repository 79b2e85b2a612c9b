//! Starts the demo on free ports in a folder of its own, and stops it at the end.
#![allow(dead_code, unreachable_pub)] // Each test file uses only a part of this module.

#[path = "../../../consensus/replica/tests/replica/lost_vote.rs"]
mod lost_vote;

use http::Method;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use std::io::{BufRead, BufReader, Write};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};
use synod::common::http::{Answer, HttpClient};

/// Timeout of every step. It is long enough for a machine that is busy with other tests.
pub const TIMEOUT: Duration = Duration::from_secs(120);

/// Exit code of `synod` if no member could serve a request, or if its outcome is unknown.
pub const NO_ANSWER: i32 = 3;

/// Sends a request to a member or to the page. Returns `None` without an answer.
pub fn exchange(
    host: &str,
    method: &Method,
    path: &str,
    headers: &[(&str, &str)],
    body: &str,
) -> Option<Answer> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("an event loop");
    runtime.block_on(HttpClient::new(host).ask(method, path, headers, body.to_owned())).ok()
}

/// A running `synod demo`.
pub struct Demo {
    process: Child,
    folder: PathBuf,
    /// Address of the page, `http://127.0.0.1:PORT/`.
    pub page: String,
    /// Client endpoints, separated by commas.
    pub endpoints: String,
    /// Addresses of Consul's API, separated by commas.
    pub consul: String,
    /// Addresses for ZooKeeper's clients, separated by commas.
    pub zookeeper: String,
}

impl Demo {
    /// Starts three members and the page.
    pub fn start(name: &str) -> Demo {
        Demo::with_options(name, &[])
    }

    /// Starts a demo that keeps its leader on a busy machine, too, for requests that cannot be repeated.
    pub fn steady(name: &str) -> Demo {
        Demo::start_with(name, "2s", &[])
    }

    /// Starts a demo with further options.
    pub fn with_options(name: &str, options: &[&str]) -> Demo {
        Demo::start_with(name, "1s", options)
    }

    fn start_with(name: &str, election_timeout: &str, options: &[&str]) -> Demo {
        let folder = std::env::temp_dir().join(format!("synod-{name}-{}", std::process::id()));
        let mut process = Command::new(env!("CARGO_BIN_EXE_synod"))
            .args(["demo", "--json", "--any-ports", "--listen-page", "127.0.0.1:0", "--data-dir"])
            .arg(&folder)
            .args(options)
            .env("XDG_STATE_HOME", folder.join("state"))
            // The members inherit it.
            .env("SYNOD_ELECTION_TIMEOUT", election_timeout)
            .stdout(Stdio::piped())
            .spawn()
            .expect("the demo starts");
        let mut line = String::new();
        let stdout = process.stdout.take().expect("standard output is a pipe");
        BufReader::new(stdout).read_line(&mut line).expect("the demo says where it is");
        let printed: Value = serde_json::from_str(&line).unwrap_or_else(|e| panic!("{e}: `{line}`"));
        let text = |field: &str| printed[field].as_str().expect("a text").to_string();
        let consul = text("consul");
        let zookeeper = text("zookeeper");
        let demo =
            Demo { page: text("page"), endpoints: text("endpoints"), consul, zookeeper, process, folder };
        if demo.endpoints.contains(',') {
            demo.eventually("one leader for all three", || demo.agreed_leader());
        }
        demo
    }

    /// Process id of the demo, whose children are the members.
    pub fn pid(&self) -> u32 {
        self.process.id()
    }

    /// State folder of the demo, where the client commands find its endpoints.
    pub fn state_folder(&self) -> PathBuf {
        self.folder.join("state")
    }

    /// Applies an action to a member, as a click on the page does.
    pub fn act(&self, verb: &str, node: &str) {
        self.post(&json!({"do": verb, "node": node}));
    }

    /// Returns a member's data directory.
    pub fn data_dir(&self, node: &str) -> PathBuf {
        self.folder.join(node)
    }

    /// Damages a stopped member's log so that it may have lost its vote.
    pub fn damage_log(&self, node: &str) {
        let segment = self.data_dir(node).join("log/00000001.log");
        let mut bytes = std::fs::read(&segment).expect("a segment");
        lost_vote::lose_vote(&mut bytes);
        std::fs::write(&segment, bytes).expect("written");
    }

    /// Pauses or partitions a member, or ends that fault.
    pub fn inject(&self, verb: &str, node: &str) {
        if matches!(verb, "cut" | "heal") {
            for other in ["n1", "n2", "n3"].into_iter().filter(|other| *other != node) {
                let action = json!({"do": verb, "node": node, "peer": other});
                // The demo waits only briefly for the answers of both members.
                self.eventually("a link is changed", || self.try_post(&action).ok());
            }
        } else {
            self.act(verb, node);
        }
    }

    fn post(&self, action: &Value) {
        self.try_post(action).unwrap_or_else(|answer| panic!("{action}: {answer}"));
    }

    /// Returns the answer as text if it is a refusal.
    fn try_post(&self, action: &Value) -> Result<(), String> {
        let host = self.page.trim_start_matches("http://").trim_end_matches('/');
        let origin = format!("http://{host}");
        let headers = [("origin", origin.as_str())];
        let answer = exchange(host, &Method::POST, "/api/live/act", &headers, &action.to_string());
        let answer = answer.expect("the page answers");
        if answer.status.is_success() { Ok(()) } else { Err(format!("{answer:?}")) }
    }

    /// Runs `synod` against this cluster. Returns its exit code and standard output.
    pub fn synod(&self, arguments: &[&str]) -> (i32, String) {
        let output = Command::new(env!("CARGO_BIN_EXE_synod"))
            .args(arguments)
            .env("SYNOD_ENDPOINTS", &self.endpoints)
            .output()
            .expect("synod runs");
        // The test harness shows this only if the test fails.
        eprint!("{}", String::from_utf8_lossy(&output.stderr));
        (output.status.code().expect("an exit code"), String::from_utf8_lossy(&output.stdout).into_owned())
    }

    /// Runs `synod` until it succeeds, and returns its standard output. The command must be one that can be
    /// repeated: on a busy machine the leader may change, and the outcome of a request may be unknown.
    pub fn surely(&self, arguments: &[&str]) -> String {
        self.eventually("a command succeeds", || {
            let (code, out) = self.synod(arguments);
            assert!([0, NO_ANSWER].contains(&code), "synod {arguments:?} ended with {code}: {out}");
            (code == 0).then_some(out)
        })
    }

    /// Like [`Demo::synod`], but also returns standard error.
    pub fn synod_said(&self, arguments: &[&str]) -> (i32, String, String) {
        let output = Command::new(env!("CARGO_BIN_EXE_synod"))
            .args(arguments)
            .env("SYNOD_ENDPOINTS", &self.endpoints)
            .stdin(Stdio::null())
            .output()
            .expect("synod runs");
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        (output.status.code().expect("an exit code"), text(&output.stdout), text(&output.stderr))
    }

    /// Creates keyspaces on the cluster's log.
    pub fn make_keyspaces(&self, names: &[&str]) {
        for name in names {
            let host = self.endpoints.split(',').next().expect("one");
            let path = format!("/v1/keyspaces/{name}");
            self.eventually("a keyspace", || {
                let answer = exchange(host, &Method::PUT, &path, &[], r#"{"model":"linearizable"}"#)?;
                answer.status.is_success().then_some(())
            });
        }
    }

    fn status(&self) -> Vec<Value> {
        let (_, text) = self.synod(&["status", "--json", "--timeout", "500ms"]);
        text.lines().filter_map(|line| serde_json::from_str(line).ok()).collect()
    }

    /// Returns the member that claims to lead in the highest term, if there is one.
    pub fn try_leader(&self) -> Option<String> {
        let status = self.status();
        let leaders = status.iter().filter(|row| row["role"] == "leader");
        let newest = leaders.max_by_key(|row| row["term"].as_u64());
        newest.and_then(|row| row["name"].as_str()).map(String::from)
    }

    /// Waits for a leader and returns it.
    pub fn leader(&self) -> String {
        self.eventually("a leader", || self.try_leader())
    }

    /// Returns `Some` if all three members know the same leader.
    pub fn agreed_leader(&self) -> Option<()> {
        let status = self.status();
        let first = status.first()?["leader"].clone();
        let agreed = status.len() == 3 && status.iter().all(|row| row["leader"] == first) && first != "none";
        (agreed && first.is_string()).then_some(())
    }

    /// Repeats `probe` until it returns a value. `what` describes it in the error message.
    pub fn eventually<T>(&self, what: &str, mut probe: impl FnMut() -> Option<T>) -> T {
        let start = Instant::now();
        loop {
            if let Some(found) = probe() {
                return found;
            }
            assert!(start.elapsed() < TIMEOUT, "waited {TIMEOUT:?} for {what}; status: {:?}", self.status());
            std::thread::sleep(Duration::from_millis(50));
        }
    }
}

impl Drop for Demo {
    fn drop(&mut self) {
        let _ = kill_process(Pid::from_child(&self.process), Signal::TERM);
        let start = Instant::now();
        while matches!(self.process.try_wait(), Ok(None)) {
            if start.elapsed() > Duration::from_secs(10) {
                let _ = self.process.kill();
            }
            std::thread::sleep(Duration::from_millis(20));
        }
        if std::thread::panicking() {
            for name in ["n1", "n2", "n3"] {
                let log =
                    std::fs::read_to_string(self.folder.join(name).join("member.log")).unwrap_or_default();
                eprintln!("--- {name} said:\n{log}");
            }
        }
        let _ = std::fs::remove_dir_all(&self.folder);
    }
}

/// Repeats a short measurement while it is idle, and returns the last result. On a busy machine, a server can
/// stall for the whole time of a load.
pub fn again_if_idle<T>(measure: impl Fn() -> T, is_idle: impl Fn(&T) -> bool) -> T {
    (0..4).map(|_| measure()).find(|result| !is_idle(result)).unwrap_or_else(measure)
}

/// etcd's own command line client.
pub struct Etcdctl {
    endpoints: String,
}

impl Etcdctl {
    pub fn new(endpoints: &str) -> Etcdctl {
        synod_testkit::require("etcdctl");
        Etcdctl { endpoints: endpoints.into() }
    }

    fn run(&self, arguments: &[&str], input: &str) -> (bool, String, String) {
        self.run_for("60s", arguments, input)
    }

    /// Runs a command with this timeout. Returns true if it succeeds, its standard output and standard error.
    fn run_for(&self, timeout: &str, arguments: &[&str], input: &str) -> (bool, String, String) {
        let mut child = Command::new("etcdctl")
            .env("ETCDCTL_API", "3")
            .arg(format!("--endpoints={}", self.endpoints))
            .arg(format!("--command-timeout={timeout}"))
            .args(arguments)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .expect("etcdctl runs");
        child.stdin.take().expect("a pipe").write_all(input.as_bytes()).expect("it reads");
        let output = child.wait_with_output().expect("etcdctl ends");
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        (output.status.success(), text(&output.stdout), text(&output.stderr))
    }

    /// Runs a command that must succeed, and returns its output.
    pub fn ok(&self, arguments: &[&str]) -> String {
        let (success, out, err) = self.run(arguments, "");
        assert!(success, "etcdctl {arguments:?}: {out}{err}");
        // In this version `endpoint health` prints to standard error.
        if out.is_empty() { err } else { out }
    }

    /// Runs a command that may fail, and returns its output and its error message.
    pub fn stdout_of(&self, arguments: &[&str]) -> String {
        let (_, out, err) = self.run(arguments, "");
        out + &err
    }

    /// Runs a command that must fail, and returns its error message.
    pub fn fails(&self, arguments: &[&str]) -> String {
        let (success, out, err) = self.run_for("8s", arguments, "");
        assert!(!success, "etcdctl {arguments:?} should have failed: {out}");
        err
    }

    /// Runs a command with standard input, and returns its output.
    pub fn with_input(&self, arguments: &[&str], input: &str) -> String {
        let (success, out, err) = self.run(arguments, input);
        assert!(success, "etcdctl {arguments:?}: {out}{err}");
        out
    }

    /// Repeats a command until it prints exactly `expected`.
    pub fn eventually(&self, arguments: &[&str], expected: &str) {
        let start = Instant::now();
        loop {
            let (_, out, err) = self.run_for("8s", arguments, "");
            if out == expected {
                return;
            }
            assert!(start.elapsed() < TIMEOUT, "etcdctl {arguments:?}: `{out}{err}` instead of `{expected}`");
            std::thread::sleep(Duration::from_millis(100));
        }
    }

    /// Returns the current revision of the store.
    pub fn revision(&self, key: &str) -> i64 {
        let text = self.ok(&["get", key, "-w", "json"]);
        let answer: Value = serde_json::from_str(&text).expect("JSON");
        answer["header"]["revision"].as_i64().expect("a revision")
    }
}
