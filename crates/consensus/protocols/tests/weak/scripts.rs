//! The golden scripts in `scripts/`.

use super::script;
use crate::driver::golden::{caught, every_script_holds};

#[test]
fn every_script_of_weak_replication_holds() {
    every_script_holds("weak/scripts", 40, |_, text| vec![("weak", caught(|| script::run(text)))]);
}

#[test]
fn a_wrong_expectation_fails() {
    for (script, error) in [
        ("start causal 2\na: put x 1 at n1\nexpect n2 x 1", "line 3: `expect n2 x 1`: found `nothing`"),
        ("start eventual 2\na: put x 1 at n1\nexpect a waits", "found `written`"),
        ("start causal 2\nfly n1", "there is no such command"),
    ] {
        let found = script::run(script).expect_err("it must fail");
        assert!(found.contains(error), "{found}");
    }
}
