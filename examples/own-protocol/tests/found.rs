//! The program finds its own bug and explains it.

use std::process::Command;

#[test]
fn a_member_that_forgets_is_found_out() {
    let output = Command::new(env!("CARGO_BIN_EXE_own-protocol")).output().expect("it starts");
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{text}\n{}", String::from_utf8_lossy(&output.stderr));
    for part in [
        "lock, faults: holds",
        "lock, faults: violated",
        "restarts.",
        "never two holders",
        "one holder is violated",
        "`propose take` at n",
    ] {
        assert!(text.contains(part), "{part}: {text}");
    }
    let page = text.lines().last().and_then(|line| line.split_once(": ")).expect("it names the page").1;
    assert!(std::fs::read_to_string(page).expect("the page").contains("<svg"), "{page}");
}
