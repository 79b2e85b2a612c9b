//! `synod group`, `synod range`, and the example of docs/groups.md.

use crate::support::Demo;
use std::process::Command;

#[test]
fn the_example_of_the_guide_works() {
    let demo = Demo::with_options("groups", &["--groups", "3", "--nodes", "1"]);
    let guide = include_str!("../../../../docs/groups.md");
    let example = guide.split("```").nth(1).and_then(|block| block.strip_prefix("sh\n")).expect("an example");
    let mut printed = String::new();
    for line in example.lines() {
        let script = format!("\"$0\"{} --timeout 60s --endpoints {}", &line["synod".len()..], demo.endpoints);
        // On a busy machine, a move may be undone, and a transaction may time out.
        printed += &demo.eventually(line, || {
            let output =
                Command::new("sh").args(["-c", &script, env!("CARGO_BIN_EXE_synod")]).output().ok()?;
            eprint!("{}", String::from_utf8_lossy(&output.stderr));
            output.status.success().then(|| String::from_utf8_lossy(&output.stdout).into_owned())
        });
    }
    assert!(printed.contains("two-phase") && printed.contains("removed group 2"), "{printed}");
    assert!(demo.surely(&["txn", "run", "--at", "accounts", "get zoe"]).contains("100"));

    let other = Demo::with_options("new-group", &["--nodes", "1"]);
    assert!(demo.surely(&["group", "add", &other.endpoints]).starts_with("added group 4"));
    other.surely(&["status"]);
    assert!(demo.surely(&["group", "keep", "4"]).starts_with("group 4 stays"));
}
