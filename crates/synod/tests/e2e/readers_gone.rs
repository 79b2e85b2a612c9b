//! A closed pipe, as in `synod … | head`, does not change how a command ends.

use std::process::{Command, Stdio};

/// Returns the exit status of a command whose output pipes are closed.
fn unread(arguments: &[&str]) -> Option<i32> {
    let mut child = Command::new(env!("CARGO_BIN_EXE_synod"))
        .args(arguments)
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("synod runs");
    drop((child.stdout.take(), child.stderr.take()));
    child.wait().expect("synod ends").code()
}

#[test]
fn a_closed_output_does_not_stop_a_command() {
    for arguments in [
        "sim --nodes 3 --for 5s",
        "sim --nodes 3 --for 2s --seeds 2",
        "sim matrix --protocol raft --faults crash --nodes 3 --seeds 1 --for 1s",
        "sim bank --seed 1 --story",
        "sim bank --seeds 2",
        "sim costs --protocol raft --nodes 3 --commands 20",
        "sim failover --protocol raft --nodes 3 --seeds 2",
        "sim weak",
        "sim cap --calm 2s --partition 1s",
        "bench --help",
    ] {
        let arguments: Vec<&str> = arguments.split(' ').collect();
        assert_eq!(unread(&arguments), Some(0), "synod {}", arguments.join(" "));
    }
    // The exit status reports errors even if nobody reads the message.
    assert_eq!(unread(&["sim", "costs", "--protocol", "gossip"]), Some(2));
    assert_eq!(unread(&["bench", "--endpoints", "127.0.0.1:1"]), Some(3));
}
