//! Runs the demonstration, which fails if an acknowledged deposit is lost or made twice.

use std::process::Command;

#[test]
fn the_bank_survives_its_leader() {
    let output = Command::new(env!("CARGO_BIN_EXE_embed")).output().expect("it starts");
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{text}\n{}", String::from_utf8_lossy(&output.stderr));
}
