//! A development build says so wherever its speed matters.

use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};

/// Runs a command until it writes a line to standard error. True if that line is the notice.
fn warns(arguments: &str) -> bool {
    let folder = tempfile::tempdir().expect("a folder");
    let process = Command::new(env!("CARGO_BIN_EXE_synod"))
        .args(arguments.split(' '))
        .current_dir(folder.path())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn();
    let mut process = process.expect("synod runs");

    let mut line = String::new();
    BufReader::new(process.stderr.take().expect("a pipe")).read_line(&mut line).expect("text");
    process.kill().expect("it is a child");
    process.wait().expect("it ends");
    line.contains("development build")
}

#[test]
fn a_member_warns() {
    let addresses = synod_server::local_addresses(2).expect("free ports");
    assert!(warns(&format!("serve --name n1 --member n1={},{}", addresses[0], addresses[1])));
}

#[test]
fn benchmarks_checks_and_long_simulations_warn() {
    assert!(warns("bench --endpoints 127.0.0.1:1"));
    assert!(warns("check missing.jsonl"));
    assert!(warns("sim --seeds 100000 --threads 1"));
}

#[test]
fn a_client_command_does_not_warn() {
    assert!(!warns("status --endpoints 127.0.0.1:1"));
}
