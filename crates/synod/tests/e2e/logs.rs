//! Log, audit log and early status of `synod serve`.

use crate::support::{TIMEOUT, exchange};
use http::Method;
use serde_json::{Value, json};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

/// A process that ends with its test.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn lines(path: &Path) -> Vec<Value> {
    let text = std::fs::read_to_string(path).expect("readable");
    text.lines().map(|line| serde_json::from_str(line).unwrap_or_else(|e| panic!("{e}: {line}"))).collect()
}

#[test]
fn changes_of_members_and_users_are_in_the_audit_log_without_secrets() {
    let folder = tempfile::tempdir().expect("a folder");
    let path = |name: &str| folder.path().join(name);
    let addresses = synod_server::local_addresses(3).expect("free ports");
    let [peers, clients, joins] = [0, 1, 2].map(|i| addresses[i].to_string());
    let member = Command::new(env!("CARGO_BIN_EXE_synod"))
        .args(["serve", "--log-format", "json", "--member", &format!("n1={peers},{clients}"), "--data-dir"])
        .arg(path("data"))
        .arg("--audit-log")
        .arg(path("audit"))
        .stdin(Stdio::null())
        .stderr(std::fs::File::create(path("log")).expect("a file"))
        .spawn();
    let member = Running(member.expect("it starts"));
    let begun = Instant::now();
    let added: Value = loop {
        let output = Command::new(env!("CARGO_BIN_EXE_synod"))
            .args(["member", "add", &joins, "--endpoints", &clients, "--json"])
            .output()
            .expect("synod runs");
        if output.status.success() {
            break serde_json::from_slice(&output.stdout).expect("JSON");
        }
        assert!(begun.elapsed() < TIMEOUT, "{}", String::from_utf8_lossy(&output.stderr));
        std::thread::sleep(Duration::from_millis(100));
    };
    let user = json!({"name": "ann", "password": "hunter2"}).to_string();
    let answer = exchange(&clients, &Method::POST, "/v3/auth/user/add", &[], &user).expect("an answer");
    assert!(answer.status.is_success(), "{answer:?}");
    // The end of a call is logged when its answer is sent.
    while !std::fs::read_to_string(path("audit")).is_ok_and(|text| text.contains("UserAdd")) {
        assert!(begun.elapsed() < TIMEOUT, "the new user is not in the audit log");
        std::thread::sleep(Duration::from_millis(20));
    }
    drop(member);

    let log = lines(&path("log"));
    let audit = lines(&path("audit"));
    assert!(log.iter().all(|line| line["member"] == "n1" && line["time"].is_string()), "{log:?}");
    let says = |text: &str| {
        log.iter().any(|line| line["message"].as_str().is_some_and(|printed| printed.contains(text)))
    };
    assert!(says("bootstraps the cluster") && says("called MemberAdd"), "{log:?}");
    let done = |action: &str| {
        let found = audit.iter().find(|line| line["action"] == action && line["result"] == "ok");
        found.unwrap_or_else(|| panic!("no {action} in {audit:?}"))
    };
    let member = done("MemberAdd");
    let user = done("UserAdd");
    assert!(member["client"].as_str().is_some_and(|client| client.starts_with("127.0.0.1:")), "{member}");
    assert_eq!(user["target"], "user ann", "{user}");
    let token = added["token"].as_str().expect("a token");
    let logs = format!("{log:?}{audit:?}");
    assert!(!logs.contains(token) && !logs.contains("hunter2"));
}

#[test]
fn the_audit_log_follows_its_name_with_and_without_sighup() {
    let folder = tempfile::tempdir().expect("a folder");
    let [audit, rotated] = ["audit", "audit.1"].map(|name| folder.path().join(name));
    let addresses = synod_server::local_addresses(2).expect("free ports");
    let [peers, clients] = [0, 1].map(|i| addresses[i].to_string());
    let member = Command::new(env!("CARGO_BIN_EXE_synod"))
        .args(["serve", "--member", &format!("n1={peers},{clients}"), "--data-dir", "data"])
        .args(["--audit-log", "audit"])
        .current_dir(folder.path())
        .stderr(Stdio::null())
        .spawn();
    let member = Running(member.expect("it starts"));
    let until = |what: &str, is_done: &dyn Fn() -> bool| {
        let begun = Instant::now();
        while !is_done() {
            assert!(begun.elapsed() < TIMEOUT, "not so: {what}");
            std::thread::sleep(Duration::from_millis(20));
        }
    };
    let has = |file: &Path, role: &str| std::fs::read_to_string(file).is_ok_and(|text| text.contains(role));
    let record = |role: &str| {
        let body = json!({"name": role}).to_string();
        let add = || exchange(&clients, &Method::POST, "/v3/auth/role/add", &[], &body);
        until("the role is added", &|| add().is_some_and(|answer| answer.status.is_success()));
        until("it is recorded", &|| has(&audit, role));
    };

    record("first");
    std::fs::rename(&audit, &rotated).expect("renamed");
    let hangup = Command::new("sh").args(["-c", &format!("kill -HUP {}", member.0.id())]).status();
    assert!(hangup.expect("a shell runs").success());
    until("the file is created again", &|| audit.exists());
    record("second");
    assert!(has(&rotated, "first") && !has(&rotated, "second"));

    std::fs::remove_file(&audit).expect("removed");
    record("third");
}

#[test]
fn an_agent_outlasts_sighup_and_exits_at_sigusr2() {
    let folder = tempfile::tempdir().expect("a folder");
    let addresses = synod_server::local_addresses(3).expect("free ports");
    let [member, http, dns] = [0, 1, 2].map(|i| addresses[i].to_string());
    let agent = Command::new(env!("CARGO_BIN_EXE_synod"))
        .args(["agent", "--node", "a", "--join", &member, "--listen-consul", &http, "--listen-dns", &dns])
        .current_dir(folder.path())
        .stderr(Stdio::null())
        .spawn();
    let mut agent = Running(agent.expect("it starts"));
    let serves = || exchange(&http, &Method::GET, "/v1/agent/services", &[], "").is_some();
    let begun = Instant::now();
    while !serves() {
        assert!(begun.elapsed() < TIMEOUT, "it does not start");
        std::thread::sleep(Duration::from_millis(20));
    }

    let send = |signal| Command::new("sh").args(["-c", &format!("kill -{signal} {}", agent.0.id())]).status();
    assert!(send("HUP").expect("a shell runs").success());
    assert!((0..3).all(|_| serves()));
    assert!(send("USR2").expect("a shell runs").success());
    assert!(agent.0.wait().expect("it ends").success());
}

/// The health check of the container image depends on this: a restart would not help such a member.
#[test]
fn the_status_of_a_member_that_waits_for_others_says_so_and_succeeds() {
    let folder = tempfile::tempdir().expect("a folder");
    let addresses = synod_server::local_addresses(4).expect("free ports");
    let [peers, clients, others, absent] = [0, 1, 2, 3].map(|i| addresses[i].to_string());
    let member = Command::new(env!("CARGO_BIN_EXE_synod"))
        .args(["serve", "--name", "n1", "--member", &format!("n1={peers},{clients} n2={others},{absent}")])
        .arg("--data-dir")
        .arg(folder.path().join("data"))
        .stderr(Stdio::null())
        .spawn();
    let _member = Running(member.expect("it starts"));
    let status = |endpoints: &str| {
        let output = Command::new(env!("CARGO_BIN_EXE_synod"))
            .args(["status", "--timeout", "2s", "--endpoints", endpoints])
            .output()
            .expect("synod runs");
        (output.status.code(), String::from_utf8_lossy(&output.stdout).into_owned())
    };
    let begun = Instant::now();
    while std::net::TcpStream::connect(&clients).is_err() {
        assert!(begun.elapsed() < TIMEOUT, "the member does not listen");
        std::thread::sleep(Duration::from_millis(20));
    }
    let (code, text) = status(&clients);
    assert!(code == Some(0) && text.contains("not serving: waits for all initial members: n2"), "{text}");
    let (code, text) = status(&format!("{clients},{absent}"));
    assert!(code == Some(3) && text.contains("not serving") && text.contains("no answer"), "{text}");
}
