//! The commands that produce the figures in docs/reference/measurements.md, with small counts.

use serde_json::Value;
use std::process::{Command, Output};

fn synod(arguments: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_synod")).arg("sim").args(arguments).output().expect("synod runs")
}

fn text(output: &Output) -> &str {
    std::str::from_utf8(&output.stdout).expect("it is text")
}

fn json(arguments: &[&str]) -> Value {
    let output = synod(arguments);
    assert!(output.status.success(), "{output:?}");
    serde_json::from_slice(&output.stdout).expect("it is JSON")
}

#[test]
fn costs_are_told_for_each_number_of_members() {
    let found = json(&["costs", "--protocol", "raft,zab", "--nodes", "3,5", "--commands", "20", "--json"]);
    let rows = found["costs"].as_array().expect("rows");
    let messages: Vec<f64> =
        rows.iter().map(|row| row["alone"]["messages"].as_f64().expect("a figure")).collect();
    assert_eq!(messages.len(), 4);
    assert!(messages[2] > messages[0] && messages[3] > messages[1], "{messages:?}");
    let output = synod(&["costs", "--protocol", "viewstamped", "--nodes", "3", "--commands", "20"]);
    assert!(
        text(&output).contains("3 members") && text(&output).contains("2 PrepareOk"),
        "{}",
        text(&output)
    );
}

#[test]
fn failovers_are_told_as_a_distribution_with_the_slowest_run() {
    let found = json(&["failover", "--protocol", "raft", "--nodes", "3", "--seeds", "6", "--json"]);
    let rows = found["failovers"].as_array().expect("rows");
    assert_eq!(rows.len(), 2, "a crash and a hang");
    for row in rows {
        let ms = |name: &str| row["ms"][name].as_f64().expect("a figure");
        assert!(0.0 < ms("min") && ms("min") <= ms("median") && ms("median") <= ms("max"), "{row}");
        assert_eq!((&row["runs"], &row["failed"]), (&6.into(), &Value::Array(vec![])));
        assert!(row["slowest"].as_str().expect("an address").contains("#sim&v=1&s="));
    }
    let output = synod(&["failover", "--protocol", "zab", "--seeds", "2", "--threads", "1"]);
    assert!(text(&output).contains("median") && text(&output).contains("hang   zab"), "{}", text(&output));
}

#[test]
fn invalid_measurements_are_refused() {
    for arguments in [
        ["costs", "--protocol", "gossip"],
        ["costs", "--nodes", "16"],
        ["costs", "--commands", "0"],
        ["failover", "--protocol", "gossip"],
        ["failover", "--nodes", "2"],
    ] {
        let output = synod(&arguments);
        assert_eq!(output.status.code(), Some(2), "{arguments:?}: {output:?}");
        assert!(!output.stderr.is_empty());
    }
}

#[test]
fn a_long_address_of_the_page_is_printed_only_as_json() {
    assert!(text(&synod(&["--for", "1s"])).contains("#sim&v=1&s="));
    let many_faults = ["--swarm=storm", "--for", "10s"];
    let output = synod(&many_faults);
    assert!(text(&output).contains("--json") && !text(&output).contains("#sim"), "{}", text(&output));
    let found = json(&[&many_faults[..], &["--json"]].concat());
    assert!(found["address"].as_str().expect("an address").contains("#sim&v=1&s="));
}
