//! The golden scripts in `scripts/`: those named `2pc-…` run on two-phase commit, `3pc-…` on three-phase
//! commit.

use super::party::{ThreePhase, TwoPhase};
use super::script;
use crate::driver::golden::{Outcome, caught, every_script_holds};

type Run = fn(&str) -> Outcome;

/// Every protocol, by the beginning of its scripts' names.
const PROTOCOLS: [(&str, Run); 2] = [("2pc", script::run::<TwoPhase>), ("3pc", script::run::<ThreePhase>)];

#[test]
fn every_script_of_atomic_commit_holds() {
    every_script_holds("atomic_commit/scripts", 50, |name, text| {
        let protocols = PROTOCOLS.iter().filter(|(kind, _)| name.split('-').next() == Some(kind));
        protocols.map(|(kind, run)| (*kind, caught(|| run(text)))).collect()
    });
}

#[test]
fn a_wrong_expectation_fails() {
    for (script, error) in [
        ("start 2\nexpect a 99", "line 2: `expect a 99`: found `100`"),
        ("start 2\ntransfer t a b 30\nrun\nexpect t aborted", "found `committed`"),
        ("start 2\ntransfer t a b 30\nexpect c to p1 nothing", "found `Prepare`"),
        ("start 2\nfly c", "there is no such command"),
        ("start 2\ndeliver c p1", "there is no such message"),
    ] {
        let found = script::run::<TwoPhase>(script).expect_err("it must fail");
        assert!(found.contains(error), "{found}");
    }
}
