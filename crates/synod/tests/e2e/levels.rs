//! `synod bench --consistency`: the load generator on a keyspace of each consistency level.

use crate::support::{Demo, again_if_idle};
use serde_json::Value;
use std::process::Command;

/// Runs a short benchmark, and checks that requests succeed and that none is rejected.
fn measure(demo: &Demo, options: &str) {
    let line = format!("bench --clients 3 --for 500ms --warmup 0s --json {options}");
    let run = || {
        let mut command = Command::new(env!("CARGO_BIN_EXE_synod"));
        command.args(line.split(' ')).env("SYNOD_ENDPOINTS", &demo.endpoints).output().expect("synod runs")
    };
    let output = again_if_idle(run, |output| output.status.code() == Some(3));
    assert!(output.status.success(), "{line}: {output:?}");

    let report: Value = serde_json::from_slice(&output.stdout).expect("a report");
    assert!(report["operations"].as_u64() > Some(0), "{line}: {report}");
    for error in report["errors"].as_array().expect("a list") {
        let code = error["code"].as_str().expect("a code");
        assert!(!code.contains("40"), "{line}: {report}");
    }
}

#[test]
fn each_level_is_measured_in_a_keyspace_of_its_own() {
    let demo = Demo::steady("bench-levels");
    for level in ["linearizable", "sequential", "causal", "eventual"] {
        measure(&demo, &format!("--consistency {level} --keep-keys"));
        let keyspaces = demo.surely(&["keyspace", "list", "--json"]);
        assert!(keyspaces.replace(' ', "").contains(&format!(r#""model":"{level}""#)), "{keyspaces}");
    }
}

#[test]
fn reads_are_measured_and_the_keyspace_is_deleted() {
    let demo = Demo::steady("bench-level-reads");
    measure(&demo, "--consistency sequential --reads 100");
    demo.eventually("it is deleted", || (!demo.surely(&["keyspace", "list"]).contains("sb-")).then_some(()));
}
