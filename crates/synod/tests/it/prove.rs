//! `synod prove`: its three answers with their exit codes, and the replay of a counterexample.

use serde_json::Value;
use std::process::Command;

/// Returns the exit code, and the standard output followed by the standard error.
fn synod(arguments: &str) -> (i32, String) {
    let output =
        Command::new(env!("CARGO_BIN_EXE_synod")).args(arguments.split(' ')).output().expect("it starts");
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    (output.status.code().expect("it exits"), text)
}

#[test]
fn each_answer_has_its_exit_code_and_its_evidence() {
    for (arguments, code, parts) in [
        (
            "3pc",
            0,
            &["crashes: holds", "blocking: holds", "crashes 2", "assumes", "a transfer aborts", "collision"]
                [..],
        ),
        ("2pc --case blocking", 1, &["violated", "n3 crashes.", "non-blocking", "#sim&v=1&s=synod-script"]),
        (
            "raft --case failover --memory-max 2MiB",
            3,
            &["incomplete", "memory limit", "the schedules of up to"],
        ),
        ("paxos --for 1ms", 3, &["single-paxos, duel: incomplete", "stopped"]),
        ("rumour", 2, &["no proof of `rumour`", "raft/vote_forgotten"]),
        ("raft --case calm", 2, &["no case `calm`", "failover"]),
        ("saga --requests x", 2, &["no request `x`", "transfer"]),
        ("raft --requests add", 2, &["no request `add`"]),
        ("2pc --case blocking --timeouts 2", 2, &["Remove --timeouts"]),
        ("3pc --stalls 1", 2, &["Remove --pauses and --stalls"]),
    ] {
        let (found, text) = synod(&format!("prove {arguments}"));
        assert_eq!(found, code, "{arguments}: {text}");
        parts.iter().for_each(|part| assert!(text.contains(part), "{arguments}: {part}: {text}"));
    }
}

#[test]
fn a_verdict_claims_only_what_was_exercised() {
    let (_, text) = synod("prove raft --case first --threads 1");
    let line = |label| text.lines().find(|line| line.trim_start().starts_with(label)).unwrap_or_default();
    assert!(line("invariants").contains("durability") && !line("invariants").contains("reads"), "{text}");
    assert!(line("exercised").contains("disk stalls") && line("untested").contains("completeness"), "{text}");

    let (_, text) = synod("prove raft --case first --threads 1 --json");
    let report: Value = serde_json::from_str(text.lines().next().unwrap_or_default()).expect("JSON");
    assert!(!report["invariants"].to_string().contains("reads"), "{report}");
    assert_eq!(report["untested"][1]["name"], "linearizability of reads");
}

#[test]
fn raft_without_a_rule_loses_a_write_and_the_script_shows_it_again() {
    let folder = tempfile::tempdir().expect("a temporary directory");
    let file = folder.path().join("lost.synod");
    let file = file.to_str().expect("a plain path");
    let (code, text) =
        synod(&format!("prove raft/old_term_counted --case diverged --threads 2 --json --out {file}"));
    assert_eq!(code, 1, "{text}");
    let report: Value = serde_json::from_str(text.lines().next().unwrap_or_default()).expect("JSON");
    assert!(report["counterexample"]["story"].to_string().contains("discards x@1"), "{report}");
    let detail = report["counterexample"]["detail"].as_str().expect("a description");

    let (code, text) = synod(&format!("sim --script {file}"));
    assert!(code == 1 && text.contains(detail), "{text}");

    let script = std::fs::read_to_string(file).expect("the script");
    std::fs::write(file, script.replace("raft/old_term_counted", "raft")).expect("it can be written");
    let (code, text) = synod(&format!("sim --script {file}"));
    assert_ne!(code, 1, "Raft itself violates an invariant in this schedule: {text}");
}
