//! Instructions of a put, counted by Valgrind. It executes the program in software, so it also works where
//! virtual machines have no hardware counters.

use super::{OUTSTANDING, measure};
use crate::record::Record;
use std::process::Command;

/// File with the last figures.
const FIGURES_FILE: &str = "instructions.txt";
/// Allowed difference from the last figures, as a fraction. Compilers differ by some percent.
const TOLERANCE: f64 = 0.1;
/// Name of the variable with the numbers of outstanding puts and of all puts.
const WORK: &str = "SYNOD_COSTS_WORK";

/// Serves puts for the test below. It tests nothing itself.
#[test]
fn serve_puts() {
    let Ok(work) = std::env::var(WORK) else { return };
    let (outstanding, puts) = work.split_once(' ').expect("two numbers");
    measure("raft", outstanding.parse().expect("a number"), puts.parse().expect("a number"));
}

/// Returns the instructions of a process that serves this number of puts.
fn instructions(outstanding: u64, puts: u64) -> u64 {
    let output = Command::new("valgrind")
        .args(["--tool=cachegrind", "--cache-sim=no", "--cachegrind-out-file=/dev/null"])
        .arg(std::env::current_exe().expect("this program"))
        .args(["--exact", "instructions::serve_puts", "--test-threads=1"])
        .env(WORK, format!("{outstanding} {puts}"))
        .output()
        .expect("valgrind runs");
    let text = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{text}");
    // The line is `==1== I   refs:      132,061`.
    let line = text.lines().find(|line| line.contains(" I ") && line.contains("refs:"));
    let (_, count) = line.and_then(|line| line.split_once("refs:")).expect("the number of instructions");
    count.trim().replace(',', "").parse().expect("a number")
}

#[test]
#[ignore = "needs Valgrind and an optimised build: `.ci/nightly` runs it"]
fn a_put_takes_as_many_instructions_as_it_did() {
    if cfg!(debug_assertions) {
        panic!("the figures are those of an optimised build: add --release");
    }
    synod_testkit::require("valgrind");
    let mut record = Record::new(&["instructions"]);
    for outstanding in OUTSTANDING {
        // The difference between two runs has no part of the start.
        let few = 640;
        let many = 2_560;
        let more = instructions(outstanding, many) - instructions(outstanding, few);
        record.add(format!("raft {outstanding}"), vec![more as f64 / (many - few) as f64]);
    }
    let command = "SYNOD_BLESS=1 cargo test --release -p synod-replica --test costs -- --ignored";
    record.compare(FIGURES_FILE, TOLERANCE, command);
}
