//! The golden scripts in `scripts/`.

use super::script;
use crate::driver::golden::{caught, every_script_holds};

#[test]
fn every_script_of_sagas_holds() {
    every_script_holds("saga/scripts", 63, |_, text| vec![("saga", caught(|| script::run(text)))]);
}

#[test]
fn a_wrong_expectation_fails() {
    for (script, error) in [
        ("start 2\nexpect a 99", "line 2: `expect a 99`: found `100`"),
        ("start 2\nstep x debit a 1\nbegin s\nrun\nexpect s compensated", "found `done`"),
        ("start 2\nfly o", "there is no such command"),
    ] {
        let found = script::run(script).expect_err("it must fail");
        assert!(found.contains(error), "{found}");
    }
}
